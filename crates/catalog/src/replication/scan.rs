//! Queues the versions that existed before a destination was added or resynchronised. A missing key deletes nothing.

use super::queue::{Queues, Unsent};
use super::retention::legacy_site;
use super::rows::{self, ConfigRow, ScanStart, TombstoneRow};
use crate::CatalogError;
use crate::key::{self, family};
use crate::merged::{Found, Versions};
use crate::row::VersionRow;
use crate::split::bucket_of;
use crate::step::Step;
use crate::txn::Txn;
use ashlar_types::replication::{Bookmark, Item, Link};
use ashlar_types::{AttributeKind, Attributes, BucketId, Interval, KeyPoint, decode};

/// Part of apply: changing it needs a new apply version.
const ROWS_PER_COMMAND: usize = if cfg!(test) { 3 } else { 256 };

impl Txn<'_> {
    /// Up to `limit` versions of the bucket within `interval`, and the start of the rest.
    pub(super) fn versions_from(
        &self,
        bucket: BucketId,
        interval: &Interval,
        from: &Bookmark,
        limit: usize,
    ) -> Result<(Vec<Found>, Option<Bookmark>), CatalogError> {
        let at = KeyPoint::new(bucket, &from.key[..]);
        let span = |family, from: Vec<u8>| {
            let (start, end) = key::bucket_interval(family, bucket, interval);
            (from.max(start), end)
        };
        let currents = span(family::CURRENT, key::current(&at).into_bytes());
        let mut versions = match from.older_than {
            None => Versions::new(self, currents, span(family::VERSION, key::versions(&at))),
            Some(position) => {
                let start = [&key::version(&at, position)[..], &[0]].concat();
                Versions::new(self, currents, span(family::VERSION, start)).behind(at, position)
            }
        };
        let mut page = Vec::new();
        while let Some(found) = versions.next()? {
            let older_than = Some(found.generation());
            let next = (page.len() + 1 == limit)
                .then(|| Bookmark { key: found.at.key.clone(), older_than });
            page.push(found);
            if next.is_some() {
                return Ok((page, next));
            }
        }
        Ok((page, None))
    }
}

impl Step<'_, '_> {
    pub(super) fn scan(
        &mut self,
        bucket: BucketId,
        link: &Link,
        now_ms: u64,
    ) -> Result<(), CatalogError> {
        let mut queues = self.queues(bucket, link.destination.id)?;
        queues.progress.scan = match queues.progress.scan.take() {
            Some(ScanStart::Versions(from)) => queues.scan_versions(bucket, link, &from, now_ms)?,
            Some(ScanStart::Tombstones(from)) => {
                queues.scan_tombstones(bucket, link, from, now_ms)?
            }
            Some(ScanStart::Upgrade(from)) => queues.scan_after_upgrade(bucket, &from, now_ms)?,
            None => None,
        };
        queues.save();
        Ok(())
    }

    /// Starts to send the other site the ACLs and governance bypasses that earlier apply versions did not replicate.
    pub(crate) fn start_upgrade_scans(&mut self) -> Result<(), CatalogError> {
        for (row, value) in self.txn.rows_under(&key::of_range(family::LINKS, self.range))? {
            let bucket = bucket_of(&row)?;
            if row != rows::config_key(self.range, bucket) || !self.interval.overlaps_bucket(bucket)
            {
                continue;
            }
            let ConfigRow(config) = decode(&value)?;
            for link in config.links.iter().filter(|link| link.destination.is_site()) {
                let mut queues = self.queues(bucket, link.destination.id)?;
                queues.progress.scan = Some(match queues.progress.scan {
                    Some(_) => ScanStart::default(),
                    None => ScanStart::Upgrade(Bookmark::default()),
                });
                queues.save();
            }
        }
        Ok(())
    }
}

impl Queues<'_, '_, '_> {
    fn scan_after_upgrade(
        &mut self,
        bucket: BucketId,
        from: &Bookmark,
        now_ms: u64,
    ) -> Result<Option<ScanStart>, CatalogError> {
        let step = &self.step;
        let (page, next) = step.txn.versions_from(bucket, step.interval, from, ROWS_PER_COMMAND)?;
        // Only the site that changed a retention sends it, because the other may have a lock that nobody set (O5).
        let site = u64::from(step.site(bucket)?);
        let may_differ =
            |it: &Attributes| it.get(AttributeKind::Acl).is_some() || legacy_site(it) == Some(site);
        for Found { at, row, .. } in page {
            let version = row.as_older();
            if version.object().is_some_and(|it| may_differ(&it.attributes)) {
                self.add(&at, version.item(), Unsent::Attributes, now_ms)?;
            }
        }
        Ok(next.map(ScanStart::Upgrade))
    }

    fn scan_versions(
        &mut self,
        bucket: BucketId,
        link: &Link,
        from: &Bookmark,
        now_ms: u64,
    ) -> Result<Option<ScanStart>, CatalogError> {
        let step = &self.step;
        let (page, next) = step.txn.versions_from(bucket, step.interval, from, ROWS_PER_COMMAND)?;
        for Found { at, is_current, row } in page {
            let (is_sent, is_replica) = match &row {
                VersionRow::Object(object) => (
                    link.sends_object(&at.key, &object.attributes),
                    object.attributes.stamps().replica_of.is_some(),
                ),
                VersionRow::Marker(marker) => (link.sends_marker(&at.key, marker.version), false),
            };
            if is_sent && (is_current || !link.is_mirror()) {
                let item = if link.is_mirror() { Item::Null } else { row.as_older().item() };
                let is_known = is_replica && link.is_two_way;
                let unsent = if is_known { Unsent::Attributes } else { Unsent::Content };
                self.add(&at, item, unsent, now_ms)?;
            }
        }
        // A peer that was restored from a backup would otherwise keep what was deleted since.
        let tombstones = (!link.is_mirror()).then(|| ScanStart::Tombstones(Vec::new()));
        Ok(next.map(ScanStart::Versions).or(tombstones))
    }

    fn scan_tombstones(
        &mut self,
        bucket: BucketId,
        link: &Link,
        from: Vec<u8>,
        now_ms: u64,
    ) -> Result<Option<ScanStart>, CatalogError> {
        let (start, end) = self.step.rows_of(family::UNSENT, bucket);
        let page = self.step.txn.rows(&start.max(from), end.as_deref(), ROWS_PER_COMMAND)?;
        for (row, value) in &page {
            let (at, [rows::TOMBSTONE, ..]) = key::point_of(row)? else { continue };
            let TombstoneRow { tombstone, is_shared, .. } = decode(value)?;
            let is_withheld = tombstone.is_expiration && !link.destination.is_site();
            if is_shared && !is_withheld && link.sends_deletes(&at.key) {
                let item = rows::item_of(tombstone.name, tombstone.position);
                self.add(&at, item, Unsent::Delete, now_ms)?;
                self.step.schedule_tombstone(&at, item)?;
            }
        }
        let last = page.last().filter(|_| page.len() == ROWS_PER_COMMAND);
        Ok(last.map(|(row, _)| ScanStart::Tombstones([&row[..], &[0]].concat())))
    }
}

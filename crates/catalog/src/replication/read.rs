//! Answers the queries of replication, and finds the status of a version.

use super::merge::add_version_guard;
use super::rows::{self, ConfigRow, PendingRow, ProgressRow, QueueName, QueueRow, ScanStart};
use crate::CatalogError;
use crate::content::read_inline;
use crate::key::{self, family};
use crate::range::HEAD_FIELD;
use crate::row::{HeadRow, KnownBucket, ObjectContent, ObjectRow, Version, VersionRow};
use crate::split::bucket_of;
use crate::step::Step;
use crate::txn::Txn;
use ashlar_types::replication::{
    Bookmark, BucketLinks, ENTRIES_MAX, Item, ItemState, Lane, Link, LinkId, LinkState,
    QueueBacklog, QueueEntry, ReplicationAnswer, ReplicationQuery, Status,
};
use ashlar_types::{
    Attribute, AttributeChange, BucketId, BucketState, DELIVERY_VERSIONS, KeyPoint, LOST,
    QueryRefusal, RangeAnswer, RangeDescriptor, RangeId, VersionName, decode,
};
use bytes::Bytes;

/// A page of a queue ends once its content and metadata exceed this.
const PAGE_BYTES: usize = 768 << 10;
const PAGE_VERSIONS: usize = if cfg!(test) { 3 } else { 256 };
/// A queue is counted up to this length, and estimated beyond it.
const COUNTED_ENTRIES: usize = if cfg!(test) { 8 } else { 1000 };

pub(crate) fn answer(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    query: &ReplicationQuery,
) -> Result<RangeAnswer, CatalogError> {
    let reader = Reader { txn, range };
    Ok(RangeAnswer::Replication(match *query {
        ReplicationQuery::Buckets(bucket) => ReplicationAnswer::Buckets(reader.buckets(bucket)?),
        ReplicationQuery::Queue { bucket, link, lane, from } => {
            reader.queue(QueueName { range: range.id, bucket, link, lane }, from)?
        }
        ReplicationQuery::Backlog(bucket, link) => {
            ReplicationAnswer::Backlog(reader.backlog(bucket, link)?)
        }
        ReplicationQuery::Versions(bucket, ref from) => {
            if !range.interval.contains(&KeyPoint::new(bucket, &from.key[..])) {
                return Ok(RangeAnswer::Refused(QueryRefusal::OutsideRange));
            }
            reader.versions(bucket, from)?
        }
    }))
}

struct Reader<'a, 'v> {
    txn: &'a Txn<'v>,
    range: &'a RangeDescriptor,
}

impl Reader<'_, '_> {
    fn buckets(&self, only: Option<BucketId>) -> Result<Vec<BucketLinks>, CatalogError> {
        let id = self.range.id;
        let prefix =
            only.map_or_else(|| key::of_range(family::LINKS, id), |one| rows::config_key(id, one));
        let (mut all, mut links) = (Vec::<BucketLinks>::new(), Vec::new());
        for (row, value) in self.txn.rows_under(&prefix)? {
            let bucket = bucket_of(&row)?;
            if !self.range.interval.overlaps_bucket(bucket) {
                continue;
            }
            let mut found = match all.pop_if(|last| last.bucket == bucket) {
                Some(last) => last,
                None => {
                    links.clear();
                    self.without_links(bucket)?
                }
            };
            if let Some(link) = row.get(17..).and_then(key::read_u64).map(LinkId) {
                found.links.push(self.state(link, &links, decode(&value)?));
            } else {
                let ConfigRow(config) = decode(&value)?;
                (found.owner, links) = (Some((config.name, config.account)), config.links);
            }
            all.push(found);
        }
        Ok(all)
    }

    fn without_links(&self, bucket: BucketId) -> Result<BucketLinks, CatalogError> {
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.range.id, bucket))?;
        Ok(BucketLinks {
            bucket,
            owner: None,
            is_fenced: known.as_ref().is_some_and(|it| it.row.state == BucketState::Fenced),
            is_migrating: known.is_some_and(|it| it.is_migrating()),
            links: Vec::new(),
        })
    }

    fn state(&self, id: LinkId, links: &[Link], progress: ProgressRow) -> LinkState {
        let own = |range: RangeId, deletes| if range == self.range.id { deletes } else { 0 };
        LinkState {
            id,
            destination: links.iter().map(|link| &link.destination).find(|it| it.id == id).cloned(),
            is_scanning: progress.scan.is_some(),
            loss: progress.loss.map(|loss| (own(loss.range, loss.deletes), loss.time_ms)),
            lanes: progress.lanes,
        }
    }

    /// The entry's other row, unless the key belongs to the other side of a split.
    fn pending(&self, name: QueueName, row: &QueueRow) -> Result<Option<PendingRow>, CatalogError> {
        let at = KeyPoint::new(name.bucket, &row.key[..]);
        if !self.range.interval.contains(&at) {
            return Ok(None);
        }
        self.txn.get(&rows::pending_key(&at, row.item, name.link))
    }

    fn queue(&self, name: QueueName, from: u64) -> Result<ReplicationAnswer, CatalogError> {
        let links = self.txn.config(name.range, name.bucket)?.map(|config| config.links);
        let link = links.into_iter().flatten().find(|link| link.destination.id == name.link);
        let Some(link) = link else { return Ok(ReplicationAnswer::Queue(Vec::new(), from)) };
        let lane =
            &self.txn.progress(name.range, name.bucket, name.link)?.lanes[name.lane as usize];
        let rows = self.txn.queue(name, &(from.max(lane.start)..lane.end), ENTRIES_MAX)?;
        let last = rows.last().filter(|_| rows.len() == ENTRIES_MAX);
        let next = last.map_or(lane.end, |(sequence, _)| sequence + 1);
        let head: Option<HeadRow> = self.txn.get(&key::state(name.range, HEAD_FIELD))?;
        let head = head.ok_or(CatalogError::Inconsistent("a range state row is missing"))?;
        // Earlier apply versions would not queue the revocation of an ACL that was sent.
        let sends_acls =
            link.destination.is_site() && head.apply_version >= DELIVERY_VERSIONS.ranges;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (sequence, row) in rows {
            if bytes > PAGE_BYTES {
                return Ok(ReplicationAnswer::Queue(entries, sequence));
            }
            let Some(pending) = self.pending(name, &row)? else { continue };
            let at = KeyPoint::new(name.bucket, row.key);
            let mut state = self.item_state(&link, &at, row.item)?;
            if let ItemState::Version(version, _) = &mut state {
                if sends_acls {
                    add_version_guard(&mut version.attributes);
                } else {
                    version.remove_site_attributes();
                }
            }
            let is_selected = match &state {
                // A change of the tags is sent even if the object no longer matches.
                ItemState::Version(version, _) if version.object.is_some() => {
                    link.rules.iter().any(|rule| rule.covers(&at.key))
                }
                ItemState::Version(version, _) => link.sends_marker(&at.key, version.name()),
                _ if pending.is_permanent => link.sends_deletes(&at.key),
                _ => link.sends_markers(&at.key),
            };
            let state = if is_selected { state } else { ItemState::Unselected };
            bytes += postcard::serialized_size(&(&at.key, &state)).unwrap_or(0);
            entries.push(QueueEntry {
                key: at.key,
                item: row.item,
                sequence,
                revision: pending.revision,
                since_ms: pending.since_ms,
                has_new_content: pending.content_revision.is_some(),
                is_refused: pending.is_refused,
                predates_restore: head.generation.0.saturating_sub(pending.revision.0) >= LOST,
                state,
            });
        }
        Ok(ReplicationAnswer::Queue(entries, next))
    }

    fn item_state(
        &self,
        link: &Link,
        at: &KeyPoint,
        item: Item,
    ) -> Result<ItemState, CatalogError> {
        let found = match item {
            _ if link.is_mirror() => self.txn.current(at)?.map(VersionRow::Object),
            Item::Null => self.txn.version(at, Some(VersionName::Null))?,
            Item::At(position) => self.txn.version_at(at, position)?,
        };
        if let Some(row) = found {
            let version = row.as_older();
            let content = version.object().map(|row| self.inline(at, row)).transpose()?.flatten();
            return Ok(ItemState::Version(Box::new(version.to_replica()), content));
        }
        let row = self.txn.tombstone(at, item)?.filter(|_| !link.is_mirror());
        Ok(match row.map(|row| (row.tombstone, row.bypass.filter(|_| link.is_two_way))) {
            Some((tombstone, Some(bypass))) => ItemState::Bypassed(tombstone, bypass),
            Some((tombstone, None)) => ItemState::Tombstone(tombstone),
            None if link.is_mirror() && !link.sends_deletes(&at.key) => ItemState::Hidden,
            None => ItemState::Absent,
        })
    }

    fn inline(&self, at: &KeyPoint, row: &ObjectRow) -> Result<Option<Bytes>, CatalogError> {
        let content = self.txn.content_of(at, row)?;
        let ObjectContent::Plain(content) = &*content else { return Ok(None) };
        match u64::from(content.tail_bytes) {
            tail if tail != row.size || row.attributes.encryption().is_some() => Ok(None),
            0 => Ok(Some(Bytes::new())),
            _ => read_inline(self.txn, at, row.object).map(Some),
        }
    }

    fn backlog(&self, bucket: BucketId, link: LinkId) -> Result<QueueBacklog, CatalogError> {
        let progress = self.txn.progress(self.range.id, bucket, link)?;
        let (mut counts, mut oldest_ms) = ([0; 2], None);
        for (lane, count) in [Lane::Waiting, Lane::Retry].into_iter().zip(&mut counts) {
            let name = QueueName { range: self.range.id, bucket, link, lane };
            let sequences = &progress.lanes[lane as usize];
            let mut rows = self.txn.queue(name, sequences, COUNTED_ENTRIES + 1)?;
            let uncounted = rows.get(COUNTED_ENTRIES).map(|(sequence, _)| *sequence);
            rows.truncate(COUNTED_ENTRIES);
            rows.retain(|(_, row)| {
                self.range.interval.contains(&KeyPoint::new(bucket, &row.key[..]))
            });
            *count = rows.len() as u64;
            if let Some(sequence) = uncounted {
                let [read, all] = [sequence, sequences.end].map(|end| end - sequences.start);
                *count = count.saturating_mul(all) / read;
            }
            let first = rows.first().map(|(_, row)| self.pending(name, row)).transpose()?.flatten();
            oldest_ms = oldest_ms.into_iter().chain(first.map(|row| row.since_ms)).min();
        }
        Ok(QueueBacklog { waiting: counts[0], failed: counts[1], oldest_ms })
    }

    fn versions(
        &self,
        bucket: BucketId,
        from: &Bookmark,
    ) -> Result<ReplicationAnswer, CatalogError> {
        let interval = &self.range.interval;
        let (page, next) = self.txn.versions_from(bucket, interval, from, PAGE_VERSIONS)?;
        let end = interval.end.as_ref().filter(|end| end.bucket == bucket);
        let next =
            next.or_else(|| end.map(|end| Bookmark { key: end.key.clone(), older_than: None }));
        let page = page.into_iter().map(|found| (found.at.key, found.row.as_older().to_replica()));
        Ok(ReplicationAnswer::Versions(page.collect(), next))
    }
}

impl Txn<'_> {
    /// Adds the status to a row that is about to be returned by a read.
    pub(crate) fn add_replication_status(
        &self,
        range: RangeId,
        at: &KeyPoint,
        row: &mut ObjectRow,
    ) -> Result<(), CatalogError> {
        let status = match row.attributes.stamps().replica_of {
            Some(_) => Some(Status::Replica),
            None => self.status(range, at, Version::Noncurrent(row))?,
        };
        if let Some(status) = status {
            row.attributes.change(AttributeChange::Put(Attribute::ReplicationStatus(status)));
        }
        Ok(())
    }

    /// `None` if no destination is to get the version.
    fn status(
        &self,
        range: RangeId,
        at: &KeyPoint,
        version: Version<'_>,
    ) -> Result<Option<Status>, CatalogError> {
        let mut worst = None;
        for link in self.config(range, at.bucket)?.into_iter().flat_map(|config| config.links) {
            let is_current = |row: ObjectRow| row.generation == version.generation();
            if link.is_mirror() && !self.current(at)?.is_some_and(is_current) {
                continue;
            }
            let (id, item) =
                (link.destination.id, if link.is_mirror() { Item::Null } else { version.item() });
            let is_selected = match version.object() {
                Some(row) => link.sends_object(&at.key, &row.attributes),
                None => link.sends_marker(&at.key, version.name()),
            };
            let pending: Option<PendingRow> = self.get(&rows::pending_key(at, item, id))?;
            worst = worst.max(match pending.filter(|row| row.lane != Lane::Recheck) {
                Some(row) if row.is_refused => Some(Status::Failed),
                Some(_) => Some(Status::Pending),
                None if !is_selected => None,
                None => match self.progress(range, at.bucket, id)?.scan {
                    Some(ScanStart::Versions(next)) if at.key >= next.key => Some(Status::Pending),
                    _ => Some(Status::Completed),
                },
            });
        }
        Ok(worst)
    }
}

impl Step<'_, '_> {
    /// Whether a destination has yet to get the version.
    pub(crate) fn is_unsent(&self, at: &KeyPoint, name: VersionName) -> Result<bool, CatalogError> {
        if !self.is_replicated {
            return Ok(false);
        }
        let Some(row) = self.txn.version(at, Some(name))? else { return Ok(false) };
        Ok(self.txn.status(self.range, at, row.as_older())? > Some(Status::Completed))
    }
}

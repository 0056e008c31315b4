//! The replication setting of a bucket in a range, and the positions of new versions.
//!
//! `docs/internals/bucket-replication.md` describes the protocol.

mod absorb;
mod merge;
mod queue;
mod read;
mod receive;
mod retention;
mod rows;
mod scan;
mod tombstones;
mod track;

pub(crate) use read::answer;
pub(crate) use rows::{QueueRow, config_key};

use crate::row::{KnownBucket, ObjectRow};
use crate::step::{Step, Stop};
use crate::{CatalogError, key};
use ashlar_types::feed::Source;
use ashlar_types::replication::{
    Config, Link, LinkId, MUTABLE_ATTRIBUTES, ReplicationOp, position_after,
};
use ashlar_types::{
    Applied, Attribute, AttributeChange, AttributeKind, BucketId, BucketRow, BucketState,
    DELIVERY_VERSIONS, Generation, KeyPoint, REPLICATION_VERSIONS, Refusal, bug,
};
use rows::{ConfigRow, ScanStart};

/// The lowest time that gives a position, as opposed to an earlier generation.
const EARLIEST_POSITION_MS: u64 = 1 << 32;

impl Step<'_, '_> {
    pub(crate) fn replication(
        &mut self,
        bucket: BucketId,
        op: &ReplicationOp,
    ) -> Result<Applied, Stop> {
        if self.head.apply_version < REPLICATION_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        self.overlapping(bucket)?;
        match op {
            ReplicationOp::Configure { row, revision, config } => {
                // Installing a fence would bypass the deletion's check that the bucket is empty (C11).
                if row.state != BucketState::Open || row.bucket != bucket {
                    return Err(Refusal::BucketFenced.into());
                }
                self.set_bucket(row)?;
                self.configure(row, *revision, Some(config))?;
            }
            ReplicationOp::Close => {
                if let Some(row) = self.bucket_row(bucket)? {
                    self.configure(&row, u64::MAX, None)?;
                }
            }
            ReplicationOp::Scan { link, now_ms } => {
                if let Some(link) = self.link(bucket, *link)? {
                    self.scan(bucket, &link, *now_ms)?;
                }
            }
            ReplicationOp::Acknowledge { link, now_ms, receipts } => {
                if let Some(link) = self.link(bucket, *link)? {
                    self.acknowledge(bucket, &link, receipts, *now_ms)?;
                }
            }
            ReplicationOp::Purge(link) => {
                if self.link(bucket, *link)?.is_none() {
                    self.purge(bucket, *link)?;
                }
            }
        }
        Ok(Applied::Done)
    }

    fn link(&self, bucket: BucketId, id: LinkId) -> Result<Option<Link>, CatalogError> {
        let links = self.txn.config(self.range, bucket)?.map(|config| config.links);
        Ok(links.unwrap_or_default().into_iter().find(|link| link.destination.id == id))
    }

    fn configure(
        &mut self,
        row: &BucketRow,
        revision: u64,
        config: Option<&Config>,
    ) -> Result<(), CatalogError> {
        let bucket = row.bucket;
        let known = self.known_bucket(bucket)?.unwrap_or_else(|| KnownBucket::new(row.clone()));
        if known.replication.is_some_and(|installed| installed >= revision) {
            return Ok(());
        }
        let known = KnownBucket { replication: Some(revision), ..known };
        self.txn.put(key::bucket(self.range, bucket), &known);
        let config = config.filter(|it| !(it.links.is_empty() && it.sources.is_empty()));
        let Some(config) = config else {
            self.txn.remove(config_key(self.range, bucket));
            return Ok(());
        };
        for link in &config.links {
            let id = link.destination.id;
            if self.link(bucket, id)?.is_none_or(|old| selection(&old) != selection(link)) {
                let mut progress = self.txn.progress(self.range, bucket, id)?;
                (progress.scan, progress.loss) = (Some(ScanStart::default()), None);
                self.txn.put(rows::progress_key(self.range, bucket, id), &progress);
            }
        }
        self.txn.put(config_key(self.range, bucket), &ConfigRow(config.clone()));
        Ok(())
    }

    /// Advances the range's generation, and returns the generation of a new version of the key.
    pub(crate) fn version_generation(&mut self, at: &KeyPoint) -> Result<Generation, CatalogError> {
        let generation = self.next_generation();
        if !self.is_replicated {
            return Ok(generation);
        }
        let newest = self.txn.version(at, None)?.map(|row| row.generation());
        let newest = newest.max(self.txn.highest_tombstone(at)?).unwrap_or_default();
        let newest = if bug!("position-by-the-clock-alone") { Generation(0) } else { newest };
        // An expiration must not hide a later write that has yet to arrive from another cluster.
        let is_expiration = matches!(self.source, Some(Source::Lifecycle(_)));
        let time_ms = if is_expiration { EARLIEST_POSITION_MS } else { self.change_time_ms() };
        Ok(position_after(newest, time_ms, self.site(at.bucket)?))
    }

    /// Records that a client or a lifecycle rule has changed an attribute of `row`.
    pub(crate) fn stamp(
        &self,
        bucket: BucketId,
        before: &ObjectRow,
        row: &mut ObjectRow,
        kind: AttributeKind,
    ) -> Result<(), CatalogError> {
        if !self.is_replicated {
            return Ok(());
        }
        let (site, time_ms) = (self.site(bucket)?, self.change_time_ms());
        if kind == AttributeKind::Acl && self.replicates_all_attributes() {
            let position = position_after(row.attributes.acl_stamp(), time_ms, site);
            row.attributes.change(AttributeChange::Put(Attribute::AclStamp(position)));
        } else if MUTABLE_ATTRIBUTES.contains(&kind) {
            let mut stamps = row.attributes.stamps();
            let position = if kind == AttributeKind::Retention && self.replicates_all_attributes() {
                retention::stamp_after(&before.attributes, &row.attributes, time_ms)
            } else {
                position_after(stamps.get(kind), time_ms, site)
            };
            stamps.raise(kind, position);
            row.attributes.change(AttributeChange::Put(Attribute::Stamps(stamps)));
        }
        Ok(())
    }

    /// Whether ACLs and governance bypasses are replicated.
    fn replicates_all_attributes(&self) -> bool {
        self.head.apply_version >= DELIVERY_VERSIONS.ranges
    }

    fn site(&self, bucket: BucketId) -> Result<u16, CatalogError> {
        Ok(self.txn.config(self.range, bucket)?.map_or(0, |config| config.site))
    }

    /// Cluster time can be far behind after an outage, so a change has the time of its request.
    pub(crate) fn change_time_ms(&self) -> u64 {
        self.source.as_ref().map_or(self.head.time_ms, Source::time_ms)
    }
}

/// What decides whether existing versions must be scanned again.
fn selection(link: &Link) -> impl PartialEq {
    let filters = link.rules.iter().map(|rule| (&rule.prefix, &rule.tags, rule.sends_markers));
    (link.destination.resync_ms, link.destination.is_by_root, Vec::from_iter(filters))
}

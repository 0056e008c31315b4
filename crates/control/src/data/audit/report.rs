//! The audit report: its counts, its bounded lists of objects, and its encoding.

use super::durability::{Count, Durability, Margins};
use ashlar_types::{
    DecodeError, Epoch, NodeId, PgId, PlacementGroup, SessionId, Versioned, decode,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The result of one audit. It describes a past state, so it carries its age.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AuditReport {
    /// The node that coordinated the audit.
    pub by: NodeId,
    /// The time from the end of the audit to this reply.
    pub age_ms: u64,
    /// The duration of the audit.
    pub took_ms: u64,
    /// The epoch of the cluster map at the start.
    pub map_epoch: Epoch,
    /// Before the scan, every range fenced the sessions below this id, except those still open.
    pub floor: SessionId,
    /// The number of ranges scanned. An audit covers all of them.
    pub ranges: u64,
    /// Extents referenced by objects and parts.
    pub extents: u64,
    /// Extents queued for deletion.
    pub garbage: u64,
    /// Parts of open uploads, and their bytes.
    pub open_parts: Count,
    /// The parts of open uploads that are permanently lost.
    pub lost_parts: Count,
    /// The shards of the referenced extents.
    pub shards: ShardCounts,
    /// Unreferenced extents of ended sessions that this audit queued for deletion.
    pub orphans: u64,
    /// Unreferenced extents that are kept: writes in progress, and orphans that may not be deleted yet.
    pub unnamed: u64,
    /// Shards on a disk other than their assigned one.
    pub strays: u64,
    /// Disks that did not respond for all or part of the audit.
    pub silent: Vec<SilentDisk>,
    /// Nodes that responded.
    pub answered: Vec<NodeId>,
    /// Nodes without which some range has no majority.
    pub without_majority: Vec<NodeId>,
    /// Groups of shards that the audit skipped. Only older releases skip any.
    pub cells_left: u64,
    /// The fault tolerance of all objects.
    pub durability: Durability,
    /// Permanently lost objects, as many as fit into a report.
    pub lost: Vec<ObjectStanding>,
    /// The objects with the lowest fault tolerance.
    pub worst: Vec<ObjectStanding>,
    /// The number of referenced extents in each closed group. It only falls, as they are re-encoded
    /// into other groups.
    pub closed: BTreeMap<PgId, u64>,
}

impl AuditReport {
    /// The number of referenced extents in a closed group. `None` if the group is open, or was open
    /// or unknown during the audit.
    pub fn left_in(&self, group: &PlacementGroup) -> Option<u64> {
        self.closed.get(&group.id).copied().filter(|_| !group.open)
    }

    /// Adds the counts of a batch.
    pub(super) fn absorb(&mut self, batch: Self) {
        self.ranges += batch.ranges;
        self.extents += batch.extents;
        self.garbage += batch.garbage;
        self.open_parts.absorb(batch.open_parts);
        self.lost_parts.absorb(batch.lost_parts);
        let ShardCounts { found, missing, lost, damaged, unknown } = batch.shards;
        self.shards.found += found;
        self.shards.missing += missing;
        self.shards.lost += lost;
        self.shards.damaged += damaged;
        self.shards.unknown += unknown;
        self.durability.absorb(batch.durability);
        for (group, extents) in batch.closed {
            *self.closed.entry(group).or_default() += extents;
        }
        self.worst.extend(batch.worst);
        self.worst.sort();
        self.worst.dedup();
        self.worst.truncate(WORST_MAX);
        if !batch.lost.is_empty() {
            let names_bytes = self.lost.iter().map(name_bytes).sum();
            let mut lost = LostObjects { named: std::mem::take(&mut self.lost), names_bytes };
            batch.lost.iter().for_each(|object| lost.add(object));
            self.lost = lost.named;
        }
    }

    /// The last of the worst objects, once that list is full.
    pub(super) fn worst_bound(&self) -> Option<&ObjectStanding> {
        self.worst.get(WORST_MAX - 1)
    }
}

/// The length of a report's list of the worst objects.
pub(super) const WORST_MAX: usize = 1000;

/// A map without entries, as it is encoded.
const NO_ENTRIES: [u8; 1] = [0];

impl Versioned for AuditReport {
    const NAME: &'static str = "audit report";
    const VERSION: u8 = 2;

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        // Version 1 ends before `closed`.
        (version == 1).then(|| decode(&[&[Self::VERSION], body, &NO_ENTRIES].concat()))
    }
}

/// The referenced shards by state. Each is counted once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ShardCounts {
    /// Present on their assigned disks.
    pub found: u64,
    /// Recorded as missing and awaiting repair, on a dead disk, or in a removed group.
    pub missing: u64,
    /// Recorded as present but confirmed absent. The audit reports them to their ranges as missing.
    pub lost: u64,
    /// Present but damaged, and awaiting repair.
    pub damaged: u64,
    /// On a disk that did not respond, or being rebuilt.
    pub unknown: u64,
}

/// A disk that did not respond, so some or all of its shards were not checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentDisk {
    /// The disk's id.
    pub disk: String,
    /// Its node.
    pub node: NodeId,
    /// The error that the request returned.
    pub reason: String,
}

/// An object and its fault tolerance. The least tolerant objects sort first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectStanding {
    /// Its fault tolerance.
    pub margins: Margins,
    /// The bucket's name, or its id if the bucket has been deleted.
    pub bucket: String,
    /// Its key.
    pub key: String,
    /// Its length.
    pub bytes: u64,
}

/// Limits the list of lost objects, so that nodes can exchange a report within seconds. It allows
/// for a few hundred thousand keys of typical length.
const NAMES_BYTES_MAX: usize = 16 << 20;

/// A list of lost objects, limited to [`NAMES_BYTES_MAX`].
#[derive(Debug, Default)]
pub(super) struct LostObjects {
    named: Vec<ObjectStanding>,
    names_bytes: usize,
}

impl LostObjects {
    /// Adds an object unless that would exceed the limit.
    pub(super) fn add(&mut self, object: &ObjectStanding) {
        let bytes = name_bytes(object);
        if self.names_bytes + bytes <= NAMES_BYTES_MAX {
            self.names_bytes += bytes;
            self.named.push(object.clone());
        }
    }

    /// The objects that fit.
    pub(super) fn named(self) -> Vec<ObjectStanding> {
        self.named
    }
}

fn name_bytes(object: &ObjectStanding) -> usize {
    size_of::<ObjectStanding>() + object.bucket.len() + object.key.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::encode;

    /// An operator needs the keys to restore or delete the lost objects.
    #[test]
    fn a_hundred_thousand_lost_objects_are_named_and_not_more_than_a_report_may_hold() {
        let margins = Margins { node: -1, zone: -1, disk: -1 };
        let lost = |key: String| ObjectStanding { margins, bucket: "b".to_owned(), key, bytes: 1 };
        let mut some = LostObjects::default();
        (0..100_000).for_each(|number| some.add(&lost(format!("photos/{number}"))));
        assert_eq!(some.named().len(), 100_000);
        let mut many = LostObjects::default();
        (0..20_000).for_each(|_| many.add(&lost("k".repeat(1024))));
        assert!((10_000..20_000).contains(&many.named().len()));
    }

    /// An empty report in format 1.
    const EMPTY_1: [u8; 34] = {
        let mut bytes = [0; 34];
        (bytes[0], bytes[1], bytes[2]) = (1, 7, 9);
        bytes
    };

    #[test]
    fn reports_of_format_1_stay_readable() {
        let report = AuditReport { by: NodeId(7), age_ms: 9, ..AuditReport::default() };
        assert_eq!(decode(&EMPTY_1), Ok(report.clone()));
        let report = AuditReport { closed: [(PgId(1), 2)].into(), ..report };
        assert_eq!(decode(&encode(&report)), Ok(report));
    }
}

//! The messages by which an audit compares the extents that ranges reference with the shards that
//! disks hold. The released names that begin with `Inventory` belong here, and have nothing to do
//! with S3 inventory reports.
//!
//! A range is scanned in the direction in which references move: objects, then parts, then the
//! garbage queue. The scan therefore finds every extent that is referenced throughout it.
//!
//! Both sides can be summarised by *cell*: the shards of one slot of one placement group whose
//! extents have nearby numbers. Cells with equal sums hold the same shards, so only the others are
//! compared shard by shard.

use crate::{
    BucketId, DiskId, Epoch, Extent, ExtentId, ExtentOwner, Generation, KeyPoint, ObjectId, PgId,
    Profile, SessionId, Slot, SlotSet, UploadId, Versioned,
};
use serde::{Deserialize, Serialize};

/// The position after which an audit scan of a range's references resumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InventoryPosition {
    /// The current object of a key.
    Object(KeyPoint),
    /// A part of a key's current object. If the object was replaced, the scan restarts at the new
    /// object's first part.
    ObjectPart {
        /// The key.
        at: KeyPoint,
        /// The object.
        object: ObjectId,
        /// The part's number.
        number: u16,
    },
    /// All current objects.
    Objects,
    /// A part.
    Part {
        /// The key of its upload.
        at: KeyPoint,
        /// The upload.
        upload: UploadId,
        /// The part's number.
        number: u16,
    },
    /// All parts.
    Parts,
    /// An extent of the gc queue.
    Garbage(ExtentId),
    /// An older version of a key.
    Version {
        /// The key.
        at: KeyPoint,
        /// The version's generation.
        generation: Generation,
    },
    /// A part of an older version of a key.
    VersionPart {
        /// The key.
        at: KeyPoint,
        /// The version's generation.
        generation: Generation,
        /// The content id. Replacing a version's description changes its generation but not this
        /// id.
        object: ObjectId,
        /// The part's number.
        number: u16,
    },
}

/// The extents that one object or part references.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldContent {
    /// The referencing object or part.
    pub owner: ExtentOwner,
    /// All of its extents, in order.
    pub extents: Vec<Extent>,
}

/// An entry of an audit scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InventoryEntry {
    /// An object of one content.
    Plain {
        /// Its length.
        size: u64,
        /// Its content.
        content: HeldContent,
    },
    /// Parts of a multipart object, in order. [`InventoryEntry::Part`] reports each again, because
    /// an upload may complete during the scan.
    Composite {
        /// Its key.
        at: KeyPoint,
        /// The object.
        object: ObjectId,
        /// Its length.
        size: u64,
        /// Some of its parts.
        parts: Vec<HeldContent>,
        /// Whether they are the last.
        last: bool,
    },
    /// A part, of an open upload or of an object.
    Part {
        /// Its length.
        size: u64,
        /// Its content.
        content: HeldContent,
        /// Whether its upload is open.
        open: bool,
    },
    /// An extent that waits to be deleted.
    Garbage(Extent),
}

/// Records that shards of an extent were found missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkLost {
    /// The record that references the extent.
    pub owner: ExtentOwner,
    /// The extent as the sender read it. The command has no effect if the reference has changed.
    pub extent: Extent,
    /// The slots whose assigned disks certainly lack the shard.
    pub slots: SlotSet,
}

/// An unreferenced extent that still has shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    /// The extent: its session has been fenced.
    pub id: ExtentId,
    /// The placement group recorded in its shards.
    pub pg: PgId,
    /// The profile recorded in its shards.
    pub profile: Profile,
}

/// The unit of comparison: see the head of this file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardCell {
    /// The placement group.
    pub pg: PgId,
    /// The slot.
    pub slot: Slot,
    /// The session of the extents.
    pub session: SessionId,
    /// Their counters, without their lowest bits.
    pub block: u64,
}

impl ShardCell {
    /// The cell of a shard, where the lowest `shift` bits of counters are left out.
    pub fn of(pg: PgId, slot: Slot, extent: ExtentId, shift: u8) -> Self {
        let block = extent.counter.checked_shr(u32::from(shift)).unwrap_or(0);
        Self { pg, slot, session: extent.session, block }
    }
}

/// An order-independent checksum of the shards in a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CellSum {
    /// How many shards.
    pub shards: u64,
    /// The sum of a hash of each, modulo 2^64.
    pub hash: u64,
}

impl CellSum {
    /// Adds a shard of this extent.
    pub fn add(&mut self, extent: ExtentId) {
        self.shards += 1;
        self.hash = self.hash.wrapping_add(mixed(mixed(extent.session.0) ^ extent.counter));
    }
}

/// The finaliser of splitmix64: neighbouring numbers have nothing in common afterwards.
fn mixed(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// An audit's query about one disk of a data node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskQuery {
    /// The sums of all its cells.
    Cells {
        /// The disk.
        disk: DiskId,
        /// How many of the lowest bits of counters a cell leaves out.
        shift: u8,
    },
    /// The shards in some cells, one by one.
    Shards {
        /// The disk.
        disk: DiskId,
        /// As in [`DiskQuery::Cells`].
        shift: u8,
        /// The cells.
        cells: Vec<ShardCell>,
    },
    /// Whether it holds some shards of a placement group.
    Holds {
        /// The disk.
        disk: DiskId,
        /// The group.
        pg: PgId,
        /// The audit's epoch of the group. A node with another epoch refuses the query.
        pg_epoch: Epoch,
        /// The shards.
        shards: Vec<(ExtentId, Slot)>,
    },
    /// Where the shards of a slot are stored. Older nodes reject this query.
    Positions {
        /// The disk.
        disk: DiskId,
        /// The group.
        pg: PgId,
        /// The slot.
        slot: Slot,
        /// The page starts after this extent.
        after: Option<ExtentId>,
    },
    /// The bytes in each of its slots. Older nodes reject this query.
    SlotBytes {
        /// The disk.
        disk: DiskId,
    },
}

impl DiskQuery {
    /// The disk.
    pub fn disk(&self) -> DiskId {
        match self {
            Self::Cells { disk, .. }
            | Self::Shards { disk, .. }
            | Self::Holds { disk, .. }
            | Self::Positions { disk, .. }
            | Self::SlotBytes { disk } => *disk,
        }
    }
}

/// A shard on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldShard {
    /// Its extent.
    pub extent: ExtentId,
    /// The slot.
    pub slot: Slot,
    /// The placement group of its extent.
    pub pg: PgId,
    /// The code of its extent.
    pub profile: Profile,
    /// The bucket for which it was written.
    pub bucket: BucketId,
    /// Whether the disk knows that it cannot be read.
    pub damaged: bool,
}

/// How a data node answers a [`DiskQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskAnswer {
    /// The sums of the non-empty cells, in order. Damaged shards are not counted.
    Cells(Vec<(ShardCell, CellSum)>),
    /// Shards, in the order of extent and slot.
    Shards(Vec<HeldShard>),
    /// For each shard of the question, whether it is there. `false` is certain.
    Holds(Vec<bool>),
    /// The node has no such disk.
    UnknownDisk,
    /// The node knows the group by another epoch.
    OtherEpoch,
    /// A page of shards in extent order, each with its segment and offset. An empty page is the last.
    Positions(Vec<(ExtentId, u64, u64)>),
    /// The bytes in each slot that has shards.
    SlotBytes(std::collections::BTreeMap<(PgId, Slot), u64>),
}

macro_rules! versioned {
    ($($type:ty: $name:literal),* $(,)?) => {
        $(impl Versioned for $type {
            const NAME: &'static str = $name;
            const VERSION: u8 = 1;
        })*
    };
}

versioned! {
    DiskQuery: "disk query",
    DiskAnswer: "disk answer",
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(session: u64, counter: u64) -> ExtentId {
        ExtentId { session: SessionId(session), counter }
    }

    #[test]
    fn sums_do_not_depend_on_order_and_tell_neighbours_apart() {
        let sum = |extents: &[ExtentId]| {
            let mut sum = CellSum::default();
            extents.iter().for_each(|&extent| sum.add(extent));
            sum
        };
        let [a, b, c] = [extent(1, 1), extent(1, 2), extent(2, 1)];
        assert_eq!(sum(&[a, b, c]), sum(&[c, a, b]));
        assert_ne!(sum(&[a, b]), sum(&[a, c]));
        assert_ne!(sum(&[extent(1, 0), extent(1, 3)]), sum(&[extent(1, 1), extent(1, 2)]));
        assert_eq!(sum(&[a]).hash, 0xe9fd_6049_d65a_f21e, "both ends compute the same for ever");
    }

    #[test]
    fn a_cell_holds_neighbours() {
        let cell = |counter, shift| ShardCell::of(PgId(1), Slot(0), extent(1, counter), shift);
        assert_eq!(cell(0, 4), cell(15, 4));
        assert_ne!(cell(15, 4), cell(16, 4));
        assert_eq!(cell(u64::MAX, 64), cell(0, 64), "all of a session");
    }
}

//! Lists a disk's shards of one slot, as the first step of a move.

use crate::{BucketId, DiskId, Epoch, ExtentId, PgId, Profile, Slot, Versioned};
use serde::{Deserialize, Serialize};

/// The most shards of one page.
pub const LISTED_SHARDS_MAX: u32 = 4096;

/// Asks a data node for the shards of one slot of a group on one disk, in extent order.
///
/// The answer also acknowledges the epoch: the node refuses writes to the group under an older
/// epoch from then on, and has none in progress. Every shard of such a write was therefore stored
/// before the listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListShards {
    /// The disk.
    pub disk: DiskId,
    /// The group.
    pub group: PgId,
    /// The slot.
    pub slot: Slot,
    /// The group's epoch that is to be acknowledged.
    pub epoch: Epoch,
    /// The page starts after this extent.
    pub after: Option<ExtentId>,
    /// The maximum number of shards in the page, capped at [`LISTED_SHARDS_MAX`].
    pub limit: u32,
}

/// A shard in a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedShard {
    /// Its extent.
    pub extent: ExtentId,
    /// The code of the extent.
    pub profile: Profile,
    /// The bucket for which it was written.
    pub bucket: BucketId,
    /// Its length.
    pub length: u64,
    /// CRC-32C of its content.
    pub crc: u32,
}

/// The answer to [`ListShards`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardsListed {
    /// A page.
    Page {
        /// Shards by extent.
        shards: Vec<ListedShard>,
        /// Where the next page begins; `None`: that was the last one.
        next: Option<ExtentId>,
    },
    /// The node does not know the epoch yet, or a write under an older one is still open: ask again.
    NotYet,
    /// This node has no such disk.
    UnknownDisk,
}

impl Versioned for ListShards {
    const NAME: &'static str = "list shards";
    const VERSION: u8 = 1;
}

impl Versioned for ShardsListed {
    const NAME: &'static str = "shards listed";
    const VERSION: u8 = 1;
}

//! The key and attributes of a shard.

use ashlar_types::{BucketId, Epoch, ExtentId, PgId, Profile, Slot};

/// Identifies a shard on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardKey {
    /// The extent.
    pub extent: ExtentId,
    /// The shard's position in the extent's erasure code.
    pub slot: Slot,
}

/// The attributes of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ShardMeta {
    /// The extent and slot.
    pub key: ShardKey,
    /// The erasure code of its extent.
    pub profile: Profile,
    /// The placement group of its extent.
    pub pg: PgId,
    /// The group's epoch when the shard was written.
    pub pg_epoch: Epoch,
    /// The bucket for which the shard was written. Used by audits.
    pub bucket: BucketId,
    /// The shard's length in bytes.
    pub length: u64,
    /// The node's wall clock at the write. It is displayed, never compared.
    pub created_ms: u64,
}

impl ShardMeta {
    /// Placeholder attributes for a tombstone of which only the key is known.
    pub(crate) fn unknown(key: ShardKey) -> Self {
        Self {
            key,
            profile: Profile { data: 0, parity: 0 },
            pg: PgId(0),
            pg_epoch: Epoch(0),
            bucket: BucketId(0),
            length: 0,
            created_ms: 0,
        }
    }
}

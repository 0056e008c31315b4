//! The commands and queries of the queues that a range keeps for each destination.

use super::{Config, Destination, LinkId, ReplicaVersion, Tombstone};
use crate::{BucketId, BucketName, BucketRow, Generation};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most entries in a page of a queue, and in one [`ReplicationOp::Acknowledge`].
pub const ENTRIES_MAX: usize = 256;

/// What an entry of a queue refers to, within its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Item {
    /// The version `null`. For a mirror, the current object.
    Null,
    /// The version at this position.
    At(Generation),
}

/// The queues of a destination. An item is in at most one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lane {
    /// Changes that have not been sent.
    Waiting,
    /// Changes that failed by themselves. They do not delay the others.
    Retry,
    /// Keys that a mirror has acknowledged, but which a late request may have overwritten since.
    Recheck,
}

/// A place among the versions of a bucket, which are ordered by key and then from the newest on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// The first key.
    pub key: Vec<u8>,
    /// Of that key, only versions below this position.
    pub older_than: Option<Generation>,
}

/// See [`crate::RangeOp::Replication`]. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationOp {
    /// Applies a setting unless the range has a newer one. A destination that is new or has changed starts a scan.
    Configure {
        /// Installed if the range has no newer row. It must be open.
        row: BucketRow,
        /// [`super::Replication::revision`].
        revision: u64,
        /// The setting.
        config: Box<Config>,
    },
    /// Removes the setting for good, because the bucket was deleted.
    Close,
    /// Queues some more existing versions.
    Scan {
        /// The destination.
        link: LinkId,
        /// The proposer's clock.
        now_ms: u64,
    },
    /// Records the results of transfers. Keys of other ranges are ignored.
    Acknowledge {
        /// The destination.
        link: LinkId,
        /// The proposer's clock.
        now_ms: u64,
        /// The results.
        receipts: Vec<Receipt>,
    },
    /// Removes some entries of a destination that the setting no longer has.
    Purge(LinkId),
}

/// The result of one transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// [`QueueEntry::key`].
    pub key: Vec<u8>,
    /// [`QueueEntry::item`].
    pub item: Item,
    /// [`QueueEntry::revision`]. If the item has changed since, it stays queued.
    pub revision: Generation,
    /// What happened.
    pub result: TransferResult,
}

/// See [`Receipt::result`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferResult {
    /// The destination has the item.
    Done,
    /// A mirror has it, but an earlier request may still arrive.
    Unconfirmed,
    /// It failed for a reason that may pass.
    Failed,
    /// It was refused, and needs an operator.
    Refused,
}

/// See [`crate::RangeQuery::Replication`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationQuery {
    /// The range's replicated buckets, or one of them.
    Buckets(Option<BucketId>),
    /// The oldest entries of a queue.
    Queue {
        /// The bucket.
        bucket: BucketId,
        /// The destination.
        link: LinkId,
        /// The queue.
        lane: Lane,
        /// The least sequence number.
        from: u64,
    },
    /// Counts the unsent items of a destination.
    Backlog(BucketId, LinkId),
    /// A page of versions. The range must hold the first key.
    Versions(BucketId, Bookmark),
}

/// See [`crate::RangeAnswer::Replication`]. Each variant answers the query of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationAnswer {
    /// Ordered by id.
    Buckets(Vec<BucketLinks>),
    /// The entries, and the sequence number at which the next page starts.
    Queue(Vec<QueueEntry>, u64),
    /// The counts.
    Backlog(QueueBacklog),
    /// Keys and versions, and the start of the next page. There may be no versions although a page follows.
    Versions(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>),
}

/// The replication state of one bucket in one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLinks {
    /// The bucket.
    pub bucket: BucketId,
    /// Its name and the id of its account; `None` if only removed destinations are left.
    pub owner: Option<(BucketName, String)>,
    /// Whether it is being deleted, or is gone.
    pub is_fenced: bool,
    /// Whether it is being migrated. Nothing is sent until that has ended.
    pub is_migrating: bool,
    /// The destinations.
    pub links: Vec<LinkState>,
}

/// The state of one destination in one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkState {
    /// Its id.
    pub id: LinkId,
    /// `None` if it awaits [`ReplicationOp::Purge`].
    pub destination: Option<Destination>,
    /// For each [`Lane`], the sequence numbers that its entries can have.
    pub lanes: [std::ops::Range<u64>; 3],
    /// Whether it awaits [`ReplicationOp::Scan`].
    pub is_scanning: bool,
    /// The number of deletes that did not fit into the queue, and the time of the last.
    pub loss: Option<(u64, u64)>,
}

impl LinkState {
    /// The sequence numbers that the entries of a queue can have.
    pub fn lane(&self, lane: Lane) -> &std::ops::Range<u64> {
        &self.lanes[lane as usize]
    }
}

/// An item that awaits its transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The item.
    pub item: Item,
    /// Its place in the queue.
    pub sequence: u64,
    /// Increases with every change of the item.
    pub revision: Generation,
    /// The time of the oldest unsent change. For [`Lane::Recheck`], that of the acknowledgement.
    pub since_ms: u64,
    /// `false` if the destination probably has the content, and only attributes have changed.
    pub has_new_content: bool,
    /// Whether the last attempt was refused.
    pub is_refused: bool,
    /// Whether it was queued before the cluster was restored from a backup. Later changes may have been sent and lost.
    pub predates_restore: bool,
    /// The item as it is now.
    pub state: ItemState,
}

/// See [`QueueEntry::state`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemState {
    /// A version, with its content if that is inline and not encrypted.
    Version(Box<ReplicaVersion>, Option<Bytes>),
    /// It was removed.
    Tombstone(Tombstone),
    /// The key of a mirror has no current object.
    Absent,
    /// The rules have changed, and no longer send it.
    Unselected,
    /// It was removed, and its governance retention was bypassed at this position.
    Bypassed(Tombstone, Generation),
    /// A delete marker hides the key of a mirror that gets no permanent deletes.
    Hidden,
}

/// The unsent items of one destination in one range. Large numbers are estimates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBacklog {
    /// In [`Lane::Waiting`].
    pub waiting: u64,
    /// In [`Lane::Retry`].
    pub failed: u64,
    /// The time of the oldest change at the head of either queue.
    pub oldest_ms: Option<u64>,
}

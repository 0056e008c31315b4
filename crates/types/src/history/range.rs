//! The commands and queries by which a range records, reads and prunes the history of a bucket.

use super::{Log, LogPage, Point};
use crate::{BucketId, BucketRow, Etag, Generation, RangeAnswer, RangeQuery, bug};
use serde::{Deserialize, Serialize};

/// Which removed versions a range keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// None.
    #[default]
    Off,
    /// Those that may be part of a snapshot.
    Snapshots,
    /// All.
    All,
}

/// When a version was committed or removed. The default precedes every [`Point`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamp {
    /// The number of the range's latest snapshot.
    pub snapshot: u64,
    /// The gateway's time, in milliseconds since 1970.
    pub time_ms: u64,
}

impl Stamp {
    /// A change at `time_ms`, after the snapshot with this number.
    pub const fn new(snapshot: u64, time_ms: u64) -> Self {
        Self { snapshot, time_ms }
    }

    /// Whether the change is part of the state at `point`.
    pub fn precedes(self, point: Point) -> bool {
        match point {
            Point::Snapshot(number) => self.snapshot < number,
            Point::Time(time_ms) => self.time_ms <= time_ms,
            Point::Pinned { number, time_ms } => self.snapshot < number && self.time_ms <= time_ms,
        }
    }
}

/// A point, and how recently its reader has seen that it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Past {
    /// The point.
    pub point: Point,
    /// [`super::History::removals`] at that time. A range that has pruned for a later removal refuses the read.
    pub removals: u64,
}

impl Past {
    /// `point`, in a history from which `removals` snapshots were removed.
    pub fn new(point: Point, removals: u64) -> Self {
        Self { point, removals }
    }
}

/// The points that must stay readable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// Times from this one on.
    pub from_ms: u64,
    /// Versions that were removed from this cluster time on are also kept, so that no wrong clock shortens the window.
    pub from_cluster_ms: u64,
    /// The numbers of the snapshots, in ascending order.
    pub snapshots: Vec<u64>,
    /// Snapshots with higher numbers may have been taken since.
    pub last_number: u64,
    /// See [`super::History::removals`].
    pub removals: u64,
    /// The snapshots of past times. Only [`Erasure::Unneeded`] sends them.
    #[serde(skip)]
    pub pinned: Vec<Point>,
}

/// Selects removed versions to free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Erasure {
    /// Those that neither the retention nor one of the points needs.
    Unneeded(Retention, Vec<Point>),
    /// Those of some keys. With a time, only those that were written after it.
    Purge(Selection, Option<u64>),
}

impl Retention {
    /// Whether a snapshot may contain a version that existed between these stamps.
    pub fn is_in_snapshot(&self, since: Stamp, until: Stamp) -> bool {
        let next = self.snapshots.partition_point(|&number| number <= since.snapshot);
        (until.snapshot > self.last_number && !bug!("prune-misses-new-snapshot"))
            || self.snapshots.get(next).is_some_and(|&number| number <= until.snapshot)
    }

    /// Whether a version that was removed at these times is inside the window.
    pub fn is_in_window(&self, until: Stamp, cluster_ms: u64) -> bool {
        until.time_ms >= self.from_ms || cluster_ms >= self.from_cluster_ms
    }
}

/// Identifies a removed version in its bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HiddenId {
    /// The object's key.
    pub key: Vec<u8>,
    /// The version's generation.
    pub generation: Generation,
    /// The content id, or for a delete marker the generation of its removal.
    pub id: u128,
}

/// See [`crate::RangeOp::History`]. Every command can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryOp {
    /// Sets the mode, unless the range has this revision or a later one.
    Configure {
        /// The bucket, for a range that does not know it yet.
        row: BucketRow,
        /// See [`super::History::revision`].
        revision: u64,
        /// The mode.
        mode: Mode,
    },
    /// Refuses writes to the bucket, and stamps later ones with this snapshot number.
    Freeze(u64),
    /// Accepts writes again. It is refused unless the range has been frozen for this snapshot until now.
    Release(u64),
    /// Accepts writes again, and makes this snapshot fail.
    Interrupt(u64),
    /// Frees those of the versions that the retention does not need, or all of them if there is none.
    Prune(Option<Retention>, Vec<HiddenId>),
    /// Confirms that a time is readable, and from now on ignores retentions that lack its snapshot.
    Pin {
        /// The time.
        time_ms: u64,
        /// [`super::History::removals`] with that snapshot.
        removals: u64,
    },
    /// Applies lifecycle actions, unless the range has a snapshot after this one. Rules that were removed before a snapshot
    /// therefore change nothing after it.
    Lifecycle(u64, crate::lifecycle::LifecycleBatch),
}

/// See [`RangeQuery::History`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryQuery {
    /// A read or a listing of a past state. The answer is that of the inner query.
    Read(BucketId, Past, Box<RangeQuery>),
    /// The next keys that differ between two states.
    Compare(Box<Compare>),
    /// The next versions that a retention does not need, or without one all removed versions.
    Prunable {
        /// The bucket.
        bucket: BucketId,
        /// What must be kept.
        retention: Option<Retention>,
        /// The first version to examine.
        from: HiddenId,
        /// Whether to examine only the key of `from`.
        is_one_key: bool,
    },
    /// The state of one bucket, or of all that the range records or has removed versions of.
    Buckets(Option<BucketId>),
    /// The selected versions from this one on. Like the following queries, it needs apply version 15.
    Erasable(BucketId, Box<Erasure>, HiddenId),
    /// The next changes of some keys.
    Log(Box<Log>),
    /// A listing of a past state that examines a bounded number of rows, from this key on.
    List(crate::KeyPoint, Past, Box<RangeQuery>),
}

/// Some keys of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// Those that start with this.
    Prefix(String),
    /// Only this one.
    Key(String),
    /// These, in ascending order. Only for a restore and its comparisons, from apply version 15; ranges get one key at a time.
    Keys(Vec<String>),
}

impl Selection {
    /// No selected key is less.
    pub fn start(&self) -> &[u8] {
        self.texts().first().map(String::as_bytes).unwrap_or_default()
    }

    /// The prefix, or the keys.
    pub fn texts(&self) -> &[String] {
        match self {
            Self::Prefix(text) | Self::Key(text) => std::slice::from_ref(text),
            Self::Keys(keys) => keys,
        }
    }

    /// Whether `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(_) => key.starts_with(self.start()),
            Self::Key(_) => key == self.start(),
            Self::Keys(keys) => keys.binary_search_by(|it| it.as_bytes().cmp(key)).is_ok(),
        }
    }
}

/// One of two compared states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// No objects.
    Empty,
    /// The current objects.
    Present,
    /// The objects that were current then.
    Past(Past),
}

/// See [`HistoryQuery::Compare`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compare {
    /// The bucket.
    pub bucket: BucketId,
    /// The old state and the new one.
    pub sides: [Side; 2],
    /// The keys to compare.
    pub selection: Selection,
    /// Skips lesser keys.
    pub from: Vec<u8>,
}

impl Compare {
    /// Compares the selected keys, starting at `from`.
    pub fn new(bucket: BucketId, sides: [Side; 2], selection: Selection, from: Vec<u8>) -> Self {
        Self { bucket, sides, selection, from }
    }
}

/// The current object of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyState {
    /// Its size.
    pub size: u64,
    /// Its modification time.
    pub modified_ms: u64,
    /// Its entity tag.
    pub etag: Etag,
    /// The high half covers content, encryption, headers, metadata and tags. From apply version 15, the low half also covers
    /// the ACL, the storage class and the locks.
    pub fingerprint: u128,
}

impl KeyState {
    /// The state of an object with this summary and fingerprint.
    pub fn new(size: u64, modified_ms: u64, etag: Etag, fingerprint: u128) -> Self {
        Self { size, modified_ms, etag, fingerprint }
    }

    /// The part of the fingerprint that a copy in another bucket has too.
    pub fn copied_fingerprint(self) -> u128 {
        self.fingerprint >> 64
    }
}

/// A key whose object differs between two states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Vec<u8>,
    /// Its object in the old state.
    pub old: Option<KeyState>,
    /// Its object in the new state.
    pub new: Option<KeyState>,
}

impl Difference {
    /// The difference between two states of `key`, unless their fingerprints are equal.
    pub fn between(key: &[u8], old: Option<KeyState>, new: Option<KeyState>) -> Option<Self> {
        let differs = old.map(|old| old.fingerprint) != new.map(|new| new.fingerprint);
        differs.then(|| Self { key: key.to_vec(), old, new })
    }
}

/// The answer to [`HistoryQuery::Compare`]. It may be empty before the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DifferencePage {
    /// In key order.
    pub differences: Vec<Difference>,
    /// Where to continue.
    pub next: Option<Vec<u8>>,
}

/// The answer to [`HistoryQuery::Prunable`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrunablePage {
    /// As many as one command should free.
    pub versions: Vec<HiddenId>,
    /// Whether an examined version is kept only by the window.
    pub has_expiring: bool,
    /// Where to continue, which may be in the next range.
    pub next: Option<HiddenId>,
}

/// The history of a bucket in one range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeHistory {
    /// The bucket.
    pub bucket: BucketId,
    /// The revision of the range's mode.
    pub revision: u64,
    /// The snapshot for which writes are refused.
    pub frozen: Option<u64>,
    /// Removed versions and delete markers.
    pub versions: u64,
    /// Their size.
    pub bytes: u64,
}

impl RangeHistory {
    /// A bucket with this many removed versions and bytes.
    pub fn new(
        bucket: BucketId,
        revision: u64,
        frozen: Option<u64>,
        versions: u64,
        bytes: u64,
    ) -> Self {
        Self { bucket, revision, frozen, versions, bytes }
    }
}

/// The answer to a [`HistoryQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HistoryAnswer {
    /// To [`HistoryQuery::Compare`].
    Differences(DifferencePage),
    /// To [`HistoryQuery::Prunable`].
    Prunable(PrunablePage),
    /// To [`HistoryQuery::Buckets`].
    Buckets(Vec<RangeHistory>),
    /// To [`HistoryQuery::Log`].
    Log(LogPage),
    /// To [`HistoryQuery::List`]: the answer of a range that ends at this key.
    Listed(Box<RangeAnswer>, Option<crate::KeyPoint>),
}

impl HiddenId {
    /// The version of `key` with this generation and id.
    pub fn new(key: Vec<u8>, generation: Generation, id: u128) -> Self {
        Self { key, generation, id }
    }

    /// Precedes all versions of `key`.
    pub fn start_of(key: Vec<u8>) -> Self {
        Self { key, generation: Generation(u64::MAX), id: 0 }
    }
}

impl HistoryQuery {
    /// The past states that it reads.
    pub fn pasts_mut(&mut self) -> Vec<&mut Past> {
        match self {
            Self::Read(_, past, _) | Self::List(_, past, _) => vec![past],
            Self::Compare(compare) => {
                let sides = compare.sides.iter_mut();
                sides
                    .filter_map(|side| if let Side::Past(past) = side { Some(past) } else { None })
                    .collect()
            }
            Self::Prunable { .. } | Self::Buckets(_) | Self::Erasable(..) | Self::Log(_) => {
                Vec::new()
            }
        }
    }
}

impl RangeQuery {
    /// The same query of a past state of `bucket`, if one is given.
    #[must_use]
    pub fn at(self, bucket: BucketId, past: Option<Past>) -> Self {
        match past {
            Some(past) => Self::History(HistoryQuery::Read(bucket, past, Box::new(self))),
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_keys_keeps_its_stored_bytes() {
        let keys = Selection::Keys(vec!["a".into(), "bc".into()]);
        assert_eq!(postcard::to_vec(&keys).unwrap(), b"\x02\x02\x01a\x02bc");
        assert_eq!(["a", "b", "bc"].map(|key| keys.contains(key.as_bytes())), [true, false, true]);
    }
}

//! The changes of keys, as far as a bucket's history has them.

use super::{HiddenId, Selection};
use crate::{AttributeKind, BucketId, Etag, VersionName};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// See [`super::HistoryQuery::Log`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Log {
    /// The bucket.
    pub bucket: BucketId,
    /// The keys.
    pub selection: Selection,
    /// Only changes at these times.
    pub times_ms: RangeInclusive<u64>,
    /// The first version to examine.
    pub from: HiddenId,
}

impl Log {
    /// The first page of all changes of the selected keys.
    pub fn new(bucket: BucketId, selection: Selection) -> Self {
        let from = HiddenId::start_of(selection.start().to_vec());
        Self { bucket, selection, times_ms: 0..=u64::MAX, from }
    }
}

/// What a change did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// It wrote an object.
    Written,
    /// It added a delete marker.
    Marked,
    /// It removed an object or a delete marker.
    Removed,
    /// It changed an attribute.
    Edited(AttributeKind),
    /// It restored an object in place.
    Restored,
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyChange {
    /// The key.
    pub key: Vec<u8>,
    /// When it was made. For a version from before the history began, its modification time.
    pub time_ms: u64,
    /// What it did.
    pub action: Action,
    /// The version that it added, changed or removed.
    pub version: VersionName,
    /// The caller's ARN, `anonymous`, `lifecycle`, `replication` or `migration`. `None` if it was not recorded.
    pub principal: Option<String>,
    /// The size and entity tag of that version; `None` for a delete marker.
    pub object: Option<(u64, Etag)>,
}

impl KeyChange {
    /// A change of a delete marker by an unknown caller.
    pub fn new(key: Vec<u8>, time_ms: u64, action: Action, version: VersionName) -> Self {
        Self { key, time_ms, action, version, principal: None, object: None }
    }
}

/// The answer to [`Log`]. It may be empty before the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogPage {
    /// By key, then from the newest version on.
    pub changes: Vec<KeyChange>,
    /// Where to continue, which may be in the next range.
    pub next: Option<HiddenId>,
}

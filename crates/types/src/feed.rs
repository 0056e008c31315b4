//! The change feed of a bucket: its events, commands and queries. `docs/internals/change-feed.md` describes the protocol.

mod cursor;

pub use cursor::{BadCursor, FeedCursor, Segment};

use crate::notification::{
    ConsumerOp, ConsumerStatus, Deliverable, EventId, KeptPage, Undelivered,
};
use crate::{
    AttributeKind, BucketId, BucketName, BucketRow, Etag, ForeignId, Generation, KeyPoint,
    VersionName,
};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// The most events in one page.
pub const PAGE_EVENTS_MAX: u32 = 1000;
/// The longest time that a reader waits for an event.
pub const WAIT_MAX: Duration = Duration::from_secs(20);
/// A temporary feed keeps its events for this time, and records for at least this long after its last reader.
pub const TEMPORARY_RETENTION: Duration = Duration::from_secs(5 * 60);
/// How often the readers of a temporary feed renew it.
pub const RENEW_EVERY: Duration = Duration::from_secs(60);
/// The metadata entry by which `mc mirror` recognises its own copies. Two mirrors would otherwise copy an object back and
/// forth for ever, and overwrite newer content.
pub const MIRROR_TIME: &str = "mm-source-mtime";

/// The setting of a bucket that records its changes whether or not anybody reads them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedSetting {
    retention_hours: u32,
}

/// A retention that [`FeedSetting::new`] does not accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the retention of a change feed must be a whole number of hours from 1 to 720")]
pub struct BadRetention;

impl FeedSetting {
    /// The setting for a configuration that states no retention.
    pub const DEFAULT: Self = Self { retention_hours: 24 };

    /// Accepts one hour to 30 days.
    pub fn new(retention_hours: u32) -> Result<Self, BadRetention> {
        (1..=720).contains(&retention_hours).then_some(Self { retention_hours }).ok_or(BadRetention)
    }

    /// How long events are kept.
    pub fn retention_hours(self) -> u32 {
        self.retention_hours
    }

    /// The same as a duration.
    pub fn retention(self) -> Duration {
        Duration::from_hours(self.retention_hours.into())
    }
}

/// The request behind a write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Requester {
    /// How it creates an object, if it does.
    pub method: Method,
    /// The caller's ARN, or `anonymous`. Empty for a write from inside the cluster.
    pub principal: String,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The request id, as a number.
    pub request_id: u64,
    /// The gateway's time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The user agent, if it is `mc mirror`, which recognises its own deletes by it.
    pub mirror_agent: Option<String>,
}

/// The S3 operations that all become [`crate::RangeOp::Put`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Method {
    /// PutObject.
    #[default]
    Put,
    /// A browser form.
    Post,
    /// CopyObject.
    Copy,
}

/// What caused a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// A request.
    Request(Requester),
    /// A lifecycle rule, at this time.
    Lifecycle(u64),
    /// A migration, at this time.
    Import(u64),
}

impl Source {
    /// The time of the change, in milliseconds since 1970.
    pub fn time_ms(&self) -> u64 {
        match self {
            Self::Request(requester) => requester.time_ms,
            Self::Lifecycle(time_ms) | Self::Import(time_ms) => *time_ms,
        }
    }
}

/// One change to one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Greater than that of every earlier event of the key.
    pub sequencer: Generation,
    /// The key.
    pub key: Vec<u8>,
    /// What happened.
    pub kind: EventKind,
    /// What caused it.
    pub source: Source,
    /// The version that was added, removed or changed.
    pub version: EventVersion,
    /// The key's current object afterwards.
    pub current: Current,
    /// The object's metadata entry [`MIRROR_TIME`].
    pub mirror_time: Option<String>,
}

impl Event {
    /// The object that a GET of the key returned directly after the change.
    pub fn current_object(&self) -> Option<&EventVersion> {
        match &self.current {
            Current::Absent => None,
            Current::Same => Some(&self.version),
            Current::Other(version) => Some(version),
        }
    }
}

/// The kinds of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// An object was written, or copied onto itself.
    Written,
    /// A multipart upload became an object.
    Completed,
    /// An object or a delete marker was removed.
    Removed,
    /// A delete marker was added.
    Marked,
    /// An attribute was set.
    AttributePut(AttributeKind),
    /// An attribute was removed.
    AttributeDeleted(AttributeKind),
}

/// A version as an event describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventVersion {
    /// `None` if the bucket never had versioning.
    pub name: Option<VersionName>,
    /// The id that clients know, if the version was imported.
    pub foreign_id: Option<ForeignId>,
    /// The size and ETag; `None` for a delete marker.
    pub content: Option<(u64, Etag)>,
}

/// See [`Event::current`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Current {
    /// The key has no current object.
    Absent,
    /// The version of the event.
    Same,
    /// Another version.
    Other(EventVersion),
}

/// See [`crate::RangeOp::Feed`]. All but `Enable` and `Consumer` return [`crate::Applied::FeedTrimmed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedOp {
    /// Starts recording unless the range already does, and raises the feed's revision.
    Enable {
        /// Installed if the range has no newer row. It must be open.
        bucket: BucketRow,
        /// Lets the range's leader find the bucket's setting.
        name: BucketName,
    },
    /// Stops recording and removes events. Has no effect once the revision has changed, or while the feed has consumers.
    Disable {
        /// The bucket.
        bucket: BucketId,
        /// The revision that the sender saw before it read the setting.
        revision: Generation,
    },
    /// Removes old events, up to the first that a consumer needs. Has no effect once the revision has changed.
    Expire {
        /// The bucket.
        bucket: BucketId,
        /// The revision that the sender saw before it read the setting.
        revision: Generation,
        /// The first event at or after this time ends the removal.
        before_ms: u64,
    },
    /// Removes the oldest events until the rest fit into `bytes`.
    Shrink {
        /// The bucket.
        bucket: BucketId,
        /// The size that remains.
        bytes: u64,
    },
    /// Changes the consumers of the bucket's feed.
    Consumer(BucketId, ConsumerOp),
}

/// See [`crate::RangeQuery::Feed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedQuery {
    /// The events of the range that holds `at`.
    Read {
        /// A key of the range.
        at: KeyPoint,
        /// Only keys that start with this.
        prefix: Vec<u8>,
        /// Where to start.
        position: Position,
        /// The most events. With 0, the query only resolves the position.
        limit: u32,
    },
    /// All feeds of the range.
    List,
    /// All consumers of the range.
    Consumers,
    /// The events that a consumer has yet to deliver.
    Undelivered {
        /// The bucket.
        bucket: BucketId,
        /// The name of the target.
        target: String,
        /// Skips events up to here, even if the checkpoint is earlier.
        after: Generation,
        /// The most events.
        limit: u32,
    },
    /// The same with the objects' metadata, and without kept events.
    Deliverable {
        /// The bucket.
        bucket: BucketId,
        /// The name of the target.
        target: String,
        /// Skips events up to here, even if the checkpoint is earlier.
        after: Generation,
        /// The most events.
        limit: u32,
    },
    /// The kept events of a consumer.
    Kept {
        /// The bucket.
        bucket: BucketId,
        /// The name of the target.
        target: String,
        /// The least id.
        from: EventId,
        /// The most events.
        limit: u32,
    },
    /// Counts the kept events of a consumer.
    KeptSize {
        /// The bucket.
        bucket: BucketId,
        /// The name of the target.
        target: String,
    },
}

/// A place among the events of one range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// Before the oldest event that is still stored.
    Oldest,
    /// After the newest event.
    Latest,
    /// After this generation.
    After(Generation),
}

/// See [`crate::RangeAnswer::Feed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedAnswer {
    /// The answer to [`FeedQuery::Read`].
    Events(RangeEvents),
    /// The answer to [`FeedQuery::List`].
    Feeds(Vec<FeedStatus>),
    /// Refuses a read, because the range does not have every event after the position.
    Gap,
    /// The answer to [`FeedQuery::Consumers`].
    Consumers(Vec<ConsumerStatus>),
    /// The answer to [`FeedQuery::Undelivered`].
    Undelivered(Undelivered),
    /// The answer to [`FeedQuery::Deliverable`].
    Deliverable(Box<Deliverable>),
    /// The answer to [`FeedQuery::Kept`].
    Kept(KeptPage),
    /// The answer to [`FeedQuery::KeptSize`].
    KeptSize {
        /// Their number.
        events: u64,
        /// Their stored size.
        bytes: u64,
    },
}

/// Consecutive events of one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeEvents {
    /// Oldest first. There may be none although more follow.
    pub events: Vec<Event>,
    /// Where the next read starts.
    pub position: Generation,
    /// Whether the range has later events.
    pub more: bool,
    /// The first key that the read does not cover, if it is in the bucket and has the prefix. Ignore events from there on.
    pub end: Option<Vec<u8>>,
}

/// The feed of one bucket in one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedStatus {
    /// The bucket.
    pub bucket: BucketId,
    /// Its name.
    pub name: BucketName,
    /// `false` while the events of a disabled feed are being removed.
    pub is_recording: bool,
    /// Raised by every [`FeedOp::Enable`].
    pub revision: Generation,
    /// The size of the events. After a split, both sides count all events from before it.
    pub bytes: u64,
    /// The time of the oldest event, or 0 if no cursor can reach it. `None` while a consumer needs it.
    pub oldest_ms: Option<u64>,
    /// The consumers.
    pub consumers: Vec<ConsumerStatus>,
}

/// A read of a bucket's feed, across its ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedRequest {
    /// Where to start.
    pub start: FeedStart,
    /// The most events, from 1 to [`PAGE_EVENTS_MAX`].
    pub limit: u32,
    /// How long to wait for the first event, up to [`WAIT_MAX`].
    pub wait: Duration,
    /// Keeps the feed recording for [`TEMPORARY_RETENTION`], even if the bucket has no [`FeedSetting`].
    pub is_temporary: bool,
}

impl FeedRequest {
    /// A request for a full page that does not wait.
    pub fn new(start: FeedStart) -> Self {
        Self { start, limit: PAGE_EVENTS_MAX, wait: Duration::ZERO, is_temporary: false }
    }
}

/// See [`FeedRequest::start`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedStart {
    /// The oldest stored events of the keys with this prefix.
    Oldest(Vec<u8>),
    /// Future events of the keys with this prefix.
    Latest(Vec<u8>),
    /// The events after an earlier page.
    After(FeedCursor),
}

/// The result of a [`FeedRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedPage {
    /// The events of each key are in order.
    pub events: Vec<Event>,
    /// Where the next page starts.
    pub cursor: FeedCursor,
    /// Whether further events may be available at once.
    pub more: bool,
}

impl FeedPage {
    /// A page without events.
    pub fn new(cursor: FeedCursor) -> Self {
        Self { events: Vec::new(), cursor, more: false }
    }
}

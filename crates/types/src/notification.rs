//! Bucket notifications: rules, targets, and the consumers that ranges keep for them. See `docs/internals/notifications.md`.

mod filter;
mod refused;

pub use filter::wildcard_filter;
pub use refused::{Deliverable, EventId, KeptEvent, KeptPage};

use crate::feed::{Event, EventKind, Method, Requester, Source};
use crate::identity::account_of_owner;
use crate::site::PEER_ARN;
use crate::{AttributeKind, Bucket, BucketId, BucketName, Generation};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A bit of [`Rule::types`] that earlier releases ignore. See [`Rule::without_literal_match`].
const DECODED_ONLY: u32 = 1 << 31;

/// The setting of a bucket. It is never removed, so that its revision keeps increasing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Notifications {
    /// Orders the changes of the setting in the ranges. The client assigns it.
    pub revision: u64,
    /// The rules.
    pub rules: Vec<Rule>,
}

impl Notifications {
    /// A setting with these rules.
    pub fn new(revision: u64, rules: Vec<Rule>) -> Self {
        Self { revision, rules }
    }
}

/// Sends some events of a bucket to one target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// Appears in the messages.
    pub id: String,
    /// The element of the configuration document. It is only returned.
    pub element: RuleElement,
    /// The target as the client named it.
    pub arn: String,
    /// The name of a target in the account that owns the bucket.
    pub target: String,
    /// The events as the client named them. They are only returned.
    pub events: Vec<String>,
    /// The events that match.
    pub types: EventTypes,
    /// Only keys that start with this.
    pub prefix: String,
    /// Only keys that end with this.
    pub suffix: String,
}

/// See [`Rule::element`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuleElement {
    /// `QueueConfiguration`.
    #[default]
    Queue,
    /// `TopicConfiguration`.
    Topic,
    /// `CloudFunctionConfiguration`.
    Function,
}

impl Rule {
    /// Whether the rule selects the event. Part of apply: changing it needs a new apply version.
    pub fn selects(&self, event: &Event) -> bool {
        self.selects_kind(event) && self.selects_key(&event.key)
    }

    /// The same before [`crate::DELIVERY_VERSIONS`], where the prefix and suffix are literal.
    pub fn matches(&self, event: &Event) -> bool {
        self.selects_kind(event) && self.matches_literally(&event.key)
    }

    /// Makes a URL-encoded filter match only its decoded text. The rules of earlier releases also match the text as it is.
    #[must_use]
    pub fn without_literal_match(mut self) -> Self {
        if self.is_url_encoded() {
            self.types.0 |= DECODED_ONLY;
        }
        self
    }

    /// Whether the filter has MinIO's wildcards.
    pub fn has_wildcards(&self) -> bool {
        self.is_minio() && (self.prefix.contains(['*', '?']) || self.suffix.contains(['*', '?']))
    }

    fn is_url_encoded(&self) -> bool {
        !self.is_minio() && (self.prefix.contains(['%', '+']) || self.suffix.contains(['%', '+']))
    }

    fn selects_key(&self, key: &[u8]) -> bool {
        if self.types.0 & DECODED_ONLY == 0 && self.matches_literally(key) {
            return true;
        }
        if self.has_wildcards() {
            let pattern = wildcard_filter(&self.prefix, &self.suffix);
            return pattern.is_ok_and(|pattern| pattern.matches(&String::from_utf8_lossy(key)));
        }
        self.is_url_encoded()
            && key.starts_with(&filter::url_decoded(&self.prefix))
            && key.ends_with(&filter::url_decoded(&self.suffix))
    }

    fn matches_literally(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes()) && key.ends_with(self.suffix.as_bytes())
    }

    fn selects_kind(&self, event: &Event) -> bool {
        // The site that accepted the write reports it.
        let is_copy = matches!(&event.source, Source::Request(it) if it.principal == PEER_ARN);
        self.types.contains(EventType::of(event))
            && !is_copy
            && !matches!(event.source, Source::Import(_))
    }

    /// Whether the rule has MinIO's event names and message format.
    pub fn is_minio(&self) -> bool {
        self.arn.starts_with("arn:minio:")
    }

    /// The size of its texts. Part of apply: changing it needs a new apply version.
    pub fn text_bytes(&self) -> usize {
        let texts = [&self.id, &self.arn, &self.target, &self.prefix, &self.suffix];
        texts.into_iter().chain(&self.events).map(String::len).sum()
    }
}

/// The kinds of event that rules distinguish. The position is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventType {
    /// PutObject.
    Put,
    /// A browser form.
    Post,
    /// CopyObject.
    Copy,
    /// CompleteMultipartUpload.
    Complete,
    /// A request removed an object or a version.
    Delete,
    /// A request added a delete marker.
    DeleteMarker,
    /// A lifecycle rule removed an object or a version.
    Expiration,
    /// A lifecycle rule added a delete marker.
    ExpirationMarker,
    /// A lifecycle rule changed the storage class.
    Transition,
    /// Tags were set.
    PutTags,
    /// Tags were removed.
    DeleteTags,
    /// The ACL changed.
    Acl,
    /// The retention changed.
    Retention,
    /// The legal hold changed.
    LegalHold,
    /// Another attribute changed.
    Attribute,
}

impl EventType {
    /// Part of apply: changing it needs a new apply version.
    pub fn of(event: &Event) -> Self {
        use EventKind::{AttributeDeleted, AttributePut, Completed, Marked, Removed, Written};
        match (event.kind, &event.source) {
            (Written, Source::Request(Requester { method: Method::Post, .. })) => Self::Post,
            (Written, Source::Request(Requester { method: Method::Copy, .. })) => Self::Copy,
            (Written, _) => Self::Put,
            (Completed, _) => Self::Complete,
            (Removed, Source::Lifecycle(_)) => Self::Expiration,
            (Marked, Source::Lifecycle(_)) => Self::ExpirationMarker,
            (Removed, _) => Self::Delete,
            (Marked, _) => Self::DeleteMarker,
            (AttributeDeleted(AttributeKind::Tags), _) => Self::DeleteTags,
            (AttributePut(kind) | AttributeDeleted(kind), _) => match kind {
                AttributeKind::Tags => Self::PutTags,
                AttributeKind::Acl => Self::Acl,
                AttributeKind::StorageClass => Self::Transition,
                AttributeKind::Retention => Self::Retention,
                AttributeKind::LegalHold => Self::LegalHold,
                _ => Self::Attribute,
            },
        }
    }
}

/// A set of [`EventType`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTypes(u32);

impl EventTypes {
    /// Whether the set has this type.
    pub fn contains(self, kind: EventType) -> bool {
        self.0 & (1 << kind as u32) != 0
    }
}

impl FromIterator<EventType> for EventTypes {
    fn from_iter<I: IntoIterator<Item = EventType>>(kinds: I) -> Self {
        Self(kinds.into_iter().fold(0, |bits, kind| bits | (1 << kind as u32)))
    }
}

/// A webhook, a message broker or an S3 store, stored as an entity of the root.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Target {
    /// A [`TargetName`] as text.
    pub id: String,
    /// The id of the owning account.
    pub account: String,
    /// Unique within the account.
    pub name: String,
    /// `webhook`, [`Target::STORE`], or the kind of broker.
    pub kind: String,
    /// The part of the URL that is not secret.
    pub endpoint: String,
    /// Where a broker stores the messages.
    pub topic: Option<String>,
    /// Further certificate authorities to trust.
    pub ca_pem: Option<String>,
    /// An operator added it, so it may have a private address.
    pub is_operator_target: bool,
    /// The URL and the credentials, encrypted and bound to `id`.
    pub sealed_secrets: Vec<u8>,
}

impl Target {
    /// The kind of an S3 store, which receives replicas and no notifications.
    pub const STORE: &str = "s3";

    /// Whether it is of that kind.
    pub fn is_store(&self) -> bool {
        self.kind == Self::STORE
    }
}

/// Identifies a target, which may not exist.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TargetName {
    /// The id of the account.
    pub account: String,
    /// The name within it.
    pub name: String,
}

impl TargetName {
    /// The target `name` of `account`.
    pub fn new(account: &str, name: &str) -> Self {
        Self { account: account.to_owned(), name: name.to_owned() }
    }

    /// Whether a target may have this name.
    pub fn is_valid(name: &str) -> bool {
        (1..=64).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    }

    /// The name in notification configurations and policies.
    pub fn arn(&self, region: &str) -> String {
        format!("arn:aws:sqs:{region}:{}:{}", self.account, self.name)
    }
}

impl fmt::Display for TargetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.account, self.name)
    }
}

/// What messages need to know about a bucket, even after its deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketOrigin {
    /// The id of the account that owns it.
    pub account: String,
    /// Its creation time, which orders its events after those of an earlier bucket with the same name.
    pub created_ms: u64,
}

impl BucketOrigin {
    /// That of `bucket`.
    pub fn of(bucket: &Bucket) -> Self {
        Self { account: account_of_owner(&bucket.owner).to_owned(), created_ms: bucket.created_ms }
    }
}

/// See [`crate::feed::FeedOp::Consumer`]. A consumer is one target's place in the feed of one bucket in one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerOp {
    /// Applies a setting to later events, unless the range has a newer one. Earlier events keep their rules.
    Subscribe {
        /// Who owns the bucket, and since when.
        origin: BucketOrigin,
        /// The setting. If it has rules, the feed must be recording.
        setting: Notifications,
    },
    /// Ends all rules for good, because the bucket was deleted.
    Close,
    /// Records that a target has acknowledged its events up to a generation.
    Checkpoint {
        /// The name of the target.
        target: String,
        /// The generation, which must come from a read of this range.
        position: Generation,
    },
    /// Removes a consumer with its backlog and its losses, unless a rule still names the target. Many kept events take
    /// several commands.
    Discard {
        /// The name of the target.
        target: String,
    },
    /// Gives new losses this time. Apply knows only cluster time, which is far behind after an outage.
    DateLosses(u64),
    /// Copies undelivered events out of the feed, or sets the errors of those that are already kept.
    Keep {
        /// The name of the target.
        target: String,
        /// Each event with its [`KeptEvent::error`].
        events: Vec<(EventId, Option<String>)>,
    },
    /// Removes kept events that were delivered or dropped.
    Release {
        /// The name of the target.
        target: String,
        /// The events.
        events: Vec<EventId>,
    },
}

/// The state of a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerStatus {
    /// The bucket.
    pub bucket: BucketId,
    /// Its name.
    pub bucket_name: BucketName,
    /// The target.
    pub target: TargetName,
    /// Whether a rule selects new events.
    pub is_active: bool,
    /// Whether its checkpoint has to advance, or it has kept events. There may be nothing to deliver.
    pub is_behind: bool,
    /// The events that this range removed before their delivery.
    pub lost_events: u64,
    /// When events were last lost, even if they could not be counted. `None` if there is no loss, or it is new.
    pub last_loss_ms: Option<u64>,
    /// Whether a loss awaits [`ConsumerOp::DateLosses`].
    pub has_new_loss: bool,
}

/// The next events of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undelivered {
    /// [`BucketOrigin::created_ms`].
    pub bucket_created_ms: u64,
    /// Oldest first.
    pub events: Vec<Matched>,
    /// No other event up to this generation is due.
    pub position: Generation,
    /// Whether the range has later events.
    pub more: bool,
    /// The number of events in the whole backlog; an estimate if there are `more`.
    pub backlog_events: u64,
}

/// An event, and the first rule that selects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matched {
    /// The event.
    pub event: Event,
    /// [`Rule::id`].
    pub rule_id: String,
    /// [`Rule::is_minio`].
    pub is_minio: bool,
}

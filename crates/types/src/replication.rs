//! Bucket replication: the setting, and the form in which ranges store it. See `docs/internals/bucket-replication.md`.
//!
//! The enums are part of the protocol, and can gain variants.

mod queue;
mod version;

pub use queue::*;
pub use version::*;

use crate::identity::account_of_owner;
use crate::site::PEER;
use crate::{
    Attribute, AttributeKind, Attributes, Bucket, BucketId, BucketName, Tags, VersionName,
};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The most buckets that one bucket replicates to.
pub const DESTINATIONS_MAX: usize = 8;
/// The most buckets that replicate to one bucket.
pub const SOURCES_MAX: usize = 16;

/// The setting of a bucket that sends or receives replicas. It is never removed, so that its revision keeps increasing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// Orders the changes of the setting in the ranges. The client assigns it.
    pub revision: u64,
    /// The low bits of the positions that this bucket assigns.
    pub site: u16,
    /// The `Role` element. It is only returned.
    pub role: String,
    /// The rules.
    pub rules: Vec<Rule>,
    /// One for each remote bucket that a rule names, and one for the other site.
    pub destinations: Vec<Destination>,
    /// The buckets whose replicas are accepted.
    pub sources: Vec<SourceBucket>,
    /// The last [`SOURCES_MAX`] removed sources. They can be linked again although the bucket is not empty.
    pub former_sources: Vec<BucketId>,
}

/// Selects objects for one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// Unique within the bucket.
    pub id: String,
    /// Of several matching rules, the highest applies.
    pub priority: Option<u32>,
    /// A disabled rule selects nothing.
    pub is_enabled: bool,
    /// The name of a target in the account that owns the bucket.
    pub target: String,
    /// The name of the bucket there.
    pub bucket: String,
    /// The storage class of the replicas, if it is not that of the originals.
    pub storage_class: Option<String>,
    /// Whether the rule has `Prefix` in place of `Filter`. It is only returned.
    pub is_legacy: bool,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only objects with these tags.
    pub tags: Tags,
    /// Whether delete markers are sent.
    pub sends_markers: bool,
    /// Whether permanent deletes are sent.
    pub sends_deletes: bool,
}

/// Identifies a destination of a bucket. It is never reused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkId(pub u64);

/// A remote bucket that receives replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Destination {
    /// 0 until the setting is stored.
    pub id: LinkId,
    /// [`Rule::target`].
    pub target: String,
    /// [`Rule::bucket`].
    pub bucket: String,
    /// The target's endpoint when the rules were authorised. Nothing is sent to another. For the other site, the id of the pairing.
    pub endpoint: String,
    /// Its id in an ashlar cluster. `None` for a mirror in another kind of store.
    pub remote: Option<BucketId>,
    /// [`Rule::storage_class`].
    pub storage_class: Option<String>,
    /// Whether the account's root user configured it. Only then are objects under restricted KMS keys sent.
    pub is_by_root: bool,
    /// The time of the last resync, or 0. A change restarts the scan.
    pub resync_ms: u64,
}

/// A remote bucket that sends replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceBucket {
    /// Its id in its cluster.
    pub bucket: BucketId,
    /// Its name there, or [`PEER`].
    pub name: String,
}

impl SourceBucket {
    /// Whether it is in the other site.
    pub fn is_site(&self) -> bool {
        self.name == PEER
    }
}

impl Destination {
    /// Whether it is in the other site. It then has no stored rule, and gets everything.
    pub fn is_site(&self) -> bool {
        self.target == PEER
    }
}

impl Rule {
    /// Whether the rule is for this destination.
    pub fn names(&self, destination: &Destination) -> bool {
        self.target == destination.target && self.bucket == destination.bucket
    }

    /// Part of apply: changing it needs a new apply version.
    fn matches(&self, key: &[u8], attributes: &Attributes) -> bool {
        let has_tag = |(name, value): (&String, &String)| matches!(attributes.get(AttributeKind::Tags), Some(Attribute::Tags(own)) if own.get(name) == Some(value));
        self.covers(key) && self.tags.iter().all(has_tag)
    }

    /// Whether the key has the rule's prefix.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

impl Replication {
    /// Whether it accepts replicas from this bucket.
    pub fn has_source(&self, bucket: BucketId) -> bool {
        self.sources.iter().any(|source| source.bucket == bucket)
    }

    /// Whether no user has configured anything in it.
    pub fn is_only_for_site(&self) -> bool {
        self.rules.is_empty() && self.sources.iter().all(SourceBucket::is_site)
    }

    /// The destination with its enabled rules.
    pub fn link(&self, destination: &Destination) -> Link {
        let rules = self.rules.iter().filter(|rule| rule.is_enabled && rule.names(destination));
        let mut rules: Vec<Rule> = rules.cloned().collect();
        rules.sort_by_key(|rule| Reverse(rule.priority));
        rules.extend(destination.is_site().then(|| Rule {
            is_enabled: true,
            target: destination.target.clone(),
            bucket: destination.bucket.clone(),
            sends_markers: true,
            sends_deletes: true,
            ..Rule::default()
        }));
        let is_two_way = destination.remote.is_some_and(|remote| self.has_source(remote));
        Link { destination: destination.clone(), rules, is_two_way }
    }

    /// What the ranges of `bucket` store.
    pub fn config(&self, bucket: &Bucket) -> Config {
        Config {
            name: bucket.name.clone(),
            account: account_of_owner(&bucket.owner).to_owned(),
            site: self.site,
            links: self.destinations.iter().map(|destination| self.link(destination)).collect(),
            sources: self.sources.iter().map(|source| source.bucket).collect(),
        }
    }
}

/// The setting as a range stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The bucket's name.
    pub name: BucketName,
    /// The id of the account that owns it.
    pub account: String,
    /// [`Replication::site`].
    pub site: u16,
    /// The destinations.
    pub links: Vec<Link>,
    /// The buckets whose replicas are accepted.
    pub sources: Vec<BucketId>,
}

/// A destination with the rules that select objects for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The destination.
    pub destination: Destination,
    /// The enabled rules, highest priority first.
    pub rules: Vec<Rule>,
    /// Whether the destination is also a source.
    pub is_two_way: bool,
}

impl Link {
    /// Whether only current objects are sent, through S3's ordinary operations.
    pub fn is_mirror(&self) -> bool {
        self.destination.remote.is_none()
    }

    /// Whether an object is selected.
    pub fn sends_object(&self, key: &[u8], attributes: &Attributes) -> bool {
        self.rules.iter().any(|rule| rule.matches(key, attributes))
    }

    /// Whether the key's delete markers are sent.
    pub fn sends_markers(&self, key: &[u8]) -> bool {
        self.rule_for_deletes(key).is_some_and(|rule| rule.sends_markers)
    }

    /// Whether a delete marker is sent to an ashlar cluster. The marker `null` replaces an object there for good.
    pub fn sends_marker(&self, key: &[u8], name: VersionName) -> bool {
        self.sends_markers(key) && (name != VersionName::Null || self.sends_deletes(key))
    }

    /// Whether the key's permanent deletes are sent.
    pub fn sends_deletes(&self, key: &[u8]) -> bool {
        self.rule_for_deletes(key).is_some_and(|rule| rule.sends_deletes)
    }

    /// A delete has no tags.
    fn rule_for_deletes(&self, key: &[u8]) -> Option<&Rule> {
        self.rules.iter().find(|rule| rule.matches(key, &Attributes::default()))
    }
}

/// The value of `x-amz-replication-status`. With several destinations, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Status {
    /// The destination has acknowledged the version.
    Completed,
    /// It is queued, or the scan has not reached it.
    Pending,
    /// The last attempt was refused. It is still retried.
    Failed,
    /// The version was written elsewhere.
    Replica,
}

//! The events that a range keeps outside the feed because a target refused them, or an earlier event of their key.

use super::{Matched, Undelivered};
use crate::{Description, Generation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The key and the sequencer of an event.
pub type EventId = (Vec<u8>, Generation);

/// A copy of an event that the checkpoint may pass although it is undelivered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptEvent {
    /// The event and its rule.
    pub matched: Matched,
    /// The object's metadata at the time of the event, if that was recorded.
    pub description: Option<Description>,
    /// The target's response. `None` if the event only follows a refused one.
    pub error: Option<String>,
}

impl KeptEvent {
    /// An event that has not been refused itself.
    pub fn new(matched: Matched, description: Option<Description>) -> Self {
        Self { matched, description, error: None }
    }

    /// Its key and sequencer.
    pub fn id(&self) -> EventId {
        (self.matched.event.key.clone(), self.matched.event.sequencer)
    }
}

impl crate::Versioned for KeptEvent {
    const NAME: &'static str = "kept event row";
    const VERSION: u8 = 1;
}

/// Some kept events of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptPage {
    /// [`super::BucketOrigin::created_ms`].
    pub bucket_created_ms: u64,
    /// In the order of their ids.
    pub events: Vec<KeptEvent>,
}

/// The next events of a consumer, with all that their delivery needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deliverable {
    /// The events, without those that are already kept.
    pub page: Undelivered,
    /// The recorded metadata for MinIO's format, by sequencer.
    pub descriptions: BTreeMap<Generation, Description>,
    /// The events whose key has a kept event. They must be kept too, and not sent.
    pub blocked: BTreeSet<Generation>,
    /// Whether the consumer has any kept event.
    pub has_kept: bool,
}

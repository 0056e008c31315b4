//! The notifications that a target has refused, and the later events of their keys, which wait for them.

use crate::targets::MANAGE_OPERATOR_TARGETS;
use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most events in a list.
pub const LISTED_MAX: usize = 1000;

/// Ordered by bucket, key and age.
pub const LIST_REFUSED: Operation<Selection, RefusedEvents> = Operation::get(
    "/targets/refused",
    "sqs:ReceiveMessage",
    Scope::Resource,
    "List the events that a target has refused",
);
/// It does not wait for the delivery, and may send other refused events of the same buckets too.
pub const RETRY_REFUSED: Operation<Selection, RefusedEvents> = Operation::post(
    "/targets/refused/retry",
    "sqs:SendMessage",
    Scope::Resource,
    "Send refused events again now",
);
/// The events that waited for them are then sent.
pub const DROP_REFUSED: Operation<Selection, RefusedEvents> = Operation::post(
    "/targets/refused/drop",
    "sqs:DeleteMessage",
    Scope::Resource,
    "Remove refused events without delivering them",
);
/// One node's part of [`LIST_REFUSED`]. The account is an id.
pub const NODE_LIST_REFUSED: Operation<Selection, RefusedEvents> = Operation::get(
    "/targets/node/refused",
    MANAGE_OPERATOR_TARGETS,
    Scope::Cluster,
    "List refused events in the ranges that the receiving node leads",
);
/// One node's part of [`RETRY_REFUSED`]. The account is an id.
pub const NODE_RETRY_REFUSED: Operation<Selection, RefusedEvents> = Operation::post(
    "/targets/node/refused/retry",
    MANAGE_OPERATOR_TARGETS,
    Scope::Cluster,
    "Retry refused events in the ranges that the receiving node leads",
);
/// One node's part of [`DROP_REFUSED`]. The account is an id.
pub const NODE_DROP_REFUSED: Operation<Selection, RefusedEvents> = Operation::post(
    "/targets/node/refused/drop",
    MANAGE_OPERATOR_TARGETS,
    Scope::Cluster,
    "Drop refused events in the ranges that the receiving node leads",
);

/// Selects refused events of one target.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "RefusedSelection")]
#[non_exhaustive]
pub struct Selection {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The name of the target.
    pub name: String,
    /// Only the events of this bucket.
    pub bucket: Option<String>,
    /// Only the events of this key.
    pub key: Option<String>,
    /// Only the events of this key and later ones.
    pub start_key: Option<String>,
    /// Also drops the events that wait for a refused one and were never sent.
    pub with_waiting: bool,
}

/// The result of an operation on refused events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RefusedEvents {
    /// The number of events that were found, retried or dropped.
    pub count: u64,
    /// In a list, the first 1,000 of them.
    pub events: Vec<RefusedEvent>,
    /// `false` if a range has no leader, or that did not finish in time.
    pub is_complete: bool,
    /// In the response of one node, the ids of the ranges that it leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<u64>,
}

/// An event that was refused, or that waits for a refused one.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RefusedEvent {
    /// The name of the bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The name of the event, as in the message.
    pub event: String,
    /// The time of the change.
    pub time_ms: u64,
    /// The target's first response. Null if the event waits for an earlier one of its key.
    pub error: Option<String>,
}

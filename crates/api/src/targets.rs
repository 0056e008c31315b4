//! Targets: the webhooks and brokers that receive notifications, and the S3 stores that receive replicas.

use crate::iam::{ByName, InAccount, Secret};
use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Add, replace and remove targets that may be brokers and may have private addresses. It is a cluster action.
pub const MANAGE_OPERATOR_TARGETS: &str = "admin:ManageOperatorTargets";

/// Ordered by name. It includes targets that were removed while rules still name them.
pub const LIST_TARGETS: Operation<InAccount, Targets> = Operation::get(
    "/targets",
    "sqs:ListQueues",
    Scope::Resource,
    "List an account's targets and their backlogs",
);
/// Ordered by account and name.
pub const ALL_TARGETS: Operation<Empty, Targets> = Operation::get(
    "/targets/all",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the targets of all accounts",
);
/// [`LIST_TARGETS`] and [`ALL_TARGETS`] sum these up.
pub const NODE_DELIVERIES: Operation<InAccount, NodeDeliveries> = Operation::get(
    "/targets/node",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report the backlogs in the ranges that the receiving node leads",
);
/// It does not contact the target; see [`TEST_TARGET`].
pub const ADD_TARGET: Operation<AddTarget, AddedTarget> =
    Operation::post("/targets/add", "sqs:CreateQueue", Scope::Resource, "Add or replace a target");
/// Fails with 409 and the cause if the target does not acknowledge the message.
pub const TEST_TARGET: Operation<ByName, Empty> = Operation::post(
    "/targets/test",
    "sqs:SendMessage",
    Scope::Resource,
    "Send a test message to a target, or test its key",
);
/// Fails with 409 while the target is in use, unless `force` is set.
pub const REMOVE_TARGET: Operation<RemoveTarget, Empty> =
    Operation::post("/targets/remove", "sqs:DeleteQueue", Scope::Resource, "Remove a target");

/// A new target.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AddTarget {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// 1 to 64 letters, digits, hyphens and underscores.
    pub name: String,
    /// Required. The scheme selects the kind: `http`, `https`, `kafka`, `kafkas`, `nats`, `natss`, `amqp`, `amqps`, `redis`,
    /// `rediss` or `postgres`.
    pub url: Option<Secret>,
    /// Required for a broker: the Kafka topic, NATS subject, AMQP routing key, Redis stream or PostgreSQL table.
    pub topic: Option<String>,
    /// The password or token of a broker, the bearer token of a webhook, or the secret key of an S3 store.
    pub password: Option<Secret>,
    /// Makes an `http` or `https` target an S3 store, which receives replicas.
    pub access_key: Option<String>,
    /// The region of an S3 store; by default `us-east-1`.
    pub region: Option<String>,
    /// Limits what the whole cluster sends to an S3 store. At least 65,536.
    pub bandwidth_bytes_per_second: Option<u64>,
    /// Signs a webhook's requests: `whsec_` and 24 to 64 bytes in Base64. By default it is generated, or kept on replacement.
    pub signing_secret: Option<Secret>,
    /// Further certificate authorities to trust, as PEM.
    pub ca_pem: Option<String>,
    /// A client certificate for mutual TLS, followed by any intermediate certificates, as PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_cert_pem: Option<String>,
    /// The unencrypted private key of `client_cert_pem`, as PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key_pem: Option<Secret>,
    /// Replaces an existing target of this name. Its rules and backlog stay.
    pub replace: bool,
}

/// The result of [`ADD_TARGET`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AddedTarget {
    /// The ARN for notification configurations.
    pub arn: String,
    /// Set if it was generated. It cannot be read again.
    pub signing_secret: Option<Secret>,
}

/// Selects a target for removal.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RemoveTarget {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The name.
    pub name: String,
    /// Removes it although rules name it or events wait for it.
    pub force: bool,
}

/// A list of targets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Targets {
    /// The targets.
    pub targets: Vec<TargetInfo>,
    /// `false` if a range has no leader, or that did not respond or finish counting in time, so that backlogs may be too small.
    pub is_complete: bool,
}

/// A target, without its secrets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TargetInfo {
    /// The name of the account.
    pub account: String,
    /// The name.
    pub name: String,
    /// The ARN for notification configurations.
    pub arn: String,
    /// `s3`, `webhook`, `kafka`, `nats`, `amqp`, `redis` or `postgresql`; `missing` for one that was removed while in use.
    pub kind: String,
    /// The scheme, host and port of the URL.
    pub endpoint: String,
    /// The topic, subject, routing key, stream or table of a broker.
    pub topic: Option<String>,
    /// An operator added it, and only an operator can change it.
    pub is_operator_target: bool,
    /// The state of its notifications or replicas.
    pub backlog: Backlog,
}

/// The notifications or replicas that wait for one target. For replication, an event is a changed version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Backlog {
    /// Up to 100 buckets whose rules name the target, or whose events wait for it.
    pub buckets: Vec<String>,
    /// The events that await delivery. Large numbers are estimates.
    pub events: u64,
    /// Those of them that could not be replicated, and are retried.
    #[serde(default)]
    pub failed: u64,
    /// Those of them that the target refused, and the later events of their keys.
    #[serde(default)]
    pub refused_events: u64,
    /// Whether existing objects are still being queued for replication. `events` does not count them yet.
    #[serde(default)]
    pub is_scanning: bool,
    /// The age of the oldest of them.
    pub lag_ms: u64,
    /// The events that were removed before their delivery.
    pub lost_events: u64,
    /// When events were last lost. After a recovery of the cluster this is set, but their number is unknown.
    pub last_loss_ms: Option<u64>,
    /// Whether the latest attempt to deliver failed, or a refused event is undelivered.
    pub is_failing: bool,
    /// The latest error since the delivering node started. It stays after the target recovers.
    pub last_error: Option<String>,
    /// The time of that error.
    pub last_error_ms: Option<u64>,
}

/// The notifications in the ranges that one node leads.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeDeliveries {
    /// The ids of the ranges.
    pub ranges: Vec<u64>,
    /// One entry for each target.
    pub deliveries: Vec<Delivery>,
}

/// One node's part of a target's notifications.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Delivery {
    /// The id of the account.
    pub account: String,
    /// The name of the target.
    pub name: String,
    /// The state in the ranges that the node leads.
    pub backlog: Backlog,
    /// The node had no time to count all events.
    pub is_partial: bool,
}

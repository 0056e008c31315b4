//! Cluster-wide access: rotating the root key and confirming a restore.

use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Only the root of the first account may call it, over TLS or loopback.
pub const ROTATE_ROOT_KEY: Operation<RotateRootKey, RootCredentials> = Operation::post(
    "/root-key/rotate",
    "admin:RotateRootKey",
    Scope::Cluster,
    "Replace the root key",
);

/// Does nothing unless access is paused.
pub const CONFIRM_RESTORE: Operation<Empty, RestoreConfirmation> = Operation::post(
    "/restore/confirm",
    "admin:ConfirmRestore",
    Scope::Cluster,
    "Resume access and lifecycle rules after a restore",
);

/// A request to replace the root key.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateRootKey {
    /// The new key. By default a random one is generated.
    pub key: Option<RootCredentials>,
    /// How long the replaced key remains valid, at most 30 days.
    pub overlap_seconds: u64,
}

/// A root key, in the format of `root.json`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct RootCredentials {
    /// The access key id.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
}

impl std::fmt::Debug for RootCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RootCredentials").field(&self.access_key).finish_non_exhaustive()
    }
}

/// The result of confirming a restore.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RestoreConfirmation {
    /// Whether access was paused until now.
    pub was_paused: bool,
}

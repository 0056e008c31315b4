//! The admin API: its operations and JSON types, its OpenAPI document, and a client.

mod client;
mod endpoint;
mod error;
mod openapi;
mod operation;
mod signing;
mod waiting;

pub mod access;
pub mod action;
pub mod buckets;
pub mod changes;
pub mod disk_health;
pub mod encryption;
pub mod groups;
pub mod history;
pub mod holds;
pub mod iam;
pub mod inventory;
pub mod jobs;
pub mod key_protection;
pub mod lifecycle;
pub mod losses;
pub mod metadata;
pub mod migration;
pub mod quotas;
pub mod refused;
pub mod relay;
pub mod replication;
pub mod requests;
pub mod search;
pub mod session;
pub mod sites;
pub mod status;
pub mod storage_classes;
pub mod targets;
pub mod topology;
pub mod transforms;
pub mod usage;

pub use client::{ApiClient, Transport, read_response};
pub use endpoint::Endpoint;
pub use error::ApiError;
pub use openapi::openapi;
pub use operation::{Empty, Method, Operation, PREFIX, Scope, Spec};
pub use signing::SigningKey;
pub use waiting::{Port, SendError, WAIT_MAX, Waiting};

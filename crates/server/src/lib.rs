//! One ashlar node: configuration, identity, membership, start and stop, operator RPCs and metadata backups.

pub mod api;
mod audit_log;
pub mod backup;
pub mod config;
pub mod identity;
mod json_rpc;
mod master_keys;
pub mod member;
mod mirror;
pub mod node;
pub mod operator;
mod peers;
mod usage;

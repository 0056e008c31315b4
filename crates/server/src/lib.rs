//! One ashlar node: configuration, identity, membership, start and stop, the admin API, and recovery.

pub mod api;
mod audit_log;
pub mod config;
mod copies;
pub mod external_key;
pub mod fence;
mod full_disk;
pub mod identity;
mod json_rpc;
mod master_keys;
pub mod member;
pub mod node;
pub mod operator;
mod peers;
mod periodic;
mod recovery;
mod sealed;
mod usage;

pub use recovery::{backup, recover};

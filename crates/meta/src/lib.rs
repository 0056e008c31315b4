//! The metadata role: this node's Raft groups, their snapshots, and the service for commands and
//! reads.
//!
//! Each range of the catalog is one Raft group. All groups on a node share one WAL and one ordered
//! key-value store (`map` in the code). The log and the snapshot files are authoritative; the store
//! is derived from them and can be rebuilt. Labels such as R4 refer to
//! `docs/internals/invariants.md`.
//!
//! Other crates define the meaning of commands (`catalog`), the storage engines (`wal`, `map`) and
//! the transport (`wire`).

pub mod archive;
mod backup;
mod changes;
mod codec;
mod config;
#[cfg(test)]
mod crash_tests;
mod error;
mod group;
mod identity;
mod membership;
mod network;
mod node;
mod raft;
mod replica;
pub mod salvage;
mod storage;
#[cfg(test)]
mod suite_tests;

pub use ashlar_wal::{LogEnd, is_indexed_log_file};
pub use backup::{
    BackupError, RestoreTo, Saved, SavedRange, file_of, load_backup, read_backup, read_saved_map,
    restore, restore_with_holds, saved_name,
};
pub use changes::RangeChanges;
#[doc(hidden)]
pub use codec::reread::{REREAD, Reread};
pub use config::{Beginning, Formation, MetaConfig, Versions};
pub use error::MetaError;
pub use group::NotDone;
pub use group::load::Busy;
pub use network::Addresses;
pub use node::free_space::fitted_reserve;
pub use node::{DueMerge, GroupStatus, Herald, MetaNode, founded_mark};
pub use raft::Timing;
pub use replica::inspect::{LogReport, inspect_log, verified_bytes};
pub use replica::resync::DamagedRange;
#[doc(hidden)]
pub use storage::snapshot::sealed_file;

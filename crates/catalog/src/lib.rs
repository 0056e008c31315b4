//! The metadata state machine: command and state in, result and writes out.
//!
//! Apply is pure (R9). It reads a [`View`] of the key-value store, a log entry and the in-memory
//! head, and returns results and the rows to write. It uses no clock, randomness or unordered map,
//! so every replica computes the same state.
//!
//! - [`Range`]: one interval of the key space, with its objects, uploads, gc queue, repair index,
//!   usage and remembered results.
//! - [`Root`]: the cluster-wide state: cluster map, bucket directory, range directory and sessions.
//! - [`OrderedMap`], [`View`], [`Writes`]: the key-value store under both. The engines are in crate
//!   `map`.
//!
//! Replication of the log is in crate `meta`.

mod attributes;
mod bucket;
mod change;
mod content;
mod cursor;
mod deleted;
mod feed;
mod foreign_ids;
mod growth;
mod history;
mod key;
mod lifecycle;
mod list;
mod lock;
mod manifest;
mod map;
mod merge;
mod merged;
mod migration;
mod migration_keys;
mod move_inline;
mod object;
mod placed;
mod quota;
mod range;
mod read;
mod recode;
mod reconcile;
mod recount;
mod references;
mod repair;
mod replication;
mod request;
mod restored;
mod retry;
mod root;
mod row;
mod saved;
mod search;
mod split;
mod step;
mod storage_class;
mod summary;
mod transfer;
mod txn;
mod upload;
mod versions;
mod weigh;

pub use ashlar_types::KNOWN_VERSIONS;
pub use key::{KeySpan, is_inline_content, is_scanned, system_key, unscanned_rows};
pub use map::{MapError, OrderedMap, View, Visit, VisitSize, Writes};
pub use merge::{ended_intervals, joined_row, object_intervals};
pub use range::{
    AppliedEntry, Range, descriptor_in, descriptor_row, export, leave_out, owned_intervals,
    removable_intervals,
};
pub use read::RangeReader;
pub use reconcile::Reconciliation;
pub use recount::{Recount, RowSum, recount, recount_root};
pub use restored::{
    KnownHolds, Restoration, is_read_to_restore, restore_range, restore_root,
    restore_root_with_holds,
};
pub use root::{Root, first_id_at, root_export, root_owned_intervals};
pub use transfer::unpack_transfer;
pub use weigh::{Weight, weigh};

/// The state could not be read or decoded. The failure is local to this replica, which stops, drops
/// its view and the failed [`Range`] or [`Root`], and rebuilds them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The engine failed.
    #[error(transparent)]
    Map(#[from] MapError),
    /// A row is damaged, or was written by a newer binary.
    #[error("cannot decode a metadata row: {0}")]
    Row(#[from] ashlar_types::DecodeError),
    /// Rows contradict each other.
    #[error("inconsistent metadata: {0}; rebuild this replica from a snapshot and the log")]
    Inconsistent(&'static str),
    /// The log asks for a version of apply that this binary lacks.
    #[error(
        "the metadata uses apply version {found}, but this binary supports only {known}: upgrade it"
    )]
    ApplyVersion {
        /// The version asked for.
        found: u32,
        /// The newest version that this binary supports.
        known: u32,
    },
}

#[cfg(test)]
mod tests;

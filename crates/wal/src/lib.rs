//! The write-ahead log that all Raft groups of a node share.
//!
//! Records of all groups wait in one queue. One writer thread writes everything queued as one
//! batch, syncs once, and acknowledges in order (group commit). The number of syncs therefore does
//! not grow with the number of groups or callers.
//!
//! | file | subject |
//! |---|---|
//! | `wal` | the handle: submit, read, close |
//! | `table` | the in-memory state: groups, entries and their locations |
//! | `writer` | the thread: batches, file switches, moving cold entries, freeing files |
//! | `files` | spare files, zeroed ahead of the writer |
//! | `recovery` | rebuilding the table, and distinguishing a torn tail from corruption |
//! | `index` | what a start reads instead of a sealed file |
//! | `inspect` | read-only checks of a copy |
//! | `sealed` | background indexing and verification |
//! | `format` | the on-disk format |
//!
//! The log knows only that entries have an index and a term. Votes, log ids and descriptors are
//! opaque.

mod error;
mod files;
mod format;
mod index;
mod inspect;
mod limits;
mod record;
mod recovery;
mod sealed;
mod table;
mod trim;
mod wal;
mod writer;

#[cfg(test)]
mod tests;

pub use error::WalError;
pub use index::is_indexed_log_file;
pub use inspect::{Inspection, LogEnd, inspect, valid_prefix};
pub use record::{Entry, GroupHealth, GroupState, Note, Record, WalConfig};
pub use sealed::Job;
pub use wal::{Done, Wal};

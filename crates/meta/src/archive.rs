//! The files of the continuous metadata archive, and access to the replica that they are written from.
//!
//! A copy of a range's archive is a base snapshot and a log of the committed entries after it (`docs/formats/archive.md`).
//! The copies on a disk share a journal, which holds the entries that their logs have not synced yet.
//! The control crate decides what is written where and when (`docs/internals/archive.md`).

mod copy;
mod format;
mod journal;
mod journal_file;
mod reader;
mod source;
#[cfg(test)]
mod tests;

pub use copy::{CopyDir, CopyState};
pub use format::{Header, Stream};
pub use journal::{Journal, JournalPin};
pub use reader::{ArchivedRange, Found, read, root_ends};
pub use source::{Base, Source};

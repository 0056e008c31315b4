//! Restores from a bucket's history, and its scheduled snapshots. See `docs/internals/history.md`.

mod commands;
mod copy;
mod restore;
mod worker;

pub use commands::{RestorePlan, cancel_restore, start_restore};
pub use worker::HistoryWorker;

//! The migration job: its commands, its stored state, and the worker on the root leader.
//!
//! A command only changes the job's record and raises its epoch. The worker then brings each bucket to the
//! stage that the phase requires. Every step can be repeated, and a result is stored only if the epoch and the
//! bucket's record are unchanged, so a deposed leader cannot undo progress or count a page twice.

mod batch;
mod bucket;
mod commands;
mod context;
mod destination;
mod findings;
mod plan;
mod record;
mod settings;
mod sources;
mod status;
mod worker;

pub use context::Migrations;
pub use sources::Sources;
pub use worker::MigrationWorker;

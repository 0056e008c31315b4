//! Copies the objects of a bucket from another store while clients use them.
//!
//! The engine has no durable state of its own. Each import names the phase and the key's revision, so any
//! number of engines can work on one bucket. `docs/internals/migration.md` describes the protocol.

mod clear;
mod context;
mod demand;
mod error;
mod layout;
mod listing;
mod pass;
mod placeholder;
mod progress;
mod reconcile;
mod settler;
mod transfer;
mod versions;

pub use crate::limiter::Limiter;
pub use context::{Engine, Origin, Origins};
pub use error::EngineError;
pub use pass::Pass;
pub(crate) use progress::UNNAMED_KEYS;
pub use progress::{Finding, FindingKind, Progress};

//! Rebuilds the metadata offline from surviving replicas, archives and backups (`docs/internals/backup.md`).
//!
//! [`Sources::plan`] replays each range as far as any source allows and assigns each key to its newest state.
//! [`Sources::install`] repeats the replay and writes the result as a restored node. Both block, and hold only the root and one
//! other range in memory.

mod install;
mod plan;
mod quorum;
mod replay;
mod sources;
mod tiling;
mod transfers;

pub use install::Installed;
pub use plan::{Salvage, SalvagedRange};
pub use sources::{Locations, Source, Sources};

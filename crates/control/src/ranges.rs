//! Workers that maintain metadata ranges: splits, merges, replica placement and version upgrades.

pub(crate) mod growth;
pub(crate) mod merges;
pub(crate) mod past_writes;
pub(crate) mod raise;
pub(crate) mod replicas;
pub(crate) mod splits;
pub(crate) mod splitter;
mod staged_moves;

pub use raise::await_root_version;
pub use splitter::RangeLimits;

//! Workers that maintain shards: audit, garbage collection, repair, re-encoding and moves.

pub mod audit;
pub(crate) mod blocked_rebuilds;
pub(crate) mod collect;
mod emptiness;
pub(crate) mod empty_groups;
pub(crate) mod inline_limit;
mod last_space;
pub(crate) mod moves;
mod per_disk;
mod plan_inputs;
pub(crate) mod recode;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod sessions;
pub(crate) mod suspicion;

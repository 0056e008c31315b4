//! The calls that background workers make.

pub(crate) mod audit;
pub(crate) mod batches;
pub(crate) mod collect;
mod holds;
mod merges;
pub(crate) mod moves;
mod place;
mod slot_sizes;
mod splits;
mod work;

//! The committer and the work that it owns: appending batches, compacting small segments and freeing space.

pub(crate) mod committer;
pub(crate) mod compaction;
pub(crate) mod prefill;
pub(crate) mod reclaim;
mod small;
mod whole;

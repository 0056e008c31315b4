//! Detects stale images, clones, and nodes from before a restore.

pub(crate) mod boots;
pub(crate) mod restore_generation;

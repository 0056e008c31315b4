//! The control plane: background workers and administrative operations above the metadata, data and gateway roles.

pub mod archive;
pub mod buckets;
pub mod data;
pub mod fixture;
pub mod ops;
pub mod overview;
pub mod plane;
pub mod ranges;
pub mod worker;

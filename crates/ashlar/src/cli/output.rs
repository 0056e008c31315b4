//! Command output: aligned tables, or JSON built from the same values.

pub(crate) mod audit;
pub(crate) mod disk_change;
mod disks;
pub(crate) mod format;
mod nodes;
pub(crate) mod progress;
mod ranges;
pub(crate) mod verified;

pub(crate) use disk_change::{disks_change, replacement};
pub(crate) use disks::disks;
pub(crate) use nodes::nodes;
pub(crate) use ranges::{nodes_of, ranges};

//! Placement on generated clusters.

mod buckets;
mod choice;
mod clusters;
mod moves;
mod tables;

//! Placement on generated clusters.

mod buckets;
mod choice;
mod clusters;
mod devices;
mod growth;
mod moves;
mod tables;

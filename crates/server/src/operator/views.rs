//! Converts operator reports to the JSON types that the admin API and the CLI's `--json` share.

mod buckets;
mod jobs;
mod metadata;
mod topology;

pub use buckets::buckets;
pub use jobs::jobs;
pub use metadata::{NO_FINDING, ranges, replicas, versions};
pub use topology::{disks, nodes, status_of};

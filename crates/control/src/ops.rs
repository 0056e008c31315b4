//! Administrative operations: their requests, checks and reports.

pub mod bucket_profile;
pub mod bucket_usage;
pub mod disk_change;
pub mod jobs;
pub mod meta_check;
pub mod replica_change;
pub mod retention;
pub mod split_range;
pub mod status;

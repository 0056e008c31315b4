//! The demo cluster and process helpers, and the public modules of `ashlar-server` and `ashlar-control` under one name.

pub mod demo;
mod demo_facts;
pub mod demo_sites;
pub mod process;

pub use ashlar_control::data::audit;
pub use ashlar_control::ops::bucket_profile;
pub use ashlar_control::ops::bucket_usage;
pub use ashlar_control::ops::disk_change;
pub use ashlar_control::ops::jobs;
pub use ashlar_control::ops::meta_check;
pub use ashlar_control::ops::replica_change;
pub use ashlar_server::backup;
pub use ashlar_server::backup::adoption;
pub use ashlar_server::backup::stream as backup_stream;
pub use ashlar_server::config;
pub use ashlar_server::identity;
pub use ashlar_server::member::kept_map;
pub use ashlar_server::member::membership;
pub use ashlar_server::node;
pub use ashlar_server::operator;
pub use ashlar_server::operator::disk_add;
pub use ashlar_server::operator::disk_replace;
pub use ashlar_server::operator::node_removal;

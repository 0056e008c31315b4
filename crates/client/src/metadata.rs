//! Commands and queries to the root and the ranges.

mod account_usage;
mod bucket_directory;
mod bucket_inventory;
mod buckets;
pub(crate) mod execute;
pub(crate) mod fan_out;
mod feed;
mod history;
mod journal;
mod lifecycle;
pub(crate) mod listing;
mod losses;
mod metering;
mod migration;
mod notifications;
mod query;
mod quotas;
mod replicas;
mod replication;
pub(crate) mod root_outage;
mod search;
pub(crate) mod setting_history;
mod settings;
mod site;
mod snapshots;
mod versions;
mod write_time;

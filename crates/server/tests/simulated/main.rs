//! Real nodes on simulated machines, in virtual time.

#![cfg(test)]

mod admin;
mod archive;
mod assessment;
mod audit;
mod backup;
mod batches;
mod clocks;
mod cluster;
mod history_usage;
mod holds;
mod many_buckets;
mod node_record;
mod proxy;
mod quotas;
mod range_changes;
mod range_workers;
mod rebalance;
mod recover;
mod rejoin;
mod restore_upgrade;
mod revocations;
mod space;
mod storage_policy;
mod streams;
mod voters;

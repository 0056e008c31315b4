//! Cluster membership of this node and its disks.

pub(crate) mod address_book;
pub(crate) mod authority;
pub(crate) mod certificates;
pub(crate) mod disk_classes;
pub(crate) mod disk_intake;
pub(crate) mod disk_list;
pub(crate) mod disks;
pub(crate) mod duties;
pub(crate) mod gate;
pub(crate) mod health_report;
pub(crate) mod incarnation;
pub mod kept_map;
pub mod membership;
pub(crate) mod mounts;
pub(crate) mod new_node;
pub(crate) mod outage;
pub(crate) mod probe;
mod range_health;
pub(crate) mod reads;
pub(crate) mod release;
pub(crate) mod roster;
pub(crate) mod stalls;

//! The data node: serves the shards of its disks on the internal port, and reports the state of
//! those disks.
//!
//! Shard content travels in HTTP bodies ([`ashlar_wire::shard`]), and everything else over gRPC.
//!
//! - A PUT succeeds only when the shard is durable and matches the sender's checksum (D1).
//! - A GET sends only verified bytes (D5).
//! - A write under an old epoch of its placement group is refused (R12).
//! - A shard is collected only after its range confirms that the extent is in the GC queue (D2).
//!
//! The node scrubs every block once per cycle and repairs damage from other shards. It copies the
//! slots that move to its disks and deletes those that have left, throttled in favour of clients. A
//! failed disk does not affect the others, and disks can be added and removed online.

mod census;
mod collect;
mod copy;
mod copy_window;
mod departures;
mod disk_order;
mod disk_queries;
mod disks;
mod gate;
mod jobs;
mod leave;
mod lists;
mod locations;
mod node;
mod pace;
mod probe;
mod reached;
mod reclaim;
mod redirect;
mod salvage;
mod scrub;
mod service;
mod shards;
mod throttle;
mod waits;
mod wanted;

pub use ashlar_store::{NOT_RESPONDING, Reached, StoreError, fitted_reserve, write_probe};
pub use census::{Census, ShardId};
pub use collect::GarbageJudge;
pub use copy::{IncomingMove, MoveSource};
pub use disks::{DiskCondition, DiskReport, Stores, held_disk};
pub use node::{DataConfig, DataNode, DataNodeError};
pub use reached::DisksReached;
pub use salvage::Leftovers;
pub use scrub::ColumnSource;
pub use service::DataService;

#[cfg(test)]
mod tests;

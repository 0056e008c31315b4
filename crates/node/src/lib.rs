//! The data node: serves the shards of its disks over the internal port, and says how its disks are.
//!
//! Shard bytes travel as HTTP bodies ([`ashlar_wire::shard`] says how requests are written); everything else is gRPC.
//! A PUT is answered when the shard is durable and what came is what was sent (D1); a GET sends only verified bytes
//! (D5); a write under an older epoch of its placement group is refused (R12). A shard is deleted
//! only when the range that has its extent in the gc queue says so (D2). Every block is verified within
//! a cycle, and what is damaged is healed from other shards. A bad disk is out, or suspect, and the others are served;
//! disks come and go while the node runs. A slot that moves here is copied by this node, and one that has moved away is
//! given up by it; clients go first.

mod census;
mod collect;
mod copy;
mod copy_window;
mod courtesy;
mod departures;
mod disk_order;
mod disks;
mod gate;
mod hand_on;
mod inventory;
mod jobs;
mod leave;
mod lists;
mod locations;
mod node;
mod pace;
mod probe;
mod reached;
mod reclaim;
mod salvage;
mod scrub;
mod service;
mod shards;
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

//! Decides where shards and range replicas are placed.
//!
//! An extent is stored in a *placement group*, which has one *slot* for each shard of its
//! erasure-coding *profile* (k data and m parity shards). Each slot is assigned to a disk, called
//! its *home*. Only *open* groups receive new extents. The groups of one profile form a *table*,
//! which uses all disks or those of one device class.
//!
//! - [`extend`] and [`rebalance`] compute a change to the tables. One node computes it and the root
//!   range commits it.
//! - [`outlook`] lists the pending slot moves, and [`schedule`] selects those that may start now,
//!   most urgent first.
//! - [`extend_beside`] adds groups while all pending moves are blocked.
//! - [`Planner::elsewhere`] finds a new target for a move whose target disk accepts no more shards.
//! - [`plan_replicas`] moves range replicas, [`plan_leaders`] transfers leadership, and
//!   [`plan_exchange`] balances write load.
//! - [`Planner::drain_forecast`] predicts the effect of draining disks.
//! - [`Planner::groups_for`] creates groups for a bucket's own profile, and [`survived`] reports a profile's
//!   fault tolerance.
//! - [`validate`] is the check that the root's state machine applies to every table.
//! - [`Chooser`] selects the group for each new extent on a gateway.
//!
//! The crate uses no I/O, clock or randomness, so the same map gives the same plan. No other crate
//! depends on `consistent_hash`.

mod balance;
mod best;
mod choose;
mod compat;
mod copysets;
mod devices;
mod domains;
mod drain;
mod exchange;
mod fill;
mod givers;
mod leaders;
mod outage;
mod peers;
mod plan;
mod replacement;
mod replicas;
mod ring;
mod schedule;
mod sizes;
mod solver;
mod survival;
mod validate;
mod voters;
mod writes;

pub use best::usable_bytes;
pub use choose::{Chooser, PerMille};
pub use compat::{
    are_moves_left, better_profile, drain_forecast, elsewhere, extend, groups_for, survived,
};
pub use devices::{Devices, Planner};
pub use drain::{DrainForecast, Survival};
pub use exchange::plan_exchange;
pub use leaders::{LeaderNode, LeaderStep, plan_leader_batch, plan_leaders};
pub use outage::{is_one_domain, scattered_failures};
pub use plan::{Settings, in_steps, profiles, rebalance};
pub use replicas::{ReplicaNode, ReplicaNodeState, ReplicaStep, plan_fewer_voters, plan_replicas};
pub use schedule::{MoveLimits, Outlook, Reach, extend_beside, outlook, schedule, settled};
pub use sizes::SlotSizes;
pub use survival::Survived;
pub use validate::{BadPlacement, validate, validate_group};
pub use voters::{VOTERS_DEFAULT, VoterCounts, voters_for};

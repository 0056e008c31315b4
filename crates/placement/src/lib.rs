//! Where shards live: groups of homes, made by weights, zones and the ring, and the group of each new extent.
//!
//! - [`extend`] and [`rebalance`] compute a difference of the tables; the root commits it, nobody recomputes it.
//! - [`outlook`] says what has to move, and [`schedule`] which slots may begin to now, the most urgent first.
//! - [`extend_beside`] extends the tables where nothing of that can go on.
//! - [`elsewhere`] says where a slot goes when the disk to which it moves takes nothing more.
//! - [`plan_replicas`] says which replicas of ranges are to move, [`plan_leaders`] who is to lead one instead of another, and
//!   [`plan_exchange`] which change places behind that, because of what they have to write.
//! - [`Planner::drain_forecast`] says what it would mean to empty disks.
//! - [`groups_for`] makes groups of a bucket's own profile, [`survived`] says what those of a profile survive.
//! - [`validate`] is what the root's apply asks of a table.
//! - [`Chooser`] is what a gateway asks for each extent.
//!
//! The only crate that names `consistent_hash`. No I/O, no clock, no randomness: the same map gives the same plan.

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
pub use compat::{are_moves_left, better_profile, drain_forecast, extend, survived};
pub use devices::{Devices, Planner};
pub use drain::{DrainForecast, Survival};
pub use exchange::plan_exchange;
pub use leaders::{LeaderNode, LeaderStep, plan_leader_batch, plan_leaders};
pub use outage::{is_one_domain, scattered_failures};
pub use plan::{Settings, groups_for, in_steps, profiles, rebalance};
pub use replicas::{ReplicaNode, ReplicaNodeState, ReplicaStep, plan_fewer_voters, plan_replicas};
pub use schedule::{
    MoveLimits, Outlook, Reach, elsewhere, extend_beside, outlook, schedule, settled,
};
pub use sizes::SlotSizes;
pub use survival::Survived;
pub use validate::{BadPlacement, validate, validate_group};
pub use voters::{VOTERS_DEFAULT, VoterCounts, voters_for};

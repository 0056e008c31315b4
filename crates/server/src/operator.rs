//! What operators ask of a member, and how a command reaches one.
//!
//! Any member answers for the whole cluster: it asks the root and the other nodes. Who may ask proves it by the
//! certificate of a member, which only those can read who may read that member's directory.

mod client;
pub mod detach;
pub mod disk_add;
pub mod disk_replace;
mod last_shards;
pub(crate) mod link;
mod map_json;
pub mod node_removal;
pub(crate) mod operations;
pub(crate) mod removals;
mod replacement_space;
pub mod select;
pub(crate) mod service;
pub mod stop_check;
mod transport;
pub mod views;

pub use ashlar_control::ops::split_range::SplitRange;
pub use ashlar_control::overview::Overview;
pub use client::{Member, door, node_named};
pub use operations::Leaders;

//! Operator requests, and how a command reaches a member.
//!
//! Any member answers for the whole cluster, by querying the root and the other nodes. A caller on
//! the internal port authenticates with a member's certificate, so it needs read access to that
//! member's directory.

mod client;
#[doc(hidden)]
pub mod confirmed_overview;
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

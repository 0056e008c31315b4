//! The worker runner, and the leadership, pause and time information that workers share.

mod agenda;
pub mod cluster_time;
pub(crate) mod cursor;
pub(crate) mod expiry;
pub mod leading;
pub(crate) mod pauses;
pub(crate) mod range_scope;
pub mod runner;
pub(crate) mod summary;
pub(crate) mod watch;
pub mod work;

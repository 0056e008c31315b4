//! The connection to a cluster: routes and retries calls, and keeps the map and the health of nodes current.

pub(crate) mod busy_disks;
pub(crate) mod call;
pub(crate) mod deadline;
mod fallback;
pub(crate) mod fence;
pub(crate) mod handle;
pub(crate) mod inner;
pub(crate) mod pings;
mod probes;
mod streamed;
pub(crate) mod topology;

//! Site failover: pairs two clusters, copies the primary's configuration to the secondary, and links their buckets.
//!
//! `docs/internals/sites.md` describes the protocol.

mod buckets;
mod connection;
mod follower;
pub(crate) mod gate;
mod handle;
mod identities;
mod journal;
mod outcome;
mod pair;
mod promote;
mod protocol;
mod serve;
pub(crate) mod state;
mod status;
mod worker;

pub use handle::Sites;
pub use protocol::{MEDIA_TYPE, PARAMETER};
pub use status::{Outgoing, Summary};
pub use worker::SiteWorker;

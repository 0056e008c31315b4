//! Bucket replication: links buckets, sends the queues of the ranges that this node leads, and compares both sides.
//!
//! `docs/internals/bucket-replication.md` describes the protocol.

mod compare;
mod dispatch;
mod handle;
mod link;
mod mirror;
mod peer;
mod ranges;
mod report;
mod site_link;
mod store;
mod stream;
mod transfer;
mod window;

pub use dispatch::Sender;
pub use handle::Replicator;
pub use report::LinkReport;
pub(crate) use site_link::SiteLink;
pub(crate) use store::{Store, StoreError, is_confidential};

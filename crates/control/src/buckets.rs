//! Workers that maintain buckets.

pub(crate) mod deletions;
pub(crate) mod feed_starts;
pub(crate) mod feeds;
pub(crate) mod history;
pub mod lifecycle;
pub(crate) mod stale_uploads;
pub mod stored_bytes;
mod uploads;

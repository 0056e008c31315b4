//! The client's in-memory state. Nothing here sends a request.

pub(crate) mod bucket_cache;
pub(crate) mod bucket_list;
mod demand;
pub(crate) mod directory;
pub(crate) mod feeds;
pub(crate) mod health;
pub(crate) mod inline_limits;
pub(crate) mod open_reads;
pub(crate) mod pool;
pub(crate) mod query_limit;
pub(crate) mod quota_requests;
mod samples;
pub(crate) mod session;
pub(crate) mod silence;

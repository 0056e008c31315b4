//! Writes, reads and reconstructs content on the data nodes.

mod cell;
mod choose;
pub(crate) mod column;
mod extent;
mod inline;
pub(crate) mod reader;
mod rebuild;
mod recode;
pub(crate) mod shard;
mod shard_stream;
mod stripe;
mod stripe_stream;
mod window;
pub(crate) mod writer;

//! Writes, reads and reconstructs content on the data nodes.

mod cell;
mod choose;
pub(crate) mod column;
mod compressor;
mod extent;
mod frame_stream;
mod frames;
mod inline;
pub(crate) mod reader;
mod rebuild;
mod recode;
pub(crate) mod shard;
mod shard_stream;
mod source;
mod stripe;
mod stripe_stream;
mod tables;
mod window;
pub(crate) mod writer;

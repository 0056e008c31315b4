//! Small shard requests to one peer share a connection, so that those which are ready together share system calls and packets.
//!
//! The connection is an HTTP/1.1 upgrade. Each frame holds a complete request or response, and responses come in any order.
//! The peer passes each request through the same authorization and handler as one from a pooled connection.
//!
//! The connection is only an optimization. Whenever it is absent, full, silent or broken, the request uses the pool.
//! HTTP/2 would not help: `h2` flushes after each large data frame.

mod client;
mod connection;
mod frame;
pub(crate) mod server;
#[cfg(test)]
mod tests;

pub use client::Multiplexer;

/// Earlier releases do not upgrade a request for this path.
pub(crate) const PATH: &str = "/multiplex/v1";
const PROTOCOL: &str = "ashlar-multiplex";
/// Larger bodies fill their packets anyway, and would delay the small ones.
const BODY_BYTES_MAX: usize = 128 << 10;
/// Unanswered requests on one connection.
const REQUESTS_MAX: usize = 64;
/// A connection takes no new requests after this, so that a new route or certificate takes effect.
const AGE_MAX: std::time::Duration = std::time::Duration::from_secs(30);

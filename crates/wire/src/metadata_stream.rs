//! Carries small metadata calls over one long-lived gRPC stream per connection.
//!
//! A unary call costs two header blocks, trailers, several tasks and a packet in each direction. On a stream, calls and results that
//! are ready together share a packet. No timer collects them, and results return in any order.
//!
//! The stream is only a shortcut. Whenever it has certainly not executed a call, the caller makes the unary call instead. Connection
//! errors, refusals, overload and earlier releases therefore need no handling here.

mod client;
mod server;
#[cfg(test)]
mod tests;

pub use client::MetadataStreams;
pub use server::add_route;

/// Unanswered calls per stream. Part of the protocol: a server ends a stream that exceeds it.
const CALLS_MAX: usize = 512;
/// Larger requests and read results use unary calls, which HTTP/2 interleaves with the stream.
const BODY_BYTES_MAX: usize = 64 << 10;

//! Ciphers and buffering for rustls, shared by the internal port and the S3 port.

mod provider;
mod read_ahead;
mod server;
#[cfg(test)]
mod tests;

pub use provider::provider;
pub use read_ahead::ReadAhead;
pub use server::ServerStream;

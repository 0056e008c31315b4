//! An HTTP client for servers outside the cluster, whose URLs tenants may choose.
//!
//! It follows no redirect and uses no proxy or ambient credentials.

mod certificate;
mod client;
mod connector;
mod error;
mod guard;
mod pool;
mod request;
mod response;
mod signing;
#[cfg(test)]
mod tests;

pub use certificate::{ClientCertificate, client_certificate};
pub use client::Outbound;
pub use error::OutboundError;
pub use guard::AddressGuard;
pub use request::{Body, Options};
pub use response::ResponseBody;
pub use signing::{Signing, amz_date};

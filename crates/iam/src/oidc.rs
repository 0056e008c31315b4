//! Verification of OpenID Connect tokens.

mod issuers;
mod token;

pub(crate) use issuers::{DISCOVERY_PATH, DOCUMENT_BYTES_MAX, Issuers};
pub use token::Token;
pub(crate) use token::{WebIdentity, strings};

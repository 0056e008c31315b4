//! Verification of OpenID Connect tokens.

mod issuers;
mod token;

pub(crate) use issuers::Issuers;
pub use token::Token;
pub(crate) use token::WebIdentity;

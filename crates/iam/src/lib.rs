//! The AWS IAM and STS APIs.
//!
//! [`Transaction`] holds the rules: permissions, validation and limits. It performs no I/O and knows no
//! wire format. [`QueryService`] serves it in AWS's query protocol, and the admin API serves it as JSON.

mod compat;
mod error;
mod oidc;
mod query;
mod rules;
pub mod sign_on;
#[cfg(test)]
mod tests;

pub use compat::{AddressGuard, Outbound, OutboundError};
pub use error::{Code, Error, Result};
pub use oidc::Token;
pub use query::{QueryService, execute_form};
pub use rules::{
    Actor, BucketGrant, FederatedUser, Holder, Named, Resource, Tagged, Transaction, accounts,
    check_key_pair, check_name,
};

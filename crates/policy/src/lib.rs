//! Parses and evaluates access policies in the AWS policy language.

mod condition;
mod document;
mod error;
mod evaluate;
mod json;
mod pattern;
mod principal;
mod request;
mod statement;
#[cfg(test)]
mod tests;

pub use document::Policy;
pub use error::ParseError;
pub use evaluate::{AclGrant, Decision, Policies, StatementRef, evaluate};
pub use request::{Context, Identity, Principal, Request};
pub use statement::Kind;

//! Parses and evaluates access policies in the AWS policy language.

mod budget;
mod check;
mod condition;
mod decisive;
pub mod dn;
mod dn_operand;
mod document;
mod error;
mod evaluate;
mod exceptions;
mod json;
mod key_id;
pub mod mc;
mod minio;
pub mod partial;
mod pattern;
mod prefixes;
mod principal;
mod request;
mod scope;
mod spelling;
mod statement;
#[cfg(test)]
mod tests;

pub use budget::Budget;
pub use check::{Finding, FindingKind};
pub use decisive::decisive_values;
pub use document::Policy;
pub use error::ParseError;
pub use evaluate::{AclGrant, Decision, Policies, StatementRef, evaluate};
pub use minio::translate_minio;
pub use request::{Context, Identity, Options, Principal, Request};
pub use spelling::normalize;
pub use statement::Kind;

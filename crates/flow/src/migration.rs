//! Live migration from another S3 store. `docs/internals/migration.md` describes the protocol.
//!
//! The [`job`] decides which bucket is in which phase. It copies objects with the [`engine`], and users with
//! [`identities`]. The engine reads a [`source`], which [`remote`] implements for an S3 endpoint.

pub mod engine;
pub mod identities;
pub mod job;
pub mod remote;
pub mod source;

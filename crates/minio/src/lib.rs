//! MinIO's administration protocol and document formats.

pub mod admin;
pub mod archive;
pub mod notify;
pub mod policy;
mod sealed;

//! MinIO's administration protocol and document formats.

pub mod archive;
pub mod policy;

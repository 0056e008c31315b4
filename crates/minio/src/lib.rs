//! MinIO's administration protocol and document formats.

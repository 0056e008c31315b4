//! Background jobs that copy data between ashlar and other stores.

pub mod engine;
pub mod identities;
pub mod job;
pub mod remote;
pub mod source;

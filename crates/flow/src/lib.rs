//! Background jobs that exchange data and events with other systems.
//!
//! Each feature has a module. `README.md` lists them, and the modules that they share.

pub mod access_logs;
pub mod batches;
mod compat;
mod error;
pub mod history;
pub mod inventory;
mod limiter;
pub mod migration;
mod multipart;
pub mod notify;
pub mod replicate;
mod s3_client;
pub mod site;
mod task_set;
pub mod transforms;

pub use compat::{engine, identities, job, remote, source};
pub use error::api_error;

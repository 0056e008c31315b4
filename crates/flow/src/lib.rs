//! Background jobs that exchange data and events with other systems.

pub mod access_logs;
pub mod batches;
pub mod engine;
pub mod history;
pub mod identities;
pub mod inventory;
pub mod job;
pub mod notify;
pub mod remote;
pub mod replicate;
pub mod site;
pub mod source;
mod task_set;
pub mod transforms;

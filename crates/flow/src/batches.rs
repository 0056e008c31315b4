//! Runs the batches of migrations, restores and inventories on range leaders. See `docs/internals/batches.md`.
//!
//! Any node can run any batch, because it works through the cluster client. The coordinator runs those that no leader accepts.

mod protocol;
mod remote;
mod server;
#[cfg(test)]
mod tests;

pub(crate) use protocol::LEASE;
pub(crate) use remote::{Lost, RemoteBatch};
pub use server::BatchServer;
pub(crate) use server::Execution;

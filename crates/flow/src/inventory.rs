//! Writes inventory reports. `docs/internals/search.md` describes the protocol.

mod files;
mod report;
mod worker;

pub use report::Reporter;
pub use worker::InventoryWorker;

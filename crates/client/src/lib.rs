//! Reads and writes a cluster: routing by epoch, quorum, hedging, retries, outcome unknown.
//!
//! It is the only door through which a role uses the others. A [`Client`] keeps what may be kept (the cluster map and
//! the range directory by epoch, leaders and latencies as hints, a session of its own) and nothing that a restart may
//! lose. Content goes to data nodes before any metadata is asked: [`ObjectWriter`] makes extents, [`Client::execute`]
//! names them in one command, and the [`Ticket`] between the two makes it happen at most once, or be abandoned.
//!
//! It leaves out: what an S3 request means (crate `gateway`), where shards belong (`placement`), how they are coded
//! (`erasure`).

mod cluster;
mod config;
mod data;
mod failure;
mod maintenance;
mod metadata;
mod state;

pub use cluster::deadline::Deadline;
pub use cluster::fence::with_fence;
pub use cluster::handle::Client;
pub use config::ClientConfig;
pub use data::column::{Column, ColumnFailure};
pub use data::reader::{ContentName, ObjectReader, ReadAhead, SMALL_FRAME_BYTES};
pub use data::shard::ShardError;
pub use data::writer::ObjectWriter;
pub use failure::Failure;
pub use maintenance::audit::{AuditCall, InventoryPage, LivingSessions, LossAnswer, SessionsInUse};
pub use maintenance::batches::RangeLocation;
pub use maintenance::collect::{GarbagePage, GatewayReads};
pub use maintenance::moves::ROOM_FOR_MOVES_PER_MILLE;
pub use metadata::execute::Ticket;
pub use metadata::listing::ListUploads;
pub use metadata::root_outage::PreloadCursor;
pub use metadata::setting_history::with_principal;
pub use state::open_reads::{OpenRead, OpenReadNumbers};

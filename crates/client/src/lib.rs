//! The cluster client: routing by epoch, quorum writes, hedged reads and retries.
//!
//! Every role uses the other roles through a [`Client`]. It caches the cluster map and the range
//! directory, keeps leaders and latencies as hints, and owns a session. None of this state has to
//! survive a restart.
//!
//! Content is stored before its metadata. [`ObjectWriter`] writes extents to the data nodes, and
//! [`Client::execute`] then references them in one command. The [`Ticket`] that connects the two
//! ensures that the command is applied at most once, and that the extents are otherwise abandoned.
//!
//! S3 semantics are in the `gateway` crate, shard placement in `placement`, and erasure coding in
//! `erasure`.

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

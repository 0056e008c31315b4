//! The storage engine of one disk: segments, index, group commit and recovery. It stores shards and
//! knows nothing of objects.
//!
//! A disk is a directory. Shards shorter than 64 KiB are appended in batches to prefilled *small
//! segments*; longer ones stream into space reserved in *large segments*. Each disk has one
//! *committer*, which writes the queued requests, syncs each touched segment once, and only then
//! updates the index and replies (D1). A *helper thread* does its slow background I/O.
//!
//! All bytes are covered by CRC-32C and verified before a reader sees them (D5). A large index is
//! kept on disk. After a crash it is restored from a checkpoint and the segments (D9). The byte
//! layouts are in `docs/formats/store.md`.

mod checkpoint;
mod commit;
mod config;
mod device;
mod engine;
mod error;
mod format;
mod index;
mod segment;
mod shard;
mod store;

pub use config::{StoreConfig, fitted_reserve};
pub use device::probe::write_probe;
pub use engine::Reached;
pub use engine::progress::Recovered;
pub use engine::scrub::{Damage, ScrubProgress, ScrubStep};
pub use error::{NOT_RESPONDING, StoreError};
pub use format::SMALL_SHARD_BYTES_END;
pub use shard::{ShardKey, ShardMeta};
pub use store::health::IoHealth;
pub use store::listing::SlotPage;
pub use store::reader::ShardReader;
pub use store::writer::{BEGIN_PATIENCE, ShardWriter};
pub use store::{Committed, Owner, ROOM_PATIENCE, Space, Store, Usage};

#[cfg(test)]
mod tests;

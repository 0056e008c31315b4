//! The messages that the committer receives.

use super::large::Reservation;
use crate::device::buffer::Frame;
use crate::format::{ENTRY_BYTES, PAGE, size, small_span};
use crate::segment::entry::Entry;
use crate::{ShardKey, ShardMeta, StoreError};
use bytes::Bytes;
use std::io::IoSlice;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Part of a shard's content, counted against the disk's limit of frames.
pub(crate) struct Chunk {
    pub(crate) frame: Frame,
    pub(crate) length: usize,
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl Chunk {
    /// The content, padded with zeros to whole pages.
    pub(crate) fn pages(&mut self) -> IoSlice<'_> {
        let padded = self.length.next_multiple_of(size(PAGE));
        self.frame[self.length..padded].fill(0);
        IoSlice::new(&self.frame[..padded])
    }
}

/// A large shard whose content is complete.
pub(crate) struct Filled {
    pub(crate) reservation: Arc<Reservation>,
    /// With the true length.
    pub(crate) meta: ShardMeta,
    pub(crate) crc: u32,
    pub(crate) blocks: Vec<u32>,
    /// The content, if it and the header have yet to be written.
    pub(crate) content: Option<Vec<Chunk>>,
    pub(crate) replaces: Option<u64>,
    /// For a move, the index entry that was copied. The content of the copy is already durable.
    pub(crate) moves: Option<Entry>,
}

/// A request to the committer.
pub(crate) enum Work {
    /// A small shard, replacing a damaged record of that sequence.
    Put { meta: ShardMeta, bytes: Bytes, crc: u32, replaces: Option<u64> },
    /// A large shard.
    Commit(Box<Filled>),
    /// Deletes those of the keys that exist.
    Delete(Vec<ShardKey>),
    /// Writes nothing, but fails with `Full` unless this much space is available to shards.
    CheckSpace(u64),
}

/// The result of a job. For a deletion, it lists which keys existed.
pub(crate) type Answer = Result<Vec<bool>, StoreError>;

/// A request and its reply channel.
pub(crate) struct Job {
    pub(crate) work: Work,
    pub(crate) reply: oneshot::Sender<Answer>,
    /// Its share of the queue's bytes.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// An element of the committer's queue.
pub(crate) enum Message {
    Job(Job),
    /// Makes the committer check its background work.
    Wake,
    /// Write a checkpoint, mark the disk clean, end.
    Close(oneshot::Sender<()>),
}

impl Work {
    /// The frames of content that the committer has to write.
    pub(crate) fn whole_frames(&self) -> usize {
        let Self::Commit(filled) = self else { return 0 };
        filled.content.as_ref().map_or(0, Vec::len)
    }

    pub(crate) fn keys(&self) -> &[ShardKey] {
        match self {
            Self::Put { meta, .. } => std::slice::from_ref(&meta.key),
            Self::Commit(filled) => std::slice::from_ref(&filled.meta.key),
            Self::Delete(keys) => keys,
            Self::CheckSpace(_) => &[],
        }
    }

    /// The space that the request takes from the shards' share, including its row in the next
    /// checkpoint.
    pub(crate) fn space_needed(&self) -> u64 {
        match self {
            Self::Put { meta, .. } => small_span(meta.length) + ENTRY_BYTES as u64,
            Self::CheckSpace(bytes) => *bytes,
            // Large shards already have a reservation.
            Self::Commit(_) | Self::Delete(_) => 0,
        }
    }

    /// An upper bound on the space that the request takes in a small segment.
    pub(crate) fn small_bytes(&self) -> u64 {
        match self {
            Self::Put { meta, .. } => small_span(meta.length),
            Self::Delete(keys) => small_span(0) * keys.len() as u64,
            Self::Commit(_) | Self::CheckSpace(_) => 0,
        }
    }
}

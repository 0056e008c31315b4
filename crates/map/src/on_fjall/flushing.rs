//! Keeps fjall's memtables and its worker's queue bounded, however slow the disk is.
//!
//! Sealing sends a request to the worker's queue of 1,000 slots, and blocks if that is full. The writer seals a full memtable before
//! the next write, and [`QUEUED_FLUSHES_MAX`] keeps the queue far from full. A second worker would not help: one spins on compaction
//! requests while the other is busy.

use super::compactors::Compactors;
use super::{free_space, seal_bytes};
use crate::value_log::Files;
use fjall::{AbstractTree, Database, Keyspace, PersistMode};
use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A write flushes first when this many memtables are sealed.
const SEALED_MAX: usize = 3;
/// A write waits when the worker is this many flush requests behind. Each adds at most one run to level 0.
const QUEUED_FLUSHES_MAX: usize = 16;
/// While one of the [`Compactors`] has level 0, the worker keeps flushing into it. A write then waits at this many runs.
const LEVEL_0_RUNS_MAX: usize = 24;
/// fjall compacts when level 0 has this many tables.
const LEVEL_0_TABLES: usize = 4;
/// Up to this size, each of fjall's compactions may rewrite the whole store. The metadata reserve covers those of larger stores.
const ONE_LEVEL_BYTES_MAX: u64 = 256 << 20;
/// fjall does not signal the worker's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Seals and flushes memtables. The map's write lock owns it, so no batch is in progress during a call.
pub(super) struct Flusher {
    compactors: Compactors,
    rows: Keyspace,
    db: Database,
    memtable_bytes: u64,
    /// Recomputed at each seal, because that visits every table.
    seal_bytes: Cell<u64>,
    /// Synced before each seal, because rows point into it.
    pub(super) values: Option<Arc<Files>>,
    /// Set by a seal on a nearly full disk. A full compaction after each one needs less space than fjall's own, and can be cancelled.
    is_compaction_due: Cell<bool>,
    spare_bytes: fn(&Path) -> u64,
}

/// Whether the worker is halfway to the backlog at which writes block.
pub(super) fn is_backlogged(db: &Database) -> bool {
    db.outstanding_flushes() >= QUEUED_FLUSHES_MAX / 2
}

/// Flushes on the calling thread, which starts no compaction.
pub(super) fn flush_sealed(db: &Database, rows: &Keyspace) -> fjall::Result<()> {
    let flushing = rows.tree.get_flush_lock();
    let watermark = db.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
    rows.tree.flush(&flushing, watermark)?;
    Ok(())
}

impl Flusher {
    pub(super) fn new(
        db: &Database,
        rows: &Keyspace,
        memtable_bytes: u64,
        compactors: usize,
    ) -> fjall::Result<Self> {
        let compactors = Compactors::start(compactors, db, rows)?;
        let seal_bytes = Cell::new(seal_bytes(memtable_bytes, rows.disk_space()));
        Ok(Self {
            compactors,
            rows: rows.clone(),
            db: db.clone(),
            memtable_bytes,
            seal_bytes,
            values: None,
            is_compaction_due: Cell::new(false),
            spare_bytes: free_space::spare_bytes,
        })
    }

    /// Blocks until one more memtable may be sealed.
    pub(super) fn wait_for_capacity(&self) -> fjall::Result<()> {
        while self.db.outstanding_flushes() >= QUEUED_FLUSHES_MAX || self.is_level_0_full() {
            self.compactors.request()?;
            // Fails once the worker has died.
            self.db.persist(PersistMode::Buffer)?;
            #[expect(clippy::disallowed_methods, reason = "fjall never runs on simulated time")]
            std::thread::sleep(POLL_INTERVAL);
        }
        let is_full = || self.rows.sealed_memtable_count() >= SEALED_MAX;
        if !is_full() {
            return Ok(());
        }
        // If the worker is flushing, this waits for it. If it is compacting, which takes much longer, the writer flushes instead.
        let flushing = self.rows.tree.get_flush_lock();
        if is_full() {
            let watermark = self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            self.rows.tree.flush(&flushing, watermark)?;
        }
        Ok(())
    }

    /// Whether a small store may lack the space for a full level 0, a compaction's output and a Raft snapshot.
    fn is_short_of_space(&self) -> bool {
        let bytes = self.rows.disk_space();
        let needed_bytes = LEVEL_0_TABLES as u64 * self.seal_bytes.get() + 2 * bytes;
        bytes <= ONE_LEVEL_BYTES_MAX && (self.spare_bytes)(self.rows.path()) < needed_bytes
    }

    /// Whether the writer must now run a full compaction. Its output may be much smaller than the store.
    pub(super) fn take_due_compaction(&self) -> bool {
        self.is_compaction_due.get()
            && (self.spare_bytes)(self.rows.path()) > self.rows.disk_space() / 2
            && self.is_compaction_due.take()
    }

    pub(super) fn seal_if_full(&self) -> fjall::Result<()> {
        if self.rows.tree.active_memtable().size() > self.seal_bytes.get() {
            self.seal()
        } else {
            Ok(())
        }
    }

    /// Seals the active memtable and requests its flush.
    pub(super) fn seal(&self) -> fjall::Result<()> {
        // Fails once the worker has died.
        self.db.persist(PersistMode::Buffer)?;
        self.values.as_deref().map_or(Ok(()), Files::sync)?;
        let is_short = self.is_short_of_space();
        self.is_compaction_due.set(is_short);
        // The worker would compact after this flush, and fjall stops for good if that fills the disk.
        let runs = self.rows.tree.l0_run_count() + self.rows.sealed_memtable_count() + 1;
        let tables = self.rows.l0_table_count() + self.rows.sealed_memtable_count() + 1;
        if tables >= LEVEL_0_TABLES && runs < LEVEL_0_RUNS_MAX && is_short {
            self.rows.tree.rotate_memtable();
            return flush_sealed(&self.db, &self.rows);
        }
        self.rows.rotate_memtable()?;
        self.seal_bytes.set(seal_bytes(self.memtable_bytes, self.rows.disk_space()));
        self.compactors.request()
    }

    fn is_level_0_full(&self) -> bool {
        !self.compactors.is_empty() && self.rows.tree.l0_run_count() >= LEVEL_0_RUNS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worker_gets_no_flush_that_would_start_a_compaction_without_space() {
        let dir = tempfile::tempdir().unwrap();
        let db = Database::builder(dir.path()).worker_threads_unchecked(0).open().unwrap();
        let rows = db.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
        let mut flusher = Flusher::new(&db, &rows, 1, 0).unwrap();
        let write = |flusher: &Flusher| {
            rows.insert("key", "").unwrap();
            flusher.seal().unwrap();
            flush_sealed(&db, &rows).unwrap();
            (rows.l0_table_count(), db.outstanding_flushes())
        };
        flusher.spare_bytes = |_| 0;
        assert_eq!([(); 5].map(|()| write(&flusher)), [(1, 1), (2, 2), (3, 3), (4, 3), (5, 3)]);
        assert!(!flusher.take_due_compaction());
        flusher.spare_bytes = |_| u64::MAX;
        assert_eq!([(); 2].map(|()| flusher.take_due_compaction()), [true, false]);
        assert_eq!(write(&flusher), (6, 4));
    }
}

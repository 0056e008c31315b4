//! fjall as an ordered map.
//!
//! Batches bypass fjall's journal, whose sequence numbers have no checksum and whose 64 MB cannot be freed on demand. The Raft log
//! serves that purpose. A memtable ends between two batches, so the tables always hold a prefix of the batches, and a sync is a flush.
//!
//! The submodules, [`FjallMap::tidy`] and the count of dead rows use undocumented parts of fjall. Check them when upgrading it.

mod compactors;
#[cfg(test)]
mod damage_tests;
mod flushing;
mod free_space;
mod full_compaction;
mod integrity;
mod old_journals;
mod sizing;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod slow_disk;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod slow_disk_tests;
mod span_cache;
mod span_finder;
#[cfg(test)]
mod span_tests;
mod views;

pub(crate) use sizing::seal_bytes;

use crate::dead_rows::{DeadRows, Due, Size};
use crate::is_loss;
use crate::value_log::Files;
use ashlar_catalog::{MapError, OrderedMap, View, Writes, is_scanned, unscanned_rows};
use ashlar_host::{Network, RealNetwork};
use fjall::{AbstractTree, Database, Keyspace, UserKey, UserValue};
use flushing::{Flusher, flush_sealed, is_backlogged};
use free_space::spare_bytes;
use full_compaction::{Filters, Outcome};
use old_journals::OldJournals;
use parking_lot::Mutex;
use sizing::Sizing;
use span_finder::SpanFinder;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use views::Views;

/// The memory that a row takes in a memtable, in addition to its key and value.
const ROW_BYTES: usize = 64;
/// The least that fjall allows.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;
/// See [`flushing`] and [`compactors`] for why fjall gets no more.
const WORKERS: usize = 1;

pub(crate) struct FjallMap {
    /// First, so that its thread ends before the database closes.
    finder: SpanFinder,
    views: Arc<Views>,
    rows: Keyspace,
    db: Database,
    dir: PathBuf,
    dead: DeadRows,
    /// Whether `dead` includes the tables from before this start. Counting reads them, so it is left to the first tidy.
    has_counted_tables: AtomicBool,
    /// Held for the whole of a write. Readers never take it.
    writer: Mutex<Flusher>,
}

/// A row to write, or to remove.
type Change = (UserKey, Option<UserValue>);

/// How many table files stay open: an eighth of the process's limit, and at most fjall's default.
pub(crate) fn cached_files() -> usize {
    let limit = RealNetwork.descriptor_limit().and_then(|limit| usize::try_from(limit).ok());
    (limit.unwrap_or(usize::MAX) / 8).clamp(16, 900)
}

/// Classifies an error from opening or reading.
fn failed(error: &fjall::Error) -> MapError {
    let may_pass = match error {
        fjall::Error::Io(system) | fjall::Error::Storage(fjall::LsmError::Io(system)) => {
            !is_loss(system)
        }
        fjall::Error::Locked | fjall::Error::KeyspaceDeleted => true,
        // A bad checksum, header or tag means that a file is corrupt.
        _ => false,
    };
    let said = format!("fjall: {error}");
    if may_pass { MapError::Failed(said) } else { MapError::Broken(said) }
}

/// After a failed write, sync, flush or compaction, fjall rejects all writes without reporting
/// which failed.
fn ended(error: &fjall::Error) -> MapError {
    MapError::Broken(format!("fjall no longer accepts writes: {error}"))
}

/// The dead rows in tables, as [`FjallMap::write`] counts them. Most of fjall's tombstones are in
/// key spans that are never scanned, so those are counted and subtracted.
fn dead_in_tables(rows: &Keyspace) -> Result<u64, fjall::Error> {
    let (from, to) = unscanned_rows();
    let to = to.map_or(Bound::Unbounded, |to| Bound::Excluded(UserKey::from(to)));
    let unscanned = (Bound::Included(UserKey::from(from)), to);
    let version = rows.tree.current_version();
    let mut count = 0;
    for table in version.iter_tables().filter(|table| table.tombstone_count() > 0) {
        let mut dead = table.tombstone_count();
        for row in table.range(unscanned.clone()) {
            dead = dead.saturating_sub(u64::from(row?.is_tombstone()));
        }
        count += dead;
    }
    Ok(count)
}

impl FjallMap {
    pub(crate) fn open(dir: &Path) -> Result<Self, MapError> {
        Self::open_sized(dir, Sizing::of_this_machine(dir))
    }

    /// Syncs `values` before any batch can reach the disk.
    pub(crate) fn syncing_first(self, values: Arc<Files>) -> Self {
        self.writer.lock().values = Some(values);
        self
    }

    fn open_sized(dir: &Path, sizing: Sizing) -> Result<Self, MapError> {
        let open = || -> Result<Self, fjall::Error> {
            integrity::check_structure(dir)?;
            let journals = OldJournals::check(dir)?;
            let db = Database::builder(dir)
                .cache_size(sizing.cache_bytes)
                .with_compaction_filter_factories(Arc::new(|_| Some(Arc::new(Filters))))
                .max_cached_files(Some(cached_files()))
                .max_journaling_size(JOURNAL_BYTES_MAX)
                .worker_threads(WORKERS)
                .manual_journal_persist(true)
                .open()?;
            let (rows, memtable_bytes) = sizing.open_keyspace(&db, dir)?;
            journals.check_continuity(rows.tree.get_highest_persisted_seqno())?;
            integrity::check_newest_tables(&rows)?;
            let dead = DeadRows::new(0, memtable_bytes);
            let writer = Mutex::new(Flusher::new(&db, &rows, memtable_bytes, sizing.compactors)?);
            let (views, hints) = Views::new(&db, &rows, sizing.cache_bytes / 2);
            let map = Self {
                finder: SpanFinder::start(views.clone(), hints)?,
                views,
                rows,
                db,
                dir: dir.to_owned(),
                dead,
                has_counted_tables: AtomicBool::new(false),
                writer,
            };
            map.flush()?;
            old_journals::clear(dir)?;
            Ok(map)
        };
        open().map_err(|error| failed(&error))
    }

    fn commit(&self, changes: &[Change]) -> fjall::Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let writer = self.writer.lock();
        writer.wait_for_capacity()?;
        self.views.commit(changes)?;
        self.finder.note_removals(changes);
        writer.seal_if_full()?;
        if writer.take_due_compaction() {
            flush_sealed(&self.db, &self.rows)?;
            if let Err(error) = self.compact_fully() {
                tracing::warn!(%error, "cannot compact the metadata store");
            }
        }
        Ok(())
    }

    fn compact_fully(&self) -> fjall::Result<Outcome> {
        let (db, is_running_out) = (self.db.clone(), free_space::watch(self.dir.clone()));
        let must_cancel = move || is_backlogged(&db) || is_running_out();
        let outcome = full_compaction::run(&self.rows, self.views.oldest_needed(), must_cancel)?;
        self.remove_replaced_tables()?;
        Ok(outcome)
    }

    /// Makes all earlier batches durable. Writes continue meanwhile.
    fn flush(&self) -> fjall::Result<()> {
        self.seal()?;
        flush_sealed(&self.db, &self.rows)
    }

    fn seal(&self) -> fjall::Result<()> {
        let writer = self.writer.lock();
        writer.wait_for_capacity()?;
        writer.seal()
    }

    /// Deletes the tables that compactions have replaced. fjall would wait for the next full memtable.
    fn remove_replaced_tables(&self) -> fjall::Result<()> {
        let watermark = self.views.oldest_needed();
        Ok(self.rows.tree.get_version_history_lock().maintenance(self.rows.path(), watermark)?)
    }

    fn count_tables_once(&self) -> Result<(), MapError> {
        if !self.has_counted_tables.load(Ordering::Relaxed) {
            self.dead.note(dead_in_tables(&self.rows).map_err(|error| failed(&error))?, 0);
            self.has_counted_tables.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Rewrites all tables as one run without deleted rows. Open views are unaffected.
    fn compact(&self, bytes: u64) -> Result<(), MapError> {
        // The output may be much smaller than the input, so it is worth an attempt without space for a full copy.
        if spare_bytes(&self.dir) <= bytes && !self.dead.claim_attempt() {
            self.dead.put_off();
            return Ok(());
        }
        let put_off = |error| {
            self.dead.put_off();
            failed(&error)
        };
        if self.compact_fully().map_err(put_off)? == Outcome::Cancelled {
            tracing::info!(bytes, "full compaction cancelled by write load or low disk space");
            self.dead.put_off();
            return Ok(());
        }
        let left = dead_in_tables(&self.rows).map_err(put_off)?;
        tracing::debug!(bytes, left, "metadata store fully compacted");
        self.dead.compacted(left);
        if left == 0 {
            self.views.spans.lock().clear();
        }
        Ok(())
    }
}

impl Drop for FjallMap {
    fn drop(&mut self) {
        if let Err(error) = self.flush() {
            tracing::debug!(%error, "cannot flush the metadata store while closing it");
        }
    }
}

impl OrderedMap for FjallMap {
    fn view(&self) -> Box<dyn View> {
        Box::new(self.views.open())
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        let mut changes = Vec::with_capacity(writes.0.len());
        let (mut removed, mut bytes) = (0, 0);
        for (key, value) in writes.0 {
            bytes += ROW_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
            removed += u64::from(value.is_none() && is_scanned(&key));
            changes.push((key.into(), value.map(UserValue::from)));
        }
        self.dead.note(removed, bytes as u64);
        self.commit(&changes).map_err(|error| ended(&error))
    }

    fn sync(&self) -> Result<(), MapError> {
        self.flush().map_err(|error| ended(&error))
    }

    fn tidy(&self) -> Result<(), MapError> {
        self.count_tables_once()?;
        self.remove_replaced_tables().map_err(|error| failed(&error))?;
        let size = Size {
            rows: self.rows.approximate_len() as u64,
            bytes: self.rows.disk_space(),
            unflushed_bytes: self.rows.tree.active_memtable().size(),
        };
        match self.dead.look(size) {
            Due::Nothing => Ok(()),
            Due::Flush => self.seal().map_err(|error| ended(&error)),
            // The preceding flush has not finished.
            Due::Compaction if self.rows.sealed_memtable_count() > 0 => Ok(()),
            Due::Compaction => self.compact(size.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::ControlFlow;

    const KEYS: u32 = 20_000;
    /// Of so many keys one is kept.
    const GAP: u32 = 20;

    pub(super) fn row(number: u32) -> Vec<u8> {
        [&b"c"[..], &number.to_be_bytes()].concat()
    }

    pub(super) fn count(view: &dyn View) -> usize {
        let mut count = 0;
        let mut visit = |_: &[u8], _: &[u8]| {
            count += 1;
            ControlFlow::Continue(())
        };
        view.scan(b"", None, &mut visit).expect("scans");
        count
    }

    /// Tidies until nothing is left of removed rows; whether that comes. fjall flushes in a thread of its own.
    fn becomes_clean(map: &FjallMap) -> bool {
        (0..2_000).any(|_| {
            map.tidy().expect("tidies");
            map.rows.approximate_len() == count(&*map.view())
        })
    }

    #[test]
    fn c4_scans_step_over_no_removed_row_once_the_map_is_tidied() {
        let dir = tempfile::tempdir().expect("makes a directory");
        let map = FjallMap::open(dir.path()).expect("opens");
        let mut writes = Writes::default();
        (0..KEYS).for_each(|number| writes.put(row(number), vec![7; 100]));
        map.write(writes).expect("takes the batch");
        let full = map.view();
        let mut writes = Writes::default();
        let gone = (0..KEYS).filter(|number| !number.is_multiple_of(GAP));
        gone.for_each(|number| writes.remove(row(number)));
        map.write(writes).expect("takes the batch");
        let (all, kept) = (KEYS as usize, (KEYS / GAP) as usize);
        assert_eq!((map.rows.approximate_len(), count(&*map.view())), (all + all - kept, kept));
        (0..10).for_each(|_| map.tidy().expect("tidies"));
        assert_eq!(count(&*full), all, "a view that is held does not change");
        drop(full);
        assert!(becomes_clean(&map), "{} rows", map.rows.approximate_len());
        assert_eq!(count(&*map.view()), kept);
    }

    #[test]
    fn deleted_rows_free_their_space_without_further_writes() {
        let dir = tempfile::tempdir().unwrap();
        let map = FjallMap::open(dir.path()).unwrap();
        for value in [Some(vec![7; 8000]), None] {
            map.write(Writes((0..2000).map(|number| (row(number), value.clone())).collect()))
                .unwrap();
            map.sync().unwrap();
        }
        let used = || damage_tests::image(dir.path()).values().map(Vec::len).sum::<usize>();
        // A compaction waits for the worker's, and a view of the span finder may delay the removal.
        let is_done = || map.rows.disk_space() == 0 && map.rows.tree.version_free_list_len() == 0;
        assert!((0..1_000_000).any(|_| map.tidy().is_ok() && is_done()));
        drop(map);
        assert!(used() < 100_000, "{} bytes", used());
    }

    /// What the first look comes to at a map that was closed behind these removals.
    fn first_look(family: u8, is_flushed: bool) -> Due {
        let dir = tempfile::tempdir().expect("makes a directory");
        let map = FjallMap::open(dir.path()).expect("opens");
        let mut writes = Writes::default();
        (0..KEYS).for_each(|number| writes.remove([&[family][..], &number.to_be_bytes()].concat()));
        map.write(writes).expect("takes the batch");
        if is_flushed {
            map.rows.rotate_memtable_and_wait().expect("flushes");
        }
        map.sync().expect("syncs");
        drop(map);
        let size = Size { rows: 1, bytes: 1, unflushed_bytes: 0 };
        let map = FjallMap::open(dir.path()).expect("opens again");
        map.count_tables_once().expect("counts");
        map.dead.look(size)
    }

    #[test]
    fn c4_an_opened_map_has_the_dead_rows_that_it_had_when_it_was_closed() {
        let (objects, results) = (b'c', b't');
        for is_flushed in [false, true] {
            assert_eq!(first_look(objects, is_flushed), Due::Flush, "{is_flushed}");
            assert_eq!(first_look(results, is_flushed), Due::Nothing, "{is_flushed}");
        }
    }
}

#[cfg(test)]
mod deep {
    use super::tests::{count, row};
    use super::*;

    #[test]
    fn c4_a_store_of_two_million_rows_keeps_no_tombstones_after_a_mass_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let map = FjallMap::open(dir.path()).unwrap();
        for first in (0..2_000_000).step_by(1000) {
            let rows = (first..first + 1000).map(|number| (row(number), Some(vec![7; 400])));
            map.write(Writes(rows.collect())).unwrap();
        }
        for first in (0..400_000).step_by(200) {
            let rows = (first + 1..first + 200).map(|number| (row(number), None));
            map.write(Writes(rows.collect())).unwrap();
        }
        map.rows.rotate_memtable_and_wait().unwrap();
        // Two minutes of a node's schedule.
        (0..24).for_each(|_| map.tidy().unwrap());
        assert!(map.rows.disk_space() > 512 << 20);
        assert_eq!((map.rows.approximate_len(), count(&*map.view())), (1_602_000, 1_602_000));
    }
}

//! fjall as an ordered map: its batches are atomic, its snapshots are views, one fdatasync makes all of it durable.
//!
//! Sizes are set small: a node holds one map beside everything else, and the log, not the map, is the truth.
//!
//! A snapshot is only consistent if it is taken between batches: a flush or compaction raises fjall's visible sequence number, even
//! past a batch that is still being inserted. Views opened during a batch therefore share a snapshot taken just before it.
//!
//! [`flushing`], [`FjallMap::tidy`] and the count of dead rows use undocumented parts of fjall. Check them when upgrading it.

mod flushing;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod slow_disk;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod slow_disk_tests;

use crate::dead_rows::{BYTES_MAX, DeadRows, Due, Size};
use crate::is_loss;
use ashlar_catalog::{MapError, OrderedMap, View, Writes, is_scanned, unscanned_rows};
use ashlar_host::{Disk, Network, RealDisk, RealNetwork, memory_limit};
use fjall::{
    AbstractTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Snapshot,
    UserKey,
};
use flushing::Flusher;
use parking_lot::{Mutex, RwLock};
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};

/// Rows in memory before they are written as a table.
pub(crate) const MEMTABLE_BYTES: u64 = 8 << 20;
/// What a row takes there beside its key and its value.
const ROW_BYTES: usize = 64;
/// The least that fjall allows.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;
/// Flushes and compactions take turns: the cores are the requests'.
const WORKERS: usize = 1;
/// What is to be free beside a second copy of all tables.
const FREE_BYTES_MIN: u64 = 1 << 30;

pub(crate) struct FjallMap {
    rows: Keyspace,
    db: Database,
    dir: PathBuf,
    dead: DeadRows,
    /// Held for the whole of a write. Readers never take it.
    writer: Mutex<Flusher>,
    /// The state before the batch in progress. `None` between batches, so that an idle map pins no old rows.
    before_batch: RwLock<Option<Snapshot>>,
}

struct FjallView {
    rows: Keyspace,
    snapshot: Snapshot,
}

/// The size of the block cache. It is a small share of the memory, because the page cache holds the tables too.
fn cache_bytes(memory: Option<u64>) -> u64 {
    (memory.unwrap_or(0) / 256).clamp(32 << 20, 4 << 30)
}

/// How many table files stay open: an eighth of the process's limit, and at most fjall's default.
fn cached_files() -> usize {
    let limit = RealNetwork.descriptor_limit().and_then(|limit| usize::try_from(limit).ok());
    (limit.unwrap_or(usize::MAX) / 8).clamp(16, 900)
}

/// What opening or reading has met.
fn failed(error: &fjall::Error) -> MapError {
    let may_pass = match error {
        fjall::Error::Io(system) | fjall::Error::Storage(fjall::LsmError::Io(system)) => {
            !is_loss(system)
        }
        fjall::Error::Locked | fjall::Error::KeyspaceDeleted => true,
        // a checksum, a header or a tag: a file does not have what was written
        _ => false,
    };
    let said = format!("fjall: {error}");
    if may_pass { MapError::Failed(said) } else { MapError::Broken(said) }
}

/// A write, a sync, a flush or a compaction has failed: from then on fjall takes nothing, and does not say which of them it was.
fn ended(error: &fjall::Error) -> MapError {
    MapError::Broken(format!("fjall no longer accepts writes: {error}"))
}

/// The dead rows in tables, as [`FjallMap::write`] counts them. fjall counts those too that are in the way of no scan, and they are
/// most of all; so these are visited.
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

/// The dead rows in memory, which a map has from its journal when it is opened.
///
/// Not those of an older journal: fjall begins a new one at a flush, once in 64 MB, and shows nobody what a kill in the middle of that
/// flush has left to be flushed again. They are counted at the next opening, or go with the next compaction.
fn dead_in_memory(rows: &Keyspace) -> u64 {
    let table = rows.tree.active_memtable();
    let dead = table.iter().filter(|row| row.is_tombstone() && is_scanned(&row.key.user_key));
    dead.count() as u64
}

impl FjallMap {
    pub(crate) fn open(dir: &Path) -> Result<Self, MapError> {
        let open = || -> Result<Self, fjall::Error> {
            let db = Database::builder(dir)
                .cache_size(cache_bytes(memory_limit()))
                .max_cached_files(Some(cached_files()))
                .max_journaling_size(JOURNAL_BYTES_MAX)
                .worker_threads(WORKERS)
                .manual_journal_persist(true)
                .open()?;
            let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES);
            let rows = db.keyspace("rows", options)?;
            // a larger one is not compacted whole, and its start shall not wait for a number that nobody needs
            let in_tables = if rows.disk_space() > BYTES_MAX { 0 } else { dead_in_tables(&rows)? };
            let dead = DeadRows::new(in_tables + dead_in_memory(&rows));
            let writer = Mutex::new(Flusher { rows: rows.clone(), db: db.clone() });
            Ok(Self {
                rows,
                db,
                dir: dir.to_owned(),
                dead,
                writer,
                before_batch: RwLock::default(),
            })
        };
        open().map_err(|error| failed(&error))
    }

    fn commit(&self, batch: fjall::OwnedWriteBatch) -> fjall::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let writer = self.writer.lock();
        writer.wait_for_capacity()?;
        *self.before_batch.write() = Some(self.db.snapshot());
        let committed = batch.commit();
        *self.before_batch.write() = None;
        committed?;
        writer.seal_if_full()
    }

    /// Writes all tables anew as one run, without what was removed. Views that are held keep what they see.
    fn compact(&self, bytes: u64) -> Result<(), MapError> {
        let room = RealDisk.usage(&self.dir);
        let has_room = room.is_ok_and(|room| room.free_bytes >= FREE_BYTES_MIN + bytes);
        if !has_room {
            self.dead.put_off();
            return Ok(());
        }
        let left = self.rows.major_compact().and_then(|()| dead_in_tables(&self.rows));
        let left = left.inspect_err(|_| self.dead.put_off()).map_err(|error| failed(&error))?;
        tracing::debug!(bytes, left, "metadata store fully compacted");
        self.dead.compacted(left);
        Ok(())
    }
}

impl OrderedMap for FjallMap {
    fn view(&self) -> Box<dyn View> {
        // No batch can start while this guard is held.
        let before_batch = self.before_batch.read();
        let snapshot = before_batch.clone().unwrap_or_else(|| self.db.snapshot());
        Box::new(FjallView { rows: self.rows.clone(), snapshot })
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        let mut batch = self.db.batch();
        let (mut removed, mut bytes) = (0, 0);
        for (key, value) in writes.0 {
            bytes += ROW_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
            match value {
                Some(value) => batch.insert(&self.rows, key, value),
                None => {
                    removed += u64::from(is_scanned(&key));
                    batch.remove(&self.rows, key);
                }
            }
        }
        self.dead.note(removed, bytes as u64);
        self.commit(batch).map_err(|error| ended(&error))
    }

    fn sync(&self) -> Result<(), MapError> {
        self.db.persist(PersistMode::SyncData).map_err(|error| ended(&error))
    }

    fn tidy(&self) -> Result<(), MapError> {
        let size = Size {
            rows: self.rows.approximate_len() as u64,
            bytes: self.rows.disk_space(),
            unflushed_bytes: self.rows.tree.active_memtable().size(),
        };
        match self.dead.look(size) {
            Due::Nothing => Ok(()),
            Due::Flush => {
                let writer = self.writer.lock();
                writer
                    .wait_for_capacity()
                    .and_then(|()| writer.seal())
                    .map_err(|error| ended(&error))
            }
            // what was to be flushed still lies in memory
            Due::Compaction if self.rows.sealed_memtable_count() > 0 => Ok(()),
            Due::Compaction => self.compact(size.bytes),
        }
    }
}

impl View for FjallView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        let value = self.snapshot.get(&self.rows, key).map_err(|error| failed(&error))?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), MapError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let stretch = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        for row in self.snapshot.range::<&[u8], _>(&self.rows, stretch) {
            let (key, value) = row.into_inner().map_err(|error| failed(&error))?;
            if visit(&key, &value).is_break() {
                return Ok(());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        // fjall learns that it is gone when there is something new to flush
        let mut writes = Writes::default();
        writes.put(row(0), vec![8; 100]);
        map.write(writes).expect("takes the batch");
        assert!(becomes_clean(&map), "{} rows", map.rows.approximate_len());
        assert_eq!(count(&*map.view()), kept);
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
        FjallMap::open(dir.path()).expect("opens again").dead.look(size)
    }

    #[test]
    fn c4_an_opened_map_has_the_dead_rows_that_it_had_when_it_was_closed() {
        let (objects, results) = (b'c', b't');
        for is_flushed in [false, true] {
            assert_eq!(first_look(objects, is_flushed), Due::Flush, "{is_flushed}");
            assert_eq!(first_look(results, is_flushed), Due::Nothing, "{is_flushed}");
        }
    }

    #[test]
    fn the_block_cache_grows_with_the_machine() {
        let mib = |gib: u64| cache_bytes(Some(gib << 30)) >> 20;
        assert_eq!([1, 8, 64, 4096].map(mib), [32, 32, 256, 4096]);
        assert_eq!(cache_bytes(None), 32 << 20);
        let dir = tempfile::tempdir().expect("a directory");
        let map = FjallMap::open(dir.path()).expect("opens");
        assert_eq!(map.db.cache_capacity(), cache_bytes(memory_limit()));
    }
}

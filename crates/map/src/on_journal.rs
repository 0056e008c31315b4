//! The in-memory engine with a journal on the host's disk. It has the crash behaviour of the
//! on-disk engines ([`crate::crash`]), so simulations see stores that lag behind their logs, and
//! not only empty ones.
//!
//! The journal is one file with a record per batch: the length and CRC32C of the rows, four bytes
//! each, then the rows. Opening truncates it at the first incomplete record. It is never compacted,
//! because simulations are short.

use crate::MemMap;
use crate::value_log::Files;
use ashlar_catalog::{MapError, OrderedMap, View, Writes};
use ashlar_host::{Disk, File, OpenMode};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::path::Path;
use std::sync::Arc;

const NAME: &str = "journal";

pub(crate) struct JournalMap {
    map: MemMap,
    /// Held while a batch is written to both, so that both have them in one order.
    journal: Mutex<Journal>,
    values: Option<Arc<Files>>,
}

struct Journal {
    file: Box<dyn File>,
    end: u64,
    /// After a failed write or sync the file's contents are unknown, so further writes are refused.
    has_failed: bool,
}

impl JournalMap {
    /// With all batches that are whole, up to the first that is not.
    pub(crate) fn open(disk: &(dyn Disk + 'static), dir: &Path) -> Result<Self, MapError> {
        let map = MemMap::default();
        let journal = Journal::open(disk, dir, &map).map_err(|error| broken(&error))?;
        Ok(Self { map, journal: Mutex::new(journal), values: None })
    }

    /// Syncs `values` before any batch can reach the disk.
    pub(crate) fn syncing_first(self, values: Arc<Files>) -> Self {
        Self { values: Some(values), ..self }
    }

    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock()
    }
}

impl OrderedMap for JournalMap {
    fn view(&self) -> Box<dyn View> {
        self.map.view()
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        if writes.0.is_empty() {
            return Ok(());
        }
        let mut journal = self.journal();
        if let Some(values) = &self.values {
            values.sync().map_err(|error| broken(&error))?;
            // fjall syncs the values once per memtable, so an ordinary batch does not wait for a sync.
            values.discard_simulated_delay();
        }
        journal.append(&record(&writes))?;
        self.map.write(writes)
    }

    fn sync(&self) -> Result<(), MapError> {
        self.journal().attempt(|file| file.sync_data())?;
        self.map.sync()
    }
}

impl Journal {
    fn open(disk: &(dyn Disk + 'static), dir: &Path, map: &MemMap) -> io::Result<Self> {
        let path = dir.join(NAME);
        if !disk.exists(&path) {
            let file = disk.open(&path, OpenMode::CreateNew)?;
            disk.sync_dir(dir)?;
            return Ok(Self { file, end: 0, has_failed: false });
        }
        let bytes = disk.read(&path)?;
        let mut rest = &bytes[..];
        while let Some((writes, behind)) = first(rest) {
            map.write(writes).map_err(io::Error::other)?;
            rest = behind;
        }
        // Releases the replaced rows.
        map.sync().map_err(io::Error::other)?;
        let file = disk.open(&path, OpenMode::ReadWrite)?;
        let end = (bytes.len() - rest.len()) as u64;
        if !rest.is_empty() {
            // A later crash could otherwise leave the old tail after new records.
            file.set_len(end)?;
            file.sync_data()?;
        }
        Ok(Self { file, end, has_failed: false })
    }

    fn append(&mut self, record: &[u8]) -> Result<(), MapError> {
        let end = self.end;
        self.attempt(|file| file.write_at(record, end))?;
        self.end += record.len() as u64;
        Ok(())
    }

    fn attempt(&mut self, work: impl FnOnce(&dyn File) -> io::Result<()>) -> Result<(), MapError> {
        if self.has_failed {
            return Err(MapError::Broken(
                "the journal is unusable after an earlier failure".to_owned(),
            ));
        }
        let done = work(&*self.file);
        self.has_failed = done.is_err();
        done.map_err(|error| broken(&error))
    }
}

fn broken(error: &io::Error) -> MapError {
    MapError::Broken(format!("journal: {error}"))
}

/// Encodes a batch as a journal record.
fn record(writes: &Writes) -> Vec<u8> {
    let mut rows = Vec::new();
    for (key, value) in &writes.0 {
        put(&mut rows, key);
        rows.push(u8::from(value.is_some()));
        if let Some(value) = value {
            put(&mut rows, value);
        }
    }
    [&length(&rows)[..], &crc32c::crc32c(&rows).to_le_bytes(), &rows].concat()
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).expect("a batch is far smaller than 4 GiB").to_le_bytes()
}

fn put(rows: &mut Vec<u8>, bytes: &[u8]) {
    rows.extend_from_slice(&length(bytes));
    rows.extend_from_slice(bytes);
}

/// The first batch and the remaining bytes; `None` if the record is incomplete or all zeroes.
fn first(bytes: &[u8]) -> Option<(Writes, &[u8])> {
    let (length, rest) = number(bytes)?;
    let (crc, rest) = number(rest)?;
    let (mut rows, behind) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    if rows.is_empty() || crc32c::crc32c(rows) != crc {
        return None;
    }
    let mut writes = Writes::default();
    while !rows.is_empty() {
        let (key, rest) = taken(rows)?;
        let (is_there, rest) = rest.split_first()?;
        if *is_there == 1 {
            let (value, rest) = taken(rest)?;
            writes.put(key, value);
            rows = rest;
        } else {
            writes.remove(key);
            rows = rest;
        }
    }
    Some((writes, behind))
}

fn number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*number), rest))
}

/// What [`put`] has put there, and what follows it.
fn taken(rows: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (length, rest) = number(rows)?;
    let (bytes, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    Some((bytes.to_vec(), rest))
}

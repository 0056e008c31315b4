//! The journal of one disk, which makes the segments of many ranges durable with one sync. All calls block.
//!
//! A segment is synced here first, and then written to its range's log without a sync. A full file is sealed, and removed once
//! the logs of all its streams have been synced. After a power loss, the journal supplies what a log has lost.

use super::copy::{CopyDir, CopyState, DIRECTORY, list};
use super::format::Stream;
use super::journal_file::{self, Record, Records};
use ashlar_host::{Disk, OpenMode};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file is sealed at this size for each stream in it, so the syncs of logs follow the bytes written, not the ranges.
const BYTES_PER_STREAM: u64 = 64 << 10;
const FILE_BYTES_MIN: u64 = 256 << 10;

/// The journal of a data directory. Its files are read on first use.
pub struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    state: Mutex<State>,
}

/// Keeps a journal file while its segments are being written to their logs.
#[derive(Clone)]
pub struct JournalPin(Arc<()>);

#[derive(Default)]
struct State {
    is_loaded: bool,
    files: BTreeMap<u64, JournalFile>,
    /// The number of the file that takes appends. All earlier files are sealed.
    current: u64,
    length: u64,
}

struct JournalFile {
    /// The streams whose logs may depend on this file. Only the records of an earlier process are listed.
    streams: Records,
    pin: JournalPin,
    /// A read failed, so `streams` may be incomplete. The file is kept for a recovery or the next process.
    is_unread: bool,
}

impl Journal {
    /// Does not access the disk.
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, dir: directory(data_dir), state: Mutex::default() }
    }

    /// Appends segments durably. The caller holds the result until it has written them to their logs.
    pub fn append(&self, segments: &[(Stream, Bytes)]) -> io::Result<JournalPin> {
        let state = &mut *self.state.lock();
        self.load(state)?;
        let bytes = journal_file::encode(segments, state.length == 0)?;
        let written = self.write(state.current, state.length, &bytes);
        state.length += bytes.len() as u64;
        let file = state.files.entry(state.current).or_insert_with(JournalFile::empty);
        file.streams.extend(segments.iter().map(|(stream, _)| (*stream, Vec::new())));
        let pin = file.pin.clone();
        let limit = FILE_BYTES_MIN.max(file.streams.len() as u64 * BYTES_PER_STREAM);
        if written.is_err() || state.length >= limit {
            state.seal();
        }
        written.map(|()| pin)
    }

    /// Makes the next append start a new file.
    pub fn seal(&self) {
        self.state.lock().seal();
    }

    /// Loads a copy, and durably restores the segments that its log lost in a power loss.
    pub fn load_copy(&self, copy: &CopyDir) -> io::Result<Option<CopyState>> {
        let records: Vec<Record> = {
            let state = &mut *self.state.lock();
            self.load(state)?;
            let files = state.files.values();
            files.filter_map(|file| file.streams.get(&copy.stream)).flatten().cloned().collect()
        };
        let Some(mut state) = copy.load()? else { return Ok(None) };
        let lost = journal_file::continuation(&records, state.last_index);
        if !lost.is_empty() && self.restore(copy, &mut state, &lost).is_err() {
            state.is_damaged = true;
        }
        Ok(Some(state))
    }

    /// The streams whose logs must be synced, each with the sealed files that wait for it.
    pub fn unsynced(&self) -> io::Result<BTreeMap<Stream, Vec<u64>>> {
        let state = &mut *self.state.lock();
        self.load(state)?;
        let mut unsynced: BTreeMap<Stream, Vec<u64>> = BTreeMap::new();
        for (number, file) in state.files.range(..state.current) {
            if Arc::strong_count(&file.pin.0) == 1 {
                for stream in file.streams.keys() {
                    unsynced.entry(*stream).or_default().push(*number);
                }
            }
        }
        Ok(unsynced)
    }

    /// Records that a stream's log was synced, or found removed, after [`Self::unsynced`] returned these files.
    pub fn mark_synced(&self, stream: Stream, files: &[u64]) {
        let mut state = self.state.lock();
        for number in files {
            if let Some(file) = state.files.get_mut(number) {
                file.streams.remove(&stream);
            }
        }
    }

    /// Removes the sealed files that no log depends on. One that returns after a power loss does no harm.
    pub fn remove_unused(&self) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let sealed = state.files.range(..state.current);
        let unused: Vec<u64> = sealed
            .filter(|(_, file)| file.streams.is_empty() && !file.is_unread)
            .map(|(number, _)| *number)
            .collect();
        for number in unused {
            if let Err(error) = self.disk.remove_file(&self.path(number))
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
            state.files.remove(&number);
        }
        Ok(())
    }

    fn load(&self, state: &mut State) -> io::Result<()> {
        if state.is_loaded {
            return Ok(());
        }
        for (number, path) in files(&*self.disk, &self.dir)? {
            let mut file = JournalFile::empty();
            // At worst some copies end earlier, and their leaders send the rest again.
            if let Err(error) = journal_file::read(&*self.disk, &path, &mut file.streams) {
                tracing::info!(path = %path.display(), %error, "ignoring the end of an archive journal");
                file.is_unread = !matches!(
                    error.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                );
            }
            state.files.insert(number, file);
            state.current = number.saturating_add(1);
        }
        state.is_loaded = true;
        Ok(())
    }

    fn restore(&self, copy: &CopyDir, state: &mut CopyState, lost: &[Record]) -> io::Result<()> {
        for record in lost {
            copy.append_unsynced(state, record.segment(&*self.disk)?.bytes)?;
        }
        copy.sync(state)
    }

    /// Opens the file each time, to notice if it has been deleted.
    fn write(&self, number: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = if offset == 0 {
            self.disk.create_dir_all(&self.dir)?;
            self.disk.create_private(&self.path(number))?
        } else {
            self.disk.open(&self.path(number), OpenMode::ReadWrite)?
        };
        if file.len()? != offset {
            return Err(io::Error::other("the journal is truncated"));
        }
        file.write_at(bytes, offset)?;
        file.sync_data()?;
        if offset == 0 { self.disk.sync_dir(&self.dir) } else { Ok(()) }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number}.journal"))
    }
}

impl State {
    fn seal(&mut self) {
        if self.length > 0 {
            (self.current, self.length) = (self.current.saturating_add(1), 0);
        }
    }
}

impl JournalFile {
    fn empty() -> Self {
        Self { streams: Records::new(), pin: JournalPin(Arc::new(())), is_unread: false }
    }
}

pub(super) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(DIRECTORY).join("journal")
}

/// The files in a journal's directory, by number.
pub(super) fn files(disk: &dyn Disk, dir: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let numbered = |path: PathBuf| {
        let number = path.file_name()?.to_str()?.strip_suffix(".journal")?.parse::<u64>().ok()?;
        Some((number, path))
    };
    Ok(list(disk, dir)?.into_iter().filter_map(numbered).collect())
}

//! One copy of a stream on one disk. All calls block, and the caller serialises those that write.

use super::format::{HEADER_BYTES, Header, LogReader, Segment, Stream, invalid};
use crate::storage::snapshot::SnapshotFile;
use ashlar_host::{Disk, OpenMode};
use ashlar_types::{ClusterId, RangeId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) const DIRECTORY: &str = "archive";

/// The durable contents of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyState {
    /// Describes the base.
    pub header: Header,
    /// The last archived entry.
    pub last_index: u64,
    /// The length of the log.
    pub log_bytes: u64,
    /// The copy does not count, and needs a new base.
    pub is_damaged: bool,
}

impl CopyState {
    /// The size of both files.
    pub fn bytes(&self) -> u64 {
        self.header.base_bytes + self.log_bytes
    }
}

/// The directory of a copy.
#[derive(Clone)]
pub struct CopyDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(super) stream: Stream,
}

impl CopyDir {
    /// The directory need not exist.
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path, stream: Stream) -> Self {
        let name = format!("range-{}-{}-{:032x}", stream.range.0, stream.generation, stream.life);
        Self { disk, path: data_dir.join(DIRECTORY).join(name), stream }
    }

    /// The streams that have a directory on a disk of `cluster`.
    pub fn streams(
        disk: &dyn Disk,
        data_dir: &Path,
        cluster: ClusterId,
    ) -> io::Result<Vec<Stream>> {
        let parse = |path: &PathBuf| {
            let mut parts = path.file_name()?.to_str()?.strip_prefix("range-")?.splitn(3, '-');
            let (range, generation) =
                (RangeId(parts.next()?.parse().ok()?), parts.next()?.parse().ok()?);
            Some(Stream {
                cluster,
                generation,
                life: u128::from_str_radix(parts.next()?, 16).ok()?,
                range,
            })
        };
        Ok(list(disk, &data_dir.join(DIRECTORY))?.iter().filter_map(parse).collect())
    }

    /// Finds the newest log, cuts off an invalid tail and makes the rest durable.
    pub fn load(&self) -> io::Result<Option<CopyState>> {
        let paths = list(&*self.disk, &self.path)?;
        let logs = paths.iter().filter(|path| has_extension(path, "log"));
        let logs = logs.filter_map(|path| LogReader::open(&*self.disk, path).ok());
        let newest = logs
            .filter(|log| log.header.stream == self.stream)
            .max_by_key(|log| log.header.base_index);
        let Some(mut log) = newest else { return Ok(None) };
        let is_damaged = self.recover(&mut log).is_err();
        Ok(Some(CopyState {
            header: log.header,
            last_index: log.last,
            log_bytes: log.offset,
            is_damaged,
        }))
    }

    fn recover(&self, log: &mut LogReader) -> io::Result<()> {
        let file = self.disk.open(&self.file(log.header.base_index, "log"), OpenMode::ReadWrite)?;
        file.forget_cached()?;
        log.read_to_end()?;
        if log.offset < log.length {
            file.set_len(log.offset)?;
        }
        file.sync_data()?;
        self.disk.sync_dir(&self.path)
    }

    /// Fails if a file is missing or truncated.
    pub fn check_lengths(&self, state: &CopyState) -> io::Result<()> {
        for (kind, length) in [("base", state.header.base_bytes), ("log", state.log_bytes)] {
            if self.disk.open(&self.file(state.header.base_index, kind), OpenMode::Read)?.len()?
                < length
            {
                return Err(invalid("a file is truncated"));
            }
        }
        Ok(())
    }

    /// Verifies every byte that `state` covers. May run during appends.
    pub fn scrub(&self, state: &CopyState) -> io::Result<()> {
        let [base, log] = ["base", "log"].map(|kind| self.file(state.header.base_index, kind));
        for path in [&base, &log] {
            self.disk.open(path, OpenMode::Read)?.forget_cached()?;
        }
        open_base(&*self.disk, &base, &state.header)?;
        let mut log = LogReader::open(&*self.disk, &log)?;
        log.read_to_end()?;
        if log.last < state.last_index { Err(invalid("a log segment is corrupt")) } else { Ok(()) }
    }

    /// Appends a segment durably. A repeated segment, or one that would leave a gap, changes nothing.
    pub fn append(&self, state: &mut CopyState, segment: Bytes) -> io::Result<()> {
        self.write_segment(state, segment, true)
    }

    /// Like [`Self::append`], for a segment that is durable in the disk's journal.
    pub fn append_unsynced(&self, state: &mut CopyState, segment: Bytes) -> io::Result<()> {
        self.write_segment(state, segment, false)
    }

    /// Makes the log durable. After a failure, the caller must treat the copy as damaged.
    pub fn sync(&self, state: &CopyState) -> io::Result<()> {
        self.disk.open(&self.file(state.header.base_index, "log"), OpenMode::ReadWrite)?.sync_data()
    }

    /// Whether a log exists, even one that cannot be read.
    pub fn has_log(&self) -> io::Result<bool> {
        Ok(list(&*self.disk, &self.path)?.iter().any(|path| has_extension(path, "log")))
    }

    fn write_segment(&self, state: &mut CopyState, segment: Bytes, syncs: bool) -> io::Result<()> {
        let segment = Segment::decode(self.stream, segment)
            .ok_or_else(|| invalid("received a corrupt segment"))?;
        if state.is_damaged || !segment.continues(state.last_index) {
            return Ok(());
        }
        let written = self
            .disk
            .open(&self.file(state.header.base_index, "log"), OpenMode::ReadWrite)
            .and_then(|file| {
                file.write_at(&segment.bytes, state.log_bytes)?;
                if syncs { file.sync_data() } else { Ok(()) }
            });
        // A later sync of the same file would prove nothing.
        written.inspect_err(|_| state.is_damaged = true)?;
        state.last_index = segment.last;
        state.log_bytes += segment.bytes.len() as u64;
        Ok(())
    }

    /// Writes part of a new base. The first part cancels other uploads.
    pub fn write_upload(&self, upload: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.file(upload, "upload");
        if offset > 0 {
            return self.disk.open(&path, OpenMode::ReadWrite)?.write_at(bytes, offset);
        }
        self.disk.create_dir_all(&self.path)?;
        self.discard_uploads()?;
        self.disk.create_private(&path)?.write_at(bytes, 0)
    }

    /// Syncs and verifies a complete upload. May run during appends.
    pub fn verify_upload(&self, upload: u64, header: &Header) -> io::Result<()> {
        let path = self.file(upload, "upload");
        self.disk.open(&path, OpenMode::ReadWrite)?.sync_data()?;
        open_base(&*self.disk, &path, header).map(drop)
    }

    /// Makes a verified upload the base, and keeps the entries after it. A crash leaves the old pair of files or the new one.
    pub fn install(
        &self,
        upload: u64,
        header: Header,
        old: Option<CopyState>,
    ) -> io::Result<CopyState> {
        if old.is_some_and(|old| old.header.base_index > header.base_index) {
            return Err(io::Error::other("the copy already has a newer base"));
        }
        let [base, log, new_log] =
            ["base", "log", "new"].map(|kind| self.file(header.base_index, kind));
        self.remove_files(|path| has_extension(path, "new"))?;
        let state = self.write_log(&new_log, header, old)?;
        for (from, to) in [(&self.file(upload, "upload"), &base), (&new_log, &log)] {
            self.disk.rename(from, to)?;
            self.disk.sync_dir(&self.path)?;
        }
        self.remove_files(|path| path != base && path != log)?;
        self.disk.sync_dir(&self.path)?;
        Ok(state)
    }

    fn write_log(
        &self,
        path: &Path,
        header: Header,
        old: Option<CopyState>,
    ) -> io::Result<CopyState> {
        let file = self.disk.create_private(path)?;
        file.write_at(&header.encode(), 0)?;
        let (mut last_index, mut log_bytes) = (header.base_index, HEADER_BYTES as u64);
        if let Some(old) = old.filter(|old| !old.is_damaged && old.last_index > last_index) {
            let mut log = LogReader::open(&*self.disk, &self.file(old.header.base_index, "log"))?;
            while last_index < old.last_index {
                let segment =
                    log.next_segment()?.ok_or_else(|| invalid("a log segment is corrupt"))?;
                if segment.continues(last_index) {
                    file.write_at(&segment.bytes, log_bytes)?;
                    (last_index, log_bytes) =
                        (segment.last, log_bytes + segment.bytes.len() as u64);
                }
            }
        }
        file.sync_data()?;
        Ok(CopyState { header, last_index, log_bytes, is_damaged: false })
    }

    /// Removes unfinished bases.
    pub fn discard_uploads(&self) -> io::Result<()> {
        self.remove_files(|path| has_extension(path, "upload"))
    }

    /// Removes the copy.
    pub fn remove(&self) -> io::Result<()> {
        self.remove_files(|path| has_extension(path, "log"))?;
        self.disk.sync_dir(&self.path)?;
        self.disk.remove_dir_all(&self.path)
    }

    fn remove_files(&self, is_unused: impl Fn(&Path) -> bool) -> io::Result<()> {
        let paths = list(&*self.disk, &self.path)?;
        paths.iter().filter(|path| is_unused(path)).try_for_each(|path| self.disk.remove_file(path))
    }

    fn file(&self, number: u64, kind: &str) -> PathBuf {
        self.path.join(format!("{number}.{kind}"))
    }
}

/// Verifies a base against its checksums, its state hash and the log's header.
pub(super) fn open_base(disk: &dyn Disk, path: &Path, header: &Header) -> io::Result<SnapshotFile> {
    let base = SnapshotFile::open(disk, path, header.stream.range.0)?;
    if base.contents.last.map(|last| last.index) != Some(header.base_index)
        || base.length != header.base_bytes
    {
        return Err(invalid("the base does not belong to the log"));
    }
    if base.is_right {
        Ok(base)
    } else {
        Err(invalid("the base's rows do not match its state hash"))
    }
}

/// A missing directory counts as empty.
pub(super) fn list(disk: &dyn Disk, path: &Path) -> io::Result<Vec<PathBuf>> {
    match disk.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

pub(super) fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

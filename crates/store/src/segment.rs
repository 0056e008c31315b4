//! A segment is an append-only file of records, identified by a generation that is never reused.
//! This module creates and identifies segments, and tracks their used space and live shards.

pub(crate) mod bulk;
mod chunked;
pub(crate) mod dead_records;
pub(crate) mod entry;

use crate::StoreError;
use crate::config::StoreConfig;
use crate::device::files::{Files, SegmentFile};
use crate::format::{Class, PAGE, Page, Seed, SegmentHeader, page_is_whole};
use ashlar_host::{Disk, File, OpenMode};
use ashlar_types::{DiskId, bug};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The directory of segments.
pub(crate) const SEGMENT_DIR: &str = "seg";
/// The directory of recycled small segments.
pub(crate) const FREE_DIR: &str = "free";

/// The allocation state of a segment.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// Where the next record goes.
    pub(crate) end: u64,
    /// The offsets of reservations that are neither published nor abandoned.
    pub(crate) open: BTreeSet<u64>,
    /// This is an active small segment, which is still appended to.
    pub(crate) is_filled: bool,
}

/// The file handles that a writer holds.
pub(crate) struct Writing {
    /// The buffered handle, kept open so that its sync reports the errors of all writes.
    _file: Arc<dyn File>,
    /// The direct I/O handle for large shards, if the file system supports it.
    pub(crate) direct: Option<Box<dyn File>>,
}

/// A segment of an open disk.
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) seed: Seed,
    pub(crate) path: PathBuf,
    /// The file, opened on demand.
    pub(crate) file: SegmentFile,
    taken: Mutex<Taken>,
    live_records: AtomicU64,
    live_bytes: AtomicU64,
}

impl Segment {
    /// Creates a segment, and syncs its header and directory entry.
    pub(crate) fn create(
        disk: &dyn Disk,
        files: &Arc<Files>,
        config: &StoreConfig,
        header: SegmentHeader,
        recycled: Option<&Path>,
    ) -> Result<Self, StoreError> {
        let path = config.dir.join(SEGMENT_DIR).join(name(header.class, header.generation));
        let made = match header.class {
            Class::Small => Self::make_small(disk, config, &path, &header, recycled),
            Class::Large => Self::make_large(disk, &path, &header),
        };
        let made = made.and_then(|()| disk.open(&path, OpenMode::Read)?.len());
        match made {
            Ok(length) => Ok(Self::new(files.file(&path, length), path, header, PAGE)),
            Err(error) => {
                // Nothing references the file. If it cannot be removed, the next open finds it
                // empty.
                drop(disk.remove_file(&path));
                Err(match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::Full,
                    _ => StoreError::writing("create", &path, &config.dir, &error),
                })
            }
        }
    }

    fn make_large(disk: &dyn Disk, path: &Path, header: &SegmentHeader) -> io::Result<()> {
        let file = disk.open(path, OpenMode::CreateNew)?;
        allocate(file.as_ref(), 0, header.bytes)?;
        write_header(file.as_ref(), header)?;
        disk.sync_dir(path.parent().expect("a segment lies in a directory"))
    }

    /// Reuses a recycled file if given. Its blocks are allocated, and its old records are invalid
    /// under the new generation.
    fn make_small(
        disk: &dyn Disk,
        config: &StoreConfig,
        path: &Path,
        header: &SegmentHeader,
        recycled: Option<&Path>,
    ) -> io::Result<()> {
        let segments = path.parent().expect("a segment lies in a directory");
        let Some(recycled) = recycled else {
            write_header(disk.open(path, OpenMode::CreateNew)?.as_ref(), header)?;
            if bug!("segment-name-without-sync") {
                return Ok(());
            }
            return disk.sync_dir(segments);
        };
        write_header(disk.open(recycled, OpenMode::ReadWrite)?.as_ref(), header)?;
        disk.rename(recycled, path)?;
        disk.sync_dir(segments)?;
        disk.sync_dir(&config.dir.join(FREE_DIR))
    }

    /// A segment whose next record goes at `end`.
    pub(crate) fn new(file: SegmentFile, path: PathBuf, header: SegmentHeader, end: u64) -> Self {
        let seed = Seed::new(header.disk, header.generation);
        let taken = Mutex::new(Taken { end, ..Taken::default() });
        let (live_records, live_bytes) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { header, seed, path, file, taken, live_records, live_bytes }
    }

    /// Reads the header and length of a segment file. Returns `None` if it is not a segment of this
    /// disk. A damaged header is reconstructed from the file's name and length. Records have their
    /// own checksums, so no shard is lost.
    pub(crate) fn read_header(
        disk: &dyn Disk,
        path: &Path,
        owner: DiskId,
    ) -> Result<Option<(SegmentHeader, u64)>, StoreError> {
        let mut page: Page = [0; 4096];
        let read = disk
            .open(path, OpenMode::Read)
            .and_then(|file| file.read_exact_at(&mut page, 0).and_then(|()| file.len()));
        match read {
            Ok(length) if !page_is_whole(&page) => {
                tracing::warn!(path = %path.display(), "segment header is damaged; identifying the segment by its file name");
                Ok(named_header(path, owner, length))
            }
            Ok(length) => {
                let header = SegmentHeader::decode(&page).filter(|header| header.disk == owner);
                Ok(header.map(|header| (header, length)))
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(StoreError::unreadable(path, &error)),
        }
    }

    /// Reconstructs an unreadable header from the file's name and length. Returns `None` if the
    /// name is not that of a segment.
    pub(crate) fn header_by_name(
        disk: &dyn Disk,
        path: &Path,
        owner: DiskId,
    ) -> Result<Option<(SegmentHeader, u64)>, StoreError> {
        let length = disk.open(path, OpenMode::Read).and_then(|file| file.len());
        let length = length.map_err(|e| StoreError::io("measure", path, &e))?;
        Ok(named_header(path, owner, length))
    }

    /// Opens the segment for writing. Hold the result until the writes are synced.
    pub(crate) fn write(&self, disk: &dyn Disk, wants_direct: bool) -> io::Result<Writing> {
        let file = self.file.open()?;
        // Without support for direct I/O this open fails, and writes use the page cache.
        let direct = wants_direct.then(|| disk.open(&self.path, OpenMode::Direct).ok()).flatten();
        Ok(Writing { _file: file, direct })
    }

    /// Locks the allocation state.
    pub(crate) fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock()
    }

    /// Whether the segment is an active small one or has open reservations.
    pub(crate) fn is_in_use(&self) -> bool {
        let taken = self.taken();
        taken.is_filled || !taken.open.is_empty()
    }

    /// Counts a shard that entered the index. Only the committer calls this and [`Segment::lose`].
    pub(crate) fn gain(&self, bytes: u64) {
        self.gain_many(1, bytes);
    }

    pub(crate) fn gain_many(&self, records: u64, bytes: u64) {
        self.live_records.fetch_add(records, Ordering::Relaxed);
        self.live_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a shard that left the index.
    pub(crate) fn lose(&self, bytes: u64) {
        let records = self.live_records.fetch_sub(1, Ordering::Relaxed);
        let before = self.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(records > 0 && before >= bytes, "only what lives in a segment can leave it");
    }

    /// The number of indexed shards in the segment.
    pub(crate) fn live_records(&self) -> u64 {
        self.live_records.load(Ordering::Relaxed)
    }

    /// The space that those shards take.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    /// Truncates the unused tail of a closed small segment if it exceeds `least` bytes. Syncs,
    /// because the next checkpoint records the segment as full and the tail is never examined
    /// again.
    pub(crate) fn truncate_tail(&self, least: u64) -> io::Result<()> {
        let end = self.taken().end;
        if self.file.len()? <= end + least {
            return Ok(());
        }
        self.file.set_len(end)?;
        self.file.sync_data()
    }

    /// The space left for new records.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.header.bytes.saturating_sub(self.taken().end)
    }
}

impl std::fmt::Debug for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

/// Extends a large segment to `to`, allocating `from..to`.
pub(crate) fn allocate(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    file.allocate(from, to - from).or_else(|error| match error.kind() {
        // This sets the length, but does not guarantee the space.
        io::ErrorKind::Unsupported => file.set_len(to),
        _ => Err(error),
    })
}

fn write_header(file: &dyn File, header: &SegmentHeader) -> io::Result<()> {
    file.write_at(&header.encode(), 0)?;
    file.sync_data()
}

/// The file name of a segment.
pub(crate) fn name(class: Class, generation: u64) -> String {
    match class {
        Class::Small => format!("s-{generation:016x}.seg"),
        Class::Large => format!("l-{generation:016x}.seg"),
    }
}

/// Derives a header from a file's name and length.
fn named_header(path: &Path, owner: DiskId, length: u64) -> Option<(SegmentHeader, u64)> {
    let (class, generation) = path.file_name().and_then(OsStr::to_str).and_then(named)?;
    Some((SegmentHeader { class, disk: owner, generation, bytes: length }, length))
}

/// The inverse of [`name`].
fn named(text: &str) -> Option<(Class, u64)> {
    let (_, generation) = text.strip_suffix(".seg")?.split_once('-')?;
    let generation = u64::from_str_radix(generation, 16).ok()?;
    let class = [Class::Small, Class::Large].into_iter();
    class.map(|class| (class, generation)).find(|&(class, _)| name(class, generation) == text)
}

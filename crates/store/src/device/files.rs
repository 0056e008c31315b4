//! A cache of open segment files. A disk has thousands of segments and descriptors are limited, so
//! only recently used files stay open, and others are opened on demand.
//!
//! A writer holds the handle from [`SegmentFile::open`] until its sync returns. A held file is
//! never closed, so the sync reports the errors of all earlier writes.

use super::bad_reads::BadReads;
use ashlar_host::{Clock, Disk, File, OpenMode};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// The limit on idle open files per disk: enough for hot segments, and low enough for a node with
/// dozens of disks.
pub(crate) const OPEN_MAX: usize = 512;

/// All files of the segments of a disk.
pub(crate) struct Files {
    disk: Arc<dyn Disk>,
    open_max: usize,
    /// The open files, in the order in which they are considered for eviction.
    open: Mutex<VecDeque<Weak<Slot>>>,
    pub(crate) bad_reads: BadReads,
}

/// The cached handle of a file, if it is open.
#[derive(Default)]
struct Slot {
    file: Mutex<Option<Arc<dyn File>>>,
    /// Used since it was last considered for eviction.
    is_used: AtomicBool,
    /// The length while the file is closed, when it cannot change.
    length: AtomicU64,
}

/// The file of one segment.
pub(crate) struct SegmentFile {
    files: Arc<Files>,
    path: PathBuf,
    slot: Arc<Slot>,
    /// The same file, opened for direct reads.
    direct: Arc<Slot>,
}

impl Files {
    pub(crate) fn new(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, open_max: usize) -> Self {
        Self { disk, open_max, open: Mutex::default(), bad_reads: BadReads::new(clock) }
    }

    /// Registers an existing file without opening it.
    pub(crate) fn file(self: &Arc<Self>, path: &Path, length: u64) -> SegmentFile {
        let (is_used, length) = (AtomicBool::new(false), AtomicU64::new(length));
        let slot = Arc::new(Slot { file: Mutex::default(), is_used, length });
        SegmentFile { files: self.clone(), path: path.to_owned(), slot, direct: Arc::default() }
    }

    /// Adds a newly opened file, and evicts others by the clock algorithm if there are too many.
    fn opened(&self, slot: &Arc<Slot>) {
        let mut open = self.open.lock();
        open.push_back(Arc::downgrade(slot));
        let mut looks = 2 * open.len();
        while (open.len() > self.open_max || self.disk.has_too_many_open_files()) && looks > 0 {
            looks -= 1;
            let Some(next) = open.pop_front() else { return };
            let Some(slot) = next.upgrade() else { continue };
            if slot.is_used.swap(false, Ordering::Relaxed) || !slot.close() {
                open.push_back(next);
            }
        }
    }

    /// How many are open.
    #[cfg(test)]
    pub(crate) fn open_count(&self) -> usize {
        let open = self.open.lock();
        open.iter().filter(|slot| slot.strong_count() > 0).count()
    }
}

impl Slot {
    fn file(&self) -> MutexGuard<'_, Option<Arc<dyn File>>> {
        self.file.lock()
    }

    /// Returns `false` if the file is in use.
    fn close(&self) -> bool {
        let mut file = self.file();
        if file.as_ref().is_some_and(|file| Arc::strong_count(file) > 1) {
            return false;
        }
        if let Some(length) = file.as_ref().and_then(|file| file.len().ok()) {
            self.length.store(length, Ordering::Relaxed);
        }
        *file = None;
        true
    }
}

impl SegmentFile {
    /// The open file. It stays open for as long as it is held.
    pub(crate) fn open(&self) -> io::Result<Arc<dyn File>> {
        self.open_in(&self.slot, || self.open_file())
    }

    /// The file for direct reads, or the ordinary one if the file system does not support them.
    pub(crate) fn open_direct(&self) -> io::Result<Arc<dyn File>> {
        let open = || self.files.disk.open(&self.path, OpenMode::Direct).map(Arc::from);
        self.open_in(&self.direct, open).or_else(|_| self.open())
    }

    fn open_in(
        &self,
        slot: &Arc<Slot>,
        open: impl FnOnce() -> io::Result<Arc<dyn File>>,
    ) -> io::Result<Arc<dyn File>> {
        slot.is_used.store(true, Ordering::Relaxed);
        if let Some(file) = &*slot.file() {
            return Ok(file.clone());
        }
        // Opened outside the lock, so that a query of the length does not wait for a hung disk.
        let file = open()?;
        let mut open = slot.file();
        if let Some(earlier) = &*open {
            return Ok(earlier.clone());
        }
        *open = Some(file.clone());
        drop(open);
        self.files.opened(slot);
        Ok(file)
    }

    /// Falls back to read-only mode on a read-only file system, so that shards stay readable.
    fn open_file(&self) -> io::Result<Arc<dyn File>> {
        let disk = &self.files.disk;
        let opened = match disk.open(&self.path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                disk.open(&self.path, OpenMode::Read)
            }
            opened => opened,
        };
        opened.map(Arc::from)
    }

    pub(crate) fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let read = self.open().and_then(|file| file.read_exact_at(buffer, offset));
        read.inspect_err(|error| self.files.bad_reads.note(&self.path, offset, error))
    }

    /// See [`File::read_cached`]. Does not open the file or wait for a lock.
    pub(crate) fn read_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.slot.is_used.store(true, Ordering::Relaxed);
        let file = self.slot.file.try_lock().and_then(|file| file.clone());
        file.is_some_and(|file| file.read_cached(buffer, offset))
    }

    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.open()?.write_at(bytes, offset)
    }

    pub(crate) fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.open()?.write_vectored_at(slices, offset)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.open()?.sync_data()
    }

    pub(crate) fn forget_cached(&self) -> io::Result<()> {
        self.open()?.forget_cached()
    }

    pub(crate) fn set_len(&self, length: u64) -> io::Result<()> {
        self.open()?.set_len(length)
    }

    /// Its length. Opens nothing.
    pub(crate) fn len(&self) -> io::Result<u64> {
        match &*self.slot.file() {
            Some(file) => file.len(),
            None => Ok(self.slot.length.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{RealClock, SimDisk};

    #[test]
    fn so_many_are_open_and_those_that_are_held_stay() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/d")).unwrap();
        let clock = Arc::new(RealClock::default());
        let files = Arc::new(Files::new(Arc::new(disk.clone()), clock, 3));
        let path = |number: u64| PathBuf::from(format!("/d/{number}"));
        let all: Vec<SegmentFile> = (0..10)
            .map(|number| {
                let file = disk.open(&path(number), OpenMode::CreateNew).unwrap();
                file.write_at(&[u8::try_from(number).unwrap(); 5], 0).unwrap();
                files.file(&path(number), 5)
            })
            .collect();
        assert_eq!(
            (files.open_count(), all[0].len().unwrap()),
            (0, 5),
            "nothing is opened for that"
        );
        let held = all[0].open().unwrap();
        all[0].write_at(&[0; 4], 5).unwrap();
        for _ in 0..2 {
            for (number, file) in (0..).zip(&all) {
                let mut byte = [77];
                file.read_exact_at(&mut byte, 4).unwrap();
                assert_eq!(byte, [number]);
                assert!(files.open_count() <= 3 + 1, "{}", files.open_count());
            }
        }
        assert!(all[0].slot.file.lock().is_some(), "its writer has not synced yet");
        drop(held);
        for file in &all[1..] {
            file.read_exact_at(&mut [0], 0).unwrap();
        }
        assert!(all[0].slot.file.lock().is_none(), "now it goes as the others do");
        assert_eq!(all[0].len().unwrap(), 9, "as long as it has become");
    }
}

//! File I/O. It is synchronous, because callers run on dedicated threads (or as simulated steps).
//!
//! A write is durable once a later [`File::sync_data`] has returned. A creation, rename or removal
//! is durable once [`Disk::sync_dir`] has returned. Nothing else is guaranteed, and `SimDisk` can
//! discard everything else at a power loss.

use crate::descriptors::{OpenFile, open_file};
use crate::platform;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// It must exist.
    Read,
    /// It must exist; read and written in place.
    ReadWrite,
    /// It must not exist; read and written.
    CreateNew,
    /// Like `ReadWrite`, but bypasses the page cache. Buffers, offsets and lengths must be
    /// multiples of 4 KiB.
    Direct,
}

/// The size and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// The total size.
    pub total_bytes: u64,
    /// The space available to this process.
    pub free_bytes: u64,
}

/// A file.
pub trait File: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `slices`, one after another, at `offset`.
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Waits until the content and the length are on stable storage. After an error the file takes no more writes.
    fn sync_data(&self) -> io::Result<()>;
    /// Its length.
    fn len(&self) -> io::Result<u64>;
    /// Whether it is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeroes.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// Reserves blocks, and extends it.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Deallocates blocks, which then read as zeroes.
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Drops clean cached pages, so that reads return data that is on the disk or that the next
    /// sync covers. After a failed sync the kernel may treat unwritten pages as clean, and recovery
    /// must not read those.
    fn forget_cached(&self) -> io::Result<()>;

    /// Fills `buffer` from the page cache without waiting for data from the device. Returns `false` on a miss or an error, or if
    /// that is not supported. A miss may start readahead, which can block, so ask only for ranges that were read recently.
    fn read_cached(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Whether [`File::punch_hole`] reliably frees space. btrfs keeps an extent of up to 256 MiB until all of it is unused.
    fn holes_free_space(&self) -> bool {
        true
    }

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_vectored_at(&[IoSlice::new(bytes)], offset)
    }

    /// Reads exactly `buffer.len()` bytes at `offset`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buffer.len() {
            match self.read_at(&mut buffer[done..], offset + done as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => done += count,
            }
        }
        Ok(())
    }

    /// Fills all of `buffers`, one after another, from `offset`.
    fn read_scattered_at(&self, buffers: &mut [&mut [u8]], mut offset: u64) -> io::Result<()> {
        for buffer in buffers {
            self.read_exact_at(buffer, offset)?;
            offset += buffer.len() as u64;
        }
        Ok(())
    }
}

/// A file system.
pub trait Disk: Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;
    /// Creates a file that nobody but its owner may read.
    fn create_private(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open(path, OpenMode::CreateNew)
    }
    /// Makes a directory and those above it, durably.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The paths in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Gives a file another name, replacing what is there. Durable after [`Disk::sync_dir`] on both directories.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory recursively. Not durable without a sync.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Waits until the names in a directory are on stable storage.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Whether something has this path.
    fn exists(&self, path: &Path) -> bool;
    /// The size and free space of the file system of `path`.
    fn usage(&self, path: &Path) -> io::Result<DiskUsage>;
    /// Identifies the file system of `path`. Paths with the same value share free space. `None`:
    /// unknown.
    fn file_system(&self, _path: &Path) -> Option<u64> {
        None
    }
    /// Identifies the physical device of `path` among those of all machines, until the next reboot. `None`: unknown.
    fn device(&self, path: &Path) -> Option<u64> {
        self.file_system(path)
    }
    /// Whether the system reports that `path` is on a hard disk. `None`: unknown.
    fn is_rotational(&self, _path: &Path) -> Option<bool> {
        None
    }
    /// The directories on which a file system is mounted. Empty if unknown. Accesses none of them.
    fn mount_points(&self) -> Vec<PathBuf> {
        Vec::new()
    }
    /// The directories on which the system is configured to mount a file system when it boots.
    fn boot_mount_points(&self) -> Vec<PathBuf> {
        Vec::new()
    }
    /// The absolute form of an existing path, without symbolic links. `None`: unknown.
    fn canonical(&self, _path: &Path) -> Option<PathBuf> {
        None
    }
    /// Whether looking up `paths` returns within a few seconds, with any result. False for a hung disk.
    fn responds(&self, _paths: &[PathBuf]) -> bool {
        true
    }
    /// Whether open files exceed their share of the process's descriptors, so that cached ones should be closed.
    fn has_too_many_open_files(&self) -> bool {
        false
    }
    /// The simulated latency of the calls since this was last called. Zero for a real disk.
    fn lag(&self) -> Duration {
        Duration::ZERO
    }
    /// Takes an exclusive lock until the value is dropped or the process exits. May block for two
    /// seconds, because a killed process keeps its locks until the kernel has torn it down.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
}

impl dyn Disk + '_ {
    /// Like [`Disk::canonical`], but also for a path whose last components do not exist.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let resolve = |base| Some(self.canonical(base)?.join(path.strip_prefix(base).ok()?));
        path.ancestors().find_map(resolve).as_ref().unwrap_or(&path).components().collect()
    }
}

impl dyn Disk {
    /// The whole content of a small file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Replaces a small file: after a power cut it has the old content or the new one. Durable when it returns.
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace_with(path, bytes, |fresh| self.open(fresh, OpenMode::CreateNew))
    }

    /// Like `replace`, but only the owner may read the file.
    pub fn replace_private(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace_with(path, bytes, |fresh| self.create_private(fresh))
    }

    fn replace_with(
        &self,
        path: &Path,
        bytes: &[u8],
        create: impl FnOnce(&Path) -> io::Result<Box<dyn File>>,
    ) -> io::Result<()> {
        let fresh = path.with_extension("new");
        if self.exists(&fresh) {
            self.remove_file(&fresh)?;
        }
        let file = create(&fresh)?;
        if let Err(error) = file.write_at(bytes, 0).and_then(|()| file.sync_data()) {
            // Frees the partial file's space. If this fails, the next replacement removes the file.
            drop(self.remove_file(&fresh));
            return Err(error);
        }
        self.rename(&fresh, path)?;
        self.sync_dir(path.parent().unwrap_or_else(|| Path::new("/")))
    }
}

/// The most slices in one system call.
const SLICES_MAX: usize = 1024;
/// [`Disk::lock`] retries for two seconds in total.
const LOCK_TRIES_MAX: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The machine's file systems.
#[derive(Debug, Clone, Copy)]
pub struct RealDisk;

struct RealFile {
    file: std::fs::File,
    /// Whether access time updates, which can wait for the journal, are off. Set by the first cached read.
    skips_atime: OnceLock<bool>,
    _counted: OpenFile,
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read).create_new(mode == OpenMode::CreateNew);
        if mode == OpenMode::Direct {
            options.custom_flags(platform::DIRECT_FLAG.ok_or(io::ErrorKind::Unsupported)?);
        }
        RealFile::open(&options, path)
    }

    fn create_private(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        RealFile::open(&options, path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return Ok(());
        }
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            self.create_dir_all(parent)?;
        }
        match std::fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => self.sync_dir(
                path.parent()
                    .filter(|p| !p.as_os_str().is_empty())
                    .unwrap_or_else(|| Path::new(".")),
            ),
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = open_file(|| std::fs::read_dir(path))?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<PathBuf>>>()?;
        paths.sort();
        Ok(paths)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        open_file(|| std::fs::remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        open_file(|| std::fs::File::open(path))?.sync_all()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn usage(&self, path: &Path) -> io::Result<DiskUsage> {
        let facts = rustix::fs::statvfs(path)?;
        Ok(DiskUsage {
            total_bytes: facts.f_blocks * facts.f_frsize,
            free_bytes: facts.f_bavail * facts.f_frsize,
        })
    }

    fn has_too_many_open_files(&self) -> bool {
        OpenFile::are_too_many()
    }

    fn file_system(&self, path: &Path) -> Option<u64> {
        path.metadata().ok().map(|facts| facts.dev())
    }

    fn device(&self, path: &Path) -> Option<u64> {
        crate::device::of(path)
    }

    fn is_rotational(&self, path: &Path) -> Option<bool> {
        crate::device::is_rotational(path)
    }

    fn mount_points(&self) -> Vec<PathBuf> {
        crate::mount_table::read("/proc/self/mounts")
    }

    fn boot_mount_points(&self) -> Vec<PathBuf> {
        crate::mount_table::read("/etc/fstab")
    }

    fn canonical(&self, path: &Path) -> Option<PathBuf> {
        path.canonicalize().ok()
    }

    fn responds(&self, paths: &[PathBuf]) -> bool {
        let (paths, (done, wait)) = (paths.to_vec(), std::sync::mpsc::sync_channel(1));
        std::thread::spawn(move || done.send(paths.iter().filter(|path| path.exists()).count()));
        wait.recv_timeout(LOOKUP_TIMEOUT).is_ok()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file =
            std::fs::OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        let mut tries = 0;
        while let Err(error) =
            rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        {
            if error != rustix::io::Errno::WOULDBLOCK || tries == LOCK_TRIES_MAX {
                return Err(error.into());
            }
            tries += 1;
            std::thread::sleep(LOCK_PAUSE);
        }
        Ok(Box::new(file))
    }
}

impl RealFile {
    fn open(options: &std::fs::OpenOptions, path: &Path) -> io::Result<Box<dyn File>> {
        let file = open_file(|| options.open(path))?;
        // This is only a hint.
        drop(platform::widen_readahead(&file));
        Ok(Box::new(Self { file, skips_atime: OnceLock::new(), _counted: OpenFile::count() }))
    }

    /// Writes the slices of one system call, and returns their length.
    fn write_group(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<u64> {
        let expected: u64 = slices.iter().map(|slice| slice.len() as u64).sum();
        let written = rustix::io::pwritev(&self.file, slices, offset)? as u64;
        // a short write: the rest goes piece by piece
        let (mut skip, mut at) = (written, offset + written);
        for slice in slices.iter().filter(|_| written < expected) {
            let length = slice.len() as u64;
            if skip >= length {
                skip -= length;
                continue;
            }
            let start = usize::try_from(skip).map_err(io::Error::other)?;
            self.file.write_all_at(&slice[start..], at)?;
            at += length - skip;
            skip = 0;
        }
        Ok(expected)
    }
}

impl File for RealFile {
    fn read_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        *self.skips_atime.get_or_init(|| platform::disable_atime(&self.file).is_ok())
            && platform::read_cached(&self.file, buffer, offset)
                .is_ok_and(|read| read == buffer.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn read_scattered_at(&self, buffers: &mut [&mut [u8]], mut offset: u64) -> io::Result<()> {
        let wanted = buffers.iter_mut().filter(|buffer| !buffer.is_empty());
        let mut slices: Vec<_> = wanted.map(|buffer| IoSliceMut::new(buffer)).collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let count = rustix::io::preadv(&self.file, rest, offset)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            IoSliceMut::advance_slices(&mut rest, count);
            offset += count as u64;
        }
        Ok(())
    }

    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut at = offset;
        for group in slices.chunks(SLICES_MAX) {
            at += self.write_group(group, at)?;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        platform::allocate(&self.file, offset, length)
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        platform::punch_hole(&self.file, offset, length)
    }

    fn holes_free_space(&self) -> bool {
        platform::holes_free_space(&self.file)
    }

    fn forget_cached(&self) -> io::Result<()> {
        platform::forget_cached(&self.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_waited_for_while_its_holder_is_taken_down_and_refused_while_it_lives() {
        let dir = tempfile::tempdir().expect("makes");
        let path = dir.path().join("lock");
        let held = RealDisk.lock(&path).expect("is free");
        let refused = RealDisk.lock(&path).err().map(|error| error.kind());
        assert_eq!(refused, Some(io::ErrorKind::WouldBlock));
        let (dying, waiting) = (std::sync::Mutex::new(Some(held)), std::sync::Barrier::new(2));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                waiting.wait();
                drop(dying.lock().expect("nobody panics").take());
            });
            waiting.wait();
            RealDisk.lock(&path).expect("is free in a moment");
        });
    }
}

//! A [`Disk`] that repeats each change to the node directory in its mirror before it returns.
//!
//! Reads and errors are those of the node directory. An error in the mirror ends the mirroring, and the change succeeds
//! once the markers say so.

use super::marker::Marker;
use super::tree;
use ashlar_host::{Disk, DiskUsage, File, OpenMode};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(super) struct MirroredDisk {
    pub(super) inner: Arc<dyn Disk>,
    pub(super) link: OnceLock<Arc<Link>>,
}

/// The node directory and its mirror.
pub(super) struct Link {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    pub(super) witnesses: Vec<PathBuf>,
    pub(super) marker: Marker,
    /// The files that the start has not compared, relative to either directory.
    pub(super) skipped: BTreeSet<PathBuf>,
    /// Why the mirroring ended.
    pub(super) failure: OnceLock<String>,
    pub(super) is_failure_recorded: Mutex<bool>,
}

impl Link {
    pub(super) fn repeat<T>(
        &self,
        change: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        if self.failure.get().is_none() {
            match change() {
                Ok(value) => return Ok(Some(value)),
                Err(error) => drop(self.failure.set(error.to_string())),
            }
        }
        let mut is_recorded = self.is_failure_recorded.lock();
        if !*is_recorded {
            // If the node directory is going away too, the mirror is the better copy.
            self.disk.read(&self.source.join(tree::IDENTITY))?;
            let marker = Marker { is_single: true, ..self.marker.clone() };
            marker.write(&*self.disk, &self.source, true)?;
            let told = self.witnesses.iter().chain([&self.target]);
            let told = told.filter(|dir| marker.write(&*self.disk, dir, false).is_ok()).count();
            tracing::warn!(dir = %self.target.display(), error = self.failure.get(), markers = told, "the metadata mirror failed");
            *is_recorded = true;
        }
        Ok(None)
    }
}

impl MirroredDisk {
    fn twin(&self, path: &Path) -> Option<(&Arc<Link>, PathBuf)> {
        let link = self.link.get()?;
        let relative = path.strip_prefix(&link.source).ok()?;
        tree::is_mirrored(relative).then(|| (link, link.target.join(relative)))
    }

    fn change(&self, path: &Path, change: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        change(path)?;
        self.twin(path).map_or(Ok(()), |(link, twin)| link.repeat(|| change(&twin)).map(drop))
    }

    fn open_both(
        &self,
        path: &Path,
        open: impl Fn(&Path) -> io::Result<Box<dyn File>>,
    ) -> io::Result<Box<dyn File>> {
        let file = open(path)?;
        let Some((link, twin)) = self.twin(path) else { return Ok(file) };
        Ok(match link.repeat(|| open(&twin))? {
            Some(twin) => Box::new(MirroredFile { file, twin, link: link.clone() }),
            None => file,
        })
    }
}

impl Disk for MirroredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let open = |path: &Path| self.inner.open(path, mode);
        if mode == OpenMode::Read { open(path) } else { self.open_both(path, open) }
    }

    fn create_private(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open_both(path, |path| self.inner.create_private(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let (Some((link, from)), Some((_, to))) = (self.twin(from), self.twin(to)) else {
            return Ok(());
        };
        link.repeat(|| self.inner.rename(&from, &to)).map(drop)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(path, |path| self.inner.create_dir_all(path))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change(path, |copy| match self.inner.remove_file(copy) {
            // A log index may be deleted while another thread is still creating its mirror.
            Err(error) if error.kind() == io::ErrorKind::NotFound && copy != path => Ok(()),
            result => result,
        })
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(path, |path| self.inner.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.change(path, |path| self.inner.sync_dir(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner.exists(path)
    }

    fn usage(&self, path: &Path) -> io::Result<DiskUsage> {
        self.inner.usage(path)
    }

    fn file_system(&self, path: &Path) -> Option<u64> {
        self.inner.file_system(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }

    fn has_too_many_open_files(&self) -> bool {
        self.inner.has_too_many_open_files()
    }

    fn lag(&self) -> Duration {
        self.inner.lag()
    }
}

struct MirroredFile {
    file: Box<dyn File>,
    twin: Box<dyn File>,
    link: Arc<Link>,
}

impl MirroredFile {
    fn change(&self, change: impl Fn(&dyn File) -> io::Result<()>) -> io::Result<()> {
        change(&*self.file)?;
        self.link.repeat(|| change(&*self.twin)).map(drop)
    }
}

impl File for MirroredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.change(|file| file.write_vectored_at(slices, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(|file| file.sync_data())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.change(|file| file.set_len(length))
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(|file| file.allocate(offset, length))
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(|file| file.punch_hole(offset, length))
    }

    fn forget_cached(&self) -> io::Result<()> {
        self.change(|file| file.forget_cached())
    }
}

//! A [`Disk`] that tracks the changes of one run, and refuses them once the run is revoked.

use super::state::Run;
use crate::config::layout::absolute;
use ashlar_host::{Disk, DiskUsage, File, OpenMode};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct FencedDisk {
    pub(super) inner: Arc<dyn Disk>,
    pub(super) run: Run,
}

struct FencedFile {
    inner: Box<dyn File>,
    path: Arc<Path>,
    run: Run,
}

impl FencedDisk {
    fn file(&self, path: &Path, inner: Box<dyn File>) -> Box<dyn File> {
        Box::new(FencedFile { inner, path: absolute(path).into(), run: self.run.clone() })
    }
}

impl Disk for FencedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.run.check(path)?;
        let _change = (mode != OpenMode::Read).then(|| self.run.begin_at(path)).transpose()?;
        Ok(self.file(path, self.inner.open(path, mode)?))
    }

    fn create_private(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let _change = self.run.begin_at(path)?;
        Ok(self.file(path, self.inner.create_private(path)?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let _change = self.run.begin_at(path)?;
        self.inner.create_dir_all(path)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let _change = self.run.begin_at(path)?;
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let _change = self.run.begin_at(path)?;
        self.inner.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let _change = self.run.begin_at(path)?;
        self.inner.sync_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _change = self.run.begin_at(to)?;
        self.inner.rename(from, to)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let _change = self.run.begin_at(path)?;
        Ok(Box::new(self.run.hold(absolute(path), self.inner.lock(path)?)))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.run.check(path)?;
        self.inner.list(path)
    }

    fn usage(&self, path: &Path) -> io::Result<DiskUsage> {
        self.run.check(path)?;
        self.inner.usage(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.run.check(path).is_ok() && self.inner.exists(path)
    }

    fn file_system(&self, path: &Path) -> Option<u64> {
        self.run.check(path).ok()?;
        self.inner.file_system(path)
    }

    fn device(&self, path: &Path) -> Option<u64> {
        self.run.check(path).ok()?;
        self.inner.device(path)
    }

    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.run.check(path).ok()?;
        self.inner.is_rotational(path)
    }

    fn mount_points(&self) -> Vec<PathBuf> {
        self.inner.mount_points()
    }

    fn boot_mount_points(&self) -> Vec<PathBuf> {
        self.inner.boot_mount_points()
    }

    fn canonical(&self, path: &Path) -> Option<PathBuf> {
        self.run.check(path).ok()?;
        self.inner.canonical(path)
    }

    fn responds(&self, paths: &[PathBuf]) -> bool {
        paths.iter().all(|path| self.run.check(path).is_ok()) && self.inner.responds(paths)
    }

    fn has_too_many_open_files(&self) -> bool {
        self.inner.has_too_many_open_files()
    }

    fn lag(&self) -> Duration {
        self.inner.lag()
    }
}

impl File for FencedFile {
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _change = self.run.begin(&self.path)?;
        self.inner.write_vectored_at(slices, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let _change = self.run.begin(&self.path)?;
        self.inner.sync_data()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let _change = self.run.begin(&self.path)?;
        self.inner.set_len(length)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        let _change = self.run.begin(&self.path)?;
        self.inner.allocate(offset, length)
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        let _change = self.run.begin(&self.path)?;
        self.inner.punch_hole(offset, length)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buffer, offset)
    }

    fn read_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.inner.read_cached(buffer, offset)
    }

    fn read_scattered_at(&self, buffers: &mut [&mut [u8]], offset: u64) -> io::Result<()> {
        self.inner.read_scattered_at(buffers, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn forget_cached(&self) -> io::Result<()> {
        self.inner.forget_cached()
    }

    fn holes_free_space(&self) -> bool {
        self.inner.holes_free_space()
    }
}

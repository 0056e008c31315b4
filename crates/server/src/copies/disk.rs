//! A [`Disk`] that repeats changes to the log and snapshots in every copy, and puts the small files in the node record.
//! Reads and errors are those of the primary.

use super::files::{is_copied, is_copied_directory, recorded_name};
use super::location::{Location, is_shortage};
use super::set::{CopySet, Handles};
use ashlar_host::{Disk, DiskUsage, File, OpenMode};
use ashlar_types::bug;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) struct CopyingDisk(pub(super) Arc<CopySet>);

impl CopyingDisk {
    fn inner(&self) -> &(dyn Disk + 'static) {
        &*self.0.host.disk
    }

    fn relative(&self, path: &Path, is_wanted: fn(&Path) -> bool) -> Option<PathBuf> {
        path.strip_prefix(&self.0.root).ok().filter(|name| is_wanted(name)).map(Path::to_owned)
    }

    /// Calls `change` with the node directory of each secondary.
    fn repeat<T: Send + 'static>(
        &self,
        change: impl FnOnce(&dyn Disk, PathBuf) -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<Vec<(Arc<Location>, T)>> {
        let job = |target: &Arc<Location>| {
            let (disk, dir, change) = (self.0.host.disk.clone(), target.node_dir(), change.clone());
            (target.clone(), target.job(move || change(&*disk, dir)))
        };
        let jobs = self.0.secondaries.lock().iter().map(job).collect();
        self.0.replicate(|| (), jobs)
    }

    fn open_all(
        &self,
        path: &Path,
        open: impl Fn(&dyn Disk, &Path) -> io::Result<Box<dyn File>> + Clone + Send + 'static,
    ) -> io::Result<Box<dyn File>> {
        let Some(name) = self.relative(path, is_copied) else { return open(self.inner(), path) };
        let _changing = (self.0.gate.read(), self.0.names.lock());
        let (primary, other) = (open(self.inner(), path)?, name.clone());
        let opened = self.repeat(move |disk, dir| open(disk, &dir.join(other)).map(Arc::from))?;
        let mut files = self.0.files.lock();
        let tracked = files.entry(name).or_default();
        let handles = tracked.handles.upgrade().unwrap_or_else(|| Arc::new(Handles::new(opened)));
        tracked.handles = Arc::downgrade(&handles);
        Ok(Box::new(CopiedFile { primary, handles, set: self.0.clone() }))
    }

    fn record(&self, path: &Path) -> io::Result<()> {
        let Some(name) = path.strip_prefix(&self.0.root).ok().and_then(recorded_name) else {
            return Ok(());
        };
        let text = String::from_utf8(self.inner().read(path)?).map_err(io::Error::other)?;
        self.0.change_state(|state| drop(state.files.insert(name.to_owned(), text)))
    }
}

impl Disk for CopyingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if mode == OpenMode::Read {
            return self.inner().open(path, mode);
        }
        self.open_all(path, move |disk, path| disk.open(path, mode))
    }

    fn create_private(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open_all(path, |disk, path| disk.create_private(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some((old, new)) = self.relative(from, is_copied).zip(self.relative(to, is_copied))
        else {
            return self.inner().rename(from, to).and_then(|()| self.record(to));
        };
        let _changing = (self.0.gate.read(), self.0.names.lock());
        self.inner().rename(from, to)?;
        let mut files = self.0.files.lock();
        let tracked = files.remove(&old).unwrap_or_default();
        files.insert(new.clone(), tracked);
        drop(files);
        self.repeat(move |disk, dir| disk.rename(&dir.join(old), &dir.join(new))).map(drop)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let Some(name) = self.relative(path, is_copied) else {
            return self.inner().remove_file(path);
        };
        let _changing = (self.0.gate.read(), self.0.names.lock());
        self.inner().remove_file(path)?;
        self.0.files.lock().remove(&name);
        self.repeat(move |disk, dir| disk.remove_file(&dir.join(name))).map(drop)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().sync_dir(path)?;
        let Some(name) = self.relative(path, is_copied_directory) else { return Ok(()) };
        self.repeat(move |disk, dir| disk.sync_dir(&dir.join(name))).map(drop)
    }

    /// A secondary has all of its directories from the start.
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner().create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        match self.relative(path, is_copied_directory) {
            Some(_) => Err(io::ErrorKind::ResourceBusy.into()),
            None => self.inner().remove_dir_all(path),
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner().list(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner().exists(path)
    }

    fn usage(&self, path: &Path) -> io::Result<DiskUsage> {
        self.inner().usage(path)
    }

    fn file_system(&self, path: &Path) -> Option<u64> {
        self.inner().file_system(path)
    }

    fn device(&self, path: &Path) -> Option<u64> {
        self.inner().device(path)
    }

    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.inner().is_rotational(path)
    }

    fn mount_points(&self) -> Vec<PathBuf> {
        self.inner().mount_points()
    }

    fn boot_mount_points(&self) -> Vec<PathBuf> {
        self.inner().boot_mount_points()
    }

    fn canonical(&self, path: &Path) -> Option<PathBuf> {
        self.inner().canonical(path)
    }

    fn responds(&self, paths: &[PathBuf]) -> bool {
        self.inner().responds(paths)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner().lock(path)
    }

    fn has_too_many_open_files(&self) -> bool {
        self.inner().has_too_many_open_files()
    }

    fn lag(&self) -> Duration {
        self.inner().lag()
    }
}

struct CopiedFile {
    primary: Box<dyn File>,
    handles: Arc<Handles>,
    set: Arc<CopySet>,
}

impl CopiedFile {
    fn change(
        &self,
        change: impl Fn(&dyn File) -> io::Result<()> + Clone + Send + 'static,
    ) -> io::Result<()> {
        let _changing = self.set.gate.read();
        self.check(change(&*self.primary))?;
        self.repeat(|| (), change)
    }

    fn repeat(
        &self,
        mut own: impl FnMut(),
        change: impl FnOnce(&dyn File) -> io::Result<()> + Clone + Send + 'static,
    ) -> io::Result<()> {
        let job = |(target, file): &(Arc<Location>, Arc<dyn File>)| {
            let (file, change) = (file.clone(), change.clone());
            (target.clone(), target.job(move || change(&*file)))
        };
        let jobs: Vec<_> = self.handles.lock().iter().map(job).collect();
        if jobs.is_empty() {
            own();
            return self.set.check_running();
        }
        self.set.replicate(own, jobs).map(drop)
    }

    /// Gives up the primary after an I/O error, if there is another copy.
    fn check(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| {
            if !is_shortage(error) && self.set.members().copies.len() > 1 {
                self.set.primary.fail(error);
            }
        })
    }
}

impl File for CopiedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.primary.read_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.primary.len()
    }

    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _changing = self.set.gate.read();
        self.check(self.primary.write_vectored_at(slices, offset))?;
        if self.handles.lock().is_empty() {
            return Ok(());
        }
        // A job that times out outlives the slices.
        let bytes = Arc::new(slices.iter().map(|slice| &**slice).collect::<Vec<&[u8]>>().concat());
        self.repeat(|| (), move |file| file.write_at(&bytes, offset))
    }

    /// Does not hold the gate: a copy that is added meanwhile syncs what it has copied.
    fn sync_data(&self) -> io::Result<()> {
        let mut own = Ok(());
        let sync =
            |file: &dyn File| if bug!("copy-without-sync") { Ok(()) } else { file.sync_data() };
        let sync_primary = || {
            own = self.check(self.primary.sync_data());
            self.set.primary_syncs.fetch_add(1, Ordering::Relaxed);
        };
        let others = self.repeat(sync_primary, sync);
        own.and(others)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.change(move |file| file.set_len(length))
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(move |file| file.allocate(offset, length))
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.change(move |file| file.punch_hole(offset, length))
    }

    fn forget_cached(&self) -> io::Result<()> {
        self.primary.forget_cached()
    }
}

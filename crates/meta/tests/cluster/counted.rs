//! A disk that counts the reads of some files.

use ashlar_host::{Disk, DiskUsage, File, Host, OpenMode};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Reads {
    name: &'static str,
    pub(super) calls: AtomicU64,
    pub(super) bytes: AtomicU64,
}

/// Counts the reads of the file or directory with this name.
pub(super) fn counting_reads(disk: impl Disk + 'static, name: &'static str) -> (Host, Arc<Reads>) {
    let reads = Arc::new(Reads { name, ..Reads::default() });
    (Host::real().with_disk(Arc::new(Counted(disk, reads.clone()))), reads)
}

struct Counted<T>(T, Arc<Reads>);

macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl<D: Disk> Disk for Counted<D> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let count = if path.iter().any(|part| part == self.1.name) {
            self.1.clone()
        } else {
            Arc::default()
        };
        Ok(Box::new(Counted(self.0.open(path, mode)?, count)))
    }

    forward! {
        create_dir_all(path: &Path) -> io::Result<()>;
        list(path: &Path) -> io::Result<Vec<PathBuf>>;
        rename(from: &Path, to: &Path) -> io::Result<()>;
        remove_file(path: &Path) -> io::Result<()>;
        remove_dir_all(path: &Path) -> io::Result<()>;
        sync_dir(path: &Path) -> io::Result<()>;
        exists(path: &Path) -> bool;
        usage(path: &Path) -> io::Result<DiskUsage>;
        lock(path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    }
}

impl File for Counted<Box<dyn File>> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let count = self.0.read_at(buffer, offset)?;
        self.1.calls.fetch_add(1, Ordering::Relaxed);
        self.1.bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    forward! {
        write_vectored_at(slices: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
        sync_data() -> io::Result<()>;
        len() -> io::Result<u64>;
        set_len(length: u64) -> io::Result<()>;
        allocate(offset: u64, length: u64) -> io::Result<()>;
        punch_hole(offset: u64, length: u64) -> io::Result<()>;
        forget_cached() -> io::Result<()>;
    }
}

//! Probes a disk, and reports its errors and latency.

use super::Store;
use crate::device::probe::{PROBE_NAME, Probed, is_fault, read_uncached, write_probe};
use crate::engine::Core;
use crate::format::superblock::SUPER_NAME;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The errors of a disk since it was opened, and its latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoHealth {
    /// Failed reads.
    pub read_errors: u64,
    /// Failed writes and syncs.
    pub write_errors: u64,
    /// The duration of the last probe's write and sync, or the age of a running operation if that is greater.
    pub latency: Option<Duration>,
}

impl Store {
    /// Tests the device, so that errors and hangs show even if it is idle. Waits for as long as the device hangs.
    pub async fn probe(&self) {
        let core = self.core.clone();
        // A disk that admits no request is already reported as silent.
        drop(self.core.visits.run(&self.core.host, move || probe(&core)).await);
    }

    /// Whether the last probe could read nothing.
    pub fn is_unreadable(&self) -> bool {
        self.core.probed.lock().read_error.is_some()
    }

    /// Does not wait for the disk.
    pub fn io_health(&self) -> IoHealth {
        let core = &self.core;
        let running = Some(core.visits.oldest(&core.host)).filter(|age| !age.is_zero());
        IoHealth {
            read_errors: core.files.bad_reads.count.load(Ordering::Relaxed),
            write_errors: core.write_errors.load(Ordering::Relaxed),
            latency: core.probed.lock().latency.max(running),
        }
    }
}

fn probe(core: &Core) {
    let (disk, dir) = (&*core.host.disk, &core.config.dir);
    let read = read_uncached(disk, &dir.join(SUPER_NAME));
    // Nothing is created in an empty mount point, or in a directory that is being wiped.
    let may_create = read.is_ok() && !core.probed.lock().has_file;
    let began = core.host.clock.now();
    let written = write_probe(disk, dir, may_create);
    let (has_file, elapsed) = (written.is_ok(), core.host.clock.now() - began);
    let [read, written] = [read, written].map(|result| result.err().filter(is_fault));
    core.files.bad_reads.count.fetch_add(u64::from(read.is_some()), Ordering::Relaxed);
    core.write_errors.fetch_add(u64::from(written.is_some()), Ordering::Relaxed);
    // One bad sector does not make a disk unreadable.
    let read = read.filter(|_| read_uncached(disk, &dir.join(PROBE_NAME)).is_err());
    *core.probed.lock() = Probed {
        read_error: read.map(|error| format!("cannot read from the disk: {error}")),
        write_error: written.map(|error| format!("cannot write to the disk: {error}")),
        latency: has_file.then_some(elapsed),
        has_file,
    };
}

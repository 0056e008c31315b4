//! Remembers the device of each directory, because finding it takes about 25 system calls.

use ashlar_host::{Host, Monotonic};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A logical volume can move to another device while it is mounted.
const VALID_FOR: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(super) struct DeviceCache(Arc<Mutex<BTreeMap<PathBuf, Entry>>>);

#[derive(Clone, Copy)]
struct Entry {
    file_system: u64,
    device: u64,
    found: Monotonic,
}

impl DeviceCache {
    /// See [`ashlar_host::Disk::device`]. Blocks.
    pub(super) fn device(&self, host: &Host, dir: &Path) -> Option<u64> {
        self.get_or_find(dir, host.disk.file_system(dir)?, host.clock.now(), || {
            host.disk.device(dir)
        })
    }

    fn get_or_find(
        &self,
        dir: &Path,
        file_system: u64,
        now: Monotonic,
        find: impl FnOnce() -> Option<u64>,
    ) -> Option<u64> {
        let known = self.0.lock().get(dir).copied();
        if let Some(entry) = known
            && entry.file_system == file_system
            && now - entry.found < VALID_FOR
        {
            return Some(entry.device);
        }
        let device = find()?;
        self.0.lock().insert(dir.to_owned(), Entry { file_system, device, found: now });
        Some(device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_looked_up_again_after_a_mount_or_a_minute() {
        let cache = DeviceCache::default();
        for (file_system, seconds, actual, expected) in
            [(1, 0, 7, 7), (1, 59, 8, 7), (1, 60, 8, 8), (2, 61, 9, 9)]
        {
            let now = Monotonic(Duration::from_secs(seconds));
            assert_eq!(
                cache.get_or_find(Path::new("disk"), file_system, now, || Some(actual)),
                Some(expected)
            );
        }
    }
}

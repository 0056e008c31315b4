//! Test helpers: a store on a simulated disk, the expected state of its shards, and waits on its
//! statistics.

use super::{content, key};
use crate::{Owner, ShardKey, Space, Store, StoreConfig, StoreError};
use ashlar_host::{CutStyle, Disk, Host, SimDisk};
use ashlar_types::{ClusterId, NodeId};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) const DIR: &str = "/disk";
pub(super) const LARGE: usize = 300_000;

pub(super) fn new_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    disk
}

pub(super) async fn open(disk: &SimDisk) -> Store {
    open_with(disk, 0).await
}

pub(super) async fn open_with(disk: &SimDisk, reserve_bytes: u64) -> Store {
    let store = open_on(&Host::real().with_disk(Arc::new(disk.boot())), reserve_bytes).await;
    // About one incremental checkpoint per segment.
    store.core.scan_bytes_max.store(200_000, Ordering::Relaxed);
    store
}

pub(super) async fn open_on(host: &Host, reserve_bytes: u64) -> Store {
    open_as(host, reserve_bytes, 2 << 20).await
}

pub(super) async fn open_as(host: &Host, reserve_bytes: u64, large_segment_bytes: u64) -> Store {
    let config = StoreConfig {
        dir: DIR.into(),
        small_segment_bytes: 256 * 1024,
        large_segment_bytes,
        reserve_bytes,
        expects: None,
        direct_io: false,
    };
    let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
    let opening = host.clone();
    let opened = host
        .tasks
        .run_blocking(move || Store::open(&opening, config, owner))
        .await
        .inspect(Store::coalesce_writes);
    opened.expect("the disk opens")
}

pub(super) async fn put(store: &Store, counter: u64, length: usize) -> Result<(), StoreError> {
    super::put(store, counter, length).await
}

pub(super) async fn delete(store: &Store, counters: impl IntoIterator<Item = u64>) {
    let keys: Vec<ShardKey> = counters.into_iter().map(key).collect();
    assert_eq!(store.delete_many(&keys).await, vec![Ok(true); keys.len()]);
}

/// Waits until the figures are as wanted.
pub(super) async fn until(store: &Store, what: &str, wanted: impl Fn(&Space) -> bool) -> Space {
    for _ in 0..2_000 {
        let space = store.space();
        // The counters and the segments are read at different moments, so only two equal readings show one state.
        if wanted(&space) && store.space() == space {
            return space;
        }
        store.core.host.clock.sleep(Duration::from_millis(5)).await;
    }
    panic!("{what}: {:?}", store.space());
}

/// Runs a query while the index and the segments are locked. Returns `None` if it blocks on them.
pub(super) async fn without_a_look<T: Send + 'static>(
    store: &Store,
    ask: impl FnOnce(&Store) -> T + Send + 'static,
) -> Option<T> {
    let tasks = store.core.host.tasks.clone();
    let (told, held) = tokio::sync::oneshot::channel();
    let (end, busy) = std::sync::mpsc::sync_channel::<()>(0);
    let holder = store.clone();
    tasks.blocking(Box::new(move || {
        let index = holder.core.index.write();
        let segments = holder.core.segments.lock();
        told.send(()).unwrap();
        busy.recv().unwrap_or_default();
        drop((segments, index));
    }));
    held.await.unwrap();
    let asked = store.clone();
    let asking = tasks.run_blocking(move || ask(&asked));
    let answer = store.core.host.clock.timeout(Duration::from_secs(10), asking).await;
    drop(end);
    answer.ok()
}

/// Another disk with the same files, as a process crash would leave them.
pub(super) fn copy_of(disk: &SimDisk) -> SimDisk {
    let copy = new_disk();
    let (from, to): (&dyn Disk, &dyn Disk) = (disk, &copy);
    for dir in ["", "seg", "free", "idx"] {
        let dir = Path::new(DIR).join(dir);
        to.create_dir_all(&dir).unwrap();
        for path in from.list(&dir).unwrap() {
            if let Ok(bytes) = from.read(&path) {
                to.replace(&path, &bytes).unwrap();
            }
        }
    }
    copy
}

pub(super) fn used(disk: &SimDisk) -> u64 {
    let usage = disk.usage(Path::new(DIR)).unwrap();
    usage.total_bytes - usage.free_bytes
}

pub(super) fn segments(disk: &SimDisk, class: &str) -> Vec<PathBuf> {
    let is_class = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with(class);
    disk.list(&Path::new(DIR).join("seg")).unwrap().into_iter().filter(is_class).collect()
}

/// The files of checkpoints and their increments.
pub(super) fn idx(disk: &SimDisk) -> Vec<PathBuf> {
    disk.list(&Path::new(DIR).join("idx")).unwrap()
}

pub(super) fn runs(disk: &SimDisk) -> Vec<PathBuf> {
    idx(disk).into_iter().filter(|path| path.to_str().unwrap().contains("/run-")).collect()
}

pub(super) fn is_increment(path: &Path) -> bool {
    path.file_name().unwrap().to_str().unwrap().starts_with("add-")
}

pub(super) fn lose_checkpoints(disk: &SimDisk) {
    for path in idx(disk) {
        disk.remove_file(&path).unwrap();
    }
    disk.sync_dir(&Path::new(DIR).join("idx")).unwrap();
}

/// A client's knowledge of a shard after a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Known {
    There(usize),
    Gone,
    /// Being written or deleted when the power went: there as a whole, or not at all.
    Either(usize),
}

pub(super) async fn assert_knows(store: &Store, known: &BTreeMap<u64, Known>, when: &str) {
    assert_eq!(store.recovered().damaged, 0, "{when}");
    for (&counter, &known) in known {
        let length = store.meta(key(counter)).map(|meta| meta.length);
        let read = store.read(key(counter), 0, length.unwrap_or_default()).await;
        match known {
            Known::There(length) => {
                assert_eq!(read, Ok(content(counter, length)), "{when}: {counter} is there");
            }
            Known::Gone => {
                assert_eq!(read, Err(StoreError::NotFound), "{when}: {counter} is deleted");
            }
            Known::Either(length) if read != Err(StoreError::NotFound) => {
                assert_eq!(read, Ok(content(counter, length)), "{when}: {counter} may be there");
            }
            Known::Either(_) => {}
        }
    }
}

/// Writes or deletes a shard, and records the expected state. Returns `false` after a power loss.
pub(super) async fn note_put(
    store: &Store,
    known: &mut BTreeMap<u64, Known>,
    counter: u64,
    length: usize,
) -> bool {
    known.insert(counter, Known::Either(length));
    let is_done = put(store, counter, length).await.is_ok();
    if is_done {
        known.insert(counter, Known::There(length));
    }
    is_done
}

pub(super) async fn note_delete(
    store: &Store,
    known: &mut BTreeMap<u64, Known>,
    counters: &[u64],
) -> bool {
    for counter in counters {
        if let Some(Known::There(length)) = known.get(counter).copied() {
            known.insert(*counter, Known::Either(length));
        }
    }
    let keys: Vec<ShardKey> = counters.iter().copied().map(key).collect();
    let is_done = store.delete_many(&keys).await.iter().all(Result::is_ok);
    if is_done {
        known.extend(counters.iter().map(|&counter| (counter, Known::Gone)));
    }
    is_done
}

/// Waits until all reclaimable space is freed. Returns `false` after a power loss.
pub(super) async fn wait_for_room(store: &Store) -> bool {
    for counter in 1_000.. {
        let space = store.space();
        if space.dead_records == 0 && space.waiting_bytes == 0 {
            return true;
        }
        // this fails when the power has gone
        if put(store, counter, 1).await.is_err() || store.delete(key(counter)).await.is_err() {
            return false;
        }
        store.core.host.clock.sleep(Duration::from_millis(1)).await;
        if counter > 1_500 {
            return true;
        }
    }
    false
}

pub(super) fn style(step: u64) -> CutStyle {
    match step % 4 {
        0 => CutStyle::DropAll,
        1 => CutStyle::KeepAll,
        _ => CutStyle::Torn { seed: step },
    }
}

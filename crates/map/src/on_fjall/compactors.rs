//! Additional compaction threads for large machines.
//!
//! They run the keyspace's own strategy, as further fjall workers would. fjall's pool is not used for this, because its first worker
//! spins on compaction requests whenever the others are busy.

use fjall::{AbstractTree, Database, Keyspace};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

pub(super) struct Compactors(Vec<(SyncSender<()>, JoinHandle<()>)>);

impl Compactors {
    pub(super) fn start(count: usize, db: &Database, rows: &Keyspace) -> std::io::Result<Self> {
        let mut compactors = Self(Vec::new());
        for _ in 0..count {
            let (sender, requests) = sync_channel(1);
            let (db, rows) = (db.clone(), rows.clone());
            let run = move || {
                if let Err(error) = requests.iter().try_for_each(|()| compact(&db, &rows)) {
                    tracing::error!(%error, "cannot compact the metadata store");
                }
            };
            #[expect(clippy::disallowed_types, reason = "fjall never runs in a simulation")]
            let thread = std::thread::Builder::new().name("map:compact".to_owned()).spawn(run)?;
            compactors.0.push((sender, thread));
        }
        Ok(compactors)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Requests one compaction from each thread. Fails once one of them has failed.
    pub(super) fn request(&self) -> fjall::Result<()> {
        self.0.iter().try_for_each(|(sender, _)| match sender.try_send(()) {
            Ok(()) | Err(TrySendError::Full(())) => Ok(()),
            Err(TrySendError::Disconnected(())) => Err(fjall::Error::Poisoned),
        })
    }
}

/// Waits for the threads, which keep the store's directory locked.
impl Drop for Compactors {
    fn drop(&mut self) {
        for (sender, thread) in self.0.drain(..) {
            drop(sender);
            // A panic has already been reported by the thread.
            drop(thread.join());
        }
    }
}

fn compact(db: &Database, rows: &Keyspace) -> Result<(), fjall::LsmError> {
    let watermark = db.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
    rows.tree.compact(rows.config.compaction_strategy.clone(), watermark)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{count, row};
    use super::super::{FjallMap, Sizing};
    use super::*;
    use ashlar_catalog::{OrderedMap, Writes};

    #[test]
    fn the_threads_compact_without_fjalls_worker() {
        let dir = tempfile::tempdir().unwrap();
        let map = FjallMap::open(dir.path()).unwrap();
        for value in 0..5 {
            map.write(Writes([(row(0), Some(vec![value]))].into())).unwrap();
            map.rows.tree.flush_active_memtable(0).unwrap();
        }
        assert_eq!(map.rows.l0_table_count(), 5);
        Compactors::start(3, &map.db, &map.rows).unwrap().request().unwrap();
        assert_eq!(map.rows.l0_table_count(), 0);
        assert_eq!(map.view().get(&row(0)), Ok(Some(vec![4])));
    }

    #[test]
    fn a_store_with_compactors_keeps_its_rows_and_can_be_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let sizing = Sizing { memtable_bytes: 1, compactors: 3, ..Sizing::of(0, 1) };
        let map = FjallMap::open_sized(dir.path(), sizing).unwrap();
        for number in 1..=40 {
            let rows = [0, number].map(|key| (row(key), Some(row(number))));
            map.write(Writes(rows.into())).unwrap();
        }
        drop(map);
        let map = FjallMap::open(dir.path()).unwrap();
        assert_eq!((count(&*map.view()), map.view().get(&row(0))), (41, Ok(Some(row(40)))));
    }
}

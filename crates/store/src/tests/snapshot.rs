//! Checkpoints that are encoded while the index changes.

use super::sim::{DIR, delete, new_disk, open};
use super::{key, meta, put};
use crate::checkpoint::{self, Row};
use crate::index::{Entry, Index};
use crate::small::Chore;
use crate::snapshot::Snapshots;
use ashlar_host::{Host, Random, SeededRandom};
use parking_lot::RwLock;
use std::sync::Arc;

#[tokio::test]
async fn a_snapshot_is_unaffected_by_changes_during_its_walk() {
    let store = open(&new_disk()).await;
    put(&store, 0, 1).await.unwrap();
    let template = store.core.entry(key(0)).unwrap();
    let (index, random) = (RwLock::new(Index::new()), SeededRandom::new(1));
    let change = |snapshots: &Snapshots| {
        let (counter, sequence) = (random.next_u64() % 40, random.next_u64());
        let mut index = index.write();
        snapshots.preserve(&index, key(counter));
        let entry = Entry { meta: meta(counter, 1), sequence, ..template.clone() };
        match sequence % 3 {
            0 => index.remove(&key(counter)),
            _ => index.insert(key(counter), entry),
        };
    };
    let mut snapshots = Snapshots::default();
    for _ in 0..200 {
        let overlapping = [(); 2].map(|()| {
            change(&snapshots);
            let index = index.read();
            (snapshots.take(&index), Vec::from_iter(index.values().map(Row::from)))
        });
        for (snapshot, expected) in overlapping {
            let mut rows = Vec::from_iter(snapshot.rows(&index, 3).inspect(|_| change(&snapshots)));
            rows.sort_by_key(|row| row.meta.key);
            assert_eq!(rows, expected);
        }
    }
}

/// Asks for a checkpoint after every batch.
struct AlwaysCheckpoint(SeededRandom);

impl Random for AlwaysCheckpoint {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn rarely(&self, what: &'static str) -> bool {
        what == "checkpoint-early"
    }
}

#[tokio::test]
async fn a_delayed_checkpoint_has_the_index_of_its_own_sequence() {
    let random = Arc::new(AlwaysCheckpoint(SeededRandom::new(1)));
    let host = Host { random, ..Host::real() }.with_disk(Arc::new(new_disk().boot()));
    let store = super::sim::open_on(&host, 0).await;
    let (resume, paused) = std::sync::mpsc::sync_channel::<()>(0);
    let pause = Chore::Other(Box::new(move || paused.recv().unwrap_or_default()));
    assert!(store.core.chores.send(pause).await.is_ok());
    put(&store, 1, 10).await.unwrap();
    // This writes nothing, and is answered after the first checkpoint is queued.
    assert_eq!(store.delete(key(9)).await, Ok(false));
    let ((report, loaded), id) = (tokio::sync::oneshot::channel(), store.disk_id());
    let load = move || drop(report.send(checkpoint::load(&*host.disk, DIR.as_ref(), 1, id)));
    assert!(store.core.chores.send(Chore::Other(Box::new(load))).await.is_ok());
    let expected = Row::from(&store.core.entry(key(1)).unwrap());
    put(&store, 2, 10).await.unwrap();
    delete(&store, [1]).await;
    drop(resume);
    assert_eq!(loaded.await.unwrap().unwrap().rows, [expected]);
}

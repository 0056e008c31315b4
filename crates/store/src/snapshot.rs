//! A view of the index at one moment, which a checkpoint reads while commits continue.
//!
//! The reader walks the live index in steps. Before the committer changes a key that the walk has not reached, it saves the key's
//! old row. The walk skips such keys and yields the saved rows last. Both sides lock the index first.

use crate::ShardKey;
use crate::checkpoint::Row;
use crate::index::Index;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};

#[derive(Default)]
struct Walk {
    /// The last key visited.
    position: Option<ShardKey>,
    /// `None` for a key that did not exist.
    saved: BTreeMap<ShardKey, Option<Row>>,
}

/// The snapshots that are still being read. Owned by the committer.
#[derive(Default)]
pub(crate) struct Snapshots(Vec<Weak<Mutex<Walk>>>);

impl Snapshots {
    pub(crate) fn take(&mut self, index: &Index) -> Snapshot {
        let walk = Arc::default();
        self.0.retain(|walk| walk.strong_count() > 0);
        self.0.push(Arc::downgrade(&walk));
        Snapshot { walk, count: index.len() }
    }

    /// Must precede every change of `key`, under the same write lock.
    pub(crate) fn preserve(&self, index: &Index, key: ShardKey) {
        for walk in self.0.iter().filter_map(Weak::upgrade) {
            let mut walk = walk.lock();
            if walk.position < Some(key) {
                walk.saved.entry(key).or_insert_with(|| index.get(&key).map(Row::from));
            }
        }
    }
}

pub(crate) struct Snapshot {
    walk: Arc<Mutex<Walk>>,
    /// The number of rows.
    pub(crate) count: usize,
}

impl Snapshot {
    /// The rows, mostly in key order. Locks the index for `step` entries at a time.
    pub(crate) fn rows(self, index: &RwLock<Index>, step: usize) -> impl Iterator<Item = Row> {
        let mut unfinished = Some(self.walk);
        let next_rows = move || {
            let shared = unfinished.clone()?;
            let index = index.read();
            let mut walk = shared.lock();
            let start = walk.position;
            let from = start.map_or(Bound::Unbounded, Bound::Excluded);
            let mut rows = Vec::with_capacity(step);
            for (key, entry) in index.range((from, Bound::Unbounded)).take(step) {
                walk.position = Some(*key);
                if !walk.saved.contains_key(key) {
                    rows.push(Row::from(entry));
                }
            }
            if walk.position == start {
                rows.extend(walk.saved.values().flatten());
                unfinished = None;
            }
            Some(rows)
        };
        std::iter::from_fn(next_rows).flatten()
    }
}

//! The shard index: a log-structured merge tree of the durable shards of one disk.
//!
//! Commits go into a write buffer. A checkpoint freezes the buffer, and the helper thread then folds it into a table in memory
//! or, on a disk with many shards, writes it as a sorted run. For each sort key the newest layer decides. Layers below the
//! buffer are immutable, so no lock is held while the disk is read.
//!
//! A lookup has three results: present, absent or failed. Space is reclaimed by the segments' counts of live shards, which only
//! commits change, so a failed lookup cannot free anything.

pub(crate) mod cache;
pub(crate) mod item;
pub(crate) mod manifest;
pub(crate) mod merge;
pub(crate) mod page;
pub(crate) mod run;
pub(crate) mod sums;
pub(crate) mod table;

use crate::ShardKey;
use crate::segment::Segment;
use crate::segment::entry::{Entry, Row};
use cache::PageCache;
use item::{Item, Order, SortKey};
use merge::{Merged, Source};
use run::{Run, RunError, Uncached};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::sync::{Arc, Weak};
use table::Table;

/// A checkpoint is due after this many records, and an index of this many shards moves to disk.
pub(crate) const BUFFER_RECORDS: usize = 64 * 1024;

/// The net changes since the previous buffer. It does not grow when a shard moves repeatedly, as on a full disk.
#[derive(Default)]
pub(crate) struct Buffer(BTreeMap<SortKey, (Arc<Row>, Change)>);

/// The state of a sort key relative to the older layers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Added,
    Replaced,
    Removed,
}

/// The immutable part of the index. Lists have the oldest element first.
#[derive(Default, Clone)]
pub(crate) struct Layers {
    pub(crate) frozen: Vec<Arc<Buffer>>,
    /// Empty if there are runs.
    pub(crate) table: Arc<Table>,
    pub(crate) runs: Vec<Arc<Run>>,
}

pub(crate) struct Index {
    pub(crate) buffer: Buffer,
    pub(crate) layers: Arc<Layers>,
    shards: usize,
    /// Resolves the generation of a row without the lock of the segment list, which is held for long walks.
    pub(crate) segments: BTreeMap<u64, Weak<Segment>>,
}

/// The index at the moment of a checkpoint: this buffer and everything older.
pub(crate) struct Frozen {
    pub(crate) newest: Arc<Buffer>,
    pub(crate) shards: usize,
}

impl Index {
    pub(crate) fn in_memory(
        entries: BTreeMap<ShardKey, Entry>,
        segments: &BTreeMap<u64, Arc<Segment>>,
    ) -> Self {
        let shards = entries.len();
        let table = Table::new(entries.into_values().map(|entry| Row::from(&entry)).collect());
        Self::new(Layers { table: Arc::new(table), ..Layers::default() }, shards, segments)
    }

    fn new(layers: Layers, shards: usize, segments: &BTreeMap<u64, Arc<Segment>>) -> Self {
        let segments = segments.iter().map(|(&at, segment)| (at, Arc::downgrade(segment)));
        let (buffer, layers) = (Buffer::default(), Arc::new(layers));
        Self { buffer, layers, shards, segments: segments.collect() }
    }

    pub(crate) fn len(&self) -> usize {
        self.shards
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        !self.layers.runs.is_empty()
    }

    pub(crate) fn buffered_items(&self) -> usize {
        self.buffer.0.len() + self.layers.frozen_items()
    }

    /// Estimates the output of a merge of the runs from `first` on. A merge of all runs keeps only live shards; otherwise a full
    /// disk could not shrink its index after deletions.
    pub(crate) fn merged_bytes(&self, first: usize) -> u64 {
        let runs = &self.layers.runs[first..];
        let bytes: u64 = runs.iter().map(|run| run.bytes()).sum();
        let items: u64 = runs.iter().map(|run| run.info.items).sum();
        // Buffered deletions are still live in the runs.
        let live = (self.shards * Order::ALL.len() + self.buffered_items()) as u64;
        // Sparser keys compress less well, hence the extra quarter.
        if first == 0 && live < items {
            bytes.min(bytes.div_ceil(items) * live / 4 * 5)
        } else {
            bytes
        }
    }

    /// Adds a shard. Its previous row, if any, must have been removed.
    pub(crate) fn insert(&mut self, entry: &Entry) {
        let row = Row::from(entry);
        self.segments.entry(row.generation).or_insert_with(|| Arc::downgrade(&entry.segment));
        self.buffer.set(row, true);
        self.shards += 1;
    }

    /// Removes the current row of a shard.
    pub(crate) fn remove(&mut self, row: Row) {
        self.buffer.set(row, false);
        self.shards -= 1;
    }

    /// Starts a new buffer, without copying any rows. Snapshots must be flushed in the order in which they are taken.
    pub(crate) fn freeze(&mut self) -> Frozen {
        self.segments.retain(|_, segment| segment.strong_count() > 0);
        let newest = Arc::new(std::mem::take(&mut self.buffer));
        Arc::make_mut(&mut self.layers).frozen.push(newest.clone());
        Frozen { newest, shards: self.shards }
    }
}

impl Buffer {
    fn set(&mut self, row: Row, is_live: bool) {
        let row = Arc::new(row);
        for order in Order::ALL {
            match self.0.entry(order.key(&row)) {
                Vacant(entry) => {
                    entry.insert((
                        row.clone(),
                        if is_live { Change::Added } else { Change::Removed },
                    ));
                }
                Occupied(entry) if !is_live && entry.get().1 == Change::Added => {
                    entry.remove();
                }
                Occupied(mut entry) => {
                    entry.insert((
                        row.clone(),
                        if is_live { Change::Replaced } else { Change::Removed },
                    ));
                }
            }
        }
    }

    pub(crate) fn get(&self, key: SortKey) -> Option<Item> {
        self.0.get_key_value(&key).map(Self::item)
    }

    pub(crate) fn items(&self, from: SortKey) -> impl Iterator<Item = Item> {
        self.0.range(from..).map(Self::item)
    }

    fn item((&key, (row, change)): (&SortKey, &(Arc<Row>, Change))) -> Item {
        Item { key, row: **row, is_live: *change != Change::Removed }
    }
}

impl Layers {
    pub(crate) fn frozen_items(&self) -> usize {
        self.frozen.iter().map(|buffer| buffer.0.len()).sum()
    }

    /// Blocks.
    pub(crate) fn get(&self, key: SortKey, cache: &PageCache) -> Result<Option<Row>, RunError> {
        self.search(key, |run| run.get(key, cache))
    }

    pub(crate) fn get_cached(
        &self,
        key: SortKey,
        cache: &PageCache,
    ) -> Result<Option<Row>, Uncached> {
        self.search(key, |run| run.get_cached(key, cache))
    }

    fn search<E>(
        &self,
        key: SortKey,
        get: impl Fn(&Run) -> Result<Option<Item>, E>,
    ) -> Result<Option<Row>, E> {
        if let Some(item) = self.frozen.iter().rev().find_map(|buffer| buffer.get(key)) {
            return Ok(item.live());
        }
        for run in self.runs.iter().rev() {
            if let Some(item) = get(run)? {
                return Ok(item.live());
            }
        }
        Ok(self.table.get(key))
    }

    /// All items from a key on, with `newest` as a further layer on top. The iterator blocks.
    pub(crate) fn items(&self, from: SortKey, newest: Vec<Item>) -> Merged<'_> {
        let mut sources: Vec<Source<'_>> = vec![Box::new(self.table.items(from).map(Ok))];
        for run in &self.runs {
            sources.push(run.items(from));
        }
        for buffer in &self.frozen {
            sources.push(Box::new(buffer.items(from).map(Ok)));
        }
        sources.push(Box::new(newest.into_iter().map(Ok)));
        Merged::new(sources)
    }
}

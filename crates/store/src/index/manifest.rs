//! The part of a checkpoint that describes an index on disk: its runs, and the totals that would otherwise take a full scan.

use super::cache::PageCache;
use super::item::SortKey;
use super::page::STRIPE_PAGES;
use super::run::{Run, RunError, RunInfo};
use super::sums::{Sums, shard_bytes};
use super::{Index, Layers};
use crate::ShardKey;
use crate::format::{get_u64, size};
use crate::segment::Segment;
use crate::segment::entry::{Entry, Row};
use ashlar_host::{Disk, OpenMode};
use ashlar_types::{DiskId, PgId, Slot};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// Marks an entry of the segment list that holds the bytes of a slot. Older releases ignore it as an empty, deleted segment.
const SLOT_BYTES: u64 = 1 << 63;
/// The rows that are read, over all slots, to estimate their sizes.
const SAMPLE_ROWS: usize = 256 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Manifest {
    /// Generation, live shards and live bytes.
    segments: Vec<[u64; 3]>,
    slots: BTreeMap<(PgId, Slot), u64>,
    /// Empty if an older release wrote the manifest.
    slot_bytes: BTreeMap<(PgId, Slot), u64>,
    runs: Vec<RunInfo>,
}

impl Manifest {
    /// The current totals, without runs. Only the committer may call this, between two batches.
    pub(crate) fn totals(
        sums: &Mutex<Sums>,
        segments: &Mutex<BTreeMap<u64, Arc<Segment>>>,
    ) -> Self {
        let slots = sums.lock().slots.clone();
        let slot_bytes = sums.lock().slot_bytes();
        let segments = segments.lock();
        let live = segments
            .iter()
            .map(|(&at, segment)| [at, segment.live_records(), segment.live_bytes()]);
        Self { segments: live.collect(), slots, slot_bytes, runs: Vec::new() }
    }

    pub(crate) fn with_runs(self, runs: &[Arc<Run>]) -> Self {
        Self { runs: runs.iter().map(|run| run.info.clone()).collect(), ..self }
    }

    pub(crate) fn highest_number(&self) -> u64 {
        self.runs.iter().map(|run| run.number).max().unwrap_or_default()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let counts =
            [self.segments.len() + self.slot_bytes.len(), self.slots.len(), self.runs.len()];
        let mut words = counts.map(|count| count as u64).to_vec();
        words.extend(self.segments.as_flattened());
        for (&(pg, slot), &bytes) in &self.slot_bytes {
            words.extend([SLOT_BYTES | (u64::from(pg.0) << 8) | u64::from(slot.0), 0, bytes]);
        }
        for (&(pg, slot), &shards) in &self.slots {
            words.extend([pg.0.into(), slot.0.into(), shards]);
        }
        for run in &self.runs {
            words.extend([run.number, run.items, run.pages as u64]);
            words.extend(run.stripes.iter().flat_map(|key| key.words()));
        }
        words.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let [segments, slots, runs] = take(bytes)?;
        let mut manifest = Self::default();
        for _ in 0..segments {
            let [id, shards, total] = take(bytes)?;
            if let Some(id) = id.checked_sub(SLOT_BYTES) {
                let slot = (PgId((id >> 8).try_into().ok()?), Slot(id.to_le_bytes()[0]));
                manifest.slot_bytes.insert(slot, total);
            } else {
                manifest.segments.push([id, shards, total]);
            }
        }
        for _ in 0..slots {
            let [pg, slot, shards] = take(bytes)?;
            manifest.slots.insert((PgId(pg.try_into().ok()?), Slot(slot.try_into().ok()?)), shards);
        }
        for _ in 0..runs {
            let [number, items, pages] = take(bytes)?;
            let pages = size(pages);
            let keys =
                (0..pages.div_ceil(STRIPE_PAGES)).map(|_| take(bytes).map(SortKey::from_words));
            let stripes = keys.collect::<Option<_>>()?;
            manifest.runs.push(RunInfo { number, items, pages, stripes });
        }
        bytes.is_empty().then_some(manifest)
    }

    pub(crate) fn open(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        owner: DiskId,
    ) -> Result<Layers, RunError> {
        let open = |info| Run::open(disk, dir, owner, info, OpenMode::Read).map(Arc::new);
        let runs = self.runs.iter().cloned().map(open).collect::<Result<_, _>>()?;
        Ok(Layers { runs, ..Layers::default() })
    }

    /// The rows that recovery may change: those of `keys`, and those in segments that no longer exist. Blocks.
    pub(crate) fn affected_rows(
        &self,
        layers: &Layers,
        mut keys: BTreeSet<ShardKey>,
        segments: &BTreeMap<u64, Arc<Segment>>,
    ) -> Result<Vec<Row>, RunError> {
        let (mut rows, cache) = (Vec::new(), PageCache::default());
        for &[generation, shards, _] in &self.segments {
            if shards > 0 && !segments.contains_key(&generation) {
                let range = SortKey::segment_range(generation, 0);
                rows.extend(layers.items(range.start, Vec::new()).rows(range.end, usize::MAX)?);
            }
        }
        for row in &rows {
            keys.remove(&row.meta.key);
        }
        for key in keys {
            rows.extend(layers.get(SortKey::shard(key), &cache)?);
        }
        Ok(rows)
    }

    /// The index in which `recovered` replaces the `affected` rows. The segments already count `recovered`.
    pub(crate) fn restore(
        &self,
        layers: Layers,
        affected: &[Row],
        recovered: &BTreeMap<ShardKey, Entry>,
        segments: &BTreeMap<u64, Arc<Segment>>,
    ) -> (Index, Sums) {
        let slot_bytes = if self.slot_bytes.is_empty() {
            self.estimate_slot_bytes(&layers)
        } else {
            self.slot_bytes.clone()
        };
        let mut index = Index::new(layers, size(self.slots.values().sum()), segments);
        let mut sums = Sums { slots: self.slots.clone(), slot_bytes, bytes: 0 };
        for &[generation, shards, bytes] in &self.segments {
            if let Some(segment) = segments.get(&generation) {
                segment.gain_many(shards, bytes);
                sums.bytes += bytes;
            }
        }
        for row in affected {
            index.remove(*row);
            match segments.get(&row.generation).map(|segment| row.entry(segment)) {
                Some(entry) => {
                    entry.segment.lose(entry.span());
                    sums.lose(&entry.meta, entry.span());
                }
                None => sums.lose(&row.meta, 0),
            }
        }
        for entry in recovered.values() {
            index.insert(entry);
            sums.gain(entry);
        }
        (index, sums)
    }

    /// Divides the live bytes among the slots by a sample of each, because a full scan would delay the start. Blocks.
    fn estimate_slot_bytes(&self, layers: &Layers) -> BTreeMap<(PgId, Slot), u64> {
        let live: u64 = self.segments.iter().map(|&[_, _, bytes]| bytes).sum();
        let average = live / self.slots.values().sum::<u64>().max(1);
        let mut sizes = BTreeMap::new();
        for (&(pg, slot), &shards) in &self.slots {
            let range = SortKey::slot_range(pg, slot, None);
            let rows = layers
                .items(range.start, Vec::new())
                .rows(range.end, SAMPLE_ROWS / self.slots.len());
            // Lookups and the scrub deal with unreadable pages.
            let rows = rows.unwrap_or_default();
            let sampled: u64 = rows.iter().map(|row| shard_bytes(&row.meta)).sum();
            let each = sampled.checked_div(rows.len() as u64).unwrap_or(average);
            sizes.insert((pg, slot), u128::from(each.saturating_mul(shards)));
        }
        let total = sizes.values().sum::<u128>().max(1);
        let scaled = |bytes: u128| u64::try_from(bytes * u128::from(live) / total).unwrap_or(live);
        sizes.into_iter().map(|(slot, bytes)| (slot, scaled(bytes))).collect()
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let (words, rest) = bytes.split_at_checked(8 * N)?;
    *bytes = rest;
    Some(std::array::from_fn(|at| get_u64(words, 8 * at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(words: &[u64]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    #[test]
    fn slot_bytes_are_stored_as_empty_segments() {
        let stored = bytes(&[2, 1, 0, 9, 4, 800, 0x8000_0000_0000_0702, 0, 768, 7, 2, 4]);
        let manifest = Manifest::decode(&stored).unwrap();
        assert_eq!(manifest.segments, [[9, 4, 800]]);
        assert_eq!(manifest.slot_bytes, BTreeMap::from([((PgId(7), Slot(2)), 768)]));
        assert_eq!(manifest.encode(), stored);
    }

    #[test]
    fn slot_bytes_of_an_older_manifest_add_up_to_the_live_bytes() {
        let manifest = Manifest::decode(&bytes(&[1, 2, 0, 9, 4, 800, 7, 2, 1, 8, 0, 3])).unwrap();
        let (_, sums) =
            manifest.restore(Layers::default(), &[], &BTreeMap::new(), &BTreeMap::new());
        assert!(sums.slot_bytes().into_values().eq([200, 600]));
    }
}

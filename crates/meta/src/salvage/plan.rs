//! Determines what can be salvaged, without writing anything.

use super::replay::{Replayed, Splits};
use super::sources::{Replica, Source, Sources};
use super::tiling::{Claim, Tile};
use crate::backup::{BackupError, ranges_of};
use crate::raft::LogId;
use crate::replica::range_state::RangeState;
use ashlar_catalog::{OrderedMap, Root, first_id_at};
use ashlar_types::holds::{Hold, HoldKind, Holds};
use ashlar_types::{ClusterMap, Epoch, Interval, LOST, RangeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The newest metadata that the sources yield.
#[derive(Debug)]
pub struct Salvage {
    /// The cluster map of the salvaged root.
    pub map: Arc<ClusterMap>,
    /// The newest restore generation that the cluster is known to have reached.
    pub generation: u64,
    /// The root and the ranges that contribute keys.
    pub ranges: BTreeMap<RangeId, SalvagedRange>,
    /// The holds that were found outside the salvaged root. The caller supplies them.
    pub holds: Holds,
    pub(super) tiles: Vec<(Interval, Tile)>,
    pub(super) splits: Splits,
}

/// The newest state of one range.
#[derive(Debug)]
pub struct SalvagedRange {
    /// Where its last entry comes from.
    pub source: Source,
    /// The cluster time of that entry, or the time of its archiving if later; 0 if the range was never written.
    pub time_ms: u64,
    /// Its restore generation.
    pub generation: u64,
    /// Whether it provably includes every acknowledged write.
    pub is_complete: bool,
    has_quorum: bool,
    pub(super) last: Option<LogId>,
}

impl Salvage {
    /// The ranges with keys for which no source was found.
    pub fn missing(&self) -> BTreeSet<RangeId> {
        let missing = |(_, tile): &(_, Tile)| match tile {
            Tile::Missing(range) => Some(*range),
            Tile::Of(_) | Tile::Empty => None,
        };
        self.tiles.iter().filter_map(missing).collect()
    }

    /// The log index of the salvaged root's last entry.
    pub fn root_index(&self) -> Option<u64> {
        Some(self.ranges.get(&RangeId::ROOT)?.last?.index)
    }

    /// The holds of the backups that were saved after this restore generation.
    pub fn backups_after(&self, generation: u64) -> impl Iterator<Item = &Hold> {
        let first = first_id_at(generation.saturating_add(1).saturating_mul(LOST));
        self.holds.all().iter().filter(move |it| it.id >= first && it.kind != HoldKind::Recovery)
    }

    /// Whether the current replicas can serve every range without a recovery.
    pub fn has_quorum(&self) -> bool {
        self.missing().is_empty() && self.ranges.values().all(|range| range.has_quorum)
    }

    /// Whether it provably includes every acknowledged write.
    pub fn is_lossless(&self) -> bool {
        self.missing().is_empty() && self.ranges.values().all(|range| range.is_complete)
    }
}

impl Sources {
    /// Replays every range. `reached` is the epoch of the newest known cluster map. Returns `None` if the root is lost.
    pub fn plan(&self, reached: Epoch) -> Result<Option<Salvage>, BackupError> {
        let Some(state) = self.replay(RangeId::ROOT, &Splits::new(), u64::MAX)? else {
            return Ok(None);
        };
        let root = Root::load(&*state.rows.view())?.filter(|root| !ranges_of(root).is_empty());
        let Some(root) = root else { return Ok(None) };
        let mut salvage = Salvage {
            map: root.map().clone(),
            generation: self.generation.max(ClusterMap::restorations_at(reached)),
            ranges: BTreeMap::new(),
            holds: Holds::default(),
            tiles: Vec::new(),
            splits: self.recorded_splits(),
        };
        self.record(&mut salvage, &state);
        let claims = self.replay_all(&mut salvage, &root)?;
        salvage.tiles = super::transfers::tile_with_transfers(claims, &root);
        let is_used = |id| salvage.tiles.iter().any(|(_, tile)| *tile == Tile::Of(id));
        salvage.ranges.retain(|&id, _| id == RangeId::ROOT || is_used(id));
        Ok(Some(salvage))
    }

    /// The newest state of the root, if it belongs to this restore generation.
    pub(super) fn root_of_generation(&self, generation: u64) -> Result<Option<Root>, BackupError> {
        let state = self.replay(RangeId::ROOT, &Splits::new(), u64::MAX)?;
        let state = state.filter(|state| state.next() / LOST == generation);
        Ok(state.map(|state| Root::load(&*state.rows.view())).transpose()?.flatten())
    }

    fn recorded_splits(&self) -> Splits {
        let created = self.replicas.iter().flat_map(Replica::ranges);
        created
            .filter_map(|one| {
                one.origin()
                    .filter(|origin| origin.inherited)
                    .map(|origin| (one.range(), (origin.parent, origin.split)))
            })
            .collect()
    }

    fn replay_all(&self, salvage: &mut Salvage, root: &Root) -> Result<Vec<Claim>, BackupError> {
        let mut pending: BTreeSet<_> =
            self.bases.keys().copied().filter(|&id| id != RangeId::ROOT).collect();
        let (mut claims, mut merged) = (BTreeMap::new(), Vec::new());
        while let Some(id) = pending.pop_first() {
            let Some(state) = self.replay(id, &salvage.splits, u64::MAX)? else { continue };
            let RangeState::Range(range) = &state.range_state else { continue };
            let mut splits = self.archived_splits(range.descriptor())?;
            splits.extend(&state.splits);
            pending.extend(splits.keys());
            salvage.splits.append(&mut splits);
            let (epoch, interval) = (range.descriptor().epoch, range.covered_interval().clone());
            // The root knows that a merged range was emptied, unless the range is from a later restore.
            if !root.has_ended(id) || epoch.0 / LOST > root.map().epoch.0 / LOST {
                claims.insert(id, Claim { range: id, epoch, interval });
                self.record(salvage, &state);
            } else if let Some(merge) = root.completed_transfers().find(|merge| merge.gone == id) {
                merged.push((Claim { range: id, epoch, interval }, merge));
                self.record(salvage, &state);
                salvage
                    .ranges
                    .entry(id)
                    .and_modify(|it| (it.is_complete, it.has_quorum) = (false, false));
            }
        }
        super::transfers::add_merged(&mut claims, merged);
        Ok(claims.into_values().collect())
    }

    fn record(&self, salvage: &mut Salvage, state: &Replayed) {
        let (generation, quorum) = (state.next() / LOST, self.quorum(state, &salvage.splits));
        let is_newest = generation == salvage.generation;
        // Cluster time lags further with every restart, so use the archiving time if it is later.
        let archives = self
            .archives
            .iter()
            .filter(|one| one.stream.range == state.range && one.last_index < state.next());
        let range = SalvagedRange {
            source: state.source.clone(),
            time_ms: archives.map(|one| one.time_ms).fold(state.range_state.time_ms(), u64::max),
            generation,
            is_complete: is_newest && quorum.is_complete,
            has_quorum: is_newest && quorum.can_elect,
            last: state.last,
        };
        salvage.ranges.insert(state.range, range);
    }
}

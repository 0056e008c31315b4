//! The size of the slots of each placement group. Disks report it while they run; the map does not store it.

use ashlar_types::devices::Table;
use ashlar_types::{ClusterMap, DiskId, PgId, Slot};
use std::collections::BTreeMap;

/// Bytes per slot, by group. All slots of a group have the same size. By default every group is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotSizes(BTreeMap<PgId, u64>);

pub(crate) static EMPTY: SlotSizes = SlotSizes(BTreeMap::new());

impl SlotSizes {
    /// The bytes in one slot of a group.
    pub fn of(&self, group: PgId) -> u64 {
        self.0.get(&group).copied().unwrap_or(0)
    }

    /// The bytes in all slots whose home is `disk`.
    pub fn on(&self, map: &ClusterMap, disk: DiskId) -> u64 {
        let groups = map.groups.values().filter(|group| group.homes.contains(&disk));
        groups.map(|group| self.of(group.id)).sum()
    }

    /// The average size of the slots that are not empty.
    pub fn typical_bytes(&self) -> u64 {
        let used = self.0.values().filter(|&&bytes| bytes > 0).count();
        self.0.values().sum::<u64>() / used.max(1) as u64
    }

    /// Whether no disk has reported any size.
    pub fn is_unknown(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the reports of some disks. The largest slot stands for its group, because others may await repair. A group
    /// without a report keeps its size, or else gets the average of its table.
    #[must_use]
    pub fn updated(
        &self,
        map: &ClusterMap,
        reports: &BTreeMap<DiskId, BTreeMap<(PgId, Slot), u64>>,
    ) -> Self {
        let (mut sizes, mut totals) = (BTreeMap::new(), BTreeMap::<Table, (u64, u64)>::new());
        for group in map.groups.values() {
            let reported = group.profile.slots().zip(&group.homes).filter_map(|(slot, home)| {
                Some(reports.get(home)?.get(&(group.id, slot)).copied().unwrap_or(0))
            });
            if let Some(bytes) = reported.max().or_else(|| self.0.get(&group.id).copied()) {
                sizes.insert(group.id, bytes);
                let (sum, groups) = totals.entry(group.table()).or_default();
                (*sum, *groups) = (sum.saturating_add(bytes), *groups + 1);
            }
        }
        for group in map.groups.values() {
            if let Some((sum, groups)) = totals.get(&group.table()) {
                sizes.entry(group.id).or_insert(sum / groups);
            }
        }
        Self(sizes)
    }
}

impl FromIterator<(PgId, u64)> for SlotSizes {
    fn from_iter<I: IntoIterator<Item = (PgId, u64)>>(sizes: I) -> Self {
        Self(sizes.into_iter().collect())
    }
}

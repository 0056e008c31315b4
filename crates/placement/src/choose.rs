//! Chooses the placement group for a new extent.
//!
//! A hash ring orders the open groups of a table by the extent's id, and the first group that
//! accepts the extent is chosen. A group accepts a smaller fraction of extents as its fullest disk
//! fills, which bounds the load. Slow disks are avoided if a group without them is near the front
//! of the order. The chooser is rebuilt for each map epoch, but a ring only when groups open or
//! close.

use crate::ring::{Fixed, Ring, score};
use ashlar_types::devices::Table;
use ashlar_types::{ClusterMap, DiskId, ExtentId, PlacementGroup, Profile};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The free fraction of a disk in thousandths. A disk at 0 accepts no new extents.
pub type PerMille = u16;

/// A group whose disks all have at least this much free space accepts every extent.
const AMPLE_FREE_PER_MILLE: PerMille = 500;
/// How many groups are searched for one without slow disks. With groups of six on seven nodes, one
/// group in seven avoids a given node, and the search misses it once in 20,000 times. Searching
/// further would concentrate all load on a few groups when such groups are much rarer.
const SEARCHED_GROUPS_MAX: usize = 64;

/// The open groups of a cluster map, with one hash ring per table.
pub struct Chooser(BTreeMap<Table, OpenGroups>);

/// The open groups of one table.
struct OpenGroups {
    /// Sorted by id.
    groups: Vec<PlacementGroup>,
    /// Indices into `groups`. A group's position depends only on its id, so slot moves do not
    /// change the ring.
    ring: Arc<Ring<usize>>,
}

impl OpenGroups {
    fn new(groups: Vec<PlacementGroup>, before: Option<&Self>) -> Self {
        let id = |group: &PlacementGroup| group.id;
        let are_the_same = |known: &&Self| known.groups.iter().map(id).eq(groups.iter().map(id));
        let ring = before.filter(are_the_same).map(|known| known.ring.clone());
        let build = || Arc::new(Ring::new(groups.iter().map(key_of).zip(0..)));
        Self { ring: ring.unwrap_or_else(build), groups }
    }
}

impl std::fmt::Debug for Chooser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Chooser").field(&self.0.keys().collect::<Vec<_>>()).finish()
    }
}

fn key_of(group: &PlacementGroup) -> Fixed {
    Fixed(u128::from(group.id.0).to_be_bytes())
}

impl Chooser {
    /// Builds the rings for `map`.
    pub fn new(map: &ClusterMap) -> Self {
        Self(BTreeMap::new()).follow(map)
    }

    /// Returns the chooser for a newer map, reusing each ring whose open groups are unchanged. The
    /// map changes several times a second while data moves.
    #[must_use]
    pub fn follow(&self, map: &ClusterMap) -> Self {
        let mut open: BTreeMap<Table, Vec<PlacementGroup>> = BTreeMap::new();
        for group in map.groups.values().filter(|group| group.open) {
            open.entry(group.table()).or_default().push(group.clone());
        }
        let with_ring = |(table, groups): (Table, Vec<PlacementGroup>)| {
            (table, OpenGroups::new(groups, self.0.get(&table)))
        };
        Self(open.into_iter().map(with_ring).collect())
    }

    /// The profiles that have open groups on all disks.
    pub fn profiles(&self) -> impl Iterator<Item = Profile> {
        self.0.keys().filter(|table| table.device.is_none()).map(|table| table.profile)
    }

    /// Whether a table has open groups.
    pub fn has(&self, table: Table) -> bool {
        self.0.contains_key(&table)
    }

    /// The open groups of a table, in order of preference for `extent`.
    pub fn preference(
        &self,
        extent: ExtentId,
        table: impl Into<Table>,
    ) -> impl Iterator<Item = &PlacementGroup> {
        let item = Fixed(extent.to_bytes());
        self.0.get(&table.into()).into_iter().flat_map(move |open| {
            let group = move |&index: &usize| &open.groups[index];
            open.ring.preference(item).map(group)
        })
    }

    /// Chooses the group for a new extent, preferring groups with the most live disks. Returns
    /// `None` if no group of the table has free space and `acks_min` live disks.
    pub fn choose(
        &self,
        extent: ExtentId,
        table: impl Into<Table>,
        live: &dyn Fn(DiskId) -> bool,
        free: &dyn Fn(DiskId) -> PerMille,
    ) -> Option<&PlacementGroup> {
        let table: Table = table.into();
        let (profile, mut known) = (table.profile, BTreeMap::new());
        let mut live = |disk: &DiskId| *known.entry(*disk).or_insert_with(|| live(*disk));
        let mut most = 0;
        for group in &self.0.get(&table)?.groups {
            most = written(group).filter(&mut live).count().max(most);
            if most == group.homes.len() {
                break;
            }
        }
        if most < usize::from(profile.acks_min()) {
            return None;
        }
        let mut second: Option<(usize, PerMille, &PlacementGroup)> = None;
        for group in self.preference(extent, table) {
            let lives: Vec<DiskId> = written(group).filter(&mut live).collect();
            let (count, free_space) = (lives.len(), lives.into_iter().map(free).min().unwrap_or(0));
            if free_space == 0 || count < usize::from(profile.acks_min()) {
                continue;
            }
            let is_its_turn = takes(extent, group, free_space);
            // No group has more live disks. Knowing that in advance avoids walking the whole ring
            // for each extent.
            if count == most && is_its_turn {
                return Some(group);
            }
            // If every group has an offline disk, the groups must still share the load. Otherwise
            // the group with the most free space would get every extent.
            let free_space = if is_its_turn { PerMille::MAX } else { free_space };
            if second.is_none_or(|(most, emptiest, _)| (count, free_space) > (most, emptiest)) {
                second = Some((count, free_space, group));
            }
        }
        second.map(|(_, _, group)| group)
    }

    /// Chooses a group whose disks are all live and not `slow`. If every such group declines the
    /// extent because it is filling up, the one with the most free space is used, since the
    /// alternative is to wait for a slow disk. Returns `None` if the search finds no such group
    /// with free space.
    pub fn choose_around(
        &self,
        slow: &BTreeSet<DiskId>,
        extent: ExtentId,
        table: impl Into<Table>,
        live: &dyn Fn(DiskId) -> bool,
        free: &dyn Fn(DiskId) -> PerMille,
    ) -> Option<&PlacementGroup> {
        let mut emptiest: Option<(PerMille, &PlacementGroup)> = None;
        for group in self.preference(extent, table).take(SEARCHED_GROUPS_MAX) {
            let free_space = written(group).map(free).min().unwrap_or(0);
            if free_space == 0 || !written(group).all(|disk| !slow.contains(&disk) && live(disk)) {
                continue;
            }
            if takes(extent, group, free_space) {
                return Some(group);
            }
            if emptiest.is_none_or(|(most, _)| free_space > most) {
                emptiest = Some((free_space, group));
            }
        }
        emptiest.map(|(_, group)| group)
    }
}

/// The disks that receive new shards of a group.
fn written(group: &PlacementGroup) -> impl Iterator<Item = DiskId> {
    group.profile.slots().filter_map(move |slot| group.written(slot))
}

/// Whether a group accepts this extent: always if it has ample free space, and otherwise with a
/// probability proportional to its free space.
fn takes(extent: ExtentId, group: &PlacementGroup, free_space: PerMille) -> bool {
    score(Fixed(extent.to_bytes()), key_of(group)) % u64::from(AMPLE_FREE_PER_MILLE)
        < u64::from(free_space)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, PgId, SessionId};

    fn map_of(groups: u32, home: DiskId) -> ClusterMap {
        let group = |id| {
            let (profile, epoch, moving) = (Profile::RS_1_0, Epoch(1), None);
            (id, PlacementGroup { id, profile, epoch, homes: vec![home], moving, open: true })
        };
        ClusterMap { groups: (0..groups).map(PgId).map(group).collect(), ..ClusterMap::default() }
    }

    #[test]
    fn a_ring_is_built_anew_only_when_groups_open_or_close() {
        let ring = |chooser: &Chooser| chooser.0[&Table::from(Profile::RS_1_0)].ring.clone();
        let before = Chooser::new(&map_of(3, DiskId(1)));
        let moved = before.follow(&map_of(3, DiskId(2)));
        assert!(Arc::ptr_eq(&ring(&before), &ring(&moved)));
        let extent = ExtentId { session: SessionId(1), counter: 2 };
        let chosen = moved.choose(extent, Profile::RS_1_0, &|_| true, &|_| 1000);
        assert_eq!(chosen.map(|group| &group.homes[..]), Some(&[DiskId(2)][..]));
        let more = moved.follow(&map_of(4, DiskId(2)));
        assert!(!Arc::ptr_eq(&ring(&moved), &ring(&more)));
        assert_eq!(more.preference(extent, Profile::RS_1_0).count(), 4);
    }
}

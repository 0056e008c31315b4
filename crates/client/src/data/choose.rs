//! Chooses the placement group for a new extent.
//!
//! In ring order, the choice is the first group whose disks are all writable, then one with enough
//! writable disks for a quorum, then a group of the next table. A write is refused only if no safe
//! group is left.
//!
//! If some disks are slow, a group without them is preferred to all of these. In a cluster with
//! only as many nodes as the wide profile has slots, every wide group uses every node. Short
//! extents are then written as full copies with at least the same fault tolerance, and re-encoded
//! later like any extent written during an outage (`docs/adr/0035`).

use crate::Failure;
use crate::cluster::inner::Inner;
use ashlar_erasure::Geometry;
use ashlar_placement::{Chooser, PerMille};
use ashlar_types::devices::Table;
use ashlar_types::{BucketId, ClusterMap, DiskId, ExtentId, PgId, PlacementGroup, Profile};
use std::collections::BTreeSet;

/// What decides the tables of an extent: its storage class or bucket, and its length before compression.
pub(crate) type Demand = (BucketId, u64);

/// The free space that each disk needs before an extent changes its profile merely to avoid a slow
/// disk. Copies take twice the space until they are re-encoded, which can take days under heavy
/// write load.
const FREE_TO_SUBSTITUTE_PER_MILLE: PerMille = 250;

/// Whether an extent may use `profile` instead of its `own` to avoid a slow disk. The substitute
/// must have at least as much parity, and the extent must fit in one stripe. A longer extent is
/// slow anyway, and would be slower as copies.
fn may_substitute(profile: Profile, own: Profile, length: u64) -> bool {
    let is_short = Geometry::for_extent(own, length).stripes() == 1;
    profile == own || (is_short && profile.parity >= own.parity)
}

impl Inner {
    /// A group of exactly this table whose disks are all writable. For background rewrites, which
    /// can wait for one.
    pub(crate) fn whole_group(
        &self,
        id: ExtentId,
        table: Table,
        shard_bytes: u64,
    ) -> Option<PlacementGroup> {
        let (map, chooser) = (self.map.load_full(), self.chooser.load_full());
        let live = |disk| self.health.is_writable(&map, disk, shard_bytes);
        let chosen = chooser.choose(id, table, &live, &|disk| self.health.free_per_mille(disk))?;
        chosen.homes.iter().all(|&disk| live(disk)).then(|| chosen.clone())
    }

    /// A group that was not tried and can store the extent safely without the disks in `avoided`.
    pub(crate) fn group_without(
        &self,
        id: ExtentId,
        (bucket, length): Demand,
        tried: &BTreeSet<PgId>,
        avoided: &BTreeSet<DiskId>,
    ) -> Option<PlacementGroup> {
        let (map, chooser) = (self.map.load_full(), self.chooser.load_full());
        let live = |profile, disk| {
            let shard_bytes = Geometry::for_extent(profile, length).shard_bytes();
            !avoided.contains(&disk)
                && self.health.is_writable(&map, disk, shard_bytes)
                && !self.health.is_starting(&map, disk)
        };
        another(&chooser, id, &self.tables(&map, bucket, length), tried, &live).cloned()
    }

    /// Chooses the group for a new extent. `tried` holds the groups in which this content has
    /// already failed.
    pub(crate) async fn choose_group(
        &self,
        id: ExtentId,
        (bucket, length): Demand,
        tried: &BTreeSet<PgId>,
    ) -> Result<PlacementGroup, Failure> {
        // A large first placement takes several steps, and the last one sets the profiles.
        let is_placed = |map: &ClusterMap| !map.groups.is_empty() && map.wide.is_some();
        if !is_placed(&self.map.load()) {
            let there = self.map_where(self.wait().limit, is_placed).await;
            if !there {
                return Err(Failure::unavailable("there are no placement groups yet"));
            }
        }
        let (map, chooser) = (self.map.load_full(), self.chooser.load_full());
        let live = |profile, disk| {
            let shard_bytes = Geometry::for_extent(profile, length).shard_bytes();
            self.health.is_writable(&map, disk, shard_bytes)
        };
        let free = |disk| self.health.free_per_mille(disk);
        let wanted = self.tables(&map, bucket, length);
        let chosen = if tried.is_empty() {
            let slow = self.health.slow_homes();
            let detours: &[Table] = if slow.is_empty() { &[] } else { &wanted };
            let mut detours = detours.iter().filter(|table| {
                table.device == wanted[0].device
                    && may_substitute(table.profile, wanted[0].profile, length)
            });
            let around = detours.find_map(|&table| {
                let room = if table == wanted[0] { 0 } else { FREE_TO_SUBSTITUTE_PER_MILLE };
                let takes = |disk| live(table.profile, disk) && free(disk) >= room;
                chooser.choose_around(&slow, id, table, &takes, &free)
            });
            let any = || {
                wanted.iter().find_map(|&table| {
                    chooser.choose(id, table, &|disk| live(table.profile, disk), &free)
                })
            };
            around.or_else(any)
        } else {
            // A node that is starting refuses the shards of every group, so prefer another profile
            // that avoids it.
            let ready = |profile, disk| live(profile, disk) && !self.health.is_starting(&map, disk);
            let without = another(&chooser, id, &wanted, tried, &ready);
            without.or_else(|| another(&chooser, id, &wanted, tried, &live))
        };
        if let Some(group) = chosen {
            if let Some(device) = wanted[0].device.filter(|&own| group.id.device() != Some(own)) {
                metrics::counter!("ashlar_spilled_bytes_total", "device" => device.name())
                    .increment(length);
            }
            return Ok(group.clone());
        }
        Err(self.placement_failure(
            (bucket, length),
            "no placement group has enough writable disks; check `ashlar disk ls`",
        ))
    }

    /// The error for an extent that could not be placed: `NoSpace` if no open group on its
    /// devices has space for it, and otherwise a retryable error.
    pub(crate) fn placement_failure(
        &self,
        (bucket, length): Demand,
        why: impl Into<String>,
    ) -> Failure {
        let map = self.map.load_full();
        let tables = self.tables(&map, bucket, length);
        let is_eligible = |group: &PlacementGroup| {
            group.open
                && (tables.is_empty() || tables.iter().any(|it| it.device == group.id.device()))
        };
        let has_room = |group: &PlacementGroup| {
            let bytes = Geometry::for_extent(group.profile, length).shard_bytes();
            let homes = group.profile.slots().filter_map(|slot| group.written(slot));
            let roomy = homes.filter(|&disk| !self.health.lacks_space(disk, bytes)).count();
            roomy >= usize::from(group.profile.acks_min())
        };
        if map.groups.values().any(|group| is_eligible(group) && has_room(group)) {
            return Failure::unavailable(why);
        }
        Failure::NoSpace
    }
}

/// Chooses a group that is not in `tried`, from the first table that has one with enough live
/// disks.
fn another<'a>(
    chooser: &'a Chooser,
    id: ExtentId,
    tables: &[Table],
    tried: &BTreeSet<PgId>,
    live: &dyn Fn(Profile, DiskId) -> bool,
) -> Option<&'a PlacementGroup> {
    tables.iter().find_map(|&table| {
        let untried = chooser.preference(id, table).filter(|group| !tried.contains(&group.id));
        most_available(untried, &|disk| live(table.profile, disk))
    })
}

/// The first group whose disks are all live, or else the first with enough for a quorum.
fn most_available<'a>(
    groups: impl Iterator<Item = &'a PlacementGroup>,
    live: &dyn Fn(DiskId) -> bool,
) -> Option<&'a PlacementGroup> {
    let mut short = None;
    for group in groups {
        let count = group
            .profile
            .slots()
            .filter_map(|slot| group.written(slot))
            .filter(|&disk| live(disk))
            .count();
        if count == usize::from(group.profile.width()) {
            return Some(group);
        }
        if count >= usize::from(group.profile.acks_min()) && short.is_none() {
            short = Some(group);
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::CELL_BYTES_MAX;

    #[test]
    fn only_short_extents_get_another_code_for_a_slow_home_and_one_that_survives_no_less() {
        let (wide, copies) = (Profile::RS_4_2, Profile::RS_1_2);
        let stripe = 4 * u64::from(CELL_BYTES_MAX);
        assert!(may_substitute(copies, wide, stripe) && !may_substitute(copies, wide, stripe + 1));
        assert!(may_substitute(wide, wide, stripe + 1));
        assert!(!may_substitute(copies, Profile { data: 8, parity: 3 }, 1));
    }
}

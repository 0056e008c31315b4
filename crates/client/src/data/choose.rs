//! Chooses the profile and placement group for a new extent.
//!
//! In ring order, the choice is the first group whose disks are all writable, then one with enough
//! writable disks for a quorum, then a group of another profile. A write is refused only if no safe
//! group is left.
//!
//! If some disks are slow, a group without them is preferred to all of these. In a cluster with
//! only as many nodes as the wide profile has slots, every wide group uses every node. Short
//! extents are then written as full copies with at least the same fault tolerance, and re-encoded
//! later like any extent written during an outage (`docs/adr/0035`).

use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_erasure::Geometry;
use ashlar_placement::{Chooser, PerMille};
use ashlar_types::{
    BucketId, ClusterMap, DiskId, ExtentId, PgId, PlacementGroup, Profile, SMALL_EXTENT_BYTES_MAX,
};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// The free space that each disk needs before an extent changes its profile merely to avoid a slow
/// disk. Copies take twice the space until they are re-encoded, which can take days under heavy
/// write load.
const FREE_TO_SUBSTITUTE_PER_MILLE: PerMille = 250;

/// The profiles for an extent of a bucket, in order of preference.
fn profiles(
    map: &ClusterMap,
    small: Option<Profile>,
    bucket: BucketId,
    is_small: bool,
) -> Vec<Profile> {
    let own = map.profiles.get(&bucket).copied();
    let [first, second] = if is_small { [small, map.wide] } else { [map.wide, small] };
    let order = match own {
        // Small extents are stored as copies, unless that gives less fault tolerance than the
        // bucket's profile.
        Some(wide) if is_small && copies_will_do(small, wide) => [first, own, second],
        Some(_) | None => [own, first, second],
    };
    let mut wanted: Vec<Profile> = Vec::new();
    for profile in order.into_iter().flatten() {
        if !wanted.contains(&profile) {
            wanted.push(profile);
        }
    }
    wanted
}

/// Whether an extent prefers copies. Raising the `limit` never lowers the fault tolerance of an extent.
fn is_small(map: &ClusterMap, small: Option<Profile>, length: u64, limit: u64) -> bool {
    let is_as_safe =
        map.wide.is_some_and(|wide| small.is_some_and(|small| small.parity >= wide.parity));
    length <= limit && (length <= SMALL_EXTENT_BYTES_MAX || is_as_safe)
}

fn copies_will_do(small: Option<Profile>, own: Profile) -> bool {
    own.data > 1 && small.is_some_and(|small| small.parity >= own.parity)
}

/// Whether an extent may use `profile` instead of its `own` to avoid a slow disk. The substitute
/// must have at least as much parity, and the extent must fit in one stripe. A longer extent is
/// slow anyway, and would be slower as copies.
fn may_substitute(profile: Profile, own: Profile, length: u64) -> bool {
    let is_short = Geometry::for_extent(own, length).stripes() == 1;
    profile == own || (is_short && profile.parity >= own.parity)
}

impl Client {
    /// Sets the length up to which extents are written and re-encoded as full copies, so that a read needs one disk. The default
    /// is [`ashlar_types::SMALL_EXTENT_BYTES_MAX`].
    pub fn set_replication_limit(&self, bytes: u64) {
        self.0.replication_limit.store(bytes, Ordering::Relaxed);
    }
}

impl Inner {
    /// The profiles for an extent of `length` bytes, in order of preference.
    pub(crate) fn profiles(&self, map: &ClusterMap, bucket: BucketId, length: u64) -> Vec<Profile> {
        let small = **self.small_profile.load();
        let limit = self.replication_limit.load(Ordering::Relaxed);
        profiles(map, small, bucket, is_small(map, small, length, limit))
    }

    /// A group of exactly this profile whose disks are all writable. For background rewrites, which
    /// can wait for one.
    pub(crate) fn whole_group(
        &self,
        id: ExtentId,
        profile: Profile,
        shard_bytes: u64,
    ) -> Option<PlacementGroup> {
        let (map, chooser) = (self.map.load_full(), self.chooser.load_full());
        let live = |disk| self.health.is_writable(&map, disk, shard_bytes);
        let chosen =
            chooser.choose(id, profile, &live, &|disk| self.health.free_per_mille(disk))?;
        chosen.homes.iter().all(|&disk| live(disk)).then(|| chosen.clone())
    }

    /// A group that was not tried and can store the extent safely without the disks in `avoided`.
    pub(crate) fn group_without(
        &self,
        id: ExtentId,
        (bucket, length): (BucketId, u64),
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
        another(&chooser, id, &self.profiles(&map, bucket, length), tried, &live).cloned()
    }

    /// Chooses the group for a new extent. `tried` holds the groups in which this content has
    /// already failed.
    pub(crate) async fn choose_group(
        &self,
        id: ExtentId,
        (bucket, length): (BucketId, u64),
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
        let wanted = self.profiles(&map, bucket, length);
        let chosen = if tried.is_empty() {
            let slow = self.health.slow_homes();
            let detours: &[Profile] = if slow.is_empty() { &[] } else { &wanted };
            let mut detours =
                detours.iter().filter(|&&code| may_substitute(code, wanted[0], length));
            let around = detours.find_map(|&profile| {
                let room = if profile == wanted[0] { 0 } else { FREE_TO_SUBSTITUTE_PER_MILLE };
                let takes = |disk| live(profile, disk) && free(disk) >= room;
                chooser.choose_around(&slow, id, profile, &takes, &free)
            });
            let any = || {
                wanted.iter().find_map(|&profile| {
                    chooser.choose(id, profile, &|disk| live(profile, disk), &free)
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
            return Ok(group.clone());
        }
        Err(self.placement_failure(
            length,
            "no placement group has enough writable disks; check `ashlar disk ls`",
        ))
    }

    /// The error for an extent of `length` bytes that could not be placed: `NoSpace` if no open
    /// group has space for it, and otherwise a retryable error.
    pub(crate) fn placement_failure(&self, length: u64, why: impl Into<String>) -> Failure {
        let map = self.map.load_full();
        let has_room = |group: &PlacementGroup| {
            let bytes = Geometry::for_extent(group.profile, length).shard_bytes();
            let homes = group.profile.slots().filter_map(|slot| group.written(slot));
            let roomy = homes.filter(|&disk| !self.health.lacks_space(disk, bytes)).count();
            roomy >= usize::from(group.profile.acks_min())
        };
        if map.groups.values().any(|group| group.open && has_room(group)) {
            return Failure::unavailable(why);
        }
        Failure::NoSpace
    }
}

/// Chooses a group that is not in `tried`, from the first profile that has one with enough live
/// disks.
fn another<'a>(
    chooser: &'a Chooser,
    id: ExtentId,
    profiles: &[Profile],
    tried: &BTreeSet<PgId>,
    live: &dyn Fn(Profile, DiskId) -> bool,
) -> Option<&'a PlacementGroup> {
    profiles.iter().find_map(|&profile| {
        let untried = chooser.preference(id, profile).filter(|group| !tried.contains(&group.id));
        most_available(untried, &|disk| live(profile, disk))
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
    use crate::cluster::topology::small_profile;
    use ashlar_types::{CELL_BYTES_MAX, Epoch};

    const BUCKET: BucketId = BucketId(1);

    /// The profile order in a cluster with 4+2 and three copies, for a bucket with the profile
    /// `own`.
    fn wanted(own: Option<(u8, u8)>, length: u64) -> Vec<String> {
        let own = own.map(|(data, parity)| Profile { data, parity });
        let mut map = ClusterMap { wide: Some(Profile::RS_4_2), ..ClusterMap::default() };
        map.profiles = own.map(|own| (BUCKET, own)).into_iter().collect();
        let all = [Profile::RS_4_2, Profile::RS_1_2].into_iter().chain(own);
        for (id, profile) in (0..).map(PgId).zip(all) {
            let (homes, moving) = (Vec::new(), None);
            let group = PlacementGroup { id, profile, epoch: Epoch(1), homes, moving, open: true };
            map.groups.insert(id, group);
        }
        profiles(&map, small_profile(&map), BUCKET, length <= SMALL_EXTENT_BYTES_MAX)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn only_short_extents_get_another_code_for_a_slow_home_and_one_that_survives_no_less() {
        let (wide, copies) = (Profile::RS_4_2, Profile::RS_1_2);
        let stripe = 4 * u64::from(CELL_BYTES_MAX);
        assert!(may_substitute(copies, wide, stripe) && !may_substitute(copies, wide, stripe + 1));
        assert!(may_substitute(wide, wide, stripe + 1));
        assert!(!may_substitute(copies, Profile { data: 8, parity: 3 }, 1));
    }

    #[test]
    fn a_raised_limit_keeps_a_default_profile_with_more_parity() {
        let is_copied = |parity| {
            let map =
                ClusterMap { wide: Some(Profile { data: 8, parity }), ..ClusterMap::default() };
            is_small(&map, Some(Profile::RS_1_2), SMALL_EXTENT_BYTES_MAX + 1, 1 << 20)
        };
        assert_eq!([1, 2, 3].map(is_copied), [true, true, false]);
    }

    #[test]
    fn small_extents_of_a_bucket_survive_no_less_than_its_profile_says() {
        const LARGE: u64 = SMALL_EXTENT_BYTES_MAX + 1;
        assert_eq!(wanted(None, 1), ["1+2", "4+2"]);
        assert_eq!(wanted(None, LARGE), ["4+2", "1+2"]);
        assert_eq!(wanted(Some((8, 2)), 1), ["1+2", "8+2", "4+2"]);
        assert_eq!(wanted(Some((8, 2)), LARGE), ["8+2", "4+2", "1+2"]);
        assert_eq!(wanted(Some((8, 3)), 1), ["8+3", "1+2", "4+2"], "three copies survive less");
        assert_eq!(wanted(Some((1, 3)), 1), ["1+3", "1+2", "4+2"]);
        assert_eq!(wanted(Some((1, 1)), 1), ["1+1", "1+2", "4+2"], "fewer copies are meant");
        assert_eq!(wanted(Some((4, 2)), LARGE), ["4+2", "1+2"]);
    }
}

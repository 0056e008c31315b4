//! Decides which tables of placement groups an extent should use.
//!
//! The settings of a storage class take precedence over those of the bucket, and these over the cluster's default. Content with
//! a device rule uses only the classes of that rule.

use crate::Client;
use crate::cluster::inner::Inner;
use ashlar_placement::PerMille;
use ashlar_types::devices::{DeviceClass, Table};
use ashlar_types::storage_policy::DeviceRule;
use ashlar_types::{BucketId, ClusterMap, DiskState, Profile, SMALL_EXTENT_BYTES_MAX};
use std::sync::atomic::Ordering;

/// A class with less free space on its average disk keeps the rest for new writes.
const NEARLY_FULL_PER_MILLE: PerMille = 200;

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

/// Like [`profiles`], for an extent with a device rule.
fn rule_tables(rule: DeviceRule, is_small: bool) -> Vec<Table> {
    let mut tables = Vec::from_iter(rule.tables());
    if is_small && copies_will_do(Some(Profile::RS_1_2), rule.profile) {
        tables.sort_by_key(|table| table.profile != Profile::RS_1_2);
    }
    tables
}

impl Client {
    /// Sets the length up to which extents are written and re-encoded as full copies, so that a read needs one disk. The default
    /// is [`ashlar_types::SMALL_EXTENT_BYTES_MAX`].
    pub fn set_replication_limit(&self, bytes: u64) {
        self.0.replication_limit.store(bytes, Ordering::Relaxed);
    }

    /// Whether the disks of a class are so full that no existing data should move there from its spill class.
    pub fn is_nearly_full(&self, class: DeviceClass) -> bool {
        let (map, policy) = (self.map(), self.storage_policy());
        let disks = map.disks.values().filter(|disk| {
            disk.state == DiskState::Healthy && policy.disks.get(&disk.id) == Some(&class)
        });
        let free: Vec<PerMille> = disks.map(|disk| self.free_per_mille(disk.id)).collect();
        let sum: usize = free.iter().copied().map(usize::from).sum();
        sum < free.len() * usize::from(NEARLY_FULL_PER_MILLE)
    }
}

impl Inner {
    /// The tables for an extent of `length` bytes, in order of preference. `id` is its storage class or its bucket.
    pub(crate) fn tables(&self, map: &ClusterMap, id: BucketId, length: u64) -> Vec<Table> {
        let (policy, chooser) = (self.policy.load(), self.chooser.load());
        // A new rule arrives just before its groups.
        let rule_of =
            |id| policy.1.rules.get(&id).copied().filter(|rule| chooser.has(rule.table()));
        let default = || rule_of(BucketId::DEFAULT).filter(|_| !map.profiles.contains_key(&id));
        let limit = self.replication_limit.load(Ordering::Relaxed);
        let mut tables = if let Some(rule) = rule_of(id).or_else(default) {
            let mut tables = rule_tables(rule, length <= limit);
            // A class of two disks has no table of three copies.
            tables.retain(|&table| chooser.has(table));
            tables.sort_by_key(|table| !chooser.has(Table::new(table.profile, Some(rule.device))));
            tables
        } else {
            let small = **self.small_profile.load();
            let profiles = profiles(map, small, id, is_small(map, small, length, limit));
            profiles.into_iter().map(Table::from).collect()
        };
        if let Some(small) = rule_of(BucketId::SMALL).filter(|_| length <= limit)
            && tables.first().is_none_or(|first| first.profile.parity <= small.profile.parity)
        {
            tables = small.tables_of(small.profile).collect();
        }
        tables
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::small_profile;
    use ashlar_types::{Epoch, PgId, PlacementGroup};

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
    fn a_rule_spills_before_it_changes_the_profile() {
        let rule = DeviceRule::new(Profile::RS_4_2, DeviceClass::Ssd, Some(DeviceClass::Hdd));
        let order =
            |is_small| Vec::from_iter(rule_tables(rule, is_small).iter().map(Table::to_string));
        assert_eq!(order(false), ["4+2 on ssd", "4+2 on hdd", "1+2 on ssd", "1+2 on hdd"]);
        assert_eq!(order(true), ["1+2 on ssd", "1+2 on hdd", "4+2 on ssd", "4+2 on hdd"]);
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

//! Groups for bucket profiles coexist with the default groups, are as evenly spread, and stay open
//! while they are needed.

use crate::clusters::{add_disk, add_node, apply, cluster, demo, planned};
use ashlar_placement::{Settings, Survived, extend, groups_for, survived};
use ashlar_types::{BucketId, ClusterMap, DiskId, NodeId, Profile};
use std::collections::BTreeMap;

const OWN: Profile = Profile { data: 8, parity: 3 };
const BUCKET: BucketId = BucketId(1);

/// Adds the profile's groups as the root would.
fn give(map: &mut ClusterMap, profile: Profile) -> usize {
    let added = groups_for(map, profile, &Settings::default()).expect("there are enough disks");
    map.groups.values_mut().filter(|group| group.profile == profile).for_each(|group| {
        group.open = true;
    });
    let count = added.len();
    map.groups.extend(added.into_iter().map(|group| (group.id, group)));
    map.profiles.insert(BUCKET, profile);
    count
}

#[test]
fn a_bucket_s_profile_gets_even_groups_and_leaves_the_others_alone() {
    let mut map = demo();
    let before = map.groups.clone();
    let added = give(&mut map, OWN);
    assert_eq!(added, 70, "64 slots on each of twelve disks");
    assert!(before.iter().all(|(id, group)| map.groups[id] == *group));
    let mut slots: BTreeMap<DiskId, u32> = BTreeMap::new();
    let homes = map.groups_of(OWN).flat_map(|group| &group.homes);
    homes.for_each(|disk| *slots.entry(*disk).or_default() += 1);
    assert_eq!(slots.len(), 12);
    assert!(slots.values().all(|slots| (61..=67).contains(slots)), "{slots:?}");
    assert_eq!(extend(&map, &Settings::default()), None, "a plan that is applied says no more");
    assert_eq!(survived(&map, OWN), Some(Survived { disks: 3, nodes: 1, zones: 0 }));
    assert_eq!(survived(&map, Profile::RS_4_2), Some(Survived { disks: 2, nodes: 2, zones: 1 }));
    let wider = Profile { data: 10, parity: 3 };
    assert_eq!(groups_for(&map, wider, &Settings::default()), None, "there are twelve disks");
}

#[test]
fn groups_of_a_profile_are_closed_with_its_last_bucket_and_taken_up_again() {
    let mut map = demo();
    let added = give(&mut map, OWN);
    map.profiles.clear();
    let diff = extend(&map, &Settings::default()).expect("nobody needs them");
    assert_eq!((diff.closed.len(), diff.added.len()), (added, 0));
    apply(&mut map, &diff);
    assert_eq!(survived(&map, OWN), None);
    assert_eq!(extend(&map, &Settings::default()), None);
    assert_eq!(give(&mut map, OWN), 0, "those of before will do");
    assert_eq!(extend(&map, &Settings::default()), None);
}

#[test]
fn a_cluster_that_grows_keeps_the_profiles_of_its_buckets() {
    let mut map = planned(cluster(&[vec![vec![4], vec![4], vec![4]]]));
    let narrow = Profile::RS_2_1;
    assert_eq!((map.wide, give(&mut map, narrow)), (Some(narrow), 0), "it has the cluster's");
    for id in 4..=6 {
        add_node(&mut map, NodeId(id), "zone 0");
        add_disk(&mut map, NodeId(id), 4);
    }
    let diff = extend(&map, &Settings::default()).expect("there are new disks");
    apply(&mut map, &diff);
    assert_eq!(map.wide, Some(Profile::RS_4_2));
    assert!(map.groups_of(narrow).all(|group| group.open));
    let on_new = |group: &&ashlar_types::PlacementGroup| {
        group.homes.iter().any(|disk| map.disks[disk].node > NodeId(3))
    };
    assert!(map.groups_of(narrow).any(|group| on_new(&group)), "new disks get their share of it");
}

#[test]
fn many_copies_for_a_bucket_are_not_those_of_all() {
    let mut map = demo();
    give(&mut map, Profile { data: 1, parity: 3 });
    assert_eq!(extend(&map, &Settings::default()), None, "three copies stay open");
}

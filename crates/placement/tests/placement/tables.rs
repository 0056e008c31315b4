//! Invariants of the tables on random clusters: distinct disks and nodes, tolerance of a zone
//! failure, shares by weight, no moves on growth, and few moves on a rebalance.

use crate::clusters::{TB, add_disk, add_node, apply, cluster, demo, planned};
use ashlar_placement::{Settings, extend, in_steps, profiles, rebalance, validate};
use ashlar_types::{ClusterMap, Disk, DiskId, DiskState, NodeId, PlacementGroup, Profile};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// The number of slots on each disk, for one profile.
fn loads(map: &ClusterMap, profile: Profile) -> BTreeMap<DiskId, u64> {
    let mut loads: BTreeMap<DiskId, u64> = map.disks.keys().map(|&disk| (disk, 0)).collect();
    let homes = map.groups_of(profile).flat_map(|group| &group.homes);
    homes.for_each(|disk| *loads.entry(*disk).or_default() += 1);
    loads
}

/// The most slots of a group in one zone, and on one node.
fn widest(map: &ClusterMap, group: &PlacementGroup) -> (usize, usize) {
    let (mut zones, mut nodes) = (BTreeMap::new(), BTreeMap::new());
    for &disk in &group.homes {
        let node = map.node_of(disk).expect("known");
        *zones.entry(&node.zone).or_insert(0) += 1;
        *nodes.entry(node.id).or_insert(0) += 1;
    }
    (zones.into_values().max().unwrap_or(0), nodes.into_values().max().unwrap_or(0))
}

#[test]
fn the_size_of_the_cluster_chooses_the_profiles() {
    let of = |zones: &[Vec<Vec<u64>>]| profiles(&cluster(zones), &Settings::default());
    let node = || vec![1];
    assert_eq!(of(&[]), []);
    assert_eq!(of(&[vec![vec![1]]]), [Profile::RS_1_0]);
    assert_eq!(of(&[vec![vec![1, 1]]]), [Profile::RS_1_1]);
    assert_eq!(of(&[vec![node(), node(), node()]]), [Profile::RS_2_1, Profile::RS_1_2]);
    assert_eq!(of(&[vec![node(); 6]]), [Profile::RS_4_2, Profile::RS_1_2]);
    let asked = Settings { wide: Some(Profile { data: 8, parity: 3 }), ..Settings::default() };
    assert_eq!(profiles(&cluster(&[vec![node(); 11]]), &asked)[0], Profile { data: 8, parity: 3 });
    assert_eq!(
        profiles(&cluster(&[vec![node(); 6]]), &asked)[0],
        Profile::RS_4_2,
        "until 8+3 fits"
    );
}

#[test]
fn the_demo_survives_a_zone_and_loads_its_disks_evenly() {
    let map = demo();
    assert_eq!(map.wide, Some(Profile::RS_4_2));
    for group in map.groups.values() {
        let in_zone = if group.profile == Profile::RS_4_2 { 2 } else { 1 };
        assert_eq!(widest(&map, group), (in_zone, 1), "{group:?}");
    }
    for profile in [Profile::RS_4_2, Profile::RS_1_2] {
        let loads = loads(&map, profile);
        assert!(loads.values().all(|load| (61..=67).contains(load)), "{profile}: {loads:?}");
    }
    let distinct: BTreeSet<Vec<DiskId>> =
        map.groups_of(Profile::RS_4_2).map(|group| sorted(&group.homes)).collect();
    assert!(
        distinct.len() > 40,
        "only {} different sets of homes: a rebuild reads from few disks",
        distinct.len()
    );
}

fn sorted(homes: &[DiskId]) -> Vec<DiskId> {
    let mut homes = homes.to_vec();
    homes.sort();
    homes
}

#[test]
fn a_plan_depends_on_the_map_alone() {
    let map = cluster(&[vec![vec![1, 2], vec![3]], vec![vec![4, 5]], vec![vec![6]]]);
    assert_eq!(extend(&map, &Settings::default()), extend(&map.clone(), &Settings::default()));
}

#[test]
fn a_node_that_grows_to_a_cluster_closes_its_narrow_groups() {
    let mut map = planned(cluster(&[vec![vec![4]]]));
    for id in 2..=6 {
        add_node(&mut map, NodeId(id), "zone 0");
        add_disk(&mut map, NodeId(id), 4);
    }
    let before = map.groups.clone();
    let map = planned(map);
    assert_eq!(map.wide, Some(Profile::RS_4_2));
    let open: BTreeSet<Profile> =
        map.groups.values().filter(|group| group.open).map(|group| group.profile).collect();
    assert_eq!(open, BTreeSet::from([Profile::RS_1_2, Profile::RS_4_2]));
    assert!(
        before.iter().all(|(id, group)| map.groups[id].homes == group.homes),
        "nothing has moved"
    );
}

#[test]
fn disks_that_are_away_weaken_nothing() {
    let mut map = demo();
    for disk in map.disks.values_mut().filter(|disk| disk.node.0 > 2) {
        disk.state = DiskState::Suspect;
    }
    assert_eq!(extend(&map, &Settings::default()), None);
}

#[test]
fn a_dead_disk_s_slots_move_and_little_else() {
    let mut map = demo();
    let lost = *map.disks.keys().next().expect("there are twelve");
    let held: u64 =
        [Profile::RS_4_2, Profile::RS_1_2].iter().map(|&profile| loads(&map, profile)[&lost]).sum();
    map.disks.get_mut(&lost).expect("known").state = DiskState::Dead;
    let diff = rebalance(&map, &Settings::default()).expect("a disk is lost");
    apply(&mut map, &diff);
    assert!(map.groups.values().all(|group| !group.homes.contains(&lost)));
    let moved = u64::try_from(diff.moved.len()).expect("few");
    assert!(moved >= held && moved * 100 <= held * 105 + 200, "moved {moved}, held {held}");
}

#[test]
fn a_new_disk_gets_its_share_and_little_else_moves() {
    let mut map = demo();
    let node = NodeId(1);
    let fresh = add_disk(&mut map, node, 4);
    let diff = rebalance(&map, &Settings::default()).expect("a disk is empty");
    let before = map.clone();
    apply(&mut map, &diff);
    assert!(diff.added.is_empty(), "it moves, it does not append");
    let got: u64 = [Profile::RS_4_2, Profile::RS_1_2]
        .iter()
        .map(|&profile| loads(&map, profile)[&fresh])
        .sum();
    let gained = gained(&before, &map);
    let moved = u64::try_from(diff.moved.len()).expect("few");
    assert!(got > 60, "the new disk got {got}");
    assert!(moved * 100 <= gained * 105, "moved {moved} slots to gain {gained}");
    map.groups.values().for_each(|group| assert!(widest(&map, group).1 == 1, "{group:?}"));
}

/// A single machine holds all three copies until other machines join.
#[test]
fn d6_slots_that_lie_together_part_as_the_cluster_grows() {
    let mut map = planned(cluster(&[vec![vec![4, 4, 4]]]));
    assert!(map.groups.values().any(|group| widest(&map, group) == (3, 3)));
    for (id, zone) in (2..).zip(["zone 1", "zone 2", "zone 0", "zone 1", "zone 2"]) {
        add_node(&mut map, NodeId(id), zone);
        (0..3).for_each(|_| _ = add_disk(&mut map, NodeId(id), 4));
        while let Some(diff) = rebalance(&map, &Settings::default()) {
            apply(&mut map, &diff);
        }
    }
    for group in map.groups.values().filter(|group| group.open) {
        let (in_zone, in_node) = widest(&map, group);
        assert!(in_zone <= usize::from(group.profile.parity) && in_node == 1, "{group:?}");
    }
}

/// The slots that disks have gained: the fewest moves that any plan needs to reach these loads.
fn gained(before: &ClusterMap, after: &ClusterMap) -> u64 {
    let of = |profile| {
        let (old, new) = (loads(before, profile), loads(after, profile));
        new.into_iter().map(|(disk, load)| load.saturating_sub(old[&disk])).sum::<u64>()
    };
    of(Profile::RS_4_2) + of(Profile::RS_1_2)
}

#[test]
fn what_no_table_may_be_is_refused() {
    let map = demo();
    let broken = |change: &dyn Fn(&mut PlacementGroup)| {
        let mut map = map.clone();
        change(map.groups.values_mut().next().expect("there are some"));
        validate(&map)
    };
    assert!(broken(&|group| group.homes.truncate(5)).is_err());
    assert!(broken(&|group| group.homes[0] = group.homes[1]).is_err());
    assert!(broken(&|group| group.homes[0] = DiskId(7)).is_err());
    assert!(broken(&|group| group.profile.data = 0).is_err());
    assert!(broken(&|_| ()).is_ok());
    let none_open =
        |map: &mut ClusterMap| map.groups.values_mut().for_each(|group| group.open = false);
    let mut closed = map.clone();
    none_open(&mut closed);
    assert!(validate(&closed).is_err(), "new extents would have nowhere to go");
}

fn clusters() -> impl Strategy<Value = Vec<Vec<Vec<u64>>>> {
    let disks = prop::collection::vec(2_u64..8, 1..4);
    prop::collection::vec(prop::collection::vec(disks, 1..5), 1..5)
}

/// The disks of a node have loads in proportion to their weights, where the groups allow it. A disk
/// holds at most one slot of a group, and exactly one of each group that uses all disks of its
/// node.
fn neighbours_are_fair(map: &ClusterMap, profile: Profile) {
    let loads = loads(map, profile);
    let groups = u64::try_from(map.groups_of(profile).count()).expect("few");
    let mut nodes: BTreeMap<NodeId, Vec<&Disk>> = BTreeMap::new();
    map.disks.values().for_each(|disk| nodes.entry(disk.node).or_default().push(disk));
    for disks in nodes.values() {
        let total: u64 = disks.iter().map(|disk| loads[&disk.id]).sum();
        let weight: u64 = disks.iter().map(|disk| disk.capacity_bytes / TB).sum();
        let share = |disk: &Disk| total * (disk.capacity_bytes / TB) / weight;
        let all_stand_in =
            |group: &&PlacementGroup| disks.iter().all(|disk| group.homes.contains(&disk.id));
        let forced = u64::try_from(map.groups_of(profile).filter(all_stand_in).count());
        let forced = forced.expect("few");
        if disks.iter().all(|disk| share(disk) >= forced && share(disk) + 3 < groups) {
            disks.iter().for_each(|disk| is_fair(profile, disk, loads[&disk.id], share(disk)));
        }
    }
}

/// The tolerance is 5% or six slots, because small clusters have few groups and their node bounds
/// interfere. None of 4,000 random clusters deviated more.
fn is_fair(profile: Profile, disk: &Disk, load: u64, share: u64) {
    let error = share.abs_diff(load);
    assert!(
        error <= (share / 20).max(6),
        "{profile}: disk {} has {load}, its share is {share}",
        disk.id
    );
}

#[test]
fn nodes_of_a_zone_are_loaded_by_their_weight() {
    let weights = [2, 3, 4, 5, 6, 7, 2, 3, 4, 5, 6, 7];
    let map = planned(cluster(&[weights.iter().map(|&terabytes| vec![terabytes]).collect()]));
    for (profile, width) in [(Profile::RS_4_2, 6), (Profile::RS_1_2, 3)] {
        let (loads, groups) = (loads(&map, profile), map.groups_of(profile).count());
        let slots = u64::try_from(groups).expect("few") * width;
        for disk in map.disks.values() {
            let share = slots * (disk.capacity_bytes / TB) / weights.iter().sum::<u64>();
            is_fair(profile, disk, loads[&disk.id], share);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn every_cluster_gets_a_sound_table(zones in clusters()) {
        let map = planned(cluster(&zones));
        let nodes = map.nodes.len();
        for group in map.groups.values() {
            let (width, parity) = (usize::from(group.profile.width()), usize::from(group.profile.parity));
            let (in_zone, in_node) = widest(&map, group);
            let room_by = |most: usize| zones.iter().map(|zone| zone.len().min(most)).sum::<usize>();
            if room_by(parity) >= width {
                prop_assert!(in_zone <= parity, "{:?}", group);
            }
            if nodes >= width && room_by(parity) >= width {
                prop_assert_eq!(in_node, 1, "{:?}", group);
            }
        }
        for profile in profiles(&map, &Settings::default()) {
            neighbours_are_fair(&map, profile);
        }
        prop_assert_eq!(extend(&map, &Settings::default()), None, "a plan that is applied has nothing more to say");
    }

    #[test]
    fn growth_moves_nothing_and_comes_to_rest(zones in clusters(), more in prop::collection::vec(2_u64..8, 1..4)) {
        let mut map = planned(cluster(&zones));
        let before = map.groups.clone();
        add_node(&mut map, NodeId(99), "zone 0");
        for &terabytes in &more {
            add_disk(&mut map, NodeId(99), terabytes);
        }
        let diff = extend(&map, &Settings::default()).expect("the new disks have no groups");
        prop_assert!(diff.moved.is_empty());
        apply(&mut map, &diff);
        prop_assert!(before.iter().all(|(id, group)| map.groups[id].homes == group.homes));
        prop_assert_eq!(extend(&map, &Settings::default()), None);
    }
}

#[test]
fn new_clusters_get_the_best_profile_and_existing_ones_keep_theirs() {
    for (nodes, disks, best) in [
        (1, 2, ""),
        (1, 4, "2+2"),
        (1, 8, "4+2"),
        (2, 4, "2+2"),
        (3, 1, ""),
        (4, 1, ""),
        (3, 2, "4+2"),
        (4, 4, "4+2"),
    ] {
        let mut map = cluster(&[vec![vec![1; disks]; nodes]]);
        map.wide = None;
        assert_eq!(ashlar_placement::better_profile(&map), best.parse().ok(), "{nodes} x {disks}");
        map.wide = Some(profiles(&map, &Settings::default())[0]);
        assert_eq!(ashlar_placement::better_profile(&map), None, "{nodes} x {disks}");
    }
}

#[test]
fn a_placement_in_steps_gives_the_same_tables_wherever_it_is_interrupted() {
    let mut before = planned(cluster(&vec![vec![vec![4]]; 3]));
    for zone in 0..3 {
        add_node(&mut before, NodeId(10 + zone), &format!("zone {zone}"));
        add_disk(&mut before, NodeId(10 + zone), 4);
    }
    let whole = planned(before.clone());
    assert_ne!(whole.wide, before.wide);
    let mut map = before.clone();
    for step in in_steps(extend(&before, &Settings::default()).unwrap(), 30) {
        assert!(step.added.len() <= 30);
        assert_eq!(map.wide, before.wide, "the profile changes last");
        assert_eq!(planned(map.clone()).groups, whole.groups);
        apply(&mut map, &step);
    }
    assert_eq!((map.wide, map.groups), (whole.wide, whole.groups));
}

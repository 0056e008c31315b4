//! The choice of a group for an extent: it follows the id, live disks and free space, and changes
//! little when groups are appended.

use ashlar_placement::{Chooser, PerMille};
use ashlar_types::{ClusterMap, DiskId, Epoch, ExtentId, PgId, PlacementGroup, Profile, SessionId};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// Groups of 2+1, each on three disks of its own.
fn map_of(groups: u32) -> ClusterMap {
    let mut map = ClusterMap::default();
    for id in 0..groups {
        let homes = (0..3).map(|slot| DiskId(u128::from(id) * 10 + slot)).collect();
        let group = PlacementGroup {
            id: PgId(id),
            profile: Profile::RS_2_1,
            epoch: Epoch(1),
            homes,
            moving: None,
            open: true,
        };
        map.groups.insert(PgId(id), group);
    }
    map
}

fn extent(counter: u64) -> ExtentId {
    ExtentId { session: SessionId(7), counter }
}

fn group_of(disk: DiskId) -> u128 {
    disk.0 / 10
}

#[test]
fn extents_spread_over_the_groups() {
    let chooser = Chooser::new(&map_of(16));
    let mut counts: BTreeMap<PgId, u32> = BTreeMap::new();
    for at in 0..16_000 {
        let group =
            chooser.choose(extent(at), Profile::RS_2_1, &|_| true, &|_| 1000).expect("all live");
        *counts.entry(group.id).or_default() += 1;
    }
    assert_eq!(counts.len(), 16);
    assert!(counts.values().all(|count| (300..3000).contains(count)), "{counts:?}");
}

#[test]
fn live_groups_come_first_then_those_with_enough_then_none() {
    let chooser = Chooser::new(&map_of(4));
    let choose = |live: &dyn Fn(DiskId) -> bool| {
        chooser.choose(extent(1), Profile::RS_2_1, live, &|_| 1000).map(|group| group.id)
    };
    assert_eq!(choose(&|disk| group_of(disk) == 2), Some(PgId(2)));
    assert_eq!(
        choose(&|disk| group_of(disk) == 2 && disk.0 % 10 != 0),
        None,
        "2 of 3 live, k+1 are 3"
    );
    assert_eq!(chooser.choose(extent(1), Profile::RS_4_2, &|_| true, &|_| 1000), None);
    let copies = |mut map: ClusterMap| {
        map.groups.values_mut().for_each(|group| group.profile = Profile::RS_1_2);
        Chooser::new(&map)
    };
    let chooser = copies(map_of(4));
    let short = chooser.choose(
        extent(1),
        Profile::RS_1_2,
        &|disk| group_of(disk) == 3 && disk.0 % 10 != 0,
        &|_| 1000,
    );
    assert_eq!(
        short.map(|group| group.id),
        Some(PgId(3)),
        "two copies of three are enough to write"
    );
}

/// Groups of 4+2, each on six disks of its own.
fn wide_map_of(groups: u32) -> ClusterMap {
    let mut map = map_of(groups);
    for group in map.groups.values_mut() {
        group.profile = Profile::RS_4_2;
        group.homes = (0..6).map(|slot| DiskId(u128::from(group.id.0) * 10 + slot)).collect();
    }
    map
}

/// Six nodes with 4+2, one of which restarts. Without spreading, five disks would take all writes.
#[test]
fn l1_extents_spread_over_the_groups_also_while_a_home_of_each_is_away() {
    let chooser = Chooser::new(&wide_map_of(16));
    let lives = |disk: DiskId| disk.0 % 10 != 3;
    let counts = |emptiest: PerMille| {
        // Every group has a different amount of free space.
        let free = |disk| emptiest - PerMille::try_from(group_of(disk)).expect("small");
        let mut counts: BTreeMap<PgId, u32> = BTreeMap::new();
        for at in 0..16_000 {
            let group = chooser.choose(extent(at), Profile::RS_4_2, &lives, &free);
            *counts.entry(group.expect("five homes are enough").id).or_default() += 1;
        }
        counts
    };
    for emptiest in [900, 200] {
        let counts = counts(emptiest);
        assert_eq!(counts.len(), 16);
        assert!(counts.values().all(|count| (300..3000).contains(count)), "{counts:?}");
    }
}

/// Otherwise each write would cost milliseconds of CPU time while a node is offline.
#[test]
fn the_first_group_is_taken_also_where_all_lack_a_home() {
    let chooser = Chooser::new(&wide_map_of(1000));
    for (away, looked_at) in [(1, 1), (2, 0)] {
        let asked = Cell::new(0);
        let lives = |disk: DiskId| disk.0 % 10 >= away;
        let free = |_: DiskId| {
            asked.set(asked.get() + 1);
            900
        };
        let group = chooser.choose(extent(1), Profile::RS_4_2, &lives, &free);
        assert_eq!((group.is_some(), asked.get()), (looked_at > 0, looked_at * 5));
    }
}

#[test]
fn full_and_closed_groups_take_nothing_and_fuller_ones_take_less() {
    let mut map = map_of(4);
    map.groups.get_mut(&PgId(3)).expect("there").open = false;
    let chooser = Chooser::new(&map);
    let free = |disk: DiskId| match group_of(disk) {
        0 => 0,
        1 => 100,
        _ => 900,
    };
    let mut counts = [0_u32; 4];
    for at in 0..4000 {
        let group =
            chooser.choose(extent(at), Profile::RS_2_1, &|_| true, &free).expect("two have room");
        counts[usize::try_from(group.id.0).expect("small")] += 1;
    }
    assert_eq!((counts[0], counts[3]), (0, 0));
    assert!(counts[1] > 100 && counts[1] * 3 < counts[2], "{counts:?}");
}

#[test]
fn extents_go_around_slow_disks_to_groups_that_live_and_have_room() {
    let chooser = Chooser::new(&map_of(4));
    // One slow disk in each of the first two groups.
    let slow = BTreeSet::from([DiskId(1), DiskId(12)]);
    let choose = |at, live: &dyn Fn(DiskId) -> bool, free| {
        let group = chooser.choose_around(&slow, extent(at), Profile::RS_2_1, live, &|_| free);
        group.map(|group| group.id)
    };
    let chosen: BTreeSet<_> = (0..100).map(|at| choose(at, &|_| true, 1000)).collect();
    assert_eq!(chosen, BTreeSet::from([2, 3].map(|id| Some(PgId(id)))));
    assert_eq!(choose(1, &|disk| group_of(disk) != 2, 1000), Some(PgId(3)));
    assert_eq!(choose(1, &|disk| group_of(disk) < 2, 1000), None);
    assert_eq!(choose(1, &|_| true, 0), None);
}

/// A nearly full group is still preferred to one with a slow disk.
#[test]
fn extents_go_around_slow_disks_also_where_little_is_free() {
    let chooser = Chooser::new(&map_of(4));
    let slow = BTreeSet::from([DiskId(1), DiskId(12)]);
    let free = |disk| if group_of(disk) == 2 { 21 } else { 20 };
    let choose = |at| {
        let group = chooser.choose_around(&slow, extent(at), Profile::RS_2_1, &|_| true, &free);
        group.map(|group| group.id)
    };
    let mut counts: BTreeMap<Option<PgId>, u32> = BTreeMap::new();
    (0..1000).for_each(|at| *counts.entry(choose(at)).or_default() += 1);
    let [roomier, fuller] = [2, 3].map(|id| counts.remove(&Some(PgId(id))).unwrap_or(0));
    assert!(roomier > 900 && fuller > 0 && counts.is_empty(), "{roomier} {fuller} {counts:?}");
}

#[test]
fn appended_groups_take_their_part_from_all_and_nothing_else_changes() {
    let (old, new) = (Chooser::new(&map_of(16)), Chooser::new(&map_of(20)));
    let choose = |chooser: &Chooser, at| {
        chooser.choose(extent(at), Profile::RS_2_1, &|_| true, &|_| 1000).expect("all live").id
    };
    let changed: Vec<PgId> = (0..4000)
        .filter(|&at| choose(&old, at) != choose(&new, at))
        .map(|at| choose(&new, at))
        .collect();
    assert!(changed.iter().all(|id| id.0 >= 16), "an extent only ever goes to a new group instead");
    assert!(
        (300..1700).contains(&changed.len()),
        "{} of 4000 changed, a fifth is expected",
        changed.len()
    );
}

#[test]
fn the_order_of_the_ring_is_frozen() {
    let order: Vec<u32> = Chooser::new(&map_of(6))
        .preference(extent(1), Profile::RS_2_1)
        .map(|group| group.id.0)
        .collect();
    assert_eq!(order, [3, 4, 0, 5, 1, 2]);
}

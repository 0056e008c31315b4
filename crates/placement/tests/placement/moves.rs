//! The scheduling of slot moves: the most urgent first, few per disk, none without a source, and
//! none to a full disk. The moves end with every slot on a usable disk.

use crate::clusters::{add_disk, add_node, apply, cluster, demo, planned};
use ashlar_placement::{
    MoveLimits, Reach, Settings, are_moves_left, elsewhere, extend_beside, outlook, schedule,
    validate,
};
use ashlar_types::{
    ClusterMap, DiskId, DiskState, Job, Margin, Pause, Pauses, PgId, PlacementGroup, Profile,
    SlotMove, WorkKind, urgency,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// A `Reach` with the given offline disks, full disks, pauses and stalled moves.
#[derive(Default)]
struct Known {
    away: BTreeSet<DiskId>,
    full: BTreeSet<DiskId>,
    paused: Pauses,
    waiting: BTreeSet<PgId>,
}

impl Reach for Known {
    fn is_there(&self, disk: DiskId) -> bool {
        !self.away.contains(&disk)
    }

    fn takes(&self, disk: DiskId) -> bool {
        !self.away.contains(&disk) && !self.full.contains(&disk)
    }

    fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.paused.hold(kind, margin)
    }

    fn has_to_wait(&self, group: PgId, _to: DiskId) -> bool {
        self.waiting.contains(&group)
    }
}

fn with_paused(kind: WorkKind) -> Known {
    let paused = Pauses(vec![Pause { kind, since_ms: 0, until_ms: None, all: false }]);
    Known { paused, ..Known::default() }
}

fn all_there() -> Known {
    Known::default()
}

fn set(map: &mut ClusterMap, disk: DiskId, state: DiskState) {
    map.disks.get_mut(&disk).expect("known").state = state;
}

fn begin(map: &mut ClusterMap, step: SlotMove) {
    let group = map.groups.get_mut(&step.group).expect("known");
    assert_eq!(group.epoch, step.epoch);
    assert!(!group.homes.contains(&step.to), "the root refuses that: {step:?}");
    (group.moving, group.epoch) = (Some((step.slot, step.to)), group.epoch.next());
}

/// Completes the group's move.
fn switch(group: &mut PlacementGroup) {
    let Some((slot, to)) = group.moving.take() else { return };
    group.homes[usize::from(slot.0)] = to;
    group.epoch = group.epoch.next();
}

/// Runs moves until none is left, and returns their number.
fn work_off(map: &mut ClusterMap, known: &Known) -> usize {
    let mut moved = 0;
    loop {
        let steps = schedule(map, MoveLimits::default(), known);
        if steps.is_empty() {
            return moved;
        }
        moved += steps.len();
        assert!(moved < 100_000, "moves do not end");
        steps.into_iter().for_each(|step| begin(map, step));
        map.groups.values_mut().for_each(switch);
        assert_eq!(validate(map), Ok(()));
    }
}

fn homes_on(map: &ClusterMap, disk: DiskId) -> usize {
    map.groups.values().filter(|group| group.homes.contains(&disk)).count()
}

fn some_disk(map: &ClusterMap) -> DiskId {
    *map.disks.keys().next().expect("there are disks")
}

#[test]
fn where_all_have_their_share_nothing_moves() {
    let map = demo();
    assert_eq!(schedule(&map, MoveLimits::default(), &all_there()), []);
    assert!(!are_moves_left(&map));
}

#[test]
fn a_disk_that_drains_is_emptied_and_few_slots_leave_it_at_once() {
    let mut map = demo();
    let disk = some_disk(&map);
    let before = homes_on(&map, disk);
    set(&mut map, disk, DiskState::Draining);
    let steps = schedule(&map, MoveLimits::default(), &all_there());
    assert_eq!(steps.len(), MoveLimits::default().from_a_disk);
    steps.into_iter().for_each(|step| begin(&mut map, step));
    assert_eq!(schedule(&map, MoveLimits::default(), &all_there()), [], "what moves counts");
    map.groups.values_mut().for_each(switch);
    let moved = 2 + work_off(&mut map, &all_there());
    assert_eq!((homes_on(&map, disk), moved), (0, before), "and nothing else moves");
    assert!(!are_moves_left(&map));
}

#[test]
fn l1_slots_that_have_to_wait_keep_no_others_from_leaving_a_disk_unless_they_are_many() {
    let (mut map, mut known, mut begun) = (demo(), all_there(), Vec::new());
    let disk = some_disk(&map);
    set(&mut map, disk, DiskState::Draining);
    loop {
        let steps = schedule(&map, MoveLimits::default(), &known);
        if steps.is_empty() {
            break;
        }
        begun.push(steps.len());
        for step in steps {
            begin(&mut map, step);
            known.waiting.insert(step.group);
        }
    }
    assert_eq!(begun, [2; 5], "two move, and eight are aside");
}

#[test]
fn what_is_lost_comes_before_what_is_drained() {
    let mut map = demo();
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    set(&mut map, disks[0], DiskState::Draining);
    set(&mut map, disks[5], DiskState::Dead);
    let one = MoveLimits { to_a_disk: 1, from_a_disk: 1 };
    let steps = schedule(&map, one, &all_there());
    let leaves = |step: &SlotMove| map.groups[&step.group].homes[usize::from(step.slot.0)];
    assert_eq!(leaves(&steps[0]), disks[5]);
    let mut targets = BTreeMap::new();
    steps.iter().for_each(|step| *targets.entry(step.to).or_insert(0) += 1);
    assert!(targets.values().all(|&count| count == 1), "{targets:?}");
}

const WITHOUT_LIMIT: MoveLimits = MoveLimits { to_a_disk: 999, from_a_disk: 999 };

#[test]
fn d4_moves_begin_in_the_order_of_what_survives_least() {
    let mut map = demo();
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    set(&mut map, disks[0], DiskState::Dead);
    set(&mut map, disks[2], DiskState::Dead);
    set(&mut map, disks[4], DiskState::Draining);
    let node = map.disks[&disks[0]].node;
    add_disk(&mut map, node, 8);
    let cause = |step: &SlotMove| {
        let (cause, margin) = map.cause_of_move(&map.groups[&step.group], step.slot);
        (cause.kind, margin)
    };
    let mut begun: Vec<_> = schedule(&map, WITHOUT_LIMIT, &all_there()).iter().map(cause).collect();
    assert!(begun.is_sorted_by_key(|&(kind, margin)| urgency(kind, margin)), "{begun:?}");
    begun.dedup();
    let (rebuild, drain) = (WorkKind::Rebuild, (WorkKind::Drain, None));
    let wanted = [(rebuild, Some(0)), (rebuild, Some(1)), drain, (WorkKind::Rebalance, None)];
    assert_eq!(begun, wanted);
}

#[test]
fn what_is_paused_does_not_begin_and_takes_no_place_from_others() {
    let mut map = planned(cluster(&[vec![vec![4]; 9]]));
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    let one = MoveLimits { to_a_disk: 1, from_a_disk: 1 };
    set(&mut map, disks[0], DiskState::Draining);
    let step = schedule(&map, one, &all_there())[0];
    begin(&mut map, step);
    let paused = with_paused(WorkKind::Drain);
    assert_eq!(schedule(&map, WITHOUT_LIMIT, &paused), []);

    let is_apart = |disk: &&DiskId| !map.groups[&step.group].names(**disk);
    let other = *disks[1..].iter().find(is_apart).expect("a group has six of the nine disks");
    set(&mut map, other, DiskState::Dead);
    let come_there = |known: &Known| {
        let steps = schedule(&map, one, known);
        steps.iter().filter(|begun| begun.to == step.to).count()
    };
    assert_eq!((come_there(&all_there()), come_there(&paused)), (0, 1));
}

fn jobs(map: &ClusterMap, known: &Known) -> Vec<Job> {
    outlook(map, MoveLimits::default(), known).jobs
}

#[test]
fn what_has_to_move_is_counted_and_says_what_holds_it_up() {
    let mut map = demo();
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    assert_eq!(jobs(&map, &all_there()), []);
    set(&mut map, disks[0], DiskState::Dead);
    set(&mut map, disks[5], DiskState::Draining);
    let told = |known: &Known| -> Vec<_> {
        let told = |job: Job| {
            let left = usize::try_from(job.left).expect("few");
            (job.cause.kind, job.cause.disk, left, job.margin, job.held_up.is_some())
        };
        jobs(&map, known).into_iter().map(told).collect()
    };
    let [dead, drained] = [0, 5].map(|at| homes_on(&map, disks[at]));
    let wanted = |is_held| {
        [
            (WorkKind::Rebuild, Some(disks[0]), dead, Some(1), is_held),
            (WorkKind::Drain, Some(disks[5]), drained, None, is_held),
        ]
    };
    assert_eq!(told(&all_there()), wanted(false));
    let full = Known { full: disks.iter().copied().collect(), ..Known::default() };
    assert_eq!(told(&full), wanted(true), "there is no place for it");
    let paused = told(&with_paused(WorkKind::Drain));
    assert_eq!(paused, wanted(false), "it is all there, and nothing but the pause holds it up");
}

#[test]
fn a_disk_without_room_gets_nothing_and_others_take_its_part() {
    let mut map = demo();
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    set(&mut map, disks[0], DiskState::Dead);
    // The full disks: the remaining ones of one node, and one of each other node.
    let known = Known { full: [disks[2], disks[5], disks[7]].into(), ..Known::default() };
    let before: Vec<usize> = disks.iter().map(|&disk| homes_on(&map, disk)).collect();
    work_off(&mut map, &known);
    assert_eq!(homes_on(&map, disks[0]), 0);
    for at in [2, 5, 7] {
        assert_eq!(homes_on(&map, disks[at]), before[at], "it keeps what it has");
    }
}

#[test]
fn a_new_disk_gets_its_share_once_it_takes_shards() {
    let mut map = planned(cluster(&[vec![vec![4], vec![4], vec![4], vec![4]]]));
    add_node(&mut map, ashlar_types::NodeId(9), "zone 0");
    let new = add_disk(&mut map, ashlar_types::NodeId(9), 4);
    let full = Known { full: [new].into(), ..Known::default() };
    assert_eq!(schedule(&map, MoveLimits::default(), &full), []);
    work_off(&mut map, &all_there());
    let groups = map.groups_of(Profile::RS_2_1).count();
    let share = groups * 3 / 5;
    let has = map.groups_of(Profile::RS_2_1).filter(|group| group.homes.contains(&new)).count();
    // A deficit that is too small to start a rebalance may remain.
    assert!(has.abs_diff(share) <= 6, "{has} of {share}");
}

/// As under throttling, each move finishes before the next one starts.
#[test]
fn slots_that_move_one_by_one_leave_new_disks_little_behind_and_appended_groups_make_it_up() {
    let (mut map, node) = (demo(), ashlar_types::NodeId(9));
    add_node(&mut map, node, "zone 0");
    let new = [(); 2].map(|()| add_disk(&mut map, node, 4));
    let mut was_more_wanted = false;
    while let Some(&step) = schedule(&map, MoveLimits::default(), &all_there()).first() {
        begin(&mut map, step);
        was_more_wanted = !schedule(&map, MoveLimits::default(), &all_there()).is_empty();
        map.groups.values_mut().for_each(switch);
    }
    assert!(!are_moves_left(&map));
    assert!(was_more_wanted, "so who decides from the map before the last begins one more");
    let behind = |map: &ClusterMap| {
        let in_zone = map.disks.values().filter(|disk| map.nodes[&disk.node].zone == "zone 0");
        let share = in_zone.map(|disk| homes_on(map, disk.id)).sum::<usize>() / 6;
        new.map(|disk| share.saturating_sub(homes_on(map, disk)))
    };
    assert!(behind(&map).iter().all(|slots| *slots < 2 * 6), "of two tables: {:?}", behind(&map));
    let map = planned(map);
    assert!(behind(&map).iter().all(|slots| *slots <= 2), "{:?}", behind(&map));
}

/// Their data will be re-encoded, so moving it first would write it twice. Re-encoding needs free
/// space, however.
#[test]
fn slots_of_closed_groups_leave_only_disks_that_are_drained_or_have_no_room() {
    let mut map = planned(cluster(&[vec![vec![4, 4]; 3]]));
    let old: Vec<DiskId> = map.disks.keys().copied().collect();
    for node in (4..=6).map(ashlar_types::NodeId) {
        add_node(&mut map, node, "zone 0");
        (0..2).for_each(|_| _ = add_disk(&mut map, node, 4));
    }
    let mut map = planned(map);
    assert_eq!(map.wide, Some(Profile::RS_4_2));
    let closed = |map: &ClusterMap| -> Vec<usize> {
        let on = |disk: &DiskId| {
            map.groups_of(Profile::RS_2_1).filter(|group| group.homes.contains(disk)).count()
        };
        old.iter().map(on).collect()
    };
    let before = closed(&map);
    assert!(before.iter().all(|&slots| slots > 0), "{before:?}");
    work_off(&mut map, &all_there());
    assert_eq!(closed(&map), before);
    work_off(&mut map, &Known { full: [old[0]].into(), ..Known::default() });
    let after = closed(&map);
    assert!(after[0] < before[0] && after[1..] == before[1..], "{after:?}");
    set(&mut map, old[1], DiskState::Draining);
    work_off(&mut map, &all_there());
    let drained = closed(&map);
    assert!(drained[1] == 0 && drained[2..] == before[2..], "{drained:?}");
}

/// Three copies are in one zone, two of them on one node. A disk stays in the group until its slot
/// has left.
#[test]
fn l1_no_slot_is_sent_to_a_disk_that_another_one_of_its_group_has_yet_to_leave() {
    let mut map = planned(cluster(&[vec![vec![8, 1, 2], vec![8, 8, 4]]]));
    let node = ashlar_types::NodeId(9);
    add_node(&mut map, node, "zone 1");
    [8, 8, 2].into_iter().for_each(|terabytes| _ = add_disk(&mut map, node, terabytes));
    work_off(&mut map, &all_there());
    assert!(!are_moves_left(&map));
}

#[test]
fn a_move_begins_only_if_enough_lists_and_sources_can_be_reached() {
    let mut map = planned(cluster(&[vec![vec![4], vec![4], vec![4], vec![4], vec![4]]]));
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    set(&mut map, disks[0], DiskState::Dead);
    let known = Known { away: [disks[1]].into(), ..Known::default() };
    for step in schedule(&map, MoveLimits { to_a_disk: 999, from_a_disk: 999 }, &known) {
        let group = &map.groups[&step.group];
        let others = group.homes.iter().filter(|&&home| home != disks[0]);
        let there = others.filter(|&&home| home != disks[1]).count();
        assert!(there >= usize::from(group.profile.data.max(group.profile.parity)), "{group:?}");
        assert_ne!(step.to, disks[1]);
    }
}

/// Two of six disks are offline, too many to be declared dead automatically. Moves to their
/// replacements wait for the old disks, so without added groups no write would reach a quorum.
#[test]
fn l1_new_disks_are_used_also_if_all_that_is_to_move_to_them_waits_for_disks_that_are_away() {
    let mut map = planned(cluster(&[vec![vec![4]; 6]]));
    let old: Vec<(DiskId, ashlar_types::NodeId)> =
        map.disks.values().take(2).map(|disk| (disk.id, disk.node)).collect();
    for &(_, node) in &old {
        add_disk(&mut map, node, 4);
    }
    let settings = Settings::default();
    assert_eq!(extend_beside(&map, &settings, &all_there()), None, "first it moves");

    let known = Known { away: old.iter().map(|(disk, _)| *disk).collect(), ..Known::default() };
    let waits = |step: &SlotMove| {
        let home = map.groups[&step.group].homes[usize::from(step.slot.0)];
        known.away.contains(&home)
    };
    // One move has already started, and occupies its group.
    let begun = schedule(&map, WITHOUT_LIMIT, &all_there()).into_iter().find(waits);
    begin(&mut map, begun.expect("they have more than their share"));
    loop {
        let steps = schedule(&map, WITHOUT_LIMIT, &known);
        if steps.is_empty() {
            break;
        }
        assert_eq!(extend_beside(&map, &settings, &known), None, "some can still move");
        for step in steps {
            begin(&mut map, step);
            switch(map.groups.get_mut(&step.group).expect("known"));
        }
    }
    let wide = |map: &ClusterMap| {
        let is_whole =
            |group: &&PlacementGroup| group.homes.iter().all(|home| known.is_there(*home));
        map.groups_of(Profile::RS_4_2).filter(is_whole).count()
    };
    assert_eq!(wide(&map), 0);
    let diff = extend_beside(&map, &settings, &known).expect("nothing goes on");
    apply(&mut map, &diff);
    assert!(wide(&map) > 0);
    assert_eq!(extend_beside(&map, &settings, &known), None, "that is all");
}

/// An operator has declared disks dead without which some groups are unreadable. Their data is
/// lost, but every group must recover.
#[test]
fn l1_slots_get_other_homes_also_where_more_than_m_disks_of_a_group_are_lost() {
    let mut map = demo();
    let disks: Vec<DiskId> = map.disks.keys().copied().collect();
    let dead = [disks[0], disks[2], disks[4]];
    dead.iter().for_each(|disk| set(&mut map, *disk, DiskState::Dead));
    let is_lost = |group: &PlacementGroup| {
        let left = group.homes.iter().filter(|home| !dead.contains(home)).count();
        left < usize::from(group.profile.data)
    };
    let lost: BTreeSet<PgId> =
        map.groups.values().filter(|group| is_lost(group)).map(|group| group.id).collect();
    assert!(!lost.is_empty());
    // A remaining disk that is offline may still be able to list the lost shards.
    let known = Known { away: [disks[6]].into(), ..Known::default() };
    let steps = schedule(&map, WITHOUT_LIMIT, &known);
    let homes = |step: &SlotMove| &map.groups[&step.group].homes;
    let leaves_lost = |step: &&SlotMove| {
        lost.contains(&step.group) && dead.contains(&homes(step)[usize::from(step.slot.0)])
    };
    let begun: Vec<&SlotMove> = steps.iter().filter(leaves_lost).collect();
    assert!(!begun.is_empty());
    assert!(begun.iter().all(|step| !homes(step).contains(&disks[6])));
    work_off(&mut map, &all_there());
    assert_eq!(dead.map(|disk| homes_on(&map, disk)), [0; 3]);
    assert!(!are_moves_left(&map));

    let mut alone = planned(cluster(&[vec![vec![4]]]));
    add_node(&mut alone, ashlar_types::NodeId(9), "zone 0");
    add_disk(&mut alone, ashlar_types::NodeId(9), 4);
    let first = some_disk(&alone);
    set(&mut alone, first, DiskState::Dead);
    work_off(&mut alone, &all_there());
    assert_eq!(homes_on(&alone, first), 0);
}

#[test]
fn where_the_target_is_lost_the_slot_goes_elsewhere() {
    let mut map = demo();
    let disk = some_disk(&map);
    set(&mut map, disk, DiskState::Draining);
    let step = schedule(&map, MoveLimits::default(), &all_there())[0];
    begin(&mut map, step);
    set(&mut map, step.to, DiskState::Dead);
    let again = schedule(&map, MoveLimits { to_a_disk: 999, from_a_disk: 999 }, &all_there());
    let other = again.iter().find(|other| other.group == step.group).expect("it goes on");
    assert_eq!(other.slot, step.slot);
    assert_ne!(other.to, step.to);
}

#[test]
fn l1_where_the_target_takes_nothing_more_the_slot_goes_to_another_disk_or_back_home() {
    let mut map = demo();
    let disk = some_disk(&map);
    set(&mut map, disk, DiskState::Draining);
    let step = schedule(&map, MoveLimits::default(), &all_there())[0];
    begin(&mut map, step);
    let go = |takes: &dyn Fn(DiskId) -> bool| elsewhere(&map, step.group, step.slot, takes);
    let other = go(&|_| true).expect("there are others");
    assert!(!map.groups[&step.group].names(other), "{other} has a slot of the group");
    assert_eq!(go(&|other| other == disk), Some(disk), "only its home takes anything");
    assert_eq!(go(&|_| false), None);
}

#[test]
fn where_the_slot_need_not_leave_a_move_to_a_lost_disk_is_taken_back() {
    let mut map = planned(cluster(&[vec![vec![4], vec![4], vec![4]]]));
    let node = ashlar_types::NodeId(1);
    let new = add_disk(&mut map, node, 4);
    let step = schedule(&map, MoveLimits::default(), &all_there())[0];
    assert_eq!(step.to, new);
    let home = map.groups[&step.group].homes[usize::from(step.slot.0)];
    begin(&mut map, step);
    set(&mut map, new, DiskState::Dead);
    assert!(are_moves_left(&map));
    let back = schedule(&map, MoveLimits::default(), &all_there());
    let epoch = step.epoch.next();
    assert_eq!(back, [SlotMove { to: home, epoch, ..step }], "there is no other place for it");
}

proptest! {
    /// Under any mix of dead, draining, new and full disks the moves terminate, and a slot stays
    /// misplaced only if it has no eligible target.
    #[test]
    fn moves_end(
        sizes in prop::collection::vec(1_u64..9, 4..9),
        states in prop::collection::vec(0_u8..6, 4..9),
        joining in 0_usize..3,
    ) {
        let mut map = planned(cluster(&[sizes.iter().map(|&size| vec![size]).collect()]));
        for at in 0..joining {
            let id = ashlar_types::NodeId(100 + u64::try_from(at).expect("few"));
            add_node(&mut map, id, "zone 0");
            add_disk(&mut map, id, 8);
        }
        let disks: Vec<DiskId> = map.disks.keys().copied().collect();
        let mut known = Known::default();
        for (&disk, state) in disks.iter().zip(states) {
            match state {
                0 => set(&mut map, disk, DiskState::Dead),
                1 => set(&mut map, disk, DiskState::Draining),
                2 => drop(known.full.insert(disk)),
                _ => {}
            }
        }
        let before: BTreeMap<DiskId, usize> =
            disks.iter().map(|&disk| (disk, homes_on(&map, disk))).collect();
        work_off(&mut map, &known);
        for disk in &known.full {
            prop_assert!(homes_on(&map, *disk) <= before[disk], "it takes nothing");
        }
        prop_assert!(map.groups.values().all(|group| group.moving.is_none()));
        prop_assert!(!known.full.is_empty() || !are_moves_left(&map), "what can move has moved");
    }
}

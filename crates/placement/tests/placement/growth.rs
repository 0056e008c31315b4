//! The planner with a model of bytes: clusters are written to, grow and lose disks.

#![expect(clippy::cast_precision_loss, reason = "ratios of byte counts")]

use crate::clusters::{add_disk, add_node, apply, cluster, planned};
use ashlar_placement::{
    Devices, MoveLimits, Planner, Reach, Settings, SlotSizes, outlook, validate,
};
use ashlar_types::{ClusterMap, Disk, DiskId, DiskState, NodeId, PgId, Profile, Slot, WorkKind};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

const EQUAL: &[u64] = &[8];
const UNEQUAL: &[u64] = &[8, 12, 16];

struct Model {
    map: ClusterMap,
    sizes: SlotSizes,
    filling: BTreeSet<DiskId>,
    slots_at_once: usize,
}

impl Reach for Model {
    fn is_there(&self, disk: DiskId) -> bool {
        self.map.is_read(disk)
    }

    fn takes(&self, disk: DiskId) -> bool {
        self.map.is_read(disk)
    }

    fn sizes(&self) -> &SlotSizes {
        &self.sizes
    }

    fn is_filling(&self, disk: DiskId) -> bool {
        self.filling.contains(&disk)
    }
}

/// The result of a rebalance.
#[derive(Debug)]
struct Figures {
    /// The largest deviation of a disk from the mean fill.
    deviation: f64,
    /// Bytes moved, relative to what the disks below the mean lacked.
    moved: f64,
    /// Bytes that the first plan announced, relative to those moved.
    announced: f64,
}

impl Figures {
    #[track_caller]
    fn check(&self) {
        assert!(self.deviation <= 0.1 && self.moved <= 1.2, "{self:?}");
        assert!((0.85..1.15).contains(&self.announced), "{self:?}");
    }
}

impl Model {
    /// A cluster that is half full.
    fn new(nodes: usize, terabytes: &[u64]) -> Self {
        let mut model = Self::empty(nodes, 1, terabytes);
        model.write_up_to(50);
        model
    }

    fn empty(disks: usize, per_node: usize, terabytes: &[u64]) -> Self {
        let sizes = SlotSizes::default();
        let mut model =
            Self { map: cluster(&[]), sizes, filling: BTreeSet::new(), slots_at_once: 4 };
        model.add(disks, per_node, terabytes);
        model.map = planned(model.map);
        model
    }

    fn add(&mut self, disks: usize, per_node: usize, terabytes: &[u64]) {
        for (at, &size) in terabytes.iter().cycle().take(disks).enumerate() {
            let is_first = at.is_multiple_of(per_node);
            let node = NodeId(self.map.nodes.len() as u64 + u64::from(is_first));
            add_node(&mut self.map, node, "zone");
            add_disk(&mut self.map, node, size);
        }
    }

    fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.map.disks.values().filter(|disk| disk.state == DiskState::Healthy)
    }

    fn lose_oldest_disk(&mut self) {
        let disk = self.disks().next().expect("there are disks").id;
        self.map.disks.get_mut(&disk).expect("known").state = DiskState::Dead;
    }

    fn stored_and_capacity(&self) -> (u64, u64) {
        let groups = self.map.groups.values();
        let stored = groups.map(|group| self.sizes.of(group.id) * group.homes.len() as u64);
        (stored.sum(), self.disks().map(|disk| disk.capacity_bytes).sum())
    }

    /// A group's part of the writes varies by about a quarter, like its part of the ring. Small extents get a few percent.
    fn write_up_to(&mut self, percent: u64) {
        let weight = |id: PgId| {
            let factor = if self.map.groups[&id].profile == Profile::RS_1_2 { 1 } else { 20 };
            factor * (57 + xxh3_64(&id.0.to_le_bytes()) % 87)
        };
        let groups = || self.map.groups.values();
        let weights: u64 = groups().map(|group| weight(group.id) * group.homes.len() as u64).sum();
        let (stored, capacity) = self.stored_and_capacity();
        let unit = (capacity / 100 * percent - stored) / weights;
        self.sizes = groups()
            .map(|group| (group.id, self.sizes.of(group.id) + unit * weight(group.id)))
            .collect();
    }

    /// The bytes on each disk, and what it would hold at the mean fill.
    fn loads(&self) -> Vec<(f64, f64)> {
        let (stored, capacity) = self.stored_and_capacity();
        let share = |disk: &Disk| disk.capacity_bytes as f64 * stored as f64 / capacity as f64;
        self.disks().map(|disk| (self.sizes.on(&self.map, disk.id) as f64, share(disk))).collect()
    }

    fn deviation(&self) -> f64 {
        self.loads().iter().map(|(held, share)| (held / share - 1.0).abs()).fold(0.0, f64::max)
    }

    /// Slots are indivisible, so a disk with few of them may be one slot away from its share.
    #[track_caller]
    fn check_within_one_slot(&self) {
        let slot = self.map.groups.keys().map(|&id| self.sizes.of(id)).max().unwrap_or(0) as f64;
        for (held, share) in self.loads() {
            assert!((held - share).abs() <= slot.max(0.1 * share), "{held} instead of {share}");
        }
    }

    /// Replaces the contents with `extents` of 4+2 in random groups.
    fn scatter(&mut self, extents: Range<u64>, shard_bytes: u64) {
        let ids: Vec<PgId> = self.map.groups_of(Profile::RS_4_2).map(|group| group.id).collect();
        let mut sizes = BTreeMap::new();
        for extent in extents {
            let score = |id: &&PgId| xxh3_64(&((extent << 32) | u64::from(id.0)).to_le_bytes());
            let id = *ids.iter().max_by_key(score).expect("there are groups");
            *sizes.entry(id).or_default() += shard_bytes;
        }
        self.sizes = sizes.into_iter().collect();
    }

    /// Six nodes with two disks each, of which one is lost. Only the groups of one other disk have data: `bytes` per disk at most.
    fn skewed_and_degraded(bytes: u64) -> Self {
        let mut model = Self::empty(12, 2, EQUAL);
        model.lose_oldest_disk();
        let full = model.disks().last().expect("there are disks").id;
        let groups = || model.map.groups_of(Profile::RS_4_2).filter(|group| group.names(full));
        let slot_bytes = bytes / groups().count() as u64;
        model.sizes = groups().map(|group| (group.id, slot_bytes)).collect();
        model
    }

    /// Plans and moves in rounds, as the root leader does, until nothing is left.
    fn settle(&mut self) -> Figures {
        let minimum: f64 = self.loads().iter().map(|(held, share)| (share - held).max(0.0)).sum();
        let limits = MoveLimits { to_a_disk: self.slots_at_once, from_a_disk: self.slots_at_once };
        let (mut moved, mut announced) = (0, None);
        for round in 0.. {
            assert!(round < 500, "moves do not end");
            let plan = outlook(&self.map, limits, self);
            announced
                .get_or_insert_with(|| plan.jobs.iter().map(|job| job.left_bytes).sum::<u64>());
            plan.track_filling(&self.map, &mut self.filling);
            if plan.jobs.is_empty() {
                break;
            }
            for step in plan.steps {
                let group = self.map.groups.get_mut(&step.group).expect("known");
                group.homes[usize::from(step.slot.0)] = step.to;
                moved += self.sizes.of(step.group);
            }
        }
        assert_eq!(validate(&self.map), Ok(()));
        let diff = Planner::new(&self.map, &Devices::default()).even_writes(&Settings::default());
        if let Some(diff) = diff {
            apply(&mut self.map, &diff);
        }
        let left = outlook(&self.map, limits, self).jobs;
        assert!(left.iter().all(|job| job.left_bytes == 0), "data moves again: {left:?}");
        let (moved, announced) = (moved as f64, announced.unwrap_or(0) as f64);
        Figures {
            deviation: self.deviation(),
            moved: moved / minimum,
            announced: announced / moved,
        }
    }
}

#[test]
fn disks_are_even_after_each_doubling_with_or_without_writes_between() {
    for (first, terabytes) in [(6, EQUAL), (9, UNEQUAL)] {
        for writes in [false, true] {
            let mut model = Model::new(first, terabytes);
            for _ in 0..2 {
                model.add(model.map.disks.len(), 1, terabytes);
                model.settle().check();
                if writes {
                    model.write_up_to(50);
                    assert!(model.deviation() <= 0.1, "later writes: {}", model.deviation());
                }
            }
        }
    }
}

#[test]
fn disks_are_even_after_small_expansions_and_losses() {
    let mut model = Model::new(12, UNEQUAL);
    for terabytes in [20, 4, 16] {
        model.add(1, 1, &[terabytes]);
        model.settle().check();
        model.lose_oldest_disk();
        model.settle().check();
    }
}

#[test]
fn one_new_disk_causes_no_moves_between_the_old_ones() {
    for disks in [10, 100] {
        let mut model = Model::new(disks, EQUAL);
        model.settle();
        let before = model.map.clone();
        model.add(1, 1, EQUAL);
        model.settle().check();
        for (old, new) in before.groups.values().zip(model.map.groups.values()) {
            let mut homes = old.homes.iter().zip(&new.homes);
            assert!(homes.all(|(old, new)| old == new || !before.disks.contains_key(new)));
        }
    }
}

#[test]
fn a_cluster_that_was_balanced_by_slot_counts_levels_out() {
    for writes in [false, true] {
        let mut model = Model::new(6, EQUAL);
        for disks in [6, 12] {
            model.add(disks, 1, EQUAL);
            let sizes = std::mem::take(&mut model.sizes);
            model.settle();
            model.sizes = sizes;
            if writes {
                model.write_up_to(40);
            }
        }
        assert!(model.deviation() > 0.2, "{}", model.deviation());
        model.settle().check();
        model.write_up_to(70);
        assert!(model.deviation() <= 0.1, "later writes: {}", model.deviation());
    }
}

#[test]
fn moves_end_when_slots_are_larger_than_the_share_of_a_disk() {
    for groups in [1, 2, 3, 5, 9, 17] {
        let mut model = Model::new(6, EQUAL);
        model.sizes = (0..groups).map(|id| (PgId(id), u64::from(id * id + 1) << 30)).collect();
        model.add(8, 2, UNEQUAL);
        model.settle();
        model.check_within_one_slot();
    }
}

#[test]
fn sixteenfold_growth_without_writes_leaves_disks_within_one_slot() {
    let mut model = Model { slots_at_once: 16, ..Model::new(6, EQUAL) };
    for _ in 0..4 {
        model.add(model.map.disks.len(), 1, EQUAL);
        let figures = model.settle();
        assert!(figures.moved <= 1.2, "{figures:?}");
        model.check_within_one_slot();
    }
}

#[test]
fn new_disks_get_slots_and_data_when_little_is_stored() {
    for extents in [0, 10, 30, 100, 300] {
        let mut model = Model::new(12, EQUAL);
        model.scatter(0..extents, 64 << 10);
        let before = model.map.clone();
        model.add(2, 2, EQUAL);
        model.settle();
        assert!(!Planner::new(&model.map, &Devices::default()).are_moves_left(), "{extents}");
        for disk in model.disks().filter(|disk| !before.disks.contains_key(&disk.id)) {
            let taken = before.groups.keys().filter(|id| model.map.groups[id].names(disk.id));
            assert!(taken.count() > 40, "{extents}");
            assert_eq!(model.sizes.on(&model.map, disk.id) > 0, extents > 0);
        }
    }
}

#[test]
fn writes_and_deletions_cause_few_moves() {
    // Large enough that, in both cases, the fraction and not the bytes decides when rebalancing starts.
    const SHARD_BYTES: u64 = 128 << 20;
    for (extents, percent_max) in [(200, 10), (2000, 1)] {
        let (mut model, mut moved) = (Model::new(12, EQUAL), 0);
        let groups = model.map.groups.len();
        // Each round replaces a quarter of the data.
        for first in (0..20).map(|round| round * extents / 4) {
            model.scatter(first..first + extents, SHARD_BYTES);
            let before = model.map.clone();
            model.settle();
            for (old, new) in before.groups.values().zip(model.map.groups.values()) {
                let slots = old.homes.iter().zip(&new.homes).filter(|(old, new)| old != new);
                moved += slots.count() as u64 * model.sizes.of(old.id);
            }
        }
        let written = 5 * extents * 6 * SHARD_BYTES;
        assert!(moved * 100 <= written * percent_max, "{moved} bytes moved, {written} written");
        assert!(model.map.groups.len() <= 2 * groups, "{} groups", model.map.groups.len());
    }
}

/// While a disk is offline, writes avoid its groups and so favour some of the other disks.
#[test]
fn a_short_burst_of_uneven_writes_starts_no_rebalance() {
    let kinds = |bytes| -> Vec<WorkKind> {
        let model = Model::skewed_and_degraded(bytes);
        let jobs = outlook(&model.map, MoveLimits::default(), &model).jobs;
        jobs.iter().map(|job| job.cause.kind).collect()
    };
    assert_eq!(kinds(200 << 20), [WorkKind::Rebuild]);
    assert!(kinds(2 << 30).contains(&WorkKind::Rebalance));
}

#[test]
fn other_moves_do_not_occupy_a_group_that_waits_for_its_rebuild() {
    let mut started = BTreeSet::new();
    for draining in 0..11 {
        let mut model = Model::skewed_and_degraded(1 << 40);
        let disk = model.disks().nth(draining).expect("eleven disks are left").id;
        model.map.disks.get_mut(&disk).expect("known").state = DiskState::Draining;
        for to_a_disk in [1, 2, 8, 32] {
            let limits = MoveLimits { to_a_disk, from_a_disk: 64 };
            for step in outlook(&model.map, limits, &model).steps {
                let group = &model.map.groups[&step.group];
                let kind = model.map.cause_of_move(group, step.slot).0.kind;
                let is_intact = group.homes.iter().all(|&home| model.map.is_read(home));
                assert!(is_intact || kind == WorkKind::Rebuild, "{kind:?}: {step:?}");
                started.insert(kind);
            }
        }
    }
    assert_eq!(started, [WorkKind::Rebuild, WorkKind::Drain, WorkKind::Rebalance].into());
}

#[test]
fn a_group_without_a_report_keeps_its_size_or_counts_as_average() {
    let Model { map, sizes, .. } = Model::new(12, EQUAL);
    let disk = map.groups[&PgId(0)].homes[0];
    let reports = BTreeMap::from([(disk, BTreeMap::from([((PgId(0), Slot(0)), 6400)]))]);
    let (with, without): (Vec<_>, Vec<_>) =
        map.groups_of(Profile::RS_4_2).partition(|group| group.homes.contains(&disk));
    let ids = [PgId(0), with[1].id, without[0].id];
    let after = |before: &SlotSizes| ids.map(|id| before.updated(&map, &reports).of(id));
    assert_eq!(after(&sizes), [6400, 0, sizes.of(ids[2])]);
    assert_eq!(after(&SlotSizes::default()), [6400, 0, 6400 / with.len() as u64]);
}

/// Without writes, each doubling halves the slots with data per disk. After the last two doublings of that series, one slot
/// is more than 10% of a disk's share.
#[test]
#[ignore = "a demonstration that takes minutes"]
fn five_doublings_to_a_thousand_disks() {
    for writes in [true, false] {
        let mut model = Model { slots_at_once: 16, ..Model::new(32, UNEQUAL) };
        for doubling in 1..=5 {
            model.add(model.map.disks.len(), 4, UNEQUAL);
            (0..2).for_each(|_| model.lose_oldest_disk());
            let figures = model.settle();
            let (disks, groups) = (model.disks().count(), model.map.groups.len());
            println!("writes: {writes}, {disks} disks, {groups} groups: {figures:.3?}");
            model.check_within_one_slot();
            assert!(figures.moved <= 1.2, "{figures:?}");
            if writes || doubling <= 3 {
                figures.check();
            }
            if writes {
                model.write_up_to(50);
                println!("  deviation after writes, without moves: {:.3}", model.deviation());
            }
        }
    }
}

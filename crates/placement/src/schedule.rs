//! Selects the slot moves that may start now: the most urgent first, one per group, and a limited
//! number per disk.
//!
//! The schedule is recomputed from each cluster map, as if all running moves had finished. It needs
//! no stored state, so a new root leader continues where the previous one stopped.

use crate::devices::{Devices, Planner};
use crate::plan::{Balance, Settings, moves};
use crate::replacement::to_replacements;
use crate::sizes::{EMPTY, SlotSizes};
use ashlar_types::{
    Cause, ClusterMap, DiskId, DiskState, Job, Margin, PgId, PlacementDiff, PlacementGroup, Slot,
    SlotMove, WorkKind, urgency,
};
use std::collections::{BTreeMap, BTreeSet};

/// Limits on the concurrent slot moves of one disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveLimits {
    /// The maximum number of moves to a disk.
    pub to_a_disk: usize,
    /// The maximum number of moves from a disk.
    pub from_a_disk: usize,
}

impl Default for MoveLimits {
    fn default() -> Self {
        Self { to_a_disk: 2, from_a_disk: 2 }
    }
}

/// This many stalled moves per disk do not count against [`MoveLimits`]; otherwise two stalled
/// moves would block all others. Further ones do count, because each is retried repeatedly and
/// every retry lists its shards.
const STALLED_EXEMPT: MoveLimits = MoveLimits { to_a_disk: 8, from_a_disk: 8 };

/// The live state of disks and jobs, which the cluster map does not store.
pub trait Reach {
    /// Whether the disk is online, so that its shards can be read.
    fn is_there(&self, disk: DiskId) -> bool;
    /// Whether the disk accepts new shards and has free space for more than a few.
    fn takes(&self, disk: DiskId) -> bool;
    /// Whether an operator has paused this kind of work at this fault tolerance.
    fn is_paused(&self, _kind: WorkKind, _margin: Margin) -> bool {
        false
    }
    /// Whether the group's move to this disk has been stalled for a long time.
    fn has_to_wait(&self, _group: PgId, _to: DiskId) -> bool {
        false
    }
    /// Whether the node of a disk responds, but does not serve the disk.
    fn has_failed(&self, _disk: DiskId) -> bool {
        false
    }
    /// Whether an operator has scheduled the replacement of a disk.
    fn is_replaced(&self, _disk: DiskId) -> bool {
        false
    }
    /// The disks that share a device.
    fn devices(&self) -> Devices {
        Devices::default()
    }
    /// The sizes of the slots.
    fn sizes(&self) -> &SlotSizes {
        &EMPTY
    }
    /// Whether a disk has received slots in the current rebalance: see [`Outlook::track_filling`].
    fn is_filling(&self, _disk: DiskId) -> bool {
        false
    }
}

/// The pending slot moves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outlook {
    /// The moves that may start now, preceded by cancellations. A cancellation has the slot's
    /// current disk as its target.
    pub steps: Vec<SlotMove>,
    /// All remaining work in slots and bytes: one job for each disk to be emptied, and one for
    /// rebalancing.
    pub jobs: Vec<Job>,
}

impl Outlook {
    /// Updates the set of disks that the current rebalance fills. They go on to their full share, even if all moves end
    /// between two plans.
    pub fn track_filling(&self, map: &ClusterMap, filling: &mut BTreeSet<DiskId>) {
        let is_rebalance = |step: &&SlotMove| {
            map.groups.get(&step.group).is_some_and(|group| {
                map.cause_of_move(group, step.slot).0.kind == WorkKind::Rebalance
            })
        };
        filling.extend(self.steps.iter().filter(is_rebalance).map(|step| step.to));
        if self.jobs.iter().all(|job| job.cause.kind != WorkKind::Rebalance) {
            filling.clear();
        }
    }
}

const NO_TARGET: &str =
    "no disk outside the placement group is eligible and has free space; add a disk";
const DISK_OFFLINE: &str = "a required disk is offline";
const LIMIT_REACHED: &str = "the limit on concurrent slot moves is reached";

/// The map as it will be once all running moves have finished. A move to a lost disk is treated as
/// cancelled, unless the slot has to leave its current disk.
pub fn settled(map: &ClusterMap) -> ClusterMap {
    let mut settled = map.clone();
    for group in settled.groups.values_mut() {
        let Some((slot, to)) = group.moving.take() else { continue };
        let home = &mut group.homes[usize::from(slot.0)];
        if map.is_read(to) || !is_home(map, *home) {
            *home = to;
        }
    }
    settled
}

/// Cancellations for moves whose target is lost and whose slot may stay on its current disk.
fn cancellations(map: &ClusterMap) -> impl Iterator<Item = SlotMove> {
    map.groups.values().filter_map(|group| {
        let (slot, to) = group.moving?;
        let home = *group.homes.get(usize::from(slot.0))?;
        let is_back = !map.is_read(to) && is_home(map, home);
        is_back.then_some(SlotMove { group: group.id, epoch: group.epoch, slot, to: home })
    })
}

impl Planner<'_> {
    /// A new target for a move whose target accepts no more shards: another disk, or else the slot's
    /// current disk if that accepts shards.
    pub fn elsewhere(self, id: PgId, slot: Slot, takes: &dyn Fn(DiskId) -> bool) -> Option<DiskId> {
        let group = self.map.groups.get(&id)?;
        let target = group.target(slot)?;
        let mut after = settled(self.map);
        if let Some(disk) = after.disks.get_mut(&target) {
            disk.state = DiskState::Draining;
        }
        // Plan only the required moves, without rebalancing.
        let mut leaving = moves(Planner { map: &after, ..self }, Balance::Never, takes).into_iter();
        let other = leaving.find_map(|(of, at, to)| ((of, at) == (id, slot)).then_some(to));
        let home = group.homes.get(usize::from(slot.0)).copied();
        other.or_else(|| home.filter(|&home| takes(home)))
    }

    /// Whether any slot move is running or needed.
    pub fn are_moves_left(self) -> bool {
        let map = self.map;
        let is_one_moving = map.groups.values().any(|group| group.moving.is_some());
        is_one_moving || !wanted(self, &|_| false, &|_| true, &|_| false).is_empty()
    }
}

/// The result of [`Planner::extend`], for use while every remaining move is blocked. Normally slots
/// move to new disks before groups are added. Returns `None` if no move is left, if a move can
/// progress, or if no added group would have all its disks online.
pub fn extend_beside(
    map: &ClusterMap,
    settings: &Settings,
    reach: &dyn Reach,
) -> Option<PlacementDiff> {
    let devices = reach.devices();
    let planner = Planner::new(map, &devices);
    let diff = planner.extend(settings)?;
    let is_whole = |group: &PlacementGroup| group.homes.iter().all(|&home| reach.is_there(home));
    let is_of_use = diff.added.iter().any(is_whole);
    (is_of_use && planner.are_moves_left() && !can_moves_progress(map, reach)).then_some(diff)
}

/// Whether any running move can progress, or any new move could start.
fn can_moves_progress(map: &ClusterMap, reach: &dyn Reach) -> bool {
    let is_there = |disk| reach.is_there(disk);
    let progresses = |group: &PlacementGroup| {
        group.moving.is_some_and(|(slot, to)| {
            map.is_read(to)
                && is_there(to)
                && !reach.has_to_wait(group.id, to)
                && can_be_copied(map, group, slot, reach)
        })
    };
    let all_at_once = MoveLimits { to_a_disk: usize::MAX, from_a_disk: usize::MAX };
    map.groups.values().any(progresses) || !schedule(map, all_at_once, reach).is_empty()
}

/// The moves that may begin now: see [`Outlook::steps`].
pub fn schedule(map: &ClusterMap, limits: MoveLimits, reach: &dyn Reach) -> Vec<SlotMove> {
    outlook(map, limits, reach).steps
}

/// Computes the pending moves and selects those that may start now.
pub fn outlook(map: &ClusterMap, limits: MoveLimits, reach: &dyn Reach) -> Outlook {
    let (is_there, takes) = (|disk| reach.is_there(disk), |disk| reach.takes(disk));
    let mut wanted = wanted(
        Planner::new(map, &reach.devices()).with_sizes(reach.sizes()),
        &|disk| reach.is_filling(disk),
        &takes,
        &|disk| reach.is_replaced(disk),
    );
    wanted.sort_by_key(|&(id, slot, _)| priority(map, id, slot));
    let mut steps: Vec<SlotMove> = cancellations(map).collect();
    let mut touched: BTreeSet<PgId> = steps.iter().map(|step| step.group).collect();
    let (mut counts, mut jobs) = (MoveCounts::of(map, reach), Jobs::of(map, reach.sizes()));
    // A group moves one slot at a time, so any other move would delay a rebuild that is only waiting for its turn.
    let mut queued_rebuilds = BTreeSet::new();
    for (id, slot, to) in wanted {
        let Some(group) = map.groups.get(&id) else { continue };
        let (cause, margin) = map.cause_of_move(group, slot);
        let job = jobs.wants(map, group, slot);
        if reach.is_paused(cause.kind, margin) {
            continue;
        }
        let home = readable_home(map, group, slot);
        let mut ends = group.moving.into_iter().flat_map(|(moving, _)| group.places(moving));
        if let Some(failed) = ends.find(|&disk| map.is_read(disk) && reach.has_failed(disk)) {
            job.job.held_up =
                Some(format!("disk {failed} failed during a slot move; repair or replace it"));
        } else if !is_there(to) || !can_be_copied(map, group, slot, reach) {
            job.waits(DISK_OFFLINE);
        } else if !may_begin(map, group, slot)
            || !counts.have_capacity(to, home, limits)
            || (cause.kind != WorkKind::Rebuild && queued_rebuilds.contains(&id))
            || !touched.insert(id)
        {
            if cause.kind == WorkKind::Rebuild {
                queued_rebuilds.insert(id);
            }
            job.waits(LIMIT_REACHED);
        } else {
            job.is_moving = true;
            counts.note(to, home);
            steps.push(SlotMove { group: id, epoch: group.epoch, slot, to });
        }
    }
    Outlook { steps, jobs: jobs.end(reach) }
}

fn wanted(
    planner: Planner<'_>,
    is_filling: &dyn Fn(DiskId) -> bool,
    takes: &dyn Fn(DiskId) -> bool,
    is_replaced: &dyn Fn(DiskId) -> bool,
) -> Vec<(PgId, Slot, DiskId)> {
    let map = planner.map;
    // A disk that has started to receive slots is filled up to its share.
    let target = |group: &PlacementGroup| {
        let (slot, to) = group.moving?;
        is_home(map, *group.homes.get(usize::from(slot.0))?).then_some(to)
    };
    let targets: BTreeSet<DiskId> = map.groups.values().filter_map(target).collect();
    let is_filling = |disk| targets.contains(&disk) || is_filling(disk);
    let balance = Balance::Filling(&is_filling);
    let settled = settled(map);
    let planner = Planner { map: &settled, ..planner };
    let mut wanted = moves(planner, balance, takes);
    wanted.extend(to_replacements(planner, is_replaced, takes));
    wanted
}

fn readable_home(map: &ClusterMap, group: &PlacementGroup, slot: Slot) -> Option<DiskId> {
    group.homes.get(usize::from(slot.0)).copied().filter(|&home| map.is_read(home))
}

fn is_home(map: &ClusterMap, disk: DiskId) -> bool {
    use ashlar_types::DiskState::Healthy;
    map.disks.get(&disk).is_some_and(|disk| disk.state == Healthy)
}

/// The sort key of a move. Lost slots come first, starting with the groups of lowest fault
/// tolerance; then slots that must leave a disk; then the rest.
fn priority(map: &ClusterMap, id: PgId, slot: Slot) -> ((u8, WorkKind), PgId) {
    let Some(group) = map.groups.get(&id) else {
        return (urgency(WorkKind::Rebalance, None), id);
    };
    let (cause, margin) = map.cause_of_move(group, slot);
    (urgency(cause.kind, margin), id)
}

/// A group moves one slot at a time. A running move may be redirected if its target is lost.
fn may_begin(map: &ClusterMap, group: &PlacementGroup, slot: Slot) -> bool {
    group.moving.is_none_or(|(moving, to)| moving == slot && !map.is_read(to))
}

/// Whether every disk that the move needs is online: the slot's own disk and m others for their
/// shard lists, or, if the slot's disk is lost, at least k others to rebuild from.
///
/// Both counts are capped at the number of disks that remain. With fewer than k, nothing can be
/// rebuilt and an operator has accepted the loss. The slot is then reassigned without its data,
/// once all remaining disks can list what was lost.
fn can_be_copied(map: &ClusterMap, group: &PlacementGroup, slot: Slot, reach: &dyn Reach) -> bool {
    let others = group.profile.slots().zip(&group.homes).filter(|(other, _)| *other != slot);
    let left: Vec<DiskId> =
        others.map(|(_, disk)| *disk).filter(|disk| map.is_read(*disk)).collect();
    let there = left.iter().filter(|disk| reach.is_there(**disk)).count();
    let [lists, sources] =
        [group.profile.parity, group.profile.data].map(|count| usize::from(count).min(left.len()));
    // The repair index stands in for the lists of failed disks.
    let lists = lists.min(left.iter().filter(|disk| !reach.has_failed(**disk)).count());
    match readable_home(map, group, slot) {
        Some(home) => reach.is_there(home) && there >= lists,
        None => there >= lists.max(sources),
    }
}

/// The number of running moves to and from each disk.
#[derive(Default)]
struct MoveCounts {
    to: BTreeMap<DiskId, usize>,
    from: BTreeMap<DiskId, usize>,
}

impl MoveCounts {
    /// Counts the running moves, except paused ones and a limited number of stalled ones.
    fn of(map: &ClusterMap, reach: &dyn Reach) -> Self {
        let (mut counts, mut exempt) = (Self::default(), Self::default());
        for group in map.groups.values() {
            let Some((slot, to)) = group.moving.filter(|(_, to)| map.is_read(*to)) else {
                continue;
            };
            if map.is_move_held(group, slot, &|kind, margin| reach.is_paused(kind, margin)) {
                continue;
            }
            let home = readable_home(map, group, slot);
            let is_exempt =
                reach.has_to_wait(group.id, to) && exempt.have_capacity(to, home, STALLED_EXEMPT);
            let its = if is_exempt { &mut exempt } else { &mut counts };
            its.note(to, home);
        }
        counts
    }

    fn have_capacity(&self, to: DiskId, home: Option<DiskId>, limits: MoveLimits) -> bool {
        let count = |of: &BTreeMap<DiskId, usize>, disk| of.get(&disk).copied().unwrap_or(0);
        count(&self.to, to) < limits.to_a_disk
            && home.is_none_or(|home| count(&self.from, home) < limits.from_a_disk)
    }

    fn note(&mut self, to: DiskId, home: Option<DiskId>) {
        *self.to.entry(to).or_default() += 1;
        if let Some(home) = home {
            *self.from.entry(home).or_default() += 1;
        }
    }
}

/// A job whose slots are still being counted.
struct Counted {
    job: Job,
    is_moving: bool,
}

impl Counted {
    /// Records why a slot cannot move now. The first reason is kept, because it belongs to the most
    /// urgent slot.
    fn waits(&mut self, why: &str) {
        self.job.held_up.get_or_insert_with(|| why.to_owned());
    }
}

/// The pending moves, grouped by cause.
struct Jobs<'a>(BTreeMap<Cause, Counted>, &'a SlotSizes);

impl<'a> Jobs<'a> {
    /// Counts the slots that are moving or must leave their disks.
    fn of(map: &ClusterMap, sizes: &'a SlotSizes) -> Self {
        let mut jobs = Self(BTreeMap::new(), sizes);
        for group in map.groups.values() {
            for (slot, home) in group.profile.slots().zip(&group.homes) {
                let moves = group.target(slot).is_some_and(|to| map.is_read(to));
                if moves || !is_home(map, *home) {
                    jobs.add(map, group, slot).is_moving |= moves;
                }
            }
        }
        jobs
    }

    fn add(&mut self, map: &ClusterMap, group: &PlacementGroup, slot: Slot) -> &mut Counted {
        let (cause, margin) = map.cause_of_move(group, slot);
        let bytes = self.1.of(group.id);
        let counted = self.at(cause);
        counted.job.add_left(bytes, margin);
        counted
    }

    fn at(&mut self, cause: Cause) -> &mut Counted {
        let new = || Counted { job: Job::new(cause), is_moving: false };
        self.0.entry(cause).or_insert_with(new)
    }

    /// Returns the job of a planned move. An optional move is counted here, because `of` skipped
    /// it.
    fn wants(&mut self, map: &ClusterMap, group: &PlacementGroup, slot: Slot) -> &mut Counted {
        let home = group.homes.get(usize::from(slot.0));
        let is_new = home.is_some_and(|home| is_home(map, *home)) && group.target(slot).is_none();
        if is_new { self.add(map, group, slot) } else { self.at(map.cause_of_move(group, slot).0) }
    }

    /// Returns the unfinished jobs. A job that is not moving, paused or otherwise blocked has no
    /// eligible target disk.
    fn end(self, reach: &dyn Reach) -> Vec<Job> {
        let end = |mut counted: Counted| {
            let is_paused = reach.is_paused(counted.job.cause.kind, counted.job.margin);
            if counted.is_moving || is_paused {
                counted.job.held_up = None;
            } else {
                counted.waits(NO_TARGET);
            }
            counted.job
        };
        self.0.into_values().map(end).filter(|job| job.left > 0).collect()
    }
}

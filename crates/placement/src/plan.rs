//! Computes changes to the tables of placement groups.
//!
//! [`Planner::extend`] runs whenever disks join. It appends groups for disks that have too few
//! slots, and moves nothing. [`rebalance`] also moves slots from removed or over-full disks to
//! disks below their share, copying as few bytes as possible. One node computes a change and
//! commits it as a diff; other nodes never recompute it.

use crate::devices::Planner;
use crate::domains::{Domains, count};
use crate::fill::{Fill, Transfer};
use crate::givers::Givers;
use crate::solver::Solver;
use ashlar_types::devices::Table;
use ashlar_types::{ClusterMap, DiskId, Epoch, PgId, PlacementDiff, PlacementGroup, Profile, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The operator's placement settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The profile for extents that are not small. If it is `None` or needs more disks than there
    /// are, the profile is chosen by cluster size.
    pub wide: Option<Profile>,
    /// Slots of one profile on an average disk.
    pub groups_per_disk: u32,
}

impl Default for Settings {
    /// With 64 slots per disk, a slot is 1.6% of a disk. Weights are then met within 5%, and the
    /// table stays small.
    fn default() -> Self {
        Self { wide: None, groups_per_disk: 64 }
    }
}

/// Appending grows a table to at most this multiple of its base size. Beyond that, slots must move.
const GROWTH_MAX: usize = 4;
/// A disk receives empty slots while it lacks at least this many. A smaller deficit is rounding.
const MOVE_FROM_SLOTS: f64 = 1.0;
/// A disk that lacks this many slots starts a rebalance, however little is stored. New tables can be off by a few.
const UNEVEN_SLOTS: f64 = 6.0;

/// Whether to plan optional moves, which only improve the balance.
#[derive(Clone, Copy)]
pub(crate) enum Balance<'a> {
    Never,
    /// Rebalance disks that are far from their share, and the given disks, which are already being
    /// filled.
    Filling(&'a dyn Fn(DiskId) -> bool),
}

/// The profiles for which this cluster should have groups, the wide one first. Empty if there is no
/// healthy disk.
pub fn profiles(map: &ClusterMap, settings: &Settings) -> Vec<Profile> {
    let domains = Domains::of(Planner::separate(map));
    let fits = |profile: &Profile| domains.bounds(*profile).is_some();
    let small = [Profile::RS_1_2, Profile::RS_1_1, Profile::RS_1_0].into_iter().find(fits);
    let wide = settings.wide.filter(fits).or_else(|| wide_by_size(&domains));
    let mut both: Vec<Profile> = [wide, small].into_iter().flatten().collect();
    both.dedup();
    both
}

/// The default wide profile. It depends on the number of nodes and not of zones: six nodes are
/// enough for 4+2.
fn wide_by_size(domains: &Domains) -> Option<Profile> {
    match (domains.nodes.len(), domains.homes.len()) {
        (6.., _) => Some(Profile::RS_4_2),
        (3.., _) => Some(Profile::RS_2_1),
        (_, 2..) => Some(Profile::RS_1_1),
        (_, 1) => Some(Profile::RS_1_0),
        _ => None,
    }
}

impl Planner<'_> {
    /// Appends groups for disks that have too few slots. `None` if no change is needed.
    pub fn extend(self, settings: &Settings) -> Option<PlacementDiff> {
        self.extend_tables(settings, false)
    }

    /// Appends groups until every disk has its share of the slots, and so of new writes. For use after a rebalance, which
    /// evens out bytes. `None`: nothing is to be added, or the profiles have to change first.
    pub fn even_writes(self, settings: &Settings) -> Option<PlacementDiff> {
        self.extend_tables(settings, true)
            .filter(|diff| diff.wide.is_none() && diff.closed.is_empty())
    }

    fn extend_tables(self, settings: &Settings, evens_writes: bool) -> Option<PlacementDiff> {
        let map = self.map;
        let tables = Tables::wanted(map, settings);
        let mut next = next_id(map);
        let mut added = Vec::new();
        for table in tables.profiles().map(Table::from).chain(class_tables(map)) {
            let domains = Domains::of_class(self, table.device);
            let open = map.groups_in(table).filter(|group| group.open);
            let Some(mut solver) = Solver::new(&domains, table.profile, open) else { continue };
            append(&mut solver, table, settings, evens_writes, &mut next, &mut added);
        }
        // The root closes the groups of a device class when it removes their last rule.
        let is_old = |group: &&PlacementGroup| {
            group.open && group.id.device().is_none() && !tables.uses(group.profile)
        };
        let closed: Vec<PgId> = map.groups.values().filter(is_old).map(|group| group.id).collect();
        let wide = tables.wide.filter(|_| tables.wide != map.wide);
        let idle = added.is_empty() && closed.is_empty() && wide.is_none();
        (!idle).then_some(PlacementDiff { base: map.epoch, wide, added, moved: Vec::new(), closed })
    }

    /// The groups that must be added before content can use `tables`. They are appended as by [`Planner::extend`], counting the
    /// existing groups, open or closed. A table that has too few disks gets none.
    pub fn groups_for(self, tables: &[Table], settings: &Settings) -> Vec<PlacementGroup> {
        let (mut next, mut added) = (next_id(self.map), Vec::new());
        for &table in tables {
            let domains = Domains::of_class(self, table.device);
            if let Some(mut solver) =
                Solver::new(&domains, table.profile, self.map.groups_in(table))
            {
                append(&mut solver, table, settings, false, &mut next, &mut added);
            }
        }
        added
    }
}

/// The tables on device classes that are in use, and three copies on each of those classes.
fn class_tables(map: &ClusterMap) -> BTreeSet<Table> {
    let groups = map.groups.values().filter(|group| group.open && group.id.device().is_some());
    let with_copies = |table: Table| [table, Table::new(Profile::RS_1_2, table.device)];
    groups.map(PlacementGroup::table).flat_map(with_copies).collect()
}

/// Divides the result of [`Planner::extend`] into consecutive changes that each add at most `groups_max` groups. Only the last one
/// switches the wide profile and closes groups, so the old tables stay in use until the new ones are complete.
pub fn in_steps(mut diff: PlacementDiff, groups_max: usize) -> Vec<PlacementDiff> {
    let (mut steps, groups_max) = (Vec::new(), groups_max.max(1));
    while diff.added.len() > groups_max {
        let added = diff.added.drain(..groups_max).collect();
        steps.push(PlacementDiff { base: diff.base, added, ..PlacementDiff::default() });
        diff.base = diff.base.next();
    }
    steps.push(diff);
    steps
}

fn next_id(map: &ClusterMap) -> u32 {
    map.groups.last_key_value().map_or(0, |(id, _)| id.0 + 1).max(map.group_floor.0)
}

/// The profiles that should have open groups on all disks. A profile chosen by cluster size only ever widens,
/// because a temporary loss of disks must not weaken new extents.
struct Tables {
    wide: Option<Profile>,
    small: Option<Profile>,
    /// The profiles assigned to buckets. They stay open however the cluster changes.
    of_buckets: BTreeSet<Profile>,
}

impl Tables {
    fn wanted(map: &ClusterMap, settings: &Settings) -> Self {
        let by_size = profiles(map, settings);
        let (wide, small) = (by_size.first().copied(), by_size.last().copied());
        let is_asked_for = |wide: &Profile| settings.wide == Some(*wide);
        let wider = |new: &Profile| map.wide.is_none_or(|now| new.width() > now.width());
        let is_small = |group: &&PlacementGroup| {
            group.open && group.id.device().is_none() && map.is_for_small(group.profile)
        };
        let small_now = map.groups.values().filter(is_small);
        Self {
            wide: wide.filter(|wide| is_asked_for(wide) || wider(wide)).or(map.wide),
            small: small.max(small_now.map(|group| group.profile).max()),
            of_buckets: map.profiles.values().copied().collect(),
        }
    }

    fn profiles(&self) -> impl Iterator<Item = Profile> {
        let small = self.small.filter(|_| self.small != self.wide);
        let is_other = |profile: &Profile| ![self.wide, self.small].contains(&Some(*profile));
        let of_buckets = self.of_buckets.iter().copied().filter(is_other);
        self.wide.into_iter().chain(small).chain(of_buckets)
    }

    fn uses(&self, profile: Profile) -> bool {
        self.wide == Some(profile)
            || self.small == Some(profile)
            || self.of_buckets.contains(&profile)
    }
}

/// Appends groups until the table has its base size (`groups_per_disk` slots on the average disk),
/// and every disk has at least its share of a table of that size.
fn append(
    solver: &mut Solver<'_>,
    Table { profile, device, .. }: Table,
    settings: &Settings,
    evens_writes: bool,
    next: &mut u32,
    added: &mut Vec<PlacementGroup>,
) {
    let (width, disks) = (usize::from(profile.width()), solver.disks());
    let slots_a_disk = usize::try_from(settings.groups_per_disk.max(1)).unwrap_or(usize::MAX);
    let base = slots_a_disk.saturating_mul(disks).div_ceil(width);
    let (first, most) = (*next, base.saturating_mul(GROWTH_MAX));
    let mut add = |solver: &mut Solver<'_>| {
        let id = PgId(*next).next_on(device);
        let homes = solver.fill(id);
        *next = id.0 + 1;
        PlacementGroup { id, profile, epoch: Epoch(1), homes, moving: None, open: true }
    };
    while solver.groups() < base
        || (solver.groups() < most && is_any_disk_below_share(solver, disks, base))
    {
        added.push(add(solver));
    }
    let required = added.len();
    while evens_writes && are_writes_uneven(solver) {
        if solver.groups() >= most {
            // More groups do not help.
            added.truncate(required);
            *next = added.last().map_or(first, |group| group.id.0 + 1);
            return;
        }
        added.push(add(solver));
    }
}

/// Whether a disk's number of slots is off by 5%. Two slots are rounding, and the upper limit is below [`UNEVEN_SLOTS`].
fn are_writes_uneven(solver: &Solver<'_>) -> bool {
    let tolerance = |at| (count(solver.slots(at)) * 0.05).clamp(2.0, UNEVEN_SLOTS - 1.0);
    (0..solver.disks()).any(|at| solver.behind(at).abs() > tolerance(at))
}

/// Whether any disk is more than two slots below its share of a table of `base` groups.
fn is_any_disk_below_share(solver: &Solver<'_>, disks: usize, base: usize) -> bool {
    (0..disks).any(|at| count(solver.slots(at)) + 2.0 < solver.share(at) * count(base))
}

/// The slot moves that balance the tables or, if there are none, the result of [`Planner::extend`].
/// `None` if no change is needed.
///
/// Moving a slot copies its data. A group moves one slot at a time, so a large diff takes several
/// rounds.
pub fn rebalance(map: &ClusterMap, settings: &Settings) -> Option<PlacementDiff> {
    let moved = moves(Planner::separate(map), Balance::Filling(&|_| true), &|_| true);
    let idle = moved.is_empty();
    let diff = PlacementDiff { base: map.epoch, moved, ..PlacementDiff::default() };
    if idle { Planner::separate(map).extend(settings) } else { Some(diff) }
}

/// Plans moves for slots whose disk is no longer healthy, for slots that needlessly share a failure
/// domain, and for balance. Only disks for which `takes` is true receive slots.
pub(crate) fn moves(
    planner: Planner<'_>,
    balance: Balance<'_>,
    takes: &dyn Fn(DiskId) -> bool,
) -> Vec<(PgId, Slot, DiskId)> {
    let map = planner.map;
    let used: BTreeSet<Table> = map.groups.values().map(PlacementGroup::table).collect();
    let mut moved = Vec::new();
    for table in used {
        let domains = Domains::of_class(planner, table.device);
        let Some(mut solver) = Solver::new(&domains, table.profile, map.groups_in(table)) else {
            continue;
        };
        solver.only_to(takes);
        let mut homes = Homes::of(map, table, &solver);
        let mut moves = BTreeMap::new();
        let mut fill = Fill::new(&solver, planner.sizes, &homes.0);
        homes.leave(map, &mut solver, &mut fill, &mut moves);
        if let Balance::Filling(is_filling) = balance {
            let mut is_due = false;
            for at in 0..solver.disks() {
                let is_far_behind = solver.takes(at) && solver.behind(at) >= UNEVEN_SLOTS;
                if is_far_behind || fill.is_uneven(at) || is_filling(solver.disk(at)) {
                    fill.start_filling(at);
                    is_due = true;
                }
            }
            if is_due {
                homes.even_out(map, &mut solver, &mut fill, &mut moves);
            }
        }
        let disk = |at: usize| solver.disk(at);
        moved.extend(moves.into_iter().map(|((id, slot), at)| (id, slot_of(slot), disk(at))));
    }
    moved
}

/// The target disk by group and slot. A later decision replaces an earlier one, so each slot moves
/// once.
type Moves = BTreeMap<(PgId, usize), usize>;

/// The planned disks of each group of a table, as solver indices. `None` is a disk that is no
/// longer healthy, or no longer in the table's class.
///
/// A group moves one slot at a time, in any order. A slot is therefore never sent to a disk that
/// another slot of its group has yet to leave: that move might run first, and the root would reject
/// it.
struct Homes(BTreeMap<PgId, Vec<Option<usize>>>);

impl Homes {
    fn of(map: &ClusterMap, table: Table, solver: &Solver<'_>) -> Self {
        let homes = |group: &PlacementGroup| {
            group.homes.iter().map(|&disk| solver.index_of(disk)).collect()
        };
        Self(map.groups_in(table).map(|group| (group.id, homes(group))).collect())
    }

    /// Reassigns the slots of unhealthy disks, and slots that exceed the current bounds for a
    /// device, node or zone (D6). The latter arise if the cluster was smaller when the group was
    /// created, or partly offline when its slots moved. Slots on the most over-full disks leave
    /// first. Closed groups are not spread out, because their data will be rewritten anyway.
    fn leave(
        &mut self,
        map: &ClusterMap,
        solver: &mut Solver<'_>,
        fill: &mut Fill<'_>,
        moves: &mut Moves,
    ) {
        for (&id, homes) in &mut self.0 {
            let parts = map.groups.get(&id).is_some_and(|group| group.open);
            let must_leave = |solver: &Solver<'_>, homes: &[Option<usize>], slot: usize| {
                homes[slot].is_none_or(|at| parts && solver.is_crowded(at, homes))
            };
            let mut slots: Vec<usize> =
                (0..homes.len()).filter(|&slot| must_leave(solver, homes, slot)).collect();
            let behind =
                |slot: usize| homes[slot].map_or(f64::NEG_INFINITY, |at| solver.behind(at));
            slots.sort_by(|&a, &b| behind(a).total_cmp(&behind(b)));
            let mut left: Vec<usize> = Vec::new();
            for slot in slots {
                // Earlier moves may have resolved the crowding.
                if !must_leave(solver, homes, slot) {
                    continue;
                }
                let home = homes[slot].take();
                home.into_iter().for_each(|at| solver.give_up(at));
                let others: Vec<usize> = homes.iter().flatten().chain(&left).copied().collect();
                let eligible = (0..solver.disks()).filter(|&at| solver.may_join(at, &others));
                let by_bytes = fill.best_home(id, eligible).inspect(|&at| solver.take(at));
                let mut new = by_bytes.or_else(|| solver.replace(id, &others));
                if new.is_none() && home.is_none() {
                    new = solver.replace_on_any_device(id, &others);
                }
                if let Some(at) = new {
                    moves.insert((id, slot), at);
                    fill.note_move(id, home, at);
                    left.extend(home);
                } else {
                    home.into_iter().for_each(|at| solver.take(at));
                }
                homes[slot] = new.or(home);
            }
        }
    }

    /// Moves slots with data to even out bytes, then empty slots to even out slot counts.
    ///
    /// If the profile has no open group, its data will be re-encoded under another profile, and
    /// moving it first would write it twice. Only full disks give up slots in that case, because
    /// re-encoding needs free space on them.
    fn even_out(
        &mut self,
        map: &ClusterMap,
        solver: &mut Solver<'_>,
        fill: &mut Fill<'_>,
        moves: &mut Moves,
    ) {
        let is_used = self.0.keys().any(|id| map.groups.get(id).is_some_and(|group| group.open));
        let gives: Vec<bool> = (0..solver.disks()).map(|at| is_used || !solver.takes(at)).collect();
        let mut givers = Givers::new(solver, self.0.iter());
        loop {
            let may_pair = |giver: usize, taker| {
                gives[giver] && solver.takes(taker) && givers.may_give_to(solver, taker)(giver)
            };
            let is_legal = |transfer| self.may_copy(map, solver, transfer);
            let Some(transfer) = fill.next_transfer(&may_pair, &is_legal) else { break };
            fill.note_move(transfer.group, Some(transfer.giver), transfer.taker);
            self.transfer(solver, &mut givers, transfer, moves);
        }
        let is_balanced = |&at: &usize| {
            fill.has_data() && !fill.is_filling(at) && solver.behind(at) < UNEVEN_SLOTS
        };
        let mut skipped: BTreeSet<usize> = (0..solver.disks()).filter(is_balanced).collect();
        loop {
            let may_take = |at: usize| solver.takes(at) && !skipped.contains(&at);
            let needs_slots = |at: &usize| solver.behind(*at) >= MOVE_FROM_SLOTS && may_take(*at);
            let needy = (0..solver.disks()).filter(needs_slots);
            let neediest = needy.max_by(|&a, &b| solver.behind(a).total_cmp(&solver.behind(b)));
            let Some(taker) = neediest else { return };
            let is_legal = |id, giver: usize| {
                gives[giver] && fill.is_empty(id) && self.may_move(map, solver, id, giver, taker)
            };
            let Some(((group, _), giver)) = givers.best(solver, taker, is_legal) else {
                skipped.insert(taker);
                continue;
            };
            self.transfer(solver, &mut givers, Transfer { group, giver, taker }, moves);
        }
    }

    fn transfer(
        &mut self,
        solver: &mut Solver<'_>,
        givers: &mut Givers,
        Transfer { group, giver, taker }: Transfer,
        moves: &mut Moves,
    ) {
        let homes = self.0.get_mut(&group).expect("the move was found in this table");
        let slot = homes.iter().position(|&home| home == Some(giver)).expect("the giver is a home");
        homes[slot] = Some(taker);
        givers.note_move(solver, (group, slot), giver, taker);
        solver.give_up(giver);
        solver.take(taker);
        moves.insert((group, slot), taker);
    }

    /// Whether a move is legal both after and before the other planned moves of its group.
    fn may_copy(
        &self,
        map: &ClusterMap,
        solver: &Solver<'_>,
        Transfer { group, giver, taker }: Transfer,
    ) -> bool {
        let homes = map.groups[&group].homes.iter().zip(&self.0[&group]);
        let others = homes.filter(|(_, planned)| **planned != Some(giver));
        let others = others.filter_map(|(&home, _)| solver.index_of(home));
        self.may_move(map, solver, group, giver, taker)
            && solver.may_join(taker, &others.collect::<Vec<_>>())
    }

    /// Whether a group's slot on `giver` may go to `taker`.
    fn may_move(
        &self,
        map: &ClusterMap,
        solver: &Solver<'_>,
        id: PgId,
        giver: usize,
        taker: usize,
    ) -> bool {
        let others: Vec<usize> =
            self.0[&id].iter().flatten().copied().filter(|&at| at != giver).collect();
        solver.may_join(taker, &others) && !map.groups[&id].homes.contains(&solver.disk(taker))
    }
}

fn slot_of(index: usize) -> Slot {
    Slot(u8::try_from(index).expect("a group has at most 32 slots"))
}

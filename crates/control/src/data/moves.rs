//! Schedules data movement. The root leader declares disks dead after a long time offline, and
//! starts slot moves, the most urgent first. The destination node copies the shards (`ashlar_node`)
//! and reports completion to the root.
//!
//! This worker persists nothing. Running moves are in the cluster map, and the next ones are
//! computed from the map and the slot sizes (`ashlar_placement::schedule`). Two nodes that both act
//! as leader are harmless, because the root validates each step against the epoch it was based on.
//!
//! A disk is offline when its node does not report it. A dead disk is not read, so a disk is not
//! declared dead automatically if a group would become unreadable, or if the failure looks like a
//! network or power outage: a whole zone, or more than a quarter of all disks across several
//! failure domains.

use crate::data::audit::Auditor;
use crate::data::last_space;
use crate::data::plan_inputs::PlanInputs;
use crate::data::suspicion::{StateChange, Writes};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use crate::worker::work::{MOVES, PeakBacklogs, Work};
use ashlar_client::{Client, Failure, ROOM_FOR_MOVES_PER_MILLE};
use ashlar_host::{Host, Monotonic};
use ashlar_placement::{
    Devices, MoveLimits, Outlook, Planner, Reach, Settings, SlotSizes, extend_beside,
    is_one_domain, outlook, scattered_failures,
};
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, Job, Margin, PgId, PlacementGroup, Removal, RootOp, Slot,
    SlotMove, WorkKind, bug,
};
use futures::future::join_all;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The start and the end of a move each create a new map, which every node fetches while clients
/// wait. Moves therefore start together, in rounds.
const ROUND_EVERY: Duration = Duration::from_millis(500);
/// The round interval during a rebuild or while small slots move, when each finished move lets
/// another start.
const URGENT_ROUND_EVERY: Duration = Duration::from_millis(100);
/// The most moves started per round. Each is an entry in the root's log.
const BEGUN_AT_ONCE: usize = 64;
/// Under the adaptive throttle, a round starts one move and then pauses for this time divided by
/// the per-mille share left to moves, at most [`ROUND_EVERY`]. The cost of a small slot is its two
/// map changes, which no byte limit restrains. For a large slot the pause is negligible.
const REST_AT_A_THOUSANDTH: Duration = Duration::from_secs(64);
/// A disk moves enough small slots at once to add up to this size, so that it does not idle between rounds.
const BATCH_BYTES: u64 = 128 << 20;
/// The most by which that multiplies the limits on concurrent slots.
const BATCH_FACTOR_MAX: u64 = 4;
/// How long a round waits for a map that shows which slots have arrived.
const MAP_TIMEOUT: Duration = Duration::from_millis(20);

/// The scheduler's view of the cluster: disk reports, pauses, scheduled removals and the previous
/// plan.
struct Known<'a>(&'a Client, &'a Work, Vec<Removal>, &'a Planning);

impl Reach for Known<'_> {
    fn is_there(&self, disk: DiskId) -> bool {
        self.0.is_readable(disk)
    }

    fn takes(&self, disk: DiskId) -> bool {
        self.0.takes_moves(disk)
    }

    fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.1.is_paused(kind, margin)
    }

    fn has_to_wait(&self, group: PgId, to: DiskId) -> bool {
        self.0.has_to_wait(group, to)
    }

    fn has_failed(&self, disk: DiskId) -> bool {
        self.0.has_failed(disk)
    }

    fn is_replaced(&self, disk: DiskId) -> bool {
        self.2.contains(&Removal::Disk(disk))
    }

    fn devices(&self) -> Devices {
        self.0.devices()
    }

    fn sizes(&self) -> &SlotSizes {
        &self.3.inputs.sizes
    }

    fn is_filling(&self, disk: DiskId) -> bool {
        self.3.filling.contains(&disk)
    }
}

/// A view in which the long-offline disks never return and all others work. It ignores pauses, so
/// it shows which moves only those disks block.
struct Left<'a> {
    client: &'a Client,
    away: &'a BTreeSet<DiskId>,
    sizes: &'a SlotSizes,
}

impl Reach for Left<'_> {
    fn is_there(&self, disk: DiskId) -> bool {
        !self.away.contains(&disk)
    }

    fn takes(&self, disk: DiskId) -> bool {
        self.is_there(disk)
    }

    fn has_to_wait(&self, group: PgId, to: DiskId) -> bool {
        self.client.has_to_wait(group, to)
    }

    fn devices(&self) -> Devices {
        self.client.devices()
    }

    fn sizes(&self) -> &SlotSizes {
        self.sizes
    }
}

/// The root leader's worker that updates disk states and starts slot moves.
pub(crate) struct Mover {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) limits: MoveLimits,
    pub(crate) settings: Settings,
    pub(crate) work: Work,
    /// A disk that rejects writes or fails reads for this long becomes suspect.
    pub(crate) suspect_after: Duration,
    /// A disk that is offline for this long is declared dead.
    pub(crate) dead_after: Duration,
}

/// The root leader's observations during its leadership.
#[derive(Default)]
pub(crate) struct Observations {
    writes: Writes,
    peaks: PeakBacklogs,
    arrivals: Arrivals,
    planning: Planning,
}

/// The planning state that is kept between rounds.
#[derive(Default)]
struct Planning {
    inputs: PlanInputs,
    /// The disks that the current rebalance fills.
    filling: BTreeSet<DiskId>,
    /// Slots were rebalanced by their bytes, and their numbers have not been evened out since.
    has_rebalanced: bool,
    /// Nothing is to be done until the inputs change.
    is_at_rest: bool,
}

impl Worker for Mover {
    type State = Observations;
    const NAME: &'static str = MOVES;
    const SCOPE: Scope = Scope::RootMonitor;

    fn schedule(&self) -> Schedule {
        Schedule::every(ROUND_EVERY)
    }

    async fn step(&mut self, seen: &mut Self::State, step: Step) -> anyhow::Result<Next> {
        // One clock reading serves the whole step, so a stall within it makes nothing look older.
        let Step { now, since, .. } = step;
        seen.arrivals.look(&self.client.map(), now);
        self.handle_offline_disks(&seen.arrivals, &seen.planning.inputs.sizes, since, now).await;
        self.update_suspects(&mut seen.writes, now).await;
        Ok(Next::After(self.begin_moves(&mut seen.peaks, &mut seen.planning).await))
    }

    fn step_down(&mut self, seen: Observations) -> Next {
        if !seen.arrivals.0.is_empty() && bug!("moves-end-with-the-lead") {
            return Next::Stop;
        }
        Next::Regular
    }
}

impl Mover {
    /// Marks failing disks as suspect, and returns recovered ones to service.
    async fn update_suspects(&self, writes: &mut Writes, now: Monotonic) {
        let map = self.client.map();
        let said = |disk| self.client.takes_writes(disk);
        for judged in writes.due(&map, &said, now, self.suspect_after) {
            let StateChange { disk, from, to, .. } = judged;
            match self.client.root(RootOp::JudgeDisk { disk, from, to }).await {
                Ok(_) => {
                    judged.log_change(&map, now, self.host.clock.wall_ms());
                    self.client.want_map();
                }
                Err(failure) => tracing::debug!(%disk, %failure, "cannot update disk state"),
            }
        }
    }

    /// Declares long-offline disks dead. If that is not allowed, puts new disks into use without
    /// them.
    async fn handle_offline_disks(
        &self,
        arrivals: &Arrivals,
        sizes: &SlotSizes,
        since: Monotonic,
        now: Monotonic,
    ) {
        let map = self.client.map();
        let seen =
            |disk| self.client.disk_seen(disk).max(arrivals.since(disk)).unwrap_or(now).max(since);
        let away = away(&map, &seen, now, self.dead_after);
        if away.is_empty() {
            return;
        }
        // The local report suffices, because the root leader runs the audits.
        let report = self.auditor.report();
        let is_paused = |margin| self.work.is_paused(WorkKind::Rebuild, margin);
        let disks = match is_rebuild_held(&map, &away, &is_paused) {
            true => Vec::new(),
            false => losable(&map, &away, &|group| report.as_ref()?.left_in(group)),
        };
        if disks.is_empty() {
            return self.place_beside(&map, &away, sizes).await;
        }
        match self.client.root(RootOp::LoseDisks { base: map.epoch, disks: disks.clone() }).await {
            Ok(_) => {
                metrics::counter!("ashlar_disks_declared_dead_total").increment(disks.len() as u64);
                tracing::error!(
                    ?disks,
                    "disks exceeded the offline timeout and are declared dead; rebuilding their shards on other disks"
                );
                self.client.want_map();
            }
            Err(failure) => tracing::debug!(%failure, "cannot declare disks dead"),
        }
    }

    /// Creates groups for new disks when all remaining rebalancing waits for offline disks.
    /// Normally new disks first receive slots of existing groups, but those groups may have too few
    /// working disks to accept writes (L1).
    async fn place_beside(&self, map: &ClusterMap, away: &BTreeSet<DiskId>, sizes: &SlotSizes) {
        let left = Left { client: &self.client, away, sizes };
        let Some(diff) = extend_beside(map, &self.settings, &left) else { return };
        match self.client.place(diff).await {
            Ok(()) => {
                tracing::warn!(
                    ?away,
                    "new disks receive only new data: rebalancing waits for offline disks"
                );
                self.client.want_map();
            }
            Err(failure) => tracing::debug!(%failure, "placement change rejected"),
        }
    }

    /// Starts the moves that can start, and returns the delay until the next round.
    async fn begin_moves(&self, peaks: &mut PeakBacklogs, planning: &mut Planning) -> Duration {
        let started = self.host.clock.now();
        let map = self.recent_map().await;
        let has_changed = planning.inputs.refresh(&self.client, &map, started).await;
        if planning.is_at_rest && !has_changed {
            self.work.show(MOVES, Vec::new());
            return ROUND_EVERY;
        }
        let (slot_bytes, share) =
            (planning.inputs.sizes.typical_bytes(), self.client.least_move_per_mille());
        let mut homes = map.groups.values().flat_map(|group| &group.homes);
        let is_intact = homes.all(|home| map.is_read(*home));
        let limits = batch_limits(self.limits, slot_bytes, share.filter(|_| is_intact));
        let moving = map.groups.values().filter(|group| group.moving.is_some()).count();
        metrics::gauge!("ashlar_moves_running")
            .set(f64::from(u32::try_from(moving).unwrap_or(u32::MAX)));
        let known = Known(&self.client, &self.work, self.removals(&map).await, planning);
        let (mut plan, mut filling) = (outlook(&map, limits, &known), planning.filling.clone());
        planning.inputs.hold_unmeasured(&self.client, &map, &mut plan);
        plan.track_filling(&map, &mut filling);
        let Outlook { mut steps, mut jobs } = plan;
        if steps.is_empty()
            && let Some(step) = last_space::next_move(&map, &known, &self.nearly_full(&map))
        {
            let (cause, _) = map.cause_of_move(&map.groups[&step.group], step.slot);
            jobs.iter_mut().filter(|job| job.cause == cause).for_each(|job| job.held_up = None);
            steps.push(step);
        }
        peaks.fill(&mut jobs);
        let is_finished = jobs.is_empty() && steps.is_empty() && moving == 0;
        let is_paused = |job: &Job| known.is_paused(job.cause.kind, job.margin);
        let rest = round_delay(&jobs, &is_paused, slot_bytes);
        let left = share.filter(|_| !steps.is_empty());
        let yielding = left.and_then(|per_mille| rest_for_clients(&jobs, &is_paused, per_mille));
        self.work.show(MOVES, jobs);
        planning.filling = filling;
        planning.has_rebalanced |= !planning.filling.is_empty();
        planning.is_at_rest = is_finished && self.even_writes(&map, planning).await;
        steps.truncate(BEGUN_AT_ONCE);
        let has_begun = match yielding {
            Some(_) => self.begin_one(&steps).await,
            None => self.begin_all(&steps).await,
        };
        if has_begun {
            self.client.map_after(map.epoch, ROUND_EVERY).await;
            // A silent node must not delay the next round. The regular pings also carry the epoch.
            let _late = self.host.clock.timeout(URGENT_ROUND_EVERY, self.client.tell_epoch()).await;
        }
        yielding.map_or(rest, |interval| interval.saturating_sub(self.host.clock.now() - started))
    }

    /// Appends groups if moves have left disks with unequal shares of new writes. Returns whether nothing is left to do.
    async fn even_writes(&self, map: &Arc<ClusterMap>, planning: &mut Planning) -> bool {
        if !planning.inputs.all_take_moves() {
            return true;
        }
        let (map, devices) = (map.clone(), self.client.devices());
        let (settings, has_rebalanced) = (self.settings, planning.has_rebalanced);
        let plan = move || {
            let planner = Planner::new(&map, &devices);
            // A previous leader may have rebalanced. Without sizes, the planner compares the numbers of slots.
            if has_rebalanced || planner.are_moves_left() {
                planner.even_writes(&settings)
            } else {
                None
            }
        };
        let Some(diff) = self.host.tasks.run_blocking(plan).await else {
            planning.has_rebalanced = false;
            return true;
        };
        if let Err(failure) = self.client.place(diff).await {
            tracing::debug!(%failure, "placement change rejected");
        }
        self.client.want_map();
        false
    }

    /// The disks that work but are too full for ordinary moves, emptiest first.
    fn nearly_full<'a>(&self, map: &'a ClusterMap) -> Vec<&'a Disk> {
        let client = &self.client;
        let is_nearly_full = |disk: &&Disk| {
            disk.state == DiskState::Healthy
                && client.free_per_mille(disk.id) < ROOM_FOR_MOVES_PER_MILLE
                && client.takes_writes(disk.id) == Some(true)
        };
        let mut disks: Vec<&Disk> = map.disks.values().filter(is_nearly_full).collect();
        disks.sort_by_cached_key(|disk| {
            (Reverse(client.free_per_mille(disk.id)), client.held_bytes(disk.id))
        });
        disks
    }

    /// The scheduled removals. They matter only while a group has more slots than there are healthy
    /// disks in its class.
    async fn removals(&self, map: &ClusterMap) -> Vec<Removal> {
        let (devices, mut by_class) = (self.client.devices(), BTreeMap::new());
        let fits = |group: &PlacementGroup| {
            let healthy = by_class.entry(group.id.device()).or_insert_with_key(|&class| {
                let disks = map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
                disks.filter(|disk| devices.is_in(disk.id, class)).count()
            });
            group.homes.len() <= *healthy
        };
        if map.groups.values().all(fits) {
            return Vec::new();
        }
        self.client.scheduled_removals().await.unwrap_or_default()
    }

    async fn recent_map(&self) -> Arc<ClusterMap> {
        let map = self.client.map();
        if map.groups.values().any(|group| group.moving.is_some()) {
            self.client.map_after(map.epoch, MAP_TIMEOUT).await;
        }
        self.client.map()
    }

    /// Starts all moves concurrently, and returns whether any has started.
    async fn begin_all(&self, steps: &[SlotMove]) -> bool {
        join_all(steps.iter().map(|step| self.begin(*step))).await.iter().any(Result::is_ok)
    }

    /// Starts the first move that the root accepts, so a rejected move blocks no other (L1).
    async fn begin_one(&self, steps: &[SlotMove]) -> bool {
        for step in steps {
            match self.begin(*step).await {
                Err(Failure::Root(_)) => {}
                begun => return begun.is_ok(),
            }
        }
        false
    }

    async fn begin(&self, step: SlotMove) -> Result<(), Failure> {
        let SlotMove { group, slot, to, .. } = step;
        let begun = self.client.root(RootOp::BeginMove(step)).await.map(drop);
        match &begun {
            Ok(()) => tracing::info!(%group, slot = slot.0, disk = %to, "slot move started"),
            Err(Failure::Root(refusal)) => {
                tracing::debug!(%group, %refusal, "slot move rejected");
                self.client.want_map();
            }
            Err(failure) => tracing::debug!(%group, %failure, "cannot start slot move"),
        }
        begun
    }
}

/// Raises the limits for small slots, in proportion to the share that clients leave to moves.
fn batch_limits(base: MoveLimits, slot_bytes: u64, per_mille: Option<u32>) -> MoveLimits {
    let factor = BATCH_BYTES / slot_bytes.saturating_mul(base.to_a_disk as u64).max(1);
    let factor = factor.min(BATCH_FACTOR_MAX) * u64::from(per_mille.unwrap_or(1000)) / 1000;
    let factor = usize::try_from(factor).unwrap_or(1).max(1);
    MoveLimits { to_a_disk: base.to_a_disk * factor, from_a_disk: base.from_a_disk * factor }
}

/// The delay after a single move, given the per-mille share that clients leave to moves. `None`
/// during a rebuild, which is not throttled.
fn rest_for_clients(
    jobs: &[Job],
    is_paused: &dyn Fn(&Job) -> bool,
    per_mille: u32,
) -> Option<Duration> {
    let rest = (REST_AT_A_THOUSANDTH / per_mille.max(1)).min(ROUND_EVERY);
    (!is_rebuilding(jobs, is_paused)).then_some(rest)
}

/// The delay after an unthrottled round with these jobs.
fn round_delay(jobs: &[Job], is_paused: &dyn Fn(&Job) -> bool, slot_bytes: u64) -> Duration {
    let is_running = |job: &Job| job.held_up.is_none() && !is_paused(job);
    let arrive_soon = slot_bytes < BATCH_BYTES && jobs.iter().any(is_running);
    if arrive_soon || is_rebuilding(jobs, is_paused) { URGENT_ROUND_EVERY } else { ROUND_EVERY }
}

fn is_rebuilding(jobs: &[Job], is_paused: &dyn Fn(&Job) -> bool) -> bool {
    // An unblocked job counts as running, because a small slot can finish between two rounds.
    let is_urgent = |job: &Job| job.cause.kind == WorkKind::Rebuild && job.held_up.is_none();
    jobs.iter().any(|job| is_urgent(job) && !is_paused(job))
}

/// When this node first saw each disk in the map. A new disk's time offline counts from then, since
/// its node may not have answered a ping yet.
#[derive(Debug, Default)]
struct Arrivals(BTreeMap<DiskId, Monotonic>);

impl Arrivals {
    fn look(&mut self, map: &ClusterMap, now: Monotonic) {
        self.0.retain(|disk, _| map.disks.contains_key(disk));
        for disk in map.disks.keys() {
            self.0.entry(*disk).or_insert(now);
        }
    }

    fn since(&self, disk: DiskId) -> Option<Monotonic> {
        self.0.get(&disk).copied()
    }
}

/// The disks that are still read but have not been reported for `dead_after`.
fn away(
    map: &ClusterMap,
    seen: &dyn Fn(DiskId) -> Monotonic,
    now: Monotonic,
    dead_after: Duration,
) -> BTreeSet<DiskId> {
    let is_away = |disk: &&Disk| disk.state.is_read() && now - seen(disk.id) >= dead_after;
    map.disks.values().filter(is_away).map(|disk| disk.id).collect()
}

/// Whether every rebuild that the death of these disks would cause is paused. If so they are left
/// to return, for example after planned maintenance.
fn is_rebuild_held(
    map: &ClusterMap,
    away: &BTreeSet<DiskId>,
    is_paused: &dyn Fn(Margin) -> bool,
) -> bool {
    if !is_paused(None) {
        return false;
    }
    let mut lost = map.clone();
    let disks = lost.disks.values_mut().filter(|disk| away.contains(&disk.id));
    disks.for_each(|disk| disk.state = DiskState::Dead);
    let lost = &lost;
    let mut margins = map.groups.values().flat_map(|group| {
        let is_hurt = move |slot: &Slot| group.places(*slot).any(|disk| away.contains(&disk));
        let hurt = group.profile.slots().filter(is_hurt);
        hurt.map(move |slot| lost.cause_of_move(group, slot).1)
    });
    margins.all(is_paused)
}

/// The offline disks that may be declared dead without an operator.
fn losable(
    map: &ClusterMap,
    away: &BTreeSet<DiskId>,
    left: &dyn Fn(&PlacementGroup) -> Option<u64>,
) -> Vec<DiskId> {
    let broken: Vec<&PlacementGroup> = broken_groups(map, away, left).collect();
    if broken.is_empty() && is_one_domain(map, away) {
        return away.iter().copied().collect();
    }
    let is_needed = |disk: DiskId| broken.iter().any(|group| group.names(disk));
    scattered_failures(map, away).into_iter().filter(|disk| !is_needed(*disk)).collect()
}

/// The groups that are readable with the `away` disks but not without them. A closed group without
/// parity is exempt once `left` shows that all its extents have been re-encoded.
pub(crate) fn broken_groups<'a>(
    map: &'a ClusterMap,
    away: &'a BTreeSet<DiskId>,
    left: &'a dyn Fn(&PlacementGroup) -> Option<u64>,
) -> impl Iterator<Item = &'a PlacementGroup> {
    let is_emptied =
        move |group: &PlacementGroup| is_closed_without_parity(group) && left(group) == Some(0);
    map.groups.values().filter(move |group| {
        let needed = usize::from(group.profile.data);
        let (now, then) = (slots_read(map, group, &BTreeSet::new()), slots_read(map, group, away));
        let breaks = now.into_iter().zip(then).any(|(now, then)| now >= needed && then < needed);
        breaks && !is_emptied(group)
    })
}

/// The number of readable slots without the `away` disks: first on assigned disks only, then also
/// on move destinations. A destination has only part of a slot, but that may be the only readable
/// data.
fn slots_read(map: &ClusterMap, group: &PlacementGroup, away: &BTreeSet<DiskId>) -> [usize; 2] {
    let is_there = |disk: DiskId| map.is_read(disk) && !away.contains(&disk);
    let at_home = group.homes.iter().filter(|home| is_there(**home)).count();
    let anywhere = group.profile.slots().filter(|slot| group.places(*slot).any(is_there)).count();
    [at_home, anywhere]
}

/// Whether a group is closed and has no parity, as those left from a single-disk cluster are.
pub(crate) fn is_closed_without_parity(group: &PlacementGroup) -> bool {
    !group.open && group.profile.parity == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{put_group, set, two_disk_nodes as cluster};
    use crate::worker::watch::Watch;
    use ashlar_types::{Cause, Profile};

    const NONE: [u128; 0] = [];

    fn lost(map: &ClusterMap, away: &[u128]) -> Vec<u128> {
        lost_with(map, away, None)
    }

    /// The losable disks, if the audit counted `left` extents in each group.
    fn lost_with(map: &ClusterMap, away: &[u128], left: Option<u64>) -> Vec<u128> {
        let away = away.iter().map(|&id| DiskId(id)).collect();
        losable(map, &away, &|_| left).into_iter().map(|id| id.0).collect()
    }

    fn at(seconds: u64) -> Monotonic {
        Monotonic(Duration::from_secs(seconds))
    }

    const DEAD_AFTER: Duration = Duration::from_secs(60);

    /// The number of offline disks that a leader finds at `now`, if pings were last answered at
    /// `answered`.
    fn found(watch: &mut Watch, answered: u64, now: u64) -> usize {
        let map = cluster(&["a", "a", "b", "b"]);
        let Some(since) = watch.look(at(now), true) else { return 0 };
        away(&map, &|_| at(answered).max(since), at(now), DEAD_AFTER).len()
    }

    #[test]
    fn l1_lost_slots_follow_each_other_at_once_and_others_leave_clients_time() {
        let job = |kind| Job::new(Cause::of(kind));
        let mut jobs = vec![job(WorkKind::Drain), job(WorkKind::Rebalance)];
        assert_eq!(round_delay(&jobs, &|_| false, BATCH_BYTES), ROUND_EVERY);
        jobs.push(job(WorkKind::Rebuild));
        assert_eq!(round_delay(&jobs, &|_| false, BATCH_BYTES), URGENT_ROUND_EVERY);
        assert_eq!(
            round_delay(&jobs, &|job| job.cause.kind == WorkKind::Rebuild, BATCH_BYTES),
            ROUND_EVERY
        );
        jobs[2].held_up = Some("a disk that is needed does not answer".to_owned());
        assert_eq!(round_delay(&jobs, &|_| false, BATCH_BYTES), ROUND_EVERY);
    }

    #[test]
    fn small_slots_move_in_larger_and_more_frequent_batches() {
        let limit =
            |mib: u64, share| batch_limits(MoveLimits::default(), mib << 20, share).to_a_disk;
        assert_eq!([0, 8, 32, 300_000].map(|mib| limit(mib, None)), [8, 8, 4, 2]);
        assert_eq!([125, 500, 1000].map(|share| limit(8, Some(share))), [2, 4, 8]);
        let jobs = [Job::new(Cause::of(WorkKind::Drain))];
        assert_eq!(round_delay(&jobs, &|_| false, 8 << 20), URGENT_ROUND_EVERY);
        assert_eq!(round_delay(&jobs, &|_| true, 8 << 20), ROUND_EVERY);
    }

    #[test]
    fn d4_slots_begin_as_slowly_as_clients_need_unless_they_are_rebuilt() {
        let mut jobs = [Job::new(Cause::of(WorkKind::Drain))];
        let rest = |left| rest_for_clients(&jobs, &|_| false, left).unwrap().as_millis();
        assert_eq!([0, 125, 250, 999].map(rest), [500, 500, 256, 64]);
        jobs[0] = Job { margin: Some(1), ..Job::new(Cause::of(WorkKind::Rebuild)) };
        assert_eq!(rest_for_clients(&jobs, &|_| false, 125), None);
        assert!(rest_for_clients(&jobs, &|_| true, 125).is_some(), "it does not move");
    }

    #[test]
    fn d2_a_leader_that_has_stood_still_itself_declares_nobody_dead() {
        let mut watch = Watch::begin(at(0));
        for now in 1..=100 {
            assert_eq!(found(&mut watch, now, now), 0, "all answer");
        }
        // The leader resumes after an hour's stall, during which it sent no pings.
        for now in 3700..3760 {
            assert_eq!(found(&mut watch, 100, now), 0, "at {now}");
        }
        assert_eq!(found(&mut watch, 100, 3761), 8, "now it has watched them being away");
    }

    /// The disk's node may not answer a ping before the next check.
    #[test]
    fn l1_a_disk_that_has_just_come_was_not_away_before() {
        let (mut map, mut arrivals) = (cluster(&["a", "a", "b", "b"]), Arrivals::default());
        let (last, disk) = map.disks.pop_last().unwrap();
        let found = |arrivals: &Arrivals, map: &_, now| {
            away(map, &|disk| arrivals.since(disk).unwrap(), at(now), DEAD_AFTER)
        };
        arrivals.look(&map, at(0));
        map.disks.insert(last, disk);
        arrivals.look(&map, at(100));
        assert_eq!(found(&arrivals, &map, 100).len(), 7, "all but the new one");
        arrivals.look(&map, at(159));
        assert!(!found(&arrivals, &map, 159).contains(&last));
        assert!(found(&arrivals, &map, 160).contains(&last));
    }

    #[test]
    fn what_was_away_before_a_node_led_is_not_known_to_it() {
        let mut watch = Watch::begin(at(0));
        for now in 1..=200 {
            assert_eq!(watch.look(at(now), false), None);
        }
        for now in 201..261 {
            assert_eq!(found(&mut watch, 100, now), 0, "at {now}");
        }
        assert_eq!(found(&mut watch, 100, 261), 8);
    }

    #[test]
    fn one_domain_is_declared_dead_by_itself_and_never_a_zone() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        assert_eq!(lost(&map, &[10]), [10]);
        assert_eq!(lost(&map, &[10, 11]), [10, 11], "a node");
        assert_eq!(lost(&map, &[10, 11, 20]), [10, 11, 20], "most of a zone");
        assert_eq!(lost(&map, &[10, 11, 20, 21]), NONE, "a zone");
    }

    #[test]
    fn l1_failures_in_several_domains_are_rebuilt_up_to_a_quarter_of_all_disks() {
        for zones in [["a", "a", "b", "b", "c", "c"], ["a"; 6]] {
            let mut map = cluster(&zones);
            put_group(&mut map, Profile::RS_4_2, &[10, 20, 30, 40, 50, 60]);
            assert_eq!(lost(&map, &[10, 30]), [10, 30]);
            assert_eq!(lost(&map, &[10, 30, 51]), [10, 30, 51]);
            assert_eq!(lost(&map, &[10, 30, 51, 61]), NONE, "four of twelve");
        }
        let map = cluster(&["a", "b", "c", "d", "e", "f"]);
        assert_eq!(lost(&map, &[10, 11, 30]), [30], "never a whole zone");
    }

    #[test]
    fn d2_an_unreadable_group_keeps_only_its_own_disks_from_being_declared_dead() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        put_group(&mut map, Profile::RS_2_1, &[10, 30, 50]);
        assert_eq!(lost(&map, &[10, 30, 60]), [60]);
        set(&mut map, 10, DiskState::Dead);
        assert_eq!(lost(&map, &[30, 60]), [60]);
    }

    /// L1: an operator who pauses rebuilds for maintenance must not find the node's disks dead
    /// afterwards.
    #[test]
    fn l1_disks_that_are_away_are_not_declared_dead_while_their_rebuild_is_paused() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let away = [10, 11].map(DiskId).into();
        let is_paused = |margin: Margin| margin != Some(0);
        put_group(&mut map, Profile::RS_4_2, &[10, 20, 30, 40, 50, 60]);
        assert!(!is_rebuild_held(&map, &away, &|_| false));
        assert!(is_rebuild_held(&map, &away, &is_paused));
        put_group(&mut map, Profile::RS_2_1, &[10, 20, 30]);
        assert!(!is_rebuild_held(&map, &away, &is_paused), "it survives no further failure");
        assert!(is_rebuild_held(&map, &away, &|_| true), "an operator has accepted that");
    }

    #[test]
    fn where_all_is_one_zone_the_domain_is_a_node() {
        let map = cluster(&["a", "a", "a"]);
        assert_eq!(lost(&map, &[10, 11]), [10, 11]);
        assert_eq!(lost(&map, &[10, 20]), NONE, "two nodes");
        let alone = cluster(&["a"]);
        assert_eq!(lost(&alone, &[10]), [10]);
        assert_eq!(lost(&alone, &[10, 11]), NONE, "all that there is");
    }

    #[test]
    fn what_is_dead_and_not_rebuilt_yet_counts() {
        let mut map = cluster(&["a", "a", "b", "b"]);
        set(&mut map, 10, DiskState::Dead);
        assert_eq!(lost(&map, &[30, 31]), [30, 31], "nothing is left on the dead one");
        put_group(&mut map, Profile::RS_1_1, &[10, 40]);
        assert_eq!(lost(&map, &[30, 31]), NONE, "its shards are still missing");
        assert_eq!(lost(&map, &[30]), [30], "two of eight");
        assert_eq!(lost(&map, &[20]), [20], "the same zone");
    }

    #[test]
    fn what_nothing_is_left_on_does_not_stand_for_the_rest_of_its_zone() {
        let mut map = cluster(&["a", "a", "b", "b"]);
        set(&mut map, 10, DiskState::Dead);
        assert_eq!(lost(&map, &[11, 20, 21]), NONE, "all of the zone that is used");
        for removed in [30, 31, 40, 41] {
            set(&mut map, removed, DiskState::Removed);
        }
        assert_eq!(lost(&map, &[11, 20]), NONE, "there is one zone now: these are two nodes");
    }

    /// L1: an emptied, powered-off zone must not block the rebuild of disks in other zones.
    #[test]
    fn l1_what_was_emptied_and_is_away_keeps_no_other_disk_from_being_declared_dead() {
        for emptied in [DiskState::Draining, DiskState::Suspect] {
            let mut map = cluster(&["a", "b", "b", "c", "c"]);
            set(&mut map, 10, emptied);
            set(&mut map, 11, emptied);
            assert_eq!(lost(&map, &[10, 11]), NONE, "nobody needs to know");
            assert_eq!(lost(&map, &[10, 11, 20]), [10, 11, 20]);
            assert_eq!(lost(&map, &[10, 11, 20, 40]), [20, 40], "two of the eight in use");
            put_group(&mut map, Profile::RS_1_1, &[10, 40]);
            assert_eq!(lost(&map, &[10, 11, 20]), [20], "something is left there");
        }
    }

    /// L1: a node loses its last disk in use. Its other disk failed earlier and was emptied.
    #[test]
    fn l1_an_emptied_disk_that_is_there_stands_for_the_rest_of_its_zone() {
        let mut map = cluster(&["a", "b", "c"]);
        set(&mut map, 10, DiskState::Suspect);
        put_group(&mut map, Profile::RS_1_1, &[11, 20]);
        assert_eq!(lost(&map, &[11]), [11], "it is no network that has failed");
        assert_eq!(lost(&map, &[10, 11]), NONE);
    }

    #[test]
    fn d2_nothing_is_declared_dead_without_which_a_group_cannot_be_read() {
        let mut map = cluster(&["a", "a", "a", "a", "b", "b", "b", "b"]);
        put_group(&mut map, Profile::RS_4_2, &[10, 20, 30, 50, 60, 70]);
        assert_eq!(lost(&map, &[10, 11, 20, 21]), [10, 11, 20, 21]);
        assert_eq!(lost(&map, &[10, 20, 30]), NONE, "three of six");
        set(&mut map, 70, DiskState::Removed);
        set(&mut map, 60, DiskState::Removed);
        set(&mut map, 50, DiskState::Removed);
        assert_eq!(lost(&map, &[11, 21]), NONE, "what is lost already counts as hurt elsewhere");
    }

    /// A second disk is lost during the first one's rebuild, so only the rebuilt shards are
    /// readable.
    #[test]
    fn d2_nothing_is_declared_dead_that_has_what_is_left_of_a_group() {
        let mut map = cluster(&["a", "a", "a", "a", "a"]);
        put_group(&mut map, Profile::RS_2_1, &[10, 20, 30]);
        set(&mut map, 10, DiskState::Dead);
        let group = map.groups.get_mut(&PgId(1)).unwrap();
        group.moving = Some((Slot(0), DiskId(40)));
        let needed = |map: &ClusterMap, away: u128| {
            let away = [DiskId(away)].into();
            broken_groups(map, &away, &|_| None).count() == 1
        };
        assert_eq!([20, 30, 40].map(|disk| needed(&map, disk)), [true, true, false]);
        set(&mut map, 20, DiskState::Dead);
        assert_eq!([30, 40, 50].map(|disk| needed(&map, disk)), [true, true, false]);
    }

    #[test]
    fn d2_the_remains_of_a_smaller_cluster_hold_up_nothing_once_they_are_empty() {
        let mut map = cluster(&["a", "a", "a"]);
        put_group(&mut map, Profile::RS_1_0, &[10]);
        assert_eq!(lost_with(&map, &[10], Some(0)), NONE, "it is written to");
        map.groups.values_mut().for_each(|group| group.open = false);
        assert_eq!(lost_with(&map, &[10], None), NONE, "nobody knows what is left in it");
        assert_eq!(lost_with(&map, &[10], Some(1)), NONE);
        assert_eq!(lost_with(&map, &[10], Some(0)), [10]);
    }
}

//! A leader's view of one range's archive: the target disks, and how far each copy has advanced.
//!
//! An entry is first *requested*, then *cleared* once the root's archive has its dependencies, and
//! *archived* when all working targets have it.

use super::placement;
use super::protocol::Fault;
use ashlar_host::Monotonic;
use ashlar_meta::archive::Source;
use ashlar_placement::Devices;
use ashlar_types::{ClusterMap, DiskId, Epoch, RangeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Longer than a process takes to restart, because a substitute needs a whole base.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(20);
/// Limits the disks that an isolated leader tries.
const CHOICES_MAX: usize = 8;
/// A copy stops counting when it is one to two of these periods behind another.
const LAG_PERIOD: Duration = Duration::from_secs(2);
/// Longer than an election, during which an old follower looks like an old leader.
const LASTING_AFTER: Duration = Duration::from_secs(10);
const STALLED_AFTER: Duration = Duration::from_secs(15);
const DEGRADED_AFTER: Duration = Duration::from_secs(30);
const PENDING_MAX: usize = 64;

/// A range that this node leads.
pub(super) struct LedRange {
    pub(super) source: Source,
    pub(super) progress: watch::Sender<Progress>,
    /// Prompts the senders to compact their copies if these are too large.
    pub(super) check_size: Notify,
}

impl LedRange {
    /// Archives up to an applied index without delay, and returns the disks that have it.
    pub(super) async fn flush(&self, index: u64) -> Result<Vec<DiskId>, Fault> {
        self.request(index);
        self.until(|progress| match progress.archived() >= Some(index) {
            true => Some(Ok(progress.working().map(|(disk, _)| disk).collect())),
            false => progress.lasting_fault().cloned().map(Err),
        })
        .await
    }

    pub(super) fn request(&self, index: u64) {
        self.progress.send_modify(|progress| progress.requested = progress.requested.max(index));
    }

    pub(super) async fn until<T>(&self, check: impl Fn(&Progress) -> Option<T>) -> T {
        let mut changes = self.progress.subscribe();
        loop {
            if let Some(found) = check(&changes.borrow_and_update()) {
                return found;
            }
            changes.changed().await.expect("self holds the sender");
        }
    }
}

#[derive(Default)]
pub(super) struct Progress {
    /// Entries up to here are applied and due.
    pub(super) requested: u64,
    /// A client may be waiting for the entries up to here, so they need not wait for a batch.
    pub(super) urgent: u64,
    /// Entries up to here may be sent: the root's archive has all that they depend on.
    pub(super) cleared: u64,
    pub(super) root_fault: Option<Fault>,
    /// The targets, and the failing disks that they stand in for.
    pub(super) copies: BTreeMap<DiskId, CopyProgress>,
    targets: Vec<DiskId>,
    /// The inputs from which `targets` were chosen, unless disks were excluded. Cached because
    /// choosing ranks every disk of the cluster.
    chosen_from: Option<(Epoch, Devices)>,
    required: usize,
    /// The last plan found no working disk.
    is_exhausted: bool,
    /// The highest index that any copy has reached.
    furthest: u64,
    /// Later applied indices, and when they were first seen.
    pending: VecDeque<(u64, Monotonic)>,
    degraded_since: Option<Monotonic>,
    /// `furthest` at the start of this lag period.
    mark: (Option<u64>, Monotonic),
    /// The previous mark, which a copy must have reached to count.
    overdue: Option<u64>,
    /// When `suspected_fault` appeared, and for how long it has been seen.
    suspected: Option<(Monotonic, Duration)>,
}

#[derive(Default)]
pub(super) struct CopyProgress {
    /// `None` while the copy is unknown or needs a base.
    pub(super) last: Option<u64>,
    /// The time of the first failure, and the latest one. Cleared when the copy has caught up.
    pub(super) fault: Option<(Monotonic, Fault)>,
}

impl Progress {
    /// The index that all working targets have reached.
    pub(super) fn archived(&self) -> Option<u64> {
        self.working().map(|(_, last)| last).min().flatten()
    }

    /// The index up to which no target needs buffered entries, including one that is receiving a base.
    pub(super) fn delivered(&self) -> Option<u64> {
        self.responding().map(|(_, last)| last).min().flatten()
    }

    fn working(&self) -> impl Iterator<Item = (DiskId, Option<u64>)> {
        self.responding().filter(|(_, last)| *last >= self.overdue)
    }

    fn responding(&self) -> impl Iterator<Item = (DiskId, Option<u64>)> {
        let working = self
            .copies
            .iter()
            .filter(|(disk, copy)| self.targets.contains(disk) && copy.fault.is_none());
        working.map(|(disk, copy)| (*disk, copy.last))
    }

    fn faults(&self) -> impl Iterator<Item = (DiskId, &Fault)> {
        self.copies.iter().filter_map(|(disk, copy)| Some((*disk, &copy.fault.as_ref()?.1)))
    }

    /// A reason not to wait for the archive. An ambiguous one counts only after it has persisted.
    fn lasting_fault(&self) -> Option<&Fault> {
        let is_certain = match &self.root_fault {
            Some(fault) => *fault == Fault::Full,
            None => self.faults().all(|(_, fault)| fault.is_lasting()),
        };
        let has_persisted = self.suspected.is_some_and(|(_, span)| span >= LASTING_AFTER);
        self.suspected_fault().filter(|_| is_certain || has_persisted)
    }

    fn suspected_fault(&self) -> Option<&Fault> {
        let of_disks = self.faults().map(|(_, fault)| fault).filter(|_| self.is_exhausted);
        self.root_fault.iter().chain(of_disks).find(|fault| fault.is_lasting())
    }

    /// Chooses the targets. A failing disk is passed over after a while, or at once if all fail.
    pub(super) fn plan(
        &mut self,
        map: &ClusterMap,
        devices: &Devices,
        range: RangeId,
        now: Monotonic,
    ) {
        let mut excluded = BTreeSet::new();
        for _ in 0..CHOICES_MAX {
            let is_same =
                |(epoch, known): &(Epoch, Devices)| *epoch == map.epoch && known == devices;
            if !excluded.is_empty() || !self.chosen_from.as_ref().is_some_and(is_same) {
                self.targets = placement::choose(map, devices, range, &excluded);
                self.chosen_from = excluded.is_empty().then(|| (map.epoch, devices.clone()));
            }
            let failing_for = |disk: &DiskId| Some(now - self.copies.get(disk)?.fault.as_ref()?.0);
            self.is_exhausted = self.targets.iter().all(|disk| failing_for(disk).is_some());
            let before = excluded.len();
            excluded.extend(
                self.targets.iter().filter(|disk| {
                    self.is_exhausted || failing_for(disk) >= Some(SUBSTITUTE_AFTER)
                }),
            );
            if excluded.len() == before {
                break;
            }
        }
        self.copies.retain(|disk, _| excluded.contains(disk) || self.targets.contains(disk));
        for disk in &self.targets {
            self.copies.entry(*disk).or_default();
        }
        let since = self.suspected.map_or(now, |(since, _)| since);
        self.suspected = self.suspected_fault().map(|_| (since, now - since));
        self.required = placement::required(map);
        let is_upgrading =
            self.is_suspended() || self.faults().any(|(_, fault)| *fault == Fault::Unsupported);
        let is_degraded = self.current_copies() < self.required && !is_upgrading;
        self.degraded_since = is_degraded.then(|| self.degraded_since.unwrap_or(now));
    }

    /// Records the applied index, and requests it at once for a new leader or if a copy already has it.
    pub(super) fn observe(&mut self, applied: u64, now: Monotonic) {
        self.furthest =
            self.copies.values().filter_map(|copy| copy.last).fold(self.furthest, u64::max);
        self.find_slow_copies(now);
        if self.pending.back().is_none_or(|(index, _)| *index < applied) {
            let merged =
                if self.pending.len() == PENDING_MAX { self.pending.pop_back() } else { None };
            self.pending.push_back((applied, merged.map_or(now, |(_, seen)| seen)));
        }
        let is_suspended = self.is_suspended();
        self.pending.retain(|(index, _)| *index > self.furthest && !is_suspended);
        if self.requested == 0 || self.pending.is_empty() {
            self.requested = self.requested.max(applied);
        }
    }

    /// Whether urgent entries have yet to be cleared.
    pub(super) fn is_urgent(&self) -> bool {
        self.urgent > self.cleared
    }

    /// Whether every copy is current, so that the passing of time changes nothing.
    pub(super) fn is_settled(&self, applied: u64) -> bool {
        self.cleared >= applied
            && self.root_fault.is_none()
            && self.degraded_since.is_none()
            && self.copies.values().all(|copy| copy.fault.is_none() && copy.last >= Some(applied))
    }

    /// A copy that is receiving a base gets no fault, because a substitute would need one too.
    fn find_slow_copies(&mut self, now: Monotonic) {
        if now - self.mark.1 >= LAG_PERIOD {
            self.overdue = self.mark.0;
            self.mark = (Some(self.furthest.min(self.cleared)).filter(|index| *index > 0), now);
        }
        for copy in self.copies.values_mut() {
            if copy.last.is_some() && copy.last < self.overdue {
                copy.fault.get_or_insert_with(|| (now, Fault::failed("the disk is too slow")));
            }
        }
    }

    /// Nothing can be archived until more nodes are upgraded.
    fn is_suspended(&self) -> bool {
        self.lasting_fault() == Some(&Fault::Unsupported)
    }

    fn current_copies(&self) -> usize {
        self.working().filter(|(_, last)| last.is_some()).count()
    }

    /// How long the oldest entry that no copy has has waited.
    pub(super) fn age(&self, now: Monotonic) -> Duration {
        self.pending.front().map_or(Duration::ZERO, |(_, seen)| now - *seen)
    }

    /// Continues a sentence that starts with the range.
    pub(super) fn problem(&self, now: Monotonic) -> Option<String> {
        let symptom = if self.age(now) > STALLED_AFTER {
            format!("has not been archived for {} s", self.age(now).as_secs())
        } else {
            self.degraded_since.filter(|since| now - *since > DEGRADED_AFTER)?;
            format!("has {} of {} copies", self.current_copies(), self.required)
        };
        Some(match (&self.root_fault, self.faults().next()) {
            (Some(fault), _) => format!("{symptom} (waiting for the root range: {fault})"),
            (None, Some((disk, fault))) => format!("{symptom} (disk {disk}: {fault})"),
            (None, None) if self.targets.is_empty() => format!("{symptom} (no disk is writable)"),
            (None, None) => format!("{symptom} (a copy is being written)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Profile;

    /// Runs the leader's ticks on one node with disks 10 and 11. Returns the last time.
    fn tick(progress: &mut Progress, seconds: std::ops::RangeInclusive<u64>) -> Monotonic {
        let map =
            ClusterMap { wide: Some(Profile::RS_1_1), ..crate::fixture::two_disk_nodes(&["a"]) };
        let mut now = Monotonic::default();
        for second in seconds {
            now = Monotonic(Duration::from_secs(second));
            progress.plan(&map, &Devices::default(), RangeId(1), now);
            progress.observe(9, now);
        }
        now
    }

    #[test]
    fn a_slow_copy_is_reported_and_not_waited_for() {
        for slow in [Some(5), None] {
            let copy = |last| CopyProgress { last, fault: None };
            let copies = [(DiskId(10), copy(Some(9))), (DiskId(11), copy(slow))].into();
            let mut progress = Progress { cleared: 9, copies, ..Progress::default() };
            tick(&mut progress, 0..=1);
            assert_eq!(progress.archived(), slow);
            tick(&mut progress, 2..=4);
            assert_eq!(progress.archived(), Some(9));
            let now = tick(&mut progress, 5..=40);
            assert!(progress.problem(now).unwrap().starts_with("has 1 of 2 copies"));
            assert_eq!(progress.targets.contains(&DiskId(11)), slow.is_none());
        }
    }

    #[test]
    fn an_election_in_a_mixed_cluster_does_not_suspend_the_archive() {
        let mut progress = Progress { root_fault: Some(Fault::Unsupported), ..Progress::default() };
        let now = tick(&mut progress, 0..=9);
        assert_eq!((progress.lasting_fault(), progress.age(now).as_secs()), (None, 9));
        let now = tick(&mut progress, 10..=60);
        assert_eq!(
            (progress.lasting_fault(), progress.problem(now)),
            (Some(&Fault::Unsupported), None)
        );
    }

    #[test]
    fn a_failing_disk_is_replaced_after_a_delay_and_used_again_when_it_has_caught_up() {
        let map = ClusterMap {
            wide: Some(Profile::RS_1_1),
            ..crate::fixture::two_disk_nodes(&["a", "b"])
        };
        let plan = |progress: &mut Progress, second| {
            progress.plan(
                &map,
                &Devices::default(),
                RangeId(1),
                Monotonic(Duration::from_secs(second)),
            );
            (progress.targets.clone(), progress.archived())
        };
        let mut progress = Progress::default();
        let (first, _) = plan(&mut progress, 0);
        let fault = Some((Monotonic::default(), Fault::Full));
        progress.copies.insert(first[0], CopyProgress { last: Some(5), fault });
        progress.copies.insert(first[1], CopyProgress { last: Some(9), fault: None });
        assert_eq!(plan(&mut progress, 19), (first.clone(), Some(9)));
        let (second, archived) = plan(&mut progress, 20);
        assert!(second.len() == 2 && !second.contains(&first[0]));
        assert_eq!((archived, progress.lasting_fault()), (None, None), "the substitute is awaited");
        progress.copies.insert(first[0], CopyProgress { last: Some(8), fault: None });
        assert_eq!(plan(&mut progress, 21), (first, Some(8)));
        assert_eq!(progress.copies.len(), 2);
    }
}

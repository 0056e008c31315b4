//! The replica lifecycle on a running node: opening, reinitialising and removing replicas.
//!
//! All replicas share one key-value store, and a range replayed from before a split writes to keys
//! that now belong to its child. Three rules follow:
//!
//! - A child opens only after its local parent has passed the split.
//! - A parent's rows and snapshots are deleted only after each local child has its own snapshot
//!   (R8).
//! - A reinitialised replica starts with the range's current interval.
//!
//! `opening_due` serialises these transitions. `replica::refill` describes the exchange with the
//! leader.

use super::inner::Inner;
use super::restart::pause_after;
use super::shutdown::shut;
use crate::codec::Origin;
use crate::error::MetaError;
use crate::group::Group;
use crate::group::replicas::Waiting;
use crate::raft::LogId;
use crate::replica::creation::{Created, CreationQueue, NewReplica};
use crate::replica::machine::{State, read_applied};
use crate::replica::resync::{Damaged, Reason, Removal, show_damaged};
use ashlar_catalog::OrderedMap;
use ashlar_host::{Monotonic, Shutdown, TaskKind};
use ashlar_types::{Interval, RangeDescriptor, RangeId, RangeReplicas};
use ashlar_wal::Record;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval for polling whether the last user of a closed group has released it.
pub(super) const ENDING_POLL: Duration = Duration::from_millis(20);

/// A replica on this node. `now` is its applied descriptor if it runs, and otherwise its initial
/// one.
pub(super) struct Replica {
    pub(super) now: RangeDescriptor,
    /// Its initial interval.
    first: Interval,
    /// The replica runs and has reached the directory's epoch, or is only about to move here.
    /// Either way, it will not create any range that the directory already lists.
    is_settled: bool,
    /// Another range was merged into it, so it may have owned keys beyond `first`.
    has_joined: bool,
}

/// A range whose group runs here, and has applied something.
struct Running {
    now: RangeDescriptor,
    is_settled: bool,
    has_joined: bool,
}

impl Inner {
    /// Drops a damaged replica and opens an empty one. Requires a committed removal, because until
    /// then the group may rely on the replica's acknowledgements. After a crash, all steps are
    /// repeated.
    pub(crate) async fn reinitialise(&self, removal: Removal) -> Result<(), MetaError> {
        let range = removal.descriptor().id;
        // Keeps its children from opening in the meantime.
        let _one = self.opening_due.lock().await;
        if self.has_released_keys(range) {
            return Err(MetaError::Group(range, "the range was merged into another".to_owned()));
        }
        let is_waiting = self.replicas.is_waiting(range);
        if is_waiting || self.group(range).is_some() {
            return Err(MetaError::Group(
                range,
                "the replica is still open on this node".to_owned(),
            ));
        }
        self.check_ended(range)?;
        // Damage found at startup was recorded without regard to the other local ranges.
        let removal = match self.present_beginning(range)? {
            Some((now, _)) => removal.beginning_with(now),
            None => removal,
        };
        let map = self.map().ok_or(MetaError::Stopping)?;
        // Includes running children, because damage can be found while they run.
        let parts = self.children_of(range)?;
        let began = removal.descriptor();
        self.forget_all_but_log(began, parts.clone(), Vec::new(), map.clone()).await?;
        let created = self.opening.drop_log(self.cluster, removal).await?;
        self.opening.clear_diverged(range)?;
        let state = Arc::new(self.opening.open_state(&map, created.descriptor())?);
        parts.iter().for_each(|part| state.adopt(part));
        drop((parts, map));
        let group = self.start_group(&created, state).await?;
        tracing::info!(%range, "created an empty replica; waiting for the leader's snapshot");
        metrics::counter!("ashlar_raft_refills_total").increment(1);
        self.admit(group).await
    }

    /// Retries an unreadable snapshot once its delay has passed. On success the replica is queued
    /// for opening; if the file is corrupt, the replica is marked as damaged.
    pub(crate) async fn read_again(&self, range: RangeId, failures: u32, until: Monotonic) {
        if self.host.clock.now() < until {
            return;
        }
        // A failing disk can take minutes to report an error, so read without `opening_due` and let
        // new children open. Removing this replica waits for `reading_again`.
        let _reading = self.reading_again.lock().await;
        let (Ok(Some(created)), Some(map)) = (Created::stored(&self.wal, range), self.map()) else {
            return;
        };
        let (opening, first) = (self.opening.clone(), created.descriptor().clone());
        let reading = move || opening.open_state(&map, &first);
        let read = self.host.tasks.run_blocking(reading).await;
        let _one = self.opening_due.lock().await;
        let found = match read {
            Ok(state) => {
                self.wait_with(created, Arc::new(state));
                None
            }
            Err(MetaError::DamagedSnapshot(why)) => Some(Damaged::stored(&created, why)),
            Err(error) => {
                let failures = failures.saturating_add(1);
                let until = self.host.clock.now() + pause_after(failures);
                Some(Damaged::unread(&created, error.to_string(), failures, until))
            }
        };
        match found {
            Some(replica) => self.replicas.set_damaged(replica),
            None => self.replicas.clear_damaged(range),
        }
    }

    /// Queues a replica for opening, and links it to its parent and children, which were set up
    /// without it at startup. A child may depend on its parent's snapshot (R8).
    fn wait_with(&self, created: Created, state: Arc<State>) {
        self.replicas.waiting_for(created.range()).iter().for_each(|part| state.adopt(part));
        let parent = created.origin().and_then(|origin| self.replicas.state_of(origin.parent));
        if let Some(parent) = parent {
            parent.adopt(&state);
        }
        self.replicas.wait_again(Waiting::new(created, state), || self.has_ended());
    }

    /// Closes a replica that is assigned to other nodes. This must precede the removal request,
    /// because later acknowledgements would be lost with the replica (R5, R7).
    pub(crate) async fn close_to_leave(&self, group: &Arc<Group>) {
        if let Some(closed) = self.replicas.withdraw(group) {
            self.end(closed).await;
            self.replicas.note_damaged(Damaged::leaves((*group.descriptor()).clone()));
        }
    }

    /// Takes a diverged replica offline for a resync (R4). Runs in its own task, so that cancelling
    /// the caller does not interrupt it.
    pub(crate) fn resync_diverged(self: &Arc<Self>, group: &Arc<Group>, why: &str) {
        let (inner, group, why) = (self.clone(), group.clone(), why.to_owned());
        let distrusting = Box::pin(async move { inner.distrust(group, why).await });
        let _distrusting =
            self.host.tasks.spawn(TaskKind::Background("distrust a replica"), distrusting);
    }

    /// Transfers leadership first, as at a planned stop. Affects only this `group`, not a
    /// replacement opened since.
    async fn distrust(&self, group: Arc<Group>, why: String) {
        let range = group.range;
        self.hand_over(&group).await;
        let Some(closed) = self.replicas.withdraw(&group) else { return };
        drop(group);
        tracing::error!(%range, why, "the replica has diverged and will be resynced");
        metrics::counter!("ashlar_raft_distrusted_total").increment(1);
        self.distrusted.fetch_add(1, Ordering::Relaxed);
        self.close_unfit(closed, why).await;
    }

    /// Withdraws a replica that lacks acknowledged entries although its log looks intact. It may
    /// have lost votes too, so it stops at once and is resynced (R5, R7).
    pub(crate) fn note_lost_entries(self: &Arc<Self>, group: &Arc<Group>) {
        let Some(closed) = self.replicas.withdraw(group) else { return };
        let inner = self.clone();
        let why = "the replica has lost entries that it had acknowledged".to_owned();
        let closing = Box::pin(async move { inner.close_unfit(closed, why).await });
        let _closing =
            self.host.tasks.spawn(TaskKind::Background("close a damaged replica"), closing);
    }

    /// Closes a withdrawn group and durably marks its replica for a resync.
    async fn close_unfit(&self, closed: Arc<Group>, why: String) {
        let range = closed.range;
        let (opening, told) = (self.opening.clone(), why.clone());
        let marking = move || opening.distrust(range, &told);
        if let Err(error) = self.host.tasks.run_blocking(marking).await {
            tracing::warn!(%range, %error, "cannot record on disk that the replica has diverged");
        }
        self.end(closed).await;
        // An entry still being applied may create a child.
        while self.replicas.is_ending(range) && !self.has_ended() {
            self.host.clock.sleep(ENDING_POLL).await;
        }
        self.note_unfit(range, why);
    }

    /// Marks a previously running replica as damaged, with the range's current descriptor.
    fn note_unfit(&self, range: RangeId, why: String) {
        match self.present_beginning(range) {
            Ok(Some((descriptor, origin))) => {
                // A replica with inconsistent rows is not marked on disk (see `restart`).
                let is_lasting = self.opening.distrusted(range).is_some();
                let lost = Damaged::lost(descriptor, why);
                self.replicas.note_damaged(Damaged { origin, is_lasting, ..lost });
            }
            Ok(None) => {}
            Err(error) => {
                tracing::error!(%range, %error, "cannot resync the replica; restart the node");
            }
        }
    }

    /// Shuts down a withdrawn group.
    pub(super) async fn end(&self, closed: Arc<Group>) {
        closed.closed.request();
        shut(&closed).await;
    }

    fn check_ended(&self, range: RangeId) -> Result<(), MetaError> {
        match self.replicas.is_ending(range) {
            true => Err(MetaError::Group(
                range,
                "the previous replica is still shutting down".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// The descriptor and origin with which to reinitialise a stored replica: the range's current
    /// interval, minus the keys of other local ranges. Neither deleting the old rows nor installing
    /// an old snapshot may touch those keys (R5).
    fn present_beginning(
        &self,
        range: RangeId,
    ) -> Result<Option<(RangeDescriptor, Option<Origin>)>, MetaError> {
        let stored = self.opening.stored()?;
        let Some(created) = stored.iter().find(|created| created.range() == range).cloned() else {
            return Ok(None);
        };
        // Use the root's directory, because the replica's own rows are suspect.
        let known = self.directory.find(range).map(|one| one.range);
        let began = created.descriptor().clone();
        let mut now = known.filter(|known| known.epoch > began.epoch).unwrap_or(began);
        // A range that starts inside this interval is a descendant. After a merge, it may extend
        // beyond the interval.
        for other in stored.iter().filter(|other| other.range() != range) {
            let start = &other.descriptor().interval.start;
            if now.interval.contains(start) && *start != now.interval.start {
                now.interval.end = Some(start.clone());
            }
        }
        Ok(Some((now, created.origin().cloned())))
    }

    /// Deletes a replica that was removed from the membership, or whose range has ended according
    /// to the root. The WAL record is dropped last, so a crash repeats all steps.
    pub(crate) async fn drop_replica(&self, of: &RangeDescriptor) -> Result<(), MetaError> {
        let range = of.id;
        // Keeps the replica and its children from opening in the meantime.
        let _one = self.opening_due.lock().await;
        if self.group(range).is_some() {
            return Err(MetaError::Group(
                range,
                "the replica is still open on this node".to_owned(),
            ));
        }
        self.replicas.cancel_waiting(range);
        self.check_ended(range)?;
        let parts = self.children_of(range)?;
        // Without local children, no ancestor needs a snapshot. The disk may be too full for one,
        // and this removal frees space (L1).
        let line = if self.has_children(range)? { self.ancestors_of(range)? } else { Vec::new() };
        let map = self.map().ok_or(MetaError::Stopping)?;
        self.forget_all_but_log(of, parts, line, map).await?;
        self.wal.submit_all_durable(range, vec![Record::Dropped]).await?;
        self.opening.clear_diverged(range)?;
        self.clear_missing(range);
        metrics::counter!("ashlar_raft_replicas_left_total").increment(1);
        tracing::info!(%range, "replica removed from this node");
        Ok(())
    }

    /// Whether a child of `range` is stored on this node or is waiting to be created.
    fn has_children(&self, range: RangeId) -> Result<bool, MetaError> {
        let is_its = |origin: Option<&Origin>| origin.is_some_and(|origin| origin.parent == range);
        // Check this first: a reinitialised replica enters the WAL before it leaves the damaged
        // list.
        let is_to_begin = self.replicas.damaged().iter().any(|lost| is_its(lost.origin.as_ref()));
        Ok(is_to_begin || self.opening.stored()?.iter().any(|created| is_its(created.origin())))
    }

    /// The running local ancestors of `range`, each with the split that leads towards `range`.
    fn ancestors_of(&self, range: RangeId) -> Result<Vec<(Arc<State>, LogId)>, MetaError> {
        let stored = self.opening.stored()?;
        let origin_of = |id: RangeId| {
            stored.iter().find(|created| created.range() == id).and_then(Created::origin)
        };
        let line = std::iter::successors(origin_of(range), |origin| origin_of(origin.parent));
        let mut found = Vec::new();
        for Origin { parent, split, .. } in line.take(stored.len()) {
            match self.group(*parent) {
                Some(group) => found.push((group.state.clone(), *split)),
                // An ancestor that has left needs no snapshot, and a damaged one restarts with its
                // current interval.
                None if !self.is_stored(*parent) || self.must_reinitialise(*parent) => {}
                None => {
                    let why = format!("its parent {parent} is not running");
                    return Err(MetaError::Group(range, why));
                }
            }
        }
        Ok(found)
    }

    /// Deletes a replica's rows and snapshots. First snapshots its local children (`parts`), whose
    /// initial state may exist only in this replica or its ancestors (R8).
    ///
    /// `line` holds the ancestors of a departing replica, with their splits. At startup, children
    /// wait for their parent, and through it for all ancestors; the removal breaks that chain. Each
    /// ancestor therefore gets a snapshot after its split, so that it never owns those keys again
    /// (R4).
    async fn forget_all_but_log(
        &self,
        of: &RangeDescriptor,
        parts: Vec<Arc<State>>,
        line: Vec<(Arc<State>, LogId)>,
        map: Arc<dyn OrderedMap>,
    ) -> Result<(), MetaError> {
        let (opening, of) = (self.opening.clone(), of.clone());
        let forgotten = self.host.tasks.run_blocking(move || {
            let view = map.view();
            let secured = parts.iter().try_for_each(|part| part.ensure_snapshot(&*view));
            let parted = || line.iter().try_for_each(|(state, split)| state.snapshot_past(*split));
            let ready = secured.and_then(|()| parted());
            ready.map_err(|error| MetaError::Group(of.id, error.to_string()))?;
            opening.forget(&*map, &of)
        });
        forgotten.await
    }

    /// Marks replicas that are not running and are assigned to other nodes as leaving.
    pub(crate) fn note_leaving(&self) -> Result<(), MetaError> {
        for created in self.opening.stored()? {
            let range = created.range();
            let is_others = self.directory.names(range, self.node) == Some(false);
            // Skip a child whose split is still being applied.
            let is_created = !self.may_open(created.origin()) && !self.is_waited_for(&created);
            if !is_others || is_created || self.group(range).is_some() {
                continue;
            }
            self.replicas.cancel_waiting(range);
            self.replicas.note_damaged(Damaged::leaves(created.descriptor().clone()));
        }
        Ok(())
    }

    /// Whether this replica's range has ended, and its parent may have to merge it before reaching
    /// the entry that the replica waits for, which would deadlock (L1). Removal is safe because
    /// apply will not write its rows: it came by a resync, or the parent restarts from a snapshot.
    fn is_waited_for(&self, created: &Created) -> bool {
        let Some(origin) = created.origin() else { return false };
        let begins_anew =
            || self.group(origin.parent).is_some_and(|parent| parent.begins_with_snapshot());
        self.directory.has_ended(created.range()) && (!origin.inherited || begins_anew())
    }

    fn is_leaving(&self, range: RangeId) -> bool {
        self.replicas.is_out(range, |replica| replica.reason == Reason::Leaves)
    }

    /// Whether a replica is damaged and stays closed, even across restarts, until it is
    /// reinitialised.
    fn must_reinitialise(&self, range: RangeId) -> bool {
        self.replicas
            .is_out(range, |replica| replica.reason == Reason::Damaged && replica.is_lasting)
    }

    /// Whether a replica is missing only because its parent installed a snapshot that skipped the
    /// split.
    pub(crate) fn has_missed_split(&self, replica: &Damaged) -> bool {
        let known = self.wal.state(replica.descriptor.id);
        if replica.reason != Reason::Damaged || known.created.is_some() || known.dropped {
            return false;
        }
        let parent = replica.origin.as_ref().filter(|origin| self.group(origin.parent).is_some());
        let parent = parent.and_then(|origin| Created::stored(&self.wal, origin.parent).ok()?);
        parent.is_some_and(|parent| parent.is_witness_of(&replica.descriptor))
    }

    /// Whether the log has a replica of a range.
    pub(crate) fn is_stored(&self, range: RangeId) -> bool {
        self.wal.state(range).created.is_some()
    }

    /// Stops tracking a missing replica that is not assigned to this node.
    pub(crate) fn forget_lacking(&self, range: RangeId) {
        tracing::info!(%range, "the range is not assigned to this node; no resync is needed");
        self.clear_missing(range);
    }

    /// Removes a replica from the damaged list and clears its alarm.
    fn clear_missing(&self, range: RangeId) {
        self.replicas.clear_damaged(range);
        show_damaged(range, false);
    }

    /// The ranges assigned to this node of which it has no record; usually none. This filter keeps
    /// the linear search in `note_lacking` off the twice-a-second directory update.
    pub(super) fn lacking<'a>(
        &self,
        ranges: &'a [RangeReplicas],
    ) -> impl Iterator<Item = &'a RangeReplicas> {
        ranges.iter().filter(move |one| one.names(self.node) && !self.is_here(one.range.id))
    }

    /// Schedules the creation of an assigned but missing replica. Either its parent skipped the
    /// split by installing a snapshot, or the node lost the replica and may have voted in it.
    /// Unless the log proves the former ([`Self::has_missed_split`]), the replica is resynced like
    /// a damaged one (R5, R7).
    ///
    /// Does nothing while another local replica overlaps the range or may yet create it. Missing
    /// ranges are therefore restored in key order, parents first.
    pub(super) fn note_lacking(&self, one: &RangeReplicas) {
        // The directory may predate the range's merge.
        if self.has_ended() || self.has_released_keys(one.range.id) {
            return;
        }
        let range = &one.range;
        let comes = !range.voters.contains(&self.node);
        let lacking = |origin: Option<Origin>| {
            let why = "the replica is assigned to this node but missing";
            let lacking = match comes {
                true => Damaged::comes(range.clone()),
                false => Damaged::lost(range.clone(), why),
            };
            Damaged { origin, ..lacking }
        };
        if range.id == RangeId::ROOT {
            // The root overlaps no other range.
            if !self.is_here(RangeId::ROOT) {
                self.replicas.note_damaged(lacking(None));
            }
            return;
        }
        let here = match self.here() {
            Ok(here) => here,
            Err(error) => return tracing::error!(%error, "cannot check for missing replicas"),
        };
        let is_in_the_way = |other: &Replica| {
            let overlaps = range.interval.without(&other.now.interval) != [range.interval.clone()];
            let may_have_had_it = other.now.interval.start <= range.interval.start;
            other.now.id == range.id || overlaps || (may_have_had_it && !other.is_settled)
        };
        if here.iter().any(is_in_the_way) {
            return;
        }
        let is_stored = |other: &&Replica| self.is_stored(other.now.id);
        let start = &range.interval.start;
        let had = |other: &&Replica| {
            other.first.contains(start) || (other.has_joined && other.first.start <= *start)
        };
        let began = here.iter().filter(is_stored).filter(had);
        // Choose the most recent owner of its keys. That replica is past the split at its current
        // applied index.
        let parent = began.max_by_key(|other| (other.first.start.clone(), other.now.epoch));
        let origin = parent.map(|parent| self.present_origin(parent.now.id));
        let origin = match origin {
            Some(None) => return,
            origin => origin.flatten(),
        };
        self.replicas.note_damaged(lacking(origin));
    }

    /// Whether the range is in this node's WAL or damaged list.
    fn is_here(&self, range: RangeId) -> bool {
        self.replicas.is_damaged_or(range, || self.is_stored(range))
    }

    /// All data ranges in this node's WAL or damaged list.
    pub(super) fn here(&self) -> Result<Vec<Replica>, MetaError> {
        let stored = || -> Result<Vec<RangeDescriptor>, MetaError> {
            let stored = self.opening.stored()?;
            Ok(stored.iter().map(|created| created.descriptor().clone()).collect())
        };
        replicas_here(|| self.replicas.damaged(), || self.running(), stored)
    }

    fn running(&self) -> BTreeMap<RangeId, Running> {
        let groups = self.groups().into_iter();
        let applied = groups.filter(|group| matches!(group.state.applied(), Ok(Some(_))));
        let described = applied.map(|group| {
            let now = (*group.descriptor()).clone();
            let known = self.directory.find(group.range).map(|known| known.range.epoch);
            let is_settled = known.is_none_or(|known| known <= now.epoch);
            (group.range, Running { now, is_settled, has_joined: group.state.has_joined() })
        });
        described.collect()
    }

    /// An origin at the applied index of `parent`, which has already passed the split.
    fn present_origin(&self, parent: RangeId) -> Option<Origin> {
        let state = self.group(parent)?.state.clone();
        let (applied, membership) = read_applied(&*state.map.view(), parent).ok()?;
        Some(Origin { parent, split: applied?, membership, inherited: false })
    }

    /// The undamaged local children of `parent`. Fails while one is shutting down, because it may
    /// reopen and depend on the parent's rows and snapshots (R8).
    fn children_of(&self, parent: RangeId) -> Result<Vec<Arc<State>>, MetaError> {
        let stored = self.opening.stored()?.into_iter();
        let is_part =
            |created: &Created| created.origin().is_some_and(|origin| origin.parent == parent);
        let children: Vec<RangeId> = stored.filter(is_part).map(|part| part.range()).collect();
        // Check the states in lifecycle order, so that a replica in transition is not missed.
        let running = children.iter().filter_map(|&child| self.group(child));
        let mut parts: Vec<_> = running.map(|group| group.state.clone()).collect();
        if let Some(ending) = children.iter().find(|&&child| self.replicas.is_ending(child)) {
            let why = format!("its child {ending} is still shutting down");
            return Err(MetaError::Group(parent, why));
        }
        parts.extend(self.replicas.waiting_for(parent));
        Ok(parts)
    }

    /// Whether a replica may open without overlapping its parent.
    pub(crate) fn may_open(&self, origin: Option<&Origin>) -> bool {
        if origin.is_some_and(|origin| self.replicas.is_damaged(origin.parent)) {
            return false;
        }
        self.opening.may_open(origin, |id| self.group(id).map(|group| group.state.clone()))
    }

    async fn start_group(
        &self,
        created: &Created,
        state: Arc<State>,
    ) -> Result<Arc<Group>, MetaError> {
        // A replica that has just stopped may still be writing rows. Check the states in lifecycle
        // order.
        let runs = |id: RangeId| {
            self.group(id).is_some() || self.replicas.is_ending(id) || self.replicas.rests(id)
        };
        let started = self.opening.start_group(&self.sender, created, state, &runs).await;
        if let Err(MetaError::OldRelease(range, why)) = &started {
            self.note_outgrown(*range, why);
        }
        started
    }

    /// Opens the waiting replicas that are ready.
    pub(crate) async fn open_due(self: &Arc<Self>) {
        let _one = self.opening_due.lock().await;
        let waiting = self.replicas.waiting();
        for (range, Waiting { created, state, failures, until, .. }) in waiting {
            if self.is_leaving(range) || !self.is_stored(range) {
                self.replicas.cancel_waiting(range);
                continue;
            }
            let rests = self.host.clock.now() < until;
            if rests || self.has_ended() || !self.may_open(created.origin()) {
                continue;
            }
            if let Some(why) = self.resync_reason(&state, failures) {
                self.replicas.cancel_waiting(range);
                self.note_unfit(range, why);
                continue;
            }
            // No other node holds the range, so only a rebuild of the store can help.
            let why = state.contradiction().filter(|_| failures > 1);
            if why.is_some_and(|why| self.rebuild_map(&state, why)) {
                return;
            }
            match self.start_group(&created, state).await {
                Ok(group) => match self.admit(group.clone()).await {
                    Ok(()) => self.elect_after_split(group, created.origin()),
                    Err(error) => tracing::debug!(%range, %error, "the node is stopping"),
                },
                Err(error @ (MetaError::NoBeginning(_) | MetaError::DamagedSnapshot(_))) => {
                    let lacking = Damaged::stored(&created, error.to_string());
                    self.replicas.set_damaged(lacking);
                }
                // Keep it waiting and retry, so that its parent purges nothing that it may need
                // (R8).
                Err(error) => {
                    tracing::error!(%range, %error, "cannot open the range on this node; will retry");
                    self.replicas.update_waiting(range, |waiting| {
                        waiting.failures = waiting.failures.saturating_add(1);
                        waiting.until = self.host.clock.now() + pause_after(waiting.failures);
                    });
                    continue;
                }
            }
            self.replicas.remove_waiting(range);
        }
    }

    /// Runs `open_due` in the background, because opening a replica replays its log.
    pub(crate) fn open_due_soon(self: &Arc<Self>) {
        let is_waiting = self.replicas.has_waiting();
        if !is_waiting || self.opening_due.try_lock().is_err() {
            return;
        }
        let inner = self.clone();
        let opening = Box::pin(async move { inner.open_due().await });
        let _opening = self.host.tasks.spawn(TaskKind::Background("open split ranges"), opening);
    }

    async fn admit(&self, group: Arc<Group>) -> Result<(), MetaError> {
        let range = group.range;
        let refused = self.replicas.admit(group, || self.has_ended());
        self.roster.note_opened(range);
        if let Some(refused) = refused {
            shut(&refused).await;
        }
        Ok(())
    }
}

/// Lists the local data ranges from three sources that change concurrently. The order of the reads
/// ensures that none is missed: a reinitialised replica enters the WAL before it leaves the damaged
/// list, and a child enters the WAL before its parent shrinks.
fn replicas_here(
    damaged: impl FnOnce() -> Vec<Damaged>,
    running: impl FnOnce() -> BTreeMap<RangeId, Running>,
    stored: impl FnOnce() -> Result<Vec<RangeDescriptor>, MetaError>,
) -> Result<Vec<Replica>, MetaError> {
    let lost = damaged();
    let mut running = running();
    let mut here = Vec::new();
    for began in stored()? {
        let first = began.interval.clone();
        let closed = |now| Running { now, is_settled: false, has_joined: false };
        let known = running.remove(&began.id).unwrap_or_else(|| closed(began));
        let Running { mut now, is_settled, has_joined } = known;
        if now.interval.is_empty() {
            // An ended range may be replayed with its initial interval for as long as it is stored.
            now.interval = first.clone();
        }
        here.push(Replica { now, first, is_settled, has_joined });
    }
    here.extend(lost.into_iter().map(|damaged| {
        // An incoming replica has owned no keys here, and starts from a current snapshot.
        let is_settled = damaged.reason == Reason::Comes;
        let now = damaged.descriptor;
        Replica { first: now.interval.clone(), now, is_settled, has_joined: false }
    }));
    here.retain(|replica| replica.now.id != RangeId::ROOT);
    Ok(here)
}

/// Opens the child replicas created by applied splits.
pub(super) async fn open_created(
    node: Weak<Inner>,
    creation_queue: Arc<CreationQueue>,
    stopping: Shutdown,
) {
    loop {
        let new_replica = tokio::select! {
            biased;
            () = stopping.requested() => return,
            new_replica = creation_queue.take() => new_replica,
        };
        let Some(inner) = node.upgrade() else { return };
        for NewReplica { created, state } in new_replica {
            inner.replicas.add_waiting(Waiting::new(created, state));
        }
        inner.open_due().await;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::raft::{StoredMembership, Vote, log_id};
    use crate::replica::creation::Creation;
    use crate::{Beginning, Formation, MetaConfig, MetaNode};
    use ashlar_catalog::Writes;
    use ashlar_host::{CutStyle, Host, MemoryNetwork, SimDisk};
    use ashlar_map::Engine;
    use ashlar_types::{
        Applied, BucketId, ClusterId, Command, Epoch, KeyPoint, NodeId, Outcome, RangeOp, SplitAt,
    };
    use ashlar_wire::{Dialer, Security};
    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit};
    use std::cell::Cell;
    use std::path::{Path, PathBuf};
    use std::sync::atomic::AtomicU64;

    pub(crate) const RANGE: RangeId = RangeId(1);
    const CHILD: RangeId = RangeId(50);
    const GRANDCHILD: RangeId = RangeId(51);
    pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

    /// The only node of a cluster with one range.
    pub(crate) async fn alone() -> Arc<MetaNode> {
        alone_on(&SimDisk::new(), Engine::Memory).await
    }

    async fn alone_on(disk: &SimDisk, engine: Engine) -> Arc<MetaNode> {
        let host = Host::real().with_disk(Arc::new(disk.clone()));
        let host = host.with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let config = MetaConfig {
            dir: PathBuf::from("/node/meta"),
            engine,
            wal_file_bytes: 1 << 20,
            ..MetaConfig::default()
        };
        let formation = Formation {
            cluster: ClusterId(7),
            nodes: Vec::new(),
            voters: vec![NodeId(1)],
            region: "eu".to_owned(),
            ranges: 1,
        };
        let nobody = Arc::new(|_: NodeId| None::<String>);
        let started = MetaNode::start(host, dialer, config, nobody, Beginning::Founder(formation));
        started.await.expect("it starts")
    }

    async fn until(inner: &Inner, holds: impl Fn() -> bool) {
        let clock = inner.host.clock.clone();
        let waits = async {
            while !holds() {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        clock.timeout(PATIENCE, waits).await.expect("in time");
    }

    /// Retries until the range has a leader.
    async fn execute(inner: &Inner, range: RangeId, epoch: Epoch, op: RangeOp) -> Outcome {
        let clock = inner.host.clock.clone();
        let asks = async {
            loop {
                let command = Command { caller: None, op: op.clone() };
                match inner.execute(range, epoch, command, 0, &Default::default()).await {
                    Ok(reply) => break reply.outcome,
                    Err(_) => clock.sleep(Duration::from_millis(5)).await,
                }
            }
        };
        clock.timeout(PATIENCE, asks).await.expect("it is led")
    }

    /// A range of the buckets `from .. to`.
    fn range(id: RangeId, from: u64, to: u64) -> RangeDescriptor {
        let (start, end) = (KeyPoint::new(BucketId(from), []), KeyPoint::new(BucketId(to), []));
        let interval = Interval { start, end: Some(end) };
        RangeDescriptor { id, epoch: Epoch(1), interval, voters: Vec::new() }
    }

    /// Whether the buckets from 5 on are found when each source is read at the given step.
    fn found(steps: [usize; 3], is_lost: [bool; 3], is_stored: [bool; 3], ends: [u64; 3]) -> bool {
        let asked = Cell::new(0);
        let step = || steps[asked.replace(asked.get() + 1)];
        let child = || range(CHILD, 5, 9);
        let damaged = || if is_lost[step()] { vec![Damaged::comes(child())] } else { Vec::new() };
        let running = || {
            let now = range(RANGE, 0, ends[step()]);
            BTreeMap::from([(RANGE, Running { now, is_settled: true, has_joined: false })])
        };
        let stored = || -> Result<Vec<RangeDescriptor>, MetaError> {
            let child = is_stored[step()].then(child);
            Ok([range(RANGE, 0, 9)].into_iter().chain(child).collect())
        };
        let here = replicas_here(damaged, running, stored).expect("read");
        here.iter().any(|replica| replica.now.interval.contains(&child().interval.start))
    }

    #[test]
    fn l1_a_range_that_is_being_born_or_begins_anew_is_missing_at_no_moment() {
        for first in 0..3 {
            for second in first..3 {
                for third in second..3 {
                    let steps = [first, second, third];
                    // The child enters the WAL before its parent shrinks.
                    let is_created = found(steps, [false; 3], [false, true, true], [9, 9, 5]);
                    assert!(is_created, "{steps:?}");
                    // The replica enters the WAL before it leaves the damaged list.
                    let begins = found(steps, [true, true, false], [false, true, true], [5; 3]);
                    assert!(begins, "{steps:?}");
                }
            }
        }
    }

    /// Splits a range at a bucket, and waits until the child serves.
    async fn part_off(inner: &Inner, range: RangeId, epoch: Epoch, child: RangeId, from: u64) {
        let split = SplitAt { child, at: KeyPoint::new(BucketId(from), []) };
        execute(inner, range, epoch, RangeOp::PrepareSplit(split.clone())).await;
        while execute(inner, range, epoch, RangeOp::StepSplit).await
            != Outcome::Applied(Applied::Stepped { more: false })
        {}
        let parted = execute(inner, range, epoch, RangeOp::Split(split)).await;
        assert_eq!(parted, Outcome::Applied(Applied::Done));
        execute(inner, child, epoch.next(), RangeOp::ReportHash).await;
    }

    /// As `alone`, after a split.
    async fn parted() -> Arc<MetaNode> {
        let meta = alone().await;
        part_off(&meta.0, RANGE, Epoch(1), CHILD, 5).await;
        meta
    }

    /// A replica without a snapshot depends on its ancestors for as long as it may reopen.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r8_nothing_of_a_range_goes_before_each_part_of_it_has_a_snapshot_or_has_ended() {
        let meta = alone().await;
        let inner = &meta.0;
        // Directories at the files' paths simulate a full disk.
        for range in [CHILD, GRANDCHILD] {
            let building = format!("/node/meta/snapshots/range-{}.building", range.0);
            inner.host.disk.create_dir_all(&PathBuf::from(building)).expect("made");
        }
        part_off(inner, RANGE, Epoch(1), CHILD, 5).await;
        part_off(inner, CHILD, Epoch(2), GRANDCHILD, 7).await;
        assert!(inner.children_of(RANGE).is_ok_and(|parts| parts.len() == 1));

        let child = inner.group(CHILD).expect("it has answered");
        let state = child.state.clone();
        let withdrawn = inner.replicas.withdraw(&child).expect("it runs");
        drop(child);
        inner.end(withdrawn).await;
        assert!(inner.children_of(RANGE).is_err(), "something of it is still here");
        drop(state);
        until(inner, || !inner.replicas.is_ending(CHILD)).await;
        assert!(inner.children_of(RANGE).is_ok_and(|parts| parts.is_empty()));

        let left = range(CHILD, 5, 7);
        assert!(inner.drop_replica(&left).await.is_err(), "a part of it has no snapshot");
        let parent = inner.group(RANGE).expect("it has answered");
        assert!(parent.state.newest().is_none(), "the only copy of their beginning is gone");
        drop(parent);
        meta.abandon().await;
    }

    /// Closes a replica and returns its last descriptor.
    async fn end(inner: &Inner, range: RangeId) -> RangeDescriptor {
        let group = inner.group(range).expect("it has answered");
        let was = (*group.descriptor()).clone();
        let withdrawn = inner.replicas.withdraw(&group).expect("it runs");
        drop(group);
        inner.end(withdrawn).await;
        until(inner, || !inner.replicas.is_ending(range)).await;
        was
    }

    /// Stops the child with a long restart delay.
    async fn let_child_rest(inner: &Arc<Inner>) {
        let child = inner.group(CHILD).expect("it has answered");
        inner.schedule_restart(&child, "for a test");
        drop(child);
        until(inner, || inner.replicas.rests(CHILD)).await;
        let later = inner.host.clock.now() + 10 * PATIENCE;
        inner.replicas.update_waiting(CHILD, |waiting| waiting.until = later);
    }

    /// The snapshot would outlive the replica and become the initial state of its replacement.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r8_a_replica_goes_when_nobody_writes_a_snapshot_of_it_any_more() {
        let meta = parted().await;
        let inner = &meta.0;
        let_child_rest(inner).await;
        let state = inner.replicas.waiting()[&CHILD].state.clone();
        let was = (*state.descriptor()).clone();
        assert!(inner.drop_replica(&was).await.is_err(), "what it was a part of works on it");
        drop(state);
        until(inner, || !inner.replicas.is_ending(CHILD)).await;
        inner.drop_replica(&was).await.expect("it goes");
        meta.abandon().await;
    }

    /// Its newest snapshot may predate a split whose other side is running.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r5_a_replica_that_rests_keeps_its_rows_while_what_it_was_a_part_of_begins_anew() {
        let meta = parted().await;
        let inner = &meta.0;
        let_child_rest(inner).await;
        // The child has a later epoch, like every resynced one.
        let began = RangeDescriptor { epoch: Epoch(1), ..end(inner, RANGE).await };
        let removal = Removal::told(began, None, Vote::new_committed(9, 2), 9);
        inner.reinitialise(removal).await.expect("it begins anew");
        let state = inner.replicas.waiting()[&CHILD].state.clone();
        assert!(state.applied().expect("read").is_some(), "its rows are gone");
        drop(state);
        meta.abandon().await;
    }

    /// Keeps the last gauge that was set.
    struct LastGauge(Arc<AtomicU64>);

    impl metrics::Recorder for LastGauge {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }

        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::from_arc(self.0.clone())
        }

        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    /// An initial member that lost its WAL misses all initial ranges, even those that have moved
    /// since.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_alarm_is_left_of_a_damaged_replica_that_need_not_be_here() {
        let meta = alone().await;
        let gauge = Arc::<AtomicU64>::default();
        metrics::with_local_recorder(&LastGauge(gauge.clone()), || {
            show_damaged(CHILD, true);
            assert_ne!(gauge.load(Ordering::Relaxed), 0);
            meta.0.forget_lacking(CHILD);
        });
        assert_eq!(gauge.load(Ordering::Relaxed), 0);
        meta.abandon().await;
    }

    /// L1: the bootstrap list was changed to name more ranges than ever existed.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_no_range_is_missing_of_which_the_root_has_never_heard() {
        let meta = alone().await;
        let inner = &meta.0;
        inner.replicas.note_damaged(Damaged::lost(range(CHILD, 5, 9), "it is on the list"));
        let range = RangeDescriptor { voters: vec![NodeId(1)], ..range(RANGE, 0, 9) };
        let known = RangeReplicas { range, moving: None };
        inner.directory.note(&[known], inner.host.clock.now());
        until(inner, || inner.replicas.damaged().is_empty()).await;
        meta.abandon().await;
    }

    /// On a node that is catching up, a snapshot can queue behind hundreds of verifications.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_no_snapshot_that_still_comes_holds_the_replicas_of_a_node_that_stops() {
        let meta = alone().await;
        until(&meta.0, || meta.0.group(RANGE).is_some()).await;
        let closed = meta.0.group(RANGE).expect("it runs").closed.clone();
        assert!(!closed.is_requested());
        meta.abandon().await;
        assert!(closed.is_requested());
    }

    /// With a thousand ranges, comparing all pairs twice a second is too slow.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_what_is_in_the_way_of_a_range_is_looked_up_only_where_that_is_not_here() {
        let meta = alone().await;
        let inner = &meta.0;
        let given = |id, from, to| {
            let range = RangeDescriptor { voters: vec![NodeId(1)], ..range(id, from, to) };
            RangeReplicas { range, moving: None }
        };
        let directory = [given(RANGE, 0, 5), given(CHILD, 5, 9)];
        let lacking = || inner.lacking(&directory).map(|one| one.range.id).collect::<Vec<_>>();
        assert_eq!(lacking(), [CHILD]);
        inner.replicas.note_damaged(Damaged::lost(range(CHILD, 5, 9), "for a test"));
        assert_eq!(lacking(), [], "that it is missing is known");
        meta.abandon().await;
    }

    /// A replica with inconsistent rows reopens if the node restarts before the resync, and then
    /// owns its children's keys again.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r4_nothing_leaves_for_good_beside_what_may_have_its_keys_again_at_the_next_start() {
        let meta = parted().await;
        let inner = &meta.0;
        end(inner, RANGE).await;
        inner.note_unfit(RANGE, "its rows contradict each other".to_owned());
        assert!(inner.ancestors_of(CHILD).is_err());

        inner.replicas.clear_damaged(RANGE);
        inner.opening.distrust(RANGE, "for a test").expect("marked");
        inner.note_unfit(RANGE, "it is not to be trusted".to_owned());
        assert!(inner.ancestors_of(CHILD).expect("read").is_empty(), "it begins anew in any case");
        meta.abandon().await;
    }

    /// The parent has restarted from an older snapshot and is blocked: its next entries merge this
    /// range.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_what_came_by_a_refill_and_has_ended_waits_for_no_parent_that_is_not_as_far_again() {
        let meta = parted().await;
        let inner = &meta.0;
        let was = end(inner, CHILD).await;
        let (split, membership) = (log_id(9, 1_000_000), StoredMembership::default());
        let origin = Origin { parent: RANGE, split, membership, inherited: false };
        let removal = Removal::told(was.clone(), Some(origin), Vote::new_committed(9, 2), 9);
        let resynced = Creation::resynced(inner.cluster, removal, None);
        resynced.write(&inner.wal).await.expect("written");
        let range = RangeDescriptor { voters: Vec::new(), ..was };
        let ended = RangeReplicas { range, moving: None };
        inner.directory.note(&[ended], inner.host.clock.now());
        until(inner, || !inner.is_stored(CHILD)).await;
        meta.abandon().await;
    }

    /// A full compaction may outlast the shutdown timeout.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_map_that_is_still_used_when_its_node_stops_keeps_its_rows_over_a_power_cut() {
        let (disk, row) = (SimDisk::new(), b"of nobody");
        let meta = alone_on(&disk, Engine::Journal).await;
        let used = meta.0.map().expect("it runs");
        let mut writes = Writes::default();
        writes.put(row.to_vec(), Vec::new());
        used.write(writes).expect("written");
        meta.stop().await;
        disk.cut(CutStyle::DropAll);
        let map = Path::new("/node/meta/map");
        let map = ashlar_map::open_on(&disk.boot(), Engine::Journal, map).expect("opens");
        assert!(map.view().get(row).expect("read").is_some());
        drop(used);
    }
}

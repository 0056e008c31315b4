//! Replicas that come to this node, go from it or begin anew while it runs.

use super::inner::Inner;
use super::resting::pause_after;
use super::shutdown::shut;
use crate::codec::Origin;
use crate::error::MetaError;
use crate::group::Group;
use crate::group::replicas::Waiting;
use crate::raft::LogId;
use crate::replica::birth::{Born, Created, Nursery};
use crate::replica::machine::{State, read_applied};
use crate::replica::refill::{Damaged, Reason, Removal, show_damaged};
use ashlar_catalog::OrderedMap;
use ashlar_host::{Monotonic, Shutdown, TaskKind};
use ashlar_types::{Interval, RangeDescriptor, RangeId, RangeReplicas};
use ashlar_wal::Record;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often it is looked whether the last user of a group that was ended has let go of it.
pub(super) const ENDING_POLL: Duration = Duration::from_millis(20);

/// A range on this node: as it is now, or began, where it does not run.
pub(super) struct Replica {
    pub(super) now: RangeDescriptor,
    /// What it began with.
    first: Interval,
    /// It runs, and is as far as the directory knows: it may have had keys that it has not any more, and gets no more of
    /// which others are known.
    is_settled: bool,
    /// It has taken keys of ranges that have ended: it had more than it began with.
    has_joined: bool,
}

/// A range whose group runs here, and has applied something.
struct Running {
    now: RangeDescriptor,
    is_settled: bool,
    has_joined: bool,
}

impl Inner {
    /// Drops a damaged replica and opens an empty one. Only once it is committed that this node is no member: until then
    /// somebody may count on what the replica had acknowledged. A crash in between repeats all of it.
    pub(crate) async fn begin_anew(&self, removal: Removal) -> Result<(), MetaError> {
        let range = removal.descriptor().id;
        // nothing that was a part of it begins to run meanwhile
        let _one = self.opening_due.lock().await;
        if self.has_made_room(range) {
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
        // one that was found at the start has yet to learn what runs beside it
        let removal = match self.present_beginning(range)? {
            Some((now, _)) => removal.beginning_with(now),
            None => removal,
        };
        let map = self.map().ok_or(MetaError::Stopping)?;
        // those that wait, and those that run: a replica may be found out while they do
        let parts = self.parts_of(range)?;
        let began = removal.descriptor();
        self.forget_all_but_log(began, parts.clone(), Vec::new(), map.clone()).await?;
        let created = self.opening.drop_log(self.cluster, removal).await?;
        self.opening.end_distrust(range)?;
        let state = Arc::new(self.opening.open_state(&map, created.descriptor())?);
        parts.iter().for_each(|part| state.adopt(part));
        drop((parts, map));
        let group = self.start_group(&created, state).await?;
        tracing::info!(%range, "created an empty replica; waiting for the leader's snapshot");
        metrics::counter!("ashlar_raft_refills_total").increment(1);
        self.admit(group).await
    }

    /// Reads the snapshot of a replica again that could not be read, once its pause is over. Where it can be by now, the replica opens
    /// with those that wait; where its bytes are wrong, it is damaged.
    pub(crate) async fn read_again(&self, range: RangeId, failures: u32, until: Monotonic) {
        if self.host.clock.now() < until {
            return;
        }
        // a disk may take minutes to say that it cannot read, and what splits off here opens meanwhile. This replica does not go before:
        // whoever would let it go waits for the end of this (`refill`)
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

    /// A replica waits from now on. What was a part of it, and what it was a part of, were looked at without it when the node started.
    /// From now on they know each other, for one may have the other's beginning (R8).
    fn wait_with(&self, created: Created, state: Arc<State>) {
        self.replicas.waiting_for(created.range()).iter().for_each(|part| state.adopt(part));
        let parent = created.origin().and_then(|origin| self.replicas.state_of(origin.parent));
        if let Some(parent) = parent {
            parent.adopt(&state);
        }
        self.replicas.wait_again(Waiting::new(created, state), || self.has_ended());
    }

    /// A replica that others hold from now on takes no part any more. Closed before it asks to be out: whatever it had
    /// acknowledged later would be forgotten with it (R5, R7).
    pub(crate) async fn close_to_leave(&self, group: &Arc<Group>) {
        if let Some(closed) = self.replicas.withdraw(group) {
            self.end(closed).await;
            self.replicas.note_damaged(Damaged::leaves((*group.descriptor()).clone()));
        }
    }

    /// A replica whose state is not that of the others takes no part any more: it begins anew, as a damaged one does (R4).
    /// It goes on when whoever has found that out is gone.
    pub(crate) fn begin_to_distrust(self: &Arc<Self>, group: &Arc<Group>, why: &str) {
        let (inner, group, why) = (self.clone(), group.clone(), why.to_owned());
        let distrusting = Box::pin(async move { inner.distrust(group, why).await });
        let _distrusting =
            self.host.tasks.spawn(TaskKind::Background("distrust a replica"), distrusting);
    }

    /// A leader hands over first, so that it is missed no longer than at a planned stop. What is not trusted is the group that
    /// was judged, and not one that has begun anew since.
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

    /// A replica lacks entries that it had acknowledged, and its log does not say so. It takes no part from this moment on, for it
    /// may have forgotten votes too: it begins anew, as a damaged one does (R5, R7).
    pub(crate) fn note_forgetful(self: &Arc<Self>, group: &Arc<Group>) {
        let Some(closed) = self.replicas.withdraw(group) else { return };
        let inner = self.clone();
        let why = "the replica has lost entries that it had acknowledged".to_owned();
        let closing = Box::pin(async move { inner.close_unfit(closed, why).await });
        let _closing =
            self.host.tasks.spawn(TaskKind::Background("close a damaged replica"), closing);
    }

    /// Ends a group that was taken out, and has its replica begin anew, also after a crash.
    async fn close_unfit(&self, closed: Arc<Group>, why: String) {
        let range = closed.range;
        let (opening, told) = (self.opening.clone(), why.clone());
        let marking = move || opening.distrust(range, &told);
        if let Err(error) = self.host.tasks.run_blocking(marking).await {
            tracing::warn!(%range, %error, "cannot record on disk that the replica has diverged");
        }
        self.end(closed).await;
        // an entry that it was just applying may make a part of it
        while self.replicas.is_ending(range) && !self.has_ended() {
            self.host.clock.sleep(ENDING_POLL).await;
        }
        self.note_unfit(range, why);
    }

    /// A replica that has run is damaged: it begins anew with what the range is now.
    fn note_unfit(&self, range: RangeId, why: String) {
        match self.present_beginning(range) {
            Ok(Some((descriptor, origin))) => {
                // one whose rows contradict each other is not marked (`resting`)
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

    /// Ends a group that was taken out.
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

    /// With what a replica begins anew that the log has: what the range is now, without what is other ranges' by then. They run
    /// here, and must not be met by the rows of before their splits: neither by a snapshot of before, nor by its removal (R5).
    fn present_beginning(
        &self,
        range: RangeId,
    ) -> Result<Option<(RangeDescriptor, Option<Origin>)>, MetaError> {
        let stored = self.opening.stored()?;
        let Some(created) = stored.iter().find(|created| created.range() == range).cloned() else {
            return Ok(None);
        };
        // the root's word, and not its own rows', which are not trusted
        let known = self.directory.find(range).map(|one| one.range);
        let began = created.descriptor().clone();
        let mut now = known.filter(|known| known.epoch > began.epoch).unwrap_or(began);
        // whatever begins in it was a part of it, or of one of its parts. It may reach further: it has taken keys since
        for other in stored.iter().filter(|other| other.range() != range) {
            let start = &other.descriptor().interval.start;
            if now.interval.contains(start) && *start != now.interval.start {
                now.interval.end = Some(start.clone());
            }
        }
        Ok(Some((now, created.origin().cloned())))
    }

    /// The end of a replica that the others have taken out of the members, or whose range has ended, as the root says. A
    /// crash in between repeats all of it: until the last step the log has it.
    pub(crate) async fn drop_replica(&self, of: &RangeDescriptor) -> Result<(), MetaError> {
        let range = of.id;
        // it does not begin to run meanwhile, and no more does what was a part of it
        let _one = self.opening_due.lock().await;
        if self.group(range).is_some() {
            return Err(MetaError::Group(
                range,
                "the replica is still open on this node".to_owned(),
            ));
        }
        self.replicas.wait_no_more(range);
        self.check_ended(range)?;
        let parts = self.parts_of(range)?;
        // where no part of it is here, it goes without: there may be no room for snapshots, and its going makes some (L1)
        let line = if self.has_parts(range)? { self.line_of(range)? } else { Vec::new() };
        let map = self.map().ok_or(MetaError::Stopping)?;
        self.forget_all_but_log(of, parts, line, map).await?;
        self.wal.submit_all_durable(range, vec![Record::Dropped]).await?;
        self.opening.end_distrust(range)?;
        self.miss_no_more(range);
        metrics::counter!("ashlar_raft_replicas_left_total").increment(1);
        tracing::info!(%range, "replica removed from this node");
        Ok(())
    }

    /// Whether something here was a part of a range, or is to begin as one.
    fn has_parts(&self, range: RangeId) -> Result<bool, MetaError> {
        let is_its = |origin: Option<&Origin>| origin.is_some_and(|origin| origin.parent == range);
        // asked first: what begins anew is in the log before it is no longer lost
        let is_to_begin = self.replicas.damaged().iter().any(|lost| is_its(lost.origin.as_ref()));
        Ok(is_to_begin || self.opening.stored()?.iter().any(|created| is_its(created.origin())))
    }

    /// What runs here of those that had the keys of a range before it, each with the entry that has parted them: what it was a
    /// part of, what that was a part of, and so on.
    fn line_of(&self, range: RangeId) -> Result<Vec<(Arc<State>, LogId)>, MetaError> {
        let stored = self.opening.stored()?;
        let origin_of = |id: RangeId| {
            stored.iter().find(|created| created.range() == id).and_then(Created::origin)
        };
        let line = std::iter::successors(origin_of(range), |origin| origin_of(origin.parent));
        let mut found = Vec::new();
        for Origin { parent, split, .. } in line.take(stored.len()) {
            match self.group(*parent) {
                Some(group) => found.push((group.state.clone(), *split)),
                // what has left was parted from the others then, and what is damaged begins anew with what it is by now
                None if !self.is_stored(*parent) || self.must_begin_anew(*parent) => {}
                None => {
                    let why = format!("its parent {parent} is not running");
                    return Err(MetaError::Group(range, why));
                }
            }
        }
        Ok(found)
    }

    /// Rows and snapshots of a replica that is to begin anew or to go. What was a part of it here has a snapshot of its own
    /// first: its beginning may lie in them alone (R8), or in the older ones of `line`.
    ///
    /// `line`: who had the keys before one that goes, each with the entry that has parted them. Its parts wait at each start until
    /// it is past their split, and so for all of those; when it has left, nobody says that any more. So none of those may have the
    /// keys once more: each has a snapshot of behind its entry (R4).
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
            let secured = parts.iter().try_for_each(|part| part.secure(&*view));
            let parted = || line.iter().try_for_each(|(state, split)| state.keep_behind(*split));
            let ready = secured.and_then(|()| parted());
            ready.map_err(|error| MetaError::Group(of.id, error.to_string()))?;
            opening.forget(&*map, &of)
        });
        forgotten.await
    }

    /// Replicas that do not run and that others hold: they do not open, or wait for what they were a part of.
    pub(crate) fn note_leaving(&self) -> Result<(), MetaError> {
        for created in self.opening.stored()? {
            let range = created.range();
            let is_others = self.directory.names(range, self.node) == Some(false);
            // what is just being born is not what does not open: apply has not done with it
            let is_born = !self.may_open(created.origin()) && !self.is_waited_for(&created);
            if !is_others || is_born || self.group(range).is_some() {
                continue;
            }
            self.replicas.wait_no_more(range);
            self.replicas.note_damaged(Damaged::leaves(created.descriptor().clone()));
        }
        Ok(())
    }

    /// Whether a range has ended, and what it was a part of may have to take its keys before it gets past the entry that this one
    /// waits for (L1). Apply writes no rows of it any more: no split has made it here, for it came by a refill, or the other begins
    /// anew, with a snapshot.
    fn is_waited_for(&self, created: &Created) -> bool {
        let Some(origin) = created.origin() else { return false };
        let begins_anew =
            || self.group(origin.parent).is_some_and(|parent| parent.begins_with_snapshot());
        self.directory.has_ended(created.range()) && (!origin.inherited || begins_anew())
    }

    fn is_leaving(&self, range: RangeId) -> bool {
        self.replicas.is_out(range, |replica| replica.reason == Reason::Leaves)
    }

    /// Whether a replica is damaged, and does not open again before it has begun anew: neither now nor at the next start.
    fn must_begin_anew(&self, range: RangeId) -> bool {
        self.replicas
            .is_out(range, |replica| replica.reason == Reason::Damaged && replica.is_lasting)
    }

    /// Whether a replica is not here because what it was a part of has got a snapshot of behind the split, and for no other reason.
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

    /// A range that is not here and need not be.
    pub(crate) fn forget_lacking(&self, range: RangeId) {
        tracing::info!(%range, "the range is not assigned to this node; no resync is needed");
        self.miss_no_more(range);
    }

    /// A replica need not be here any more, whatever was the matter with it.
    fn miss_no_more(&self, range: RangeId) {
        self.replicas.clear_damaged(range);
        show_damaged(range, false);
    }

    /// The ranges that the directory gives this node, and of which nothing is here: nearly always none. What is in the way of one is
    /// looked up for these alone: that takes as long as there are ranges here, and the directory is heard twice a second.
    pub(super) fn lacking<'a>(
        &self,
        ranges: &'a [RangeReplicas],
    ) -> impl Iterator<Item = &'a RangeReplicas> {
        ranges.iter().filter(move |one| one.names(self.node) && !self.is_here(one.range.id))
    }

    /// A range of the directory that names this node. Where it is not here, this replica of its parent has got a snapshot of
    /// behind the split, or the node has lost it and may have voted in it. Unless the log shows the first
    /// ([`Self::has_missed_split`]), it is out of the members first, like a damaged one, and begins anew (R5, R7). One after the
    /// other, in the order of keys: what a range was a part of is refilled, or has made it, before.
    pub(super) fn note_lacking(&self, one: &RangeReplicas) {
        // the directory may have been heard before a range ended
        if self.has_ended() || self.has_made_room(one.range.id) {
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
            // no other range overlaps with it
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
        // the latest of those that had its keys: it is past the split, and will be when it has applied as much as now
        let parent = began.max_by_key(|other| (other.first.start.clone(), other.now.epoch));
        let origin = parent.map(|parent| self.present_origin(parent.now.id));
        let origin = match origin {
            Some(None) => return,
            origin => origin.flatten(),
        };
        self.replicas.note_damaged(lacking(origin));
    }

    /// Whether this node's log, or its list of lost ones, says something of a range.
    fn is_here(&self, range: RangeId) -> bool {
        self.replicas.is_damaged_or(range, || self.is_stored(range))
    }

    /// All ranges of data of which this node's log, or its list of lost ones, says something.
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

    /// That a range was a part of this one, which has passed the split by now.
    fn present_origin(&self, parent: RangeId) -> Option<Origin> {
        let state = self.group(parent)?.state.clone();
        let (applied, membership) = read_applied(&*state.map.view(), parent).ok()?;
        Some(Origin { parent, split: applied?, membership, inherited: false })
    }

    /// The replicas here that were a part of `parent`, and are not damaged themselves. One that is just ending may begin again, and
    /// have its beginning in the rows and snapshots of `parent` alone (R8): until it has ended it is an error.
    fn parts_of(&self, parent: RangeId) -> Result<Vec<Arc<State>>, MetaError> {
        let stored = self.opening.stored()?.into_iter();
        let is_part =
            |created: &Created| created.origin().is_some_and(|origin| origin.parent == parent);
        let children: Vec<RangeId> = stored.filter(is_part).map(|part| part.range()).collect();
        // asked in the order in which a replica goes its way
        let running = children.iter().filter_map(|&child| self.group(child));
        let mut parts: Vec<_> = running.map(|group| group.state.clone()).collect();
        if let Some(ending) = children.iter().find(|&&child| self.replicas.is_ending(child)) {
            let why = format!("its child {ending} is still shutting down");
            return Err(MetaError::Group(parent, why));
        }
        parts.extend(self.replicas.waiting_for(parent));
        Ok(parts)
    }

    /// Whether a range may run here: it would not overlap with what it was a part of.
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
        // what has just stopped here may still be writing its rows. Asked in the order in which a replica goes its way
        let runs = |id: RangeId| {
            self.group(id).is_some() || self.replicas.is_ending(id) || self.replicas.rests(id)
        };
        let started = self.opening.start_group(&self.sender, created, state, &runs).await;
        if let Err(MetaError::OldRelease(range, why)) = &started {
            self.note_outgrown(*range, why);
        }
        started
    }

    /// Opens the replicas that need wait no longer.
    pub(crate) async fn open_due(self: &Arc<Self>) {
        let _one = self.opening_due.lock().await;
        let waiting = self.replicas.waiting();
        for (range, Waiting { created, state, failures, until, .. }) in waiting {
            if self.is_leaving(range) || !self.is_stored(range) {
                self.replicas.wait_no_more(range);
                continue;
            }
            let rests = self.host.clock.now() < until;
            if rests || self.has_ended() || !self.may_open(created.origin()) {
                continue;
            }
            if let Some(why) = self.is_to_be_filled(&state, failures) {
                self.replicas.wait_no_more(range);
                self.note_unfit(range, why);
                continue;
            }
            // nobody else holds it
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
                // it stays here, so that nothing of its parent is purged that it may need (R8), and is tried again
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

    /// As `open_due`, without waiting for it: a range opens when it has applied what its log has.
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

/// What a node has, from three sources that change meanwhile. They are asked in this order, so that nothing is between them: what
/// begins anew is in the log before it is no longer lost, and what splits off is there before the other side is smaller. Asked
/// the other way round, a range that is just being born would look as if it were missing.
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
            // one that has ended may be replayed as long as it is here
            now.interval = first.clone();
        }
        here.push(Replica { now, first, is_settled, has_joined });
    }
    here.extend(lost.into_iter().map(|damaged| {
        // what is only to come has had no keys here, and begins with a snapshot of now
        let is_settled = damaged.reason == Reason::Comes;
        let now = damaged.descriptor;
        Replica { first: now.interval.clone(), now, is_settled, has_joined: false }
    }));
    here.retain(|replica| replica.now.id != RangeId::ROOT);
    Ok(here)
}

/// Opens the ranges that applied splits have made here.
pub(super) async fn open_born(node: Weak<Inner>, nursery: Arc<Nursery>, stopping: Shutdown) {
    loop {
        let born = tokio::select! {
            biased;
            () = stopping.requested() => return,
            born = nursery.take() => born,
        };
        let Some(inner) = node.upgrade() else { return };
        for Born { created, state } in born {
            inner.replicas.add_waiting(Waiting::new(created, state));
        }
        inner.open_due().await;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::raft::{StoredMembership, Vote, log_id};
    use crate::replica::birth::Birth;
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

    /// Asks until the range is led.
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

    /// What a node has of the buckets from 5 on, where it is somewhere in these steps when each source is asked.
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
                    // it is in the log before the other side of the split is smaller
                    let is_born = found(steps, [false; 3], [false, true, true], [9, 9, 5]);
                    assert!(is_born, "{steps:?}");
                    // it is in the log before it is no longer lost
                    let begins = found(steps, [true, true, false], [false, true, true], [5; 3]);
                    assert!(begins, "{steps:?}");
                }
            }
        }
    }

    /// Splits off what a range has from a bucket on, and waits until that serves.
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

    /// As `alone`, behind a split: the child runs, too.
    async fn parted() -> Arc<MetaNode> {
        let meta = alone().await;
        part_off(&meta.0, RANGE, Epoch(1), CHILD, 5).await;
        meta
    }

    /// A replica that may begin again has its beginning in what those have that it was a part of, as long as it has no snapshot.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r8_nothing_of_a_range_goes_before_each_part_of_it_has_a_snapshot_or_has_ended() {
        let meta = alone().await;
        let inner = &meta.0;
        // directories in their places stand for a disk without room
        for range in [CHILD, GRANDCHILD] {
            let building = format!("/node/meta/snapshots/range-{}.building", range.0);
            inner.host.disk.create_dir_all(&PathBuf::from(building)).expect("made");
        }
        part_off(inner, RANGE, Epoch(1), CHILD, 5).await;
        part_off(inner, CHILD, Epoch(2), GRANDCHILD, 7).await;
        assert!(inner.parts_of(RANGE).is_ok_and(|parts| parts.len() == 1));

        let child = inner.group(CHILD).expect("it has answered");
        let state = child.state.clone();
        let withdrawn = inner.replicas.withdraw(&child).expect("it runs");
        drop(child);
        inner.end(withdrawn).await;
        assert!(inner.parts_of(RANGE).is_err(), "something of it is still here");
        drop(state);
        until(inner, || !inner.replicas.is_ending(CHILD)).await;
        assert!(inner.parts_of(RANGE).is_ok_and(|parts| parts.is_empty()));

        let left = range(CHILD, 5, 7);
        assert!(inner.drop_replica(&left).await.is_err(), "a part of it has no snapshot");
        let parent = inner.group(RANGE).expect("it has answered");
        assert!(parent.state.newest().is_none(), "the only copy of their beginning is gone");
        drop(parent);
        meta.abandon().await;
    }

    /// Ends a replica; gives the range as it was.
    async fn end(inner: &Inner, range: RangeId) -> RangeDescriptor {
        let group = inner.group(range).expect("it has answered");
        let was = (*group.descriptor()).clone();
        let withdrawn = inner.replicas.withdraw(&group).expect("it runs");
        drop(group);
        inner.end(withdrawn).await;
        until(inner, || !inner.replicas.is_ending(range)).await;
        was
    }

    /// Lets the child stop, and rest for long.
    async fn let_child_rest(inner: &Arc<Inner>) {
        let child = inner.group(CHILD).expect("it has answered");
        inner.let_rest(&child, "for a test");
        drop(child);
        until(inner, || inner.replicas.rests(CHILD)).await;
        let later = inner.host.clock.now() + 10 * PATIENCE;
        inner.replicas.update_waiting(CHILD, |waiting| waiting.until = later);
    }

    /// It would be there again when the replica has gone, and be the beginning of its next life.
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

    /// Its newest snapshot may be of before a split, and the other side of that runs.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r5_a_replica_that_rests_keeps_its_rows_while_what_it_was_a_part_of_begins_anew() {
        let meta = parted().await;
        let inner = &meta.0;
        let_child_rest(inner).await;
        // the part is of a later epoch, as each is that has come by a refill
        let began = RangeDescriptor { epoch: Epoch(1), ..end(inner, RANGE).await };
        let removal = Removal::told(began, None, Vote::new_committed(9, 2), 9);
        inner.begin_anew(removal).await.expect("it begins anew");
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

    /// A founder whose log was lost misses all that it had founded, also what others hold by now.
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

    /// L1: the list of founders had been changed, and named more ranges than there ever were.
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

    /// One that came to a node which was catching up would wait until hundreds of others are verified, to be installed nowhere.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_no_snapshot_that_still_comes_holds_the_replicas_of_a_node_that_stops() {
        let meta = alone().await;
        until(&meta.0, || meta.0.group(RANGE).is_some()).await;
        let closed = meta.0.group(RANGE).expect("it runs").closed.clone();
        assert!(!closed.is_requested());
        meta.abandon().await;
        assert!(closed.is_requested());
    }

    /// Of a thousand ranges each was compared with all others, twice a second.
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

    /// One whose rows contradict each other opens again if its node starts before others have filled it: then it has the keys of
    /// its parts once more.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r4_nothing_leaves_for_good_beside_what_may_have_its_keys_again_at_the_next_start() {
        let meta = parted().await;
        let inner = &meta.0;
        end(inner, RANGE).await;
        inner.note_unfit(RANGE, "its rows contradict each other".to_owned());
        assert!(inner.line_of(CHILD).is_err());

        inner.replicas.clear_damaged(RANGE);
        inner.opening.distrust(RANGE, "for a test").expect("marked");
        inner.note_unfit(RANGE, "it is not to be trusted".to_owned());
        assert!(inner.line_of(CHILD).expect("read").is_empty(), "it begins anew in any case");
        meta.abandon().await;
    }

    /// The parent has begun anew since, with an older snapshot, and does not get on: the next entries take the keys of this one.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_what_came_by_a_refill_and_has_ended_waits_for_no_parent_that_is_not_as_far_again() {
        let meta = parted().await;
        let inner = &meta.0;
        let was = end(inner, CHILD).await;
        let (split, membership) = (log_id(9, 1_000_000), StoredMembership::default());
        let origin = Origin { parent: RANGE, split, membership, inherited: false };
        let removal = Removal::told(was.clone(), Some(origin), Vote::new_committed(9, 2), 9);
        let refilled = Birth::refilled(inner.cluster, removal, None);
        refilled.write(&inner.wal).await.expect("written");
        let range = RangeDescriptor { voters: Vec::new(), ..was };
        let ended = RangeReplicas { range, moving: None };
        inner.directory.note(&[ended], inner.host.clock.now());
        until(inner, || !inner.is_stored(CHILD)).await;
        meta.abandon().await;
    }

    /// A compaction of all of it may take longer than a stop waits.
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

//! The sleep state of one replica. `node::sleep` decides when it sleeps.
//!
//! openraft hears nothing while a range sleeps, so its leases expire. Node heartbeats take their place only to delay elections.
//! Reads and writes still need a quorum's answer to the range's own heartbeats, so safety does not depend on this module.

use super::roster::Roster;
use super::session::Session;
use super::{Group, READ_TIMEOUT};
use crate::raft::{LogId, ReadPolicy, Timing, WatchReceiver};
use ashlar_host::{Monotonic, TaskKind};
use ashlar_types::RangeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The role in which a replica sleeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

#[derive(Default)]
pub(super) struct SleepState {
    asleep: Option<Asleep>,
    /// How often the replica has fallen asleep.
    generation: u64,
    /// The last contact of the previous sleep.
    contact: Option<(Role, Monotonic)>,
    /// Since when the replica has been at this entry without a request.
    idle: Option<(LogId, Monotonic)>,
    may_stand: bool,
    is_timer_paused: bool,
    /// Leadership is being transferred, so the last contact blocks no vote.
    is_released: bool,
    needs_lease: bool,
}

/// Dropping it wakes the replica and notifies its peers.
struct Asleep {
    range: RangeId,
    role: Role,
    /// One for each follower, or the one with the leader.
    sessions: Vec<Arc<Session>>,
    roster: Arc<Roster>,
    _woken: oneshot::Sender<()>,
}

impl Asleep {
    /// When a follower last heard its leader's node, or a leader a quorum of nodes.
    fn contact(&self, now: Monotonic) -> (Role, Monotonic) {
        let mut times: Vec<_> =
            self.sessions.iter().map(|session| session.confirmed().unwrap_or_default()).collect();
        times.sort_unstable();
        (self.role, times.get(times.len() / 2).copied().unwrap_or(now))
    }
}

impl Drop for Asleep {
    fn drop(&mut self) {
        self.sessions.iter().for_each(|session| session.remove(self.range));
        self.roster.note_woken(self.range);
    }
}

impl Group {
    /// The last entry, if it is applied and belongs to the current leader's term.
    pub(crate) fn settled_at(&self) -> Option<LogId> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.last_applied.filter(|last| {
            now.running_state.is_ok()
                && now.vote.committed
                && now.vote.leader_id.term == last.leader_id.term
                && now.last_log_index == Some(last.index)
        })
    }

    /// The time since the first call with this `last` entry that no request has followed.
    pub(crate) fn idle_for(&self, last: LogId) -> Duration {
        let (now, mut state) = (self.host.clock.now(), self.sleep.lock());
        let idle = state.idle.filter(|(known, _)| *known == last).unwrap_or((last, now));
        state.idle = Some(idle);
        now - idle.1
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.sleep.lock().asleep.is_some()
    }

    /// Sleeps until woken, or until the replica is no longer settled at `last`. Stays awake if a session is closed.
    pub(crate) fn fall_asleep(
        self: &Arc<Self>,
        (role, last): (Role, LogId),
        sessions: Vec<Arc<Session>>,
        roster: Arc<Roster>,
        timing: Timing,
    ) {
        let (range, (sender, woken)) = (self.range, oneshot::channel());
        let bytes = self.size_bytes();
        let mut state = self.sleep.lock();
        self.end_sleep(&mut state);
        roster.note_asleep(range);
        roster.note_size(range, bytes);
        let asleep = Asleep { range, role, sessions, roster, _woken: sender };
        if !asleep.sessions.iter().all(|session| session.add(range, last)) {
            return;
        }
        state.asleep = Some(asleep);
        state.generation += 1;
        state.is_released = false;
        state.needs_lease = role == Role::Leader;
        state.is_timer_paused = role == Role::Follower;
        self.update_election_timer(&state);
        let generation = state.generation;
        drop(state);
        self.watch_sleep(last, generation, woken, timing);
    }

    /// Wakes the replica when its Raft state changes, and resumes its election timer when that would have fired.
    fn watch_sleep(
        self: &Arc<Self>,
        last: LogId,
        generation: u64,
        woken: oneshot::Receiver<()>,
        timing: Timing,
    ) {
        let (weak, host, closed) = (Arc::downgrade(self), self.host.clone(), self.closed.clone());
        let mut metrics = self.raft.metrics();
        let watching = async move {
            let is_settled =
                || weak.upgrade().is_some_and(|group| group.settled_at() == Some(last));
            let changed = async { while is_settled() && metrics.changed().await.is_ok() {} };
            tokio::select! {
                biased;
                _ = woken => {}
                () = closed.requested() => {}
                () = changed => {}
            }
            let silence = weak.upgrade().and_then(|group| group.wake_generation(generation));
            let Some(silence) = silence else { return };
            let share = u32::try_from(host.random.next_u64() % 1000).unwrap_or(0);
            let jitter = timing.election_max.saturating_sub(timing.election_min) * share / 1000;
            let timeout = timing.election_max + timing.election_min + jitter;
            host.clock.sleep(timeout.saturating_sub(silence)).await;
            if let Some(group) = weak.upgrade() {
                group.resume_election_timer(Some(generation));
            }
        };
        drop(
            self.host
                .tasks
                .spawn(TaskKind::Background("watch a sleeping range"), Box::pin(watching)),
        );
    }

    /// Returns the leader's silence if the election timer has yet to be resumed.
    fn wake_generation(&self, generation: u64) -> Option<Duration> {
        let mut state = self.sleep.lock();
        if state.generation != generation {
            return None;
        }
        self.end_sleep(&mut state);
        let is_paused = state.is_timer_paused && !self.closed.is_requested();
        drop(state);
        is_paused.then(|| self.silence())
    }

    /// Wakes the replica, or postpones its sleep.
    pub(crate) fn wake(&self) {
        self.end_sleep(&mut self.sleep.lock());
    }

    pub(crate) fn wake_for_transfer(&self) {
        let mut state = self.sleep.lock();
        self.end_sleep(&mut state);
        state.is_released = true;
    }

    /// Wakes a leader and renews its lease, without which openraft refuses writes and lease reads.
    pub(crate) async fn wake_with_lease(&self) {
        let expired = {
            let mut state = self.sleep.lock();
            self.end_sleep(&mut state);
            state.needs_lease.then_some(state.generation)
        };
        let Some(generation) = expired else { return };
        let round = Box::pin(self.raft.get_read_linearizer(ReadPolicy::ReadIndex));
        // After a failure, the request is refused as it is by any leader without a quorum.
        drop(self.host.clock.timeout(READ_TIMEOUT, round).await);
        let mut state = self.sleep.lock();
        if state.generation == generation {
            state.needs_lease = false;
        }
    }

    fn end_sleep(&self, state: &mut SleepState) {
        state.idle = None;
        if let Some(asleep) = state.asleep.take() {
            state.contact = Some(asleep.contact(self.host.clock.now()));
        }
    }

    /// The age of the last node heartbeat that covered this replica in `role`.
    pub(crate) fn contact_age(&self, role: Role) -> Option<Duration> {
        let (now, state) = (self.host.clock.now(), self.sleep.lock());
        let current = state.asleep.as_ref().map(|asleep| asleep.contact(now));
        let (own, when) = current.or(state.contact)?;
        (own == role).then(|| now - when)
    }

    /// Whether node heartbeats have shown within `lease` that the range has a leader.
    pub(crate) fn has_sleeping_leader(&self, lease: Duration) -> bool {
        let age = self.contact_age(Role::Follower).or_else(|| self.contact_age(Role::Leader));
        age.is_some_and(|age| age < lease) && !self.sleep.lock().is_released
    }

    /// Whether the replica may start elections, regardless of sleep.
    pub(crate) fn may_stand(&self) -> bool {
        self.sleep.lock().may_stand
    }

    pub(super) fn set_may_stand(&self, may_stand: bool) {
        let mut state = self.sleep.lock();
        state.may_stand = may_stand;
        self.update_election_timer(&state);
    }

    /// Does nothing if the replica sleeps, or has slept again since `generation`.
    pub(super) fn resume_election_timer(&self, generation: Option<u64>) {
        let mut state = self.sleep.lock();
        let is_current = generation.is_none_or(|generation| generation == state.generation);
        if state.is_timer_paused && state.asleep.is_none() && is_current {
            state.is_timer_paused = false;
            self.update_election_timer(&state);
        }
    }

    fn update_election_timer(&self, state: &SleepState) {
        self.raft.runtime_config().elect(state.may_stand && !state.is_timer_paused);
    }
}

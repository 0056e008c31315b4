//! Restarts groups that openraft has stopped on this node.
//!
//! openraft stops a group permanently when it cannot apply an entry or install a snapshot, for
//! example on a full disk. The cause may be temporary, so the group is closed and reopened from its
//! stored state, with exponential backoff. Other replicas lead in the meantime.
//!
//! Inconsistent rows may have been wrong only in memory, so such a replica is restarted once. If it
//! fails again, it is resynced (`replica::resync`). That state is not recorded on disk: if the same entry
//! stops every replica, none can resync the others, and a fixed release must find them unchanged. A
//! range with no other replica is rebuilt from its snapshot and log instead (`corruption`).
//!
//! A failed WAL, a corrupt store and an unsupported apply version stop the whole node instead.

use super::inner::Inner;
use super::lifecycle::ENDING_POLL;
use crate::group::Group;
use crate::group::replicas::Waiting;
use crate::replica::corruption::Progress;
use crate::replica::creation::Created;
use crate::replica::machine::State;
use ashlar_host::{Monotonic, TaskKind};
use ashlar_wal::Record;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The initial delay before reopening a replica that stopped or failed to open.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The maximum delay, short enough that the replica returns soon after a long fault.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// The backoff resets after this long without a failure.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(300);

/// A group's consecutive stops, and the time of the last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stops {
    times: u32,
    last: Monotonic,
}

impl Stops {
    /// Records a stop and returns the number of consecutive ones.
    fn count(&mut self, now: Monotonic) -> u32 {
        let before = if now - self.last <= BACKOFF_RESET_AFTER { self.times } else { 0 };
        *self = Self { times: before.saturating_add(1), last: now };
        self.times
    }
}

/// The delay after this many consecutive failures.
pub(super) fn pause_after(failures: u32) -> Duration {
    let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
    (PAUSE_MIN * doubled).min(PAUSE_MAX)
}

impl Inner {
    /// Withdraws a stopped group and schedules its restart.
    pub(crate) fn schedule_restart(self: &Arc<Self>, group: &Arc<Group>, why: &str) {
        // The range may need a newer release before the node as a whole has noticed.
        if self.must_end() || group.state.outgrown().is_some() {
            return;
        }
        let Some(stopped) = self.replicas.withdraw(group) else { return };
        let (range, now) = (stopped.range, self.host.clock.now());
        let mut stops = self.stops.lock();
        let failures = stops.entry(range).or_default().count(now);
        drop(stops);
        let pause = pause_after(failures);
        tracing::error!(%range, why, failures, ?pause, "the range failed on this node and will restart after a delay");
        metrics::counter!("ashlar_raft_stops_total", "range" => range.0.to_string()).increment(1);
        let inner = self.clone();
        let restart = Box::pin(async move { inner.rest(stopped, failures).await });
        let _restart = self.host.tasks.spawn(TaskKind::Background("rest"), restart);
    }

    /// Whether the node is stopping or has failed, so that no group should restart.
    fn must_end(&self) -> bool {
        self.has_ended() || self.wal.failure().is_some() || self.outgrown.get().is_some()
    }

    async fn rest(&self, stopped: Arc<Group>, failures: u32) {
        let (range, state) = (stopped.range, stopped.state.clone());
        self.end(stopped).await;
        // The reopened group uses the same rows, so wait for all other users of the state. Keeping
        // the state alive lets the parent snapshot it before replacing its own snapshot (R8).
        while Arc::strong_count(&state) > 1 {
            if self.must_end() {
                return;
            }
            self.host.clock.sleep(ENDING_POLL).await;
        }
        while let Err(error) = self.close_log(&state).await {
            if self.must_end() {
                return;
            }
            tracing::debug!(%range, %error, "cannot restart the range yet");
            self.host.clock.sleep(PAUSE_MIN).await;
        }
        match Created::stored(&self.wal, range) {
            Ok(Some(created)) => {
                let until = self.host.clock.now() + pause_after(failures);
                let replica = Waiting { created, state, has_run: true, failures, until };
                self.replicas.wait_again(replica, || self.has_ended());
            }
            Ok(None) => {}
            Err(error) => {
                tracing::error!(%range, %error, "cannot restart the range; restart the node");
            }
        }
    }

    /// Writes a final durable record, which also syncs all of the group's earlier records. The
    /// reopened group relies on that (R5, R7).
    ///
    /// The record states whether an installation was interrupted. If it failed before replacing any
    /// rows, the rows are kept. Otherwise the range would restart from an older snapshot and could
    /// overwrite its running children.
    async fn close_log(&self, state: &State) -> io::Result<()> {
        let is_whole = state.applied()?.is_some();
        let record = match self.wal.state(state.range).installing {
            Some(snapshot) if !is_whole => Record::Installing(snapshot),
            Some(_) | None => Record::Installed,
        };
        self.wal.submit_durable(state.range, record).await.map_err(io::Error::other)
    }

    /// Why the replica should be resynced instead of reopened, if it should.
    pub(super) fn resync_reason(&self, state: &State, failures: u32) -> Option<String> {
        let why = state.contradiction().filter(|_| failures > 1)?;
        let holders = self.directory.holders(state.range);
        let holders = holders.unwrap_or_else(|| state.descriptor().voters.clone());
        holders.iter().any(|&holder| holder != self.node).then(|| why.to_owned())
    }

    /// Has the next start rebuild the store, because a range with no other replica has wrong rows.
    /// Returns `false` if a rebuild would not help.
    pub(crate) fn rebuild_map(&self, state: &State, why: &str) -> bool {
        let range = state.range;
        if let Err(error) = state.verify_snapshot() {
            tracing::error!(%range, %error, "cannot rebuild the metadata store from this snapshot");
            return false;
        }
        self.opening.corruption.doubt(range, Progress::of(state), &format!("{range}: {why}"))
    }

    /// Whether a range needs a snapshot to confirm a rebuild. Until a correct one exists, it cannot
    /// cause another rebuild.
    pub(crate) fn wants_proof(&self, state: &State) -> bool {
        self.opening.corruption.wants_proof(state.range, Progress::of(state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_a_range_that_stops_again_and_again_rests_longer_each_time_and_never_for_long() {
        let mut stops = Stops::default();
        let mut stop_at = |seconds| {
            let failures = stops.count(Monotonic(Duration::from_secs(seconds)));
            pause_after(failures).as_secs()
        };
        let pauses = [5, 7, 10, 15, 24, 41].map(&mut stop_at);
        assert_eq!(pauses, [1, 2, 4, 8, 16, 16]);
        assert_eq!(stop_at(341), 16);
        assert_eq!(stop_at(642), 1, "it has run for long");
        assert_eq!(pause_after(u32::MAX), PAUSE_MAX);
    }
}

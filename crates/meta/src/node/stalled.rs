//! Moves leadership away from a node whose store has stopped completing writes or reads.
//!
//! Such a leader still sends heartbeats, so no follower would replace it, but it cannot apply entries or answer requests.

use super::inner::Inner;
use crate::group::Group;
use crate::raft::WatchReceiver;
use ashlar_types::RangeId;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Longer than the pauses of a busy disk, and shorter than the election timeout.
const RESIGN_AFTER: Duration = Duration::from_secs(1);
/// The check runs only once per heartbeat, so a resignation is scheduled ahead.
const SCHEDULE_AFTER: Duration = Duration::from_millis(700);
/// Far below [`RESIGN_AFTER`], so that leadership stays where it is when all voters stall together.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// A range whose log hangs too may never take the order.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    /// Whether this node is a poor choice for a new leader.
    pub(super) fn is_store_slow(&self) -> bool {
        self.stalled_for() >= SLOW_AFTER
    }

    fn is_store_stalled(&self) -> bool {
        self.stalled_for() >= RESIGN_AFTER
    }

    fn stalled_for(&self) -> Duration {
        self.opening.stall_timer.stalled_for().max(self.opening.read_timer.stalled_for())
    }

    /// Keeps further reads from blocking async workers while one hangs.
    pub(super) fn check_reads(&self) {
        if self.opening.read_timer.stalled_for() >= SLOW_AFTER {
            self.point_reads.assume_slow();
        }
    }

    /// Whether a stall holds up a range that this node leads.
    pub(super) fn should_resign(&self) -> bool {
        let reads_hang = self.opening.read_timer.stalled_for() >= SCHEDULE_AFTER;
        let is_held_up = |group: &Arc<Group>| {
            let metrics = group.raft.metrics();
            let now = metrics.borrow_watched();
            now.current_leader == Some(self.node.0)
                && (reads_hang
                    || now.last_applied.map(|applied| applied.index) < now.last_log_index)
        };
        self.stalled_for() >= SCHEDULE_AFTER && self.groups().iter().any(is_held_up)
    }

    /// Whether callers should stop waiting here. A leader that cannot store its successor's term still reports itself as leader.
    pub(super) fn has_resigned(&self, range: RangeId) -> bool {
        self.group(range)
            .is_some_and(|group| group.leader() != Some(self.node) || group.has_ordered_transfer())
            && self.is_store_stalled()
    }

    /// Transfers every range for which another voter confirms that it can lead, if the stall lasts for [`RESIGN_AFTER`].
    pub(super) async fn resign(self: Arc<Self>) {
        self.host
            .clock
            .sleep(RESIGN_AFTER.saturating_sub(self.stalled_for().max(SCHEDULE_AFTER)))
            .await;
        let groups = self.groups();
        let transfers = groups.iter().map(|group| self.resign_from(group));
        let _retried_if_late = self.host.clock.timeout(RESIGN_TIMEOUT, join_all(transfers)).await;
    }

    async fn resign_from(&self, group: &Group) {
        let Some(successors) = self.successors(group).await else { return };
        if !successors.has_confirmed() || !self.is_store_stalled() {
            return;
        }
        if !group.has_ordered_transfer() {
            tracing::warn!(range = %group.range, "transferring leadership because the metadata store is stalled; check its disk");
        }
        self.hand_over_to(group, &successors).await;
    }
}

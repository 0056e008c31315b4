//! Finds the led ranges that a health check has to read, without waking the others. See [`ashlar_wire::settled`].

use super::inner::Inner;
use crate::group::Group;
use crate::group::sleep::Role;
use crate::raft::{Instant, WatchReceiver};
use ashlar_types::{RangeAnswer, RangeId, RangeQuery};
use std::sync::atomic::Ordering;

impl Inner {
    /// Those of `ranges` that are not settled.
    pub(super) async fn unsettled(&self, ranges: &[u64]) -> Vec<u64> {
        let mut unsettled = Vec::new();
        for &range in ranges {
            let is_settled = match self.group(RangeId(range)) {
                Some(group) if group.range != RangeId::ROOT => {
                    self.is_serving(&group) && self.has_nothing_to_repair(&group).await
                }
                _ => false,
            };
            if !is_settled {
                unsettled.push(range);
            }
        }
        unsettled
    }

    /// Whether this node leads with a quorum, and has applied its whole log. Heartbeats continue while apply is stalled.
    fn is_serving(&self, group: &Group) -> bool {
        let is_leader = group.leader() == Some(self.node) && !group.state.has_mismatch();
        let lease = self.opening.config.timing.election_max;
        let has_node_heartbeats = group.contact_age(Role::Leader).is_some_and(|age| age < lease);
        let metrics = group.raft.metrics();
        let now = metrics.borrow_watched();
        let is_current = now.last_applied.is_some_and(|id| {
            id.leader_id.term == now.current_term && Some(id.index) == now.last_log_index
        });
        let is_acknowledged = now.last_quorum_acked.is_some_and(|at| at.elapsed() < lease);
        let is_sole_voter = now.membership_config.voter_ids().eq([self.node.0]);
        is_leader && is_current && (has_node_heartbeats || is_acknowledged || is_sole_voter)
    }

    /// Reads the repair index only if the range has changed since it was last found empty.
    async fn has_nothing_to_repair(&self, group: &Group) -> bool {
        let Some((applied, _)) = group.state.hash() else { return false };
        if group.state.repaired_at.load(Ordering::Relaxed) == applied {
            return true;
        }
        let head = self.peek(group.range, RangeQuery::Missing { after: None, limit: 1 }).await;
        let is_empty =
            matches!(head, Ok(RangeAnswer::Missing { entries, more: false }) if entries.is_empty());
        if is_empty {
            group.state.repaired_at.store(applied, Ordering::Relaxed);
        }
        is_empty
    }
}

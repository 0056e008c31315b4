//! Chooses the voter that takes over leadership of a range.

use crate::group::Group;
use crate::network::Sender;
use crate::raft::{LogId, WatchReceiver};
use ashlar_types::{NodeId, RangeId};
use ashlar_wire::Class;
use ashlar_wire::proto::LeadersRequest;
use ashlar_wire::proto::metadata_client::MetadataClient;
use futures::future::join_all;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout for a voter's answer. The range still accepts commands during this wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);
/// A response header of `Leaders`. It is separate from `may_lead`, from which callers also learn where a node votes.
pub(crate) const SLOW_STORE: &str = "ashlar-slow-store";

/// The candidates for a leadership transfer, and whether each reports that it may lead.
///
/// A range accepts no commands from the transfer order until the election, and openraft cannot
/// cancel the order. Candidates are therefore polled first, to exclude any that may have forgotten
/// a vote, has wrong rows, or is stopping.
pub(crate) struct Successors(BTreeMap<u64, Option<bool>>);

impl Successors {
    /// Polls `voters`, which must not include this node.
    pub(crate) async fn ask(sender: &Sender, range: RangeId, voters: BTreeSet<u64>) -> Self {
        let asked = voters.into_iter().map(|voter| async move {
            let may_lead = ask_one(sender, range, voter).await;
            (voter, may_lead)
        });
        Self(join_all(asked).await.into_iter().collect())
    }

    /// Whether any voter has confirmed that it may lead.
    pub(crate) fn has_confirmed(&self) -> bool {
        self.0.values().any(|may_lead| *may_lead == Some(true))
    }

    /// The next transfer target. `None` if no voter may lead, or this node no longer leads.
    pub(crate) fn best(&self, group: &Group) -> Option<u64> {
        let metrics = group.raft.metrics();
        let now = metrics.borrow_watched();
        let leads = now.current_leader == Some(*group.raft.node_id());
        let progress = now.replication.as_ref().filter(|_| leads)?;
        let has = |voter: u64| progress.get(&voter).copied().flatten();
        self.choose(|voter| group.transfer_attempts(now.current_term, voter), has)
    }

    /// Prefers voters with fewer failed transfers, then those that confirmed they may lead, then
    /// the longest log.
    fn choose(
        &self,
        transfer_attempts: impl Fn(u64) -> u32,
        has: impl Fn(u64) -> Option<LogId>,
    ) -> Option<u64> {
        let may = self.0.iter().filter(|(_, may_lead)| **may_lead != Some(false));
        let rank = |&(&voter, may_lead): &(&u64, &Option<bool>)| {
            (transfer_attempts(voter), may_lead.is_none(), Reverse(has(voter)))
        };
        may.min_by_key(rank).map(|(&voter, _)| voter)
    }
}

/// Whether a voter reports that it may lead a range. `None` if it is offline, has a slow store, or
/// runs an older release.
pub(crate) async fn ask_one(sender: &Sender, range: RangeId, voter: u64) -> Option<bool> {
    let address = (sender.addresses)(NodeId(voter))?;
    let mut member = MetadataClient::new(sender.dialer.channel(&address, Class::Metadata));
    let asked = member.leaders(LeadersRequest {});
    let answer = sender.host.clock.timeout(RESPONSE_TIMEOUT, asked).await.ok()?;
    let (headers, said, _) = answer.ok()?.into_parts();
    // Another node may have taken over the address.
    let may_lead = (said.node == voter).then(|| said.may_lead.contains(&range.0));
    may_lead.filter(|&may_lead| !may_lead || !headers.contains_key(SLOW_STORE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    #[test]
    fn l1_who_may_not_lead_is_not_told_to_and_who_does_not_comes_after_the_others() {
        let (refuses, lags, silent, may) = (1, 2, 3, 4);
        let successors =
            [(refuses, Some(false)), (lags, Some(true)), (silent, None), (may, Some(true))];
        let successors = Successors(successors.into());
        let has = |voter: u64| Some(log_id(1, if voter == lags { 7 } else { 9 }));
        let mut told = Vec::new();
        for _ in 0..4 {
            let times = |voter: u64| u32::from(told.contains(&voter));
            let next = successors.choose(times, has);
            told.extend(next);
        }
        assert_eq!(told, [may, lags, silent, may]);
        assert_eq!(Successors([(refuses, Some(false))].into()).choose(|_| 0, has), None);
    }
}

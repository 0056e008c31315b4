//! The root leader's record of which nodes may still serve from an old revision of the journal.
//!
//! It is kept in memory for one term. See `docs/internals/identities.md`.

use ashlar_host::Monotonic;
use ashlar_types::journal::{ClusterDemand, Demand, JournalStatus, LEASE, Poll};
use ashlar_types::{NodeId, bug};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the leader honours a lease. The margin covers clocks that run at different rates.
const HONOURED: Duration = LEASE.saturating_add(Duration::from_millis(500));
/// How long a node's reported demand counts.
const DEMAND_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Leases {
    term: Option<u64>,
    /// Until then any node may hold a lease from an earlier leader.
    inherited_until: Monotonic,
    /// The highest revision that was acknowledged. No lease is granted below it.
    acknowledged: u64,
    nodes: BTreeMap<NodeId, Holder>,
}

#[derive(Debug, Default)]
struct Holder {
    applied: u64,
    /// When the lease granted with each revision ends. A lease delays only later revisions, so a
    /// node that polls but receives no answers cannot delay a change for ever.
    grants: BTreeMap<u64, Monotonic>,
    polled: Monotonic,
    demand: Vec<(String, Demand)>,
}

impl Leases {
    /// The leases of `term`, in which this node has confirmed its leadership. `None` if a later term
    /// has begun.
    pub(crate) fn in_term(&mut self, term: u64, now: Monotonic) -> Option<&mut Self> {
        if self.term < Some(term) {
            let inherited_until =
                if bug!("new-leader-forgets-leases") { now } else { now + HONOURED };
            *self = Self { term: Some(term), inherited_until, ..Self::default() };
        }
        (self.term == Some(term)).then_some(self)
    }

    /// Records a poll, and returns whether the node has advanced.
    pub(crate) fn note(&mut self, poll: &Poll, now: Monotonic) -> bool {
        let holder = self.nodes.entry(poll.node).or_default();
        let has_advanced = poll.applied > holder.applied;
        holder.applied = holder.applied.max(poll.applied);
        holder.polled = now;
        holder.demand.clone_from(&poll.demand);
        has_advanced
    }

    /// Grants a lease with an answer that was read at `revision`, unless a later revision has been
    /// acknowledged since that read.
    pub(crate) fn grant(&mut self, node: NodeId, revision: u64, now: Monotonic) -> bool {
        if revision < self.acknowledged && !bug!("lease-after-acknowledgement") {
            return false;
        }
        let grants = &mut self.nodes.entry(node).or_default().grants;
        grants.retain(|_, until| now < *until);
        grants.insert(revision, now + HONOURED);
        true
    }

    /// Acknowledges `revision` if every node has applied it or can hold no earlier lease, and
    /// returns whether it did. From then on, [`Self::grant`] refuses earlier revisions.
    pub(crate) fn acknowledge(
        &mut self,
        revision: u64,
        status: &JournalStatus,
        now: Monotonic,
    ) -> bool {
        let unknown = Holder::default();
        let is_behind = |node| {
            let holder = self.nodes.get(node).unwrap_or(&unknown);
            let is_granted = holder.grants.range(..revision).any(|(_, until)| now < *until);
            holder.applied < revision && (is_granted || now < self.inherited_until)
        };
        if revision > status.revision || status.holders.keys().any(is_behind) {
            return false;
        }
        self.acknowledged = self.acknowledged.max(revision);
        true
    }

    pub(crate) fn demand(&self, status: &JournalStatus, now: Monotonic) -> ClusterDemand {
        let mut total = ClusterDemand::default();
        for (node, holder) in &self.nodes {
            if status.holders.get(node) != Some(&true) || now - holder.polled > DEMAND_LIFETIME {
                continue;
            }
            total.gateways += 1;
            for (account, demand) in &holder.demand {
                let sums = total.accounts.entry(account.clone()).or_default();
                *sums = std::array::from_fn(|index| sums[index].saturating_add(demand[index]));
            }
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn at(seconds: u64) -> Monotonic {
        Monotonic::default() + Duration::from_secs(seconds)
    }

    fn status() -> JournalStatus {
        JournalStatus { revision: 9, holders: [(NODE, true)].into(), paused: false }
    }

    fn poll(applied: u64) -> Poll {
        Poll { node: NODE, applied, wait: true, demand: vec![("a".to_owned(), [1, 2, 3])] }
    }

    fn elected() -> Leases {
        let mut leases = Leases::default();
        leases.in_term(2, at(0)).unwrap();
        leases
    }

    #[test]
    fn a_new_leader_waits_for_nodes_that_it_has_not_heard_from() {
        let mut leases = elected();
        assert!(!leases.acknowledge(5, &status(), at(10)));
        assert!(leases.acknowledge(5, &status(), at(11)));
        assert!(!leases.in_term(4, at(12)).unwrap().acknowledge(6, &status(), at(12)));
        assert!(leases.in_term(2, at(12)).is_none());
    }

    #[test]
    fn a_change_is_acknowledged_as_soon_as_every_node_has_it() {
        let mut leases = elected();
        assert!(leases.grant(NODE, 4, at(0)));
        leases.note(&poll(5), at(0));
        leases.note(&poll(4), at(0));
        assert!(leases.acknowledge(5, &status(), at(0)));
        assert!(!leases.acknowledge(6, &status(), at(0)));
    }

    #[test]
    fn a_node_that_receives_no_answers_delays_a_change_by_one_lease() {
        let mut leases = elected();
        assert!(leases.grant(NODE, 4, at(20)));
        assert!(leases.grant(NODE, 5, at(29)));
        assert!(!leases.acknowledge(5, &status(), at(30)));
        assert!(leases.acknowledge(5, &status(), at(31)));
    }

    #[test]
    fn an_answer_read_before_an_acknowledged_change_gives_no_lease() {
        let mut leases = elected();
        assert!(leases.acknowledge(5, &status(), at(20)));
        assert!(!leases.grant(NODE, 4, at(20)));
        assert!(leases.grant(NODE, 5, at(20)));
    }

    #[test]
    fn demand_counts_only_gateways_that_still_poll() {
        let mut leases = elected();
        leases.note(&poll(0), at(0));
        let total = leases.demand(&status(), at(1));
        assert_eq!((total.gateways, total.accounts["a"]), (1, [1, 2, 3]));
        assert_eq!(leases.demand(&status(), at(4)), ClusterDemand::default());
    }
}

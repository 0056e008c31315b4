//! The metadata write load of each node. Every replica applies all commands of its range, so a
//! node's load is the sum over its replicas.

use ashlar_types::{NodeId, RangeId, RangeReplicas};
use std::collections::BTreeMap;

/// Commands per second for each range, as reported by its leader, and the totals for each node.
pub(crate) struct Writes<'a> {
    of_ranges: &'a BTreeMap<RangeId, u32>,
    of_nodes: BTreeMap<NodeId, u64>,
}

impl<'a> Writes<'a> {
    pub(crate) fn of(ranges: &[RangeReplicas], of_ranges: &'a BTreeMap<RangeId, u32>) -> Self {
        let mut writes = Self { of_ranges, of_nodes: BTreeMap::new() };
        for RangeReplicas { range, .. } in ranges {
            let more = writes.of_range(range.id);
            for &voter in &range.voters {
                *writes.of_nodes.entry(voter).or_default() += more;
            }
        }
        writes
    }

    pub(crate) fn of_range(&self, range: RangeId) -> u64 {
        self.of_ranges.get(&range).copied().map_or(0, u64::from)
    }

    pub(crate) fn of_node(&self, node: NodeId) -> u64 {
        self.of_nodes.get(&node).copied().unwrap_or(0)
    }

    /// The gain from shifting `less` commands per second from one node to another: half the
    /// decrease in the sum of their squared loads. Negative if the shift worsens the balance.
    pub(crate) fn evened(&self, less: u64, from: NodeId, to: NodeId) -> i128 {
        let [less, from, to] = [less, self.of_node(from), self.of_node(to)].map(i128::from);
        less * (from - to - less)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::RangeDescriptor;

    #[test]
    fn each_node_writes_what_all_its_ranges_take_and_evens_out_best_by_half_of_the_difference() {
        let range = |id, voters: &[u64]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            let range = RangeDescriptor { id: RangeId(id), ..RangeDescriptor::root(voters) };
            RangeReplicas { range, moving: None }
        };
        let ranges = [range(1, &[1, 2]), range(2, &[1, 3]), range(3, &[1])];
        let said = BTreeMap::from([(RangeId(1), 500), (RangeId(2), 300)]);
        let writes = Writes::of(&ranges, &said);
        assert_eq!([1, 2, 3, 4].map(|node| writes.of_node(NodeId(node))), [800, 500, 300, 0]);
        let evened = |less| writes.evened(less, NodeId(1), NodeId(3));
        assert!(evened(250) > evened(200) && evened(250) > evened(300) && evened(200) > 0);
        assert!(evened(500) == 0 && evened(501) < 0, "they change places");
    }
}

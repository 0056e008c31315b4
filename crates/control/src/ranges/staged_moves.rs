//! Carries out a balancing move of several voters as a series of single replacements.
//!
//! Clients and replicas find a range through the voters that the root lists. If a range replaced all of them, it could be
//! unreachable until the root records that, and permanently if the root has just cancelled the move.

use ashlar_placement::ReplicaNodeState::{ShortOfRoom, Well};
use ashlar_placement::{ReplicaNode, ReplicaStep};
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove};
use std::borrow::Cow;
use std::collections::BTreeMap;

type Nodes = BTreeMap<NodeId, ReplicaNode>;

/// The running replacement of each range, and the move that it belongs to. A new root leader plans again instead.
#[derive(Debug, Default)]
pub(super) struct StagedMoves(BTreeMap<RangeId, (ReplicaMove, ReplicaMove)>);

impl StagedMoves {
    /// Reduces `step` to its first replacement, within one zone if possible.
    pub(super) fn stage(&mut self, step: &mut ReplicaStep, nodes: &Nodes) {
        let ReplicaStep::Begin(_, whole) = step else { return };
        if whole.from.len() < 2 || whole.from.len() != whole.to.len() {
            return;
        }
        let zone = |id: NodeId| nodes.get(&id).map(|node| node.zone.as_str());
        let targets = &whole.to;
        let pairs = whole.from.iter().flat_map(|&from| targets.iter().map(move |&to| (from, to)));
        let best = pairs.min_by_key(|&(from, to)| zone(from) != zone(to));
        let Some((from, to)) = best else { return };
        let first = ReplicaMove { range: whole.range, from: vec![from], to: vec![to] };
        let whole = std::mem::replace(whole, first.clone());
        self.0.insert(whole.range, (first, whole));
    }

    /// Returns the directory with the whole moves, for the planner, and the remainders that can be staged now. Abandons a move if
    /// a replacement or a node has failed.
    pub(super) fn resume<'a>(
        &mut self,
        ranges: &'a [RangeReplicas],
        nodes: &Nodes,
    ) -> (Cow<'a, [RangeReplicas]>, Vec<ReplicaStep>) {
        let (mut planned, mut steps) = (Cow::Borrowed(ranges), Vec::new());
        let mut staged = std::mem::take(&mut self.0);
        let state = |id: &NodeId| nodes.get(id).map(|node| node.state);
        for (index, one) in ranges.iter().enumerate() {
            let Some((first, mut whole)) = staged.remove(&one.range.id) else { continue };
            let voters = &one.range.voters;
            let is_healthy = whole.to.iter().all(|id| state(id) == Some(Well))
                && voters.iter().all(|id| matches!(state(id), Some(Well | ShortOfRoom)));
            if is_healthy && one.moving.as_ref() == Some(&first) {
                planned.to_mut()[index].moving = Some(whole.clone());
                self.0.insert(one.range.id, (first, whole));
            } else if is_healthy && one.moving.is_none() && voters.contains(&first.to[0]) {
                whole.from.retain(|id| !first.from.contains(id));
                whole.to.retain(|id| !first.to.contains(id));
                planned.to_mut()[index].moving = Some(whole.clone());
                steps.push(ReplicaStep::Begin(voters.clone(), whole));
            }
        }
        (planned, steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_placement::ReplicaNodeState::Lost;
    use ashlar_types::RangeDescriptor;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Six nodes in three zones, a range on the first three, and its move to the others.
    fn cluster() -> (Nodes, [RangeReplicas; 1], ReplicaStep) {
        let node = |id: u64| (NodeId(id), ReplicaNode { zone: (id % 3).to_string(), state: Well });
        let range = RangeDescriptor { id: RangeId(1), ..RangeDescriptor::root(ids(&[1, 2, 3])) };
        let whole = ReplicaMove { range: range.id, from: ids(&[1, 2, 3]), to: ids(&[6, 5, 4]) };
        let step = ReplicaStep::Begin(range.voters.clone(), whole);
        ((1..=6).map(node).collect(), [RangeReplicas { range, moving: None }], step)
    }

    #[test]
    fn voters_are_replaced_one_at_a_time_within_their_zones() {
        let (nodes, mut ranges, step) = cluster();
        let (mut staged, mut steps) = (StagedMoves::default(), vec![step]);
        for from in 1..=3 {
            let mut next = steps.pop().unwrap();
            staged.stage(&mut next, &nodes);
            let ReplicaStep::Begin(_, first) = next else { panic!("no move") };
            assert_eq!((&first.from, &first.to), (&ids(&[from]), &ids(&[from + 3])));
            ranges[0].moving = Some(first);
            let (planned, early) = staged.resume(&ranges, &nodes);
            let mut wanted = planned[0].wanted();
            wanted.sort_unstable();
            assert_eq!((wanted, early.len()), (ids(&[4, 5, 6]), 0));
            ranges[0].range.voters = ranges[0].wanted();
            ranges[0].moving = None;
            steps = staged.resume(&ranges, &nodes).1;
        }
        assert!(steps.is_empty());
    }

    #[test]
    fn a_cancelled_replacement_or_a_lost_target_ends_the_series() {
        for is_cancelled in [true, false] {
            let (mut nodes, mut ranges, mut step) = cluster();
            let mut staged = StagedMoves::default();
            staged.stage(&mut step, &nodes);
            if !is_cancelled {
                ranges[0].range.voters = ids(&[2, 3, 4]);
                nodes.get_mut(&NodeId(6)).unwrap().state = Lost;
            }
            let (planned, steps) = staged.resume(&ranges, &nodes);
            assert_eq!((planned[0].moving.as_ref(), steps.len()), (None, 0));
        }
    }
}

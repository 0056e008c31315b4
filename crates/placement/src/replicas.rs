//! Plans the moves of range replicas from node states and the current voters.
//!
//! The steps, by priority:
//!
//! 1. A range that was bootstrapped with more voters than the root allows drops some.
//! 2. Replicas on lost or drained nodes are replaced.
//! 3. A range with too few voters gains more.
//! 4. Voters that share a zone are separated, if another zone has fewer.
//! 5. Nodes with many replicas give some to nodes with few.
//!
//! The last two (`balance`) run only while all voters respond, so that they neither delay a repair
//! nor endanger a quorum. Write load only breaks ties here; `exchange` balances it afterwards.

use crate::balance::balance;
use crate::peers::Peers;
use crate::writes::Writes;
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove, VOTERS_MAX};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Concurrent moves in which a node takes part, as a target or as a voter: any voter may lead, and so send the snapshot.
const MOVES_PER_NODE: usize = 4;

/// The state of a node that may hold replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaNodeState {
    /// The node responds and may receive replicas.
    Well,
    /// The node does not respond at present. It keeps its replicas.
    Silent,
    /// The node responds, but its metadata disk is short of space. It may give up replicas and
    /// receives none.
    ShortOfRoom,
    /// The node has been unresponsive for so long that its replicas are to be replaced.
    Lost,
    /// The node is to hold no replicas.
    Drained,
}

impl ReplicaNodeState {
    pub(crate) fn is_left(self) -> bool {
        matches!(self, Self::Lost | Self::Drained)
    }
}

/// A node that may hold replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaNode {
    /// The node's zone, which is its failure domain.
    pub zone: String,
    /// The node's current state.
    pub state: ReplicaNodeState,
}

/// A change to propose to the root range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaStep {
    /// Starts a move that was planned for the given set of voters.
    Begin(Vec<NodeId>, ReplicaMove),
    /// Cancels a move because one of its targets is lost or drained.
    Cancel(ReplicaMove),
}

/// Returns the steps that are due. `count` is the desired number of voters per range, if there are
/// enough nodes; a range with more keeps them. `writes` holds the commands per second of each
/// range, where known.
pub fn plan_replicas(
    nodes: &BTreeMap<NodeId, ReplicaNode>,
    ranges: &[RangeReplicas],
    count: usize,
    writes: &BTreeMap<RangeId, u32>,
) -> Vec<ReplicaStep> {
    let mut plan = Plan::of(nodes, ranges);
    let moving: Vec<&ReplicaMove> = ranges.iter().filter_map(|one| one.moving.as_ref()).collect();
    let is_left = |node: &NodeId| plan.is_left(*node);
    let doomed = moving.iter().filter(|step| step.to.iter().any(is_left));
    let mut steps: Vec<_> = doomed.map(|&step| ReplicaStep::Cancel(step.clone())).collect();
    let resting = ranges.iter().filter(|one| one.moving.is_none() && !one.has_ended());
    let mut is_repairing = false;
    for one in resting {
        if !plan.has_capacity(&one.range.voters) {
            continue;
        }
        let (range, voters) = (one.range.id, &one.range.voters);
        let step = plan.shrink(range, voters, VOTERS_MAX).or_else(|| plan.replace(range, voters));
        let step = step.or_else(|| plan.grow(range, voters, count));
        is_repairing |= step.is_some();
        if let Some(step) = step.filter(|step| plan.has_capacity(&step.to)) {
            steps.push(plan.begin(voters, step));
        }
    }
    if steps.is_empty() && !is_repairing && plan.all_answer(ranges) {
        return balance(plan, ranges, &Writes::of(ranges, writes));
    }
    steps
}

/// Reduces ranges with a `drained` voter to `most` voters, for when no node is left to replace that voter.
pub fn plan_fewer_voters(
    nodes: &BTreeMap<NodeId, ReplicaNode>,
    ranges: &[RangeReplicas],
    most: usize,
    drained: &[NodeId],
) -> Vec<ReplicaStep> {
    let (mut plan, mut steps) = (Plan::of(nodes, ranges), Vec::new());
    for one in ranges.iter().filter(|one| one.moving.is_none()) {
        let voters = &one.range.voters;
        // A single extra voter was added by the operator.
        if voters.len() >= most + 2
            && voters.iter().any(|voter| drained.contains(voter))
            && plan.has_capacity(voters)
            && let Some(step) = plan.shrink(one.range.id, voters, most)
        {
            steps.push(plan.begin(voters, step));
        }
    }
    steps
}

/// A candidate move that replaces one voter of a range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Swap<'a> {
    pub(crate) one: &'a RangeReplicas,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

impl Swap<'_> {
    pub(crate) fn step(self) -> ReplicaStep {
        ReplicaStep::Begin(self.one.range.voters.clone(), self.change())
    }

    /// The voters after the move.
    pub(crate) fn voters(self) -> Vec<NodeId> {
        self.change().done_to(&self.one.range.voters)
    }

    pub(crate) fn change(self) -> ReplicaMove {
        ReplicaMove { range: self.one.range.id, from: vec![self.from], to: vec![self.to] }
    }
}

/// The nodes and their replica counts, including running moves and those planned so far.
pub(crate) struct Plan<'a> {
    pub(crate) nodes: &'a BTreeMap<NodeId, ReplicaNode>,
    /// The number of replicas on each node once its moves have finished.
    held: BTreeMap<NodeId, usize>,
    /// The number of moves in which each node takes part.
    moves: BTreeMap<NodeId, usize>,
    /// The nodes that are gaining or losing a replica.
    pub(crate) changing: BTreeSet<NodeId>,
    pub(crate) peers: Peers,
}

impl<'a> Plan<'a> {
    pub(crate) fn of(nodes: &'a BTreeMap<NodeId, ReplicaNode>, ranges: &[RangeReplicas]) -> Self {
        let mut plan = Self {
            nodes,
            held: BTreeMap::new(),
            moves: BTreeMap::new(),
            changing: BTreeSet::new(),
            peers: Peers::of(nodes, ranges),
        };
        ranges.iter().flat_map(RangeReplicas::wanted).for_each(|node| plan.add(node));
        for one in ranges {
            if let Some(step) = &one.moving {
                plan.count_move(&one.range.voters, step);
            }
        }
        plan
    }

    fn count_move(&mut self, voters: &[NodeId], step: &ReplicaMove) {
        for &node in voters.iter().chain(&step.to) {
            *self.moves.entry(node).or_default() += 1;
        }
        self.changing.extend(step.from.iter().chain(&step.to));
    }

    pub(crate) fn begin(&mut self, voters: &[NodeId], step: ReplicaMove) -> ReplicaStep {
        self.count_move(voters, &step);
        step.to.iter().for_each(|&to| self.add(to));
        if step.range != RangeId::ROOT {
            self.peers.connect(&step.done_to(voters));
        }
        ReplicaStep::Begin(voters.to_vec(), step)
    }

    /// Whether these nodes can take part in one more move. A lost node does no work, so it has no limit.
    pub(crate) fn has_capacity(&self, nodes: &[NodeId]) -> bool {
        let is_free = |node| self.moves.get(node).is_none_or(|moves| *moves < MOVES_PER_NODE);
        nodes.iter().all(|node| is_free(node) || self.is_lost(*node))
    }

    fn add(&mut self, node: NodeId) {
        *self.held.entry(node).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.held.entry(node).and_modify(|held| *held -= 1);
    }

    pub(crate) fn held(&self, node: NodeId) -> usize {
        self.held.get(&node).copied().unwrap_or(0)
    }

    /// Whether no move is running and all voters respond. Exchanges require this.
    pub(crate) fn is_at_rest(&self, ranges: &[RangeReplicas]) -> bool {
        ranges.iter().all(|one| one.moving.is_none()) && self.all_answer(ranges)
    }

    fn all_answer(&self, ranges: &[RangeReplicas]) -> bool {
        ranges.iter().flat_map(|one| &one.range.voters).all(|&voter| self.answers(voter))
    }

    fn is_left(&self, node: NodeId) -> bool {
        // An unknown node has been removed from the cluster.
        self.nodes.get(&node).is_none_or(|node| node.state.is_left())
    }

    pub(crate) fn is_well(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state == ReplicaNodeState::Well)
    }

    fn answers(&self, node: NodeId) -> bool {
        let state = self.nodes.get(&node).map(|node| node.state);
        matches!(state, Some(ReplicaNodeState::Well | ReplicaNodeState::ShortOfRoom))
    }

    /// The sum of the squared voter counts per zone; lower is better. Unlike a count of zones, this
    /// also penalises a majority of five voters in one zone, whose failure would stop the range.
    pub(crate) fn crowding(&self, voters: &[NodeId]) -> usize {
        let mut of_zones = BTreeMap::<&str, usize>::new();
        for node in voters.iter().filter_map(|voter| self.nodes.get(voter)) {
            *of_zones.entry(node.zone.as_str()).or_default() += 1;
        }
        of_zones.values().map(|count| count * count).sum()
    }

    /// Every possible replacement of one voter. Callers check [`Self::keeps_zones`] later, because
    /// cheaper tests rule out most candidates.
    pub(crate) fn swaps<'r>(&self, one: &'r RangeReplicas) -> impl Iterator<Item = Swap<'r>> {
        let voters = &one.range.voters;
        let from = voters.iter().copied().filter(move |&from| self.answers(from));
        from.flat_map(move |from| {
            let others = self.nodes.keys().copied().filter(move |to| !voters.contains(to));
            others.filter(move |&to| self.is_well(to)).map(move |to| Swap { one, from, to })
        })
    }

    /// Whether the move leaves the voters at least as well spread over zones.
    pub(crate) fn keeps_zones(&self, swap: Swap<'_>) -> bool {
        let now = &swap.one.range.voters;
        let then = now.iter().map(|&voter| if voter == swap.from { swap.to } else { voter });
        self.crowding(&then.collect::<Vec<_>>()) <= self.crowding(now)
    }

    /// The best node to join `stay`, excluding `voters`. Prefers the least used zone, then a node
    /// within the peer limits, then the fewest replicas.
    fn best_new_voter(&self, stay: &[NodeId], voters: &[NodeId]) -> Option<NodeId> {
        let free = self.nodes.keys().filter(|node| self.is_well(**node) && !voters.contains(node));
        let price = |node: &&NodeId| {
            let beside: Vec<NodeId> = stay.iter().copied().chain([**node]).collect();
            (self.crowding(&beside), !self.peers.allow(&beside), self.held(**node), **node)
        };
        free.min_by_key(price).copied()
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|node| node.state == ReplicaNodeState::Lost)
    }

    /// A membership change needs a majority of voters that are not lost.
    fn can_change(&self, voters: &[NodeId]) -> bool {
        let there = voters.iter().filter(|voter| !self.is_lost(**voter)).count();
        there * 2 > voters.len()
    }

    /// Reduces a range to `most` voters. A cluster can be bootstrapped with more voters than the
    /// root allows, and no other step is possible for such a range, so it would keep even lost and
    /// drained voters. Those are removed first, then voters that share a zone.
    fn shrink(&self, range: RangeId, voters: &[NodeId], most: usize) -> Option<ReplicaMove> {
        if voters.len() <= most || !self.can_change(voters) {
            return None;
        }
        let (mut stay, mut from) = (voters.to_vec(), Vec::new());
        while stay.len() > most {
            let price = |&&gone: &&NodeId| {
                let left: Vec<NodeId> =
                    stay.iter().copied().filter(|&voter| voter != gone).collect();
                let is_there = (!self.is_lost(gone), !self.is_left(gone), self.answers(gone));
                (is_there, self.crowding(&left), Reverse(self.held(gone)), gone)
            };
            let gone = *stay.iter().min_by_key(price)?;
            stay.retain(|&voter| voter != gone);
            from.push(gone);
        }
        Some(ReplicaMove { range, from, to: Vec::new() })
    }

    /// Replaces one lost or drained voter. Lost voters go first, because they are already
    /// unavailable.
    fn replace(&self, range: RangeId, voters: &[NodeId]) -> Option<ReplicaMove> {
        let left = voters.iter().filter(|voter| self.is_left(**voter));
        let from = *left.max_by_key(|voter| self.is_lost(**voter))?;
        if !self.can_change(voters) {
            return None;
        }
        let stay: Vec<NodeId> = voters.iter().copied().filter(|&voter| voter != from).collect();
        let to = self.best_new_voter(&stay, voters)?;
        Some(ReplicaMove { range, from: vec![from], to: vec![to] })
    }

    /// Adds all new voters in one move, so that the count is never even.
    fn grow(&self, range: RangeId, voters: &[NodeId], count: usize) -> Option<ReplicaMove> {
        let (mut to, mut beside) = (Vec::new(), voters.to_vec());
        while beside.len() < count {
            let Some(next) = self.best_new_voter(&beside, &beside) else { break };
            to.push(next);
            beside.push(next);
        }
        if beside.len() % 2 == 0 {
            to.pop();
        }
        (!to.is_empty()).then_some(ReplicaMove { range, from: Vec::new(), to })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ReplicaNodeState::{Drained, Lost, ShortOfRoom, Silent, Well};
    use ashlar_types::RangeDescriptor;
    use proptest::prelude::*;

    pub(crate) fn nodes(zones: &[&str]) -> BTreeMap<NodeId, ReplicaNode> {
        let node = |zone: &&str| ReplicaNode { zone: (*zone).to_owned(), state: Well };
        (1..).map(NodeId).zip(zones.iter().map(node)).collect()
    }

    pub(crate) fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    pub(crate) fn range(id: u64, voters: &[u64]) -> RangeReplicas {
        let range = RangeDescriptor { id: RangeId(id), ..RangeDescriptor::root(ids(voters)) };
        RangeReplicas { range, moving: None }
    }

    /// Ranges with three voters each, drawn from `count` nodes.
    pub(crate) fn drawn(held: &[(u64, u64, u64)], count: u64) -> Vec<RangeReplicas> {
        let of_each = (0..).zip(held).map(|(id, &(one, two, three))| {
            let mut voters = vec![one % count + 1];
            for next in [two, three] {
                let free: Vec<u64> = (1..=count).filter(|id| !voters.contains(id)).collect();
                voters.push(free[usize::try_from(next).expect("small") % free.len()]);
            }
            range(id, &voters)
        });
        of_each.collect()
    }

    /// Plans without any known write rates.
    fn plan(
        nodes: &BTreeMap<NodeId, ReplicaNode>,
        ranges: &[RangeReplicas],
        count: usize,
    ) -> Vec<ReplicaStep> {
        plan_replicas(nodes, ranges, count, &BTreeMap::new())
    }

    pub(crate) fn begun(steps: &[ReplicaStep]) -> Vec<(u64, Vec<NodeId>, Vec<NodeId>)> {
        let begun = steps.iter().map(|step| match step {
            ReplicaStep::Begin(_, step) => (step.range.0, step.from.clone(), step.to.clone()),
            ReplicaStep::Cancel(step) => panic!("given up: {step}"),
        });
        begun.collect()
    }

    #[test]
    fn a_cluster_whose_voters_are_all_there_is_left_alone() {
        let nodes = nodes(&["a", "b", "c"]);
        assert_eq!(plan(&nodes, &[range(0, &[1, 2, 3]), range(1, &[1, 2, 3])], 3), []);
    }

    #[test]
    fn what_a_lost_node_had_goes_to_the_zone_that_has_none_and_then_to_who_has_least() {
        let mut nodes = nodes(&["a", "b", "c", "b", "c", "c"]);
        nodes.get_mut(&NodeId(3)).expect("there").state = Lost;
        let ranges = [range(0, &[1, 2, 3]), range(1, &[1, 2, 3]), range(2, &[1, 4, 5])];
        let expected = [(0, ids(&[3]), ids(&[6])), (1, ids(&[3]), ids(&[5]))];
        assert_eq!(begun(&plan(&nodes, &ranges, 3)), expected);
        nodes.get_mut(&NodeId(3)).expect("there").state = Silent;
        assert_eq!(plan(&nodes, &ranges, 3), [], "it may come back at any moment");
        nodes.get_mut(&NodeId(3)).expect("there").state = Well;
        assert_eq!(begun(&plan(&nodes, &ranges, 3)).len(), 1, "one at a time");
    }

    #[test]
    fn a_range_without_a_majority_is_left_alone_and_one_without_a_spare_node_too() {
        let mut nodes = nodes(&["a", "b", "c", "d"]);
        for lost in [2, 3] {
            nodes.get_mut(&NodeId(lost)).expect("there").state = Lost;
        }
        assert_eq!(plan(&nodes, &[range(0, &[1, 2, 3])], 3), []);
        nodes.remove(&NodeId(4));
        nodes.get_mut(&NodeId(2)).expect("there").state = Well;
        assert_eq!(plan(&nodes, &[range(0, &[1, 2, 3])], 3), []);
    }

    #[test]
    fn one_becomes_three_at_once_and_never_two() {
        let two = nodes(&["a", "b"]);
        assert_eq!(plan(&two, &[range(0, &[1])], 3), []);
        let four = nodes(&["a", "a", "b", "c"]);
        let steps = plan(&four, &[range(0, &[1])], 5);
        assert_eq!(begun(&steps), [(0, vec![], ids(&[3, 4]))], "an odd number, each its zone");
        assert_eq!(plan(&four, &[range(0, &[1, 2, 3, 4])], 3), [], "what is there stays");
    }

    /// L1: a cluster bootstrapped with nine voters must shrink, because the root rejects every
    /// other move, even off a lost node.
    #[test]
    fn l1_a_range_with_more_voters_than_the_root_allows_gives_up_the_lost_ones_first() {
        let mut nodes = nodes(&["a", "b", "c", "a", "b", "c", "a", "b", "c"]);
        nodes.get_mut(&NodeId(5)).expect("there").state = Lost;
        let all = range(1, &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(begun(&plan(&nodes, &[all], 3)), [(1, ids(&[5, 1]), vec![])], "b has two left");
        let most = range(1, &[2, 3, 4, 6, 7, 8, 9]);
        assert_eq!(plan(&nodes, &[most], 3), [], "these it keeps");
        for lost in [1, 2, 3, 4] {
            nodes.get_mut(&NodeId(lost)).expect("there").state = Lost;
        }
        let all = range(1, &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(plan(&nodes, &[all], 3), [], "most of them are away");
    }

    #[test]
    fn a_drained_node_is_emptied_and_a_move_to_a_lost_one_is_given_up() {
        let mut nodes = nodes(&["a", "b", "c", "d"]);
        nodes.get_mut(&NodeId(1)).expect("there").state = Drained;
        let steps = plan(&nodes, &[range(0, &[1, 2, 3])], 3);
        assert_eq!(begun(&steps), [(0, ids(&[1]), ids(&[4]))]);
        nodes.get_mut(&NodeId(4)).expect("there").state = Lost;
        let mut one = range(0, &[1, 2, 3]);
        let step = ReplicaMove { range: RangeId(0), from: ids(&[1]), to: ids(&[4]) };
        one.moving = Some(step.clone());
        assert_eq!(plan(&nodes, &[one], 3), [ReplicaStep::Cancel(step)]);
    }

    #[test]
    fn l1_who_is_short_of_room_gets_no_replica_and_gives_to_who_has_some() {
        let mut nodes = nodes(&["a", "b", "c", "d"]);
        nodes.get_mut(&NodeId(1)).expect("there").state = ShortOfRoom;
        let ranges = [range(0, &[1, 2, 3]), range(1, &[1, 2, 3])];
        assert_eq!(begun(&plan(&nodes, &ranges, 3)), [(1, ids(&[1]), ids(&[4]))]);
        nodes.get_mut(&NodeId(4)).expect("there").state = ShortOfRoom;
        assert_eq!(plan(&nodes, &ranges, 3), []);
        nodes.get_mut(&NodeId(3)).expect("there").state = Lost;
        assert_eq!(plan(&nodes, &ranges, 3), [], "its log would be the next to fail");
    }

    #[test]
    fn who_holds_few_gets_the_range_that_evens_out_most_and_not_the_root() {
        let nodes = nodes(&["a", "b", "c", "a"]);
        let ranges: Vec<_> = (0..4).map(|id| range(id, &[1, 2, 3])).collect();
        let writes: BTreeMap<_, _> = (0..).map(RangeId).zip([0, 100, 3_000, 2_000]).collect();
        let steps = plan_replicas(&nodes, &ranges, 3, &writes);
        assert_eq!(begun(&steps), [(2, ids(&[1]), ids(&[4]))], "about half of 5,100");
        assert_eq!(begun(&plan(&nodes, &ranges, 3)), [(1, ids(&[1]), ids(&[4]))]);
    }

    #[test]
    fn two_of_one_zone_part_when_there_is_a_third_zone() {
        let nodes = nodes(&["a", "b", "b", "c"]);
        let steps = plan(&nodes, &[range(0, &[1, 2, 3])], 3);
        assert_eq!(begun(&steps), [(0, ids(&[2]), ids(&[4]))]);
    }

    #[test]
    fn l1_of_five_voters_most_never_come_to_be_in_one_zone() {
        let mut nodes = nodes(&["a", "a", "a", "b", "b", "c", "c", "a"]);
        let ranges = [range(1, &[1, 2, 4, 5, 6]), range(2, &[4, 5, 6, 7, 8])];
        let expected = (2, ids(&[4]), ids(&[3]));
        let for_numbers = begun(&plan(&nodes, &ranges, 5));
        assert_eq!(for_numbers, std::slice::from_ref(&expected));
        nodes.get_mut(&NodeId(4)).expect("there").state = Lost;
        let expected = [(1, ids(&[4]), ids(&[7])), expected];
        assert_eq!(begun(&plan(&nodes, &ranges, 5)), expected, "in place of a lost one");
        nodes.get_mut(&NodeId(4)).expect("there").state = Well;
        let crowded = [range(1, &[1, 2, 3, 4, 6])];
        assert_eq!(begun(&plan(&nodes, &crowded, 5)), [(1, ids(&[1]), ids(&[5]))], "they part");
    }

    /// The most steps in which a running node takes part.
    fn busiest(nodes: &BTreeMap<NodeId, ReplicaNode>, steps: &[ReplicaStep]) -> usize {
        let count = |id| {
            let involves = |step: &&ReplicaStep| matches!(step, ReplicaStep::Begin(voters, step) if voters.contains(id) || step.to.contains(id));
            steps.iter().filter(involves).count()
        };
        nodes.iter().filter(|(_, node)| node.state != Lost).map(|(id, _)| count(id)).max().unwrap()
    }

    /// A thousand ranges, spread evenly over nodes 1 to 30 in three zones.
    fn large_cluster(nodes_per_zone: usize) -> (BTreeMap<NodeId, ReplicaNode>, Vec<RangeReplicas>) {
        let voters = |id: u64| [id % 10 * 3 + 1, id / 10 % 10 * 3 + 2, id / 100 * 3 + 3];
        (
            nodes(&["a", "b", "c"].repeat(nodes_per_zone)),
            (0..1000).map(|id| range(id, &voters(id))).collect(),
        )
    }

    fn start(ranges: &mut [RangeReplicas], steps: Vec<ReplicaStep>) {
        for step in steps {
            let ReplicaStep::Begin(_, step) = step else { panic!("{step:?}") };
            let one = &mut ranges[usize::try_from(step.range.0).unwrap()];
            assert_eq!(one.moving.replace(step), None);
        }
    }

    #[test]
    fn the_replicas_of_a_lost_node_are_replaced_in_parallel_within_each_nodes_limit() {
        let (mut nodes, mut ranges) = large_cluster(10);
        nodes.get_mut(&NodeId(1)).unwrap().state = Lost;
        let steps = plan(&nodes, &ranges, 3);
        assert_eq!((steps.len(), busiest(&nodes, &steps)), (9 * MOVES_PER_NODE, MOVES_PER_NODE));
        start(&mut ranges, steps);
        assert_eq!(plan(&nodes, &ranges, 3), [], "running moves count against the limit");
    }

    #[test]
    fn new_nodes_fill_in_parallel_and_a_slow_move_delays_no_other_node() {
        let (nodes, mut ranges) = large_cluster(12);
        // Ten disjoint copysets, each of which gives one range per round.
        for one in &mut ranges {
            let first = one.range.voters[0].0;
            one.range.voters = ids(&[first, first + 1, first + 2]);
        }
        let mut steps = plan(&nodes, &ranges, 3);
        let targets: BTreeSet<NodeId> = begun(&steps).iter().map(|(.., to)| to[0]).collect();
        assert_eq!((steps.len(), targets), (10, (31..=36).map(NodeId).collect()));
        steps.truncate(1);
        start(&mut ranges, steps);
        assert_eq!(plan(&nodes, &ranges, 3).len(), 10);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        /// The steps converge: no replica remains on a lost or drained node, and voters are spread
        /// over zones. A node that is short of space never receives a replica.
        #[test]
        fn steps_end_and_leave_ranges_spread_over_zones_and_nodes(
            zones in prop::collection::vec(0_u8..4, 3..9),
            states in prop::collection::vec(0_u8..10, 9),
            held in prop::collection::vec((0_u64..100, 0_u64..100, 0_u64..100), 1..12),
        ) {
            let names: Vec<String> = zones.iter().map(|zone| format!("zone-{zone}")).collect();
            let mut nodes = nodes(&names.iter().map(String::as_str).collect::<Vec<_>>());
            let mut ranges = drawn(&held, nodes.len() as u64);
            // At most one node is lost, so that every range keeps its majority.
            for (node, state) in nodes.values_mut().zip(&states) {
                node.state = match *state {
                    0 => Drained,
                    1 => ShortOfRoom,
                    _ => Well,
                };
            }
            if let Some(node) = nodes.values_mut().find(|node| node.state == Well) {
                node.state = Lost;
            }
            let well: Vec<&ReplicaNode> = nodes.values().filter(|n| n.state == Well).collect();
            let all_zones: BTreeSet<&String> = well.iter().map(|node| &node.zone).collect();
            let mut rounds = 0;
            loop {
                let steps = plan(&nodes, &ranges, 3);
                if steps.is_empty() {
                    break;
                }
                prop_assert!(busiest(&nodes, &steps) <= MOVES_PER_NODE);
                for step in steps {
                    let ReplicaStep::Begin(voters, step) = step else { panic!("nothing moves") };
                    let one = ranges.iter_mut().find(|one| one.range.id == step.range);
                    let one = one.expect("a range that is there");
                    prop_assert_eq!(&voters, &one.range.voters);
                    prop_assert!(step.to.iter().all(|to| nodes[to].state == Well));
                    one.range.voters = step.done_to(&voters);
                    prop_assert_eq!(one.range.voters.len(), 3);
                }
                rounds += 1;
                prop_assert!(rounds < 200, "it never ends");
            }
            if well.len() >= 3 {
                let plan = Plan::of(&nodes, &ranges);
                for one in &ranges {
                    prop_assert!(one.range.voters.iter().all(|voter| !plan.is_left(*voter)));
                    let zones = one.range.voters.iter().map(|voter| &nodes[voter].zone);
                    let zones = zones.collect::<BTreeSet<_>>().len();
                    prop_assert!(zones >= all_zones.len().min(3));
                }
            }
        }
    }
}

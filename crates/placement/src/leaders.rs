//! Plans transfers of range leadership between nodes.
//!
//! A leader does more work than its followers, because it serves reads and replicates writes. After
//! a restart or a series of splits, one node may lead every range. There are three reasons for a
//! transfer, by priority:
//!
//! 1. The leader is slow, or its metadata disk is short of space. Such a node should lead nothing:
//!    every request to a range waits for its leader, and a log on a full disk may fail next.
//! 2. The leader has clearly more load than another voter of one of its busy ranges.
//! 3. The leader leads at least two ranges more than another voter, and the range's load does not
//!    exceed the difference between the two nodes' loads.
//!
//! A transfer of the last two kinds lowers the sum of the squared loads, or else that of the
//! squared counts, so transfers terminate and are never reversed. If no range is busy, or a node
//! does not report its load, only the counts matter.

use ashlar_types::{NodeId, RangeId, RangeReplicas};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

/// In object reads per second; a twentieth of a leader's capacity. This much of a range's load is
/// ignored. A range whose remaining load is smaller than this does not justify the pause in writes
/// that a transfer causes.
const PACE_MIN: u32 = 3_000;
/// The most transfers of one batch in which a node takes part. Each is an election.
const TRANSFERS_PER_NODE: usize = 16;

/// The report of a metadata node that currently responds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaderNode {
    /// The ranges that the node reports as leading.
    pub leads: BTreeSet<RangeId>,
    /// The load of each of those ranges, in equivalent object reads per second. Empty if not
    /// reported.
    pub paces: BTreeMap<RangeId, u32>,
    /// The commands per second of each of those ranges, which every replica has to write. Empty if
    /// not reported.
    pub writes: BTreeMap<RangeId, u32>,
    /// The ranges that the node may lead: its replica is a voter and has no known problem. Empty
    /// while the node is being drained.
    pub may_lead: BTreeSet<RangeId>,
    /// The ranges of which the node has a replica.
    pub holds: BTreeSet<RangeId>,
    /// The response time of this report.
    pub took: Duration,
    /// Whether the node has responded much more slowly than others for some time; one slow response
    /// is not enough. A slow node should lead nothing.
    pub is_slow: bool,
    /// Whether the metadata disk has less free space than its reserve. Such a node should lead
    /// nothing.
    pub is_short_of_room: bool,
}

impl LeaderNode {
    /// Whether the node should give up all its leaderships.
    pub fn is_to_rest(&self) -> bool {
        self.is_slow || self.is_short_of_room
    }
}

/// A transfer of leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderStep {
    /// The range.
    pub range: RangeId,
    /// The current leader.
    pub from: NodeId,
    /// The new leader.
    pub to: NodeId,
}

/// The benefit of a transfer. The greatest is planned first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gain {
    /// The difference between the nodes' leadership counts, and the range's load.
    Ranges(usize, Reverse<u64>),
    /// The difference between the nodes' loads, and the reduction of the higher load.
    Pace(u64, u64),
    /// The leader should lead nothing. Holds the successor's leadership count.
    Rest(Reverse<usize>),
}

/// The most beneficial transfer. `None` if leadership is balanced.
///
/// The root range counts but is never transferred: its leader runs this planner and other tasks,
/// which would have to restart. This holds even if the root leader is slow, which it cannot detect:
/// all other nodes look alike to it, and each of them sees only its own link to the root leader
/// (`docs/adr/0021`).
pub fn plan_leaders(
    nodes: &BTreeMap<NodeId, LeaderNode>,
    ranges: &[RangeReplicas],
) -> Option<LeaderStep> {
    plan_leader_batch(nodes, ranges).into_iter().next()
}

/// Successive steps of [`plan_leaders`] that can run at the same time: each range at most once, and a bounded number per node.
pub fn plan_leader_batch(
    nodes: &BTreeMap<NodeId, LeaderNode>,
    ranges: &[RangeReplicas],
) -> Vec<LeaderStep> {
    let (loads, candidates) = (Loads::of(nodes), candidates(nodes, ranges));
    let mut totals: BTreeMap<NodeId, Totals> =
        nodes.iter().map(|(&id, node)| (id, Totals::of(node, &loads))).collect();
    let ranked = candidates
        .iter()
        .enumerate()
        .filter_map(|(index, step)| Some((loads.gain(*step, &totals)?, Reverse(index))));
    let mut queue: BinaryHeap<_> = ranked.collect();
    let (mut steps, mut moved) = (Vec::new(), BTreeSet::new());
    while let Some((expected, Reverse(index))) = queue.pop() {
        let step = candidates[index];
        let Some(gain) = loads.gain(step, &totals) else { continue };
        if gain < expected {
            // Earlier steps have reduced its gain, so another one may be better.
            queue.push((gain, Reverse(index)));
        } else if moved.insert(step.range) {
            let load = loads.of_range(step.range);
            totals.entry(step.from).and_modify(|node| node.give(load));
            totals.entry(step.to).and_modify(|node| node.take(load));
            steps.push(step);
        }
    }
    steps
}

/// Every possible transfer.
fn candidates(nodes: &BTreeMap<NodeId, LeaderNode>, ranges: &[RangeReplicas]) -> Vec<LeaderStep> {
    let mut leaders = BTreeMap::<RangeId, Option<NodeId>>::new();
    for (&id, node) in nodes {
        for &range in &node.leads {
            // If two nodes claim a range, one of them is being replaced.
            leaders.entry(range).and_modify(|leader| *leader = None).or_insert(Some(id));
        }
    }
    let resting = |one: &&RangeReplicas| one.moving.is_none() && one.range.id != RangeId::ROOT;
    let mut steps = Vec::new();
    for RangeReplicas { range, .. } in ranges.iter().filter(resting) {
        let Some(&Some(from)) = leaders.get(&range.id) else { continue };
        let is_fit = |node: &LeaderNode| !node.is_to_rest() && node.may_lead.contains(&range.id);
        let successors =
            range.voters.iter().filter(|to| **to != from && nodes.get(to).is_some_and(is_fit));
        steps.extend(successors.map(|&to| LeaderStep { range: range.id, from, to }));
    }
    steps
}

/// A node as it will be after the steps planned so far.
struct Totals {
    ranges: usize,
    load: u64,
    transfers: usize,
    is_to_rest: bool,
}

impl Totals {
    fn of(node: &LeaderNode, loads: &Loads) -> Self {
        Self {
            ranges: node.leads.len(),
            load: loads.of_node(node),
            transfers: 0,
            is_to_rest: node.is_to_rest(),
        }
    }

    fn give(&mut self, load: u64) {
        self.ranges -= 1;
        self.load -= load;
        self.transfers += 1;
    }

    fn take(&mut self, load: u64) {
        self.ranges += 1;
        self.load += load;
        self.transfers += 1;
    }
}

/// The load of each range in excess of [`PACE_MIN`].
struct Loads(BTreeMap<RangeId, u64>);

impl Loads {
    /// Empty if any node omits the load of a range that it leads, because that node might be the
    /// busiest.
    fn of(nodes: &BTreeMap<NodeId, LeaderNode>) -> Self {
        let reports_all =
            |node: &LeaderNode| node.leads.iter().all(|id| node.paces.contains_key(id));
        if !nodes.values().all(reports_all) {
            return Self(BTreeMap::new());
        }
        let paces = nodes.values().flat_map(|node| &node.paces);
        Self(paces.map(|(&id, pace)| (id, u64::from(pace.saturating_sub(PACE_MIN)))).collect())
    }

    fn of_range(&self, range: RangeId) -> u64 {
        self.0.get(&range).copied().unwrap_or(0)
    }

    fn of_node(&self, node: &LeaderNode) -> u64 {
        node.leads.iter().map(|&range| self.of_range(range)).sum()
    }

    /// The benefit of a step. `None` if it is too small, or if one of the nodes has reached its limit.
    fn gain(&self, step: LeaderStep, totals: &BTreeMap<NodeId, Totals>) -> Option<Gain> {
        let (leader, successor) = (totals.get(&step.from)?, totals.get(&step.to)?);
        if leader.transfers.max(successor.transfers) >= TRANSFERS_PER_NODE {
            return None;
        }
        if leader.is_to_rest {
            return Some(Gain::Rest(Reverse(successor.ranges)));
        }
        let (load, busy) = (self.of_range(step.range), leader.load);
        let busier = busy.saturating_sub(successor.load);
        // The gap must be a quarter of the leader's load, and large enough that the two nodes do
        // not merely swap loads.
        if load >= u64::from(PACE_MIN) && busier * 4 >= busy && busier * 3 >= load * 4 {
            return Some(Gain::Pace(busier, load.min(busier - load)));
        }
        let more = leader.ranges.saturating_sub(successor.ranges);
        (more >= 2 && busier >= load).then_some(Gain::Ranges(more, Reverse(load)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{RangeDescriptor, ReplicaMove};
    use proptest::prelude::*;

    /// Takes the voters of each range, leader first. Every voter may lead.
    fn cluster(held: &[&[u64]]) -> (BTreeMap<NodeId, LeaderNode>, Vec<RangeReplicas>) {
        let mut nodes = BTreeMap::<NodeId, LeaderNode>::new();
        let mut ranges = Vec::new();
        for (id, voters) in (0..).map(RangeId).zip(held) {
            let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
            for &voter in &voters {
                nodes.entry(voter).or_default().may_lead.insert(id);
            }
            nodes.entry(voters[0]).or_default().leads.insert(id);
            let range = RangeDescriptor { id, ..RangeDescriptor::root(voters) };
            ranges.push(RangeReplicas { range, moving: None });
        }
        (nodes, ranges)
    }

    /// Sets the load that the leaders report for each range, in order.
    fn tell(nodes: &mut BTreeMap<NodeId, LeaderNode>, paces: &[u32]) {
        for (id, &pace) in (0..).map(RangeId).zip(paces) {
            let leader = nodes.values_mut().find(|node| node.leads.contains(&id));
            leader.expect("somebody leads it").paces.insert(id, pace);
        }
    }

    fn carry_out(nodes: &mut BTreeMap<NodeId, LeaderNode>, step: LeaderStep) {
        let from = nodes.get_mut(&step.from).expect("it answers");
        assert!(from.leads.remove(&step.range));
        let pace = from.paces.remove(&step.range);
        let to = nodes.get_mut(&step.to).expect("it answers");
        assert!(to.leads.insert(step.range));
        to.paces.extend(pace.map(|pace| (step.range, pace)));
    }

    #[test]
    fn who_leads_all_gives_to_who_leads_none_and_keeps_the_root() {
        let (mut nodes, ranges) = cluster(&[&[1, 2, 3][..]; 9]);
        let mut steps = 0;
        while let Some(step) = plan_leaders(&nodes, &ranges) {
            assert_ne!(step.range, RangeId::ROOT);
            carry_out(&mut nodes, step);
            steps += 1;
        }
        assert_eq!(steps, 6, "no more than needed");
        assert!(nodes.values().all(|node| node.leads.len() == 3));
        assert!(nodes[&NodeId(1)].leads.contains(&RangeId::ROOT));
    }

    #[test]
    fn a_restarted_node_regains_its_share_in_full_batches_without_overshoot() {
        let (mut nodes, ranges) = cluster(&[[&[1, 2, 3][..]; 60], [&[2, 1, 3][..]; 60]].concat());
        for expected in [16, 16, 8, 0] {
            let batch = plan_leader_batch(&nodes, &ranges);
            assert_eq!(batch.len(), expected);
            for step in batch {
                carry_out(&mut nodes, step);
            }
        }
        assert!(nodes.values().all(|node| node.leads.len() == 40));
    }

    #[test]
    fn nothing_goes_to_who_may_not_lead_nor_of_a_range_that_moves_or_has_two_leaders() {
        let (mut nodes, mut ranges) = cluster(&[&[1, 2], &[1, 2], &[1, 2]]);
        let step = LeaderStep { range: RangeId(1), from: NodeId(1), to: NodeId(2) };
        assert_eq!(plan_leaders(&nodes, &ranges), Some(step));
        nodes.get_mut(&NodeId(2)).expect("there").may_lead.remove(&RangeId(1));
        assert_eq!(plan_leaders(&nodes, &ranges), Some(LeaderStep { range: RangeId(2), ..step }));
        let moving = ReplicaMove { range: RangeId(2), from: Vec::new(), to: vec![NodeId(3)] };
        ranges[2].moving = Some(moving);
        assert_eq!(plan_leaders(&nodes, &ranges), None);
        ranges[2].moving = None;
        nodes.entry(NodeId(3)).or_default().leads.insert(RangeId(2));
        assert_eq!(plan_leaders(&nodes, &ranges), None);
        // An unresponsive node is absent from the input.
        let (mut nodes, ranges) = cluster(&[&[1, 2], &[1, 2], &[1, 2]]);
        nodes.remove(&NodeId(2));
        assert_eq!(plan_leaders(&nodes, &ranges), None);
    }

    #[test]
    fn who_is_slow_or_short_of_room_gives_all_away_and_gets_nothing() {
        let reasons: [fn(&mut LeaderNode); 2] =
            [|node| node.is_slow = true, |node| node.is_short_of_room = true];
        for reason in reasons {
            let (mut nodes, ranges) = cluster(&[&[1, 2, 3], &[2, 1, 3], &[2, 1, 3], &[3, 1, 2]]);
            reason(nodes.get_mut(&NodeId(2)).expect("there"));
            for to in [NodeId(1), NodeId(3)] {
                let step = plan_leaders(&nodes, &ranges).expect("it still leads");
                assert_eq!((step.from, step.to), (NodeId(2), to), "who leads least gets it");
                carry_out(&mut nodes, step);
            }
            assert_eq!(plan_leaders(&nodes, &ranges), None);
            // If all nodes are affected, a transfer gains nothing.
            nodes.values_mut().for_each(reason);
            assert_eq!(plan_leaders(&nodes, &ranges), None);
        }
    }

    #[test]
    fn who_leads_busy_ranges_gives_of_them_and_gets_idle_ones() {
        let (first, second, root) = (&[1, 2, 3][..], &[2, 1, 3][..], &[3, 1, 2][..]);
        let (mut nodes, ranges) = cluster(&[root, first, first, first, second, second, second]);
        tell(&mut nodes, &[100, 13_000, 13_000, 13_000, 100, 0, 100]);
        let mut steps = Vec::new();
        while let Some(step) = plan_leaders(&nodes, &ranges) {
            steps.push((step.range.0, step.from.0, step.to.0));
            carry_out(&mut nodes, step);
        }
        assert_eq!(steps, [(1, 1, 2), (2, 1, 3), (4, 2, 1)]);
    }

    #[test]
    fn no_busy_range_gets_another_leader_for_little() {
        let (first, second) = (&[1, 2][..], &[2, 1][..]);
        let step_of = |held: &[&[u64]], paces: &[u32]| {
            let (mut nodes, ranges) = cluster(held);
            tell(&mut nodes, paces);
            plan_leaders(&nodes, &ranges).map(|step| step.range.0)
        };
        let four = [first, first, second, second];
        assert_eq!(step_of(&[first, first, first, second], &[0, 50_000, 40_000, 100]), Some(1));
        assert_eq!(step_of(&four, &[0, 50_000, 100, 100]), None, "they would change places");
        assert_eq!(step_of(&[first, first, first, second], &[5_000; 4]), Some(1), "by number");
        assert_eq!(step_of(&four, &[5_000, 5_000, 100, 100]), None, "there is little to do");

        let many: Vec<&[u64]> = [vec![first; 9], vec![second; 8]].concat();
        let paces =
            |others: u32| -> Vec<u32> { [vec![0], vec![13_000; 8], vec![others; 8]].concat() };
        assert_eq!(step_of(&many, &paces(8_000)), Some(1));
        assert_eq!(step_of(&many, &paces(10_750)), None, "it is not busier by a quarter");
    }

    #[test]
    fn only_numbers_count_where_a_node_does_not_say_what_it_has_to_do() {
        let (mut nodes, ranges) = cluster(&[&[1, 2], &[1, 2], &[1, 2], &[2, 1], &[2, 1]]);
        tell(&mut nodes, &[0, 50_000, 50_000]);
        assert_eq!(plan_leaders(&nodes, &ranges), None, "the other one may be as busy");
        tell(&mut nodes, &[0, 50_000, 50_000, 0, 0]);
        assert!(plan_leaders(&nodes, &ranges).is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        /// In any cluster, each step improves the balance, and in the end no voter leads clearly
        /// fewer ranges than the leader.
        #[test]
        fn steps_end_and_leave_no_leader_with_clearly_more_than_another_voter(
            held in prop::collection::vec(prop::sample::subsequence((1_u64..8).collect::<Vec<_>>(), 3), 1..30),
            unfit in prop::collection::btree_set((1_u64..8, 0_u64..30), 0..20),
        ) {
            let held: Vec<&[u64]> = held.iter().map(Vec::as_slice).collect();
            let (mut nodes, ranges) = cluster(&held);
            for (node, range) in unfit {
                if let Some(node) = nodes.get_mut(&NodeId(node)) {
                    node.may_lead.remove(&RangeId(range));
                }
            }
            let squares = |nodes: &BTreeMap<NodeId, LeaderNode>| {
                nodes.values().map(|node| node.leads.len().pow(2)).sum::<usize>()
            };
            while let Some(step) = plan_leaders(&nodes, &ranges) {
                let before = squares(&nodes);
                prop_assert!(nodes[&step.to].may_lead.contains(&step.range));
                prop_assert!(nodes[&step.from].leads.len() >= nodes[&step.to].leads.len() + 2);
                carry_out(&mut nodes, step);
                prop_assert!(squares(&nodes) < before);
            }
            for one in ranges.iter().filter(|one| one.range.id != RangeId::ROOT) {
                let id = one.range.id;
                let leader = nodes.values().find(|node| node.leads.contains(&id)).expect("led");
                for voter in &one.range.voters {
                    let voter = &nodes[voter];
                    let is_even = leader.leads.len() < voter.leads.len() + 2;
                    prop_assert!(is_even || !voter.may_lead.contains(&id));
                }
            }
        }

        /// With uneven loads, each step evens out the load, or evens out the counts without
        /// worsening the load.
        #[test]
        fn steps_end_also_where_ranges_have_more_or_less_to_do(
            held in prop::collection::vec(prop::sample::subsequence((1_u64..8).collect::<Vec<_>>(), 3), 1..30),
            paces in prop::collection::vec(prop_oneof![0_u32..4_000, 0_u32..60_000], 30),
        ) {
            let held: Vec<&[u64]> = held.iter().map(Vec::as_slice).collect();
            let (mut nodes, ranges) = cluster(&held);
            tell(&mut nodes, &paces[..held.len()]);
            let squares = |nodes: &BTreeMap<NodeId, LeaderNode>| {
                let loads = Loads::of(nodes);
                let loads = nodes.values().map(|node| loads.of_node(node).pow(2)).sum::<u64>();
                (loads, nodes.values().map(|node| node.leads.len().pow(2)).sum::<usize>())
            };
            while let Some(step) = plan_leaders(&nodes, &ranges) {
                let before = squares(&nodes);
                carry_out(&mut nodes, step);
                prop_assert!(squares(&nodes) < before);
            }
        }
    }
}

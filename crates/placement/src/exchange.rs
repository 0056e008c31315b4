//! Balances metadata write load by exchanging replicas between nodes.
//!
//! Every replica applies all commands of its range, so two nodes with equally many replicas can
//! have very different write loads. The busier node gives the other a busy range and receives a
//! quieter one, or nothing if it holds more replicas. Replica counts therefore stay as even as they
//! were, and `plan_replicas` does not undo the exchange. Each exchange lowers the sum of the
//! squared node loads, so exchanges terminate.
//!
//! Moving a replica copies its range. Exchanges therefore have the lowest priority, and the
//! imbalance must be present in every interval of a long observation period. A single average over
//! that period would mistake intermittent load for lasting load.

use crate::copysets::without;
use crate::replicas::{Plan, ReplicaNode, ReplicaStep, Swap};
use crate::writes::Writes;
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove};
use std::collections::BTreeMap;

/// The smallest shift, in commands per second, that justifies copying ranges. This is a twentieth
/// of a leader's capacity, and in twenty minutes adds up to the number of objects in a range.
const WRITES_MIN: u64 = 450;

/// Returns the most beneficial exchange as one or two steps, or no steps if none is worthwhile.
/// `lasting` holds the commands per second of each range, for the present and for each interval of
/// the observation period. It is empty while that history is unknown.
///
/// Call this only when [`plan_replicas`](crate::plan_replicas) returns no steps. The root range is
/// never moved.
pub fn plan_exchange(
    nodes: &BTreeMap<NodeId, ReplicaNode>,
    ranges: &[RangeReplicas],
    lasting: &[&BTreeMap<RangeId, u32>],
) -> Vec<ReplicaStep> {
    let plan = Plan::of(nodes, ranges);
    if lasting.is_empty() || !plan.is_at_rest(ranges) {
        return Vec::new();
    }
    let parts: Vec<Writes<'_>> = lasting.iter().map(|part| Writes::of(ranges, part)).collect();
    let is_busy = |one: &&RangeReplicas| {
        let is_busy = |part: &Writes<'_>| part.of_range(one.range.id) >= WRITES_MIN;
        one.range.id != RangeId::ROOT && parts.iter().all(is_busy)
    };
    if plan.peers.are_limited() {
        return swap_voters(&plan, ranges, ranges.iter().filter(is_busy), &parts);
    }
    let held = held_by_each(ranges);
    let mut best: Option<(i128, Exchange<'_>)> = None;
    for there in ranges.iter().filter(is_busy).flat_map(|one| plan.swaps(one)) {
        if !parts.iter().all(|part| gap(part, &[there.from], &[there.to]).is_some())
            || !plan.keeps_zones(there)
        {
            continue;
        }
        for back in returns(&plan, &held, there) {
            let exchange = Exchange { there, back };
            let Some(gain) = exchange.gain(&parts) else { continue };
            // Check zones last, because that is the most expensive test.
            if best.is_none_or(|(most, _)| gain > most)
                && back.is_none_or(|back| plan.keeps_zones(back))
            {
                best = Some((gain, exchange));
            }
        }
    }
    best.map(|(_, exchange)| exchange.steps()).unwrap_or_default()
}

/// In a large cluster, a busy range and a quieter one swap all their voters, so that no node gains a peer.
fn swap_voters<'r>(
    plan: &Plan<'_>,
    ranges: &'r [RangeReplicas],
    busy: impl Iterator<Item = &'r RangeReplicas>,
    parts: &[Writes<'_>],
) -> Vec<ReplicaStep> {
    let mut sets = BTreeMap::<&[NodeId], Vec<&RangeReplicas>>::new();
    for one in ranges.iter().filter(|one| one.range.id != RangeId::ROOT) {
        sets.entry(one.range.voters.as_slice()).or_default().push(one);
    }
    let (mut most, mut steps) = (0, Vec::new());
    for one in busy {
        for (&voters, others) in &sets {
            let (from, to) =
                (without(&one.range.voters, voters), without(voters, &one.range.voters));
            if from.len() != to.len() || !from.iter().chain(&to).all(|&node| plan.is_well(node)) {
                continue;
            }
            let gaps: Option<Vec<u64>> = parts.iter().map(|part| gap(part, &from, &to)).collect();
            let Some(gaps) = gaps else { continue };
            for &other in others {
                let gains = parts.iter().zip(&gaps).map(|(part, &gap)| {
                    let less =
                        part.of_range(one.range.id).saturating_sub(part.of_range(other.range.id));
                    if is_worth_it(less, gap) { less.saturating_mul(gap - less) } else { 0 }
                });
                let gain: u64 = gains.min().unwrap_or(0);
                if gain > most {
                    most = gain;
                    steps = vec![replacement(one, &from, &to), replacement(other, &to, &from)];
                }
            }
        }
    }
    steps
}

fn replacement(one: &RangeReplicas, from: &[NodeId], to: &[NodeId]) -> ReplicaStep {
    let step = ReplicaMove { range: one.range.id, from: from.to_vec(), to: to.to_vec() };
    ReplicaStep::Begin(one.range.voters.clone(), step)
}

/// Whether to shift `less` commands per second across `gap`. The margin keeps the two sides from merely changing places.
fn is_worth_it(less: u64, gap: u64) -> bool {
    less >= WRITES_MIN && gap * 3 >= less * 4
}

/// Moves a busy range to another node, and usually a quieter range in the opposite direction.
#[derive(Clone, Copy)]
struct Exchange<'a> {
    there: Swap<'a>,
    back: Option<Swap<'a>>,
}

impl Exchange<'_> {
    /// The smallest gain in any interval. `None` if the exchange is not worthwhile in some
    /// interval.
    fn gain(&self, parts: &[Writes<'_>]) -> Option<i128> {
        parts.iter().try_fold(i128::MAX, |least, part| Some(least.min(self.gain_of(part)?)))
    }

    fn gain_of(&self, writes: &Writes<'_>) -> Option<i128> {
        let Swap { one, from, to } = self.there;
        let back = self.back.map_or(0, |back| writes.of_range(back.one.range.id));
        let less = writes.of_range(one.range.id).saturating_sub(back);
        let busier = writes.of_node(from).saturating_sub(writes.of_node(to));
        is_worth_it(less, busier).then(|| writes.evened(less, from, to))
    }

    fn steps(self) -> Vec<ReplicaStep> {
        [Some(self.there), self.back].into_iter().flatten().map(Swap::step).collect()
    }
}

/// How much more the mean node of `from` writes than that of `to`, if that is a quarter of its load and could justify an exchange.
/// This rules out most nodes before their ranges are compared.
fn gap(writes: &Writes<'_>, from: &[NodeId], to: &[NodeId]) -> Option<u64> {
    let mean = |nodes: &[NodeId]| {
        let sum: u64 = nodes.iter().map(|&node| writes.of_node(node)).sum();
        sum.checked_div(nodes.len() as u64)
    };
    let busy = mean(from)?;
    let gap = busy.saturating_sub(mean(to)?);
    (gap * 4 >= busy && is_worth_it(WRITES_MIN, gap)).then_some(gap)
}

/// The candidates for the opposite move. None is needed if the target holds fewer replicas than the
/// source.
fn returns<'r>(
    plan: &Plan<'_>,
    held: &BTreeMap<NodeId, Vec<&'r RangeReplicas>>,
    there: Swap<'r>,
) -> Vec<Option<Swap<'r>>> {
    let Swap { from, to, .. } = there;
    if plan.held(from) > plan.held(to) {
        return vec![None];
    }
    let theirs = held.get(&to).into_iter().flatten().copied();
    let may_come = |one: &&RangeReplicas| plan.is_well(from) && !one.range.voters.contains(&from);
    theirs.filter(may_come).map(|one| Some(Swap { one, from: to, to: from })).collect()
}

/// The ranges of which each node is a voter, excluding the root.
pub(crate) fn held_by_each(ranges: &[RangeReplicas]) -> BTreeMap<NodeId, Vec<&RangeReplicas>> {
    let mut held = BTreeMap::<NodeId, Vec<&RangeReplicas>>::new();
    for one in ranges.iter().filter(|one| one.range.id != RangeId::ROOT) {
        for &voter in &one.range.voters {
            held.entry(voter).or_default().push(one);
        }
    }
    held
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan_replicas;
    use crate::replicas::ReplicaNodeState::{ShortOfRoom, Silent};
    use crate::replicas::tests::{begun, drawn, ids, nodes, range};
    use proptest::prelude::*;
    use std::cmp::Reverse;
    use std::collections::BTreeSet;

    type Nodes = BTreeMap<NodeId, ReplicaNode>;

    /// Write rates for ranges 1, 2, 3 and so on.
    fn writes(of_each: &[u32]) -> BTreeMap<RangeId, u32> {
        (1..).map(RangeId).zip(of_each.iter().copied()).collect()
    }

    /// Two nodes in one zone hold two ranges each. Two other nodes hold every range, and cannot
    /// give one away without reducing its zones.
    fn halves() -> (Nodes, Vec<RangeReplicas>) {
        let ranges = [(1, [1, 3, 4]), (2, [1, 3, 4]), (3, [2, 3, 4]), (4, [2, 3, 4])];
        (nodes(&["a", "a", "b", "c"]), ranges.map(|(id, voters)| range(id, &voters)).into())
    }

    fn carry_out(ranges: &mut [RangeReplicas], steps: &[ReplicaStep]) {
        for step in steps {
            let ReplicaStep::Begin(voters, step) = step else { panic!("nothing moves") };
            let one = ranges.iter_mut().find(|one| one.range.id == step.range);
            let one = one.expect("a range that is there");
            assert_eq!(*voters, one.range.voters);
            one.range.voters = step.done_to(voters);
        }
    }

    #[test]
    fn a_busy_range_changes_places_with_an_idle_one_if_that_was_worth_it_all_the_time() {
        let (nodes, mut ranges) = halves();
        let (now, idle) = (writes(&[2_000, 3_000, 500, 100]), writes(&[2_000, 400, 500, 100]));
        let exchange = |ranges: &[RangeReplicas], parts: &[_]| plan_exchange(&nodes, ranges, parts);
        assert_eq!(exchange(&ranges, &[]), [], "it is not known yet");
        assert_eq!(exchange(&ranges, &[&now, &idle]), [], "it does not last");
        let steps = exchange(&ranges, &[&now, &now]);
        assert_eq!(begun(&steps), [(1, ids(&[1]), ids(&[2])), (4, ids(&[2]), ids(&[1]))]);
        carry_out(&mut ranges, &steps);
        assert_eq!(exchange(&ranges, &[&now, &now]), []);
        assert_eq!(plan_replicas(&nodes, &ranges, 3, &now), []);
    }

    #[test]
    fn who_holds_more_ranges_gets_none_in_return() {
        let (nodes, mut ranges) = halves();
        ranges.push(range(5, &[1, 3, 4]));
        let now = writes(&[2_000, 2_000, 0, 0, 2_000]);
        assert_eq!(plan_replicas(&nodes, &ranges, 3, &now), [], "one more is even enough");
        let steps = plan_exchange(&nodes, &ranges, &[&now]);
        assert_eq!(begun(&steps), [(1, ids(&[1]), ids(&[2]))]);
    }

    #[test]
    fn no_range_is_copied_for_little_nor_while_anything_else_is_the_matter() {
        let (nodes, ranges) = halves();
        let steps = |nodes: &Nodes, ranges: &[RangeReplicas], of_each: &[u32]| {
            plan_exchange(nodes, ranges, &[&writes(of_each)]).len()
        };
        let busy = &[2_000, 2_000, 0, 0];
        assert_eq!(steps(&nodes, &ranges, busy), 2);
        assert_eq!(steps(&nodes, &ranges, &[449, 449, 0, 0]), 0, "there is little to write");
        assert_eq!(steps(&nodes, &ranges, &[4_000, 100, 0, 0]), 0, "they would change places");
        assert_eq!(steps(&nodes, &ranges, &[4_000, 4_000, 3_050, 3_050]), 0, "not by a quarter");
        let mut moving = ranges.clone();
        let step = ReplicaMove { range: RangeId(4), from: Vec::new(), to: ids(&[1]) };
        moving[3].moving = Some(step);
        assert_eq!(steps(&nodes, &moving, busy), 0);
        for (node, state) in [(1, ShortOfRoom), (2, ShortOfRoom), (3, Silent)] {
            let mut nodes = nodes.clone();
            nodes.get_mut(&NodeId(node)).expect("there").state = state;
            assert_eq!(steps(&nodes, &ranges, busy), 0, "node-{node} is {state:?}");
        }
    }

    /// The balancing criteria by priority: zones, replica counts, write load.
    fn order(
        nodes: &Nodes,
        ranges: &[RangeReplicas],
        writes: &BTreeMap<RangeId, u32>,
    ) -> (usize, Reverse<usize>, Reverse<u64>) {
        let zones = |one: &RangeReplicas| {
            one.range.voters.iter().map(|voter| &nodes[voter].zone).collect::<BTreeSet<_>>().len()
        };
        let (plan, writes) = (Plan::of(nodes, ranges), Writes::of(ranges, writes));
        let held = nodes.keys().map(|&node| plan.held(node).pow(2)).sum::<usize>();
        let written = nodes.keys().map(|&node| writes.of_node(node).pow(2)).sum::<u64>();
        (ranges.iter().map(zones).sum::<usize>(), Reverse(held), Reverse(written))
    }

    /// Whether one of `steps` reverses one of `before`.
    fn takes_back(steps: &[ReplicaStep], before: &[ReplicaStep]) -> bool {
        let before = begun(before);
        begun(steps).into_iter().any(|(range, from, to)| before.contains(&(range, to, from)))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        /// The three kinds of steps do not conflict. Each is an improvement, so no state repeats;
        /// none reverses its predecessor; and they terminate quickly. A small change in load does
        /// not reverse an exchange.
        #[test]
        fn steps_of_all_kinds_end_and_take_each_other_nothing_back(
            zones in prop::collection::vec(0_u8..4, 3..9),
            short in 0_u64..30,
            held in prop::collection::vec((0_u64..100, 0_u64..100, 0_u64..100), 1..20),
            of_each in prop::collection::vec(prop_oneof![0_u32..1_000, 0_u32..4_000], 20),
            changed in prop::collection::vec(95_u32..=105, 20),
        ) {
            let names: Vec<String> = zones.iter().map(|zone| format!("zone-{zone}")).collect();
            let mut nodes = nodes(&names.iter().map(String::as_str).collect::<Vec<_>>());
            if let Some(node) = nodes.get_mut(&NodeId(short)) {
                node.state = ShortOfRoom;
            }
            let mut ranges = drawn(&held, nodes.len() as u64);
            let (moves_max, mut moves) = (ranges.len() * 3 * 2, 0);
            let now: BTreeMap<_, _> = (0..).map(RangeId).zip(of_each).collect();
            let changed = now.iter().zip(changed).map(|((&id, &all), part)| (id, all * part / 100));
            let later: BTreeMap<_, _> = changed.collect();
            let due = |ranges: &[RangeReplicas], writes| {
                match plan_replicas(&nodes, ranges, 3, writes) {
                    steps if steps.is_empty() => (plan_exchange(&nodes, ranges, &[writes]), true),
                    steps => (steps, false),
                }
            };
            let mut before: Vec<ReplicaStep> = Vec::new();
            loop {
                let (steps, is_exchange) = due(&ranges, &now);
                if steps.is_empty() {
                    break;
                }
                prop_assert!(!takes_back(&steps, &before));
                let was = order(&nodes, &ranges, &now);
                carry_out(&mut ranges, &steps);
                prop_assert!(order(&nodes, &ranges, &now) > was);
                prop_assert!(!(is_exchange && takes_back(&due(&ranges, &later).0, &steps)));
                moves += steps.len();
                prop_assert!(moves <= moves_max);
                before = steps;
            }
        }
    }
}

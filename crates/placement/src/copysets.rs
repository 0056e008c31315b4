//! Balances replica counts in a large cluster, within each node's limit on peers.
//!
//! A copyset is a set of nodes that are the voters of some range. Ranges move from one copyset to another, which may replace several
//! voters at once. There are two kinds of moves:
//!
//! 1. A node with too many peers empties its smallest copyset into ones that are no smaller. This adds no peer anywhere, and raises
//!    the sum of the squared copyset sizes, so it ends.
//! 2. Then ranges move to emptier nodes. This exceeds no limit, and lowers the sum of the squared replica counts, so it ends too.
//!
//! Counts are only roughly even: to be exact, a new node would have to take a few replicas from every other node.

use crate::replicas::{Plan, ReplicaStep};
use crate::writes::Writes;
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A replica moves only to a node that holds fewer by this percentage of the mean.
const GAP_PERCENT: usize = 5;
/// A move that adds peers needs a gap this many times as large.
const NEW_PEER_FACTOR: usize = 2;

pub(crate) fn balance(
    plan: Plan<'_>,
    ranges: &[RangeReplicas],
    writes: &Writes<'_>,
) -> Vec<ReplicaStep> {
    let mut sets = BTreeMap::<Vec<NodeId>, Copyset<'_>>::new();
    for one in ranges.iter().filter(|one| one.range.id != RangeId::ROOT && !one.has_ended()) {
        let set = sets.entry(sorted(one.wanted())).or_default();
        set.size += 1;
        if one.moving.is_none() {
            set.movable.push(one);
        }
    }
    let well: Vec<NodeId> = plan.nodes.keys().copied().filter(|&id| plan.is_well(id)).collect();
    let mean = well.iter().map(|&id| plan.held(id)).sum::<usize>() / well.len().max(1);
    let mut balancer = Balancer { plan, writes, sets, well, mean, steps: Vec::new() };
    if !balancer.reduce_peers() {
        balancer.even_counts();
    }
    balancer.steps
}

#[derive(Default)]
struct Copyset<'a> {
    /// The number of ranges, including those that are moving here.
    size: usize,
    movable: Vec<&'a RangeReplicas>,
}

struct Balancer<'a> {
    plan: Plan<'a>,
    writes: &'a Writes<'a>,
    /// By sorted voters.
    sets: BTreeMap<Vec<NodeId>, Copyset<'a>>,
    /// The nodes that accept replicas. `targets` puts the emptiest first.
    well: Vec<NodeId>,
    /// Replicas per node.
    mean: usize,
    steps: Vec<ReplicaStep>,
}

impl Balancer<'_> {
    /// Returns whether any such move is due, now or when its nodes are free.
    fn reduce_peers(&mut self) -> bool {
        let headroom = usize::from(self.well.iter().any(|&node| self.is_shut_out(node)));
        let (nodes, mut is_needed) = (self.plan.nodes, false);
        for &node in nodes.keys() {
            if !self.plan.peers.can_add_peers(node, headroom)
                && let Some((source, target)) = self.consolidation(node)
            {
                is_needed = true;
                self.begin(&source, &target);
            }
        }
        is_needed
    }

    /// Whether `node` is empty and can replace no voter until others free capacity for one more peer.
    fn is_shut_out(&self, node: NodeId) -> bool {
        let admits = |set: &Vec<NodeId>| {
            set.iter().any(|&from| {
                let mut target = without(set, &[from]);
                target.push(node);
                self.plan.peers.allow(&target) && self.may_move(set, &target)
            })
        };
        self.mean >= 2 && self.plan.held(node) == 0 && !self.sets.keys().any(admits)
    }

    /// The smallest copyset of `node`, and the target for its next range.
    fn consolidation(&self, node: NodeId) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let own = self.sets.iter().filter(|(voters, _)| voters.contains(&node));
        let (source, smallest) = own.min_by_key(|(_, set)| set.size)?;
        let larger = self.sets.iter().filter(|(_, set)| set.size >= smallest.size);
        let mut targets: Vec<&Vec<NodeId>> = larger.map(|(voters, _)| voters).collect();
        let copy_cost = self.least_gap(NEW_PEER_FACTOR);
        targets.sort_by_cached_key(|target| self.load(target) + copy_cost * copies(source, target));
        let target = targets.into_iter().find(|target| self.may_move(source, target))?;
        Some((source.clone(), target.clone()))
    }

    /// Each copyset gives at most one range, the fullest first. It waits if its best target is busy.
    fn even_counts(&mut self) {
        let mut sources: Vec<Vec<NodeId>> = self.sets.keys().cloned().collect();
        sources.sort_by_cached_key(|source| Reverse(self.load(source)));
        let mut targets = self.targets();
        for source in sources {
            if self.plan.has_capacity(&source)
                && let Some(target) = self.best_target(&source, &targets)
                && self.begin(&source, &target)
            {
                targets = self.targets();
            }
        }
    }

    /// The existing copysets and a new one of the emptiest nodes, sorted by their loads.
    fn targets(&mut self) -> Vec<(usize, Vec<NodeId>)> {
        let plan = &self.plan;
        self.well.sort_by_cached_key(|&node| (plan.held(node), node));
        let lengths: BTreeSet<usize> = self.sets.keys().map(Vec::len).collect();
        let new = lengths.into_iter().filter_map(|voters| self.emptiest_set(voters));
        let all = self.sets.keys().cloned().chain(new);
        let mut targets: Vec<_> = all.map(|set| (self.load(&set), set)).collect();
        targets.sort_unstable();
        targets
    }

    fn emptiest_set(&self, voters: usize) -> Option<Vec<NodeId>> {
        let mut free = self.well.clone();
        free.retain(|&node| self.plan.peers.can_add_peers(node, voters.saturating_sub(1)));
        (0..voters).try_fold(Vec::new(), |set: Vec<NodeId>, _| self.extended(&set, &free))
    }

    /// Adds the first of `candidates` that the limits allow, preferring the zones that `set` uses least.
    fn extended(&self, set: &[NodeId], candidates: &[NodeId]) -> Option<Vec<NodeId>> {
        let zone = |id: NodeId| self.plan.nodes.get(&id).map(|node| node.zone.as_str());
        let zones: Vec<Option<&str>> = set.iter().map(|&voter| zone(voter)).collect();
        let mut candidates = without(candidates, set);
        candidates.sort_by_cached_key(|&node| {
            let own = zone(node);
            zones.iter().filter(|&&other| other == own).count()
        });
        let with = |node: NodeId| sorted(set.iter().copied().chain([node]).collect());
        candidates.into_iter().map(with).find(|set| self.plan.peers.allow(set))
    }

    /// The best of `targets` and of the sets that differ from `source` in one voter, by the gap per copied replica.
    fn best_target(
        &self,
        source: &[NodeId],
        targets: &[(usize, Vec<NodeId>)],
    ) -> Option<Vec<NodeId>> {
        let (plan, load, least) = (&self.plan, self.load(source), self.least_gap(1));
        let replace = |&from: &NodeId| {
            let emptier = self.well.partition_point(|&to| plan.held(to) + least <= plan.held(from));
            let target = self.extended(&without(source, &[from]), &self.well[..emptier])?;
            Some((self.load(&target), target))
        };
        let similar: Vec<(usize, Vec<NodeId>)> = source.iter().filter_map(replace).collect();
        let emptier = targets.iter().take_while(|target| target.0 + least <= load);
        let mut ranked = Vec::new();
        for (target_load, target) in emptier.chain(&similar) {
            let copied = copies(source, target);
            let gap = load.saturating_sub(*target_load) / copied.max(1);
            if gap < least {
                continue;
            }
            if self.sets.contains_key(target) || plan.peers.are_connected(target) {
                ranked.push((gap * NEW_PEER_FACTOR, Reverse(copied), target));
            } else if gap >= self.least_gap(NEW_PEER_FACTOR) {
                ranked.push((gap, Reverse(copied), target));
            }
        }
        ranked.sort_unstable();
        let mut ranked = ranked.into_iter().map(|(_, _, target)| target);
        ranked.rfind(|target| plan.peers.allow(target) && self.may_move(source, target)).cloned()
    }

    /// Below two, the nodes would only swap their counts.
    fn least_gap(&self, factor: usize) -> usize {
        (self.mean * factor * GAP_PERCENT / 100).max(2)
    }

    fn load(&self, set: &[NodeId]) -> usize {
        set.iter().map(|&node| self.plan.held(node)).sum()
    }

    fn may_move(&self, source: &[NodeId], target: &[NodeId]) -> bool {
        source != target
            && source.len() == target.len()
            && target.iter().all(|node| source.contains(node) || self.plan.is_well(*node))
            && self.plan.crowding(target) <= self.plan.crowding(source)
    }

    /// Moves the range that best evens out the write load. Returns false if the nodes or all ranges are busy.
    fn begin(&mut self, source: &[NodeId], target: &[NodeId]) -> bool {
        if !self.plan.has_capacity(source) || !self.plan.has_capacity(target) {
            return false;
        }
        let (from, to, writes) = (without(source, target), without(target, source), self.writes);
        let evened = |range: RangeId| -> i128 {
            let rate = writes.of_range(range);
            from.iter().zip(&to).map(|(&from, &to)| writes.evened(rate, from, to)).sum()
        };
        let Some(set) = self.sets.get_mut(source) else { return false };
        let best = (0..set.movable.len()).max_by_key(|&index| evened(set.movable[index].range.id));
        let Some(index) = best else { return false };
        let one = set.movable.swap_remove(index);
        set.size -= 1;
        if set.size == 0 {
            self.sets.remove(source);
        }
        self.sets.entry(target.to_vec()).or_default().size += 1;
        for &node in &from {
            self.plan.remove(node);
        }
        let step = ReplicaMove { range: one.range.id, from, to };
        self.steps.push(self.plan.begin(&one.range.voters, step));
        true
    }
}

fn sorted(mut set: Vec<NodeId>) -> Vec<NodeId> {
    set.sort_unstable();
    set
}

pub(crate) fn without(set: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    set.iter().copied().filter(|node| !others.contains(node)).collect()
}

/// How many replicas a move has to copy.
fn copies(source: &[NodeId], target: &[NodeId]) -> usize {
    target.iter().filter(|node| !source.contains(node)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::tests::{nodes, range};
    use crate::{ReplicaNode, ReplicaNodeState, plan_exchange, plan_replicas};

    const ZONES: &[&str] = &["a", "b", "c"];

    struct Cluster {
        nodes: BTreeMap<NodeId, ReplicaNode>,
        /// Their ids count from 1.
        ranges: Vec<RangeReplicas>,
        zones: &'static [&'static str],
        voters: usize,
    }

    impl Cluster {
        fn new(zones: &'static [&'static str], size: usize, sets: &[Vec<u64>]) -> Self {
            let ranges = (1..).zip(sets).map(|(id, set)| range(id, set)).collect();
            let mut cluster = Self { nodes: BTreeMap::new(), ranges, zones, voters: sets[0].len() };
            cluster.grow_to(size);
            cluster
        }

        fn grow_to(&mut self, size: usize) {
            for (id, node) in nodes(&self.zones.repeat(size)[..size]) {
                self.nodes.entry(id).or_insert(node);
            }
        }

        /// Splits ranges until there are 30 per node.
        fn split(&mut self) {
            let before = self.ranges.len();
            for index in before..30 * self.nodes.len() {
                let mut child = self.ranges[index * 7919 % before].clone();
                child.range.id = RangeId(index as u64 + 1);
                self.ranges.push(child);
            }
        }

        /// Returns the number of copied replicas.
        fn settle_with(&mut self, writes: &BTreeMap<RangeId, u32>) -> usize {
            let mut copied = 0;
            loop {
                let mut steps = plan_replicas(&self.nodes, &self.ranges, self.voters, writes);
                if steps.is_empty() {
                    steps = plan_exchange(&self.nodes, &self.ranges, &[writes]);
                }
                if steps.is_empty() {
                    return copied;
                }
                for step in steps {
                    let ReplicaStep::Begin(voters, step) = step else { panic!("{step:?}") };
                    let one = &mut self.ranges[usize::try_from(step.range.0).unwrap() - 1];
                    assert_eq!(one.range.voters, voters);
                    one.range.voters = step.done_to(&voters);
                    copied += step.to.len();
                }
                assert!(copied < 5 * self.voters * self.ranges.len(), "the moves do not end");
            }
        }

        fn settle(&mut self) -> usize {
            self.settle_with(&BTreeMap::new())
        }

        #[track_caller]
        fn check(&self) {
            let mut shared = BTreeMap::<NodeId, (usize, BTreeSet<NodeId>)>::new();
            for voters in self.ranges.iter().map(|one| &one.range.voters) {
                assert_eq!(voters.len(), self.voters);
                for voter in voters {
                    let zone = &self.nodes[voter].zone;
                    let in_zone = voters.iter().filter(|id| self.nodes[*id].zone == *zone).count();
                    assert!(in_zone <= self.voters.div_ceil(self.zones.len()), "{voters:?}");
                    let (held, peers) = shared.entry(*voter).or_default();
                    *held += 1;
                    peers.extend(without(voters, &[*voter]));
                }
            }
            let well = self.nodes.iter().filter(|(_, node)| node.state == ReplicaNodeState::Well);
            assert!(well.map(|(id, _)| id).eq(shared.keys()), "a node is empty or was not emptied");
            let mean = self.voters * self.ranges.len() / shared.len();
            for (node, (held, peers)) in shared {
                assert!(peers.len() <= 2 * self.voters + 2, "{node} has the peers {peers:?}");
                assert!(held.abs_diff(mean) <= mean / 5, "{node} holds {held}, the mean is {mean}");
            }
        }
    }

    /// Grows a cluster through `sizes`, and checks it at each.
    fn grown(voters: Vec<u64>, sizes: &[usize]) -> Cluster {
        let mut cluster = Cluster::new(ZONES, voters.len(), &[voters]);
        cluster.split();
        for &size in sizes {
            cluster.grow_to(size);
            cluster.settle();
            cluster.split();
            cluster.settle();
            cluster.check();
        }
        cluster
    }

    #[test]
    fn peers_stay_bounded_through_growth() {
        grown(vec![1, 2, 3], &[6, 9, 12, 18]);
    }

    mod deep {
        use super::*;

        #[test]
        fn peers_stay_bounded_through_growth_a_loss_and_an_expansion() {
            for voters in [vec![1, 2, 3], vec![1, 2, 3, 4, 5]] {
                let mut cluster = grown(voters, &[6, 9, 12, 18, 30, 45, 66, 100]);
                let share = 30 * cluster.voters;
                cluster.nodes.get_mut(&NodeId(49)).unwrap().state = ReplicaNodeState::Lost;
                let copied = cluster.settle();
                assert!(copied <= 5 * share, "{copied} copies after the loss");
                cluster.check();
                cluster.grow_to(110);
                let copied = cluster.settle();
                assert!(copied <= 2 * 10 * share, "{copied} copies after the expansion");
                cluster.check();
            }
        }
    }

    #[test]
    fn scattered_ranges_are_consolidated_and_exchanges_keep_the_limit() {
        let voters = |id: u64| vec![id % 6 * 3 + 1, id / 6 % 6 * 3 + 2, id / 36 % 6 * 3 + 3];
        let mut cluster = Cluster::new(ZONES, 18, &(0..432).map(voters).collect::<Vec<_>>());
        cluster.settle();
        cluster.check();
        let busy = cluster.ranges.iter().filter(|one| one.names(NodeId(1))).take(20);
        let writes: BTreeMap<RangeId, u32> = busy.map(|one| (one.range.id, 1_000)).collect();
        assert!(cluster.settle_with(&writes) > 0);
        cluster.check();
    }

    #[test]
    fn a_new_node_fills_although_all_others_are_at_their_limit() {
        // In each of two groups of nine nodes, all are peers.
        let voters = |id: u64| {
            let offsets: [u64; 3] = if id < 270 { [0, 1, 3] } else { [0, 1, 4] };
            offsets.map(|offset| id / 9 % 2 * 9 + (id + offset) % 9 + 1).to_vec()
        };
        let mut cluster = Cluster::new(&["a"], 18, &(0..540).map(voters).collect::<Vec<_>>());
        assert_eq!(cluster.settle(), 0);
        cluster.grow_to(19);
        cluster.settle();
        cluster.check();
    }
}

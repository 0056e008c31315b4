//! Balances the replicas of a healthy cluster, first across zones and then by count.
//!
//! A node gains or loses one replica at a time, and different nodes do so in parallel. Targets are indexed by zone, so in a
//! balanced cluster the work per replica does not depend on the number of nodes. Large clusters leave the counts to `copysets`.

use crate::copysets;
use crate::exchange::held_by_each;
use crate::replicas::{Plan, ReplicaStep, Swap};
use crate::writes::Writes;
use ashlar_types::{NodeId, RangeId, RangeReplicas};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(crate) fn balance(
    plan: Plan<'_>,
    ranges: &[RangeReplicas],
    writes: &Writes<'_>,
) -> Vec<ReplicaStep> {
    let load = |node: &NodeId| (plan.held(*node), writes.of_node(*node), *node);
    let mut zones = BTreeMap::<&str, Vec<NodeId>>::new();
    for (&id, node) in plan.nodes.iter().filter(|(id, _)| plan.is_well(**id)) {
        zones.entry(&node.zone).or_default().push(id);
    }
    let mut zones: Vec<Vec<NodeId>> = zones.into_values().collect();
    for zone in &mut zones {
        zone.sort_by_key(load);
    }
    zones.sort_by_key(|zone| load(&zone[0]));
    let mut balancer = Balancer { plan, zones, steps: BTreeMap::new() };
    if !balancer.spread_zones(ranges) {
        if balancer.plan.peers.are_limited() {
            return copysets::balance(balancer.plan, ranges, writes);
        }
        balancer.even_counts(ranges, writes);
    }
    balancer.steps.into_values().collect()
}

struct Balancer<'a> {
    plan: Plan<'a>,
    /// The nodes that accept replicas, by zone. Both levels start with the emptiest node, and no zone is empty.
    zones: Vec<Vec<NodeId>>,
    steps: BTreeMap<RangeId, ReplicaStep>,
}

impl Balancer<'_> {
    /// Separates voters that share a zone. Returns whether any can be separated, now or when their nodes are idle.
    fn spread_zones(&mut self, ranges: &[RangeReplicas]) -> bool {
        let mut is_needed = false;
        for one in ranges.iter().filter(|one| one.moving.is_none()) {
            let swaps: Vec<Swap<'_>> = one
                .range
                .voters
                .iter()
                .filter_map(|&from| self.to_emptier_zone(one, from))
                .collect();
            is_needed |= !swaps.is_empty();
            let may_begin = |swap: &Swap<'_>| {
                self.may_move(one) && self.is_idle(swap.from) && self.is_idle(swap.to)
            };
            if let Some(swap) = swaps.into_iter().find(may_begin) {
                self.begin(swap);
            }
        }
        is_needed
    }

    fn to_emptier_zone<'r>(&self, one: &'r RangeReplicas, from: NodeId) -> Option<Swap<'r>> {
        let neighbours = self.neighbours(one, from, from);
        if neighbours == 0 {
            return None;
        }
        let zones =
            self.zones.iter().filter(|zone| self.neighbours(one, from, zone[0]) < neighbours);
        let targets = zones.flatten().copied().filter(|to| !one.range.voters.contains(to));
        let cost = |&to: &NodeId| {
            let is_allowed = self.plan.peers.allow(&Swap { one, from, to }.voters());
            (self.neighbours(one, from, to), !is_allowed, self.plan.held(to), to)
        };
        Some(Swap { one, from, to: targets.min_by_key(cost)? })
    }

    /// The fullest nodes choose first. Each gives the range that best evens out the write load too, so that no exchange has
    /// to follow, and waits if that range is already moving. The root stays: a new root leader would have to observe all nodes again.
    fn even_counts(&mut self, ranges: &[RangeReplicas], writes: &Writes<'_>) {
        let mut sources = Vec::from_iter(held_by_each(ranges));
        sources.sort_by_key(|(node, _)| Reverse((self.plan.held(*node), writes.of_node(*node))));
        for (from, held) in sources {
            let candidates = held
                .into_iter()
                .filter(|one| self.is_idle(from) && self.plan.has_capacity(&one.range.voters));
            let cost = |swap: &Swap<'_>| {
                let evened = writes.evened(writes.of_range(swap.one.range.id), from, swap.to);
                (self.plan.held(swap.to), Reverse(evened), !self.may_move(swap.one))
            };
            let best = candidates.flat_map(|one| self.to_emptier_nodes(one, from)).min_by_key(cost);
            if let Some(swap) = best.filter(|swap| self.may_move(swap.one)) {
                self.begin(swap);
            }
        }
    }

    /// In each permitted zone, the emptiest idle node, if it holds at least two replicas fewer than `from`.
    fn to_emptier_nodes<'r>(
        &self,
        one: &'r RangeReplicas,
        from: NodeId,
    ) -> impl Iterator<Item = Swap<'r>> {
        let is_emptier = move |to: &NodeId| self.plan.held(*to) + 2 <= self.plan.held(from);
        let zones = self.zones.iter().take_while(move |zone| is_emptier(&zone[0]));
        let zones = zones.filter(move |zone| {
            self.neighbours(one, from, zone[0]) <= self.neighbours(one, from, from)
        });
        zones.filter_map(move |zone| {
            let mut targets = zone.iter().copied().take_while(is_emptier);
            let to = targets.find(|to| self.is_idle(*to) && !one.range.voters.contains(to))?;
            Some(Swap { one, from, to })
        })
    }

    /// How many voters other than `leaving` are in the zone of `node`.
    fn neighbours(&self, one: &RangeReplicas, leaving: NodeId, node: NodeId) -> usize {
        let zone = |id: NodeId| self.plan.nodes.get(&id).map(|node| &node.zone);
        one.range
            .voters
            .iter()
            .filter(|&&voter| voter != leaving && zone(voter) == zone(node))
            .count()
    }

    fn is_idle(&self, node: NodeId) -> bool {
        !self.plan.changing.contains(&node) && self.plan.has_capacity(&[node])
    }

    fn may_move(&self, one: &RangeReplicas) -> bool {
        one.moving.is_none()
            && !self.steps.contains_key(&one.range.id)
            && self.plan.has_capacity(&one.range.voters)
    }

    fn begin(&mut self, swap: Swap<'_>) {
        let range = &swap.one.range;
        self.steps.insert(range.id, self.plan.begin(&range.voters, swap.change()));
    }
}

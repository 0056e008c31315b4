//! Assigns disks to the slots of a group by consistent hashing with bounded loads.
//!
//! The solver picks a zone, then a node, then a disk, always within the group's bounds. At each
//! level a member far below its share wins; otherwise the ring decides among the members below
//! their share. Loads therefore stay within a few slots of the shares, while groups mix disks as a
//! random choice would, so that a dead disk is rebuilt from many others.
//!
//! Disks are identified by their index (`at`) in `Domains::homes`.

use crate::domains::{Bounds, Domains, count};
use crate::ring::{Fixed, Ranking};
use ashlar_types::{DiskId, PgId, PlacementGroup, Profile};
use std::collections::BTreeMap;

/// A member that lacks this many slots is chosen regardless of the ring's order.
const URGENT_DEFICIT_SLOTS: f64 = 1.5;

/// The state of a plan for one profile.
pub(crate) struct Solver<'a> {
    domains: &'a Domains,
    profile: Profile,
    bounds: Bounds,
    shares: Vec<f64>,
    /// The number of slots on each disk.
    slots: Vec<usize>,
    groups: usize,
    ranking: Ranking,
    at: BTreeMap<DiskId, usize>,
    /// Whether each disk accepts new slots. A full disk keeps its slots but receives no more.
    takes: Vec<bool>,
}

/// A zone, node or disk that the bounds allow for the next slot.
struct Candidate {
    member: usize,
    share: f64,
    behind: f64,
    rank: usize,
}

impl<'a> Solver<'a> {
    /// Creates a solver that accounts for the existing groups. `None` if there are too few disks.
    pub(crate) fn new<'g>(
        domains: &'a Domains,
        profile: Profile,
        groups: impl Iterator<Item = &'g PlacementGroup>,
    ) -> Option<Self> {
        let bounds = domains.bounds(profile)?;
        let numbered = || domains.homes.iter().enumerate();
        let mut solver = Self {
            domains,
            profile,
            bounds,
            shares: domains.shares(profile, bounds),
            slots: vec![0; domains.homes.len()],
            groups: 0,
            ranking: Ranking::new(
                domains.homes.iter().map(|home| Fixed(home.disk.0.to_be_bytes())),
            ),
            at: numbered().map(|(at, home)| (home.disk, at)).collect(),
            takes: vec![true; domains.homes.len()],
        };
        for group in groups {
            solver.groups += 1;
            group
                .homes
                .iter()
                .filter_map(|disk| solver.at.get(disk))
                .for_each(|&at| solver.slots[at] += 1);
        }
        Some(solver)
    }

    /// Restricts new slots to the disks for which `takes` is true.
    pub(crate) fn only_to(&mut self, takes: &dyn Fn(DiskId) -> bool) {
        self.takes = self.domains.homes.iter().map(|home| takes(home.disk)).collect();
    }

    /// Whether a disk accepts new slots.
    pub(crate) fn takes(&self, at: usize) -> bool {
        self.takes[at]
    }

    /// How many slots a disk lacks of its share of the groups so far. Negative if it has more than
    /// its share.
    pub(crate) fn behind(&self, at: usize) -> f64 {
        self.shares[at] * count(self.groups) - count(self.slots[at])
    }

    pub(crate) fn disks(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn share(&self, at: usize) -> f64 {
        self.shares[at]
    }

    pub(crate) fn slots(&self, at: usize) -> usize {
        self.slots[at]
    }

    pub(crate) fn groups(&self) -> usize {
        self.groups
    }

    pub(crate) fn disk(&self, at: usize) -> DiskId {
        self.domains.homes[at].disk
    }

    pub(crate) fn zone(&self, at: usize) -> usize {
        self.domains.homes[at].zone
    }

    /// The zones in which a group has fewer slots than it may.
    pub(crate) fn zones_below_bound(&self, homes: &[Option<usize>]) -> impl Iterator<Item = usize> {
        (0..self.domains.zones.len())
            .filter(move |&zone| self.in_zone(zone, homes.iter().flatten()) < self.bounds.in_zone)
    }

    pub(crate) fn index_of(&self, disk: DiskId) -> Option<usize> {
        self.at.get(&disk).copied()
    }

    /// Chooses the disks of a new group.
    pub(crate) fn fill(&mut self, id: PgId) -> Vec<DiskId> {
        self.groups += 1;
        let ranks = self.ranks(id);
        let mut chosen: Vec<usize> = Vec::with_capacity(usize::from(self.profile.width()));
        for _ in 0..self.profile.width() {
            let at = self.pick(&chosen, &ranks).expect("the bounds leave room for every slot");
            self.slots[at] += 1;
            chosen.push(at);
        }
        // The disks were picked by deficit. Sort them by ring order, so that data slots do not
        // favour the emptiest disks.
        chosen.sort_by_key(|&at| ranks[at]);
        chosen.into_iter().map(|at| self.domains.homes[at].disk).collect()
    }

    /// Chooses a new disk for one slot of a group that keeps the disks `others`, and counts the
    /// slot there.
    pub(crate) fn replace(&mut self, id: PgId, others: &[usize]) -> Option<usize> {
        let at = self.pick(others, &self.ranks(id))?;
        self.slots[at] += 1;
        Some(at)
    }

    /// The last resort for a slot that must leave its disk.
    pub(crate) fn replace_on_any_device(&mut self, id: PgId, others: &[usize]) -> Option<usize> {
        let in_device = std::mem::replace(&mut self.bounds.in_device, usize::MAX);
        let at = self.replace(id, others);
        self.bounds.in_device = in_device;
        at
    }

    /// Decrements a disk's slot count.
    pub(crate) fn give_up(&mut self, at: usize) {
        self.slots[at] -= 1;
    }

    /// Increments a disk's slot count.
    pub(crate) fn take(&mut self, at: usize) {
        self.slots[at] += 1;
    }

    /// Whether this disk may join a group that already uses the disks `others`.
    pub(crate) fn may_join(&self, at: usize, others: &[usize]) -> bool {
        let home = &self.domains.homes[at];
        self.takes[at]
            && self.disk_has_capacity(at, others)
            && self.zone_has_capacity(home.zone, others)
            && self.node_has_capacity(home.node, others)
    }

    /// Whether the device, node or zone of this disk has more slots of its group than the bounds allow.
    pub(crate) fn is_crowded(&self, at: usize, homes: &[Option<usize>]) -> bool {
        let (home, homes) = (&self.domains.homes[at], homes.iter().flatten());
        self.in_node(home.node, homes.clone()) > self.bounds.in_node
            || self.in_device(at, homes.clone()) > self.bounds.in_device
            || self.in_zone(home.zone, homes) > self.bounds.in_zone
    }

    fn ranks(&self, id: PgId) -> Vec<usize> {
        self.ranking.ranks(Fixed(u128::from(id.0).to_be_bytes()))
    }

    fn pick(&self, chosen: &[usize], ranks: &[usize]) -> Option<usize> {
        let zones =
            (0..self.domains.zones.len()).filter(|&zone| self.zone_has_capacity(zone, chosen));
        let zone = prefer(zones.map(|zone| self.candidate(zone, self.disks_of_zone(zone), ranks)))?;
        let nodes = self.domains.zones[zone].iter().copied();
        let nodes = nodes.filter(|&node| self.node_has_capacity(node, chosen));
        let node = prefer(nodes.map(|node| self.candidate(node, self.disks_of(node), ranks)))?;
        let disks = self.disks_of(node).filter(|&at| self.disk_has_capacity(at, chosen));
        prefer(disks.map(|at| self.candidate(at, std::iter::once(at), ranks)))
    }

    fn candidate(
        &self,
        member: usize,
        disks: impl Iterator<Item = usize>,
        ranks: &[usize],
    ) -> Candidate {
        let start = Candidate { member, share: 0.0, behind: 0.0, rank: usize::MAX };
        disks.fold(start, |sum, at| Candidate {
            share: sum.share + self.shares[at],
            behind: sum.behind + self.behind(at),
            rank: sum.rank.min(ranks[at]),
            ..sum
        })
    }

    fn disks_of_zone(&self, zone: usize) -> impl Iterator<Item = usize> {
        self.domains.zones[zone].iter().flat_map(|&node| self.disks_of(node))
    }

    /// The disks of a node that accept new slots.
    fn disks_of(&self, node: usize) -> impl Iterator<Item = usize> {
        self.domains.nodes[node].iter().copied().filter(|&at| self.takes[at])
    }

    fn in_zone<'h>(&self, zone: usize, homes: impl Iterator<Item = &'h usize>) -> usize {
        homes.filter(|&&at| self.domains.homes[at].zone == zone).count()
    }

    fn in_node<'h>(&self, node: usize, homes: impl Iterator<Item = &'h usize>) -> usize {
        homes.filter(|&&at| self.domains.homes[at].node == node).count()
    }

    fn in_device<'h>(&self, at: usize, homes: impl Iterator<Item = &'h usize>) -> usize {
        let device = |at: usize| (self.domains.homes[at].node, self.domains.homes[at].device);
        homes.filter(|&&other| device(other) == device(at)).count()
    }

    fn disk_has_capacity(&self, at: usize, chosen: &[usize]) -> bool {
        !chosen.contains(&at) && self.in_device(at, chosen.iter()) < self.bounds.in_device
    }

    fn zone_has_capacity(&self, zone: usize, chosen: &[usize]) -> bool {
        let nodes = || self.domains.zones[zone].iter();
        self.in_zone(zone, chosen.iter()) < self.bounds.in_zone
            && nodes().any(|&node| self.node_has_capacity(node, chosen))
    }

    fn node_has_capacity(&self, node: usize, chosen: &[usize]) -> bool {
        self.in_node(node, chosen.iter()) < self.bounds.in_node
            && self.disks_of(node).any(|at| self.disk_has_capacity(at, chosen))
    }
}

/// Picks the candidate with the largest deficit, if that is at least [`URGENT_DEFICIT_SLOTS`].
/// Otherwise picks the first in ring order that is below its share. Failing that, picks the
/// smallest surplus relative to the share, so that overflow is also spread by weight.
fn prefer(candidates: impl Iterator<Item = Candidate>) -> Option<usize> {
    let key = |one: &Candidate| {
        let (class, need) = match one.behind {
            behind if behind >= URGENT_DEFICIT_SLOTS => (0, -behind),
            behind if behind > 0.0 => (1, 0.0),
            behind => (2, -behind / one.share.max(f64::MIN_POSITIVE)),
        };
        (class, need, one.rank)
    };
    let before = |a: &Candidate, b: &Candidate| {
        let ((a_class, a_need, a_rank), (b_class, b_need, b_rank)) = (key(a), key(b));
        a_class.cmp(&b_class).then(a_need.total_cmp(&b_need)).then(a_rank.cmp(&b_rank))
    };
    candidates.min_by(before).map(|one| one.member)
}

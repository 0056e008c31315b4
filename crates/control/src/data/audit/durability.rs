//! Computes each object's fault tolerance from the shards that exist (`docs/guarantees.md`).
//!
//! The *margin* of an extent in a failure domain (disk, node or zone) is the largest number of
//! arbitrary failures that leaves k shards. The domains with the most shards are therefore assumed
//! to fail first. An object's margin is the minimum over its extents and its metadata: a range with
//! 2f+1 voters tolerates only f failures. Shards on unreachable nodes count as absent.

use ashlar_placement::Devices;
use ashlar_types::{ClusterMap, DiskId, ExtentId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A failure domain: a unit of hardware that fails as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Domain {
    /// A disk.
    Disk,
    /// A node.
    Node,
    /// A zone.
    Zone,
}

/// All domains.
pub const DOMAINS: [Domain; 3] = [Domain::Disk, Domain::Node, Domain::Zone];

/// The number of further failures tolerated in each domain. −1 means unreadable now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Margins {
    /// Node failures. This field is first so that margins sort by it.
    pub node: i16,
    /// Zone failures.
    pub zone: i16,
    /// Disk failures.
    pub disk: i16,
}

impl Margins {
    pub(super) const UNREADABLE: Self = Self { node: -1, zone: -1, disk: -1 };
    const BOUNDLESS: Self = Self { node: i16::MAX, zone: i16::MAX, disk: i16::MAX };

    /// The margin in `domain`.
    pub fn of(&self, domain: Domain) -> i16 {
        match domain {
            Domain::Disk => self.disk,
            Domain::Node => self.node,
            Domain::Zone => self.zone,
        }
    }

    pub(super) fn least(self, other: Self) -> Self {
        Self {
            node: self.node.min(other.node),
            zone: self.zone.min(other.zone),
            disk: self.disk.min(other.disk),
        }
    }
}

/// Objects and their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Count {
    /// The number of objects.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
}

impl Count {
    pub(super) fn absorb(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes += bytes;
    }
}

/// The objects and bytes at each margin.
pub type Histogram = BTreeMap<i16, Count>;

/// Maps disks to their devices and nodes, and nodes to their zones.
pub(super) struct Places<'a> {
    map: &'a ClusterMap,
    devices: Devices,
}

impl<'a> Places<'a> {
    pub(super) fn new(map: &'a ClusterMap) -> Self {
        Self { map, devices: Devices::default() }
    }

    /// Counts the disks of one device as one.
    pub(super) fn on(self, devices: Devices) -> Self {
        Self { devices, ..self }
    }

    pub(super) fn node(&self, disk: DiskId) -> Option<NodeId> {
        self.map.disks.get(&disk).map(|disk| disk.node)
    }

    fn zone(&self, node: NodeId) -> &str {
        self.map.nodes.get(&node).map_or("", |node| node.zone.as_str())
    }

    /// The margins where `present` disks have a shard each, and `needed` of them are enough.
    pub(super) fn margins(&self, present: &[DiskId], needed: usize) -> Margins {
        let nodes: Vec<Option<NodeId>> = present.iter().map(|&disk| self.node(disk)).collect();
        let zones = nodes.iter().map(|node| node.map_or("", |node| self.zone(node)));
        Margins {
            disk: margin(present.iter().map(|&disk| self.devices.of(disk)), needed),
            zone: margin(zones, needed),
            node: margin(nodes.iter().copied(), needed),
        }
    }

    /// The margins of a range that has `voters` voters, of which `alive` respond.
    fn voters(&self, voters: usize, alive: &[NodeId]) -> Margins {
        let quorum = voters / 2 + 1;
        let node = margin(alive.iter().copied(), quorum);
        // A voter's log is on a single disk.
        Margins {
            node,
            disk: node,
            zone: margin(alive.iter().map(|&node| self.zone(node)), quorum),
        }
    }
}

/// The number of arbitrary domain failures that leaves `needed` shards, or −1 if too few exist.
/// `lie_in` yields the domain of each shard.
fn margin<T: Ord>(lie_in: impl Iterator<Item = T>, needed: usize) -> i16 {
    let mut shares: BTreeMap<T, usize> = BTreeMap::new();
    lie_in.for_each(|domain| *shares.entry(domain).or_default() += 1);
    let present: usize = shares.values().sum();
    let Some(mut spare) = present.checked_sub(needed) else { return -1 };
    let mut shares: Vec<usize> = shares.into_values().collect();
    shares.sort_unstable_by(|left, right| right.cmp(left));
    let mut failures = 0;
    for share in shares {
        if share > spare {
            break;
        }
        spare -= share;
        failures += 1;
    }
    failures
}

/// A set of voters of which a majority is required.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Quorum {
    voters: usize,
    working: BTreeSet<NodeId>,
}

impl Quorum {
    pub(super) fn new(voters: &[NodeId], works: impl Fn(&NodeId) -> bool) -> Self {
        Self { voters: voters.len(), working: voters.iter().copied().filter(works).collect() }
    }

    /// Whether all voters work, and there are at least `wanted`.
    pub(super) fn is_complete(&self, wanted: usize) -> bool {
        self.working.len() >= self.voters.max(wanted)
    }
}

/// The fault tolerance of metadata, now and with each of its voters stopped.
#[derive(Serialize, Deserialize)]
pub(super) struct RangeMargins {
    pub(super) now: Margins,
    without: BTreeMap<NodeId, Margins>,
}

impl RangeMargins {
    /// For metadata that requires all of `quorums`.
    pub(super) fn new<'a>(
        places: &Places<'_>,
        quorums: impl IntoIterator<Item = &'a Quorum>,
    ) -> Self {
        let (mut now, mut without) = (Margins::BOUNDLESS, BTreeMap::new());
        for quorum in quorums {
            let margins = |stopped: Option<NodeId>| {
                let left = quorum.working.iter().copied().filter(|&node| Some(node) != stopped);
                places.voters(quorum.voters, &left.collect::<Vec<_>>())
            };
            now = now.least(margins(None));
            for &node in &quorum.working {
                let least = without.entry(node).or_insert(Margins::BOUNDLESS);
                *least = least.least(margins(Some(node)));
            }
        }
        Self { now, without }
    }

    /// The voters without which there is no majority.
    pub(super) fn needed(&self) -> Vec<NodeId> {
        let lack = self.without.iter().filter(|(_, margins)| margins.node < 0);
        lack.map(|(&node, _)| node).collect()
    }
}

/// Accumulates the fault tolerance of one object, an extent at a time.
pub(super) struct ObjectMargins {
    now: Margins,
    /// For each node, the lowest node margin of the extents with a shard on it, if it were stopped.
    without: BTreeMap<NodeId, i16>,
    /// Some extent has fewer than k shards, even counting all that may return.
    lost: bool,
    /// The extents whose loss an operator can accept.
    pub(super) lost_extents: Vec<ExtentId>,
    /// Also those that a dead disk may bring back. An accepted loss of one of them stays accepted.
    pub(super) unreadable_extents: Vec<ExtentId>,
    /// The object was deleted or overwritten while its shards were checked.
    has_ended: bool,
}

/// The shards of an extent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Shards {
    /// The disks that have an intact shard.
    pub(super) present: Vec<DiskId>,
    /// How many may be there: their disks are offline, have failed, or are being changed.
    pub(super) unknown: usize,
    /// How many return read errors on disks that otherwise work.
    pub(super) unreadable: usize,
    /// How many of the absent ones a dead or returned disk may have, because a rebuild skipped them.
    pub(super) skipped: usize,
    /// The number of shards required to read the extent (k).
    pub(super) needed: usize,
}

impl Shards {
    /// Whether the assigned disks have too few, even if all of them work again.
    pub(super) fn are_too_few(&self) -> bool {
        self.present.len() + self.unknown + self.unreadable < self.needed
    }

    /// Whether no returning disk can bring the extent back (O2).
    pub(super) fn is_lost(&self) -> bool {
        self.present.len() + self.unknown + self.skipped + self.unreadable < self.needed
    }

    /// Whether it is lost if the read errors are permanent, which only the operator can decide.
    pub(super) fn can_be_given_up(&self) -> bool {
        self.present.len() + self.unknown + self.skipped < self.needed
    }
}

impl ObjectMargins {
    pub(super) fn new() -> Self {
        let (now, without) = (Margins::BOUNDLESS, BTreeMap::new());
        Self {
            now,
            without,
            lost: false,
            lost_extents: Vec::new(),
            unreadable_extents: Vec::new(),
            has_ended: false,
        }
    }

    pub(super) fn note_loss(&mut self, extent: ExtentId, shards: &Shards) {
        self.lost_extents.extend(shards.can_be_given_up().then_some(extent));
        let is_unreadable = shards.present.len() + shards.unknown < shards.needed;
        self.unreadable_extents.extend(is_unreadable.then_some(extent));
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost
    }

    pub(super) fn is_readable(&self) -> bool {
        self.now.disk >= 0
    }

    /// Excludes a deleted or overwritten object from the counts: its absent shards are not a loss.
    pub(super) fn end(&mut self) {
        self.has_ended = true;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn add(&mut self, places: &Places<'_>, shards: &Shards) {
        self.now = self.now.least(places.margins(&shards.present, shards.needed));
        self.lost |= shards.is_lost();
        let nodes: BTreeSet<NodeId> =
            shards.present.iter().filter_map(|&disk| places.node(disk)).collect();
        for node in nodes {
            let left = shards
                .present
                .iter()
                .filter_map(|&disk| places.node(disk))
                .filter(|&at| at != node);
            let margin = margin(left, shards.needed);
            let least = self.without.entry(node).or_insert(margin);
            *least = (*least).min(margin);
        }
    }
}

/// The fault tolerance of all objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Durability {
    /// All objects.
    pub all: Count,
    /// A histogram for each domain. Margin −1 counts the unreadable objects, including lost ones.
    pub by_margin: BTreeMap<Domain, Histogram>,
    /// Permanently lost objects. Accepted losses are in none of these counts.
    pub lost: Count,
    /// For each node, the objects with shards or metadata on it, by their node margin if it were
    /// stopped.
    pub with_stopped: BTreeMap<NodeId, Histogram>,
    /// The same objects, by their current node margin.
    pub before_stop: BTreeMap<NodeId, Histogram>,
}

fn absorb_histograms<K: Ord>(all: &mut BTreeMap<K, Histogram>, more: BTreeMap<K, Histogram>) {
    for (key, histogram) in more {
        let sum = all.entry(key).or_default();
        for (margin, count) in histogram {
            sum.entry(margin).or_default().absorb(count);
        }
    }
}

impl Durability {
    /// Adds the counts of other objects.
    pub(super) fn absorb(&mut self, other: Self) {
        let Self { all, by_margin, lost, with_stopped, before_stop } = other;
        self.all.absorb(all);
        self.lost.absorb(lost);
        absorb_histograms(&mut self.by_margin, by_margin);
        absorb_histograms(&mut self.with_stopped, with_stopped);
        absorb_histograms(&mut self.before_stop, before_stop);
    }

    /// Counts an object, and returns its margins and whether it is lost. `None` if it no longer
    /// exists.
    pub(super) fn count(
        &mut self,
        range: &RangeMargins,
        object: &ObjectMargins,
        bytes: u64,
    ) -> Option<(Margins, bool)> {
        if object.has_ended {
            return None;
        }
        let now = object.now.least(range.now);
        self.all.add(bytes);
        for domain in DOMAINS {
            let margins = self.by_margin.entry(domain).or_default();
            margins.entry(now.of(domain)).or_default().add(bytes);
        }
        if object.lost {
            self.lost.add(bytes);
        }
        let touched: BTreeSet<NodeId> =
            object.without.keys().chain(range.without.keys()).copied().collect();
        for node in touched {
            let data = object.without.get(&node).copied().unwrap_or(i16::MAX);
            let range = range.without.get(&node).map_or(range.now.node, |margins| margins.node);
            let margins = self.with_stopped.entry(node).or_default();
            margins.entry(data.min(range).min(now.node)).or_default().add(bytes);
            self.before_stop.entry(node).or_default().entry(now.node).or_default().add(bytes);
        }
        Some((now, object.lost))
    }

    /// The objects that cannot be read now, but that a returning disk or node may bring back.
    pub fn unreachable(&self) -> Count {
        let margins = self.by_margin.get(&Domain::Disk);
        let unreadable = margins.and_then(|margins| margins.get(&-1)).copied().unwrap_or_default();
        Count {
            objects: unreadable.objects.saturating_sub(self.lost.objects),
            bytes: unreadable.bytes.saturating_sub(self.lost.bytes),
        }
    }

    /// The objects that are readable now, but would not be with `node` stopped.
    pub fn unreadable_without(&self, node: NodeId) -> Count {
        let of = |histograms: &BTreeMap<NodeId, Histogram>| {
            histograms.get(&node).and_then(|margins| margins.get(&-1)).copied().unwrap_or_default()
        };
        let (with, before) = (of(&self.with_stopped), of(&self.before_stop));
        Count { objects: with.objects - before.objects, bytes: with.bytes - before.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::two_disk_nodes;

    /// Six nodes of two disks each in three zones.
    fn map() -> ClusterMap {
        two_disk_nodes(&["a", "a", "b", "b", "c", "c"])
    }

    fn shards(disks: &[u128], needed: usize) -> Shards {
        Shards { present: disks.iter().copied().map(DiskId).collect(), needed, ..Shards::default() }
    }

    fn quorum(voters: &[u64], alive: &BTreeSet<NodeId>) -> [Quorum; 1] {
        let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
        [Quorum::new(&voters, |node| alive.contains(node))]
    }

    fn margins_of(disks: &[u128], needed: usize) -> (i16, i16, i16) {
        let map = map();
        let mut object = ObjectMargins::new();
        object.add(&Places::new(&map), &shards(disks, needed));
        (object.now.disk, object.now.node, object.now.zone)
    }

    #[test]
    fn the_fullest_domains_are_taken_to_fail_first() {
        assert_eq!(margins_of(&[11, 21, 31, 41, 51, 61], 4), (2, 2, 1), "4+2 over three zones");
        assert_eq!(margins_of(&[11, 21, 31, 41, 51], 4), (1, 1, 0), "one short");
        assert_eq!(margins_of(&[11, 21, 31, 41], 4), (0, 0, 0));
        assert_eq!(margins_of(&[11, 21, 31], 4), (-1, -1, -1));
        assert_eq!(margins_of(&[10, 11, 30, 31, 50, 51], 4), (2, 1, 1), "two on each node");
        assert_eq!(margins_of(&[11, 31, 51], 1), (2, 2, 2), "three copies");
    }

    #[test]
    fn three_voters_never_give_more_than_one_node() {
        let map = map();
        let places = Places::new(&map);
        let alive: BTreeSet<NodeId> = (1..=6).map(NodeId).collect();
        let mut object = ObjectMargins::new();
        object.add(&places, &shards(&[11, 21, 31, 41, 51, 61], 4));
        let mut durability = Durability::default();
        let margins = RangeMargins::new(&places, &quorum(&[1, 3, 5], &alive));
        let (now, lost) = durability.count(&margins, &object, 10).unwrap();
        assert_eq!((now.disk, now.node, now.zone, lost), (1, 1, 1, false));
        let together = RangeMargins::new(&places, &quorum(&[1, 2, 3], &alive));
        assert_eq!(
            durability.count(&together, &object, 10).unwrap().0.zone,
            0,
            "two voters in one zone"
        );
        let down = alive.iter().copied().filter(|node| node.0 != 5).collect();
        let down = RangeMargins::new(&places, &quorum(&[1, 3, 5], &down));
        assert_eq!(durability.count(&down, &object, 10).unwrap().0.node, 0);
        let inline = ObjectMargins::new();
        assert_eq!(durability.count(&margins, &inline, 10).unwrap().0.node, 1, "no shards at all");
        assert_eq!(durability.all, Count { objects: 4, bytes: 40 });
    }

    #[test]
    fn a_stopped_node_takes_its_shards_and_its_vote() {
        let map = map();
        let places = Places::new(&map);
        let alive: BTreeSet<NodeId> = (1..=6).map(NodeId).collect();
        let margins = RangeMargins::new(&places, &quorum(&[1, 3, 5], &alive));
        let mut durability = Durability::default();
        let mut short = ObjectMargins::new();
        short.add(&places, &shards(&[11, 21, 31, 41], 4));
        durability.count(&margins, &short, 5);
        let mut whole = ObjectMargins::new();
        whole.add(&places, &shards(&[11, 21, 31, 41, 51, 61], 4));
        durability.count(&margins, &whole, 7);
        let none = Count::default();
        assert_eq!(durability.unreadable_without(NodeId(2)), Count { objects: 1, bytes: 5 });
        assert_eq!(durability.unreadable_without(NodeId(6)), none);
        let with = |node| &durability.with_stopped[&NodeId(node)];
        assert_eq!(with(6), &[(1, Count { objects: 1, bytes: 7 })].into(), "only the whole one");
        assert_eq!(with(5)[&0], Count { objects: 2, bytes: 12 }, "a voter: all of the range");
        assert_eq!(durability.lost, none);
    }

    #[test]
    fn what_may_turn_up_again_is_not_lost() {
        let map = map();
        let places = Places::new(&map);
        let mut object = ObjectMargins::new();
        object.add(&places, &Shards { unknown: 1, ..shards(&[11, 21, 31], 4) });
        assert_eq!((object.now.node, object.lost), (-1, false));
        object.add(&places, &shards(&[11, 21, 31], 4));
        assert!(object.lost);
    }

    #[test]
    fn what_was_deleted_while_it_was_asked_for_is_not_lost() {
        let map = map();
        let places = Places::new(&map);
        let margins = RangeMargins::new(&places, &quorum(&[1], &[NodeId(1)].into()));
        let (mut object, mut durability) = (ObjectMargins::new(), Durability::default());
        object.add(&places, &shards(&[], 4));
        assert!(object.is_lost());
        object.end();
        assert_eq!(durability.count(&margins, &object, 5), None);
        assert_eq!(durability, Durability::default());
    }
}

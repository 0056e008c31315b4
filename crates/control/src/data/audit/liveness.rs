//! Current membership and liveness: the input of every fault-tolerance figure.
//!
//! Voters come from a linearizable read of the root range. The client's routing cache will not do: a range keeps its epoch when
//! its voters change, so the cache can list the initial voter for as long as that node answers.

use super::disk_states::DiskStates;
use super::durability::{Margins, Places, Quorum, RangeMargins};
use crate::overview::id_of;
use ashlar_client::{Client, Failure};
use ashlar_placement::{Devices, LeaderNode};
use ashlar_types::{
    BucketId, ClusterMap, DiskId, Interval, KeyPoint, Node, NodeId, PlacementGroup, RangeId,
    RangeReplicas, Role, SlotSet,
};
use futures::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The nodes, disks and metadata replicas that work at one moment.
#[derive(Debug)]
pub(crate) struct Liveness<'a> {
    pub(super) map: &'a ClusterMap,
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) disks: DiskStates,
    /// Working disks that cannot read some of their shards.
    pub(super) damaged: BTreeSet<DiskId>,
    pub(super) devices: Devices,
    /// The metadata nodes that are not being emptied.
    eligible_voters: usize,
    ranges: BTreeMap<RangeId, RangeVoters>,
    /// The data ranges by their first key.
    pub(super) starts: BTreeMap<KeyPoint, RangeId>,
    pub(super) leaders: BTreeMap<RangeId, NodeId>,
    /// The ranges whose repair index need not be read.
    pub(super) settled: BTreeSet<RangeId>,
    /// How many disks each voter that a range cannot do without can lose.
    spare_copies: u32,
}

#[derive(Debug)]
struct RangeVoters {
    keys: Interval,
    /// Two during a membership change, when either may be in force.
    quorums: Vec<Quorum>,
}

/// For each reachable node, the ranges in which it can vote; `None` if it did not report them.
type Votes = BTreeMap<NodeId, Option<BTreeSet<RangeId>>>;

impl<'a> Liveness<'a> {
    /// Reads the membership and probes every node of `map`. Fails if the root range has no majority.
    pub(crate) async fn observe(client: &Client, map: &'a ClusterMap) -> Result<Self, Failure> {
        let directory = client.confirmed_replicas().await?;
        let probes = join_all(map.nodes.values().map(|node| probe(client, node)));
        let (probed, pings) = join(probes, client.ping_nodes(map)).await;
        let (mut votes, mut leaders) = (Votes::new(), BTreeMap::new());
        for (node, status) in probed.into_iter().flatten() {
            leaders
                .extend(status.iter().flat_map(|status| &status.leads).map(|&range| (range, node)));
            votes.insert(node, status.map(|status| status.may_lead));
        }
        let disks = pings.iter().flat_map(|ping| &ping.disks);
        let disks = disks.filter(|status| !status.out && !status.silent);
        let damaged = disks.filter(|status| status.damaged_shards > 0);
        let staying = map.nodes.values().filter(|node| !directory.drained.contains(&node.id));
        let live = Self {
            damaged: damaged.filter_map(id_of).collect(),
            devices: client.devices(),
            eligible_voters: staying.filter(|node| node.roles.contains(&Role::Meta)).count(),
            ..Self::new(map, &directory.ranges, &votes, DiskStates::new(map, &pings))
        };
        let needed = live.needed_voters();
        let needed = needed.iter().filter_map(|node| map.nodes.get(node));
        let copies = join_all(needed.map(|node| client.metadata_copies(node))).await;
        let spare = copies.into_iter().map(|copies| copies.unwrap_or_default().spare_copies);
        Ok(Self { spare_copies: spare.min().unwrap_or(0), leaders, ..live })
    }

    fn new(
        map: &'a ClusterMap,
        ranges: &[RangeReplicas],
        votes: &Votes,
        disks: DiskStates,
    ) -> Self {
        let ranges = ranges.iter().filter(|one| !one.has_ended());
        let data = ranges.clone().map(|one| &one.range).filter(|range| range.id != RangeId::ROOT);
        Self {
            map,
            starts: data.map(|range| (range.interval.start.clone(), range.id)).collect(),
            damaged: BTreeSet::new(),
            devices: Devices::default(),
            eligible_voters: 0,
            leaders: BTreeMap::new(),
            settled: BTreeSet::new(),
            nodes: votes.keys().copied().collect(),
            disks,
            ranges: ranges.map(|one| (one.range.id, RangeVoters::new(one, votes))).collect(),
            spare_copies: 0,
        }
    }

    /// The fault tolerance of the metadata for `keys`. It includes the root range, which holds the buckets.
    pub(super) fn metadata(&self, keys: &Interval) -> RangeMargins {
        let before = self.starts.range(..&keys.start).next_back();
        let before = before.filter(|&(_, id)| self.ranges[id].keys.contains(&keys.start));
        let inside = self.starts.range(&keys.start..).take_while(|(start, _)| keys.contains(start));
        let needed = inside.chain(before).map(|(_, &id)| id).chain([RangeId::ROOT]);
        let needed = needed.filter_map(|id| self.ranges.get(&id));
        let mut margins =
            RangeMargins::new(&Places::new(self.map), needed.flat_map(|range| &range.quorums));
        if margins.now.disk == 0 {
            margins.now.disk = self.spare_copies.try_into().unwrap_or(0);
        }
        margins
    }

    pub(super) fn has_majorities(&self) -> bool {
        self.metadata(&Interval { start: KeyPoint::least(), end: None }).now.node >= 0
    }

    /// The nodes without which some range has no majority.
    pub(super) fn needed_voters(&self) -> Vec<NodeId> {
        self.metadata(&Interval { start: KeyPoint::least(), end: None }).needed()
    }

    /// The fault tolerance of a bucket whose data is in `groups`: the minimum over these and its metadata.
    pub(crate) fn bucket<'g>(
        &self,
        bucket: BucketId,
        groups: impl Iterator<Item = &'g PlacementGroup>,
    ) -> Margins {
        if bucket.is_reserved() {
            // Objects of a storage class can be in any range.
            return self.margins(&Interval { start: KeyPoint::least(), end: None }, groups);
        }
        let end = bucket.0.checked_add(1).map(|next| KeyPoint::new(BucketId(next), []));
        self.margins(&Interval { start: KeyPoint::new(bucket, []), end }, groups)
    }

    /// The lowest fault tolerance of any range or open placement group.
    pub(super) fn weakest(&self) -> Margins {
        let groups = self.map.groups.values().filter(|group| group.open);
        self.margins(&Interval { start: KeyPoint::least(), end: None }, groups)
    }

    fn margins<'g>(
        &self,
        keys: &Interval,
        groups: impl Iterator<Item = &'g PlacementGroup>,
    ) -> Margins {
        groups
            .map(|group| self.of_extent(group, SlotSet::default(), 0))
            .fold(self.metadata(keys).now, Margins::least)
    }

    /// The fault tolerance of an extent of `group` that lacks the shards `missing`, and perhaps `unknown` others.
    pub(super) fn of_extent(
        &self,
        group: &PlacementGroup,
        missing: SlotSet,
        unknown: usize,
    ) -> Margins {
        let places = Places::new(self.map).on(self.devices.clone());
        let needed = usize::from(group.profile.data);
        let of = |is_moved: bool| {
            let mut disks = holders(group, missing, is_moved);
            disks.retain(|disk| self.disks.working.contains(disk));
            if disks.len() < needed {
                return Margins::UNREADABLE;
            }
            // A doubt lowers the tolerance, but does not show that anything is unreadable.
            disks.retain(|disk| !self.damaged.contains(disk));
            places.margins(&disks, needed + unknown).max(Margins { node: 0, zone: 0, disk: 0 })
        };
        // The shard of a moving slot is on either of two disks.
        of(false).least(of(true))
    }

    /// The number of ranges with a voter that does not work, or with fewer voters than `replicas` and the nodes allow.
    pub(super) fn weak_ranges(&self, replicas: usize) -> usize {
        let largest_odd = self.eligible_voters.saturating_sub(1) | 1;
        let is_complete = |quorum: &Quorum| quorum.is_complete(replicas.min(largest_odd));
        self.ranges.values().filter(|range| !range.quorums.first().is_some_and(is_complete)).count()
    }

    /// The nodes without which such an extent as in [`Self::of_extent`] may be unreadable.
    pub(super) fn needed_by(
        &self,
        group: &PlacementGroup,
        missing: SlotSet,
        unknown: usize,
    ) -> BTreeSet<NodeId> {
        let (places, mut nodes) = (Places::new(self.map), BTreeSet::new());
        let is_sound =
            |disk: &&DiskId| self.disks.working.contains(*disk) && !self.damaged.contains(*disk);
        for is_moved in [false, true] {
            let disks = holders(group, missing, is_moved);
            let sound: Vec<_> =
                disks.iter().filter(is_sound).filter_map(|&disk| places.node(disk)).collect();
            let responding = disks.into_iter().filter(|&disk| self.disks.responds(disk));
            nodes.extend(responding.filter_map(|disk| places.node(disk)).filter(|node| {
                let left = sound.iter().filter(|other| *other != node).count();
                left < usize::from(group.profile.data) + unknown
            }));
        }
        nodes
    }

    /// Changes when a node, disk or voter fails, returns, joins or leaves; with `placement`, also when a slot moves, a range
    /// splits or a disk finds damage. Two builds may compute different values, which costs an extra audit.
    pub(super) fn fingerprint(&self, placement: bool) -> u64 {
        let mut hasher = DefaultHasher::new();
        let quorums: Vec<_> = self.ranges.values().map(|range| &range.quorums).collect();
        let zones: Vec<_> = self.map.nodes.values().map(|node| (node.id, &node.zone)).collect();
        // an offline disk that is declared dead turns unknown shards into missing ones
        let disks: Vec<_> = self.map.disks.keys().filter(|&&id| self.map.is_read(id)).collect();
        (zones, disks, &self.devices, &self.nodes, &self.disks, BTreeSet::from_iter(&quorums))
            .hash(&mut hasher);
        // The removal of a dead disk turns unreachable objects into lost ones.
        let is_dead = |disk: &&ashlar_types::Disk| disk.state == ashlar_types::DiskState::Dead;
        self.map.disks.values().filter(is_dead).for_each(|disk| disk.id.hash(&mut hasher));
        self.spare_copies.hash(&mut hasher);
        if placement {
            (self.map.epoch.0, quorums, &self.damaged).hash(&mut hasher);
        }
        hasher.finish()
    }
}

impl RangeVoters {
    fn new(replicas: &RangeReplicas, votes: &Votes) -> Self {
        let range = &replicas.range;
        let can_vote = |node: &NodeId| {
            votes
                .get(node)
                .is_some_and(|ids| ids.as_ref().is_none_or(|ids| ids.contains(&range.id)))
        };
        let mut quorums = vec![Quorum::new(&range.voters, can_vote)];
        // the root learns of a membership change only after the range has made it
        if replicas.moving.as_ref().is_some_and(|step| step.to.iter().all(can_vote)) {
            quorums.push(Quorum::new(&replicas.wanted(), can_vote));
        }
        Self { keys: range.interval.clone(), quorums }
    }
}

/// The disks with the shards of an extent, before or after the group's moving slot has switched.
fn holders(group: &PlacementGroup, missing: SlotSet, is_moved: bool) -> Vec<DiskId> {
    let slots = group.profile.slots().zip(&group.homes);
    slots
        .filter(|(slot, _)| !missing.contains(*slot))
        .map(|(slot, &home)| group.target(slot).filter(|_| is_moved).unwrap_or(home))
        .collect()
}

async fn probe(client: &Client, node: &Node) -> Option<(NodeId, Option<LeaderNode>)> {
    client.sessions_of(&node.address).await.ok()?;
    let status =
        if node.roles.contains(&Role::Meta) { client.leaders_at(node).await } else { None };
    Some((node.id, status))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::fixture::{put_group, two_disk_nodes};
    use ashlar_types::{Epoch, Profile, RangeDescriptor, ReplicaMove};

    /// The root range, then one range for each of the buckets 1, 2, ...
    pub(crate) fn ranges(voters: &[&[u64]]) -> Vec<RangeReplicas> {
        let range = |(id, voters): (u64, &&[u64])| {
            let point = |bucket| KeyPoint::new(BucketId(bucket), []);
            let interval = Interval { start: point(id), end: Some(point(id + 1)) };
            let voters = voters.iter().copied().map(NodeId).collect();
            let range = RangeDescriptor { id: RangeId(id), epoch: Epoch(1), interval, voters };
            RangeReplicas { range, moving: None }
        };
        (0..).zip(voters).map(range).collect()
    }

    /// Only the nodes `up` and their disks work.
    pub(crate) fn live<'a>(
        map: &'a ClusterMap,
        ranges: &[RangeReplicas],
        up: &[u64],
    ) -> Liveness<'a> {
        let votes = up.iter().map(|&node| (NodeId(node), None)).collect();
        let disks = map.disks.values().filter(|disk| up.contains(&disk.node.0));
        Liveness::new(map, ranges, &votes, DiskStates::assuming(map, disks.map(|disk| disk.id)))
    }

    const THREE: &[u64] = &[1, 2, 3];
    const ALL: &[u64] = &[1, 2, 3, 4];

    fn map() -> ClusterMap {
        let mut map = two_disk_nodes(&["a", "b", "c", "d"]);
        put_group(&mut map, Profile::RS_2_1, &[20, 30, 40]);
        map
    }

    fn tolerated_nodes(live: &Liveness<'_>, bucket: u64) -> i16 {
        live.bucket(BucketId(bucket), live.map.groups.values()).node
    }

    #[test]
    fn a_bucket_is_limited_by_its_own_ranges_and_the_root() {
        let map = map();
        let weak_range = live(&map, &ranges(&[THREE, THREE, &[1, 2], THREE]), ALL);
        assert_eq!([1, 2, 3].map(|bucket| tolerated_nodes(&weak_range, bucket)), [1, 0, 1]);
        assert_eq!(weak_range.needed_voters(), [1, 2].map(NodeId));
        let weak_root = live(&map, &ranges(&[&[4], THREE]), ALL);
        assert_eq!(tolerated_nodes(&weak_root, 1), 0);
        assert_eq!(weak_root.needed_voters(), [NodeId(4)]);
    }

    #[test]
    fn offline_voters_and_disks_do_not_count() {
        let (map, ranges) = (map(), ranges(&[THREE, THREE]));
        let healthy = live(&map, &ranges, ALL);
        let mut no_disk = live(&map, &ranges, ALL);
        no_disk.disks.working.remove(&DiskId(40));
        for degraded in [live(&map, &ranges, &[2, 3, 4]), live(&map, &ranges, THREE), no_disk] {
            assert_eq!(tolerated_nodes(&degraded, 1), 0, "{degraded:?}");
            assert_ne!(degraded.fingerprint(false), healthy.fingerprint(false));
        }
    }

    #[test]
    fn a_replica_that_cannot_vote_does_not_count_although_its_node_runs() {
        let map = map();
        let mut votes: Votes = map.nodes.keys().map(|&node| (node, None)).collect();
        votes.insert(NodeId(3), Some([RangeId::ROOT].into()));
        let live = Liveness::new(&map, &ranges(&[THREE, THREE]), &votes, DiskStates::default());
        assert_eq!(live.needed_voters(), [1, 2].map(NodeId));
    }

    #[test]
    fn shared_devices_damage_and_missing_shards_lower_the_tolerance() {
        let mut map = map();
        put_group(&mut map, Profile::RS_4_2, &[10, 11, 20, 21, 30, 31]);
        let mut group = map.groups.values().next().unwrap().clone();
        let mut now = live(&map, &ranges(&[THREE]), THREE);
        let (none, first) = (SlotSet::default(), group.profile.slots().take(1).collect());
        let cases = [(none, 0), (first, 0), (first, 1), (first, 2)];
        assert_eq!(
            cases.map(|(missing, unknown)| now.of_extent(&group, missing, unknown).disk),
            [2, 1, 0, 0]
        );
        now.devices = [(DiskId(20), 7), (DiskId(21), 7)].into_iter().collect();
        assert_eq!(now.of_extent(&group, none, 0).disk, 1);
        (now.devices, now.damaged) = (Devices::default(), [DiskId(30)].into());
        assert_eq!(now.of_extent(&group, none, 0).disk, 1);
        group.moving = Some((ashlar_types::Slot(0), DiskId(40)));
        assert_eq!(now.of_extent(&group, none, 0).disk, 0, "new shards went to an offline disk");
    }

    #[test]
    fn a_range_is_weak_if_it_could_have_more_working_voters() {
        let map = map();
        let weak = |voters: &[u64], up, eligible_voters| {
            Liveness { eligible_voters, ..live(&map, &ranges(&[voters]), up) }.weak_ranges(3)
        };
        assert_eq!([1, 2, 3, 4].map(|nodes| weak(&[1], ALL, nodes)), [0, 0, 1, 1]);
        assert_eq!([weak(THREE, ALL, 5), weak(THREE, &[1, 2], 3)], [0, 1]);
    }

    #[test]
    fn a_membership_change_counts_with_its_weaker_side() {
        let (map, mut ranges) = (map(), ranges(&[THREE, THREE]));
        ranges[1].moving =
            Some(ReplicaMove { range: RangeId(1), from: vec![NodeId(3)], to: vec![] });
        assert_eq!(tolerated_nodes(&live(&map, &ranges, ALL), 1), 0);
    }

    #[test]
    fn new_voters_change_the_fingerprint_and_a_split_does_only_with_placement() {
        let map = map();
        let of =
            |voters: &[&[u64]], placement| live(&map, &ranges(voters), ALL).fingerprint(placement);
        assert_ne!(of(&[THREE, &[1]], false), of(&[THREE; 2], false));
        assert_eq!(of(&[THREE; 3], false), of(&[THREE; 2], false));
        assert_ne!(of(&[THREE; 3], true), of(&[THREE; 2], true));
    }
}

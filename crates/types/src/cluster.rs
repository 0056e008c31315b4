//! The cluster map: nodes, disks, placement groups. It lives in the root range; every node and gateway caches it by
//! its epoch.

use crate::{BucketId, ClusterId, DiskId, Epoch, NodeId, PgId, Profile, Slot, Versioned, bug};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A function of a node. One node may have all roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Holds replicas of ranges.
    Meta,
    /// Holds shards.
    Data,
    /// Speaks S3.
    Gateway,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// The failure domain.
    pub zone: String,
    /// Where its internal port is reached: host:port.
    pub address: String,
    /// The node's roles.
    pub roles: Vec<Role>,
    /// Raised by every boot (R10, R12); 0: never booted.
    pub incarnation: u64,
}

/// Whether a disk may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskState {
    /// Read and written.
    Healthy,
    /// Read and counted, not written.
    Suspect,
    /// Lost: its shards are rebuilt elsewhere. It rejoins if it returns intact.
    Dead,
    /// Read, counted and written while its slots move to other disks.
    Draining,
    /// Removed for good. No group references it.
    Removed,
}

impl DiskState {
    /// Whether its shards are read and count towards redundancy.
    pub fn is_read(self) -> bool {
        match self {
            Self::Healthy | Self::Suspect | Self::Draining => true,
            Self::Dead | Self::Removed => false,
        }
    }

    /// Whether new shards of the slots that it has go to it.
    pub fn is_written(self) -> bool {
        match self {
            Self::Healthy | Self::Draining => true,
            Self::Suspect | Self::Dead | Self::Removed => false,
        }
    }
}

/// A disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Its id.
    pub id: DiskId,
    /// The node in which it is.
    pub node: NodeId,
    /// Its size, which is its weight in placement.
    pub capacity_bytes: u64,
    /// Raised whenever it is opened.
    pub incarnation: u64,
    /// Whether it may be used.
    pub state: DiskState,
}

/// A placement group: the disks assigned to the k+m slots, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementGroup {
    /// Its id: unique over all profiles.
    pub id: PgId,
    /// The erasure code.
    pub profile: Profile,
    /// Increases whenever the assignment changes.
    pub epoch: Epoch,
    /// The assigned disk of each slot.
    pub homes: Vec<DiskId>,
    /// The slot that moves, and where to. At most one at a time.
    pub moving: Option<(Slot, DiskId)>,
    /// Whether new extents may come.
    pub open: bool,
}

impl PlacementGroup {
    /// The disk for new shards of a slot: the target of its move, or else its assigned disk.
    pub fn written(&self, slot: Slot) -> Option<DiskId> {
        let target = self.target(slot).filter(|_| !bug!("written-to-the-old-home"));
        target.or_else(|| self.homes.get(usize::from(slot.0)).copied())
    }

    /// Where a shard of a slot may be, the likeliest first.
    pub fn places(&self, slot: Slot) -> impl Iterator<Item = DiskId> + use<> {
        let home = self.homes.get(usize::from(slot.0)).copied();
        self.target(slot).into_iter().chain(home)
    }

    /// The target of a slot's move, if it is moving.
    pub fn target(&self, slot: Slot) -> Option<DiskId> {
        self.moving.filter(|(moving, _)| *moving == slot).map(|(_, disk)| disk)
    }

    /// Whether a disk is assigned to a slot, or is the target of a move.
    pub fn names(&self, disk: DiskId) -> bool {
        self.homes.contains(&disk) || self.moving.is_some_and(|(_, to)| to == disk)
    }
}

/// A restore from backup advances every counter that must not repeat, including the map epoch, by
/// this amount (`docs/adr/0024`). It exceeds any count since the backup (a million a second for
/// twelve days), and 64 bits allow thousands of restores.
pub const LOST: u64 = 1 << 40;

/// The cluster map.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The cluster.
    pub cluster: ClusterId,
    /// Grows with every change.
    pub epoch: Epoch,
    /// The default profile for extents that are not small; `None` until there are disks.
    pub wide: Option<Profile>,
    /// Nodes by id.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Disks by id.
    pub disks: BTreeMap<DiskId, Disk>,
    /// Placement groups by id.
    pub groups: BTreeMap<PgId, PlacementGroup>,
    /// Per-bucket profiles (`docs/adr/0030`). The map's encoding is frozen, so this field and the
    /// next are sent separately, in [`WholeMap`].
    #[serde(skip)]
    pub profiles: BTreeMap<BucketId, Profile>,
    /// Removed groups have ids below this. Their ids are never reused.
    #[serde(skip)]
    pub group_floor: PgId,
}

impl ClusterMap {
    /// The restore generation of a map epoch: the number of earlier restores from backup.
    pub fn restorations_at(epoch: Epoch) -> u64 {
        epoch.0 / LOST
    }

    /// The node in which a disk is.
    pub fn node_of(&self, disk: DiskId) -> Option<&Node> {
        self.disks.get(&disk).and_then(|disk| self.nodes.get(&disk.node))
    }

    /// Whether a disk's shards count: the disk is known, and neither dead nor removed.
    pub fn is_read(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_some_and(|disk| disk.state.is_read())
    }

    /// Whether small extents of any bucket may use this profile. It must consist of full copies,
    /// and more than three copies qualify only as the cluster's default profile.
    pub fn is_for_small(&self, profile: Profile) -> bool {
        let is_of_all = profile.parity <= Profile::RS_1_2.parity || self.wide == Some(profile);
        profile.data == 1 && is_of_all
    }

    /// Whether a group was removed, after being closed and emptied.
    pub fn is_struck_off(&self, group: PgId) -> bool {
        group < self.group_floor && !self.groups.contains_key(&group)
    }

    /// The groups of a profile, in order of their ids.
    pub fn groups_of(&self, profile: Profile) -> impl Iterator<Item = &PlacementGroup> {
        self.groups.values().filter(move |group| group.profile == profile)
    }
}

impl Versioned for ClusterMap {
    const NAME: &'static str = "cluster map";
    const VERSION: u8 = 1;
}

/// The cluster map with the fields that its encoding omits, all of one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WholeMap {
    map: ClusterMap,
    profiles: Vec<(BucketId, Profile)>,
    group_floor: PgId,
}

impl From<ClusterMap> for WholeMap {
    fn from(mut map: ClusterMap) -> Self {
        let profiles = std::mem::take(&mut map.profiles).into_iter().collect();
        let group_floor = std::mem::take(&mut map.group_floor);
        Self { map, profiles, group_floor }
    }
}

impl From<WholeMap> for ClusterMap {
    fn from(WholeMap { map, profiles, group_floor }: WholeMap) -> Self {
        Self { profiles: profiles.into_iter().collect(), group_floor, ..map }
    }
}

/// An incremental change to the placement groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PlacementDiff {
    /// The map epoch it was computed from. It is refused at any other epoch.
    pub base: Epoch,
    /// The profile for extents that are not small, from now on.
    pub wide: Option<Profile>,
    /// Groups that are new.
    pub added: Vec<PlacementGroup>,
    /// Slots of existing groups that begin to move to another home.
    pub moved: Vec<(PgId, Slot, DiskId)>,
    /// Groups that take no new extents from now on.
    pub closed: Vec<PgId>,
}

/// One step of a slot's move. It is refused if it was planned at an older epoch of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotMove {
    /// The group.
    pub group: PgId,
    /// The group's epoch that it was decided from.
    pub epoch: Epoch,
    /// The slot that moves.
    pub slot: Slot,
    /// The target disk.
    pub to: DiskId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c6_what_lies_on_a_dead_or_unknown_disk_does_not_count() {
        use DiskState::{Dead, Draining, Healthy, Removed, Suspect};
        let mut map = ClusterMap::default();
        for (id, state) in (0..).zip([Healthy, Suspect, Draining, Dead, Removed]) {
            let (id, node) = (DiskId(id), NodeId(1));
            map.disks.insert(id, Disk { id, node, capacity_bytes: 1, incarnation: 1, state });
        }
        let read: Vec<DiskId> = (0..=5).map(DiskId).filter(|&disk| map.is_read(disk)).collect();
        assert_eq!(read, [0, 1, 2].map(DiskId));
    }
}

//! The state of the shards that one batch refers to.

use super::durability::Shards;
use super::protocol::{Peers, ScanRequest, Token};
use super::remote_disk::RemoteDisk;
use ashlar_node::ShardId;
use ashlar_types::{ClusterMap, DiskId, DiskState, Extent, PgId, Slot, SlotSet};
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};

const DISKS_AT_ONCE: usize = 32;

/// The state of one shard of an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The shard is on this disk.
    Present(DiskId),
    /// Its record marks it as missing, or its group was removed.
    Missing,
    /// Its disk is dead, but may return.
    OnDeadDisk,
    /// It is in the index of a disk that has failed.
    OnFailedDisk,
    /// A read of it failed, but its content may be intact.
    Unreadable,
    /// Its content fails its checksum.
    Corrupt,
    /// The metadata lists it as present, but its assigned disk confirms that it is absent.
    Lost,
    /// Its state cannot be determined, for example because its disk is offline.
    Unknown,
}

/// The disk assigned to a slot. `None` if the slot is moving or is not in the map.
pub(super) fn settled_home(map: &ClusterMap, pg: PgId, slot: Slot) -> Option<DiskId> {
    let group = map.groups.get(&pg)?;
    let moving = group.moving.is_some_and(|(moving, _)| moving == slot);
    group.homes.get(usize::from(slot.0)).copied().filter(|_| !moving)
}

/// The disks' replies for one batch.
pub(super) struct Disks<'a> {
    map: &'a ClusterMap,
    answered: BTreeSet<DiskId>,
    /// Disks whose nodes report them as failed.
    unreliable: BTreeSet<DiskId>,
    /// The number of dead and returned disks, each of which may have a shard that a rebuild skipped.
    former_disks: usize,
    /// The shards that are not intact.
    faults: Faults,
    /// Every disk that the batch refers to, and the census that took its marks.
    pub(super) marked: BTreeMap<DiskId, Option<Token>>,
    pub(super) failed: BTreeMap<DiskId, String>,
}

type Faults = BTreeMap<ShardId, Standing>;

impl<'a> Disks<'a> {
    /// Marks and checks the shards of `extents`.
    pub(super) async fn check(
        peers: &Peers,
        map: &'a ClusterMap,
        request: &ScanRequest,
        extents: &[&Extent],
    ) -> Self {
        let mut disks = Self::check_assigned(peers, map, request, extents).await;
        let looks_lost = |extent: &&Extent| {
            !disks.lost_of(extent).is_empty() && disks.shards_of(extent).is_lost()
        };
        let doubtful: Vec<_> = extents.iter().copied().filter(looks_lost).collect();
        if !doubtful.is_empty() {
            Box::pin(disks.allow_for_salvage(peers, request, &doubtful)).await;
        }
        disks
    }

    async fn allow_for_salvage(
        &mut self,
        peers: &Peers,
        request: &ScanRequest,
        extents: &[&Extent],
    ) {
        let (map, mut queries) = (self.map, Vec::new());
        for &disk in map.disks.keys().filter(|&&disk| map.is_read(disk)) {
            if request.silent.contains(&disk) {
                // It may have gone offline during its salvage.
                self.former_disks += 1;
            } else {
                queries.push(RemoteDisk { peers, map, audit: request.audit, disk }.is_salvaging());
            }
        }
        let mut queries = futures::stream::iter(queries).buffer_unordered(DISKS_AT_ONCE);
        while let Some(is_salvaging) = queries.next().await {
            self.former_disks += usize::from(is_salvaging);
        }
        // A salvage may have ended since the first check.
        let again = Self::check_assigned(peers, map, request, extents).await;
        for extent in extents {
            for slot in extent.profile.slots() {
                if matches!(again.standing(extent, slot), Standing::Present(_)) {
                    self.faults.remove(&(extent.id, slot));
                }
            }
        }
    }

    async fn check_assigned(
        peers: &Peers,
        map: &'a ClusterMap,
        request: &ScanRequest,
        extents: &[&Extent],
    ) -> Self {
        let mut by_disk: BTreeMap<DiskId, Vec<(&Extent, Slot)>> = BTreeMap::new();
        for &extent in extents {
            let Some(group) = map.groups.get(&extent.pg) else { continue };
            // Also slots recorded as missing: such a shard may exist, and unmarked it would condemn the whole extent.
            for (slot, &disk) in extent.profile.slots().zip(&group.homes) {
                by_disk.entry(disk).or_default().push((extent, slot));
            }
        }
        let (mut disks, mut checks) = (Self::unasked(map), Vec::new());
        disks.unreliable.clone_from(&request.failed);
        for (disk, shards) in by_disk {
            disks.marked.insert(disk, None);
            if map.is_read(disk) && !request.silent.contains(&disk) {
                let remote = RemoteDisk { peers, map, audit: request.audit, disk };
                checks.push(async move { (disk, check_disk(remote, &shards).await) });
            }
        }
        let mut checks = futures::stream::iter(checks).buffer_unordered(DISKS_AT_ONCE);
        while let Some((disk, checked)) = checks.next().await {
            match checked {
                Ok((token, faults)) => {
                    disks.answered.insert(disk);
                    disks.marked.insert(disk, token);
                    disks.faults.extend(faults);
                }
                Err(reason) => drop(disks.failed.insert(disk, reason)),
            }
        }
        disks
    }

    fn unasked(map: &'a ClusterMap) -> Self {
        Self {
            map,
            answered: BTreeSet::new(),
            unreliable: BTreeSet::new(),
            former_disks: map.disks.values().filter(|disk| disk.state == DiskState::Dead).count(),
            faults: Faults::new(),
            marked: BTreeMap::new(),
            failed: BTreeMap::new(),
        }
    }

    /// Summarises the remaining shards of an extent.
    pub(super) fn shards_of(&self, extent: &Extent) -> Shards {
        let mut shards = Shards { needed: usize::from(extent.profile.data), ..Shards::default() };
        for slot in extent.profile.slots() {
            match self.standing(extent, slot) {
                Standing::Present(disk) => shards.present.push(disk),
                Standing::OnDeadDisk | Standing::OnFailedDisk | Standing::Unknown => {
                    shards.unknown += 1;
                }
                Standing::Unreadable => shards.unreadable += 1,
                Standing::Lost => shards.skipped = self.former_disks.min(shards.skipped + 1),
                Standing::Missing | Standing::Corrupt => {}
            }
        }
        shards
    }

    /// The slots of an extent whose shards are [`Standing::Lost`]. None of these slots is moving.
    pub(super) fn lost_of(&self, extent: &Extent) -> SlotSet {
        let is_lost = |slot: &Slot| self.standing(extent, *slot) == Standing::Lost;
        extent.profile.slots().filter(is_lost).collect()
    }

    /// The state of the extent's shard in `slot`.
    pub(super) fn standing(&self, extent: &Extent, slot: Slot) -> Standing {
        if extent.missing.contains(slot) || self.map.is_struck_off(extent.pg) {
            // A group is removed only when its live disks are empty, and accepts no writes
            // afterwards.
            return Standing::Missing;
        }
        let Some(group) = self.map.groups.get(&extent.pg) else { return Standing::Unknown };
        let home = group.homes.get(usize::from(slot.0)).copied();
        let Some(home) = home else { return Standing::Unknown };
        if !self.map.is_read(home) {
            // Shards rebuilt or written since the move began exist only on the destination.
            let is_coming = group.target(slot).is_some_and(|to| self.map.is_read(to));
            return if is_coming { Standing::Unknown } else { Standing::OnDeadDisk };
        }
        if !self.answered.contains(&home) {
            return Standing::Unknown;
        }
        let is_settled = settled_home(self.map, extent.pg, slot).is_some();
        match self.faults.get(&(extent.id, slot)).copied() {
            Some(Standing::Lost) if is_settled => Standing::Lost,
            // A failed controller can also return wrong bytes.
            _ if self.unreliable.contains(&home) => Standing::OnFailedDisk,
            Some(fault) if is_settled => fault,
            // The destination of the move may have an intact copy.
            Some(Standing::Corrupt | Standing::Unreadable) => Standing::Unreadable,
            // A shard that is absent from a moving slot was written to the destination.
            _ => Standing::Present(home),
        }
    }
}

/// An absent shard is lost only if the disk confirms that at the group's epoch. Otherwise its slot may have moved.
async fn check_disk(
    remote: RemoteDisk<'_>,
    shards: &[(&Extent, Slot)],
) -> Result<(Option<Token>, Faults), String> {
    let ids: Vec<_> = shards.iter().map(|&(extent, slot)| (extent.pg, (extent.id, slot))).collect();
    let checked = remote.check(&ids).await?;
    let mut faults: Faults =
        checked.damaged.iter().map(|&shard| (shard, Standing::Unreadable)).collect();
    let corrupt = remote.corrupt(checked.damaged).await;
    faults.extend(corrupt.into_iter().map(|shard| (shard, Standing::Corrupt)));
    let mut absent: BTreeMap<PgId, Vec<ShardId>> = BTreeMap::new();
    for &(extent, slot) in shards {
        if checked.absent.contains(&(extent.id, slot)) && !extent.missing.contains(slot) {
            absent.entry(extent.pg).or_default().push((extent.id, slot));
        }
    }
    for (pg, shards) in absent {
        let holds = remote.holds(pg, shards.clone()).await?;
        for (index, shard) in shards.into_iter().enumerate() {
            let fault = match &holds {
                Some(holds) if holds[index] => continue,
                Some(_) => Standing::Lost,
                None => Standing::Unknown,
            };
            faults.insert(shard, fault);
        }
    }
    Ok((checked.token, faults))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::audit::durability::{ObjectMargins, Places};
    use crate::fixture::{put_group, set, two_disk_nodes};
    use ashlar_types::{Epoch, ExtentId, Ownership, PlacementGroup, Profile, SessionId};

    fn extent(pg: PgId, profile: Profile) -> Extent {
        Extent {
            id: ExtentId { session: SessionId(1), counter: 2 },
            pg,
            profile,
            cell_bytes: 64,
            length: 64,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 0,
        }
    }

    /// Whether an object with this extent is lost, given that all disks respond and report no
    /// faults.
    fn is_lost(map: &ClusterMap, extent: &Extent) -> bool {
        let mut disks = Disks::unasked(map);
        disks.answered = map.disks.keys().copied().collect();
        let mut object = ObjectMargins::new();
        object.add(&Places::new(map), &disks.shards_of(extent));
        object.is_lost()
    }

    /// A PUT can commit after the audit that found its group empty.
    #[test]
    fn what_is_named_in_a_group_that_was_struck_off_is_lost_and_not_unknown() {
        let map = ClusterMap { group_floor: PgId(5), ..two_disk_nodes(&["a", "b"]) };
        assert!(is_lost(&map, &extent(PgId(4), Profile::RS_1_0)));
        assert!(
            !is_lost(&map, &extent(PgId(5), Profile::RS_1_0)),
            "its group is newer than the map"
        );
    }

    #[test]
    fn a_shard_on_a_dead_disk_is_not_lost() {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        put_group(&mut map, Profile::RS_2_1, &[10, 20, 30]);
        let missing = [Slot(2)].into_iter().collect();
        let degraded = Extent { missing, ..extent(PgId(1), Profile::RS_2_1) };
        set(&mut map, 10, DiskState::Dead);
        assert!(!is_lost(&map, &degraded));
        set(&mut map, 20, DiskState::Dead);
        assert!(!is_lost(&map, &degraded));
    }

    /// A second disk is lost while the first disk's slot is being rebuilt.
    #[test]
    fn what_may_be_rebuilt_by_now_is_not_called_lost() {
        let mut map = two_disk_nodes(&["a", "b", "c", "d"]);
        let (id, profile, epoch) = (PgId(1), Profile::RS_2_1, Epoch(2));
        let (homes, moving) = ([10, 20, 30].map(DiskId).to_vec(), Some((Slot(0), DiskId(40))));
        map.groups.insert(id, PlacementGroup { id, profile, epoch, homes, moving, open: true });
        set(&mut map, 10, DiskState::Dead);
        set(&mut map, 20, DiskState::Dead);
        assert!(!is_lost(&map, &extent(id, profile)), "one shard is there, and one may be");
        set(&mut map, 40, DiskState::Dead);
        assert!(!is_lost(&map, &extent(id, profile)), "the dead disks may return");
    }
}

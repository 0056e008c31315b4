//! Disks in the cluster map, and their states.

use super::rows::{DiskRow, GroupRow, field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::{Disk, DiskId, DiskState, Epoch, Removal, RootRefusal};

impl Root {
    /// Adds a disk to a running node. The node's next boot reports it with the others.
    pub(super) fn add_disk(&mut self, txn: &mut Txn<'_>, disk: &Disk) -> Judged {
        if !self.map.nodes.contains_key(&disk.node) {
            return Err(RootRefusal::NoSuchNode(disk.node));
        }
        if let Some(known) = self.map.disks.get(&disk.id) {
            let is_told_again = (known.node, known.incarnation) == (disk.node, disk.incarnation);
            return if is_told_again { Ok(done()) } else { Err(RootRefusal::StaleDisk(disk.id)) };
        }
        let disk = Disk { state: DiskState::Healthy, ..disk.clone() };
        put_disk(txn, &disk);
        self.change_map().disks.insert(disk.id, disk);
        Ok(done())
    }

    /// A removed disk never returns, and a dead one only through [`Self::revive_disks`] (C6).
    pub(super) fn set_disk_state(
        &mut self,
        txn: &mut Txn<'_>,
        id: DiskId,
        state: DiskState,
    ) -> Judged {
        let known = self.map.disks.get(&id).ok_or(RootRefusal::NoSuchDisk(id))?;
        let from = known.state;
        if from == state {
            return Ok(done());
        }
        if !from.is_read() && state != DiskState::Removed {
            return Err(RootRefusal::BadDiskState { disk: id, from, to: state });
        }
        let is_named = || self.map.groups.values().any(|group| group.names(id));
        if state == DiskState::Removed && is_named() {
            return Err(RootRefusal::DiskInUse(id));
        }
        let disk = Disk { state, ..known.clone() };
        self.end_removals_of(txn, &disk);
        if state == DiskState::Removed {
            self.set_disk_class(txn, id, None);
        }
        put_disk(txn, &disk);
        self.change_map().disks.insert(id, disk);
        Ok(done())
    }

    /// Compare-and-set, because the decision may be stale when it is applied.
    pub(super) fn judge_disk(
        &mut self,
        txn: &mut Txn<'_>,
        id: DiskId,
        from: DiskState,
        to: DiskState,
    ) -> Judged {
        let known = self.map.disks.get(&id).ok_or(RootRefusal::NoSuchDisk(id))?.state;
        if known != from {
            return Err(RootRefusal::BadDiskState { disk: id, from: known, to });
        }
        self.set_disk_state(txn, id, to)
    }

    /// All or nothing, because the decision took account of how many disks would be lost together.
    pub(super) fn lose_disks(
        &mut self,
        txn: &mut Txn<'_>,
        base: Epoch,
        disks: &[DiskId],
    ) -> Judged {
        if base != self.map.epoch {
            return Err(RootRefusal::StaleMap { known: self.map.epoch });
        }
        for id in disks {
            let known = self.map.disks.get(id).ok_or(RootRefusal::NoSuchDisk(*id))?;
            if known.state == DiskState::Removed {
                let (disk, from, to) = (*id, known.state, DiskState::Dead);
                return Err(RootRefusal::BadDiskState { disk, from, to });
            }
        }
        for id in disks {
            self.set_disk_state(txn, *id, DiskState::Dead)?;
        }
        Ok(done())
    }

    /// Also raises the epoch of their groups, so that a rebuild that has given up on a shard starts again instead of finishing.
    pub(super) fn revive_disks(
        &mut self,
        txn: &mut Txn<'_>,
        base: Epoch,
        disks: &[DiskId],
    ) -> Judged {
        if base != self.map.epoch {
            return Err(RootRefusal::StaleMap { known: self.map.epoch });
        }
        let mut revived = Vec::new();
        for id in disks {
            let known = self.map.disks.get(id).ok_or(RootRefusal::NoSuchDisk(*id))?;
            let state =
                if self.is_leaving(known) { DiskState::Draining } else { DiskState::Healthy };
            if known.state != DiskState::Dead {
                return Err(RootRefusal::BadDiskState { disk: *id, from: known.state, to: state });
            }
            revived.push(Disk { state, ..known.clone() });
        }
        let map = self.change_map();
        for disk in revived {
            put_disk(txn, &disk);
            map.disks.insert(disk.id, disk);
        }
        for group in map.groups.values_mut().filter(|group| disks.iter().any(|id| group.names(*id)))
        {
            group.epoch = group.epoch.next();
            txn.put(row_key(field::GROUP, &group.id.0.to_be_bytes()), &GroupRow(group.clone()));
        }
        Ok(done())
    }

    /// Whether the disk is being replaced, or its whole node drained or removed.
    fn is_leaving(&self, disk: &Disk) -> bool {
        let stays = |other: &Disk| other.node == disk.node && other.state == DiskState::Healthy;
        self.removals.contains(&Removal::Disk(disk.id))
            || (self.drained.contains(&disk.node) && !self.map.disks.values().any(stays))
    }
}

pub(super) fn put_disk(txn: &mut Txn<'_>, disk: &Disk) {
    txn.put(row_key(field::DISK, &disk.id.0.to_be_bytes()), &DiskRow(disk.clone()));
}

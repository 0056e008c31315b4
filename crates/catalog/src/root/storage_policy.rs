//! The storage policy, with one row per entry.
//!
//! Invariant: the table of every rule has open groups.

use super::rows::{GroupRow, field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::devices::DeviceClass;
use ashlar_types::storage_policy::{DeviceRule, PolicyEntry, PolicyOp, StoragePolicy};
use ashlar_types::{BucketId, ClusterMap, DiskId, DiskState, Epoch, PlacementGroup, RootRefusal};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The key of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PolicyKey {
    Disk(DiskId),
    Rule(BucketId),
    Compression(BucketId),
}

impl PolicyKey {
    /// The inverse of [`Self::row`], without the family and field.
    pub(super) fn read(id: &[u8]) -> Option<Self> {
        let (kind, id) = id.split_first()?;
        let bucket = || id.try_into().ok().map(u64::from_be_bytes).map(BucketId);
        match kind {
            0 => Some(Self::Disk(DiskId(u128::from_be_bytes(id.try_into().ok()?)))),
            1 => bucket().map(Self::Rule),
            2 => bucket().map(Self::Compression),
            _ => None,
        }
    }

    fn row(self) -> Vec<u8> {
        let id = match self {
            Self::Disk(disk) => [&[0][..], &disk.0.to_be_bytes()].concat(),
            Self::Rule(bucket) => [&[1][..], &bucket.0.to_be_bytes()].concat(),
            Self::Compression(bucket) => [&[2][..], &bucket.0.to_be_bytes()].concat(),
        };
        row_key(field::STORAGE_POLICY, &id)
    }

    pub(super) fn entry_in(self, policy: &StoragePolicy) -> PolicyEntry {
        match self {
            Self::Disk(id) => PolicyEntry::Disk(id, policy.disks.get(&id).copied()),
            Self::Rule(id) => PolicyEntry::Rule(id, policy.rules.get(&id).copied()),
            Self::Compression(id) => {
                PolicyEntry::Compression(id, policy.compression.get(&id).copied())
            }
        }
    }
}

impl Root {
    pub(super) fn change_policy(&mut self, txn: &mut Txn<'_>, op: &PolicyOp) -> Judged {
        match *op {
            PolicyOp::DetectDiskClass(disk, _) if self.policy.disks.contains_key(&disk) => {}
            PolicyOp::SetDiskClass(disk, class) | PolicyOp::DetectDiskClass(disk, class) => {
                if self.map.disks.get(&disk).is_none_or(|disk| disk.state == DiskState::Removed) {
                    return Err(RootRefusal::NoSuchDisk(disk));
                }
                self.set_disk_class(txn, disk, Some(class));
            }
            PolicyOp::SetRule { id, rule, base, ref added } => {
                self.set_rule(txn, id, rule, base, added)?;
            }
            PolicyOp::RemoveRule(id) => self.remove_rule(txn, id),
            PolicyOp::SetCompression(id, setting) => {
                if id != BucketId::DEFAULT && !self.bucket_index.contains(id) {
                    return Err(RootRefusal::NoSuchBucket);
                }
                self.write_entry(
                    txn,
                    PolicyKey::Compression(id),
                    PolicyEntry::Compression(id, setting),
                );
            }
            _ => unreachable!("every operation of this release is handled"),
        }
        Ok(done())
    }

    fn set_rule(
        &mut self,
        txn: &mut Txn<'_>,
        id: BucketId,
        rule: DeviceRule,
        base: Epoch,
        added: &[PlacementGroup],
    ) -> Result<(), RootRefusal> {
        if !id.is_reserved() && !self.bucket_index.contains(id) {
            return Err(RootRefusal::NoSuchBucket);
        }
        if base != self.map.epoch {
            return Err(RootRefusal::StaleMap { known: self.map.epoch });
        }
        let (mut map, tables) = (ClusterMap::clone(&self.map), Vec::from_iter(rule.tables()));
        let changed = crate::placed::open_tables(&mut map, &tables, added)
            .map_err(RootRefusal::BadPlacement)?;
        let mut required = rule.tables_of(rule.profile);
        if let Some(table) = required.find(|&table| map.groups_in(table).next().is_none()) {
            return Err(RootRefusal::BadPlacement(format!("{table} has no placement group")));
        }
        for group in changed {
            txn.put(row_key(field::GROUP, &group.id.0.to_be_bytes()), &GroupRow(group));
        }
        map.epoch = map.epoch.next();
        self.map = Arc::new(map);
        self.remove_profile(txn, id);
        self.write_entry(txn, PolicyKey::Rule(id), PolicyEntry::Rule(id, Some(rule)));
        self.close_unused_tables(txn);
        Ok(())
    }

    pub(super) fn remove_rule(&mut self, txn: &mut Txn<'_>, id: BucketId) {
        if self.policy.rules.contains_key(&id) {
            self.write_entry(txn, PolicyKey::Rule(id), PolicyEntry::Rule(id, None));
            self.close_unused_tables(txn);
        }
    }

    /// Removes the entries of a deleted bucket.
    pub(super) fn remove_bucket_policy(&mut self, txn: &mut Txn<'_>, id: BucketId) {
        self.remove_rule(txn, id);
        self.write_entry(txn, PolicyKey::Compression(id), PolicyEntry::Compression(id, None));
    }

    pub(super) fn set_disk_class(
        &mut self,
        txn: &mut Txn<'_>,
        disk: DiskId,
        class: Option<DeviceClass>,
    ) {
        self.write_entry(txn, PolicyKey::Disk(disk), PolicyEntry::Disk(disk, class));
    }

    /// Fits a restored policy to a newer map. A rule whose groups are closed there has been removed since. Groups without a rule are closed, and a disk without a
    /// class has that of its groups.
    pub(super) fn fit_policy_to_map(&mut self, txn: &mut Txn<'_>) {
        let map = self.map.clone();
        let open = map.groups.values().filter(|group| group.open);
        let open: BTreeSet<_> = open.map(PlacementGroup::table).collect();
        for (id, rule) in self.policy.rules.clone() {
            if !open.contains(&rule.table()) || map.profiles.contains_key(&id) {
                self.write_entry(txn, PolicyKey::Rule(id), PolicyEntry::Rule(id, None));
            }
        }
        self.close_unused_tables(txn);
        for group in map.groups.values().filter(|group| group.id.device().is_some()) {
            for disk in group.profile.slots().filter_map(|slot| group.written(slot)) {
                if !self.policy.disks.contains_key(&disk) {
                    self.set_disk_class(txn, disk, group.id.device());
                }
            }
        }
    }

    fn close_unused_tables(&mut self, txn: &mut Txn<'_>) {
        let used = self.policy.tables();
        let is_unused = |group: &&mut PlacementGroup| {
            group.open && group.id.device().is_some() && !used.contains(&group.table())
        };
        for group in self.change_map().groups.values_mut().filter(is_unused) {
            (group.open, group.epoch) = (false, group.epoch.next());
            txn.put(row_key(field::GROUP, &group.id.0.to_be_bytes()), &GroupRow(group.clone()));
        }
    }

    /// Does nothing if the entry is unchanged.
    fn write_entry(&mut self, txn: &mut Txn<'_>, key: PolicyKey, entry: PolicyEntry) {
        if key.entry_in(&self.policy) == entry {
            return;
        }
        if entry == key.entry_in(&StoragePolicy::default()) {
            txn.remove(key.row());
        } else {
            txn.put(key.row(), &entry);
        }
        Arc::make_mut(&mut self.policy).set(entry);
        self.change_map();
    }
}

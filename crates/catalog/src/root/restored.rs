//! The root's part of `crate::restored`.

use super::disks::put_disk;
use super::nodes::put_node;
use super::rows::{ApplyVersionsRow, GroupRow, SessionFloorRow, field, row_key};
use super::{GroupFloorRow, ProfileRow, Root};
use crate::restored::{KnownHolds, Restoration};
use crate::txn::Txn;
use crate::{CatalogError, View, Writes};
use ashlar_types::{
    BUCKET_PROFILES_APPLY_VERSION, ClusterMap, NodeId, PgId, RESTORE_APPLY_VERSION, RangeId,
};
use std::sync::Arc;

impl Root {
    /// Restores the root from a metadata backup, with the placement of a newer map if there is one.
    /// Placement groups keep their epochs, by which disks recognise and keep shards that arrived
    /// later.
    pub(crate) fn restore(
        &mut self,
        view: &dyn View,
        restoration: Restoration,
        newer: Option<&ClusterMap>,
        holds: &KnownHolds,
    ) -> Result<Writes, CatalogError> {
        let mut txn = Txn::new(view);
        let epoch = restoration.behind(self.map.epoch);
        let placement = newer.map_or(self.map.epoch, |newer| newer.epoch);
        // They may have been cancelled after the backup.
        for removal in self.removals.clone() {
            self.end_removal(&mut txn, removal);
        }
        if let Some(newer) = newer {
            self.take_places(&mut txn, newer);
            self.fit_policy_to_map(&mut txn);
        }
        Arc::make_mut(&mut self.map).epoch = epoch;
        self.head.map_epoch = epoch;
        self.head.wide = self.map.wide;
        txn.put(row_key(field::HEAD, &[]), &self.head);
        self.restore_ranges(&mut txn, restoration);
        self.restore_buckets(&mut txn, restoration);
        self.restore_identities(&mut txn, restoration.lost);
        self.end_what_was_open(&mut txn, restoration);
        self.restore_holds(&mut txn, holds, placement);
        self.versions.root = self.versions.root.max(RESTORE_APPLY_VERSION);
        txn.put(row_key(field::APPLY_VERSIONS, &[]), &ApplyVersionsRow(self.versions));
        self.finish(txn)
    }

    /// Takes nodes, disks and groups from a newer map. The buckets remain those of the backup.
    fn take_places(&mut self, txn: &mut Txn<'_>, newer: &ClusterMap) {
        let old = std::mem::take(Arc::make_mut(&mut self.map));
        let nodes = old.nodes.keys().map(|id| row_key(field::NODE, &id.0.to_be_bytes()));
        let disks = old.disks.keys().map(|id| row_key(field::DISK, &id.0.to_be_bytes()));
        let groups = old.groups.keys().map(|id| row_key(field::GROUP, &id.0.to_be_bytes()));
        let profiles = old.profiles.keys().map(|id| row_key(field::PROFILE, &id.0.to_be_bytes()));
        nodes.chain(disks).chain(groups).chain(profiles).for_each(|row| txn.remove(row));

        let mut map = newer.clone();
        map.profiles.retain(|id, _| id.is_class() || self.bucket_index.contains(*id));
        map.group_floor = map.group_floor.max(old.group_floor);
        map.nodes.values().for_each(|node| put_node(txn, node));
        map.disks.values().for_each(|disk| put_disk(txn, disk));
        for group in map.groups.values() {
            txn.put(row_key(field::GROUP, &group.id.0.to_be_bytes()), &GroupRow(group.clone()));
        }
        for (&bucket, &profile) in &map.profiles {
            let row = row_key(field::PROFILE, &bucket.0.to_be_bytes());
            txn.put(row, &ProfileRow { bucket, profile });
        }
        if map.group_floor > PgId(0) {
            txn.put(row_key(field::GROUP_FLOOR, &[]), &GroupFloorRow(map.group_floor));
        }
        if !map.profiles.is_empty() || map.group_floor > PgId(0) {
            self.versions.root = self.versions.root.max(BUCKET_PROFILES_APPLY_VERSION);
        }
        let is_gone = |node: &&NodeId| !map.nodes.contains_key(*node);
        for node in self.drained.iter().filter(is_gone).copied().collect::<Vec<_>>() {
            self.drained.remove(&node);
            txn.remove(row_key(field::DRAINED, &node.0.to_be_bytes()));
        }
        self.map = Arc::new(map);
    }

    /// Assigns all ranges to one node. Further replicas are added as in any single-node cluster.
    fn restore_ranges(&mut self, txn: &mut Txn<'_>, restoration: Restoration) {
        let moving: Vec<RangeId> = self.moves.keys().copied().collect();
        moving.into_iter().for_each(|range| self.remove_move(txn, range));
        let voters = vec![restoration.holder];
        for mut range in self.ranges.values().cloned().collect::<Vec<_>>() {
            range.epoch = restoration.behind(range.epoch);
            range.voters.clone_from(&voters);
            self.put_range(txn, range);
        }
        self.put_voters(txn, RangeId::ROOT, voters);
    }

    fn restore_buckets(&mut self, txn: &mut Txn<'_>, restoration: Restoration) {
        for mut bucket in self.buckets.values().cloned().collect::<Vec<_>>() {
            bucket.row.epoch = restoration.behind(bucket.row.epoch);
            self.put_bucket(txn, bucket);
        }
    }

    /// Ends all sessions and join tokens, because they may have ended or been used after the
    /// backup.
    fn end_what_was_open(&mut self, txn: &mut Txn<'_>, restoration: Restoration) {
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.end_session(txn, session);
        }
        for token in std::mem::take(&mut self.tokens).into_keys() {
            txn.remove(row_key(field::TOKEN, &token));
        }
        self.session_floor = restoration.session_floor();
        txn.put(row_key(field::SESSION_FLOOR, &[]), &SessionFloorRow(self.session_floor));
    }
}

//! Cluster membership: bootstrap, join tokens, and nodes that join or boot.

use super::disks::put_disk;
use super::ranges::cover_all;
use super::rows::{NodeRow, TokenRow, field, row_key};
use super::{IDS_PER_ENTRY, Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::{
    ClusterId, Disk, DiskState, Node, NodeId, RangeDescriptor, Role, RootOutcome, RootRefusal,
};
use std::collections::BTreeSet;

impl Root {
    pub(super) fn bootstrap(
        &mut self,
        txn: &mut Txn<'_>,
        cluster: ClusterId,
        nodes: &[Node],
        ranges: &[RangeDescriptor],
        region: &str,
    ) -> Judged {
        if self.head.cluster.is_some() {
            return Err(RootRefusal::Bootstrapped);
        }
        if !cover_all(ranges) {
            return Err(RootRefusal::NoSuchRange);
        }
        if let Some(node) = nodes.iter().find(|node| node.id.0 >= IDS_PER_ENTRY) {
            // Higher ids are assigned from the log index.
            return Err(RootRefusal::NoSuchNode(node.id));
        }
        self.head.cluster = Some(cluster);
        region.clone_into(&mut self.head.region);
        let map = self.change_map();
        map.cluster = cluster;
        for node in nodes {
            map.nodes.insert(node.id, node.clone());
            put_node(txn, node);
        }
        ranges.iter().for_each(|range| self.put_range(txn, range.clone()));
        Ok(done())
    }

    pub(super) fn issue_token(
        &mut self,
        txn: &mut Txn<'_>,
        hash: [u8; 32],
        expires_ms: u64,
    ) -> Judged {
        let now_ms = self.head.time_ms;
        self.tokens.retain(|hash, &mut expires_ms| {
            let void = expires_ms < now_ms;
            if void {
                txn.remove(row_key(field::TOKEN, hash));
            }
            !void
        });
        self.tokens.insert(hash, expires_ms);
        txn.put(row_key(field::TOKEN, &hash), &TokenRow(expires_ms));
        Ok(done())
    }

    /// A join token is valid once.
    pub(super) fn take_token(
        &mut self,
        txn: &mut Txn<'_>,
        token: &[u8; 32],
        now_ms: u64,
    ) -> Result<(), RootRefusal> {
        let now_ms = now_ms.max(self.head.time_ms);
        match self.tokens.get(token) {
            Some(&expires_ms) if now_ms <= expires_ms => {
                self.tokens.remove(token);
                txn.remove(row_key(field::TOKEN, token));
                Ok(())
            }
            Some(_) | None => Err(RootRefusal::BadToken),
        }
    }

    pub(super) fn join(
        &mut self,
        txn: &mut Txn<'_>,
        id: NodeId,
        name: &str,
        zone: &str,
        address: &str,
        roles: &[Role],
    ) -> RootOutcome {
        let node = Node {
            id,
            name: name.to_owned(),
            zone: zone.to_owned(),
            address: address.to_owned(),
            roles: roles.to_vec(),
            incarnation: 0,
        };
        put_node(txn, &node);
        self.change_map().nodes.insert(id, node);
        RootOutcome::Joined(id)
    }

    pub(super) fn boot(
        &mut self,
        txn: &mut Txn<'_>,
        id: NodeId,
        incarnation: u64,
        address: &str,
        disks: &[Disk],
    ) -> Judged {
        let known = self.map.nodes.get(&id).ok_or(RootRefusal::NoSuchNode(id))?;
        if incarnation <= known.incarnation {
            let known = known.incarnation;
            return Err(RootRefusal::StaleIncarnation { node: id, found: incarnation, known });
        }
        let mut seen = BTreeSet::new();
        for disk in disks {
            let grown = self
                .map
                .disks
                .get(&disk.id)
                .is_none_or(|known| known.node == id && known.incarnation < disk.incarnation);
            if disk.node != id || !grown || !seen.insert(disk.id) {
                return Err(RootRefusal::StaleDisk(disk.id));
            }
        }
        let node = Node { incarnation, address: address.to_owned(), ..known.clone() };
        put_node(txn, &node);
        self.end_earlier_sessions(txn, id, incarnation);
        let map = self.change_map();
        map.nodes.insert(id, node);
        for disk in disks {
            // A disk's state survives a boot: a dead disk stays dead (C6).
            let state = map.disks.get(&disk.id).map_or(DiskState::Healthy, |known| known.state);
            let disk = Disk { state, ..disk.clone() };
            put_disk(txn, &disk);
            map.disks.insert(disk.id, disk);
        }
        Ok(done())
    }
}

pub(super) fn put_node(txn: &mut Txn<'_>, node: &Node) {
    txn.put(row_key(field::NODE, &node.id.0.to_be_bytes()), &NodeRow(node.clone()));
}

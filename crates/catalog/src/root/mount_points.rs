//! The mount points of each node. A node whose disks are all unmounted cannot remember them itself.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::CatalogError;
use crate::txn::Txn;
use ashlar_types::{NodeId, RootRefusal, Versioned, decode};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct MountPointsRow(NodeId, Vec<String>);

impl Versioned for MountPointsRow {
    const NAME: &'static str = "mount points row";
    const VERSION: u8 = 1;
}

impl Root {
    pub(super) fn set_mount_points(
        &mut self,
        txn: &mut Txn<'_>,
        node: NodeId,
        paths: &[String],
    ) -> Judged {
        if !self.map.nodes.contains_key(&node) {
            return Err(RootRefusal::NoSuchNode(node));
        }
        txn.put(key(node), &MountPointsRow(node, paths.to_vec()));
        self.mount_points.insert(node, paths.to_vec());
        Ok(done())
    }

    pub(super) fn remove_mount_points(&mut self, txn: &mut Txn<'_>, node: NodeId) {
        if self.mount_points.remove(&node).is_some() {
            txn.remove(key(node));
        }
    }

    pub(super) fn load_mount_points(&mut self, value: &[u8]) -> Result<(), CatalogError> {
        let MountPointsRow(node, paths) = decode(value)?;
        self.mount_points.insert(node, paths);
        Ok(())
    }
}

fn key(node: NodeId) -> Vec<u8> {
    row_key(field::MOUNT_POINTS, &node.0.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_the_row() {
        let row = MountPointsRow(NodeId(3), vec!["/a".to_owned()]);
        assert_eq!(ashlar_types::encode(&row), [1, 3, 1, 2, b'/', b'a']);
    }
}

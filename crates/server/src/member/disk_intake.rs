//! A directory of this node becomes a disk while the node runs (`docs/adr/0028`).
//!
//! Whatever step a crash cuts off, the next start or the same request goes on from there: first the directory is kept in
//! the node's list, so that a start opens it; then it is formatted and served; then the root is told, by this or by a boot.

use crate::identity::NodeDir;
use ashlar_client::{Client, Failure};
use ashlar_control::ranges::await_root_version;
use ashlar_host::DiskUsage;
use ashlar_node::DataNode;
use ashlar_types::{ADD_DISK_APPLY_VERSION, ClusterMap, Disk, NodeId, RootOp};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::Status;

/// Whether the cluster has a disk of this node already, of an earlier start: it took longer to open than the boot could wait,
/// and the next one tells of it. As a new disk it would be refused, and look like a copy of itself.
fn is_member(map: &ClusterMap, disk: &Disk) -> bool {
    let known = map.disks.get(&disk.id).filter(|known| known.state.is_read());
    known.is_some_and(|known| known.node == disk.node && known.incarnation < disk.incarnation)
}

/// Takes disks into this node.
pub(crate) struct DiskIntake {
    pub(crate) client: Client,
    pub(crate) data: Option<Arc<DataNode>>,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// One at a time.
    pub(crate) turn: Mutex<()>,
}

impl DiskIntake {
    /// How large the disk would be. Every refusal of it is one of [`DiskIntake::take_in`] too, and nothing is changed.
    pub(crate) async fn offered(&self, directory: &Path) -> Result<DiskUsage, Status> {
        let (data, _) = self.ready(directory).await?;
        data.offered(directory).await.map_err(|why| Status::failed_precondition(why.to_string()))
    }

    /// Makes it a disk of this node. Asked again it goes on, or gives the disk that there is. Whatever is no refusal may
    /// have been done (C7).
    pub(crate) async fn take_in(&self, directory: &Path) -> Result<Disk, Status> {
        let (data, map) = self.ready(directory).await?;
        let _turn = self.turn.lock().await;
        let disk = match data.disk_in(directory) {
            Some(disk) if is_member(&map, &disk) => return Ok(disk),
            Some(disk) => disk,
            None => self.open(data, directory).await?,
        };
        match self.client.root(RootOp::AddDisk(disk.clone())).await {
            Ok(_) => {
                tracing::info!(disk = %disk.id, dir = %directory.display(), "added a disk to this node");
                Ok(disk)
            }
            Err(Failure::Root(refusal)) => {
                data.put_out(disk.id, &refusal.to_string()).await;
                self.list(directory, false)?;
                Err(Status::failed_precondition(refusal.to_string()))
            }
            Err(failure) => Err(Status::unavailable(failure.to_string())),
        }
    }

    async fn open(&self, data: &DataNode, directory: &Path) -> Result<Disk, Status> {
        let refused =
            |why: ashlar_node::DataNodeError| Status::failed_precondition(why.to_string());
        data.offered(directory).await.map_err(refused)?;
        self.list(directory, true)?;
        match data.add_disk(directory).await {
            Ok(disk) => Ok(disk),
            Err(why) => {
                self.list(directory, false)?;
                Err(refused(why))
            }
        }
    }

    /// Whether the next start is to open the directory, too.
    fn list(&self, directory: &Path, is_disk: bool) -> Result<(), Status> {
        let kept = self.dir.set_added_disk(directory, is_disk);
        kept.map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }

    /// Whether a disk may come now; gives the map by which that was judged.
    async fn ready(&self, directory: &Path) -> Result<(&Arc<DataNode>, ClusterMap), Status> {
        let refused = |why: String| Err(Status::failed_precondition(why));
        let Some(data) = &self.data else {
            return refused(format!(
                "{} cannot hold disks: it does not have the data role",
                self.node
            ));
        };
        if !directory.is_absolute() {
            return refused(format!("{} is not an absolute path", directory.display()));
        }
        let unavailable = |failure: Failure| Status::failed_precondition(failure.to_string());
        let map = self.client.map_now().await.map_err(unavailable)?;
        // else the boot that is on its way would tell of the disk again, and look like a copy's
        if map.nodes.get(&self.node).is_none_or(|node| node.incarnation != self.incarnation) {
            return refused(format!("{} is still starting: retry when it is ready", self.node));
        }
        let used = await_root_version(&self.client, ADD_DISK_APPLY_VERSION).await;
        match used.map_err(unavailable)? {
            used if used < ADD_DISK_APPLY_VERSION => refused(format!(
                "some nodes do not support adding disks online (see `ashlar meta versions`): upgrade them, or add {} to the configuration of {} and restart it",
                directory.display(),
                self.node
            )),
            _ => Ok((data, map)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::{set, two_disk_nodes};
    use ashlar_types::{DiskId, DiskState};

    #[test]
    fn d4_a_disk_that_opened_late_is_not_taken_for_a_copy_of_itself_when_it_is_named_again() {
        let mut map = two_disk_nodes(&["a"]);
        let known = map.disks[&DiskId(10)].clone();
        let with = |incarnation| Disk { incarnation, ..known.clone() };
        assert!(is_member(&map, &with(known.incarnation + 1)));
        assert!(!is_member(&map, &known), "the root judges it: it may have been told just now");
        let elsewhere = Disk { node: NodeId(99), ..with(known.incarnation + 1) };
        assert!(!is_member(&map, &elsewhere), "a copy");
        assert!(!is_member(&map, &Disk { id: DiskId(77), ..with(1) }), "a new one");
        set(&mut map, 10, DiskState::Dead);
        assert!(!is_member(&map, &with(known.incarnation + 1)), "it never comes back as itself");
    }
}

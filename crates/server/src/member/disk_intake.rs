//! Adds a directory as a disk while the node runs (`docs/adr/0028`).
//!
//! The steps are ordered so that the next start, or a repeated request, can resume after a crash.
//! The directory is added to the node's list, so that a start opens it. It is then formatted and
//! served, and finally registered with the root, by this request or by a boot.

use crate::config::layout::{Located, absolute, check_not_nested};
use crate::identity::NodeDir;
use crate::member::mounts;
use ashlar_client::{Client, Failure};
use ashlar_control::ranges::await_root_version;
use ashlar_host::{DiskUsage, Host};
use ashlar_node::{DataNode, DataNodeError, DiskReport};
use ashlar_types::{ADD_DISK_APPLY_VERSION, ClusterMap, Disk, DiskId, DiskState, NodeId, RootOp};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::{Code, Status};

/// How long a request waits for this node to register with the root after its start.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);
const REGISTRATION_POLL: Duration = Duration::from_millis(250);

/// Whether the cluster has this disk from an earlier boot of the node. That happens if the disk
/// opened too slowly for this boot; the next one reports it. Registering it as new would be
/// refused, as if it were a clone.
fn is_member(map: &ClusterMap, disk: &Disk) -> bool {
    let known = map.disks.get(&disk.id).filter(|known| known.state.is_read());
    known.is_some_and(|known| known.node == disk.node && known.incarnation < disk.incarnation)
}

fn refused(cause: impl std::fmt::Display) -> Status {
    Status::failed_precondition(cause.to_string())
}

/// The data directory that an operator means by a path.
struct Target {
    dir: PathBuf,
    /// The directory that must be empty: `dir`, or its mount point if `dir` has yet to be created there.
    existing: PathBuf,
}

impl Target {
    /// Prefers the node's own spelling, so that a new disk takes the place of a wiped one. Blocks.
    fn of(
        disk: &dyn ashlar_host::Disk,
        path: &Path,
        reports: &[DiskReport],
    ) -> anyhow::Result<Self> {
        let given = Located::at(disk, path);
        let own: Vec<_> = reports.iter().map(|report| Located::at(disk, &report.dir)).collect();
        let spelled = |dir: &Path| {
            let real = disk.resolve(dir);
            own.iter().find(|one| one.real == real).map_or(dir, |one| &one.path).to_owned()
        };
        if let Some((dir, _)) = given.formatted.first() {
            return Ok(Self { dir: spelled(dir), existing: spelled(dir) });
        }
        given.check_not_minio(disk)?;
        check_not_nested(disk, &given, own.iter().filter(|one| !one.formatted.is_empty()))?;
        let (inner, before) = (path.join("disk"), own.iter().find(|one| one.is_same(&given)));
        let was_inner = before.is_some_and(|old| old.real == given.real.join("disk"));
        let dir = spelled(if was_inner || disk.exists(&inner) { &inner } else { path });
        // A missing `/mnt/disk` may also be a mount point that was never created.
        let is_mount = |parent: &&Path| {
            disk.list(parent).is_ok_and(|entries| {
                before.is_some() || entries.iter().all(|entry| entry.ends_with("lost+found"))
            })
        };
        let mount = dir.parent().filter(|_| dir.ends_with("disk") && !disk.exists(&dir));
        Ok(Self { existing: mount.filter(is_mount).unwrap_or(&dir).to_owned(), dir })
    }
}

/// Adds disks to this node.
pub(crate) struct DiskIntake {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) data: Option<Arc<DataNode>>,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// Serialises the requests.
    pub(crate) turn: Mutex<()>,
}

impl DiskIntake {
    /// The size that the disk would have. Changes nothing. [`DiskIntake::take_in`] refuses whatever
    /// this refuses.
    pub(crate) async fn offered(&self, directory: &Path) -> Result<DiskUsage, Status> {
        let (data, _) = self.ready(directory).await?;
        let target = self.target(data, directory).await?;
        data.offered(&target.existing).await.map_err(refused)
    }

    /// Makes the directory a disk of this node. A repeated request resumes, or returns the existing
    /// disk. After an error other than a refusal, the disk may have been added (C7).
    pub(crate) async fn take_in(
        &self,
        directory: &Path,
        replaces: Option<DiskId>,
    ) -> Result<Disk, Status> {
        let _turn = self.turn.lock().await;
        let (data, map) = self.ready(directory).await?;
        let target = self.target(data, directory).await?;
        match data.disk_in(&target.dir) {
            Some(disk) if Some(disk.id) == replaces => {
                return Err(refused(DataNodeError::Twice(target.dir)));
            }
            Some(disk) if is_member(&map, &disk) => {
                return self.classified(&map, replaces, disk).await;
            }
            Some(_) => {}
            None => data.offered(&target.existing).await.map(drop).map_err(refused)?,
        }
        // If both disks were healthy for a moment, a small cluster would switch to a wider profile that needs them both.
        let old = replaces.and_then(|old| map.disks.get(&old));
        let old = old.filter(|old| {
            old.node == self.node && matches!(old.state, DiskState::Healthy | DiskState::Suspect)
        });
        let before = old.map_or(DiskState::Healthy, |old| old.state);
        self.change_state(old, before, DiskState::Draining).await?;
        let added = self.add(data, &target).await;
        if added.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition) {
            self.change_state(old, DiskState::Draining, DiskState::Healthy).await?;
        }
        self.classified(&map, replaces, added?).await
    }

    async fn classified(
        &self,
        map: &ClusterMap,
        replaces: Option<DiskId>,
        disk: Disk,
    ) -> Result<Disk, Status> {
        let inherited = super::disk_classes::inherit(&self.client, map, replaces, disk.id).await;
        inherited.map(|()| disk).map_err(|failure| Status::unavailable(failure.to_string()))
    }

    async fn change_state(
        &self,
        disk: Option<&Disk>,
        from: DiskState,
        to: DiskState,
    ) -> Result<(), Status> {
        let Some(disk) = disk else { return Ok(()) };
        let changed = self.client.root(RootOp::JudgeDisk { disk: disk.id, from, to }).await;
        changed.map(drop).map_err(|failure| Status::unavailable(failure.to_string()))
    }

    async fn add(&self, data: &DataNode, target: &Target) -> Result<Disk, Status> {
        let disk = match data.disk_in(&target.dir) {
            Some(disk) => disk,
            None => self.open(data, target).await?,
        };
        match self.client.root(RootOp::AddDisk(disk.clone())).await {
            Ok(_) => {
                tracing::info!(disk = %disk.id, dir = %target.dir.display(), "added a disk to this node");
                Ok(disk)
            }
            Err(Failure::Root(refusal)) => {
                data.put_out(disk.id, &refusal.to_string()).await;
                self.list(&target.dir, false).await?;
                Err(refused(refusal))
            }
            Err(failure) => Err(Status::unavailable(failure.to_string())),
        }
    }

    async fn open(&self, data: &DataNode, Target { dir, .. }: &Target) -> Result<Disk, Status> {
        let (disk, path) = (self.host.disk.clone(), dir.clone());
        let created = self.host.tasks.run_blocking(move || disk.create_dir_all(&path)).await;
        created.map_err(|error| {
            refused(format!(
                "cannot create {} ({error}): make it writable by the user that runs ashlar",
                dir.display()
            ))
        })?;
        self.list(dir, true).await?;
        let added = data.add_disk(dir).await;
        self.list(dir, added.is_ok()).await?;
        added.map_err(refused)
    }

    async fn target(&self, data: &DataNode, directory: &Path) -> Result<Target, Status> {
        let (disk, path, reports) =
            (self.host.disk.clone(), absolute(directory), data.disk_reports());
        let expected = mounts::recorded(&self.client, self.node).await.map_err(refused)?;
        let find = move || {
            let target = Target::of(&*disk, &path, &reports)?;
            if let Some(mount) = mounts::first_missing(&*disk, &expected, [&target.dir]) {
                anyhow::bail!(
                    "{} was a mount point and is not mounted: mount the disk, or use another directory",
                    mount.display()
                );
            }
            Ok(target)
        };
        self.host.tasks.run_blocking(find).await.map_err(refused)
    }

    /// Sets whether the next start opens the directory.
    async fn list(&self, directory: &Path, is_disk: bool) -> Result<(), Status> {
        // The node directory may be on the hung disk that is being replaced.
        let (dir, directory) = (self.dir.clone(), absolute(directory));
        let write = move || dir.set_added_disk(&directory, is_disk);
        let kept = self.host.tasks.run_blocking(write).await;
        kept.map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }

    /// Checks that a disk can be added now, and returns the map that the check used.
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
        // A disk may have been wiped just now.
        data.look_at_disks().await;
        let unavailable = |failure: Failure| Status::failed_precondition(failure.to_string());
        let mut map = self.client.map_now().await.map_err(unavailable)?;
        let deadline = self.host.clock.now() + REGISTRATION_TIMEOUT;
        // Otherwise the boot in flight would report the disk again, and look like a clone's.
        while map.nodes.get(&self.node).is_none_or(|node| node.incarnation != self.incarnation) {
            if self.host.clock.now() >= deadline {
                return refused(format!("{} is still starting: retry when it is ready", self.node));
            }
            self.host.clock.sleep(REGISTRATION_POLL).await;
            map = self.client.map_now().await.map_err(unavailable)?;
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
        assert!(!is_member(&map, &with(known.incarnation + 1)), "a dead one");
    }
}

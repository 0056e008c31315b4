//! Tells an unmounted disk from a new one. Both look like an empty directory.

use crate::config::layout::Located;
use anyhow::{Result, bail};
use ashlar_client::Client;
use ashlar_host::{Disk, Host};
use ashlar_node::DataNode;
use ashlar_types::{INCIDENT_VERSIONS, NodeId, RootAnswer, RootOp, RootQuery};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most that are recorded for one node.
const RECORDED_MAX: usize = 1024;

/// The present mount points. Its methods take resolved paths, and find nothing on a system that does not list its mounts.
pub(crate) struct Mounts(Vec<PathBuf>);

impl Mounts {
    pub(crate) fn read(disk: &dyn Disk) -> Self {
        Self(disk.mount_points())
    }

    fn holding(&self, dir: &Path) -> Option<&Path> {
        self.0.iter().map(PathBuf::as_path).filter(|mount| dir.starts_with(mount)).max()
    }

    /// The one of `expected` that would hold `dir` if it were mounted.
    pub(crate) fn missing<'a>(&self, expected: &'a [PathBuf], dir: &Path) -> Option<&'a PathBuf> {
        let actual = self.holding(dir)?;
        expected.iter().find(|mount| dir.starts_with(mount) && !actual.starts_with(mount))
    }

    /// Whether all `disks` are mounted below the file system of `dir`, which is then probably the system disk.
    pub(crate) fn is_outside(&self, disks: &[&Path], dir: &Path) -> bool {
        let Some(outer) = self.holding(dir) else { return false };
        let is_below = |mount: &Path| mount != outer && mount.starts_with(outer);
        !disks.is_empty() && disks.iter().all(|disk| self.holding(disk).is_some_and(is_below))
    }

    /// Adds the mount points of the open `disks`. An old one is forgotten only when a disk is in use there without it.
    fn updated(&self, recorded: &[PathBuf], disks: &[PathBuf]) -> Vec<PathBuf> {
        let current = disks.iter().filter_map(|dir| self.holding(dir));
        let current: BTreeSet<_> = current.filter(|mount| mount.parent().is_some()).collect();
        let obsolete: Vec<_> = disks.iter().filter_map(|dir| self.missing(recorded, dir)).collect();
        let kept = recorded
            .iter()
            .filter(|old| !obsolete.contains(old) && !current.contains(old.as_path()));
        current.iter().map(PathBuf::from).chain(kept.cloned()).take(RECORDED_MAX).collect()
    }
}

/// The first of `expected` that is not mounted and would hold one of `dirs`. Blocks.
pub(crate) fn first_missing<'a>(
    disk: &dyn Disk,
    expected: &[PathBuf],
    dirs: impl IntoIterator<Item = &'a PathBuf>,
) -> Option<PathBuf> {
    let mounts = Mounts::read(disk);
    dirs.into_iter().find_map(|dir| mounts.missing(expected, &disk.resolve(dir)).cloned())
}

/// The mount points that the cluster has recorded for a node.
pub(crate) async fn recorded(client: &Client, node: NodeId) -> Result<Vec<PathBuf>> {
    if client.apply_versions().await?.root < INCIDENT_VERSIONS.root {
        return Ok(Vec::new());
    }
    match client.root_query(RootQuery::MountPoints(node)).await? {
        RootAnswer::MountPoints(paths) => Ok(paths.into_iter().map(PathBuf::from).collect()),
        _ => bail!("the cluster did not return the mount points of {node}"),
    }
}

/// Updates the cluster's record whenever this node opens or closes a disk.
pub(crate) async fn keep_recorded(host: Host, client: Client, data: Arc<DataNode>, node: NodeId) {
    if host.disk.mount_points().is_empty() {
        return;
    }
    data.admitted().await;
    let mut stores = data.follow_stores();
    loop {
        stores.mark_unchanged();
        if let Err(error) = Box::pin(record(&host, &client, &data, node)).await {
            tracing::debug!(%error, "cannot record this node's mount points yet");
            host.clock.sleep(RETRY_INTERVAL).await;
        } else if stores.changed().await.is_err() {
            return;
        }
    }
}

async fn record(host: &Host, client: &Client, data: &DataNode, node: NodeId) -> Result<()> {
    if client.apply_versions().await?.root < INCIDENT_VERSIONS.root {
        bail!("some nodes run an older release");
    }
    let old = recorded(client, node).await?;
    let dirs: Vec<_> = data.stores().values().map(|store| store.dir().to_owned()).collect();
    let disk = host.disk.clone();
    let survey = move || {
        // In this order, a disk that has just been unmounted is left out.
        let mounts = Mounts::read(&*disk);
        let found = dirs.iter().flat_map(|dir| Located::at(&*disk, dir).formatted);
        (mounts, Vec::from_iter(found.map(|(_, real)| real)))
    };
    let (mounts, disks) = host.tasks.run_blocking(survey).await;
    let new = mounts.updated(&old, &disks);
    if new != old {
        let paths = new.iter().filter_map(|path| path.to_str()).map(str::to_owned).collect();
        client.root(RootOp::SetMountPoints { node, paths }).await?;
        tracing::info!(count = new.len(), "recorded this node's mount points");
    }
    Ok(())
}

//! Adds a disk to a running node, which is also the first step of a replacement (`docs/adr/0028`).
//! The node validates the directory, stores it in its list and registers it with the root. Data
//! then moves to the disk automatically.
//!
//! The request is idempotent: a known disk is left unchanged, and one whose registration was lost
//! is registered again (C7).

use crate::operator::confirmed_overview::confirmed_overview;
use crate::operator::{Member, Overview};
use anyhow::{Context, Result, bail};
use ashlar_host::DiskUsage;
use ashlar_types::{Disk, DiskId, DiskState, NodeId, Role};

/// The result of adding a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addition {
    /// It is in use now.
    Added(DiskId),
    /// It was in use before; nothing was changed.
    WasThere(DiskId),
    /// A dry run found that a disk of this size can be added.
    Possible(DiskUsage),
}

/// The state of a directory on a node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Standing<'a> {
    /// No disk is served from it.
    Free,
    /// A disk of this size is served from it, but is not registered.
    Untold(DiskUsage),
    /// A registered disk is served from it.
    Member(&'a Disk),
}

impl<'a> Standing<'a> {
    pub(crate) fn of(overview: &'a Overview, node: NodeId, directory: &str) -> Self {
        let Some(status) = overview.disk_at(node, directory).filter(|status| !status.out) else {
            return Self::Free;
        };
        let mut members = overview.map.disks.values();
        let known = members.find(|disk| disk.id.0.to_be_bytes() == status.disk[..]);
        let (total_bytes, free_bytes) = (status.capacity_bytes, status.free_bytes);
        known.map_or(Self::Untold(DiskUsage { total_bytes, free_bytes }), Self::Member)
    }
}

/// Makes an empty directory of a node a disk, or only checks that this is possible. An error states
/// whether the disk may have been added (C7).
pub async fn add(
    member: &Member,
    node: NodeId,
    directory: &str,
    dry_run: bool,
) -> Result<Addition> {
    let overview = confirmed_overview(|| member.overview()).await?;
    let nodes = &overview.map.nodes;
    let known =
        nodes.get(&node).with_context(|| format!("{node} is no longer a member of the cluster"))?;
    if known.roles.contains(&Role::Data) && overview.answer_of(node).is_none() {
        bail!("{node} is unreachable, nothing was changed: start it, then repeat the command");
    }
    let owner = member.beside(&known.address);
    match Standing::of(&overview, node, directory) {
        Standing::Member(disk) => return was_there(disk, directory),
        Standing::Untold(_) if !dry_run => {}
        Standing::Untold(_) | Standing::Free => {
            let usage = owner.offered_disk(directory).await?;
            if dry_run {
                return Ok(Addition::Possible(usage));
            }
        }
    }
    owner.add_disk(directory).await.map(Addition::Added)
}

fn was_there(disk: &Disk, directory: &str) -> Result<Addition> {
    let id = disk.id;
    match disk.state {
        DiskState::Healthy | DiskState::Suspect => Ok(Addition::WasThere(id)),
        DiskState::Draining => {
            bail!(
                "disk {id} in {directory} is draining: run `ashlar disk undrain {id}` to use it again"
            )
        }
        DiskState::Dead => bail!(
            "disk {id} in {directory} was declared dead: it rejoins automatically once it works and all nodes are upgraded; see `ashlar disk ls`"
        ),
        DiskState::Removed => bail!(
            "disk {id} in {directory} was removed and cannot rejoin: empty the directory, then repeat the command"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::{set, two_disk_nodes};
    use ashlar_host::{Host, MemoryNetwork, TaskKind};
    use ashlar_wire::Security;
    use ashlar_wire::proto::{DiskStatus, PingReply};
    use std::sync::Arc;

    /// Two nodes, of which the first one answers, and serves a disk from `/new`.
    fn with_disk(disk: u128) -> Overview {
        let (disk, directory) = (disk.to_be_bytes().to_vec().into(), "/new".to_owned());
        let status = DiskStatus { disk, directory, ..DiskStatus::default() };
        let answer = PingReply { node: 1, disks: vec![status], ..PingReply::default() };
        Overview { map: two_disk_nodes(&["a", "b"]), nodes: vec![answer] }
    }

    #[test]
    fn c7_a_disk_of_which_the_cluster_has_not_heard_is_told_of_when_it_is_added_again() {
        let untold = with_disk(77);
        let usage = DiskUsage { total_bytes: 0, free_bytes: 0 };
        assert_eq!(Standing::of(&untold, NodeId(1), "/new"), Standing::Untold(usage));
        assert_eq!(Standing::of(&untold, NodeId(1), "/other"), Standing::Free);
        assert_eq!(Standing::of(&untold, NodeId(2), "/new"), Standing::Free, "another node's");
        let told = with_disk(10);
        let member = Standing::Member(&told.map.disks[&DiskId(10)]);
        assert_eq!(Standing::of(&told, NodeId(1), "/new/"), member);
    }

    #[test]
    fn a_disk_that_was_there_is_in_use_or_it_is_said_what_is_in_the_way() {
        let mut map = two_disk_nodes(&["a"]);
        let mut told = |state| {
            set(&mut map, 10, state);
            was_there(&map.disks[&DiskId(10)], "/new").map_err(|error| error.to_string())
        };
        assert_eq!(told(DiskState::Healthy), Ok(Addition::WasThere(DiskId(10))));
        assert!(told(DiskState::Draining).is_err_and(|why| why.contains("ashlar disk undrain")));
        assert!(told(DiskState::Dead).is_err_and(|why| why.contains("rejoins automatically")));
        assert!(told(DiskState::Removed).is_err_and(|why| why.contains("empty the directory")));
    }

    #[tokio::test]
    async fn a_node_of_a_release_that_does_not_know_the_request_is_said_to_be_old() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let listener = host.network.listen("old").await.expect("listens");
        let router = tonic::service::Routes::default().into_axum_router();
        let serving = ashlar_wire::serve(host.clone(), listener, Security::Plain, router);
        drop(host.tasks.spawn(TaskKind::Background("an old node"), Box::pin(serving)));
        let old = Member::at(&host, "old", &Security::Plain);
        let asked = old.offered_disk("/new").await.expect_err("it knows no such thing");
        assert!(asked.to_string().contains("upgrade it first"), "{asked}");
        let told = old.add_disk("/new").await.expect_err("it knows no such thing").to_string();
        assert!(
            told.contains("nothing was changed: the node's release does not support"),
            "{told}"
        );
    }
}

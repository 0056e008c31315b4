//! Raises the apply versions once every node supports them (`docs/adr/0022`).
//!
//! The root leader queries all nodes, then proposes an entry that raises the cluster's versions.
//! The root rejects the entry if a node has joined or restarted since the query. Each range is then
//! raised by an entry in its own log, proposed by the root leader or else by the range's leader.
//! The worker keeps no state, so a new leader simply checks again.

use crate::worker::leading::Leading;
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_types::{
    ApplyVersions, ClusterMap, Epoch, Node, NodeId, NodeVersions, ReplicaDirectory, Role,
    RootRefusal,
};
use futures::future::join_all;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(5);
/// Attempts with a newer map epoch, before all nodes are queried again.
const RAISES_MAX: u32 = 3;

/// The root's apply version. If it is below `needed` although every node supports that, as in the
/// first seconds of a cluster, this waits for the raise.
pub async fn await_root_version(client: &Client, needed: u32) -> Result<u32, Failure> {
    let used = client.apply_versions().await?.root;
    if used >= needed {
        return Ok(used);
    }
    let map = client.map_now().await?;
    let told = counted(ask_all(client, &map).await, &client.replicas_now().await?);
    if !common(&told).is_ok_and(|supported| supported.root >= needed) {
        return Ok(used);
    }
    client.await_versions(ApplyVersions { root: needed, ..ApplyVersions::FIRST }).await?;
    Ok(needed)
}

/// The worker that raises the apply versions of the cluster and of the ranges that this node leads.
pub(crate) struct Raiser {
    pub(crate) client: Client,
    pub(crate) leading: Leading,
}

impl Worker for Raiser {
    type State = ();
    const NAME: &'static str = "raise versions";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(PERIOD)
    }

    async fn step(&mut self, (): &mut Self::State, _: Step) -> anyhow::Result<Next> {
        self.look().await?;
        Ok(Next::Regular)
    }
}

impl Raiser {
    async fn look(&self) -> Result<(), Failure> {
        let used = self.client.apply_versions().await?;
        // This node may have no replica from which it would learn the versions.
        self.leading.meta.note_versions(used);
        if self.leading.root() && !used.include(&self.leading.meta.known_versions()) {
            self.raise_cluster(used).await?;
        }
        self.raise_ranges(used).await;
        Ok(())
    }

    async fn raise_cluster(&self, used: ApplyVersions) -> Result<(), Failure> {
        let asked = self.client.confirmed_map().await?;
        let told = ask_all(&self.client, &asked).await;
        let told = counted(told, &self.client.replicas_now().await?);
        let to = match common(&told) {
            Ok(to) if used.include(&to) => {
                tracing::debug!(?told, "no newer apply version is supported by all nodes");
                return Ok(());
            }
            Ok(to) => to,
            Err(who) => {
                tracing::debug!(who, "apply versions unchanged");
                return Ok(());
            }
        };
        let mut base = asked.epoch;
        for _ in 0..RAISES_MAX {
            match self.client.raise_apply_versions(base, to).await {
                Ok(()) => {
                    tracing::info!(%to, "upgraded the cluster's apply versions");
                    // Clients now use the new version, so raise the ranges without waiting for
                    // their leaders' next check.
                    return self.client.raise_ranges(to.ranges).await;
                }
                Err(Failure::Root(RootRefusal::StaleMap { .. })) => {
                    match base_again(&asked, &self.client.map_now().await?) {
                        Some(epoch) => base = epoch,
                        None => return Ok(()),
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    async fn raise_ranges(&self, used: ApplyVersions) {
        let meta = &self.leading.meta;
        let to = used.ranges.min(meta.known_versions().ranges);
        for range in self.leading.data_ranges() {
            if meta.apply_version(range).is_none_or(|version| version >= to) {
                continue;
            }
            match meta.raise_apply_version(range, to).await {
                Ok(()) => tracing::info!(%range, to, "upgraded the range's apply version"),
                Err(why) => {
                    tracing::debug!(%range, %why, "cannot upgrade the range's apply version");
                }
            }
        }
    }
}

/// The epoch at which to retry after the map has changed, for example through a slot move. `None`
/// if a node has joined, left or restarted, which invalidates the replies.
fn base_again(asked: &ClusterMap, now: &ClusterMap) -> Option<Epoch> {
    (starts(now) == starts(asked)).then_some(now.epoch)
}

/// Every node with its registered incarnation.
fn starts(map: &ClusterMap) -> Vec<(NodeId, u64)> {
    map.nodes.values().map(|node| (node.id, node.incarnation)).collect()
}

/// A node and the versions that it reports.
pub(crate) type NodeReply<'a> = (&'a Node, Result<NodeVersions, String>);

/// Requests the supported versions from every node.
pub(crate) async fn ask_all<'a>(client: &Client, map: &'a ClusterMap) -> Vec<NodeReply<'a>> {
    join_all(map.nodes.values().map(|node| async move { (node, client.versions_of(node).await) }))
        .await
}

/// Keeps the nodes that must support a raise. A node that joined but never ran holds nothing and
/// may never start; if it does, it exits when its release is too old. A listed voter always counts,
/// because an initial member can vote before the root registers its start.
fn counted<'a>(mut told: Vec<NodeReply<'a>>, directory: &ReplicaDirectory) -> Vec<NodeReply<'a>> {
    let holds = |node: NodeId| directory.ranges.iter().any(|one| one.names(node));
    told.retain(|(node, said)| node.incarnation > 0 || said.is_ok() || holds(node.id));
    told
}

/// The versions that all these nodes support, or an error naming a node that has not confirmed
/// them. A reply counts only for the registered incarnation, since another may run a different
/// release.
fn common(told: &[NodeReply<'_>]) -> Result<ApplyVersions, String> {
    let mut all: Option<ApplyVersions> = None;
    for (node, said) in told {
        let known = supported(node, said)?;
        all = Some(all.map_or(known, |all| all.common(&known)));
    }
    all.ok_or_else(|| "there are no nodes".to_owned())
}

/// The versions that one node allows. A gateway or data node that cannot confirm its release holds
/// back only the versions that concern it.
fn supported(node: &Node, said: &Result<NodeVersions, String>) -> Result<ApplyVersions, String> {
    match said {
        // The first releases do not report their incarnation.
        Ok(said) if said.incarnation == node.incarnation || said.known == ApplyVersions::FIRST => {
            Ok(said.known)
        }
        _ if !node.roles.contains(&Role::Meta) => Ok(ApplyVersions::METADATA_ONLY),
        Ok(_) => Err(silent(node.id, "its restart is not registered yet")),
        Err(why) => Err(silent(node.id, why)),
    }
}

/// The metadata nodes, and the other nodes that prevent a raise above `used`.
pub(crate) fn relevant(told: Vec<NodeReply<'_>>, used: ApplyVersions) -> Vec<NodeReply<'_>> {
    let (mut shown, others): (Vec<_>, Vec<_>) =
        told.into_iter().partition(|(node, _)| node.roles.contains(&Role::Meta));
    if let Ok(possible) = common(&shown)
        && !used.include(&possible)
    {
        let allows = |(node, said): &NodeReply<'_>| {
            supported(node, said).is_ok_and(|known| known.include(&possible))
        };
        shown.extend(others.into_iter().filter(|other| !allows(other)));
    }
    shown
}

fn silent(node: NodeId, why: &str) -> String {
    format!("{node}: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{RangeDescriptor, RangeReplicas};

    fn node(id: u64, incarnation: u64) -> Node {
        Node {
            id: NodeId(id),
            name: String::new(),
            zone: String::new(),
            address: String::new(),
            roles: vec![Role::Meta],
            incarnation,
        }
    }

    fn knows(incarnation: u64, root: u32, ranges: u32) -> Result<NodeVersions, String> {
        let known = ApplyVersions { root, ranges };
        Ok(NodeVersions { node: NodeId(1), incarnation, release: "1".to_owned(), known })
    }

    #[test]
    fn a_version_is_common_when_every_node_in_its_present_start_knows_it() {
        let (one, two) = (node(1, 7), node(2, 9));
        let both = [(&one, knows(7, 3, 4)), (&two, knows(9, 2, 5))];
        assert_eq!(common(&both), Ok(ApplyVersions { root: 2, ranges: 4 }));
        let silent = [(&one, knows(7, 3, 4)), (&two, Err("it does not answer".to_owned()))];
        assert_eq!(common(&silent), Err("node-2: it does not answer".to_owned()));
        let other_start = [(&one, knows(8, 3, 4)), (&two, knows(9, 2, 5))];
        assert!(common(&other_start).is_err());
        let of_before = [(&one, knows(0, 1, 2)), (&two, knows(9, 2, 5))];
        assert_eq!(common(&of_before), Ok(ApplyVersions::FIRST));
        assert!(common(&[]).is_err());
    }

    #[test]
    fn an_old_or_offline_gateway_holds_back_only_the_versions_that_concern_it() {
        let (meta, gateway) = (node(1, 7), Node { roles: vec![Role::Gateway], ..node(2, 9) });
        for (said, version, shown) in [
            (Err("offline".to_owned()), 6, 2),
            (knows(8, 8, 8), 6, 2),
            (knows(9, 7, 7), 7, 2),
            (knows(9, 8, 8), 8, 1),
        ] {
            let told = vec![(&meta, knows(7, 8, 8)), (&gateway, said)];
            assert_eq!(common(&told), Ok(ApplyVersions { root: version, ranges: version }));
            assert_eq!(relevant(told, ApplyVersions::METADATA_ONLY).len(), shown);
        }
    }

    /// L1: a node that is abandoned before its first start must not block upgrades.
    #[test]
    fn l1_a_node_that_has_joined_and_never_run_holds_up_no_later_versions() {
        let range = RangeDescriptor::root(vec![NodeId(1), NodeId(3)]);
        let ranges = vec![RangeReplicas { range, moving: None }];
        let directory = ReplicaDirectory { ranges, drained: Vec::new() };
        let all_know = |id, start, said| {
            let (one, other) = (node(1, 7), node(id, start));
            let told = vec![(&one, knows(7, 3, 4)), (&other, said)];
            common(&counted(told, &directory)) == Ok(ApplyVersions { root: 3, ranges: 4 })
        };
        let silent = || Err("it does not answer".to_owned());
        assert!(all_know(4096, 0, silent()));
        assert!(!all_know(4096, 0, knows(1, 3, 4)), "it is just starting");
        assert!(!all_know(4096, 1, silent()), "it has run");
        assert!(!all_know(3, 0, silent()), "it is one of the first voters");
    }

    #[test]
    fn r4_a_raise_is_tried_again_behind_a_moved_epoch_only_if_nobody_has_come_who_was_not_asked() {
        let map = |epoch, nodes: &[(u64, u64)]| {
            let nodes = nodes.iter().map(|&(id, start)| (NodeId(id), node(id, start)));
            let (epoch, nodes) = (Epoch(epoch), nodes.collect());
            ClusterMap { epoch, nodes, ..ClusterMap::default() }
        };
        let asked = map(5, &[(1, 7), (2, 9)]);
        assert_eq!(base_again(&asked, &map(8, &[(1, 7), (2, 9)])), Some(Epoch(8)), "slots moved");
        assert_eq!(base_again(&asked, &map(8, &[(1, 7), (2, 10)])), None, "one has started");
        assert_eq!(base_again(&asked, &map(8, &[(1, 7), (2, 9), (3, 1)])), None, "one has joined");
        let mut with_data = map(8, &[(1, 7), (2, 9), (3, 1)]);
        with_data.nodes.get_mut(&NodeId(3)).expect("it is there").roles = vec![Role::Data];
        assert_eq!(base_again(&asked, &with_data), None, "nodes of every role count");
    }
}

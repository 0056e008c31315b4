//! Operator reports on the metadata: the verification of a range's replicas, and the apply versions
//! in use.

use crate::ranges::raise::{NodeReply, ask_all, relevant};
use ashlar_client::{Client, Failure};
use ashlar_types::{
    ApplyVersions, Node, NodeId, NodeVersions, RangeDescriptor, RangeId, ReplicaReport, Versioned,
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};

/// Ranges that are queried concurrently.
const ASKED_AT_ONCE: usize = 8;

/// The verification results of a range's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReport {
    /// The range.
    pub range: RangeId,
    /// Its replicas, by node; an error explains why one has no answer.
    pub replicas: Vec<(NodeId, Result<ReplicaReport, String>)>,
}

impl RangeReport {
    /// Whether every replica responded and passed.
    pub fn is_right(&self) -> bool {
        let is_right = |report: &Result<ReplicaReport, String>| {
            report.as_ref().is_ok_and(ReplicaReport::is_right)
        };
        self.replicas.iter().all(|(_, report)| is_right(report))
    }
}

impl Versioned for RangeReport {
    const NAME: &'static str = "report of a range";
    const VERSION: u8 = 1;
}

/// The apply versions that the cluster uses and that its nodes support.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionsReport {
    /// The root's version, and the version to which ranges may be raised.
    pub used: ApplyVersions,
    /// The versions supported by each metadata node, and by any other node that holds back an
    /// upgrade. An error explains a missing reply.
    pub nodes: Vec<(NodeId, Result<NodeVersions, String>)>,
    /// The ranges that have not been raised yet, with their versions or the error that hides them.
    pub behind: Vec<(RangeId, Result<u32, String>)>,
}

impl Versioned for VersionsReport {
    const NAME: &'static str = "report of versions";
    const VERSION: u8 = 1;
}

/// Verifies the rows of each replica in turn, so that only one node at a time has the load. The
/// range stays available. Returns `None` if it does not exist.
pub async fn verify_range(client: &Client, range: RangeId) -> Result<Option<RangeReport>, Failure> {
    let directory = client.replicas_now().await?;
    let Some(known) = directory.ranges.into_iter().find(|one| one.range.id == range) else {
        return Ok(None);
    };
    let mut replicas = Vec::new();
    for node in known.range.voters {
        replicas.push((node, client.verify_replica(node, range).await));
    }
    Ok(Some(RangeReport { range, replicas }))
}

/// Reports the apply versions in use and those that the nodes support.
pub async fn versions(client: &Client) -> Result<VersionsReport, Failure> {
    let map = client.map_now().await?;
    let told = ask_all(client, &map).await;
    // With a node that predates apply versions, nothing has been raised. As root leader it would
    // also reject the query.
    let is_of_before =
        |(_, said): &NodeReply<'_>| said.as_ref().is_ok_and(NodeVersions::is_of_before);
    let used = match told.iter().any(is_of_before) {
        true => ApplyVersions::FIRST,
        false => client.apply_versions().await?,
    };
    let advised = |(node, said): NodeReply<'_>| (node.id, said.map_err(|why| advice(node, &why)));
    let nodes = relevant(told, used).into_iter().map(advised).collect();
    let ranges = client.ranges_now().await?;
    let asked = ranges.into_iter().map(|range| behind(client, range, used.ranges));
    let behind: Vec<_> = futures::stream::iter(asked).buffered(ASKED_AT_ONCE).collect().await;
    Ok(VersionsReport { used, nodes, behind: behind.into_iter().flatten().collect() })
}

async fn behind(
    client: &Client,
    range: RangeDescriptor,
    used: u32,
) -> Option<(RangeId, Result<u32, String>)> {
    let state = client.split_state(&range.interval.start).await;
    let version = state.map(|state| state.apply_version).map_err(|failure| failure.to_string());
    let is_there = version.as_ref().is_ok_and(|version| *version >= used);
    (!is_there).then_some((range.id, version))
}

/// Adds a remedy to the error of a node that did not report its versions.
fn advice(node: &Node, why: &str) -> String {
    match node.incarnation {
        0 => format!("{why}. The node has never run: start it, or remove it (ashlar node remove)"),
        _ => format!(
            "{why}. The version upgrade waits for this node: if it is permanently lost, remove it (ashlar node remove)"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::two_disk_nodes;

    #[test]
    fn l1_an_operator_is_told_what_to_do_about_a_node_for_which_later_versions_wait() {
        let mut node = two_disk_nodes(&["a"]).nodes.remove(&NodeId(1)).expect("the first");
        let told = advice(&node, "it does not answer");
        assert!(told.starts_with("it does not answer. The version upgrade waits"), "{told}");
        assert!(told.contains("ashlar node remove"), "{told}");
        node.incarnation = 0;
        assert!(advice(&node, "it does not answer").contains("never run"));
    }
}

//! Reports metadata nodes whose free space is below the reserve, and whether writes are refused as a result (O1).

use ashlar_api::status::{Health, Problem, Status};
use ashlar_placement::LeaderNode;
use ashlar_types::{ClusterMap, NodeId, ReplicaDirectory};
use std::collections::BTreeMap;

/// Every remedy for this problem starts with these words.
pub(super) const ENLARGE: &str = "free or add space on the file system that holds the metadata";

/// The metadata nodes that responded.
type Replies = BTreeMap<NodeId, LeaderNode>;

/// Inserts the problem in order of severity. While writes are refused, no space is usable.
pub(super) fn report(
    status: &mut Status,
    map: &ClusterMap,
    replies: &Replies,
    replicas: Option<&ReplicaDirectory>,
) {
    let short = map.nodes.values().filter(|node| is_short(replies, node.id) == Some(true));
    let names: Vec<&str> = short.map(|node| node.name.as_str()).collect();
    if names.is_empty() {
        return;
    }
    let ranges = replicas.into_iter().flat_map(|all| &all.ranges).filter(|one| !one.has_ended());
    let refusals: Vec<bool> =
        ranges.map(|one| refuses_writes(&one.range.voters, replies)).collect();
    let (severity, effect) = match (refusals.contains(&true), refusals.contains(&false)) {
        (false, _) => (Health::Degraded, ""),
        (true, true) => (Health::Critical, ", so some writes are refused"),
        (true, false) => (Health::Critical, ", so writes are refused"),
    };
    if severity == Health::Critical {
        status.capacity.usable_free_bytes = 0;
    }
    let names = names.join(", ");
    let summary = format!("free space for metadata is below the reserve on {names}{effect}");
    let remedy = format!("{ENLARGE}, or delete objects in buckets without a history");
    let at = status.problems.partition_point(|problem| problem.severity >= severity);
    status.problems.insert(at, Problem { severity, summary, remedy });
}

fn is_short(replies: &Replies, node: NodeId) -> Option<bool> {
    replies.get(&node).map(|reply| reply.is_short_of_room)
}

/// The rule of a range's leader: a voter is short of space, and the others that respond are no majority.
fn refuses_writes(voters: &[NodeId], replies: &Replies) -> bool {
    let count = |short| voters.iter().filter(|id| is_short(replies, **id) == Some(short)).count();
    count(true) > 0 && count(false) * 2 <= voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_refused_if_the_majority_needs_a_voter_that_is_short_of_space() {
        let refuses = |voters: u64, short: &[bool]| {
            let reply =
                |short: &bool| LeaderNode { is_short_of_room: *short, ..LeaderNode::default() };
            let replies: Replies = (1..).map(NodeId).zip(short.iter().map(reply)).collect();
            refuses_writes(&(1..=voters).map(NodeId).collect::<Vec<_>>(), &replies)
        };
        assert!(refuses(1, &[true]));
        assert!(!refuses(3, &[true, false, false]));
        assert!(refuses(3, &[true, true, false]));
        assert!(refuses(3, &[true, false]), "the third voter is offline");
        assert!(!refuses(1, &[false, true]), "the second node is not a voter");
        assert!(!refuses(3, &[false]), "space is not the cause");
    }
}

//! An overview for commands that refuse to work with an unreachable node, or that look up a disk by its directory.

use crate::operator::Overview;
use ashlar_types::{NodeId, Role};

/// Reads the overview, and once more if a data node has not answered. A stall of the member loses one ping to healthy nodes too.
pub async fn confirmed_overview<F, E>(read: impl Fn() -> F) -> Result<Overview, E>
where
    F: Future<Output = Result<Overview, E>>,
{
    let first = read().await?;
    let mut data_nodes = first.map.nodes.values().filter(|node| node.roles.contains(&Role::Data));
    if data_nodes.all(|node| first.answer_of(node.id).is_some()) {
        return Ok(first);
    }
    let mut second = read().await?;
    for reply in first.nodes {
        if second.answer_of(NodeId(reply.node)).is_none() {
            second.nodes.push(reply);
        }
    }
    second.nodes.sort_by_key(|reply| reply.node);
    Ok(second)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::two_disk_nodes;
    use ashlar_wire::proto::PingReply;
    use std::cell::Cell;
    use std::future::ready;

    /// The round of each node's reply, if the nodes at these positions answer in successive rounds.
    async fn rounds_used(answering: &[&[usize]]) -> Vec<Option<u64>> {
        let map = two_disk_nodes(&["a", "b", "c"]);
        let (ids, round) = (Vec::from_iter(map.nodes.keys().copied()), Cell::new(0));
        let read = || {
            let round = round.replace(round.get() + 1);
            let reply = |&index: &usize| PingReply {
                node: ids[index].0,
                incarnation: round as u64,
                ..PingReply::default()
            };
            let nodes = answering[round].iter().map(reply).collect();
            ready(anyhow::Ok(Overview { map: map.clone(), nodes }))
        };
        let overview = confirmed_overview(read).await.unwrap();
        ids.iter().map(|&id| overview.answer_of(id).map(|reply| reply.incarnation)).collect()
    }

    #[tokio::test]
    async fn a_node_is_absent_only_after_two_lost_pings() {
        assert_eq!(rounds_used(&[&[0, 1, 2]]).await, [Some(0); 3]);
        assert_eq!(rounds_used(&[&[0, 1], &[1, 2]]).await, [Some(0), Some(1), Some(1)]);
        assert_eq!(rounds_used(&[&[], &[0, 1]]).await, [Some(1), Some(1), None]);
    }
}

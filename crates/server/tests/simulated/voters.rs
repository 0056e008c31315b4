//! The number of voters follows the profile.

use crate::cluster::{Cluster, until};
use ashlar_types::{RangeReplicas, ReplicaMove};

#[tokio::test(start_paused = true)]
async fn a_new_cluster_of_six_nodes_gives_every_range_five_voters() {
    let cluster = Cluster::with_nodes(7, 1, None).await;
    let client = cluster.client();
    // All initial members are voters. Three is what a cluster has that grew node by node.
    for RangeReplicas { range, .. } in client.replicas_now().await.unwrap().ranges {
        let step =
            ReplicaMove { range: range.id, from: range.voters[3..].to_vec(), to: Vec::new() };
        client.begin_replica_move(range.voters, step).await.unwrap();
    }
    until("every range has five voters", async || {
        let directory = client.replicas_now().await;
        directory.is_ok_and(|all| all.ranges.iter().all(|one| one.range.voters.len() == 5))
    })
    .await;
}

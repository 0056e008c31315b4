//! The number of voters follows the profile.

use crate::cluster::{Cluster, until};
use ashlar_types::{KeyPoint, RangeOp, RangeReplicas, ReplicaMove};

#[tokio::test(start_paused = true)]
async fn a_new_cluster_of_six_nodes_tolerates_two_failed_voters() {
    let mut cluster = Cluster::with_nodes(7, 1, None).await;
    let client = cluster.client().clone();
    let at = KeyPoint::new(cluster.create_bucket("bucket").await, "");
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

    for RangeReplicas { range, .. } in client.replicas_now().await.unwrap().ranges {
        let failed = [0, 1].map(|voter| usize::try_from(range.voters[voter].0).unwrap() - 1);
        for index in failed {
            cluster.machines[index].kill().await;
        }
        until("the root and the data range have a quorum", async || {
            client.apply_versions().await.is_ok()
                && client.execute(None, &at, RangeOp::ReportHash).await.is_ok()
        })
        .await;
        for index in failed {
            cluster.machines[index].boot().await;
        }
    }
}

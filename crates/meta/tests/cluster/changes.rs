//! Workers learn of writes and of new leaders, and hear nothing of idle ranges. These tests run in virtual time.

use super::outcomes::simulate;
use super::*;

#[tokio::test(start_paused = true)]
async fn g1_a_range_is_reported_after_a_write_or_an_election_but_not_while_idle() {
    simulate(|mut cluster, _| async move {
        let all: BTreeMap<_, _> =
            cluster.nodes.iter().map(|(id, node)| (*id, node.meta.changes())).collect();
        let reports = || all.values().filter(|changes| changes.take().contains(&RANGE)).count();
        assert_eq!(reports(), all.len(), "a new subscriber gets every range");

        cluster.put("key", 1).await;
        cluster.converge().await;
        assert_eq!(reports(), all.len());
        cluster.host.clock.sleep(Duration::from_secs(5)).await;
        assert_eq!(reports(), 0);

        let old = cluster.leader(RANGE).expect("a leader");
        cluster.kill(old).await;
        let is_reported = |cluster: &Cluster| {
            cluster.leader(RANGE).is_some_and(|new| all[&new].take().contains(&RANGE))
        };
        cluster.wait("the new leader's workers learn of the range", is_reported).await;
    })
    .await;
}

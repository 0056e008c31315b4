//! A read sees every write that was acknowledged before it (R11), in virtual time.

use super::outcomes::simulate;
use super::*;

impl Cluster {
    /// Boots `node` behind a port that serves votes and heartbeats but refuses appends. Returns the address of its normal port.
    async fn boot_without_appends(&mut self, node: NodeId) -> String {
        self.boot(node).await;
        let router = self.nodes[&node].meta.routes().into_axum_router();
        // The default route accepts no method.
        let router = router.route("/ashlar.v1.Raft/Append", Default::default());
        let listener = self.host.network.listen("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let serve =
            Box::pin(ashlar_wire::serve(self.host.clone(), listener, Security::Plain, router));
        let _serving = self.host.tasks.spawn(TaskKind::Background("port"), serve);
        self.addresses.lock().expect("not poisoned").insert(node, address).expect("it runs")
    }
}

#[tokio::test(start_paused = true)]
async fn r11_a_new_leader_answers_no_read_until_it_has_applied_the_acknowledged_writes() {
    simulate(|mut cluster, _| async move {
        cluster.put("key", 1).await;
        cluster.converge().await;
        let (leader, followers) = cluster.roles();
        let (successor, lagging) = (followers[0], followers[1]);
        cluster.kill(lagging).await;
        let written = cluster.put("key", 2).await.index;
        // The successor has the write in its log, but does not know yet that it is committed.
        cluster.kill(successor).await;
        cluster.kill(leader).await;

        let address = cluster.boot_without_appends(lagging).await;
        cluster.boot(successor).await;
        cluster
            .wait("the successor leads", |cluster| cluster.leader(RANGE) == Some(successor))
            .await;

        let meta = cluster.nodes[&successor].meta.clone();
        let query =
            RangeQuery::Object { at: at("key"), bucket_epoch: Epoch(1), span: Span::Nothing };
        let answer = meta.query(RANGE, EPOCH, query).await;
        let applied = cluster.status(successor, RANGE).applied;
        assert!(applied < Some(written), "the write must still be unapplied: {applied:?}");
        // Without a quorum, the read would fail sooner and with another reason.
        assert!(
            matches!(&answer, Err(NotDone::Busy { reason, .. }) if reason.contains("timed out")),
            "{answer:?}"
        );

        cluster.addresses.lock().expect("not poisoned").insert(lagging, address);
        assert_eq!(cluster.get("key").await, Some(2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn r11_a_root_leader_without_a_quorum_answers_no_read() {
    simulate(|mut cluster, _| async move {
        let leader = cluster.leader(RangeId::ROOT).expect("the root has a leader");
        let meta = cluster.nodes[&leader].meta.clone();
        meta.root_query(RootQuery::Replicas).await.expect("the leader has a quorum");
        for follower in cluster.voters.clone().into_iter().filter(|&node| node != leader) {
            cluster.kill(follower).await;
        }
        let answer = meta.root_query(RootQuery::Replicas).await;
        assert!(matches!(answer, Err(NotDone::Busy { .. })), "{answer:?}");
    })
    .await;
}

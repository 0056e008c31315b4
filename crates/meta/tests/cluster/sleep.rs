//! Idle ranges sleep, and wake for requests and failures. These tests run in virtual time.

use super::*;
use ashlar_host::{Fabric, Passage, SimHost, Weather};
use std::net::IpAddr;

fn address_of(node: NodeId) -> IpAddr {
    [10, 0, 0, u8::try_from(node.0).expect("a small id")].into()
}

/// Runs `test` with three nodes whose data ranges sleep, and whose Raft leases have expired.
async fn asleep<T: Send + 'static, F: Future<Output = T> + Send>(
    ranges: u64,
    lease_reads: bool,
    test: impl FnOnce(Cluster, Fabric) -> F + Send + 'static,
) -> T {
    let fabric = Fabric::new(1, Weather::default());
    let machine = SimHost::new(&fabric, [127, 0, 0, 1].into(), 1);
    let (host, life) = machine.boot();
    let running = life.spawn(async move {
        let (engine, timing) = (Engine::Memory, Timing::default());
        let mut cluster =
            Cluster { engine, timing, ranges, lease_reads, ..Cluster::on(host.clone(), 3) };
        let listen = cluster.listen.clone();
        for node in cluster.voters.clone() {
            let (own, _) = SimHost::new(&fabric, address_of(node), node.0).boot();
            cluster.host = host.clone().with_network(own.network);
            cluster.listen = format!("{}:0", address_of(node));
            cluster.boot(node).await;
        }
        (cluster.host, cluster.listen) = (host, listen);
        cluster.until_asleep().await;
        test(cluster, fabric).await
    });
    running.await.expect("the test passes")
}

impl Cluster {
    fn sleeping(&self) -> u64 {
        self.nodes.values().map(|node| node.meta.sleeping_replicas() as u64).sum()
    }

    async fn until_asleep(&self) {
        self.wait("all data ranges sleep", |all| all.sleeping() == 3 * all.ranges).await;
        self.host.clock.sleep(3 * self.timing.election_max).await;
        assert_eq!(self.sleeping(), 3 * self.ranges);
    }

    async fn time_to_elect(&self) -> u128 {
        let began = self.host.clock.now();
        self.wait("a node leads", |cluster| cluster.leader(RANGE).is_some()).await;
        (self.host.clock.now() - began).as_millis()
    }
}

async fn idle_bytes(ranges: u64) -> u64 {
    asleep(ranges, false, |cluster, fabric| async move {
        // The append streams of the first elections close once, after two idle seconds.
        cluster.host.clock.sleep(Duration::from_secs(3)).await;
        fabric.take_traffic();
        cluster.host.clock.sleep(Duration::from_secs(10)).await;
        fabric.take_traffic().values().map(|traffic| traffic.bytes).sum::<u64>()
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn g1_idle_traffic_does_not_grow_with_the_number_of_ranges() {
    let (few, many) = (idle_bytes(6).await, idle_bytes(60).await);
    assert!(few > 0 && many <= few * 6 / 5, "{few} {many}");
}

#[tokio::test(start_paused = true)]
async fn the_first_request_succeeds_at_once_and_wakes_only_its_range() {
    for lease_reads in [false, true] {
        asleep(3, lease_reads, |cluster, _| async move {
            let (leader, clock) = (cluster.roles().0, &cluster.host.clock);
            let (meta, term) = (&cluster.nodes[&leader].meta, cluster.status(leader, RANGE).term);
            for is_write in [true, false] {
                let began = clock.now();
                if is_write {
                    let command = Command { caller: None, op: RangeOp::ReportHash };
                    meta.execute(RANGE, EPOCH, command).await.expect("no retry is needed");
                } else {
                    let query = RangeQuery::Object {
                        at: at("key"),
                        bucket_epoch: EPOCH,
                        span: Span::Nothing,
                    };
                    meta.query(RANGE, EPOCH, query).await.expect("no retry is needed");
                }
                assert!(clock.now() - began < cluster.timing.heartbeat / 5);
                cluster.wait("one range is awake", |cluster| cluster.sleeping() == 6).await;
                cluster.until_asleep().await;
            }
            assert_eq!(cluster.status(leader, RANGE).term, term);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_dead_leader_of_a_sleeping_range_is_replaced_when_its_lease_ends() {
    asleep(3, false, |mut cluster, _| async move {
        let leader = cluster.roles().0;
        cluster.kill(leader).await;
        cluster.addresses.lock().expect("not poisoned").insert(leader, "127.0.0.1:1".to_owned());
        let took = cluster.time_to_elect().await;
        assert!((450..900).contains(&took), "{took}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_silent_leader_of_a_sleeping_range_gets_one_election_timeout() {
    asleep(3, false, |mut cluster, _| async move {
        let stalled = cluster.host.network.listen("127.0.0.1:0").await.expect("a port");
        let (leader, address) = (cluster.roles().0, stalled.local_addr().expect("bound"));
        cluster.kill(leader).await;
        cluster.addresses.lock().expect("not poisoned").insert(leader, address.to_string());
        let took = cluster.time_to_elect().await;
        assert!((900..1550).contains(&took), "{took}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_quick_restart_causes_an_election_only_if_the_node_was_the_leader() {
    asleep(3, false, |mut cluster, _| async move {
        let (leader, followers) = cluster.roles();
        let term = cluster.status(leader, RANGE).term;
        cluster.kill(followers[0]).await;
        cluster.boot(followers[0]).await;
        cluster.until_asleep().await;
        assert_eq!(cluster.status(leader, RANGE).term, term);

        cluster.kill(leader).await;
        cluster.boot(leader).await;
        let took = cluster.time_to_elect().await;
        assert!(took < 1550, "{took}");
        cluster.until_asleep().await;
        assert!(cluster.status(leader, RANGE).term > term);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_range_stays_awake_if_a_follower_lacks_node_heartbeats() {
    asleep(1, false, |cluster, _| async move {
        let (leader, followers) = cluster.roles();
        let (host, term) = (&cluster.host, cluster.status(leader, RANGE).term);
        let router = cluster.nodes[&followers[0]].meta.routes().into_axum_router();
        let unimplemented = tonic::service::Routes::default();
        let router = router.route_service("/ashlar.v1.NodeHeartbeat/Beat", unimplemented);
        let listener = host.network.listen("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let serve = Box::pin(ashlar_wire::serve(host.clone(), listener, Security::Plain, router));
        let _serving = host.tasks.spawn(TaskKind::Background("port"), serve);
        cluster.addresses.lock().expect("not poisoned").insert(followers[0], address);
        host.clock.sleep(Duration::from_secs(10)).await;
        assert_eq!((cluster.sleeping(), cluster.status(leader, RANGE).term), (0, term));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn g1_a_single_write_keeps_its_range_awake_for_few_heartbeats() {
    asleep(1, false, |cluster, _| async move {
        cluster.execute(RangeOp::ReportHash).await.expect("the range wakes");
        let mut heartbeats = 0;
        while cluster.sleeping() < 3 {
            heartbeats += 1;
            assert!(heartbeats <= 7);
            cluster.host.clock.sleep(cluster.timing.heartbeat).await;
        }
        assert!(heartbeats > 0);
    })
    .await;
}

/// The time until a follower leads, after the leader's links have failed in one direction shortly after a heartbeat.
async fn one_way_failover(is_awake: bool, can_send: bool) -> Duration {
    asleep(1, false, move |cluster, fabric| async move {
        let ((leader, followers), clock) = (cluster.roles(), &cluster.host.clock);
        if is_awake {
            cluster.execute(RangeOp::ReportHash).await.expect("the range wakes");
        }
        clock.tick(cluster.timing.heartbeat).await;
        clock.sleep(cluster.timing.heartbeat / 5).await;
        assert_eq!(cluster.sleeping(), if is_awake { 0 } else { 3 });
        for &follower in &followers {
            let (from, to) = if can_send { (follower, leader) } else { (leader, follower) };
            fabric.set_passage(address_of(from), address_of(to), Passage::Held);
        }
        let began = clock.now();
        let leads = |node: &NodeId| cluster.nodes[node].meta.leads(RANGE);
        cluster.wait("a follower leads", |_| followers.iter().any(leads)).await;
        clock.now() - began
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn l1_sleep_does_not_delay_failover_in_a_one_way_partition() {
    const JITTER: Duration = Duration::from_millis(25);
    for can_send in [false, true] {
        let awake = one_way_failover(true, can_send).await;
        let sleeping = one_way_failover(false, can_send).await;
        assert!(sleeping <= awake + JITTER, "{can_send}: {sleeping:?} {awake:?}");
    }
}

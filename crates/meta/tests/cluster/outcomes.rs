//! A command's outcome is unknown only if it was proposed (C7). Most of these tests run in virtual time.

use super::split::{CHILD, LATER};
use super::*;
use ashlar_host::{DiskPace, Fabric, Fault, FaultyDisk, Operation, SimHost, Trouble, Weather};
use ashlar_wire::Class;
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::metadata_reply::Result as Reply;
use ashlar_wire::proto::{HandOverRequest, MetadataRequest};
use tonic::transport::Channel;

/// Runs `test` with three nodes on one simulated machine.
pub(super) async fn simulate<F: Future<Output = ()> + Send>(
    test: impl FnOnce(Cluster, SimHost) -> F + Send + 'static,
) {
    let machine = SimHost::new(&Fabric::new(1, Weather::default()), [127, 0, 0, 1].into(), 1);
    let (host, life) = machine.boot();
    let running = life.spawn(async move {
        let cluster =
            Cluster { engine: Engine::Memory, timing: Timing::default(), ..Cluster::on(host, 3) };
        let cluster = cluster.booted().await;
        cluster.open_bucket().await;
        cluster.pause(2000).await;
        // A sleeping leader that has lost its quorum would propose nothing.
        cluster.execute(RangeOp::ReportHash).await.expect("the range wakes");
        cluster.pause(20).await;
        test(cluster, machine).await;
    });
    running.await.expect("the test passes");
}

impl Cluster {
    async fn pause(&self, ms: u64) {
        self.host.clock.sleep(Duration::from_millis(ms)).await;
    }

    fn rpc(&self, node: NodeId) -> MetadataClient<Channel> {
        let address = self.addresses.lock().expect("not poisoned")[&node].clone();
        MetadataClient::new(
            Dialer::new(self.host.clone(), &Security::Plain).channel(&address, Class::Metadata),
        )
    }

    /// Sends a command once, as a gateway does.
    async fn send_after(&self, ms: u64, node: NodeId, epoch: Epoch, op: RangeOp) -> Reply {
        self.pause(ms).await;
        let body = encode(&Command { caller: None, op }).into();
        let request =
            MetadataRequest { range: RANGE.0, epoch: epoch.0, body, known_replicas: None };
        let reply = self.rpc(node).execute(request).await.expect("the node answers");
        reply.into_inner().result.expect("a known reply")
    }

    pub(super) fn roles(&self) -> (NodeId, Vec<NodeId>) {
        let leader = self.leader(RANGE).expect("the range has a leader");
        (leader, self.voters.iter().copied().filter(|&node| node != leader).collect())
    }

    /// Kills the followers and sends two commands: one is proposed, and the other waits behind it.
    async fn strand_two_commands(&mut self, stops: bool) {
        let (leader, followers) = self.roles();
        for follower in followers {
            self.kill(follower).await;
        }
        let stopping = async {
            if stops {
                self.pause(100).await;
                self.nodes[&leader].meta.abandon().await;
            }
        };
        let (proposed, queued, ()) = tokio::join!(
            self.send_after(0, leader, EPOCH, put("proposed", 1)),
            self.send_after(20, leader, EPOCH, put("queued", 2)),
            stopping
        );
        assert!(matches!(proposed, Reply::Unknown(_)), "{proposed:?}");
        assert_eq!(queued, Reply::Leader(0));
    }
}

#[tokio::test(start_paused = true)]
async fn c7_a_leader_without_a_quorum_withdraws_queued_commands() {
    simulate(|mut cluster, _| async move {
        let (_, followers) = cluster.roles();
        cluster.strand_two_commands(false).await;
        cluster.boot(followers[0]).await;
        cluster.put("later", 3).await;
        assert_eq!((cluster.get("proposed").await, cluster.get("queued").await), (Some(1), None));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn r5_a_leader_without_a_quorum_does_not_acknowledge_a_delete() {
    simulate(|mut cluster, _| async move {
        cluster.put("key", 1).await;
        let (leader, followers) = cluster.roles();
        for follower in followers {
            cluster.kill(follower).await;
        }
        let command = Command { caller: None, op: delete("key") };
        let result = cluster.nodes[&leader].meta.execute(RANGE, EPOCH, command).await;
        assert!(matches!(result, Err(NotDone::Unknown(_))), "{result:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn c7_a_closing_replica_refuses_queued_commands() {
    simulate(|mut cluster, _| async move { cluster.strand_two_commands(true).await }).await;
}

#[tokio::test(start_paused = true)]
async fn c7_a_leader_transfer_on_slow_disks_leaves_no_outcome_unknown() {
    simulate(|cluster, machine| async move {
        machine
            .conduct()
            .set_pace(DiskPace { sync: Duration::from_millis(60), ..DiskPace::default() });
        for delay in [10, 40, 70, 100] {
            let (leader, followers) = cluster.roles();
            let writes = (0..30)
                .map(|number| cluster.send_after(10 * number, leader, EPOCH, put("key", number)));
            let transfer = async {
                cluster.pause(delay).await;
                let request = HandOverRequest { range: RANGE.0, to: followers[0].0 };
                cluster.rpc(leader).hand_over(request).await.expect("the transfer starts");
            };
            let (replies, ()) = tokio::join!(futures::future::join_all(writes), transfer);
            assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Unknown(_))), None);
            cluster.pause(2000).await;
            assert_ne!(cluster.roles().0, leader);
        }
    })
    .await;
}

/// A gateway that gets no answer for a second must assume that its command was proposed.
#[tokio::test(start_paused = true)]
async fn c7_commands_do_not_wait_behind_a_merge_that_followers_cannot_accept_yet() {
    simulate(|cluster, _| async move {
        cluster.raise().await;
        cluster.part().await;
        let estate = cluster.end_child().await;
        let (leader, _) = cluster.roles();
        let (meta, replicas) = (&cluster.nodes[&leader].meta, cluster.replicas().await);
        // Only the leader learns that the range has ended, and removes it.
        for _ in 0..3 {
            meta.note_directory(&replicas);
            cluster.pause(1000).await;
        }
        assert_eq!(meta.descriptor(CHILD), None);

        let join = RangeOp::Join(Box::new(Join { base: LATER, estate }));
        let writing = async {
            let write = cluster.send_after(100, leader, LATER, put("a", 1));
            let reply = cluster.host.clock.timeout(Duration::from_millis(1100), write).await;
            assert!(matches!(reply, Ok(Reply::Busy(_))), "{reply:?}");
            cluster.nodes.values().for_each(|node| node.meta.note_directory(&replicas));
        };
        let (joined, ()) = tokio::join!(cluster.send_after(0, leader, LATER, join), writing);
        assert!(matches!(joined, Reply::Body(_)), "{joined:?}");
        assert_eq!(cluster.get_merged("a").await, None);
    })
    .await;
}

/// On real threads, because a write that hangs would block a simulation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_leader_whose_disk_hangs_resigns_and_releases_its_callers() {
    /// The runtime cannot shut down while a write hangs.
    struct HealOnDrop(FaultyDisk);
    impl Drop for HealOnDrop {
        fn drop(&mut self) {
            self.0.heal();
        }
    }
    let disk = HealOnDrop(FaultyDisk::new(Host::real().disk));
    let host = Host::real().with_disk(Arc::new(disk.0.clone()));
    let cluster =
        Cluster { engine: Engine::Journal, timing: steady_timing(), ..Cluster::on(host, 3) };
    let mut cluster = cluster.booted().await;
    cluster.open_bucket().await;
    cluster.wait("all replicas have caught up", Cluster::is_level).await;
    cluster.put("earlier", 0).await;
    let (leader, followers) = cluster.roles();
    let dir = cluster.dir(leader).display().to_string();
    disk.0.add(Fault::always(Operation::Write, Trouble::Hang).on(&dir));

    let reply = cluster.send_after(0, leader, EPOCH, put("pending", 1)).await;
    assert!(matches!(&reply, Reply::Unknown(why) if why.contains("stalled")), "{reply:?}");
    let reply = cluster.send_after(0, leader, EPOCH, put("refused", 2)).await;
    assert!(matches!(reply, Reply::Leader(_)), "{reply:?}");
    let hung = cluster.nodes.remove(&leader).expect("it runs");
    cluster.put("later", 3).await;
    assert!(followers.contains(&cluster.roles().0));
    assert_eq!((cluster.get("pending").await, cluster.get("refused").await), (Some(1), None));

    drop(disk);
    cluster.nodes.insert(leader, hung);
    cluster.converge().await;
    cluster.stop_all().await;
}

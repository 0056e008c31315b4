//! Disks that were declared dead and return intact.

use crate::cluster::{Cluster, put, sleep_ms, until};
use crate::proxy::Proxy;
use ashlar_api::Empty;
use ashlar_api::status::{Health, STATUS};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep};
use ashlar_control::ops::jobs::ChangePause;
use ashlar_server::operator::{Member, disk_replace, node_removal};
use ashlar_types::*;
use ashlar_wire::Security;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

struct Fixture {
    cluster: Cluster,
    bucket: BucketId,
    objects: BTreeMap<u8, Content>,
}

impl Fixture {
    async fn new(proxy: Option<&Arc<Proxy>>) -> Self {
        let cluster = Cluster::start(1, proxy).await;
        let bucket = cluster.create_bucket("bucket").await;
        let mut this = Self { cluster, bucket, objects: BTreeMap::new() };
        for key in 0..12 {
            this.put(key).await;
        }
        this
    }

    /// Even keys are replicated, odd ones erasure-coded.
    async fn put(&mut self, key: u8) {
        let (client, length) = (self.cluster.client(), [9000, 300_000][usize::from(key % 2)]);
        let mut writer = client.writer(self.bucket, Some(length as u64)).await.unwrap();
        writer.write(vec![key; length].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        let at = KeyPoint::new(self.bucket, key.to_string());
        put(client, &at, content.clone(), Some(ticket)).await.unwrap();
        self.objects.insert(key, content);
    }

    /// Leaves time for the old content to be collected.
    async fn overwrite_some(&mut self) {
        for key in 0..4 {
            self.put(key).await;
        }
        sleep_ms(10_000).await;
    }

    async fn restart(&mut self, node: usize, dirs: &[&str]) {
        let machine = &mut self.cluster.machines[node];
        machine.kill().await;
        machine.config.data.disks = dirs.iter().map(PathBuf::from).collect();
        machine.boot().await;
        machine.node().ready().await.unwrap();
    }

    fn disk(&self, node: usize) -> DiskId {
        self.cluster.machines[node].node().data().unwrap().disks()[0].id
    }

    async fn declare_dead(&self, disk: DiskId) {
        self.cluster
            .client()
            .root(RootOp::SetDiskState { disk, state: DiskState::Dead })
            .await
            .unwrap();
    }

    /// Replaces all disks at once, so that the rebuild skips every extent. Returns the dead disks.
    async fn rebuild_from_nothing(&mut self) -> [DiskId; 3] {
        let dead = [0, 1, 2].map(|node| self.disk(node));
        for (node, disk) in dead.into_iter().enumerate() {
            let data = self.cluster.machines[node].node().data().unwrap();
            data.put_out(disk, "unplugged").await;
        }
        for (node, disk) in dead.into_iter().enumerate() {
            self.declare_dead(disk).await;
            self.restart(node, &["/new"]).await;
        }
        until("all slots have left the dead disks", async || {
            self.cluster.nodes().all(|node| {
                node.client()
                    .map()
                    .groups
                    .values()
                    .all(|group| !dead.iter().any(|disk| group.names(*disk)))
            })
        })
        .await;
        dead
    }

    fn member(&self) -> Member {
        Member::at(&self.cluster.operator, "127.0.0.4:7400", &Security::Plain)
    }

    async fn lost_and_unreachable(&self) -> (u64, u64) {
        let found = self.member().audit(Duration::ZERO).await.unwrap().durability;
        (found.lost.objects, found.unreachable().objects)
    }

    async fn expect_problem(&self, health: Health, text: &str) {
        let status = self.member().api().call(&STATUS, &Empty {}).await.unwrap();
        let is_reported = status.problems.iter().any(|problem| problem.summary.contains(text));
        assert!(is_reported && status.health == health, "{:?}", status.problems);
    }

    /// Returns the refusals.
    async fn remove(&self, disks: &[DiskId]) -> String {
        let removal = ChangeDisks { disks: disks.to_vec(), step: DiskStep::Remove, dry_run: false };
        self.member().change_disks(&removal).await.unwrap().refusals.concat()
    }

    /// Waits until all disks are healthy and hold exactly the shards that are assigned to them.
    async fn expect_settled(&self) {
        until("every shard is in its place", async || {
            sleep_ms(100).await;
            let (map, mut found, mut expected) =
                (self.cluster.client().map(), BTreeSet::new(), BTreeSet::new());
            for stores in self.cluster.nodes().filter_map(|node| Some(node.data()?.stores())) {
                for (&disk, store) in &*stores {
                    found.extend(
                        store
                            .list(None, 1000)
                            .iter()
                            .map(|shard| (shard.key.extent, shard.key.slot, disk)),
                    );
                }
            }
            for extent in self.objects.values().flat_map(|content| &content.extents) {
                let homes = extent.profile.slots().zip(&map.groups[&extent.pg].homes);
                expected.extend(homes.map(|(slot, disk)| (extent.id, slot, *disk)));
            }
            found == expected && map.disks.values().all(|disk| disk.state == DiskState::Healthy)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_could_not_be_rebuilt_rejoins_and_catches_up() {
    let mut test = Fixture::new(None).await;
    let disk = test.disk(2);
    test.cluster.machines[2].kill().await;
    test.declare_dead(disk).await;
    test.overwrite_some().await;
    test.cluster.machines[2].boot().await;
    test.expect_settled().await;
}

#[tokio::test(start_paused = true)]
async fn d2_returning_disks_restore_the_shards_that_a_rebuild_gave_up() {
    let mut test = Fixture::new(None).await;
    test.rebuild_from_nothing().await;
    test.overwrite_some().await;
    for node in 0..3 {
        test.restart(node, &["/disk", "/new"]).await;
    }
    test.expect_settled().await;
}

#[tokio::test(start_paused = true)]
async fn o2_extents_that_a_rebuild_skipped_are_lost_only_when_the_dead_disks_are_removed() {
    let mut test = Fixture::new(None).await;
    let dead = test.rebuild_from_nothing().await;
    assert_eq!(test.lost_and_unreachable().await, (0, 12));
    let (host, member) = (&test.cluster.operator, test.member());
    let replaced = Box::pin(disk_replace::strike_off(host, &member, dead[0])).await.unwrap();
    assert!(replaced.refusals.concat().contains("may need the dead disk"));
    assert_eq!(test.remove(&dead[..2]).await, "");
    assert_eq!(test.lost_and_unreachable().await, (6, 6), "one disk has whole copies");
    assert_eq!(test.remove(&dead[2..]).await, "");
    assert_eq!(test.lost_and_unreachable().await, (12, 0));
}

#[tokio::test(start_paused = true)]
async fn o1_the_status_reports_skipped_extents_after_a_removal_and_a_restart() {
    let mut test = Fixture::new(None).await;
    let dead = test.rebuild_from_nothing().await;
    sleep_ms(10_000).await;
    test.expect_problem(Health::Critical, "12 objects are unreachable").await;
    let warning = node_removal::removal_warning(&test.member(), dead[0]).await.unwrap();
    assert!(warning.contains("12 objects"), "{warning}");
    assert_eq!(test.remove(&dead).await, "");
    test.expect_problem(Health::Critical, "12 lost objects").await;
    for machine in &mut test.cluster.machines {
        machine.kill().await;
    }
    for machine in &mut test.cluster.machines {
        machine.boot().await;
    }
    for node in test.cluster.nodes() {
        node.ready().await.unwrap();
    }
    test.expect_problem(Health::Critical, "12 lost objects").await;
}

#[tokio::test(start_paused = true)]
async fn o2_returned_disks_stay_until_their_shards_are_salvaged() {
    let proxy = Arc::<Proxy>::default();
    let mut test = Fixture::new(Some(&proxy)).await;
    let dead = test.rebuild_from_nothing().await;
    // No slot moves back, so only the salvage can copy the shards. It first needs the lists.
    let pause = ChangePause::Pause { kind: WorkKind::Rebalance, for_seconds: None, all: false };
    test.member().change_pause(&pause).await.unwrap();
    proxy
        .refused
        .lock()
        .extend((0..3).map(|node| (node, "Data/ListShards", tonic::Code::Internal)));
    for (node, disk) in dead.into_iter().enumerate() {
        test.restart(node, &["/disk", "/new"]).await;
        let client = test.cluster.client();
        until("the disk rejoins", async || client.map().is_read(disk)).await;
        client.root(RootOp::SetDiskState { disk, state: DiskState::Draining }).await.unwrap();
    }
    sleep_ms(10_000).await;
    assert_eq!(test.lost_and_unreachable().await, (0, 12));
    let refusals = test.remove(&dead).await;
    assert!(refusals.contains("has returned"), "{refusals}");

    // A disk whose node does not answer a ping is needed just as much.
    proxy.refused.lock().push((1, "Data/Ping", tonic::Code::Internal));
    let refusals = test.remove(&dead[1..2]).await;
    assert!(refusals.contains("did not report the state"), "{refusals}");
    let warning = node_removal::removal_warning(&test.member(), dead[1]).await.unwrap();
    assert!(warning.contains("12 objects are unreachable"), "{warning}");

    proxy.refused.lock().clear();
    until("the disks are removed", async || {
        sleep_ms(1000).await;
        test.remove(&dead).await.is_empty()
    })
    .await;
    assert_eq!(test.member().audit(Duration::ZERO).await.unwrap().shards.found, 36);
}

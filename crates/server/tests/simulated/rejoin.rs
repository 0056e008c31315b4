//! Disks that were declared dead and return intact.

use crate::cluster::{Cluster, put, sleep_ms, until};
use ashlar_types::*;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

struct Fixture {
    cluster: Cluster,
    bucket: BucketId,
    objects: BTreeMap<u8, Content>,
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start(1, None).await;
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
    let mut test = Fixture::new().await;
    let disk = test.disk(2);
    test.cluster.machines[2].kill().await;
    test.declare_dead(disk).await;
    test.overwrite_some().await;
    test.cluster.machines[2].boot().await;
    test.expect_settled().await;
}

#[tokio::test(start_paused = true)]
async fn d2_returning_disks_restore_the_shards_that_a_rebuild_gave_up() {
    let mut test = Fixture::new().await;
    let dead = [0, 1, 2].map(|node| test.disk(node));
    for (node, disk) in dead.into_iter().enumerate() {
        let data = test.cluster.machines[node].node().data().unwrap();
        data.put_out(disk, "unplugged").await;
    }
    for (node, disk) in dead.into_iter().enumerate() {
        test.declare_dead(disk).await;
        test.restart(node, &["/new"]).await;
    }
    until("all slots have left the dead disks", async || {
        let map = test.cluster.client().map();
        map.groups.values().all(|group| !dead.iter().any(|disk| group.names(*disk)))
    })
    .await;
    test.overwrite_some().await;
    for node in 0..3 {
        test.restart(node, &["/disk", "/new"]).await;
    }
    test.expect_settled().await;
}

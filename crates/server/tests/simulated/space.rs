//! An idle cluster frees the log and snapshot space of deleted or moved inline objects.

use crate::cluster::{Cluster, Machine, put, sleep_ms, until};
use ashlar_host::OpenMode;
use ashlar_types::*;

fn metadata_bytes(machine: &Machine) -> u64 {
    let (disk, dir) = (&machine.host().disk, machine.config.meta_dir());
    let files =
        ["wal", "snapshots"].into_iter().flat_map(|name| disk.list(&dir.join(name)).unwrap());
    files.filter_map(|path| disk.open(&path, OpenMode::Read).ok()?.len().ok()).sum()
}

#[tokio::test(start_paused = true)]
async fn deleted_inline_objects_free_their_space_and_the_rest_survives_a_restart() {
    let mut cluster = Cluster::start(1, None).await;
    let (bucket, client) = (cluster.create_bucket("bucket").await, cluster.client().clone());
    let (at, bucket_epoch) = (|number: u32| KeyPoint::new(bucket, number.to_string()), Epoch(1));
    for number in 0..300 {
        let mut writer = client.writer(bucket, Some(8000)).await.unwrap();
        writer.write(vec![7; 8000].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        put(&client, &at(number), content, Some(ticket)).await.unwrap();
    }
    assert!(metadata_bytes(&cluster.machines[0]) > 2_400_000);
    for number in 1..300 {
        let condition = WriteCondition::Always;
        let delete = Delete { at: at(number), bucket_epoch, condition, deleted_ms: 1, token: None };
        client.execute(None, &at(number), RangeOp::Delete(delete)).await.unwrap();
    }
    let voters = &mut cluster.machines[..3];
    let have_shrunk = async || voters.iter().all(|voter| metadata_bytes(voter) < 300_000);
    until("the space is free", have_shrunk).await;
    for voter in voters {
        voter.kill().await;
        voter.boot().await;
    }
    let query = RangeQuery::Object { at: at(0), bucket_epoch, span: Span::Nothing };
    assert!(matches!(client.query(&at(0), query).await, Ok(RangeAnswer::Object { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_filling_disk_lowers_the_inline_limit_and_a_lower_limit_frees_the_space() {
    let mut cluster = Cluster::start(1, None).await;
    let (bucket, client) = (cluster.create_bucket("bucket").await, cluster.client().clone());
    let at = |number: u32| KeyPoint::new(bucket, number.to_string());
    let write_is_inline = async |number: u32| {
        let mut writer = client.writer(bucket, Some(8000)).await.unwrap();
        writer.write(vec![7; 8000].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        let is_inline = content.extents.is_empty();
        put(&client, &at(number), content, Some(ticket)).await.unwrap();
        is_inline
    };
    client.await_versions(SCALE_VERSIONS).await.unwrap();
    client.pause_work(WorkKind::Recode, None, false).await.unwrap();
    for number in 0..600 {
        assert!(write_is_inline(number).await);
    }
    let machine = &mut cluster.machines[0];
    let usage = machine.host().disk.usage(&machine.config.dir).unwrap();
    machine.hardware.disk().set_capacity(Some(usage.total_bytes - usage.free_bytes + (10 << 20)));
    until("the gateway lowers its limit", async || client.inline_limit() == 512).await;
    machine.hardware.disk().set_capacity(None);
    assert!(!write_is_inline(600).await);
    until("the gateway raises its limit", async || client.inline_limit() == 8192).await;

    machine.stop().await;
    machine.config.meta.inline_up_to_bytes = 512;
    machine.boot().await;
    client.resume_work(WorkKind::Recode).await.unwrap();
    until("the last key has moved", async || {
        let page = client.inventory(&at(0), Some(InventoryPosition::Object(at(98))), 1).await.unwrap();
        matches!(&page.entries[0], InventoryEntry::Plain { content, .. } if content.extents.len() == 1)
    })
    .await;
    let voters = &cluster.machines[..3];
    until("the space is free", async || {
        voters.iter().all(|voter| metadata_bytes(voter) < 1_200_000)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn inline_content_moves_without_delay_each_time_the_limit_falls() {
    let cluster = Cluster::start(1, None).await;
    let (bucket, client) = (cluster.create_bucket("bucket").await, cluster.client().clone());
    client.await_versions(SCALE_VERSIONS).await.unwrap();
    let set_limit = async |bytes: u64| {
        cluster.nodes().for_each(|node| node.client().set_inline_limit(bytes));
        // The first pass reports the limits of the nodes, and the second reads the lowest.
        for _ in 0..2 {
            for (id, node) in (1..).zip(cluster.nodes()) {
                let is_filling = node.meta().map(|_| false);
                node.client().refresh_inline_limit(NodeId(id), is_filling).await.unwrap();
            }
        }
    };
    let at = KeyPoint::new(bucket, "key");
    for round in 0..3 {
        set_limit(8192).await;
        let mut writer = client.writer(bucket, Some(8000)).await.unwrap();
        writer.write(vec![7; 8000].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        assert!(content.extents.is_empty(), "round {round}");
        put(&client, &at, content, Some(ticket)).await.unwrap();
        set_limit(512).await;
        sleep_ms(60_000).await;
        let page = client.inventory(&at, None, 1).await.unwrap();
        let InventoryEntry::Plain { content, .. } = &page.entries[0] else { panic!("{page:?}") };
        assert_eq!(content.extents.len(), 1, "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn inline_content_stays_while_a_follower_lacks_the_space_for_moves() {
    const RANGE: RangeId = RangeId(1);
    let mut cluster =
        Cluster::start_configured(1, None, |config| config.meta.reserve_bytes = 64 << 20).await;
    let leads = |machine: &Machine| machine.node().meta().unwrap().leads(RANGE);
    let leader = cluster.machines[..3].iter().position(leads).unwrap();
    let meta = cluster.machines[leader].node().meta().unwrap().clone();
    let follower = &mut cluster.machines[(leader + 1) % 3];
    let usage = follower.host().disk.usage(&follower.config.dir).unwrap();
    for (free_mib, may_move) in [(40, false), (56, true), (40, false)] {
        let capacity = usage.total_bytes - usage.free_bytes + (free_mib << 20);
        follower.hardware.disk().set_capacity(Some(capacity));
        sleep_ms(2000).await;
        assert_eq!(meta.has_space_for_moves(RANGE).await, may_move, "{free_mib} MiB");
    }
    follower.kill().await;
    assert!(meta.has_space_for_moves(RANGE).await);
}

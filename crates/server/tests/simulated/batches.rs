//! Restores and inventories run on range leaders, which have no gateway role here.

use crate::cluster::{Cluster, put, until};
use crate::proxy::Proxy;
use ashlar_flow::history::{RestorePlan, start_restore};
use ashlar_placement::LeaderStep;
use ashlar_types::bucket_inventory::{Inventory, Runs};
use ashlar_types::history::{Origin, RestoreState, Selection};
use ashlar_types::*;
use futures::future::try_join_all;
use std::sync::Arc;
use tonic::Code;

const EXCHANGE: &str = "Batches/Exchange";

/// A bucket that is split at `m`. The root leader does not lead its second range.
async fn start(proxy: &Arc<Proxy>) -> (Cluster, Bucket) {
    let cluster = Cluster::start(1, Some(proxy)).await;
    let (client, name) = (cluster.client(), BucketName::parse("bucket").unwrap());
    let bucket = client.create_bucket(&name, "owner").await.unwrap();
    until("the versions are raised", async || {
        client.apply_versions().await.is_ok_and(|versions| versions.include(&KNOWN_VERSIONS))
    })
    .await;
    let at = KeyPoint::new(bucket.row.bucket, "m");
    until("the split starts", async || client.begin_split(&at).await.is_ok()).await;
    let leader = |range: RangeId| {
        let found = cluster.nodes().find(|node| node.meta().is_some_and(|meta| meta.leads(range)));
        found.map(|node| node.node())
    };
    until("the leaders differ", async || {
        let ranges = client.ranges_now().await.unwrap();
        let Some(range) = ranges.iter().find(|it| it.interval.start == at) else { return false };
        let Some((from, root)) = leader(range.id).zip(leader(RangeId::ROOT)) else { return false };
        if from == root {
            let step = LeaderStep { range: range.id, from, to: NodeId(from.0 % 3 + 1) };
            client.hand_over(step).await.ok();
        }
        from != root
    })
    .await;
    (cluster, bucket)
}

async fn write(cluster: &Cluster, bucket: &Bucket, prefix: &str, count: u32) {
    let key = |number: u32| KeyPoint::new(bucket.row.bucket, format!("{prefix}{number}"));
    for keys in Vec::from_iter((0..count).map(key)).chunks(100) {
        let puts = keys.iter().map(|at| put(cluster.client(), at, Content::default(), None));
        try_join_all(puts).await.unwrap();
    }
}

fn imitate_older_release(proxy: &Proxy) {
    proxy.refused.lock().extend((0..3).map(|node| (node, EXCHANGE, Code::Unimplemented)));
}

#[tokio::test(start_paused = true)]
async fn a_restore_runs_on_the_leaders_that_support_batches() {
    let proxy = Arc::<Proxy>::default();
    let (cluster, bucket) = Box::pin(start(&proxy)).await;
    let client = cluster.client();
    let empty = Box::pin(client.create_snapshot(&bucket, "empty", Origin::Manual)).await.unwrap();
    for _ in 0..2 {
        write(&cluster, &bucket, "a", 3).await;
        write(&cluster, &bucket, "x", 4).await;
        let all = Selection::Prefix(String::new());
        let plan = RestorePlan::new(empty.point(), "empty".to_owned(), all, "test".to_owned());
        Box::pin(start_restore(&cluster.operator, client, &bucket, plan)).await.unwrap();
        let stored = async || client.history(&bucket).await.unwrap().restore.unwrap();
        until("the restore ends", async || !stored().await.is_running()).await;
        let done = stored().await.progress;
        assert_eq!((done.state, done.total_keys, done.deleted), (RestoreState::Finished, 7, 7));
        imitate_older_release(&proxy);
    }
    let calls = proxy.calls(EXCHANGE);
    assert!(calls.values().any(|&count| count >= 4), "an offer and a poll per phase: {calls:?}");
}

#[tokio::test(start_paused = true)]
async fn an_inventory_has_a_file_from_each_range() {
    let proxy = Arc::<Proxy>::default();
    let (cluster, bucket) = Box::pin(start(&proxy)).await;
    let (client, reports) = (cluster.client(), cluster.create_bucket("reports").await);
    write(&cluster, &bucket, "a", PAGE_ENTRIES_MAX - 1).await;
    write(&cluster, &bucket, "x", 5).await;
    let inventory = Inventory::new(BucketName::parse("reports").unwrap());
    let setting = BucketSetting::Inventory([("all".to_owned(), inventory)].into());
    Box::pin(client.change_bucket_setting(&bucket, SettingChange::Put(setting))).await.unwrap();
    for number in 1..=2 {
        let request =
            |runs: &mut Runs| runs.entry("all".to_owned()).or_default().requested = number;
        Box::pin(client.change_inventory_runs(&bucket, request)).await.unwrap();
        let stored = async || client.inventory_runs(&bucket).await.unwrap().remove("all").unwrap();
        until("the report ends", async || !stored().await.is_pending()).await;
        let run = stored().await;
        assert_eq!(run.error, None);
        assert_eq!(run.report.unwrap().rows, u64::from(PAGE_ENTRIES_MAX) + 4);
        // Two data files, the list for Hive, the manifest and its checksum.
        assert_eq!(client.usage(reports).await.unwrap().objects, 5 * number);
        imitate_older_release(&proxy);
    }
    let calls = proxy.calls(EXCHANGE);
    assert!(calls.values().any(|&count| count >= 2), "an offer and a poll: {calls:?}");
}

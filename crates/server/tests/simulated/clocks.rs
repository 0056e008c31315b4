//! A gateway whose clock is ahead does not keep a bucket's history from being freed.

use crate::cluster::{Cluster, GATEWAY, put, until};
use ashlar_client::Client;
use ashlar_types::feed::Requester;
use ashlar_types::history::{HiddenId, History};
use ashlar_types::*;

const DAY_MS: i64 = 86_400_000;
const WINDOW_MS: u64 = 4000;

async fn set_window(client: &Client, bucket: &Bucket, keep_ms: u64) -> History {
    let change = |history: &mut History| {
        history.set_keep(keep_ms, client.majority_clock_ms());
        Ok(())
    };
    let ((), history) = client.change_history(bucket, change).await.unwrap();
    client.publish_history(bucket, history).await.unwrap()
}

/// Creates a bucket with a window and one removed version, whose removal is dated as the S3 layer does it.
async fn bucket_with_history(cluster: &Cluster) -> Bucket {
    let (client, name) = (cluster.client(), BucketName::parse("bucket").unwrap());
    let bucket = client.create_bucket(&name, "owner").await.unwrap();
    set_window(client, &bucket, WINDOW_MS).await;
    let at = KeyPoint::new(bucket.row.bucket, "key");
    put(client, &at, Content::default(), None).await.unwrap();
    let mut requester = Box::<Requester>::default();
    requester.time_ms = cluster.machines[GATEWAY].host().clock.wall_ms();
    let delete = Delete {
        at: at.clone(),
        bucket_epoch: bucket.row.epoch,
        condition: WriteCondition::Always,
        deleted_ms: requester.time_ms,
        token: None,
    };
    let op = RangeOp::Attributed(requester, Box::new(RangeOp::Delete(delete)));
    client.execute(None, &at, op).await.unwrap();
    assert_eq!(versions(client, &bucket).await, 1);
    bucket
}

async fn versions(client: &Client, bucket: &Bucket) -> u64 {
    client.history_usage(bucket.row.bucket).await.unwrap().0
}

#[tokio::test(start_paused = true)]
async fn versions_removed_by_a_gateway_with_a_fast_clock_leave_the_window() {
    let cluster = Cluster::start(1, None).await;
    let (client, correct) = (cluster.client(), &cluster.operator.clock);
    cluster.machines[GATEWAY].hardware.skew().set_ms(DAY_MS);
    let is_corrected = async || client.write_time_ms().abs_diff(correct.wall_ms()) < 100;
    until("the gateway has compared its clock", is_corrected).await;
    let bucket = bucket_with_history(&cluster).await;
    until("the version is freed", async || versions(client, &bucket).await == 0).await;
}

#[tokio::test(start_paused = true)]
async fn versions_dated_in_the_future_are_freed_only_when_the_history_is_off() {
    let cluster = Cluster::start(1, None).await;
    let client = cluster.client();
    until("the gateway has compared its clock", async || client.majority_clock_ms() > 0).await;
    cluster.machines[GATEWAY].hardware.skew().set_ms(DAY_MS);
    let bucket = bucket_with_history(&cluster).await;

    let outdated = set_window(client, &bucket, 0).await.revision;
    set_window(client, &bucket, WINDOW_MS).await;
    client.discard_history(&bucket, outdated, HiddenId::start_of(Vec::new())).await.unwrap();
    assert_eq!(versions(client, &bucket).await, 1);

    set_window(client, &bucket, 0).await;
    until("the version is freed", async || versions(client, &bucket).await == 0).await;
}

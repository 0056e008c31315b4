//! The calls of one request share one timeout, which only waiting without progress uses up.

use crate::buckets::letters;
use crate::fake::{BUCKET, FakeCluster, Fault, Trick};
use crate::{MIB, content_of, execute, write};
use ashlar_client::{Deadline, Failure};
use ashlar_types::{Content, KeyPoint, RangeQuery};
use futures::StreamExt as _;
use std::time::Duration;

/// The timeout of the fake cluster's client.
const TIMEOUT: Duration = Duration::from_secs(4);

async fn timed<T>(cluster: &FakeCluster, work: impl Future<Output = T>) -> (T, Duration) {
    let began = cluster.host.clock.now();
    (Box::pin(work).await, cluster.host.clock.now() - began)
}

async fn request<T>(cluster: &FakeCluster, work: impl Future<Output = T>) -> (T, Duration) {
    timed(cluster, Deadline::new(cluster.host.clock.clone()).scope(Box::pin(work))).await
}

#[tokio::test(start_paused = true)]
async fn l1_a_failed_read_and_the_bucket_lookup_after_it_share_one_timeout() {
    let cluster = FakeCluster::start_in_memory().await;
    cluster.with(|shared| shared.stopped.extend([11, 12]));
    let get = async || {
        let query = RangeQuery::Usage { bucket: BUCKET };
        cluster.client.query(&KeyPoint::new(BUCKET, []), query).await.unwrap_err();
        cluster.client.bucket(&letters().name).await.unwrap_err();
    };
    assert!(timed(&cluster, get()).await.1 > TIMEOUT * 7 / 4, "without a deadline they add up");
    assert!(request(&cluster, get()).await.1 <= TIMEOUT * 101 / 100);
}

#[tokio::test(start_paused = true)]
async fn c7_a_stalled_batch_ends_at_the_deadline_and_its_unsent_commands_are_not_in_doubt() {
    let cluster = FakeCluster::start_in_memory().await;
    cluster.trick(vec![Trick::Hangs; 1000]);
    let commands =
        futures::stream::iter(0..40).map(|_| execute(&cluster, None, Content::default()));
    let (results, took) = request(&cluster, commands.buffered(4).collect::<Vec<_>>()).await;
    assert!(took <= TIMEOUT * 101 / 100, "{took:?}");
    let sent: std::collections::BTreeSet<_> = cluster.callers().into_iter().collect();
    let unknown = results.into_iter().map(Result::unwrap_err).filter(Failure::is_unknown);
    assert_eq!(unknown.count(), sent.len());
    assert!(sent.len() <= 8, "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn l1_shard_writes_get_only_the_time_that_is_left() {
    let cluster = FakeCluster::start_in_memory().await;
    (1..=6).for_each(|node| cluster.fault(node, Fault::StallsWrites));
    cluster.with(|shared| shared.root_delay = Some(Duration::from_millis(900)));
    let (result, took) = request(&cluster, write(&cluster, &content_of(100_000))).await;
    assert!(matches!(result, Err(Failure::Unavailable { .. })), "{result:?}");
    assert!(took <= TIMEOUT * 11 / 10, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_makes_progress_outlasts_the_timeout() {
    let cluster = FakeCluster::start_in_memory().await;
    let batch = async {
        for _ in 0..10 {
            cluster.trick([Trick::Hangs]);
            execute(&cluster, None, Content::default()).await.unwrap();
        }
    };
    assert!(request(&cluster, batch).await.1 > 2 * TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_slow_client_does_not_count() {
    let cluster = FakeCluster::start_in_memory().await;
    for piece in [100, MIB] {
        let upload = async {
            let mut writer = cluster.client.writer(BUCKET, Some(4 * piece as u64)).await?;
            for _ in 0..4 {
                writer.write(content_of(piece)).await?;
                cluster.host.clock.sleep(TIMEOUT).await;
            }
            let (content, ticket) = writer.finish().await?;
            execute(&cluster, Some(ticket), content).await
        };
        request(&cluster, upload).await.0.unwrap();
    }
}

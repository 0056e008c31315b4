//! Requests to data ranges while the root is slow or unavailable.

use crate::buckets::letters;
use crate::execute;
use crate::fake::FakeCluster;
use ashlar_client::PreloadCursor;
use ashlar_types::{BucketState, Content};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn l1_a_slow_root_delays_one_bucket_lookup_briefly_and_still_refreshes_the_cache() {
    let cluster = FakeCluster::start_in_memory().await;
    let (clock, name) = (&cluster.host.clock, letters().name);
    let lookup = async |ms| {
        let found = clock.timeout(Duration::from_millis(ms), cluster.client.bucket(&name)).await;
        found.expect("the lookup waits for the root").unwrap()
    };
    cluster.with(|shared| shared.bucket = Some(letters()));
    assert_eq!(lookup(1000).await, Some(letters()));
    clock.sleep(2 * SECOND).await;
    cluster.with(|shared| (shared.bucket, shared.root_delay) = (None, Some(SECOND / 2)));
    assert_eq!(lookup(300).await, Some(letters()));
    assert_eq!(lookup(1).await, Some(letters()));
    clock.sleep(SECOND).await;
    assert_eq!(lookup(1000).await, None);
}

#[tokio::test(start_paused = true)]
async fn l1_an_aged_session_is_used_until_the_root_can_replace_it() {
    let cluster =
        FakeCluster::start_in_memory_as(|config| config.session_age_max = 12 * SECOND).await;
    let clock = &cluster.host.clock;
    let write_for = async |seconds| {
        for _ in 0..seconds * 2 {
            let write = Box::pin(execute(&cluster, None, Content::default()));
            clock.timeout(SECOND * 3 / 2, write).await.expect("it waits for the root").unwrap();
            clock.sleep(SECOND / 2).await;
        }
        cluster.callers().last().unwrap().0
    };
    assert_eq!(write_for(11).await, 1);
    cluster.with(|shared| shared.root_delay = Some(3600 * SECOND));
    assert_eq!(write_for(30).await, 1);
    cluster.with(|shared| shared.root_delay = None);
    assert_eq!(write_for(6).await, 2);
}

#[tokio::test(start_paused = true)]
async fn l1_c11_a_preloaded_client_writes_and_confirms_buckets_without_the_root() {
    let cluster = FakeCluster::start_in_memory().await;
    let (client, name) = (&cluster.client, letters().name);
    cluster.with(|shared| shared.bucket = Some(letters()));
    assert_eq!(client.preload(&mut PreloadCursor::default()).await.unwrap(), [letters()]);
    cluster.with(|shared| shared.root_delay = Some(3600 * SECOND));

    let began = cluster.host.clock.now();
    assert_eq!(client.bucket(&name).await.unwrap(), Some(letters()));
    assert_eq!(client.existing_bucket(&name).await.unwrap(), Some(letters()));
    execute(&cluster, None, Content::default()).await.unwrap();
    assert!(cluster.host.clock.now() - began < SECOND / 2);

    cluster.with(|shared| shared.bucket.as_mut().unwrap().row.state = BucketState::Fenced);
    client.existing_bucket(&name).await.expect_err("the cache alone proves nothing");
}

//! The load on the root does not grow with the number of buckets, and the copies that achieve this stay current.

use crate::cluster::{Cluster, GATEWAY, put, sleep_ms, until};
use ashlar_api::Empty;
use ashlar_api::status::STATUS;
use ashlar_server::operator::Member;
use ashlar_types::feed::FeedSetting;
use ashlar_types::lifecycle::{Due, Lifecycle, Rule};
use ashlar_types::{
    BucketId, BucketName, BucketSetting, Content, KeyPoint, SCALE_VERSIONS, SettingChange,
    Versioning,
};
use ashlar_wire::Security;
use futures::future::join_all;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const TENANT: &str = "111111111111";

/// Counts root reads and their bytes.
#[derive(Default)]
struct RootReads([Arc<AtomicU64>; 2]);

impl RootReads {
    fn take(&self) -> [u64; 2] {
        self.0.each_ref().map(|count| count.swap(0, Ordering::Relaxed))
    }
}

impl Recorder for RootReads {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "ashlar_root_reads_total" => Counter::from_arc(self.0[0].clone()),
            "ashlar_root_read_bytes_total" => Counter::from_arc(self.0[1].clone()),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

fn name(text: &str) -> BucketName {
    BucketName::parse(text).unwrap()
}

async fn upgraded() -> Cluster {
    let cluster = Cluster::start(1, None).await;
    cluster.client().await_versions(SCALE_VERSIONS).await.unwrap();
    cluster
}

/// The buckets, objects and bytes that the status reports.
async fn stored(cluster: &Cluster) -> Option<(usize, u64, u64)> {
    let address = cluster.machines[GATEWAY].config.address();
    let api = Member::at(&cluster.operator, &address, &Security::Plain).api();
    let stored = api.call(&STATUS, &Empty {}).await.unwrap().stored?;
    Some((stored.buckets, stored.objects, stored.bytes))
}

async fn write(cluster: &Cluster, bucket: BucketId, key: &str) {
    let content = Content { extents: Vec::new(), tail: vec![7_u8; 100].into() };
    put(cluster.client(), &KeyPoint::new(bucket, key), content, None).await.unwrap();
}

/// The root's load for 30 s, while a gateway uses every bucket, a tenant lists its own, and the status is gathered.
async fn root_load(reads: &RootReads, count: usize) -> [u64; 2] {
    let mut cluster = upgraded().await;
    let client = cluster.client();
    let names: Vec<_> = (0..count).map(|number| name(&format!("bucket-{number}"))).collect();
    join_all(names.iter().map(|name| cluster.create_bucket(name.as_str()))).await;
    let own = vec![client.create_bucket(&name("own"), TENANT).await.unwrap()];
    for second in 0..55 {
        // By now each node has read the new buckets once.
        if second == 25 {
            reads.take();
        }
        if second % 15 == 0 {
            assert_eq!(stored(&cluster).await, Some((count + 1, 0, 0)));
        }
        for name in &names {
            assert!(client.bucket(name).await.unwrap().is_some());
        }
        assert_eq!(client.account_buckets(TENANT).await.unwrap(), own);
        sleep_ms(1000).await;
    }
    let load = reads.take();
    for machine in &mut cluster.machines {
        machine.kill().await;
    }
    load
}

#[tokio::test(start_paused = true)]
async fn g1_root_reads_and_their_bytes_do_not_grow_with_the_buckets() {
    let reads = RootReads::default();
    let _recording = metrics::set_default_local_recorder(&reads);
    let few = Box::pin(root_load(&reads, 20)).await;
    let many = Box::pin(root_load(&reads, 200)).await;
    for (small, large) in few.into_iter().zip(many) {
        assert!(small > 0 && large * 5 <= small * 6, "{few:?} and {many:?}");
    }
}

/// Root reads in two minutes, while the buckets have a lifecycle rule and a feed, and other buckets are created.
async fn reads_beside_changes(reads: &RootReads, count: usize) -> u64 {
    let mut cluster = upgraded().await;
    let client = cluster.client();
    let rule = Rule { enabled: true, expiration: Some(Due::Date(u64::MAX)), ..Rule::default() };
    let rules = Lifecycle { day_ms: 86_400_000, minimum_size: None, rules: vec![rule] };
    let settings =
        [BucketSetting::Lifecycle(rules), BucketSetting::ChangeFeed(FeedSetting::DEFAULT)];
    let create = async |number| {
        let bucket =
            client.create_bucket(&name(&format!("bucket-{number}")), TENANT).await.unwrap();
        for setting in settings.clone() {
            client.change_bucket_setting(&bucket, SettingChange::Put(setting)).await.unwrap();
        }
    };
    join_all((0..count).map(create)).await;
    for step in 0..14 {
        if step == 8 {
            reads.take();
        }
        cluster.create_bucket(&format!("other-{step}")).await;
        sleep_ms(20_000).await;
    }
    let [count, _] = reads.take();
    for machine in &mut cluster.machines {
        machine.kill().await;
    }
    count
}

#[tokio::test(start_paused = true)]
async fn g1_a_change_of_one_bucket_causes_no_read_for_the_others() {
    let reads = RootReads::default();
    let _recording = metrics::set_default_local_recorder(&reads);
    let few = Box::pin(reads_beside_changes(&reads, 10)).await;
    let many = Box::pin(reads_beside_changes(&reads, 100)).await;
    assert!(few > 0 && many < few + 90, "{few} and {many}");
}

#[tokio::test(start_paused = true)]
async fn c11_another_node_lists_a_change_at_once_and_uses_it_within_a_second() {
    let cluster = upgraded().await;
    let (writer, reader) = (cluster.machines[0].node().client(), cluster.client());
    let name = name("photos");
    assert!(reader.buckets().await.unwrap().is_empty());
    for step in 0..4 {
        if step >= 2 {
            Box::pin(writer.delete_bucket(&name)).await.unwrap();
        }
        let expected = match step {
            0 | 2 => Some(writer.create_bucket(&name, TENANT).await.unwrap()),
            1 => Some(Box::pin(writer.set_versioning(&name, Versioning::On)).await.unwrap()),
            _ => None,
        };
        assert_eq!(reader.account_buckets(TENANT).await.unwrap(), expected.as_slice());
        assert_eq!(writer.buckets().await.unwrap(), expected.as_slice());
        sleep_ms(1000).await;
        assert_eq!(reader.bucket(&name).await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn d7_the_status_counts_each_object_once_across_a_split_and_a_failover() {
    let mut cluster = upgraded().await;
    let bucket = cluster.create_bucket("photos").await;
    assert_eq!(stored(&cluster).await, Some((1, 0, 0)));
    write(&cluster, bucket, "a").await;
    write(&cluster, bucket, "z").await;
    let at = KeyPoint::new(bucket, "m");
    until("the split starts", async || cluster.client().begin_split(&at).await.is_ok()).await;
    until("the split ends", async || {
        let is_split = cluster.client().ranges_now().await.unwrap().len() == 2;
        assert_eq!(stored(&cluster).await, Some((1, 2, 200)));
        is_split
    })
    .await;
    write(&cluster, bucket, "b").await;
    let mut ranges = cluster.client().ranges_now().await.unwrap().into_iter();
    let left = ranges.find(|range| range.interval.contains(&KeyPoint::new(bucket, "b"))).unwrap();
    let leader = cluster.nodes().position(|node| node.meta().is_some_and(|it| it.leads(left.id)));
    cluster.machines[leader.unwrap()].kill().await;
    write(&cluster, bucket, "c").await;
    assert_eq!(stored(&cluster).await, Some((1, 4, 400)));
}

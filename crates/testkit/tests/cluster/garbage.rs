//! What was overwritten or deleted gives its room back (D3), and no sooner than the reads that may need it have ended
//! (C1, C5); what is named stays (D2).

use crate::common::{BUCKET, Ledger, client_of, wait_for_slow_disks};
use ashlar_client::{Client, ContentName};
use ashlar_host::CutStyle;
use ashlar_load::Content;
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{
    BucketName, CreateUpload, Description, Etag, Generation, KeyPoint, ObjectId, PutPart,
    RangeAnswer, RangeOp, RangeQuery, Role, RootOp, Span, UploadId, UploadRecord,
};
use bytes::Bytes;
use futures::StreamExt;
use std::time::Duration;

/// How long garbage may lie: a round a second, and two cores for all.
const COLLECTED_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Longer than a round of collecting takes: what is kept for that long is kept by something.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(4);

/// All shards on all disks.
fn shards(cluster: &TestCluster) -> u64 {
    let nodes = cluster.nodes().iter().filter_map(|node| node.running()?.data());
    let count = |store: &ashlar_store::Store| store.usage().shards;
    nodes.map(|data| data.stores().values().map(count).sum::<u64>()).sum()
}

async fn wait_for_shards(cluster: &TestCluster, wanted: u64) {
    let waiting = async {
        while shards(cluster) != wanted {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let waited = tokio::time::timeout(COLLECTED_WITHIN, waiting).await;
    assert!(waited.is_ok(), "{} shards are there, not {wanted}", shards(cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_and_overwritten_objects_give_their_room_back() {
    let cluster = TestCluster::demo_with(wait_for_slow_disks).await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    // one extent in three shards; one in six; two of six and one of three
    for (key, len) in [("small", 40 << 10), ("wide", 300 << 10), ("long", (128 << 20) + (40 << 10))]
    {
        for fate in ["kept", "overwritten", "deleted"] {
            let key = format!("{key}/{fate}");
            ledger.put(&client, 0, &key, Content::of_key(&key, 0, len)).await;
        }
    }
    let of_one_each = 3 + 6 + 15;
    // one that a busy home did not take in time comes by repair
    wait_for_shards(&cluster, 3 * of_one_each).await;
    for key in ["small", "wide", "long"] {
        let overwritten = format!("{key}/overwritten");
        ledger.put(&client, 1, &overwritten, Content::of_key(&overwritten, 1, 100)).await;
        ledger.delete(&client, 1, &format!("{key}/deleted")).await;
    }
    wait_for_shards(&cluster, of_one_each).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

/// The others have nothing of it any more by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c6_d3_what_was_deleted_while_a_node_was_away_goes_when_it_is_back() {
    let mut cluster = TestCluster::demo_with(wait_for_slow_disks).await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    // each has a shard on each node
    for fate in ["kept", "overwritten", "deleted"] {
        ledger.put(&client, 0, fate, Content::of_key(fate, 0, 300 << 10)).await;
    }
    wait_for_shards(&cluster, 3 * 6).await;
    let is_plain = |node: &TestNode| !node.has(Role::Meta) && !node.has(Role::Gateway);
    let away = cluster.nodes().iter().position(is_plain).unwrap();
    cluster.power_off_one(away, CutStyle::DropAll).await.unwrap();
    ledger.put(&client, 0, "overwritten", Content::of_key("overwritten", 1, 100)).await;
    ledger.delete(&client, 1, "deleted").await;
    wait_for_shards(&cluster, 5).await;
    cluster.start_all().await.unwrap();
    wait_for_shards(&cluster, 6).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d3_an_upload_that_nobody_ends_gives_its_room_back() {
    let cluster = TestCluster::demo_with(|config| {
        wait_for_slow_disks(config);
        config.meta.abort_uploads_after_seconds = 3;
    });
    let cluster = cluster.await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    let content = |key| Content::of_key(key, 0, 6 << 20);
    // two parts each, and each of them in six shards
    ledger.multipart(&client, "completed", content("completed"), &[5 << 20]).await;
    let _left_open = Ledger::begin(&client, "left-open", content("left-open"), &[5 << 20]).await;
    wait_for_shards(&cluster, 2 * 12).await;
    // by cluster time, which is told every minute only
    let member = cluster.nodes().iter().find_map(TestNode::running).unwrap().client();
    let now_ms = member.cluster_time().await.unwrap() + 3_600_000;
    member.root(RootOp::AdvanceTime { now_ms }).await.unwrap();
    wait_for_shards(&cluster, 12).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

/// A large upload over a slow line may take longer than any setting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d2_an_old_upload_to_which_parts_still_come_is_not_aborted() {
    let cluster = TestCluster::demo_with(|config| config.meta.abort_uploads_after_seconds = 3);
    let cluster = cluster.await.unwrap();
    client_of(&cluster).create_bucket(BUCKET).await.unwrap();
    let member = cluster.nodes().iter().find_map(TestNode::running).unwrap().client();
    let name = BucketName::parse(BUCKET).unwrap();
    let row = member.bucket(&name).await.unwrap().unwrap().row;
    let now_ms = member.cluster_time().await.unwrap() + 3_600_000;
    member.root(RootOp::AdvanceTime { now_ms }).await.unwrap();
    // each look meets them in this order; the part of the first is younger than any time
    let [fed, left] = [("fed", UploadId(1)), ("left", UploadId(2))];
    for ((key, upload), modified_ms) in [(fed, u64::MAX), (left, 0)] {
        let (at, bucket_epoch) = (KeyPoint::new(row.bucket, key.as_bytes()), row.epoch);
        let record = UploadRecord {
            generation: Generation(0),
            created_ms: 0,
            description: Description::default(),
            checksum: None,
        };
        let create = CreateUpload { at: at.clone(), bucket_epoch, upload, record };
        member.execute(None, &at, RangeOp::CreateUpload(create)).await.unwrap();
        let part = PutPart {
            at: at.clone(),
            bucket_epoch,
            upload,
            number: 1,
            object: ObjectId(upload.0),
            modified_ms,
            etag: Etag { md5: [0; 16], parts: 0 },
            checksums: Vec::new(),
            content: ashlar_types::Content::default(),
        };
        member.execute(None, &at, RangeOp::PutPart(Box::new(part))).await.unwrap();
    }
    let is_open = async |(key, upload): (&str, UploadId)| {
        let at = KeyPoint::new(row.bucket, key.as_bytes());
        let query = RangeQuery::Upload { at: at.clone(), upload, after: 0, limit: 1 };
        member.query(&at, query).await.is_ok()
    };
    let waiting = async {
        while is_open(left).await {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(COLLECTED_WITHIN, waiting).await.expect("nobody works at this one");
    assert!(is_open(fed).await);
}

/// Reads an object as a gateway does.
async fn open(client: &Client, key: &str) -> impl futures::Stream<Item = Bytes> + Unpin + use<> {
    let read = client.open_read();
    let name = BucketName::parse(BUCKET).unwrap();
    let bucket = client.bucket(&name).await.unwrap().unwrap();
    let at = KeyPoint::new(bucket.row.bucket, key.as_bytes());
    let query =
        RangeQuery::Object { at: at.clone(), bucket_epoch: bucket.row.epoch, span: Span::All };
    let answer = client.query(&at, query).await.unwrap();
    let RangeAnswer::Object { record, from, to, pieces } = answer else { panic!("{answer:?}") };
    let content = ContentName { at, object: record.object, version: None };
    client.reader(read, content, pieces, from, to).map(Result::unwrap).boxed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_open_read_needs_is_kept_until_it_ends() {
    let cluster = TestCluster::demo_with(wait_for_slow_disks).await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    let content = Content::of_key("read", 0, 24 << 20);
    ledger.put(&client, 0, "read", content).await;
    let gateway = cluster.nodes().iter().find(|node| node.has(Role::Gateway)).unwrap();
    let mut stream = open(gateway.running().unwrap().client(), "read").await;
    let first = stream.next().await.unwrap();

    ledger.delete(&client, 0, "read").await;
    // The open read does not delay the collection of other objects.
    ledger.put(&client, 0, "unread", Content::of_key("unread", 0, 300 << 10)).await;
    ledger.delete(&client, 0, "unread").await;
    wait_for_shards(&cluster, 6).await;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    assert_eq!(shards(&cluster), 6, "the read is still open");
    let rest: Vec<Bytes> = stream.collect().await;
    let read: Vec<u8> = std::iter::once(first).chain(rest).flatten().collect();
    assert!(read == content.bytes(), "the read ends as it began");
    wait_for_shards(&cluster, 0).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

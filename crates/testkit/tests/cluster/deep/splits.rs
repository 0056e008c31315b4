//! Ranges split, and are merged, while they are used (C1-C4, D2, R1-R8): no request fails, nothing is lost, also where all
//! nodes lose power in the middle of it. The quota of a bucket holds meanwhile (D7).

use crate::common::{BUCKET, Ledger, Load, audit_finds_nothing, client_of, member, small_objects};
use ashlar::bucket_usage::{BucketUsage, SetQuota};
use ashlar::operator::SplitRange;
use ashlar_host::CutStyle;
use ashlar_load::{Call, Client, Content, Payload};
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{BucketName, KeyPoint, RangeDescriptor};
use http::{Method, StatusCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const FOUNDED: usize = 8;

async fn ranges(cluster: &TestCluster) -> Vec<RangeDescriptor> {
    let mut nodes = cluster.nodes().iter().filter_map(TestNode::running);
    nodes.next().unwrap().client().ranges_now().await.unwrap()
}

async fn until_ranges(cluster: &TestCluster, count: usize) {
    let growing = async {
        while ranges(cluster).await.len() < count {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    if tokio::time::timeout(PATIENCE, growing).await.is_err() {
        panic!("{count} ranges are wanted: {:#?}", ranges(cluster).await);
    }
}

/// A new leader reports no load until it has taken two samples.
async fn until_leaders_report_load(cluster: &TestCluster) {
    let reported = async {
        loop {
            let leaders = cluster.nodes()[0].running().unwrap().client().leaders_now().await;
            let mut paces = leaders.values().flat_map(|node| node.paces.values());
            let mut writes = leaders.values().flat_map(|node| node.writes.values());
            if paces.any(|pace| *pace > 0) && writes.any(|writes| *writes > 0) {
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, reported).await.expect("leaders report their load and writes");
}

/// The ranges follow each other without a gap, and no two share a key.
fn cover_all(ranges: &[RangeDescriptor]) {
    let mut next = Some(KeyPoint::least());
    for range in ranges {
        assert_eq!(Some(&range.interval.start), next.as_ref(), "{ranges:#?}");
        next.clone_from(&range.interval.end);
    }
    assert_eq!(next, None);
}

/// Begins a split as an operator does, as soon as the range has done with its last one.
async fn split_before(cluster: &TestCluster, key: &str) {
    let bucket = BucketName::parse(BUCKET).unwrap();
    let split = SplitRange::Before { bucket, key: key.to_owned() };
    let asking = async {
        while let Err(refused) = member(cluster).split_range(&split).await {
            let why = format!("{refused:#}");
            assert!(why.contains("wait for the split to finish"), "{why}");
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_split_while_they_are_used_and_no_request_fails() {
    let mut cluster =
        TestCluster::demo_with(|config| config.meta.range_objects_max = 60).await.unwrap();
    client_of(&cluster).create_bucket(BUCKET).await.unwrap();
    let load = small_objects(&cluster, "before");
    until_ranges(&cluster, FOUNDED + 6).await;
    let mut ledger = load.end().await;
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;

    // all at once, with whatever is being split
    split_before(&cluster, "50/asked for").await;
    cluster.power_off(CutStyle::DropAll).await.unwrap();
    let before = FOUNDED + 6;
    cluster.start_all().await.unwrap();
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    until_ranges(&cluster, before + 1).await;

    let load = small_objects(&cluster, "behind");
    until_ranges(&cluster, before + 4).await;
    ledger.join(load.end().await);
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;
    println!("{} objects in {} ranges", ledger.acknowledged(), ranges(&cluster).await.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_objects_that_ride_in_their_records_split_a_range_by_its_bytes() {
    let cluster = TestCluster::demo_with(|config| config.meta.range_bytes_max = 200_000);
    let cluster = cluster.await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for number in 0..120 {
        let key = format!("{number:03}");
        ledger.put(&client, number, &key, Content::of_key(&key, 0, 7_000)).await;
    }
    // 840 KB, and none of them may have more than 200
    until_ranges(&cluster, FOUNDED + 4).await;
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_split_in_the_middle_of_its_load_and_not_for_one_hot_key() {
    let cluster = TestCluster::demo_with(|config| {
        config.meta.range_commands_max = 10;
        config.meta.range_busy_after_seconds = 1;
    });
    let cluster = cluster.await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    let began = std::time::Instant::now();
    for number in 0..usize::MAX {
        ledger.put(&client, number, "hot", Content::of_key("hot", 0, 100)).await;
        if began.elapsed() > Duration::from_secs(4) {
            break;
        }
    }
    assert_eq!(ranges(&cluster).await.len(), FOUNDED, "one key cannot be split");
    let load = small_objects(&cluster, "busy");
    until_ranges(&cluster, FOUNDED + 1).await;
    until_leaders_report_load(&cluster).await;
    ledger.join(load.end().await);
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_splits_a_range_and_is_told_why_not() {
    let cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for letter in ["a", "m", "z"] {
        ledger.put(&client, 0, letter, Content::of_key(letter, 0, 100)).await;
    }
    let bucket = || BucketName::parse(BUCKET).unwrap();
    let before = |key: &str| SplitRange::Before { bucket: bucket(), key: key.to_owned() };
    let member = member(&cluster);
    let child = member.split_range(&before("m")).await.unwrap();
    until_ranges(&cluster, FOUNDED + 1).await;
    let of_child = ranges(&cluster).await.into_iter().find(|range| range.id == child).unwrap();
    assert_eq!(of_child.interval.start.key, b"m");

    let why = |split| {
        let member = &member;
        async move { format!("{:#}", member.split_range(&split).await.unwrap_err()) }
    };
    let there = why(before("m")).await;
    assert!(there.contains("cannot be split there"), "{there}");
    let nowhere = why(before("")).await;
    assert!(nowhere.contains("the key is empty"), "{nowhere}");
    let too_long = why(before(&"k".repeat(1025))).await;
    assert!(too_long.contains("the key has 1025 bytes; the limit is 1024"), "{too_long}");
    let no_range = why(SplitRange::Middle(ashlar_types::RangeId(77))).await;
    assert!(no_range.contains("there is no range-77"), "{no_range}");
    let other =
        SplitRange::Before { bucket: BucketName::parse("nobodys").unwrap(), key: "k".into() };
    let no_bucket = why(other).await;
    assert!(no_bucket.contains("there is no bucket nobodys"), "{no_bucket}");
    let middle = member.split_range(&SplitRange::Middle(child)).await.unwrap();
    until_ranges(&cluster, FOUNDED + 2).await;
    let of_middle = ranges(&cluster).await.into_iter().find(|range| range.id == middle).unwrap();
    assert_eq!(of_middle.interval.start.key, b"z");
    let empty = why(SplitRange::Middle(middle)).await;
    assert!(empty.contains("fewer than two objects"), "{empty}");
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

/// Sets a quota as an operator does, as soon as the nodes have agreed that all know of quotas.
async fn set_quota(cluster: &TestCluster, limit: u64) {
    let bucket = BucketName::parse(BUCKET).unwrap();
    let quota = SetQuota { bucket, limit: Some(limit) };
    let asking = async {
        while member(cluster).set_quota(&quota).await.is_err() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap();
}

async fn usage(cluster: &TestCluster) -> BucketUsage {
    member(cluster).buckets().await.unwrap().buckets.remove(0)
}

/// Whether there was room for it: nothing else may be in the way.
async fn put_if_room(client: &Client, gateway: usize, key: &str, len: u64) -> bool {
    let call = Call::new(Method::PUT, BUCKET, key)
        .payload(Payload::Content(Content::of_key(key, 0, len)))
        .header("content-length", len.to_string())
        .through(gateway);
    let answer = client.send(call).await.unwrap();
    if answer.status == StatusCode::FORBIDDEN {
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains("<Code>QuotaExceeded</Code>"), "{text}");
        return false;
    }
    assert_eq!(answer.status, StatusCode::OK, "{key}: {:?}", answer.body);
    true
}

/// Fills the bucket until three objects in a row find no room. Gives the bytes that were taken.
async fn fill(client: Client, user: usize) -> u64 {
    let (mut taken, mut refused) = (0, 0);
    for number in 0..usize::MAX {
        let len = [900, 7_000, 30_000][number % 3];
        let key = format!("{:02}/{user}/{number:05}", (number * 37 + user) % 100);
        if put_if_room(&client, number, &key, len).await {
            (taken, refused) = (taken + len, 0);
        } else {
            refused += 1;
        }
        if refused == 3 {
            break;
        }
    }
    taken
}

/// An object here and there, each read and deleted before the next one. Every request must succeed.
async fn come_and_go(client: Client, user: usize, stop: Arc<AtomicBool>) -> Ledger {
    let mut ledger = Ledger::default();
    for number in 0..usize::MAX {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{:02}/user{user}/{number}", number * 37 % 100);
        ledger.put(&client, number, &key, Content::of_key(&key, 0, 100)).await;
        assert_eq!(ledger.losses_of(&client, 1).await, Vec::<String>::new());
        ledger.delete(&client, number + 1, &key).await;
        // a range is empty for a while
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    ledger
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d7_racing_writers_fill_a_quota_to_its_last_byte_while_its_ranges_split() {
    const QUOTA: u64 = 6_000_000;
    let cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    set_quota(&cluster, 100 * QUOTA).await;
    let users: Vec<_> = (0..6).map(|user| tokio::spawn(fill(client_of(&cluster), user))).collect();
    // below what is granted by now
    set_quota(&cluster, QUOTA).await;
    split_before(&cluster, "30/").await;
    split_before(&cluster, "60/").await;
    let mut taken = 0;
    for user in users {
        taken += user.await.unwrap();
    }
    until_ranges(&cluster, FOUNDED + 2).await;
    let held = usage(&cluster).await;
    assert_eq!((held.held.bytes, held.limit), (taken, Some(QUOTA)));
    assert!(
        (QUOTA - 900..=QUOTA).contains(&taken),
        "{taken}: every smallest object that fits was taken"
    );

    // the last byte, wherever it is idle
    let rest = QUOTA - taken;
    assert!(!put_if_room(&client, 0, "00/more", rest + 1).await);
    assert!(put_if_room(&client, 1, "99/rest", rest).await);
    assert!(!put_if_room(&client, 0, "45/one", 1).await);
    let delete = Call::new(Method::DELETE, BUCKET, "99/rest").through(0);
    client.expect(delete).await.unwrap();
    assert!(put_if_room(&client, 1, "00/rest", rest).await);
    assert_eq!(usage(&cluster).await.held.bytes, QUOTA);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_ranges_are_merged_while_others_are_used_and_no_request_fails() {
    let cluster = TestCluster::demo_with(|config| {
        config.meta.range_objects_max = 40;
        config.meta.merge_empty_after_seconds = 1;
    });
    let cluster = cluster.await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    let keys: Vec<String> =
        (0..160).map(|number| format!("{:02}/first/{number}", number % 100)).collect();
    for (gateway, key) in keys.iter().enumerate() {
        ledger.put(&client, gateway, key, Content::of_key(key, 0, 100)).await;
    }
    until_ranges(&cluster, FOUNDED + 3).await;
    for (gateway, key) in keys.iter().enumerate() {
        ledger.delete(&client, gateway, key).await;
    }
    // few objects, which come and go in all of them: now and then one is empty
    let load = Load::start(3, |number, stop| come_and_go(client_of(&cluster), number, stop));
    let merging = async {
        while ranges(&cluster).await.len() > FOUNDED {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let merged = tokio::time::timeout(PATIENCE, merging).await;
    ledger.join(load.end().await);
    assert!(merged.is_ok(), "they are not merged: {:#?}", ranges(&cluster).await);
    cover_all(&ranges(&cluster).await);
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;
}

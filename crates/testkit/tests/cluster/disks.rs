//! Disks that go wrong under a whole cluster (`docs/guarantees.md`): all of them are full at once; one has no more room for metadata; one
//! writes by halves; one can only be read; one fails the syncs of a metadata log.

use crate::common::{BUCKET, Ledger, client_of};
use ashlar_host::{CutStyle, Fault, Operation, Trouble};
use ashlar_load::{Call, Client, Content, Outcome, Payload};
use ashlar_store::Store;
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{RangeId, Role};
use http::{Method, StatusCode};
use std::time::Duration;

/// Small, so that what was begun before a disk was full is soon used up.
const LARGE_SEGMENT_BYTES: u64 = 2 << 20;
const FILLING_BYTES: u64 = 1 << 20;
/// They ride in the metadata.
const SMALL_BYTES: u64 = 1_000;
/// In four cells, of which no other object of the test has the length.
const DELETED_BYTES: u64 = 600 << 10;
/// Garbage goes within seconds; two cores for all.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Tries to write an object; `None`: the connection broke, and nobody knows.
async fn try_to_write(client: &Client, key: &str, length: u64) -> Option<StatusCode> {
    let content = Content::of_key(key, 0, length);
    let call = Call::new(Method::PUT, BUCKET, key).payload(Payload::Content(content));
    let answer = client.send(call).await.ok()?;
    if answer.outcome() == Outcome::NotApplied {
        let read = client.send(Call::new(Method::GET, BUCKET, key)).await.unwrap();
        assert_eq!(read.status, StatusCode::NOT_FOUND, "{key} was refused with {}", answer.status);
    }
    Some(answer.status)
}

/// Writes new objects until one is answered so.
async fn write_until(client: &Client, prefix: &str, length: u64, wanted: StatusCode) {
    let writing = async {
        for number in 0.. {
            if try_to_write(client, &format!("{prefix}/{number}"), length).await == Some(wanted) {
                return;
            }
        }
    };
    let written = tokio::time::timeout(PATIENCE, writing).await;
    assert!(written.is_ok(), "no write of {prefix} was answered {wanted}");
}

/// How many shards of this length there are.
fn shards_of(cluster: &TestCluster, length: u64) -> usize {
    let nodes = cluster.nodes().iter().filter_map(|node| node.running()?.data());
    let count = |store: &Store| {
        let all = store.list(None, usize::MAX).into_iter();
        all.filter(|meta| meta.length == length).count()
    };
    nodes.map(|data| data.stores().values().map(count).sum::<usize>()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_all_disks_are_full_writes_are_refused_for_that_and_all_else_goes_on() {
    let cluster =
        TestCluster::demo_with(|config| config.data.large_segment_bytes = LARGE_SEGMENT_BYTES);
    let cluster = cluster.await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for gateway in 0..4 {
        for (fate, length) in [("kept", 300 << 10), ("deleted", DELETED_BYTES)] {
            let key = format!("{fate}/{gateway}");
            ledger.put(&client, gateway, &key, Content::of_key(&key, 0, length)).await;
        }
    }
    for node in cluster.nodes() {
        // shards leave that alone; logs and tombstones do not
        node.disk().leave_room(Some(node.config().data.reserve_bytes)).unwrap();
    }
    write_until(&client, "full", FILLING_BYTES, StatusCode::INSUFFICIENT_STORAGE).await;

    // a refusal may come before the content was taken, and its connection ends then
    let client = client_of(&cluster);
    ledger.put(&client, 0, "in-the-log", Content::of_key("in-the-log", 0, SMALL_BYTES)).await;
    assert!(shards_of(&cluster, DELETED_BYTES / 4) > 0);
    for gateway in 0..4 {
        ledger.delete(&client, gateway, &format!("deleted/{gateway}")).await;
    }
    let collecting = async {
        while shards_of(&cluster, DELETED_BYTES / 4) > 0 {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let collected = tokio::time::timeout(PATIENCE, collecting).await;
    assert!(collected.is_ok(), "what was deleted goes also then");
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());

    cluster.nodes().iter().for_each(leave_reserve);
    write_until(&client, "small", SMALL_BYTES, StatusCode::INSUFFICIENT_STORAGE).await;
    ledger.delete(&client, 0, "in-the-log").await;
    for node in cluster.nodes() {
        node.disk().leave_room(None).unwrap();
    }
    write_until(&client, "small-again", SMALL_BYTES, StatusCode::OK).await;
    write_until(&client, "room", FILLING_BYTES, StatusCode::OK).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

/// From now on the disk of a node has not even all of the room that the metadata keeps for deletions.
fn leave_reserve(node: &TestNode) {
    node.disk().leave_room(Some(node.config().meta.reserve_bytes / 4 * 3)).unwrap();
}

/// How many ranges of data a node leads.
fn leads(node: &TestNode) -> usize {
    let running = node.running().unwrap();
    let mut ranges = running.meta().map_or_else(Vec::new, |meta| meta.status());
    ranges.retain(|here| here.range != RangeId::ROOT && here.leader == Some(running.node()));
    ranges.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_others_lead_what_a_node_leads_that_is_short_of_room_for_metadata() {
    let cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let node = cluster.nodes().iter().max_by_key(|node| leads(node)).unwrap();
    assert!(leads(node) > 0);
    leave_reserve(node);
    let handing_over = async {
        while leads(node) > 0 {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let handed = tokio::time::timeout(PATIENCE, handing_over).await;
    assert!(handed.is_ok(), "it leads {} ranges", leads(node));
    // two of three have room
    let content = Content::of_key("goes-on", 0, SMALL_BYTES);
    Ledger::default().put(&client, 0, "goes-on", content).await;
}

/// Objects in six shards: one lies on each node.
async fn put_some(ledger: &mut Ledger, client: &Client, prefix: &str) {
    for gateway in 0..6 {
        let key = format!("{prefix}/{gateway}");
        ledger.put(client, gateway, &key, Content::of_key(&key, 0, 700 << 10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d1_disks_that_write_by_halves_or_can_only_be_read_lose_nothing_and_hold_up_no_write() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    // a log that fails ends its node, and the others are known to do without one
    let mut nodes = cluster.nodes().iter();
    let bad = nodes.position(|node| !node.has(Role::Meta) && !node.has(Role::Gateway)).unwrap();
    let mut ledger = Ledger::default();
    for trouble in ["halves", "read-only"] {
        put_some(&mut ledger, &client, &format!("{trouble}/before")).await;
        let node = &cluster.nodes()[bad];
        let faults = node.faults().unwrap();
        match trouble {
            "halves" => faults.add(Fault::always(Operation::Write, Trouble::Short).on("/seg/")),
            _ => faults.remount_read_only(),
        }
        let is_suspect = || {
            let reports = node.running().unwrap().data().unwrap().disk_reports();
            reports.iter().any(|report| report.condition.word() == "suspect")
        };
        // as long as gateways do without the node, because it has just come back, none of its disks is written to
        let writing = async {
            for round in 0.. {
                put_some(&mut ledger, &client, &format!("{trouble}/after-{round}")).await;
                if is_suspect() {
                    break;
                }
            }
        };
        let noticed = tokio::time::timeout(PATIENCE, writing).await;
        assert!(noticed.is_ok(), "{trouble}: no write has met it");
        assert_eq!(ledger.losses(&client).await, Vec::<String>::new(), "{trouble}");

        // it is mended, and its node starts on what the disk has
        cluster.power_off_one(bad, CutStyle::DropAll).await.unwrap();
        cluster.start_all().await.unwrap();
        assert_eq!(ledger.losses(&client).await, Vec::<String>::new(), "after {trouble}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_node_whose_metadata_has_failed_does_not_become_ready_because_others_serve() {
    let cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    let voter = cluster.nodes().iter().find(|node| node.has(Role::Meta)).unwrap();
    let node = voter.running().unwrap();
    assert_eq!(node.not_ready(), Vec::<String>::new());
    voter.disk().fail_syncs(Some(&voter.config().meta_dir()));
    let failing = async {
        // each of these is synced by every voter of the root
        for number in 0.. {
            drop(client.create_bucket(&format!("bucket-{number}")).await);
            if node.failure().is_some() && !node.not_ready().is_empty() {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, failing).await.expect("its log does not fail");
    let serving = async {
        while client.create_bucket(BUCKET).await.is_err() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, serving).await.expect("the others do not serve");
    // it looks at the ranges once a second
    for _ in 0..60 {
        assert_ne!(node.not_ready(), Vec::<String>::new());
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

//! How often inline content is copied, and with how many reads.

use super::counted::counting_reads;
use super::split::CHILD;
use super::*;
use ashlar_host::{CutStyle, Disk, SimDisk};
use std::ops::Range;
use std::sync::atomic::Ordering;

const ONLY: NodeId = NodeId(1);

/// Keys are not in the order of their numbers.
fn key(number: u64) -> String {
    format!("k-{:03}", number * 919 % 1000)
}

async fn start(host: Host, snapshot_log_bytes: u64) -> Cluster {
    let cluster = Cluster { engine: Engine::Journal, snapshot_log_bytes, ..Cluster::on(host, 1) };
    let cluster = cluster.booted().await;
    cluster.open_bucket().await;
    cluster
}

async fn write(cluster: &Cluster, numbers: Range<u64>, bytes: usize) {
    for number in numbers {
        let RangeOp::Put(op) = put(&key(number), number) else { panic!("it is a put") };
        let content = Content { extents: Vec::new(), tail: vec![7; bytes].into() };
        cluster.execute(RangeOp::Put(Box::new(Put { content, ..*op }))).await.expect("written");
    }
}

fn snapshot_index(cluster: &Cluster) -> Option<u64> {
    cluster.nodes[&ONLY].meta.status().iter().find(|status| status.range == RANGE)?.snapshot
}

/// A range with 120 objects, whose log is three times as large as its first and only snapshot.
async fn grown(disk: &SimDisk) -> Cluster {
    let cluster = start(Host::real().with_disk(Arc::new(disk.clone())), 30 * 8000).await;
    write(&cluster, 0..30, 8000).await;
    cluster.wait("the first snapshot", |cluster| snapshot_index(cluster).is_some()).await;
    let first = snapshot_index(&cluster);
    write(&cluster, 30..120, 8000).await;
    // The node checks four times in this period whether a snapshot is due.
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    assert_eq!(snapshot_index(&cluster), first);
    cluster
}

#[tokio::test]
async fn r8_new_content_causes_no_second_snapshot_and_is_rebuilt_from_the_log() {
    let disk = SimDisk::new();
    let mut cluster = grown(&disk).await;
    cluster.kill(ONLY).await;
    disk.cut(CutStyle::DropAll);
    disk.remove_dir_all(&cluster.dir(ONLY).join("map")).expect("removed");
    cluster.boot(ONLY).await;
    for number in 0..120 {
        assert_eq!(cluster.get(&key(number)).await, Some(number));
    }
    cluster.sums_are_those_of_the_rows();
    cluster.stop_all().await;
}

#[tokio::test]
async fn l1_deletions_a_split_and_further_growth_each_cause_the_deferred_snapshot() {
    for cause in ["deletions", "split", "growth"] {
        let mut cluster = grown(&SimDisk::new()).await;
        let first = snapshot_index(&cluster);
        match cause {
            "deletions" => {
                for number in 0..30 {
                    cluster.execute(delete(&key(number))).await.expect("deleted");
                }
            }
            "split" => cluster.split("k-95").await,
            _ => write(&cluster, 120..185, 8000).await,
        }
        cluster.wait(cause, |cluster| snapshot_index(cluster) > first).await;
        cluster.stop_all().await;
    }
}

/// A file of the simulated value log holds about 50 of these values.
#[tokio::test]
async fn exports_splits_and_snapshots_read_many_values_at_once() {
    const OBJECTS: u64 = 600;
    let (host, reads) = counting_reads(SimDisk::new(), "values");
    let mut cluster = start(host, 64 << 20).await;
    write(&cluster, 0..OBJECTS, 100).await;
    let assert_few_reads = |what: &str| {
        let calls = reads.calls.swap(0, Ordering::Relaxed);
        println!("{what}: {calls} reads");
        assert!((1..OBJECTS / 10).contains(&calls), "{what}: {calls} reads");
    };
    let source = cluster.nodes[&ONLY].meta.archive_source(RANGE).expect("it leads");
    let mut base = source.base().expect("a base");
    while base.next_part().expect("read").is_some() {}
    assert_few_reads("export");
    cluster.sums_are_those_of_the_rows();
    assert_few_reads("recount");
    cluster.split("k").await;
    let snapshot = cluster.dir(ONLY).join(format!("snapshots/range-{}.snapshot", CHILD.0));
    cluster.wait("the child's snapshot", |cluster| cluster.host.disk.exists(&snapshot)).await;
    assert_few_reads("split and snapshot");
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_export_has_small_parts_and_the_bytes_of_a_snapshot() {
    let mut cluster = start(Host::real().with_disk(Arc::new(SimDisk::new())), 64 << 20).await;
    write(&cluster, 0..300, 8000).await;
    cluster.split("k").await;
    let path = cluster.dir(ONLY).join(format!("snapshots/range-{}.snapshot", CHILD.0));
    cluster.wait("the child's snapshot", |cluster| cluster.host.disk.exists(&path)).await;
    assert_eq!(cluster.get_of(CHILD, &key(7)).await, Some(7));
    let source = cluster.nodes[&ONLY].meta.archive_source(CHILD).expect("it leads");
    let (mut base, mut exported) = (source.base().expect("a base"), Vec::new());
    while let Some(part) = base.next_part().expect("read") {
        assert!(part.len() < 512 << 10);
        exported.extend_from_slice(&part);
    }
    let snapshot = cluster.host.disk.read(&path).expect("read");
    // The headers may name different entries.
    assert!(exported.len() > 300 * 8000 && exported[200..] == snapshot[200..]);
    cluster.stop_all().await;
}

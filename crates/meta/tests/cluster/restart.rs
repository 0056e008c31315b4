//! What a start reads, and which files it trusts.

use super::counted::counting_reads;
use super::disk::put_much;
use super::*;
use ashlar_host::{Disk, RealDisk};
use std::sync::atomic::Ordering;

const ONLY: NodeId = NodeId(1);

fn snapshot_path(cluster: &Cluster) -> PathBuf {
    cluster.dir(ONLY).join("snapshots").join("range-1.snapshot")
}

fn snapshot_bytes(cluster: &Cluster) -> u64 {
    RealDisk.open(&snapshot_path(cluster), OpenMode::Read).and_then(|file| file.len()).unwrap_or(0)
}

/// One node whose snapshot is larger than `bytes`, and its number of objects. After a restart, log growth causes no more snapshots.
async fn with_snapshot(host: Host, bytes: u64) -> (Cluster, u64) {
    let cluster = Cluster { snapshot_log_bytes: bytes + bytes / 8, ..Cluster::on(host, 1) };
    let mut cluster = cluster.booted().await;
    cluster.open_bucket().await;
    let objects = cluster.snapshot_log_bytes / INLINE_BYTES_MAX as u64 + 1;
    for number in 0..objects {
        cluster.execute(put_much(&format!("k-{number}"), number)).await.expect("written");
    }
    cluster.wait("a snapshot", |cluster| snapshot_bytes(cluster) > bytes).await;
    cluster.snapshot_log_bytes = 64 << 20;
    (cluster, objects)
}

const DAMAGE: [u8; 6] = *b"rotten";
const DAMAGE_AT: u64 = 600_000;

async fn stopped_with_damaged_snapshot() -> (Cluster, u64) {
    let (mut cluster, objects) = with_snapshot(Host::real(), 1 << 20).await;
    cluster.stop(ONLY).await;
    let file = RealDisk.open(&snapshot_path(&cluster), OpenMode::ReadWrite).expect("a snapshot");
    file.write_at(&DAMAGE, DAMAGE_AT).expect("written");
    (cluster, objects)
}

/// The runtime has one thread, so the background verification cannot begin before the count is taken.
#[tokio::test]
async fn a_start_reads_only_the_header_of_a_large_snapshot() {
    for bytes in [1 << 20, 3 << 20] {
        let (host, reads) = counting_reads(RealDisk, "range-1.snapshot");
        let read = &reads.bytes;
        let (mut cluster, _) = with_snapshot(host, bytes).await;
        for is_clean in [false, true] {
            if is_clean {
                cluster.stop(ONLY).await;
            } else {
                cluster.kill(ONLY).await;
            }
            read.store(0, Ordering::Relaxed);
            cluster.boot(ONLY).await;
            let at_start = read.swap(0, Ordering::Relaxed);
            assert!((1..256).contains(&at_start), "{at_start} of {bytes} bytes");
            assert_eq!(cluster.get("k-7").await, Some(7));
            let is_read =
                |cluster: &Cluster| read.load(Ordering::Relaxed) >= snapshot_bytes(cluster);
            cluster.wait("the background verification", is_read).await;
        }
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn r8_a_snapshot_found_damaged_after_the_start_is_replaced_from_the_store() {
    let (mut cluster, objects) = stopped_with_damaged_snapshot().await;
    cluster.boot(ONLY).await;
    let is_replaced = |cluster: &Cluster| {
        let file = RealDisk.open(&snapshot_path(cluster), OpenMode::Read).expect("a snapshot");
        let mut found = DAMAGE;
        file.read_exact_at(&mut found, DAMAGE_AT).expect("read");
        found != DAMAGE
    };
    cluster.wait("a new snapshot", is_replaced).await;
    cluster.stop(ONLY).await;
    RealDisk.remove_dir_all(&cluster.dir(ONLY).join("map")).expect("removed");
    cluster.boot(ONLY).await;
    for number in 0..objects {
        assert_eq!(cluster.get(&format!("k-{number}")).await, Some(number));
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn r8_a_large_damaged_snapshot_is_not_installed_when_the_store_is_lost() {
    let (mut cluster, _) = stopped_with_damaged_snapshot().await;
    RealDisk.remove_dir_all(&cluster.dir(ONLY).join("map")).expect("removed");
    cluster.boot(ONLY).await;
    let damaged = cluster.damaged(ONLY);
    assert!(
        matches!(&damaged[..], [one] if one.range == RANGE && one.why.contains("checksum")),
        "{damaged:?}"
    );
    cluster.stop_all().await;
}

#[tokio::test]
async fn r8_a_store_that_is_ahead_of_an_intact_log_is_rebuilt() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.wait("all replicas have caught up", Cluster::is_level).await;
    let node = NodeId(3);
    let (log, older_log) = (cluster.dir(node).join("wal"), cluster.directory.path().join("older"));
    cluster.stop(node).await;
    cluster.copy_dir(&log, &older_log);
    cluster.boot(node).await;
    let written = cluster.put("key", 1).await.index;
    cluster
        .wait("the write is applied", |cluster| {
            cluster.status(node, RANGE).applied >= Some(written)
        })
        .await;
    cluster.stop(node).await;
    cluster.stop_all().await;

    RealDisk.remove_dir_all(&log).expect("removed");
    cluster.copy_dir(&older_log, &log);
    cluster.boot(node).await;
    let applied = cluster.status(node, RANGE).applied;
    assert!(applied < Some(written), "{applied:?} is not in the log");

    cluster.boot(NodeId(1)).await;
    cluster.boot(NodeId(2)).await;
    assert_eq!(cluster.get("key").await, Some(1));
    cluster.converge().await;
    cluster.stop_all().await;
}

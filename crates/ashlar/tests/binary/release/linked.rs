//! The binary opens three linked clusters of commit 6d50f151, and completes the work that they left.
//!
//! `east` is the primary site and `west` the secondary. `other` is the destination of a replication rule and the source of
//! an open migration. Each has changes that the others lack. A webhook has received none of its events.

mod cluster;
mod webhook;

use super::fixture::assert_replays;
use crate::support::{Process, eventually};
use cluster::{Cluster, Clusters};
use serde_json::Value;
use std::fs;
use webhook::Webhook;

const REQUESTS: &str = include_str!("6d50f151/requests.jsonl");

/// One test covers all features, because only one copy of the fixture can run at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_clusters_resume_their_work_and_the_backup_stays_restorable() {
    let Clusters { east, west, other, .. } = &Clusters::unpack();
    let mut values = fs::read_dir(east.path("d1/node/meta/map/values")).unwrap();
    assert!(values.any(|file| file.unwrap().metadata().unwrap().len() > 5000));
    let webhook = Webhook::start().await;
    let node = east.spawn().ready();
    assert_replays(REQUESTS, &east.s3_address()).await;
    east.s3("DELETE", "/plain/deleted-by-test", &[]).await;

    let peers = [west.spawn(), other.spawn()].map(Process::ready);
    check_feed(east).await;
    check_history(east).await;
    check_queries(east).await;
    check_migration(east).await;
    check_replication(east, other).await;
    check_notifications(&webhook);
    check_sites(east, west).await;
    east.check_consistency();
    node.stop();
    drop(peers);
    check_backup(east).await;
}

#[tokio::test]
async fn the_archive_recovers_the_metadata() {
    check_recovery(&Clusters::unpack().east).await;
}

mod deep {
    use super::{Clusters, check_backup, check_recovery};

    #[tokio::test]
    async fn the_backup_stays_restorable_after_a_recovery() {
        let Clusters { east, .. } = &Clusters::unpack();
        check_recovery(east).await;
        check_backup(east).await;
    }
}

async fn check_recovery(east: &Cluster) {
    east.remove_metadata();
    fs::remove_dir_all(east.path("d1/node")).unwrap();
    east.run("recover --config node.toml --yes");
    let _node = east.spawn().ready();
    east.run("cluster confirm-restore");
    assert_replays(REQUESTS, &east.s3_address()).await;
    east.check_consistency();
}

async fn check_feed(east: &Cluster) {
    east.put("/events/new").await;
    let output = east.run("watch events --once --cursor-file cursor --json");
    let changes = output.lines().map(|line| serde_json::from_str(line).unwrap());
    assert_eq!(
        events(changes, "/key", "/event"),
        ["new ObjectCreated:Put", "unread ObjectCreated:Put", "unread ObjectRemoved:Delete"]
    );
}

fn check_notifications(webhook: &Webhook) {
    let expected = [
        "new ObjectCreated:Put",
        "read ObjectCreated:Put",
        "unread ObjectCreated:Put",
        "unread ObjectRemoved:Delete",
    ];
    let received = || {
        let mut received =
            events(webhook.messages(), "/Records/0/s3/object/key", "/Records/0/eventName");
        // Delivery is at least once.
        received.dedup();
        received
    };
    assert!(eventually(|| received() == expected), "{:?}", received());
}

/// Sorted lines of the form `KEY EVENT`, from the fields at two JSON pointers.
fn events(messages: impl IntoIterator<Item = Value>, key: &str, event: &str) -> Vec<String> {
    let describe = |message: Value| {
        [key, event].map(|field| message.pointer(field).unwrap().as_str().unwrap()).join(" ")
    };
    let mut lines: Vec<_> = messages.into_iter().map(describe).collect();
    lines.sort();
    lines
}

async fn check_history(east: &Cluster) {
    east.run("bucket restore history --at first");
    assert_eq!(east.run("find history"), "changed\nremoved\n");
    east.check_object("history/changed", 100_000).await;
    east.check_object("history/removed", 2000).await;
}

async fn check_queries(east: &Cluster) {
    assert_eq!(east.run("find plain --tag number=2"), "value-2\n");
    let transformed = east.s3("GET", "/events/read", &[("transform", "upper")]).await;
    assert_eq!(transformed, "EVENTS/READ");
    east.run("inventory run plain all");
    assert_eq!(east.run("find reports --name manifest.json").lines().count(), 1);
}

async fn check_migration(east: &Cluster) {
    east.run("migrate switch");
    east.run("migrate finish");
    east.check_object("migrated/copied", 100_000).await;
    east.check_object("migrated/uncopied", 20_000).await;
}

async fn check_replication(east: &Cluster, other: &Cluster) {
    east.put("/replicated/new").await;
    let keys = || other.run("find replicated");
    assert!(eventually(|| keys() == "new\nsent\nunsent\n"), "{}", keys());
    other.check_object("replicated/unsent", 100_000).await;
    east.run("replication compare replicated other/replicated");
}

async fn check_sites(east: &Cluster, west: &Cluster) {
    east.run("site status --wait 100");
    east.run("site compare");
    east.check_object("reports/from-west", 20_000).await;
    west.check_object("replicated/unsent", 100_000).await;
    west.check_object("plain/encrypted", 700).await;
    west.run("user show unsent");
    west.run("site promote");
    west.s3("PUT", "/promoted", &[]).await;
    assert_eq!(east.report("site status")["role"], "secondary");
}

/// The release saved the backup with `--keep-deleted`.
async fn check_backup(east: &Cluster) {
    east.remove_metadata();
    east.run("cluster snapshot restore backup");
    let _node = east.spawn().ready();
    east.check_object("plain/deleted-by-release", 100_000).await;
    east.check_object("plain/deleted-by-test", 100_000).await;
    east.check_consistency();
}

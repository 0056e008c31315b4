//! A restore continues while the cluster raises its apply versions.

use crate::cluster::{Cluster, put, until};
use crate::proxy::Proxy;
use ashlar_client::Client;
use ashlar_flow::history::{RestorePlan, start_restore};
use ashlar_types::history::{Compare, Origin, RestoreState, Selection, Side};
use ashlar_types::*;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

const KEYS: u64 = 900;

async fn raise(client: &Client, to: ApplyVersions) {
    until("the versions are raised", async || {
        let base = client.map_now().await.unwrap().epoch;
        client.raise_apply_versions(base, to).await.is_ok()
    })
    .await;
    client.raise_ranges(to.ranges).await.unwrap();
}

/// Apply version 15 changes the fingerprints of objects, including those that the restore has already compared.
#[tokio::test(start_paused = true)]
async fn only_changes_by_clients_are_conflicts() {
    let proxy = Arc::<Proxy>::default();
    // The cluster raises its versions only if every node reports its own.
    proxy.refused.lock().extend((0..3).map(|node| (node, "Metadata/Versions", Code::Unavailable)));
    let cluster = Cluster::start(1, Some(&proxy)).await;
    let client = cluster.client();
    let previous = ApplyVersions { root: UNDO_VERSIONS.root - 1, ranges: UNDO_VERSIONS.ranges - 1 };
    raise(client, previous).await;
    let bucket =
        client.create_bucket(&BucketName::parse("bucket").unwrap(), "owner").await.unwrap();
    let empty = Box::pin(client.create_snapshot(&bucket, "empty", Origin::Manual)).await.unwrap();
    let key = |number: u64| KeyPoint::new(bucket.row.bucket, number.to_string());
    for keys in Vec::from_iter((0..KEYS).map(key)).chunks(100) {
        let puts = keys.iter().map(|at| put(client, at, Content::default(), None));
        try_join_all(puts).await.unwrap();
    }
    assert_eq!(client.apply_versions().await.unwrap(), previous);

    let all = Selection::Prefix(String::new());
    let plan = RestorePlan::new(empty.point(), "empty".to_owned(), all, "test".to_owned());
    Box::pin(start_restore(&cluster.operator, client, &bucket, plan)).await.unwrap();
    let exists = async |key: &str| {
        let (sides, key) = ([Side::Empty, Side::Present], Selection::Key(key.to_owned()));
        let compare = Compare::new(bucket.row.bucket, sides, key, Vec::new());
        !client.compare_history(compare).await.unwrap().differences.is_empty()
    };
    // `until` pauses for longer than the whole restore takes.
    let first_deletion = async { while exists("0").await {} };
    cluster.operator.clock.timeout(Duration::from_secs(100), first_deletion).await.unwrap();
    raise(client, UNDO_VERSIONS).await;
    assert!(exists("7").await, "the versions were raised too late");
    // The storage class is only in the part of the fingerprint that the new version changes.
    let change = AttributeChange::Put(Attribute::StorageClass("STANDARD_IA".to_owned()));
    let (at, bucket_epoch) = (key(7), Epoch(1));
    let op = ChangeAttribute { at: at.clone(), bucket_epoch, version: None, guard: None, change };
    client.execute(None, &at, RangeOp::ChangeAttribute(Box::new(op))).await.unwrap();

    let stored = async || client.history(&bucket).await.unwrap().restore.unwrap();
    until("the restore ends", async || !stored().await.is_running()).await;
    let done = stored().await.progress;
    assert_eq!((done.state, done.deleted, done.conflicts), (RestoreState::Finished, KEYS - 1, 1));
    assert!(exists("7").await, "the restore overwrote a client's change");
}

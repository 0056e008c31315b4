//! A change of a bucket's row reaches all its ranges, or is not reported as successful.

use super::fake::{BUCKET, FakeCluster};
use ashlar_client::Failure;
use ashlar_types::*;
use std::time::Duration;

/// A versioned bucket that spans two ranges.
pub(crate) fn letters() -> Bucket {
    let row = BucketRow {
        bucket: BUCKET,
        epoch: Epoch(5),
        state: BucketState::Open,
        versioning: Versioning::On,
    };
    let name = BucketName::parse("letters").unwrap();
    Bucket { name, owner: "me".to_owned(), created_ms: 1, row }
}

/// The bucket rows that the ranges have received, in order.
fn rows_told(cluster: &FakeCluster) -> Vec<BucketRow> {
    cluster.with(|shared| {
        let ops = shared.arrived.iter().map(|(_, command)| &command.op);
        let told = ops.filter_map(|op| match op {
            RangeOp::SetBucket(row) => Some(row.clone()),
            _ => None,
        });
        told.collect()
    })
}

/// Otherwise a range that was fenced before it learnt of versioning would keep its old state for
/// ever (C9).
#[tokio::test]
async fn c9_a_deletion_that_is_taken_back_tells_every_range_the_whole_row() {
    let cluster = FakeCluster::start(&[]).await;
    let bucket = letters();
    cluster.with(|shared| {
        shared.bucket = Some(bucket.clone());
        shared.keys.insert(b"a".to_vec());
    });
    let end = cluster.client.delete_bucket(&bucket.name).await;
    assert!(matches!(end, Err(Failure::Refused(Refusal::BucketNotEmpty))), "{end:?}");
    let row = BucketRow { epoch: Epoch(7), ..bucket.row };
    assert_eq!(rows_told(&cluster), [row.clone(), row]);
}

/// A rollback cannot restore the uploads that a fence has aborted, so a 409 would hide an effect.
#[tokio::test]
async fn c7_no_range_is_fenced_for_a_bucket_that_is_known_to_have_objects() {
    let cluster = FakeCluster::start(&[]).await;
    let bucket = letters();
    cluster.with(|shared| {
        shared.bucket = Some(bucket.clone());
        shared.counted = 1;
    });
    let end = cluster.client.delete_bucket(&bucket.name).await;
    assert!(matches!(end, Err(Failure::Refused(Refusal::BucketNotEmpty))), "{end:?}");
    cluster.with(|shared| {
        assert!(shared.arrived.is_empty(), "{:?}", shared.arrived);
        assert_eq!(shared.bucket, Some(bucket), "nobody was told that it is being deleted");
    });
}

/// A fence aborts uploads, so none is set while a range may still report objects.
#[tokio::test]
async fn c7_all_ranges_refuse_a_bucket_before_any_is_fenced() {
    let cluster = FakeCluster::start(&[]).await;
    let bucket = letters();
    cluster.with(|shared| {
        shared.bucket = Some(bucket.clone());
        shared.ranges_apply_by = Some(REFUSED_BUCKETS_APPLY_VERSION);
        shared.keys.insert(b"a".to_vec());
    });
    let asked = || {
        cluster.with(|shared| {
            let arrived = std::mem::take(&mut shared.arrived);
            let asked = arrived.into_iter().filter_map(|(_, command)| match command.op {
                RangeOp::RefuseBucket { .. } => Some("refuse"),
                RangeOp::FenceBucket { .. } => Some("fence"),
                _ => None,
            });
            asked.collect::<Vec<_>>()
        })
    };
    let end = cluster.client.delete_bucket(&bucket.name).await;
    assert!(matches!(end, Err(Failure::Refused(Refusal::BucketNotEmpty))), "{end:?}");
    assert_eq!(asked(), ["refuse", "refuse"], "the bucket has two ranges");
    cluster.with(|shared| shared.keys.clear());
    cluster.client.delete_bucket(&bucket.name).await.unwrap();
    assert_eq!(asked(), ["refuse", "refuse", "fence", "fence"]);
}

/// Once the root has raised the version, bucket deletions send all ranges commands that only that
/// version supports.
#[tokio::test]
async fn l1_all_ranges_are_told_together_that_they_apply_by_a_later_version() {
    let cluster = FakeCluster::start(&[]).await;
    let interval = Interval { start: KeyPoint::new(BucketId(BUCKET.0 + 1), []), end: None };
    let ended = RangeDescriptor { id: RangeId(9), epoch: Epoch(1), interval, voters: vec![] };
    cluster.with(|shared| shared.ranges.push(ended));
    cluster.client.raise_ranges(REFUSED_BUCKETS_APPLY_VERSION).await.unwrap();
    let told = cluster.with(|shared| {
        let ops = shared.arrived.iter().map(|(_, command)| command.op.clone());
        ops.collect::<Vec<_>>()
    });
    let raise = RangeOp::RaiseApplyVersion { version: REFUSED_BUCKETS_APPLY_VERSION };
    assert_eq!(told, [raise.clone(), raise], "one that has ended is nobody's");
}

#[tokio::test(start_paused = true)]
async fn however_many_ranges_there_are_few_are_told_of_a_version_at_once_and_all_in_the_end() {
    const RANGES: u64 = 100;
    let cluster = FakeCluster::start_in_memory().await;
    let start = |id: u64| KeyPoint::new(BUCKET, id.to_be_bytes());
    let range = |id: u64| RangeDescriptor {
        id: RangeId(id),
        epoch: Epoch(1),
        interval: Interval {
            start: if id == 1 { KeyPoint::least() } else { start(id) },
            end: (id < RANGES).then(|| start(id + 1)),
        },
        voters: vec![NodeId(11), NodeId(12)],
    };
    cluster.with(|shared| {
        shared.ranges = (1..=RANGES).map(range).collect();
        shared.ignore_duties = (1..=RANGES).map(RangeId).collect();
    });
    let told = || cluster.with(|shared| std::mem::take(&mut shared.arrived).len());
    let raise = || cluster.client.raise_ranges(REFUSED_BUCKETS_APPLY_VERSION);
    let soon = Duration::from_millis(100);
    assert!(cluster.host.clock.timeout(soon, raise()).await.is_err());
    let at_once = told();
    assert!((1..=32).contains(&at_once), "{at_once}");
    cluster.with(|shared| shared.ignore_duties = [RangeId(1)].into());
    assert!(cluster.host.clock.timeout(soon, raise()).await.is_err());
    assert_eq!(told(), 100, "one that does not answer keeps no other from being told");
    cluster.with(|shared| {
        shared.ignore_duties.clear();
        shared.refuse_duties.insert(RangeId(5), Refusal::Unsupported);
    });
    let end = raise().await;
    assert!(matches!(end, Err(Failure::Refused(Refusal::Unsupported))), "{end:?}");
    assert_eq!(told(), 100, "one that refuses keeps no other from being told");
}

/// The root leader completes slow deletions, because their initiator may have died. A second client
/// that deletes the bucket does so too, but then only one of the two succeeds (C11).
#[tokio::test]
async fn c7_a_deletion_that_was_ended_for_a_client_is_its_success() {
    for is_client in [false, true] {
        let cluster = FakeCluster::start(&[]).await;
        let name = letters().name;
        cluster.with(|shared| {
            shared.bucket = Some(letters());
            shared.ends_later = true;
        });
        let other = async {
            while cluster.with(|shared| shared.ends_later) {
                cluster.host.clock.sleep(Duration::from_millis(1)).await;
            }
            let begun = cluster.client.buckets_being_deleted().await.unwrap();
            match is_client {
                true => cluster.client.delete_bucket(&name).await.unwrap(),
                false => cluster.client.finish_deletion(&begun[0]).await.unwrap(),
            }
        };
        let (end, ()) = futures::join!(cluster.client.delete_bucket(&name), other);
        match is_client {
            true => assert!(matches!(end, Err(Failure::Root(RootRefusal::NoSuchBucket)))),
            false => end.unwrap(),
        }
    }
}

#[tokio::test]
async fn c7_a_switch_of_which_not_every_range_has_heard_is_unknown_and_may_be_said_again() {
    let cluster = FakeCluster::start(&[]).await;
    let bucket = letters();
    cluster.with(|shared| {
        shared.bucket = Some(bucket.clone());
        shared.refuse_duties.insert(RangeId(2), Refusal::Unsupported);
    });
    let switch = || cluster.client.set_versioning(&bucket.name, Versioning::Suspended);
    let half = switch().await;
    assert!(matches!(half, Err(Failure::Unknown { .. })), "the first range goes by it: {half:?}");
    cluster.with(|shared| shared.refuse_duties.clear());
    let whole = switch().await.unwrap();
    assert_eq!(whole.row.versioning, Versioning::Suspended);
    assert_eq!(rows_told(&cluster)[2..], [whole.row.clone(), whole.row]);
}

/// A range that holds a slice is never merged away, even if it is empty.
#[tokio::test]
async fn a_bucket_that_is_gone_leaves_no_range_a_slice_of_its_quota() {
    let cluster = FakeCluster::start(&[]).await;
    let bucket = letters();
    let quota = BucketQuota { limit: Some(9), number: 3, ..BucketQuota::none(BUCKET) };
    cluster.with(|shared| {
        shared.bucket = Some(bucket.clone());
        shared.quota = Some(quota);
    });
    cluster.client.delete_bucket(&bucket.name).await.unwrap();
    let steps: Vec<SliceStep> = cluster.with(|shared| {
        let ops = shared.arrived.iter().map(|(_, command)| &command.op);
        let steps = ops.filter_map(|op| match op {
            RangeOp::ChangeSlice(step) => Some(step.clone()),
            _ => None,
        });
        steps.collect()
    });
    let last = |at| SliceStep { at, number: LAST_SLICE_STEP, change: SliceChange::End };
    let starts = [KeyPoint::new(BUCKET, []), KeyPoint::new(BUCKET, *b"m")];
    assert_eq!(steps, starts.map(last));
}

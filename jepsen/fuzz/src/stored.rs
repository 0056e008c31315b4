//! Everything that is sent or stored as a versioned value: bytes are a value or an error, and a value that was read
//! is written as bytes that say the same.

use ashlar::audit::AuditReport;
use ashlar::bucket_profile::{AskProfile, ProfileReport, Redundancy};
use ashlar::bucket_usage::{BucketsReport, SetQuota};
use ashlar::disk_change::{ChangeDisks, DiskStep, DisksChange};
use ashlar::jobs::{ChangePause, JobsReport, NodeJobs};
use ashlar::meta_check::{RangeReport, VersionsReport};
use ashlar::operator::SplitRange;
use ashlar::replica_change::ChangeReplicas;
use ashlar_catalog_bench::{Sender, bucket_row};
use ashlar_types::{
    ApplyVersions, Batch, Bucket, BucketId, BucketName, BucketQuota, BucketRow, ClusterMap,
    CollectShards, Command, CommandReply, DiskAnswer, DiskId, DiskQuery, Epoch, Estate, KeyPoint,
    ListShards, NodeId, NodeVersions, Pauses, Profile, RangeAnswer, RangeDescriptor, RangeId,
    RangeOp, RangeQuery, Removal, ReplicaMove, ReplicaReport, RootAnswer, RootBatch, RootCommand,
    RootOutcome, RootQuery, ShardsCollected, ShardsListed, Versioned, Versioning, WorkKind, decode,
    encode,
};

fn check<T: Versioned>(bytes: &[u8]) {
    let Ok(value) = decode::<T>(bytes) else { return };
    let written = encode(&value);
    let again = decode::<T>(&written);
    let again = again.unwrap_or_else(|error| panic!("{} does not read itself: {error}", T::NAME));
    assert_eq!(encode(&again), written, "{} says something else when it is written again", T::NAME);
}

macro_rules! kinds {
    ($($kind:ty),* $(,)?) => { [$(check::<$kind>),*] };
}

/// Where [`reports`] begin.
const FIRST_REPORT: u8 = 26;
const KINDS: [fn(&[u8]); 41] = kinds![
    Batch,
    Command,
    CommandReply,
    RangeDescriptor,
    RangeQuery,
    RangeAnswer,
    ClusterMap,
    RootBatch,
    RootQuery,
    RootAnswer,
    RootOutcome,
    BucketQuota,
    ReplicaReport,
    ReplicaMove,
    Estate,
    NodeVersions,
    ListShards,
    ShardsListed,
    CollectShards,
    ShardsCollected,
    DiskQuery,
    DiskAnswer,
    RootCommand,
    Bucket,
    BucketRow,
    Pauses,
    AuditReport,
    AskProfile,
    ProfileReport,
    BucketsReport,
    SetQuota,
    ChangeDisks,
    DisksChange,
    ChangePause,
    JobsReport,
    NodeJobs,
    RangeReport,
    VersionsReport,
    SplitRange,
    ChangeReplicas,
    Removal,
];

/// The first byte says of which kind the others are.
pub(crate) fn run(input: &[u8]) {
    let Some((&kind, bytes)) = input.split_first() else { return };
    KINDS[usize::from(kind) % KINDS.len()](bytes);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut sender = Sender::new(3);
    let at = |key: &str| KeyPoint::new(BucketId(7), key);
    let open =
        Command { caller: None, op: RangeOp::SetBucket(bucket_row(BucketId(7), Versioning::On)) };
    let commands = vec![open, sender.put(at("a/b")), sender.delete(at("a"))];
    let batch = encode(&Batch { epoch: Epoch(2), proposed_ms: 1_700_000_000_000, commands });
    let batches = (0..KINDS.len())
        .map(|kind| [&[u8::try_from(kind).unwrap_or_default()], batch.as_slice()].concat());
    let reports = (FIRST_REPORT..).zip(reports());
    batches.chain(reports.map(|(kind, bytes)| [&[kind], &bytes[..]].concat())).collect()
}

/// What operators ask and are told, one of each, in the order of [`KINDS`].
fn reports() -> [Vec<u8>; 14] {
    let bucket = || BucketName::parse("bucket").expect("a good name");
    let profile = Profile::RS_4_2;
    let now = Redundancy { profile, own: true, disks: 2, nodes: 2, zones: 0 };
    let (node, range, why) = (NodeId(1), RangeId(1), || "why".to_owned());
    [
        encode(&AuditReport::default()),
        encode(&AskProfile { bucket: bucket(), wish: None }),
        encode(&ProfileReport {
            now,
            then: Some(now),
            refusals: vec![why()],
            done: false,
            held: Vec::new(),
        }),
        encode(&BucketsReport { buckets: Vec::new(), profiles: [(bucket(), profile)].into() }),
        encode(&SetQuota { bucket: bucket(), limit: Some(9) }),
        encode(&ChangeDisks { disks: vec![DiskId(3)], step: DiskStep::Drain, dry_run: true }),
        encode(&DisksChange::default()),
        encode(&ChangePause::Resume(WorkKind::Scrub)),
        encode(&JobsReport {
            jobs: Vec::new(),
            pauses: Pauses::default(),
            time_ms: 5,
            silent: vec![node],
            knows_moves: true,
        }),
        // of a node, by itself: its id, no work, and that it knows of moves
        vec![1, 1, 0, 1],
        encode(&RangeReport { range, replicas: vec![(node, Err(why()))] }),
        encode(&VersionsReport {
            used: ApplyVersions::FIRST,
            nodes: vec![(node, Err(why()))],
            behind: vec![(range, Ok(2))],
        }),
        encode(&SplitRange::Middle(range)),
        encode(&ChangeReplicas::RemoveNode(node)),
    ]
}

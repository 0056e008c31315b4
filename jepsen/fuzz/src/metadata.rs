//! The rows of a small cluster's metadata, as entries have made them: what other targets damage.

use ashlar_catalog::{OrderedMap, Root, Writes, descriptor_in};
use ashlar_catalog_bench::{BUCKET_EPOCH, Sender, Table};
use ashlar_map::MemMap;
use ashlar_types::identity::{IdentityChange, User};
use ashlar_types::journal::IdentityOp;
use ashlar_types::{
    Attribute, Attributes, BucketId, BucketName, BucketSetting, ClusterId, Command, CompleteUpload,
    Content, CreateUpload, Description, Disk, DiskId, DiskState, Etag, Extent, ExtentId,
    Generation, KeyPoint, Node, NodeId, ObjectId, PartSummary, PutPart, RangeDescriptor, RangeId,
    RangeOp, Role, RootBatch, RootCommand, RootOp, SettingChange, SliceChange, SliceStep, Slot,
    SplitAt, Tags, UploadId, UploadRecord, Versioning, WorkKind, WriteCondition,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

pub(crate) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The range that has all keys.
pub(crate) const RANGE: RangeId = RangeId(1);
pub(crate) const BUCKET: BucketId = BucketId(7);
/// The upload of the object `parts`, and one that is open.
pub(crate) const UPLOADS: [UploadId; 2] = [UploadId(1), UploadId(2)];
const NODE: NodeId = NodeId(1);
/// So many that the root's rows fill some sectors.
const BUCKETS: u64 = 40;

/// Those of the range.
pub(crate) static OF_RANGE: LazyLock<Rows> = LazyLock::new(range);
/// Those of the root.
pub(crate) static OF_ROOT: LazyLock<Rows> = LazyLock::new(root);

/// All of them.
pub(crate) fn all() -> Rows {
    OF_RANGE.iter().chain(&*OF_ROOT).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// A map that has these rows.
pub(crate) fn map_of(rows: &Rows) -> MemMap {
    let map = MemMap::default();
    let rows = rows.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
    map.write(Writes(rows.collect())).expect("memory takes every row");
    map
}

/// The rows that a map has.
pub(crate) fn rows_of(map: &dyn OrderedMap) -> Rows {
    let mut rows = Rows::new();
    let scanned = map.view().scan(&[], None, &mut |key, value| {
        rows.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    });
    scanned.expect("memory is read");
    rows
}

pub(crate) fn at(key: &str) -> KeyPoint {
    KeyPoint::new(BUCKET, key)
}

/// Objects of one extent and of many, versions, a delete marker, uploads, a quota, and a split that is under way.
fn range() -> Rows {
    let map: Arc<dyn OrderedMap> = Arc::new(MemMap::default());
    let mut table = Table::new(map.clone()).expect("an empty range");
    table.open_bucket(BUCKET, Versioning::On).expect("a bucket opens");
    let mut sender = Sender::new(1);
    for key in ["a", "a/b", "a", "b", "c/d"] {
        table.apply(vec![sender.put(at(key))]).expect("it is written");
    }
    table.apply(vec![sender.delete(at("b"))]).expect("it is deleted");
    table.apply(vec![long(sender.put(at("long")))]).expect("it is written");
    for op in uploads() {
        table.duty(op).expect("it is done");
    }
    let split = SplitAt { child: RangeId(9), at: at("b") };
    for op in [RangeOp::PrepareSplit(split), RangeOp::StepSplit] {
        table.duty(op).expect("it is done");
    }
    for (number, change) in [(1, SliceChange::Recall), (2, SliceChange::Grant(1 << 40))] {
        let step = SliceStep { at: at("a"), number, change };
        table.duty(RangeOp::ChangeSlice(step)).expect("it is done");
    }
    rows_of(&*map)
}

/// Gives an object more extents than its own row names, of which one misses a slot, and bytes that lie inline.
fn long(mut command: Command) -> Command {
    if let RangeOp::Put(put) = &mut command.op {
        let first = put.content.extents[0].clone();
        let extent =
            |counter: u64| Extent { id: ExtentId { counter, ..first.id }, ..first.clone() };
        put.content.extents = (1_000..1_070).map(extent).collect();
        put.content.extents[0].missing.insert(Slot(1));
        put.content.tail = Bytes::from_static(b"tail");
    }
    command
}

fn tags() -> Tags {
    Tags::from([("key".to_owned(), "value".to_owned())])
}

fn uploads() -> Vec<RangeOp> {
    let (bucket_epoch, etag) = (BUCKET_EPOCH, Etag { md5: [7; 16], parts: 0 });
    let create = |upload| {
        let description = Description::default();
        let (generation, created_ms) = (Generation(0), 5);
        let record = UploadRecord { generation, created_ms, description, checksum: None };
        let create = CreateUpload { at: at("parts"), bucket_epoch, upload, record };
        RangeOp::create_upload(create, Attributes::from_iter([Attribute::Tags(tags())]))
    };
    let part = |upload, number: u16| {
        RangeOp::PutPart(Box::new(PutPart {
            at: at("parts"),
            bucket_epoch,
            upload,
            number,
            object: ObjectId(number.into()),
            modified_ms: 6,
            etag,
            checksums: Vec::new(),
            content: Content { extents: Vec::new(), tail: Bytes::from_static(b"part") },
        }))
    };
    let chosen =
        |number: u16| (PartSummary { number, size: 4, checksum: None }, ObjectId(number.into()));
    let [done, open] = UPLOADS;
    let complete = RangeOp::CompleteUpload(Box::new(CompleteUpload {
        at: at("parts"),
        bucket_epoch,
        upload: done,
        condition: WriteCondition::Always,
        object: ObjectId(9),
        modified_ms: 7,
        parts: vec![chosen(1), chosen(2)],
        etag: Etag { parts: 2, ..etag },
        checksums: Vec::new(),
        token: None,
    }));
    vec![create(done), part(done, 1), part(done, 2), complete, create(open), part(open, 1)]
}

/// A cluster of one node, with some of everything that the root keeps.
fn root() -> Rows {
    let map = MemMap::default();
    let (mut root, writes) = Root::create();
    map.write(writes).expect("memory takes every row");
    for (index, op) in (1_u64..).zip(root_ops()) {
        let commands = vec![RootCommand { nonce: index.into(), op }];
        let batch = RootBatch { proposed_ms: index, commands };
        let applied = root.apply(&*map.view(), index, &batch);
        map.write(applied.expect("it is applied").1).expect("memory takes every row");
    }
    rows_of(&map)
}

fn root_ops() -> Vec<RootOp> {
    let address = "node:1".to_owned();
    let node = Node {
        id: NODE,
        name: "node".to_owned(),
        zone: "here".to_owned(),
        address: address.clone(),
        roles: vec![Role::Meta, Role::Data],
        incarnation: 0,
    };
    let state = DiskState::Healthy;
    let disk = Disk { id: DiskId(3), node: NODE, capacity_bytes: 1 << 40, incarnation: 1, state };
    let bucket = |id: u64| {
        let name = BucketName::parse(&format!("bucket-{id}")).expect("a good name");
        let (bucket, owner) = (BucketId(id), "owner".to_owned());
        RootOp::CreateBucket { name, bucket, owner, created_ms: 5 }
    };
    let ranges = vec![descriptor()];
    let (cluster, region) = (ClusterId(5), "here".to_owned());
    let mut ops = vec![
        RootOp::Bootstrap { cluster, nodes: vec![node], ranges, region },
        RootOp::Boot { node: NODE, incarnation: 1, address, disks: vec![disk] },
        RootOp::OpenSession { node: NODE, incarnation: 1 },
        RootOp::IssueToken { hash: [7; 32], expires_ms: 1_000 },
        RootOp::PauseWork { kind: WorkKind::Scrub, for_ms: Some(9), all: true },
        RootOp::DrainReplicas { node: NODE, drain: true },
    ];
    ops.extend((1..=BUCKETS).map(bucket));
    let changes = vec![IdentityChange::Put(User::default().into())];
    ops.push(RootOp::Identity(IdentityOp::Change { base: 0, changes }));
    ops.push(RootOp::ChangeSetting {
        name: BucketName::parse("bucket-1").expect("a good name"),
        bucket: BucketId(1),
        change: SettingChange::Put(BucketSetting::Tags(tags())),
    });
    ops
}

/// The range as its own rows name it.
pub(crate) fn descriptor() -> RangeDescriptor {
    let map = map_of(&OF_RANGE);
    let found = descriptor_in(&*map.view(), RANGE).expect("its row is whole");
    found.expect("it has rows")
}

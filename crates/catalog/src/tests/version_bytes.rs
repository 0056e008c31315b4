//! The bytes of what versions of objects brought (`docs/formats/catalog.md`, ADR 23), and of the moves of replicas: rows,
//! commands, questions, answers. They must stay readable for ever.

use super::format::{hex, is_kept, unhex};
use super::support::*;
use crate::key;
use crate::row::{
    Completed, MarkerRow, MissingRow, NullRow, ObjectContent, ObjectRow, StoredContent,
    UploadStateRow, VersionRow, summary,
};
use ashlar_types::*;

const GENERATION: Generation = Generation(4);
const ID: VersionName = VersionName::Id(VersionId { generation: GENERATION, tag: 5 });
const ETAG: Etag = Etag { md5: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16], parts: 0 };
/// An extent of nine bytes that misses slot 5.
const EXTENT: &str = "640201040280800409200002";

fn the_key() -> KeyPoint {
    KeyPoint::new(BucketId(2), *b"k")
}

pub(super) fn object(has_id: bool) -> ObjectRow {
    let extents = vec![extent(2, 9, &[5])];
    ObjectRow {
        size: 9,
        modified_ms: 10,
        etag: ETAG,
        checksums: Vec::new(),
        object: ObjectId(7),
        generation: GENERATION,
        token: None,
        description: Description::default(),
        content: ObjectContent::Plain(StoredContent { extents, extents_apart: 0, tail_bytes: 0 }),
        has_id,
        revision: 0,
        attributes: Attributes::default(),
        since: Default::default(),
        content_since: None,
        author: None,
        is_shared: false,
    }
}

#[test]
fn object_rows_of_format_2_and_rows_of_older_versions() {
    let fields = format!("090a0102030405060708090a0b0c0d0e0f10000007040000000001{EXTENT}0000");
    for (has_id, format) in [(false, "01"), (true, "02")] {
        let row = format!("{format}{fields}");
        is_kept(&object(has_id), &row);
        assert_eq!(summary(&unhex(&row)).unwrap().size, 9);
        let older = VersionRow::Object(object(has_id));
        assert_eq!(hex(&older.as_older().encode()), format!("01{row}"));
        assert_eq!(VersionRow::read(&unhex(&format!("01{row}"))).unwrap(), older);
    }
    let of_format_2 = "0202040a0001".to_owned() + &"07".repeat(16);
    for (version, token, bytes) in [
        (VersionName::Null, None, "0201040a00"),
        (ID, None, "0201040a010405"),
        (VersionName::Null, token(7), of_format_2.as_str()),
    ] {
        let row = MarkerRow {
            generation: GENERATION,
            modified_ms: 10,
            version,
            token,
            foreign_id: None,
            since: Default::default(),
            author: None,
        };
        let marker = VersionRow::Marker(row);
        assert_eq!(hex(&marker.as_older().encode()), bytes);
        assert_eq!(VersionRow::read(&unhex(bytes)).unwrap(), marker);
    }
}

#[test]
fn where_versions_lie_and_the_pointer_to_the_version_null() {
    let key = "760000000000000002".to_owned() + "6b0000";
    assert_eq!(hex(&key::version(&the_key(), GENERATION)), format!("{key}fffffffffffffffb"));
    assert_eq!(hex(&key::null_pointer(&the_key())), format!("{key}ffffffffffffffff"));
    is_kept(&NullRow(GENERATION), "0104");
}

#[test]
fn rows_that_name_a_version() {
    let owner = ExtentOwner::Version { at: the_key(), generation: GENERATION, object: ObjectId(7) };
    let row = MissingRow { extent: extent(2, 9, &[5]), owner };
    is_kept(&row, &format!("01{EXTENT}0202016b0407"));
    let upload = UploadRecord {
        generation: Generation(3),
        created_ms: 9,
        description: Description::default(),
        checksum: None,
    };
    let object = object(true).into_record(Vec::new());
    let completed = Completed { upload, object, parts: 6 };
    let record = "0704090a0102030405060708090a0b0c0d0e0f10000000000000";
    is_kept(
        &UploadStateRow::CompletedVersion(Box::new(completed)),
        &format!("01020309000000{record}06"),
    );
}

#[test]
fn commands_about_versions_and_what_they_come_to() {
    let delete = |version| {
        let (at, bucket_epoch) = (the_key(), Epoch(3));
        RangeOp::DeleteVersion(DeleteVersion { at, bucket_epoch, version })
    };
    let row = |versioning| {
        let (bucket, epoch, state) = (BucketId(2), Epoch(3), BucketState::Open);
        RangeOp::SetBucket(BucketRow { bucket, epoch, state, versioning })
    };
    for (op, bytes) in [
        (delete(VersionName::Null), "01001702016b0300"),
        (delete(ID), "01001702016b03010405"),
        (row(Versioning::On), "01000802030001"),
        (row(Versioning::Suspended), "01000802030002"),
    ] {
        is_kept(&Command { caller: None, op }, bytes);
    }
    let written = Applied::WrittenVersion {
        generation: GENERATION,
        etag: ETAG,
        modified_ms: 10,
        checksums: Vec::new(),
        version: ID,
    };
    for (applied, bytes) in [
        (written, "01090005040102030405060708090a0b0c0d0e0f10000a00010405"),
        (Applied::Marked { version: ID }, "01090006010405"),
        (Applied::VersionDeleted { marker: true }, "0109000701"),
    ] {
        is_kept(&CommandReply { index: 9, outcome: Outcome::Applied(applied) }, bytes);
    }
}

#[test]
fn questions_about_versions_and_their_answers() {
    let (at, bucket_epoch) = (the_key(), Epoch(3));
    let position = |after| RangeQuery::Inventory { after: Some(after), limit: 9 };
    let (object, generation) = (ObjectId(7), GENERATION);
    let list = ListVersions {
        bucket: BucketId(2),
        bucket_epoch,
        prefix: b"p".to_vec(),
        delimiter: Some(b"/".to_vec()),
        after: b"pa".to_vec(),
        after_version: Some(ID),
        limit: 9,
    };
    for (query, bytes) in [
        (
            RangeQuery::Version {
                at: at.clone(),
                bucket_epoch,
                version: Some(ID),
                span: Span::All,
            },
            "010c02016b030101040501",
        ),
        (
            RangeQuery::VersionPieces { at: at.clone(), version: ID, object, from: 1, to: 2 },
            "010d02016b010405070102",
        ),
        (RangeQuery::ListVersions(list), "010e0203017001012f0270610101040509"),
        (position(InventoryPosition::Version { at: at.clone(), generation }), "0109010602016b0409"),
        (
            position(InventoryPosition::VersionPart { at, generation, object, number: 8 }),
            "0109010702016b04070809",
        ),
    ] {
        is_kept(&query, bytes);
    }
    let entries = vec![
        VersionEntry::Marker { key: b"k".to_vec(), version: ID, latest: true, modified_ms: 10 },
        VersionEntry::CommonPrefix(b"p/".to_vec()),
    ];
    let marker = QueryRefusal::DeleteMarker { version: ID, modified_ms: 10 };
    for (answer, bytes) in [
        (RangeAnswer::Versions(Page { entries, more: true }), "010e0201016b010405010a0202702f01"),
        (RangeAnswer::Refused(QueryRefusal::NoSuchVersion), "010907"),
        (RangeAnswer::Refused(marker), "0109080104050a"),
    ] {
        is_kept(&answer, bytes);
    }
}

#[test]
fn commands_of_the_root_about_versions_and_replicas() {
    let (range, from, to) = (RangeId(3), vec![NodeId(1)], vec![NodeId(4)]);
    let step = || ReplicaMove { range, from: from.clone(), to: to.clone() };
    let name = BucketName::parse("abc").unwrap();
    let (bucket, versioning) = (BucketId(5), Versioning::On);
    let versions = ApplyVersions { root: 3, ranges: 2 };
    let (id, node, state) = (DiskId(5), NodeId(4), DiskState::Healthy);
    let disk = Disk { id, node, capacity_bytes: 3, incarnation: 1, state };
    let slot = SlotMove { group: PgId(1), epoch: Epoch(2), slot: Slot(3), to: id };
    for (op, bytes) in [
        (
            RootOp::BeginReplicaMove { voters: vec![NodeId(1), NodeId(2)], step: step() },
            "01071402010203010101 04",
        ),
        (RootOp::EndReplicaMove(step()), "010715030101 0104"),
        (RootOp::CancelReplicaMove(step()), "010716030101 0104"),
        (RootOp::DrainReplicas { node: NodeId(4), drain: true }, "0107170401"),
        (RootOp::RemoveNode(NodeId(4)), "01071804"),
        (RootOp::RaiseApplyVersions { base: Epoch(6), to: versions }, "010719060302"),
        (RootOp::SetVersioning { name, bucket, versioning }, "01071a036162630501"),
        (RootOp::AddDisk(disk), "01071b050403 01 00"),
        (RootOp::TurnMove { step: slot, incarnation: 6 }, "010727 01020305 06"),
    ] {
        is_kept(&RootCommand { nonce: 7, op }, &bytes.replace(' ', ""));
    }
}

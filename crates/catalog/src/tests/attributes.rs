//! Object attributes stay with their version, whatever happens to its row.

use super::format::{hex, is_kept, unhex};
use super::merge::{merge, split};
use super::support::*;
use super::version_bytes::object;
use crate::key::family;
use crate::row::{ObjectRow, UploadRow, summary};
use crate::{RangeReader, Restoration, weigh};
use ashlar_types::*;

/// The list with the one tag `k=v`.
const LIST: &str = "010001016b0176";

pub(super) fn tags(value: &str) -> Tags {
    Tags::from([("k".to_owned(), value.to_owned())])
}

pub(super) fn tagged(value: &str) -> Attributes {
    Attributes::from_iter([Attribute::Tags(tags(value))])
}

pub(super) fn tagged_put(key: &str, mark: u8, value: &str) -> RangeOp {
    RangeOp::put(put(key, mark, inline("text")), tagged(value))
}

pub(super) fn tagged_upload(key: &str, upload: u128, value: &str) -> RangeOp {
    let RangeOp::CreateUpload(create) = create_upload(key, upload) else { panic!("no upload") };
    RangeOp::create_upload(create, tagged(value))
}

pub(super) fn retag(
    key: &str,
    version: Option<VersionName>,
    value: Option<&str>,
) -> Box<ChangeAttribute> {
    let change = match value {
        Some(value) => AttributeChange::Put(Attribute::Tags(tags(value))),
        None => AttributeChange::Delete(AttributeKind::Tags),
    };
    Box::new(ChangeAttribute { at: at(key), bucket_epoch: EPOCH, version, guard: None, change })
}

pub(super) fn self_copy(
    key: &str,
    generation: Generation,
    attributes: Option<Attributes>,
) -> RangeOp {
    let op = Redescribe {
        at: at(key),
        bucket_epoch: EPOCH,
        condition: WriteCondition::Always,
        generation,
        modified_ms: 3,
        description: Description::default(),
        checksums: Vec::new(),
        token: None,
    };
    RangeOp::redescribe(op, attributes)
}

fn range() -> Replicas {
    Replicas::applying_by(SETTINGS_VERSIONS.ranges)
}

fn read(range: &Replicas, key: &str) -> ObjectAnswer {
    range.object(key, Span::All).into_object().unwrap()
}

fn changed(version: Option<VersionName>) -> Outcome {
    Outcome::Applied(Applied::AttributeChanged { version })
}

#[test]
fn an_object_from_before_the_upgrade_changes_only_in_attributes_and_revision() {
    let mut range = Replicas::applying_by(6);
    range.send(put_op("a", 1, inline("text")));
    range.duty(RangeOp::RaiseApplyVersion { version: SETTINGS_VERSIONS.ranges });
    let weight = |range: &Replicas| weigh(&range.rows, RangeId(1), 99).unwrap().unwrap().bytes;
    let (before, bytes, long) = (read(&range, "a"), weight(&range), "v".repeat(200));
    for (value, revision) in
        [(None, 0), (Some("v"), 1), (Some("v"), 1), (None, 2), (Some(&*long), 3)]
    {
        assert_eq!(range.send(RangeOp::ChangeAttribute(retag("a", None, value))), changed(None));
        let attributes = value.map(tagged).unwrap_or_default();
        assert_eq!(read(&range, "a"), ObjectAnswer { revision, attributes, ..before.clone() });
    }
    assert_eq!(range.usage(), (1, 4), "quotas count content only");
    assert!(weight(&range) > bytes + 200, "range size counts attributes");
    assert_eq!(range.list("", "", "", 9).0, ["a"]);
    range.send(put_op("a", 2, inline("new")));
    assert!(matches!(range.object("a", Span::All), RangeAnswer::Object { .. }), "not inherited");
}

#[test]
fn a_guard_detects_changed_attributes_and_overwrites() {
    let mut range = range();
    range.send(tagged_put("a", 1, "v"));
    let guarded = |range: &Replicas| {
        let mut op = retag("a", None, None);
        op.guard = Some(read(range, "a").guard());
        RangeOp::ChangeAttribute(op)
    };
    for racer in [tagged_put("a", 2, "v"), RangeOp::ChangeAttribute(retag("a", None, Some("w")))] {
        let stale = guarded(&range);
        range.send(racer);
        assert_eq!(range.send(stale), Outcome::Refused(Refusal::ObjectChanged));
    }
    assert_eq!(range.send(guarded(&range)), changed(None));
}

#[test]
fn each_version_has_its_own_attributes() {
    let (mut range, bucket_epoch) = (range(), EPOCH.next());
    range.send(tagged_put("a", 1, "null"));
    range.duty(RangeOp::SetBucket(BucketRow {
        versioning: Versioning::On,
        ..bucket_row(bucket_epoch)
    }));
    let mut send = |mut op: RangeOp| {
        op.set_bucket_epoch(bucket_epoch);
        range.send(op)
    };
    let tag = |key, version| RangeOp::ChangeAttribute(retag(key, version, Some("new")));
    let Outcome::Applied(written) = send(tagged_put("a", 2, "old")) else { panic!("refused") };
    let second = written.into_write().unwrap().version;
    let Outcome::Applied(Applied::Marked { version }) = send(delete("a", WriteCondition::Always))
    else {
        panic!("no marker")
    };
    for name in [None, Some(version)] {
        let marker = Refusal::DeleteMarker { version, modified_ms: 1 };
        assert_eq!(send(tag("a", name)), Outcome::Refused(marker));
    }
    assert_eq!(send(tag("b", None)), Outcome::Refused(Refusal::NoSuchKey));
    assert_eq!(send(tag("b", second)), Outcome::Refused(Refusal::NoSuchVersion));
    assert_eq!(send(tag("a", second)), changed(second));
    send(RangeOp::DeleteVersion(DeleteVersion { at: at("a"), bucket_epoch, version }));
    let null = Some(VersionName::Null);
    for (version, name, value) in [(None, second, "new"), (null, null, "null")] {
        let query = RangeQuery::Version { at: at("a"), bucket_epoch, version, span: Span::All };
        let found = range.query(&query).into_object().unwrap();
        assert_eq!((found.version, found.attributes), (name, tagged(value)));
    }
}

#[test]
fn a_self_copy_keeps_or_replaces_attributes() {
    let mut range = range();
    range.send(tagged_put("a", 1, "v"));
    for given in [None, Some(tagged("w")), Some(Attributes::default())] {
        range.send(self_copy("a", range.range.generation(), given.clone()));
        let found = read(&range, "a");
        assert_eq!(found.record.modified_ms, 3);
        assert_eq!(found.attributes, given.unwrap_or_else(|| tagged("v")));
    }
}

#[test]
fn attributes_survive_repair_recode_merge_split_restore_and_completion() {
    let (mut range, done) = (range(), Outcome::Applied(Applied::Done));
    let (degraded, whole) = (extent(1, 5, &[2]), extent(1, 5, &[]));
    let content = Content { extents: vec![degraded.clone()], ..Content::default() };
    range.send(RangeOp::put(put("b", 1, content), tagged("object")));
    range.send(tagged_upload("c", 7, "upload"));
    range.send(put_part("c", 7, 1, 71, inline("part")));
    assert_eq!(range.duty(RangeOp::Repaired { slots: degraded.missing, extent: degraded }), done);
    let owner = ExtentOwner::Object { at: at("b"), object: ObjectId(1) };
    assert_eq!(range.send(recode(owner, whole.clone(), recoded(&whole, 2, &[]))), done);
    split(&mut range, RangeId(1), RangeId(2), "m");
    merge(&mut range);
    split(&mut range, RangeId(1), RangeId(3), "a");
    range.restore(Restoration { holder: NodeId(9), root_index: LOST + 5, lost: LOST });
    range.send(RangeOp::CompleteUpload(Box::new(complete("c", 7, 8, &[(1, 4, 71)]))));
    assert_eq!(read(&range, "b").attributes, tagged("object"));
    assert_eq!(read(&range, "c").attributes, tagged("upload"));
    assert_eq!(range.usage(), (2, 9));
}

#[test]
fn a_deleted_bucket_leaves_no_attributes_and_refused_extents_are_freed() {
    let mut range = range();
    range.send(tagged_put("a", 1, "v"));
    range.send(tagged_upload("b", 7, "v"));
    range.send(delete("a", WriteCondition::Always));
    range.duty(RangeOp::FenceBucket { bucket: BUCKET, epoch: EPOCH.next() });
    let late = RangeOp::put(put("a", 2, extents(1..2, 5)), tagged("v"));
    assert_eq!(range.send(late), Outcome::Refused(Refusal::BucketFenced));
    assert_eq!((range.rows_of_objects(), range.garbage()), (0, vec![1]));
}

#[test]
fn c7_a_full_range_recognises_retries() {
    let mut range = range();
    let write = RangeOp::put(Put { token: token(1), ..put("a", 1, inline("text")) }, tagged("v"));
    let written = range.send(write.clone());
    let reader = RangeReader::open(&range.rows, RangeId(1)).unwrap().unwrap();
    let recall =
        |op| reader.recall(&Command { caller: None, op }).unwrap().map(|done| done.outcome);
    assert_eq!(recall(write), Some(written));
    assert_eq!(recall(RangeOp::ChangeAttribute(retag("a", None, Some("v")))), Some(changed(None)));
    assert_eq!(recall(RangeOp::ChangeAttribute(retag("a", None, Some("w")))), None);
}

#[test]
fn bytes_of_rows_with_attributes() {
    let fields =
        "090a0102030405060708090a0b0c0d0e0f100000070400000000016402010402808004092000020000";
    for (has_id, flag) in [(false, "00"), (true, "01")] {
        let bytes = format!("03{fields}{flag}02{LIST}");
        is_kept(&ObjectRow { revision: 2, attributes: tagged("v"), ..object(has_id) }, &bytes);
        assert_eq!(summary(&unhex(&bytes)).unwrap().size, 9);
    }
    for (list, why) in [("016300", "unknown kind"), ("0200000000", "repeated kind")] {
        assert!(decode::<ObjectRow>(&unhex(&format!("03{fields}0000{list}"))).is_err(), "{why}");
    }
    let mut range = range();
    range.send(create_upload("a", 7));
    range.send(tagged_upload("b", 8, "v"));
    let rows: Vec<_> = range.rows.of(family::UPLOAD).map(|(_, row)| hex(row)).collect();
    assert_eq!(rows, ["01070105000000".to_owned(), format!("02080205000000{LIST}")]);
    assert_eq!(decode::<UploadRow>(&unhex(&rows[1])).unwrap().attributes, tagged("v"));
}

#[test]
fn bytes_of_commands_and_answers_with_attributes() {
    let etag = "01".repeat(16) + "00";
    let mut guarded = retag("a", Some(VersionName::Null), None);
    guarded.guard =
        Some(ObjectGuard { object: ObjectId(2), generation: Generation(3), revision: 4 });
    for (op, bytes) in [
        (tagged_put("a", 1, "v"), format!("1d07016101000101{etag}00000000047465787400{LIST}")),
        (tagged_upload("a", 8, "v"), format!("1e07016101080005000000{LIST}")),
        (
            self_copy("a", Generation(2), Some(tagged("v"))),
            format!("1f0701610100020300000000{LIST}"),
        ),
        (
            RangeOp::ChangeAttribute(retag("a", None, Some("v"))),
            "20070161010000000001016b0176".into(),
        ),
        (RangeOp::ChangeAttribute(guarded), "20070161010100010203040100".into()),
    ] {
        assert_eq!(op.apply_version(), 7);
        is_kept(&Command { caller: None, op }, &format!("0100{bytes}"));
    }
    assert_eq!(RangeOp::put(put("a", 1, inline("")), Attributes::default()).apply_version(), 1);
    let marker = Refusal::DeleteMarker { version: VersionName::Null, modified_ms: 5 };
    for (outcome, bytes) in [
        (changed(Some(VersionName::Null)), "0109000a0100"),
        (Outcome::Refused(Refusal::NoSuchVersion), "0109011b"),
        (Outcome::Refused(marker), "0109011c0005"),
    ] {
        is_kept(&CommandReply { index: 9, outcome }, bytes);
    }
    let mut range = range();
    range.send(tagged_put("a", 1, "v"));
    let answer = range.object("a", Span::Nothing);
    is_kept(&answer, &format!("011101010401{etag}00000000000000000000{LIST}"));
}

//! Inline content moves to extents, for every kind of owner.

use super::attributes::retag;
use super::encryption::encrypted_writes;
use super::feed::{attributed, enable};
use super::history::configure;
use super::root::{Roots, done};
use super::summaries::{ask, step};
use super::support::*;
use crate::key::family;
use ashlar_types::history::Mode;
use ashlar_types::lock::{LockMode, Retention};
use ashlar_types::summary::{ScanStep, StoredItem, SummaryAnswer, SummaryQuery};
use ashlar_types::*;

const CHANGED: Outcome = Outcome::Refused(Refusal::ExtentChanged);

fn items(range: &Replicas) -> Vec<StoredItem> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let answer = ask(&range.rows, 1, SummaryQuery::Contents(BUCKET, after));
        let SummaryAnswer::Contents(page, next) = answer else { panic!("no page") };
        all.extend(page);
        after = next;
        if after.is_none() {
            return all;
        }
    }
}

fn move_to(owner: &ExtentOwner, counter: u64, text: &str) -> RangeOp {
    let mut copy = extents(counter..counter + 1, text.len() as u64);
    copy.extents[0].crc64 = ashlar_crc::crc64(0, text.as_bytes());
    RangeOp::MoveInline(Box::new(owner.clone()), copy)
}

/// A move and one that comes too late, for the recorded log.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let owner = ExtentOwner::Object { at: at("a"), object: ObjectId(1) };
    vec![put_op("a", 1, inline("text")), move_to(&owner, 1, "text"), move_to(&owner, 2, "text")]
}

#[test]
fn current_hidden_and_shared_content_and_parts_move_without_a_visible_change() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    range.duty(configure(1, Mode::All));
    let writes = [
        put_op("replaced", 1, inline("text")),
        put_op("replaced", 2, inline("text")),
        put_op("shared", 3, inline("text")),
        RangeOp::ChangeAttribute(retag("shared", None, Some("tag"))),
        put_op("long", 4, Content { tail: "text".into(), ..extents(1..70, 5) }),
        create_upload("upload", 1),
        put_part("upload", 1, 1, 5, inline("text")),
    ];
    for (time_ms, op) in (1..).zip(writes) {
        assert!(matches!(range.send(attributed(time_ms, op)), Outcome::Applied(_)));
    }
    let visible = |range: &Replicas| {
        let heads = ["replaced", "shared", "long"]
            .map(|key| range.object(key, Span::Nothing).into_object().unwrap().record);
        (heads, range.usage(), range.count(family::HIDDEN))
    };
    let (before, old) = (visible(&range), items(&range));
    assert_eq!((old.len(), range.count(family::INLINE)), (5, 5));
    for (counter, item) in (100..).zip(&old) {
        assert_eq!(
            range.send(move_to(&item.owner, counter, "text")),
            Outcome::Applied(Applied::Done)
        );
    }
    assert_eq!((visible(&range), range.count(family::INLINE)), (before, 0));
    for (old, new) in old.iter().zip(items(&range)) {
        assert_eq!((new.extents.split_last().unwrap().1, new.inline_bytes), (&old.extents[..], 0));
    }
    assert!(range.garbage().is_empty());
}

#[test]
fn encrypted_and_locked_objects_move_unchanged_and_without_events() {
    let (mut range, text) = (Replicas::applying_by(SCALE_VERSIONS.ranges), "x".repeat(33));
    range.duty(enable());
    let retention = Retention { mode: LockMode::Compliance, until_ms: u64::MAX };
    let locks =
        Attributes::from_iter([Attribute::Retention(retention), Attribute::LegalHold(true)]);
    let write = |range: &mut Replicas, op| {
        let outcome = range.send(attributed(1, op));
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    };
    for op in encrypted_writes() {
        write(&mut range, op);
    }
    let (bucket_epoch, versioning) = (EPOCH.next(), Versioning::On);
    range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(bucket_epoch) }));
    write(&mut range, RangeOp::put(Put { bucket_epoch, ..put("locked", 1, inline(&text)) }, locks));
    let visible = |range: &Replicas| {
        ["e", "f", "locked"].map(|key| {
            let query = RangeQuery::Object { at: at(key), bucket_epoch, span: Span::All };
            let mut object = range.query_of(descriptor().id, &query).into_object().unwrap();
            let pieces = std::mem::take(&mut object.pieces);
            (object, Vec::from_iter(pieces.iter().map(|piece| (piece.offset(), piece.length()))))
        })
    };
    let before = (visible(&range), range.usage());
    assert_eq!((range.count(family::INLINE), range.count(family::EVENT)), (3, 3));
    for (counter, item) in (100..).zip(items(&range)).filter(|(_, item)| item.inline_bytes > 0) {
        range.send(move_to(&item.owner, counter, &text));
    }
    assert_eq!((range.count(family::INLINE), range.count(family::EVENT)), (0, 3));
    assert_eq!((visible(&range), range.usage()), before);
}

#[test]
fn the_summary_covers_the_class_of_moved_and_re_encoded_content() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    let class = Attributes::from_iter([Attribute::StorageClass("GLACIER".into())]);
    let content = Content { tail: "text".into(), ..extents(1..2, 5) };
    range.send(RangeOp::put(put("key", 1, content), class));
    let item = items(&range).remove(0);
    let (extent, mut content) = (item.extents[0].clone(), extents(2..3, 5));
    content.extents[0].crc64 = extent.crc64;
    let recode = RangeOp::Recode(Box::new(Recode { owner: item.owner.clone(), extent, content }));
    for op in [recode, move_to(&item.owner, 3, "text")] {
        range.duty(step(1, ScanStep::StartStorage));
        assert_eq!(range.send(op), Outcome::Applied(Applied::Done));
        let answer = ask(&range.rows, 1, SummaryQuery::Storage);
        let SummaryAnswer::Storage(buckets) = answer else { panic!("no summaries") };
        assert!(buckets[0].2.changed_classes.contains(&item.class.unwrap()));
    }
}

#[test]
fn a_late_repeated_or_different_copy_becomes_garbage() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    let owner = |id| ExtentOwner::Object { at: at("key"), object: ObjectId(id) };
    range.send(put_op("key", 1, inline("text")));
    range.send(put_op("key", 2, inline("text")));
    assert_eq!(range.send(move_to(&owner(1), 1, "text")), CHANGED);
    assert_eq!(range.send(move_to(&owner(2), 2, "test")), CHANGED);
    range.send(move_to(&owner(2), 3, "text"));
    assert_eq!(range.send(move_to(&owner(2), 4, "text")), CHANGED);
    assert_eq!(range.garbage(), [1, 2, 4]);
}

#[test]
fn the_inline_limit_is_the_lowest_of_all_members() {
    let mut root = Roots::bootstrapped();
    for (node, bytes, cluster) in [(1, 1024, 1024), (9, 512, 1024), (1, 8192, 8192)] {
        assert_eq!(root.send(RootOp::SetInlineLimit { node: NodeId(node), bytes }), done());
        let answer = root.root.query(&RootQuery::InlineLimit(NodeId(node)));
        assert_eq!(answer, RootAnswer::InlineLimit { cluster, node: bytes });
    }
    assert_eq!(root.rows.0[&b"z\x46\0\0\0\0\0\0\0\x09"[..]], [1, 0x80, 4]);
}

//! A lifecycle action takes effect only while what the scan saw still holds.

use super::attributes::{self_copy, tags};
use super::format::is_kept;
use super::lock::{History, noncurrent};
use super::merge::split;
use super::support::*;
use crate::key::family;
use ashlar_types::lifecycle::{
    Action, Due, Filter, FilterForm, Lifecycle, LifecycleBatch, Noncurrent, Rule, Scanned,
};
use ashlar_types::lock::LockCheck;
use ashlar_types::*;

fn marker(version: VersionName) -> Scanned {
    Scanned { version, modified_ms: 1, etag: None, attributes: Attributes::default() }
}

fn add_marker(history: &mut History) -> Scanned {
    match history.send(delete("k", WriteCondition::Always)) {
        Outcome::Applied(Applied::Marked { version }) => marker(version),
        other => panic!("{other:?}"),
    }
}

#[test]
fn expiry_acts_like_one_delete_even_if_repeated() {
    for (versioning, left, freed) in
        [(Versioning::Off, 0, 1), (Versioning::Suspended, 1, 1), (Versioning::On, 2, 0)]
    {
        let mut history = History::new(versioning);
        let scanned = history.put(1, None);
        for _ in 0..2 {
            assert_eq!(history.act(Action::Expire(scanned.clone())), left);
            assert_eq!((history.scan(None), history.range.garbage().len()), (None, freed));
        }
    }
}

#[test]
fn c12_an_object_that_changed_after_the_scan_is_left_alone() {
    let same_content = Put { etag: etag(1), ..put("k", 2, inline("text")) };
    let same_time = Put { modified_ms: 1, ..put("k", 2, inline("text")) };
    let retag = RangeOp::ChangeAttribute(super::attributes::retag("k", None, Some("v")));
    let racers = [RangeOp::Put(same_content.into()), RangeOp::Put(same_time.into()), retag];
    let cases = [Versioning::Off, Versioning::Suspended, Versioning::On]
        .into_iter()
        .flat_map(|versioning| racers.clone().map(|racer| (versioning, racer)));
    for (versioning, racer) in cases.chain([(Versioning::Off, self_copy("k", Generation(1), None))])
    {
        let mut history = History::new(versioning);
        let scanned = history.put(1, None);
        history.send(racer);
        let fresh = history.scan(None).unwrap();
        history.act(Action::Expire(scanned.clone()));
        history.act(Action::Transition(scanned, "GLACIER".into()));
        assert_eq!(history.scan(None), Some(fresh), "{versioning:?}");
    }
}

#[test]
fn c12_a_version_that_became_current_again_does_not_expire() {
    let mut history = History::new(Versioning::On);
    let [old, newer] = [1, 2].map(|mark| history.put(mark, None));
    history.remove(newer.version, LockCheck::default());
    assert_eq!(history.act(noncurrent(&old, &newer, 0)), 1);
    let newest = history.put(3, None);
    assert_eq!(history.act(noncurrent(&old, &newer, 0)), 2, "its noncurrent age has restarted");
    assert_eq!(history.act(noncurrent(&old, &newest, 0)), 1);
    assert_eq!(history.range.garbage(), [1, 2]);
}

#[test]
fn the_versions_to_keep_are_counted_when_the_action_is_applied() {
    for is_deleted in [false, true] {
        let mut history = History::new(Versioning::On);
        let [old, second, third] = [1, 2, 3].map(|mark| history.put(mark, None));
        if is_deleted {
            add_marker(&mut history);
        } else {
            history.put(4, None);
        }
        history.remove(third.version, LockCheck::default());
        assert_eq!(history.act(noncurrent(&old, &second, 2)), 3);
        assert_eq!(history.act(noncurrent(&old, &second, 1)), 2);
    }
}

#[test]
fn a_marker_is_removed_only_if_it_is_the_only_version() {
    let mut history = History::new(Versioning::On);
    let older = history.put(1, None);
    let action = Action::RemoveMarker(add_marker(&mut history));
    assert_eq!(history.act(action.clone()), 2);
    history.remove(older.version, LockCheck::default());
    let newer = history.put(2, None);
    assert_eq!(history.act(action.clone()), 2);
    history.remove(newer.version, LockCheck::default());
    assert_eq!((history.act(action), history.range.rows_of_objects()), (0, 0));
}

#[test]
fn a_transition_changes_only_the_storage_class() {
    let mut history = History::new(Versioning::On);
    let mut scanned = history.put(1, Some(Attribute::LegalHold(true)));
    history.act(Action::Transition(scanned.clone(), "GLACIER".into()));
    scanned.attributes.change(AttributeChange::Put(Attribute::StorageClass("GLACIER".into())));
    assert_eq!(history.scan(None), Some(scanned));
}

#[test]
fn an_upload_that_was_completed_after_the_scan_keeps_its_parts() {
    let mut history = History::new(Versioning::Off);
    for id in [7_u64, 8] {
        history.send(create_upload("k", id.into()));
        history.send(put_part("k", id.into(), 1, id.into(), extents(id..id + 1, 5)));
    }
    history.send(RangeOp::CompleteUpload(Box::new(complete("k", 7, 9, &[(1, 5, 7)]))));
    for id in [7, 8] {
        assert_eq!(history.act(Action::AbortUpload(UploadId(id))), 1);
    }
    assert_eq!((history.range.count(family::UPLOAD), history.range.garbage()), (0, vec![8]));
}

#[test]
fn a_batch_skips_keys_that_a_split_has_moved_and_continues() {
    let mut history = History::new(Versioning::Off);
    let action = Action::Expire(history.put(1, None));
    history.send(put_op("z", 1, inline("text")));
    split(&mut history.range, RangeId(1), RangeId(2), "m");
    let actions = [b"z", b"k"].map(|key| (key.to_vec(), action.clone())).into();
    let op = RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 9, actions });
    history.range.apply_to(RangeId(1), false, vec![Command { caller: None, op }]);
    assert_eq!((history.scan(None), history.range.usage()), (None, (1, 4)));
}

#[test]
fn bytes_of_rules() {
    let filter = Filter {
        form: FilterForm::And,
        prefix: Some("p".into()),
        tags: tags("v"),
        larger_than: Some(2),
        smaller_than: Some(3),
    };
    let rule = Rule {
        id: "i".into(),
        enabled: true,
        filter,
        expiration: Some(Due::Days(4)),
        expired_markers: Some(false),
        transitions: vec![(Due::Date(5), "c".into())],
        noncurrent_expiration: Some(Noncurrent { days: Some(6), keep: None }),
        noncurrent_transitions: vec![(Noncurrent { days: None, keep: Some(7) }, "d".into())],
        abort_uploads_days: Some(8),
    };
    let rules = Lifecycle { day_ms: 10, minimum_size: None, rules: vec![rule] };
    let (filter, actions) =
        ("0101017001016b017601020103", "01000401000101050163010106000100010701640108");
    is_kept(&BucketSetting::Lifecycle(rules), &format!("01090a0001016901{filter}{actions}"));
}

#[test]
fn bytes_of_actions() {
    let null = marker(VersionName::Null);
    let object = Scanned { etag: Some(etag(2)), ..null.clone() };
    for (action, bytes) in [
        (Action::Expire(object), &*format!("00000101{}0000", "02".repeat(16))),
        (noncurrent(&null, &null, 3), "0100010000000103"),
        (Action::RemoveMarker(null.clone()), "0200010000"),
        (Action::Transition(null, "c".into()), "03000100000163"),
        (Action::AbortUpload(UploadId(8)), "0408"),
    ] {
        let actions = vec![(b"k".to_vec(), action)];
        let op = RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 9, actions });
        assert_eq!(op.apply_version(), 7);
        is_kept(&Command { caller: None, op }, &format!("010023070901016b{bytes}"));
    }
}

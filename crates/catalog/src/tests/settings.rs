//! Bucket settings. `Roots` reloads the root from its rows before every entry.

use super::attributes::tags;
use super::format::{hex, is_kept};
use super::root::{Roots, done, refused};
use crate::Root;
use ashlar_types::*;

fn name() -> BucketName {
    BucketName::parse("abc").unwrap()
}

pub(super) fn create_bucket(id: u64) -> RootOp {
    RootOp::CreateBucket { name: name(), bucket: BucketId(id), owner: "me".into(), created_ms: 1 }
}

fn setting(value: &str) -> BucketSetting {
    BucketSetting::Tags(tags(value))
}

pub(super) fn set_tags(id: u64, value: Option<&str>) -> RootOp {
    let change =
        value.map(setting).map_or(SettingChange::Delete(SettingKind::Tags), SettingChange::Put);
    RootOp::ChangeSetting { name: name(), bucket: BucketId(id), change }
}

pub(super) fn replace_tags(id: u64, expected: Option<&str>) -> RootOp {
    let (expected, change) =
        (expected.map(setting).map(Box::new), SettingChange::Put(setting("new")));
    RootOp::ReplaceSetting { name: name(), bucket: BucketId(id), expected, change }
}

fn query(id: u64) -> RootQuery {
    RootQuery::Setting { name: name(), bucket: BucketId(id), kind: SettingKind::Tags }
}

fn read(roots: &Roots, id: u64) -> Result<Option<BucketSetting>, RootRefusal> {
    match roots.root.query(&query(id)) {
        RootAnswer::Setting(found) => found,
        other => panic!("{other:?}"),
    }
}

fn rows(roots: &Roots) -> Vec<String> {
    let rows = roots.rows.0.iter().filter(|(key, _)| key.starts_with(&[b'z', 33]));
    rows.map(|(key, value)| format!("{} {}", hex(key), hex(value))).collect()
}

fn with_tagged_bucket() -> Roots {
    let mut roots = Roots::bootstrapped();
    roots.send(create_bucket(5));
    assert_eq!(read(&roots, 5), Ok(None));
    assert_eq!(roots.send_as(99, set_tags(5, Some("v"))), done());
    roots
}

#[test]
fn a_setting_is_replaced_restored_and_deleted() {
    let mut roots = with_tagged_bucket();
    roots.send(set_tags(5, Some("new")));
    assert_eq!(roots.send_as(99, set_tags(5, Some("v"))), done(), "a late resend has no effect");
    roots.restore();
    assert_eq!(read(&roots, 5), Ok(Some(setting("new"))));
    for _ in 0..2 {
        assert_eq!(roots.send(set_tags(5, None)), done());
        assert_eq!((read(&roots, 5), rows(&roots).len()), (Ok(None), 0));
    }
}

#[test]
fn settings_survive_a_rolled_back_deletion_and_end_with_their_bucket() {
    let (mut roots, bucket) = (with_tagged_bucket(), BucketId(5));
    roots.send(RootOp::DeleteBucketBegin { name: name(), bucket });
    assert_eq!(roots.send(set_tags(5, None)), refused(RootRefusal::BucketBusy));
    roots.send(RootOp::DeleteBucketRollBack { name: name(), bucket, epoch: Epoch(2) });
    assert_eq!(read(&roots, 5), Ok(Some(setting("v"))));

    roots.send(RootOp::DeleteBucketBegin { name: name(), bucket });
    roots.send(RootOp::DeleteBucketDone { name: name(), bucket, epoch: Epoch(4) });
    roots.send(create_bucket(6));
    assert_eq!(roots.send(set_tags(5, Some("late"))), refused(RootRefusal::NoSuchBucket));
    assert_eq!(read(&roots, 5), Err(RootRefusal::NoSuchBucket));
    assert_eq!((read(&roots, 6), rows(&roots).len()), (Ok(None), 0));
}

#[test]
fn bytes_of_settings() {
    assert_eq!(rows(&with_tagged_bucket()), ["7a21000000000000000500 010001016b0176"]);
    for (value, bytes) in [(Some("v"), "000001016b0176"), (None, "0100")] {
        let op = set_tags(5, value);
        assert_eq!(op.apply_version(), 7);
        is_kept(&RootCommand { nonce: 7, op }, &format!("0107280361626305{bytes}"));
    }
    is_kept(&query(5), "0111036162630500");
    is_kept(&RootAnswer::Setting(Ok(Some(setting("v")))), "011100010001016b0176");
}

#[test]
fn a_setting_of_an_unknown_kind_is_an_error() {
    let mut rows = with_tagged_bucket().rows;
    rows.0.insert(vec![b'z', 33, 0, 0, 0, 0, 0, 0, 0, 5, 99], vec![1, 99, 0]);
    assert!(Root::load(&rows).is_err());
}

/// Creates a bucket with every setting of access control.
pub(super) fn create_shared_bucket(name: &str, id: u64) -> RootOp {
    let principals = [("a".to_owned(), "i".to_owned())].into();
    let block = access::PublicAccessBlock { ignore_public_acls: true, ..Default::default() };
    let settings = vec![
        BucketSetting::Policy(access::BucketPolicy { text: "{}".into(), principals }),
        BucketSetting::Acl(access::Acl::private("1")),
        BucketSetting::Ownership(access::Ownership::ObjectWriter),
        BucketSetting::PublicAccessBlock(block),
    ];
    let (name, bucket) = (BucketName::parse(name).unwrap(), BucketId(id));
    RootOp::CreateBucketWith { name, bucket, owner: "1".into(), created_ms: 1, settings }
}

#[test]
fn initial_settings_are_stored_only_with_a_new_bucket() {
    let values = ["01027b7d0101610169", "0201310100013104", "0302", "0400010000"];
    let stored = values.map(|value| format!("7a210000000000000005{} 01{value}", &value[..2]));
    let (mut roots, op) = (Roots::bootstrapped(), create_shared_bucket("abc", 5));
    assert_eq!(op.apply_version(), 7);
    assert!(matches!(roots.send(op.clone()), RootOutcome::Bucket(_)));
    let again = roots.send(create_shared_bucket("abc", 6));
    assert!(matches!(again, RootOutcome::Refused(RootRefusal::BucketExists(_))));
    assert_eq!(rows(&roots), stored);
    is_kept(&RootCommand { nonce: 7, op }, &format!("01072b036162630501310104{}", values.concat()));
}

#[test]
fn bytes_of_access_attributes() {
    let headers = [("a".to_owned(), "b".to_owned())].into();
    let initiator = access::Initiator { id: "i".into(), name: "n".into(), headers };
    let list = [Attribute::Acl(access::Acl::private("1")), Attribute::Initiator(initiator)];
    let bytes = postcard::to_vec(&Attributes::from_iter(list)).unwrap();
    assert_eq!(hex(&bytes), "020101310100013104020169016e0101610162");
}

#[test]
fn a_replacement_needs_the_current_value() {
    let replace = |expected| replace_tags(5, expected);
    let mut roots = with_tagged_bucket();
    for stale in [None, Some("old")] {
        assert_eq!(roots.send(replace(stale)), refused(RootRefusal::BucketBusy));
    }
    for _resend in 0..2 {
        assert_eq!(roots.send_as(100, replace(Some("v"))), done());
    }
    assert_eq!(read(&roots, 5), Ok(Some(setting("new"))));
}

#[test]
fn read_back_details_keep_their_bytes_and_need_version_8() {
    let order = BucketSetting::LifecycleTagOrder([(3, vec![1, 0])].into());
    for (setting, bytes) in
        [(BucketSetting::MfaDeleteDisabled(()), "010a"), (order, "010c0103020100")]
    {
        is_kept(&setting, bytes);
        assert_eq!(setting.kind().apply_version(), 8);
    }
}

#[test]
fn a_tag_order_lasts_only_as_long_as_its_rules() {
    let (mut roots, bucket) = (with_tagged_bucket(), BucketId(5));
    let rules = |day_ms| {
        BucketSetting::Lifecycle(lifecycle::Lifecycle {
            day_ms,
            minimum_size: None,
            rules: Vec::new(),
        })
    };
    let order = BucketSetting::LifecycleTagOrder([(0, vec![1, 0])].into());
    assert_eq!(order.charged_bytes(), 0);
    let set = |change| RootOp::ChangeSetting { name: name(), bucket, change };
    let set_order = || RootOp::ReplaceSetting {
        name: name(),
        bucket,
        expected: Some(Box::new(rules(1))),
        change: SettingChange::Put(order.clone()),
    };
    for (next, rows_left) in
        [(SettingChange::Put(rules(2)), 2), (SettingChange::Delete(SettingKind::Lifecycle), 1)]
    {
        assert_eq!(roots.send(set(SettingChange::Put(rules(1)))), done());
        assert_eq!(roots.send(set_order()), done());
        assert_eq!(rows(&roots).len(), 3);
        assert_eq!(roots.send(set(next)), done());
        assert_eq!(roots.send(set_order()), refused(RootRefusal::BucketBusy));
        assert_eq!(rows(&roots).len(), rows_left);
    }
}

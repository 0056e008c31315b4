//! Restores in place, and the content that they make versions share.

use super::fixture::*;
use super::{CONFLICT, DONE, ERASED, command, configure, erase, hidden_id, prune, restore_command};
use crate::tests::attributes::tagged;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::access::{Acl, Grantee, Permission};
use ashlar_types::history::*;
use ashlar_types::lock::LockMode;
use ashlar_types::*;

const LOCKED: Outcome = Outcome::Refused(Refusal::Locked);

fn locks() -> [Attribute; 2] {
    let retention = lock::Retention { mode: LockMode::Compliance, until_ms: 1 << 50 };
    [Attribute::Retention(retention), Attribute::LegalHold(true)]
}

/// Leaves the bucket no room beyond what it uses.
fn fill_quota(bucket: &mut Fixture) {
    for (number, change) in [(1, SliceChange::Recall), (2, SliceChange::Grant(0))] {
        bucket.range.duty(RangeOp::ChangeSlice(SliceStep { at: at("k"), number, change }));
    }
}

fn has_room(bucket: &mut Fixture) -> bool {
    match bucket.try_send(50, put_op("k", 50, inline("12345"))) {
        Outcome::Applied(_) => true,
        Outcome::Refused(Refusal::NoRoom { .. }) => false,
        Outcome::Refused(other) => panic!("{other:?}"),
    }
}

fn upload(bucket: &mut Fixture, mark: u8) {
    let (time_ms, id) = (u64::from(mark), u128::from(mark));
    bucket.send(time_ms, create_upload("k", id));
    let parts = [1, 2].map(|number| {
        let counter = 10 * time_ms + u64::from(number);
        bucket.send(
            time_ms,
            put_part("k", id, number, counter.into(), extents(counter..counter + 1, 5)),
        );
        (number, 5, counter.into())
    });
    bucket.send(time_ms, RangeOp::CompleteUpload(Box::new(complete("k", id, id, &parts))));
}

#[test]
fn d7_a_restore_succeeds_at_a_full_quota_and_a_purge_of_later_writes_makes_room() {
    for versioning in [Versioning::Off, Versioning::On, Versioning::Suspended] {
        let mut bucket = Fixture::new(versioning);
        let [_, bad] = [1, 2].map(|mark| bucket.put(mark));
        fill_quota(&mut bucket);
        bucket.restore(3, 1);
        assert_eq!((bucket.current().record.etag, bucket.range.usage()), (etag(1), (3, 10)));
        if versioning == Versioning::On {
            bucket.send(4, delete_version("k", bad));
        }
        assert!(!has_room(&mut bucket));
        erase(&mut bucket.range, &Erasure::Purge(Selection::Key("k".into()), Some(1)));
        assert_eq!((bucket.range.usage(), bucket.range.garbage()), ((2, 5), vec![2]));
        assert!(has_room(&mut bucket));
    }
}

#[test]
fn d7_an_overwrite_frees_quota_only_with_the_last_reference() {
    let mut bucket = Fixture::new(Versioning::Off);
    bucket.put(1);
    bucket.send(2, tag("v"));
    bucket.range.duty(configure(2, Mode::Off));
    fill_quota(&mut bucket);
    assert!(!has_room(&mut bucket));
    prune(&mut bucket.range, None, None);
    assert!(has_room(&mut bucket));
    assert_eq!((bucket.range.usage(), bucket.range.garbage()), ((1, 5), vec![1]));
}

#[test]
fn o5_a_restore_adds_no_lock_that_its_source_lacked_and_removes_none() {
    for lock in locks() {
        let mut bucket = Fixture::new(Versioning::On);
        let original = bucket.put(1);
        bucket.send(2, set(None, lock));
        bucket.restore(3, 1);
        let restored = bucket.current();
        assert_eq!(restored.attributes, Attributes::default());
        assert_eq!(bucket.try_send(4, delete_version("k", original)), LOCKED);
        bucket.send(4, delete_version("k", restored.version.unwrap()));
        prune(&mut bucket.range, None, None);
        assert_eq!((bucket.current().pieces, bucket.range.garbage()), (restored.pieces, vec![]));
    }
}

#[test]
fn c12_a_restored_version_has_the_locks_of_its_source() {
    let mut bucket = Fixture::new(Versioning::On);
    let original = bucket.put(1);
    for lock in locks() {
        bucket.send(2, set(None, lock));
    }
    bucket.send(3, set(None, Attribute::LegalHold(false)));
    bucket.send(4, delete_key());
    bucket.restore(5, 2);
    assert_eq!(bucket.current().attributes, Attributes::from_iter(locks()));
    for version in [original, bucket.current().version.unwrap()] {
        assert_eq!(bucket.try_send(6, delete_version("k", version)), LOCKED);
    }
}

#[test]
fn an_object_is_restored_public_only_if_it_was_and_the_bucket_allows_it() {
    let (private, mut public) = (Acl::private("1"), Acl::private("1"));
    public.grants.push((Grantee::AllUsers, Permission::Read));
    for (source_ms, is_blocked, acl) in
        [(1, false, None), (2, false, Some(public.clone())), (2, true, Some(private))]
    {
        let mut bucket = Fixture::new(Versioning::Off);
        bucket.put(1);
        bucket.send(2, set(None, Attribute::Acl(public.clone())));
        bucket.send(3, delete_key());
        let mut op = restore_command(&bucket.range, [3, source_ms].map(Point::Time));
        op.blocks_public_acls = is_blocked;
        for _repeated in 0..2 {
            assert_eq!(bucket.try_send(4, RangeOp::RestoreKey(op.clone())), DONE);
        }
        assert_eq!(bucket.current().attributes, Attributes::from_iter(acl.map(Attribute::Acl)));
    }
}

#[test]
fn a_restore_is_refused_before_the_upgrade_after_an_edit_and_after_a_purge() {
    let mut bucket = Fixture::before_upgrade(Versioning::Off);
    bucket.put(1);
    bucket.put(2);
    let op = RangeOp::RestoreKey(restore_command(&bucket.range, [2, 1].map(Point::Time)));
    assert_eq!(bucket.try_send(3, op.clone()), Outcome::Refused(Refusal::Unsupported));
    bucket.upgrade();
    bucket.send(3, tag("v"));
    assert_eq!(bucket.try_send(4, op.clone()), CONFLICT);
    prune(&mut bucket.range, None, None);
    assert_eq!(bucket.try_send(4, op), ERASED);
    assert_eq!(bucket.current().attributes, tagged("v"));
}

#[test]
fn d2_a_purge_that_is_repeated_or_names_the_content_row_frees_no_shared_content() {
    let mut bucket = Fixture::new(Versioning::Off);
    bucket.put(1);
    bucket.send(2, delete_key());
    bucket.restore(3, 1);
    let versions = [1, 1, 0].map(|generation| hidden_id("k", generation, 1));
    assert_eq!(bucket.range.duty(command(HistoryOp::Prune(None, versions.into()))), DONE);
    assert_eq!((bucket.range.usage(), bucket.range.garbage()), ((1, 5), vec![]));
}

#[test]
fn shared_content_is_stored_in_the_class_of_the_current_version() {
    let class = |bucket: &Fixture| {
        let InventoryEntry::Plain { content, .. } = bucket.range.references(None, 100).0.remove(0)
        else {
            panic!("no object")
        };
        match bucket.range.query(&RangeQuery::StorageClasses(vec![content.owner])) {
            RangeAnswer::StorageClasses(classes) => classes.concat(),
            other => panic!("{other:?}"),
        }
    };
    let mut bucket = Fixture::new(Versioning::On);
    let original = Some(bucket.put(1));
    let transition = |class: &str| set(original, Attribute::StorageClass(class.into()));
    bucket.send(2, transition("STANDARD_IA"));
    assert_eq!(class(&bucket), "STANDARD_IA");
    bucket.restore(3, 1);
    assert_eq!(class(&bucket), STANDARD_CLASS);
    bucket.send(4, transition("ONEZONE_IA"));
    assert_eq!(class(&bucket), STANDARD_CLASS);
    bucket.send(5, delete_key());
    bucket.send(6, transition("GLACIER"));
    assert_eq!(class(&bucket), "GLACIER");
}

/// An audit judges an object by consecutive entries, and drops the first parts if another object follows them.
#[test]
fn an_audit_gets_all_parts_again_if_they_become_shared_between_two_pages() {
    let mut bucket = Fixture::new(Versioning::On);
    upload(&mut bucket, 1);
    upload(&mut bucket, 2);
    let counters = |entries: &[InventoryEntry]| {
        Vec::from_iter(entries.iter().flat_map(extents_in).map(|it| it.id.counter))
    };
    let (entries, next) = bucket.range.references(None, 1);
    assert_eq!(counters(&entries), [21]);
    bucket.send(3, tag("v"));
    assert_eq!(counters(&bucket.range.references(next, 100).0), [11, 12, 21, 22]);
}

#[test]
fn extent_rows_of_shared_content_are_repaired_and_freed() {
    let (mut bucket, mut content) = (Fixture::new(Versioning::Off), extents(0..70, 5));
    let damaged = extent(70, 5, &[1]);
    content.extents.push(damaged.clone());
    bucket.send(1, put_op("k", 1, content));
    bucket.send(2, delete_key());
    bucket.restore(3, 1);
    prune(&mut bucket.range, None, None);
    assert_eq!(
        bucket.range.duty(RangeOp::Repaired { slots: damaged.missing, extent: damaged }),
        DONE
    );
    let last = RangeQuery::Pieces { at: at("k"), object: ObjectId(1), from: 350, to: 355 };
    let piece = Piece::Extent { offset: 350, extent: extent(70, 5, &[]) };
    assert_eq!(bucket.range.query(&last), RangeAnswer::Pieces(vec![piece]));
    bucket.send(4, delete_key());
    prune(&mut bucket.range, None, None);
    assert_eq!((bucket.range.rows_of_objects(), bucket.range.garbage().len()), (0, 71));
}

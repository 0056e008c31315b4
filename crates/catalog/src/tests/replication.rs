//! Replication (C15): what is queued, and that two buckets converge whatever happens to their messages.

mod attributes;
mod convergence;
mod past;
mod site;

use super::attributes::retag;
use super::feed::{LEFT, RIGHT, attributed, entry};
use super::format::hex;
use super::merge::split;
use super::support::*;
use super::workload::delete_version;
use crate::key::family;
use ashlar_types::lifecycle::{Action, LifecycleBatch, Scanned};
use ashlar_types::lock::{LockMode, Retention};
use ashlar_types::metering::DAY_MS;
use ashlar_types::replication::*;
use ashlar_types::*;
use site::{LINK, START_MS, Site, config, configure, message};
use std::collections::BTreeSet;

const DONE: Outcome = Outcome::Applied(Applied::Done);

fn pair(versioning: Versioning) -> [Site; 2] {
    [1, 2].map(|number| Site::linked(number, versioning))
}

/// A versioned bucket with a mirror that gets no permanent deletes.
fn mirrored() -> Site {
    let (mut site, mut setting) = (Site::new(1, Versioning::On), config(1));
    let link = &mut setting.links[0];
    (link.destination.remote, link.is_two_way, link.rules[0].sends_deletes) = (None, false, false);
    site.range.duty(configure(1, setting));
    site
}

/// A bucket that only receives, from the buckets 1 and 3.
fn destination(versioning: Versioning) -> Site {
    let mut site = Site::new(2, versioning);
    site.range.duty(configure(
        1,
        Config { links: vec![], sources: vec![BucketId(1), BucketId(3)], ..config(2) },
    ));
    site
}

fn keys(entries: &[QueueEntry]) -> Vec<&str> {
    entries.iter().map(|entry| str::from_utf8(&entry.key).unwrap()).collect()
}

fn set(version: VersionName, attribute: Attribute) -> RangeOp {
    let change = AttributeChange::Put(attribute);
    RangeOp::ChangeAttribute(Box::new(ChangeAttribute {
        change,
        ..*retag("k", Some(version), None)
    }))
}

/// The commands that `old_entries.txt` pins.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let change = |op| RangeOp::Replication(BUCKET, op);
    let mut ops = vec![put_op("old", 1, inline("text")), configure(1, config(1))];
    ops.extend(std::iter::repeat_n(change(ReplicationOp::Scan { link: LINK, now_ms: 4 }), 2));
    ops.push(attributed(5, put_op("k", 2, inline("text"))));
    ops.push(attributed(6, RangeOp::ChangeAttribute(retag("k", None, Some("v")))));
    ops.push(attributed(7, delete("k", WriteCondition::Always)));
    let receipt = |revision, result| Receipt {
        key: b"old".to_vec(),
        item: Item::Null,
        revision: Generation(revision),
        result,
    };
    for receipt in [receipt(2, TransferResult::Refused), receipt(2, TransferResult::Done)] {
        ops.push(change(ReplicationOp::Acknowledge {
            link: LINK,
            now_ms: 8,
            receipts: vec![receipt],
        }));
    }
    let mut other = Site::linked(2, Versioning::Off);
    other.put("k");
    ops.extend(other.queue(Lane::Waiting).iter().map(|entry| attributed(9, message(2, entry))));
    other.send(delete("k", WriteCondition::Always));
    ops.extend(other.queue(Lane::Waiting).iter().map(|entry| attributed(9, message(2, entry))));
    ops.extend([change(ReplicationOp::Close), change(ReplicationOp::Purge(LINK))]);
    ops
}

#[test]
fn a_replica_has_the_id_time_and_tags_of_its_original_and_is_not_sent_back() {
    let [mut from, mut to] = pair(Versioning::On);
    let version = from.put("k");
    from.send(RangeOp::ChangeAttribute(retag("k", Some(version), Some("v"))));
    from.send(delete("k", WriteCondition::Always));
    assert_eq!((from.queue(Lane::Waiting).len(), from.status("k", version)), (2, Status::Pending));
    from.drain_to(&mut to);
    assert_eq!((to.versions().len(), to.versions()), (2, from.versions()));
    assert_eq!(
        [from.status("k", version), to.status("k", version)],
        [Status::Completed, Status::Replica]
    );
    assert_eq!(to.queue(Lane::Waiting), []);
    assert_eq!([from.range.count(family::QUEUE), from.range.count(family::UNSENT)], [0, 0]);
}

#[test]
fn c15_a_change_during_a_transfer_stays_queued() {
    let [mut from, _] = pair(Versioning::Off);
    from.put("k");
    let sent = from.queue(Lane::Waiting).remove(0);
    from.put("k");
    from.acknowledge(&sent, TransferResult::Done);
    let queued = from.queue(Lane::Waiting);
    assert!(matches!(queued[..], [QueueEntry { has_new_content: true, .. }]), "{queued:?}");
}

#[test]
fn a_refused_item_is_retried_in_its_own_queue() {
    let [mut from, _] = pair(Versioning::On);
    let [refused, _] = ["a", "b"].map(|key| from.put(key));
    let first = from.queue(Lane::Waiting).remove(0);
    from.acknowledge(&first, TransferResult::Refused);
    assert_eq!([keys(&from.queue(Lane::Waiting)), keys(&from.queue(Lane::Retry))], [["b"], ["a"]]);
    assert_eq!(from.status("a", refused), Status::Failed);
}

#[test]
fn c15_a_late_transfer_does_not_restore_a_deleted_version() {
    for versioning in [Versioning::Suspended, Versioning::On] {
        let [mut from, mut to] = pair(versioning);
        let version = from.put("k");
        let late = message(1, &from.queue(Lane::Waiting)[0]);
        from.send(delete_version("k", version));
        from.drain_to(&mut to);
        assert_eq!((to.send(late), to.versions()), (DONE, vec![]));
    }
}

#[test]
fn c15_a_write_wins_over_the_version_that_it_replaces_even_with_a_slow_clock() {
    let [mut fast, mut slow] = pair(Versioning::Off);
    fast.clock_ms += DAY_MS;
    fast.put("k");
    let late = message(1, &fast.queue(Lane::Waiting)[0]);
    fast.drain_to(&mut slow);
    slow.put("k");
    let newest = slow.versions();
    slow.send(late);
    slow.drain_to(&mut fast);
    assert_eq!([fast.versions(), slow.versions()], [newest.clone(), newest]);
}

#[test]
fn a_tombstone_expires_a_week_after_its_acknowledgement() {
    let [mut from, mut to] = pair(Versioning::On);
    let version = from.put("k");
    from.send(delete_version("k", version));
    let rows_after = |site: &mut Site, days: u64| {
        for _ in 0..days * 24 {
            site.range.now_ms += DAY_MS / 24;
            site.range.duty(RangeOp::ReportHash);
        }
        site.range.count(family::UNSENT)
    };
    assert_eq!(rows_after(&mut from, 8), 2, "the tombstone and its unsent item");
    from.drain_to(&mut to);
    assert_eq!([rows_after(&mut from, 6), rows_after(&mut from, 2)], [1, 0]);
}

#[test]
fn c15_both_sides_of_a_split_keep_their_queues() {
    let [mut from, mut to] = pair(Versioning::On);
    for key in ["a", "x", "b", "y", "z"] {
        from.put(key);
    }
    split(&mut from.range, LEFT, RIGHT, "m");
    assert_eq!(keys(&from.queue(Lane::Waiting)), ["a", "b", "x", "y", "z"]);
    from.drain_to(&mut to);
    assert_eq!((to.versions().len(), from.range.count(family::QUEUE)), (5, 0));
}

#[test]
fn existing_versions_are_pending_until_the_scan_has_sent_them() {
    let (mut from, mut to) = (Site::new(1, Versioning::On), Site::linked(2, Versioning::On));
    let versions = ["a", "b", "b", "b", "b", "c", "d"].map(|key| from.put(key));
    from.range.duty(configure(1, config(1)));
    assert_eq!(from.status("d", versions[6]), Status::Pending);
    from.scan();
    from.drain_to(&mut to);
    assert_eq!(
        (to.versions(), from.status("d", versions[6])),
        (from.versions(), Status::Completed)
    );
}

#[test]
fn c15_lifecycle_neither_expires_an_unsent_version_nor_deletes_a_replica() {
    let [mut from, mut to] = pair(Versioning::Off);
    let version = from.put("k");
    let (modified_ms, etag) =
        (from.versions()[0].1.modified_ms, from.versions()[0].1.object.as_ref().map(|it| it.etag));
    let scanned = Scanned { version, modified_ms, etag, attributes: Attributes::default() };
    let actions = vec![(b"k".to_vec(), Action::Expire(scanned))];
    let expire = RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 5000, actions });
    from.range.duty(expire.clone());
    assert_eq!(from.versions().len(), 1);
    from.drain_to(&mut to);
    from.range.duty(expire);
    assert_eq!((from.versions(), from.queue(Lane::Waiting)), (vec![], vec![]));
}

#[test]
fn c15_an_expiration_does_not_hide_a_later_write_that_is_still_on_its_way() {
    let [mut from, mut to] = pair(Versioning::On);
    let version = from.put("k");
    from.drain_to(&mut to);
    let old = to.versions().remove(0).1;
    from.clock_ms += 1000;
    let later = from.put("k");
    let (modified_ms, etag) = (old.modified_ms, old.object.map(|it| it.etag));
    let scanned = Scanned { version, modified_ms, etag, attributes: Attributes::default() };
    let (now_ms, actions) = (START_MS + DAY_MS, vec![(b"k".to_vec(), Action::Expire(scanned))]);
    to.range.duty(RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms, actions }));
    from.drain_to(&mut to);
    let versions = to.versions();
    assert_eq!((versions.len(), versions[0].1.name()), (3, later));
}

#[test]
fn c16_an_expiration_reaches_the_other_site_and_none_of_its_destinations() {
    for (versioning, archive) in [(Versioning::Off, Some(BucketId(9))), (Versioning::On, None)] {
        let [mut from, mut to] = pair(versioning);
        let (mut primary, mut secondary) = (config(1), config(2));
        primary.links[0].destination.target = ashlar_types::site::PEER.to_owned();
        secondary.links[0].destination.remote = archive;
        from.range.duty(configure(2, primary));
        to.range.duty(configure(2, secondary.clone()));
        let version = from.put("k");
        from.drain_to(&mut to);
        assert_eq!(to.queue(Lane::Waiting).len(), 1);
        let old = from.versions().remove(0).1;
        let (modified_ms, etag) = (old.modified_ms, old.object.map(|it| it.etag));
        let scanned = Scanned { version, modified_ms, etag, attributes: Attributes::default() };
        let (now_ms, actions) = (START_MS + DAY_MS, vec![(b"k".to_vec(), Action::Expire(scanned))]);
        from.range.duty(RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms, actions }));
        from.drain_to(&mut to);
        assert!(to.versions().first().is_none_or(|newest| newest.1.object.is_none()));
        assert_eq!(to.queue(Lane::Waiting), []);
        secondary.links[0].destination.resync_ms = 1;
        to.range.duty(configure(3, secondary));
        to.scan();
        assert_eq!(to.queue(Lane::Waiting), []);
    }
}

#[test]
fn a_sender_can_neither_delete_a_locked_replica_nor_shorten_its_retention() {
    let [mut from, mut to] = pair(Versioning::On);
    let retention =
        |until_ms| Attribute::Retention(Retention { mode: LockMode::Compliance, until_ms });
    let version = from.put("k");
    from.drain_to(&mut to);
    to.send(set(version, retention(START_MS + DAY_MS)));
    from.send(set(version, retention(START_MS + 5000)));
    from.drain_to(&mut to);
    assert_eq!(
        to.versions()[0].1.attributes.get(AttributeKind::Retention),
        Some(&retention(START_MS + DAY_MS))
    );
    let position = to.versions()[0].1.position;
    let tombstone =
        Tombstone { position, name: version, hold_position: POSITION_MAX, is_expiration: false };
    let removal = site::replicate(1, b"k", ReplicaChange::Tombstone(tombstone));
    assert_eq!(to.send(removal), Outcome::Refused(Refusal::Locked));
}

#[test]
fn a_replica_from_an_unknown_bucket_or_without_versioning_is_refused() {
    let (mut from, mut to) = (Site::linked(1, Versioning::On), Site::linked(2, Versioning::Off));
    from.put("k");
    let entry = from.queue(Lane::Waiting).remove(0);
    for (sender, refusal) in [(3, ReplicaRefusal::NotLinked), (1, ReplicaRefusal::NeedsVersioning)]
    {
        assert_eq!(to.send(message(sender, &entry)), Outcome::Refused(Refusal::Replica(refusal)));
    }
}

#[test]
fn deletes_beyond_the_limit_are_counted_as_lost() {
    let [mut from, _] = pair(Versioning::Off);
    for key in (0..70).map(|number| number.to_string()) {
        from.put(&key);
        from.send(delete(&key, WriteCondition::Always));
    }
    assert_eq!(from.queue(Lane::Waiting).len(), 64);
    assert_eq!(from.link(LEFT).unwrap().loss.map(|(deletes, _)| deletes), Some(6));
}

#[test]
fn a_removed_destination_is_purged_and_an_older_setting_does_not_return() {
    let [mut from, _] = pair(Versioning::On);
    for key in ["a", "b", "c", "d", "e"] {
        from.put(key);
    }
    from.range.duty(configure(2, Config { links: vec![], sources: vec![], ..config(1) }));
    from.range.duty(configure(1, config(1)));
    for _ in 0..3 {
        assert_eq!(from.link(LEFT).map(|link| link.destination), Some(None));
        entry(&mut from.range, LEFT, RangeOp::Replication(BUCKET, ReplicationOp::Purge(LINK)));
    }
    let families = [family::LINKS, family::QUEUE, family::UNSENT];
    assert_eq!(families.map(|family| from.range.count(family)), [0; 3]);
}

#[test]
fn a_key_whose_request_may_still_reach_a_mirror_is_checked_again() {
    let mut from = mirrored();
    from.put("k");
    let first = from.queue(Lane::Waiting).remove(0);
    from.acknowledge(&first, TransferResult::Failed);
    from.send(delete("k", WriteCondition::Always));
    let second = from.queue(Lane::Waiting).remove(0);
    for _repeated in 0..2 {
        from.acknowledge(&second, TransferResult::Done);
    }
    let queued = [Lane::Waiting, Lane::Recheck].map(|lane| from.queue(lane)).concat();
    assert!(matches!(queued[..], [QueueEntry { state: ItemState::Hidden, .. }]), "{queued:?}");
}

#[test]
fn a_mirror_follows_the_version_that_a_permanent_delete_uncovers() {
    let mut from = mirrored();
    let [older, newer] = ["k", "k"].map(|key| from.put(key));
    from.send(delete_version("k", newer));
    assert_eq!(from.status("k", older), Status::Pending);
    from.send(delete("k", WriteCondition::Always));
    let newest = from.put("k");
    from.send(delete_version("k", newest));
    assert!(matches!(from.queue(Lane::Waiting)[..], [QueueEntry { state: ItemState::Hidden, .. }]));
}

#[test]
fn the_marker_null_is_sent_only_with_permanent_deletes() {
    let (mut from, mut setting) = (Site::new(1, Versioning::Suspended), config(1));
    setting.links[0].rules[0].sends_deletes = false;
    from.range.duty(configure(1, setting));
    from.send(delete("k", WriteCondition::Always));
    from.scan();
    assert_eq!((from.versions().len(), from.queue(Lane::Waiting)), (1, vec![]));
}

#[test]
fn the_deletes_of_an_earlier_source_do_not_hide_the_objects_of_a_new_one() {
    let (mut earlier, mut to) = (Site::linked(1, Versioning::Off), destination(Versioning::Off));
    earlier.put("k");
    earlier.send(delete("k", WriteCondition::Always));
    earlier.drain_to(&mut to);
    let mut later = Site::new(1, Versioning::Off);
    later.put("k");
    later.range.duty(configure(1, config(1)));
    later.scan();
    let RangeOp::Replicate(mut op) = message(3, &later.queue(Lane::Waiting)[0]) else { panic!() };
    op.resync_ms = to.clock_ms + 1;
    assert_eq!((to.send(RangeOp::Replicate(op)), to.versions()), (DONE, later.versions()));
}

#[test]
fn a_source_that_has_lost_its_positions_is_refused() {
    let ([mut from, mut to], mut restored) = (pair(Versioning::Off), Site::new(1, Versioning::Off));
    from.put("k");
    from.drain_to(&mut to);
    restored.put("k");
    restored.range.duty(configure(1, config(1)));
    restored.scan();
    let refusal = Outcome::Refused(Refusal::Replica(ReplicaRefusal::Conflict));
    assert_eq!(to.send(message(1, &restored.queue(Lane::Waiting)[0])), refusal);
}

#[test]
fn a_one_way_source_cannot_release_the_legal_hold_of_its_destination() {
    let (mut from, mut to) = (Site::linked(1, Versioning::On), destination(Versioning::On));
    let version = from.put("k");
    from.drain_to(&mut to);
    to.send(set(version, Attribute::LegalHold(true)));
    from.clock_ms += 10;
    for is_held in [true, false] {
        from.send(set(version, Attribute::LegalHold(is_held)));
        from.drain_to(&mut to);
    }
    from.send(delete_version("k", version));
    assert_eq!(
        to.send(message(1, &from.queue(Lane::Waiting)[0])),
        Outcome::Refused(Refusal::Locked)
    );
}

#[test]
fn a_delete_aborts_the_interrupted_transfer_of_its_version_and_no_other_upload() {
    let [mut from, mut to] = pair(Versioning::On);
    let (version, mut stamps) = (from.put("k"), Stamps::default());
    stamps.replica_of = Some(from.versions()[0].1.position);
    let RangeOp::CreateUpload(staged) = create_upload("k", 1) else { panic!() };
    to.send(RangeOp::create_upload(staged, Attributes::from_iter([Attribute::Stamps(stamps)])));
    to.send(create_upload("k", 2));
    assert_eq!(to.range.count(family::UPLOAD), 2);
    from.send(delete_version("k", version));
    from.drain_to(&mut to);
    assert_eq!(to.range.count(family::UPLOAD), 1);
}

#[test]
fn a_waiting_delete_is_not_sent_once_the_rule_excludes_deletes() {
    let [mut from, _] = pair(Versioning::On);
    let version = from.put("k");
    from.send(delete_version("k", version));
    let mut setting = config(1);
    setting.links[0].rules[0].sends_deletes = false;
    from.range.duty(configure(2, setting));
    assert_eq!(from.queue(Lane::Waiting)[0].state, ItemState::Unselected);
}

#[test]
fn an_entry_from_a_backup_is_marked_until_its_key_changes() {
    let mut from = mirrored();
    for key in ["a", "b"] {
        from.put(key);
    }
    from.range.restore(crate::Restoration { holder: NodeId(1), root_index: LOST, lost: LOST });
    from.put("b");
    let marks = from.queue(Lane::Waiting).into_iter().map(|entry| entry.predates_restore);
    assert_eq!(Vec::from_iter(marks), [true, false]);
}

#[test]
fn r9_concurrent_retentions_are_joined_before_apply_version_16() {
    let [mut one, mut two] = pair(Versioning::On);
    let retention =
        |mode, days| Attribute::Retention(Retention { mode, until_ms: START_MS + days * DAY_MS });
    let version = one.put("k");
    one.drain_to(&mut two);
    one.send(set(version, retention(LockMode::Compliance, 1)));
    two.send(set(version, retention(LockMode::Governance, 2)));
    one.drain_to(&mut two);
    two.drain_to(&mut one);
    assert_eq!(one.versions(), two.versions());
    assert_eq!(
        one.versions()[0].1.attributes.get(AttributeKind::Retention),
        Some(&retention(LockMode::Compliance, 2))
    );
}

#[test]
fn c15_an_empty_range_of_a_replicated_bucket_does_not_merge_even_after_its_rules_are_removed() {
    let [mut from, _] = pair(Versioning::On);
    split(&mut from.range, LEFT, RIGHT, "m");
    let refusal = Outcome::Refused(Refusal::HasReplication);
    assert_eq!(entry(&mut from.range, RIGHT, RangeOp::End(RIGHT)), refusal);
    from.range.duty(configure(2, Config { links: vec![], sources: vec![], ..config(1) }));
    from.range.duty(RangeOp::Replication(BUCKET, ReplicationOp::Purge(LINK)));
    assert_eq!(from.range.count(family::LINKS), 0);
    assert_eq!(entry(&mut from.range, RIGHT, RangeOp::End(RIGHT)), refusal);
}

#[test]
fn c15_merged_ranges_send_the_queues_of_both() {
    let [mut from, mut to] = pair(Versioning::On);
    for site in [&mut from, &mut to] {
        site.range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
    }
    split(&mut from.range, LEFT, RIGHT, "m");
    for key in ["a", "z", "b", "y"] {
        from.put(key);
    }
    super::transfer::merge_rows(&mut from.range, LEFT, RIGHT);
    assert_eq!(from.range.count(family::QUEUE), 4);
    from.drain_to(&mut to);
    assert_eq!((from.range.count(family::QUEUE), to.range.usage().0), (0, 4));
}

#[test]
fn c15_lost_deletes_stay_counted_after_a_merge() {
    // An empty key puts the whole bucket into the right range.
    for boundary in ["m", ""] {
        let [mut from, _] = pair(Versioning::Off);
        from.range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
        split(&mut from.range, LEFT, RIGHT, boundary);
        for key in (0..70).map(|number| format!("z{number}")) {
            from.put(&key);
            from.send(delete(&key, WriteCondition::Always));
        }
        super::transfer::merge_rows(&mut from.range, LEFT, RIGHT);
        let lost = from.link(LEFT).unwrap().loss.map(|(deletes, _)| deletes);
        assert_eq!(lost, Some(6), "{boundary:?}");
    }
}

#[test]
fn c15_a_mirror_rechecks_the_keys_that_a_merge_has_moved() {
    let mut site = mirrored();
    site.range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
    split(&mut site.range, LEFT, RIGHT, "m");
    site.put("a");
    site.put("z");
    super::transfer::merge_rows(&mut site.range, LEFT, RIGHT);
    for sent in site.queue(Lane::Waiting) {
        site.acknowledge(&sent, TransferResult::Done);
    }
    assert_eq!(keys(&site.queue(Lane::Recheck)), ["z"]);
}

/// A bucket with history in which a replica was removed and then received again. Both have the same position.
fn with_readded_replica(first: u64, second: u64) -> (Site, Generation) {
    let (mut from, mut to) = (Site::linked(1, Versioning::Off), destination(Versioning::Off));
    to.range.duty(RangeOp::RaiseApplyVersion { version: HISTORY_VERSIONS.ranges });
    assert_eq!(to.range.duty(super::history::configure(1, history::Mode::All)), DONE);
    from.put("k");
    let RangeOp::Replicate(mut op) = message(1, &from.queue(Lane::Waiting)[0]) else { panic!() };
    for id in [first, second] {
        to.send(delete("k", WriteCondition::Always));
        to.clock_ms += 10;
        let ReplicaChange::Version(_, content) = &mut op.change else { panic!() };
        let location = Location::Plain(extents(id..id + 1, 4));
        *content = Some(ReplicaContent { object: ObjectId(id.into()), location });
        op.resync_ms = to.clock_ms;
        assert_eq!(to.send(RangeOp::Replicate(op.clone())), DONE);
        to.clock_ms += 10;
    }
    (to, from.versions()[0].1.position)
}

#[test]
fn a_readded_replica_and_its_hidden_predecessor_keep_their_own_contents() {
    for (first, second) in [(1, 2), (2, 1)] {
        let (mut to, generation) = with_readded_replica(first, second);
        let (object, seen) = (ObjectId(first.into()), extent(first, 4, &[]));
        let (owner, copy) =
            (ExtentOwner::Version { at: at("k"), generation, object }, recoded(&seen, 3, &[]));
        assert_eq!(to.range.send(recode(owner, seen, copy)), DONE);
        to.send(delete("k", WriteCondition::Always));
        let extents = [10, 20, 30, 40].map(|later_ms| {
            let past = history::Past::new(history::Point::Time(START_MS + later_ms), 0);
            let query =
                RangeQuery::Object { at: at("k"), bucket_epoch: EPOCH.next(), span: Span::All };
            match to.range.query(&query.at(BUCKET, Some(past))).into_object()?.pieces.remove(0) {
                Piece::Extent { extent, .. } => Some(extent.id.counter),
                Piece::Inline { .. } => None,
            }
        });
        assert_eq!(extents, [Some(3), None, Some(second), None]);
        assert_eq!((to.range.usage(), to.range.garbage()), ((2, 8), vec![first]));
    }
}

#[test]
fn d2_an_audit_meets_a_readded_replica_that_is_copied_onto_itself_between_two_pages() {
    for (first, second) in [(1, 2), (2, 1)] {
        let (mut to, generation) = with_readded_replica(first, second);
        let (mut entries, next) = to.range.references(None, 1);
        let copied = to.send(super::attributes::self_copy("k", generation, None));
        assert!(matches!(copied, Outcome::Applied(_)), "{copied:?}");
        entries.extend(to.range.references(next, 1000).0);
        let met = entries.iter().flat_map(extents_in).map(|extent| extent.id.counter);
        assert_eq!(BTreeSet::from_iter(met), BTreeSet::from([1, 2]));
    }
}

#[test]
fn d2_an_audit_meets_a_replica_that_is_copied_onto_itself_after_a_later_version_was_pruned() {
    let (mut from, mut to) = (Site::linked(1, Versioning::Off), destination(Versioning::Off));
    to.range.duty(RangeOp::RaiseApplyVersion { version: HISTORY_VERSIONS.ranges });
    to.range.duty(super::history::configure(1, history::Mode::All));
    from.put("k");
    to.clock_ms += 10;
    to.put("k");
    to.send(delete("k", WriteCondition::Always));
    let RangeOp::Replicate(mut op) = message(1, &from.queue(Lane::Waiting)[0]) else { panic!() };
    let ReplicaChange::Version(version, content) = &mut op.change else { panic!() };
    let (position, location) = (version.position, Location::Plain(extents(1..2, 4)));
    *content = Some(ReplicaContent { object: ObjectId(1), location });
    op.resync_ms = to.clock_ms + 1;
    assert_eq!(to.send(RangeOp::Replicate(op)), DONE);

    let (mut entries, next) = to.range.references(None, 1);
    assert!(
        matches!(next, Some(InventoryPosition::Version { generation, .. }) if generation > position)
    );
    super::history::prune(&mut to.range, None, None);
    to.clock_ms += 10;
    let copied = to.send(super::attributes::self_copy("k", position, None));
    assert!(matches!(copied, Outcome::Applied(_)), "{copied:?}");
    entries.extend(to.range.references(next, 1000).0);
    assert_eq!(Vec::from_iter(entries.iter().flat_map(extents_in)), [extent(1, 4, &[])]);
}

#[test]
fn stored_rows_keep_their_bytes() {
    let [mut from, _] = pair(Versioning::On);
    let version = from.put("k");
    from.send(delete_version("k", version));
    let families = [family::BUCKET, family::LINKS, family::UNSENT, family::QUEUE];
    let rows = families.into_iter().flat_map(|family| from.range.rows.of(family));
    let rows: Vec<String> =
        rows.map(|(key, value)| format!("{} {}", hex(key), hex(value))).collect();
    assert_eq!(rows, include_str!("replication/rows.txt").lines().collect::<Vec<_>>());
}

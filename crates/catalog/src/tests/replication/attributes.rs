//! Retentions and ACLs from apply version 16 on.

use super::site::{START_MS, Site, config, configure, message};
use super::{DONE, destination, keys, pair, set};
use crate::key::family;
use crate::tests::attributes::retag;
use crate::tests::format::hex;
use crate::tests::support::*;
use ashlar_types::access::Acl;
use ashlar_types::lock::LockMode::{Compliance, Governance};
use ashlar_types::lock::{LockCheck, LockMode, Retention};
use ashlar_types::metering::DAY_MS;
use ashlar_types::replication::*;
use ashlar_types::site::PEER;
use ashlar_types::*;

const LOCKED: Outcome = Outcome::Refused(Refusal::Locked);
const BYPASS: LockCheck = LockCheck { now_ms: START_MS, bypass_governance: true };

/// The mode and the number of days.
type Lock = Option<(LockMode, u64)>;

fn upgraded(mut site: Site) -> Site {
    site.range.duty(RangeOp::RaiseApplyVersion { version: DELIVERY_VERSIONS.ranges });
    site.scan();
    site
}

fn old_sites() -> [Site; 2] {
    pair(Versioning::On).map(|mut site| {
        let mut setting = config(site.number);
        PEER.clone_into(&mut setting.links[0].destination.target);
        site.range.duty(configure(2, setting));
        site
    })
}

/// Both buckets have one version with this lock.
fn with_lock(sites: [Site; 2], lock: Lock) -> [Site; 2] {
    let [mut one, mut two] = sites.map(upgraded);
    one.put("k");
    retain(&mut one, lock);
    one.drain_to(&mut two);
    [one, two]
}

fn attribute(lock: Lock) -> Option<Attribute> {
    let (mode, days) = lock?;
    Some(Attribute::Retention(Retention { mode, until_ms: START_MS + days * DAY_MS }))
}

fn retain(site: &mut Site, lock: Lock) {
    let removal = AttributeChange::Delete(AttributeKind::Retention);
    let change = attribute(lock).map_or(removal, AttributeChange::Put);
    let op = Box::new(ChangeAttribute { change, ..*retag("k", None, None) });
    let outcome = site.send(RangeOp::ChangeRetention(op, BYPASS));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
}

fn remove(site: &mut Site) {
    let version = site.versions()[0].1.name();
    let op = DeleteVersion { at: at("k"), bucket_epoch: EPOCH, version };
    site.send(RangeOp::DeleteVersionWith(op, BYPASS));
    assert_eq!(site.versions(), []);
}

fn stored(site: &Site, kind: AttributeKind) -> Option<Attribute> {
    site.versions()[0].1.attributes.get(kind).cloned()
}

fn waiting(site: &Site) -> RangeOp {
    message(site.number, &site.queue(Lane::Waiting)[0])
}

#[test]
fn o5_a_bypass_reaches_the_other_site_and_nothing_brings_the_old_date_back() {
    for new in [Some((Compliance, 1)), Some((Governance, 1)), None] {
        let [mut one, mut two] = with_lock(old_sites(), Some((Governance, 900)));
        two.send(RangeOp::ChangeAttribute(retag("k", None, Some("v"))));
        let late = waiting(&two);
        retain(&mut one, new);
        one.drain_to(&mut two);
        two.drain_to(&mut one);
        assert_eq!(one.send(late), DONE);
        assert_eq!(stored(&one, AttributeKind::Retention), attribute(new));
        assert_eq!(one.versions(), two.versions());
    }
}

#[test]
fn o5_concurrent_retentions_converge_on_one_of_them() {
    // Each loses against all that follow it.
    let order = [
        Some((Governance, 6)),
        Some((Governance, 9)),
        None,
        Some((Compliance, 1)),
        Some((Compliance, 7)),
    ];
    for (index, &loser) in order.iter().enumerate() {
        for &winner in &order[index + 1..] {
            let [mut one, mut two] = with_lock(old_sites(), Some((Governance, 5)));
            retain(&mut one, winner);
            two.clock_ms += 10;
            retain(&mut two, loser);
            one.send(waiting(&two));
            one.drain_to(&mut two);
            two.drain_to(&mut one);
            assert_eq!(stored(&one, AttributeKind::Retention), attribute(winner), "{loser:?}");
            assert_eq!(one.versions(), two.versions());
        }
    }
}

#[test]
fn a_change_that_loses_only_until_a_retention_expires_is_not_acknowledged() {
    let [mut one, mut two] = with_lock(old_sites(), None);
    retain(&mut one, Some((Compliance, 1)));
    retain(&mut two, Some((Governance, 2)));
    assert_eq!(one.send(waiting(&two)), LOCKED);
}

#[test]
fn a_bypassed_delete_reaches_the_other_site() {
    for is_released_first in [false, true] {
        let [mut one, mut two] = with_lock(old_sites(), Some((Governance, 5)));
        if is_released_first {
            retain(&mut one, None);
        }
        remove(&mut one);
        let row = one.range.rows.of(family::UNSENT).map(|(_, value)| hex(value)).next().unwrap();
        // Format 2 ends with the position of the bypass, here 2^60.
        assert!(row.starts_with("02") && row.ends_with("01000001808080808080808010"), "{row}");
        one.drain_to(&mut two);
        assert_eq!(two.versions(), []);
    }
}

#[test]
fn c12_a_delete_removes_no_lock_that_it_has_not_bypassed() {
    for (old, concurrent) in [
        (None, attribute(Some((Governance, 5)))),
        (Some((Governance, 5)), Some(Attribute::LegalHold(true))),
    ] {
        let [mut one, mut two] = with_lock(old_sites(), old);
        two.send(set(one.versions()[0].1.name(), concurrent.unwrap()));
        remove(&mut one);
        assert_eq!(two.send(waiting(&one)), LOCKED);
    }
    let [mut one, mut two] = with_lock(old_sites(), Some((Governance, 5)));
    retain(&mut two, Some((Compliance, 5)));
    remove(&mut one);
    assert_eq!(two.send(waiting(&one)), LOCKED);
}

#[test]
fn o5_a_one_way_source_only_strengthens_a_retention() {
    let old = Some((Governance, 5));
    let linked = || with_lock([Site::linked(1, Versioning::On), destination(Versioning::On)], old);
    let longer = Some((Compliance, 6));
    for (new, expected) in [(Some((Compliance, 1)), old), (None, old), (longer, longer)] {
        let [mut from, mut to] = linked();
        retain(&mut from, new);
        from.drain_to(&mut to);
        assert_eq!(stored(&to, AttributeKind::Retention), attribute(expected));
    }
    let [mut from, mut to] = linked();
    remove(&mut from);
    assert_eq!(to.send(waiting(&from)), LOCKED);
}

#[test]
fn c16_an_acl_and_its_removal_reach_only_the_other_site() {
    let acl = Attribute::Acl(Acl::private("2"));
    for (sites, is_sent) in [(old_sites(), true), (pair(Versioning::On), false)] {
        let [mut one, mut two] = sites.map(upgraded);
        let version = one.put("k");
        one.send(set(version, acl.clone()));
        let late = waiting(&one);
        one.drain_to(&mut two);
        assert_eq!(stored(&two, AttributeKind::Acl).as_ref(), is_sent.then_some(&acl));
        let change = AttributeChange::Delete(AttributeKind::Acl);
        let removal = Box::new(ChangeAttribute { change, ..*retag("k", None, None) });
        one.send(RangeOp::ChangeAttribute(removal));
        assert_eq!(one.drain_to(&mut two), usize::from(is_sent));
        assert_eq!((two.send(late), stored(&two, AttributeKind::Acl)), (DONE, None));
    }
    assert_eq!(postcard::to_vec(&Attribute::AclStamp(Generation(5))).unwrap(), [12, 5]);
}

#[test]
fn c16_an_upgrade_sends_the_existing_acls() {
    let [mut one, mut two] = old_sites();
    let [.., version] = ["a", "b", "c", "k"].map(|key| one.put(key));
    one.send(set(version, Attribute::Acl(Acl::private("2"))));
    one.drain_to(&mut two);
    assert_ne!(one.versions(), two.versions());
    let [mut one, mut two] = [one, two].map(upgraded);
    assert_eq!(keys(&one.queue(Lane::Waiting)), ["k"]);
    one.drain_to(&mut two);
    assert_eq!(one.versions(), two.versions());
}

#[test]
fn o5_a_bypass_needs_an_upgraded_range_at_the_other_site() {
    let [mut one, _] = with_lock(old_sites(), Some((Governance, 900)));
    retain(&mut one, Some((Compliance, 1)));
    assert_eq!(waiting(&one).apply_version(), DELIVERY_VERSIONS.ranges);
}

#[test]
fn o1_a_bypass_from_before_the_upgrade_stays_queued_while_the_sites_differ() {
    for (new, kept) in [
        (None, Governance),
        (Some((Governance, 1)), Governance),
        (Some((Compliance, 1)), Compliance),
    ] {
        let [mut one, mut two] = old_sites();
        one.put("k");
        for lock in [Some((Governance, 900)), new] {
            retain(&mut one, lock);
            one.drain_to(&mut two);
        }
        let [mut one, mut two] = [one, two].map(upgraded);
        assert_eq!(two.drain_to(&mut one), 0);
        assert_eq!(two.send(waiting(&one)), LOCKED);
        assert_eq!(stored(&two, AttributeKind::Retention), attribute(Some((kept, 900))));
        if kept == Governance {
            retain(&mut two, new);
        } else {
            retain(&mut one, Some((kept, 900)));
        }
        two.drain_to(&mut one);
        assert_eq!(one.drain_to(&mut two), 1);
        assert_eq!(one.versions(), two.versions());
    }
}

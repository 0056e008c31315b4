//! The restrictions of a secondary site. `Roots` reloads the root from its rows before every entry.

use super::account_quotas::{deletion, limit_account, limit_bucket};
use super::format::is_kept;
use super::identities::{change, key};
use super::root::{Roots, done, refused};
use super::settings::{create_bucket, create_shared_bucket, set_tags};
use ashlar_types::account_quota::Resource;
use ashlar_types::encryption::KeyName;
use ashlar_types::identity::{Entity, IdentityChange};
use ashlar_types::journal::{JournalAnswer, JournalQuery};
use ashlar_types::keyring::NamedKey;
use ashlar_types::site::{Site, SiteRole};
use ashlar_types::*;

fn site(role: SiteRole, fence: u64) -> Entity {
    let mut site = Site::default();
    (site.id, site.role, site.fence) = (Site::ID.to_owned(), role, fence);
    (site.synced_ms, site.state) = (3, b"{}".to_vec());
    site.into()
}

fn revision(roots: &Roots) -> u64 {
    match roots.root.query(&RootQuery::Journal(JournalQuery::Status)) {
        RootAnswer::Journal(JournalAnswer::Status(status)) => status.revision,
        other => panic!("{other:?}"),
    }
}

pub(super) fn set_role(roots: &Roots, role: SiteRole, fence: u64) -> RootOp {
    change(revision(roots), [IdentityChange::Put(site(role, fence))])
}

pub(super) fn follow(fence: u64, op: RootOp) -> RootOp {
    RootOp::Follow { fence, op: Box::new(op) }
}

fn set_versioning(id: u64) -> RootOp {
    let name = BucketName::parse("abc").unwrap();
    RootOp::SetVersioning { name, bucket: BucketId(id), versioning: Versioning::On }
}

fn paired(role: SiteRole) -> Roots {
    let mut roots = Roots::bootstrapped();
    roots.send(RootOp::RaiseApplyVersions { base: roots.root.map().epoch, to: KNOWN_VERSIONS });
    assert_eq!(roots.send(set_role(&roots, role, 7)), done());
    roots
}

fn is_refused(outcome: &RootOutcome) -> bool {
    matches!(outcome, RootOutcome::Refused(_))
}

#[test]
fn c16_a_secondary_changes_its_configuration_only_under_its_fence() {
    let mut roots = paired(SiteRole::Secondary);
    let [delete, _] = deletion(5);
    let add_key = change(revision(&roots), [key("a")]);
    for op in [
        add_key,
        create_bucket(5),
        set_tags(5, Some("v")),
        set_versioning(5),
        limit_bucket(5),
        delete,
    ] {
        assert_eq!(roots.send(op.clone()), refused(RootRefusal::SecondarySite), "{op:?}");
        assert_eq!(roots.send(follow(6, op.clone())), refused(RootRefusal::StaleFence));
        assert!(!is_refused(&roots.send(follow(7, op))));
    }
}

#[test]
fn c16_a_late_change_from_the_old_primary_is_refused_after_a_promotion() {
    let mut roots = paired(SiteRole::Primary);
    assert_eq!(roots.send(follow(7, create_bucket(5))), refused(RootRefusal::StaleFence));
}

#[test]
fn a_secondary_reports_an_existing_bucket_and_copies_beyond_a_quota() {
    let mut roots = paired(SiteRole::Secondary);
    assert_eq!(roots.send(follow(7, limit_account(&roots, Resource::Buckets, 0))), done());
    assert!(!is_refused(&roots.send(follow(7, create_bucket(5)))));
    assert!(matches!(
        roots.send(create_bucket(6)),
        RootOutcome::Refused(RootRefusal::BucketExists(_))
    ));
    assert_eq!(roots.send(create_shared_bucket("new", 7)), refused(RootRefusal::SecondarySite));
}

#[test]
fn a_secondary_creates_the_default_kms_key_but_changes_no_key() {
    let mut roots = paired(SiteRole::Secondary);
    let mut put = |name: &str| {
        let key = NamedKey {
            id: NamedKey::id_of("1", name),
            name: name.to_owned(),
            ..NamedKey::default()
        };
        roots.send(change(revision(&roots), [IdentityChange::Put(key.into())]))
    };
    let refusal = || refused(RootRefusal::SecondarySite);
    assert_eq!(
        [put("own"), put(KeyName::DEFAULT), put(KeyName::DEFAULT)],
        [refusal(), done(), refusal()]
    );
}

#[test]
fn the_journal_of_a_paired_site_has_every_change_of_a_bucket() {
    let mut roots = paired(SiteRole::Primary);
    for op in [create_bucket(5), set_versioning(5), limit_bucket(5)] {
        let query = RootQuery::Journal(JournalQuery::Changes(revision(&roots)));
        roots.send(op);
        let RootAnswer::Journal(JournalAnswer::Changes(Some(page))) = roots.root.query(&query)
        else {
            panic!("the journal has no page")
        };
        assert_eq!(page.buckets, [BucketId(5)]);
    }
}

#[test]
fn the_site_entity_keeps_its_format() {
    is_kept(&site(SiteRole::Secondary, 7), "0112047369746502070003027b7d");
}

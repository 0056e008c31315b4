//! Identities and their journal. `Roots` reloads the root from its rows before every entry.

use super::format::hex;
use super::root::{Roots, done, refused};
use super::settings::{create_bucket, set_tags};
use ashlar_types::identity::{self, *};
use ashlar_types::journal::*;
use ashlar_types::*;

pub(super) fn change(base: u64, changes: impl IntoIterator<Item = IdentityChange>) -> RootOp {
    RootOp::Identity(IdentityOp::Change { base, changes: changes.into_iter().collect() })
}

pub(super) fn key(id: &str) -> IdentityChange {
    IdentityChange::Put(AccessKey { id: id.to_owned(), ..AccessKey::default() }.into())
}

pub(super) fn delete(id: &str) -> IdentityChange {
    IdentityChange::Delete((EntityKind::AccessKey, id.to_owned()))
}

pub(super) fn used(id: &str, used_ms: u64) -> RootOp {
    RootOp::Identity(IdentityOp::RecordUse(vec![KeyUse { id: id.to_owned(), used_ms }]))
}

fn upgraded() -> Roots {
    upgraded_to(SETTINGS_VERSIONS)
}

fn upgraded_to(to: ApplyVersions) -> Roots {
    let mut roots = Roots::bootstrapped();
    let base = roots.root.map().epoch;
    assert_eq!(roots.send(RootOp::RaiseApplyVersions { base, to }), done());
    roots
}

fn ask(roots: &Roots, query: JournalQuery) -> JournalAnswer {
    let RootAnswer::Journal(answer) = roots.root.query(&RootQuery::Journal(query)) else {
        panic!()
    };
    answer
}

fn changes(roots: &Roots, after: u64) -> Option<JournalPage> {
    let JournalAnswer::Changes(page) = ask(roots, JournalQuery::Changes(after)) else { panic!() };
    page
}

fn entities(roots: &Roots, after: Option<EntityKey>) -> Vec<Entity> {
    let JournalAnswer::Entities { entities, .. } = ask(roots, JournalQuery::Entities(after)) else {
        panic!()
    };
    entities
}

fn status(roots: &Roots) -> JournalStatus {
    let JournalAnswer::Status(status) = ask(roots, JournalQuery::Status) else { panic!() };
    status
}

#[test]
fn a_stale_or_resent_change_revives_nothing() {
    let mut roots = upgraded();
    assert_eq!(roots.send_as(99, change(0, [key("a")])), done());
    assert_eq!(roots.send(change(1, [delete("a")])), done());
    assert_eq!(roots.send_as(99, change(0, [key("a")])), done());
    for base in [0, 1, 3] {
        assert_eq!(roots.send(change(base, [key("a")])), refused(RootRefusal::StaleIdentities));
    }
    assert_eq!(entities(&roots, None), []);
}

#[test]
fn key_use_and_settings_are_journalled_but_cause_no_conflict() {
    let mut roots = upgraded();
    for op in [
        change(0, [key("a")]),
        used("a", 7),
        used("a", 6),
        used("b", 7),
        create_bucket(5),
        set_tags(5, Some("v")),
    ] {
        roots.send(op);
    }
    let page = changes(&roots, 1).unwrap();
    assert_eq!(
        page.identities,
        [IdentityChange::Put(KeyUse { id: "a".into(), used_ms: 7 }.into())]
    );
    assert_eq!(page.buckets, [BucketId(5)]);
    assert_eq!(roots.send(change(1, [delete("a")])), done());
    assert_eq!(entities(&roots, None), []);
}

fn bucket_changes(roots: &Roots, after: u64) -> Option<BucketChanges> {
    match ask(roots, JournalQuery::BucketChanges(after)) {
        JournalAnswer::BucketChanges { changes, .. } => changes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_change_of_a_bucket_row_is_journalled_and_keeps_cached_settings() {
    let (name, bucket) = (|| BucketName::parse("abc").unwrap(), BucketId(5));
    let mut roots = upgraded_to(SCALE_VERSIONS);
    for op in [
        create_bucket(5),
        RootOp::SetVersioning { name: name(), bucket, versioning: Versioning::On },
        RootOp::SetQuota { name: name(), bucket, after: 0, limit: Some(100) },
        RootOp::DeleteBucketBegin { name: name(), bucket },
        RootOp::DeleteBucketRollBack { name: name(), bucket, epoch: Epoch(3) },
    ] {
        let before = status(&roots).revision;
        roots.send(op);
        let entry = bucket_changes(&roots, before).unwrap().remove(&bucket).unwrap();
        let current = roots.root.query(&RootQuery::Bucket(name()));
        assert_eq!(RootAnswer::Bucket(entry.map(|entry| entry.bucket)), current);
        assert!(changes(&roots, before).unwrap().buckets.is_empty());
    }
    let (_, first) =
        roots.rows.0.iter().find(|(key, _)| hex(key) == "7a290000000000000001").unwrap();
    assert_eq!(hex(first), "010205");

    let before = status(&roots).revision;
    roots.restore();
    assert_eq!(bucket_changes(&roots, before), None);
    assert_eq!(bucket_changes(&upgraded(), 0), None);
}

#[test]
fn the_journal_reports_a_gap_once_it_is_trimmed() {
    let mut roots = upgraded();
    assert_eq!(roots.send(change(0, vec![key("a"); 1001])), refused(RootRefusal::IdentityLimit));
    for round in 0..9 {
        assert_eq!(roots.send(change(round * 1000, vec![key("a"); 1000])), done());
    }
    let covered = [807, 808, 9000, 9001].map(|after| changes(&roots, after).is_some());
    assert_eq!(covered, [false, true, true, false]);
}

#[test]
fn large_entities_are_paged() {
    let mut roots = upgraded();
    let large = |id: &str| {
        Entity::from(User { id: id.into(), path: "/".repeat(600_000), ..User::default() })
    };
    roots.send(change(0, ["a", "b", "c"].map(|id| IdentityChange::Put(large(id)))));
    let ends = [0, 2].map(|after| changes(&roots, after).map(|page| (page.through, page.complete)));
    assert_eq!(ends, [Some((2, false)), Some((3, true))]);
    assert_eq!(entities(&roots, None).len(), 2);
    assert!(entities(&roots, Some(large("b").key())) == [large("c")]);
}

#[test]
fn a_release_applies_to_one_incarnation() {
    let (mut roots, node) = (upgraded(), NodeId(1));
    let boot =
        |incarnation| RootOp::Boot { node, incarnation, address: "a:1".into(), disks: Vec::new() };
    let release = || RootOp::Identity(IdentityOp::ReleaseLease { node, incarnation: 5 });
    for (op, holds) in [(boot(5), true), (release(), false), (boot(6), true), (release(), true)] {
        roots.send(op);
        assert_eq!(status(&roots).holders.contains_key(&node), holds);
    }
}

#[test]
fn a_restore_ends_sessions_and_pauses_only_a_cluster_with_identities() {
    let mut roots = upgraded();
    roots.restore();
    assert_eq!(
        entities(&roots, None),
        [ClusterAccess { session_epoch: LOST, ..ClusterAccess::default() }.into()]
    );

    let rotated =
        ClusterAccess { root_key: Some(AccessKey::default()), ..ClusterAccess::default() };
    let mut roots = upgraded();
    roots.send(change(0, [key("a"), IdentityChange::Put(rotated.into())]));
    roots.restore();
    assert!(status(&roots).paused);
    assert_eq!(changes(&roots, 2), None);
    assert_eq!(ClusterAccess::of(&entities(&roots, None)[1]).unwrap().root_key, None);
}

/// One entity of each kind, with a different value in every field.
fn samples() -> Vec<Entity> {
    let text = str::to_owned;
    let map = |key, value| Tags::from([(text(key), text(value))]);
    let permissions = || Permissions { inline: map("k", "d"), attached: [text("m")].into() };
    macro_rules! named {
        ($type:path { $($field:ident: $value:expr),* }) => {{
            use $type as Named;
            Named { id: text("i"), account: text("a"), name: text("n"), path: text("/"), created_ms: 1, $($field: $value),* }.into()
        }};
    }
    let limits = AccountLimits {
        requests_per_second: Some(2),
        upload_bytes_per_second: Some(3),
        download_bytes_per_second: None,
    };
    let key = AccessKey {
        id: text("i"),
        account: text("a"),
        user: Some(text("u")),
        sealed_secret: vec![9],
        active: true,
        created_ms: 2,
        expires_ms: Some(3),
    };
    let versions = [(2, PolicyVersion { document: text("d"), created_ms: 4 })].into();
    vec![
        Account {
            id: text("i"),
            name: text("n"),
            canonical_id: text("c"),
            display_name: text("d"),
            email: Some(text("e")),
            disabled: true,
            limits,
            created_ms: 4,
        }
        .into(),
        named!(User {
            permissions: permissions(),
            groups: [text("g")].into(),
            tags: map("t", "v")
        }),
        named!(Group { permissions: permissions() }),
        named!(identity::Role {
            permissions: permissions(),
            trust_policy: text("p"),
            trusted_ids: map("r", "u"),
            description: None,
            max_session_seconds: 2,
            revoked_before_ms: 3,
            tags: map("t", "v")
        }),
        named!(ManagedPolicy {
            description: None,
            versions: versions,
            default_version: 2,
            last_version: 3,
            tags: map("t", "v")
        }),
        key.clone().into(),
        KeyUse { id: text("i"), used_ms: 2 }.into(),
        OidcProvider {
            id: text("i"),
            account: text("a"),
            url: text("u"),
            client_ids: vec![text("c")],
            thumbprints: vec![text("h")],
            created_ms: 2,
            tags: map("t", "v"),
        }
        .into(),
        ClusterAccess {
            id: text(""),
            root_key: Some(key),
            previous_root_key: None,
            session_epoch: 4,
            paused: true,
        }
        .into(),
    ]
}

#[test]
fn bytes_of_identities() {
    let mut roots = upgraded();
    roots.send(change(0, samples().into_iter().map(IdentityChange::Put)));
    let rows = roots.rows.0.iter().filter(|(key, _)| matches!(key[..], [b'z', 40 | 41, ..]));
    let rows: Vec<_> =
        rows.take(11).map(|(key, value)| format!("{} {}", hex(key), hex(value))).collect();
    assert_eq!(
        rows,
        [
            "7a280069 01000169016e0163016401016501010201030004",
            "7a280169 010101690161016e012f0101016b016401016d0101670101740176",
            "7a280269 010201690161016e012f0101016b016401016d",
            "7a280369 010301690161016e012f0101016b016401016d017001017201750002030101740176",
            "7a280469 010401690161016e012f0100010201640402030101740176",
            "7a280569 010501690161010175010901020103",
            "7a280669 0106016902",
            "7a280769 0107016901610175010163010168020101740176",
            "7a2808 0108000101690161010175010901020103000401",
            "7a29 01090900",
            "7a290000000000000001 0100000169",
        ]
    );
}

/// Recovers from a source that has `common` and `unseen`, and discards a generation that has `common` and `later`.
fn redo(
    common: &[IdentityChange],
    unseen: &[IdentityChange],
    later: &[IdentityChange],
) -> (Vec<IdentityChange>, Vec<String>) {
    let send = |roots: &mut Roots, changes: &[IdentityChange]| {
        for batch in changes.chunks(CHANGES_MAX) {
            assert_eq!(roots.send(change(status(roots).revision, batch.to_vec())), done());
        }
    };
    let (mut roots, mut discarded) =
        (upgraded_to(INCIDENT_VERSIONS), upgraded_to(INCIDENT_VERSIONS));
    send(&mut roots, &[common, unseen].concat());
    send(&mut discarded, common);
    discarded.restore();
    send(&mut discarded, later);
    let source = roots.root.clone();
    roots.restore();
    let extends = |_: &keyring::Keyring, new: &keyring::Keyring| new.master() == Some("proven");
    let (writes, conflicts) = roots
        .root
        .keep_revocations(&roots.rows, &source, false, &[discarded.root], &extends)
        .unwrap();
    roots.rows.write(&writes);
    assert_eq!(crate::Root::load(&roots.rows).unwrap().unwrap(), roots.root);
    let kept = entities(&roots, None).into_iter().filter(|one| ClusterAccess::of(one).is_none());
    (kept.map(IdentityChange::Put).collect(), Vec::from_iter(conflicts))
}

#[test]
fn o4_a_repeated_recovery_keeps_the_revocations_of_both_generations() {
    let common = ["a", "b", "c"].map(key);
    let (kept, conflicts) =
        redo(&common, &[delete("a"), key("d")], &[key("a"), delete("b"), key("e")]);
    assert_eq!(kept, ["c", "d", "e"].map(key));
    assert_eq!(conflicts, [r#"key "a""#]);

    let overflowing = [vec![delete("b")], vec![key("c"); 8192]].concat();
    assert_eq!(redo(&common, &[delete("a")], &overflowing).0, [key("c")]);
}

#[test]
fn a_repeated_recovery_keeps_names_unique_and_loses_no_encryption_key() {
    let user = |id: &str| {
        let user = User { id: id.to_owned(), name: "ann".to_owned(), ..User::default() };
        IdentityChange::Put(user.into())
    };
    assert_eq!(redo(&[], &[user("1")], &[user("2")]).0, [user("1")]);

    let keyring = |master: &str, count| {
        let version = keyring::ClusterKey { master: master.to_owned(), sealed: Vec::new() };
        let keyring = keyring::Keyring { versions: vec![version; count], ..Default::default() };
        vec![IdentityChange::Put(keyring.into())]
    };
    assert_eq!(redo(&keyring("a", 1), &[], &keyring("b", 2)), (keyring("b", 2), Vec::new()));
    let conflict = (keyring("c", 2), vec!["the master key".to_owned()]);
    assert_eq!(redo(&keyring("a", 1), &keyring("c", 2), &keyring("b", 2)), conflict);
    let proven = keyring("proven", 3);
    assert_eq!(redo(&keyring("a", 1), &keyring("c", 2), &proven), (proven, Vec::new()));
}

#[test]
fn o4_a_repeated_recovery_enables_a_user_only_if_that_was_its_last_change() {
    let disable = [IdentityChange::Put(Disabled::new("ann").into())];
    let enable = [IdentityChange::Delete((EntityKind::Disabled, "ann".to_owned()))];
    assert_eq!(redo(&disable, &[], &enable).0, []);

    let (kept, conflicts) = redo(&[key("a")], &disable, &vec![key("a"); 8192]);
    assert!(kept.contains(&disable[0]), "{kept:?}");
    assert_eq!(conflicts, [r#"the user or group with id "ann""#]);
}

#[test]
fn o4_a_repeated_recovery_reports_the_permissions_of_a_deleted_bucket() {
    let (name, bucket) = (|| BucketName::parse("abc").unwrap(), BucketId(5));
    let [mut roots, mut discarded] = [upgraded(), upgraded()].map(|mut roots| {
        let block = BucketSetting::PublicAccessBlock(access::PublicAccessBlock::default());
        roots.send(create_bucket(bucket.0));
        roots.send(RootOp::ChangeSetting {
            name: name(),
            bucket,
            change: SettingChange::Put(block),
        });
        roots
    });
    discarded.restore();
    discarded.send(RootOp::DeleteBucketBegin { name: name(), bucket });
    discarded.send(RootOp::DeleteBucketDone { name: name(), bucket, epoch: Epoch(LOST + 2) });
    let source = roots.root.clone();
    roots.restore();
    let (_, conflicts) = roots
        .root
        .keep_revocations(&roots.rows, &source, false, &[discarded.root], &|_, _| false)
        .unwrap();
    assert_eq!(Vec::from_iter(conflicts), ["the permissions of bucket abc"]);
}

#[test]
fn o4_a_repeated_recovery_keeps_the_versions_and_the_disabling_of_a_named_key() {
    let named = |versions: &[u8], disabled| {
        let (id, versions) = ("1/k".to_owned(), versions.iter().map(|&byte| vec![byte]).collect());
        vec![IdentityChange::Put(
            keyring::NamedKey { id, versions, disabled, ..Default::default() }.into(),
        )]
    };
    let (first, conflict) = (named(&[1], false), vec![r#"key "1/k""#.to_owned()]);
    assert_eq!(redo(&first, &[], &named(&[1, 2], true)), (named(&[1, 2], true), Vec::new()));
    assert_eq!(redo(&named(&[1], true), &[], &first), (first.clone(), Vec::new()));
    let merged = redo(&first, &named(&[1], true), &named(&[1, 2], false));
    assert_eq!(merged, (named(&[1, 2], true), conflict.clone()));
    // The recovered objects need the source's versions.
    let diverged = redo(&first, &named(&[1, 3], false), &named(&[1, 2], true));
    assert_eq!(diverged, (named(&[1, 3], true), conflict));
}

#[test]
fn o4_a_repeated_recovery_enables_no_deleted_account() {
    let account = |disabled, name: &str| {
        let (id, name) = ("1".to_owned(), name.to_owned());
        vec![IdentityChange::Put(Account { id, name, disabled, ..Account::default() }.into())]
    };
    let (old, renamed) = (account(false, "old"), account(false, "new"));
    let deletion = [IdentityChange::Delete((EntityKind::Account, "1".to_owned()))];
    assert_eq!(redo(&old, &[], &deletion).0, account(true, "old"));
    assert_eq!(redo(&old, &deletion, &renamed), (Vec::new(), vec![r#"account "new""#.to_owned()]));
    assert_eq!(redo(&old, &account(true, "old"), &renamed).0, account(true, "old"));
}

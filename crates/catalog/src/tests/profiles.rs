//! Profiles of buckets: a bucket has one only together with groups of it, and whoever asks for the map hears of both.

use super::format::is_kept;
use super::root::{Roots, boot, disk, done, refused};
use crate::root::{GroupFloorRow, ProfileRow};
use ashlar_types::devices::DeviceClass::{Hdd, Ssd};
use ashlar_types::storage_policy::{Compression, DeviceRule, PolicyEntry, PolicyOp};
use ashlar_types::*;

const BUCKET: BucketId = BucketId(5);
const OWN: Profile = Profile { data: 3, parity: 1 };

fn name() -> BucketName {
    BucketName::parse("abc").unwrap()
}

fn group(id: u32, profile: Profile, homes: &[u128]) -> PlacementGroup {
    let homes = homes.iter().copied().map(DiskId).collect();
    PlacementGroup { id: PgId(id), profile, epoch: Epoch(1), homes, moving: None, open: true }
}

/// Disks 1 to 6, group 1 of the cluster, and a bucket.
pub(super) fn with_bucket() -> Roots {
    let mut root = Roots::bootstrapped();
    root.send(boot(1, (1..=6).map(|id| disk(id, 1)).collect()));
    let diff = PlacementDiff {
        base: root.root.map().epoch,
        wide: Some(Profile::RS_2_1),
        added: vec![group(1, Profile::RS_2_1, &[1, 2, 3])],
        ..PlacementDiff::default()
    };
    assert_eq!(root.send(RootOp::Place(diff)), done());
    let owner = "me".to_owned();
    root.send(RootOp::CreateBucket { name: name(), bucket: BUCKET, owner, created_ms: 1 });
    root
}

fn set(root: &Roots, profile: Option<Profile>, added: Vec<PlacementGroup>) -> RootOp {
    RootOp::SetProfile { name: name(), bucket: BUCKET, profile, base: root.root.map().epoch, added }
}

fn own() -> PlacementGroup {
    group(2, OWN, &[1, 2, 3, 4])
}

fn close(root: &mut Roots, id: u32) -> RootOutcome {
    let (base, closed) = (root.root.map().epoch, vec![PgId(id)]);
    root.send(RootOp::Place(PlacementDiff { base, closed, ..PlacementDiff::default() }))
}

#[test]
fn a_bucket_gets_a_profile_with_its_groups_and_whoever_asks_again_changes_nothing() {
    let mut root = with_bucket();
    let before = root.root.map().clone();
    let told = set(&root, Some(OWN), vec![own()]);
    let first = root.send_as(99, told.clone());
    assert!(matches!(first, RootOutcome::Bucket(_)), "{first:?}");
    let map = root.root.map().clone();
    assert_eq!((map.profiles[&BUCKET], map.epoch), (OWN, before.epoch.next()));
    assert_eq!(map.groups[&PgId(1)], before.groups[&PgId(1)], "nothing of others changes");
    assert_eq!(map.groups[&PgId(2)], own());
    assert_eq!(root.send_as(99, told.clone()), first, "a resend");
    assert_eq!(root.send(told), first, "by another one, from a map of before");
    assert_eq!(*root.root.map(), map);

    let query = |newer_than| root.root.query(&RootQuery::WholeMap { newer_than });
    let RootAnswer::WholeMap(Some(told)) = query(Some(before.epoch)) else { panic!() };
    assert_eq!(ClusterMap::from(*told), *map);
    assert_eq!(query(Some(map.epoch)), RootAnswer::WholeMap(None));
}

#[test]
fn a_profile_without_open_groups_is_refused_and_they_stay_open_while_a_bucket_has_it() {
    let mut root = with_bucket();
    let bad = |outcome: &RootOutcome| {
        matches!(outcome, RootOutcome::Refused(RootRefusal::BadPlacement(_)))
    };
    for added in [vec![], vec![group(2, Profile::RS_2_1, &[1, 2, 3])], vec![group(2, OWN, &[1])]] {
        let op = set(&root, Some(OWN), added);
        let outcome = root.send(op);
        assert!(bad(&outcome), "{outcome:?}");
    }
    let stale = RootOp::SetProfile {
        name: name(),
        bucket: BUCKET,
        profile: Some(OWN),
        base: Epoch(1),
        added: vec![own()],
    };
    let known = root.root.map().epoch;
    assert_eq!(root.send(stale), refused(RootRefusal::StaleMap { known }));
    assert!(root.root.map().profiles.is_empty());
    let op = set(&root, Some(OWN), vec![own()]);
    root.send(op);
    let outcome = close(&mut root, 2);
    assert!(bad(&outcome), "who does not know of the profile closes nothing of it: {outcome:?}");
}

#[test]
fn groups_of_a_profile_that_nobody_has_are_closed_and_taken_up_again() {
    let mut root = with_bucket();
    let op = set(&root, Some(OWN), vec![own()]);
    root.send(op);
    let op = set(&root, None, vec![]);
    assert!(matches!(root.send(op.clone()), RootOutcome::Bucket(_)));
    assert!(root.root.map().profiles.is_empty());
    let epoch = root.root.map().epoch;
    root.send(op);
    assert_eq!(root.root.map().epoch, epoch, "it has had none before");
    assert_eq!(close(&mut root, 2), done());
    let op = set(&root, Some(OWN), vec![]);
    assert!(matches!(root.send(op), RootOutcome::Bucket(_)));
    let again = &root.root.map().groups[&PgId(2)];
    assert_eq!((again.open, again.epoch), (true, Epoch(3)));

    // with its bucket it goes, and a bucket that is being deleted gets none
    root.send(RootOp::DeleteBucketBegin { name: name(), bucket: BUCKET });
    let op = set(&root, None, vec![]);
    assert_eq!(root.send(op), refused(RootRefusal::BucketBusy));
    let epoch = Epoch(2);
    let gone = RootOp::DeleteBucketDone { name: name(), bucket: BUCKET, epoch };
    assert_eq!(root.send(gone), done());
    assert!(root.root.map().profiles.is_empty());
}

#[test]
fn d8_an_empty_group_is_struck_off_as_it_was_seen_and_its_id_is_never_used_again() {
    let mut root = with_bucket();
    let op = set(&root, Some(OWN), vec![own()]);
    root.send(op);
    let strike = |epoch| RootOp::StrikeOffGroups(vec![(PgId(2), Epoch(epoch))]);
    let stale = |known| refused(RootRefusal::StaleGroup { group: PgId(2), known });
    assert_eq!(root.send(strike(1)), stale(Some(Epoch(1))), "it is open");
    let op = set(&root, None, vec![]);
    root.send(op);
    close(&mut root, 2);
    assert_eq!(root.send(strike(1)), stale(Some(Epoch(2))), "it was closed since");
    assert_eq!(root.send(strike(2)), done());
    let map = root.root.map().clone();
    assert_eq!((map.groups.len(), map.group_floor), (1, PgId(3)));
    assert!(map.is_struck_off(PgId(2)) && !map.is_struck_off(PgId(1)));
    assert_eq!(root.send(strike(2)), done(), "told again");
    assert_eq!(root.root.map().epoch, map.epoch);
    let op = set(&root, Some(OWN), vec![own()]);
    let again = root.send(op);
    assert!(matches!(again, RootOutcome::Refused(RootRefusal::BadPlacement(_))), "{again:?}");
    let disk = RootOp::SetDiskState { disk: DiskId(4), state: DiskState::Removed };
    assert_eq!(root.send(disk), done(), "nothing holds it any more");
}

#[test]
fn the_bytes_of_profiles() {
    let wide = Profile { data: 8, parity: 3 };
    is_kept(&ProfileRow { bucket: BUCKET, profile: wide }, "01050803");
    let op = |profile, added| RootOp::SetProfile {
        name: name(),
        bucket: BUCKET,
        profile,
        base: Epoch(6),
        added,
    };
    for (op, bytes) in [
        (op(None, vec![]), "010723 03616263 05 00 06 00"),
        (
            op(Some(wide), vec![group(9, Profile::RS_2_1, &[1, 2, 3])]),
            "010723 03616263 05 010803 06 01 09 0201 01 03010203 00 01",
        ),
    ] {
        is_kept(&RootCommand { nonce: 7, op }, &bytes.replace(' ', ""));
    }
    let strike = RootOp::StrikeOffGroups(vec![(PgId(2), Epoch(3))]);
    is_kept(&RootCommand { nonce: 7, op: strike }, "010724010203");
    is_kept(&GroupFloorRow(PgId(9)), "0109");
    is_kept(&RootQuery::WholeMap { newer_than: Some(Epoch(6)) }, "010e0106");
    let map = ClusterMap {
        cluster: ClusterId(5),
        epoch: Epoch(6),
        wide: Some(Profile::RS_4_2),
        profiles: [(BUCKET, wide)].into(),
        group_floor: PgId(9),
        ..ClusterMap::default()
    };
    let told = RootAnswer::WholeMap(Some(Box::new(map.clone().into())));
    is_kept(&told, &"010e 01 05 06 010402 00 00 00 01 05 0803 09".replace(' ', ""));
    is_kept(&RootAnswer::WholeMap(None), "010e00");
    // older releases read the map alone
    let alone = encode(&RootAnswer::Map(Some(Box::new(map))));
    assert_eq!(super::format::hex(&alone), "0100010506010402000000");
}

#[test]
fn a_storage_class_keeps_its_groups_open_until_its_profile_is_removed() {
    let mut root = with_bucket();
    let (class, base) = (BucketId::of_class("GLACIER").unwrap(), root.root.map().epoch);
    let op = |class, profile| RootOp::SetClassProfile { class, profile, base, added: vec![own()] };
    assert_eq!(op(class, None).apply_version(), SETTINGS_VERSIONS.root);
    assert_eq!(root.send(op(BUCKET, Some(OWN))), refused(RootRefusal::NoSuchBucket));
    for _ in 0..2 {
        assert_eq!(root.send(op(class, Some(OWN))), done());
        assert_eq!((root.root.map().profiles[&class], root.root.map().epoch), (OWN, base.next()));
    }
    assert_ne!(close(&mut root, 2), done());
    assert_eq!(root.send(op(class, None)), done());
    assert!(root.root.map().profiles.is_empty());
    assert_eq!(close(&mut root, 2), done());
}

#[test]
fn storage_class_ids_and_commands_keep_their_bytes() {
    let class = BucketId::of_class("STANDARD_IA").unwrap();
    let op = RootOp::SetClassProfile { class, profile: Some(OWN), base: Epoch(2), added: vec![] };
    is_kept(&RootCommand { nonce: 7, op }, "01072d8d8080808080d4d2c1010103010200");
}

const ON_SSD: u32 = 1_000_000_001;

fn set_rule(id: BucketId, base: Epoch, added: Vec<PlacementGroup>) -> RootOp {
    RootOp::Policy(PolicyOp::SetRule { id, rule: DeviceRule::new(OWN, Ssd, None), base, added })
}

/// They follow [`with_bucket`], whose map has the epoch `base`.
pub(super) fn recorded_policy_changes(base: Epoch) -> Vec<RootOp> {
    let changes = [
        PolicyOp::DetectDiskClass(DiskId(1), Ssd),
        PolicyOp::DetectDiskClass(DiskId(1), Hdd),
        PolicyOp::SetDiskClass(DiskId(2), Hdd),
        PolicyOp::SetCompression(BUCKET, Some(Compression::Zstd)),
        PolicyOp::RemoveRule(BucketId::SMALL),
    ];
    let rule = set_rule(BUCKET, base, vec![group(ON_SSD, OWN, &[1, 2, 3, 4])]);
    [rule].into_iter().chain(changes.map(RootOp::Policy)).collect()
}

fn policy_since(root: &Roots, state: Option<u128>) -> (u128, Vec<PolicyEntry>) {
    match root.root.query(&RootQuery::TopologyAndPolicy(state)) {
        RootAnswer::Topology(update) => (update.state, Vec::new()),
        RootAnswer::TopologyAndPolicy(update, entries) => (update.state, entries),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_policy_reaches_callers_in_increments_and_keeps_its_bytes() {
    let mut root = with_bucket();
    for op in recorded_policy_changes(root.root.map().epoch) {
        assert_eq!(root.send(op), done());
    }
    let (state, entries) = policy_since(&root, None);
    assert_eq!(entries.len(), 4);
    for (entry, bytes) in
        entries.iter().zip(["0100010100", "0100020101", "0101050103010000", "0102050101"])
    {
        is_kept(entry, bytes);
    }
    root.send(RootOp::Policy(PolicyOp::SetCompression(BUCKET, None)));
    assert_eq!(policy_since(&root, Some(state)).1, [PolicyEntry::Compression(BUCKET, None)]);
}

#[test]
fn the_groups_of_a_class_are_open_while_a_rule_uses_them() {
    let mut root = with_bucket();
    let is_open = |root: &Roots| root.root.map().groups[&PgId(ON_SSD)].open;
    assert_ne!(root.send(set_rule(BUCKET, root.root.map().epoch, Vec::new())), done());
    let added = vec![group(ON_SSD, OWN, &[1, 2, 3, 4])];
    assert_eq!(root.send(set_rule(BUCKET, root.root.map().epoch, added)), done());
    assert_eq!(root.send(set_rule(BucketId::DEFAULT, root.root.map().epoch, Vec::new())), done());
    root.send(RootOp::Policy(PolicyOp::RemoveRule(BucketId::DEFAULT)));
    assert!(is_open(&root));
    root.send(set(&root, Some(OWN), vec![group(ON_SSD + 9, OWN, &[1, 2, 3, 4])]));
    assert!(!is_open(&root), "a profile replaces the rule");
    assert_eq!(root.send(set_rule(BUCKET, root.root.map().epoch, Vec::new())), done());
    assert!(is_open(&root) && root.root.map().profiles.is_empty());
}

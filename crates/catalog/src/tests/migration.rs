//! Imports, and their races with clients, other importers and range changes.

use super::attributes::{retag, tags};
use super::format::{hex, is_kept};
use super::merge::{merge, split};
use super::support::*;
use crate::RangeReader;
use crate::key::family;
use ashlar_types::identity::{Entity, MigrationRecord};
use ashlar_types::lifecycle::{Action, LifecycleBatch, Scanned};
use ashlar_types::migration::*;
use ashlar_types::*;
use std::collections::BTreeSet;

const DONE: Outcome = Outcome::Applied(Applied::Done);
const STALE: Outcome = Outcome::Refused(Refusal::StaleImport);
const INVALID: Outcome = Outcome::Refused(Refusal::Unsupported);
const NOT_EMPTY: Outcome = Outcome::Refused(Refusal::BucketNotEmpty);
const MIGRATING: Outcome = Outcome::Refused(Refusal::Migrating);
const NOTHING: ImportAction = ImportAction::Update(Vec::new());
const ROW_EPOCH: Epoch = Epoch(2);
const DAY_MS: u64 = 24 * 3_600_000;

fn id(number: u8) -> ForeignId {
    ForeignId::new(&format!("source-version-{number}")).unwrap()
}

/// Number 0 stands for the version `null`.
fn attributes(number: u8) -> Attributes {
    (number > 0).then(|| Attribute::ForeignId(id(number))).into_iter().collect()
}

fn object(key: &str, number: u8, content: Content) -> ImportAction {
    ImportAction::Object(Box::new(put(key, number, content)), attributes(number))
}

fn marker(number: u8) -> ImportAction {
    ImportAction::Marker { id: (number > 0).then(|| id(number)), modified_ms: number.into() }
}

fn staged(upload: u8) -> [ImportAction; 3] {
    let (wide, counter) = (u128::from(upload), u64::from(upload));
    let part = put_part("k", wide, 1, wide, extents(counter..counter + 1, 5));
    let (RangeOp::CreateUpload(create), RangeOp::PutPart(part)) = (create_upload("k", wide), part)
    else {
        panic!("other commands")
    };
    [
        ImportAction::CreateUpload(Box::new(create), attributes(7)),
        ImportAction::Part(part),
        ImportAction::CompleteUpload(Box::new(complete("k", wide, 99, &[(1, 5, wide)]))),
    ]
}

fn hold(version: VersionName) -> ImportAction {
    ImportAction::Update(vec![(version, AttributeChange::Put(Attribute::LegalHold(true)))])
}

fn set_mode(migration: u64, phase: Phase) -> RangeOp {
    let mode = Mode { migration: MigrationId(migration), phase };
    RangeOp::SetMode(SetMode { bucket: bucket_row(EPOCH), mode })
}

fn import(
    key: &str,
    phase: Phase,
    revision: u64,
    action: ImportAction,
    settle: Option<u64>,
) -> RangeOp {
    let (at, mode) = (at(key), Mode { migration: MigrationId(1), phase });
    RangeOp::Import(Box::new(Import {
        at,
        bucket_epoch: ROW_EPOCH,
        mode,
        revision,
        action,
        settle,
    }))
}

/// Every kind of migration command, for the recorded log. The bucket must be empty and versioned.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let [create, part, complete] = staged(1);
    let actions = [
        (0, object("k", 0, inline("null"))),
        (1, object("k", 1, extents(5..6, 5))),
        (1, marker(2)),
        (2, marker(2)),
        (3, create),
        (3, part),
        (3, ImportAction::AbortUpload(UploadId(2))),
        (3, complete),
        (4, ImportAction::Remove(id(1).name())),
    ];
    let mut ops = vec![set_mode(1, Phase::Copy), put_op("k", 9, inline("early"))];
    ops.extend(actions.map(|(revision, action)| import("k", Phase::Copy, revision, action, None)));
    ops.extend([set_mode(1, Phase::Switched), put_op("k", 9, inline("early"))]);
    ops.push(import("k", Phase::Switched, 5, hold(id(7).name()), Some(3)));
    ops.push(import("l", Phase::Switched, 0, NOTHING, Some(0)));
    ops.extend([Phase::Closing, Phase::Ended, Phase::Ended].map(|phase| set_mode(1, phase)));
    ops
}

struct Migration {
    range: Replicas,
    phase: Phase,
}

impl Migration {
    fn new(versioning: Versioning) -> Self {
        let mut range = Replicas::applying_by(MIGRATION_VERSIONS.ranges);
        assert_eq!(range.duty(set_mode(1, Phase::Copy)), DONE);
        range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(ROW_EPOCH) }));
        Self { range, phase: Phase::Copy }
    }

    fn advance(&mut self, phase: Phase) {
        self.phase = phase;
        for range in self.range.ranges() {
            let command = || vec![Command { caller: None, op: set_mode(1, phase) }];
            assert!((0..9).any(|_| self.range.apply_to(range.id, false, command()) == [DONE]));
        }
    }

    fn end(&mut self) {
        self.advance(Phase::Closing);
        self.advance(Phase::Ended);
    }

    fn send(&mut self, mut op: RangeOp) -> Outcome {
        op.set_bucket_epoch(ROW_EPOCH);
        self.range.send(op)
    }

    fn try_import(&mut self, key: &str, action: ImportAction, settle: Option<u64>) -> Outcome {
        self.send(import(key, self.phase, self.state(key).mark.revision, action, settle))
    }

    fn add(&mut self, key: &str, actions: impl IntoIterator<Item = ImportAction>) {
        for action in actions {
            assert_eq!(self.try_import(key, action, None), DONE);
        }
    }

    fn page(
        &self,
        from: &[u8],
        older_than: Option<Generation>,
        to: Option<Vec<u8>>,
    ) -> (KeyPage, Option<Generation>) {
        let from = KeyPoint::new(BUCKET, from);
        let range = self.range.range_at(&from).id;
        let query = RangeQuery::Migration(MigrationQuery::Keys { from, older_than, to });
        match self.range.query_of(range, &query) {
            RangeAnswer::Migration(MigrationAnswer::Keys(page, rest)) => (page, rest),
            other => panic!("{other:?}"),
        }
    }

    fn keys(&self, from: &str, to: Option<&str>) -> Vec<KeyState> {
        let (mut keys, mut next) = (Vec::<KeyState>::new(), Some(Vec::from(from)));
        while let Some(from) = next {
            let (page, mut rest) = self.page(&from, None, to.map(Vec::from));
            keys.extend(page.keys);
            while let (Some(_), Some(last)) = (rest, keys.last_mut()) {
                let more = self.page(&last.key, rest, Some([&last.key[..], &[0]].concat()));
                last.versions.extend(more.0.keys.into_iter().flat_map(|key| key.versions));
                rest = more.1;
            }
            next = page.next;
        }
        keys
    }

    fn state(&self, key: &str) -> KeyState {
        self.keys(key, Some(&format!("{key}\0"))).pop().unwrap_or_default()
    }

    fn read(&self, key: &str, version: Option<VersionName>) -> RangeAnswer {
        let query =
            RangeQuery::Version { at: at(key), bucket_epoch: ROW_EPOCH, version, span: Span::All };
        self.range.query_of(self.range.range_at(&at(key)).id, &query)
    }

    /// The foreign ids that a listing returns after a version of `k`.
    fn listed_after(&self, version: VersionName) -> Vec<Attributes> {
        let (prefix, after) = (Vec::new(), b"k".to_vec());
        let keys = ListObjects {
            bucket: BUCKET,
            bucket_epoch: ROW_EPOCH,
            prefix,
            delimiter: None,
            after,
            limit: 9,
        };
        let (rows, kinds) = (ListedRows::Versions(Some(version)), vec![AttributeKind::ForeignId]);
        match self.range.query(&RangeQuery::ListWith(Box::new(ListWith { keys, rows, kinds }))) {
            RangeAnswer::Listed(ListedPage::Versions(page)) => page.map(|entry| entry.1).entries,
            other => panic!("{other:?}"),
        }
    }
}

fn times(state: &KeyState) -> Vec<u64> {
    state.versions.iter().map(|version| version.modified_ms).collect()
}

fn delete_version(version: VersionName) -> RangeOp {
    RangeOp::DeleteVersion(DeleteVersion { at: at("k"), bucket_epoch: ROW_EPOCH, version })
}

#[test]
fn copying_needs_its_apply_version_and_an_empty_open_bucket() {
    assert_eq!(
        Replicas::applying_by(TENANT_VERSIONS.ranges).duty(set_mode(1, Phase::Copy)),
        INVALID
    );
    let fence = RangeOp::RefuseBucket { bucket: BUCKET, epoch: ROW_EPOCH };
    for (op, refusal) in [
        (put_op("k", 1, inline("text")), NOT_EMPTY),
        (create_upload("k", 1), NOT_EMPTY),
        (fence, Outcome::Refused(Refusal::BucketFenced)),
    ] {
        let mut range = Replicas::applying_by(MIGRATION_VERSIONS.ranges);
        range.send(op);
        assert_eq!(range.duty(set_mode(1, Phase::Copy)), refusal);
        assert_eq!(range.duty(set_mode(1, Phase::Switched)), STALE);
    }
}

#[test]
fn a_late_mode_change_has_no_effect() {
    let mut bucket = Migration::new(Versioning::Off);
    let mode = |bucket: &Migration| {
        bucket.page(b"", None, None).0.mode.map(|mode| (mode.migration.0, mode.phase))
    };
    assert_eq!(bucket.send(set_mode(2, Phase::Copy)), MIGRATING);
    assert_eq!(bucket.send(set_mode(1, Phase::Ended)), STALE);
    bucket.end();
    bucket.send(set_mode(1, Phase::Copy));
    assert_eq!(mode(&bucket), Some((1, Phase::Ended)));
    bucket.send(set_mode(2, Phase::Copy));
    bucket.send(set_mode(1, Phase::Closing));
    assert_eq!(mode(&bucket), Some((2, Phase::Copy)));
    assert_eq!(bucket.send(import("k", Phase::Copy, 0, NOTHING, None)), STALE);
}

#[test]
fn clients_cannot_use_an_unsettled_key() {
    let mut bucket = Migration::new(Versioning::On);
    bucket.add("k", [object("k", 1, inline("old"))]);
    let untag = RangeOp::ChangeAttribute(retag("k", None, None));
    let writes = [
        untag.clone(),
        put_op("k", 2, inline("new")),
        create_upload("k", 1),
        delete("k", WriteCondition::Always),
        delete_version(id(1).name()),
    ];
    for (phase, refusal) in
        [(Phase::Copy, MIGRATING), (Phase::Switched, Outcome::Refused(Refusal::Unsettled))]
    {
        bucket.advance(phase);
        for write in writes.clone() {
            assert_eq!(bucket.send(write), refusal);
        }
    }
    let reader = RangeReader::open(&bucket.range.rows, RangeId(1)).unwrap().unwrap();
    assert_eq!(reader.recall(&Command { caller: None, op: untag }), Ok(None));
    for key in ["k", "absent"] {
        assert_eq!(bucket.read(key, None), RangeAnswer::Migration(MigrationAnswer::Unsettled));
    }
    bucket.try_import("k", NOTHING, Some(5));
    assert_eq!(bucket.read("k", None).into_object().unwrap().version, Some(id(1).name()));
    for write in writes {
        assert!(matches!(bucket.send(write), Outcome::Applied(_)));
    }
    bucket.advance(Phase::Closing);
    assert_eq!(bucket.read("absent", None), RangeAnswer::Refused(QueryRefusal::NoSuchKey));
}

#[test]
fn a_late_import_does_not_revive_a_deleted_key() {
    let mut bucket = Migration::new(Versioning::Off);
    bucket.add("k", [object("k", 0, inline("old")), ImportAction::Remove(VersionName::Null)]);
    let late = |phase, revision, counter: u64| {
        import("k", phase, revision, object("k", 0, extents(counter..counter + 1, 5)), None)
    };
    assert_eq!(bucket.send(late(Phase::Copy, 0, 1)), STALE);
    bucket.advance(Phase::Switched);
    assert_eq!(bucket.try_import("k", object("k", 0, inline("new")), Some(5)), DONE);
    bucket.send(delete("k", WriteCondition::Always));
    assert_eq!(bucket.state("k").mark.settled, Some(5));
    assert_eq!(bucket.send(late(Phase::Switched, 3, 2)), STALE);
    assert_eq!((bucket.range.usage(), bucket.range.garbage()), ((0, 0), vec![1, 2]));
}

#[test]
fn an_import_from_an_earlier_phase_is_refused() {
    let mut bucket = Migration::new(Versioning::Off);
    assert_eq!(bucket.try_import("k", NOTHING, Some(0)), INVALID);
    for phase in [Phase::Switched, Phase::Closing, Phase::Ended] {
        let late = import("k", bucket.phase, 0, object("k", 0, inline("old")), None);
        bucket.advance(phase);
        assert_eq!(bucket.send(late), STALE);
    }
    assert_eq!(bucket.try_import("k", NOTHING, None), STALE);
}

#[test]
fn marks_follow_a_split_and_ranges_merge_only_after_the_end() {
    let mut bucket = Migration::new(Versioning::Off);
    bucket.advance(Phase::Switched);
    for key in ["a", "m", "n", "o", "p", "q"] {
        bucket.try_import(key, NOTHING, Some(0));
    }
    split(&mut bucket.range, RangeId(1), RangeId(2), "m");
    assert_eq!(bucket.keys("", None).len(), 6);
    assert_eq!(bucket.send(import("n", Phase::Switched, 0, NOTHING, None)), STALE);
    assert_eq!(bucket.read("z", None), RangeAnswer::Migration(MigrationAnswer::Unsettled));
    bucket.end();
    assert_eq!(bucket.range.rows_of_objects(), 0);
    merge(&mut bucket.range);

    let mut empty = Migration::new(Versioning::Off);
    split(&mut empty.range, RangeId(1), RangeId(2), "m");
    let end = Command { caller: None, op: RangeOp::End(RangeId(2)) };
    assert_eq!(empty.range.apply_to(RangeId(2), false, vec![end]), [MIGRATING]);
}

#[test]
fn lifecycle_and_bucket_deletion_wait_for_the_end() {
    let mut bucket = Migration::new(Versioning::Off);
    let fence = RangeOp::FenceBucket { bucket: BUCKET, epoch: Epoch(3) };
    assert_eq!(bucket.send(fence.clone()), NOT_EMPTY);
    bucket.advance(Phase::Switched);
    bucket.try_import("k", object("k", 0, inline("old")), Some(0));
    let seen = Scanned {
        version: VersionName::Null,
        modified_ms: 0,
        etag: Some(etag(0)),
        attributes: attributes(0),
    };
    let actions = vec![(b"k".to_vec(), Action::Expire(seen))];
    let expire = RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 9, actions });
    bucket.send(expire.clone());
    assert_eq!(bucket.range.usage(), (1, 3));
    bucket.end();
    bucket.send(expire);
    assert!(matches!(bucket.send(fence), Outcome::Applied(Applied::Fenced(_))));
}

#[test]
fn pages_return_every_version_once() {
    let mut bucket = Migration::new(Versioning::On);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (key, count) in keys.into_iter().zip(0_u8..) {
        let version = |number| {
            if number % 3 == 2 { marker(number) } else { object(key, number, inline("text")) }
        };
        bucket.add(key, (0..count).map(version).chain([NOTHING]));
    }
    split(&mut bucket.range, RangeId(1), RangeId(2), "f");
    let expected: Vec<Vec<u64>> = (0..8).map(|count| (0..count).rev().collect()).collect();
    assert_eq!(Vec::from_iter(bucket.keys("", None).iter().map(times)), expected);
    assert_eq!(Vec::from_iter(bucket.keys("c", Some("g")).iter().map(times)), expected[2..6]);
}

#[test]
fn a_key_has_one_version_for_each_id_including_null() {
    for versioning in [Versioning::On, Versioning::Suspended] {
        let mut bucket = Migration::new(versioning);
        bucket
            .add("k", [object("k", 0, extents(1..2, 5)), object("k", 1, inline("one")), marker(0)]);
        assert_eq!(bucket.try_import("k", marker(1), None), STALE);
        assert_eq!((times(&bucket.state("k")), bucket.range.garbage()), (vec![0, 1], vec![1]));
    }
    for action in [marker(0), object("k", 1, inline("one"))] {
        assert_eq!(Migration::new(Versioning::Off).try_import("k", action, None), INVALID);
    }
}

#[test]
fn a_foreign_id_continues_a_listing_for_a_day_after_its_removal() {
    let mut bucket = Migration::new(Versioning::On);
    let first = object("k", 1, inline("one"));
    bucket.add("k", [first.clone(), ImportAction::Remove(id(1).name()), first]);
    bucket.add("k", [marker(2), marker(3), object("k", 4, inline("four"))]);
    bucket.end();
    let deleted = bucket.send(delete_version(id(3).name()));
    assert_eq!(deleted, Outcome::Applied(Applied::VersionDeleted { marker: true }));
    assert_eq!(
        bucket.read("k", Some(id(3).name())),
        RangeAnswer::Refused(QueryRefusal::NoSuchVersion)
    );
    assert_eq!(bucket.listed_after(id(3).name()), [2, 1].map(attributes));
    bucket.range.now_ms += DAY_MS;
    bucket.send(RangeOp::ReportHash);
    assert_eq!(bucket.listed_after(id(3).name()), [4, 2, 1].map(attributes));
    let reimported = bucket.read("k", Some(id(1).name())).into_object().unwrap();
    assert_eq!(reimported.record.etag, etag(1));
    assert_eq!(bucket.send(RangeOp::put(put("l", 1, inline("copy")), attributes(1))), INVALID);
}

#[test]
fn locks_are_imported_after_the_switch_and_then_bind_clients() {
    let mut bucket = Migration::new(Versioning::On);
    bucket.add("k", [0, 1].map(|number| object("k", number, inline("text"))));
    assert_eq!(bucket.try_import("k", hold(id(1).name()), None), INVALID);
    bucket.advance(Phase::Switched);
    let (before, tag) = (bucket.state("k"), AttributeChange::Put(Attribute::Tags(tags("v"))));
    let partly_valid =
        ImportAction::Update([1, 2].map(|number| (id(number).name(), tag.clone())).into());
    assert_eq!(
        bucket.try_import("k", partly_valid, Some(0)),
        Outcome::Refused(Refusal::NoSuchVersion)
    );
    assert_eq!(bucket.state("k"), before);
    bucket.add("k", [hold(id(1).name()), ImportAction::Remove(id(1).name())]);
    bucket.try_import("k", hold(VersionName::Null), Some(0));
    assert_eq!(bucket.send(delete_version(VersionName::Null)), Outcome::Refused(Refusal::Locked));
}

#[test]
fn one_staged_upload_wins_and_the_others_are_freed() {
    let mut bucket = Migration::new(Versioning::On);
    let [create, part, late] = staged(1);
    bucket.add("k", [create, part].into_iter().chain(staged(2)));
    assert_eq!(bucket.send(import("k", Phase::Copy, 0, late, None)), STALE);
    let record = bucket.read("k", Some(id(7).name())).into_object().unwrap().record;
    assert_eq!((record.modified_ms, record.etag.md5, record.parts.len()), (7, [3; 16], 1));
    assert_eq!(bucket.range.garbage(), [1]);
    bucket.add("k", (3..20).flat_map(|upload| staged(upload).into_iter().take(2)));
    assert_eq!(bucket.range.garbage(), [1, 3]);
    bucket.end();
    assert_eq!((bucket.range.garbage().len(), bucket.range.count(family::UPLOAD_STATE)), (18, 0));
    let page = |after| bucket.range.references(after, 100);
    let pages = std::iter::successors(Some(page(None)), |(_, next)| {
        next.is_some().then(|| page(next.clone()))
    });
    let named = pages.flat_map(|page| page.0).flat_map(|entry| extents_in(&entry));
    let counters: BTreeSet<u64> = named.map(|extent| extent.id.counter).collect();
    assert_eq!(counters, BTreeSet::from_iter(1..20));
}

#[test]
fn an_imported_object_can_have_ten_thousand_parts() {
    let mut bucket = Migration::new(Versioning::On);
    bucket.add("k", staged(1).into_iter().take(1));
    let parts = Vec::from_iter((1..=10_000_u16).map(|number| (number, 1, u128::from(number))));
    let commands = parts.iter().map(|&(number, _, object)| {
        let RangeOp::PutPart(part) = put_part("k", 1, number, object, inline("x")) else {
            panic!("not a part")
        };
        Command { caller: None, op: import("k", Phase::Copy, 0, ImportAction::Part(part), None) }
    });
    bucket.range.apply_to(RangeId(1), false, commands.collect());
    bucket.add("k", [ImportAction::CompleteUpload(Box::new(complete("k", 1, 0, &parts)))]);
    assert_eq!(bucket.read("k", None).into_object().unwrap().record.parts.len(), 10_000);
}

#[test]
fn an_import_waits_for_room_in_the_quota() {
    let mut bucket = Migration::new(Versioning::Off);
    let step = |number, change| RangeOp::ChangeSlice(SliceStep { at: at("k"), number, change });
    bucket.send(step(1, SliceChange::Recall));
    let op = import("k", Phase::Copy, 0, object("k", 0, extents(1..2, 5)), None);
    assert_eq!(
        bucket.send(op.clone()),
        Outcome::Refused(Refusal::NoRoom { growth: 5, lacking: 5 })
    );
    bucket.send(step(2, SliceChange::Grant(10)));
    split(&mut bucket.range, RangeId(1), RangeId(2), "b");
    assert_eq!((bucket.send(op), bucket.range.garbage()), (DONE, vec![]));
}

#[test]
fn a_foreign_id_has_only_one_name() {
    let name = |text: &str| ForeignId::new(text).map(|id| id.name().to_string());
    let own = "0000000000000abc0000000000000007";
    assert_eq!(name(own).unwrap(), own);
    let hashed = id(1).name().to_string();
    assert_ne!(name(&hashed).unwrap(), hashed);
    for bad in ["null", "a-line\nbreak-in-the-id", &"x".repeat(257)] {
        assert_eq!(name(bad), None);
    }
}

#[test]
fn migration_rows_keep_their_bytes() {
    const ID: &str = "10736f757263652d76657273696f6e2d31";
    let mut bucket = Migration::new(Versioning::On);
    bucket.advance(Phase::Switched);
    bucket.try_import("k", marker(1), Some(5));
    let row = |family| {
        bucket
            .range
            .rows
            .of(family)
            .map(|(key, value)| format!("{} {}", hex(&key[9..]), hex(value)))
            .collect::<String>()
    };
    assert_eq!(row(family::BUCKET), "0000000000000007 030702000100010101");
    assert_eq!(row(family::MARK), "6b0000 0101010500");
    assert_eq!(
        row(family::FOREIGN_ID),
        format!("6b0000fffe174f486152d82ae9fc6882b75aba 01{ID}0100")
    );
    assert_eq!(
        row(family::VERSION),
        format!("6b0000fffffffffffffffe 0203010101d8a585c3f4e985ffff01bab5dd95888dfff42a0001{ID}")
    );
    let record =
        MigrationRecord { id: "j".into(), revision: 2, sealed_secret: vec![3], state: vec![4] };
    is_kept(&Entity::from(record), "010f016a0201030104");
}

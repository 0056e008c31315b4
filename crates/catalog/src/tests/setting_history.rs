//! The history of bucket settings. `Roots` reloads the root from its rows before every entry.

use super::account_quotas::deletion;
use super::attributes::tags;
use super::format::{hex, is_kept};
use super::root::{Roots, done, refused};
use super::settings::{create_bucket, replace_tags, set_tags};
use super::site::{follow, set_role};
use ashlar_types::history::{History, Origin, Point, Restore, Selection, Stamp};
use ashlar_types::notification::Notifications;
use ashlar_types::replication::Replication;
use ashlar_types::setting_history::{
    ChangeKind, PastSetting, RecordedChange, SettingId, SettingValue,
};
use ashlar_types::site::SiteRole;
use ashlar_types::*;

const BUCKET: BucketId = BucketId(5);
const TAGS: SettingId = SettingId::Stored(SettingKind::Tags);
const KEEP_MS: u64 = 10_000;

fn name() -> BucketName {
    BucketName::parse("abc").unwrap()
}

fn put(setting: BucketSetting) -> RootOp {
    RootOp::ChangeSetting { name: name(), bucket: BUCKET, change: SettingChange::Put(setting) }
}

fn at(time_ms: u64, op: RootOp) -> RootOp {
    RootOp::Attributed { time_ms, principal: "p".into(), op: Box::new(op) }
}

fn tag(roots: &mut Roots, time_ms: u64, value: &str) {
    assert_eq!(roots.send(at(time_ms, set_tags(5, Some(value)))), done());
}

fn tagged(value: &str) -> Option<SettingValue> {
    Some(SettingValue::Stored(BucketSetting::Tags(tags(value))))
}

fn window() -> History {
    let mut history = History::default();
    (history.keep_ms, history.since_ms) = (KEEP_MS, Some(1));
    history
}

fn store(roots: &mut Roots, history: &History) {
    assert_eq!(roots.send(put(BucketSetting::History(Box::new(history.clone())))), done());
}

fn snapshot(roots: &mut Roots, history: &mut History, name: &str) -> Point {
    let number = history.begin_snapshot(name, Origin::Manual, 0).unwrap();
    store(roots, history);
    Point::Snapshot(number)
}

fn raise(roots: &mut Roots, to: ApplyVersions) {
    assert_eq!(roots.send(RootOp::RaiseApplyVersions { base: roots.root.map().epoch, to }), done());
}

fn with_window(versions: ApplyVersions) -> Roots {
    let mut roots = Roots::bootstrapped();
    raise(&mut roots, versions);
    roots.send(create_bucket(5));
    store(&mut roots, &window());
    roots
}

fn since(roots: &Roots, point: Point) -> Vec<PastSetting> {
    match roots.root.query(&RootQuery::PastSettings(name(), BUCKET, point)) {
        RootAnswer::PastSettings(found) => found.unwrap(),
        other => panic!("{other:?}"),
    }
}

fn tags_at(roots: &Roots, point: Point) -> Option<SettingValue> {
    since(roots, point).into_iter().find(|it| it.setting == TAGS).unwrap().past
}

fn changes(roots: &Roots) -> Vec<RecordedChange> {
    match roots.root.query(&RootQuery::SettingChanges(BUCKET)) {
        RootAnswer::SettingChanges(found) => found,
        other => panic!("{other:?}"),
    }
}

fn rows(roots: &Roots) -> Vec<String> {
    let rows = roots.rows.0.iter().filter(|(key, _)| key.starts_with(&[b'z', 34]));
    rows.map(|(key, value)| format!("{} {}", hex(key), hex(value))).collect()
}

/// A setting that is charged just over 1,000,000 bytes, and has a short row.
fn large(day_ms: u64) -> BucketSetting {
    let rules = vec![lifecycle::Rule::default(); 1920];
    BucketSetting::Lifecycle(lifecycle::Lifecycle { day_ms, minimum_size: None, rules })
}

#[test]
fn bytes_of_the_settings_history() {
    let mut roots = with_window(UNDO_VERSIONS);
    let op = at(9, set_tags(5, Some("v")));
    assert_eq!(op.apply_version(), 15);
    roots.send(op.clone());
    is_kept(&RootCommand { nonce: 7, op }, "010734090170280361626305000001016b0176");
    let (change, account) = ("0100010000090170", hex(identity::account_of_owner("me").as_bytes()));
    let head = format!("7a220000000000000005 01{:02x}{account}00010100{change}", account.len() / 2);
    let record = format!("7a220000000000000005000000000000000001 010000{change}0000810400");
    assert_eq!(rows(&roots), [head, record]);

    let query = RootQuery::PastSettings(name(), BUCKET, Point::Time(8));
    is_kept(&query, "011c03616263050108");
    is_kept(&roots.root.query(&query), &format!("011c000101000100030001016b017601{change}"));
    let query = RootQuery::SettingChanges(BUCKET);
    is_kept(&query, "011d05");
    is_kept(&roots.root.query(&query), &format!("011d01{change}"));
}

#[test]
fn past_values_survive_a_recovery() {
    let mut roots = with_window(UNDO_VERSIONS);
    tag(&mut roots, 10, "good");
    let point = snapshot(&mut roots, &mut window(), "s");
    roots.send(at(20, replace_tags(5, Some("good"))));
    let versioning = Versioning::On;
    roots.send(at(30, RootOp::SetVersioning { name: name(), bucket: BUCKET, versioning }));
    roots.restore();
    assert_eq!(tags_at(&roots, Point::Time(9)), Some(SettingValue::Absent));
    for point in [Point::Time(10), Point::Time(19), point] {
        assert_eq!(tags_at(&roots, point), tagged("good"));
    }
    let later = since(&roots, Point::Time(20));
    let later = Vec::from_iter(later.iter().map(|it| (it.setting, it.difference())));
    assert_eq!(later, [(SettingId::Versioning, Some(ChangeKind::Added))]);
    assert!(since(&roots, Point::Time(30)).is_empty());
}

#[test]
fn repeats_refusals_and_worker_state_are_not_changes() {
    let mut roots = with_window(UNDO_VERSIONS);
    roots.send(RootOp::AdvanceTime { now_ms: 7 });
    roots.send(set_tags(5, Some("v")));
    tag(&mut roots, 10, "v");
    assert_eq!(roots.send(at(11, replace_tags(5, None))), refused(RootRefusal::BucketBusy));
    let mut replication = Replication::default();
    (replication.revision, replication.site) = (1, 2);
    roots.send(put(BucketSetting::Replication(Box::new(replication))));
    roots.send(put(BucketSetting::Notifications(Notifications::new(3, Vec::new()))));
    roots.send(put(BucketSetting::InventoryRuns(Default::default())));
    let only = RecordedChange::new(TAGS, 1, ChangeKind::Added, Stamp::new(0, 7), String::new());
    assert_eq!(changes(&roots), [only]);
}

#[test]
fn a_flood_displaces_only_its_own_values() {
    let mut roots = with_window(UNDO_VERSIONS);
    tag(&mut roots, 10, "good");
    tag(&mut roots, 100, "brief");
    let point = snapshot(&mut roots, &mut window(), "s");
    for time_ms in 100..400 {
        tag(&mut roots, time_ms, &time_ms.to_string());
    }
    assert_eq!(rows(&roots).len(), 102, "the head, the held value and 100 others");
    assert_eq!(tags_at(&roots, Point::Time(99)), tagged("good"));
    assert_eq!(tags_at(&roots, point), tagged("brief"));
    assert_eq!(tags_at(&roots, Point::Time(398)), None, "a dropped value is unknown");
    assert_eq!(changes(&roots).last().unwrap().number, 302);
}

#[test]
fn large_values_are_limited_per_bucket_and_account_and_spare_a_small_one() {
    let mut roots = with_window(UNDO_VERSIONS);
    tag(&mut roots, 10, "good");
    tag(&mut roots, 11, "bad");
    for (id, kept) in (5..14).zip([4, 8, 12, 16, 20, 24, 28, 32, 33]) {
        let (bucket, mut name) = (BucketId(id), name());
        if bucket != BUCKET {
            name = BucketName::parse(&format!("abc{id}")).unwrap();
            let (name, owner) = (name.clone(), "me".to_owned());
            let settings = vec![BucketSetting::History(Box::new(window()))];
            roots.send(RootOp::CreateBucketWith { name, bucket, owner, created_ms: 1, settings });
        }
        for round in 1..=6 {
            let change = SettingChange::Put(large(round));
            let op = RootOp::ChangeSetting { name: name.clone(), bucket, change };
            assert_eq!(roots.send(at(round * 100, op)), done());
        }
        assert_eq!(rows(&roots).iter().filter(|row| row.len() > 10_000).count(), kept);
    }
    assert_eq!(tags_at(&roots, Point::Time(10)), tagged("good"));
}

#[test]
fn a_value_stays_while_the_window_a_snapshot_or_a_restore_needs_it() {
    let (mut roots, mut history) = (with_window(UNDO_VERSIONS), window());
    tag(&mut roots, 10, "snapshot");
    let point = snapshot(&mut roots, &mut history, "s");
    for (time_ms, value) in [(20, "restore"), (30, "window"), (40, "current")] {
        tag(&mut roots, time_ms, value);
    }
    let restore = Restore::new(1, Point::Time(25), Selection::Prefix(String::new()));
    history.restore = Some(Box::new(restore));
    store(&mut roots, &history);
    roots.send(RootOp::AdvanceTime { now_ms: KEEP_MS + 40 });
    assert_eq!(tags_at(&roots, Point::Time(35)), tagged("window"));
    roots.send(RootOp::AdvanceTime { now_ms: KEEP_MS + 41 });
    assert_eq!(tags_at(&roots, Point::Time(35)), None);
    assert_eq!(tags_at(&roots, Point::Time(25)), tagged("restore"));
    assert_eq!(tags_at(&roots, point), tagged("snapshot"));
    store(&mut roots, &window());
    assert_eq!(rows(&roots).len(), 1, "only the head");
}

#[test]
fn the_rows_end_with_the_history_or_the_bucket() {
    let off = vec![put(BucketSetting::History(Box::default())), set_tags(5, None)];
    for ops in [off, deletion(5).to_vec()] {
        let mut roots = with_window(UNDO_VERSIONS);
        tag(&mut roots, 10, "v");
        for op in ops {
            roots.send(op);
        }
        assert!(rows(&roots).is_empty());
    }
}

#[test]
fn o1_nothing_is_recorded_or_known_before_the_upgrade() {
    let (mut roots, mut history) = (with_window(INCIDENT_VERSIONS), window());
    let old = snapshot(&mut roots, &mut history, "old");
    roots.send(set_tags(5, Some("v")));
    assert!(rows(&roots).is_empty());
    raise(&mut roots, UNDO_VERSIONS);
    assert_eq!(tags_at(&roots, Point::Time(50)), None, "the upgrade has no date yet");
    for time_ms in [50, 55] {
        roots.send(at(time_ms, RootOp::AdvanceTime { now_ms: 2 }));
    }
    let new = snapshot(&mut roots, &mut history, "new");
    tag(&mut roots, 60, "later");
    for point in [old, Point::Time(49)] {
        let unknown = since(&roots, point).iter().filter(|it| it.past.is_none()).count();
        assert_eq!(unknown, SettingId::recorded().count());
    }
    for point in [new, Point::Time(50)] {
        assert_eq!((since(&roots, point).len(), tags_at(&roots, point)), (1, tagged("v")));
    }
}

#[test]
fn c16_an_attributed_change_needs_the_fence_at_a_secondary() {
    let mut roots = with_window(UNDO_VERSIONS);
    assert_eq!(roots.send(set_role(&roots, SiteRole::Secondary, 7)), done());
    let op = at(10, set_tags(5, Some("v")));
    assert!(op.is_configuration());
    assert_eq!(roots.send(op.clone()), refused(RootRefusal::SecondarySite));
    assert_eq!(roots.send(follow(7, op)), done());
    assert_eq!(changes(&roots)[0].principal, "p");
}

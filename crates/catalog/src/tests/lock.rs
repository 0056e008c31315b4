//! No operation removes a locked version or weakens its retention.

use super::attributes::self_copy;
use super::format::{hex, is_kept};
use super::merge::{merge, split};
use super::root::{Roots, done, refused};
use super::settings::create_bucket;
use super::support::*;
use crate::Restoration;
use ashlar_types::lifecycle::{Action, LifecycleBatch, SCANNED_ATTRIBUTES, Scanned};
use ashlar_types::lock::LockMode::{Compliance, Governance};
use ashlar_types::lock::{DefaultRetention, LockCheck, LockMode, Retention};
use ashlar_types::metering::DAY_MS;
use ashlar_types::*;

const UNTIL: u64 = 5000;
const LOCKED: Outcome = Outcome::Refused(Refusal::Locked);
const REMOVED: Outcome = Outcome::Applied(Applied::VersionDeleted { marker: false });
const ONE_DAY: DefaultRetention = DefaultRetention { mode: Compliance, period: 1, in_years: false };

/// The versions of the key `k`.
pub(super) struct History {
    pub(super) range: Replicas,
    epoch: Epoch,
}

impl History {
    pub(super) fn new(versioning: Versioning) -> Self {
        let mut history =
            Self { range: Replicas::applying_by(SETTINGS_VERSIONS.ranges), epoch: EPOCH };
        history.set_versioning(versioning);
        history
    }

    fn set_versioning(&mut self, versioning: Versioning) {
        self.epoch = self.epoch.next();
        self.range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(self.epoch) }));
    }

    pub(super) fn send(&mut self, mut op: RangeOp) -> Outcome {
        op.set_bucket_epoch(self.epoch);
        self.range.send(op)
    }

    fn read(&self, version: Option<VersionName>) -> Option<ObjectAnswer> {
        let query =
            RangeQuery::Version { at: at("k"), bucket_epoch: self.epoch, version, span: Span::All };
        self.range.query_of(self.range.range_at(&at("k")).id, &query).into_object()
    }

    pub(super) fn scan(&self, version: Option<VersionName>) -> Option<Scanned> {
        self.read(version).map(|found| Scanned {
            version: found.version.unwrap_or(VersionName::Null),
            modified_ms: found.record.modified_ms,
            etag: Some(found.record.etag),
            attributes: found.attributes.select(SCANNED_ATTRIBUTES),
        })
    }

    pub(super) fn put(&mut self, mark: u8, attribute: Option<Attribute>) -> Scanned {
        let outcome = self.send(write(mark, attribute));
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        self.scan(None).unwrap()
    }

    pub(super) fn set(&mut self, version: VersionName, attribute: Attribute) {
        let outcome = self.send(RangeOp::ChangeAttribute(change(version, Some(attribute))));
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }

    pub(super) fn remove(&mut self, version: VersionName, check: LockCheck) -> Outcome {
        self.send(RangeOp::DeleteVersionWith(removal(version), check))
    }

    /// Applies a lifecycle action, and returns the number of versions that remain.
    pub(super) fn act(&mut self, action: Action) -> u64 {
        let actions = vec![(b"k".to_vec(), action)];
        let batch = LifecycleBatch { bucket: BUCKET, now_ms: UNTIL, actions };
        assert_eq!(self.range.duty(RangeOp::Lifecycle(batch)), Outcome::Applied(Applied::Done));
        self.range.usage().0
    }
}

pub(super) fn noncurrent(target: &Scanned, newer: &Scanned, keep: u32) -> Action {
    Action::ExpireNoncurrent {
        target: target.clone(),
        newer: (newer.version, newer.modified_ms),
        keep,
    }
}

fn write(mark: u8, attribute: Option<Attribute>) -> RangeOp {
    let content = extents(mark.into()..u64::from(mark) + 1, 5);
    RangeOp::put(put("k", mark, content), Attributes::from_iter(attribute))
}

fn retention(mode: LockMode, until_ms: u64) -> Attribute {
    Attribute::Retention(Retention { mode, until_ms })
}

fn locks() -> [Attribute; 3] {
    [retention(Compliance, UNTIL), retention(Governance, UNTIL), Attribute::LegalHold(true)]
}

fn check(now_ms: u64, bypass_governance: bool) -> LockCheck {
    LockCheck { now_ms, bypass_governance }
}

fn removal(version: VersionName) -> DeleteVersion {
    DeleteVersion { at: at("k"), bucket_epoch: EPOCH, version }
}

/// `None` removes the retention.
fn change(version: VersionName, value: Option<Attribute>) -> Box<ChangeAttribute> {
    let change =
        value.map_or(AttributeChange::Delete(AttributeKind::Retention), AttributeChange::Put);
    Box::new(ChangeAttribute {
        at: at("k"),
        bucket_epoch: EPOCH,
        version: Some(version),
        guard: None,
        change,
    })
}

/// Opens an upload with one part, and returns its completion.
fn upload(history: &mut History, attribute: Option<Attribute>) -> RangeOp {
    let RangeOp::CreateUpload(create) = create_upload("k", 7) else { panic!("no upload") };
    history.send(RangeOp::create_upload(create, Attributes::from_iter(attribute)));
    history.send(put_part("k", 7, 1, 71, inline("part")));
    RangeOp::CompleteUpload(Box::new(complete("k", 7, 80, &[(1, 4, 71)])))
}

#[test]
fn c12_a_locked_version_survives_every_removal_path() {
    for lock in locks() {
        let mut history = History::new(Versioning::On);
        let locked = history.put(1, Some(lock));
        let survives = |history: &mut History| {
            assert_eq!(history.send(RangeOp::DeleteVersion(removal(locked.version))), LOCKED);
            assert_eq!(history.remove(locked.version, check(u64::MAX, false)), LOCKED);
            assert_eq!(history.scan(Some(locked.version)).as_ref(), Some(&locked));
            assert!(history.range.garbage().is_empty());
        };
        let generation = history.range.range.generation();
        history.send(self_copy("k", generation, Some(Attributes::default())));
        history.act(Action::RemoveMarker(locked.clone()));
        survives(&mut history);
        assert_eq!(history.act(Action::Expire(locked.clone())), 2, "a marker may cover it");
        let newer = history.put(2, None);
        history.act(noncurrent(&locked, &newer, 0));
        let fence = RangeOp::FenceBucket { bucket: BUCKET, epoch: history.epoch.next() };
        assert_eq!(history.range.duty(fence), Outcome::Refused(Refusal::BucketNotEmpty));
        survives(&mut history);
        split(&mut history.range, RangeId(1), RangeId(2), "m");
        merge(&mut history.range);
        split(&mut history.range, RangeId(1), RangeId(3), "a");
        history.range.restore(Restoration { holder: NodeId(9), root_index: LOST + 5, lost: LOST });
        survives(&mut history);
    }
}

#[test]
fn c12_retention_ends_by_both_clocks_or_by_a_governance_bypass() {
    // The results are for compliance, governance and a legal hold.
    for (cluster_ms, check, results) in [
        (UNTIL - 1, check(u64::MAX, false), [LOCKED, LOCKED, LOCKED]),
        (UNTIL * 9, check(UNTIL - 1, false), [LOCKED, LOCKED, LOCKED]),
        (UNTIL - 1, check(UNTIL, true), [LOCKED, REMOVED, LOCKED]),
        (UNTIL, check(UNTIL, false), [REMOVED, REMOVED, LOCKED]),
    ] {
        for (lock, expected) in locks().into_iter().zip(results) {
            let mut history = History::new(Versioning::On);
            let locked = history.put(1, Some(lock));
            history.range.now_ms = cluster_ms;
            assert_eq!(history.remove(locked.version, check), expected, "{locked:?} {check:?}");
            assert_eq!(history.scan(None).is_some(), expected == LOCKED);
        }
    }
}

#[test]
fn c12_active_retention_can_only_be_extended() {
    for (mode, other) in [(Compliance, Governance), (Governance, Compliance)] {
        let longer = Some(retention(mode, UNTIL + 1));
        for new in
            [None, Some(retention(mode, UNTIL - 1)), Some(retention(other, UNTIL)), longer.clone()]
        {
            for bypass in [false, true] {
                let mut history = History::new(Versioning::On);
                let old = history.put(1, Some(retention(mode, UNTIL)));
                let op = RangeOp::ChangeRetention(
                    change(old.version, new.clone()),
                    check(u64::MAX, bypass),
                );
                let is_allowed = new == longer || (bypass && mode == Governance);
                assert_eq!(history.send(op) != LOCKED, is_allowed, "{mode:?} {new:?} {bypass}");
                let expected =
                    if is_allowed { Attributes::from_iter(new.clone()) } else { old.attributes };
                assert_eq!(history.scan(None).unwrap().attributes, expected);
            }
        }
    }
}

#[test]
fn c12_a_lock_after_the_scan_delays_expiry_until_it_ends() {
    for lock in locks() {
        let mut history = History::new(Versioning::On);
        let [old, newer] = [1, 2].map(|mark| history.put(mark, None));
        history.set(old.version, lock);
        assert_eq!(history.act(noncurrent(&old, &newer, 0)), 2);
        history.set(old.version, Attribute::LegalHold(false));
        history.range.now_ms = UNTIL;
        let rescanned = history.scan(Some(old.version)).unwrap();
        assert_eq!(history.act(noncurrent(&rescanned, &newer, 0)), 1);
    }
}

#[test]
fn c12_a_late_suspension_does_not_expose_a_locked_null_version() {
    for is_current in [true, false] {
        let mut history = History::new(Versioning::Off);
        history.put(1, None);
        history.set_versioning(Versioning::On);
        history.set(VersionName::Null, retention(Compliance, UNTIL));
        if !is_current {
            history.put(2, None);
        }
        history.set_versioning(Versioning::Suspended);
        for op in [write(3, None), delete("k", WriteCondition::Always), upload(&mut history, None)]
        {
            assert_eq!(history.send(op), LOCKED);
        }
        history.act(Action::Expire(history.scan(None).unwrap()));
        assert_eq!(history.scan(Some(VersionName::Null)).unwrap().etag, Some(etag(1)));
        assert_eq!(history.range.garbage(), [3], "only the refused write is freed");
    }
}

#[test]
fn a_range_without_versioning_accepts_no_lock() {
    for lock in locks().into_iter().chain([Attribute::DefaultRetention(ONE_DAY)]).map(Some) {
        let mut history = History::new(Versioning::Off);
        history.put(1, None);
        for op in [
            self_copy(
                "k",
                history.range.range.generation(),
                Some(Attributes::from_iter(lock.clone())),
            ),
            write(2, lock.clone()),
            RangeOp::ChangeAttribute(change(VersionName::Null, lock.clone())),
            upload(&mut history, lock),
        ] {
            assert_eq!(history.send(op), Outcome::Refused(Refusal::LockNeedsVersioning));
        }
    }
}

#[test]
fn default_retention_starts_at_the_commit_despite_a_slow_gateway_clock() {
    let (mut history, default) =
        (History::new(Versioning::On), Attribute::DefaultRetention(ONE_DAY));
    for op in [write(1, Some(default.clone())), upload(&mut history, Some(default))] {
        history.range.now_ms += 9000;
        history.send(op);
        let expected = retention(Compliance, history.range.now_ms + DAY_MS);
        assert_eq!(history.read(None).unwrap().attributes, Attributes::from_iter([expected]));
    }
}

#[test]
fn the_default_at_completion_applies_unless_the_upload_has_its_own_retention() {
    let own = retention(Governance, UNTIL);
    let earlier = Attribute::DefaultRetention(DefaultRetention { mode: Governance, ..ONE_DAY });
    for initial in [None, Some(earlier), Some(own.clone())] {
        let mut history = History::new(Versioning::On);
        let RangeOp::CompleteUpload(op) = upload(&mut history, initial.clone()) else {
            panic!("no completion")
        };
        history.range.now_ms += 9000;
        history.send(RangeOp::CompleteUploadWith(op, ONE_DAY));
        let default = retention(Compliance, history.range.now_ms + DAY_MS);
        let expected = initial.filter(|initial| *initial == own).unwrap_or(default);
        assert_eq!(history.read(None).unwrap().attributes, Attributes::from_iter([expected]));
    }
}

#[test]
fn the_root_ties_object_lock_to_versioning() {
    let (name, bucket) = (|| BucketName::parse("abc").unwrap(), BucketId(5));
    let setting = |change| RootOp::ChangeSetting { name: name(), bucket, change };
    let versioning = |versioning| RootOp::SetVersioning { name: name(), bucket, versioning };
    let enable = || setting(SettingChange::Put(BucketSetting::ObjectLock(None)));
    let conflict = refused(RootRefusal::LockNeedsVersioning);
    let (mut enabled, mut created) = (Roots::bootstrapped(), Roots::bootstrapped());
    enabled.send(create_bucket(5));
    assert_eq!(enabled.send(enable()), conflict);
    enabled.send(versioning(Versioning::On));
    assert_eq!(enabled.send(enable()), done());
    let settings = vec![BucketSetting::ObjectLock(None)];
    let outcome = created.send(RootOp::CreateBucketWith {
        name: name(),
        bucket,
        owner: "me".into(),
        created_ms: 1,
        settings,
    });
    assert!(
        matches!(&outcome, RootOutcome::Bucket(new) if new.row.versioning == Versioning::On),
        "{outcome:?}"
    );
    for mut roots in [enabled, created] {
        roots.restore();
        assert_eq!(roots.send(versioning(Versioning::Suspended)), conflict);
        assert_eq!(roots.send(setting(SettingChange::Delete(SettingKind::ObjectLock))), conflict);
    }
}

#[test]
fn bytes_of_locks() {
    is_kept(&BucketSetting::ObjectLock(None), "010800");
    is_kept(&BucketSetting::ObjectLock(Some(ONE_DAY)), "010801010100");
    let all = [
        retention(Governance, 9),
        Attribute::LegalHold(true),
        Attribute::DefaultRetention(ONE_DAY),
    ];
    let list = postcard::to_vec(&Attributes::from_iter(all)).unwrap();
    assert_eq!(hex(&list), "03050009060107010100");
    let (null, check) = (VersionName::Null, check(9, true));
    for (op, bytes) in [
        (RangeOp::DeleteVersionWith(removal(null), check), "01002107016b01000901"),
        (RangeOp::ChangeRetention(change(null, None), check), "01002207016b0101000001050901"),
    ] {
        assert_eq!(op.apply_version(), 7);
        is_kept(&Command { caller: None, op }, bytes);
    }
    for (refusal, bytes) in
        [(Refusal::Locked, "0109011d"), (Refusal::LockNeedsVersioning, "0109011e")]
    {
        is_kept(&CommandReply { index: 9, outcome: Outcome::Refused(refusal) }, bytes);
    }
}

//! Records the changes of a bucket's settings while its history is on, and reads their past values.

use super::Root;
use crate::txn::Txn;
use ashlar_types::history::{History, Mode, Point, Snapshot, Stamp};
use ashlar_types::setting_history::{PastSetting, RecordedChange, SettingId, SettingValue};
use ashlar_types::{Bucket, BucketId, BucketName, BucketSetting, SettingKind, UNDO_VERSIONS};

/// A recorded setting before a step that may change it.
pub(super) struct Before {
    name: BucketName,
    setting: SettingId,
    value: SettingValue,
}

impl Root {
    /// `None` if a change of the setting would not be recorded.
    pub(super) fn setting_before(&self, name: &BucketName, setting: SettingId) -> Option<Before> {
        let bucket = self.buckets.get(name.as_str()).filter(|_| setting.is_recorded())?;
        self.recording_history(bucket.row.bucket)?;
        Some(Before { name: name.clone(), setting, value: self.setting_value(bucket, setting) })
    }

    /// Records the change since `before`, if there was one. `request` has its time and principal.
    pub(super) fn record_setting(
        &mut self,
        txn: &mut Txn<'_>,
        before: Option<Before>,
        request: Option<(u64, &str)>,
    ) {
        let Some(Before { name, setting, value }) = before else { return };
        let Some(bucket) = self.buckets.get(name.as_str()) else { return };
        let Some(kind) = value.change_to(&self.setting_value(bucket, setting)) else { return };
        let (id, cluster_ms) = (bucket.row.bucket, self.head.time_ms);
        let Some(history) = self.recording_history(id) else { return };
        let latest = self.setting_logs.latest(id, setting);
        let (count, latest_ms) = latest.map_or((0, 0), |it| (it.number, it.stamp.time_ms));
        let (time_ms, principal) = request.unwrap_or_else(|| (cluster_ms.max(latest_ms), ""));
        let (stamp, points) = (Stamp::new(history.last_number, time_ms), held_points(history));
        let change = RecordedChange::new(setting, count + 1, kind, stamp, principal.to_owned());
        self.setting_logs.append(txn, bucket, (value, change), &points, cluster_ms);
        self.prune_setting_log(txn, id);
        self.setting_logs.enforce_limits(txn, id);
    }

    /// Called at the upgrade: the histories that exist have not recorded settings so far.
    /// Cluster time can lag by days, so every time is unknown until a node reports its clock.
    pub(super) fn start_setting_logs(&mut self, txn: &mut Txn<'_>) {
        for bucket in self.buckets.values() {
            let Some(history) = self.recording_history(bucket.row.bucket) else { continue };
            let start = Stamp::new(history.last_number, u64::MAX);
            self.setting_logs.start_at(txn, bucket, start);
        }
    }

    /// Called after a change of the history setting, which decides what is kept.
    pub(super) fn update_setting_log(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        let Some(points) = self.recording_history(bucket).map(held_points) else {
            self.setting_logs.remove(txn, bucket);
            return;
        };
        let has_changed = self.setting_logs.hold(txn, bucket, &points);
        self.prune_setting_log(txn, bucket);
        if has_changed {
            self.setting_logs.enforce_limits(txn, bucket);
        }
    }

    /// Advances cluster time, and drops the values that have left their windows.
    pub(super) fn advance_time(&mut self, txn: &mut Txn<'_>, now_ms: u64) {
        if now_ms > self.head.time_ms {
            self.head.time_ms = now_ms;
            for bucket in self.setting_logs.buckets() {
                self.prune_setting_log(txn, bucket);
            }
        }
    }

    /// All recorded settings except those that are known not to have changed since `point`.
    pub(super) fn past_settings(&self, bucket: &Bucket, point: Point) -> Vec<PastSetting> {
        let (id, logs) = (bucket.row.bucket, &self.setting_logs);
        let is_covered = self.recording_history(id).is_some_and(|history| covers(history, point))
            && logs.start(id).is_none_or(|start| start.precedes(point));
        let describe = |setting: SettingId| {
            let latest = logs.latest(id, setting);
            if is_covered && latest.is_none_or(|it| it.stamp.precedes(point)) {
                return None;
            }
            let past = logs.value_at(id, setting, point).filter(|_| is_covered).cloned();
            Some(PastSetting::new(
                setting,
                past,
                self.setting_value(bucket, setting),
                latest.cloned(),
            ))
        };
        SettingId::recorded().filter_map(describe).collect()
    }

    fn prune_setting_log(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        let window = self.recording_history(bucket).filter(|history| history.keep_ms > 0);
        let start_ms = window.map(|history| self.head.time_ms.saturating_sub(history.keep_ms));
        self.setting_logs.prune(txn, bucket, start_ms);
    }

    fn recording_history(&self, bucket: BucketId) -> Option<&History> {
        let BucketSetting::History(history) =
            self.settings.get(&bucket)?.get(&SettingKind::History)?
        else {
            return None;
        };
        (self.versions.root >= UNDO_VERSIONS.root && history.mode() != Mode::Off)
            .then_some(&**history)
    }

    fn setting_value(&self, bucket: &Bucket, setting: SettingId) -> SettingValue {
        let row = |kind: SettingKind| self.settings.get(&bucket.row.bucket)?.get(&kind).cloned();
        SettingValue::of(setting, bucket.row.versioning, row)
    }
}

/// The points that must stay readable outside the window.
fn held_points(history: &History) -> Vec<Point> {
    let source = history.running_restore().map(|restore| restore.source);
    history.snapshots.iter().map(Snapshot::point).chain(source).collect()
}

/// Whether the history has been on since `point`.
fn covers(history: &History, point: Point) -> bool {
    history.since_ms.is_some_and(|since_ms| Stamp::new(0, since_ms).precedes(point))
        || held_points(history).contains(&point)
}

//! The JSON forms of a bucket's history.

use ashlar_api::history::{
    DifferenceInfo, HistoryInfo, ObjectInfo, RestoreInfo, RestoreProblem, ScheduleInfo,
    SettingInfo, SnapshotInfo,
};
use ashlar_flow::history::{ChangedSetting, SettingOutcome};
use ashlar_s3::history::past_name;
use ashlar_s3::time_text::timestamp;
use ashlar_types::Bucket;
use ashlar_types::history::{
    Difference, History, KeyState, Origin, Point, Restore, RestoreState, Selection, Snapshot,
};

/// Without the usage, which the ranges have.
pub(super) fn history(bucket: &Bucket, history: &History, now_ms: u64) -> HistoryInfo {
    let mut info = HistoryInfo::default();
    info.bucket = bucket.name.to_string();
    (info.keep_seconds, info.earliest_ms) =
        (history.keep_ms / 1000, history.window_start_ms(now_ms));
    info.snapshots = history.complete().map(|one| snapshot(bucket, one)).collect();
    info.schedule = history.schedule.map(|schedule| {
        let mut info = ScheduleInfo::default();
        (info.every_seconds, info.keep) = (schedule.every_ms / 1000, schedule.keep);
        info
    });
    info.restore = history.restore.as_deref().map(restore);
    info
}

pub(super) fn snapshot(bucket: &Bucket, snapshot: &Snapshot) -> SnapshotInfo {
    let (origin, expires_ms) = match snapshot.origin {
        Origin::Manual | Origin::Pinned { .. } => ("manual", None),
        Origin::Schedule => ("schedule", None),
        Origin::Restore { expires_ms } => ("restore", Some(expires_ms)),
    };
    let mut info = SnapshotInfo::default();
    (info.name, info.created_ms) = (snapshot.name.clone(), snapshot.created_ms);
    (info.origin, info.expires_ms) = (origin.to_owned(), expires_ms);
    if let Origin::Pinned { time_ms } = snapshot.origin {
        info.pinned_ms = Some(time_ms);
    }
    info.s3_bucket = past_name(bucket.name.as_str(), &snapshot.name).map(|name| name.to_string());
    info
}

/// The name of a snapshot, or a time in UTC.
pub(super) fn point(point: Point, given: String) -> String {
    match point {
        Point::Snapshot(_) | Point::Pinned { .. } => given,
        Point::Time(time_ms) => timestamp(time_ms).to_string(),
    }
}

pub(super) fn restore(restore: &Restore) -> RestoreInfo {
    let (mut info, progress) = (RestoreInfo::default(), &restore.progress);
    let state = match progress.state {
        _ if restore.is_cancelled && restore.is_running() => "cancelling",
        RestoreState::Counting => "counting",
        RestoreState::Running => "running",
        RestoreState::Finished => "finished",
        RestoreState::Cancelled => "cancelled",
        RestoreState::Failed => "failed",
    };
    (info.id, info.state) = (format!("{:016x}", restore.id), state.to_owned());
    (info.at, info.principal) = (restore.source_name.clone(), restore.principal.clone());
    match restore.selection.clone() {
        Selection::Prefix(prefix) => info.prefix = Some(prefix).filter(|prefix| !prefix.is_empty()),
        Selection::Key(key) => info.key = Some(key),
        Selection::Keys(_) => info.has_key_list = true,
    }
    info.to = restore.destination.as_ref().map(|to| match &*to.prefix {
        "" => to.name.to_string(),
        prefix => format!("{}/{prefix}", to.name),
    });
    info.undo = restore.undo.as_ref().map(|undo| undo.name.clone());
    (info.started_ms, info.error) = (restore.started_ms, progress.error.clone());
    (info.total_keys, info.total_bytes) = (progress.total_keys, progress.total_bytes);
    (info.written, info.written_bytes) = (progress.written, progress.written_bytes);
    (info.deleted, info.conflicts, info.failed) =
        (progress.deleted, progress.conflicts, progress.failed);
    for (key, reason) in progress.problems.iter().cloned() {
        let mut problem = RestoreProblem::default();
        (problem.key, problem.reason) = (key, reason);
        info.problems.push(problem);
    }
    info
}

pub(super) fn difference(difference: &Difference) -> DifferenceInfo {
    let object = |state: KeyState| {
        let mut info = ObjectInfo::default();
        (info.size, info.modified_ms, info.etag) =
            (state.size, state.modified_ms, state.etag.to_string());
        info
    };
    let mut info = DifferenceInfo::default();
    info.key = String::from_utf8_lossy(&difference.key).into_owned();
    (info.old, info.new) = (difference.old.map(object), difference.new.map(object));
    info
}

pub(super) fn setting(setting: &ChangedSetting) -> SettingInfo {
    let (mut info, last) = (SettingInfo::default(), setting.last_change.as_ref());
    (info.setting, info.change) = (setting.name.to_owned(), setting.kind.name().to_owned());
    info.changed_ms = last.map(|change| change.stamp.time_ms);
    info.principal = last.map(|change| change.principal.clone()).filter(|it| !it.is_empty());
    (info.is_restorable, info.limitation) = (setting.is_restorable, setting.limitation.clone());
    info
}

pub(super) fn setting_outcome(outcome: &SettingOutcome) -> SettingInfo {
    let mut info = setting(&outcome.setting);
    info.is_restored = info.is_restorable && outcome.error.is_none();
    info.error.clone_from(&outcome.error);
    info
}

//! The window, bucket snapshots and schedule of a bucket's history.

pub(super) mod access;
mod diff;
mod input;
mod log;
mod purge;
mod restore;
mod setting_access;
pub(super) mod space;
pub(super) mod usage;
mod views;

use crate::api::services::{Routes, Services};
use access::{failed, history_bucket};
use ashlar_admin::Call;
use ashlar_api::history::{
    self as api, HistoryInfo, SelectSnapshot, SetSchedule, SetWindow, SnapshotInfo,
};
use ashlar_api::{ApiError, Empty};
use ashlar_client::Failure;
use ashlar_s3::history::{MANAGE, READ, check_snapshot_name, past_name};
use ashlar_types::history::{
    History, HistoryRefusal, Origin, Past, Point, SNAPSHOTS_MAX, Schedule,
};
use ashlar_types::{Bucket, Refusal};
use std::sync::Arc;

const YEAR_SECONDS: u64 = 366 * 24 * 3600;
const KEEP_SECONDS_MAX: u64 = 10 * YEAR_SECONDS;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::GET_HISTORY, |services, call, request| async move {
        let bucket = history_bucket(&services, &call, &request.bucket, READ).await?.bucket;
        let history = services.client.history(&bucket).await.map_err(failed)?;
        describe(&services, &bucket, &history).await
    });
    routes.add(&api::SET_WINDOW, set_window);
    routes.add(&api::CREATE_SNAPSHOT, create_snapshot);
    routes.add(&api::REMOVE_SNAPSHOT, remove_snapshot);
    routes.add(&api::SET_SCHEDULE, set_schedule);
    routes.add(&api::DIFF, diff::diff);
    log::add(routes);
    purge::add(routes);
    restore::add(routes);
}

async fn describe(
    services: &Services,
    bucket: &Bucket,
    history: &History,
) -> Result<HistoryInfo, ApiError> {
    let mut info = views::history(bucket, history, services.client.write_time_ms());
    (info.versions, info.bytes) =
        services.client.history_usage(bucket.row.bucket).await.map_err(failed)?;
    Ok(info)
}

/// Changes the setting unless `change` returns what it would discard, and waits until the change is in effect.
async fn update(
    services: &Services,
    bucket: &Bucket,
    change: impl Fn(&mut History) -> Result<Option<String>, HistoryRefusal>,
) -> Result<History, ApiError> {
    let (loss, history) = services.client.change_history(bucket, change).await.map_err(failed)?;
    if let Some(loss) = loss {
        return Err(ApiError::conflict(format!("{loss}; repeat with --accept to confirm")));
    }
    services.client.publish_history(bucket, history).await.map_err(|failure| match failure {
        Failure::Refused(Refusal::Migrating) => ApiError::unknown(
            "the setting is stored, and takes effect when the bucket's migration has finished",
        ),
        other => failed(other),
    })
}

/// The description after a change, which must not be reported as not done.
async fn describe_changed(
    services: &Services,
    bucket: &Bucket,
    history: &History,
) -> Result<HistoryInfo, ApiError> {
    let described = describe(services, bucket, history).await;
    described.map_err(|error| {
        ApiError::unknown(format!(
            "the change is in effect, but its result cannot be shown: {error}"
        ))
    })
}

async fn set_window(
    services: Arc<Services>,
    call: Call,
    request: SetWindow,
) -> Result<HistoryInfo, ApiError> {
    let bucket = history_bucket(&services, &call, &request.bucket, MANAGE).await?.bucket;
    let keep_ms = keep_ms(request.keep_seconds)?;
    let history = update(&services, &bucket, |history| {
        if keep_ms < history.keep_ms {
            if history.running_restore().is_some_and(|it| matches!(it.source, Point::Time(_))) {
                return Err(HistoryRefusal::RestoreRunning);
            }
            if !request.accept {
                return Ok(Some(
                    "this erases the history outside the new window, except for snapshots"
                        .to_owned(),
                ));
            }
        }
        // A clock that is ahead would end the window for good. Ranges refuse times that were pruned in any case.
        let now_ms = match services.client.majority_clock_ms() {
            0 => services.host.clock.wall_ms(),
            majority_ms => majority_ms,
        };
        history.set_keep(keep_ms, now_ms);
        Ok(None)
    });
    describe_changed(&services, &bucket, &history.await?).await
}

pub(super) fn keep_ms(keep_seconds: u64) -> Result<u64, ApiError> {
    if keep_seconds > KEEP_SECONDS_MAX {
        return Err(ApiError::invalid("a history can be kept for at most ten years"));
    }
    Ok(keep_seconds * 1000)
}

async fn create_snapshot(
    services: Arc<Services>,
    call: Call,
    request: SelectSnapshot,
) -> Result<SnapshotInfo, ApiError> {
    let bucket = history_bucket(&services, &call, &request.bucket, MANAGE).await?.bucket;
    check_snapshot_name(&request.name).map_err(ApiError::invalid)?;
    call.set_resource(format!("{}@{}", bucket.name, request.name));
    if let Some(name) = past_name(bucket.name.as_str(), &request.name)
        && services.client.bucket_now(&name).await.map_err(failed)?.is_some()
    {
        return Err(ApiError::conflict(format!(
            "the existing bucket {name} would hide this snapshot; choose another name"
        )));
    }
    let origin = origin(&services, &bucket, request.at.as_deref()).await?;
    let snapshot = services.client.create_snapshot(&bucket, &request.name, origin).await;
    Ok(views::snapshot(&bucket, &snapshot.map_err(failed)?))
}

async fn origin(
    services: &Services,
    bucket: &Bucket,
    at: Option<&str>,
) -> Result<Origin, ApiError> {
    let Some(at) = at else { return Ok(Origin::Manual) };
    let history = services.client.history(bucket).await.map_err(failed)?;
    match input::past(services, &history, at)?.point {
        Point::Time(time_ms) => Ok(Origin::Pinned { time_ms }),
        Point::Snapshot(_) | Point::Pinned { .. } => {
            Err(ApiError::invalid("`at` must be a time, not a snapshot"))
        }
    }
}

async fn remove_snapshot(
    services: Arc<Services>,
    call: Call,
    request: SelectSnapshot,
) -> Result<Empty, ApiError> {
    let bucket = history_bucket(&services, &call, &request.bucket, MANAGE).await?.bucket;
    check_snapshot_name(&request.name).map_err(ApiError::invalid)?;
    call.set_resource(format!("{}@{}", bucket.name, request.name));
    if request.at.is_some() {
        return Err(ApiError::invalid("`at` applies only to a new snapshot"));
    }
    let removing = update(&services, &bucket, |history| {
        if history.is_in_use(history.snapshot(&request.name)?) {
            return Err(HistoryRefusal::RestoreRunning);
        }
        history.remove_snapshots(|snapshot| snapshot.name == request.name);
        Ok(None)
    });
    removing.await.map(|_| Empty {})
}

async fn set_schedule(
    services: Arc<Services>,
    call: Call,
    request: SetSchedule,
) -> Result<HistoryInfo, ApiError> {
    let bucket = history_bucket(&services, &call, &request.bucket, MANAGE).await?.bucket;
    let schedule = request.schedule.map(|it| schedule_of(it.every_seconds, it.keep)).transpose()?;
    let history = update(&services, &bucket, |history| {
        let taken = history.complete().filter(|it| it.origin == Origin::Schedule).count();
        let surplus = schedule.map_or(0, |schedule| taken.saturating_sub(schedule.keep));
        if surplus > 0 && !request.accept {
            return Ok(Some(format!(
                "this removes the oldest {surplus} of the scheduled snapshots"
            )));
        }
        history.schedule = schedule;
        schedule.map_or(Ok(()), |_| history.check_count()).map(|()| None)
    });
    describe_changed(&services, &bucket, &history.await?).await
}

pub(super) fn schedule_of(every_seconds: u64, keep: usize) -> Result<Schedule, ApiError> {
    if !(60..=YEAR_SECONDS).contains(&every_seconds) {
        return Err(ApiError::invalid(
            "the interval of a schedule must be from one minute to one year",
        ));
    }
    // The rest is left for restores, each of which takes a snapshot.
    let keep_max = SNAPSHOTS_MAX - SNAPSHOTS_MAX / 10;
    if !(1..=keep_max).contains(&keep) {
        return Err(ApiError::invalid(format!(
            "a schedule keeps from 1 to {keep_max} snapshots, not {keep}"
        )));
    }
    Ok(Schedule::new(every_seconds * 1000, keep))
}

/// A past state of a bucket, if the caller may read its history.
pub(super) async fn past_of(
    services: &Services,
    call: &Call,
    bucket: &str,
    when: &str,
) -> Result<Past, ApiError> {
    let state = history_bucket(services, call, bucket, READ).await?;
    let history = services.client.history(&state.bucket).await.map_err(failed)?;
    input::past(services, &history, when)
}

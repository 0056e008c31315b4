//! Compares the states of a bucket, and restores one.

use super::access::{authorize_restore, failed, history_bucket};
use super::views;
use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{self as api, Diff, Differences, PlanRestore, RestoreInfo, StartRestore};
use ashlar_flow::history::{RestorePlan, cancel_restore, start_restore};
use ashlar_s3::history::{MANAGE, READ, resolve};
use ashlar_s3::time_text::{self, TimeError};
use ashlar_types::history::{Compare, Destination, History, Past, Selection, Side};
use ashlar_types::{Bucket, KEY_BYTES_MAX, ObjectKey, WorkKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A page of differences ends after this many queries, even if it is empty.
const QUERIES_PER_PAGE: usize = 20;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::DIFF, diff);
    routes.add(&api::PLAN_RESTORE, plan);
    routes.add(&api::START_RESTORE, start);
    routes.add(&api::GET_RESTORE, get);
    routes.add(&api::CANCEL_RESTORE, |services, call, request| async move {
        let bucket = history_bucket(&services, &call, &request.bucket, MANAGE).await?.bucket;
        let restore =
            cancel_restore(&services.host, &services.client, &bucket).await.map_err(failed)?;
        restore.as_ref().map(views::restore).ok_or_else(|| never_restored(&bucket))
    });
}

async fn diff(services: Arc<Services>, call: Call, request: Diff) -> Result<Differences, ApiError> {
    let selection = selection(request.prefix, request.key)?;
    let (bucket, history) = listable(&services, &call, &request.bucket, &selection).await?;
    let side = |when: &str| past(&services, &history, when).map(Side::Past);
    let sides = [side(&request.from)?, request.to.as_deref().map_or(Ok(Side::Present), side)?];
    page(&services, &bucket, sides, selection, request.cursor.as_deref()).await
}

async fn plan(
    services: Arc<Services>,
    call: Call,
    request: PlanRestore,
) -> Result<Differences, ApiError> {
    let StartRestore { bucket, at, prefix, key, to, .. } = request.restore;
    let selection = selection(prefix, key)?;
    let (bucket, history) = listable(&services, &call, &bucket, &selection).await?;
    let old = match destination(&services, &call, to.as_deref(), READ).await? {
        Some(_) => Side::Empty,
        None => Side::Present,
    };
    call.set_resource(&bucket.name);
    let sides = [old, Side::Past(past(&services, &history, &at)?)];
    if request.cursor.is_none() {
        check_matches(&services, &bucket, sides, &selection).await?;
    }
    page(&services, &bucket, sides, selection, request.cursor.as_deref()).await
}

async fn start(
    services: Arc<Services>,
    call: Call,
    request: StartRestore,
) -> Result<RestoreInfo, ApiError> {
    let StartRestore { bucket, at, prefix, key, to, .. } = request;
    let state = history_bucket(&services, &call, &bucket, MANAGE).await?;
    let selection = selection(prefix, key)?;
    let destination = destination(&services, &call, to.as_deref(), MANAGE).await?;
    if destination.is_some() && matches!(selection, Selection::Prefix(_)) {
        // The copies reveal the keys.
        listable(&services, &call, &bucket, &selection).await?;
    }
    let history = services.client.history(&state.bucket).await.map_err(failed)?;
    let source = past(&services, &history, &at)?;
    authorize_restore(&services, &call, &state, source, &selection, destination.as_ref()).await?;
    let bucket = state.bucket;
    let old = if destination.is_some() { Side::Empty } else { Side::Present };
    check_matches(&services, &bucket, [old, Side::Past(source)], &selection).await?;
    let source = source.point;
    let source_name = views::point(source, at);
    call.set_resource(format!("{}@{source_name}", bucket.name));
    let principal = call.caller.arn().into_owned();
    let mut plan = RestorePlan::new(source, source_name, selection, principal);
    plan.destination = destination;
    let restore = start_restore(&services.host, &services.client, &bucket, plan).await;
    Ok(views::restore(&restore.map_err(failed)?))
}

async fn get(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Result<RestoreInfo, ApiError> {
    let bucket = history_bucket(&services, &call, &request.bucket, READ).await?.bucket;
    let restore = services.client.history(&bucket).await.map_err(failed)?.restore;
    let mut info = views::restore(&*restore.ok_or_else(|| never_restored(&bucket))?);
    if matches!(&*info.state, "counting" | "running")
        && services.client.pauses().await.map_err(failed)?.hold(WorkKind::Restore, None)
    {
        info.error = Some("an operator has paused all restores".to_owned());
    }
    Ok(info)
}

/// A mistyped key or prefix must not look like one that needs no restore.
async fn check_matches(
    services: &Services,
    bucket: &Bucket,
    sides: [Side; 2],
    selection: &Selection,
) -> Result<(), ApiError> {
    let message = match selection {
        Selection::Prefix(prefix) if prefix.is_empty() => return Ok(()),
        Selection::Prefix(prefix) => {
            format!("there is nothing to restore: no key starts with {prefix:?}")
        }
        Selection::Key(key) => {
            format!("there is nothing to restore: no object has the key {key:?}")
        }
    };
    for side in sides.into_iter().rev().filter(|side| *side != Side::Empty) {
        let found = page(services, bucket, [Side::Empty, side], selection.clone(), None).await?;
        if !found.differences.is_empty() || found.cursor.is_some() {
            return Ok(());
        }
    }
    Err(ApiError::not_found(message))
}

fn never_restored(bucket: &Bucket) -> ApiError {
    ApiError::not_found(format!("no restore of the bucket {} was started", bucket.name))
}

pub(super) fn past(services: &Services, history: &History, when: &str) -> Result<Past, ApiError> {
    let when = match time_text::parse(when, None) {
        Ok(time) => time.to_string(),
        Err(TimeError::Unrecognized) => when.to_owned(),
        Err(error) => return Err(ApiError::invalid(format!("{when:?} {error}"))),
    };
    resolve(history, &when, services.client.write_time_ms()).map_err(ApiError::invalid)
}

fn selection(prefix: Option<String>, key: Option<String>) -> Result<Selection, ApiError> {
    match (prefix, key) {
        (Some(_), Some(_)) => Err(ApiError::invalid("select either a prefix or a key")),
        (None, Some(key)) => {
            ObjectKey::parse(&key).map(|_| Selection::Key(key)).map_err(ApiError::invalid)
        }
        (prefix, None) => check_prefix(prefix.unwrap_or_default()).map(Selection::Prefix),
    }
}

fn check_prefix(prefix: String) -> Result<String, ApiError> {
    match prefix.len() {
        0..=KEY_BYTES_MAX => Ok(prefix),
        _ => Err(ApiError::invalid(format!("a prefix has at most {KEY_BYTES_MAX} bytes"))),
    }
}

/// The caller's permission also shows that the bucket is in the same account, whose keys encrypt the copies.
async fn destination(
    services: &Services,
    call: &Call,
    text: Option<&str>,
    action: &str,
) -> Result<Option<Destination>, ApiError> {
    let Some(text) = text else { return Ok(None) };
    let text = text.strip_prefix("s3://").unwrap_or(text);
    let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
    let Bucket { name, row, .. } = history_bucket(services, call, name, action).await?.bucket;
    Ok(Some(Destination::new(name, row.bucket, check_prefix(prefix.to_owned())?)))
}

/// The bucket and its history, if the caller may list the selected keys in the past.
async fn listable(
    services: &Services,
    call: &Call,
    name: &str,
    selection: &Selection,
) -> Result<(Bucket, History), ApiError> {
    history_bucket(services, call, name, READ).await?;
    let (Selection::Prefix(prefix) | Selection::Key(prefix)) = selection;
    let keys = BTreeMap::from([("s3:prefix".to_owned(), vec![prefix.clone()])]);
    let bucket = authorized_bucket(services, call, name, &["s3:ListBucket"], &keys).await?.bucket;
    let history = services.client.history(&bucket).await.map_err(failed)?;
    Ok((bucket, history))
}

async fn page(
    services: &Services,
    bucket: &Bucket,
    sides: [Side; 2],
    selection: Selection,
    cursor: Option<&str>,
) -> Result<Differences, ApiError> {
    let from =
        hex::decode(cursor.unwrap_or_default()).ok().filter(|key| key.len() <= 2 * KEY_BYTES_MAX);
    let from =
        from.ok_or_else(|| ApiError::invalid("`cursor` must be that of an earlier response"))?;
    let (mut next, mut page) = (Some(from), Differences::default());
    for _ in 0..QUERIES_PER_PAGE {
        let Some(from) = next.take_if(|_| page.differences.is_empty()) else { break };
        let compare = Compare::new(bucket.row.bucket, sides, selection.clone(), from);
        let found = services.client.compare_history(compare).await.map_err(failed)?;
        (next, page.differences) =
            (found.next, found.differences.iter().map(views::difference).collect());
    }
    page.cursor = next.map(hex::encode);
    Ok(page)
}

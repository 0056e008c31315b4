//! The change feed of a bucket, and its setting.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::changes::{self as api, ChangeFeed, Changes, ReadChanges};
use ashlar_client::{Failure, with_principal};
use ashlar_s3::access::{BucketState, explain};
use ashlar_s3::feed::{Change, LISTINGS, parse_start};
use ashlar_types::feed::{FeedPage, FeedRequest, FeedSetting, FeedStart};
use ashlar_types::{Attributes, BucketSetting, Refusal, SettingChange, SettingKind};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::GET_FEED, get_feed);
    routes.add(&api::SET_FEED, set_feed);
    routes.add(&api::READ_CHANGES, read_changes);
}

async fn get_feed(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Result<ChangeFeed, ApiError> {
    let actions = [api::GET_FEED.spec.action];
    let state = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?;
    Ok(ChangeFeed::new(request.bucket, retention_hours(&state)))
}

async fn set_feed(
    services: Arc<Services>,
    call: Call,
    request: ChangeFeed,
) -> Result<ChangeFeed, ApiError> {
    let actions = [api::SET_FEED.spec.action];
    let state = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?;
    let change = match request.retention_hours.map(FeedSetting::new) {
        Some(setting) => {
            SettingChange::Put(BucketSetting::ChangeFeed(setting.map_err(ApiError::invalid)?))
        }
        None => SettingChange::Delete(SettingKind::ChangeFeed),
    };
    let changing = services.client.change_bucket_setting(&state.bucket, change);
    with_principal(&call.caller.arn(), changing).await.map_err(failed)?;
    Ok(request)
}

async fn read_changes(
    services: Arc<Services>,
    call: Call,
    request: ReadChanges,
) -> Result<Changes, ApiError> {
    let keys = BTreeMap::from([("s3:prefix".to_owned(), vec![request.prefix.clone()])]);
    let actions = [api::READ_CHANGES.spec.action];
    let state = authorized_bucket(&services, &call, &request.bucket, &actions, &keys).await?;
    let (caller, object) = (&call.caller, Attributes::default());
    let is_denied = |action: &&str| {
        explain(caller, &state, None, &object, action, &call.origin, &keys).is_explicit_deny()
    };
    if let Some(action) = LISTINGS.into_iter().find(is_denied) {
        return Err(ApiError::denied(format!(
            "this key is denied {action} on the bucket {}",
            request.bucket
        )));
    }
    let start = parse_start(&request.prefix, request.start.as_deref(), request.cursor.as_deref());
    let start = start.map_err(|error| ApiError::invalid(error.message))?;
    let mut page = read(&services, &state, start, Duration::ZERO).await?;
    if page.events.is_empty() && !page.more && request.wait_seconds > 0 {
        let (start, wait) =
            (FeedStart::After(page.cursor.clone()), Duration::from_secs(request.wait_seconds));
        // The caller's key may be revoked during the wait, so the events are left to the next call.
        match read(&services, &state, start, wait).await? {
            later if later.events.is_empty() => page = later,
            _ => page.more = true,
        }
    }
    let is_member = caller.account.id == state.account();
    let mut reply = Changes::default();
    reply.changes =
        page.events.iter().map(|event| serde_json::json!(Change::new(event, is_member))).collect();
    (reply.cursor, reply.more) = (page.cursor.to_string(), page.more);
    reply.retention_hours = retention_hours(&state);
    Ok(reply)
}

async fn read(
    services: &Services,
    state: &BucketState,
    start: FeedStart,
    wait: Duration,
) -> Result<FeedPage, ApiError> {
    let mut request = FeedRequest::new(start);
    // Renewing also while there is a setting lets the reader continue if that is removed.
    (request.wait, request.is_temporary) = (wait, true);
    services.client.read_feed(&state.bucket, &request).await.map_err(|failure| match failure {
        Failure::Refused(gap @ Refusal::FeedGap) => ApiError::new(410, api::EXPIRED_CURSOR, gap),
        // The deletion of the bucket may still be rolled back.
        Failure::Refused(Refusal::BucketFenced) => ApiError::unavailable(failure),
        other => failed(other),
    })
}

fn retention_hours(state: &BucketState) -> Option<u32> {
    match state.settings.get(SettingKind::ChangeFeed)? {
        BucketSetting::ChangeFeed(setting) => Some(setting.retention_hours()),
        _ => None,
    }
}

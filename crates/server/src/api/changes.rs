//! The change feed of a bucket, and its setting.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::changes::{self as api, ChangeFeed, Changes, ReadChanges};
use ashlar_client::Failure;
use ashlar_s3::access::BucketState;
use ashlar_s3::feed::{Change, parse_start};
use ashlar_types::feed::{FeedRequest, FeedSetting};
use ashlar_types::{BucketSetting, Refusal, SettingChange, SettingKind};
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
    services.client.change_bucket_setting(&state.bucket, change).await.map_err(failed)?;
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
    let start = parse_start(&request.prefix, request.start.as_deref(), request.cursor.as_deref());
    let mut read = FeedRequest::new(start.map_err(|error| ApiError::invalid(error.message))?);
    read.wait = Duration::from_secs(request.wait_seconds);
    // Renewing also while there is a setting lets the reader continue if that is removed.
    read.is_temporary = true;
    let page =
        services.client.read_feed(&state.bucket, &read).await.map_err(|failure| match failure {
            Failure::Refused(gap @ Refusal::FeedGap) => {
                ApiError::new(410, api::EXPIRED_CURSOR, gap)
            }
            other => failed(other),
        })?;
    let mut reply = Changes::default();
    reply.changes =
        page.events.iter().map(|event| serde_json::json!(Change::from(event))).collect();
    (reply.cursor, reply.more) = (page.cursor.to_string(), page.more);
    reply.retention_hours = retention_hours(&state);
    Ok(reply)
}

fn retention_hours(state: &BucketState) -> Option<u32> {
    match state.settings.get(SettingKind::ChangeFeed)? {
        BucketSetting::ChangeFeed(setting) => Some(setting.retention_hours()),
        _ => None,
    }
}

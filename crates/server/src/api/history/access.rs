//! Authorises calls on a bucket's history, and translates their failures.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{self, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_client::Failure;
use ashlar_flow::history::RestorePlan;
use ashlar_s3::access::{self, BucketState, Question, allows_history, explain};
use ashlar_s3::history::{MANAGE, READ, RESTORE};
use ashlar_types::history::{HistoryRefusal, Past, Selection};
use ashlar_types::search::{Filter, SearchQuery};
use ashlar_types::{Attributes, Bucket, QueryRefusal, Refusal};
use std::collections::BTreeMap;

const LIST: &str = "s3:ListBucket";
const LOOKUPS_AT_ONCE: usize = 50;

/// The bucket and its settings, if the caller is allowed `action`.
pub(super) async fn history_bucket(
    services: &Services,
    call: &Call,
    name: &str,
    action: &str,
) -> Result<BucketState, ApiError> {
    history_bucket_for_any(services, call, name, &[action]).await
}

/// The same if one of `actions` is allowed. The error names the first.
pub(super) async fn history_bucket_for_any(
    services: &Services,
    call: &Call,
    name: &str,
    actions: &[&str],
) -> Result<BucketState, ApiError> {
    let state = authorized_bucket(services, call, name, &[], &()).await?;
    if actions.iter().any(|action| allows(call, &state, action)) {
        return Ok(state);
    }
    let action = match actions[0] {
        RESTORE => format!("{RESTORE} or {MANAGE}"),
        other => other.to_owned(),
    };
    let remedy = match call.source {
        None => "for another account's bucket, pass --endpoint and a key of that account",
        Some(_) => {
            "it needs a policy of its own, in the bucket's account, that allows this action; s3:* does not"
        }
    };
    Err(ApiError::denied(format!("this key lacks {action} on the bucket {name}; {remedy}")))
}

pub(super) fn allows(call: &Call, state: &BucketState, action: &str) -> bool {
    allows_history(&call.caller, state, action, &call.origin)
}

/// The bucket, if the caller may list the selected keys in its history.
pub(super) async fn listable_bucket(
    services: &Services,
    call: &Call,
    name: &str,
    selection: &Selection,
) -> Result<Bucket, ApiError> {
    let state = history_bucket(services, call, name, READ).await?;
    authorize_listing(call, &state, selection)?;
    Ok(state.bucket)
}

/// For a bucket of the caller's account. Its policy can grant the listing but not deny it, or a stolen key could hide its changes.
pub(super) fn authorize_listing(
    call: &Call,
    state: &BucketState,
    selection: &Selection,
) -> Result<(), ApiError> {
    let arn = format!("arn:aws:s3:::{}", state.bucket.name);
    call.authorize(READ, &arn)?;
    for prefix in selection.texts() {
        let keys = listing_keys(prefix);
        let own = Question { keys: &keys, ..call.caller.question(LIST, &arn, &call.origin) };
        if !call.caller.decide(&own).is_allowed() {
            authorize_s3_listing(call, state, prefix)?;
        }
    }
    Ok(())
}

fn authorize_s3_listing(call: &Call, state: &BucketState, prefix: &str) -> Result<(), ApiError> {
    let (object, keys) = (Attributes::default(), listing_keys(prefix));
    if explain(&call.caller, state, None, &object, LIST, &call.origin, &keys).is_allowed() {
        return Ok(());
    }
    Err(ApiError::denied(format!("this key lacks {LIST} on the bucket {}", state.bucket.name)))
}

fn listing_keys(prefix: &str) -> BTreeMap<String, Vec<String>> {
    BTreeMap::from([("s3:prefix".to_owned(), vec![prefix.to_owned()])])
}

/// Requires the S3 actions that a restore of `past` performs, for the selected prefix or for each selected key.
pub(super) async fn authorize_restore(
    services: &Services,
    call: &Call,
    state: &BucketState,
    past: Past,
    plan: &RestorePlan,
) -> Result<(), ApiError> {
    let copied = plan.destination.as_ref().map(|_| past);
    if copied.is_some() {
        call.authorize(READ, &format!("arn:aws:s3:::{}", state.bucket.name))?;
    }
    let require = |selection: &Selection, object: &Attributes| {
        access::authorize_restore(
            &call.caller,
            state,
            selection,
            object,
            plan.destination.as_ref(),
            &call.origin,
        )
        .map_err(|error| ApiError::denied(error.message))
    };
    if let Selection::Prefix(prefix) = &plan.selection {
        if copied.is_some() {
            // The copies reveal the keys.
            authorize_s3_listing(call, state, prefix)?;
        }
        return require(&plan.selection, &Attributes::default());
    }
    for keys in plan.selection.texts().chunks(LOOKUPS_AT_ONCE) {
        let lookups: Vec<_> =
            keys.iter().map(|key| attributes(services, &state.bucket, copied, key)).collect();
        let objects = futures::future::try_join_all(lookups).await.map_err(failed)?;
        for (key, object) in keys.iter().zip(objects) {
            require(&Selection::Key(key.clone()), &object)?;
            // A long list and large policies must not occupy the thread.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// The attributes of an object in the copied state. A restore in place reads no object, and needs none.
async fn attributes(
    services: &Services,
    bucket: &Bucket,
    copied: Option<Past>,
    key: &str,
) -> Result<Attributes, Failure> {
    if copied.is_none() {
        return Ok(Attributes::default());
    }
    let mut query = SearchQuery::new(bucket, key.as_bytes(), Filter::default());
    query.rows_max = 1;
    let first = services.client.search(query, copied).await?.matches.pop();
    Ok(first.filter(|it| it.0 == key).map(|it| it.2).unwrap_or_default())
}

pub(crate) fn failed(failure: Failure) -> ApiError {
    match failure {
        Failure::Refused(Refusal::History(HistoryRefusal::NoSuchSnapshot(_))) => {
            ApiError::not_found(failure)
        }
        Failure::Refused(Refusal::History(HistoryRefusal::Interrupted)) => {
            ApiError::unavailable(failure)
        }
        Failure::Query(QueryRefusal::NoSuchPast) => ApiError::invalid(failure),
        other => services::failed(other),
    }
}

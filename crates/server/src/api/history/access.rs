//! Authorises calls on a bucket's history, and translates their failures.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{self, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_client::Failure;
use ashlar_s3::access::{self, BucketState, allows_history};
use ashlar_s3::history::READ;
use ashlar_types::history::{Destination, HistoryRefusal, Past, Selection};
use ashlar_types::search::{Filter, SearchQuery};
use ashlar_types::{Attributes, QueryRefusal, Refusal};

/// The bucket and its settings, if the caller is allowed `action`.
pub(super) async fn history_bucket(
    services: &Services,
    call: &Call,
    name: &str,
    action: &str,
) -> Result<BucketState, ApiError> {
    let state = authorized_bucket(services, call, name, &[], &()).await?;
    if allows_history(&call.caller, &state, action, &call.origin) {
        return Ok(state);
    }
    let remedy = match call.source {
        None => "for another account's bucket, pass --endpoint and a key of that account",
        Some(_) => {
            "it needs a policy of its own, in the bucket's account, that allows this action; s3:* does not"
        }
    };
    Err(ApiError::denied(format!("this key lacks {action} on the bucket {name}; {remedy}")))
}

/// Requires the S3 actions that a restore of `past` performs, for the selected key or prefix.
pub(super) async fn authorize_restore(
    services: &Services,
    call: &Call,
    state: &BucketState,
    past: Past,
    selection: &Selection,
    destination: Option<&Destination>,
) -> Result<(), ApiError> {
    let mut object = Attributes::default();
    if destination.is_some() {
        call.authorize(READ, &format!("arn:aws:s3:::{}", state.bucket.name))?;
        if let Selection::Key(key) = selection {
            let mut query = SearchQuery::new(&state.bucket, key.as_bytes(), Filter::default());
            query.rows_max = 1;
            let first =
                services.client.search(query, Some(past)).await.map_err(failed)?.matches.pop();
            object = first.filter(|it| it.0 == *key).map(|it| it.2).unwrap_or_default();
        }
    }
    access::authorize_restore(&call.caller, state, selection, &object, destination, &call.origin)
        .map_err(|error| ApiError::denied(error.message))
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

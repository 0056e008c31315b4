//! Authorises calls on a bucket's history, and translates their failures.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{self, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_client::Failure;
use ashlar_s3::access::BucketState;
use ashlar_types::history::HistoryRefusal;
use ashlar_types::{QueryRefusal, Refusal};

/// The bucket and its settings, if the caller is allowed `action`.
pub(super) async fn history_bucket(
    services: &Services,
    call: &Call,
    name: &str,
    action: &str,
) -> Result<BucketState, ApiError> {
    let state = authorized_bucket(services, call, name, &[], &()).await?;
    if ashlar_s3::history::allows(&call.caller, &state, action, &call.origin) {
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

pub(super) fn failed(failure: Failure) -> ApiError {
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

//! Authorises calls on a bucket's history, and translates their failures.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{self, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_client::Failure;
use ashlar_s3::access::{BucketState, allows_history, explain};
use ashlar_s3::history::READ;
use ashlar_types::history::{Destination, HistoryRefusal, Selection};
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

/// Requires the S3 actions that a restore performs, for the selected key or prefix.
///
/// Only the read of a copy is also subject to the bucket policy. Its conditions on writes concern headers that a restore lacks.
pub(super) fn authorize_restore(
    call: &Call,
    state: &BucketState,
    selection: &Selection,
    destination: Option<&Destination>,
) -> Result<(), ApiError> {
    let (Selection::Prefix(key) | Selection::Key(key), name) = (selection, &state.bucket.name);
    let authorize = |action: &str, resource: &str| {
        call.authorize(action, resource)?;
        check_no_exceptions(call, selection, action, resource)
    };
    let Some(Destination { name: target, prefix, .. }) = destination else {
        let resource = format!("arn:aws:s3:::{name}/{key}");
        return ["s3:PutObject", "s3:DeleteObject"]
            .into_iter()
            .try_for_each(|action| authorize(action, &resource));
    };
    call.authorize(READ, &format!("arn:aws:s3:::{name}"))?;
    let (action, object) = ("s3:GetObject", Attributes::default());
    if !explain(&call.caller, state, Some(key), &object, action, &call.origin, &()).is_allowed() {
        return Err(ApiError::denied(format!("this key lacks {action} on the objects to copy")));
    }
    check_no_exceptions(call, selection, action, &format!("arn:aws:s3:::{name}/{key}"))?;
    authorize("s3:PutObject", &format!("arn:aws:s3:::{target}/{prefix}{key}"))
}

/// A restore is not authorised key by key, so the caller's own policies must treat all keys under a prefix alike.
fn check_no_exceptions(
    call: &Call,
    selection: &Selection,
    action: &str,
    resource: &str,
) -> Result<(), ApiError> {
    let mut policies = call.caller.policies.iter().chain(&call.caller.session_policies);
    if matches!(selection, Selection::Prefix(_))
        && policies
            .any(|it| it.denies_some_under(action, resource) || it.allows_with_exceptions(action))
    {
        return Err(ApiError::denied(format!(
            "this key may lack {action} on a part of {resource}*; restore a narrower prefix or single keys"
        )));
    }
    Ok(())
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

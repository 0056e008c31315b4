//! Authorises a call on a bucket by the rules of S3.

use crate::api::services::{Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_policy::{Context, Decision, Kind};
use ashlar_s3::access::{BucketState, explain};
use ashlar_types::{Attributes, BucketName};

/// The bucket and its settings, if the caller is allowed all `actions`. `keys` are the request's condition keys.
pub(super) async fn authorized_bucket(
    services: &Services,
    call: &Call,
    name: &str,
    actions: &[&str],
    keys: &(impl Context + Sync),
) -> Result<BucketState, ApiError> {
    call.set_resource(name);
    let name = BucketName::parse(name).map_err(ApiError::invalid)?;
    let bucket = services.client.bucket_now(&name).await.map_err(failed)?;
    let bucket =
        bucket.ok_or_else(|| ApiError::not_found(format!("the bucket {name} does not exist")))?;
    let state = BucketState {
        settings: services.auth.bucket_settings(&bucket).await.map_err(failed)?,
        bucket,
    };
    for action in actions {
        let object = Attributes::default();
        let decision = explain(&call.caller, &state, None, &object, action, &call.origin, keys);
        // Another account must not learn about the policy.
        if call.caller.account.id.as_str() == state.account()
            && matches!(&decision, Decision::Denied(by) if by.kind == Kind::Bucket)
        {
            return Err(ApiError::denied(format!(
                "the bucket policy of {name} denies {action}; the account's root key can remove it with \
                 `aws s3api delete-bucket-policy --bucket {name}`, or bring back past settings and objects with \
                 `ashlar bucket restore {name} --at WHEN --settings`"
            )));
        }
        if !decision.is_allowed() {
            let remedy = match call.source {
                None => "; for another account's bucket, pass --endpoint and a key of that account",
                Some(_) => "",
            };
            return Err(ApiError::denied(format!(
                "this key lacks {action} on the bucket {name}{remedy}"
            )));
        }
    }
    Ok(state)
}

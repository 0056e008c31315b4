//! Authorises a restore of settings, which must not bring back a setting that the caller could not write.

use super::access::failed;
use crate::api::services::Services;
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_flow::history::ChangedSetting;
use ashlar_s3::S3Error;
use ashlar_s3::access::{BucketState, authorize_transform, explain};
use ashlar_s3::inventory::folder;
use ashlar_s3::replica::authorize_rule;
use ashlar_types::history::Point;
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{Attributes, BucketName, BucketSetting, SettingKind};
use std::sync::Arc;

/// Requires the rights to give the `changed` settings their values at `source`.
pub(super) async fn authorize_settings(
    services: &Services,
    call: &Call,
    state: &BucketState,
    source: Point,
    changed: &[ChangedSetting],
) -> Result<(), ApiError> {
    let (mut state, policy) = (state.clone(), SettingId::Stored(SettingKind::Policy).name());
    // A policy that has changed may be that of a stolen key. The root user can remove any policy.
    if call.caller.is_root() || changed.iter().any(|it| it.name == policy) {
        state.settings = Arc::default();
    }
    let values = services.client.past_settings(&state.bucket, source).await.map_err(failed)?;
    for setting in changed.iter().filter(|it| it.is_restorable) {
        authorize_action(call, &state, setting.action)?;
        let found = values.iter().find(|it| it.setting.name() == setting.name);
        if let Some(SettingValue::Stored(past)) = found.and_then(|it| it.past.as_ref()) {
            authorize_destinations(call, &state, past, &services.config.s3.region)?;
        }
    }
    Ok(())
}

fn authorize_action(call: &Call, state: &BucketState, action: &str) -> Result<(), ApiError> {
    let (name, object) = (&state.bucket.name, Attributes::default());
    call.authorize(action, &format!("arn:aws:s3:::{name}"))?;
    if explain(&call.caller, state, None, &object, action, &call.origin, &()).is_allowed() {
        return Ok(());
    }
    Err(ApiError::denied(format!("the policy of the bucket {name} denies {action}")))
}

/// Some settings send data to a target or write to another bucket.
fn authorize_destinations(
    call: &Call,
    state: &BucketState,
    setting: &BucketSetting,
    region: &str,
) -> Result<(), ApiError> {
    let denied = |error: S3Error| ApiError::denied(error.message);
    let write = |bucket: &BucketName, prefix: &str| {
        call.authorize("s3:PutObject", &format!("arn:aws:s3:::{bucket}/{prefix}*"))
    };
    match setting {
        BucketSetting::Replication(it) => it.rules.iter().try_for_each(|rule| {
            authorize_rule(&call.caller, state, rule, &call.origin, region).map_err(denied)
        }),
        BucketSetting::Transforms(all) => all.values().try_for_each(|target| {
            authorize_transform(&call.caller, state, target, &call.origin, region).map_err(denied)
        }),
        BucketSetting::Logging(it) => write(&it.bucket, &it.prefix),
        BucketSetting::Inventory(all) => all.iter().try_for_each(|(id, it)| {
            let list = if it.has_versions { "s3:ListBucketVersions" } else { "s3:ListBucket" };
            authorize_action(call, state, list)?;
            write(&it.destination, &folder(&state.bucket.name, id, it))
        }),
        _ => Ok(()),
    }
}

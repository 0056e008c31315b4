//! Lists, sets and removes the transforms of a bucket.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::transforms::{self as api, SetTransform, Transforms};
use ashlar_client::with_principal;
use ashlar_s3::access::{BucketState, authorize_transform};
use ashlar_types::notification::{Target, TargetName};
use ashlar_types::{BucketSetting, SettingKind};
use std::sync::Arc;

pub(super) const TRANSFORMS_MAX: usize = 100;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_TRANSFORMS, list);
    routes.add(&api::SET_TRANSFORM, set);
}

async fn list(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Result<Transforms, ApiError> {
    let actions = [api::LIST_TRANSFORMS.spec.action];
    let state = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?;
    Ok(transforms_in(state.settings.get(SettingKind::Transforms).cloned()))
}

async fn set(
    services: Arc<Services>,
    call: Call,
    SetTransform { bucket, name, target, .. }: SetTransform,
) -> Result<Transforms, ApiError> {
    let actions = [api::SET_TRANSFORM.spec.action];
    let state = authorized_bucket(&services, &call, &bucket, &actions, &()).await?;
    if !TargetName::is_valid(&name) {
        return Err(ApiError::invalid(
            "the name of a transform has 1 to 64 letters, digits, hyphens and underscores",
        ));
    }
    if let Some(target) = &target {
        check_target(&services, &call, &state, target).await?;
    }
    let edit = |stored: Option<BucketSetting>| {
        let mut reply = transforms_in(stored.clone());
        let all = &mut reply.transforms;
        let old = match &target {
            Some(target) => all.insert(name.clone(), target.clone()),
            None => all.remove(&name),
        };
        if old.is_none() && target.is_none() {
            return (
                stored,
                Err(ApiError::not_found(format!("the bucket has no transform {name}"))),
            );
        }
        if all.len() > TRANSFORMS_MAX {
            let message = format!("a bucket has at most {TRANSFORMS_MAX} transforms");
            return (stored, Err(ApiError::conflict(message)));
        }
        ((!all.is_empty()).then(|| BucketSetting::Transforms(all.clone())), Ok(reply))
    };
    let edited = services.client.edit_bucket_setting(&state.bucket, SettingKind::Transforms, edit);
    with_principal(&call.caller.arn(), edited).await.map_err(failed)?
}

async fn check_target(
    services: &Services,
    call: &Call,
    state: &BucketState,
    target: &str,
) -> Result<(), ApiError> {
    authorize_transform(&call.caller, state, target, &call.origin, &services.config.s3.region)
        .map_err(|error| ApiError::denied(error.message))?;
    let directory = services.auth.directory().await.map_err(failed)?;
    let found = directory.get::<Target>(&TargetName::new(state.account(), target).to_string());
    match found.is_some_and(|found| found.kind == "webhook") {
        true => Ok(()),
        false => Err(ApiError::not_found(format!(
            "the bucket's account has no webhook target {target:?}; see `ashlar target ls` and `ashlar target add`"
        ))),
    }
}

fn transforms_in(setting: Option<BucketSetting>) -> Transforms {
    let mut reply = Transforms::default();
    if let Some(BucketSetting::Transforms(transforms)) = setting {
        reply.transforms = transforms;
    }
    reply
}

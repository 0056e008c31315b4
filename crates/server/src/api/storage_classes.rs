//! The erasure-coding profiles of storage classes.

use crate::api::buckets::profile_info;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::buckets::ProfileInfo;
use ashlar_api::storage_classes::{self as api, SetClassProfile, StorageClass};
use ashlar_api::{ApiError, Empty};
use ashlar_control::ops::bucket_profile::{ProfileWish, set_class};
use ashlar_types::{BucketId, STORAGE_CLASSES};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_STORAGE_CLASSES, list);
    routes.add(&api::SET_CLASS_PROFILE, set);
}

async fn list(services: Arc<Services>, _: Call, _: Empty) -> Result<Vec<StorageClass>, ApiError> {
    let map = services.client.map_now().await.map_err(failed)?;
    let classes = STORAGE_CLASSES.iter().map(|&name| {
        let profile = BucketId::of_class(name).and_then(|id| map.profiles.get(&id));
        StorageClass { name: name.to_owned(), profile: profile.map(ToString::to_string) }
    });
    Ok(classes.collect())
}

async fn set(
    services: Arc<Services>,
    call: Call,
    request: SetClassProfile,
) -> Result<ProfileInfo, ApiError> {
    let SetClassProfile { class, profile, accept, dry_run } = request;
    let id = BucketId::of_class(&class).ok_or_else(|| {
        ApiError::invalid(format!(
            "the storage class must be one of {}; STANDARD always uses the bucket's profile",
            STORAGE_CLASSES.join(", ")
        ))
    })?;
    call.set_resource(&class);
    let profile = profile.as_deref().map(str::parse).transpose().map_err(ApiError::invalid)?;
    let report = set_class(&services.client, id, ProfileWish { profile, dry_run, accept }).await;
    profile_info(&report.map_err(failed)?, None)
}

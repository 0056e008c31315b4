//! The erasure-coding profiles of storage classes.

use crate::api::buckets::{profile_info, rule_of};
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::buckets::ProfileInfo;
use ashlar_api::storage_classes::{self as api, ClassDetails, SetClassProfile, StorageClass};
use ashlar_api::{ApiError, Empty};
use ashlar_control::ops::bucket_profile::{ProfileWish, remove_rule, set_class};
use ashlar_types::{BucketId, STANDARD_CLASS, STORAGE_CLASSES};
use std::sync::Arc;

/// These can have a device rule, but no profile alone.
const RULE_ONLY: [(&str, BucketId); 2] =
    [(STANDARD_CLASS, BucketId::DEFAULT), ("SMALL", BucketId::SMALL)];

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_CLASS_DETAILS, list);
    routes.add(&api::SET_CLASS_PROFILE, set);
}

async fn list(services: Arc<Services>, _: Call, _: Empty) -> Result<Vec<ClassDetails>, ApiError> {
    let map = services.client.confirmed_map().await.map_err(failed)?;
    let policy = services.client.storage_policy();
    let classes =
        STORAGE_CLASSES.iter().filter_map(|&name| Some((name, BucketId::of_class(name)?)));
    let with_rule = RULE_ONLY.into_iter().filter(|(_, id)| policy.rules.contains_key(id));
    let classes = with_rule.chain(classes).map(|(name, id)| {
        let of_rule = policy.rules.get(&id).map(|rule| &rule.profile);
        let profile = of_rule.or_else(|| map.profiles.get(&id)).map(ToString::to_string);
        ClassDetails::new(StorageClass { name: name.to_owned(), profile }, rule_of(&policy, id))
    });
    Ok(classes.collect())
}

async fn set(
    services: Arc<Services>,
    call: Call,
    request: SetClassProfile,
) -> Result<ProfileInfo, ApiError> {
    let SetClassProfile { class, profile, accept, dry_run } = request;
    let (client, id) = (&services.client, class_id(&call, &class)?);
    let profile = profile.as_deref().map(str::parse).transpose().map_err(ApiError::invalid)?;
    let report = match (id.is_class(), profile) {
        (true, _) => {
            Box::pin(set_class(client, id, ProfileWish { profile, dry_run, accept })).await
        }
        (false, None) => Box::pin(remove_rule(client, id, dry_run, accept)).await,
        (false, Some(_)) => {
            return Err(ApiError::invalid(format!(
                "{class} takes a profile only together with a device class; otherwise it uses the bucket's profile"
            )));
        }
    };
    profile_info(&report.map_err(failed)?, None)
}

pub(super) fn class_id(call: &Call, name: &str) -> Result<BucketId, ApiError> {
    let rule_only = RULE_ONLY.into_iter().find_map(|(known, id)| (known == name).then_some(id));
    let id = rule_only.or_else(|| BucketId::of_class(name)).ok_or_else(|| {
        ApiError::invalid(format!(
            "the storage class must be one of {}, or STANDARD or SMALL with a device class; names are case-sensitive",
            STORAGE_CLASSES.join(", ")
        ))
    })?;
    call.set_resource(name);
    Ok(id)
}

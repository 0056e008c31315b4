//! Bucket usage, quotas and erasure-coding profiles.

use crate::api::history;
use crate::api::services::{Routes, Services, failed};
use crate::operator::operations::{GET_PROFILE_REPORT, Report, SET_PROFILE_REPORT};
use crate::operator::views;
use ashlar_admin::Call;
use ashlar_api::buckets::{
    self as api, BucketDetails, ProfileInfo, SetBucketProfile, SetBucketQuota,
};
use ashlar_api::devices::Devices;
use ashlar_api::status::Tolerance;
use ashlar_api::{ApiError, Empty};
use ashlar_control::ops::bucket_profile::{AskProfile, ProfileReport, ProfileWish, Redundancy};
use ashlar_control::ops::bucket_usage::{self, SetQuota};
use ashlar_types::storage_policy::{Compression, StoragePolicy};
use ashlar_types::{Bucket, BucketId, BucketName, RootRefusal};
use futures::{StreamExt as _, TryStreamExt as _};
use std::sync::Arc;

const CONCURRENT_BUCKETS: usize = 16;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_BUCKET_DETAILS, list);
    routes.add(&api::SET_QUOTA, set_quota);
    routes.add(&api::GET_PROFILE, |services, call, request| async move {
        let Report { report } = profile(services, call, request.bucket, None).await?;
        profile_info(&report, Some(report.held.iter().map(|held| held.waiting).sum()))
    });
    routes.add(&api::SET_PROFILE, |services, call, request| async move {
        profile_info(&set_profile(services, call, request).await?.report, None)
    });
    routes.add(&GET_PROFILE_REPORT, |services, call, request| {
        profile(services, call, request.bucket, None)
    });
    routes.add(&SET_PROFILE_REPORT, set_profile);
}

async fn list(services: Arc<Services>, _: Call, _: Empty) -> Result<Vec<BucketDetails>, ApiError> {
    let buckets = services.client.buckets().await.map_err(failed)?;
    let report = bucket_usage::count(&services.client, buckets.clone()).await.map_err(failed)?;
    let mut lines: Vec<_> = views::buckets(&report).into_iter().map(BucketDetails::from).collect();
    add_storage(&services, buckets.clone(), &mut lines).await.map_err(failed)?;
    let histories = history::usage::measure(&services, buckets, &report.buckets).await;
    for history in histories.map_err(failed)? {
        let name = history.bucket.name.as_str();
        if let Ok(at) = lines.binary_search_by(|line| line.info.name.as_str().cmp(name)) {
            lines[at].history_versions = history.versions;
            lines[at].history_bytes = history.bytes;
        }
    }
    Ok(lines)
}

/// `lines` has one entry for each open bucket.
async fn add_storage(
    services: &Services,
    mut buckets: Vec<Bucket>,
    lines: &mut [BucketDetails],
) -> Result<(), ashlar_client::Failure> {
    buckets.retain(Bucket::is_open);
    let (client, policy) = (&services.client, services.client.storage_policy());
    let ids: Vec<BucketId> = buckets.iter().map(|bucket| bucket.row.bucket).collect();
    let are_skipped =
        Vec::from_iter(lines.iter().map(|it| {
            policy.compression.is_empty() || it.info.bytes + it.info.uploading_bytes == 0
        }));
    let saved =
        futures::stream::iter(ids.clone().into_iter().zip(are_skipped)).map(
            |(id, is_skipped)| async move {
                if is_skipped { Ok(0) } else { client.saved_bytes(id).await }
            },
        );
    let saved: Vec<u64> = saved.buffered(CONCURRENT_BUCKETS).try_collect().await?;
    for ((line, id), saved_bytes) in lines.iter_mut().zip(ids).zip(saved) {
        line.devices = rule_of(&policy, id);
        line.is_compressed = policy.compression_of(id) != Compression::Off;
        line.saved_bytes = saved_bytes;
    }
    Ok(())
}

async fn set_quota(
    services: Arc<Services>,
    call: Call,
    request: SetBucketQuota,
) -> Result<Empty, ApiError> {
    let bucket = bucket_name(&call, &request.bucket)?;
    services
        .operator
        .set_quota(SetQuota { bucket, limit: request.quota_bytes })
        .await
        .map_err(failed)?;
    Ok(Empty {})
}

async fn set_profile(
    services: Arc<Services>,
    call: Call,
    request: SetBucketProfile,
) -> Result<Report<ProfileReport>, ApiError> {
    let wanted =
        request.profile.as_deref().map(str::parse).transpose().map_err(ApiError::invalid)?;
    let wish = ProfileWish { profile: wanted, dry_run: request.dry_run, accept: request.accept };
    profile(services, call, request.bucket, Some(wish)).await
}

async fn profile(
    services: Arc<Services>,
    call: Call,
    bucket: String,
    wish: Option<ProfileWish>,
) -> Result<Report<ProfileReport>, ApiError> {
    let request = AskProfile { bucket: bucket_name(&call, &bucket)?, wish };
    Ok(Report { report: services.operator.bucket_profile(&request).await.map_err(failed)? })
}

pub(super) fn rule_of(policy: &StoragePolicy, id: BucketId) -> Devices {
    let (rule, mut devices) = (policy.rules.get(&id), Devices::default());
    devices.device = rule.map(|rule| rule.device.to_string());
    devices.spill_to = rule.and_then(|rule| rule.spill_to).map(|class| class.to_string());
    devices
}

pub(super) fn profile_info(
    report: &ProfileReport,
    extents_to_recode: Option<u64>,
) -> Result<ProfileInfo, ApiError> {
    if !report.refusals.is_empty() {
        return Err(ApiError::conflict(report.refusals.join("; ")));
    }
    let Redundancy { profile, disks, nodes, zones, .. } = report.then.unwrap_or(report.now);
    let [disks, nodes, zones] = [disks, nodes, zones].map(u64::cast_signed);
    Ok(ProfileInfo {
        profile: profile.to_string(),
        tolerance: Tolerance { disks, nodes, zones },
        extents_to_recode,
    })
}

fn bucket_name(call: &Call, name: &str) -> Result<BucketName, ApiError> {
    BucketName::parse(name).inspect(|name| call.set_resource(name)).map_err(ApiError::invalid)
}

pub(super) async fn bucket_id(
    services: &Services,
    call: &Call,
    name: &str,
) -> Result<BucketId, ApiError> {
    let bucket = services.client.bucket_now(&bucket_name(call, name)?).await.map_err(failed)?;
    bucket.map(|it| it.row.bucket).ok_or_else(|| ApiError::not_found(RootRefusal::NoSuchBucket))
}

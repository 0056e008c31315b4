//! Bucket usage.

use ashlar_api::buckets::BucketInfo;
use ashlar_control::ops::bucket_usage::{BucketUsage, BucketsReport};
use ashlar_types::{Profile, Versioning};

/// All buckets.
pub fn buckets(report: &BucketsReport) -> Vec<BucketInfo> {
    report
        .buckets
        .iter()
        .map(|usage| line(usage, report.profiles.get(&usage.name).copied()))
        .collect()
}

fn line(usage: &BucketUsage, profile: Option<Profile>) -> BucketInfo {
    let versions = match usage.versioning {
        Versioning::Off => "off",
        Versioning::On => "on",
        Versioning::Suspended => "suspended",
    };
    BucketInfo {
        name: usage.name.as_str().to_owned(),
        objects: usage.held.objects,
        bytes: usage.held.bytes,
        uploading_bytes: usage.held.uploading,
        versions: versions.to_owned(),
        quota_bytes: usage.limit,
        profile: profile.map(|profile| profile.to_string()),
    }
}

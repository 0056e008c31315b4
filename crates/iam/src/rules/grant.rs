//! The policy of a key that is restricted to certain buckets.

use crate::error::{Code, Result, ensure};
use ashlar_types::BucketName;
use serde_json::{Value, json};

/// Clients read these settings before they transfer anything.
const INSPECT: &[&str] =
    &["s3:GetBucketLocation", "s3:GetBucketVersioning", "s3:GetBucketObjectLockConfiguration"];
const LIST: &[&str] = &["s3:ListBucket", "s3:ListBucketVersions"];
const READ: &[&str] = &[
    "s3:GetObject",
    "s3:GetObjectVersion",
    "s3:GetObjectAttributes",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectTagging",
    "s3:GetObjectVersionTagging",
];
/// `DeleteObjectVersion` is left out, so that versioning protects against a leaked key.
const WRITE: &[&str] = &[
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:PutObjectTagging",
    "s3:DeleteObjectTagging",
    "s3:AbortMultipartUpload",
    "s3:ListMultipartUploadParts",
];

/// Access to the objects of some buckets, and to nothing else.
#[derive(Debug, Clone, Copy)]
pub struct BucketGrant<'a> {
    /// Each is `BUCKET` or `BUCKET/FOLDER`.
    pub places: &'a [String],
    /// Allows listing and downloading.
    pub read: bool,
    /// Allows uploading and deleting.
    pub write: bool,
}

impl BucketGrant<'_> {
    /// The buckets, each with a key prefix that is empty or ends in a slash.
    pub fn buckets(&self) -> Result<Vec<(BucketName, String)>> {
        self.places.iter().map(|place| parse_place(place)).collect()
    }

    /// The identity policy.
    pub fn document(&self) -> Result<String> {
        ensure!(
            !self.places.is_empty() && (self.read || self.write),
            ValidationError,
            "a restricted key needs a bucket, and read access, write access or both"
        );
        let places = self.buckets()?;
        let arn = |bucket: &BucketName| format!("arn:aws:s3:::{bucket}");
        let buckets: Vec<_> = places.iter().map(|(bucket, _)| arn(bucket)).collect();
        let objects: Vec<_> =
            places.iter().map(|(bucket, prefix)| format!("{}/{prefix}*", arn(bucket))).collect();
        let mut statements = vec![allow("Inspect", INSPECT, &buckets)];
        let mut listings = Vec::new();
        if self.read {
            statements.push(allow("Read", READ, &objects));
            listings.extend(LIST);
        }
        if self.write {
            statements.push(allow("Write", WRITE, &objects));
            listings.push("s3:ListBucketMultipartUploads");
        }
        for (number, (bucket, prefix)) in (1..).zip(&places) {
            let mut statement = allow(&format!("List{number}"), &listings, &[arn(bucket)]);
            if !prefix.is_empty() {
                statement["Condition"] = json!({"StringLike": {"s3:prefix": format!("{prefix}*")}});
            }
            statements.push(statement);
        }
        Ok(json!({"Version": "2012-10-17", "Statement": statements}).to_string())
    }
}

fn parse_place(place: &str) -> Result<(BucketName, String)> {
    let path = place.strip_prefix("s3://").unwrap_or(place);
    let (bucket, folder) = path.split_once('/').unwrap_or((path, ""));
    let invalid = |error| Code::ValidationError.because(format_args!("{place:?}: {error}"));
    let bucket = BucketName::parse(bucket).map_err(invalid)?;
    ensure!(
        !folder.contains(['*', '?', '$']),
        ValidationError,
        "the folder in {place:?} contains *, ? or $; write a policy to use patterns"
    );
    let slash = if folder.is_empty() || folder.ends_with('/') { "" } else { "/" };
    Ok((bucket, format!("{folder}{slash}")))
}

fn allow(sid: &str, actions: &[&str], resources: &[String]) -> Value {
    json!({"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resources})
}

//! The bucket policies that `mc anonymous set` knows by name, and `read`, which does not allow listing.

use serde_json::json;

pub(super) const NAMES: &str = "none, read, download, upload or public";

/// Actions on the bucket and on its objects.
type Actions = [&'static [&'static str]; 2];

const READ: Actions = [&[], &["s3:GetObject"]];
const LIST: Actions = [&["s3:ListBucket"], &[]];
const WRITE: Actions = [
    &["s3:ListBucketMultipartUploads"],
    &["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", "s3:PutObject"],
];
const LOCATE: Actions = [&["s3:GetBucketLocation"], &[]];

/// The policy of that name, which is `Some(None)` for a private bucket.
pub(super) fn policy(name: &str, bucket: &str) -> Option<Option<String>> {
    let granted: &[Actions] = match name {
        "none" | "private" => return Some(None),
        "read" => &[READ],
        "download" => &[LOCATE, LIST, READ],
        "upload" => &[LOCATE, WRITE],
        "public" => &[LOCATE, LIST, READ, WRITE],
        _ => return None,
    };
    let mut statements = Vec::new();
    for (index, suffix) in ["", "/*"].into_iter().enumerate() {
        let actions = Vec::from_iter(granted.iter().flat_map(|actions| actions[index]));
        if !actions.is_empty() {
            statements.push(json!({
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": actions,
                "Resource": [format!("arn:aws:s3:::{bucket}{suffix}")],
            }));
        }
    }
    Some(Some(json!({"Version": "2012-10-17", "Statement": statements}).to_string()))
}

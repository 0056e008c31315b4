//! The action that each operation requires. An operation or resource without one does not compile.

use crate::resources::{self, settings};
use crate::routing::Operation;
use http::Method;

/// What an action is decided against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The caller's account. There is no bucket yet, and the handler decides.
    Account,
    /// The bucket or key in the URL.
    Path,
    /// The stored object, whose tags and ACL may matter. The handler must call `served` or
    /// `change_attribute`.
    Object,
    /// An open upload, whose initiator and options may matter.
    Upload,
    /// Each key in the body. The handler decides.
    EachKey,
    /// A bucket of the caller's account, in the S3 Control API. The handler decides.
    Control,
}

pub(crate) fn required(operation: Operation, method: &Method) -> (&'static str, Subject) {
    use Operation as Op;
    use Subject::{Account, EachKey, Object, Path, Upload};
    let by_method = |[get, put, delete]: [&'static str; 3]| match *method {
        Method::GET => get,
        Method::DELETE => delete,
        _ => put,
    };
    match operation {
        Op::ListBuckets => ("s3:ListAllMyBuckets", Account),
        Op::CreateBucket => ("s3:CreateBucket", Account),
        Op::DeleteBucket => ("s3:DeleteBucket", Path),
        Op::HeadBucket | Op::ListObjects | Op::ListObjectsV2 | Op::SearchObjects => {
            ("s3:ListBucket", Path)
        }
        Op::ListObjectVersions | Op::ListReplicas => ("s3:ListBucketVersions", Path),
        Op::ListMultipartUploads => ("s3:ListBucketMultipartUploads", Path),
        Op::ListBucketChanges => (crate::feed::LIST_CHANGES, Path),
        Op::ListenBucketNotification => ("s3:ListenBucketNotification", Path),
        Op::GetBucketLocation => ("s3:GetBucketLocation", Path),
        Op::GetBucketVersioning => ("s3:GetBucketVersioning", Path),
        Op::PutBucketVersioning => ("s3:PutBucketVersioning", Path),
        Op::GetBucketAcl => ("s3:GetBucketAcl", Path),
        Op::PutBucketAcl => ("s3:PutBucketAcl", Path),
        Op::GetBucketPolicyStatus => ("s3:GetBucketPolicyStatus", Path),
        Op::GetBucketSetting(setting) => (by_method(of_setting(setting.parameter)), Path),
        Op::Inventory(_) => (by_method(of_setting("inventory")), Path),
        Op::LinkReplicationSource => ("s3:PutReplicationConfiguration", Path),
        Op::PutReplicas => ("s3:ReplicateObject", EachKey),
        Op::StoredSetting(_, resource) => (by_method(of_setting(resource.parameter)), Path),
        Op::PutObject | Op::CopyObject | Op::CreateMultipartUpload => ("s3:PutObject", Path),
        Op::DeleteObject => ("s3:DeleteObject", Path),
        Op::DeleteObjects => ("s3:DeleteObject", EachKey),
        Op::GetObject | Op::HeadObject | Op::GetObjectAttributes | Op::GetTransformedObject => {
            ("s3:GetObject", Object)
        }
        Op::GetObjectAcl => ("s3:GetObjectAcl", Object),
        Op::PutObjectAcl => ("s3:PutObjectAcl", Object),
        Op::StoredAttribute(_, resource) => (by_method(of_attribute(resource.parameter)), Object),
        Op::UploadPart | Op::UploadPartCopy | Op::CompleteMultipartUpload => {
            ("s3:PutObject", Upload)
        }
        Op::AbortMultipartUpload => ("s3:AbortMultipartUpload", Upload),
        Op::ListTagsForResource => ("s3:ListTagsForResource", Subject::Control),
        Op::TagResource => ("s3:TagResource", Subject::Control),
        Op::UntagResource => ("s3:UntagResource", Subject::Control),
        Op::ListParts => ("s3:ListMultipartUploadParts", Upload),
    }
}

/// The action that replaces `action` if the request has a version id.
pub(super) fn for_version(action: &str) -> &str {
    match action {
        "s3:GetObject" => "s3:GetObjectVersion",
        "s3:GetObjectAttributes" => "s3:GetObjectVersionAttributes",
        "s3:DeleteObject" => "s3:DeleteObjectVersion",
        "s3:GetObjectAcl" => "s3:GetObjectVersionAcl",
        "s3:PutObjectAcl" => "s3:PutObjectVersionAcl",
        "s3:GetObjectTagging" => "s3:GetObjectVersionTagging",
        "s3:PutObjectTagging" => "s3:PutObjectVersionTagging",
        "s3:DeleteObjectTagging" => "s3:DeleteObjectVersionTagging",
        other => other,
    }
}

/// The actions for GET, PUT and DELETE. Most resources are deleted with their `Put` action.
macro_rules! actions {
    ($noun:literal) => {
        actions!($noun, "Put")
    };
    ($noun:literal, $delete:literal) => {
        [concat!("s3:Get", $noun), concat!("s3:Put", $noun), concat!("s3:", $delete, $noun)]
    };
}

const fn of_setting(parameter: &str) -> [&'static str; 3] {
    match parameter.as_bytes() {
        b"accelerate" => actions!("AccelerateConfiguration"),
        b"changeFeed" => actions!("BucketChangeFeed"),
        b"cors" => actions!("BucketCORS"),
        b"encryption" => actions!("EncryptionConfiguration"),
        b"inventory" => actions!("InventoryConfiguration"),
        b"lifecycle" => actions!("LifecycleConfiguration"),
        b"logging" => actions!("BucketLogging"),
        b"notification" => actions!("BucketNotification"),
        b"object-lock" => actions!("BucketObjectLockConfiguration"),
        b"ownershipControls" => actions!("BucketOwnershipControls"),
        b"policy" => actions!("BucketPolicy", "Delete"),
        b"publicAccessBlock" => actions!("BucketPublicAccessBlock"),
        b"replication" => actions!("ReplicationConfiguration"),
        b"requestPayment" => actions!("BucketRequestPayment"),
        b"tagging" => actions!("BucketTagging"),
        b"website" => actions!("BucketWebsite", "Delete"),
        _ => panic!("add the actions of this bucket setting"),
    }
}

const fn of_attribute(parameter: &str) -> [&'static str; 3] {
    match parameter.as_bytes() {
        b"legal-hold" => actions!("ObjectLegalHold"),
        b"retention" => actions!("ObjectRetention"),
        b"tagging" => actions!("ObjectTagging", "Delete"),
        _ => panic!("add the actions of this object attribute"),
    }
}

/// Looks up every row of a table at compile time, so that the lookup cannot panic later.
macro_rules! assert_listed {
    ($table:expr, $lookup:ident) => {
        const _: () = {
            let mut rows = $table;
            while let [row, rest @ ..] = rows {
                $lookup(row.parameter);
                rows = rest;
            }
        };
    };
}

assert_listed!(settings::SETTINGS, of_setting);
assert_listed!(resources::SETTINGS, of_setting);
assert_listed!(resources::ATTRIBUTES, of_attribute);

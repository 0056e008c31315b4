//! Routing: the operation that a request's method, path and subresource select.

pub(crate) mod copy_source;
mod unsupported;

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::protocol::subresource::Subresource;
use crate::resources::settings::{self, Setting};
use crate::resources::{ATTRIBUTES, AttributeResource, SETTINGS, SettingResource};

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketLocation,
    GetBucketVersioning,
    PutBucketVersioning,
    GetBucketAcl,
    PutBucketAcl,
    GetBucketPolicyStatus,
    /// A setting that no bucket has.
    GetBucketSetting(&'static Setting),
    /// Gets, puts or deletes a stored bucket setting. Holds the name of the operation.
    StoredSetting(&'static str, &'static SettingResource),
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    ListMultipartUploads,
    SearchObjects,
    /// Gets, lists, puts or deletes inventory configurations. Holds the name of the operation.
    Inventory(&'static str),
    ListBucketChanges,
    ListenBucketNotification,
    ListReplicas,
    LinkReplicationSource,
    PutReplicas,
    DeleteObjects,
    PutObject,
    CopyObject,
    GetObject,
    HeadObject,
    GetObjectAttributes,
    GetTransformedObject,
    DeleteObject,
    /// Gets, puts or deletes an object attribute. Holds the name of the operation.
    StoredAttribute(&'static str, &'static AttributeResource),
    GetObjectAcl,
    PutObjectAcl,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    AbortMultipartUpload,
    ListParts,
    ListTagsForResource,
    TagResource,
    UntagResource,
}

impl Operation {
    /// Its name, as S3 calls it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ListBuckets => "ListBuckets",
            Self::CreateBucket => "CreateBucket",
            Self::HeadBucket => "HeadBucket",
            Self::DeleteBucket => "DeleteBucket",
            Self::GetBucketLocation => "GetBucketLocation",
            Self::GetBucketVersioning => "GetBucketVersioning",
            Self::PutBucketVersioning => "PutBucketVersioning",
            Self::GetBucketAcl => "GetBucketAcl",
            Self::GetBucketPolicyStatus => "GetBucketPolicyStatus",
            Self::PutBucketAcl => "PutBucketAcl",
            Self::GetBucketSetting(setting) => setting.operation,
            Self::StoredSetting(name, _)
            | Self::StoredAttribute(name, _)
            | Self::Inventory(name) => name,
            Self::SearchObjects => "SearchObjects",
            Self::GetTransformedObject => "GetTransformedObject",
            Self::ListObjects => "ListObjects",
            Self::ListObjectsV2 => "ListObjectsV2",
            Self::ListObjectVersions => "ListObjectVersions",
            Self::ListMultipartUploads => "ListMultipartUploads",
            Self::ListBucketChanges => "ListBucketChanges",
            Self::ListenBucketNotification => "ListenBucketNotification",
            Self::ListReplicas => "ListReplicas",
            Self::LinkReplicationSource => "LinkReplicationSource",
            Self::PutReplicas => "PutReplicas",
            Self::DeleteObjects => "DeleteObjects",
            Self::PutObject => "PutObject",
            Self::CopyObject => "CopyObject",
            Self::GetObject => "GetObject",
            Self::HeadObject => "HeadObject",
            Self::GetObjectAttributes => "GetObjectAttributes",
            Self::DeleteObject => "DeleteObject",
            Self::GetObjectAcl => "GetObjectAcl",
            Self::PutObjectAcl => "PutObjectAcl",
            Self::CreateMultipartUpload => "CreateMultipartUpload",
            Self::UploadPart => "UploadPart",
            Self::UploadPartCopy => "UploadPartCopy",
            Self::CompleteMultipartUpload => "CompleteMultipartUpload",
            Self::AbortMultipartUpload => "AbortMultipartUpload",
            Self::ListParts => "ListParts",
            Self::ListTagsForResource => "ListTagsForResource",
            Self::TagResource => "TagResource",
            Self::UntagResource => "UntagResource",
        }
    }

    pub(crate) fn reads_feed(self) -> bool {
        matches!(self, Self::ListBucketChanges | Self::ListenBucketNotification)
    }

    /// Finds the operation, and rejects a request for a feature that we lack.
    pub(crate) fn of(request: &Request) -> S3Result<Self> {
        if request.is_control {
            return of_control(request);
        }
        let operation = match (Subresource::of(request)?, &request.bucket, &request.key) {
            (Some(subresource), _, key) => {
                let route =
                    if key.is_some() { of_object_subresource } else { of_bucket_subresource };
                route(request, subresource).ok_or_else(|| subresource.unhandled(request))
            }
            (None, None, _) => of_service(request),
            (None, Some(_), None) => of_bucket(request),
            (None, Some(_), Some(_)) => of_object(request),
        }?;
        unsupported::check(operation, request)?;
        Ok(operation)
    }
}

fn of_service(request: &Request) -> S3Result<Operation> {
    match request.method.as_str() {
        "GET" => Ok(Operation::ListBuckets),
        _ => Err(S3Error::method_not_allowed(&request.method, "GET")),
    }
}

fn of_bucket(request: &Request) -> S3Result<Operation> {
    match request.method.as_str() {
        "GET" if request.query.get("list-type") == Some("2") => Ok(Operation::ListObjectsV2),
        "GET" => Ok(Operation::ListObjects),
        "HEAD" => Ok(Operation::HeadBucket),
        "PUT" if copies(request) => {
            Err(S3Error::new(Code::InvalidRequest, "CopyObject requires a destination key"))
        }
        "PUT" => Ok(Operation::CreateBucket),
        "DELETE" => Ok(Operation::DeleteBucket),
        "POST" => Err(not_a_form()),
        _ => Err(S3Error::method_not_allowed(&request.method, "GET, HEAD, PUT, DELETE")),
    }
}

fn of_object(request: &Request) -> S3Result<Operation> {
    let has = |name| request.query.get(name).is_some_and(|value| !value.is_empty());
    let invalid = |message| Err(S3Error::new(Code::InvalidArgument, message));
    match request.method.as_str() {
        "GET" => Ok(Operation::GetObject),
        "HEAD" => Ok(Operation::HeadObject),
        "PUT" if request.query.has("partNumber") => invalid("UploadPart requires an uploadId"),
        "PUT" if has("versionId") => invalid("a version cannot be overwritten; remove versionId"),
        "PUT" if copies(request) => Ok(Operation::CopyObject),
        "PUT" => Ok(Operation::PutObject),
        "DELETE" => Ok(Operation::DeleteObject),
        _ => Err(S3Error::method_not_allowed(&request.method, "GET, HEAD, PUT, DELETE")),
    }
}

fn of_bucket_subresource(request: &Request, subresource: &Subresource) -> Option<Operation> {
    if let Some(resource) = SETTINGS.iter().find(|one| one.parameter == subresource.parameter()) {
        return Some(Operation::StoredSetting(subresource.operation(&request.method)?, resource));
    }
    Some(match (request.method.as_str(), subresource.parameter()) {
        ("GET", "acl") => Operation::GetBucketAcl,
        ("PUT", "acl") => Operation::PutBucketAcl,
        ("GET" | "POST", "changes") => Operation::ListBucketChanges,
        ("GET", "events") => Operation::ListenBucketNotification,
        ("GET", "replica") => Operation::ListReplicas,
        ("PUT", "replica") => Operation::LinkReplicationSource,
        ("POST", "replica") => Operation::PutReplicas,
        ("POST", "delete") => Operation::DeleteObjects,
        ("GET", "search") => Operation::SearchObjects,
        ("GET", "inventory") if !request.query.has("id") => {
            Operation::Inventory("ListBucketInventoryConfigurations")
        }
        (_, "inventory") => Operation::Inventory(subresource.operation(&request.method)?),
        ("GET", "policyStatus") => Operation::GetBucketPolicyStatus,
        ("GET", "location") => Operation::GetBucketLocation,
        ("GET", "uploads") => Operation::ListMultipartUploads,
        ("GET", "versioning") => Operation::GetBucketVersioning,
        ("PUT", "versioning") => Operation::PutBucketVersioning,
        ("GET", "versions") => Operation::ListObjectVersions,
        ("GET", _) => Operation::GetBucketSetting(settings::asked(&request.query)?),
        _ => return None,
    })
}

fn of_object_subresource(request: &Request, subresource: &Subresource) -> Option<Operation> {
    if let Some(resource) = ATTRIBUTES.iter().find(|one| one.parameter == subresource.parameter()) {
        return Some(Operation::StoredAttribute(subresource.operation(&request.method)?, resource));
    }
    Some(match (request.method.as_str(), subresource.parameter()) {
        ("GET", "acl") => Operation::GetObjectAcl,
        ("PUT", "acl") => Operation::PutObjectAcl,
        ("GET", "attributes") => Operation::GetObjectAttributes,
        ("GET", "transform") => Operation::GetTransformedObject,
        ("POST", "uploads") => Operation::CreateMultipartUpload,
        ("GET", "uploadId") => Operation::ListParts,
        ("PUT", "uploadId") if copies(request) => Operation::UploadPartCopy,
        ("PUT", "uploadId") => Operation::UploadPart,
        ("POST", "uploadId") => Operation::CompleteMultipartUpload,
        ("DELETE", "uploadId") => Operation::AbortMultipartUpload,
        _ => return None,
    })
}

fn copies(request: &Request) -> bool {
    request.headers.contains_key("x-amz-copy-source")
}

fn of_control(request: &Request) -> S3Result<Operation> {
    match request.method.as_str() {
        _ if request.bucket.is_none() => {
            Err(S3Error::not_implemented("S3 Control, except for the tags of buckets,"))
        }
        "GET" => Ok(Operation::ListTagsForResource),
        "POST" => Ok(Operation::TagResource),
        "DELETE" => Ok(Operation::UntagResource),
        _ => Err(S3Error::method_not_allowed(&request.method, "GET, POST, DELETE")),
    }
}

/// The error for a POST to a bucket that is not a form.
fn not_a_form() -> S3Error {
    let message =
        "a POST to a bucket must be multipart/form-data, with the signature in its fields";
    S3Error::new(Code::PreconditionFailed, message)
}

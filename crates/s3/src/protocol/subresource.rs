//! The query parameters that select an S3 operation, such as `?policy` or `?uploadId`.
//!
//! Unknown parameters are ignored, so this table must also list the operations that we lack.
//! Otherwise `PUT /bucket/key?retention` would overwrite the object with an XML document.

use super::error::{Code, S3Error, S3Result};
use super::request::Request;
use http::Method;

/// A parameter, and the name of its operation for each of [`METHODS`] (empty if there is none).
#[derive(Debug)]
pub(crate) struct Subresource(&'static str, [&'static str; 4]);

const METHODS: [&str; 4] = ["GET", "PUT", "DELETE", "POST"];

/// A row whose operations are named by a verb and a common noun.
macro_rules! row {
    ($parameter:literal, $noun:literal, Get) => {
        Subresource($parameter, [concat!("Get", $noun), "", "", ""])
    };
    ($parameter:literal, $noun:literal, Get, Put) => {
        Subresource($parameter, [concat!("Get", $noun), concat!("Put", $noun), "", ""])
    };
    ($parameter:literal, $noun:literal, Get, Put, Delete) => {
        Subresource(
            $parameter,
            [concat!("Get", $noun), concat!("Put", $noun), concat!("Delete", $noun), ""],
        )
    };
    ($parameter:literal, $noun:literal, Get, Delete, Create) => {
        Subresource(
            $parameter,
            [concat!("Get", $noun), "", concat!("Delete", $noun), concat!("Create", $noun)],
        )
    };
}

/// A MinIO extension. `mc watch` would misread a listing as a stream of events.
static OF_SERVICE: &[Subresource] = &[Subresource("events", ["ListenNotification", "", "", ""])];

static OF_BUCKET: &[Subresource] = &[
    row!("abac", "BucketAbac", Get, Put),
    row!("accelerate", "BucketAccelerateConfiguration", Get, Put),
    row!("acl", "BucketAcl", Get, Put),
    row!("analytics", "BucketAnalyticsConfiguration", Get, Put, Delete),
    row!("changeFeed", "BucketChangeFeed", Get, Put, Delete),
    row!("cors", "BucketCors", Get, Put, Delete),
    row!("encryption", "BucketEncryption", Get, Put, Delete),
    row!("intelligent-tiering", "BucketIntelligentTieringConfiguration", Get, Put, Delete),
    row!("inventory", "BucketInventoryConfiguration", Get, Put, Delete),
    row!("location", "BucketLocation", Get),
    row!("logging", "BucketLogging", Get, Put),
    row!("metadataConfiguration", "BucketMetadataConfiguration", Get, Delete, Create),
    row!("metadataTable", "BucketMetadataTableConfiguration", Get, Delete, Create),
    row!("metrics", "BucketMetricsConfiguration", Get, Put, Delete),
    row!("notification", "BucketNotificationConfiguration", Get, Put),
    row!("object-lock", "ObjectLockConfiguration", Get, Put),
    row!("ownershipControls", "BucketOwnershipControls", Get, Put, Delete),
    row!("policy", "BucketPolicy", Get, Put, Delete),
    row!("policyStatus", "BucketPolicyStatus", Get),
    row!("publicAccessBlock", "PublicAccessBlock", Get, Put, Delete),
    row!("replication", "BucketReplication", Get, Put, Delete),
    row!("requestPayment", "BucketRequestPayment", Get, Put),
    row!("tagging", "BucketTagging", Get, Put, Delete),
    row!("versioning", "BucketVersioning", Get, Put),
    row!("website", "BucketWebsite", Get, Put, Delete),
    Subresource("changes", ["ListBucketChanges", "", "", "ListBucketChanges"]),
    Subresource("delete", ["", "", "", "DeleteObjects"]),
    Subresource("events", ["ListenBucketNotification", "", "", ""]),
    Subresource(
        "lifecycle",
        [
            "GetBucketLifecycleConfiguration",
            "PutBucketLifecycleConfiguration",
            "DeleteBucketLifecycle",
            "",
        ],
    ),
    Subresource(
        "metadataAnnotationTable",
        ["", "UpdateBucketMetadataAnnotationTableConfiguration", "", ""],
    ),
    Subresource(
        "metadataInventoryTable",
        ["", "UpdateBucketMetadataInventoryTableConfiguration", "", ""],
    ),
    Subresource(
        "metadataJournalTable",
        ["", "UpdateBucketMetadataJournalTableConfiguration", "", ""],
    ),
    Subresource("replica", ["ListReplicas", "LinkReplicationSource", "", "PutReplicas"]),
    Subresource("search", ["SearchObjects", "", "", ""]),
    Subresource("session", ["CreateSession", "", "", ""]),
    Subresource("uploads", ["ListMultipartUploads", "", "", ""]),
    Subresource("versions", ["ListObjectVersions", "", "", ""]),
];

static OF_OBJECT: &[Subresource] = &[
    row!("acl", "ObjectAcl", Get, Put),
    row!("annotation", "ObjectAnnotation", Get, Put, Delete),
    row!("attributes", "ObjectAttributes", Get),
    row!("legal-hold", "ObjectLegalHold", Get, Put),
    row!("retention", "ObjectRetention", Get, Put),
    row!("tagging", "ObjectTagging", Get, Put, Delete),
    row!("torrent", "ObjectTorrent", Get),
    Subresource("encryption", ["", "UpdateObjectEncryption", "", ""]),
    Subresource("renameObject", ["", "RenameObject", "", ""]),
    Subresource("restore", ["", "", "", "RestoreObject"]),
    Subresource("select", ["", "", "", "SelectObjectContent"]),
    Subresource("transform", ["GetTransformedObject", "", "", ""]),
    Subresource(
        "uploadId",
        ["ListParts", "UploadPart", "AbortMultipartUpload", "CompleteMultipartUpload"],
    ),
    Subresource("uploads", ["", "", "", "CreateMultipartUpload"]),
];

impl Subresource {
    /// The subresource that a request addresses, if any.
    pub(crate) fn of(request: &Request) -> S3Result<Option<&'static Self>> {
        let table = match (&request.bucket, &request.key) {
            (None, _) => OF_SERVICE,
            (Some(_), None) => OF_BUCKET,
            (Some(_), Some(_)) => OF_OBJECT,
        };
        let mut named = table.iter().filter(|row| request.query.has(row.0));
        match (named.next(), named.next()) {
            (Some(first), Some(second)) => {
                let message = format!("conflicting query parameters: {}, {}", first.0, second.0);
                Err(S3Error::new(Code::InvalidArgument, message))
            }
            (Some(only), None) => Ok(Some(only)),
            (None, _) => check_misplaced(request).map(|()| None),
        }
    }

    pub(crate) fn parameter(&self) -> &'static str {
        self.0
    }

    /// The name of the operation that S3 has for this method.
    pub(crate) fn operation(&self, method: &Method) -> Option<&'static str> {
        self.operations().find(|pair| method == pair.0).map(|pair| pair.1)
    }

    fn operations(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        METHODS.into_iter().zip(self.1).filter(|(_, name)| !name.is_empty())
    }

    /// The error for a request without a handler: 501 if S3 has the operation, otherwise 405.
    pub(crate) fn unhandled(&self, request: &Request) -> S3Error {
        let Some(name) = self.operation(&request.method) else {
            let allowed: Vec<_> = self.operations().map(|(method, _)| method).collect();
            return S3Error::method_not_allowed(&request.method, &allowed.join(", "));
        };
        let lists = match self.0 {
            "analytics" | "intelligent-tiering" | "metrics" => !request.query.has("id"),
            "annotation" => !request.query.has("annotationName"),
            _ => false,
        };
        match name.strip_prefix("Get") {
            Some(noun) if lists => S3Error::not_implemented(format!("List{noun}s")),
            _ => S3Error::not_implemented(name),
        }
    }
}

/// Whether this parameter selects an operation on any resource.
pub(crate) fn exists(parameter: &str) -> bool {
    parameters().any(|known| known == parameter)
}

pub(crate) fn parameters() -> impl Iterator<Item = &'static str> {
    OF_BUCKET.iter().chain(OF_OBJECT).map(|row| row.0)
}

/// Rejects a write that was meant for the other kind of resource. For example,
/// AbortMultipartUpload with an empty key must not delete the bucket.
fn check_misplaced(request: &Request) -> S3Result<()> {
    if matches!(request.method, Method::GET | Method::HEAD) {
        return Ok(());
    }
    // No SDK spells this name for its users, and ignoring a mistake in it would delete or create the bucket.
    let is_misspelt = |name: &str| name.replace(['-', '_'], "").eq_ignore_ascii_case("changeFeed");
    if request.key.is_none() && request.query.0.iter().any(|(name, _)| is_misspelt(name)) {
        return Err(S3Error::new(Code::InvalidArgument, "the parameter is spelt changeFeed"));
    }
    let misplaced = request.query.0.iter().find(|(name, value)| match request.key {
        // With a value, as in `?session=42`, the parameter is the application's own.
        Some(_) => exists(name) && value.is_empty(),
        None => exists(name) || name == "versionId" || name == "partNumber",
    });
    misplaced.map_or(Ok(()), |(name, _)| {
        let message = format!(
            "?{name} does not apply to {}; check the bucket name and the key",
            request.resource
        );
        Err(S3Error::new(Code::InvalidRequest, message))
    })
}

//! What a refusal says on the wire: a code of S3, its status, a sentence, and the facts that S3 adds to it.
//!
//! Codes live here and nowhere else in the house. A refusal is a value until `response` writes it as XML; HEAD and 304
//! drop the body there, not here.

use http::StatusCode;
use std::fmt;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $status:literal, $message:literal;)*) => {
        /// A code of S3.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = $message] $name,)*
        }

        impl Code {
            /// As S3 writes it.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// The HTTP status that goes with it.
            pub fn status(self) -> StatusCode {
                let status: u16 = match self { $(Self::$name => $status,)* };
                StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }

            /// The sentence that is said where nobody has a better one.
            pub fn message(self) -> &'static str {
                match self { $(Self::$name => $message,)* }
            }

            /// The code of that name.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $(stringify!($name) => Some(Self::$name),)* _ => None }
            }
        }
    };
}

codes! {
    AccessDenied = 403, "access denied";
    AuthorizationHeaderMalformed = 400, "the authorization header is malformed";
    AuthorizationQueryParametersError = 400, "the query parameters of the signature are not valid";
    BadDigest = 400, "the supplied checksum does not match the received data";
    BucketAlreadyOwnedByYou = 409, "you already own a bucket with this name";
    BucketNotEmpty = 409, "the bucket is not empty; delete all objects and versions first";
    EntityTooLarge = 400, "the object is larger than the allowed maximum";
    EntityTooSmall = 400, "a part other than the last is smaller than 5 MiB";
    IncompleteBody = 400, "the request body is shorter than its declared length";
    InsufficientStorage = 507, "the cluster, or the device class for this object, is out of disk space; add disks, or delete objects in buckets without a history; `ashlar status` shows whether histories hold the space";
    InternalError = 500, "internal error; search the server log for the request id";
    InvalidAccessKeyId = 403, "the access key does not exist";
    InvalidArgument = 400, "an argument is not valid";
    InvalidBucketName = 400, "the bucket name is not valid";
    InvalidDigest = 400, "the Content-MD5 is not a base64 MD5";
    InvalidLocationConstraint = 400, "the location constraint is not this region";
    InvalidPart = 400, "a part was not found, or its ETag does not match";
    InvalidPartNumber = 416, "the object has no part of that number";
    InvalidPartOrder = 400, "the parts are not in ascending order of their numbers";
    InvalidRange = 416, "the requested range is outside the object";
    InvalidRequest = 400, "the request is not valid";
    InvalidToken = 400, "the session token is not valid for this access key";
    InvalidStorageClass = 400, "the storage class is not valid; use an S3 class such as STANDARD or STANDARD_IA";
    InvalidURI = 400, "the URI could not be parsed";
    KeyTooLongError = 400, "the key is longer than 1024 bytes";
    MalformedXML = 400, "the XML is not well formed, or does not match the schema of this operation";
    MaxMessageLengthExceeded = 400, "the request's body is too large";
    MetadataTooLarge = 400, "the user metadata is larger than 2 KiB";
    MethodNotAllowed = 405, "the method is not allowed on this resource";
    MissingContentLength = 411, "the Content-Length header is required";
    MissingSecurityHeader = 400, "a header that the signature needs is missing";
    NoSuchBucket = 404, "the bucket does not exist";
    NoSuchBucketPolicy = 404, "the bucket has no policy";
    NoSuchCORSConfiguration = 404, "the bucket has no CORS configuration";
    NoSuchKey = 404, "the key does not exist";
    InvalidBucketState = 409, "the request is not valid in the current state of the bucket";
    InvalidRetentionPeriod = 400, "the default retention must be between 1 day and 100 years";
    NoSuchObjectLockConfiguration = 404, "the version has no such object lock setting";
    NoSuchLifecycleConfiguration = 404, "the bucket has no lifecycle configuration";
    NoSuchPublicAccessBlockConfiguration = 404, "the bucket has no public access block configuration";
    NoSuchTagSet = 404, "the bucket has no tags";
    NoSuchUpload = 404, "the upload does not exist: it may have been completed or aborted";
    NoSuchVersion = 404, "the version does not exist";
    NoSuchWebsiteConfiguration = 404, "the bucket has no website configuration";
    NotImplemented = 501, "this is not implemented";
    NotModified = 304, "not modified";
    ObjectLockConfigurationNotFoundError = 404, "the bucket has no object lock configuration";
    OperationAborted = 409, "a conflicting operation on this resource is in progress: try again";
    PreconditionFailed = 412, "at least one precondition failed";
    QuotaExceeded = 403, "this write would exceed the bucket quota; raise the quota, or delete objects unless the bucket has a history, which keeps and counts them; see `ashlar bucket history`";
    ReplicationConfigurationNotFoundError = 404, "the bucket has no replication configuration";
    RequestHeaderSectionTooLarge = 400, "the headers are larger than 16 KiB";
    RequestTimeout = 400, "the body did not arrive in time";
    RequestTimeTooSkewed = 403, "the request's time is too far from the server's";
    ServerSideEncryptionConfigurationNotFoundError = 404, "the bucket has no server-side encryption configuration";
    ServiceUnavailable = 503, "the service is temporarily unavailable; retry the request";
    SignatureDoesNotMatch = 403, "the signature does not match the one computed from the request and the secret key";
    SlowDown = 503, "the server is overloaded; reduce the request rate";
    XAmzContentSHA256Mismatch = 400, "x-amz-content-sha256 does not match the bytes that were received";
    AccessControlListNotSupported = 400, "the bucket does not allow ACLs; use a bucket policy, or change its object ownership";
    BucketAlreadyExists = 409, "another account has a bucket with this name; choose a different name";
    ExpiredToken = 400, "the session token has expired";
    InvalidBucketAclWithObjectOwnership = 400, "a bucket whose object ownership is BucketOwnerEnforced must have a private ACL";
    MalformedACLError = 400, "the ACL does not match the AccessControlPolicy schema";
    MalformedPolicy = 400, "the policy is not valid";
    OwnershipControlsNotFoundError = 404, "the bucket has no ownership controls";
    UnresolvableGrantByEmailAddress = 400, "no account has this email address";
    InvalidEncryptionAlgorithmError = 400, "the SSE-C algorithm must be AES256";
    InvalidTag = 400, "a tag is not valid";
    AccessForbidden = 403, "the bucket's CORS rules do not allow this request";
    BadRequest = 400, "the request is malformed";
    InvalidPolicyDocument = 400, "the form's policy is not valid";
    MalformedPOSTRequest = 400, "the body is not well-formed multipart/form-data";
    MaxPostPreDataLengthExceededError = 400, "the form's fields exceed 32 KiB; send the content in the field 'file'";
    TooManyBuckets = 400, "the account has reached its limit on buckets";
    ExpiredCursor = 410, "the cursor has expired";
    NoSuchChangeFeed = 404, "the bucket has no change feed; enable it with `ashlar bucket feed` or PUT ?changeFeed";
    InvalidTargetBucketForLogging = 400, "the target bucket must exist and belong to the same account";
    NoSuchConfiguration = 404, "the bucket has no inventory configuration with this id";
    TooManyConfigurations = 400, "the bucket has reached its limit on inventory configurations";
    NoSuchTransform = 404, "the bucket has no transform with this name";
    TransformFailed = 502, "the transform's webhook failed";
}

/// A refusal as the client sees it.
#[derive(Debug, Clone)]
pub struct S3Error {
    /// Its code.
    pub code: Code,
    /// What happened, in a sentence.
    pub message: String,
    /// Elements beside code and message.
    pub facts: Vec<(&'static str, String)>,
    /// Headers beside those of every answer.
    pub headers: Vec<(&'static str, String)>,
}

/// What a handler gives back.
pub type S3Result<T> = Result<T, S3Error>;

impl S3Error {
    /// A refusal with a sentence of its own.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), facts: Vec::new(), headers: Vec::new() }
    }

    /// The same with one more element.
    #[must_use]
    pub fn fact(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.facts.push((name, value.into()));
        self
    }

    /// The same with one more header.
    #[must_use]
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// 405, with the `Allow` header that RFC 9110 requires.
    pub(crate) fn method_not_allowed(method: &http::Method, allowed: &str) -> Self {
        let message = format!("{method} is not allowed on this resource; allowed: {allowed}");
        Self::new(Code::MethodNotAllowed, message).header("allow", allowed)
    }

    /// 501: something that would change the meaning of the request and is not supported.
    pub fn not_implemented(what: impl fmt::Display) -> Self {
        Self::new(Code::NotImplemented, format!("{what} is not implemented"))
    }
}

impl From<Code> for S3Error {
    fn from(code: Code) -> Self {
        Self::new(code, code.message())
    }
}

impl fmt::Display for S3Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.as_str(), self.message)
    }
}

impl std::error::Error for S3Error {}

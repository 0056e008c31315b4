//! The recent requests on the S3 port.

use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The results contain the object names of all accounts.
const VIEW_REQUESTS: &str = "admin:ViewRequests";
/// The largest [`RequestFilter::limit`].
pub const LIMIT_MAX: usize = 10_000;

/// Asks every gateway.
pub const LIST_REQUESTS: Operation<RequestFilter, Requests> = Operation::get(
    "/requests",
    VIEW_REQUESTS,
    Scope::Cluster,
    "List the recent S3 requests of all gateways",
);
/// One node's part of [`LIST_REQUESTS`].
pub const LIST_NODE_REQUESTS: Operation<RequestFilter, Requests> = Operation::get(
    "/requests/node",
    VIEW_REQUESTS,
    Scope::Cluster,
    "List the recent S3 requests of the node that receives the request",
);

/// Selects requests.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RequestFilter {
    /// Only requests with a status of 400 or above.
    pub errors: bool,
    /// Only requests for this bucket.
    pub bucket: Option<String>,
    /// Return the newest requests up to this number: 100 by default, at most 10,000.
    pub limit: Option<usize>,
    /// The `cursor` of an earlier response with the same value of `errors`.
    pub after: Option<String>,
}

/// Recent requests.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Requests {
    /// Oldest first.
    pub requests: Vec<TracedRequest>,
    /// Pass this as `after` to get only newer requests.
    pub cursor: String,
    /// The requests since `after` that were discarded or exceed `limit`. It may count other buckets.
    pub missed: u64,
    /// The names of the gateways that did not answer.
    pub unavailable: Vec<String>,
}

/// A request and its result.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TracedRequest {
    /// When the response began, in milliseconds since 1970.
    pub at_ms: u64,
    /// The time until the response began.
    pub duration_micros: u64,
    /// The name of the gateway.
    pub node: String,
    /// The value of `x-amz-request-id`.
    pub request_id: String,
    /// The operation, or `-` if the request was rejected before it was routed.
    pub operation: String,
    /// The HTTP status.
    pub status: u16,
    /// The error code.
    pub error: Option<String>,
    /// The bucket.
    pub bucket: Option<String>,
    /// The object key.
    pub key: Option<String>,
    /// The caller's ARN, or `anonymous`. Null if authentication failed.
    pub principal: Option<String>,
    /// The access key id, if such a key exists.
    pub access_key: Option<String>,
    /// The client's address.
    pub source: Option<String>,
}

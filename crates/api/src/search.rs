//! Searches the objects of a bucket.

use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// It returns only the objects that the caller may also read.
pub const SEARCH: Operation<SearchObjects, Matches> = Operation::post(
    "/buckets/search",
    "s3:ListBucket",
    Scope::Resource,
    "Find objects by name, size, time, content type, metadata and tags",
);

/// Selects objects.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SearchObjects {
    /// The name of the bucket.
    pub bucket: String,
    /// A snapshot or a time to search instead of the present. It needs `history:Read`.
    pub at: Option<String>,
    /// The query parameters of `GET /bucket?search`, such as `name`, `tag:NAME` and `start-after`.
    pub parameters: BTreeMap<String, String>,
}

/// A page of results. It can be empty although more pages follow.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Matches {
    /// Up to 1,000 objects, in the form that `GET /bucket?search` returns.
    pub objects: Vec<serde_json::Value>,
    /// The number of objects that were examined.
    pub examined: u32,
    /// The parameter `start-after` for the next page. Null on the last page.
    pub next_start_after: Option<String>,
}

//! The usage of accounts, for chargeback.

use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Reports stored bytes, requests and traffic.
pub const GET_USAGE: Operation<UsageQuery, Usage> =
    Operation::get("/usage", "admin:GetUsage", Scope::Account, "Report the usage of accounts");

/// Selects accounts and a period in UTC.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UsageQuery {
    /// An account's name or id. Defaults to all that the caller may see.
    pub account: Option<String>,
    /// The first day, as YYYY-MM-DD. Defaults to the first of the month of `to`.
    pub from: Option<String>,
    /// The last day. Defaults to today.
    pub to: Option<String>,
    /// Return a row per day instead of totals.
    pub daily: bool,
}

/// The usage in a period.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// Sorted by day and account id. Accounts without buckets or requests are omitted.
    pub rows: Vec<UsageRow>,
}

/// The usage of one account.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    /// The first day.
    pub from: String,
    /// The last day.
    pub to: String,
    /// The account's id.
    pub account_id: String,
    /// The account's name; empty if it was deleted.
    pub account: String,
    /// The peak size of objects and their versions.
    pub stored_bytes: u64,
    /// The sum of the daily peaks.
    pub stored_byte_days: u64,
    /// GET and HEAD requests.
    pub reads: u64,
    /// Other requests.
    pub writes: u64,
    /// Requests refused by a rate limit.
    pub throttled: u64,
    /// Bytes of request bodies.
    pub uploaded_bytes: u64,
    /// Bytes of response bodies.
    pub downloaded_bytes: u64,
}

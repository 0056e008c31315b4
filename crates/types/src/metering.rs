//! Daily usage totals of accounts, which the root stores for chargeback.

use crate::{NodeId, Versioned};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The length of a day.
pub const DAY_MS: u64 = 86_400_000;
/// The most rows in a report or in the answer to a query.
pub const USAGE_PAGE_ROWS: usize = 2000;

/// A UTC day, counted from 1970, and an account id.
pub type UsageKey = (u64, String);
/// Totals by day and account.
pub type UsageRows = BTreeMap<UsageKey, DailyUsage>;

/// The usage of one account on one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyUsage {
    /// Admitted GET and HEAD requests.
    pub reads: u64,
    /// Other admitted requests.
    pub writes: u64,
    /// Requests that a rate limit refused.
    pub throttled: u64,
    /// Bytes of request bodies.
    pub uploaded_bytes: u64,
    /// Bytes of response bodies.
    pub downloaded_bytes: u64,
    /// The largest sample of stored bytes.
    pub stored_bytes: u64,
}

impl DailyUsage {
    /// Adds the counters and keeps the larger sample of stored bytes.
    pub fn merge(&mut self, other: &Self) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.throttled = self.throttled.saturating_add(other.throttled);
        self.uploaded_bytes = self.uploaded_bytes.saturating_add(other.uploaded_bytes);
        self.downloaded_bytes = self.downloaded_bytes.saturating_add(other.downloaded_bytes);
        self.stored_bytes = self.stored_bytes.max(other.stored_bytes);
    }
}

/// Orders the reports of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReportNumber {
    /// The node's incarnation, which grows at each start.
    pub incarnation: u64,
    /// The number within that incarnation.
    pub sequence: u64,
}

/// Usage to add to the totals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The root ignores a report unless its number exceeds the sender's last. Samples of stored
    /// bytes are idempotent and need no sender.
    pub sender: Option<(NodeId, ReportNumber)>,
    /// The usage since the sender's last report.
    pub rows: UsageRows,
}

impl Versioned for DailyUsage {
    const NAME: &'static str = "daily usage";
    const VERSION: u8 = 1;
}

impl Versioned for ReportNumber {
    const NAME: &'static str = "usage report number";
    const VERSION: u8 = 1;
}

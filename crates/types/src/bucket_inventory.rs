//! Inventory reports of a bucket's objects: their configurations, and the state of their runs.

use crate::encryption::DefaultEncryption;
use crate::{Bucket, BucketName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The configurations of a bucket by their ids.
pub type Inventories = BTreeMap<String, Inventory>;
/// The state of each configuration that has run or was requested.
pub type Runs = BTreeMap<String, Run>;

/// A failed run is repeated after this fraction of a day.
const RETRIES_PER_DAY: u64 = 24;

/// One configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inventory {
    /// Whether it runs on its schedule.
    pub is_enabled: bool,
    /// Weekly instead of daily.
    pub is_weekly: bool,
    /// Selects the keys that start with it.
    pub prefix: Option<String>,
    /// Whether it lists noncurrent versions and delete markers too.
    pub has_versions: bool,
    /// The names of the optional columns.
    pub fields: Vec<String>,
    /// The bucket for the reports, in the same account.
    pub destination: BucketName,
    /// The destination's account, if it was stated.
    pub destination_account: Option<String>,
    /// The start of the reports' keys.
    pub destination_prefix: Option<String>,
    /// Parquet instead of CSV.
    pub is_parquet: bool,
    /// Overrides the destination's default encryption.
    pub encryption: Option<DefaultEncryption>,
    /// Random, and replaced by each change.
    pub revision: u64,
}

impl Inventory {
    /// A disabled, daily CSV inventory of all current objects.
    pub fn new(destination: BucketName) -> Self {
        Self {
            is_enabled: false,
            is_weekly: false,
            prefix: None,
            has_versions: false,
            fields: Vec::new(),
            destination,
            destination_account: None,
            destination_prefix: None,
            is_parquet: false,
            encryption: None,
            revision: 0,
        }
    }

    /// Whether the schedule has produced no report of this configuration in the current day or week.
    pub fn is_due(&self, run: &Run, Calendar { now_ms, day_ms }: Calendar) -> bool {
        let period_ms = day_ms.saturating_mul(if self.is_weekly { 7 } else { 1 });
        let period = |time_ms: u64| time_ms.checked_div(period_ms);
        let must_wait =
            run.error.is_some() && now_ms.abs_diff(run.ended_ms) < day_ms / RETRIES_PER_DAY;
        let is_old =
            run.report.as_ref().is_none_or(|last| period(last.started_ms) != period(now_ms));
        self.is_enabled && (run.revision != self.revision || (is_old && !must_wait))
    }
}

/// The time, and the length of a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Calendar {
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// Only tests shorten it.
    pub day_ms: u64,
}

impl Calendar {
    /// The calendar at `now_ms`.
    pub fn new(now_ms: u64, day_ms: u64) -> Self {
        Self { now_ms, day_ms }
    }
}

/// The state of one configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Run {
    /// Counts the commands that asked for a report.
    pub requested: u64,
    /// The value of `requested` when the latest attempt that has ended began.
    pub served: u64,
    /// The random id of the attempt that may publish its report.
    pub attempt: Option<u64>,
    /// The minute since 1970 that names the latest attempt's manifest. No two attempts have the same.
    pub minute: u64,
    /// When the latest attempt ended.
    pub ended_ms: u64,
    /// Why it failed.
    pub error: Option<String>,
    /// The latest complete report.
    pub report: Option<Report>,
    /// The revision of the configuration in the latest attempt that has ended.
    pub revision: u64,
}

impl Run {
    /// Whether a requested report is outstanding, or an attempt has not ended.
    pub fn is_pending(&self) -> bool {
        self.served < self.requested || self.attempt.is_some()
    }
}

/// A complete report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// When its listing began.
    pub started_ms: u64,
    /// The number of rows.
    pub rows: u64,
    /// The URL of its manifest.
    pub manifest: String,
    /// A URL with a wildcard that selects its data files.
    pub files: String,
}

/// A bucket whose inventories need the worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct InventoryWork {
    /// The bucket.
    pub bucket: Bucket,
    /// The configuration to run. `None` if only the state of deleted ones must be removed.
    pub id: Option<String>,
}

impl InventoryWork {
    /// The next work for a bucket. Without a calendar, schedules are ignored.
    pub fn of(
        bucket: &Bucket,
        inventories: &Inventories,
        runs: &Runs,
        calendar: Option<Calendar>,
    ) -> Option<Self> {
        let never = Run::default();
        let all = inventories.iter().map(|(id, it)| (id, it, runs.get(id).unwrap_or(&never)));
        let due = all.filter(|(_, inventory, run)| {
            run.is_pending() || calendar.is_some_and(|calendar| inventory.is_due(run, calendar))
        });
        let id = due.min_by_key(|(.., run)| run.ended_ms).map(|(id, ..)| id.clone());
        let has_obsolete = runs.keys().any(|id| !inventories.contains_key(id));
        (id.is_some() || has_obsolete).then(|| Self { bucket: bucket.clone(), id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_runs_once_in_each_period_and_waits_after_a_failure() {
        let mut inventory = Inventory::new(BucketName::parse("reports").unwrap());
        let mut run = Run::default();
        let at = |now_ms| Calendar::new(now_ms, 240);
        assert!(!inventory.is_due(&run, at(250)));
        inventory.is_enabled = true;
        assert!(inventory.is_due(&run, at(250)));
        run.report = Some(Report { started_ms: 250, ..Report::default() });
        assert_eq!([479, 480].map(|now| inventory.is_due(&run, at(now))), [false, true]);
        (run.error, run.ended_ms) = (Some("denied".to_owned()), 480);
        assert_eq!([489, 490].map(|now| inventory.is_due(&run, at(now))), [false, true]);
        inventory.is_weekly = true;
        assert_eq!([1679, 1680].map(|now| inventory.is_due(&run, at(now))), [false, true]);
        inventory.revision = 1;
        assert!(inventory.is_due(&run, at(481)));
    }
}

//! Lowers the time at which lifecycle rules are next due when a key changes.

use super::{LIFECYCLE, LifecycleRow, row_key};
use crate::CatalogError;
use crate::change::Change;
use crate::key::{self, family};
use crate::lifecycle::scanned;
use crate::merged::Versions;
use crate::row::{Version, VersionRow};
use crate::step::Step;
use crate::txn::Txn;
use ashlar_types::lifecycle::{Lifecycle, VersionPlace};
use ashlar_types::{BucketId, KeyPoint};

/// Bounds the versions that one change reads.
const KEEP_MAX: u32 = 100;

impl Step<'_, '_> {
    pub(super) fn summarize_versions(&mut self, change: &Change<'_>) -> Result<(), CatalogError> {
        self.lower_due(change.at.bucket, |txn, rules| due_ms(txn, rules, change))
    }

    pub(crate) fn summarize_upload(
        &mut self,
        at: &KeyPoint,
        created_ms: u64,
    ) -> Result<(), CatalogError> {
        self.lower_due(at.bucket, |_, rules| Ok(rules.upload_due_ms(&at.key, created_ms)))
    }

    fn lower_due(
        &mut self,
        bucket: BucketId,
        due_ms: impl FnOnce(&Txn<'_>, &Lifecycle) -> Result<u64, CatalogError>,
    ) -> Result<(), CatalogError> {
        if !self.has_summaries() {
            return Ok(());
        }
        let key = row_key(self.range, bucket, LIFECYCLE);
        let Some(row) = self.txn.get::<LifecycleRow>(&key)? else { return Ok(()) };
        let written_ms = match &row.rules {
            Some(rules) if row.written_ms > 0 => due_ms(self.txn, rules)?,
            _ => 0,
        };
        if written_ms < row.written_ms {
            self.txn.put(key, &LifecycleRow { written_ms, ..row });
        }
        Ok(())
    }
}

/// A change adds at most one version, so it suffices to read up to the first one that no rule exempts.
///
/// Removing a version beyond those makes the next older one due earlier only if their dates are out of order. It then keeps
/// its former due time.
fn due_ms(txn: &Txn<'_>, rules: &Lifecycle, change: &Change<'_>) -> Result<u64, CatalogError> {
    let (at, keep) = (change.at, largest_keep(rules));
    let wanted = keep.unwrap_or(0).min(KEEP_MAX) as usize + 2;
    let versions = match change.after {
        Some(Version::Current(row)) if keep.is_none() => vec![VersionRow::Object(row.clone())],
        _ => newest_versions(txn, at, wanted)?,
    };
    if let (Some(keep), Some(last)) = (keep, versions.get(wanted - 1))
        && (keep > KEEP_MAX
            || change.after.is_some_and(|after| after.generation() <= last.generation()))
    {
        // The change may affect versions that were not read.
        return Ok(0);
    }
    let (mut earliest_ms, mut place) = (u64::MAX, VersionPlace::Current);
    for (index, row) in (0_u32..).zip(&versions) {
        let (version, size) = (scanned(row), row.as_older().object().map_or(0, |row| row.size));
        let hides_versions = index == 0 && version.etag.is_none() && versions.len() > 1;
        if !hides_versions {
            earliest_ms = earliest_ms.min(rules.due_ms(&at.key, size, &version, place));
        }
        place = VersionPlace::Noncurrent { replaced_ms: version.modified_ms, newer: index };
    }
    Ok(earliest_ms)
}

/// `None` if no rule concerns noncurrent versions.
fn largest_keep(lifecycle: &Lifecycle) -> Option<u32> {
    let steps = lifecycle.rules.iter().flat_map(|rule| {
        rule.noncurrent_transitions.iter().map(|step| step.0).chain(rule.noncurrent_expiration)
    });
    steps.map(|step| step.keep.unwrap_or(0)).max()
}

fn newest_versions(
    txn: &Txn<'_>,
    at: &KeyPoint,
    count: usize,
) -> Result<Vec<VersionRow>, CatalogError> {
    let span = |family| key::key_interval(family, at);
    let mut versions = Versions::new(txn, span(family::CURRENT), span(family::VERSION));
    let mut rows = Vec::new();
    while rows.len() < count
        && let Some(found) = versions.next()?
    {
        rows.push(found.row);
    }
    Ok(rows)
}

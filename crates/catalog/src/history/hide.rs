//! The only writer of hidden versions: it adds, repairs and frees them.

use super::rows::{HiddenRow, Recording, Removal, needed_since};
use crate::row::{ObjectContent, ObjectRow, StoredContent, UsageRow, Version};
use crate::split::{change_by, change_usage};
use crate::step::{Step, Stop};
use crate::{CatalogError, key};
use ashlar_types::history::{HiddenId, Retention, Stamp};
use ashlar_types::{BucketId, KeyPoint, Refusal};

impl Step<'_, '_> {
    pub(crate) fn is_recording(&self) -> bool {
        self.history.is_some_and(Recording::is_on)
    }

    /// The stamp of the change that is being applied.
    pub(crate) fn history_stamp(&self) -> Stamp {
        let stamp = |state: Recording| Stamp::new(state.snapshot, self.change_time_ms());
        self.history.filter(|state| state.is_on()).map(stamp).unwrap_or_default()
    }

    /// The bytes by which removing a version lowers the bucket's usage.
    pub(crate) fn freed_bytes(&self, version: Version<'_>) -> u64 {
        if self.keeps(needed_since(version)) { 0 } else { version.size() }
    }

    fn keeps(&self, since: Stamp) -> bool {
        self.history.is_some_and(|state| state.keeps(since))
    }

    /// Keeps a version that `after` replaces or that is removed. Returns `false` if its content must be freed instead.
    pub(crate) fn hide(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
        after: Option<Version<'_>>,
    ) -> Result<bool, CatalogError> {
        let content = |version: Version<'_>| version.object().map(|row| row.object);
        // The rows of a content are keyed by its id, so two versions cannot have the same.
        let is_rewritten =
            content(version).is_some() && content(version) == after.and_then(content);
        if is_rewritten || !self.keeps(needed_since(version)) {
            return Ok(false);
        }
        if let Version::Current(row) = version {
            self.own_as_version(at, row)?;
        }
        self.put_hidden(at, version, false).map(|()| true)
    }

    /// Stamps a current object whose description is about to be replaced.
    pub(crate) fn restamp(&self, row: &mut ObjectRow) {
        if self.is_recording() {
            row.content_since = Some(needed_since(Version::Current(row)));
            row.since = self.history_stamp();
        }
    }

    /// Keeps the description that a copy onto itself replaces.
    pub(crate) fn hide_description(
        &mut self,
        at: &KeyPoint,
        row: &ObjectRow,
    ) -> Result<(), CatalogError> {
        if !self.keeps(row.since) {
            return Ok(());
        }
        let content = ObjectContent::Plain(StoredContent::default());
        let row = ObjectRow { content, content_since: None, ..row.clone() };
        self.put_hidden(at, Version::Noncurrent(&row), true)
    }

    fn put_hidden(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
        is_description: bool,
    ) -> Result<(), CatalogError> {
        let id = version.object().map_or_else(|| self.head.generation.0.into(), |row| row.object.0);
        let (until, cluster_ms) = (self.history_stamp(), self.head.time_ms);
        let value = HiddenRow::encode(Removal { until, cluster_ms, is_description }, version);
        self.txn.put_bytes(key::hidden(at, version.generation(), id), value);
        self.count_hidden(at.bucket, if is_description { 0 } else { version.size() }, 1)
    }

    /// Rewrites an object if it is hidden.
    pub(crate) fn edit_hidden(
        &mut self,
        at: &KeyPoint,
        row: &ObjectRow,
    ) -> Result<bool, CatalogError> {
        let Some(hidden) = self.txn.hidden(at, row.generation, row.object.0)? else {
            return Ok(false);
        };
        let value = HiddenRow::encode(hidden.removal, Version::Noncurrent(row));
        self.txn.put_bytes(key::hidden(at, row.generation, row.object.0), value);
        Ok(true)
    }

    /// Without a retention this erases versions on request, and every past state stays readable without them.
    pub(super) fn prune(
        &mut self,
        bucket: BucketId,
        state: &mut Recording,
        retention: Option<&Retention>,
        versions: &[HiddenId],
    ) -> Result<(), Stop> {
        let point = |version: &HiddenId| KeyPoint::new(bucket, &version.key[..]);
        if versions.first().is_some_and(|first| !self.interval.contains(&point(first))) {
            return Err(Refusal::OutsideRange.into());
        }
        // A backup that still references the content is told from later ones by the generation (D2).
        self.next_generation();
        for version in versions {
            let at = point(version);
            if !self.interval.contains(&at) {
                continue;
            }
            let Some(hidden) = self.txn.hidden(&at, version.generation, version.id)? else {
                continue;
            };
            if let Some(retention) = retention {
                if hidden.is_in_window(retention) || hidden.is_in_snapshot(retention) {
                    continue;
                }
                state.removals = state.removals.max(retention.removals);
                state.floor_ms = state.floor_ms.max(hidden.removal.until.time_ms);
            }
            if !hidden.removal.is_description {
                self.free_version(&at, hidden.row.as_older())?;
            }
            self.txn.remove(key::hidden(&at, version.generation, version.id));
            self.count_hidden(bucket, hidden.size(), -1)?;
        }
        Ok(())
    }

    fn count_hidden(
        &mut self,
        bucket: BucketId,
        bytes: u64,
        sign: i128,
    ) -> Result<(), CatalogError> {
        let usage =
            UsageRow { objects: 1, bytes, uploading: 0, hidden_objects: 1, hidden_bytes: bytes };
        change_usage(self.txn, key::usage(self.range, bucket), change_by(&usage, sign))
    }
}

//! The only writer of hidden versions: it adds, repairs and frees them.

use super::rows::{Author, HiddenRow, Recording, Removal, Role, needed_since};
use super::shared::CONTENT_GENERATION;
use crate::row::{ObjectRow, Version, VersionRow};
use crate::split::{change_by, change_usage};
use crate::step::{Step, Stop};
use crate::{CatalogError, key};
use ashlar_types::feed::Source;
use ashlar_types::history::{Action, HiddenId, Retention, Stamp};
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

    /// The author of the change that is being applied, if the range records that.
    pub(crate) fn author(&self, action: Action) -> Option<Box<Author>> {
        let principal =
            match self.source.as_ref().filter(|_| self.is_recording() && self.shares_content())? {
                _ if self.sender.is_some() => "replication",
                Source::Request(requester) => &requester.principal,
                Source::Lifecycle(_) => "lifecycle",
                Source::Import(_) => "migration",
            };
        Some(Box::new(Author { principal: principal.to_owned(), action }))
    }

    /// The bytes by which removing an object lowers the bucket's usage.
    pub(crate) fn freed_bytes(&self, at: &KeyPoint, row: &ObjectRow) -> Result<u64, CatalogError> {
        let stays = self.keeps(needed_since(Version::Current(row)))
            || self.txn.has_other_references(at, row)?;
        Ok(if stays { 0 } else { row.size })
    }

    pub(super) fn keeps(&self, since: Stamp) -> bool {
        self.history.is_some_and(|state| state.keeps(since))
    }

    /// Hides or frees a version that `after` replaces or that is removed.
    pub(crate) fn hide_or_free(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
        after: Option<Version<'_>>,
    ) -> Result<(), CatalogError> {
        let owned =
            |it: Version<'_>| it.object().filter(|row| !row.is_shared).map(|row| row.object);
        // The rows of a content are keyed by its id, so two versions cannot own the same.
        let is_rewritten = owned(version).is_some() && owned(version) == after.and_then(owned);
        let is_kept = !is_rewritten && self.keeps(needed_since(version));
        match version {
            Version::Current(row) | Version::Noncurrent(row) if row.is_shared => {
                self.refer(at, row, (-1, is_kept.into()))?;
            }
            _ if !is_kept => self.free_version(at, version)?,
            Version::Current(row) => self.own_as_version(at, row)?,
            Version::Noncurrent(_) | Version::Marker(_) => {}
        }
        if !is_kept {
            return Ok(());
        }
        let role = match self.author(Action::Removed) {
            None => Role::Unrecorded,
            Some(_) if after.is_some() => Role::Replaced,
            Some(author) => Role::Deleted(author.principal),
        };
        self.put_hidden(at, version, role, false)
    }

    pub(super) fn put_hidden(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
        role: Role,
        is_description: bool,
    ) -> Result<(), CatalogError> {
        let (id, row) = match version {
            Version::Marker(row) => {
                (self.head.generation.0.into(), VersionRow::Marker(row.clone()))
            }
            Version::Current(row) | Version::Noncurrent(row) => {
                // The states of one version sort from the newest on.
                let id = if row.is_shared {
                    !u128::from(self.next_generation().0)
                } else {
                    row.object.0
                };
                (id, VersionRow::Object(row.clone()))
            }
        };
        let removal =
            Removal { until: self.history_stamp(), cluster_ms: self.head.time_ms, is_description };
        self.write_hidden(at, id, None, &HiddenRow { removal, role, row })
    }

    /// Adds a row, or replaces `old` with a row that has the same stamps.
    pub(super) fn write_hidden(
        &mut self,
        at: &KeyPoint,
        id: u128,
        old: Option<&HiddenRow>,
        new: &HiddenRow,
    ) -> Result<(), CatalogError> {
        let (row, value) = (key::hidden(at, new.row.generation(), id), new.encode());
        self.txn.put_bytes(row.clone(), value.clone());
        self.count_hidden(at.bucket, new, 1)?;
        match old {
            Some(old) => self.count_hidden(at.bucket, old, -1),
            None => self.add_to_block(&row, &value, true),
        }
    }

    pub(super) fn remove_hidden(
        &mut self,
        at: &KeyPoint,
        id: u128,
        old: &HiddenRow,
    ) -> Result<(), CatalogError> {
        let row = key::hidden(at, old.row.generation(), id);
        self.txn.remove(row.clone());
        self.remove_from_block(&row)?;
        self.count_hidden(at.bucket, old, -1)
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
        let value = HiddenRow { row: VersionRow::Object(row.clone()), ..hidden }.encode();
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
        // It may lack a snapshot of a past time. The pruner scans again, because the setting has changed.
        if self.shares_content() && retention.is_some_and(|it| it.removals < state.removals) {
            return Ok(());
        }
        // A backup that still references the content is told from later ones by the generation (D2).
        self.next_generation();
        for version in versions {
            let at = point(version);
            if !self.interval.contains(&at) || version.generation == CONTENT_GENERATION {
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
            match &hidden.row {
                VersionRow::Object(row) if row.is_shared => self.refer(&at, row, (0, -1))?,
                _ if hidden.removal.is_description => {}
                row => self.free_version(&at, row.as_older())?,
            }
            self.remove_hidden(&at, version.id, &hidden)?;
        }
        Ok(())
    }

    fn count_hidden(
        &mut self,
        bucket: BucketId,
        row: &HiddenRow,
        sign: i128,
    ) -> Result<(), CatalogError> {
        change_usage(self.txn, key::usage(self.range, bucket), change_by(&row.usage(), sign))
    }
}

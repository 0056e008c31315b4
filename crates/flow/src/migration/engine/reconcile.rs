//! Makes the versions of one key equal to those at the source and, after the switch, settles the key.

use super::context::{Context, Outcome};
use super::error::{EngineError, Result};
use super::layout::has_content;
use super::placeholder::is_placeholder;
use super::progress::{FindingKind, LATE_DELETION, NOT_LISTED, Progress};
use super::transfer::{Guard, Transfer};
use super::versions::{SourceVersions, source_id};
use crate::migration::source::{Entry, NULL_VERSION};
use ashlar_types::migration::{ImportAction, KeyState, Mode, Phase, StoredVersion, UPDATES_MAX};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, ForeignId, ObjectKey, VersionName, bug,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeSet;

/// Attempts during which the key's revision does not advance.
const ATTEMPTS_MAX: u32 = 4;
const NOT_RETURNED: &str = "the source does not return the version that it lists";
const CONCURRENT_REREADS: usize = 4;
const MUTABLE: [AttributeKind; 3] =
    [AttributeKind::Tags, AttributeKind::Retention, AttributeKind::LegalHold];

/// A key in both stores. The mode was read before the source.
pub(super) struct Comparison {
    pub(super) mode: Mode,
    pub(super) local: KeyState,
    pub(super) source: SourceVersions,
}

impl Comparison {
    pub(super) fn is_equal(&self) -> bool {
        let plan = Plan::new(&self.local.versions, &self.source.entries);
        plan.removed.is_empty() && plan.missing.is_empty()
    }
}

/// An import always adds the newest version, so only the oldest versions can be kept.
struct Plan<'a> {
    kept: Vec<(&'a StoredVersion, &'a Entry)>,
    removed: Vec<&'a StoredVersion>,
    missing: &'a [Entry],
}

impl<'a> Plan<'a> {
    fn new(local: &'a [StoredVersion], wanted: &'a [Entry]) -> Self {
        let mut plan = Self { kept: Vec::new(), removed: Vec::new(), missing: wanted };
        for version in local.iter().rev() {
            match plan.missing.split_first() {
                Some((entry, rest)) if is_copy(version, entry) => {
                    plan.kept.push((version, entry));
                    plan.missing = rest;
                }
                _ => plan.removed.push(version),
            }
        }
        plan
    }

    /// Whether the first missing version is new here, and later ones must be imported again above it.
    fn fills_a_gap(&self) -> bool {
        let removed: BTreeSet<_> = self.removed.iter().copied().map(source_id).collect();
        let first = self.missing.iter().position(|entry| removed.contains(entry.version.as_str()));
        first.is_some_and(|index| index > 0)
    }

    /// Whether a version is removed and not imported again.
    fn drops_a_version(&self) -> bool {
        let imported: BTreeSet<_> =
            self.missing.iter().map(|entry| entry.version.as_str()).collect();
        self.removed.iter().any(|version| !imported.contains(source_id(version)))
    }
}

fn is_copy(version: &StoredVersion, entry: &Entry) -> bool {
    // The time in a response to HEAD has no milliseconds.
    let times = [version.modified_ms, version.modified_ms / 1000 * 1000];
    source_id(version) == entry.version
        && times.contains(&entry.modified_ms)
        && has_content(version.object.as_ref(), entry)
}

/// The work on one key.
pub(super) struct Reconciler<'a> {
    context: &'a Context,
    key: &'a str,
    /// Whether to settle a key that exists in neither store. Reads must not create marks without bound.
    marks_absent: bool,
    /// The ids of the versions that the current attempt has skipped, oldest first, and the reasons.
    skipped: Vec<(String, String)>,
    is_last_attempt: bool,
    progress: Progress,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(context: &'a Context, key: &'a str, marks_absent: bool) -> Self {
        Self {
            context,
            key,
            marks_absent,
            skipped: Vec::new(),
            is_last_attempt: false,
            progress: Progress::default(),
        }
    }

    /// Starts from `known`, and reads both stores again whenever one of them has changed.
    pub(super) async fn run(mut self, known: Option<Comparison>) -> Result<(Outcome, Progress)> {
        let outcome = match Box::pin(self.converge(known)).await {
            Err(EngineError::Uncopyable(reason)) => {
                self.progress.report(self.key, FindingKind::Unresolved, reason);
                Outcome::Unresolved
            }
            outcome => outcome?,
        };
        Ok((outcome, self.progress))
    }

    async fn converge(&mut self, mut known: Option<Comparison>) -> Result<Outcome> {
        ObjectKey::parse(self.key).map_err(|bad| EngineError::Uncopyable(bad.to_string()))?;
        let (mut attempts, mut revision) = (0, 0);
        loop {
            if known.is_none() {
                known = self.compare().await?;
            }
            let Some(comparison) = known.take() else { return Ok(Outcome::Done) };
            let has_advanced = comparison.local.mark.revision > revision;
            revision = comparison.local.mark.revision;
            self.is_last_attempt = attempts + 1 == ATTEMPTS_MAX;
            let error = match self.attempt(comparison).await {
                Err(EngineError::Conflict) if has_advanced => continue,
                Err(error @ EngineError::Conflict) => error,
                Err(error) if error.is_outdated() => {
                    EngineError::Uncopyable(format!("{NOT_RETURNED}: {error}"))
                }
                outcome => return outcome,
            };
            attempts += 1;
            if attempts == ATTEMPTS_MAX {
                return Err(error);
            }
        }
    }

    /// `None` if the key is settled.
    async fn compare(&self) -> Result<Option<Comparison>> {
        let (mode, local) = self.context.engine.key_state(&self.context.bucket, self.key).await?;
        let mode = mode.filter(|mode| mode.phase <= Phase::Switched).ok_or(EngineError::Phase)?;
        if local.mark.settled.is_some() {
            return Ok(None);
        }
        let source = self.context.source_versions(self.key).await;
        // The key is not listed, and its current version is unreadable.
        if matches!(source, Err(EngineError::Uncopyable(_))) {
            self.context.hide(self.key, &mut self.guard(mode, local.mark.revision)).await?;
        }
        Ok(Some(Comparison { mode, local, source: source? }))
    }

    fn guard(&self, mode: Mode, revision: u64) -> Guard {
        Guard { at: self.context.point(self.key), mode, revision, settle: None }
    }

    async fn attempt(&mut self, Comparison { mode, local, source }: Comparison) -> Result<Outcome> {
        self.skipped.clear();
        if source.entries.is_empty() && local.versions.is_empty() && !self.marks_absent {
            return Ok(Outcome::Absent);
        }
        let settle = (mode.phase == Phase::Switched).then(|| source.digest());
        let (mut placeholders, copies): (Vec<_>, Vec<_>) =
            local.versions.into_iter().partition(|it| is_placeholder(it, &source.entries));
        let mut wanted = self.wanted(source, &copies, mode.phase).await?;
        let current = wanted.last().map(|entry| entry.version.clone());
        let mut guard = self.guard(mode, local.mark.revision);
        if mode.phase == Phase::Copy && !local.mark.uploads.is_empty() {
            // Frees the quota that an interrupted transfer holds. After the switch, a gateway may still be running it.
            self.context.advance(&mut guard, ImportAction::Update(Vec::new())).await?;
        }
        // A version that is skipped below still exists at the source.
        let has_deletion = Plan::new(&copies, &wanted).drops_a_version();
        let imported = Box::pin(self.skip_uncopyable(&mut guard, &mut wanted, &copies)).await?;
        let mut plan = Plan::new(&copies, &wanted);
        plan.missing = &plan.missing[imported..];
        if settle.is_some() && has_deletion {
            self.report_late_deletion().await?;
        }
        self.remove(&mut guard, &plan).await?;
        if settle.is_some() && !bug!("settling-trusts-copied-attributes") {
            self.reread(&mut guard, &plan).await?;
        }
        self.import_missing(&mut guard, &plan, settle.filter(|_| placeholders.is_empty())).await?;
        let lacks_current = self.skipped.iter().any(|(id, _)| Some(id) == current.as_ref());
        if lacks_current && self.context.is_versioned() && !bug!("overwritten-version-is-served") {
            let needed = self.context.hide(self.key, &mut guard).await?;
            placeholders.retain(|it| Some(it) != needed.as_ref());
        }
        for placeholder in placeholders {
            self.context.advance(&mut guard, ImportAction::Remove(placeholder.name)).await?;
        }
        if let Some(reason) = self.describe_skipped(lacks_current) {
            return Err(EngineError::Uncopyable(reason));
        }
        if guard.settle != settle {
            guard.settle = settle;
            self.context.advance(&mut guard, ImportAction::Update(Vec::new())).await?;
        }
        self.progress.settled_keys += u64::from(settle.is_some());
        Ok(Outcome::Done)
    }

    /// With `settle`, the last import settles the key unless a version was skipped.
    async fn import_missing(
        &mut self,
        guard: &mut Guard,
        plan: &Plan<'_>,
        settle: Option<u64>,
    ) -> Result<()> {
        let has_old_null = plan.removed.iter().any(|version| version.name == VersionName::Null);
        for (index, entry) in plan.missing.iter().enumerate() {
            guard.settle =
                settle.filter(|_| index + 1 == plan.missing.len() && self.skipped.is_empty());
            let Err(error) = self.import(guard, entry).await else {
                guard.revision += 1;
                continue;
            };
            self.skip(entry, error)?;
            guard.settle = None;
            // `remove` left this version for the import to replace.
            if has_old_null && entry.version == NULL_VERSION {
                self.context.advance(guard, ImportAction::Remove(VersionName::Null)).await?;
                self.progress.removed_versions += 1;
            }
        }
        Ok(())
    }

    /// The versions of `source`, and the local versions that the source still serves but does not list.
    async fn wanted(
        &mut self,
        source: SourceVersions,
        local: &[StoredVersion],
        phase: Phase,
    ) -> Result<Vec<Entry>> {
        let SourceVersions { entries: mut wanted, is_listed } = source;
        let known: BTreeSet<_> = wanted.iter().map(|entry| entry.version.clone()).collect();
        let mut position = 0;
        for version in local.iter().rev() {
            if known.contains(source_id(version)) {
                let rest =
                    wanted[position..].iter().position(|entry| entry.version == source_id(version));
                position += rest.map_or(0, |index| index + 1);
            } else if let Some(entry) = self.context.confirm(self.key, version).await? {
                wanted.insert(position, entry);
                position += 1;
            }
        }
        wanted.sort_by_key(|entry| entry.is_latest);
        if !is_listed
            && self.context.is_versioned()
            && let Some(last) = wanted.last()
        {
            self.progress.report(self.key, FindingKind::Altered, NOT_LISTED);
            // The source hides these versions behind a delete marker that it does not list.
            if known.is_empty() && !last.is_marker && phase == Phase::Switched {
                let version =
                    format!("deleted-{:032x}", self.context.engine.host.random.next_u128());
                wanted.push(Entry { version, is_marker: true, size: 0, ..last.clone() });
            }
        }
        Ok(wanted)
    }

    /// Without this, every attempt would remove and copy again all versions after an uncopyable one.
    ///
    /// Returns how many of the missing versions it has imported: only a transfer reveals corruption or a missing KMS key.
    async fn skip_uncopyable(
        &mut self,
        guard: &mut Guard,
        wanted: &mut Vec<Entry>,
        local: &[StoredVersion],
    ) -> Result<usize> {
        loop {
            let plan = Plan::new(local, wanted);
            let Some(entry) = plan.missing.first() else { return Ok(0) };
            let error = if plan.fills_a_gap() {
                let Err(error) = self.import(guard, entry).await else {
                    guard.revision += 1;
                    return Ok(1);
                };
                error
            } else if !entry.is_marker
                && !plan.removed.is_empty()
                && let Err(error) = self.context.head(self.context.read_exactly(entry)).await
            {
                error
            } else {
                return Ok(0);
            };
            self.skip(entry, error)?;
            let index = plan.kept.len();
            wanted.remove(index);
        }
    }

    fn skip(&mut self, entry: &Entry, error: EngineError) -> Result<()> {
        let reason = match error {
            EngineError::Uncopyable(reason) => reason,
            error if error.is_outdated() && self.is_last_attempt => {
                format!("{NOT_RETURNED}: {error}")
            }
            error => return Err(error),
        };
        self.skipped.push((entry.version.clone(), reason));
        Ok(())
    }

    fn describe_skipped(&self, lacks_current: bool) -> Option<String> {
        let ((id, reason), older) = self.skipped.split_last()?;
        let which = if lacks_current { "the current version" } else { "version" };
        let mut text = format!("{which} {id} was not copied: {reason}");
        if !older.is_empty() {
            let ids: Vec<_> = older.iter().map(|(id, _)| id.as_str()).collect();
            text += &format!("; older versions not copied ({}): {}", ids.len(), ids.join(", "));
        }
        Some(text)
    }

    /// A deletion leaves no time at the source, so one after the switch looks like one just before it.
    async fn report_late_deletion(&mut self) -> Result<()> {
        let Context { engine, bucket, .. } = self.context;
        let recorded = engine.origins.record_losses(bucket, &[LATE_DELETION.to_owned()]).await;
        recorded.map_err(EngineError::Unavailable)?;
        self.progress.report(self.key, FindingKind::Altered, LATE_DELETION);
        Ok(())
    }

    async fn remove(&mut self, guard: &mut Guard, plan: &Plan<'_>) -> Result<()> {
        let replaces_null = plan.missing.iter().any(|entry| entry.version == NULL_VERSION);
        for version in &plan.removed {
            if version.name != VersionName::Null || !replaces_null {
                self.context.advance(guard, ImportAction::Remove(version.name)).await?;
                self.progress.removed_versions += 1;
            }
        }
        Ok(())
    }

    /// Listings do not show changes of tags and locks.
    async fn reread(&self, guard: &mut Guard, plan: &Plan<'_>) -> Result<()> {
        for versions in plan.kept.chunks(UPDATES_MAX / MUTABLE.len()) {
            let reads: Vec<_> =
                versions.iter().map(|(version, entry)| self.changes(version, entry)).collect();
            let changes = stream::iter(reads).buffered(CONCURRENT_REREADS).try_concat().await?;
            if !changes.is_empty() {
                self.context.advance(guard, ImportAction::Update(changes)).await?;
            }
        }
        Ok(())
    }

    async fn changes(
        &self,
        version: &StoredVersion,
        entry: &Entry,
    ) -> Result<Vec<(VersionName, AttributeChange)>> {
        if entry.is_marker {
            return Ok(Vec::new());
        }
        self.context.limiter.admit_object().await;
        let current = self.context.mutable_attributes(entry, Phase::Switched).await?;
        let change = |kind| {
            let value = current.iter().find(|attribute| attribute.kind() == kind);
            let change = value.cloned().map_or(AttributeChange::Delete(kind), AttributeChange::Put);
            (value != version.attributes.get(kind)).then_some((version.name, change))
        };
        Ok(MUTABLE.into_iter().filter_map(change).collect())
    }

    async fn import(&mut self, guard: &Guard, entry: &Entry) -> Result<()> {
        let (context, id) = (self.context, ForeignId::new(&entry.version));
        if id.is_none() && entry.version != NULL_VERSION {
            return Err(EngineError::Uncopyable("its id has an unsupported format".to_owned()));
        }
        if (id.is_some() || entry.is_marker) && !context.is_versioned() {
            return Err(EngineError::Uncopyable(
                "versioning is not enabled on the destination".to_owned(),
            ));
        }
        context.limiter.admit_object().await;
        if entry.is_marker {
            context
                .commit(guard, ImportAction::Marker { id, modified_ms: entry.modified_ms }, None)
                .await?;
        } else {
            let transfer = Transfer { context, guard, entry, id: id.map(Attribute::ForeignId) };
            for loss in transfer.run().await? {
                self.progress.report(self.key, FindingKind::Altered, loss);
            }
        }
        self.progress.copied_versions += 1;
        self.progress.copied_bytes += entry.size;
        Ok(())
    }
}

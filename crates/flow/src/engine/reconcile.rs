//! Makes the versions of one key equal to those at the source and, after the switch, settles the key.

use super::context::{Context, Outcome};
use super::error::{EngineError, Result, retry};
use super::history::{History, source_id};
use super::layout::has_content;
use super::progress::{FindingKind, LATE_DELETION, NOT_LISTED, Progress};
use super::transfer::{Guard, Transfer};
use crate::source::{Entry, NULL_VERSION};
use ashlar_types::migration::{ImportAction, KeyState, Mode, Phase, StoredVersion, UPDATES_MAX};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, ForeignId, ObjectKey, VersionName, bug,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeSet;

/// Attempts during which the key's revision does not advance.
const ATTEMPTS_MAX: u32 = 4;
const CONCURRENT_REREADS: usize = 4;
const MUTABLE: [AttributeKind; 3] =
    [AttributeKind::Tags, AttributeKind::Retention, AttributeKind::LegalHold];

/// A key in both stores. The mode was read before the history.
pub(super) struct Comparison {
    pub(super) mode: Mode,
    pub(super) local: KeyState,
    pub(super) history: History,
}

impl Comparison {
    pub(super) fn is_equal(&self) -> bool {
        let plan = Plan::new(&self.local.versions, &self.history.entries);
        plan.removed.is_empty() && plan.missing.is_empty()
    }
}

/// An import always adds the newest version, so only the start of a history can be kept.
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
    /// Why a version was skipped in the current attempt.
    skipped: Option<String>,
    progress: Progress,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(context: &'a Context, key: &'a str, marks_absent: bool) -> Self {
        Self { context, key, marks_absent, skipped: None, progress: Progress::default() }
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
            let error = match self.attempt(comparison).await {
                Err(EngineError::Conflict) if has_advanced => continue,
                Err(error @ EngineError::Conflict) => error,
                Err(error) if error.is_outdated() => EngineError::Uncopyable(format!(
                    "the source does not return the version that it lists: {error}"
                )),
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
        Ok(Some(Comparison { mode, local, history: self.context.history(self.key).await? }))
    }

    async fn attempt(
        &mut self,
        Comparison { mode, local, history }: Comparison,
    ) -> Result<Outcome> {
        self.skipped = None;
        if history.entries.is_empty() && local.versions.is_empty() && !self.marks_absent {
            return Ok(Outcome::Absent);
        }
        let settle = (mode.phase == Phase::Switched).then(|| history.digest());
        let wanted = self.wanted(history, &local.versions, mode.phase).await?;
        let plan = Plan::new(&local.versions, &wanted);
        let at = self.context.point(self.key);
        let mut guard = Guard { at, mode, revision: local.mark.revision, settle: None };
        if mode.phase == Phase::Copy && !local.mark.uploads.is_empty() {
            // Frees the quota that an interrupted transfer holds. After the switch, a gateway may still be running it.
            self.commit(&mut guard, ImportAction::Update(Vec::new())).await?;
        }
        if settle.is_some() && plan.drops_a_version() {
            self.report_late_deletion().await?;
        }
        self.remove(&mut guard, &plan).await?;
        if settle.is_some() && !bug!("settling-trusts-copied-attributes") {
            self.reread(&mut guard, &plan).await?;
        }
        for (index, entry) in plan.missing.iter().enumerate() {
            guard.settle =
                settle.filter(|_| index + 1 == plan.missing.len() && self.skipped.is_none());
            match self.import(&guard, entry).await {
                Ok(()) => guard.revision += 1,
                Err(error) => self.skip(entry, error)?,
            }
        }
        if let Some(reason) = self.skipped.take() {
            return Err(EngineError::Uncopyable(reason));
        }
        if guard.settle != settle {
            guard.settle = settle;
            self.commit(&mut guard, ImportAction::Update(Vec::new())).await?;
        }
        self.progress.settled_keys += u64::from(settle.is_some());
        Ok(Outcome::Done)
    }

    /// The history, with the local versions that the source still serves but does not list.
    async fn wanted(
        &mut self,
        history: History,
        local: &[StoredVersion],
        phase: Phase,
    ) -> Result<Vec<Entry>> {
        let History { entries: mut wanted, is_listed } = history;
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
        self.without_unreadable(wanted, local).await
    }

    /// Without this, every pass would remove and copy again all versions after an unreadable one.
    async fn without_unreadable(
        &mut self,
        mut wanted: Vec<Entry>,
        local: &[StoredVersion],
    ) -> Result<Vec<Entry>> {
        loop {
            let plan = Plan::new(local, &wanted);
            let first =
                plan.missing.first().filter(|entry| !entry.is_marker && !plan.removed.is_empty());
            let Some(entry) = first else { return Ok(wanted) };
            let Err(error) = self.context.head(self.context.read_exactly(entry)).await else {
                return Ok(wanted);
            };
            self.skip(entry, error)?;
            let index = plan.kept.len();
            wanted.remove(index);
        }
    }

    fn skip(&mut self, entry: &Entry, error: EngineError) -> Result<()> {
        let EngineError::Uncopyable(reason) = error else { return Err(error) };
        self.skipped = Some(format!("version {} was not copied: {reason}", entry.version));
        Ok(())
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
                self.commit(guard, ImportAction::Remove(version.name)).await?;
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
                self.commit(guard, ImportAction::Update(changes)).await?;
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

    async fn commit(&self, guard: &mut Guard, action: ImportAction) -> Result<()> {
        retry(&self.context.engine.host, || self.context.commit(guard, action.clone(), None))
            .await?;
        guard.revision += 1;
        Ok(())
    }
}

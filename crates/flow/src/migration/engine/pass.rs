//! Background passes over a bucket, one page at a time.

use super::context::{Context, Engine};
use super::error::{EngineError, Result, retry};
use super::layout::kept_etag;
use super::progress::{ETAG_CHANGED, FindingKind, NOT_LISTED, Progress};
use super::reconcile::{Comparison, Reconciler};
use super::versions::{PAGE_ENTRIES, SourceVersions};
use crate::limiter::Limiter;
use crate::migration::source::{Entry, ListQuery};
use ashlar_host::TaskKind;
use ashlar_types::BucketName;
use ashlar_types::migration::{KeyState, Mode, Phase};
use futures::channel::oneshot;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Enough for many small imports to share each log sync.
const CONCURRENT_KEYS: usize = 64;
/// A page ends early once it has this many local keys.
const LOCAL_KEYS_MAX: usize = 4000;

/// The purpose of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Pass {
    /// Imports the differences, before the switch.
    Copy,
    /// Settles every key.
    Settle,
    /// Settles every key, and reports those that changed at the source after the switch.
    Verify {
        /// The time of the switch, in milliseconds since 1970.
        switched_ms: u64,
    },
}

/// What the listings show of a key. Whatever is `None` must be read separately.
#[derive(Default)]
struct Row {
    local: Option<KeyState>,
    listed: Option<Vec<Entry>>,
}

type Rows = BTreeMap<String, Row>;

impl Engine {
    /// Processes about 1,000 versions after the key `after`. It can be cancelled and repeated at any time.
    pub async fn run_page(
        &self,
        bucket: &BucketName,
        pass: Pass,
        after: &str,
        limiter: &Limiter,
    ) -> Result<Progress> {
        let (context, mode) = self.begin(bucket, pass, limiter).await?;
        let (mut rows, end) = context.source_rows(after).await?;
        let next = context.add_local_rows(&mut rows, after, end).await?;
        let known = rows.keys().cloned().collect();
        let mut progress = run_rows(Arc::clone(&context), mode, pass, rows).await?;
        if pass != Pass::Copy {
            progress
                .add(run_skipped(&context, mode, pass, (after, next.as_deref()), &known).await?);
        }
        Ok(Progress { next, ..progress })
    }

    /// Processes the given keys, whether or not the source lists them.
    pub async fn run_keys(
        &self,
        bucket: &BucketName,
        pass: Pass,
        keys: &[String],
        limiter: &Limiter,
    ) -> Result<Progress> {
        let (context, mode) = self.begin(bucket, pass, limiter).await?;
        let rows = keys.iter().map(|key| (key.clone(), Row::default())).collect();
        run_rows(context, mode, pass, rows).await
    }

    async fn begin(
        &self,
        bucket: &BucketName,
        pass: Pass,
        limiter: &Limiter,
    ) -> Result<(Arc<Context>, Mode)> {
        let bucket = retry(&self.host, || self.importer.storage().bucket(bucket)).await?;
        let context = self.context(&bucket, limiter).await?;
        let is_ready = |mode: &Mode| {
            mode.phase == Phase::Switched || (mode.phase, pass) == (Phase::Copy, Pass::Copy)
        };
        let mode =
            self.key_state(&bucket, "").await?.0.filter(is_ready).ok_or(EngineError::Phase)?;
        Ok((Arc::new(context), mode))
    }
}

/// Processes the current objects that the version listing has skipped. SeaweedFS walks `a/` before `a.txt`,
/// and omits the latter from its version listing if a page ends in between.
async fn run_skipped(
    context: &Arc<Context>,
    mode: Mode,
    pass: Pass,
    (after, end): (&str, Option<&str>),
    known: &BTreeSet<String>,
) -> Result<Progress> {
    let first = ListQuery { after, limit: PAGE_ENTRIES, ..ListQuery::default() };
    let is_past = |key: &str| end.is_some_and(|end| key > end);
    let (mut progress, mut resume) = (Progress::default(), None);
    loop {
        let page = context.list(ListQuery { resume: resume.as_ref(), ..first }, false).await?;
        resume = page.next.filter(|_| !page.entries.iter().any(|entry| is_past(&entry.key)));
        let keys = page.entries.into_iter().map(|entry| entry.key);
        let rows = keys
            .filter(|key| !is_past(key) && !known.contains(key))
            .map(|key| (key, Row::default()))
            .collect();
        progress.add(run_rows(Arc::clone(context), mode, pass, rows).await?);
        if resume.is_none() {
            return Ok(progress);
        }
    }
}

async fn run_rows(context: Arc<Context>, mode: Mode, pass: Pass, rows: Rows) -> Result<Progress> {
    let mut total = Progress::default();
    for entries in rows.values().filter_map(|row| row.listed.as_ref()) {
        total.keys += 1;
        total.versions += entries.len() as u64;
        total.bytes = entries.iter().map(|entry| entry.size).fold(total.bytes, u64::saturating_add);
    }
    // Separate tasks use all processors. Dropping a handle cancels its task.
    let start = move |(key, row): (String, Row)| {
        let shared = Arc::clone(&context);
        let (mut sender, handle) = oneshot::channel();
        let task = async move {
            let result = tokio::select! {
                biased;
                () = sender.cancellation() => return,
                result = shared.run_row(mode, pass, &key, row) => result,
            };
            sender.send(result.map_err(|error| error.at_key(&key))).ok();
        };
        context.engine.host.tasks.spawn(TaskKind::Request("migrate key"), task.boxed());
        handle
    };
    let mut results = stream::iter(rows).map(start).buffer_unordered(CONCURRENT_KEYS);
    while let Some(progress) = results.next().await {
        total.add(progress.map_err(|_| EngineError::Unavailable("a task was stopped".into()))??);
    }
    total.findings.sort_by(|left, right| left.key.cmp(&right.key));
    Ok(total)
}

impl Context {
    /// Whole keys after `after`, and the last of them unless the listing has ended.
    async fn source_rows(&self, after: &str) -> Result<(Rows, Option<String>)> {
        let (mut rows, mut resume) = (Rows::new(), None);
        loop {
            let query = ListQuery {
                after,
                resume: resume.as_ref(),
                limit: PAGE_ENTRIES,
                ..ListQuery::default()
            };
            let page = self.list(query, true).await?;
            for entry in page.entries.into_iter().filter(|entry| entry.key != after) {
                rows.entry(entry.key.clone())
                    .or_default()
                    .listed
                    .get_or_insert_default()
                    .push(entry);
            }
            let Some(next) = page.next else { return Ok((rows, None)) };
            // The last key may have more versions, so it is left to the next page.
            if let Some(end) = rows.keys().nth_back(1).filter(|key| key.as_str() > after).cloned() {
                rows.pop_last();
                // In a store that lists in directory order, the page may have ended in another key.
                rows.entry(next.key).and_modify(|row| row.listed = None);
                return Ok((rows, Some(end)));
            }
            resume = Some(next);
        }
    }

    /// Adds the local keys up to `end`. Returns the end of the page, which may now be earlier.
    async fn add_local_rows(
        &self,
        rows: &mut Rows,
        after: &str,
        mut end: Option<String>,
    ) -> Result<Option<String>> {
        let to = end.as_ref().map(|key| format!("{key}\0").into_bytes());
        let (mut from, mut count) = (self.point(&format!("{after}\0")), 0);
        loop {
            let list = || self.engine.client.migration_keys(&from, to.as_deref());
            let page = retry(&self.engine.host, list).await?;
            count += page.keys.len();
            let mut last = String::new();
            for state in page.keys {
                last = String::from_utf8_lossy(&state.key).into_owned();
                rows.entry(last.clone()).or_default().local = Some(state);
            }
            let Some(next) = page.next else { break };
            if count >= LOCAL_KEYS_MAX {
                rows.retain(|key, _| *key <= last);
                end = Some(last);
                break;
            }
            from.key = next;
        }
        for (_, row) in rows.iter_mut().filter(|(key, _)| key.as_str() > after) {
            row.local.get_or_insert_default();
        }
        // Clients created these keys here.
        rows.retain(|_, row| {
            row.listed.is_some()
                || row.local.as_ref().is_none_or(|local| local.mark.settled != Some(0))
        });
        Ok(end)
    }

    async fn run_row(&self, mode: Mode, pass: Pass, key: &str, row: Row) -> Result<Progress> {
        let local = match row.local {
            Some(local) => local,
            None => self.engine.key_state(&self.bucket, key).await?.1,
        };
        let source = row.listed.map(SourceVersions::listed);
        let mut progress = Progress::default();
        if let Pass::Verify { switched_ms } = pass {
            match self.verify(key, &local, source.as_ref(), switched_ms).await {
                // The reconciler reports it below.
                Err(EngineError::Uncopyable(_)) if local.mark.settled.is_none() => {}
                Err(EngineError::Uncopyable(reason)) => {
                    progress.report(key, FindingKind::Unresolved, reason);
                    return Ok(progress);
                }
                verified => progress = verified?,
            }
        }
        // Otherwise each copy pass would look up every key that was ever deleted.
        let was_removed = source.is_none() && local.versions.is_empty() && local.mark.revision > 0;
        if local.mark.settled.is_some() || (was_removed && pass == Pass::Copy) {
            return Ok(progress);
        }
        let known = source.map(|source| Comparison { mode, local, source });
        if mode.phase == Phase::Switched || !known.as_ref().is_some_and(Comparison::is_equal) {
            progress.add(Reconciler::new(self, key, false).run(known).await?.1);
        }
        Ok(progress)
    }

    /// Reports writes to the source since the switch, and repeats the losses that a listing reveals.
    async fn verify(
        &self,
        key: &str,
        local: &KeyState,
        listed: Option<&SourceVersions>,
        switched_ms: u64,
    ) -> Result<Progress> {
        let is_outdated =
            |source: &SourceVersions| local.mark.settled.is_some_and(|it| it != source.digest());
        let source = match listed {
            Some(source) if !is_outdated(source) => source,
            _ => &self.source_versions(key).await?,
        };
        let mut progress = Progress::default();
        if is_outdated(source) {
            let reason = "it changed at the source after the switch; the change was not copied";
            progress.report(key, FindingKind::SourceWritten, reason);
        } else if source.entries.iter().any(|entry| entry.modified_ms > switched_ms) {
            let reason = "it was written at the source after the switch; the write was copied";
            progress.report(key, FindingKind::SourceWritten, reason);
        }
        for entry in source.entries.iter().filter(|entry| !entry.is_marker) {
            if kept_etag(entry).is_none() {
                progress.report(key, FindingKind::Altered, ETAG_CHANGED);
            }
            if !source.is_listed && self.is_versioned() {
                progress.report(key, FindingKind::Altered, NOT_LISTED);
            }
        }
        Ok(progress)
    }
}

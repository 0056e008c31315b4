//! Runs one restore: it counts the keys that differ, changes them in order, and stores its progress in the root.
//!
//! Both compared states are in the past, so a worker that resumes finds the same differences.

pub(super) mod batch;

use super::copy::{Copier, KeyError};
use super::uploads::abort_uploads;
use anyhow::Result;
use ashlar_client::{Client, Failure};
use ashlar_gateway::migration::Importer;
use ashlar_host::{Host, Shutdown};
use ashlar_types::history::{
    Compare, Difference, History, Past, Point, Restore, RestoreProgress, RestoreState, Selection,
    Side, Snapshot,
};
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{Bucket, BucketSetting, QueryRefusal, SettingKind, UNDO_VERSIONS};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const SAVE_INTERVAL: Duration = Duration::from_secs(2);
const KEYS_AT_ONCE: usize = 64;
const PROBLEMS_MAX: usize = 20;

#[derive(Clone)]
pub(super) struct Context {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) importer: Importer,
}

/// What a task tells its worker.
#[derive(Default)]
pub(super) struct Status {
    /// It is ahead of the stored progress.
    pub(super) progress: Mutex<RestoreProgress>,
    pub(super) copies_data: AtomicBool,
}

/// An error after which the restore is not tried again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Permanent(String);

fn is_permanent(error: &anyhow::Error) -> bool {
    error.is::<Permanent>()
        || matches!(error.downcast_ref(), Some(Failure::Query(QueryRefusal::NoSuchPast)))
}

struct Run<'a> {
    context: &'a Context,
    bucket: &'a Bucket,
    restore: &'a Restore,
    stop: Shutdown,
    progress: &'a Mutex<RestoreProgress>,
    copies_data: bool,
    /// The latest count of removed snapshots. Those of a running restore cannot be removed.
    removals: AtomicU64,
}

/// Continues the restore with this id until it ends, fails or is asked to stop.
pub(super) async fn run_restore(
    context: &Context,
    bucket: &Bucket,
    id: u64,
    (stop, status): (Shutdown, Arc<Status>),
) -> Result<()> {
    let history = context.client.history(bucket).await?;
    let Some(restore) = history.running_restore().filter(|restore| restore.id == id) else {
        return Ok(());
    };
    let copies_data = restore.destination.is_some()
        || !context.client.apply_versions().await?.include(&UNDO_VERSIONS);
    status.copies_data.store(copies_data, Ordering::Relaxed);
    let progress = &status.progress;
    progress.lock().clone_from(&restore.progress);
    if restore.is_cancelled {
        stop.request();
    }
    let run = Run {
        context,
        bucket,
        restore,
        stop,
        progress,
        copies_data,
        removals: history.removals.into(),
    };
    let result = tokio::select! {
        biased;
        result = run.advance(&history).boxed() => result,
        never = run.keep_saving().boxed() => match never {},
    };
    // No worker returns to a restore that has ended, so it must not end with an open upload.
    let cleaned = run.clean_up().boxed().await;
    let is_clean = cleaned.is_ok();
    let result = cleaned.and(result);
    run.conclude(&result);
    run.save(is_clean).await?;
    result.map(drop)
}

impl Run<'_> {
    /// Returns whether it has visited every key.
    async fn advance(&self, history: &History) -> Result<bool> {
        // The uploads of a crashed worker may hold the quota that this one needs.
        self.clean_up().boxed().await?;
        while !self.stop.is_requested() {
            if self.next_batch(history).boxed().await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Works on this node until it has reached the key `end`, or the end of the phase. Returns whether it has visited every key.
    async fn advance_to(&self, history: &History, end: Option<&[u8]>) -> Result<bool> {
        let past = |point| -> Result<Past, Failure> {
            history.past(point).ok_or(Failure::Query(QueryRefusal::NoSuchPast))
        };
        let source = past(self.restore.source)?;
        let old = match &self.restore.undo {
            Some(undo) => Side::Past(past(Point::Snapshot(undo.number))?),
            None => Side::Empty,
        };
        let copier = self.copier().await?;
        while !self.stop.is_requested() {
            let RestoreProgress { state, next_key: from, .. } = self.progress.lock().clone();
            let (bucket, selection) = (self.bucket.row.bucket, self.restore.selection.clone());
            let compare = Compare::new(bucket, [old, Side::Past(source)], selection, from);
            let page = self.context.client.compare_history(compare).await?;
            let is_counting = state == RestoreState::Counting;
            if !is_counting && !self.apply(&copier, &page.differences).await? {
                break;
            }
            let mut progress = self.progress.lock();
            if is_counting {
                let sizes = page.differences.iter().filter_map(|it| it.new).map(|new| new.size);
                progress.total_bytes += sizes.sum::<u64>();
                progress.total_keys += page.differences.len() as u64;
            }
            progress.error = None;
            match page.next {
                Some(next) => progress.next_key = next,
                None if is_counting => {
                    (progress.state, progress.next_key) = (RestoreState::Running, Vec::new());
                    break;
                }
                None => return Ok(true),
            }
            if end.is_some_and(|end| progress.next_key.as_slice() >= end) {
                break;
            }
        }
        Ok(false)
    }

    fn conclude(&self, result: &Result<bool>) {
        let mut progress = self.progress.lock();
        match result {
            Ok(false) => {}
            Ok(true) => {
                progress.state = RestoreState::Finished;
                let RestoreProgress { written, deleted, conflicts, failed, .. } = *progress;
                tracing::info!(bucket = %self.bucket.name, written, deleted, conflicts, failed, "finished a restore");
            }
            Err(error) => {
                progress.error = Some(error.to_string());
                if is_permanent(error) {
                    progress.state = RestoreState::Failed;
                }
            }
        }
    }

    /// The bucket to write to, unless it was deleted.
    async fn target(&self) -> Result<Option<Bucket>> {
        let Some(wanted) = &self.restore.destination else { return Ok(Some(self.bucket.clone())) };
        let found = self.context.client.bucket_now(&wanted.name).await?;
        Ok(found.filter(|it| it.row.bucket == wanted.bucket))
    }

    async fn clean_up(&self) -> Result<()> {
        if self.copies_data
            && let Some(target) = self.target().await?
        {
            abort_uploads(&self.context.client, &target, self.restore).await?;
        }
        Ok(())
    }

    async fn copier(&self) -> Result<Copier<'_>> {
        let (client, destination) = (&self.context.client, self.restore.destination.as_ref());
        let deleted = || Permanent("the destination bucket was deleted".to_owned());
        let target = self.target().await?.ok_or_else(deleted)?;
        let blocks_public_acls = self.removes_public_grants(&target).await?;
        Ok(Copier {
            blocks_public_acls,
            has_acls: client.has_acls(self.bucket).await?,
            context: self.context,
            bucket: self.bucket,
            restore_id: self.restore.id,
            source: self.restore.source,
            removals: &self.removals,
            target,
            prefix: destination.map_or("", |it| &it.prefix),
            undo: self.restore.undo.as_ref().filter(|_| !self.copies_data).map(Snapshot::point),
            principal: &self.restore.principal,
            stop: &self.stop,
            slots: Copier::slots(),
        })
    }

    /// A block of public ACLs spares existing grants. A restore in place therefore keeps those that its source had under one.
    async fn removes_public_grants(&self, target: &Bucket) -> Result<bool, Failure> {
        let (client, kind) = (&self.context.client, SettingKind::PublicAccessBlock);
        let blocks = |setting: &BucketSetting| matches!(setting, BucketSetting::PublicAccessBlock(it) if it.block_public_acls);
        let blocks_now = client.bucket_setting(target, kind).await?.as_ref().is_some_and(blocks);
        if !blocks_now || self.restore.destination.is_some() {
            return Ok(blocks_now);
        }
        let changed = client.past_settings(target, self.restore.source).await?;
        let found = changed.iter().find(|it| it.setting == SettingId::Stored(kind));
        Ok(found.is_some_and(
            |it| !matches!(&it.past, Some(SettingValue::Stored(past)) if blocks(past)),
        ))
    }

    /// Returns `false` if it was stopped. It waits for every copy, so that each can abort its upload.
    async fn apply(&self, copier: &Copier<'_>, differences: &[Difference]) -> Result<bool> {
        let keys: Vec<_> = differences.iter().map(|it| copier.restore_key(it).boxed()).collect();
        let mut results = futures::stream::iter(keys)
            .buffered(KEYS_AT_ONCE)
            .zip(futures::stream::iter(differences));
        let mut outcome = Ok(true);
        while let Some((result, difference)) = results.next().await {
            match result {
                Err(KeyError::Transient(error)) if outcome.is_ok() => {
                    outcome = Err(error);
                    self.stop.request();
                }
                _ if !matches!(outcome, Ok(true)) => {}
                Err(KeyError::Stopped | KeyError::Transient(_)) => outcome = Ok(false),
                result => self.record(difference, result.err()),
            }
        }
        outcome
    }

    fn record(&self, Difference { key, new, .. }: &Difference, error: Option<KeyError>) {
        let mut progress = self.progress.lock();
        match (&error, new) {
            (None, Some(new)) => {
                progress.written += 1;
                progress.written_bytes += new.size;
            }
            (None, None) => progress.deleted += 1,
            (Some(KeyError::Conflict), _) => progress.conflicts += 1,
            (Some(_), _) => progress.failed += 1,
        }
        if let Some(error) = error.filter(|_| progress.problems.len() < PROBLEMS_MAX) {
            let reason = match (&error, &self.restore.destination) {
                (KeyError::Conflict, Some(_)) => {
                    "the destination has another object with this key".to_owned()
                }
                _ => error.to_string(),
            };
            progress.problems.push((String::from_utf8_lossy(key).into_owned(), reason));
        }
        (progress.next_key, progress.error) = ([key, &[0][..]].concat(), None);
    }

    async fn keep_saving(&self) -> Infallible {
        loop {
            self.context.host.clock.sleep(SAVE_INTERVAL).await;
            if let Err(failure) = self.save(false).await {
                tracing::debug!(bucket = %self.bucket.name, %failure, "cannot store the progress of a restore");
            }
        }
    }

    /// Stores the progress unless the restore has ended, or another worker is further. An ended restore stops this task.
    async fn save(&self, has_stopped: bool) -> Result<(), Failure> {
        let own = self.progress.lock().clone();
        let position = |it: &RestoreProgress| (it.state as u8, it.next_key.clone());
        let store = |history: &mut History| {
            let stored =
                history.restore.as_mut().filter(|it| it.id == self.restore.id && it.is_running());
            let Some(stored) = stored else { return Ok(false) };
            self.removals.fetch_max(history.removals, Ordering::Relaxed);
            if position(&own) >= position(&stored.progress) {
                stored.progress.clone_from(&own);
            }
            if has_stopped && stored.is_cancelled && stored.is_running() {
                (stored.progress.state, stored.progress.error) = (RestoreState::Cancelled, None);
            }
            if !stored.is_running()
                && let Selection::Keys(keys) = &mut stored.selection
            {
                keys.clear();
            }
            Ok(!stored.is_cancelled)
        };
        if !self.context.client.change_history(self.bucket, store).await?.0 {
            self.stop.request();
        }
        Ok(())
    }
}

//! Restores the bucket with its settings, and compares the result with the source.

use super::history::Source;
use super::session::Session;
use super::state::{self, OBJECT_LOCK, Settings, Versions, When};
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_flow::history::{RestorePlan, SettingOutcome, StartedRestore, restore_with_settings};
use ashlar_types::history::{Restore, RestoreProgress, RestoreState, Selection};
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{BucketSetting, Versioning};

/// Counts the verified restores that changed a key.
pub(super) const RESTORES: &str = "restores";
/// Only the first attempt can fall into the time of the faults.
const ATTEMPTS_MAX: u32 = 3;

/// Returns the versions after the restore.
pub(super) async fn run(session: &Session, source: &Source) -> Result<Versions> {
    session.settle().await;
    let settings = restorable(&source.state.settings, &state::read_settings(session).await?);
    let before = used_bytes(session).await?;
    let id = start(session, source).await?;
    let ended = await_end(session).await?.context("the restore is lost")?;
    let RestoreProgress { written, deleted, conflicts, failed, .. } = ended.progress;
    let is_finished = ended.id == id && ended.progress.state == RestoreState::Finished;
    ensure!(is_finished && conflicts + failed == 0, "the restore {id} has ended as {ended:?}");
    let after = used_bytes(session).await?;
    ensure!(after <= before, "the restore has grown the bucket from {before} to {after} bytes");
    state::compare(&state::read_settings(session).await?, &settings)
        .context("a setting is not restored")?;
    let versions = state::read_versions(session, None).await?;
    let wanted = state::current_objects(&source.state.versions);
    state::compare(&state::current_objects(&versions), &wanted)
        .context("an object is not restored")?;
    session.count(RESTORES, usize::from(written + deleted > 0));
    Ok(versions)
}

/// Returns the restore's id. The command is repeated only if it reports a failure that a fault can explain.
async fn start(session: &Session, source: &Source) -> Result<u64> {
    let mut attempts = 1;
    loop {
        let damaged = state::read_settings(session).await?;
        match start_once(session, source.when.clone()).await {
            Ok(started) => {
                check_named(&started.settings, &source.state.settings, &damaged)?;
                return Ok(started.restore.id);
            }
            Err(error) if session.can_fail() && attempts < ATTEMPTS_MAX => {
                session.note_unknown(&format!("a restore: {error:#}"));
            }
            Err(error) => return Err(error.context("the restore does not start")),
        }
        session.settle().await;
        await_end(session).await?;
        attempts += 1;
    }
}

async fn start_once(session: &Session, when: When) -> Result<StartedRestore> {
    let root = format!("arn:aws:iam::{FIRST_ACCOUNT}:root");
    let plan = RestorePlan::new(when.point, when.name, Selection::Prefix(String::new()), root);
    let starting = session.ask_once(move |it, bucket| async move {
        Ok(Box::pin(restore_with_settings(&it.auth, None, &bucket, plan)).await?)
    });
    let started = starting.await?;
    if let Some(failed) = started.settings.iter().find(|outcome| outcome.error.is_some()) {
        bail!("{failed:?}");
    }
    Ok(started)
}

/// Waits until no restore runs, and returns the latest.
async fn await_end(session: &Session) -> Result<Option<Box<Restore>>> {
    let waiting = session.ask(|it, bucket| async move {
        let history = it.client.history(&bucket).await?;
        ensure!(history.running_restore().is_none(), "{:?}", history.restore);
        Ok(history.restore)
    });
    waiting.await.context("the restore does not end")
}

async fn used_bytes(session: &Session) -> Result<u64> {
    let reading =
        session.ask(|it, bucket| async move { Ok(it.client.usage(bucket.row.bucket).await?) });
    reading.await.map(|usage| usage.bytes + usage.uploading)
}

/// The restore must name every setting that has changed since its source.
fn check_named(outcomes: &[SettingOutcome], source: &Settings, damaged: &Settings) -> Result<()> {
    for id in source.keys().chain(damaged.keys()) {
        let is_named = outcomes.iter().any(|outcome| outcome.setting.name == id.name());
        ensure!(is_named || source.get(id) == damaged.get(id), "the restore does not name {id:?}");
    }
    Ok(())
}

/// The source's settings, except that object lock stays enabled and versioning can only be suspended.
fn restorable(source: &Settings, damaged: &Settings) -> Settings {
    let mut settings = source.clone();
    if damaged.contains_key(&OBJECT_LOCK) {
        settings
            .entry(OBJECT_LOCK)
            .or_insert(SettingValue::Stored(BucketSetting::ObjectLock(None)));
        settings.insert(SettingId::Versioning, SettingValue::Versioning(Versioning::On));
    } else if damaged.contains_key(&SettingId::Versioning) {
        settings
            .entry(SettingId::Versioning)
            .or_insert(SettingValue::Versioning(Versioning::Suspended));
    }
    settings
}

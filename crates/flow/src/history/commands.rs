//! Starts and cancels a restore.

use super::settings::{ChangedSetting, SettingOutcome, changed_settings, restore_settings};
use crate::replicate::Replicator;
use ashlar_auth::Auth;
use ashlar_client::{Client, Failure};
use ashlar_host::Host;
use ashlar_s3::history::compact_time;
use ashlar_types::history::{
    Destination, History, HistoryRefusal, Origin, Point, Restore, Selection, Snapshot,
};
use ashlar_types::{Bucket, Refusal, UNDO_VERSIONS};
use futures::FutureExt as _;
use std::time::Duration;

/// A restore can be undone for this long, or for the length of the window if that is longer.
const UNDO_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;
/// Only this many restores can be undone, so that their snapshots leave places for others.
const UNDO_SNAPSHOTS_MAX: usize = 100;
const CANCEL_WAIT: Duration = Duration::from_secs(10);
const CANCEL_POLL: Duration = Duration::from_millis(200);

/// What to restore.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RestorePlan {
    /// The state.
    pub source: Point,
    /// Its name or time.
    pub source_name: String,
    /// The keys.
    pub selection: Selection,
    /// Where to put copies. `None` restores in place.
    pub destination: Option<Destination>,
    /// The caller's ARN.
    pub principal: String,
    /// Whether [`restore_with_settings`] also restores the bucket's settings. It is true by default; a copy ignores it.
    pub settings: bool,
    /// The changes of settings that were authorised. Any other is reported as failed. `None`, the default, allows all.
    pub authorized_settings: Option<Vec<ChangedSetting>>,
    /// The undo snapshot of an earlier restore, to use instead of a new one. Keys that changed after it are skipped.
    pub undo: Option<Snapshot>,
    /// Whether the oldest undo snapshots may be removed, which erases history. It is true by default.
    pub may_remove_snapshots: bool,
}

/// The result of [`restore_with_settings`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StartedRestore {
    /// The job that restores the objects.
    pub restore: Restore,
    /// What was done with each setting that differed.
    pub settings: Vec<SettingOutcome>,
    /// The objects and settings before any setting was restored.
    pub settings_undo: Option<Snapshot>,
}

impl RestorePlan {
    /// A restore in place, requested by `principal`.
    pub fn new(
        source: Point,
        source_name: String,
        selection: Selection,
        principal: String,
    ) -> Self {
        Self {
            source,
            source_name,
            selection,
            destination: None,
            principal,
            settings: true,
            authorized_settings: None,
            undo: None,
            may_remove_snapshots: true,
        }
    }

    fn check(&self, history: &History) -> Result<(), HistoryRefusal> {
        if history.running_restore().is_some() {
            return Err(HistoryRefusal::RestoreRunning);
        }
        if let Some(undo) = self.undo.as_ref().filter(|it| history.past(it.point()).is_none()) {
            return Err(HistoryRefusal::NoSuchSnapshot(undo.name.clone()));
        }
        let exists = match self.source {
            Point::Snapshot(_) | Point::Pinned { .. } => history.past(self.source).is_some(),
            Point::Time(time_ms) => history.since_ms.is_some_and(|since_ms| since_ms <= time_ms),
        };
        if exists { Ok(()) } else { Err(HistoryRefusal::NoSuchSnapshot(self.source_name.clone())) }
    }

    async fn check_now(&self, client: &Client, bucket: &Bucket) -> Result<(), Failure> {
        if matches!(self.selection, Selection::Keys(_)) {
            client.await_versions(UNDO_VERSIONS).await?;
        }
        self.check(&client.history(bucket).await?).map_err(refused)
    }
}

/// Restores the bucket's settings if [`RestorePlan::settings`] is set, and then starts restoring its objects.
///
/// The job's own snapshot follows the settings, so it cancels the batches that removed lifecycle rules still have in flight.
pub async fn restore_with_settings(
    auth: &Auth,
    replicator: Option<&Replicator>,
    bucket: &Bucket,
    plan: RestorePlan,
) -> Result<StartedRestore, Failure> {
    let (client, mut settings, mut settings_undo) = (auth.client(), Vec::new(), None);
    if plan.settings && plan.destination.is_none() {
        plan.check_now(client, bucket).await?;
        let changed = changed_settings(auth, bucket, plan.source).await?;
        if changed.iter().any(|setting| setting.is_restorable) {
            settings_undo = Some(undo_snapshot(client, bucket, &plan, "before-settings").await?);
        }
        // Also without a difference, because an interrupted restore may not have reached all ranges and gateways.
        let authorized = plan.authorized_settings.as_deref();
        settings =
            restore_settings(auth, replicator, bucket, plan.source, &plan.principal, authorized)
                .boxed()
                .await?;
    }
    let started = start_restore(auth.host(), client, bucket, plan).boxed().await;
    let restore = started.map_err(|failure| match &settings_undo {
        None => failure,
        Some(Snapshot { name, .. }) => Failure::Unknown {
            reason: format!(
                "settings were changed, and the snapshot {name} has their previous values; repeat the restore for the objects: {failure}"
            ),
        },
    })?;
    Ok(StartedRestore { restore, settings, settings_undo })
}

/// Stores the job, which the root leader then runs. A restore in place first takes the snapshot that undoes it.
pub async fn start_restore(
    host: &Host,
    client: &Client,
    bucket: &Bucket,
    plan: RestorePlan,
) -> Result<Restore, Failure> {
    plan.check_now(client, bucket).await?;
    let mut restore = Restore::new(host.random.next_u64(), plan.source, plan.selection.clone());
    (restore.source_name, restore.principal) = (plan.source_name.clone(), plan.principal.clone());
    (restore.destination, restore.started_ms) = (plan.destination.clone(), client.write_time_ms());
    restore.undo = match (&plan.destination, &plan.undo) {
        (Some(_), _) => None,
        (None, Some(earlier)) => Some(earlier.clone()),
        (None, None) => Some(undo_snapshot(client, bucket, &plan, "before-restore").await?),
    };
    let taken = restore.undo.as_ref().filter(|_| plan.undo.is_none()).map(|undo| undo.number);
    let store = |history: &mut History| {
        let checked = plan.check(history);
        match checked {
            Ok(()) => history.restore = Some(Box::new(restore.clone())),
            Err(_) => history.remove_snapshots(|snapshot| Some(snapshot.number) == taken),
        }
        Ok(checked)
    };
    client.change_history(bucket, store).await?.0.map_err(refused)?;
    Ok(restore)
}

async fn undo_snapshot(
    client: &Client,
    bucket: &Bucket,
    plan: &RestorePlan,
    label: &str,
) -> Result<Snapshot, Failure> {
    // Whatever became of the snapshot, no restore has started.
    let not_started = |failure| match failure {
        Failure::Unknown { reason } => Failure::Unavailable { reason },
        other => other,
    };
    let make_room = |history: &mut History| {
        remove_oldest_undo_snapshots(history, plan);
        Ok(())
    };
    let ((), history) = client.change_history(bucket, make_room).await.map_err(not_started)?;
    let now_ms = client.write_time_ms();
    let base = format!("{label}-{}", compact_time(now_ms));
    let (mut name, mut count) = (base.clone(), 1);
    while history.snapshots.iter().any(|snapshot| snapshot.name == name) {
        count += 1;
        name = format!("{base}-{count}");
    }
    let expires_ms = now_ms.saturating_add(history.keep_ms.max(UNDO_KEPT_MS));
    Box::pin(client.create_snapshot(bucket, &name, Origin::Restore { expires_ms }))
        .await
        .map_err(not_started)
}

fn remove_oldest_undo_snapshots(history: &mut History, plan: &RestorePlan) {
    if !plan.may_remove_snapshots {
        return;
    }
    let is_undo = |it: &&Snapshot| matches!(it.origin, Origin::Restore { .. });
    let surplus = history.complete().rev().filter(is_undo).skip(UNDO_SNAPSHOTS_MAX - 1);
    let unused = surplus.filter(|it| !history.is_in_use(it) && plan.source != it.point());
    let numbers: Vec<u64> = unused.map(|snapshot| snapshot.number).collect();
    history.remove_snapshots(|snapshot| numbers.contains(&snapshot.number));
}

fn refused(refusal: HistoryRefusal) -> Failure {
    Failure::Refused(Refusal::History(refusal))
}

/// Asks the running restore to stop, waits briefly until it has, and returns the latest restore. What it has changed stays.
pub async fn cancel_restore(
    host: &Host,
    client: &Client,
    bucket: &Bucket,
) -> Result<Option<Restore>, Failure> {
    let cancel = |history: &mut History| {
        if let Some(restore) = history.restore.as_mut().filter(|restore| restore.is_running()) {
            restore.is_cancelled = true;
        }
        Ok(())
    };
    let (mut history, began) = (client.change_history(bucket, cancel).await?.1, host.clock.now());
    while history.running_restore().is_some_and(|restore| restore.is_cancelled)
        && host.clock.now() - began < CANCEL_WAIT
    {
        host.clock.sleep(CANCEL_POLL).await;
        let Ok(now) = client.history(bucket).await else { break };
        history = now;
    }
    Ok(history.restore.map(|restore| *restore))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_snapshots_are_removed_only_with_permission_and_never_the_source() {
        let (mut history, origin) = (History::default(), Origin::Restore { expires_ms: 0 });
        for index in 0..2 * UNDO_SNAPSHOTS_MAX {
            history.begin_snapshot(&format!("s{index}"), origin, 0).unwrap();
            history.snapshots[index].is_complete = true;
        }
        let (source, all) = (history.snapshots[0].point(), Selection::Prefix(String::new()));
        let mut plan = RestorePlan::new(source, String::new(), all, String::new());
        for (may_remove, left) in [(false, 2 * UNDO_SNAPSHOTS_MAX), (true, UNDO_SNAPSHOTS_MAX)] {
            plan.may_remove_snapshots = may_remove;
            remove_oldest_undo_snapshots(&mut history, &plan);
            assert_eq!((history.snapshots.len(), history.snapshots[0].point()), (left, source));
        }
    }
}

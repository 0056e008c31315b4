//! Starts and cancels a restore.

use ashlar_client::{Client, Failure};
use ashlar_host::Host;
use ashlar_s3::history::compact_time;
use ashlar_types::history::{
    Destination, History, HistoryRefusal, Origin, Point, Restore, Selection, Snapshot,
};
use ashlar_types::{Bucket, Refusal};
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
}

impl RestorePlan {
    /// A restore in place, requested by `principal`.
    pub fn new(
        source: Point,
        source_name: String,
        selection: Selection,
        principal: String,
    ) -> Self {
        Self { source, source_name, selection, destination: None, principal }
    }
}

/// Stores the job, which the root leader then runs. A restore in place first takes the snapshot that undoes it.
pub async fn start_restore(
    host: &Host,
    client: &Client,
    bucket: &Bucket,
    plan: RestorePlan,
) -> Result<Restore, Failure> {
    let RestorePlan { source, source_name, selection, destination, principal } = plan;
    let check = |history: &History| {
        if history.running_restore().is_some() {
            return Err(HistoryRefusal::RestoreRunning);
        }
        let exists = match source {
            Point::Snapshot(_) | Point::Pinned { .. } => history.past(source).is_some(),
            Point::Time(time_ms) => history.since_ms.is_some_and(|since_ms| since_ms <= time_ms),
        };
        if exists { Ok(()) } else { Err(HistoryRefusal::NoSuchSnapshot(source_name.clone())) }
    };
    let (history, started_ms) = (client.history(bucket).await?, client.write_time_ms());
    check(&history).map_err(|refusal| Failure::Refused(Refusal::History(refusal)))?;
    let undo =
        match destination {
            // Whatever became of the snapshot, no restore has started.
            None => Some(undo_snapshot(client, bucket, source, started_ms).await.map_err(
                |failure| match failure {
                    Failure::Unknown { reason } => Failure::Unavailable { reason },
                    other => other,
                },
            )?),
            Some(_) => None,
        };
    let mut restore = Restore::new(host.random.next_u64(), source, selection);
    restore.source_name.clone_from(&source_name);
    (restore.destination, restore.undo) = (destination, undo);
    (restore.principal, restore.started_ms) = (principal, started_ms);
    let undo_number = restore.undo.as_ref().map(|undo| undo.number);
    let store = |history: &mut History| {
        let checked = check(history);
        match checked {
            Ok(()) => history.restore = Some(Box::new(restore.clone())),
            Err(_) => history.remove_snapshots(|snapshot| Some(snapshot.number) == undo_number),
        }
        Ok(checked)
    };
    let (checked, _) = client.change_history(bucket, store).await?;
    checked.map_err(|refusal| Failure::Refused(Refusal::History(refusal)))?;
    Ok(restore)
}

async fn undo_snapshot(
    client: &Client,
    bucket: &Bucket,
    source: Point,
    now_ms: u64,
) -> Result<Snapshot, Failure> {
    let remove_oldest = |history: &mut History| {
        let is_undo = |it: &&Snapshot| matches!(it.origin, Origin::Restore { .. });
        let surplus = history.complete().rev().filter(is_undo).skip(UNDO_SNAPSHOTS_MAX - 1);
        let unused =
            surplus.filter(|it| !history.is_in_use(it) && source != Point::Snapshot(it.number));
        let numbers: Vec<u64> = unused.map(|snapshot| snapshot.number).collect();
        history.remove_snapshots(|snapshot| numbers.contains(&snapshot.number));
        Ok(())
    };
    let ((), history) = client.change_history(bucket, remove_oldest).await?;
    let base = format!("before-restore-{}", compact_time(now_ms));
    let (mut name, mut count) = (base.clone(), 1);
    while history.snapshots.iter().any(|snapshot| snapshot.name == name) {
        count += 1;
        name = format!("{base}-{count}");
    }
    let expires_ms = now_ms.saturating_add(history.keep_ms.max(UNDO_KEPT_MS));
    Box::pin(client.create_snapshot(bucket, &name, Origin::Restore { expires_ms })).await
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

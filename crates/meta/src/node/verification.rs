//! Background work that keeps a start short: verifies the snapshots and log files that it has not read, and indexes the log.

use super::inner::Inner;
use crate::replica::machine::State;
use ashlar_host::TaskKind;
use ashlar_wal::Job;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the log is checked for newly sealed files.
const LOG_PERIOD: Duration = Duration::from_secs(1);
/// Keeps a stall of the disk from postponing the next file for many times as long.
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) fn start(inner: &Arc<Inner>) {
    let maintaining = Box::pin(maintain_log(Arc::downgrade(inner)));
    let _maintaining =
        inner.host.tasks.spawn(TaskKind::Background("maintain the log"), maintaining);
    let states = inner.wal.groups().into_iter().filter_map(|range| inner.replicas.state_of(range));
    let pending = states.filter(|state| state.newest().is_some_and(|file| !file.is_verified));
    let pending: Vec<_> = pending.map(|state| Arc::downgrade(&state)).collect();
    if !pending.is_empty() {
        let verifying = Box::pin(run(Arc::downgrade(inner), pending));
        let _verifying =
            inner.host.tasks.spawn(TaskKind::Background("verify snapshots"), verifying);
    }
}

/// Limits verification to a tenth of the time, because requests share the disk and the CPU.
fn pause_after_verifying(elapsed: Duration) -> Duration {
    (elapsed * 9).min(PAUSE_MAX)
}

/// Indexing may take half of the time, because it must keep up with writes.
async fn maintain_log(node: Weak<Inner>) {
    while let Some(inner) = node.upgrade().filter(|inner| !inner.has_ended()) {
        let (host, wal) = (inner.host.clone(), inner.wal.clone());
        drop(inner);
        let began = host.clock.now();
        let job = host.tasks.run_blocking(move || wal.maintain()).await;
        let elapsed = host.clock.now() - began;
        let pause = match job {
            Some(Job::Index) => elapsed,
            Some(Job::Verify) => pause_after_verifying(elapsed),
            None => LOG_PERIOD,
        };
        host.clock.tick(pause).await;
    }
}

/// Verifies one snapshot at a time.
async fn run(node: Weak<Inner>, states: Vec<Weak<State>>) {
    for state in states {
        let Some(inner) = node.upgrade().filter(|inner| !inner.has_ended()) else { return };
        let Some(state) = state.upgrade() else { continue };
        let (host, range) = (inner.host.clone(), state.range);
        drop(inner);
        let began = host.clock.now();
        if let Err(error) = host.tasks.run_blocking(move || state.verify_snapshot()).await {
            tracing::error!(%range, %error, "snapshot verification failed; writing a replacement");
        }
        host.clock.sleep(pause_after_verifying(host.clock.now() - began)).await;
    }
}

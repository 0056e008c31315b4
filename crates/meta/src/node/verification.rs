//! Background work that keeps a start short: verifies the snapshots and log files that it has not read, and indexes the log.

use super::Inner;
use crate::machine::State;
use ashlar_host::TaskKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the log is checked for newly sealed files.
const LOG_PERIOD: Duration = Duration::from_secs(1);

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

/// Uses the disk at most half of the time.
async fn maintain_log(node: Weak<Inner>) {
    while let Some(inner) = node.upgrade().filter(|inner| !inner.has_ended()) {
        let (host, wal) = (inner.host.clone(), inner.wal.clone());
        drop(inner);
        let began = host.clock.now();
        let has_worked = host.tasks.run_blocking(move || wal.maintain()).await;
        host.clock.sleep(if has_worked { host.clock.now() - began } else { LOG_PERIOD }).await;
    }
}

/// Reads one file at a time and then pauses for as long, because the log shares the disk.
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
        host.clock.sleep(host.clock.now() - began).await;
    }
}

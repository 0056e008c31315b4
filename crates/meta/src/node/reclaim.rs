//! Frees the space that deleted rows take in the snapshots and logs of idle ranges.
//!
//! A busy range gets a snapshot when its log outgrows the last one. Deletions add little to the log, so that rule alone would keep
//! the deleted rows indefinitely.

use super::inner::Inner;
use crate::group::Group;
use crate::raft::WatchReceiver;
use std::collections::BTreeMap;
use std::io;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(15);
/// A range is idle if its log changes by less than this in a period.
const IDLE_BYTES_MAX: u64 = 256 << 10;
/// A snapshot or purge must free at least this much.
const GAIN_BYTES_MIN: u64 = 256 << 10;
/// Limits measuring to a fifth of the time.
const PAUSE_FACTOR: u32 = 4;

/// Runs until the node stops.
pub(super) async fn run(node: Weak<Inner>) {
    let running = || node.upgrade().filter(|inner| !inner.has_ended());
    let mut before = BTreeMap::new();
    while let Some(host) = running().map(|inner| inner.host.clone()) {
        host.clock.sleep(PERIOD).await;
        let Some(wal) = running().map(|inner| inner.wal.clone()) else { return };
        let sizes = wal.groups().into_iter().map(|range| (range, wal.live_bytes(range)));
        let now: BTreeMap<_, _> = sizes.collect();
        host.tasks.run_blocking(move || wal.trim()).await;
        for (range, bytes) in &now {
            let is_idle =
                before.get(range).is_some_and(|&then| bytes.abs_diff(then) < IDLE_BYTES_MAX);
            let group = running().filter(|_| is_idle).and_then(|inner| inner.group(*range));
            let Some(group) = group.filter(|group| may_shrink(group, *bytes)) else { continue };
            let began = host.clock.now();
            if let Err(error) = shrink(&group).await {
                tracing::debug!(%range, %error, "cannot reclaim the range's space; will retry");
            }
            drop(group);
            host.clock.sleep(((host.clock.now() - began) * PAUSE_FACTOR).min(PERIOD)).await;
        }
        before = now;
    }
}

fn may_shrink(group: &Group, log_bytes: u64) -> bool {
    let (stored, churn) =
        (group.state.stored_bytes(), group.state.churn_bytes.load(Ordering::Relaxed));
    log_bytes >= stored + GAIN_BYTES_MIN || churn.min(stored) >= gain_bytes(stored)
}

fn gain_bytes(stored: u64) -> u64 {
    (stored / 4).max(GAIN_BYTES_MIN)
}

async fn shrink(group: &Group) -> io::Result<()> {
    purge_to_snapshot(group).await?;
    let state = group.state.clone();
    let (stored, churn) = (state.stored_bytes(), state.churn_bytes.load(Ordering::Relaxed));
    let gain = gain_bytes(stored);
    if churn.min(stored) < gain || state.is_building() || !state.may_build() {
        return Ok(());
    }
    let tasks = &group.state.host.tasks;
    if tasks.run_blocking(move || state.is_smaller_than(stored - gain)).await? {
        // The churn is kept, so a snapshot that fails or gets no turn is requested again.
        return group.raft.trigger().snapshot().await.map_err(io::Error::other);
    }
    group.state.churn_bytes.fetch_sub(churn, Ordering::Relaxed);
    Ok(())
}

/// Purges the entries that are kept below the snapshot for slow followers, if they outweigh the snapshot.
async fn purge_to_snapshot(group: &Group) -> io::Result<()> {
    let state = &group.state;
    let metrics = group.raft.metrics().borrow_watched().clone();
    let Some(last) = metrics.snapshot.filter(|&last| Some(last) > metrics.purged) else {
        return Ok(());
    };
    // Before its first snapshot, a new child range reports the position of the split.
    if state.newest().is_none()
        || state.wal.live_bytes(group.range) < state.stored_bytes() + GAIN_BYTES_MIN
    {
        return Ok(());
    }
    group.raft.trigger().purge_log(last.index).await.map_err(io::Error::other)
}

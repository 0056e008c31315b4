//! Periodic background work for a node's replicas and their shared store.
//!
//! [`run`] visits each awake group, and a few sleeping ones. It triggers snapshots, restores voting
//! after a torn tail, drives membership changes, restarts stopped groups and updates metrics. Two
//! other tasks compact the store and measure free space.

use super::inner::Inner;
use super::{agreement, free_space};
use crate::group::Group;
use crate::group::replicas::show_leader;
use crate::membership::members;
use ashlar_map::TIDY_PERIOD;
use ashlar_types::RangeId;
use ashlar_wal::GroupHealth;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between rounds.
const PERIOD: Duration = Duration::from_millis(250);
/// How long a replica with a torn tail waits for a leader before voting anyway. If all nodes lose
/// power together, every tail may be torn; none of those was acknowledged, and an election must be
/// possible.
const TORN_TAIL_TIMEOUT: Duration = Duration::from_secs(4);

/// Up to this many ranges may each keep the configured amount of log. More ranges share the same
/// total, because every entry costs memory and startup time.
const RANGES_IN_FULL: u64 = 32;
/// New inline content extends a log by at most this many times the configured size. By default, that is the size of a full range.
const NEW_CONTENT_FACTOR: u64 = 4;

/// Sleeping replicas are checked in turn, this many per period, for example for a snapshot that has failed verification.
const SLEEPERS_PER_PERIOD: usize = 8;

/// Chooses the sleeping replicas to check.
struct Sweep {
    cursor: RangeId,
    /// Whether this node is low on space, and the peers that are.
    low_on_space: (bool, BTreeSet<u64>),
    full_rounds: u8,
}

impl Sweep {
    fn advance(&mut self, inner: &Inner) -> Vec<RangeId> {
        let low_on_space = (inner.room.is_short(), inner.sender.heartbeats.short_of_room());
        if low_on_space != self.low_on_space {
            // A range counts as full after two checks.
            (self.low_on_space, self.full_rounds) = (low_on_space, 2);
        }
        let count = if self.full_rounds > 0 { usize::MAX } else { SLEEPERS_PER_PERIOD };
        self.full_rounds = self.full_rounds.saturating_sub(1);
        let ranges = inner.roster.asleep_after(self.cursor, count);
        self.cursor = ranges.last().copied().unwrap_or(self.cursor);
        ranges
    }
}

/// Runs until the node is gone or stops.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut sweep =
        Sweep { cursor: RangeId::ROOT, low_on_space: (false, BTreeSet::new()), full_rounds: 0 };
    for look in 0_usize.. {
        let Some(inner) = node.upgrade() else { return };
        if inner.has_ended() {
            return;
        }
        let early =
            free_space::due_snapshot(&inner.room, &inner.replicas, inner.snapshot_log_bytes);
        inner.wake(early);
        let (mut groups, asleep) = (inner.awake_groups(), inner.roster.asleep_count());
        metrics::gauge!("ashlar_raft_sleeping_replicas")
            .set(f64::from(u32::try_from(asleep).unwrap_or(u32::MAX)));
        let log_bytes = log_bytes_each(inner.snapshot_log_bytes, groups.len() + asleep);
        groups.extend(sweep.advance(&inner).into_iter().filter_map(|range| inner.group(range)));
        for group in by_turns(groups, look) {
            maintain(&inner, &group, early == Some(group.range), log_bytes).await;
        }
        inner.open_due_soon();
        let clock = inner.host.clock.clone();
        drop(inner);
        clock.tick(PERIOD).await;
    }
}

/// Compacts the key-value store periodically, until the node stops.
pub(crate) async fn tidy(node: Weak<Inner>) {
    loop {
        let Some(clock) = node.upgrade().map(|inner| inner.host.clock.clone()) else { return };
        clock.tick(TIDY_PERIOD).await;
        let Some(inner) = node.upgrade().filter(|inner| !inner.has_ended()) else { return };
        let Some(map) = inner.map() else { return };
        let tasks = inner.host.tasks.clone();
        drop(inner);
        if let Err(error) = tasks.run_blocking(move || map.tidy()).await {
            tracing::warn!(%error, "cannot compact the metadata store; listings may be slower until a retry succeeds");
        }
    }
}

/// Measures free space until the node stops. Has its own task, because the call may block on a hung
/// disk.
pub(crate) async fn watch_free_space(node: Weak<Inner>) {
    loop {
        let Some(inner) = node.upgrade().filter(|inner| !inner.has_ended()) else { return };
        let (host, dir) = (inner.host.clone(), inner.dir.clone());
        drop(inner);
        let disk = host.disk.clone();
        let usage = host.tasks.run_blocking(move || disk.usage(&dir)).await;
        // If the measurement fails, the previous low-space state is kept.
        if let Some(inner) = node.upgrade() {
            let stored_bytes = inner.roster.stored_bytes(&inner.replicas);
            match usage {
                Ok(usage) => inner.room.note(usage.free_bytes, stored_bytes),
                Err(_) => inner.room.lift_allowance(),
            }
        }
        host.clock.tick(PERIOD).await;
    }
}

/// Rotates the order each round. Snapshot permits go to the first groups that request them, so a
/// fixed order could starve the last ones.
fn by_turns<T>(mut all: Vec<T>, look: usize) -> Vec<T> {
    let first = look % all.len().max(1);
    all.rotate_left(first);
    all
}

/// The log size that triggers a snapshot on a node with this many ranges.
fn log_bytes_each(configured: u64, ranges: usize) -> u64 {
    let ranges = u64::try_from(ranges).unwrap_or(u64::MAX);
    configured.saturating_mul(RANGES_IN_FULL) / ranges.max(RANGES_IN_FULL)
}

/// The size of log that causes a snapshot. Replacing a snapshot frees nothing of new inline content, so that does not count.
fn log_limit(configured: u64, snapshot_bytes: Option<u64>, new_content_bytes: u64) -> u64 {
    let extension = new_content_bytes.min(configured.saturating_mul(NEW_CONTENT_FACTOR));
    snapshot_bytes.map_or(configured, |bytes| bytes.max(configured).saturating_add(extension))
}

/// Does one round of work for a group. `is_early` requests a snapshot regardless of log size.
/// `log_bytes` is the minimum log size that triggers one.
async fn maintain(inner: &Arc<Inner>, group: &Arc<Group>, is_early: bool, log_bytes: u64) {
    let leads = group.leader() == Some(inner.node);
    show_leader(group, leads);
    group.load.look(inner.host.clock.now(), leads);
    if let Some(why) = group.state.outgrown() {
        inner.note_outgrown(group.range, why);
    }
    if let Some(why) = group.stopped() {
        return inner.schedule_restart(group, &why);
    }
    if group.is_asleep() && !inner.may_sleep(group) {
        group.wake();
    }
    inner.roster.note_size(group.range, group.size_bytes());
    agreement::schedule(inner, group);
    // Without a torn tail, `allow_votes` itself checks all remaining conditions.
    if group.health != GroupHealth::TornTail
        || waits_in_vain(group.health, group.silence(), members::is_alone(group, inner.node))
    {
        group.allow_votes();
    }
    group.note_full(free_space::is_full(&inner.room, &inner.sender, group));
    members::reconcile_members(&inner.sender, &inner.directory, group);
    group.forget_arriving();
    let size = group.state.newest().map(|file| file.length);
    let grown = group.state.log_bytes.load(Ordering::Relaxed);
    let is_due = is_early
        || grown > log_limit(log_bytes, size, group.state.new_content.bytes())
        || group.state.has_failed_snapshot()
        || members::waits_for_newer(inner.node, group)
        || inner.wants_proof(&group.state)
        || inner.host.random.rarely("snapshot-early");
    if is_due
        && group.state.may_build()
        && let Err(error) = group.raft.trigger().snapshot().await
    {
        tracing::warn!(range = %group.range, %error, "cannot take a snapshot: the range is stopped on this node");
    }
}

/// Whether no leader will repair a torn tail, because there is no other voter or no appends arrive.
/// The stored vote is no evidence: it still names the leader from before the power loss.
fn waits_in_vain(health: GroupHealth, silence: Duration, is_alone: bool) -> bool {
    health == GroupHealth::TornTail && (is_alone || silence > TORN_TAIL_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_many_small_ranges_have_no_more_log_than_some_do() {
        const MIB: u64 = 1 << 20;
        for ranges in [1, 9, 32] {
            assert_eq!(log_bytes_each(64 * MIB, ranges), 64 * MIB);
        }
        assert_eq!(log_bytes_each(64 * MIB, 64), 32 * MIB);
        assert_eq!(log_bytes_each(64 * MIB, 1024), 2 * MIB);
    }

    #[test]
    fn l1_each_range_is_the_first_that_is_asked_for_a_snapshot_when_it_is_its_turn() {
        let orders = [0, 1, 2, 3].map(|look| by_turns(vec!['a', 'b', 'c'], look));
        assert_eq!(orders, [['a', 'b', 'c'], ['b', 'c', 'a'], ['c', 'a', 'b'], ['a', 'b', 'c']]);
        assert!(by_turns(Vec::<char>::new(), 7).is_empty());
    }

    #[test]
    fn only_a_torn_tail_that_no_leader_mends_gives_up_waiting() {
        let longer = TORN_TAIL_TIMEOUT + PERIOD;
        assert!(waits_in_vain(GroupHealth::TornTail, longer, false));
        assert!(!waits_in_vain(GroupHealth::TornTail, TORN_TAIL_TIMEOUT, false));
        assert!(!waits_in_vain(GroupHealth::Corrupt, longer, true));
        assert!(waits_in_vain(GroupHealth::TornTail, Duration::ZERO, true));
    }
}

//! Drives the scrub of each disk, and repairs damaged shards.
//!
//! Steps are paced so that every block is verified once per cycle with little load. A damaged
//! shard, whether the scrub or a reader found it, is reconstructed from the other shards of its
//! extent and rewritten at the next step. Each step also compacts some sparse large segments.
//!
//! The metadata is not consulted: the disk's index lists the shards to verify. A shard that cannot
//! be repaired stays listed and is retried, and its damaged bytes are never served (D5).

use crate::DataNode;
use crate::copy::BLOCK_BYTES;
use ashlar_client::{Client, Column, Failure};
use ashlar_store::{Damage, SMALL_SHARD_BYTES_END, ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{DiskId, Slot, WorkKind, bug};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The bytes verified in one step.
const STEP_BYTES: u64 = 4 << 20;
/// The bounds of the step interval. The maximum limits how long damage found by readers waits for
/// repair.
const STEP_EVERY_MIN: Duration = Duration::from_millis(20);
const STEP_EVERY_MAX: Duration = Duration::from_secs(30);
/// After damage, the scrub reads up to 20 MiB/s, in at most a quarter of the disk's time.
const FAST_DELAY_MIN: Duration = Duration::from_millis(200);
/// The repairs attempted before a pause. If none succeeds, the rest wait for the next step.
const HEALED_AT_ONCE: usize = 16;

/// Reconstructs parts of a shard from the other shards of its extent.
#[async_trait]
pub trait ColumnSource: Send + Sync + 'static {
    /// Reconstructs a byte range.
    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, Failure>;
}

#[async_trait]
impl ColumnSource for Client {
    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, Failure> {
        Ok(Self::column(self, column, span).await?)
    }
}

/// Why a shard was not healed.
#[derive(Debug, thiserror::Error)]
enum HealError {
    /// The bytes at offset `from` cannot be reconstructed.
    #[error("{failure}")]
    Others { from: u64, failure: Failure },
    #[error("{0}")]
    Store(#[from] StoreError),
}

/// The repair state of a disk.
#[derive(Debug, Default)]
pub(crate) struct Healing {
    last: Option<ShardKey>,
    /// The offset at which each failed repair stopped. A retry fetches that block first, to avoid
    /// rewriting everything before it in vain.
    in_vain: BTreeMap<ShardKey, u64>,
    /// The scrub runs faster until it has completed this many passes.
    fast_until_pass: u64,
}

impl DataNode {
    /// Scrubs every disk once per cycle, including disks added later. Runs until it is dropped.
    pub async fn scrub(&self, source: &dyn ColumnSource) {
        let mut followed = self.follow_stores();
        let (mut running, mut scrubbed) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let stores = followed.borrow_and_update().clone();
            for (&disk, store) in stores.iter() {
                if scrubbed.insert(disk) {
                    running.push(self.maintain_disk(store.clone(), source));
                }
            }
            tokio::select! {
                Some(gone) = running.next() => {
                    scrubbed.remove(&gone);
                }
                changed = followed.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Finishes the current pass of every disk, without pacing.
    pub async fn scrub_once(&self, source: &dyn ColumnSource) {
        let stores = self.stores();
        let passes = stores.values().map(|store| async move {
            while !self.scrub_step(store, source).await && !store.is_index_unavailable() {}
        });
        join_all(passes).await;
    }

    async fn maintain_disk(&self, store: Store, source: &dyn ColumnSource) -> DiskId {
        let (disk, mut served) = (store.disk_id(), self.follow_stores());
        // The store's files stay open until this ends, and keep the disk from being unmounted.
        let removed = async { drop(served.wait_for(|stores| !stores.contains_key(&disk)).await) };
        tokio::select! {
            biased;
            () = removed => {
                clear_progress(disk);
                disk
            }
            disk = self.scrub_disk(store.clone(), source) => disk,
            never = Box::pin(crate::reclaim::run(&store, &*self.host.clock)) => match never {},
        }
    }

    /// Scrubs a disk until it leaves service, and returns its id.
    async fn scrub_disk(&self, store: Store, source: &dyn ColumnSource) -> DiskId {
        let (disk, clock) = (store.disk_id(), &self.host.clock);
        let mut worked = Duration::ZERO;
        while self.store(disk).is_some_and(|served| served.incarnation() == store.incarnation()) {
            clock.sleep(self.scrub_delay(&store, worked)).await;
            let began = clock.now();
            if self.is_paused(WorkKind::Scrub, None) {
                // Damage that readers find is repaired even while the scrub is paused.
                self.heal_disk(&store, source).await;
            } else {
                self.scrub_step(&store, source).await;
            }
            report_progress(&store);
            if store.holes_free_space() {
                store.compact_step(STEP_BYTES).await;
            }
            worked = clock.now() - began;
        }
        disk
    }

    /// The wait after a step that took `worked`.
    pub(crate) fn scrub_delay(&self, store: &Store, worked: Duration) -> Duration {
        let (usage, progress) = (store.usage(), store.scrub_progress());
        let used = usage.capacity.saturating_sub(usage.free);
        let usual = rest(pause(self.config.scrub_cycle, used), worked);
        // Each step retries the shards that could not be repaired, which must not become more frequent.
        let is_fast = progress.damaged == 0
            && !self.is_paused(WorkKind::Scrub, None)
            && progress.passes < self.healing(store, |healing| healing.fast_until_pass);
        if is_fast { usual.min(FAST_DELAY_MIN.max(3 * worked)) } else { usual }
    }

    /// Verifies and repairs for one step. Returns whether the pass has ended.
    async fn scrub_step(&self, store: &Store, source: &dyn ColumnSource) -> bool {
        let disk = store.disk_id().to_string();
        let step = store.scrub_step(STEP_BYTES).await;
        let verified = metrics::counter!("ashlar_scrub_bytes_total", "disk" => disk.clone());
        verified.increment(step.verified_bytes);
        let now = self.host.clock.now();
        self.scrubbed.lock().add(now, step.verified_bytes);
        for (key, damage) in &step.found {
            tracing::error!(%disk, extent = %key.extent, slot = key.slot.0, ?damage, "the scrub found damage");
            if *damage == Damage::Unreadable && bug!("unreadable-is-dropped") {
                drop(store.delete(*key).await);
            }
            if *damage == Damage::Unreadable && bug!("scrub-ends-with-a-failed-read") {
                std::future::pending::<()>().await;
            }
        }
        self.heal_disk(store, source).await;
        step.is_pass_end
    }

    /// Repairs for as long as the damage decreases or more shards prove unrepairable, because the
    /// next step may be half a minute away. Uses at most half of the disk's time.
    pub(crate) async fn heal_disk(&self, store: &Store, source: &dyn ColumnSource) {
        let clock = &self.host.clock;
        loop {
            let (began, before) = (clock.now(), store.scrub_progress().damaged);
            let has_new_failures = self.heal_some(store, source).await;
            let damaged = store.scrub_progress().damaged;
            let has_untried = self.healing(store, |it| (it.in_vain.len() as u64) < damaged);
            if !((1..before).contains(&damaged) || (has_new_failures && has_untried)) {
                return;
            }
            report_progress(store);
            clock.sleep(clock.now() - began).await;
        }
    }

    /// Returns whether a shard has proved unrepairable for the first time.
    async fn heal_some(&self, store: &Store, source: &dyn ColumnSource) -> bool {
        if !store.usage().writable {
            return false;
        }
        let mut has_new_failures = false;
        for key in self.next_to_heal(store) {
            let Ok(Some(meta)) = store.lookup(key).await else { continue };
            let missed = self.healing(store, |healing| healing.in_vain.get(&key).copied());
            match heal(store, meta, missed, source).await {
                // The shard was deleted during the repair.
                Ok(()) if matches!(store.lookup(key).await, Ok(None)) => {}
                Ok(()) => {
                    // More damage is likely, also before the scrub's position, and clients do not read parity.
                    let passes = store.scrub_progress().passes;
                    self.healing(store, |healing| healing.fast_until_pass = passes + 2);
                    metrics::counter!("ashlar_scrub_healed_total").increment(1);
                    tracing::info!(disk = %store.disk_id(), extent = %key.extent, slot = key.slot.0, "a damaged shard was healed");
                }
                Err(error) => {
                    if let HealError::Others { from, .. } = error {
                        self.healing(store, |healing| healing.in_vain.insert(key, from));
                        has_new_failures |= missed.is_none();
                    }
                    // Every step retries, so log only the first failure.
                    if missed.is_none() {
                        tracing::warn!(disk = %store.disk_id(), extent = %key.extent, slot = key.slot.0, %error, "cannot repair damaged shard; will retry");
                    }
                }
            }
        }
        has_new_failures
    }

    /// The next damaged shards in round-robin order, so that unrepairable ones do not starve the
    /// others.
    fn next_to_heal(&self, store: &Store) -> Vec<ShardKey> {
        let damaged: Vec<ShardKey> =
            store.damaged_shards().into_iter().map(|(key, _)| key).collect();
        self.healing(store, |healing| {
            healing.in_vain.retain(|key, _| damaged.binary_search(key).is_ok());
            let last = healing.last;
            let (before, behind) =
                damaged.split_at(damaged.partition_point(|&key| Some(key) <= last));
            let next: Vec<ShardKey> =
                behind.iter().chain(before).take(HEALED_AT_ONCE).copied().collect();
            healing.last = next.last().copied().or(last);
            next
        })
    }

    fn healing<T>(&self, store: &Store, look: impl FnOnce(&mut Healing) -> T) -> T {
        let mut disks = self.healing.lock();
        look(disks.entry(store.disk_id()).or_default())
    }
}

/// Updates a disk's scrub metrics. They change even while the scrub is paused: the age grows, and
/// readers find damage.
fn report_progress(store: &Store) {
    let (disk, progress) = (store.disk_id().to_string(), store.scrub_progress());
    #[expect(clippy::cast_precision_loss, reason = "a gauge is for people")]
    let damaged = progress.damaged as f64;
    metrics::gauge!("ashlar_scrub_damaged_shards", "disk" => disk.clone()).set(damaged);
    if let Some(age) = progress.verified_age_ms.map(Duration::from_millis) {
        metrics::gauge!("ashlar_scrub_verified_age_seconds", "disk" => disk).set(age.as_secs_f64());
    }
}

/// Ends the alerts about a disk that has left service. A gauge cannot be removed.
fn clear_progress(disk: DiskId) {
    metrics::gauge!("ashlar_scrub_damaged_shards", "disk" => disk.to_string()).set(0.0);
    metrics::gauge!("ashlar_scrub_verified_age_seconds", "disk" => disk.to_string()).set(0.0);
}

/// The step interval at which `used` bytes are verified within the cycle.
fn pause(cycle: Duration, used: u64) -> Duration {
    let steps = u32::try_from(used.div_ceil(STEP_BYTES)).unwrap_or(u32::MAX).max(1);
    (cycle / steps).clamp(STEP_EVERY_MIN, STEP_EVERY_MAX)
}

/// The delay after a step that took `worked`: until the next step is due, but at least as long as
/// the step, up to `pause`, to leave time for clients. A disk that is too slow overruns its cycle.
fn rest(pause: Duration, worked: Duration) -> Duration {
    pause.saturating_sub(worked).max(worked.min(pause))
}

/// Writes a shard again. The store replaces a damaged record and only compares an intact one.
/// `missed` is the offset at which the previous attempt failed.
async fn heal(
    store: &Store,
    meta: ShardMeta,
    missed: Option<u64>,
    source: &dyn ColumnSource,
) -> Result<(), HealError> {
    let ShardKey { extent, slot } = meta.key;
    let slot = if bug!("healed-as-the-first-shard") { Slot(0) } else { slot };
    let column = Column { extent, slot, pg: meta.pg, profile: meta.profile };
    if meta.length < SMALL_SHARD_BYTES_END {
        let bytes = of_others(source, column, 0..meta.length).await?;
        return Ok(store.mend_small(meta, bytes).await?);
    }
    let block = |from: u64| from..(from + BLOCK_BYTES).min(meta.length);
    // Try the failed block before reserving space.
    if let Some(from) = missed.filter(|&from| from < meta.length) {
        drop(of_others(source, column, block(from)).await?);
    }
    let mut writer = store.begin(meta).await?;
    // The commit notices only a deletion after `begin`.
    if store.lookup(meta.key).await?.is_none() {
        return Ok(());
    }
    let mut from = 0;
    while from < meta.length {
        let span = block(from);
        from = span.end;
        writer.write(good_block(store, meta.key, span, source, column).await?).await?;
    }
    writer.commit().await?;
    Ok(())
}

/// Reconstructs a block, or else reads it locally, because the disks may be damaged in different
/// blocks. The local disk comes last: a bad sector can stall it for seconds.
async fn good_block(
    store: &Store,
    key: ShardKey,
    span: Range<u64>,
    source: &dyn ColumnSource,
    column: Column,
) -> Result<Bytes, HealError> {
    match of_others(source, column, span.clone()).await {
        Ok(bytes) => Ok(bytes),
        Err(lost) => store.read(key, span.start, span.end - span.start).await.map_err(|_| lost),
    }
}

async fn of_others(
    source: &dyn ColumnSource,
    column: Column,
    span: Range<u64>,
) -> Result<Bytes, HealError> {
    let from = span.start;
    source.column(column, span).await.map_err(|failure| HealError::Others { from, failure })
}

#[cfg(test)]
#[expect(clippy::cast_precision_loss, reason = "days and bytes")]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_has_a_step_for_all_that_is_used() {
        let day = Duration::from_secs(24 * 3600);
        let ten_tib = 10 << 40;
        let steps = (14 * day).as_secs_f64() / pause(14 * day, ten_tib).as_secs_f64();
        assert!(steps * STEP_BYTES as f64 >= ten_tib as f64);
        assert_eq!(pause(14 * day, 0), STEP_EVERY_MAX);
        assert_eq!(pause(Duration::ZERO, 1 << 30), STEP_EVERY_MIN);
    }

    #[test]
    fn a_pass_keeps_its_cycle_also_where_its_steps_take_their_time() {
        let pause = Duration::from_secs(10);
        for seconds in 0..=5 {
            let worked = Duration::from_secs(seconds);
            assert_eq!(worked + rest(pause, worked), pause);
        }
        assert_eq!(rest(pause, Duration::from_secs(7)), Duration::from_secs(7));
        assert_eq!(rest(pause, Duration::from_secs(70)), pause, "clients have their part");
    }
}

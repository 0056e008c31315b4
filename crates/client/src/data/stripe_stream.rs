//! Consecutive whole stripes of an extent, read with one request for each of k shards.
//!
//! The data shards are preferred, because their cells need no decoding. A shard that fails or is late is replaced by another one
//! from the current stripe on. If k shards cannot be found that way, the stripe is read as a window, which waits and retries, and
//! the next stripe starts afresh: damage in different stripes does not add up.
//!
//! The stream has no task and no queue. The data nodes read ahead, and the sockets buffer.

use super::shard::{Frames, Home, SLOW_MAX, ShardError};
use super::shard_stream::ShardStream;
use super::window::{count_failure, local_copy, stalled_after};
use crate::Failure;
use crate::cluster::busy_disks::REFRESH_INTERVAL;
use crate::cluster::inner::Inner;
use ashlar_erasure::{Codec, Geometry};
use ashlar_types::{Extent, Slot, SlotSet, bug};
use bytes::Buf;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

type CellRead = BoxFuture<'static, (ShardStream, Result<Frames, ShardError>)>;
/// The cells of one stripe, by slot.
type Cells = Vec<Option<Frames>>;

/// Reads a run of whole stripes from k shard streams.
pub(super) struct StripeStream {
    inner: Arc<Inner>,
    pub(super) extent: Arc<Extent>,
    geometry: Geometry,
    /// The stripes that have not been returned.
    stripes: Range<u64>,
    /// The shards that delivered the previous stripe.
    shards: Vec<ShardStream>,
    failed: SlotSet,
    /// The slots that were ever hedged.
    late: SlotSet,
}

impl StripeStream {
    pub(super) fn new(
        inner: Arc<Inner>,
        extent: Arc<Extent>,
        geometry: Geometry,
        stripes: Range<u64>,
    ) -> Self {
        let (failed, late) = (SlotSet::EMPTY, SlotSet::EMPTY);
        Self { inner, extent, geometry, stripes, shards: Vec::new(), failed, late }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.stripes.is_empty()
    }

    /// The offsets in the extent and the content of the next stripe.
    pub(super) async fn next_stripe(&mut self) -> Result<(Range<u64>, Frames), Failure> {
        let from = self.stripes.start * self.geometry.stripe_bytes();
        let to = from + self.geometry.content_len(self.stripes.start);
        let frames = match self.read_cells().await {
            Some(cells) => self.content(cells)?,
            None => {
                self.shards.clear();
                self.failed = SlotSet::EMPTY;
                Box::pin(self.inner.read_window(&self.extent, from, to)).await?
            }
        };
        self.stripes.start += 1;
        Ok((from..to, frames))
    }

    /// Any k cells of the next stripe.
    async fn read_cells(&mut self) -> Option<Cells> {
        let needed = usize::from(self.extent.profile.data);
        self.avoid_slow_disks();
        let mut asked = self.open_slots();
        let open = std::mem::take(&mut self.shards);
        let mut reads: FuturesUnordered<_> =
            open.into_iter().map(|shard| self.read(shard)).collect();
        let mut cells = vec![None; usize::from(self.extent.profile.width())];
        let (timeouts, mut expired) = (self.timeouts(), 0);
        let (started, mut is_overloaded) = (self.inner.host.clock.now(), false);
        // The pending reads that others stand in for.
        let mut hedged = SlotSet::EMPTY;
        while self.shards.len() < needed {
            let possible = self.shards.len() + reads.len();
            let lacking = needed.saturating_sub(possible - hedged.count() as usize);
            if lacking > 0 {
                let spares = self.spares(asked);
                if possible + spares.len() < needed {
                    return None;
                }
                for shard in spares.into_iter().take(lacking) {
                    self.inner.hedges.read(self.inner.config.hedge_percent_max);
                    asked.insert(shard.slot);
                    reads.push(self.read(shard));
                }
            }
            // The timeout restarts with each cell, so a shard is late only in comparison with the others.
            let timeout = if is_overloaded { REFRESH_INTERVAL } else { *timeouts.get(expired)? };
            let Ok(read) = self.inner.host.clock.timeout(timeout, reads.next()).await else {
                is_overloaded = self.is_overloaded(asked, self.inner.host.clock.now() - started);
                if is_overloaded {
                    continue;
                }
                if self.may_hedge(asked, expired) {
                    metrics::counter!("ashlar_client_hedged_reads_total").increment(1);
                    hedged = self.pending(asked);
                    self.late = self.late.iter().chain(hedged.iter()).collect();
                }
                expired += 1;
                continue;
            };
            let (shard, cell) = read?;
            hedged.remove(shard.slot);
            match cell {
                Ok(cell) => {
                    cells[usize::from(shard.slot.0)] = Some(cell);
                    self.shards.push(shard);
                }
                Err(error) => {
                    count_failure(&self.extent, shard.slot, &error);
                    self.failed.insert(shard.slot);
                }
            }
        }
        self.inner.finish_overtaken(reads, self.extent.stored_cell_bytes().into());
        Some(cells)
    }

    fn read(&self, mut shard: ShardStream) -> CellRead {
        let inner = self.inner.clone();
        let reading = async move {
            let cell = shard.next_cell(&inner).await;
            (shard, cell)
        };
        reading.boxed()
    }

    fn open_slots(&self) -> SlotSet {
        self.shards.iter().map(|shard| shard.slot).collect()
    }

    /// The slots of `asked` that have neither delivered their cell nor failed.
    fn pending(&self, asked: SlotSet) -> SlotSet {
        let delivered = self.open_slots();
        asked
            .iter()
            .filter(|&slot| !delivered.contains(slot) && !self.failed.contains(slot))
            .collect()
    }

    /// Whether the pending shards and the best spare are all on busy disks, so that a hedge would only add load.
    fn is_overloaded(&self, asked: SlotSet, waited: Duration) -> bool {
        let map = self.inner.map.load();
        let Some(group) = map.groups.get(&self.extent.pg) else { return false };
        let (pending, spare) =
            (self.pending(asked), self.spares(asked).first().map(ShardStream::disk));
        self.inner.are_busy(pending.iter().flat_map(|slot| group.places(slot)).chain(spare), waited)
    }

    /// The successive waits for a cell. The first grows with the rest of the stream, as does the cost of changing shards.
    fn timeouts(&self) -> [Duration; 4] {
        let usual = self.inner.hedge_after();
        let stalled = stalled_after(usual);
        let stripes = u32::try_from(self.stripes.end - self.stripes.start).unwrap_or(u32::MAX);
        let first = usual.saturating_mul(stripes).min(stalled);
        [first, stalled - first, stalled, SLOW_MAX * 2]
    }

    /// The first hedge needs budget. The first two need enough spares to do without all pending shards: otherwise the cause is
    /// probably overload, which a hedge makes worse.
    fn may_hedge(&self, asked: SlotSet, expired: usize) -> bool {
        let spares = self.spares(asked).len();
        let suffice = self.shards.len() + spares >= usize::from(self.extent.profile.data);
        match expired {
            0 => suffice && self.inner.hedges.allow(),
            1 => suffice,
            2 => spares > 0,
            _ => false,
        }
    }

    /// Closes a shard whose disk has become slow, if there is a better one. A new stream probes the slow disks, because nothing
    /// else shows that they have recovered.
    fn avoid_slow_disks(&mut self) {
        let health = &self.inner.health;
        let is_slow = |shard: &ShardStream| health.is_slow(shard.disk());
        if self.shards.is_empty() {
            let all = self
                .extent
                .profile
                .slots()
                .filter_map(|slot| self.shard(slot, self.stripes.start + 1));
            let probes = all.filter(|shard| is_slow(shard) && health.may_probe(shard.disk()));
            let probes = probes.map(|shard| self.read(shard)).collect();
            self.inner.finish_overtaken(probes, self.extent.stored_cell_bytes().into());
        } else if let Some(index) = self.shards.iter().position(is_slow)
            && let Some(spare) = self.spares(self.open_slots()).first()
            && !is_slow(spare)
            && !self.late.contains(spare.slot)
            && !self.inner.is_on_unreachable_node(&self.inner.map.load(), spare.disk())
        {
            self.shards.swap_remove(index);
        }
    }

    /// The shards that could be read besides `asked`, the best first.
    fn spares(&self, asked: SlotSet) -> Vec<ShardStream> {
        let inner = &self.inner;
        let map = inner.map.load();
        let local = local_copy(&map, &self.extent, inner.config.node);
        let slots = self.extent.profile.slots().filter(|&slot| !asked.contains(slot));
        let mut spares: Vec<_> =
            slots.filter_map(|slot| self.shard(slot, self.stripes.end)).collect();
        spares.sort_by_cached_key(|shard| {
            (
                self.late.contains(shard.slot),
                inner.is_on_unreachable_node(&map, shard.disk()),
                inner.health.is_slow(shard.disk()),
                Some(shard.slot) != local,
            )
        });
        spares
    }

    /// A shard from the next stripe up to the stripe `end`, unless it is known to be unavailable.
    fn shard(&self, slot: Slot, end: u64) -> Option<ShardStream> {
        let Self { inner, extent, geometry, .. } = self;
        if self.failed.contains(slot) || extent.missing.contains(slot) {
            return None;
        }
        let map = inner.map.load();
        let disks = map.groups.get(&extent.pg)?.places(slot);
        let disks = disks.filter(|&disk| inner.health.is_readable(&map, disk));
        let homes = disks.filter_map(|disk| Home::of(&map, disk)).collect();
        let range = geometry.shard_offset(self.stripes.start)
            ..geometry.shard_offset(end).min(geometry.shard_bytes());
        ShardStream::new(extent.id, slot, homes, range, extent.stored_cell_bytes().into())
    }

    /// The data cells in order, without the padding of the last stripe.
    fn content(&self, mut cells: Cells) -> Result<Frames, Failure> {
        let data = self.extent.profile.data;
        let lost: Vec<_> =
            (0..data).map(Slot).filter(|slot| cells[usize::from(slot.0)].is_none()).collect();
        // With one data shard, every other shard is a copy of it.
        if data > 1 && !lost.is_empty() {
            self.decode(&mut cells, &lost)?;
        }
        let mut left =
            usize::try_from(self.geometry.content_len(self.stripes.start)).unwrap_or(usize::MAX);
        let frames = cells.into_iter().flatten().flatten().map_while(|mut frame| {
            frame.truncate(left);
            left -= frame.len();
            (!frame.is_empty()).then_some(frame)
        });
        Ok(frames.collect())
    }

    /// Adds the `lost` cells. It decodes from one frame boundary to the next, so no input is copied.
    fn decode(&self, cells: &mut Cells, lost: &[Slot]) -> Result<(), Failure> {
        let codec = Codec::new(self.extent.profile);
        let length =
            usize::try_from(self.geometry.cell_len(self.stripes.start)).unwrap_or(usize::MAX);
        let mut buffers: Vec<_> = lost.iter().map(|_| self.inner.pool.take(length)).collect();
        let mut rest: Vec<Frames> =
            cells.iter().map(|cell| cell.clone().unwrap_or_default()).collect();
        let mut at = 0;
        while let Some(run) = rest.iter().filter_map(|cell| Some(cell.front()?.len())).min() {
            let inputs: Vec<_> = rest.iter().map(|cell| Some(&cell.front()?[..run])).collect();
            let mut outputs: Vec<_> =
                buffers.iter_mut().map(|buffer| &mut buffer[at..at + run]).collect();
            if !bug!("decoded-from-nothing") {
                let decoded = codec.rebuild(&inputs, lost, &mut outputs);
                decoded.map_err(|error| {
                    Failure::protocol(format!("cannot decode a stripe: {error}"))
                })?;
            }
            for cell in &mut rest {
                match cell.front_mut() {
                    Some(frame) if frame.len() > run => frame.advance(run),
                    _ => drop(cell.pop_front()),
                }
            }
            at += run;
        }
        metrics::counter!("ashlar_client_decoded_cells_total").increment(lost.len() as u64);
        for (slot, buffer) in lost.iter().zip(buffers) {
            cells[usize::from(slot.0)] = Some(Frames::from([buffer.freeze()]));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::window::geometry;
    use crate::data::window::tests::client_and_extent;
    use ashlar_types::DiskId;

    #[tokio::test(start_paused = true)]
    async fn shards_on_unreachable_nodes_are_asked_last() {
        let (inner, extent) = client_and_extent(&[0, 2]).await;
        let geometry = geometry(&extent).unwrap();
        let stream = StripeStream::new(inner, Arc::new(extent), geometry, 0..4);
        let order = Vec::from_iter(stream.spares(SlotSet::EMPTY).iter().map(|shard| shard.slot.0));
        assert_eq!(order, [1, 3, 4, 5, 0, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_shard_is_closed_only_for_a_reachable_one() {
        for (unreachable, open) in [(&[4][..], 3), (&[4, 5], 4)] {
            let (inner, extent) = client_and_extent(unreachable).await;
            for (disk, ms) in [(0, 500), (1, 1), (2, 1)].repeat(100) {
                inner.health.read_took(DiskId(disk), Duration::from_millis(ms));
            }
            inner.health.compare_reads();
            let geometry = geometry(&extent).unwrap();
            let mut stream = StripeStream::new(inner, Arc::new(extent), geometry, 0..4);
            stream.shards = (0..4).filter_map(|slot| stream.shard(Slot(slot), 4)).collect();
            stream.avoid_slow_disks();
            assert_eq!(stream.shards.len(), open);
        }
    }
}

//! Reads one window (a byte range) of an extent from its data shards, or decodes it from any k
//! shards.
//!
//! The code works bytewise, so the needed part of a lost shard is decoded from the same *band* of
//! offsets in k other shards.
//!
//! A shard that is recorded as missing is never requested, and one whose disk is believed to be
//! down is skipped in the first round; parity is read instead. A failed read is replaced, and a
//! slow one is hedged after the 95th percentile latency of a typical disk. A read that a hedge has
//! overtaken continues in the background, because only its completion shows how slow its disk is.

use super::shard::{Frames, Home, Reader, SLOW_MAX, ShardError};
use crate::Failure;
use crate::cluster::busy_disks::REFRESH_INTERVAL;
use crate::cluster::inner::Inner;
use ashlar_erasure::{CellRange, Codec, Geometry};
use ashlar_host::TaskKind;
use ashlar_types::{ClusterMap, DiskId, Extent, NodeId, Slot, SlotSet, bug};
use ashlar_wire::shard::{ShardPath, ShardRefusal};
use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A shard counts as stalled when it is late by this much, and by [`STALLED_FACTOR`] times the usual latency. It is then hedged
/// even if the budget is spent. Under lasting overload the usual latency rises, so the budget applies again.
const STALLED_MIN: Duration = Duration::from_millis(300);
const STALLED_FACTOR: u32 = 8;
/// The pause before each round of reading all shards. A node may be starting, or a newer map may
/// show that the shards have moved.
const ROUNDS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(50),
    Duration::from_millis(300),
    Duration::from_millis(1000),
];

impl Inner {
    /// Reads the stored bytes `from..to` of an extent.
    pub(crate) async fn read_window(
        self: &Arc<Self>,
        extent: &Extent,
        from: u64,
        to: u64,
    ) -> Result<Frames, Failure> {
        let geometry = geometry(extent)?;
        let epoch_in = |map: &ClusterMap| map.groups.get(&extent.pg).map(|group| group.epoch);
        let (mut readable, mut epoch) = (0, None);
        for pause in ROUNDS {
            if !pause.is_zero() {
                // Only a change of this group ends the pause. The map itself changes several times
                // a second while data moves.
                self.map_where(pause, |map| epoch_in(map) != epoch).await;
            }
            let mut window = Window::new(self.clone(), (extent, geometry), from, to);
            epoch = epoch_in(&window.map);
            match window.read(pause.is_zero()).await {
                Ok(frames) => return Ok(frames),
                Err(found) => readable = readable.max(found),
            }
        }
        metrics::counter!("ashlar_client_lost_reads_total").increment(1);
        Err(Failure::Lost { extent: Box::new(extent.clone()), readable })
    }

    /// Lets reads that are no longer needed finish in the background, if there is memory for them.
    /// If they were dropped, a disk that is always overtaken would yield no latency samples and
    /// never be marked as slow. Its reads would then exhaust the hedge budget and be waited for.
    /// Finishing also keeps the connections reusable.
    pub(super) fn finish_overtaken<T: Send + 'static>(
        &self,
        reads: FuturesUnordered<BoxFuture<'static, T>>,
        each: u64,
    ) {
        if reads.is_empty() {
            return;
        }
        let Some(memory) = self.reserve_for_overtaken(reads.len(), each) else { return };
        let clock = self.host.clock.clone();
        let work = Box::pin(async move {
            // By this time the latency of every read has been recorded.
            let _in_time = clock.timeout(SLOW_MAX * 2, reads.for_each(|_| ready(()))).await;
            drop(memory);
        });
        drop(self.host.tasks.spawn(TaskKind::Background("overtaken reads"), work));
    }

    /// The delay before a hedge: the 95th percentile of a typical disk. A slow disk's own
    /// percentile would include the very delay that hedging avoids.
    pub(super) fn hedge_after(&self) -> Duration {
        let usual = self.health.usual_read_p95();
        usual.max(self.config.hedge_after_min).min(SLOW_MAX)
    }
}

/// See [`STALLED_MIN`].
pub(super) fn stalled_after(usual: Duration) -> Duration {
    (usual * STALLED_FACTOR).clamp(STALLED_MIN, SLOW_MAX)
}

pub(super) fn count_failure(extent: &Extent, slot: Slot, error: &ShardError) {
    tracing::debug!(extent = %extent.id, %slot, %error, "a shard could not be read");
    let reason = match error {
        ShardError::Refused(refusal) => refusal.word(),
        ShardError::Unreachable(_) => "unreachable",
        ShardError::Broken(_) => "broken",
    };
    metrics::counter!("ashlar_client_failed_shard_reads_total", "reason" => reason).increment(1);
}

/// The extent's layout, or an error if its cell size is invalid.
pub(crate) fn geometry(extent: &Extent) -> Result<Geometry, Failure> {
    let Extent { id, cell_bytes, .. } = extent;
    let impossible =
        || Failure::protocol(format!("extent {id} has an invalid cell size of {cell_bytes} bytes"));
    Geometry::of(extent).ok_or_else(impossible)
}

/// The slot of a replicated extent that is stored on `node`.
pub(crate) fn local_copy(map: &ClusterMap, extent: &Extent, node: NodeId) -> Option<Slot> {
    let group = map.groups.get(&extent.pg).filter(|_| extent.profile.data == 1)?;
    let is_local = |disk| map.disks.get(&disk).is_some_and(|disk| disk.node == node);
    let mut slots = extent.profile.slots().filter(|&slot| !extent.missing.contains(slot));
    slots.find(|&slot| group.places(slot).next().is_some_and(is_local))
}

/// The result of one shard read.
type Fetched = (Slot, Range<u64>, Result<Frames, ShardError>);

struct Window<'a> {
    inner: Arc<Inner>,
    extent: &'a Extent,
    geometry: Geometry,
    cells: Vec<CellRange>,
    /// The shard offsets that the window needs from each data slot.
    wanted: BTreeMap<Slot, Range<u64>>,
    /// The smallest range of offsets that covers all of `wanted`.
    band: Range<u64>,
    map: Arc<ClusterMap>,
    /// Slots with a successful read.
    answered: SlotSet,
    /// Slots that are unavailable or whose read failed.
    failed: SlotSet,
    /// Slots that were asked for the whole band.
    band_asked: SlotSet,
    /// Slots that are no longer counted on: wanted ones on slow disks or unreachable nodes, and all
    /// that were pending when hedging began.
    slow: SlotSet,
    direct: BTreeMap<Slot, Frames>,
    /// Bands that were requested only for decoding.
    banded: BTreeMap<Slot, Frames>,
    fetches: FuturesUnordered<BoxFuture<'static, Fetched>>,
}

impl<'a> Window<'a> {
    fn new(
        inner: Arc<Inner>,
        (extent, geometry): (&'a Extent, Geometry),
        from: u64,
        to: u64,
    ) -> Self {
        let map = inner.map.load_full();
        let mut cells: Vec<CellRange> = geometry.locate(from, to - from).collect();
        if let Some(slot) = local_copy(&map, extent, inner.config.node) {
            cells.iter_mut().for_each(|cell| cell.slot = slot);
        }
        let mut wanted: BTreeMap<Slot, Range<u64>> = BTreeMap::new();
        let (mut band_start, mut band_end) = (u64::MAX, 0);
        for cell in &cells {
            let (start, end) = (cell.shard_offset, cell.shard_offset + cell.length);
            let run = wanted.entry(cell.slot).or_insert(start..end);
            // cells of consecutive stripes follow each other in the shard
            debug_assert!(
                run.end == end || run.end == start,
                "a slot's share of a window has no gap"
            );
            run.end = end;
            (band_start, band_end) = (band_start.min(start), band_end.max(end));
        }
        Self {
            map,
            inner,
            extent,
            geometry,
            cells,
            wanted,
            band: band_start..band_end,
            answered: SlotSet::EMPTY,
            failed: SlotSet::EMPTY,
            band_asked: SlotSet::EMPTY,
            slow: SlotSet::EMPTY,
            direct: BTreeMap::new(),
            banded: BTreeMap::new(),
            fetches: FuturesUnordered::new(),
        }
    }

    /// Reads the window. The error is the number of readable shards. The `first` round skips disks
    /// that are believed to be down.
    async fn read(&mut self, first: bool) -> Result<Frames, u8> {
        self.start(first);
        let started = self.inner.host.clock.now();
        let usual = self.inner.hedge_after();
        let stalled = stalled_after(usual);
        self.hedge_unreachable(usual);
        let mut alarm = self.inner.host.clock.sleep(usual);
        let waits = [stalled, SLOW_MAX.saturating_sub(stalled), SLOW_MAX];
        let mut waits = waits.into_iter().enumerate();
        loop {
            if self.wanted.keys().all(|slot| self.direct.contains_key(slot)) {
                let overtaken = std::mem::take(&mut self.fetches);
                self.inner.finish_overtaken(overtaken, self.band.end - self.band.start);
                return Ok(self.assemble());
            }
            if self.bands() >= usize::from(self.extent.profile.data) {
                self.decode()?;
                continue;
            }
            // While a shard is lost or slow, keep enough bands in flight to decode it.
            if !self.failed.is_empty() || !self.slow.is_empty() {
                self.fetch_bands(first);
            }
            if self.fetches.is_empty() {
                return Err(u8::try_from(self.answered.count()).unwrap_or(u8::MAX));
            }
            tokio::select! {
                biased;
                Some(fetched) = self.fetches.next() => self.take(fetched),
                () = &mut alarm => {
                    if self.is_overloaded(self.inner.host.clock.now() - started) {
                        alarm = self.inner.host.clock.sleep(REFRESH_INTERVAL);
                        continue;
                    }
                    let Some((earlier_alarms, wait)) = waits.find(|(_, wait)| !wait.is_zero()) else {
                        return Err(u8::try_from(self.answered.count()).unwrap_or(u8::MAX));
                    };
                    if earlier_alarms > 0 || self.inner.hedges.allow() {
                        metrics::counter!("ashlar_client_hedged_reads_total").increment(1);
                        self.slow = self.pending();
                    }
                    alarm = self.inner.host.clock.sleep(wait);
                }
            }
        }
    }

    /// Hedges the shards on unreachable nodes at once, if the `usual` delay is long. This needs budget, because overloaded nodes
    /// also miss probes.
    fn hedge_unreachable(&mut self, usual: Duration) {
        if usual <= self.inner.config.hedge_after_min {
            return;
        }
        let is_affected = |&slot: &Slot| !self.slow.contains(slot) && self.is_unreachable(slot);
        let affected: SlotSet = self.pending().iter().filter(is_affected).collect();
        if !affected.is_empty() && !self.is_overloaded(Duration::ZERO) && self.inner.hedges.allow()
        {
            metrics::counter!("ashlar_client_hedged_reads_total").increment(1);
            self.slow = self.slow.iter().chain(affected.iter()).collect();
        }
    }

    /// Whether the pending shards and the next spare are all on busy disks, so that a hedge would only add load.
    fn is_overloaded(&self, waited: Duration) -> bool {
        let pending = self.pending();
        let disk = |slot| Some(self.home(slot, true)?.first()?.disk);
        let is_spare = |&slot: &Slot| {
            [pending, self.failed, self.band_asked].iter().all(|set| !set.contains(slot))
        };
        let spare = self.extent.profile.slots().filter(is_spare).find_map(disk);
        let awaited = pending.iter().flat_map(|slot| self.disks(slot));
        !pending.is_empty() && self.inner.are_busy(awaited.chain(spare), waited)
    }

    /// Slots whose bytes are still needed, as wanted or to decode others, and that have not failed.
    fn pending(&self) -> SlotSet {
        let is_needed = |slot: &Slot| {
            let is_wanted = self.wanted.contains_key(slot) && !self.direct.contains_key(slot);
            is_wanted || (self.band_asked.contains(*slot) && !self.has_band(*slot))
        };
        let slots = self.extent.profile.slots().filter(is_needed);
        slots.filter(|slot| !self.failed.contains(*slot)).collect()
    }

    /// Requests the wanted bytes from each slot that holds some.
    fn start(&mut self, first: bool) {
        for (slot, range) in self.wanted.clone() {
            let slow = self.slow_disk(slot).filter(|_| first);
            // Parity replaces a slow disk from the start.
            if slow.is_some() {
                self.slow.insert(slot);
            }
            // Probe it occasionally, because nothing else shows that it has recovered.
            if slow.is_none_or(|disk| self.inner.health.may_probe(disk)) {
                self.fetch(slot, range, first);
            }
        }
    }

    /// The disks on which a shard may be, the likeliest first.
    fn disks(&self, slot: Slot) -> impl Iterator<Item = DiskId> + use<> {
        let group = self.map.groups.get(&self.extent.pg);
        group.map(|group| group.places(slot)).into_iter().flatten()
    }

    /// The likeliest disk of a shard, if that disk is known to be slow.
    fn slow_disk(&self, slot: Slot) -> Option<DiskId> {
        self.disks(slot).next().filter(|disk| self.inner.health.is_slow(*disk))
    }

    fn is_unreachable(&self, slot: Slot) -> bool {
        self.disks(slot)
            .next()
            .is_some_and(|disk| self.inner.is_on_unreachable_node(&self.map, disk))
    }

    fn home(&self, slot: Slot, first: bool) -> Option<Vec<Home>> {
        if self.extent.missing.contains(slot) {
            return None;
        }
        let may_ask = |disk: &DiskId| !first || self.inner.health.is_readable(&self.map, *disk);
        let homes: Vec<Home> =
            self.disks(slot).filter(may_ask).filter_map(|disk| Home::of(&self.map, disk)).collect();
        (!homes.is_empty()).then_some(homes)
    }

    fn fetch(&mut self, slot: Slot, range: Range<u64>, first: bool) {
        let Some(homes) = self.home(slot, first) else {
            self.failed.insert(slot);
            return;
        };
        if range == self.band {
            self.band_asked.insert(slot);
        }
        self.inner.hedges.read(self.inner.config.hedge_percent_max);
        let (inner, id) = (self.inner.clone(), self.extent.id);
        let fetching = async move {
            let mut end = Err(ShardError::Refused(ShardRefusal::NotFound));
            for home in &homes {
                let path = ShardPath { disk: home.disk, extent: id, slot };
                end = inner.get_shard(home, path, range.clone(), Reader::Client).await;
                // A moving slot has two disks, and either may hold the shard.
                if end.is_ok() {
                    break;
                }
            }
            (slot, range, end)
        };
        self.fetches.push(fetching.boxed());
    }

    /// Requests the band from as many further slots as decoding needs. Slow ones come after the others, and unreachable ones last.
    fn fetch_bands(&mut self, first: bool) {
        let expected = |slot: &Slot| !self.failed.contains(*slot) && !self.slow.contains(*slot);
        let answered = self.slow.iter().filter(|slot| self.has_band(*slot)).count();
        let coming = self.band_asked.iter().filter(expected).count() + answered;
        let mut lacking = usize::from(self.extent.profile.data).saturating_sub(coming);
        if lacking == 0 {
            return;
        }
        let is_late =
            |slot: Slot| self.slow.contains(slot) || (first && self.slow_disk(slot).is_some());
        let mut slots = Vec::from_iter(self.extent.profile.slots());
        slots.sort_by_cached_key(|&slot| (self.is_unreachable(slot), is_late(slot)));
        for slot in slots {
            let useless = self.failed.contains(slot) || self.band_asked.contains(slot);
            if lacking == 0 || useless {
                continue;
            }
            self.fetch(slot, self.band.clone(), first);
            // The slot is now counted on like any other.
            self.slow.remove(slot);
            if !self.failed.contains(slot) {
                lacking -= 1;
            }
        }
    }

    fn has_band(&self, slot: Slot) -> bool {
        let whole = self.wanted.get(&slot) == Some(&self.band) && self.direct.contains_key(&slot);
        whole || self.banded.contains_key(&slot)
    }

    /// The number of slots that have returned the whole band.
    fn bands(&self) -> usize {
        self.extent.profile.slots().filter(|&slot| self.has_band(slot)).count()
    }

    fn take(&mut self, (slot, range, end): Fetched) {
        match end {
            Ok(frames) => {
                self.answered.insert(slot);
                if self.wanted.get(&slot) == Some(&range) && !self.direct.contains_key(&slot) {
                    self.direct.insert(slot, frames);
                } else {
                    self.banded.insert(slot, frames);
                }
            }
            Err(error) => {
                count_failure(self.extent, slot, &error);
                self.failed.insert(slot);
            }
        }
    }

    /// Decodes the outstanding wanted bytes from k bands.
    fn decode(&mut self) -> Result<(), u8> {
        let lost: Vec<Slot> =
            self.wanted.keys().copied().filter(|slot| !self.direct.contains_key(slot)).collect();
        let length = usize::try_from(self.band.end - self.band.start).unwrap_or(usize::MAX);
        let mut bands: BTreeMap<Slot, Bytes> = BTreeMap::new();
        for slot in self.extent.profile.slots() {
            if !self.has_band(slot) {
                continue;
            }
            let frames = self.banded.remove(&slot).or_else(|| self.direct.get(&slot).cloned());
            bands.insert(slot, self.joined(frames.unwrap_or_default(), length));
        }
        let cells: Vec<Option<&[u8]>> = self
            .extent
            .profile
            .slots()
            .map(|slot| bands.get(&slot).map(|band| &band[..]))
            .collect();
        let mut buffers: Vec<_> = lost.iter().map(|_| self.inner.pool.take(length)).collect();
        let mut out: Vec<&mut [u8]> = buffers.iter_mut().map(|buffer| &mut buffer[..]).collect();
        let codec = Codec::new(self.extent.profile);
        if !bug!("decoded-from-nothing")
            && let Err(error) = codec.rebuild(&cells, &lost, &mut out)
        {
            tracing::error!(extent = %self.extent.id, %error, "cells could not be decoded");
            return Err(u8::try_from(bands.len()).unwrap_or(u8::MAX));
        }
        drop(out);
        metrics::counter!("ashlar_client_decoded_cells_total").increment(lost.len() as u64);
        for (slot, buffer) in lost.into_iter().zip(buffers) {
            let run = &self.wanted[&slot];
            let within =
                |offset: u64| usize::try_from(offset - self.band.start).unwrap_or(usize::MAX);
            let bytes = buffer.freeze().slice(within(run.start)..within(run.end));
            self.direct.insert(slot, Frames::from([bytes]));
        }
        Ok(())
    }

    fn joined(&self, mut frames: Frames, length: usize) -> Bytes {
        if frames.len() == 1 {
            return frames.pop_front().unwrap_or_default();
        }
        let mut buffer = self.inner.pool.take(length);
        let mut at = 0;
        for frame in frames {
            buffer[at..at + frame.len()].copy_from_slice(&frame);
            at += frame.len();
        }
        buffer.freeze()
    }

    /// The window's bytes in the order of the content, without copying any.
    fn assemble(&mut self) -> Frames {
        let mut content = Frames::new();
        for cell in &self.cells {
            let frames = self.direct.get_mut(&cell.slot).expect("every wanted slot is there");
            let mut left = usize::try_from(cell.length).unwrap_or(usize::MAX);
            while left > 0 {
                let frame =
                    frames.front_mut().expect("a shard gave as many bytes as were asked for");
                let part = frame.split_to(left.min(frame.len()));
                if !frame.has_remaining() {
                    frames.pop_front();
                }
                left -= part.len();
                if !part.is_empty() {
                    content.push_back(part);
                }
            }
        }
        debug_assert_eq!(self.geometry.profile(), self.extent.profile);
        content
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::ClientConfig;
    use ashlar_host::Host;
    use ashlar_types::{
        Disk, DiskState, Epoch, ExtentId, Node, Ownership, PgId, PlacementGroup, Profile, SessionId,
    };
    use ashlar_wire::proto::PingReply;
    use ashlar_wire::{Dialer, Security};

    /// A client and a 4+2 extent with one shard on each of six nodes. The nodes of the `unreachable` slots have missed a probe.
    pub(in crate::data) async fn client_and_extent(unreachable: &[u8]) -> (Arc<Inner>, Extent) {
        let host = Host::real();
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let inner = Inner::new(host, dialer, ClientConfig::new(vec![], NodeId(9), 1));
        let (mut map, mut homes) = (ClusterMap::default(), Vec::new());
        for slot in 0..6_u8 {
            let (node, disk) = (NodeId(slot.into()), DiskId(slot.into()));
            let (name, zone, address) = (String::new(), String::new(), format!("node-{slot}"));
            if unreachable.contains(&slot) {
                inner.probes.begin(&address, inner.host.clock.now());
            }
            let (roles, incarnation, state) = (Vec::new(), 1, DiskState::Healthy);
            map.nodes.insert(node, Node { id: node, name, zone, address, roles, incarnation });
            map.disks.insert(disk, Disk { id: disk, node, capacity_bytes: 1, incarnation, state });
            homes.push(disk);
        }
        let (pg, profile) = (PgId(1), Profile::RS_4_2);
        let group =
            PlacementGroup { id: pg, profile, epoch: Epoch(1), homes, moving: None, open: true };
        map.groups.insert(pg, group);
        inner.map.store(Arc::new(map));
        inner.host.clock.sleep(Duration::from_millis(300)).await;
        let extent = Extent {
            id: ExtentId { session: SessionId(1), counter: 1 },
            pg,
            profile,
            cell_bytes: 64 << 10,
            length: 1 << 20,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 0,
        };
        (inner, extent)
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_on_an_unreachable_node_is_hedged_at_once_within_the_budget() {
        let (inner, extent) = client_and_extent(&[0]).await;
        // The end of one cell and the start of the next.
        let start = |cell: u64| {
            let (layout, end) = ((&extent, geometry(&extent).unwrap()), (cell + 1) * (64 << 10));
            let mut window = Window::new(inner.clone(), layout, end - 100, end + 100);
            window.start(true);
            window.hedge_unreachable(Duration::from_millis(200));
            window
        };
        assert!(start(1).slow.is_empty());
        let mut window = start(0);
        assert_eq!(Vec::from_iter(window.slow.iter()), [Slot(0)]);
        window.fetch_bands(true);
        assert_eq!(Vec::from_iter(window.band_asked.iter()), [1, 2, 3, 4].map(Slot));
        while inner.hedges.allow() {}
        assert!(start(0).slow.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_missed_probe_causes_no_hedge_while_all_disks_are_busy() {
        for (busy_nodes, is_hedged) in [(1, true), (6, false)] {
            let (inner, extent) = client_and_extent(&[0]).await;
            for node in 0..busy_nodes {
                let mut reply = tonic::Response::new(PingReply { node, ..PingReply::default() });
                ashlar_wire::busy_disks::write(reply.metadata_mut(), [DiskId(node.into())]);
                inner.busy_disks.record(&reply, inner.host.clock.now());
            }
            let mut window = Window::new(inner, (&extent, geometry(&extent).unwrap()), 0, 100);
            window.start(true);
            window.hedge_unreachable(Duration::from_millis(200));
            assert_eq!(window.slow.contains(Slot(0)), is_hedged, "{busy_nodes} busy");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_shard_is_decoded_from_reachable_nodes_even_if_one_is_slow() {
        let (inner, extent) = client_and_extent(&[2]).await;
        for (disk, ms) in [(4, 500), (1, 1), (3, 1)].repeat(100) {
            inner.health.read_took(DiskId(disk), Duration::from_millis(ms));
        }
        inner.health.compare_reads();
        assert!(inner.health.is_slow(DiskId(4)));
        let mut window = Window::new(inner, (&extent, geometry(&extent).unwrap()), 0, 100);
        window.failed.insert(Slot(0));
        window.fetch_bands(true);
        assert_eq!(Vec::from_iter(window.band_asked.iter()), [1, 3, 4, 5].map(Slot));
    }
}

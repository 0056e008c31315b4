//! Reconstructs part of one shard (a *column*) from other shards, without the extent's metadata
//! record.
//!
//! The code works bytewise, so a span of one shard can be computed from the same span of any k
//! others.

use super::shard::{Home, Reader, SLOW_MAX, joined};
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_erasure::Codec;
use ashlar_types::{ClusterMap, DiskId, ExtentId, PgId, PlacementGroup, Profile, Slot};
use ashlar_wire::shard::ShardPath;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::ops::Range;
use std::time::Duration;

/// After this long, further shards are requested in place of late ones. By then the late disk's
/// latency has been recorded.
const LATE_AFTER: Duration = SLOW_MAX.saturating_add(Duration::from_millis(100));

/// Identifies a shard to reconstruct, using only facts known to the disk that lost it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Column {
    /// The extent.
    pub extent: ExtentId,
    /// The shard's slot.
    pub slot: Slot,
    /// The placement group that the extent was written to.
    pub pg: PgId,
    /// The extent's erasure-coding profile.
    pub profile: Profile,
}

/// A column could not be computed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found} of {needed} other shards of extent {extent} could be read: {why}")]
pub struct ColumnFailure {
    /// The extent.
    pub extent: ExtentId,
    /// The number of other shards that could be read.
    pub found: usize,
    /// The number of shards needed.
    pub needed: usize,
    /// The number of unreadable shards that may still exist. If it is 0, the loss is certain.
    pub unknown: usize,
    /// The error of the last failed read.
    pub why: String,
}

impl From<ColumnFailure> for Failure {
    fn from(failure: ColumnFailure) -> Self {
        Self::unavailable(failure.to_string())
    }
}

impl Client {
    /// Reconstructs `span` of a shard from the same span of k others. Each source is verified by
    /// the node that reads it (D5).
    pub async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, ColumnFailure> {
        let inner = &self.0;
        let needed = usize::from(column.profile.data);
        let failed = |unknown, why: String| ColumnFailure {
            extent: column.extent,
            found: 0,
            needed,
            unknown,
            why,
        };
        let map = inner.map.load_full();
        let Some(group) = map.groups.get(&column.pg) else {
            inner.want_map();
            let why = format!("{} is not in the cluster map", column.pg);
            return Err(failed(usize::from(column.profile.width()), why));
        };
        let length = span.end.saturating_sub(span.start);
        // If some shards are late, all the others may be read.
        let memory = inner.reserve(length * u64::from(column.profile.width())).await;
        let _memory = memory.map_err(|busy| failed(needed, busy.to_string()))?;
        let cells = inner.others(column, group, &map, &span, needed).await?;
        let cells: Vec<Option<&[u8]>> = cells.iter().map(Option::as_deref).collect();
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        let codec = Codec::new(column.profile);
        let rebuilt = codec.rebuild(&cells, &[column.slot], &mut [&mut bytes]);
        rebuilt.map_err(|error| failed(needed, error.to_string()))?;
        Ok(bytes.into())
    }
}

/// A source slot, and the reachable disks that may hold its shard.
struct Other {
    slot: Slot,
    homes: Vec<Home>,
    /// Whether the shard may also be on a disk that is offline.
    is_partly_offline: bool,
}

impl Other {
    /// `None` if every disk that could hold the shard is permanently lost.
    fn of(inner: &Inner, map: &ClusterMap, group: &PlacementGroup, slot: Slot) -> Option<Self> {
        let places: Vec<DiskId> = group.places(slot).filter(|&disk| map.is_read(disk)).collect();
        let readable = places.iter().filter(|disk| inner.health.is_readable(map, **disk));
        let homes: Vec<Home> = readable.filter_map(|&disk| Home::of(map, disk)).collect();
        let is_partly_offline = homes.len() < places.len();
        (!places.is_empty()).then_some(Self { slot, homes, is_partly_offline })
    }

    /// Reads `span`. The error holds whether the shard is certainly lost, and the reason.
    async fn read(
        self,
        inner: &Inner,
        extent: ExtentId,
        span: &Range<u64>,
    ) -> Result<(Slot, Vec<u8>), (bool, String)> {
        let (mut is_certain, mut why) =
            (!self.is_partly_offline, "the shard's node is offline".to_owned());
        for home in &self.homes {
            let path = ShardPath { disk: home.disk, extent, slot: self.slot };
            match inner.get_shard(home, path, span.clone(), Reader::Background).await {
                Ok(frames) => return Ok((self.slot, joined(&frames))),
                Err(error) => {
                    is_certain &= error.is_certain();
                    why = format!("slot {}: {error}", self.slot.0);
                }
            }
        }
        Err((is_certain, why))
    }
}

impl Inner {
    /// Reads `span` from `needed` other shards, and returns the bytes by slot. Further shards
    /// replace failed or late ones.
    async fn others(
        &self,
        column: Column,
        group: &PlacementGroup,
        map: &ClusterMap,
        span: &Range<u64>,
        needed: usize,
    ) -> Result<Vec<Option<Vec<u8>>>, ColumnFailure> {
        let mut others = self.cheapest_first(column, group, map).into_iter();
        let ask = |other: Other| other.read(self, column.extent, span);
        let mut asked: FuturesUnordered<_> = others.by_ref().take(needed).map(ask).collect();
        let mut cells = vec![None; usize::from(column.profile.width())];
        let (mut found, mut unknown, mut why) = (0, 0, String::from("too few disks are available"));
        let mut late = self.host.clock.sleep(LATE_AFTER);
        while found < needed && !asked.is_empty() {
            tokio::select! {
                biased;
                Some(answer) = asked.next() => match answer {
                    Ok((slot, bytes)) => {
                        cells[usize::from(slot.0)] = Some(bytes);
                        found += 1;
                    }
                    Err((is_certain, reason)) => {
                        unknown += usize::from(!is_certain);
                        why = reason;
                        asked.extend(others.next().map(ask));
                    }
                },
                () = &mut late => {
                    asked.extend(others.by_ref().take(needed - found).map(ask));
                    late = self.host.clock.sleep(LATE_AFTER);
                }
            }
        }
        if found >= needed {
            return Ok(cells);
        }
        Err(ColumnFailure { extent: column.extent, found, needed, unknown, why })
    }

    /// The source slots, with those on slow or offline disks last. The order rotates with the
    /// extent id, so that a rebuild reads from all remaining disks and not always from the same k.
    fn cheapest_first(
        &self,
        column: Column,
        group: &PlacementGroup,
        map: &ClusterMap,
    ) -> Vec<Other> {
        let width = u64::from(column.profile.width());
        let turn = |slot: Slot| (column.extent.counter % width + u64::from(slot.0)) % width;
        let is_costly =
            |other: &Other| other.homes.first().is_none_or(|home| self.health.is_slow(home.disk));
        let slots = column.profile.slots().filter(|slot| *slot != column.slot);
        let others = slots.filter_map(|slot| Other::of(self, map, group, slot));
        let mut others: Vec<Other> = others.collect();
        others.sort_by_key(|other| (is_costly(other), turn(other.slot)));
        others
    }
}

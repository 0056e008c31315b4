//! Rebuilds the missing shards of an extent: reads its content, encodes it again, and sends the
//! missing shards (columns) to their disks.
//!
//! A shard gets its trailing checksum only if the content matched the CRC64 in the metadata, so a
//! shard of wrong content is never stored (D5). One command then updates the metadata; it is
//! rejected if the extent has been freed meanwhile. Existing shards are never modified (D4).

use super::cell::Cell;
use super::frames::{corrupt, stored_crc64};
use super::shard::{CellBody, Home, Progress, ShardCrc, ShardEnd, ShardError};
use super::stripe::Stripe;
use super::window::geometry;
use crate::cluster::inner::{Inner, Turn};
use crate::{Client, Failure};
use ashlar_crc::{crc32c, crc64};
use ashlar_erasure::{Codec, Geometry};
use ashlar_types::{
    ClusterMap, DiskId, Extent, ExtentId, KeyPoint, MissingExtent, PlacementGroup, RangeAnswer,
    RangeOp, RangeQuery, Refusal, Slot, SlotSet, bug,
};
use ashlar_wire::shard::{ShardFacts, ShardPath};
use futures::future::join_all;
use http_body_util::BodyExt;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};

/// Cells that wait for one connection.
const QUEUED_CELLS: usize = 2;
/// The memory of one rebuild: a stripe being read, one being encoded, and the queued cells.
const MEMORY_BYTES: u64 = 4 << 20;

/// A shard that is being sent to its disk.
struct Column {
    slot: Slot,
    /// `None` once the disk has stalled and been given up.
    cells: Option<mpsc::Sender<Cell>>,
    crc: u32,
    /// Set once the whole shard has been sent and the content verified. Without it, the body ends
    /// with an error.
    end: ShardEnd,
}

impl Client {
    /// A page of the repair index of the range that holds `at`, most urgent first, and whether more
    /// entries follow.
    pub async fn missing(
        &self,
        at: &KeyPoint,
        after: Option<ExtentId>,
        limit: u32,
    ) -> Result<(Vec<MissingExtent>, bool), Failure> {
        match self.query(at, RangeQuery::Missing { after, limit }).await? {
            RangeAnswer::Missing { entries, more } => Ok((entries, more)),
            _ => Err(Failure::other_answer("a page of the repair index")),
        }
    }

    /// Rebuilds those missing shards of an extent whose disks are writable. Returns the slots that
    /// are now on stable storage.
    pub async fn rebuild(&self, missing: &MissingExtent) -> Result<SlotSet, Failure> {
        let inner = &self.0;
        let extent = &missing.extent;
        let geometry = geometry(extent)?;
        let mut turn = inner.wait_for_turn(extent, geometry.shard_bytes()).await;
        let map = inner.map.load_full();
        let Some(group) = map.groups.get(&extent.pg) else {
            inner.want_map();
            return Err(Failure::unavailable(format!("{} is not in the cluster map", extent.pg)));
        };
        let homes = writable_homes(inner, &map, group, extent.missing, geometry.shard_bytes());
        if homes.is_empty() {
            return Ok(SlotSet::EMPTY);
        }
        if bug!("repair-without-writing") {
            return Ok(homes.into_iter().map(|(slot, _)| slot).collect());
        }
        let _memory = inner.reserve(MEMORY_BYTES).await?;
        let facts = ShardFacts {
            pg: group.id,
            pg_epoch: group.epoch,
            profile: extent.profile,
            bucket: missing.owner.at().bucket,
            length: geometry.shard_bytes(),
        };
        let (columns, puts): (Vec<_>, Vec<_>) =
            homes.into_iter().map(|(slot, home)| open(inner, extent, slot, home, facts)).unzip();
        // If sending fails, do not wait for the replies: a stalled disk would never notice that its
        // stream was aborted.
        let stored = async { Ok::<_, Failure>(join_all(puts).await) };
        let sending = inner.send_columns(extent, &geometry, columns, &mut turn);
        let (sent, stored) = futures::try_join!(sending, stored)?;
        let stored = sent.into_iter().zip(stored).filter_map(|((slot, crc), stored)| match stored {
            Ok(found) if found == crc => Some(slot),
            Ok(_) => {
                tracing::warn!(extent = %extent.id, slot = slot.0, "the data node reported a different shard checksum");
                None
            }
            Err(error) => {
                tracing::debug!(extent = %extent.id, slot = slot.0, %error, "a shard was not rebuilt");
                None
            }
        });
        Ok(stored.collect())
    }

    /// Records in the range of the extent's owner that `slots` are no longer missing. Returns
    /// `false` if the extent has been freed or changed since it was listed.
    pub async fn repaired(&self, missing: MissingExtent, slots: SlotSet) -> Result<bool, Failure> {
        // Route by the owner's key, not by where the entry was listed. After a split, that range
        // might reject the command for ever.
        let MissingExtent { extent, owner } = missing;
        match self.0.execute_idempotent(owner.at(), RangeOp::Repaired { extent, slots }).await {
            Ok(_) => Ok(true),
            Err(Failure::Refused(Refusal::NotMissing)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}

/// The writable disks of the missing slots.
fn writable_homes(
    inner: &Inner,
    map: &ClusterMap,
    group: &PlacementGroup,
    missing: SlotSet,
    shard_bytes: u64,
) -> Vec<(Slot, Home)> {
    let home = |slot: Slot| {
        let disk = group.written(slot)?;
        let is_writable = inner.health.is_writable(map, disk, shard_bytes);
        Some((slot, Home::of(map, disk).filter(|_| is_writable)?))
    };
    missing.iter().filter_map(home).collect()
}

/// Opens the stream of one shard. The returned future must be polled alongside the sending. It
/// times out after the last cell, because a node that loses power or whose disk hangs never
/// replies.
fn open(
    inner: &Arc<Inner>,
    extent: &Extent,
    slot: Slot,
    home: Home,
    facts: ShardFacts,
) -> (Column, impl Future<Output = Result<u32, ShardError>> + use<>) {
    let (cells, queue) = mpsc::channel(QUEUED_CELLS);
    let progress = Progress::new(inner.host.clock.clone(), Arc::new(Notify::new()));
    let end = ShardEnd::default();
    let body = CellBody::new(queue, end.clone(), progress.clone());
    let (inner, path) = (inner.clone(), ShardPath { disk: home.disk, extent: extent.id, slot });
    let coming = cells.downgrade();
    let put = async move {
        let patience = inner.config.patience;
        let crc = ShardCrc::InTrailer(progress.clone());
        let mut storing = pin!(inner.put_shard(&home, path, facts, crc, body.boxed()));
        loop {
            match inner.host.clock.timeout(patience, &mut storing).await {
                Ok(stored) => return stored,
                Err(late) if coming.upgrade().is_none() && progress.idle() >= patience => {
                    return Err(ShardError::Broken(format!("no response: {late}")));
                }
                // The content is still being read.
                Err(_) => {}
            }
        }
    };
    (Column { slot, cells: Some(cells), crc: 0, end }, put)
}

impl Inner {
    /// Waits for the rate limit of the target disks. An extent with no redundancy left does not
    /// wait.
    async fn wait_for_turn(&self, extent: &Extent, shard_bytes: u64) -> Turn<'_> {
        let map = self.map.load_full();
        let has_redundancy = extent.missing.count() < u32::from(extent.profile.parity);
        let group = map.groups.get(&extent.pg).filter(|_| has_redundancy);
        let homes =
            group.map(|group| writable_homes(self, &map, group, extent.missing, shard_bytes));
        let disks = homes.into_iter().flatten().map(|(_, home)| home.disk);
        let disks: Vec<DiskId> = disks.collect();
        self.throttle_background(&disks, shard_bytes).await
    }

    /// Reads the extent and feeds the columns. Returns the expected checksum of each. On failure
    /// the streams are aborted and nothing is stored.
    async fn send_columns(
        self: &Arc<Self>,
        extent: &Extent,
        geometry: &Geometry,
        mut columns: Vec<Column>,
        turn: &mut Turn<'_>,
    ) -> Result<Vec<(Slot, u32)>, Failure> {
        let codec = Codec::new(extent.profile);
        let mut crc = 0;
        for stripe in 0..geometry.stripes() {
            let mut content = Stripe::new(geometry, stripe);
            let from = stripe * geometry.stripe_bytes();
            for frame in self.read_window(extent, from, from + content.missing() as u64).await? {
                crc = crc64(crc, &frame);
                content.push(frame);
            }
            let cells = content.encode(&codec, &self.pool, |_| ());
            turn.sends(geometry.cell_len(stripe));
            self.feed(&mut columns, &cells).await?;
        }
        if crc != stored_crc64(extent) {
            return Err(corrupt(extent));
        }
        let ended = columns.into_iter().map(|column| {
            if column.cells.is_some() {
                column.end.get_or_init(|| column.crc);
            }
            (column.slot, column.crc)
        });
        Ok(ended.collect())
    }

    /// Gives each column its next cell.
    async fn feed(&self, columns: &mut [Column], cells: &[Cell]) -> Result<(), Failure> {
        let feeding = columns.iter_mut().map(|column| {
            let cell = &cells[usize::from(column.slot.0)];
            self.feed_one(column, cell)
        });
        if join_all(feeding).await.contains(&true) {
            Ok(())
        } else {
            Err(Failure::unavailable("no assigned disk can store the missing shards"))
        }
    }

    /// Returns whether the disk still accepts cells. A hung disk is given up, so that the other
    /// columns continue.
    async fn feed_one(&self, column: &mut Column, cell: &Cell) -> bool {
        column.crc = cell.0.iter().fold(column.crc, |crc, piece| crc32c(crc, piece));
        let Some(cells) = &column.cells else { return false };
        let sent = self.host.clock.timeout(self.config.patience, cells.send(cell.clone())).await;
        if sent.is_err() {
            column.cells = None;
        }
        // A closed queue means that the disk has refused the shard; its reply gives the reason.
        matches!(sent, Ok(Ok(())))
    }
}

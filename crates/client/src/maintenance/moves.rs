//! The calls that a slot move needs: disk health, shard lists and shard reads, and the root
//! commands that complete the move or redirect it to another disk.

use crate::data::shard::{CellBody, Home, Progress, Reader, ShardCrc, ShardEnd, joined};
use crate::{Client, Failure, ShardError};
use ashlar_host::Monotonic;
use ashlar_types::{
    DiskId, Epoch, ExtentId, ListShards, PgId, Removal, RootAnswer, RootOp, RootQuery,
    SETTINGS_VERSIONS, ShardsListed, Slot, SlotMove, SlotSet, TURNED_MOVES_APPLY_VERSION, decode,
    encode,
};
use ashlar_wire::Class;
use ashlar_wire::proto::ListShardsRequest;
use ashlar_wire::proto::data_client::DataClient;
use ashlar_wire::shard::{ShardFacts, ShardPath};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::BodyExt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// A disk with less free space receives no slots, because they would soon have to move again.
pub const ROOM_FOR_MOVES_PER_MILLE: u16 = 50;
/// The timeout for a page of a shard list. The data node may have to wait for open writes first.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for sending one shard: about 1 MB/s for the largest.
const SEND_SHARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of pieces of a shard that are queued for the connection.
const QUEUED_PIECES: usize = 2;
/// The pause before resending a command whose outcome is unknown.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Entries per page of the repair index.
const REPAIR_PAGE: u32 = 1000;

impl Client {
    /// Requests an early refresh of the cluster map.
    pub fn want_map(&self) {
        self.0.want_map();
    }

    /// Waits until the map is newer than `epoch`, or until the timeout expires.
    pub async fn map_after(&self, epoch: Epoch, patience: Duration) {
        self.0.map_where(patience, |map| map.epoch > epoch).await;
    }

    /// Pings all data nodes, which sends them this client's map epoch.
    pub async fn tell_epoch(&self) {
        crate::cluster::pings::announce_epoch(&self.0).await;
    }

    /// When the disk was last reported as in service. `None` if that has not happened since this
    /// client started.
    pub fn disk_seen(&self, disk: DiskId) -> Option<Monotonic> {
        self.refresh_disk_health();
        self.0.health.seen(disk)
    }

    /// Whether the disk was reported as in service and responsive within the last `span`.
    pub fn has_seen_within(&self, disk: DiskId, span: Duration) -> bool {
        let now = self.0.host.clock.now();
        self.0.health.answered(disk).is_some_and(|answered| now - answered < span)
    }

    /// Whether the disk is in service, so that its shards can be requested.
    pub fn is_readable(&self, disk: DiskId) -> bool {
        self.0.health.is_readable(&self.map(), disk) && self.0.health.is_served(disk)
    }

    /// Whether the disk is reported as writable and free of persistent read errors. `None` if there
    /// is no current report.
    pub fn takes_writes(&self, disk: DiskId) -> Option<bool> {
        self.0.health.takes_writes(&self.map(), disk)
    }

    /// Whether a slot may move to the disk now: it is writable and not nearly full.
    pub fn takes_moves(&self, disk: DiskId) -> bool {
        let (health, map) = (&self.0.health, self.map());
        // A slot can contain shards of any length.
        health.is_writable(&map, disk, u64::MAX)
            // A disk whose index cannot be read is out, but may still accept writes.
            && health.is_served(disk)
            && health.free_per_mille(disk) >= ROOM_FOR_MOVES_PER_MILLE
    }

    /// The free thousandths of a disk, as last reported.
    pub fn free_per_mille(&self, disk: DiskId) -> u16 {
        self.0.health.free_per_mille(disk)
    }

    /// Whether the group's slot move to `disk` was last reported as stalled.
    pub fn has_to_wait(&self, group: PgId, disk: DiskId) -> bool {
        self.0.health.has_to_wait(group, disk)
    }

    /// The strongest throttling of slot moves on any online disk, in thousandths of their rate
    /// limit. `None` if no disk throttles them.
    pub fn least_move_per_mille(&self) -> Option<u32> {
        let (health, map) = (&self.0.health, self.map());
        let there = map.disks.keys().filter(|disk| health.is_readable(&map, **disk));
        there.filter_map(|disk| health.move_per_mille(*disk)).min()
    }

    /// The space used by shards on a disk, as last reported; 0 without a report.
    pub fn held_bytes(&self, disk: DiskId) -> u64 {
        self.0.health.shard_bytes(disk)
    }

    /// A page of the list of a slot's shards on a disk.
    pub async fn list_shards(&self, ask: ListShards) -> Result<ShardsListed, String> {
        let map = self.map();
        let home = Home::of(&map, ask.disk);
        let home = home.ok_or_else(|| format!("disk {} is not in the cluster map", ask.disk))?;
        let mut data = DataClient::new(self.0.dialer.channel(&home.address, Class::Bulk));
        let asked = data.list_shards(ListShardsRequest { body: encode(&ask).into() });
        let answer = self.0.host.clock.timeout(LIST_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        decode(&reply.into_inner().body).map_err(|error| error.to_string())
    }

    /// Reads `span` of a shard from one disk. The data node verifies the bytes (D5).
    pub async fn shard_bytes(
        &self,
        disk: DiskId,
        extent: ExtentId,
        slot: Slot,
        span: Range<u64>,
    ) -> Result<Bytes, ShardError> {
        let map = self.map();
        let Some(home) = Home::of(&map, disk) else {
            return Err(ShardError::Unreachable(format!("disk {disk} is not in the cluster map")));
        };
        let path = ShardPath { disk, extent, slot };
        let mut frames = self.0.get_shard(&home, path, span, Reader::Background).await?;
        if frames.len() == 1 {
            return Ok(frames.pop_front().unwrap_or_default());
        }
        Ok(joined(&frames).into())
    }

    /// The extents of a group that lack all of `slots`. Reads the repair index of every range.
    pub async fn extents_without(
        &self,
        group: PgId,
        slots: SlotSet,
    ) -> Result<Vec<ExtentId>, Failure> {
        let mut found = Vec::new();
        for range in self.ranges_now().await? {
            let mut after = None;
            loop {
                let (entries, more) =
                    self.missing(&range.interval.start, after, REPAIR_PAGE).await?;
                for extent in entries.into_iter().map(|entry| entry.extent) {
                    after = Some(extent.id);
                    if extent.pg == group && slots.iter().all(|slot| extent.missing.contains(slot))
                    {
                        found.push(extent.id);
                    }
                }
                if !more {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// The disks and nodes that are removed once they are empty.
    pub async fn scheduled_removals(&self) -> Result<Vec<Removal>, Failure> {
        if self.apply_versions().await?.root < SETTINGS_VERSIONS.root {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::Removals).await? {
            RootAnswer::Removals(removals) => Ok(removals),
            _ => Err(Failure::other_answer("the scheduled removals")),
        }
    }

    /// Reports to the root that a slot move is complete, which assigns the slot to its target disk.
    pub async fn switch(&self, step: SlotMove) -> Result<(), Failure> {
        self.root(RootOp::Switch(step)).await.map(drop)
    }

    /// Finds a new target for a moving slot of `slot_bytes`: another disk, or the one that it is
    /// leaving. The error explains why there is none.
    pub async fn elsewhere(&self, step: SlotMove, slot_bytes: u64) -> Result<DiskId, String> {
        let used = self.apply_versions().await.map_err(|failure| failure.to_string())?;
        if used.root < TURNED_MOVES_APPLY_VERSION {
            return Err("some nodes do not support this operation; upgrade all nodes".to_owned());
        }
        let (health, map) = (&self.0.health, self.map());
        let is_home = |disk| map.groups.get(&step.group).is_some_and(|g| g.homes.contains(&disk));
        // The slot's current disk already holds most of its data. Any other disk needs space for
        // all of it, or the slot would have to move again.
        let takes = |disk| {
            self.takes_moves(disk) && (is_home(disk) || !health.lacks_space(disk, slot_bytes))
        };
        let place = ashlar_placement::Planner::new(&map, &self.devices())
            .elsewhere(step.group, step.slot, &takes);
        place.ok_or_else(|| {
            "no writable disk has enough free space and meets the placement rules".to_owned()
        })
    }

    /// Stores a shard on a disk, which need not be assigned to its slot. The write is throttled as
    /// background work unless `is_urgent`, which means that clients are waiting for the shard to
    /// leave its current disk.
    pub async fn hand_shard(
        &self,
        path: ShardPath,
        facts: ShardFacts,
        crc: u32,
        is_urgent: bool,
        mut content: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<(), ShardError> {
        let Some(home) = Home::of(&self.map(), path.disk) else {
            let why = format!("disk {} is not in the cluster map", path.disk);
            return Err(ShardError::Unreachable(why));
        };
        let yields = (!is_urgent).then_some(path.disk);
        let mut turn = self.0.throttle_background(yields.as_slice(), facts.length).await;
        let (pieces, queue) = mpsc::channel(QUEUED_PIECES);
        let clock = &self.0.host.clock;
        let (end, progress) =
            (ShardEnd::default(), Progress::new(clock.clone(), Arc::new(Notify::new())));
        let body = CellBody::new(queue, end.clone(), progress.clone());
        let sending = async move {
            while let Some(piece) = content.next().await {
                let piece = piece.map_err(|error| ShardError::Broken(error.to_string()))?;
                turn.sends(piece.len() as u64);
                if pieces.send(piece.into()).await.is_err() {
                    // The disk has refused the shard; its reply gives the reason.
                    return Ok(());
                }
            }
            end.get_or_init(|| crc);
            Ok::<_, ShardError>(())
        };
        let crc_follows = ShardCrc::InTrailer(progress);
        let storing = self.0.put_shard(&home, path, facts, crc_follows, body.boxed());
        let both = async { futures::try_join!(sending, storing) };
        let ended = clock.timeout(SEND_SHARD_TIMEOUT, both).await;
        match ended.map_err(|late| ShardError::Broken(format!("no response: {late}")))?? {
            ((), found) if found == crc => Ok(()),
            _ => Err(ShardError::Broken(
                "the data node reported a different shard checksum".to_owned(),
            )),
        }
    }

    /// Asks the root to redirect a slot move away from its current target. Once the command may
    /// have been sent, it is resent until the root itself answers, so the outcome is never left
    /// unknown.
    ///
    /// A rejection because the group has changed does not show which command changed it: the root
    /// eventually forgets its results, and then validates a resend as a new command.
    pub async fn turn(&self, step: SlotMove, incarnation: u64) -> Result<(), Failure> {
        let command = self.root_command(RootOp::TurnMove { step, incarnation });
        let mut is_sent = false;
        loop {
            match self.send_root(&command).await {
                Ok(_) => return Ok(()),
                Err(failure) if matches!(failure, Failure::Root(_)) => return Err(failure),
                Err(failure) if !is_sent && !failure.is_unknown() => return Err(failure),
                Err(failure) => {
                    tracing::debug!(group = %step.group, %failure, "cannot confirm the new destination of a slot; retrying");
                    is_sent = true;
                }
            }
            self.0.host.clock.sleep(AGAIN_AFTER).await;
        }
    }
}

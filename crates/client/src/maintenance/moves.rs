//! What the mover of a slot asks of others: the lists of its disks, the bytes of one shard, and the root's word that the
//! slot has moved; and where it cannot come, to take what it has, and the root's word that the slot goes elsewhere.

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

/// A disk with less room gets no slots: what moves to it would soon have to leave again.
pub const ROOM_FOR_MOVES_PER_MILLE: u16 = 50;
/// How long a data node may take for a page: open writes may have to end first.
const LIST_PATIENCE: Duration = Duration::from_secs(15);
/// How long a shard may take to another disk: a megabyte a second, of the longest.
const HAND_PATIENCE: Duration = Duration::from_secs(60);
/// Pieces of a shard that wait for the connection.
const QUEUED_PIECES: usize = 2;
/// Between two sends of a command of which it is not known whether it is applied.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Entries per page of the repair index.
const REPAIR_PAGE: u32 = 1000;

impl Client {
    /// Asks for the map soon.
    pub fn want_map(&self) {
        self.0.want_map();
    }

    /// Waits until the map is newer than this epoch, or for `patience`.
    pub async fn map_after(&self, epoch: Epoch, patience: Duration) {
        self.0.map_where(patience, |map| map.epoch > epoch).await;
    }

    /// Tells all data nodes that there is a newer map, by pinging them.
    pub async fn tell_epoch(&self) {
        crate::cluster::pings::tell_all(&self.0).await;
    }

    /// When the node of a disk has last said that it has it; `None`: never since this client started.
    pub fn disk_seen(&self, disk: DiskId) -> Option<Monotonic> {
        self.refresh_disk_health();
        self.0.health.seen(disk)
    }

    /// Whether the node of a disk has said within this time that it has it, and that it answers.
    pub fn has_seen_within(&self, disk: DiskId, span: Duration) -> bool {
        let now = self.0.host.clock.now();
        self.0.health.answered(disk).is_some_and(|answered| now - answered < span)
    }

    /// Whether shards on a disk may be asked for now.
    pub fn is_readable(&self, disk: DiskId) -> bool {
        self.0.health.is_readable(&self.map(), disk) && self.0.health.is_served(disk)
    }

    /// Whether the node of a disk says that it takes writes, and does not go on failing to read; `None`: it says nothing now.
    pub fn takes_writes(&self, disk: DiskId) -> Option<bool> {
        self.0.health.takes_writes(&self.map(), disk)
    }

    /// Whether a slot may move to a disk now: it takes shards, and is not nearly full.
    pub fn takes_moves(&self, disk: DiskId) -> bool {
        let (health, map) = (&self.0.health, self.map());
        // shards of any length are among them
        health.is_writable(&map, disk, u64::MAX)
            // A disk whose index cannot be read is out, but may still accept writes.
            && health.is_served(disk)
            && health.free_per_mille(disk) >= ROOM_FOR_MOVES_PER_MILLE
    }

    /// The free thousandths of a disk, as last reported.
    pub fn free_per_mille(&self, disk: DiskId) -> u16 {
        self.0.health.free_per_mille(disk)
    }

    /// Whether a slot of a group moves to a disk and has to wait, as its node has said last.
    pub fn has_to_wait(&self, group: PgId, disk: DiskId) -> bool {
        self.0.health.has_to_wait(group, disk)
    }

    /// How many thousandths of their limit moves may have where clients leave them least, as the nodes that answer have said
    /// last. `None`: all of it, everywhere.
    pub fn least_move_per_mille(&self) -> Option<u32> {
        let (health, map) = (&self.0.health, self.map());
        let there = map.disks.keys().filter(|disk| health.is_readable(&map, **disk));
        there.filter_map(|disk| health.move_per_mille(*disk)).min()
    }

    /// What the shards of a disk take, as its node has said last; 0: it never has.
    pub fn held_bytes(&self, disk: DiskId) -> u64 {
        self.0.health.shard_bytes(disk)
    }

    /// A page of a slot's shards on a disk. The error says why nothing is known.
    pub async fn list_shards(&self, ask: ListShards) -> Result<ShardsListed, String> {
        let map = self.map();
        let home = Home::of(&map, ask.disk);
        let home = home.ok_or_else(|| format!("disk {} is not in the cluster map", ask.disk))?;
        let mut data = DataClient::new(self.0.dialer.channel(&home.address, Class::Bulk));
        let asked = data.list_shards(ListShardsRequest { body: encode(&ask).into() });
        let answer = self.0.host.clock.timeout(LIST_PATIENCE, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        decode(&reply.into_inner().body).map_err(|error| error.to_string())
    }

    /// The bytes of a shard at these offsets, from one disk; its node has verified them (D5).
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

    /// Tells the root that a slot has moved.
    pub async fn switch(&self, step: SlotMove) -> Result<(), Failure> {
        self.root(RootOp::Switch(step)).await.map(drop)
    }

    /// Where a slot can go instead of the disk to which it moves, if it takes so many bytes: another disk, or its home. The
    /// error says why nowhere.
    pub async fn elsewhere(&self, step: SlotMove, slot_bytes: u64) -> Result<DiskId, String> {
        let used = self.apply_versions().await.map_err(|failure| failure.to_string())?;
        if used.root < TURNED_MOVES_APPLY_VERSION {
            return Err("some nodes do not support this operation; upgrade all nodes".to_owned());
        }
        let (health, map) = (&self.0.health, self.map());
        let is_home = |disk| map.groups.get(&step.group).is_some_and(|g| g.homes.contains(&disk));
        // its home has most of it; another disk that it fills up is the next one that it has to leave
        let takes = |disk| {
            self.takes_moves(disk) && (is_home(disk) || !health.lacks_room(disk, slot_bytes))
        };
        let place = ashlar_placement::elsewhere(&map, step.group, step.slot, &takes);
        place.ok_or_else(|| {
            "no writable disk has enough free space and meets the placement rules".to_owned()
        })
    }

    /// Stores a shard on a disk, whether or not that is a place of its slot. Clients of that disk go first, unless some wait for
    /// this shard to be gone (`is_urgent`).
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
        let mut turn = self.0.let_clients_go_first(yields.as_slice(), facts.length).await;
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
                    // the disk has refused, and its answer says why
                    return Ok(());
                }
            }
            end.get_or_init(|| crc);
            Ok::<_, ShardError>(())
        };
        let crc_follows = ShardCrc::InTrailer(progress);
        let storing = self.0.put_shard(&home, path, facts, crc_follows, body.boxed());
        let both = async { futures::try_join!(sending, storing) };
        let ended = clock.timeout(HAND_PATIENCE, both).await;
        match ended.map_err(|late| ShardError::Broken(format!("no response: {late}")))?? {
            ((), found) if found == crc => Ok(()),
            _ => Err(ShardError::Broken(
                "the data node reported a different shard checksum".to_owned(),
            )),
        }
    }

    /// Tells the root that a slot goes elsewhere than to the disk that says so. After an error it surely does not: once it
    /// may have been sent, only the root's own answer is believed. That the group has changed leaves open by whom: the root
    /// forgets its answers in time, and then judges the same command anew.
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

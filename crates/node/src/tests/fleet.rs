//! A fixture of single-disk data nodes and one placement group, connected by direct calls. The test
//! controls which map each node has, however stale.

use super::config;
use crate::DataNode;
use crate::copy::{CopyError, MoveSource, Round};
use crate::gate::SlotPlace;
use ashlar_client::{Column, ColumnFailure, Failure, ShardError};
use ashlar_erasure::Codec;
use ashlar_host::{Clock, FaultyDisk, Host, SimDisk};
use ashlar_store::{ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::*;
use ashlar_wire::shard::{CRC_HEADER, ShardFacts, ShardPath, ShardRefusal, format_crc};
use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{Request, StatusCode};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tower::ServiceExt;

pub(super) const PG: PgId = PgId(1);
const DIR: &str = "/disk";

/// A hook that runs when a shard has been read for a copy.
pub(super) type OnRead = Box<dyn Fn(ExtentId) + Send>;

pub(super) struct Fleet {
    pub(super) nodes: Vec<Arc<DataNode>>,
    pub(super) disks: Vec<DiskId>,
    /// The simulated disk of each node.
    media: Vec<SimDisk>,
    /// The fault injectors on top of those disks.
    pub(super) faulty: Vec<FaultyDisk>,
    /// The committed map.
    map: Mutex<ClusterMap>,
    /// Nodes that are offline.
    pub(super) away: Mutex<BTreeSet<usize>>,
    /// The node whose disk hangs on reads, and the number of reads sent to it.
    pub(super) hangs: Mutex<Option<(usize, u32)>>,
    /// Whether all nodes learn of a switch before the copier gets its reply.
    pub(super) hears_switches: AtomicBool,
    /// The node to which a move can be redirected.
    pub(super) other: Mutex<Option<usize>>,
    /// The largest slot that fits on that node.
    pub(super) room: AtomicU64,
    /// The number of each forwarded extent, and whether it was urgent.
    pub(super) handed: Mutex<Vec<(u64, bool)>>,
    /// An extent that a client writes while the first one is forwarded.
    pub(super) late: Mutex<Option<u64>>,
    /// Whether a recovery hold is in place.
    pub(super) spares: AtomicBool,
    /// The extent of each read, in the order of the requests.
    pub(super) requested: Mutex<Vec<u64>>,
    /// The nodes run a release that does not report shard positions.
    pub(super) is_old: AtomicBool,
    /// The repair index: extents and their missing slots.
    pub(super) degraded: Mutex<Vec<(ExtentId, SlotSet)>>,
    on_read: Mutex<Option<OnRead>>,
}

pub(super) fn extent(counter: u64) -> ExtentId {
    ExtentId { session: SessionId(5), counter }
}

impl Drop for Fleet {
    /// Keeps a failed test from waiting for hung operations.
    fn drop(&mut self) {
        self.faulty.iter().for_each(FaultyDisk::heal);
    }
}

impl Fleet {
    /// Starts `nodes` nodes with the current map. The first ones hold the group's slots.
    pub(super) async fn start(profile: Profile, nodes: usize) -> Self {
        Self::start_by(Host::real().clock, profile, nodes).await
    }

    /// The same, with a clock of the test's own.
    pub(super) async fn start_by(clock: Arc<dyn Clock>, profile: Profile, nodes: usize) -> Self {
        let (mut started, mut media, mut faulty) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..nodes {
            let disk = SimDisk::new();
            media.push(disk.clone());
            let disk = FaultyDisk::new(Arc::new(disk));
            faulty.push(disk.clone());
            let host = Host { clock: clock.clone(), ..Host::real() }.with_disk(Arc::new(disk));
            let dir = PathBuf::from(DIR);
            host.disk.create_dir_all(&dir).unwrap();
            started.push(DataNode::start(host, config(vec![dir])).await.unwrap());
        }
        let disks: Vec<DiskId> = started.iter().map(|node| node.disks()[0].id).collect();
        let mut map = ClusterMap { epoch: Epoch(1), ..ClusterMap::default() };
        for node in &started {
            let disk = node.disks().remove(0);
            map.disks.insert(disk.id, disk);
        }
        let homes = disks[..usize::from(profile.width())].to_vec();
        let (id, epoch, moving, open) = (PG, Epoch(1), None, true);
        map.groups.insert(PG, PlacementGroup { id, profile, epoch, homes, moving, open });
        let (map, away) = (Mutex::new(map), Mutex::default());
        let (hears_switches, on_read) = (AtomicBool::new(false), Mutex::default());
        let (nodes, hangs) = (started, Mutex::default());
        let (other, room) = (Mutex::default(), AtomicU64::new(u64::MAX));
        let fleet = Self {
            nodes,
            disks,
            media,
            faulty,
            map,
            away,
            hangs,
            hears_switches,
            other,
            room,
            handed: Mutex::default(),
            late: Mutex::default(),
            spares: AtomicBool::new(false),
            requested: Mutex::default(),
            is_old: AtomicBool::new(false),
            degraded: Mutex::default(),
            on_read,
        };
        fleet.all_learn();
        fleet
    }

    pub(super) async fn restart(&mut self, node: usize) {
        let old = self.nodes[node].clone();
        old.stop().await;
        self.nodes[node] = DataNode::start(old.host.clone(), old.config.clone()).await.unwrap();
        self.learns(node);
    }

    pub(super) async fn stop(&self) {
        for node in &self.nodes {
            node.stop().await;
        }
    }

    pub(super) fn map(&self) -> ClusterMap {
        self.map.lock().unwrap().clone()
    }

    pub(super) fn group(&self) -> PlacementGroup {
        self.map().groups.remove(&PG).unwrap()
    }

    pub(super) fn learns(&self, node: usize) {
        self.nodes[node].set_map(Arc::new(self.map()));
    }

    pub(super) fn all_learn(&self) {
        (0..self.nodes.len()).for_each(|node| self.learns(node));
    }

    fn change(&self, change: impl FnOnce(&mut ClusterMap)) {
        let mut map = self.map.lock().unwrap();
        change(&mut map);
        map.epoch = map.epoch.next();
    }

    /// Starts a move, as the root does.
    pub(super) fn begin_move(&self, slot: Slot, to: usize) -> SlotMove {
        let to = self.disks[to];
        self.change(|map| {
            let group = map.groups.get_mut(&PG).unwrap();
            assert!(!group.homes.contains(&to), "it is a home");
            group.moving = Some((slot, to));
            group.epoch = group.epoch.next();
        });
        SlotMove { group: PG, epoch: self.group().epoch, slot, to }
    }

    /// Redirects a move, as the root does at the request of its target.
    pub(super) fn turn_move(&self, step: SlotMove) {
        self.change(|map| {
            let group = map.groups.get_mut(&PG).unwrap();
            let is_home = group.homes[usize::from(step.slot.0)] == step.to;
            group.moving = (!is_home).then_some((step.slot, step.to));
            group.epoch = group.epoch.next();
        });
    }

    pub(super) fn lose(&self, node: usize) {
        let disk = self.disks[node];
        self.change(|map| map.disks.get_mut(&disk).unwrap().state = DiskState::Dead);
    }

    /// Records this incarnation for all nodes in the map.
    pub(super) fn boot(&self, incarnation: u64) {
        let id = self.nodes[0].config.node;
        let (name, zone, address, roles) = (String::new(), String::new(), String::new(), vec![]);
        let node = Node { id, name, zone, address, roles, incarnation };
        self.change(|map| drop(map.nodes.insert(id, node)));
    }

    /// Fails a sync on a node's disk, which makes it read-only.
    pub(super) async fn spoil(&self, node: usize) {
        let store = self.store(self.disks[node]);
        for counter in 900_000.. {
            if !store.usage().writable {
                break;
            }
            self.media[node].fail_sync_after(0);
            let meta = ShardMeta {
                key: ShardKey { extent: extent(counter), slot: Slot(0) },
                profile: Profile::RS_2_1,
                pg: PgId(99),
                pg_epoch: Epoch(1),
                bucket: BucketId(42),
                length: 3,
                created_ms: 1,
            };
            drop(store.put_small(meta, Bytes::from_static(b"bad")).await);
        }
    }

    /// Restarts all nodes from a backup with the group `saved`, followed by `changes` changes of
    /// it.
    pub(super) fn go_on_from(&self, saved: PlacementGroup, changes: u64) {
        self.spares.store(true, Ordering::Relaxed);
        let epoch = Epoch(saved.epoch.0 + changes);
        self.change(|map| drop(map.groups.insert(PG, PlacementGroup { epoch, ..saved })));
        self.nodes.iter().for_each(|node| node.forget_map());
        self.all_learn();
    }

    /// Removes the closed, empty group.
    pub(super) fn strike_off(&self) {
        self.change(|map| {
            map.groups.remove(&PG);
            map.group_floor = PgId(PG.0 + 1);
        });
    }

    pub(super) fn is_lost(&self, disk: DiskId) -> bool {
        !self.map().disks[&disk].state.is_read()
    }

    pub(super) fn node_of(&self, disk: DiskId) -> usize {
        self.disks.iter().position(|known| *known == disk).unwrap()
    }

    pub(super) fn store(&self, disk: DiskId) -> Store {
        self.nodes[self.node_of(disk)].store(disk).unwrap()
    }

    /// The shards of an extent whose content is made from its number.
    pub(super) fn cells(profile: Profile, counter: u64, length: usize) -> Vec<Bytes> {
        let seed = usize::try_from(counter).unwrap() * 31;
        let byte = |cell: usize, at: usize| u8::try_from((seed + cell * 7 + at) % 251).unwrap();
        let make = |cell| (0..length).map(|at| byte(cell, at)).collect::<Vec<u8>>();
        let data: Vec<Vec<u8>> = (0..usize::from(profile.data)).map(make).collect();
        let mut parity = vec![vec![0; length]; usize::from(profile.parity)];
        let given: Vec<&[u8]> = data.iter().map(Vec::as_slice).collect();
        let mut out: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
        Codec::new(profile).encode(&given, &mut out).unwrap();
        data.into_iter().chain(parity).map(Bytes::from).collect()
    }

    pub(super) fn request(
        &self,
        group: &PlacementGroup,
        counter: u64,
        slot: Slot,
        length: usize,
    ) -> (DiskId, String) {
        let disk = group.written(slot).unwrap();
        let facts = ShardFacts {
            pg: PG,
            pg_epoch: group.epoch,
            profile: group.profile,
            bucket: BucketId(42),
            length: length as u64,
        };
        let path = ShardPath { disk, extent: extent(counter), slot };
        (disk, format!("{path}?{facts}"))
    }

    /// Writes one shard, as a writer with this version of the group.
    pub(super) async fn put(
        &self,
        group: &PlacementGroup,
        counter: u64,
        slot: Slot,
        length: usize,
    ) -> StatusCode {
        let content = Self::cells(group.profile, counter, length).remove(usize::from(slot.0));
        let (disk, uri) = self.request(group, counter, slot, length);
        let request = Request::put(uri)
            .header("content-length", content.len())
            .header(CRC_HEADER, format_crc(crc32c::crc32c(&content)));
        let request = request.body(Body::from(content)).unwrap();
        self.nodes[self.node_of(disk)].router().oneshot(request).await.unwrap().status()
    }

    /// Writes a whole extent under the current map.
    pub(super) async fn put_extent(&self, counter: u64, length: usize) {
        let group = self.group();
        for slot in group.profile.slots() {
            assert_eq!(self.put(&group, counter, slot, length).await, StatusCode::OK);
        }
    }

    /// Whether a disk has a shard with the content that it must have.
    pub(super) async fn has(&self, disk: DiskId, counter: u64, slot: Slot) -> bool {
        let (store, key) = (self.store(disk), ShardKey { extent: extent(counter), slot });
        let Some(meta) = store.meta(key) else { return false };
        let profile = meta.profile;
        let length = usize::try_from(meta.length).unwrap();
        let content = store.read(key, 0, meta.length).await.unwrap();
        assert_eq!(content, Self::cells(profile, counter, length)[usize::from(slot.0)]);
        true
    }

    /// Corrupts a byte of a node's shard, and lets a reader detect it.
    pub(super) async fn rot(&self, node: usize, counter: u64, slot: Slot, at: usize) {
        self.rot_unseen(node, counter, slot, at);
        let key = ShardKey { extent: extent(counter), slot };
        let read = self.store(self.disks[node]).read(key, at as u64, 1).await;
        assert_eq!(read, Err(StoreError::Corrupt));
    }

    /// Corrupts a byte of the node's first shard with this content.
    pub(super) fn rot_unseen(&self, node: usize, counter: u64, slot: Slot, at: usize) {
        let key = ShardKey { extent: extent(counter), slot };
        let meta = self.store(self.disks[node]).meta(key).unwrap();
        let length = usize::try_from(meta.length).unwrap();
        let content = Self::cells(meta.profile, counter, length).remove(usize::from(slot.0));
        let files = &self.nodes[node].host.disk;
        let found = files.list(&Path::new(DIR).join("seg")).unwrap().into_iter().find_map(|path| {
            let bytes = files.read(&path).unwrap();
            let from = bytes.windows(length).position(|window| window == &content[..])?;
            Some((path, from))
        });
        let (path, from) = found.unwrap();
        self.media[node].flip(&path, (from + at) as u64).unwrap();
    }

    pub(super) fn on_read(&self, then: impl Fn(ExtentId) + Send + 'static) {
        *self.on_read.lock().unwrap() = Some(Box::new(then));
    }

    pub(super) async fn copy(&self, step: SlotMove) -> Result<Round, CopyError> {
        let node = &self.nodes[self.node_of(step.to)];
        node.incoming.begin(step);
        let end = node.copy_once(step, self).await;
        node.incoming.end(step);
        end
    }

    pub(super) async fn give_up(&self, node: usize, slot: Slot) -> bool {
        let at = SlotPlace { disk: self.disks[node], group: PG, slot };
        self.nodes[node].give_up(at).await.unwrap()
    }

    /// Deletes the slot unless a recovery hold is in place.
    pub(super) async fn give_up_if_released(&self, node: usize, slot: Slot) -> bool {
        let (disk, group) = (self.disks[node], PG);
        let slots = vec![SlotPlace { disk, group, slot }];
        let (_, ended) = self.nodes[node].give_up_all(disk, slots, self).await;
        ended.iter().all(|(_, is_given_up)| *is_given_up)
    }

    fn is_away(&self, disk: DiskId) -> bool {
        self.away.lock().unwrap().contains(&self.node_of(disk))
    }
}

fn stale(known: Option<&PlacementGroup>) -> Failure {
    Failure::Root(RootRefusal::StaleGroup { group: PG, known: known.map(|group| group.epoch) })
}

fn read_failed(error: StoreError) -> ShardError {
    match error {
        StoreError::NotFound => ShardError::Refused(ShardRefusal::NotFound),
        StoreError::Corrupt => ShardError::Refused(ShardRefusal::Corrupt),
        other => ShardError::Broken(other.to_string()),
    }
}

#[async_trait]
impl MoveSource for Fleet {
    async fn list_shards(&self, ask: ListShards) -> Result<ShardsListed, String> {
        let node = &self.nodes[self.node_of(ask.disk)];
        if self.is_away(ask.disk) {
            return Err("it is away".to_owned());
        }
        // it would wait for the map
        if node.pg_epoch(ask.group).is_none_or(|known| known < ask.epoch) {
            return Ok(ShardsListed::NotYet);
        }
        Ok(node.list_shards(&ask).await)
    }

    async fn shard_bytes(
        &self,
        disk: DiskId,
        extent: ExtentId,
        slot: Slot,
        span: Range<u64>,
    ) -> Result<Bytes, ShardError> {
        if self.is_away(disk) {
            return Err(ShardError::Unreachable("it is away".to_owned()));
        }
        self.requested.lock().unwrap().push(extent.counter);
        if let Some((node, asked)) = &mut *self.hangs.lock().unwrap()
            && *node == self.node_of(disk)
        {
            *asked += 1;
            return Err(ShardError::Broken("no answer".to_owned()));
        }
        let key = ShardKey { extent, slot };
        let read = self.store(disk).read(key, span.start, span.end - span.start).await;
        if let Some(then) = &*self.on_read.lock().unwrap() {
            then(extent);
        }
        read.map_err(read_failed)
    }

    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, ColumnFailure> {
        let group = self.group();
        let (mut cells, mut unknown) = (Vec::new(), 0);
        for slot in group.profile.slots() {
            let home = group.homes[usize::from(slot.0)];
            let asked = slot != column.slot && !self.is_lost(home);
            let read = match asked {
                true => self.shard_bytes(home, column.extent, slot, span.clone()).await,
                false => Err(ShardError::Refused(ShardRefusal::NotFound)),
            };
            unknown += usize::from(read.as_ref().is_err_and(|error| !error.is_certain()));
            cells.push(read.ok());
        }
        let found = cells.iter().flatten().count();
        let needed = usize::from(column.profile.data);
        let failed =
            |why: String| ColumnFailure { extent: column.extent, found, needed, unknown, why };
        let cells: Vec<Option<&[u8]>> = cells.iter().map(Option::as_deref).collect();
        let mut out = vec![0; usize::try_from(span.end - span.start).unwrap()];
        let rebuilt = Codec::new(column.profile).rebuild(&cells, &[column.slot], &mut [&mut out]);
        rebuilt.map_err(|error| failed(error.to_string()))?;
        Ok(out.into())
    }

    async fn switch(&self, step: SlotMove) -> Result<(), Failure> {
        let group = self.group();
        if group.epoch != step.epoch || group.moving != Some((step.slot, step.to)) {
            return Err(stale(Some(&group)));
        }
        self.change(|map| {
            let group = map.groups.get_mut(&PG).unwrap();
            group.homes[usize::from(step.slot.0)] = step.to;
            group.moving = None;
            group.epoch = group.epoch.next();
        });
        if self.hears_switches.load(Ordering::Relaxed) {
            self.all_learn();
        }
        Ok(())
    }

    async fn elsewhere(&self, _step: SlotMove, slot_bytes: u64) -> Result<DiskId, String> {
        let has_room = slot_bytes <= self.room.load(Ordering::Relaxed);
        let other = self.other.lock().unwrap().filter(|_| has_room);
        other.map(|node| self.disks[node]).ok_or_else(|| "there is no other disk".to_owned())
    }

    async fn hand_shard(
        &self,
        path: ShardPath,
        facts: ShardFacts,
        crc: u32,
        is_urgent: bool,
        mut content: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<(), ShardError> {
        if self.is_away(path.disk) {
            return Err(ShardError::Unreachable("it is away".to_owned()));
        }
        self.handed.lock().unwrap().push((path.extent.counter, is_urgent));
        let late = self.late.lock().unwrap().take();
        if let Some(counter) = late {
            self.put_extent(counter, 100).await;
        }
        let mut bytes = Vec::new();
        while let Some(piece) = content.next().await {
            bytes.extend_from_slice(&piece.map_err(|error| ShardError::Broken(error.to_string()))?);
        }
        let request = Request::put(format!("{path}?{facts}"))
            .header("content-length", bytes.len())
            .header(CRC_HEADER, format_crc(crc));
        let request = request.body(Body::from(bytes)).unwrap();
        let router = self.nodes[self.node_of(path.disk)].router();
        match router.oneshot(request).await.unwrap().status() {
            StatusCode::OK => Ok(()),
            status => Err(ShardError::Broken(status.to_string())),
        }
    }

    async fn turn(&self, step: SlotMove, _incarnation: u64) -> Result<(), Failure> {
        let known = self.map().groups.remove(&PG);
        let group = known.as_ref().filter(|group| group.epoch == step.epoch);
        let from = group.and_then(|group| group.target(step.slot));
        let from = from.ok_or_else(|| stale(known.as_ref()))?;
        self.turn_move(step);
        // The node waits for the new map. No other node receives it.
        self.learns(self.node_of(from));
        Ok(())
    }

    async fn query_disk(&self, query: DiskQuery) -> Option<DiskAnswer> {
        let answers = !self.is_old.load(Ordering::Relaxed) && !self.is_away(query.disk());
        answers.then(|| self.nodes[self.node_of(query.disk())].inventory(&query))
    }

    fn has_failed(&self, disk: DiskId) -> bool {
        self.nodes[self.node_of(disk)].why_out(disk).is_some()
    }

    async fn extents_without(&self, _: PgId, slots: SlotSet) -> Result<Vec<ExtentId>, String> {
        let mut degraded = self.degraded.lock().unwrap().clone();
        degraded.retain(|(_, missing)| slots.iter().all(|slot| missing.contains(slot)));
        Ok(degraded.into_iter().map(|(extent, _)| extent).collect())
    }

    async fn spares(&self) -> Result<bool, String> {
        Ok(self.spares.load(Ordering::Relaxed))
    }
}

//! A fake cluster on loopback, or in memory for tests in paused time: six data nodes with one disk
//! each, and two metadata nodes that serve the root and one range.
//!
//! The wire protocol is real. The state behind it is faked, and tests switch each fault on
//! explicitly.

use ashlar_client::{Client, ClientConfig};
use ashlar_host::{Host, MemoryNetwork, TaskKind};
use ashlar_types::*;
use ashlar_wire::proto::data_server::{Data, DataServer};
use ashlar_wire::proto::metadata_reply::Result as Reply;
use ashlar_wire::proto::metadata_server::{Metadata, MetadataServer};
use ashlar_wire::proto::{
    Busy, CollectReply, CollectRequest, CutPart, CutStep, DiskStatus, HandOverReply,
    HandOverRequest, InventoryReply, InventoryRequest, LeadersReply, LeadersRequest,
    ListShardsReply, ListShardsRequest, MetadataReply, MetadataRequest, PingReply, PingRequest,
    VerifyReply, VerifyRequest, VersionsReply, VersionsRequest,
};
use ashlar_wire::shard::{
    CRC_HEADER, ERROR_HEADER, SHARD_ROUTE, ShardFacts, ShardPath, format_crc,
};
use ashlar_wire::{Dialer, Security, serve};
use async_trait::async_trait;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use http_body_util::BodyExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::Status;

/// How a fake disk misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// Reads the headers of a PUT, and no more until the fault is cleared.
    StallsWrites,
    /// Acknowledges each PUT [`LATE`].
    LateWrites,
    /// Refuses every PUT.
    RefusesWrites,
    /// Has space for small shards only. Pings report the free space.
    HasLittleRoom,
    /// Has a fifth of its space free, which is enough. Pings report that.
    IsRatherFull,
    /// Pings report the disk as out, but writable.
    FailsIndex,
    /// Refuses every PUT because its node does not know the cluster map yet; pings say so.
    IsStarting,
    /// Reports every shard that it reads as corrupt.
    SaysCorrupt,
    /// Serves wrong bytes and does not notice.
    LiesQuietly,
    /// Answers no GET.
    StallsReads,
    /// Answers each GET [`LATE`].
    LateReads,
    /// Stores different bytes than were sent, and reports their checksum.
    StoresOtherBytes,
    /// Stores fewer bytes than were sent, and reports their checksum.
    StoresLess,
    /// Answers everything with an error, pings too.
    Dead,
    /// Answers nothing but pings, and these with an error.
    Silent,
    /// Never answers a ping.
    DropsPings,
    /// Receives no shard data and answers no ping until the fault is cleared.
    Paused,
    /// Pings report the disk as busy.
    Busy,
    /// Pings report the disk as stalled.
    ReportsStall,
}

/// The delay of late reads and writes.
pub(crate) const LATE: Duration = Duration::from_millis(100);

/// How the range mishandles the next command.
#[derive(Debug, Clone)]
pub(crate) enum Trick {
    Redirect(u64),
    Busy,
    /// Refuses it for lack of space, without proposing it.
    HasNoRoom,
    /// Replies that an identical request was applied earlier, and leaves the command's extents
    /// unreferenced.
    RecallsAnother,
    /// Applies it, but reports an unknown outcome.
    LosesAnswer,
    Refuses(Refusal),
    /// Nothing is ever answered.
    Hangs,
    /// Applies it, and splits before replying, so that its key is in another range.
    Splits,
}

#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) map: ClusterMap,
    pub(crate) ranges: Vec<RangeDescriptor>,
    pub(crate) bucket: Option<Bucket>,
    /// The bucket's quota. If it is set, all nodes support quotas.
    pub(crate) quota: Option<BucketQuota>,
    /// The apply version of the ranges, if the test needs one.
    pub(crate) ranges_apply_by: Option<u32>,
    pub(crate) shards: BTreeMap<(DiskId, ExtentId, Slot), Bytes>,
    pub(crate) faults: BTreeSet<(DiskId, Fault)>,
    pub(crate) tricks: VecDeque<Trick>,
    /// Every command as it arrived, and at which node.
    pub(crate) arrived: Vec<(u64, Command)>,
    pub(crate) ended: BTreeSet<SessionId>,
    pub(crate) applied: BTreeMap<(SessionId, u64), Outcome>,
    pub(crate) sessions: u64,
    pub(crate) pinged: BTreeSet<u64>,
    /// How often each disk was asked for bytes.
    pub(crate) gets: BTreeMap<DiskId, u64>,
    pub(crate) bodies: crate::streamed_reads::Bodies,
    /// Metadata nodes that accept requests but never answer.
    pub(crate) stopped: BTreeSet<u64>,
    /// Nodes that report that they have no root replica.
    pub(crate) strangers: BTreeSet<u64>,
    /// Former leaders that were removed from the ranges and never learn the new leader.
    pub(crate) outside: BTreeSet<u64>,
    /// How long the root takes for each call.
    pub(crate) root_delay: Option<Duration>,
    /// The leader of the ranges, if the test needs one.
    pub(crate) leader: Option<u64>,
    /// The number of redirects to that leader.
    pub(crate) named_leader: u64,
    /// After receiving this many more shard bytes, the disk gets this fault.
    pub(crate) fails_after: BTreeMap<DiskId, (usize, Fault)>,
    /// The extents of which a shard was sent.
    pub(crate) begun: BTreeSet<ExtentId>,
    /// All disks refuse this many initial extents, as after a change of the map.
    pub(crate) refused_extents: usize,
    /// All disks refuse or abort shards that are sent under an older group epoch.
    pub(crate) broken_below: Epoch,
    pub(crate) keys: BTreeSet<Vec<u8>>,
    /// The object count that each range reports. Further keys simulate writes after that query.
    pub(crate) counted: u64,
    pub(crate) more_pieces: Vec<Piece>,
    /// The object that is being read is no longer the current one of its key.
    pub(crate) is_overwritten: bool,
    /// Delays the first command that completes a deletion until another one has completed it.
    pub(crate) ends_later: bool,
    /// The nonces of the commands that completed deletions. A resend gets the same reply.
    pub(crate) ends: BTreeSet<u128>,
    /// Ranges that reject sessionless commands, and their refusals.
    pub(crate) refuse_duties: BTreeMap<RangeId, Refusal>,
    /// Ranges that do not answer sessionless commands.
    pub(crate) ignore_duties: BTreeSet<RangeId>,
    /// The rate limit that data nodes report for each disk.
    pub(crate) move_bytes_per_second: u64,
    pub(crate) work_bytes_per_second: u64,
    /// Replaces the root's reply to each command. The command is applied unless this reply is
    /// "busy".
    pub(crate) root_says: Option<Reply>,
    /// The nonces of the commands that redirected slot moves.
    pub(crate) turns: BTreeSet<u128>,
    /// The state that the root reports for its replica directory. `None` simulates a release that
    /// reports none.
    pub(crate) replicas_state: Option<u128>,
    /// How often it has sent the directory.
    pub(crate) replicas_sent: u64,
    /// The state that the caller must name and the update that it then gets. `None`: the root's release has no such updates.
    pub(crate) topology: Option<(Option<u128>, topology::TopologyUpdate)>,
    /// The next leadership reports. `None` is one that gets lost.
    pub(crate) reports: VecDeque<Option<LeadersReply>>,
}

impl Shared {
    /// Splits the first range at the key `k`.
    fn split_first(&mut self) {
        let at = KeyPoint::new(BUCKET, *b"k");
        let parent = &mut self.ranges[0];
        parent.epoch = parent.epoch.next();
        let mut child = RangeDescriptor { id: RangeId(3), ..parent.clone() };
        child.interval.start = at.clone();
        parent.interval.end = Some(at);
        self.ranges.insert(1, child);
    }
}

pub(crate) struct FakeCluster {
    pub(crate) shared: Arc<Mutex<Shared>>,
    pub(crate) client: Client,
    pub(crate) host: Host,
}

pub(crate) const BUCKET: BucketId = BucketId(77);

impl FakeCluster {
    /// Six data nodes (1 to 6, disks 101 to 106) and two meta nodes (11, 12). The nodes in `dead` listen nowhere.
    pub(crate) async fn start(dead: &[u64]) -> Self {
        Self::start_with(dead, Duration::from_secs(3600)).await
    }

    /// Like `start`, with sessions that are replaced at this age.
    pub(crate) async fn start_with(dead: &[u64], session_age_max: Duration) -> Self {
        let change = |config: &mut ClientConfig| config.session_age_max = session_age_max;
        Self::start_as(dead, change).await
    }

    /// Like `start`, with a modified client configuration.
    pub(crate) async fn start_as(dead: &[u64], change: impl FnOnce(&mut ClientConfig)) -> Self {
        Self::start_on(Host::real(), dead, change).await
    }

    /// Starts all nodes on an in-memory network. In paused time, only faults then delay a request.
    pub(crate) async fn start_in_memory() -> Self {
        Self::start_in_memory_as(|_| {}).await
    }

    /// Like `start_in_memory`, with a modified client configuration.
    pub(crate) async fn start_in_memory_as(change: impl FnOnce(&mut ClientConfig)) -> Self {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 20)));
        Self::start_on(host, &[], change).await
    }

    pub(crate) async fn start_on(
        host: Host,
        dead: &[u64],
        change: impl FnOnce(&mut ClientConfig),
    ) -> Self {
        let host = host.with_own_shutdown();
        let shared = Arc::new(Mutex::new(Shared::default()));
        let mut map =
            ClusterMap { epoch: Epoch(5), wide: Some(Profile::RS_4_2), ..ClusterMap::default() };
        for id in (1..=6).chain([11, 12]) {
            let listener = host.network.listen("127.0.0.1:0").await.unwrap();
            let address = match dead.contains(&id) {
                // A released port could be given to another listener. Ports this low are never
                // assigned.
                true => format!("127.0.0.1:{id}"),
                false => listener.local_addr().unwrap().to_string(),
            };
            let roles = if id < 10 { vec![Role::Data] } else { vec![Role::Meta] };
            let name = format!("n{id}");
            let node =
                Node { id: NodeId(id), name, zone: "z".into(), address, roles, incarnation: 1 };
            map.nodes.insert(node.id, node);
            if id < 10 {
                let disk = Disk {
                    id: disk(id),
                    node: NodeId(id),
                    capacity_bytes: 1 << 40,
                    incarnation: 1,
                    state: DiskState::Healthy,
                };
                map.disks.insert(disk.id, disk);
            }
            if !dead.contains(&id) {
                let router = router(FakeNode { id, host: host.clone(), shared: shared.clone() });
                let serving = serve(host.clone(), listener, Security::Plain, router);
                drop(host.tasks.spawn(TaskKind::Background("fake"), Box::pin(serving)));
            }
        }
        let group = |id, profile: Profile, first: u64| PlacementGroup {
            id: PgId(id),
            profile,
            epoch: Epoch(1),
            homes: (0..u64::from(profile.width()))
                .map(|slot| disk((first + slot) % 6 + 1))
                .collect(),
            moving: None,
            open: true,
        };
        let groups = [
            group(1, Profile::RS_4_2, 0),
            group(2, Profile::RS_1_2, 0),
            group(3, Profile::RS_1_2, 3),
        ];
        map.groups = groups.into_iter().map(|group| (group.id, group)).collect();
        let seeds = vec![map.nodes[&NodeId(11)].address.clone()];
        let middle = KeyPoint::new(BUCKET, *b"m");
        let range = |id, start, end| RangeDescriptor {
            id: RangeId(id),
            epoch: Epoch(1),
            interval: Interval { start, end },
            voters: vec![NodeId(11), NodeId(12)],
        };
        {
            let mut shared = shared.lock().unwrap();
            shared.ranges =
                vec![range(1, KeyPoint::least(), Some(middle.clone())), range(2, middle, None)];
            shared.map = map;
        }
        let mut config = ClientConfig::new(seeds, NodeId(99), 1);
        config.patience = Duration::from_secs(4);
        config.ping_every = Duration::from_millis(50);
        change(&mut config);
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let client = Client::start(host.clone(), dialer, config).await;
        while client.map().groups.is_empty() {
            host.clock.sleep(Duration::from_millis(5)).await;
        }
        Self { shared, client, host }
    }

    /// Adds `count` nodes without a root replica, every second one without a metadata service.
    /// Returns their addresses.
    pub(crate) async fn add_strangers(&self, count: u64) -> Vec<String> {
        let mut addresses = Vec::new();
        for id in 1000..1000 + count {
            let listener = self.host.network.listen("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            self.with(|shared| shared.strangers.insert(id));
            let (host, shared) = (self.host.clone(), self.shared.clone());
            let router = router(FakeNode { id, host: host.clone(), shared });
            let serving = serve(host.clone(), listener, Security::Plain, router);
            drop(host.tasks.spawn(TaskKind::Background("fake"), Box::pin(serving)));
        }
        addresses
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&mut Shared) -> T) -> T {
        look(&mut self.shared.lock().unwrap())
    }

    /// Changes the cluster map, and waits until the client has it.
    pub(crate) async fn change_map(&self, change: impl FnOnce(&mut ClusterMap)) {
        let before = self.with(|shared| {
            change(&mut shared.map);
            let before = shared.map.epoch;
            shared.map.epoch = before.next();
            before
        });
        self.client.map_after(before, Duration::from_secs(1)).await;
        assert_eq!(self.client.map().epoch, before.next());
    }

    pub(crate) fn fault(&self, node: u64, fault: Fault) {
        self.with(|shared| shared.faults.insert((disk(node), fault)));
    }

    pub(crate) fn trick(&self, tricks: impl IntoIterator<Item = Trick>) {
        self.with(|shared| shared.tricks.extend(tricks));
    }

    /// The `(session, seq)` of the commands that have arrived.
    pub(crate) fn callers(&self) -> Vec<(u64, u64)> {
        self.with(|shared| {
            let callers = shared.arrived.iter().filter_map(|(_, command)| command.caller);
            callers.map(|caller| (caller.session.0, caller.seq)).collect()
        })
    }

    /// Waits until the range has seen `count` abandoned extents.
    pub(crate) async fn abandoned(&self, count: usize) -> Vec<ExtentId> {
        loop {
            let found: Vec<ExtentId> = self.with(|shared| {
                let contents = shared.arrived.iter().filter_map(|(_, command)| match &command.op {
                    RangeOp::Abandon(abandon) => Some(&abandon.content),
                    _ => None,
                });
                contents
                    .flat_map(|content| content.extents.iter().map(|extent| extent.id))
                    .collect()
            });
            if found.len() >= count {
                return found;
            }
            self.host.clock.sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        self.host.shutdown.request();
    }
}

pub(crate) fn disk(node: u64) -> DiskId {
    DiskId(u128::from(100 + node))
}

#[derive(Clone)]
struct FakeNode {
    id: u64,
    host: Host,
    shared: Arc<Mutex<Shared>>,
}

fn router(node: FakeNode) -> Router {
    let shards =
        Router::new().route(SHARD_ROUTE, axum::routing::any(shard)).with_state(node.clone());
    let rpc = tonic::service::Routes::new(MetadataServer::new(node.clone()))
        .add_service(DataServer::new(node))
        .into_axum_router();
    shards.merge(rpc)
}

fn refusal(status: u16, word: &str) -> Response {
    Response::builder().status(status).header(ERROR_HEADER, word).body(Body::empty()).unwrap()
}

async fn put(node: FakeNode, path: ShardPath, request: Request) -> Response {
    let is = |fault| node.shared.lock().unwrap().faults.contains(&(path.disk, fault));
    let is_refused = {
        let mut shared = node.shared.lock().unwrap();
        shared.begun.insert(path.extent);
        shared.begun.range(..path.extent).count() < shared.refused_extents
    };
    while is(Fault::StallsWrites) {
        node.host.clock.sleep(Duration::from_millis(5)).await;
    }
    if is(Fault::RefusesWrites) {
        return refusal(503, "not-writable");
    }
    if is(Fault::IsStarting) || is_refused {
        return refusal(409, "stale-epoch");
    }
    let facts: ShardFacts = request.uri().query().unwrap().parse().unwrap();
    if is(Fault::HasLittleRoom) && facts.length > SMALL_EXTENT_BYTES_MAX {
        return refusal(507, "full");
    }
    let is_old = || facts.pg_epoch < node.shared.lock().unwrap().broken_below;
    if is_old() {
        return refusal(409, "stale-epoch");
    }
    let in_head = request.headers().contains_key("content-length");
    let (mut bytes, mut body, mut trailer) = (Vec::new(), request.into_body(), None);
    while let Some(frame) = body.frame().await {
        node.wait_while_paused().await;
        if is_old() {
            return refusal(409, "stale-epoch");
        }
        let Ok(frame) = frame else {
            return refusal(400, "bad-body");
        };
        match frame.into_data() {
            Ok(data) => match node.receives(path.disk, data.len()) {
                None => bytes.extend_from_slice(&data),
                Some(Fault::Silent) => return std::future::pending().await,
                Some(Fault::RefusesWrites) => return refusal(503, "not-writable"),
                Some(_) => return refusal(500, ""),
            },
            Err(frame) => trailer = frame.into_trailers().unwrap().remove(CRC_HEADER),
        }
    }
    let crc = format_crc(crc32c::crc32c(&bytes));
    if in_head {
        assert_eq!(bytes.len() as u64, facts.length);
    } else {
        assert_eq!(trailer.unwrap(), crc);
        assert!(bytes.len() as u64 <= facts.length);
    }
    if is(Fault::LateWrites) {
        node.host.clock.sleep(LATE).await;
    }
    if is(Fault::StoresOtherBytes) {
        bytes.iter_mut().for_each(|byte| *byte = !*byte);
    }
    if is(Fault::StoresLess) {
        bytes.pop();
    }
    let crc = format_crc(crc32c::crc32c(&bytes));
    let key = (path.disk, path.extent, path.slot);
    node.shared.lock().unwrap().shards.insert(key, bytes.into());
    Response::builder().header(CRC_HEADER, crc).body(Body::empty()).unwrap()
}

async fn shard(State(node): State<FakeNode>, request: Request) -> Response {
    let path: ShardPath = request.uri().path().parse().unwrap();
    let is = |fault| node.shared.lock().unwrap().faults.contains(&(path.disk, fault));
    let key = (path.disk, path.extent, path.slot);
    if is(Fault::Silent) {
        return std::future::pending().await;
    }
    if is(Fault::Dead) {
        return refusal(500, "");
    }
    if request.method() == http::Method::PUT {
        return put(node, path, request).await;
    }
    *node.shared.lock().unwrap().gets.entry(path.disk).or_default() += 1;
    if is(Fault::StallsReads) {
        return std::future::pending().await;
    }
    if is(Fault::LateReads) {
        node.host.clock.sleep(LATE).await;
    }
    if is(Fault::SaysCorrupt) {
        return refusal(422, "corrupt");
    }
    let range =
        request.headers()["range"].to_str().unwrap().strip_prefix("bytes=").unwrap().to_owned();
    let (first, last) = range.split_once('-').unwrap();
    let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
    let Some(bytes) = node.shared.lock().unwrap().shards.get(&key).cloned() else {
        return refusal(404, "not-found");
    };
    let mut bytes = bytes.slice(first..=last);
    if is(Fault::LiesQuietly) {
        bytes = bytes.iter().map(|byte| !byte).collect();
    }
    crate::streamed_reads::respond(&node.shared, path.disk, request.headers(), first, &bytes)
}

#[async_trait]
impl Data for FakeNode {
    async fn ping(
        &self,
        _: tonic::Request<PingRequest>,
    ) -> Result<tonic::Response<PingReply>, Status> {
        self.shared.lock().unwrap().pinged.insert(self.id);
        self.wait_while_paused().await;
        if self.shared.lock().unwrap().faults.contains(&(disk(self.id), Fault::DropsPings)) {
            return std::future::pending().await;
        }
        let shared = self.shared.lock().unwrap();
        let is = |fault| shared.faults.contains(&(disk(self.id), fault));
        if is(Fault::Dead) || is(Fault::Silent) {
            return Err(Status::unavailable("a dead node"));
        }
        let (capacity_bytes, free_bytes) = if is(Fault::HasLittleRoom) {
            (1 << 20, 1 << 20)
        } else if is(Fault::IsRatherFull) {
            (5 << 30, 1 << 30)
        } else {
            (0, 0)
        };
        let status = DiskStatus {
            disk: disk(self.id).0.to_be_bytes().to_vec().into(),
            writable: true,
            out: is(Fault::FailsIndex),
            capacity_bytes,
            free_bytes,
            move_bytes_per_second: shared.move_bytes_per_second,
            work_bytes_per_second: shared.work_bytes_per_second,
            ..DiskStatus::default()
        };
        let map_epoch = if is(Fault::IsStarting) { 0 } else { shared.map.epoch.0 };
        let mut reply = tonic::Response::new(PingReply {
            node: self.id,
            incarnation: 1,
            map_epoch,
            disks: vec![status],
        });
        ashlar_wire::busy_disks::write(
            reply.metadata_mut(),
            is(Fault::Busy).then(|| disk(self.id)),
        );
        ashlar_wire::busy_disks::write_stalled(
            reply.metadata_mut(),
            is(Fault::ReportsStall).then(|| disk(self.id)),
        );
        Ok(reply)
    }

    async fn inventory(
        &self,
        _: tonic::Request<InventoryRequest>,
    ) -> Result<tonic::Response<InventoryReply>, Status> {
        Err(Status::unimplemented("nobody audits here"))
    }

    async fn collect(
        &self,
        _: tonic::Request<CollectRequest>,
    ) -> Result<tonic::Response<CollectReply>, Status> {
        Err(Status::unimplemented("the fakes keep what they have"))
    }

    async fn list_shards(
        &self,
        _: tonic::Request<ListShardsRequest>,
    ) -> Result<tonic::Response<ListShardsReply>, Status> {
        Err(Status::unimplemented("nothing moves among the fakes"))
    }
}

type Rpc = Result<tonic::Response<MetadataReply>, Status>;

fn reply(result: Reply) -> Rpc {
    Ok(tonic::Response::new(MetadataReply { result: Some(result), ..MetadataReply::default() }))
}

fn body<T: Versioned>(value: &T) -> Rpc {
    reply(Reply::Body(encode(value).into()))
}

#[async_trait]
impl Metadata for FakeNode {
    /// Behaves like a release without this call.
    async fn versions(
        &self,
        _: tonic::Request<VersionsRequest>,
    ) -> Result<tonic::Response<VersionsReply>, Status> {
        Err(Status::unimplemented("no such method"))
    }

    async fn verify(
        &self,
        _: tonic::Request<VerifyRequest>,
    ) -> Result<tonic::Response<VerifyReply>, Status> {
        Err(Status::unimplemented("no such method"))
    }

    type CutStream = futures::stream::Empty<Result<CutPart, Status>>;

    async fn cut(
        &self,
        _: tonic::Request<tonic::Streaming<CutStep>>,
    ) -> Result<tonic::Response<Self::CutStream>, Status> {
        Err(Status::unimplemented("no such method"))
    }

    async fn leaders(
        &self,
        _: tonic::Request<LeadersRequest>,
    ) -> Result<tonic::Response<LeadersReply>, Status> {
        let report = self.shared.lock().unwrap().reports.pop_front();
        let report = report.ok_or_else(|| Status::unimplemented("no such method"))?;
        report.map(tonic::Response::new).ok_or_else(|| Status::unavailable("lost"))
    }

    async fn hand_over(
        &self,
        _: tonic::Request<HandOverRequest>,
    ) -> Result<tonic::Response<HandOverReply>, Status> {
        Err(Status::unimplemented("no such method"))
    }

    async fn execute(&self, request: tonic::Request<MetadataRequest>) -> Rpc {
        let request = request.into_inner();
        self.delay_root(&request).await;
        if request.range == 0 {
            self.unless_stopped().await;
            let command: RootCommand = decode(&request.body).unwrap();
            if matches!(command.op, RootOp::DeleteBucketDone { .. }) {
                self.after_another().await;
            }
            let says = self.shared.lock().unwrap().root_says.clone();
            return match says {
                None => body(&self.root(command)),
                Some(busy @ Reply::Busy(_)) => reply(busy),
                Some(says) => {
                    self.root(command);
                    reply(says)
                }
            };
        }
        let command: Command = decode(&request.body).unwrap();
        let known = {
            let mut shared = self.shared.lock().unwrap();
            let range = shared.ranges.iter().find(|range| range.id.0 == request.range);
            let epoch = range.map_or(0, |range| range.epoch.0);
            if epoch == request.epoch {
                shared.arrived.push((self.id, command.clone()));
            }
            epoch
        };
        self.unless_stopped().await;
        if known != request.epoch {
            return reply(Reply::Epoch(known));
        }
        let trick = {
            let mut shared = self.shared.lock().unwrap();
            if shared.outside.contains(&self.id) {
                let reason = "the range has no leader at the moment".to_owned();
                return reply(Reply::Busy(Busy { retry_after_ms: 50, reason, no_room: false }));
            }
            if let Some(leader) = shared.leader.filter(|&leader| leader != self.id) {
                shared.named_leader += 1;
                return reply(Reply::Leader(leader));
            }
            let range = RangeId(request.range);
            let refuses = shared.refuse_duties.get(&range).cloned();
            match command.caller {
                Some(_) => shared.tricks.pop_front(),
                None if shared.ignore_duties.contains(&range) => Some(Trick::Hangs),
                None => refuses.map(Trick::Refuses),
            }
        };
        match trick {
            None => body(&CommandReply { index: 7, outcome: self.apply(&command) }),
            Some(Trick::Redirect(node)) => reply(Reply::Leader(node)),
            Some(trick @ (Trick::Busy | Trick::HasNoRoom)) => {
                let no_room = matches!(trick, Trick::HasNoRoom);
                reply(Reply::Busy(Busy { retry_after_ms: 1, reason: "full".into(), no_room }))
            }
            Some(Trick::RecallsAnother) => {
                body(&CommandReply { index: 0, outcome: Outcome::Applied(Applied::Done) })
            }
            Some(Trick::LosesAnswer) => {
                self.apply(&command);
                reply(Reply::Unknown("the leader has changed".into()))
            }
            Some(Trick::Refuses(refusal)) => {
                body(&CommandReply { index: 7, outcome: Outcome::Refused(refusal) })
            }
            Some(Trick::Hangs) => std::future::pending().await,
            Some(Trick::Splits) => {
                self.apply(&command);
                self.shared.lock().unwrap().split_first();
                reply(Reply::Unknown("the leader has changed".into()))
            }
        }
    }

    async fn query(&self, request: tonic::Request<MetadataRequest>) -> Rpc {
        let request = request.into_inner();
        self.delay_root(&request).await;
        self.unless_stopped().await;
        let mut shared = self.shared.lock().unwrap();
        if request.range == 0 && shared.strangers.contains(&self.id) {
            return match self.id.is_multiple_of(2) {
                true => reply(Reply::Epoch(0)),
                false => Err(Status::unimplemented("no such service")),
            };
        }
        if request.range == 0 {
            return body(&match decode::<RootQuery>(&request.body).unwrap() {
                RootQuery::Map { .. }
                    if shared.topology.is_some() && request.known_replicas.is_some() =>
                {
                    let (base, update) = shared.topology.clone().unwrap();
                    let known = request.known_replicas.unwrap()[..]
                        .try_into()
                        .ok()
                        .map(u128::from_be_bytes);
                    if ![base, Some(update.state)].contains(&known) {
                        return Err(Status::invalid_argument("unexpected state"));
                    }
                    RootAnswer::Topology(Box::new(update))
                }
                RootQuery::Map { newer_than } => {
                    let newer = newer_than.is_none_or(|than| shared.map.epoch > than);
                    RootAnswer::Map(newer.then(|| Box::new(shared.map.clone())))
                }
                RootQuery::WholeMap { newer_than } => {
                    let newer = newer_than.is_none_or(|than| shared.map.epoch > than);
                    RootAnswer::WholeMap(newer.then(|| Box::new(shared.map.clone().into())))
                }
                RootQuery::Ranges => RootAnswer::Ranges(shared.ranges.clone()),
                RootQuery::Bucket(_) => RootAnswer::Bucket(shared.bucket.clone()),
                RootQuery::Buckets { after: None, .. } => {
                    RootAnswer::Buckets(shared.bucket.clone().into_iter().collect())
                }
                RootQuery::Buckets { after: Some(_), .. } => RootAnswer::Buckets(vec![]),
                RootQuery::HistoryWork(_) => RootAnswer::HistoryWork(Vec::new()),
                RootQuery::InventoryWork(_) => RootAnswer::InventoryWork(Vec::new()),
                RootQuery::AcceptedLosses(_) => RootAnswer::AcceptedLosses(Vec::new()),
                RootQuery::MountPoints(_) => RootAnswer::MountPoints(Vec::new()),
                RootQuery::PastSettings(..) => RootAnswer::PastSettings(Ok(Vec::new())),
                RootQuery::SettingChanges(_) => RootAnswer::SettingChanges(Vec::new()),
                RootQuery::TransformTargets(_) => RootAnswer::TransformTargets(Vec::new()),
                RootQuery::BucketsBeingDeleted => {
                    let bucket = shared.bucket.iter().filter(|bucket| !bucket.is_open());
                    RootAnswer::Buckets(bucket.cloned().collect())
                }
                RootQuery::Replicas => {
                    let still = |range: &RangeDescriptor| {
                        let range = range.clone();
                        RangeReplicas { range, moving: None }
                    };
                    let ranges = shared.ranges.iter().map(still).collect();
                    let directory = ReplicaDirectory { ranges, drained: vec![] };
                    let known = request.known_replicas.as_deref();
                    match shared.replicas_state {
                        Some(state) if known == Some(&state.to_be_bytes()[..]) => {
                            RootAnswer::ReplicasUnless { state, directory: None }
                        }
                        Some(state) => {
                            shared.replicas_sent += 1;
                            RootAnswer::ReplicasUnless { state, directory: Some(directory) }
                        }
                        None => {
                            shared.replicas_sent += 1;
                            RootAnswer::Replicas(directory)
                        }
                    }
                }
                RootQuery::ReplicasUnless(_)
                | RootQuery::Topology(_)
                | RootQuery::TopologyAndPolicy(_) => {
                    return Err(Status::invalid_argument("earlier releases do not know it"));
                }
                RootQuery::VotersFollowProfile => RootAnswer::VotersFollowProfile(false),
                RootQuery::ApplyVersions => {
                    let used = shared.quota.as_ref().map_or(ApplyVersions::FIRST, |_| QUOTAS);
                    let ranges = shared.ranges_apply_by.unwrap_or(used.ranges);
                    RootAnswer::ApplyVersions(ApplyVersions { ranges, ..used })
                }
                RootQuery::Quota(bucket) => {
                    let quota = shared.quota.clone();
                    RootAnswer::Quota(quota.unwrap_or_else(|| BucketQuota::none(bucket)))
                }
                RootQuery::Journal(_) => panic!("this root predates identities"),
                RootQuery::Setting { .. } => panic!("this root predates bucket settings"),
                RootQuery::Holds => panic!("this root predates named holds"),
                RootQuery::Time => RootAnswer::Time(0),
                RootQuery::KeptGarbage => RootAnswer::KeptGarbage(vec![]),
                RootQuery::Spared => RootAnswer::Spared(SessionId(0)),
                RootQuery::Transfer(_) => RootAnswer::Transfer(None),
                RootQuery::Estate(_) => RootAnswer::Estate(None),
                RootQuery::DailyUsage { .. } => RootAnswer::DailyUsage(Default::default()),
                RootQuery::Removals => RootAnswer::Removals(Vec::new()),
                RootQuery::InlineLimit(_) => RootAnswer::InlineLimit { cluster: 8192, node: 8192 },
                RootQuery::Pauses => RootAnswer::Pauses(Pauses::default()),
                RootQuery::Sessions => RootAnswer::Sessions(vec![]),
                RootQuery::LivingSessions => {
                    RootAnswer::LivingSessions { floor: SessionId(0), sessions: vec![] }
                }
            });
        }
        let range = shared.ranges.iter().find(|range| range.id.0 == request.range).unwrap();
        if range.epoch.0 != request.epoch {
            return reply(Reply::Epoch(range.epoch.0));
        }
        match decode::<RangeQuery>(&request.body).unwrap() {
            RangeQuery::List(list) => {
                let inside = |key: &&Vec<u8>| {
                    range.interval.contains(&KeyPoint::new(BUCKET, key.as_slice()))
                        && **key > list.after
                        && key.starts_with(&list.prefix)
                };
                let found: Vec<&Vec<u8>> = shared.keys.iter().filter(inside).collect();
                let limit = list.limit as usize;
                let entries = found
                    .iter()
                    .take(limit)
                    .map(|key| ListEntry::CommonPrefix(key.to_vec()))
                    .collect();
                body(&RangeAnswer::Page(Page { entries, more: found.len() > limit }))
            }
            RangeQuery::Share { .. } => body(&RangeAnswer::Share(BucketShare {
                objects: 0,
                bytes: 0,
                uploading: 0,
                slice: Some(0),
            })),
            RangeQuery::Object { .. }
                if shared.bucket.as_ref().is_some_and(|one| !one.is_open()) =>
            {
                body(&RangeAnswer::Refused(QueryRefusal::BucketFenced))
            }
            RangeQuery::Usage { .. } => {
                body(&RangeAnswer::Usage { objects: shared.counted, bytes: 0 })
            }
            RangeQuery::Pieces { .. } if !shared.is_overwritten => {
                body(&RangeAnswer::Pieces(shared.more_pieces.clone()))
            }
            RangeQuery::VersionPieces { .. } => {
                body(&RangeAnswer::Pieces(shared.more_pieces.clone()))
            }
            _ => body(&RangeAnswer::Refused(QueryRefusal::NoSuchKey)),
        }
    }
}

impl FakeNode {
    /// Counts received shard bytes, and returns the fault that they trigger.
    fn receives(&self, disk: DiskId, bytes: usize) -> Option<Fault> {
        let mut shared = self.shared.lock().unwrap();
        if let Some((left, fault)) = shared.fails_after.get_mut(&disk) {
            *left = left.saturating_sub(bytes);
            if *left == 0 {
                let fault = *fault;
                shared.fails_after.remove(&disk);
                shared.faults.insert((disk, fault));
            }
        }
        let has = |fault: &Fault| shared.faults.contains(&(disk, *fault));
        [Fault::Dead, Fault::Silent, Fault::RefusesWrites].into_iter().find(has)
    }

    async fn wait_while_paused(&self) {
        while self.shared.lock().unwrap().faults.contains(&(disk(self.id), Fault::Paused)) {
            self.host.clock.sleep(Duration::from_millis(5)).await;
        }
    }

    async fn delay_root(&self, request: &MetadataRequest) {
        let delay = self.shared.lock().unwrap().root_delay.filter(|_| request.range == 0);
        if let Some(delay) = delay {
            Host::real().clock.sleep(delay).await;
        }
    }

    async fn unless_stopped(&self) {
        let is_stopped = self.shared.lock().unwrap().stopped.contains(&self.id);
        if is_stopped {
            std::future::pending::<()>().await;
        }
    }

    async fn after_another(&self) {
        let waits = std::mem::take(&mut self.shared.lock().unwrap().ends_later);
        let is_there = || self.shared.lock().unwrap().bucket.is_some();
        while waits && is_there() {
            tokio::task::yield_now().await;
        }
    }

    fn root(&self, RootCommand { nonce, op }: RootCommand) -> RootOutcome {
        let mut shared = self.shared.lock().unwrap();
        match op {
            RootOp::OpenSession { .. } => {
                shared.sessions += 1;
                RootOutcome::Session(SessionId(shared.sessions))
            }
            RootOp::EndSession { session } => {
                shared.ended.insert(session);
                RootOutcome::Applied(Applied::Done)
            }
            RootOp::CreateBucket { name, bucket, owner, created_ms } => {
                if let Some(known) = &shared.bucket {
                    return RootOutcome::Refused(RootRefusal::BucketExists(Box::new(
                        known.clone(),
                    )));
                }
                let row = BucketRow {
                    bucket,
                    epoch: Epoch(1),
                    state: BucketState::Open,
                    versioning: Versioning::Off,
                };
                let made = Bucket { name, owner, created_ms, row };
                shared.bucket = Some(made.clone());
                RootOutcome::Bucket(made)
            }
            RootOp::DeleteBucketBegin { .. } | RootOp::DeleteBucketRollBack { .. } => {
                let fenced = matches!(op, RootOp::DeleteBucketBegin { .. });
                let bucket = shared.bucket.as_mut().unwrap();
                bucket.row.epoch = bucket.row.epoch.next();
                bucket.row.state = if fenced { BucketState::Fenced } else { BucketState::Open };
                RootOutcome::Bucket(bucket.clone())
            }
            RootOp::SetVersioning { versioning, .. } => {
                let bucket = shared.bucket.as_mut().unwrap();
                bucket.row.epoch = bucket.row.epoch.next();
                bucket.row.versioning = versioning;
                RootOutcome::Bucket(bucket.clone())
            }
            RootOp::DeleteBucketDone { .. } => {
                if shared.bucket.take().is_some() {
                    shared.ends.insert(nonce);
                }
                match shared.ends.contains(&nonce) {
                    true => RootOutcome::Applied(Applied::Done),
                    false => RootOutcome::Refused(RootRefusal::NoSuchBucket),
                }
            }
            RootOp::TurnMove { .. } => {
                shared.turns.insert(nonce);
                RootOutcome::Applied(Applied::Done)
            }
            _ => RootOutcome::Applied(Applied::Done),
        }
    }

    /// Applies a command once. A resend gets the result of the first send.
    fn apply(&self, command: &Command) -> Outcome {
        let mut shared = self.shared.lock().unwrap();
        let outcome = match &command.op {
            RangeOp::Put(put) => Outcome::Applied(Applied::Written {
                generation: Generation(1),
                etag: put.etag,
                modified_ms: put.modified_ms,
                checksums: vec![],
            }),
            RangeOp::RefuseBucket { .. } | RangeOp::FenceBucket { .. }
                if !shared.keys.is_empty() =>
            {
                Outcome::Refused(Refusal::BucketNotEmpty)
            }
            RangeOp::RefuseBucket { .. } | RangeOp::FenceBucket { .. } => {
                Outcome::Applied(Applied::Fenced(Interval { start: KeyPoint::least(), end: None }))
            }
            _ => Outcome::Applied(Applied::Done),
        };
        let Some(caller) = command.caller else {
            return outcome;
        };
        let (cancels, cancelled) =
            (matches!(command.op, RangeOp::Abandon(_)), Outcome::Refused(Refusal::Abandoned));
        let first = if cancels { cancelled.clone() } else { outcome.clone() };
        let recorded = shared.applied.entry((caller.session, caller.seq)).or_insert(first);
        if cancels && *recorded == cancelled { outcome } else { recorded.clone() }
    }
}

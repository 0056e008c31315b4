//! Measures how long requests stall during one fault, and reports a finding above the limit (L1). No other fault may be enabled.

use super::heir::{ask, leader_of};
use super::{comes_true, cut_off};
use crate::client::{Client, Etags, bucket};
use crate::invariants::standings;
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_host::{CutStyle, DiskPace, Passage};
use ashlar_types::{NodeId, RangeId, ReplicaMove, SettingKind, WorkKind};
use futures::future::{join, join_all, join3};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const STALL_MAX: Duration = Duration::from_millis(1500);
/// The limit if the fault affects only shards.
const DATA_STALL_MAX: Duration = Duration::from_millis(500);
/// Allows for one split vote.
const ELECTION_MAX: Duration = Duration::from_millis(2500);
/// Elections take a random time. If the fault causes one, requests may also wait until this long after it.
const AFTER_ELECTION: Duration = Duration::from_millis(500);
/// Longer than a gateway avoids a silent node, and than a connection survives without answers.
const PARTITION_TIME: Duration = Duration::from_secs(6);
/// Longer than a call's timeout and an identity lease.
const OUTAGE_TIME: Duration = Duration::from_secs(14);
/// For how long requests are sent before a partition, so that some are in flight when it starts.
const LEAD_TIME: Duration = Duration::from_millis(60);
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// The run's ordinary client has finished after this time.
const CLIENT_TIME: Duration = Duration::from_secs(5);
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
const THINK_TIME: Duration = Duration::from_millis(250);
const FIRST_CLIENT: u64 = 120;
const INLINE_BYTES: usize = 100;
const SHARDED_BYTES: usize = 100_000;
/// Is read from more than one node.
const WIDE_BYTES: usize = 1_200_000;
/// Too large for the buffers of a connection.
const STREAMED_BYTES: usize = 8 << 20;
/// The only data range of these runs.
const DATA: RangeId = RangeId(1);

/// Whether the link from one node to another is cut. The five nodes are numbered from the data range's leader.
type IsCut = fn(usize, usize) -> bool;

const PARTITIONS: [(&str, Passage, IsCut); 8] = [
    ("bridge", Passage::Held, |from, to| from.min(to) < 2 && from.max(to) > 2),
    ("ring", Passage::Held, |from, to| matches!(from.abs_diff(to), 2 | 3)),
    ("one-way to the leader", Passage::Held, |from, to| from > 2 && to == 0),
    ("one-way from the leader", Passage::Held, |from, to| from == 0 && to > 2),
    ("firewall", Passage::Refused, |from, to| from.min(to) == 0 && from.max(to) > 2),
    ("leader without a quorum", Passage::Held, |from, to| from.min(to) == 0 && from.max(to) > 1),
    ("leader that cannot send", Passage::Held, |from, to| from == 0 && to != 0),
    ("leader that cannot receive", Passage::Held, |from, to| from != 0 && to == 0),
];

/// Every gateway that can reach another node writes and reads sharded and inline objects during each of the [`PARTITIONS`].
/// It also reads an object that was stored before, and has a listing in flight when the partition starts.
pub(crate) async fn partial_partitions(world: &World, recorder: &Recorder) {
    let mut users = User::all(world, recorder, world.count(), &[SHARDED_BYTES, INLINE_BYTES]).await;
    let [mut readers, listers] = [1, 2].map(|group| {
        let first = group * world.count();
        Vec::from_iter((first..first + world.count()).map(|index| client(world, recorder, index)))
    });
    let stored = timed(readers[0].put_of(0, "wide", WIDE_BYTES)).await;
    check_stall(recorder, "before the fault", stored, SETUP_TIMEOUT);
    // Re-encoding also moves shards between nodes, which would count as relayed traffic.
    set_recode_paused(world, recorder, true).await;
    relayed_streams(world, recorder, &mut readers[0]).await;
    set_recode_paused(world, recorder, false).await;
    for (name, passage, is_cut) in PARTITIONS {
        let Some(leader) = recovered_leader(world, recorder, name).await else { return };
        let (strike, at) = (recorder.strike("partial-partitions", name.into()), recorder.now_us());
        let address = |node: usize| world.addresses()[(leader + node) % world.count()];
        let is_alone = (1..world.count()).all(|other| is_cut(0, other) || is_cut(other, 0));
        let connected = users.iter_mut().filter(|user| !is_alone || user.gateway != leader);
        let start = Instant::now() + LEAD_TIME;
        let requests = async {
            sleep_until(start).await;
            for from in 0..world.count() {
                for to in (0..world.count()).filter(|&to| is_cut(from, to)) {
                    world.fabric().set_passage(address(from), address(to), passage);
                }
            }
            join(longest_stall(connected.collect(), PARTITION_TIME), election_time(world, leader))
                .await
        };
        let connected =
            readers.iter_mut().enumerate().filter(|(node, _)| !is_alone || *node != leader);
        let reads = join_all(connected.map(|(node, reader)| timed(reader.get(node, "wide"))));
        let reads = async {
            sleep_until(start).await;
            reads.await
        };
        let connected = listers.iter().enumerate().filter(|(node, _)| !is_alone || *node != leader);
        let lists = join_all(connected.map(|(node, lister)| list_until(lister, node, start)));
        let ((stall, election), reads, lists) = join3(requests, reads, lists).await;
        let stall = longest(reads.into_iter().chain(lists).chain([stall]));
        world.fabric().heal();
        check_stall(recorder, name, stall, stall_limit(election));
        recorder.healed(strike, at, &format!("longest stall {stall:?}, election {election:?}"));
    }
}

async fn set_recode_paused(world: &World, recorder: &Recorder, is_paused: bool) {
    let request = move |client: ashlar_client::Client| async move {
        if is_paused {
            client.pause_work(WorkKind::Recode, None, true).await.ok()
        } else {
            client.resume_work(WorkKind::Recode).await.ok()
        }
    };
    if ask(world, SETUP_TIMEOUT, request).await.is_none() {
        recorder.find("L1", "re-encoding cannot be paused or resumed".to_owned());
    }
}

/// Lists without a pause until `end`. Returns the duration of the last listing, or `None` if one fails.
async fn list_until(client: &Client, gateway: usize, end: Instant) -> Option<Duration> {
    loop {
        let duration = timed(async { client.list(gateway).await.is_some() }).await?;
        if Instant::now() >= end {
            return Some(duration);
        }
    }
}

/// In the middle of a large GET, a gateway loses its links to all nodes but the leader. Its shard traffic must move to the
/// relay, and return after the partition.
async fn relayed_streams(world: &World, recorder: &Recorder, client: &mut Client) {
    const NAME: &str = "bridge during a large GET";
    const KEY: &str = "streamed";
    /// More than the background traffic, and less than a shard.
    const SOME_BYTES: u64 = STREAMED_BYTES as u64 / 8;
    let Some(bridge) = recovered_leader(world, recorder, NAME).await else { return };
    let fabric = world.fabric();
    fabric.take_traffic();
    check_stall(
        recorder,
        NAME,
        timed(client.put_of(bridge, KEY, STREAMED_BYTES)).await,
        SETUP_TIMEOUT,
    );
    // A gateway that stores a shard itself may need no relay.
    let upload = fabric.take_traffic();
    let bytes_of = |node: &usize| upload.get(&world.addresses()[*node]).map(|sum| sum.bytes);
    let gateway = (0..world.count()).min_by_key(bytes_of).expect("the cluster has nodes");
    let (own, bridge) = (world.addresses()[gateway], world.addresses()[bridge]);
    let (strike, at) = (recorder.strike("partial-partitions", NAME.into()), recorder.now_us());
    let cut = async {
        let mut received = 0;
        while received < SOME_BYTES {
            sleep(Duration::from_millis(1)).await;
            received += fabric.take_traffic().get(&own).map_or(0, |traffic| traffic.bytes);
        }
        for &other in world.addresses().iter().filter(|other| ![own, bridge].contains(other)) {
            fabric.set_passage(own, other, Passage::Held);
            fabric.set_passage(other, own, Passage::Held);
        }
    };
    let check = |request: &str, duration, should_relay: bool| {
        check_stall(recorder, &format!("{NAME}, {request}"), duration, STALL_MAX);
        // Every byte counts at both ends of its connection.
        let traffic = fabric.take_traffic();
        let all = traffic.values().map(|traffic| traffic.bytes).sum::<u64>() / 2;
        let relayed = all - traffic.get(&own).map_or(0, |traffic| traffic.bytes);
        if (relayed > SOME_BYTES) != should_relay {
            recorder.find("L1", format!("{NAME}, {request}: {relayed} bytes between other nodes"));
        }
        format!("{request} {duration:?} with {relayed} bytes between other nodes")
    };
    fabric.take_traffic();
    let get = check("GET", join(timed(client.get(gateway, KEY)), cut).await.0, true);
    let put = check("PUT", timed(client.put_of(gateway, KEY, STREAMED_BYTES)).await, true);
    fabric.heal();
    sleep(PARTITION_TIME).await;
    fabric.take_traffic();
    let later = check("later GET", timed(client.get(gateway, KEY)).await, false);
    recorder.healed(strike, at, &format!("{get}, {put}, {later}"));
}

#[derive(Debug, Clone, Copy)]
enum NodeFailure {
    Stop,
    Kill,
    PowerCut,
    Pause,
    Isolation,
    HungSync,
    HungRead,
}

impl NodeFailure {
    const ALL: [Self; 7] = [
        Self::Stop,
        Self::Kill,
        Self::PowerCut,
        Self::Pause,
        Self::Isolation,
        Self::HungSync,
        Self::HungRead,
    ];

    /// Applies the failure to a node for [`PARTITION_TIME`], and repairs it.
    async fn inject(self, world: &World, node: usize) {
        let life = world.look(node, |machine| machine.life().cloned()).flatten();
        let (life, disk) = (life.expect("all nodes run"), &world.hardware(node).conduct);
        match self {
            Self::Stop => world.stop(node).await,
            Self::Kill => assert!(world.kill(node).await),
            Self::PowerCut => assert!(world.cut(node, CutStyle::DropAll).await),
            Self::Pause => life.pause(),
            Self::Isolation => cut_off(world, node + 1),
            Self::HungRead => disk.hang_reads(PARTITION_TIME),
            Self::HungSync => {
                disk.set_pace(DiskPace { sync: PARTITION_TIME, ..DiskPace::default() });
            }
        }
        sleep(PARTITION_TIME).await;
        match self {
            Self::Stop | Self::Kill | Self::PowerCut => world.start(node).await,
            Self::Pause => life.resume(),
            Self::Isolation => world.fabric().heal(),
            Self::HungRead => {}
            Self::HungSync => {
                disk.set_pace(DiskPace::default());
                // A sync that has just started still hangs, and must not overlap the next fault.
                sleep(PARTITION_TIME).await;
            }
        }
    }
}

/// Which node fails. Every node also stores shards.
#[derive(Debug, Clone, Copy)]
enum Role {
    /// It leads no range.
    Follower,
    /// It leads the data range.
    Leader,
    RootLeader,
}

/// The other gateways write and read inline and sharded objects while one node fails.
pub(crate) async fn node_failures(world: &World, recorder: &Recorder) {
    let mut users = User::all(world, recorder, world.count(), &[INLINE_BYTES, SHARDED_BYTES]).await;
    let cases =
        NodeFailure::ALL.map(|failure| [(failure, Role::Follower), (failure, Role::Leader)]);
    for &(failure, role) in
        [(NodeFailure::PowerCut, Role::RootLeader)].iter().chain(cases.as_flattened())
    {
        let name = format!("{failure:?} of the {role:?}");
        let Some(leader) = recovered_leader(world, recorder, &name).await else { return };
        let root = leader_of(world, RangeId::ROOT);
        let node = match role {
            Role::Leader => Some(leader),
            Role::RootLeader => root,
            Role::Follower => (0..world.count()).find(|&node| node != leader && Some(node) != root),
        };
        let Some(node) = node else { return recorder.find("L1", format!("{name}: no such node")) };
        let (strike, at) = (recorder.strike("node-failures", name.clone()), recorder.now_us());
        let others = users.iter_mut().filter(|user| user.gateway != node);
        let requests = longest_stall(others.collect(), PARTITION_TIME);
        let ((), stall, election) =
            join3(failure.inject(world, node), requests, election_time(world, leader)).await;
        let limit = match (failure, role) {
            (NodeFailure::HungSync, _) | (_, Role::Follower) => DATA_STALL_MAX,
            (NodeFailure::HungRead, _) => STALL_MAX,
            (_, Role::RootLeader) if node != leader => 2 * DATA_STALL_MAX,
            _ => stall_limit(election),
        };
        check_stall(recorder, &name, stall, limit);
        recorder.healed(strike, at, &format!("longest stall {stall:?}, election {election:?}"));
        // A restarted gateway opens its session outside the measurement.
        comes_true(SETUP_TIMEOUT, || world.door(node).is_some()).await;
        check_stall(recorder, "after the fault", users[node].round().await, SETUP_TIMEOUT);
    }
}

/// The data range's leader, after the cluster has recovered from the previous fault.
async fn recovered_leader(world: &World, recorder: &Recorder, fault: &str) -> Option<usize> {
    sleep(RECOVERY_TIME).await;
    if !comes_true(SETUP_TIMEOUT, || leader_of(world, DATA).is_some()).await {
        recorder.find("L1", format!("{fault}: the range has no leader"));
    }
    leader_of(world, DATA)
}

fn stall_limit(election: Option<Duration>) -> Duration {
    STALL_MAX.max(election.unwrap_or_default().min(ELECTION_MAX) + AFTER_ELECTION)
}

/// How long it takes until another node leads the data range, if one does.
async fn election_time(world: &World, leader: usize) -> Option<Duration> {
    let began = Instant::now();
    let is_replaced = || {
        standings(world).iter().any(|(node, group)| {
            group.range == DATA && *node != leader + 1 && group.leader == Some(NodeId(*node as u64))
        })
    };
    comes_true(PARTITION_TIME, is_replaced).await.then(|| began.elapsed())
}

/// The root loses its quorum while the data range keeps its own. Gateways must keep serving, and report that they do.
pub(crate) async fn root_outage(world: &World, recorder: &Recorder) {
    if ask(world, SETUP_TIMEOUT, separate_root).await.is_none() {
        return recorder.find("L1", "the root cannot be moved to the spare nodes".to_owned());
    }
    let mut users = User::all(world, recorder, 3, &[INLINE_BYTES, SHARDED_BYTES]).await;
    // This gateway then has only what it has preloaded.
    sleep(CLIENT_TIME).await;
    world.stop(0).await;
    world.start(0).await;
    sleep(RECOVERY_TIME).await;
    let (strike, at) = (recorder.strike("root-outage", "nodes 4 and 5".into()), recorder.now_us());
    cut_off(world, 4);
    cut_off(world, 5);
    let stall = longest_stall(users.iter_mut().collect(), OUTAGE_TIME).await;
    check_stall(recorder, "root outage", stall, STALL_MAX);
    for User { gateway, .. } in users {
        let health = |node: &RunningNode| (node.serves(), node.not_ready().is_empty());
        let health = world.look(gateway, |machine| machine.node().map(health)).flatten();
        if health != Some((true, false)) {
            recorder.find("L1", format!("root outage: (serves, ready) is {health:?}"));
        }
    }
    world.fabric().heal();
    recorder.healed(strike, at, &format!("longest stall {stall:?}"));
}

/// Moves the root to nodes 3 to 5 and the data range to nodes 1 to 3. `None` until both are there.
async fn separate_root(client: ashlar_client::Client) -> Option<()> {
    let nodes: Vec<NodeId> = client.map().nodes.keys().copied().collect();
    for held in client.replicas_now().await.ok()?.ranges {
        if held.moving.is_some() {
            return None;
        }
        let (range, voters) = (held.range.id, held.range.voters);
        let wanted = nodes.get(if range == DATA { 0..3 } else { 2..5 })?;
        let from: Vec<_> = voters.iter().copied().filter(|node| !wanted.contains(node)).collect();
        let to = wanted.iter().copied().filter(|node| !voters.contains(node)).collect();
        if !from.is_empty() {
            client.begin_replica_move(voters, ReplicaMove { range, from, to }).await.ok()?;
            return None;
        }
    }
    Some(())
}

fn check_stall(recorder: &Recorder, fault: &str, stall: Option<Duration>, limit: Duration) {
    match stall {
        Some(stall) if stall <= limit => {}
        Some(stall) => recorder.find("L1", format!("{fault}: a request took {stall:?}")),
        None => recorder.find("L1", format!("{fault}: a request failed")),
    }
}

/// The duration of the slowest request that starts within `span`. `None` if one fails.
async fn longest_stall(users: Vec<&mut User>, span: Duration) -> Option<Duration> {
    let began = Instant::now();
    let stalls = users.into_iter().map(|user| async move {
        let mut longest = Duration::ZERO;
        while began.elapsed() < span {
            longest = longest.max(user.round().await?);
            sleep(THINK_TIME).await;
        }
        Some(longest)
    });
    longest(join_all(stalls).await)
}

/// `None` if a request has failed.
fn longest(durations: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    durations.into_iter().collect::<Option<Vec<_>>>()?.into_iter().max()
}

fn client(world: &World, recorder: &Recorder, index: usize) -> Client {
    let number = FIRST_CLIENT + index as u64;
    Client::new(number, world, recorder, &Etags::default(), number)
}

/// A client that stays with one gateway.
struct User {
    world: World,
    client: Client,
    gateway: usize,
    lengths: &'static [usize],
}

impl User {
    /// One user for each gateway. Each has done a round, so its gateway has a session and knows the bucket.
    async fn all(
        world: &World,
        recorder: &Recorder,
        gateways: usize,
        lengths: &'static [usize],
    ) -> Vec<Self> {
        let user = |gateway| async move {
            let client = client(world, recorder, gateway);
            let mut user = Self { world: world.clone(), client, gateway, lengths };
            check_stall(recorder, "before the fault", user.round().await, SETUP_TIMEOUT);
            user
        };
        join_all((0..gateways).map(user)).await
    }

    /// Sends one request of each kind and returns the longest duration. `None` if one fails.
    async fn round(&mut self) -> Option<Duration> {
        let (client, gateway) = (&mut self.client, self.gateway);
        let key = format!("pinned-{gateway}");
        let mut durations = Vec::new();
        for &length in self.lengths {
            durations.push(timed(client.put_of(gateway, &key, length)).await?);
            durations.push(timed(client.get(gateway, &key)).await?);
        }
        durations.push(timed(async { client.list(gateway).await.is_some() }).await?);
        // The simulation bypasses authorization, which reads the bucket's settings for every request.
        let door = self.world.door(gateway)?;
        let read = async move {
            door.backend.existing_bucket(&bucket()).await?;
            door.backend.bucket_setting(&bucket(), SettingKind::Tags).await
        };
        durations.push(timed(async { matches!(door.life.spawn(read).await, Ok(Ok(_))) }).await?);
        durations.into_iter().max()
    }
}

async fn timed(request: impl Future<Output = bool>) -> Option<Duration> {
    let began = Instant::now();
    request.await.then(|| began.elapsed())
}

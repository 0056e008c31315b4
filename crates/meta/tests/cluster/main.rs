//! Integration tests with several nodes in one process, over loopback connections, and their
//! `Cluster` harness.

mod agreement;
mod changes;
mod counted;
mod disk;
mod failover;
mod inline;
mod merge;
mod outcomes;
mod reads;
mod replicas;
mod restart;
mod silence;
mod sleep;
mod split;

use ashlar_host::{Host, OpenMode, Shutdown, TaskHandle, TaskKind};
use ashlar_map::Engine;
use ashlar_meta::{
    Beginning, DamagedRange, Formation, GroupStatus, Herald, MetaConfig, MetaError, MetaNode,
    NotDone, Timing, Versions, founded_mark,
};
use ashlar_types::*;
use ashlar_wire::{Dialer, Security};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The root and the first data ranges.
const RANGES: usize = 9;
const RANGE: RangeId = RangeId(1);
const EPOCH: Epoch = Epoch(1);
const BUCKET: BucketId = BucketId(5);
const PATIENCE: Duration = Duration::from_secs(15);

/// Short enough for fast tests, and long enough for two loaded cores.
fn timing() -> Timing {
    Timing {
        heartbeat: Duration::from_millis(80),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(600),
    }
}

/// For tests that need a stable leader: an election takes 4 s of silence, more than a busy machine
/// causes.
fn steady_timing() -> Timing {
    let (election_min, election_max) = (Duration::from_millis(1_500), Duration::from_millis(2_500));
    Timing { election_min, election_max, ..timing() }
}

struct Running {
    meta: Arc<MetaNode>,
    shutdown: Shutdown,
    serving: TaskHandle,
}

struct Cluster {
    host: Host,
    directory: TempDir,
    addresses: Arc<Mutex<BTreeMap<NodeId, String>>>,
    voters: Vec<NodeId>,
    /// The cluster id for the next node to boot.
    name: ClusterId,
    nodes: BTreeMap<NodeId, Running>,
    boots: u64,
    snapshot_log_bytes: u64,
    /// The reserve for the next node to boot.
    reserve_bytes: u64,
    /// The release that the next node to boot imitates.
    versions: Versions,
    engine: Engine,
    timing: Timing,
    ranges: u64,
    lease_reads: bool,
    /// Where the next node to boot listens.
    listen: String,
}

impl Cluster {
    async fn start(count: u64) -> Self {
        Self::start_with(count, 64 << 20).await
    }

    async fn start_with(count: u64, snapshot_log_bytes: u64) -> Self {
        Self::start_as(count, snapshot_log_bytes, Versions::default()).await
    }

    async fn start_as(count: u64, snapshot_log_bytes: u64, versions: Versions) -> Self {
        Self { snapshot_log_bytes, versions, ..Self::on(Host::real(), count) }.booted().await
    }

    /// Three nodes whose leader stays until it is killed.
    async fn start_steady() -> Self {
        Self { timing: steady_timing(), ..Self::on(Host::real(), 3) }.booted().await
    }

    /// A cluster of `count` voters, none of them running yet.
    fn on(host: Host, count: u64) -> Self {
        Self {
            // Tests run in parallel, and a node may get a port that another test's nodes still send to.
            name: ClusterId(host.random.next_u128()),
            host,
            directory: tempfile::tempdir().expect("a directory"),
            addresses: Arc::default(),
            voters: (1..=count).map(NodeId).collect(),
            nodes: BTreeMap::new(),
            boots: 0,
            snapshot_log_bytes: 64 << 20,
            reserve_bytes: 0,
            versions: Versions::default(),
            engine: Engine::Fjall,
            timing: timing(),
            ranges: 8,
            lease_reads: false,
            listen: "127.0.0.1:0".to_owned(),
        }
    }

    async fn booted(mut self) -> Self {
        for node in self.voters.clone() {
            self.boot(node).await;
        }
        self
    }

    fn dir(&self, node: NodeId) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    fn formation(&self) -> Formation {
        let node = |&id: &NodeId| Node {
            id,
            name: id.to_string(),
            zone: "z".to_owned(),
            address: String::new(),
            roles: vec![Role::Meta],
            incarnation: 0,
        };
        Formation {
            cluster: self.name,
            nodes: self.voters.iter().map(node).collect(),
            voters: self.voters.clone(),
            region: "eu".to_owned(),
            ranges: self.ranges,
        }
    }

    async fn boot(&mut self, node: NodeId) {
        self.boots += 1;
        self.boot_as(node, self.boots).await;
    }

    async fn boot_as(&mut self, node: NodeId, incarnation: u64) {
        self.try_boot(node, incarnation).await.expect("the node starts");
    }

    async fn try_boot(&mut self, node: NodeId, incarnation: u64) -> Result<(), MetaError> {
        let host = self.host.clone().with_own_shutdown();
        let book = self.addresses.clone();
        let addresses = Arc::new(move |id: NodeId| book.lock().expect("whole").get(&id).cloned());
        let config = MetaConfig {
            node,
            incarnation,
            dir: self.dir(node),
            engine: self.engine,
            wal_file_bytes: 4 << 20,
            timing: self.timing,
            lease_reads: self.lease_reads,
            snapshot_log_bytes: self.snapshot_log_bytes,
            reserve_bytes: self.reserve_bytes,
            compare_every: Duration::from_millis(100),
            versions: self.versions,
        };
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let formation = self.formation();
        let beginning = match self.voters.contains(&node) {
            true => Beginning::Founder(formation),
            false => Beginning::Joined(formation.cluster),
        };
        let listener = host.network.listen(&self.listen).await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        self.addresses.lock().expect("whole").insert(node, address);
        let meta = MetaNode::start(host.clone(), dialer, config, addresses, beginning).await?;
        let router = meta.routes().into_axum_router();
        let serve = Box::pin(ashlar_wire::serve(host.clone(), listener, Security::Plain, router));
        let serving = host.tasks.spawn(TaskKind::Background("port"), serve);
        self.nodes.insert(node, Running { meta, shutdown: host.shutdown, serving });
        Ok(())
    }

    /// Simulates a killed process: no leadership transfer and no flush.
    async fn kill(&mut self, node: NodeId) {
        let running = self.nodes.remove(&node).expect("it runs");
        self.addresses.lock().expect("whole").remove(&node);
        running.serving.abort();
        running.shutdown.request();
        running.meta.abandon().await;
    }

    async fn stop(&mut self, node: NodeId) {
        let running = self.nodes.remove(&node).expect("it runs");
        running.meta.stop().await;
        running.shutdown.request();
        running.serving.join().await;
    }

    fn status(&self, node: NodeId, range: RangeId) -> GroupStatus {
        let all = self.nodes[&node].meta.status();
        all.into_iter().find(|status| status.range == range).expect("the range is there")
    }

    fn leader(&self, range: RangeId) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            let all = self.nodes[node].meta.status();
            all.iter().any(|status| status.range == range && status.leader == Some(*node))
        };
        self.nodes.keys().copied().find(leads)
    }

    fn damaged(&self, node: NodeId) -> Vec<DamagedRange> {
        self.nodes[&node].meta.damaged()
    }

    /// Every range runs on every node, with all voters.
    fn is_whole(&self) -> bool {
        self.nodes.values().all(|running| {
            let status = running.meta.status();
            let full = |status: &GroupStatus| status.voters == self.voters;
            status.len() == RANGES && status.iter().all(full) && running.meta.damaged().is_empty()
        })
    }

    /// As `is_whole`, with the same applied index on every node, so that no undetected loss
    /// remains.
    fn is_level(&self) -> bool {
        let applied = |running: &Running| {
            let status = running.meta.status().into_iter();
            status.map(|status| (status.range, status.applied)).collect::<Vec<_>>()
        };
        let mut all = self.nodes.values().map(applied);
        let first = all.next();
        self.is_whole() && all.all(|other| Some(other) == first)
    }

    /// Corrupts every batch but the last in a stopped node's newest log file. The last proves that
    /// the others were synced.
    fn damage_log(&self, node: NodeId) {
        self.damage_batches(node, |batches| {
            let (_, synced) = batches.split_last().expect("a batch");
            assert!(synced.len() > 3, "there is something to lose");
            synced
        });
    }

    /// Corrupts the last batch of a stopped node's log, which looks like a torn tail.
    fn damage_tail(&self, node: NodeId) {
        self.damage_batches(node, |batches| &batches[batches.len() - 1..]);
    }

    /// `damaged` selects among the offsets of the batches in the newest log file.
    fn damage_batches(&self, node: NodeId, damaged: impl FnOnce(&[usize]) -> &[usize]) {
        let disk = &self.host.disk;
        let used = |path: &PathBuf| {
            let bytes = disk.read(path).expect("a file of the log");
            let is_batch = |at: &usize| bytes[*at..].starts_with(b"ashwal");
            let batches: Vec<usize> = (0..bytes.len()).step_by(512).filter(is_batch).collect();
            // The generation identifies the newest file.
            (!batches.is_empty()).then(|| (bytes[16], bytes, batches))
        };
        let files = disk.list(&self.dir(node).join("wal")).expect("the log's directory");
        let newest = files.iter().filter_map(|path| used(path).map(|used| (used, path)));
        let ((_, mut bytes, batches), path) =
            newest.max_by_key(|((age, ..), _)| *age).expect("a log");
        damaged(&batches).iter().for_each(|at| bytes[at + 80] ^= 0xff);
        let file = disk.open(path, OpenMode::ReadWrite).expect("a file");
        file.write_at(&bytes, 0).expect("damaged");
    }

    /// Copies a stopped node's directory, to save or restore it.
    fn copy_dir(&self, from: &Path, to: &Path) {
        let copied = std::process::Command::new("cp").arg("-a").arg(from).arg(to).status();
        assert!(copied.expect("cp runs").success());
    }

    async fn execute(&self, op: RangeOp) -> Result<CommandReply, NotDone> {
        self.send(Command { caller: None, op }).await
    }

    /// Tries each node until one applies the command. Does not retry an unknown outcome.
    async fn send(&self, command: Command) -> Result<CommandReply, NotDone> {
        self.until(|meta| {
            let command = command.clone();
            async move { meta.execute(RANGE, EPOCH, command).await }
        })
        .await
    }

    async fn until<T, F>(&self, ask: impl Fn(Arc<MetaNode>) -> F) -> Result<T, NotDone>
    where
        F: Future<Output = Result<T, NotDone>>,
    {
        let began = self.host.clock.now();
        loop {
            for running in self.nodes.values() {
                match ask(running.meta.clone()).await {
                    // A node without the range refuses as well.
                    Err(NotDone::Leader(_) | NotDone::Busy { .. } | NotDone::Epoch(None)) => {}
                    done => return done,
                }
            }
            assert!(
                self.host.clock.now() - began < PATIENCE,
                "no node did it: {:?}",
                self.nodes.values().map(|n| n.meta.status()).collect::<Vec<_>>()
            );
            self.host.clock.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Retries an operation until its result satisfies the predicate.
    async fn execute_until(
        &self,
        op: &RangeOp,
        ends: impl Fn(&Result<CommandReply, NotDone>) -> bool,
    ) {
        let clock = &self.host.clock;
        let asking = async {
            while !ends(&self.execute(op.clone()).await) {
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(PATIENCE, asking).await.expect("in time");
    }

    async fn open_bucket(&self) {
        let row = BucketRow {
            bucket: BUCKET,
            epoch: Epoch(1),
            state: BucketState::Open,
            versioning: Versioning::Off,
        };
        self.execute(RangeOp::SetBucket(row)).await.expect("the bucket row is installed");
    }

    async fn put(&self, key: &str, number: u64) -> CommandReply {
        let reply = self.execute(put(key, number)).await.expect("the put is done");
        assert!(matches!(reply.outcome, Outcome::Applied(Applied::Written { .. })), "{reply:?}");
        reply
    }

    /// Writes until the entries that an offline node lacks are purged. Returns the number of keys.
    async fn put_until_purged(&self) -> u64 {
        let mut count = 0;
        while self.nodes.keys().any(|&node| self.status(node, RANGE).purged <= Some(64)) {
            for number in count..count + 50 {
                self.put(&format!("key-{number}"), number).await;
            }
            count += 50;
            assert!(count < 5000, "the log is never purged");
        }
        count
    }

    async fn get(&self, key: &str) -> Option<u64> {
        let query = RangeQuery::Object { at: at(key), bucket_epoch: Epoch(1), span: Span::Nothing };
        let answer = self.until(|meta| {
            let query = query.clone();
            async move { meta.query(RANGE, EPOCH, query).await }
        });
        match answer.await.expect("the read is done") {
            RangeAnswer::Object { record, .. } => Some(number_of(record.etag)),
            RangeAnswer::Refused(QueryRefusal::NoSuchKey) => None,
            other => panic!("{other:?}"),
        }
    }

    async fn wait(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let began = self.host.clock.now();
        while !holds(self) {
            assert!(
                self.host.clock.now() - began < PATIENCE,
                "not in time: {what}: {:#?}",
                self.nodes
                    .values()
                    .map(|n| (n.meta.status(), n.meta.damaged()))
                    .collect::<Vec<_>>()
            );
            self.host.clock.sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until all replicas have the same applied index and state hash (R4).
    async fn converge(&self) {
        self.converge_on(RANGE).await;
    }

    async fn converge_on(&self, range: RangeId) {
        self.wait("all replicas are equal", |cluster| {
            let mut states = cluster.nodes.values().map(|running| {
                let status = running.meta.status().into_iter().find(|group| group.range == range);
                status.map(|status| (status.applied, status.state_hash))
            });
            let first = states.next().expect("a node");
            first.is_some_and(|(applied, _)| applied.is_some())
                && states.all(|state| state == first)
        })
        .await;
    }

    async fn stop_all(&mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(node).await;
        }
    }
}

fn at(key: &str) -> KeyPoint {
    KeyPoint::new(BUCKET, key.as_bytes())
}

fn number_of(etag: Etag) -> u64 {
    u64::from_le_bytes(etag.md5[..8].try_into().expect("eight bytes"))
}

fn put(key: &str, number: u64) -> RangeOp {
    let mut md5 = [0; 16];
    md5[..8].copy_from_slice(&number.to_le_bytes());
    RangeOp::Put(Box::new(Put {
        at: at(key),
        bucket_epoch: Epoch(1),
        condition: WriteCondition::Always,
        object: ObjectId(u128::from(number)),
        modified_ms: number,
        etag: Etag { md5, parts: 0 },
        checksums: Vec::new(),
        description: Description::default(),
        content: Content::default(),
        token: None,
    }))
}

fn delete(key: &str) -> RangeOp {
    RangeOp::Delete(Delete {
        at: at(key),
        bucket_epoch: Epoch(1),
        condition: WriteCondition::Always,
        deleted_ms: 1,
        token: None,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_serves_and_finds_everything_again() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    let first = cluster.put("a", 1).await;
    assert!(cluster.put("b", 2).await.index > first.index);
    assert_eq!((cluster.get("a").await, cluster.get("x").await), (Some(1), None));
    cluster.kill(NodeId(1)).await;
    cluster.boot(NodeId(1)).await;
    assert_eq!((cluster.get("a").await, cluster.get("b").await), (Some(1), Some(2)));
    cluster.stop_all().await;
    cluster.boot(NodeId(1)).await;
    assert_eq!(cluster.get("b").await, Some(2));
    cluster.stop_all().await;
}

/// Without an entry proposed for the purpose, an idle range would keep expired rows forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_says_that_something_has_expired_until_entries_have_removed_it() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    let meta = cluster.nodes[&NodeId(1)].meta.clone();
    let version = meta.known_versions().ranges;
    meta.raise_apply_version(RANGE, version).await.expect("raised");
    meta.note_time(1_000);
    cluster.put("a", 1).await;
    // this request is kept for an hour
    let delete = RangeOp::Delete(Delete {
        at: at("a"),
        bucket_epoch: Epoch(1),
        condition: WriteCondition::Present,
        deleted_ms: 1,
        token: Some(RequestToken([1; 16])),
    });
    let deleted = cluster.execute(delete).await.expect("it is judged").outcome;
    assert_eq!(deleted, Outcome::Applied(Applied::Deleted { existed: true }));
    assert!(!meta.has_expired(RANGE));
    meta.note_time(2 * 3_600_000);
    assert!(meta.has_expired(RANGE));
    // One entry removes it, and the next finds that nothing is left.
    for _ in 0..2 {
        cluster.execute(RangeOp::ReportHash).await.expect("it is judged");
    }
    assert!(!meta.has_expired(RANGE));
    drop(meta);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_of_one_range_leaves_the_others_served() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.stop_all().await;
    let snapshot = cluster.dir(NodeId(1)).join("snapshots").join("range-5.snapshot");
    cluster.host.disk.replace(&snapshot, b"no snapshot").expect("written");
    cluster.boot(NodeId(1)).await;
    assert_eq!(cluster.get("a").await, Some(1));
    let served = cluster.nodes[&NodeId(1)].meta.status();
    assert!(served.iter().all(|status| status.range != RangeId(5)));
    assert_eq!(served.len(), 8);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_all_restart_with_everything() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    for number in 0..20 {
        cluster.put(&format!("key-{number}"), number).await;
    }
    cluster.wait("a leader", |cluster| cluster.leader(RANGE).is_some()).await;
    let first = cluster.leader(RANGE).expect("just seen");
    cluster.kill(first).await;
    cluster.put("after", 99).await;
    assert_eq!((cluster.get("key-7").await, cluster.get("after").await), (Some(7), Some(99)));
    cluster.boot(first).await;
    cluster.converge().await;
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
    }
    for node in cluster.voters.clone() {
        cluster.boot(node).await;
    }
    for number in 0..20 {
        assert_eq!(cluster.get(&format!("key-{number}")).await, Some(number));
    }
    assert_eq!(cluster.get("after").await, Some(99));
    cluster.converge().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_stop_hands_leadership_over_and_the_root_knows_the_cluster() {
    let mut cluster = Cluster::start(3).await;
    let answer = cluster.until(|meta| async move {
        match meta.root_query(RootQuery::Map { newer_than: None }).await {
            Ok(RootAnswer::NotBootstrapped) => Err(NotDone::Leader(None)),
            other => other,
        }
    });
    assert!(matches!(answer.await, Ok(RootAnswer::Map(Some(_)))));
    cluster.open_bucket().await;
    let first = cluster.leader(RANGE).expect("it has just answered");
    let leaving = cluster.nodes.remove(&first).expect("it runs");
    let began = cluster.host.clock.now();
    leaving.meta.stop().await;
    cluster.put("k", 1).await;
    let gap = cluster.host.clock.now() - began;
    leaving.shutdown.request();
    leaving.serving.join().await;
    // Without a transfer, followers would wait for the lease and the election timeout, and the
    // shutdown for its own timeout.
    assert!(gap < Duration::from_millis(900), "{gap:?}");
    assert_ne!(cluster.leader(RANGE), Some(first));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_follower_gets_a_snapshot_and_a_lost_map_is_rebuilt() {
    let mut cluster = Cluster::start_with(3, 4096).await;
    cluster.open_bucket().await;
    cluster.wait("a leader", |cluster| cluster.leader(RANGE).is_some()).await;
    let leader = cluster.leader(RANGE).expect("just seen");
    let lagging = cluster.voters.iter().copied().find(|&node| node != leader).expect("three");
    cluster.kill(lagging).await;
    let count = cluster.put_until_purged().await;
    for &node in cluster.nodes.keys() {
        let status = cluster.status(node, RANGE);
        assert!(
            status.purged <= status.snapshot && status.snapshot <= status.applied,
            "R8: {status:?}"
        );
    }
    cluster.boot(lagging).await;
    // Writes do not wait for the lagging replica (L1).
    let mut slowest = Duration::ZERO;
    while cluster.status(lagging, RANGE).snapshot.is_none() {
        let began = cluster.host.clock.now();
        cluster.put("meanwhile", 999).await;
        slowest = slowest.max(cluster.host.clock.now() - began);
        assert!(slowest < Duration::from_millis(900), "{slowest:?}");
    }
    cluster.put("last", 1000).await;
    cluster.converge().await;

    cluster.stop(lagging).await;
    let map = cluster.dir(lagging).join("map");
    cluster.host.disk.remove_dir_all(&map).expect("the view is gone");
    cluster.boot(lagging).await;
    cluster.put("later", 1001).await;
    cluster.converge().await;
    let newest = format!("key-{}", count - 1);
    assert_eq!(
        (cluster.get("key-0").await, cluster.get(&newest).await),
        (Some(0), Some(count - 1))
    );
    assert_eq!((cluster.get("last").await, cluster.get("later").await), (Some(1000), Some(1001)));
    cluster.stop_all().await;
}

/// A snapshot that cannot be installed stops the group permanently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_replica_that_had_no_room_for_a_snapshot_begins_again_by_itself() {
    let mut cluster = Cluster::start_with(3, 4096).await;
    cluster.open_bucket().await;
    let leader = cluster.leader(RANGE).expect("it has just answered");
    let lagging = cluster.voters.iter().copied().find(|&node| node != leader).expect("three");
    cluster.kill(lagging).await;
    cluster.put_until_purged().await;
    let others: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for &node in &others {
        cluster.kill(node).await;
    }
    cluster.boot(lagging).await;
    // A directory at the file's path simulates a full disk.
    let in_the_way = cluster.dir(lagging).join("snapshots").join("range-1.snapshot");
    assert!(!cluster.host.disk.exists(&in_the_way), "it was away before there was one");
    cluster.host.disk.create_dir_all(&in_the_way).expect("made");
    for node in others {
        cluster.boot(node).await;
    }
    let has_stopped = |cluster: &Cluster| {
        let status = cluster.nodes[&lagging].meta.status();
        status.iter().all(|status| status.range != RANGE)
    };
    cluster.wait("it has stopped", has_stopped).await;
    cluster.host.disk.remove_dir_all(&in_the_way).expect("removed");
    cluster.put("last", 1).await;
    cluster.converge().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_commands_share_entries_and_a_wrong_epoch_is_told() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let leader = cluster.leader(RANGE).expect("it has just answered");
    let meta = cluster.nodes[&leader].meta.clone();
    let before = cluster.status(leader, RANGE).last.expect("entries");
    let puts = (0..500).map(|number| {
        let command = Command { caller: None, op: put(&format!("k{number}"), number) };
        meta.execute(RANGE, EPOCH, command)
    });
    let replies = futures::future::join_all(puts).await;
    assert!(
        replies
            .iter()
            .all(|reply| matches!(reply, Ok(CommandReply { outcome: Outcome::Applied(_), .. })))
    );
    let entries = cluster.status(leader, RANGE).last.expect("entries") - before;
    assert!(entries < 50, "{entries} entries for 500 commands");

    let command = Command { caller: None, op: put("k", 1) };
    let epoch = meta.execute(RANGE, Epoch(0), command.clone()).await;
    assert_eq!(epoch, Err(NotDone::Epoch(Some(EPOCH))));
    assert_eq!(meta.execute(RangeId(77), EPOCH, command.clone()).await, Err(NotDone::Epoch(None)));
    let follower = cluster.voters.iter().copied().find(|&node| node != leader).expect("three");
    cluster
        .wait("the follower knows", |cluster| {
            cluster.status(follower, RANGE).leader == Some(leader)
        })
        .await;
    let asked = cluster.nodes[&follower].meta.execute(RANGE, EPOCH, command).await;
    assert_eq!(asked, Err(NotDone::Leader(Some(leader))));
    cluster.stop_all().await;
}

/// Commands beyond the queue's limit are refused at once as not applied. Raft traffic bypasses that
/// queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_more_commands_than_there_is_room_for_are_refused_and_the_leader_stays() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let leader = cluster.leader(RANGE).expect("it has just answered");
    let (meta, term) = (cluster.nodes[&leader].meta.clone(), cluster.status(leader, RANGE).term);
    let (mut done, mut refused) = (0, 0);
    for round in 0..4 {
        let puts = (0..8000).map(|number| {
            let command = Command { caller: None, op: put(&format!("k{number}"), round) };
            meta.execute(RANGE, EPOCH, command)
        });
        for reply in futures::future::join_all(puts).await {
            match reply {
                Ok(_) => done += 1,
                Err(NotDone::Busy { retry_after_ms, .. }) if retry_after_ms > 0 => refused += 1,
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert!(done >= 4 * 4096 && refused > 0, "{done} done, {refused} refused");
    let now = cluster.status(leader, RANGE);
    assert_eq!((now.term, now.leader), (term, Some(leader)));
    cluster.converge().await;
    cluster.stop_all().await;
}

/// Rewrites the descriptor on a stopped node, as if the range had lost the keys from `end` on.
fn narrow(cluster: &Cluster, node: NodeId, end: &str) -> Epoch {
    let map = ashlar_map::open(Engine::Fjall, &cluster.dir(node).join("map")).expect("a map");
    let founded = ashlar_catalog::descriptor_in(&*map.view(), RANGE).expect("read");
    let founded = founded.expect("the range is there");
    let interval = Interval { start: founded.interval.start, end: Some(at(end)) };
    let narrow = RangeDescriptor { epoch: Epoch(founded.epoch.0 + 1), interval, ..founded };
    let (_, mut rows) = ashlar_catalog::Range::create(&narrow);
    let descriptor = [&b"s"[..], &RANGE.0.to_be_bytes(), &[0]].concat();
    rows.0.retain(|key, _| *key == descriptor);
    assert_eq!(rows.0.len(), 1);
    map.write(rows).expect("written");
    map.sync().expect("synced");
    narrow.epoch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn epoch_and_interval_are_the_ledgers_and_not_those_that_a_range_was_founded_with() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.put("z", 2).await;
    cluster.stop_all().await;
    let epoch = narrow(&cluster, NodeId(1), "m");
    cluster.boot(NodeId(1)).await;

    let write = |epoch, key| {
        let command = Command { caller: None, op: put(key, 3) };
        cluster.until(move |meta| {
            let command = command.clone();
            async move { meta.execute(RANGE, epoch, command).await }
        })
    };
    let written = write(epoch, "a").await.expect("written").outcome;
    assert!(matches!(written, Outcome::Applied(Applied::Written { .. })), "{written:?}");
    let outside = write(epoch, "z").await.expect("answered").outcome;
    assert_eq!(outside, Outcome::Refused(Refusal::OutsideRange));
    assert_eq!(write(EPOCH, "a").await, Err(NotDone::Epoch(Some(epoch))));

    let read = |epoch, key| {
        let query = RangeQuery::Object { at: at(key), bucket_epoch: Epoch(1), span: Span::Nothing };
        cluster.until(move |meta| {
            let query = query.clone();
            async move { meta.query(RANGE, epoch, query).await }
        })
    };
    assert!(matches!(read(epoch, "a").await, Ok(RangeAnswer::Object { .. })));
    let outside = read(epoch, "z").await;
    assert_eq!(outside, Ok(RangeAnswer::Refused(QueryRefusal::OutsideRange)));
    assert_eq!(read(EPOCH, "a").await, Err(NotDone::Epoch(Some(epoch))));
    cluster.stop_all().await;
}

/// The range split from `RANGE` at the key `m`.
const CHILD: RangeId = RangeId(99);
const CHILD_EPOCH: Epoch = Epoch(2);

async fn get_from_child(cluster: &Cluster) -> Option<u64> {
    let query = RangeQuery::Object { at: at("n"), bucket_epoch: Epoch(1), span: Span::Nothing };
    let answer = cluster.until(|meta| {
        let query = query.clone();
        async move { meta.query(CHILD, CHILD_EPOCH, query).await }
    });
    match answer.await {
        Ok(RangeAnswer::Object { record, .. }) => Some(number_of(record.etag)),
        _ => None,
    }
}

/// The log of a stopped node.
fn open_log(cluster: &Cluster, node: NodeId) -> ashlar_wal::Wal {
    let config = ashlar_wal::WalConfig {
        file_bytes: 4 << 20,
        ..ashlar_wal::WalConfig::new(cluster.dir(node).join("wal"))
    };
    ashlar_wal::Wal::open(&cluster.host, config).expect("the log")
}

/// Gives a stopped single node the record and rows of `CHILD`, as if from a split `ahead` entries
/// in the future.
async fn split_ahead(cluster: &Cluster, node: NodeId, ahead: u64) -> u64 {
    let dir = cluster.dir(node);
    let wal = open_log(cluster, node);
    let (last, term) = wal.state(RANGE).last.expect("entries");
    // the next start leads in the next term
    let (split, term) = (last + ahead, term + 1);
    let log_id = [term.to_le_bytes(), split.to_le_bytes()].concat();
    // version 1, no log id, one configuration of the one node, the members
    let one = [&[1, 0, 0, 0], &node.0.to_le_bytes()[..]].concat();
    let membership = [&[1, 0, 1, 0, 0, 0], &one[..], &one[..]].concat();
    let map = ashlar_map::open(Engine::Fjall, &dir.join("map")).expect("a map");
    let parent = ashlar_catalog::descriptor_in(&*map.view(), RANGE).expect("read");
    let parent = parent.expect("the range is there");
    let child = RangeDescriptor {
        id: CHILD,
        epoch: CHILD_EPOCH,
        interval: Interval { start: at("m"), end: parent.interval.end },
        voters: parent.voters,
    };
    let created = [
        &77_u128.to_le_bytes()[..],
        &[0, 2, 1],
        &RANGE.0.to_le_bytes(),
        &log_id,
        &u32::try_from(membership.len()).expect("small").to_le_bytes(),
        &membership,
        &encode(&child),
    ]
    .concat();
    let vote = [&[1][..], &term.to_le_bytes(), &node.0.to_le_bytes(), &[0]].concat();
    let records = vec![
        ashlar_wal::Record::Created { first: created.into() },
        ashlar_wal::Record::Vote(vote.into()),
    ];
    wal.submit_all_durable(CHILD, records).await.expect("written");
    wal.close().await;
    let (_, mut rows) = ashlar_catalog::Range::create(&child);
    rows.put(ashlar_catalog::system_key(CHILD, b'a'), [&[1][..], &log_id, &membership].concat());
    map.write(rows).expect("written");
    map.sync().expect("synced");
    // The parent keeps the child's keys here, unlike after a real split, so its rows never match
    // its state hash. Recording a futile rebuild lets both ranges continue.
    let mut rebuilt = vec![1];
    for range in [RANGE, CHILD] {
        rebuilt.extend([range.0, u64::MAX].into_iter().flat_map(u64::to_le_bytes));
    }
    cluster.host.disk.replace(&dir.join("rebuilt-ranges"), &rebuilt).expect("written");
    split
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_a_part_of_a_range_opens_when_that_is_past_the_split_also_after_the_map_is_lost() {
    let mut cluster = Cluster::start_with(1, 1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.stop_all().await;
    let node = NodeId(1);
    let split = split_ahead(&cluster, node, 9).await;
    cluster.boot(node).await;

    let meta = cluster.nodes[&node].meta.clone();
    let runs = |cluster: &Cluster| {
        let all = cluster.nodes[&node].meta.status();
        all.iter().any(|status| status.range == CHILD && status.leader == Some(node))
    };
    let write = |op| meta.execute(CHILD, CHILD_EPOCH, Command { caller: None, op });
    let mut applied = cluster.put("b", 2).await.index;
    assert!(applied + 1 < split, "the split is still ahead");
    // Four periods of the task that would open it.
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    assert!(!runs(&cluster), "it would overlap");
    assert_eq!(write(put("n", 3)).await, Err(NotDone::Leader(None)), "it is here, and waits");
    while applied < split {
        applied = cluster.put("b", applied).await.index;
    }
    cluster.wait("the child leads itself", runs).await;
    let row = BucketRow {
        bucket: BUCKET,
        epoch: Epoch(1),
        state: BucketState::Open,
        versioning: Versioning::Off,
    };
    write(RangeOp::SetBucket(row)).await.expect("the bucket row is installed");
    let written = write(put("n", 3)).await.expect("written");
    assert!(matches!(written.outcome, Outcome::Applied(Applied::Written { .. })), "{written:?}");
    assert!(written.index > split, "its indices go on from the split");

    // Both ranges get snapshots after the split, the child first.
    let mut number = 0;
    let secured = |cluster: &Cluster| {
        let parent = cluster.status(node, RANGE).snapshot.is_some_and(|index| index >= split);
        parent && cluster.dir(node).join("snapshots").join("range-99.snapshot").exists()
    };
    while !secured(&cluster) {
        number += 1;
        cluster.put("c", number).await;
    }
    drop(meta);
    cluster.stop_all().await;
    cluster.host.disk.remove_dir_all(&cluster.dir(node).join("map")).expect("removed");
    cluster.boot(node).await;
    cluster.wait("the child leads itself again", runs).await;
    assert_eq!((cluster.get("c").await, get_from_child(&cluster).await), (Some(number), Some(3)));
    cluster.stop_all().await;

    // After an interrupted installation, the child's rows are deleted before the parent restarts
    // from nothing.
    let stray = [&b"c"[..], &BUCKET.0.to_be_bytes(), b"y\0\0"].concat();
    let mut rows = ashlar_catalog::Writes::default();
    rows.put(stray.clone(), b"of nobody".to_vec());
    let changed = ashlar_map::open(Engine::Fjall, &cluster.dir(node).join("map")).expect("a map");
    changed.write(rows).expect("written");
    changed.sync().expect("synced");
    drop(changed);
    let wal = open_log(&cluster, node);
    let mark = ashlar_wal::Record::Installing(Vec::new().into());
    wal.submit_durable(RANGE, mark).await.expect("written");
    wal.close().await;
    drop(wal);
    cluster.boot(node).await;
    cluster.wait("the child leads itself once more", runs).await;
    assert_eq!((cluster.get("c").await, get_from_child(&cluster).await), (Some(number), Some(3)));
    cluster.stop_all().await;
    let map = ashlar_map::open(Engine::Fjall, &cluster.dir(node).join("map")).expect("a map");
    assert_eq!(map.view().get(&stray).expect("read"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_acknowledges_nothing_and_reads_nothing() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let leader = cluster.leader(RANGE).expect("it has just answered");
    for node in cluster.voters.clone().into_iter().filter(|&node| node != leader) {
        cluster.kill(node).await;
    }
    let meta = cluster.nodes[&leader].meta.clone();
    let query = RangeQuery::Object { at: at("k"), bucket_epoch: Epoch(1), span: Span::Nothing };
    let read = meta.query(RANGE, EPOCH, query).await;
    assert!(matches!(read, Err(NotDone::Busy { .. } | NotDone::Leader(_))), "{read:?}");
    let command = Command { caller: None, op: put("k", 1) };
    let write = meta.execute(RANGE, EPOCH, command).await;
    // The lease has expired, so the write is refused unproposed. A proposed one would have an
    // unknown outcome.
    assert!(!matches!(write, Ok(_) | Err(NotDone::Epoch(_))), "{write:?}");
    cluster.stop_all().await;
}

/// Three nodes with some keys, of which the third has stopped.
async fn with_a_stopped_node(snapshot_log_bytes: u64) -> Cluster {
    stop_the_third(Cluster::start_with(3, snapshot_log_bytes).await).await
}

async fn stop_the_third(mut cluster: Cluster) -> Cluster {
    cluster.open_bucket().await;
    for number in 0..40 {
        cluster.put(&format!("key-{number}"), number).await;
    }
    cluster.wait("all members are known", Cluster::is_whole).await;
    cluster.kill(NodeId(3)).await;
    cluster
}

async fn has_all_keys(cluster: &Cluster) {
    for number in 0..40 {
        assert_eq!(cluster.get(&format!("key-{number}")).await, Some(number));
    }
}

/// Checks that every range is resynced without losing acknowledged writes, and that the resynced
/// node can replace another.
async fn is_refilled(mut cluster: Cluster) {
    // Includes ranges that shared a damaged batch, which could not be resynced once the first node
    // is offline.
    cluster.wait("every range has all its voters again", Cluster::is_level).await;
    cluster.put("later", 1000).await;
    cluster.converge().await;
    cluster.kill(NodeId(1)).await;
    has_all_keys(&cluster).await;
    cluster.put("without the first", 1001).await;
    cluster.boot(NodeId(1)).await;
    cluster.kill(NodeId(3)).await;
    cluster.boot(NodeId(3)).await;
    assert_eq!(cluster.damaged(NodeId(3)), [], "it is durable");
    assert_eq!(cluster.get("without the first").await, Some(1001));
    cluster.put("last", 1002).await;
    cluster.converge().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_damaged_below_what_was_synced_is_refilled_and_votes_again() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    cluster.damage_log(NodeId(3));
    cluster.boot(NodeId(3)).await;
    is_refilled(cluster).await;
}

/// Starts the third node, which lacks acknowledged entries, and checks that the same leader resyncs
/// it.
async fn is_refilled_by_the_same_leader(cluster: &mut Cluster) {
    cluster.wait("a leader", |cluster| cluster.leader(RANGE).is_some()).await;
    let leader = cluster.leader(RANGE).expect("just seen");
    let term = cluster.status(leader, RANGE).term;
    cluster.boot(NodeId(3)).await;
    cluster.put("meanwhile", 999).await;
    cluster.converge().await;
    let now = cluster.status(leader, RANGE);
    assert_eq!((now.leader, now.term), (Some(leader), term));
}

/// Nothing in the follower's log shows that it had acknowledged the entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_follower_whose_last_entries_have_rotted_is_refilled_by_the_same_leader() {
    let mut cluster = Cluster::start_steady().await;
    cluster.open_bucket().await;
    // Ensures that the last batch belongs to this range, not to the root's bootstrap.
    cluster.until_founded().await;
    cluster.wait("everything is founded", Cluster::is_level).await;
    for number in 0..40 {
        cluster.put(&format!("key-{number}"), number).await;
    }
    cluster.converge().await;
    has_all_keys(&cluster).await;
    cluster.kill(NodeId(3)).await;
    cluster.damage_tail(NodeId(3));
    is_refilled_by_the_same_leader(&mut cluster).await;
    is_refilled(cluster).await;
}

/// Commits a write with only the leader and the third node, which proves that the leader has its
/// acknowledgement.
async fn put_on_the_word_of_the_third(cluster: &mut Cluster) {
    let other = match cluster.leader(RANGE) {
        Some(NodeId(1)) => NodeId(2),
        Some(NodeId(2)) => NodeId(1),
        leader => panic!("who led while the third was away leads on, not {leader:?}"),
    };
    cluster.kill(other).await;
    cluster.put("on its word", 101).await;
    cluster.boot(other).await;
}

/// The image is too recent to be detected by its incarnation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_an_image_of_a_follower_begins_anew_where_it_lacks_what_that_had_acknowledged() {
    let mut cluster = stop_the_third(Cluster::start_steady().await).await;
    let (dir, image) = (cluster.dir(NodeId(3)), cluster.directory.path().join("image"));
    cluster.copy_dir(&dir, &image);
    cluster.put("without it", 100).await;
    cluster.boot(NodeId(3)).await;
    for number in 0..20 {
        cluster.put(&format!("later-{number}"), number).await;
    }
    put_on_the_word_of_the_third(&mut cluster).await;
    cluster.converge().await;
    let begun_with = cluster.status(NodeId(3), RANGE).snapshot;
    assert_eq!(begun_with, None, "whoever was only away goes on with what it has");
    cluster.kill(NodeId(3)).await;
    cluster.host.disk.remove_dir_all(&dir).expect("the disk is lost");
    cluster.copy_dir(&image, &dir);
    is_refilled_by_the_same_leader(&mut cluster).await;
    let begun_with = cluster.status(NodeId(3), RANGE).snapshot;
    assert!(begun_with.is_some(), "it was not just sent what it lacks");
    is_refilled(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_whose_log_is_purged_elsewhere_is_refilled_by_a_snapshot() {
    let mut cluster = with_a_stopped_node(4096).await;
    cluster.wait("a leader", |cluster| cluster.leader(RANGE).is_some()).await;
    let mut count = 0;
    while cluster.nodes.keys().any(|&node| cluster.status(node, RANGE).purged <= Some(64)) {
        for number in 0..50 {
            cluster.put(&format!("more-{number}"), number).await;
        }
        count += 50;
        assert!(count < 5000, "the log is never purged");
    }
    cluster.damage_log(NodeId(3));
    cluster.boot(NodeId(3)).await;
    is_refilled(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_metadata_directory_was_wiped_never_founds_its_ranges_anew_and_is_refilled() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(NodeId(3))).expect("wiped");
    // Alone, the node must stay inactive: it was a voter and has forgotten its votes.
    for node in [NodeId(1), NodeId(2)] {
        cluster.kill(node).await;
    }
    cluster.boot(NodeId(3)).await;
    assert_eq!(cluster.damaged(NodeId(3)).len(), RANGES);
    assert_eq!(cluster.nodes[&NodeId(3)].meta.status(), []);
    // One other voter is not a quorum without it.
    cluster.boot(NodeId(1)).await;
    let told = |cluster: &Cluster| {
        let damaged = cluster.damaged(NodeId(3));
        damaged.iter().all(|replica| replica.standing.contains("node-1 is not the leader"))
    };
    cluster.wait("it says what it waits for", told).await;
    cluster.boot(NodeId(2)).await;
    is_refilled(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_is_replaced_from_the_leader() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    let snapshot = cluster.dir(NodeId(3)).join("snapshots").join("range-1.snapshot");
    cluster.host.disk.replace(&snapshot, b"no snapshot").expect("written");
    cluster.boot(NodeId(3)).await;
    is_refilled(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_killed_in_the_middle_of_a_refill_leaves_it_to_the_next() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    let leader_of_two = |cluster: &Cluster| {
        let leader = cluster.leader(RANGE)?;
        (cluster.status(leader, RANGE).voters.len() == 2).then_some(leader)
    };
    for with_the_replica in [false, true] {
        cluster.damage_log(NodeId(3));
        cluster.boot(NodeId(3)).await;
        cluster.wait("it is taken out", |cluster| leader_of_two(cluster).is_some()).await;
        // If this replica has rejoined between the two checks, other ranges are still in
        // mid-resync.
        let leader = leader_of_two(&cluster).unwrap_or(NodeId(1));
        cluster.kill(leader).await;
        if with_the_replica {
            cluster.kill(NodeId(3)).await;
            cluster.boot(NodeId(3)).await;
        }
        cluster.boot(leader).await;
        cluster.wait("it is whole", Cluster::is_whole).await;
        has_all_keys(&cluster).await;
        cluster.kill(NodeId(3)).await;
    }
    cluster.boot(NodeId(3)).await;
    is_refilled(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_replicas_of_three_stay_refused_and_say_so() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    cluster.kill(NodeId(2)).await;
    for node in [NodeId(2), NodeId(3)] {
        cluster.damage_log(node);
        cluster.boot(node).await;
    }
    let told = |cluster: &Cluster| {
        [NodeId(2), NodeId(3)]
            .into_iter()
            .flat_map(|node| cluster.damaged(node))
            .all(|replica| replica.standing.contains("quorum"))
    };
    cluster.wait("both say what they wait for", told).await;
    let query = RangeQuery::Object { at: at("key-1"), bucket_epoch: Epoch(1), span: Span::Nothing };
    for node in cluster.voters.clone() {
        let meta = cluster.nodes[&node].meta.clone();
        assert!(meta.query(RANGE, EPOCH, query.clone()).await.is_err(), "nothing is invented");
    }
    for node in [NodeId(2), NodeId(3)] {
        assert_eq!(cluster.damaged(node).len(), RANGES);
        assert_eq!(cluster.nodes[&node].meta.status(), []);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_an_old_image_of_a_node_is_refused_also_by_peers_that_have_restarted() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    let (dir, image) = (cluster.dir(NodeId(3)), cluster.directory.path().join("image"));
    cluster.copy_dir(&dir, &image);
    cluster.boot(NodeId(3)).await;
    let booted = cluster.boots;
    cluster.put("later", 1000).await;
    cluster.converge().await;
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
    }
    for node in [NodeId(1), NodeId(2)] {
        cluster.boot(node).await;
    }
    // An earlier incarnation, and another boot of the same one.
    for incarnation in [booted - 1, booted] {
        is_refused(&mut cluster, &image, incarnation).await;
    }
    cluster.stop_all().await;
}

/// An image of a running node has that boot's incarnation, and starts with the next.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_an_image_of_a_node_that_ran_on_is_refused_and_the_node_itself_is_not() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    let dir = cluster.dir(NodeId(3));
    let [image, last] = ["image", "last"].map(|name| cluster.directory.path().join(name));
    cluster.copy_dir(&dir, &image);
    cluster.boot(NodeId(3)).await;
    let booted = cluster.boots;
    let reached = booted + 1000;
    cluster.put("later", 1000).await;
    cluster.converge().await;
    let began = cluster.host.clock.now();
    while cluster.nodes[&NodeId(3)].meta.herald().tell(&[], reached).await < 2 {
        assert!(cluster.host.clock.now() - began < PATIENCE, "both others keep it");
        cluster.host.clock.sleep(Duration::from_millis(10)).await;
    }
    cluster.put("it runs on", 1).await;
    cluster.converge().await;
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
    }
    cluster.copy_dir(&dir, &last);
    for node in [NodeId(1), NodeId(2)] {
        cluster.boot(node).await;
    }
    for incarnation in [booted + 1, booted + 2, reached] {
        is_refused(&mut cluster, &image, incarnation).await;
    }
    cluster.host.disk.remove_dir_all(&dir).expect("the image goes");
    cluster.copy_dir(&last, &dir);
    cluster.boot_as(NodeId(3), reached + 1).await;
    cluster.converge().await;
    cluster.stop_all().await;
}

/// Without certificates, only the messages distinguish two clusters whose addresses were mixed up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_a_node_of_another_cluster_in_the_place_of_a_member_neither_votes_nor_gets_anything() {
    let mut cluster = with_a_stopped_node(64 << 20).await;
    let (third, dir) = (NodeId(3), cluster.dir(NodeId(3)));
    let own = cluster.directory.path().join("own");
    cluster.copy_dir(&dir, &own);
    cluster.host.disk.remove_dir_all(&dir).expect("emptied");
    cluster.host.disk.remove_file(&founded_mark(&dir)).expect("removed");
    let name = std::mem::replace(&mut cluster.name, ClusterId(78));
    cluster.boot_as(third, 1000).await;
    cluster.name = name;
    cluster.put("beside it", 1).await;
    let leader = cluster.leader(RANGE).expect("it has just answered");
    cluster.kill(leader).await;
    cluster.host.clock.sleep(4 * timing().election_max).await;
    assert_eq!(cluster.leader(RANGE), None, "the last member has no other vote than its own");
    let has_nothing = |status: &GroupStatus| status.applied.is_none();
    assert!(cluster.nodes[&third].meta.status().iter().all(has_nothing));
    cluster.boot(leader).await;
    assert_eq!(cluster.get("beside it").await, Some(1));

    // The stranger's incarnation was not recorded, so the member's lower one is still accepted.
    cluster.kill(third).await;
    cluster.host.disk.remove_dir_all(&dir).expect("emptied");
    cluster.copy_dir(&own, &dir);
    cluster.boot(third).await;
    cluster.put("last", 2).await;
    cluster.converge().await;
    cluster.kill(third).await;
    cluster.name = ClusterId(78);
    let refused = cluster.try_boot(third, 1001).await;
    assert!(matches!(refused, Err(MetaError::OtherCluster { .. })), "{refused:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_a_cluster_forms_on_a_port_that_another_cluster_still_sends_to() {
    let mut cluster = Cluster::on(Host::real(), 3);
    let (first, others) = (NodeId(1), [NodeId(2), NodeId(3)]);
    cluster.boot(first).await;
    let address = cluster.addresses.lock().expect("whole")[&first].clone();
    let addresses = Arc::new(move |_: NodeId| Some(address.clone()));
    let Cluster { host, name, .. } = Cluster::on(Host::real(), 3);
    for node in others {
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let foreign = Herald::new(host.clone(), dialer, addresses.clone(), name, node, 9);
        foreign.tell(&[first], 9).await;
    }
    for node in others {
        cluster.boot(node).await;
    }
    cluster.open_bucket().await;
    cluster.wait("every range runs on every node", Cluster::is_whole).await;
    cluster.stop_all().await;
}

/// The root's voters remember the incarnation across restarts. Node 9 holds no metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_an_image_of_a_node_without_metadata_is_refused_and_the_node_itself_is_not() {
    let mut cluster = Cluster::start(3).await;
    let (node, root) = (NodeId(9), cluster.voters.clone());
    let start = |cluster: &Cluster, incarnation| {
        let (host, book) = (cluster.host.clone(), cluster.addresses.clone());
        let addresses = Arc::new(move |id: NodeId| book.lock().expect("whole").get(&id).cloned());
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        Herald::new(host, dialer, addresses, cluster.formation().cluster, node, incarnation)
    };
    let running = start(&cluster, 5);
    is_kept(&cluster, &running, &root, 1000).await;
    for voter in root.clone() {
        cluster.kill(voter).await;
    }
    for voter in root.clone() {
        cluster.boot(voter).await;
    }
    for incarnation in [5, 6, 1000] {
        let image = start(&cluster, incarnation);
        let asking = async {
            while !image.is_outdated() {
                assert!(!image.is_heard(&root).await);
                cluster.host.clock.sleep(Duration::from_millis(10)).await;
            }
        };
        cluster.host.clock.timeout(PATIENCE, asking).await.expect("it is refused");
        assert!(image.until_outdated().await.contains("old image"));
        assert_eq!(image.tell(&root, 2000).await, 0, "it is not to catch up");
    }
    is_kept(&cluster, &running, &root, 1001).await;
    let next = start(&cluster, 1002);
    is_kept(&cluster, &next, &root, 1002).await;
    assert!(next.is_heard(&root).await);
    assert!(!running.is_heard(&root).await, "it has ended");
    assert!(running.is_outdated());
    let began = cluster.host.clock.now();
    while !next.is_heard_by_all(&root).await {
        assert!(cluster.host.clock.now() - began < PATIENCE, "all of them hear it");
        cluster.host.clock.sleep(Duration::from_millis(10)).await;
    }
    cluster.kill(NodeId(1)).await;
    assert!(!next.is_heard_by_all(&root).await, "who is away may know a later start");
    cluster.stop_all().await;
}

/// Announces `reached` until all root voters have stored it.
async fn is_kept(cluster: &Cluster, herald: &Herald, root: &[NodeId], reached: u64) {
    let began = cluster.host.clock.now();
    while herald.tell(root, reached).await < root.len() {
        assert!(cluster.host.clock.now() - began < PATIENCE, "all of them keep it");
        cluster.host.clock.sleep(Duration::from_millis(10)).await;
    }
}

/// Starts the third node from an image, and checks that the others refuse it and continue.
async fn is_refused(cluster: &mut Cluster, image: &Path, incarnation: u64) {
    let dir = cluster.dir(NodeId(3));
    cluster.host.disk.remove_dir_all(&dir).expect("the disk is lost");
    cluster.copy_dir(image, &dir);
    cluster.boot_as(NodeId(3), incarnation).await;
    let old = cluster.nodes[&NodeId(3)].meta.herald();
    let told = cluster.host.clock.timeout(PATIENCE, old.until_outdated()).await;
    assert!(told.expect("a peer says so").contains("old image"));
    cluster
        .wait("it has left its groups", |cluster| {
            cluster.nodes[&NodeId(3)].meta.status().is_empty()
        })
        .await;
    assert_eq!(old.tell(&[], incarnation).await, 0, "it is not to go on");
    assert_eq!(cluster.get("later").await, Some(1000));
    cluster.put("without it", incarnation).await;
    cluster.kill(NodeId(3)).await;
}

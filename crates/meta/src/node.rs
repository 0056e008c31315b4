//! The groups of a node: opened from what is stored, or founded; served; stopped.

mod growth;
mod incarnation;
mod leaders;
mod merging;
mod resting;
mod turnover;

pub use incarnation::Herald;
pub(crate) use leaders::Heirs;
pub use merging::DueMerge;
use resting::{Stops, pause_after};

use crate::agreement;
use crate::backup::unfinished_mark;
use crate::birth::{
    Birth, Births, Born, Created, FoundingList, Nursery, Origin, first_ranges, parents_first,
    parted_since,
};
use crate::boots::{Boot, Boots};
use crate::breakage::Breakage;
use crate::codec::{log_id_bytes, read_log_id, read_vote};
use crate::directory::Directory;
use crate::group::{Group, NotDone, no_quorum};
use crate::heartbeats;
use crate::keeper;
use crate::ledger::{CommandResult, Proposal, Reader, Unanswered, Versions};
use crate::life::Life;
use crate::load::Busy;
use crate::log::{LogStore, has_had};
use crate::machine::{Machine, State, forget_rows, read_applied, write_first};
use crate::members;
use crate::network::{Addresses, Peers, Sender};
use crate::raft::{LogId, Raft, Timing, WatchReceiver, library_config, peer_node};
use crate::refill::{self, Damaged, DamagedRange, Reason, Removal};
use crate::room::{self, Room, added_bucket, adds_rows};
use crate::service;
use crate::snapshot::{SnapshotError, Snapshots, Turns};
use ashlar_catalog::{CatalogError, MapError, OrderedMap, RangeReader, Recount};
use ashlar_host::{Host, Monotonic, Shutdown, TaskKind};
use ashlar_map::Engine;
use ashlar_types::{
    Applied, ApplyVersions, BucketId, BucketName, ClusterId, Command, CommandReply, Epoch,
    KeyPoint, Node, NodeId, NodeVersions, Outcome, RangeAnswer, RangeDescriptor, RangeId, RangeOp,
    RangeQuery, RangeReplicas, ReplicaMove, ReplicaReport, RootAnswer, RootCommand, RootOp,
    RootOutcome, RootQuery, RootRefusal, bug, encode,
};
use ashlar_wal::{GroupHealth, Record, Wal, WalConfig};
use ashlar_wire::Dialer;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

/// How long a leader waits for another one when it stops.
const TRANSFER_PATIENCE: Duration = Duration::from_millis(1500);
/// How long one that was told to lead may take before another one is told to.
const TRANSFER_RETRY: Duration = Duration::from_millis(200);
/// How long tasks of a stopped group may take to let go of the map.
const CLOSE_PATIENCE: Duration = Duration::from_secs(2);
/// How often a founder asks for an election until its group has its first leader.
const FOUNDING_PERIOD: Duration = Duration::from_millis(50);
const FOUNDING_PERIOD_MAX: Duration = Duration::from_secs(1);
/// The same for what has just split off: the others open it a few milliseconds after the one that is to lead it, and requests wait.
const PARTED_PERIOD: Duration = Duration::from_millis(5);
/// What to do when the log has failed.
const LOG_ADVICE: &str = "Look at the disk of the node's directory: has it room, are there errors in the system's log? Then start the node again, or let its supervisor do so";
/// Says that the map was synced and closed: it may be trusted under every engine.
const CLEAN_MARK: &str = "map.clean";
/// A kill may meet a node while it opens its map. Two in a row are no kills: the engine does not survive a file of it.
const OPENINGS_MAX: usize = 2;

/// What a node's metadata role is started with.
#[derive(Debug, Clone)]
pub struct MetaConfig {
    /// This node.
    pub node: NodeId,
    /// Raised by every boot.
    pub incarnation: u64,
    /// Where WAL, map and snapshots lie.
    pub dir: PathBuf,
    /// The engine of the map.
    pub engine: Engine,
    /// The size of a WAL file.
    pub wal_file_bytes: u64,
    /// Whether a leader answers reads by its lease, without asking a quorum: only where clocks count suspend. On all nodes or on
    /// none: a node that starts keeps what it had promised to a leader only where it knows of leases.
    pub lease_reads: bool,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// A snapshot is taken when the log since the last one has grown beyond the range's size, and beyond this.
    pub snapshot_log_bytes: u64,
    /// So much of the disk is kept for deletes, and for all else that gives room back; 0: nothing.
    pub reserve_bytes: u64,
    /// How often replicas are compared that have applied something since.
    pub compare_every: Duration,
    /// By which versions it applies.
    pub versions: Versions,
}

impl Default for MetaConfig {
    fn default() -> Self {
        Self {
            node: NodeId(1),
            incarnation: 1,
            dir: PathBuf::from("meta"),
            engine: Engine::default(),
            wal_file_bytes: 128 << 20,
            lease_reads: false,
            timing: Timing::default(),
            // half a minute of small PUTs on two cores, and a small part of the WAL's 10 GiB for each of nine ranges
            snapshot_log_bytes: 64 << 20,
            // the map's next compaction, which writes ten tables of 64 MiB anew, and two files of the log
            reserve_bytes: 1 << 30,
            // two small questions a range, only while it is written to
            compare_every: Duration::from_secs(5),
            versions: Versions::default(),
        }
    }
}

/// The first members of a cluster.
#[derive(Debug, Clone)]
pub struct Formation {
    /// A random id.
    pub cluster: ClusterId,
    /// All first nodes.
    pub nodes: Vec<Node>,
    /// Those that hold the metadata: one, three or five.
    pub voters: Vec<NodeId>,
    /// The bucket region's name.
    pub region: String,
    /// Into how many data ranges the keys are split at first; at least one.
    pub ranges: u64,
}

/// How a node came into its cluster.
#[derive(Debug, Clone)]
pub enum Beginning {
    /// It is one of the first.
    Founder(Formation),
    /// It has joined a cluster that was there: it holds what the root's directory gives it.
    Joined(ClusterId),
}

impl Beginning {
    fn cluster(&self) -> ClusterId {
        match self {
            Self::Founder(formation) => formation.cluster,
            Self::Joined(cluster) => *cluster,
        }
    }

    fn formation(&self) -> Option<&Formation> {
        match self {
            Self::Founder(formation) => Some(formation),
            Self::Joined(_) => None,
        }
    }
}

/// Why the metadata role does not start.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The file system refused.
    #[error("cannot use the metadata directory {0}: {1}")]
    Directory(PathBuf, std::io::Error),
    /// A backup was being restored.
    #[error(
        "the restoration of a backup to {0} was cut short: remove that directory, and restore the backup again"
    )]
    HalfRestored(PathBuf),
    /// The WAL refused.
    #[error("the metadata log cannot be opened: {0}")]
    Wal(#[from] ashlar_wal::WalError),
    /// The map refused, even when it was empty, or breaks whenever it has been rebuilt.
    #[error("the metadata map cannot be opened: {0}")]
    Map(String),
    /// A snapshot cannot be read; nothing is known to be damaged.
    #[error("{0}, and the log below it is gone: mend what the reason names")]
    Snapshot(String),
    /// A snapshot is not whole.
    #[error("{0}, and the log below it is gone")]
    DamagedSnapshot(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// Stored bytes are not understood.
    #[error("the metadata of {0} is not understood: {1}")]
    Stored(RangeId, String),
    /// Another cluster's directory.
    #[error(
        "the metadata directory belongs to cluster {found}, not to {wanted}: use another directory"
    )]
    OtherCluster {
        /// What is stored.
        found: ClusterId,
        /// What was asked for.
        wanted: ClusterId,
    },
    /// The settings contradict each other.
    #[error("the settings of the metadata role do not fit together: {0}")]
    Settings(String),
    /// What a range was before its first entry is not here.
    #[error("{0} cannot be opened: what it was before its first entry is not here")]
    NoBeginning(RangeId),
    /// A group's stored state is not one that it can have.
    #[error("{0} cannot be opened: {1}")]
    Group(RangeId, String),
    /// The cluster applies by a version that this binary does not know.
    #[error(
        "this release is too old for the cluster ({0}: {1}). Install the release that the others run"
    )]
    OldRelease(RangeId, String),
}

/// How a group stands on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The range.
    pub range: RangeId,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: u64,
    /// The last index of the log.
    pub last: Option<u64>,
    /// The last index that was applied.
    pub applied: Option<u64>,
    /// The last index that is known as committed.
    pub committed: Option<u64>,
    /// What the newest snapshot holds. Where a part of another range has none yet: what it began with.
    pub snapshot: Option<u64>,
    /// What the log no longer holds.
    pub purged: Option<u64>,
    /// Who votes.
    pub voters: Vec<NodeId>,
    /// Whether this node may vote: not while a torn tail is being mended, or a replica that has begun anew is being caught up.
    pub may_vote: bool,
    /// The index applied last, and the state hash there: equal on all replicas at the same index (R4).
    pub state_hash: Option<(u64, u128)>,
}

/// The metadata role of a node.
pub struct MetaNode(Arc<Inner>);

impl std::fmt::Debug for MetaNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MetaNode({})", self.0.node)
    }
}

/// What the services and the keeper share.
pub(crate) struct Inner {
    pub(crate) host: Host,
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) boots: Arc<Boots>,
    pub(crate) sender: Sender,
    pub(crate) snapshot_log_bytes: u64,
    /// That of the disk on which all of it lies.
    pub(crate) room: Room,
    /// What the root's directory says.
    pub(crate) directory: Directory,
    /// What opens groups.
    opening: Arc<Opening>,
    /// Replicas that are not opened until they are refilled, or can be read.
    damaged: Mutex<BTreeMap<RangeId, Damaged>>,
    /// Replicas that are not opened until what they were a part of has passed the split, or until their pause is over.
    waiting: Mutex<BTreeMap<RangeId, Waiting>>,
    /// Held while those that need wait no longer are opened.
    pub(crate) opening_due: tokio::sync::Mutex<()>,
    /// Held while a snapshot is read again that could not be.
    reading_again: tokio::sync::Mutex<()>,
    /// Taken when the node stops: it closes with its last user.
    map: Mutex<Option<Arc<dyn OrderedMap>>>,
    wal: Wal,
    dir: PathBuf,
    groups: RwLock<BTreeMap<RangeId, Arc<Group>>>,
    /// Ranges that have ended, and for whose keys there is room here: they never come back to this node.
    made_room: Mutex<BTreeSet<RangeId>>,
    /// Groups that were ended while the node runs, and whose last users may not have let go of them.
    ending: Mutex<BTreeMap<RangeId, Weak<State>>>,
    /// How often groups have stopped here by themselves.
    stops: Mutex<BTreeMap<RangeId, Stops>>,
    /// How many replicas were found since the start whose state was not that of the others.
    distrusted: AtomicU64,
    /// Why this release is too old.
    outgrown: OnceLock<String>,
    /// It is too old.
    outgrowing: Shutdown,
    /// Nothing new is begun.
    stopping: Shutdown,
    /// The groups end: their streams shall not hold up the port.
    pub(crate) closed: Shutdown,
}

/// A replica that was a part of a range which is behind the split here: its rows would be under the entries that the
/// other has still to apply. Or one that has stopped, or did not open, and is tried again.
#[derive(Clone)]
struct Waiting {
    created: Created,
    state: Arc<State>,
    /// It has run since the node's start, and stopped.
    has_run: bool,
    /// How often in a row it has stopped, or did not open.
    failures: u32,
    /// It is not opened before.
    until: Monotonic,
}

impl Waiting {
    /// One that has not failed.
    fn new(created: Created, state: Arc<State>) -> Self {
        Self { created, state, has_run: false, failures: 0, until: Monotonic::default() }
    }
}

/// The replicas of a node while they are opened.
#[derive(Default)]
struct Replicas {
    groups: BTreeMap<RangeId, Arc<Group>>,
    waiting: BTreeMap<RangeId, Waiting>,
    damaged: BTreeMap<RangeId, Damaged>,
}

/// The groups of a node when it starts.
struct Founded {
    stored: Vec<Created>,
    /// They were founded, and are not stored any more.
    lost: Vec<RangeDescriptor>,
}

impl MetaNode {
    /// Opens what is stored; where nothing is, and this node is a founder, what it founds. Groups elect in the background.
    ///
    /// Boxed: all that it leads to is compiled in this crate, and not again in each program that starts a node.
    pub fn start(
        host: Host,
        dialer: Dialer,
        config: MetaConfig,
        addresses: Addresses,
        beginning: Beginning,
    ) -> BoxFuture<'static, Result<Arc<Self>, MetaError>> {
        Box::pin(Self::open(host, dialer, config, addresses, beginning))
    }

    async fn open(
        host: Host,
        dialer: Dialer,
        config: MetaConfig,
        addresses: Addresses,
        beginning: Beginning,
    ) -> Result<Arc<Self>, MetaError> {
        let nursery = Arc::<Nursery>::default();
        let opening = Opening::open(host, config, nursery.clone())?;
        let founded = opening.found(beginning.formation()).await?;
        let cluster = opening.check_cluster(&founded, &beginning)?;
        let (every, beat) = (opening.config.compare_every, opening.config.timing.heartbeat);
        let leaves_dead_rows = opening.config.engine.leaves_dead_rows();
        let inner = opening.start_groups(dialer, addresses, cluster, founded).await?;
        let tasks = &inner.host.tasks;
        let weak = Arc::downgrade(&inner);
        let keeper = Box::pin(keeper::run(weak.clone()));
        let _keeper = tasks.spawn(TaskKind::Background("keep ranges"), keeper);
        if leaves_dead_rows {
            let tidying = Box::pin(keeper::tidy(weak.clone()));
            let _tidying = tasks.spawn(TaskKind::Background("tidy the map"), tidying);
        }
        let looking = Box::pin(room::run(weak.clone()));
        let _looking = tasks.spawn(TaskKind::Background("look for room"), looking);
        let beating = Box::pin(heartbeats::run(weak.clone(), beat));
        let _beating = tasks.spawn(TaskKind::Background("beat"), beating);
        let opening = Box::pin(open_born(weak.clone(), nursery, inner.stopping.clone()));
        let _opening = tasks.spawn(TaskKind::Background("open split ranges"), opening);
        let refilling = Box::pin(refill::run(weak.clone()));
        let _refilling = tasks.spawn(TaskKind::Background("refill ranges"), refilling);
        let comparing = Box::pin(agreement::run(weak.clone(), every));
        let _comparing = tasks.spawn(TaskKind::Background("compare replicas"), comparing);
        let leaving = Box::pin(leave_when_unfit(
            weak,
            inner.boots.clone(),
            inner.opening.breakage.clone(),
            inner.stopping.clone(),
            inner.host.shutdown.clone(),
        ));
        let _leaving = tasks.spawn(TaskKind::Background("leave when unfit"), leaving);
        inner.elect_first_leaders();
        if let Beginning::Founder(formation) = beginning {
            let bootstrap = Box::pin(inner.clone().bootstrap(formation));
            let _bootstrap = inner.host.tasks.spawn(TaskKind::Background("bootstrap"), bootstrap);
        }
        Ok(Arc::new(Self(inner)))
    }

    /// Adds this role's services to those of the internal port.
    pub fn add_routes(&self, routes: tonic::service::Routes) -> tonic::service::Routes {
        service::add_routes(&self.0, routes)
    }

    /// This role's services alone.
    pub fn routes(&self) -> tonic::service::Routes {
        self.add_routes(tonic::service::Routes::default())
    }

    /// Sends a command to a range.
    pub async fn execute(
        &self,
        range: RangeId,
        epoch: Epoch,
        command: Command,
    ) -> Result<CommandReply, NotDone> {
        let bytes = encode(&command).len();
        self.0.execute(range, epoch, command, bytes).await
    }

    /// Reads from a range.
    pub async fn query(
        &self,
        range: RangeId,
        epoch: Epoch,
        query: RangeQuery,
    ) -> Result<RangeAnswer, NotDone> {
        self.0.query(range, epoch, query).await
    }

    /// Sends a command to the root.
    pub async fn root_execute(&self, command: RootCommand) -> Result<RootOutcome, NotDone> {
        let bytes = encode(&command).len();
        self.0.root_execute(command, bytes).await
    }

    /// Reads from the root.
    pub async fn root_query(&self, query: RootQuery) -> Result<RootAnswer, NotDone> {
        self.0.root_query(query).await
    }

    /// Epoch and interval of a range that runs here, as far as it is applied.
    pub fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>> {
        self.0.group(range).map(|group| group.descriptor())
    }

    /// Takes note of the range directory as the root has it. What it gives this node, and is not here, is asked for; what is
    /// here and others hold goes; the members of ranges that this node leads are made to be what it says.
    pub fn note_directory(&self, ranges: &[RangeReplicas]) {
        self.0.directory.note(ranges, self.0.host.clock.now());
        self.0.lacking(ranges).for_each(|one| self.0.note_lacking(one));
    }

    /// The moves of replicas that are done, as a quorum has confirmed, in ranges that this node leads: the root may be told.
    pub async fn settled_moves(&self) -> Vec<ReplicaMove> {
        members::settled(&self.0).await
    }

    /// Counts every range that runs here anew, by a visit of each of its rows: long, for tests and for doubts.
    pub fn recount(&self) -> Result<Vec<(RangeId, Recount)>, CatalogError> {
        let mut counted = Vec::new();
        for group in self.0.groups() {
            counted.extend(group.state.recount()?.map(|(_, found)| (group.range, found)));
        }
        Ok(counted)
    }

    /// How the groups of this node stand.
    pub fn status(&self) -> Vec<GroupStatus> {
        self.0.groups().iter().map(|group| status(group)).collect()
    }

    /// The replicas of this node that take no part until they are filled, or can be read.
    pub fn damaged(&self) -> Vec<DamagedRange> {
        let told = |Damaged { descriptor, why, standing, .. }| DamagedRange {
            range: descriptor.id,
            why,
            standing,
        };
        let here = self.0.damaged().into_iter();
        here.filter(|replica| replica.reason != Reason::Leaves).map(told).collect()
    }

    /// The newest versions that this binary can apply by.
    pub fn known_versions(&self) -> ApplyVersions {
        self.0.known()
    }

    /// Raises the version by which a range applies that this node leads. Done already is done.
    pub async fn raise_apply_version(&self, range: RangeId, version: u32) -> Result<(), NotDone> {
        let epoch = self.descriptor(range).ok_or(NotDone::Epoch(None))?.epoch;
        let command = Command { caller: None, op: RangeOp::RaiseApplyVersion { version } };
        self.execute(range, epoch, command).await.map(|_| ())
    }

    /// What the cluster applies by, as the root says. Where that is beyond what this binary knows, the node must be ended.
    pub fn note_versions(&self, used: ApplyVersions) {
        let known = self.known_versions();
        if !known.include(&used) {
            let why = format!("it applies by {used}, this binary knows {known}");
            self.0.note_outgrown(RangeId::ROOT, &why);
        }
    }

    /// Cluster time, as the root has it: what the entries of the ranges here say from now on.
    pub fn note_time(&self, time_ms: u64) {
        let groups = self.0.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.values().for_each(|group| group.state.time.note(time_ms));
    }

    /// By which version a range that runs here applies, as far as it is applied.
    pub fn apply_version(&self, range: RangeId) -> Option<u32> {
        self.0.group(range).map(|group| group.state.apply_version())
    }

    /// Whether something has expired in a range that runs here, or parts of what was deleted are left, or open uploads of a bucket
    /// that was. Each entry removes some of it, whatever else it is for: where nobody writes, one has to be made.
    pub fn has_expired(&self, range: RangeId) -> bool {
        self.0.group(range).is_some_and(|group| group.state.has_expired())
    }

    /// What is due of the merges of a range that runs here.
    pub fn due_merge(&self, range: RangeId) -> Option<DueMerge> {
        self.0.due_merge(range)
    }

    /// The key before which a range is to end that this node leads, because it has been busy for long: in the middle of what
    /// it is busy with. Asked often, and once for each time that it gives one.
    pub fn busy_at(&self, range: RangeId, busy: &Busy) -> Option<KeyPoint> {
        self.0.busy_at(range, busy)
    }

    /// How much a range has to do a second that this node leads, counted in reads of an object; 0: another one leads it.
    pub fn pace(&self, range: RangeId) -> u32 {
        self.0.group(range).map_or(0, |group| group.load.pace())
    }

    /// The key before which a range is to end that runs here, because the rows of its objects take more than so many bytes.
    pub async fn heavy_at(
        &self,
        range: RangeId,
        bytes_max: u64,
    ) -> Result<Option<KeyPoint>, NotDone> {
        self.0.heavy_at(range, bytes_max).await
    }

    /// Visits every row of a replica, and compares it with the others: long.
    pub async fn verify(&self, range: RangeId) -> Result<ReplicaReport, NotDone> {
        self.0.verify(range).await
    }

    /// How many replicas of this node were found since its start to have another state than the others (R4).
    pub fn distrusted(&self) -> u64 {
        self.0.distrusted.load(Ordering::Relaxed)
    }

    /// The ranges of which its log has a replica, whether that runs or not: for tests of what has left.
    #[doc(hidden)]
    pub fn holds(&self) -> Vec<RangeId> {
        self.0.holds()
    }

    /// Loses a row past the log, as no entry does: for tests of what finds that.
    #[doc(hidden)]
    pub fn spoil(&self, key: Vec<u8>) -> Result<(), String> {
        self.change_past_the_log(key, None)
    }

    /// The same with a row that rots, so that nobody can read it.
    #[doc(hidden)]
    pub fn rot(&self, key: Vec<u8>) -> Result<(), String> {
        // a row of format 1 without anything in it
        self.change_past_the_log(key, Some(vec![1]))
    }

    fn change_past_the_log(&self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), String> {
        let map = self.0.map().ok_or("the node is stopping")?;
        let writes = ashlar_catalog::Writes([(key, value)].into());
        map.write(writes).map_err(|error| error.to_string())
    }

    /// Speaks for this start of the node to those who know how far it has come.
    pub fn herald(&self) -> Herald {
        Herald::of(&self.0)
    }

    /// Why this node must be ended, and only stands in the way of its groups until then: its write-ahead log takes nothing
    /// more, a range has been raised beyond what this release knows, or its map is broken.
    pub fn failure(&self) -> Option<String> {
        let failed = self.0.wal.failure().map(|error| format!("{error}. {LOG_ADVICE}"));
        let broken = || self.0.opening.breakage.why().map(str::to_owned);
        failed.or_else(|| self.0.outgrown.get().cloned()).or_else(broken)
    }

    /// Waits until the node must be ended; says why.
    pub async fn until_failed(&self) -> String {
        tokio::select! {
            _ = self.0.wal.until_failed() => {}
            () = self.0.outgrowing.requested() => {}
            () = self.0.opening.breakage.until_found() => {}
        }
        self.failure().unwrap_or_default()
    }

    /// Hands leadership over, flushes and closes everything.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.stop())
    }

    /// Ends without handing anything over or flushing: what a crash leaves of a process that goes on, for tests.
    #[doc(hidden)]
    pub fn abandon(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.0.stopping.request();
            let groups = self.0.take_groups();
            self.0.close_groups(groups).await;
            drop(self.0.last_map().await);
            self.0.wal.close().await;
        })
    }
}

fn status(group: &Group) -> GroupStatus {
    let metrics = group.raft.metrics().borrow_watched().clone();
    GroupStatus {
        range: group.range,
        leader: metrics.current_leader.filter(|_| metrics.running_state.is_ok()).map(NodeId),
        term: metrics.current_term,
        last: metrics.last_log_index,
        applied: metrics.last_applied.map(|id| id.index),
        committed: metrics.local_committed.map(|id| id.index),
        snapshot: metrics.snapshot.map(|id| id.index),
        purged: metrics.purged.map(|id| id.index),
        voters: metrics.membership_config.voter_ids().map(NodeId).collect(),
        may_vote: group.may_vote(),
        state_hash: group.state.hash(),
    }
}

/// The file that says, outside of a directory of metadata, that its groups were founded: without them, it was wiped, and
/// founds nothing.
pub fn founded_mark(dir: &std::path::Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".founded");
    dir.with_file_name(name)
}

/// Why a group does not open: its state may have been raised beyond what this binary knows.
fn unopened(state: &State, error: &dyn std::error::Error) -> MetaError {
    match state.outgrown() {
        Some(why) => MetaError::OldRelease(state.range, why.to_owned()),
        None => MetaError::Group(state.range, error.to_string()),
    }
}

async fn shut(group: &Group) {
    if let Err(error) = group.raft.shutdown().await {
        tracing::warn!(range = %group.range, %error, "the range did not end cleanly");
    }
}

/// A node's stores, before its groups run.
struct Opening {
    host: Host,
    config: MetaConfig,
    wal: Wal,
    nursery: Arc<Nursery>,
    breakage: Arc<Breakage>,
    turns: Turns,
}

impl Opening {
    fn open(host: Host, config: MetaConfig, nursery: Arc<Nursery>) -> Result<Self, MetaError> {
        if host.disk.exists(&unfinished_mark(&config.dir)) {
            return Err(MetaError::HalfRestored(config.dir));
        }
        let snapshots = config.dir.join("snapshots");
        host.disk
            .create_dir_all(&snapshots)
            .map_err(|error| MetaError::Directory(snapshots, error))?;
        let wal = WalConfig {
            file_bytes: config.wal_file_bytes,
            ..WalConfig::new(config.dir.join("wal"))
        };
        let wal = Wal::open(&host, wal)?;
        let breakage = Arc::new(Breakage::new(&host, config.dir.join("map")));
        Ok(Self { host, config, wal, nursery, breakage, turns: Turns::default() })
    }

    fn births(&self, cluster: ClusterId) -> Births {
        Births { cluster, node: self.config.node, nursery: self.nursery.clone() }
    }

    /// The groups that are stored. Where nothing was ever founded here, those of the formation, made durable.
    async fn found(&self, formation: Option<&Formation>) -> Result<Founded, MetaError> {
        let mut stored = self.stored()?;
        let lacking =
            formation.map(|formation| FoundingList::lacking(formation, self.config.node, &stored));
        if lacking.as_ref().is_none_or(FoundingList::is_empty) {
            return Ok(Founded { stored, lost: Vec::new() });
        }
        let mark = founded_mark(&self.config.dir);
        // a crash may have left some of them; the root comes last, so that with it all were there
        let has_root = stored.iter().any(|created| created.range() == RangeId::ROOT);
        if self.host.disk.exists(&mark) || has_root {
            self.mark_founded(&mark)?;
            let mut lost = lacking.map_or_else(Vec::new, FoundingList::into_lost);
            // what has left says so in the log
            lost.retain(|range| !self.wal.state(range.id).dropped);
            return Ok(Founded { stored, lost });
        }
        for birth in lacking.into_iter().flat_map(FoundingList::births) {
            stored.push(birth.write(&self.wal).await?);
        }
        // before any of them runs: what votes was founded once, and is never founded again
        self.mark_founded(&mark)?;
        Ok(Founded { stored, lost: Vec::new() })
    }

    fn mark_founded(&self, mark: &std::path::Path) -> Result<(), MetaError> {
        if self.host.disk.exists(mark) {
            return Ok(());
        }
        let marked = self.host.disk.replace(mark, b"");
        marked.map_err(|error| MetaError::Directory(mark.to_owned(), error))
    }

    fn stored(&self) -> Result<Vec<Created>, MetaError> {
        let mut stored = Vec::new();
        for group in self.wal.groups() {
            let created = Created::stored(&self.wal, group);
            stored.extend(created.map_err(|why| MetaError::Stored(group, why.to_string()))?);
        }
        Ok(stored)
    }

    fn check_cluster(
        &self,
        founded: &Founded,
        beginning: &Beginning,
    ) -> Result<ClusterId, MetaError> {
        let wanted = beginning.cluster();
        match founded.stored.first().map(Created::cluster) {
            Some(found) if found != wanted => Err(MetaError::OtherCluster { found, wanted }),
            _ => Ok(wanted),
        }
    }

    async fn start_groups(
        self,
        dialer: Dialer,
        addresses: Addresses,
        cluster: ClusterId,
        founded: Founded,
    ) -> Result<Arc<Inner>, MetaError> {
        let Founded { stored, lost } = founded;
        let map = self.open_map(&stored)?;
        self.tell_of_rebuilding(&*map, &stored);
        let map = self.breakage.watch(map);
        let config = &self.config;
        let own = Boot { incarnation: config.incarnation, nonce: self.host.random.next_u64() };
        let boots = Arc::new(Boots::load(self.wal.clone(), config.node.0, own));
        let sender = Sender {
            host: self.host.clone(),
            dialer,
            addresses,
            life: Arc::new(Life::load(self.wal.clone(), cluster)),
            node: config.node,
            boots: boots.clone(),
            heartbeats: Arc::default(),
            patience: config.timing.election_min,
        };
        let mut here = Replicas::default();
        for descriptor in lost {
            let lost = "its log is gone, although the range was founded here";
            here.damaged.insert(descriptor.id, Damaged::lost(descriptor, lost));
        }
        for created in parents_first(stored) {
            let range = created.range();
            if self.wal.state(range).health == GroupHealth::Corrupt
                && !bug!("damaged-replica-votes")
            {
                let corrupt = "its log is damaged below what was synced";
                here.damaged.insert(range, Damaged::stored(&created, corrupt));
                continue;
            }
            if let Some(why) = self.distrusted(range) {
                here.damaged.insert(range, Damaged::stored(&created, why));
                continue;
            }
            match self.open_replica(&map, &sender, &created, &mut here).await {
                Ok(()) => {}
                // they are the same for all groups
                Err(error @ (MetaError::Settings(_) | MetaError::OldRelease(..))) => {
                    futures::future::join_all(here.groups.values().map(|group| shut(group))).await;
                    return Err(error);
                }
                Err(MetaError::DamagedSnapshot(why)) => {
                    here.damaged.insert(range, Damaged::stored(&created, why));
                }
                Err(error @ MetaError::NoBeginning(_)) => {
                    here.damaged.insert(range, Damaged::stored(&created, error.to_string()));
                }
                // nothing is known to be damaged: it is read again
                Err(error) => {
                    let until = self.host.clock.now() + pause_after(1);
                    let unread = Damaged::unread(&created, error.to_string(), 1, until);
                    here.damaged.insert(range, unread);
                }
            }
        }
        let Replicas { groups, waiting, damaged } = here;
        Ok(Arc::new(Inner {
            host: self.host.clone(),
            node: config.node,
            cluster,
            boots,
            sender,
            snapshot_log_bytes: config.snapshot_log_bytes,
            room: Room::new(config.dir.clone(), config.reserve_bytes),
            map: Mutex::new(Some(map)),
            wal: self.wal.clone(),
            dir: config.dir.clone(),
            directory: Directory::default(),
            opening: Arc::new(self),
            damaged: Mutex::new(damaged),
            waiting: Mutex::new(waiting),
            opening_due: tokio::sync::Mutex::default(),
            reading_again: tokio::sync::Mutex::default(),
            groups: RwLock::new(groups),
            made_room: Mutex::default(),
            ending: Mutex::default(),
            stops: Mutex::default(),
            distrusted: AtomicU64::new(0),
            outgrown: OnceLock::new(),
            outgrowing: Shutdown::default(),
            stopping: Shutdown::default(),
            closed: Shutdown::default(),
        }))
    }

    /// Opens a replica whose parent, if it is here, was looked at before: its group runs, or it waits.
    async fn open_replica(
        &self,
        map: &Arc<dyn OrderedMap>,
        sender: &Sender,
        created: &Created,
        here: &mut Replicas,
    ) -> Result<(), MetaError> {
        let state = Arc::new(self.open_state(map, created.descriptor())?);
        let parent = created.origin().map(|origin| origin.parent);
        let runs = |id: RangeId| here.groups.get(&id).map(|group| group.state.clone());
        let waits = |id: RangeId| here.waiting.get(&id).map(|parent| parent.state.clone());
        if let Some(parent) = parent.and_then(|id| runs(id).or_else(|| waits(id))) {
            parent.adopt(&state);
        }
        let is_lost = parent.is_some_and(|id| here.damaged.contains_key(&id));
        let (range, waiting) = (created.range(), Waiting::new(created.clone(), state));
        if is_lost || !self.may_open(created.origin(), runs) {
            here.waiting.insert(range, waiting);
            return Ok(());
        }
        let runs = |id: RangeId| here.groups.contains_key(&id);
        match self.start_group(sender, created, waiting.state.clone(), &runs).await {
            Ok(group) => drop(here.groups.insert(range, group)),
            Err(
                error @ (MetaError::Settings(_)
                | MetaError::NoBeginning(_)
                | MetaError::OldRelease(..)),
            ) => return Err(error),
            // a full disk, or one that fails for a moment: it is tried again
            Err(error) => {
                tracing::error!(%range, %error, "the range does not open yet: it is not served here");
                here.waiting.insert(range, waiting);
            }
        }
        Ok(())
    }

    /// Whether what a range was a part of is past the split here, or is not here: until then they would overlap. `runs`:
    /// the state of a range whose group runs.
    fn may_open(
        &self,
        origin: Option<&Origin>,
        runs: impl Fn(RangeId) -> Option<Arc<State>>,
    ) -> bool {
        let Some(Origin { parent, split, .. }) = origin else { return true };
        match runs(*parent) {
            Some(state) => {
                let applied = state.applied().ok().flatten();
                applied.is_some_and(|applied| applied.index >= split.index)
            }
            None => self.wal.state(*parent).created.is_none(),
        }
    }

    /// A range that begins from nothing applies what it had before its splits once more, and may meet no rows of those
    /// who have them now. They wait meanwhile, and begin again from their own snapshots and logs. One that runs was here when
    /// the range had left: what comes back begins with a snapshot of behind their split, and applies nothing of before. One
    /// that has run, and rests, keeps its rows too: from its snapshot it might begin before a split whose other side runs (R5).
    fn forget_descendants(
        &self,
        map: &dyn OrderedMap,
        began: &Created,
        runs: &(dyn Fn(RangeId) -> bool + Sync),
    ) -> Result<(), MetaError> {
        let waits = |child: &&Created| !runs(child.range());
        for child in parted_since(self.stored()?, began).iter().filter(waits) {
            let forgotten = forget_rows(map, child.descriptor());
            forgotten.map_err(|error| MetaError::Group(began.range(), error.to_string()))?;
        }
        Ok(())
    }

    async fn start_group(
        &self,
        sender: &Sender,
        created: &Created,
        state: Arc<State>,
        runs: &(dyn Fn(RangeId) -> bool + Sync),
    ) -> Result<Arc<Group>, MetaError> {
        let range = created.range();
        let refused = |why: String| MetaError::Group(range, why);
        let stored = self.wal.state(range);
        if stored.installing.is_some() {
            state.forget_applied().map_err(|error| refused(error.to_string()))?;
        }
        let applied = state.applied().map_err(|error| refused(error.to_string()))?;
        if applied.is_none() {
            self.forget_descendants(&*state.map, created, runs)?;
        }
        self.note_parted(range, applied).await?;
        self.check_beginning(created, &state)?;
        let library =
            library_config(range.to_string(), self.config.timing).map_err(MetaError::Settings)?;
        let clock = self.host.clock.clone();
        let log = LogStore::new(self.wal.clone(), range, created.first(), clock);
        let births = self.births(created.cluster());
        let machine = Machine::new(state.clone(), births, created.anew_at());
        let machine = machine.map_err(|error| unopened(&state, &error))?;
        let peers = Peers { sender: sender.clone(), range };
        let raft = Raft::build(self.config.node.0, library, peers, log, machine).await;
        // it installs and applies what is stored
        let raft = raft.map_err(|error| unopened(&state, &error))?;
        let lease = self.config.lease_reads.then_some(self.config.timing.election_max);
        let past = (stored.health, created.anew_at());
        let group = Group::start(&self.host, raft, state, past, lease);
        group.raft.run();
        if created.first().is_some() && group.state.newest().is_none() {
            let replica = Arc::downgrade(&group.state);
            let writing = Box::pin(write_first(replica, group.closed.clone()));
            let _writing = self.host.tasks.spawn(TaskKind::Background("first snapshot"), writing);
        }
        Ok(group)
    }

    /// What a range has made here by a split, or what has come here beside it, says how far it was applied then: so much is
    /// committed. Its own log says so with the next entry only. Where that never came, and the map is lost, the range would be
    /// back before the split, and the other side would wait for it. If that side has ended meanwhile, and the leader has no more
    /// than a snapshot that has its keys, neither would ever get on (L1).
    async fn note_parted(&self, range: RangeId, applied: Option<LogId>) -> Result<(), MetaError> {
        let known = self.wal.state(range);
        if applied.map(|id| id.index) >= known.last.map(|(index, _)| index) {
            return Ok(());
        }
        let stored = self.stored()?;
        let origins = stored.iter().filter_map(Created::origin);
        let parted = origins.filter(|origin| origin.parent == range).map(|origin| origin.split);
        let Some(last) = parted.max() else { return Ok(()) };
        let noted = known.committed.and_then(|id| read_log_id(id).ok());
        // a replica that begins anew has it not yet
        if noted < Some(last) && has_had(&self.wal, range, last) {
            self.wal.submit_durable(range, Record::Committed(log_id_bytes(last))).await?;
        }
        Ok(())
    }

    /// What its log goes on from is here. A range that began with its parent's state has that, or a snapshot of later, and a
    /// vote no older than the entry that made it; one whose log was purged has a snapshot: without it, it was on its way out
    /// when this node stopped.
    fn check_beginning(&self, created: &Created, state: &State) -> Result<(), MetaError> {
        let range = created.range();
        let refused = |why: String| MetaError::Group(range, why);
        let stored = self.wal.state(range);
        let purged = stored.purged.and_then(|(_, id)| read_log_id(id).ok());
        let Some(first) = purged.max(created.first()) else { return Ok(()) };
        if !state.reaches(first).map_err(|error| refused(error.to_string()))? {
            return Err(MetaError::NoBeginning(range));
        }
        let Some(first) = created.first() else { return Ok(()) };
        let vote = stored.vote.and_then(|bytes| read_vote(bytes).ok());
        if vote.is_none_or(|vote| vote.leader_id.term < first.leader_id.term) {
            return Err(refused("its vote is older than the entry that made it".to_owned()));
        }
        Ok(())
    }

    fn open_state(
        &self,
        map: &Arc<dyn OrderedMap>,
        descriptor: &RangeDescriptor,
    ) -> Result<State, MetaError> {
        let range = descriptor.id;
        let snapshots = self.snapshots(range);
        let opened = State::open(
            &self.host,
            map.clone(),
            descriptor.clone(),
            snapshots,
            self.wal.clone(),
            self.config.versions,
        );
        opened.map_err(|error| match error {
            SnapshotError::Damaged(..) | SnapshotError::Foreign(..) => {
                MetaError::DamagedSnapshot(error.to_string())
            }
            SnapshotError::Newer(..) | SnapshotError::Disk(..) => {
                MetaError::Snapshot(error.to_string())
            }
        })
    }

    /// Says, in the directory of the role, that a replica is not to be trusted, and why: also after a crash it takes no part
    /// until it has begun anew.
    fn distrust_mark(&self, range: RangeId) -> PathBuf {
        self.config.dir.join(format!("distrusted-{}", range.0))
    }

    fn distrusted(&self, range: RangeId) -> Option<String> {
        let mark = self.distrust_mark(range);
        if !self.host.disk.exists(&mark) {
            return None;
        }
        let unread = "it was found to differ from the others, and why cannot be read";
        let why = self.host.disk.read(&mark).map(|why| String::from_utf8_lossy(&why).into_owned());
        Some(why.unwrap_or_else(|_| unread.to_owned()))
    }

    fn distrust(&self, range: RangeId, why: &str) -> Result<(), MetaError> {
        let mark = self.distrust_mark(range);
        let marked = self.host.disk.replace(&mark, why.as_bytes());
        marked.map_err(|error| MetaError::Directory(mark, error))
    }

    /// The replica has begun anew, or is gone.
    fn end_distrust(&self, range: RangeId) -> Result<(), MetaError> {
        let (mark, disk) = (self.distrust_mark(range), &self.host.disk);
        if !disk.exists(&mark) {
            return Ok(());
        }
        let removed = disk.remove_file(&mark).and_then(|()| disk.sync_dir(&self.config.dir));
        removed.map_err(|error| MetaError::Directory(mark, error))
    }

    fn snapshots(&self, range: RangeId) -> Snapshots {
        let directory = self.config.dir.join("snapshots");
        Snapshots::new(self.host.disk.clone(), directory, range.0).among(&self.turns)
    }

    /// Forgets all of a range but its log: snapshots and rows.
    fn forget(&self, map: &dyn OrderedMap, descriptor: &RangeDescriptor) -> Result<(), MetaError> {
        let range = descriptor.id;
        let snapshots = self.snapshots(range).remove_all();
        snapshots.map_err(|error| MetaError::Snapshot(error.to_string()))?;
        let rows = forget_rows(map, descriptor);
        rows.map_err(|error| MetaError::Group(range, error.to_string()))?;
        // so that a crash does not cost the other ranges their rows: without it the map would lie ahead of this log
        map.sync().map_err(|error| MetaError::Map(error.to_string()))
    }

    /// The group begins anew in the log, in one batch.
    async fn drop_log(&self, cluster: ClusterId, removal: Removal) -> Result<Created, MetaError> {
        let range = removal.descriptor().id;
        let own = self.wal.state(range).vote.and_then(|bytes| read_vote(bytes).ok());
        Ok(Birth::refilled(cluster, removal, own).write(&self.wal).await?)
    }

    /// The map, if it may be trusted; otherwise an empty one, which snapshots and logs fill again.
    fn open_map(&self, stored: &[Created]) -> Result<Arc<dyn OrderedMap>, MetaError> {
        let dir = self.config.dir.join("map");
        let mark = self.config.dir.join(CLEAN_MARK);
        let disk = &self.host.disk;
        let at = |error| MetaError::Directory(dir.clone(), error);
        let clean = disk.exists(&mark);
        if clean {
            disk.remove_file(&mark).map_err(at)?;
            disk.sync_dir(&self.config.dir).map_err(at)?;
        }
        let is_left = !clean && self.config.engine.must_be_clean() && disk.exists(&dir);
        let is_discarded = ashlar_map::is_half_discarded(&**disk, &dir);
        if is_discarded {
            self.breakage.check_disk()?;
        }
        let ends_starts = ashlar_map::unended_openings(&**disk, &dir) >= OPENINGS_MAX;
        if is_left || is_discarded || ends_starts {
            match ashlar_map::condemned(&**disk, &dir) {
                Some(why) => {
                    tracing::warn!(why, "the map broke: it is rebuilt from snapshots and logs");
                }
                None if ends_starts => {
                    tracing::warn!(
                        "two starts have ended while they opened the map: it is rebuilt from snapshots and logs"
                    );
                }
                None => {
                    tracing::info!("the map was not closed: it is rebuilt from snapshots and logs");
                }
            }
            ashlar_map::discard(&**disk, &dir).map_err(at)?;
        }
        disk.create_dir_all(&dir).map_err(at)?;
        match self.open_engine(&dir) {
            Ok(map) if self.fits(&*map, stored) => return Ok(map),
            Ok(map) => drop(map),
            Err(error) => tracing::warn!(%error, "the map does not open"),
        }
        tracing::warn!("the map is rebuilt from snapshots and logs");
        ashlar_map::discard(&**disk, &dir).map_err(at)?;
        disk.create_dir_all(&dir).map_err(at)?;
        ashlar_map::open_on(&**disk, self.config.engine, &dir)
            .map_err(|error| MetaError::Map(error.to_string()))
    }

    /// Says so where the map has nothing and the logs have: it was thrown away just now, or was gone, which nobody else says.
    fn tell_of_rebuilding(&self, map: &dyn OrderedMap, stored: &[Created]) {
        let has_begun = |created: &Created| {
            let state = self.wal.state(created.range());
            state.last.is_some() || state.purged.is_some()
        };
        let view = map.view();
        let has_nothing =
            |created: &Created| matches!(read_applied(&*view, created.range()), Ok((None, _)));
        if stored.iter().any(has_begun) && stored.iter().all(has_nothing) {
            tracing::warn!(
                "the map is empty, and the logs are not: all that it had comes again from snapshots and logs, or from peers"
            );
            metrics::counter!("ashlar_raft_rebuilt_maps_total").increment(1);
        }
    }

    fn open_engine(&self, dir: &std::path::Path) -> Result<Arc<dyn OrderedMap>, MapError> {
        let (engine, disk) = (self.config.engine, &*self.host.disk);
        let open = || ashlar_map::open_on(disk, engine, dir);
        if engine.reads_files() { ashlar_map::open_noted(disk, dir, open) } else { open() }
    }

    /// Whether the map lies nowhere ahead of its log: what is not in the log is not known to be committed.
    fn fits(&self, map: &dyn OrderedMap, stored: &[Created]) -> bool {
        let view = map.view();
        stored.iter().all(|created| {
            let state = self.wal.state(created.range());
            if state.health == GroupHealth::Corrupt {
                // it begins anew, and so do its rows
                return true;
            }
            let purged = state.purged.and_then(|(_, id)| read_log_id(id).ok());
            let before = purged.max(created.first()).map(|id| id.index);
            let last = state.last.map(|(index, _)| index).max(before);
            match read_applied(&*view, created.range()) {
                Ok((applied, _)) => {
                    applied.map(|id| id.index) <= last
                        || (state.health == GroupHealth::Sound && bug!("map-ahead-of-a-sound-log"))
                }
                Err(_) => false,
            }
        })
    }
}

impl Inner {
    pub(crate) fn group(&self, range: RangeId) -> Option<Arc<Group>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).get(&range).cloned()
    }

    /// `None`: the node stops.
    pub(crate) fn map(&self) -> Option<Arc<dyn OrderedMap>> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn groups(&self) -> Vec<Arc<Group>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    fn take_groups(&self) -> Vec<Arc<Group>> {
        // they hold the map
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.opening.nursery.forget();
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *groups).into_values().collect()
    }

    pub(crate) async fn until_stopping(&self) {
        self.stopping.requested().await;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_requested()
    }

    /// Whether the node's duties are over.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_stopping() || self.host.shutdown.is_requested() || self.is_unfit()
    }

    /// Whether this node takes part in no group any more, though nobody has stopped it: it is outdated, or its map is broken.
    fn is_unfit(&self) -> bool {
        self.boots.outdated().is_some() || self.opening.breakage.why().is_some()
    }

    /// The replicas that are not opened until they are refilled, or can be read.
    pub(crate) fn damaged(&self) -> Vec<Damaged> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// A range has been raised beyond what this release knows.
    pub(crate) fn note_outgrown(&self, range: RangeId, why: &str) {
        let error = MetaError::OldRelease(range, why.to_owned());
        if self.outgrown.set(error.to_string()).is_ok() {
            tracing::error!(%error, "the node must be upgraded");
            self.outgrowing.request();
        }
    }

    /// What a damaged replica waits for.
    pub(crate) fn note_standing(&self, range: RangeId, standing: String) {
        let mut damaged = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(replica) = damaged.get_mut(&range) else { return };
        if replica.standing != standing {
            match replica.reason {
                Reason::Damaged => {
                    tracing::error!(%range, why = replica.why, standing, "the replica is damaged, and not refilled yet");
                }
                Reason::Comes => tracing::info!(%range, standing, "the replica has not come yet"),
                // one that cannot be read asks others only when it leaves
                Reason::Leaves | Reason::Unread { .. } => {
                    tracing::info!(%range, standing, "the replica has not left yet");
                }
            }
            replica.standing = standing;
        }
    }

    fn group_at(&self, range: RangeId, epoch: Epoch) -> Result<Arc<Group>, NotDone> {
        let group = self.group(range).ok_or_else(|| self.not_here(range))?;
        let known = group.descriptor().epoch;
        if range == RangeId::ROOT || known == epoch || bug!("read-behind-the-split") {
            return Ok(group);
        }
        if known > epoch {
            return Err(NotDone::Epoch(Some(known)));
        }
        // this replica is behind what the caller knows: to say its own epoch would send the caller back
        Err(match group.leader() {
            Some(leader) if leader == self.node => opening(),
            leader => NotDone::Leader(leader),
        })
    }

    /// Why a range does not run here: another node serves it, or none knows it.
    fn not_here(&self, range: RangeId) -> NotDone {
        let is_waiting =
            self.waiting.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&range);
        let damaged = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_here = damaged.get(&range).is_some_and(|replica| replica.reason != Reason::Leaves);
        if is_waiting || is_here || self.is_unfit() {
            NotDone::Leader(None)
        } else {
            NotDone::Epoch(None)
        }
    }

    pub(crate) async fn execute(
        &self,
        range: RangeId,
        epoch: Epoch,
        command: Command,
        bytes: usize,
    ) -> Result<CommandReply, NotDone> {
        let group = self.group_at(range, epoch)?;
        check_version(&command.op, group.state.apply_version(), self.known().ranges)?;
        if adds_rows(&command.op) && group.is_full() {
            return self.recall(&group, epoch, &command).await;
        }
        if matches!(command.op, RangeOp::CompleteUpload(_)) && !group.state.time.is_known() {
            // its result is kept for some days from now (C10), and now is nowhere in a new range
            return Err(NotDone::Busy {
                retry_after_ms: 100,
                reason: "a new cluster has no time yet".to_owned(),
            });
        }
        if let RangeOp::Join(join) = &command.op
            && !bug!("joined-without-room")
        {
            let made = self.make_room(range, &join.estate.range).await;
            made.map_err(|reason| NotDone::Busy { retry_after_ms: 50, reason })?;
        }
        let is_delete = matches!(command.op, RangeOp::Delete(_));
        let done = group.propose(epoch, Proposal::Range(Box::new(command)), bytes).await;
        if is_delete
            && matches!(done, Err(NotDone::Unknown(_)))
            && bug!("acknowledged-before-commit")
        {
            let outcome = Outcome::Applied(Applied::Deleted { existed: true });
            return Ok(CommandReply { index: 0, outcome });
        }
        let done = done?;
        group.gate.pass(&*self.host.clock).await;
        match done {
            (index, CommandResult::Range(outcome)) => Ok(CommandReply { index, outcome }),
            (_, CommandResult::Root(_)) => {
                Err(NotDone::Unknown("a range answered as the root".to_owned()))
            }
        }
    }

    /// Answers a write for which there is no room. One that was done before is answered as it was then, for that answer may have
    /// been lost (C7). The state says so, and nothing is proposed: it takes no room, however often it comes.
    async fn recall(
        &self,
        group: &Group,
        epoch: Epoch,
        command: &Command,
    ) -> Result<CommandReply, NotDone> {
        let confirmed = group.confirm_read().await?;
        let done = read_at(&group.state, confirmed, epoch, |range| range.recall(command))?;
        group.gate.pass(&*self.host.clock).await;
        done.ok_or(NotDone::NoRoom)
    }

    /// The same of a bucket that is to be made. `None`: another one has the name, so that the command adds none, and is to be
    /// proposed. Only the log knows whether this very command had made a bucket that was deleted since; and where it had not, an
    /// earlier send that is still on its way finds the refusal there, and makes none later (C7).
    async fn recall_bucket(
        &self,
        name: &BucketName,
        bucket: BucketId,
    ) -> Result<Option<RootOutcome>, NotDone> {
        match self.root_query(RootQuery::Bucket(name.clone())).await? {
            RootAnswer::Bucket(Some(known)) if known.row.bucket == bucket => {
                Ok(Some(RootOutcome::Bucket(known)))
            }
            RootAnswer::Bucket(Some(known)) if known.is_open() => Ok(None),
            _ => Err(NotDone::NoRoom),
        }
    }

    pub(crate) async fn root_execute(
        &self,
        command: RootCommand,
        bytes: usize,
    ) -> Result<RootOutcome, NotDone> {
        if let RootOp::RaiseApplyVersions { to, .. } = &command.op
            && !self.known().include(to)
        {
            return Err(unknown_here(self.known().root));
        }
        let group = self.group_at(RangeId::ROOT, Epoch(0))?;
        check_known(command.op.apply_version(), group.state.apply_version(), "the root")?;
        if let Some((name, bucket)) = added_bucket(&command.op)
            && group.is_full()
            && let Some(done) = self.recall_bucket(name, bucket).await?
        {
            return Ok(done);
        }
        let done = group.propose(Epoch(0), Proposal::Root(Box::new(command)), bytes).await?;
        group.gate.pass(&*self.host.clock).await;
        match done {
            (_, CommandResult::Root(outcome)) => Ok(*outcome),
            (_, CommandResult::Range(_)) => {
                Err(NotDone::Unknown("the root answered as a range".to_owned()))
            }
        }
    }

    pub(crate) async fn query(
        &self,
        range: RangeId,
        epoch: Epoch,
        query: RangeQuery,
    ) -> Result<RangeAnswer, NotDone> {
        let group = self.group_at(range, epoch)?;
        let page = group.load.note_read(epoch, &query);
        let blocks = is_long(&query);
        let unasked = bug!("read-unconfirmed") || (blocks && bug!("list-unconfirmed"));
        let confirmed = if unasked { 0 } else { group.confirm_read().await? };
        let state = group.state.clone();
        let read = move || read_at(&state, confirmed, epoch, |range| range.query(&query));
        let answer = if blocks { self.host.tasks.run_blocking(read).await } else { read() };
        group.gate.pass(&*self.host.clock).await;
        if let (Some(start), Ok(answer)) = (page, &answer) {
            group.load.note_page(epoch, &start, answer);
        }
        answer
    }

    pub(crate) async fn verify(self: &Arc<Self>, range: RangeId) -> Result<ReplicaReport, NotDone> {
        let group = self.group(range).ok_or_else(|| self.not_here(range))?;
        agreement::verify(self, &group).await
    }

    fn known(&self) -> ApplyVersions {
        self.opening.config.versions.known
    }

    /// What this node says of its binary.
    pub(crate) fn versions(&self) -> NodeVersions {
        NodeVersions {
            node: self.node,
            incarnation: self.boots.own().incarnation,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            known: self.known(),
        }
    }

    pub(crate) async fn root_query(&self, query: RootQuery) -> Result<RootAnswer, NotDone> {
        let group = self.group_at(RangeId::ROOT, Epoch(0))?;
        match group.confirm_read().await {
            Err(why) if why == no_quorum() && bug!("root-answers-without-quorum") => {}
            Err(why) => return Err(why),
            Ok(_) => {}
        }
        let answer = reader_of(&group.state)?.root(&query).map_err(|error| view_failed(&error));
        group.gate.pass(&*self.host.clock).await;
        answer
    }

    /// Each range's founder among its voters asks for an election until there is a first leader. The ranges have
    /// different founders, so that their leaders are spread.
    fn elect_first_leaders(self: &Arc<Self>) {
        self.groups().into_iter().for_each(|group| self.elect_first_leader_of(group));
    }

    fn elect_first_leader_of(self: &Arc<Self>, group: Arc<Group>) {
        let descriptor = group.descriptor();
        let voters = &descriptor.voters;
        let turn = usize::try_from(group.range.0).unwrap_or(0) % voters.len().max(1);
        let task = Box::pin(elect_first_leader(self.clone(), group, voters.get(turn).copied()));
        let _electing = self.host.tasks.spawn(TaskKind::Background("first election"), task);
    }

    /// Whoever leads what the range was a part of has applied the split first: it is the one to lead.
    fn elect_after_split(self: &Arc<Self>, group: Arc<Group>, origin: Option<&Origin>) {
        let parent = origin.and_then(|origin| self.group(origin.parent));
        if parent.is_some_and(|parent| parent.leader() == Some(self.node)) {
            let asks_first = !members::is_alone(&group, self.node);
            let task = elect_until_led(self.clone(), group, asks_first, PARTED_PERIOD);
            let task = Box::pin(task);
            let _electing = self.host.tasks.spawn(TaskKind::Background("first election"), task);
        } else {
            self.elect_first_leader_of(group);
        }
    }

    /// Proposes the first entry of the root, once, on whichever founder leads it.
    async fn bootstrap(self: Arc<Self>, formation: Formation) {
        let ranges = first_ranges(&formation);
        let command = RootCommand {
            nonce: self.host.random.next_u128(),
            op: RootOp::Bootstrap {
                cluster: formation.cluster,
                nodes: formation.nodes,
                ranges,
                region: formation.region,
            },
        };
        while !self.is_stopping() && !self.host.shutdown.is_requested() {
            if self.is_bootstrapped(&command).await {
                return;
            }
            self.host.clock.sleep(FOUNDING_PERIOD).await;
        }
    }

    /// Whether the cluster exists. On the root's leader, makes it.
    async fn is_bootstrapped(&self, command: &RootCommand) -> bool {
        let Some(root) = self.group(RangeId::ROOT) else { return true };
        if root.leader() != Some(self.node) {
            // the leader does it; this node only watches that somebody leads it, and applied an entry of ours
            let known =
                root.state.reader().map(|reader| reader.root(&RootQuery::Map { newer_than: None }));
            return matches!(known, Some(Ok(answer)) if answer != RootAnswer::NotBootstrapped);
        }
        match self.root_query(RootQuery::Map { newer_than: None }).await {
            Ok(RootAnswer::NotBootstrapped) => {}
            Ok(_) => return true,
            Err(_) => return false,
        }
        match self.root_execute(command.clone(), 0).await {
            Ok(RootOutcome::Refused(RootRefusal::Bootstrapped)) => true,
            Ok(RootOutcome::Refused(why)) => {
                tracing::error!(%why, "the cluster cannot be founded");
                true
            }
            Ok(_) => {
                tracing::info!("the cluster is founded");
                true
            }
            Err(_) => false,
        }
    }

    async fn stop(&self) {
        if self.stopping.is_requested() {
            return;
        }
        self.stopping.request();
        // they still answer meanwhile: the heirs need this node's vote, and it has to hear of its successors
        let groups = self.groups();
        futures::future::join_all(groups.iter().map(|group| self.hand_over(group))).await;
        drop(groups);
        self.close_groups(self.take_groups()).await;
        if let Some((map, is_alone)) = self.last_map().await {
            self.close_map(map, is_alone).await;
        }
        self.wal.close().await;
    }

    /// Whoever still uses it mostly compacts it, which may take longer than a stop waits, and changes no row. With all of them synced
    /// the next start opens it as ever, but for an engine that must have been closed.
    async fn close_map(&self, map: Arc<dyn OrderedMap>, is_alone: bool) {
        // where nobody else uses it, it is closed there too: before the mark says so
        match self.host.tasks.run_blocking(move || map.sync()).await {
            Ok(()) if is_alone => self.mark_clean(),
            Ok(()) => tracing::info!("the map is synced, and somebody still uses it"),
            Err(error) => {
                tracing::warn!(%error, "the map was not synced: it will be checked or rebuilt");
            }
        }
    }

    async fn close_groups(&self, groups: Vec<Arc<Group>>) {
        self.closed.request();
        // what still comes for one of them, or waits for its turn to be installed, would keep the map in use, and the port open
        groups.iter().for_each(|group| group.closed.request());
        for group in groups {
            shut(&group).await;
        }
    }

    /// The map, and whether nobody else uses it any more; that is waited for, but not for long. `None`: it was given before.
    async fn last_map(&self) -> Option<(Arc<dyn OrderedMap>, bool)> {
        let map = self.map.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        let alone = async {
            while Arc::strong_count(&map) > 1 {
                self.host.clock.sleep(Duration::from_millis(1)).await;
            }
        };
        let waited = self.host.clock.timeout(CLOSE_PATIENCE, alone).await;
        Some((map, waited.is_ok()))
    }

    fn mark_clean(&self) {
        if let Err(error) = self.host.disk.replace(&self.dir.join(CLEAN_MARK), b"") {
            tracing::warn!(%error, "the map is not marked as clean: it will be checked or rebuilt");
        }
    }

    /// Leadership goes to another voter that may lead; one that lacks the newest entry refuses, and is told again after the others.
    pub(crate) async fn hand_over(&self, group: &Group) {
        if group.leader() != Some(self.node) {
            return;
        }
        let members = members::members(&group.raft);
        let others = members.membership().voter_ids().filter(|&id| id != self.node.0).collect();
        let heirs = Heirs::ask(&self.sender, group.range, others).await;
        let began = self.host.clock.now();
        let mut metrics = group.raft.metrics();
        while let Some(heir) = heirs.best(group) {
            if self.host.clock.now() - began > TRANSFER_PATIENCE {
                tracing::warn!(range = %group.range, "nobody took over leadership in time");
                return;
            }
            if group.tell_to_lead(heir).await.is_err() {
                return;
            }
            let handed = async {
                while metrics.borrow_watched().current_leader == Some(self.node.0)
                    && metrics.changed().await.is_ok()
                {}
            };
            if self.host.clock.timeout(TRANSFER_RETRY, handed).await.is_err() {
                tracing::debug!(range = %group.range, heir, "it does not lead yet");
            }
        }
    }
}

/// Whether a read visits many rows: those run where they may block, a point read costs less than the way there.
fn is_long(query: &RangeQuery) -> bool {
    match query {
        RangeQuery::Object { .. }
        | RangeQuery::Pieces { .. }
        | RangeQuery::Version { .. }
        | RangeQuery::VersionPieces { .. }
        | RangeQuery::Usage { .. }
        | RangeQuery::Share { .. } => false,
        RangeQuery::List(_)
        | RangeQuery::ListUploads { .. }
        | RangeQuery::Upload { .. }
        | RangeQuery::Collectable { .. }
        | RangeQuery::AreCollectable { .. }
        | RangeQuery::Missing { .. }
        | RangeQuery::SplitState
        | RangeQuery::Middle
        | RangeQuery::ListVersions(_)
        | RangeQuery::MergeState
        | RangeQuery::Inventory { .. } => true,
    }
}

/// What a range cannot apply by its version must not get into its log (R4): replicas of an earlier release could not read
/// it. No more must what this binary cannot apply itself: nobody would be left who can.
fn check_version(op: &RangeOp, applies_by: u32, known: u32) -> Result<(), NotDone> {
    match op {
        RangeOp::RaiseApplyVersion { version } if *version > known => Err(unknown_here(known)),
        op => check_known(op.apply_version(), applies_by, "the range"),
    }
}

fn check_known(needed: u32, applies_by: u32, what: &str) -> Result<(), NotDone> {
    if needed <= applies_by {
        return Ok(());
    }
    Err(too_early(format!(
        "{what} applies by version {applies_by}, and this needs {needed}: it is raised by itself when all nodes have a release that knows it"
    )))
}

fn unknown_here(known: u32) -> NotDone {
    too_early(format!("this release knows no later version than {known}: ask one that does"))
}

fn too_early(reason: String) -> NotDone {
    NotDone::Busy { retry_after_ms: 1000, reason }
}

/// Reads a range as its rows are when `confirmed` is applied.
fn read_at<T>(
    state: &State,
    confirmed: u64,
    epoch: Epoch,
    read: impl FnOnce(&RangeReader<'_>) -> Result<T, CatalogError>,
) -> Result<T, NotDone> {
    let reader = reader_of(state)?;
    // a snapshot may have begun to replace the rows since the confirmation
    let view = state.view_at(confirmed).map_err(|error| view_failed(&error))?;
    let view = view.ok_or_else(opening)?;
    let answered = reader.range(&*view, epoch).and_then(|range| Ok(read(&range)?));
    answered.map_err(|why| match why {
        Unanswered::Epoch(known) => NotDone::Epoch(Some(known)),
        Unanswered::Failed(error) => {
            state.note_unread(&error);
            view_failed(&error)
        }
    })
}

fn reader_of(state: &State) -> Result<Reader, NotDone> {
    state.reader().ok_or_else(opening)
}

fn opening() -> NotDone {
    NotDone::Busy { retry_after_ms: 50, reason: "the range catches up with its log".to_owned() }
}

fn view_failed(error: &dyn std::error::Error) -> NotDone {
    NotDone::Busy { retry_after_ms: 1000, reason: error.to_string() }
}

/// An old image of a node, or a copy, takes no part: its groups end as soon as a peer has said so. Those of a node whose map is
/// broken end too, also where nobody ends the node: it would go on to lead them, and refuse their reads for ever (L1).
async fn leave_when_unfit(
    node: Weak<Inner>,
    boots: Arc<Boots>,
    breakage: Arc<Breakage>,
    stopping: Shutdown,
    shutdown: Shutdown,
) {
    let hands_over = tokio::select! {
        biased;
        () = stopping.requested() => return,
        () = shutdown.requested() => return,
        _ = boots.until_outdated() => false,
        () = breakage.until_found() => true,
    };
    let Some(inner) = node.upgrade() else { return };
    if hands_over {
        let groups = inner.groups();
        futures::future::join_all(groups.iter().map(|group| inner.hand_over(group))).await;
    }
    let groups = inner.take_groups();
    for group in &groups {
        keeper::show_leader(group, false);
    }
    inner.close_groups(groups).await;
}

/// Opens the ranges that applied splits have made here.
async fn open_born(node: Weak<Inner>, nursery: Arc<Nursery>, stopping: Shutdown) {
    loop {
        let born = tokio::select! {
            biased;
            () = stopping.requested() => return,
            born = nursery.take() => born,
        };
        let Some(inner) = node.upgrade() else { return };
        for Born { created, state } in born {
            let waiting = Waiting::new(created, state);
            let range = waiting.created.range();
            inner.waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(range, waiting);
        }
        inner.open_due().await;
    }
}

async fn elect_first_leader(node: Arc<Inner>, group: Arc<Group>, founder: Option<NodeId>) {
    let raft = &group.raft;
    // a torn tail may have held a vote for another founder: who founds a range votes for itself
    while !group.may_vote() {
        if node.has_ended() || group.stopped().is_some() {
            return;
        }
        node.host.clock.sleep(FOUNDING_PERIOD).await;
    }
    // one that begins anew has a vote, and is founded by nobody
    let fresh = !matches!(raft.is_initialized().await, Ok(true))
        && group.state.wal.state(group.range).vote.is_none();
    let founds = fresh && founder == Some(node.node);
    if founds {
        let members: BTreeMap<u64, _> =
            group.descriptor().voters.iter().map(|id| (id.0, peer_node())).collect();
        if let Err(error) = raft.initialize(members).await {
            tracing::warn!(range = %group.range, %error, "the range was not founded here");
        }
    }
    // a single voter need not wait for anybody, at no start
    let alone = match raft.is_initialized().await {
        Ok(true) => members::is_alone(&group, node.node),
        _ => group.descriptor().voters.len() == 1,
    };
    if alone || founds {
        // the other voters may still be starting
        elect_until_led(node, group, !alone, FOUNDING_PERIOD).await;
    }
}

/// Asks for an election until somebody leads, after longer and longer pauses. `asks_first`: whether the others are asked before
/// the term is raised.
async fn elect_until_led(
    node: Arc<Inner>,
    group: Arc<Group>,
    asks_first: bool,
    mut pause: Duration,
) {
    let vote = || node.wal.state(group.range).vote;
    let first = vote();
    while group.leader().is_none() && !node.is_stopping() && !node.host.shutdown.is_requested() {
        if !group.stand(asks_first).await {
            return;
        }
        node.host.clock.sleep(pause).await;
        // an election has begun, and to ask again would begin it anew: on a slow disk it takes longer than a short pause
        if pause < FOUNDING_PERIOD && vote() != first {
            pause = FOUNDING_PERIOD;
            node.host.clock.sleep(pause).await;
        }
        pause = (pause * 2).min(FOUNDING_PERIOD_MAX);
    }
}

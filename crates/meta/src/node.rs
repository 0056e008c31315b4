//! [`MetaNode`], the public interface of the metadata role.
//!
//! It opens or bootstraps this node's Raft groups, starts the background workers, serves commands
//! and reads, and shuts down. The submodules hold the workers and RPC services, which share
//! `Inner`.

mod agreement;
mod beat;
mod bootstrap;
mod failover;
pub(crate) mod free_space;
mod growth;
mod heartbeat_service;
mod incarnation;
mod inner;
mod journal;
mod leaders;
mod leases;
mod lifecycle;
mod maintenance;
mod merging;
mod move_space;
mod open;
mod partition;
mod point_reads;
mod read_timer;
mod reclaim;
mod restart;
mod resync;
mod serve;
mod service;
mod settled;
mod shutdown;
mod sleep;
mod sleep_service;
mod stalled;
mod verification;

pub use incarnation::Herald;
pub use merging::DueMerge;
pub use open::founded_mark;

use crate::archive::Source;
use crate::changes::RangeChanges;
use crate::config::{Beginning, MetaConfig};
use crate::error::MetaError;
use crate::group::load::Busy;
use crate::group::submission::Submission;
use crate::group::{Group, NotDone};
use crate::membership::members;
use crate::network::Addresses;
use crate::raft::WatchReceiver;
use crate::replica::creation::CreationQueue;
use crate::replica::resync::{Damaged, DamagedRange, Reason};
use ashlar_catalog::{CatalogError, Recount};
use ashlar_host::{Host, TaskKind};
use ashlar_types::{
    ApplyVersions, BucketId, BucketShare, Command, CommandReply, Epoch, KeyPoint, NodeId,
    RangeAnswer, RangeDescriptor, RangeId, RangeOp, RangeQuery, RangeReplicas, ReplicaMove,
    ReplicaReport, RootAnswer, RootCommand, RootOutcome, RootQuery, encode,
};
use ashlar_wire::Dialer;
use futures::future::BoxFuture;
use inner::Inner;
use open::Opening;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The store counts as stalled when no pending write has completed for this long. Reads of a range time out after as long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The advice appended to a WAL failure message.
const LOG_ADVICE: &str = "Check the metadata disk for free space and the system log for I/O errors, then restart the node";

/// The status of one Raft group on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The range.
    pub range: RangeId,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: u64,
    /// The last index of the log.
    pub last: Option<u64>,
    /// The last index that was applied.
    pub applied: Option<u64>,
    /// The last index that is known as committed.
    pub committed: Option<u64>,
    /// The last index in the newest snapshot. For a child range without a snapshot, the index of
    /// its split.
    pub snapshot: Option<u64>,
    /// The last index purged from the log.
    pub purged: Option<u64>,
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// Whether this node may vote. False while it recovers from a torn log tail, catches up after a
    /// resync, or waits for a lease granted before its restart to expire.
    pub may_vote: bool,
    /// The last applied index and the state hash there, which is equal on all replicas (R4).
    pub state_hash: Option<(u64, u128)>,
}

/// The metadata role of a node.
pub struct MetaNode(Arc<Inner>);

impl std::fmt::Debug for MetaNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MetaNode({})", self.0.node)
    }
}

impl MetaNode {
    /// Opens the stored replicas, or creates the first ones on an initial member of a new cluster.
    /// Elections run in the background.
    ///
    /// The future is boxed so that it is compiled once, in this crate, instead of in each caller.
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
        let creation_queue = Arc::<CreationQueue>::default();
        let opening = Opening::open(host, config, creation_queue.clone())?;
        let founded = opening.found(beginning.formation()).await?;
        let cluster = opening.check_cluster(&founded, &beginning)?;
        let (every, beat) = (opening.config.compare_every, opening.config.timing.heartbeat);
        let leaves_dead_rows = opening.config.engine.leaves_dead_rows();
        let inner = opening.start_groups(dialer, addresses, cluster, founded).await?;
        let tasks = &inner.host.tasks;
        let weak = Arc::downgrade(&inner);
        let maintenance = Box::pin(maintenance::run(weak.clone()));
        let _maintenance = tasks.spawn(TaskKind::Background("keep ranges"), maintenance);
        if leaves_dead_rows {
            let tidying = Box::pin(maintenance::tidy(weak.clone()));
            let _tidying = tasks.spawn(TaskKind::Background("tidy the map"), tidying);
        }
        let looking = Box::pin(maintenance::watch_free_space(weak.clone()));
        let _looking = tasks.spawn(TaskKind::Background("look for room"), looking);
        let reclaiming = Box::pin(reclaim::run(weak.clone()));
        let _reclaiming = tasks.spawn(TaskKind::Background("reclaim space"), reclaiming);
        let beating = Box::pin(beat::run(weak.clone(), beat));
        let _beating = tasks.spawn(TaskKind::Background("beat"), beating);
        let opening =
            Box::pin(lifecycle::open_created(weak.clone(), creation_queue, inner.stopping.clone()));
        let _opening = tasks.spawn(TaskKind::Background("open split ranges"), opening);
        let resyncing = Box::pin(resync::run(weak.clone()));
        let _resyncing = tasks.spawn(TaskKind::Background("refill ranges"), resyncing);
        let comparing = Box::pin(agreement::run(weak.clone(), every));
        let _comparing = tasks.spawn(TaskKind::Background("compare replicas"), comparing);
        let leaving = Box::pin(shutdown::leave_when_unfit(
            weak,
            inner.boots.clone(),
            inner.opening.corruption.clone(),
            inner.stopping.clone(),
            inner.host.shutdown.clone(),
        ));
        let _leaving = tasks.spawn(TaskKind::Background("leave when unfit"), leaving);
        verification::start(&inner);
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

    /// The metadata service for callers in this process.
    pub fn local_service(&self) -> Box<dyn ashlar_wire::LocalMetadata> {
        Box::new(service::MetadataService(self.0.clone()))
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
        self.0.execute(range, epoch, command, bytes, &Submission::default()).await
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

    /// Reads the local replica without confirming leadership. The answer may be stale: use it only to see whether there is work.
    pub async fn peek(&self, range: RangeId, query: RangeQuery) -> Result<RangeAnswer, NotDone> {
        self.0.peek(range, query).await
    }

    /// The epoch of the local replica and the usage of its buckets, read as by [`Self::peek`].
    /// Fails until the replica has applied an entry of its current term.
    pub async fn peek_usage(
        &self,
        range: RangeId,
    ) -> Result<(Epoch, Vec<(BucketId, BucketShare)>), NotDone> {
        self.0.peek_usage(range).await
    }

    /// Whether the metadata takes so much of its disk that inline content should move to the data disks.
    pub fn is_disk_filling(&self) -> bool {
        self.0.room.is_filling()
    }

    /// Whether the inline content of a range may move now. A move takes space on every voter until the next snapshot, and
    /// must leave enough for deletes.
    pub fn has_space_for_moves(&self, range: RangeId) -> BoxFuture<'_, bool> {
        Box::pin(self.0.has_space_for_moves(range))
    }

    /// Sends a command to the root.
    pub async fn root_execute(&self, command: RootCommand) -> Result<RootOutcome, NotDone> {
        let bytes = encode(&command).len();
        self.0.root_execute(command, bytes, &Submission::default()).await
    }

    /// Reads from the root.
    pub async fn root_query(&self, query: RootQuery) -> Result<RootAnswer, NotDone> {
        self.0.root_query(query).await
    }

    /// The applied epoch and interval of a replica running on this node.
    pub fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>> {
        self.0.group(range).map(|group| group.descriptor())
    }

    /// Records the root's range directory. The node then requests missing replicas, removes those
    /// assigned elsewhere, and adjusts the membership of the ranges it leads.
    pub fn note_directory(&self, ranges: &[RangeReplicas]) {
        self.0.wake(self.0.directory.note(ranges, self.0.host.clock.now()));
        *self.0.complete_at.lock() = None;
        self.confirm_directory(ranges);
    }

    /// A cheaper [`Self::note_directory`] for the same `ranges` as in the last call.
    pub fn confirm_directory(&self, ranges: &[RangeReplicas]) {
        self.0.directory.confirm(self.0.host.clock.now());
        let revision = self.0.roster.revision();
        if *self.0.complete_at.lock() == Some(revision) {
            return;
        }
        self.0.lacking(ranges).for_each(|one| self.0.note_lacking(one));
        let mut assigned = ranges.iter().filter(|one| one.names(self.0.node));
        let is_complete = assigned.all(|one| self.0.group(one.range.id).is_some());
        *self.0.complete_at.lock() = is_complete.then_some(revision);
    }

    /// How many replicas on this node sleep because their range is idle.
    pub fn sleeping_replicas(&self) -> usize {
        self.0.roster.asleep_count()
    }

    /// The completed, quorum-confirmed replica moves in ranges that this node leads, to be reported
    /// to the root.
    pub async fn settled_moves(&self) -> Vec<ReplicaMove> {
        members::settled(&self.0.sender, &self.0.directory, &self.0.replicas).await
    }

    /// Recounts every running replica by scanning all its rows. Slow; for tests and diagnosis.
    pub fn recount(&self) -> Result<Vec<(RangeId, Recount)>, CatalogError> {
        let mut counted = Vec::new();
        for group in self.0.groups() {
            counted.extend(group.state.recount()?.map(|(_, found)| (group.range, found)));
        }
        Ok(counted)
    }

    /// Whether this node believes that it leads `range`.
    pub fn leads(&self, range: RangeId) -> bool {
        self.0.group(range).is_some_and(|group| group.leader() == Some(self.0.node))
    }

    /// The ranges that this node believes it leads.
    pub fn led_ranges(&self) -> Vec<RangeId> {
        self.0.leads().into_iter().map(|(range, _)| range).collect()
    }

    /// Subscribes to the changes of the local replicas. Each consumer needs its own subscription.
    pub fn changes(&self) -> RangeChanges {
        self.0.replicas.changes()
    }

    /// The smallest number of voters among the ranges in which this node votes.
    pub fn fewest_voters(&self) -> Option<usize> {
        let count = |group: Arc<Group>| {
            let members = group.raft.metrics().borrow_watched().membership_config.clone();
            let count = match &members.membership().get_joint_config()[..] {
                [voters] => voters.len(),
                _ => members.voter_ids().count(),
            };
            members::is_voter(&members, self.0.node).then_some(count)
        };
        self.0.groups().into_iter().filter_map(count).min()
    }

    /// The status of one local replica.
    pub fn status_of(&self, range: RangeId) -> Option<GroupStatus> {
        self.0.group(range).map(|group| status(&group))
    }

    /// Starts reading a replica for the archive. Returns `None` unless it runs here and has applied an entry.
    pub fn archive_source(&self, range: RangeId) -> Option<Source> {
        let Inner { cluster, sender, archive_bytes, .. } = &*self.0;
        Source::attach(&self.0.group(range)?, *cluster, sender.life.number(), archive_bytes.clone())
    }

    /// The end of the last log batch that this process has made durable.
    pub fn log_end(&self) -> Option<ashlar_wal::LogEnd> {
        self.0.wal.durable_end()
    }

    /// The status of all running replicas.
    pub fn status(&self) -> Vec<GroupStatus> {
        self.0.groups().iter().map(|group| status(group)).collect()
    }

    /// The replicas that are offline until they are resynced or become readable, and those that are
    /// moving to this node and are not open yet.
    pub fn damaged(&self) -> Vec<DamagedRange> {
        let told = |Damaged { descriptor, why, standing, .. }| DamagedRange {
            range: descriptor.id,
            why,
            standing,
        };
        let here = self.0.replicas.damaged().into_iter();
        here.filter(|replica| replica.reason != Reason::Leaves).map(told).collect()
    }

    /// The newest apply versions that this binary supports.
    pub fn known_versions(&self) -> ApplyVersions {
        self.0.known()
    }

    /// Raises the apply version of a range that this node leads. Idempotent.
    pub async fn raise_apply_version(&self, range: RangeId, version: u32) -> Result<(), NotDone> {
        let epoch = self.descriptor(range).ok_or(NotDone::Epoch(None))?.epoch;
        let command = Command { caller: None, op: RangeOp::RaiseApplyVersion { version } };
        self.execute(range, epoch, command).await.map(|_| ())
    }

    /// Records the cluster's apply versions. If this binary does not support them, the node reports
    /// a [`failure`](Self::failure).
    pub fn note_versions(&self, used: ApplyVersions) {
        let known = self.known_versions();
        if !known.include(&used) {
            let why = format!("the cluster uses {used}, this binary supports {known}");
            self.0.note_outgrown(RangeId::ROOT, &why);
        }
    }

    /// Records the root's cluster time, with which new entries are stamped.
    pub fn note_time(&self, time_ms: u64) {
        self.0.groups().iter().for_each(|group| group.state.time.note(time_ms));
    }

    /// Returns once the local replica has applied an entry since the last call, or at once if there is no replica.
    /// Only one task may wait for each range.
    pub async fn until_applied(&self, range: RangeId) {
        if let Some(state) = self.0.group(range).map(|group| group.state.clone()) {
            state.applied.notified().await;
        }
    }

    /// The current apply version of a running replica.
    pub fn apply_version(&self, range: RangeId) -> Option<u32> {
        self.0.group(range).map(|group| group.state.apply_version())
    }

    /// Whether a running replica has cleanup pending: expired rows, leftover parts, or open uploads
    /// of a deleted bucket. Every entry does some cleanup, so an idle range needs an entry proposed
    /// for it.
    pub fn has_expired(&self, range: RangeId) -> bool {
        self.0.group(range).is_some_and(|group| group.state.has_expired())
    }

    /// The next merge step due for a running replica.
    pub fn due_merge(&self, range: RangeId) -> Option<DueMerge> {
        self.0.due_merge(range)
    }

    /// The split key for a range that this node leads and that has been under sustained load. The
    /// key divides the load evenly. Poll regularly; each proposed split is returned once.
    pub fn busy_at(&self, range: RangeId, busy: &Busy) -> Option<KeyPoint> {
        self.0.busy_at(range, busy)
    }

    /// The load of a range, in object reads per second or their equivalent. 0 unless this node
    /// leads it.
    pub fn pace(&self, range: RangeId) -> u32 {
        self.0.group(range).map_or(0, |group| group.load.pace())
    }

    /// The split key for a running replica whose object rows exceed `bytes_max`.
    pub async fn heavy_at(
        &self,
        range: RangeId,
        bytes_max: u64,
    ) -> Result<Option<KeyPoint>, NotDone> {
        self.0.heavy_at(range, bytes_max).await
    }

    /// Scans every row of a replica and compares its state hash with the other replicas. Slow.
    pub async fn verify(&self, range: RangeId) -> Result<ReplicaReport, NotDone> {
        self.0.verify(range).await
    }

    /// The number of local replicas found to have diverged since the node started (R4).
    pub fn distrusted(&self) -> u64 {
        self.0.distrusted.load(Ordering::Relaxed)
    }

    /// The ranges that have a replica in the WAL, running or not. For tests.
    #[doc(hidden)]
    pub fn holds(&self) -> Vec<RangeId> {
        self.0.holds()
    }

    /// Deletes a row directly, bypassing the log. For tests of divergence detection.
    #[doc(hidden)]
    pub fn spoil(&self, key: Vec<u8>) -> Result<(), String> {
        self.change_past_the_log(key, None)
    }

    /// Makes a row undecodable, bypassing the log. For tests.
    #[doc(hidden)]
    pub fn rot(&self, key: Vec<u8>) -> Result<(), String> {
        // A format 1 row with an empty body.
        self.change_past_the_log(key, Some(vec![1]))
    }

    fn change_past_the_log(&self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), String> {
        let map = self.0.map().ok_or("the node is stopping")?;
        let writes = ashlar_catalog::Writes([(key, value)].into());
        map.write(writes).map_err(|error| error.to_string())
    }

    /// Returns the incarnation announcer for this process run.
    pub fn herald(&self) -> Herald {
        Herald::of(&self.0)
    }

    /// Why this node must be shut down: its WAL has failed, a range needs a newer release, or its
    /// key-value store is corrupt.
    pub fn failure(&self) -> Option<String> {
        let failed = self.0.wal.failure().map(|error| format!("{error}. {LOG_ADVICE}"));
        let broken = || self.0.opening.corruption.why().map(str::to_owned);
        failed.or_else(|| self.0.outgrown.get().cloned()).or_else(broken)
    }

    /// Describes the stall if the key-value store has stopped completing writes or reads. Unlike a [`failure`](Self::failure), a stall ends
    /// when the disk responds again.
    pub fn stall(&self) -> Option<String> {
        let (stalled_for, what) = std::cmp::max(
            (self.0.opening.stall_timer.stalled_for(), "has completed no write"),
            (self.0.opening.read_timer.stalled_for(), "has been waiting on a read"),
        );
        (stalled_for >= STALL_TIMEOUT).then(|| {
            let (dir, seconds) = (self.0.dir.display(), stalled_for.as_secs());
            format!("the metadata store in {dir} {what} for {seconds} s; check its disk for overload or I/O errors")
        })
    }

    /// Waits for a [`failure`](Self::failure) and returns it.
    pub async fn until_failed(&self) -> String {
        tokio::select! {
            _ = self.0.wal.until_failed() => {}
            () = self.0.outgrowing.requested() => {}
            () = self.0.opening.corruption.until_found() => {}
        }
        self.failure().unwrap_or_default()
    }

    /// Hands leadership over, flushes and closes everything.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.stop())
    }

    /// Stops without transferring leadership or flushing. Simulates a crash in tests.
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
    let is_running = metrics.running_state.is_ok();
    GroupStatus {
        range: group.range,
        leader: metrics.current_leader.filter(|_| is_running).map(NodeId),
        // A group that could not store its vote never entered that term (R7).
        term: if is_running { metrics.current_term } else { metrics.vote.leader_id.term },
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

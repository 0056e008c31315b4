//! A running Raft group: batches proposals, confirms reads, and restricts voting.
//!
//! Commands that arrive while a proposal is in flight form the next batch; there is no timer. Reads
//! are batched likewise: each is served by a confirmation round that starts after it arrives (R11).
//!
//! A command is applied, definitely not applied, or has an unknown outcome. [`NotDone`] keeps these
//! apart (C7). A replica that may have forgotten a vote or a lease neither votes nor campaigns
//! until that is safe (R1).

pub(crate) mod gate;
pub(crate) mod load;
mod pace;
mod recent_keys;
pub(crate) mod replicas;
pub(crate) mod roster;
pub(crate) mod session;
pub(crate) mod sleep;
pub(crate) mod submission;
mod weight;

use crate::codec::{batch_operation, read_vote};
use crate::raft::{
    ClientWriteError, ForwardReason, LinearizableReadError, RaftError, ReadPolicy,
    TransferLeaderRequest, Types, WatchReceiver,
};
use crate::replica::creation::NEVER_HERE;
use crate::replica::machine::{Raft, State};
use crate::replica::range_state::{CommandResult, Proposal, batch_bytes, split};
use crate::replica::time::EntryTime;
use crate::storage::snapshot::Arriving;
use ashlar_host::{Host, Monotonic, Shutdown, TaskKind};
use ashlar_types::{Epoch, NodeId, RangeDescriptor, RangeId, bug};
use ashlar_wal::{GroupHealth, Record};
use gate::Gate;
use load::Load;
use metrics::{Counter, Histogram};
use parking_lot::Mutex;
use sleep::{Role, SleepState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;
use submission::Submission;
use tokio::sync::{mpsc, oneshot};
use weight::Weighed;

/// The maximum number of commands in one entry.
const BATCH_COMMANDS_MAX: usize = 256;
/// The size limit of a batch. A single command may exceed it.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// The capacity of the write queue: sixteen batches, or tens of milliseconds of work.
const QUEUE_COMMANDS_MAX: usize = 4096;
/// The byte limit of the write queue, equal to a full queue of 4 KiB objects. Completing a
/// 10,000-part upload takes about 1 MB, so a limit on the count alone would allow gigabytes.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Reads that may wait for a confirmation.
const QUEUE_READS_MAX: usize = 8192;
/// After this long, a command's outcome is reported as unknown. Longer than an election.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for confirming a read. Reads are safe to retry.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A new leader needs a few milliseconds to confirm its quorum.
const RETRY_SOON_MS: u32 = 5;
const RETRY_LATER_MS: u32 = 50;
/// Replicas are compared every few seconds.
const RETRY_DISPUTED_MS: u32 = 1000;
/// How long a partly received snapshot is kept for its sender to resume.
const ARRIVING_KEPT: Duration = Duration::from_secs(600);

/// Why a command or read returned no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotDone {
    /// Not applied: retry at the leader, if one is known.
    #[error("not applied: the range's leader is {}", .0.map_or_else(|| "unknown".to_owned(), |node| node.to_string()))]
    Leader(Option<NodeId>),
    /// Not applied: the range has this other epoch, or (`None`) is not on this node.
    #[error("not applied: the range is {} on this node", .0.map_or_else(|| "not".to_owned(), |epoch| format!("at {epoch}")))]
    Epoch(Option<Epoch>),
    /// Not applied: retry after a delay.
    #[error("not applied: {reason}; try again in {retry_after_ms} ms")]
    Busy {
        /// The suggested delay.
        retry_after_ms: u32,
        /// The cause.
        reason: String,
    },
    /// Not applied: the command would add rows, and no majority of the voters has enough free
    /// space. Deletes are still accepted.
    #[error(
        "not applied: the metadata disks of most voters are full; add space, or delete objects in buckets without a history"
    )]
    NoRoom,
    /// Proposed, but the outcome is unknown. Must not be treated as either success or failure.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

fn busy(retry_after_ms: u32, reason: impl Into<String>) -> NotDone {
    NotDone::Busy { retry_after_ms, reason: reason.into() }
}

/// The error for a read whose leader cannot reach a quorum.
pub(crate) fn no_quorum() -> NotDone {
    busy(RETRY_LATER_MS, "cannot reach a quorum of the range's voters")
}

struct Queued {
    /// The range epoch that the caller expects.
    epoch: Epoch,
    proposal: Proposal,
    share: QueueShare,
    submission: Submission,
    done: oneshot::Sender<Result<Done, NotDone>>,
}

/// A command's share of the queue's byte limit. Released on drop, however the command leaves the
/// queue.
struct QueueShare {
    bytes: usize,
    waiting_bytes: Arc<AtomicUsize>,
}

impl QueueShare {
    /// Returns `None` if the queue is at its limit. The check ignores the new command's size, so a
    /// large command is admitted as readily as a small one.
    fn take(waiting_bytes: &Arc<AtomicUsize>, bytes: usize) -> Option<Self> {
        let add = |waiting: usize| (waiting < QUEUE_BYTES_MAX).then_some(waiting + bytes);
        waiting_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self { bytes, waiting_bytes: waiting_bytes.clone() })
    }
}

impl Drop for QueueShare {
    fn drop(&mut self) {
        self.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The index at which a command was applied, and its own result.
pub(crate) type Done = (u64, CommandResult);

/// Delivers the index that a read must observe.
type ReadDone = oneshot::Sender<Result<u64, NotDone>>;

/// The local, running member of a range's Raft group.
pub(crate) struct Group {
    pub(crate) range: RangeId,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<State>,
    pub(crate) health: GroupHealth,
    /// For a replica that was reinitialised empty: an index committed while it was not a member. It
    /// has forgotten its votes and acknowledgements up to there.
    reinitialised_at: Option<u64>,
    /// False while voting is unsafe: after a torn tail, which may have held a vote; while a
    /// reinitialised replica has not reached `reinitialised_at`; and before `lease_end`.
    may_vote: AtomicBool,
    /// The end of any read lease that this replica may have granted before it restarted.
    lease_end: Monotonic,
    /// When a leader's append last arrived; before the first one, when the group was opened.
    heard: Mutex<Monotonic>,
    /// When an append was last accepted, which shows that its sender leads.
    followed: Mutex<Option<Monotonic>>,
    sleep: Mutex<SleepState>,
    has_lease_reads: bool,
    /// The entry at which all replicas last had the same state hash.
    pub(crate) agreed: Mutex<Option<u64>>,
    /// A term, and the number of leadership transfers ordered to each voter in it.
    transfer_orders: Mutex<(u64, BTreeMap<u64, u32>)>,
    /// Set while replicas disagree and no state has a majority (R4). Writes are rejected with this
    /// reason.
    disputed: Mutex<Option<String>>,
    /// The number of consecutive checks that found no majority of voters with enough free space.
    full_checks: AtomicU8,
    commands: mpsc::Sender<Queued>,
    /// The total size of the queued commands.
    waiting_bytes: Arc<AtomicUsize>,
    reads: mpsc::Sender<ReadDone>,
    host: Host,
    /// Signals that the group is closed, so that streams release it.
    pub(crate) closed: Shutdown,
    /// Locked while a snapshot is being received. Between transfers, holds an interrupted one.
    pub(crate) receiving: tokio::sync::Mutex<Option<Arriving>>,
    /// Serialises membership changes.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// Delays replies while a backup takes its consistent snapshot.
    pub(crate) gate: Gate,
    /// The load measured while this node leads.
    pub(crate) load: Arc<Load>,
    /// The size of the rows at the last scan.
    pub(crate) weighed: Weighed,
}

impl Group {
    /// Creates the group and spawns its proposal and read batchers. `lease` is the duration of read
    /// leases; with `None`, every read is confirmed by a quorum.
    pub(crate) fn start(
        host: &Host,
        raft: Raft,
        state: Arc<State>,
        (health, reinitialised_at): (GroupHealth, Option<u64>),
        lease: Option<Duration>,
    ) -> Arc<Self> {
        let (commands, queued) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let (reads, waiting) = mpsc::channel(QUEUE_READS_MAX);
        let is_torn = health == GroupHealth::TornTail && !bug!("torn-replica-votes");
        let may_have_voted = is_torn || has_forgotten(&state, reinitialised_at);
        let now = host.clock.now();
        let granted = lease.filter(|_| has_followed(&state, *raft.node_id()));
        let lease_end = now + granted.unwrap_or_default();
        let may_vote = !may_have_voted && granted.is_none();
        let group = Arc::new(Self {
            range: state.range,
            raft: raft.clone(),
            state,
            health,
            reinitialised_at,
            may_vote: AtomicBool::new(may_vote),
            lease_end,
            heard: Mutex::new(now),
            followed: Mutex::default(),
            sleep: Mutex::default(),
            has_lease_reads: lease.is_some(),
            agreed: Mutex::default(),
            transfer_orders: Mutex::default(),
            disputed: Mutex::default(),
            full_checks: AtomicU8::new(0),
            commands,
            waiting_bytes: Arc::default(),
            reads,
            host: host.clone(),
            closed: Shutdown::default(),
            receiving: tokio::sync::Mutex::default(),
            changing: Arc::default(),
            gate: Gate::default(),
            load: Arc::default(),
            weighed: Weighed::default(),
        });
        if health == GroupHealth::TornTail {
            tracing::warn!(range = %group.range, "the log ends in an incomplete write; the replica does not vote until it has caught up");
        } else if may_have_voted {
            tracing::info!(range = %group.range, "the replica does not vote until it has caught up with a leader");
        }
        group.set_may_stand(may_vote);
        let batcher = Batcher::new(&group).run(Waiting { queue: queued, next: None });
        let policy = if lease.is_some() { ReadPolicy::LeaseRead } else { ReadPolicy::ReadIndex };
        // Both tasks end when the group is dropped, which closes their queues.
        let _batcher = host.tasks.spawn(TaskKind::Background("propose"), Box::pin(batcher));
        let _confirmer = host.tasks.spawn(
            TaskKind::Background("confirm reads"),
            Box::pin(confirm_reads(waiting, move || confirm(raft.clone(), policy.clone()))),
        );
        group
    }

    /// The range's applied epoch and interval.
    pub(crate) fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.state.descriptor()
    }

    /// Proposes a command for `epoch` and waits for its result.
    pub(crate) async fn propose(
        &self,
        epoch: Epoch,
        proposal: Proposal,
        bytes: usize,
        submission: &Submission,
    ) -> Result<Done, NotDone> {
        check_leadership(&self.raft)?;
        if let Some(why) = self.disputed() {
            return Err(busy(RETRY_DISPUTED_MS, why));
        }
        let share = QueueShare::take(&self.waiting_bytes, bytes).ok_or_else(|| {
            busy(RETRY_LATER_MS, "the range's write queue has reached its size limit")
        })?;
        self.wake_with_lease().await;
        let (done, end) = oneshot::channel();
        let queued = Queued { epoch, proposal, share, submission: submission.clone(), done };
        self.commands
            .try_send(queued)
            .map_err(|_| busy(RETRY_LATER_MS, "the range's write queue is full"))?;
        // Callers fail over within a second, so these seeded bugs need a short timeout to be
        // visible.
        let is_hasty = bug!("late-is-not-proposed") || bug!("acknowledged-before-commit");
        let timeout = if is_hasty { Duration::from_millis(500) } else { COMMAND_TIMEOUT };
        match self.host.clock.timeout(timeout, end).await {
            Ok(Ok(result)) => result,
            _ if submission.withdraw() || bug!("late-is-not-proposed") => {
                Err(busy(RETRY_LATER_MS, "the command timed out in the write queue"))
            }
            Ok(Err(_)) => Err(NotDone::Unknown("this node is stopping".to_owned())),
            Err(_) => Err(NotDone::Unknown(
                "timed out waiting for the command to be committed and applied".to_owned(),
            )),
        }
    }

    /// Waits until every write acknowledged before the call is applied locally (R11). Returns the
    /// index that the reader's view must include.
    pub(crate) async fn confirm_read(&self) -> Result<u64, NotDone> {
        if self.has_lease_reads && check_leadership(&self.raft).is_ok() {
            self.wake_with_lease().await;
        } else {
            self.wake();
        }
        let (done, confirmed) = oneshot::channel();
        self.reads
            .try_send(done)
            .map_err(|_| busy(RETRY_LATER_MS, "the range's read queue is full"))?;
        match self.host.clock.timeout(READ_TIMEOUT, confirmed).await {
            Ok(Ok(result)) => result,
            _ => Err(busy(RETRY_LATER_MS, "timed out waiting for the leader to confirm the read")),
        }
    }

    /// An upper estimate of the replica's size: its snapshot, and the log written since.
    pub(crate) fn size_bytes(&self) -> u64 {
        let snapshot_bytes = self.state.newest().map_or(0, |file| file.length);
        snapshot_bytes.saturating_add(self.state.log_bytes.load(Ordering::Relaxed))
    }

    /// Whether this node may vote in this group now.
    pub(crate) fn may_vote(&self) -> bool {
        self.may_vote.load(Ordering::Relaxed)
    }

    /// Starts an election if this node may vote. openraft does not check that for triggered
    /// elections, and a node that has lost a vote could vote twice in one term (R1). Returns
    /// `false` if the group has stopped.
    pub(crate) async fn stand(&self, pre_vote: bool) -> bool {
        if self.may_vote() {
            self.wake();
            return self.raft.trigger().elect(pre_vote).await.is_ok();
        }
        self.stopped().is_none()
    }

    /// Handles a leadership transfer request. The target campaigns at once, without a check by
    /// openraft, so a target that may have forgotten a vote must decline (R1).
    pub(crate) async fn handle_transfer(
        &self,
        order: TransferLeaderRequest<Types>,
    ) -> Result<(), String> {
        let is_successor = order.to_node_id() == self.raft.node_id();
        let is_torn = self.health == GroupHealth::TornTail;
        if is_successor
            && !self.may_vote()
            && (is_torn || has_forgotten(&self.state, self.reinitialised_at))
        {
            return Err("the replica cannot become leader until it has caught up".to_owned());
        }
        self.wake_for_transfer();
        let taken = self.raft.handle_transfer_leader(order).await;
        taken.map_err(|fatal| fatal.to_string())?.map_err(|refused| refused.to_string())
    }

    /// Transfers leadership to `successor`. The range accepts no commands until a leader is elected.
    pub(crate) async fn order_transfer(&self, successor: u64) -> Result<(), String> {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.note_transfer(term, successor);
        self.wake_for_transfer();
        let told = self.raft.trigger().transfer_leader(successor).await;
        told.map_err(|error| error.to_string())
    }

    fn note_transfer(&self, term: u64, successor: u64) {
        let mut told = self.transfer_orders.lock();
        if told.0 != term {
            *told = (term, BTreeMap::new());
        }
        *told.1.entry(successor).or_default() += 1;
    }

    /// Whether a leadership transfer was ordered in the current term.
    pub(crate) fn has_ordered_transfer(&self) -> bool {
        let term = self.raft.metrics().borrow_watched().current_term;
        let told = self.transfer_orders.lock();
        told.0 == term && !told.1.is_empty()
    }

    /// The number of transfers to `successor` ordered in `term`.
    pub(crate) fn transfer_attempts(&self, term: u64, successor: u64) -> u32 {
        let told = self.transfer_orders.lock();
        let times = told.1.get(&successor).filter(|_| told.0 == term);
        times.copied().unwrap_or_default()
    }

    /// Enables voting, unless a lease may still be running or a reinitialised replica has not
    /// reached `reinitialised_at`. That replica's vote is not needed earlier (see `members`).
    ///
    /// After a torn tail, call this only once the replica has caught up with a leader's commit
    /// index, or no leader has appeared for so long that all replicas must have lost power
    /// together. In that case no torn tail was synced, and waiting would block the range forever.
    pub(crate) fn allow_votes(&self) {
        let is_torn = self.health == GroupHealth::TornTail;
        let is_lame = || is_torn && bug!("torn-and-never-votes-again");
        let is_promised = || self.host.clock.now() < self.lease_end;
        let has_forgotten = || has_forgotten(&self.state, self.reinitialised_at);
        if self.may_vote() || is_promised() || has_forgotten() || is_lame() {
            return;
        }
        if !self.may_vote.swap(true, Ordering::Relaxed) {
            let is_shy = is_torn && bug!("torn-and-never-stands-again");
            self.set_may_stand(!is_shy);
            if is_torn {
                self.note_mended();
            }
            tracing::info!(range = %self.range, "the replica is eligible to vote");
        }
    }

    /// Records in the WAL that the torn tail is repaired, so that later starts do not report it.
    fn note_mended(&self) {
        if let Err(error) = self.state.wal.submit(self.range, Record::CaughtUp, Box::new(drop)) {
            tracing::debug!(%error, "cannot record that the log has caught up");
        }
    }

    /// Whether this empty replica must start from a snapshot instead of the first log entry. Its
    /// descriptor may be newer than those entries, whose writes could land in a local child range.
    pub(crate) fn begins_with_snapshot(&self) -> bool {
        let has_nothing =
            || self.state.newest().is_none() && matches!(self.state.applied(), Ok(None) | Err(_));
        self.reinitialised_at.is_some() && has_nothing() && !bug!("anew-from-the-first-entry")
    }

    /// Whether this replica may have acknowledged `index` before it was reinitialised. Leaders
    /// discard its progress when they remove it, so later indexes cannot be affected.
    pub(crate) fn predates_reinitialisation(&self, index: u64) -> bool {
        self.reinitialised_at.is_some_and(|reinitialised_at| index <= reinitialised_at)
    }

    /// Why this replica rejects writes as leader.
    pub(crate) fn disputed(&self) -> Option<String> {
        self.disputed.lock().clone()
    }

    /// Sets or clears the dispute over which replicas are correct.
    pub(crate) fn note_disputed(&self, why: Option<String>) {
        *self.disputed.lock() = why;
    }

    /// Whether this node leads and must reject commands that add rows. Requires two checks, because
    /// a new leader has not heard from its followers at the first.
    pub(crate) fn is_full(&self) -> bool {
        let is_full = self.full_checks.load(Ordering::Relaxed) > 1;
        is_full && self.leader() == Some(NodeId(*self.raft.node_id()))
    }

    /// Records whether a check found no majority of voters with enough free space.
    pub(crate) fn note_full(&self, is_full: bool) {
        let looks = self.full_checks.load(Ordering::Relaxed);
        let looks = if is_full { looks.saturating_add(1) } else { 0 };
        self.full_checks.store(looks, Ordering::Relaxed);
    }

    /// A leader's append has arrived.
    pub(crate) fn note_append(&self) {
        *self.heard.lock() = self.host.clock.now();
    }

    /// Records an accepted append. Rejected ones do not count: a deposed leader may keep sending.
    pub(crate) fn note_followed(&self) {
        *self.followed.lock() = Some(self.host.clock.now());
        self.resume_election_timer(None);
    }

    /// Whether a leader was followed here within `span`.
    pub(crate) fn follows(&self, span: Duration) -> bool {
        let followed = *self.followed.lock();
        followed.is_some_and(|when| self.host.clock.now() - when <= span)
            || self.contact_age(Role::Follower).is_some_and(|age| age <= span)
    }

    /// Deletes a partly received snapshot that has not been resumed in time.
    pub(crate) fn forget_arriving(&self) {
        let now = self.host.clock.now();
        if let Ok(mut receiving) = self.receiving.try_lock() {
            drop(receiving.take_if(|begun| now - begun.heard > ARRIVING_KEPT));
        }
    }

    /// The time since a leader was last heard from, or since the group opened.
    pub(crate) fn silence(&self) -> Duration {
        let silence = self.host.clock.now() - *self.heard.lock();
        silence.min(self.contact_age(Role::Follower).unwrap_or(Duration::MAX))
    }

    /// The last known leader. This is only a hint: it may date from before a restart, and the node
    /// may be offline. `None` for a stopped group, whose last metrics may still name this node.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.stopped().is_some() {
            return None;
        }
        self.raft.server_metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// Why the group has stopped, or `None` if it runs. openraft stops a group permanently when it
    /// cannot apply an entry or install a snapshot.
    pub(crate) fn stopped(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.running_state.as_ref().err().map(ToString::to_string)
    }
}

/// Whether a reinitialised replica's log has not yet reached `reinitialised_at`, and so may lack
/// its own removal. With such a log it would vote for any candidate, including one with an obsolete
/// membership. The two could then overwrite acknowledged entries (R1, R5).
fn has_forgotten(state: &State, reinitialised_at: Option<u64>) -> bool {
    let Some(reinitialised_at) =
        reinitialised_at.filter(|&reinitialised_at| reinitialised_at != NEVER_HERE)
    else {
        return false;
    };
    let stored = state.wal.state(state.range);
    let purged = stored.purged.map(|(upto, _)| upto);
    stored.last.map(|(last, _)| last).max(purged) < Some(reinitialised_at)
}

/// Whether the stored vote shows that the replica followed another node.
fn has_followed(state: &State, own: u64) -> bool {
    let vote = state.wal.state(state.range).vote.and_then(|bytes| read_vote(bytes).ok());
    vote.is_some_and(|vote| vote.committed && vote.leader_id.voted_for != own)
}

/// The library would refuse a command too, but if it stops first, its error does not show whether the command reached the log.
fn check_leadership(raft: &Raft) -> Result<(), NotDone> {
    if raft.metrics().borrow_watched().running_state.is_err() {
        return Err(NotDone::Leader(None));
    }
    let leader = raft.server_metrics().borrow_watched().current_leader;
    match leader {
        Some(leader) if leader == *raft.node_id() => Ok(()),
        Some(leader) => Err(NotDone::Leader(Some(NodeId(leader)))),
        None => Err(no_leader()),
    }
}

fn no_leader() -> NotDone {
    busy(RETRY_LATER_MS, "the range has no leader at the moment")
}

fn refuse(batch: Vec<Queued>, why: &NotDone) {
    batch.into_iter().for_each(|queued| drop(queued.done.send(Err(why.clone()))));
}

struct Batcher {
    raft: Raft,
    node: NodeId,
    time: Arc<EntryTime>,
    load: Arc<Load>,
    proposals: Counter,
    batch_commands: Histogram,
}

impl Batcher {
    fn new(group: &Group) -> Self {
        Self {
            raft: group.raft.clone(),
            node: NodeId(*group.raft.node_id()),
            time: group.state.time.clone(),
            load: group.load.clone(),
            proposals: metrics::counter!("ashlar_raft_proposals_total"),
            batch_commands: metrics::histogram!("ashlar_raft_batch_commands"),
        }
    }

    /// Proposes one batch at a time. Commands that arrive during a merge are refused: a merge can
    /// take seconds, because a majority must first remove the merged range, and callers that timed
    /// out could not tell that their commands were never proposed.
    async fn run(self, mut waiting: Waiting) {
        while let Some((epoch, batch)) = waiting.collect().await {
            let is_merge = batch.first().is_some_and(|queued| queued.proposal.is_join());
            tokio::select! {
                biased;
                () = self.propose(epoch, batch) => {}
                () = waiting.refuse_all("the range is being merged"), if is_merge => {}
            }
            // Lets commands that have already reached the node join the next entry.
            tokio::task::yield_now().await;
        }
    }

    async fn propose(&self, epoch: Epoch, batch: Vec<Queued>) {
        if batch.is_empty() {
            return;
        }
        if let Err(why) = check_leadership(&self.raft) {
            return refuse(batch, &why);
        }
        self.proposals.increment(1);
        self.batch_commands.record(u32::try_from(batch.len()).unwrap_or(u32::MAX));
        let (proposals, waiting): (Vec<Proposal>, Vec<_>) =
            batch.into_iter().map(|queued| (queued.proposal, queued.done)).unzip();
        self.load.note_commands(epoch, proposals.iter().filter_map(Proposal::key));
        let bytes = batch_bytes(epoch, self.time.of_next_entry(), proposals);
        let written = self.raft.client_write(batch_operation(&bytes)).await;
        // A dropped receiver has timed out and already reported an unknown outcome.
        match written {
            Ok(response) => {
                let index = response.log_id.index;
                let mut results = split(response.data).into_iter();
                for done in waiting {
                    let lost =
                        || NotDone::Unknown("the entry could not be applied as a batch".to_owned());
                    let result = if bug!("answers-in-reverse") {
                        results.next_back()
                    } else {
                        results.next()
                    };
                    drop(done.send(result.map(|result| (index, result)).ok_or_else(lost)));
                }
            }
            Err(error) => {
                let why = self.not_done(error);
                waiting.into_iter().for_each(|done| drop(done.send(Err(why.clone()))));
            }
        }
    }

    fn not_done(&self, error: RaftError<Types, ClientWriteError<Types>>) -> NotDone {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                forward(self.node, to.leader_id, to.reason)
            }
            RaftError::APIError(other) => NotDone::Unknown(other.to_string()),
            RaftError::Fatal(fatal) => NotDone::Unknown(fatal.to_string()),
        }
    }
}

/// The commands that wait for a batch.
struct Waiting {
    queue: mpsc::Receiver<Queued>,
    /// A dequeued command that could not join the previous batch.
    next: Option<Queued>,
}

impl Waiting {
    /// Answers every command with "busy", until dropped or until the group ends.
    async fn refuse_all(&mut self, reason: &str) {
        while let Some((_, batch)) = self.collect().await {
            refuse(batch, &busy(RETRY_LATER_MS, reason));
        }
    }

    /// Collects the next batch of commands with one epoch. Returns `None` when the group has ended.
    ///
    /// The batch carries the callers' epoch, not the range's current one. Apply rejects an older
    /// epoch, so a command meant for the whole interval never succeeds on only part of it.
    async fn collect(&mut self) -> Option<(Epoch, Vec<Queued>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let first = match self.next.take() {
            Some(first) => first,
            None => self.queue.recv().await?,
        };
        let epoch = first.epoch;
        let mut candidate = Some(first);
        while let Some(queued) = candidate {
            let is_full = bytes > 0 && bytes + queued.share.bytes > BATCH_BYTES_MAX;
            let is_apart = queued.proposal.is_alone() && !batch.is_empty();
            if queued.epoch != epoch || is_full || is_apart {
                self.next = Some(queued);
                break;
            }
            let is_alone = queued.proposal.is_alone();
            bytes += queued.share.bytes;
            if queued.submission.claim() {
                batch.push(queued);
            }
            let is_over = is_alone || batch.len() >= BATCH_COMMANDS_MAX;
            candidate = if is_over { None } else { self.queue.try_recv().ok() };
        }
        Some((epoch, batch))
    }
}

/// Translates a refusal that openraft issued before appending anything.
fn forward(node: NodeId, leader: Option<u64>, reason: ForwardReason) -> NotDone {
    match (leader.map(NodeId), reason) {
        (_, ForwardReason::LeaseExpired) => {
            busy(RETRY_SOON_MS, "the leader has not confirmed its quorum yet")
        }
        (Some(leader), _) if leader == node => busy(RETRY_SOON_MS, "leadership is changing"),
        (Some(leader), _) => NotDone::Leader(Some(leader)),
        (None, _) => no_leader(),
    }
}

/// Confirms leadership once for all reads that wait.
async fn confirm_reads<F: Future<Output = Result<u64, NotDone>>>(
    mut queue: mpsc::Receiver<ReadDone>,
    mut confirm: impl FnMut() -> F,
) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, QUEUE_READS_MAX).await > 0 {
        // Lets reads that have already reached the node join this round.
        tokio::task::yield_now().await;
        let free = QUEUE_READS_MAX - waiting.len();
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(free));
        let result = confirm().await;
        if bug!("late-read-rides-along") {
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        }
        for done in waiting.drain(..) {
            // The reader may have timed out.
            drop(done.send(result.clone()));
        }
        if result.is_err_and(|why| why == no_quorum()) && bug!("no-quorum-ends-the-reads") {
            return;
        }
    }
}

async fn confirm(raft: Raft, policy: ReadPolicy) -> Result<u64, NotDone> {
    let node = NodeId(*raft.node_id());
    let confirmed = if bug!("read-before-apply") {
        raft.get_read_linearizer(policy).await.map(|_| 0)
    } else {
        raft.ensure_linearizable(policy).await.map(|read| read.log_id().index)
    };
    match confirmed {
        Ok(index) => Ok(index),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
            Err(forward(node, to.leader_id, to.reason))
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(no_quorum()),
        // Reads have no effect, so their outcome is never unknown.
        Err(RaftError::Fatal(_)) => Err(busy(RETRY_LATER_MS, "the range is stopped on this node")),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::codec::{payload_bytes, vote_bytes};
    use crate::config::Versions;
    use crate::network::Peers;
    use crate::network::tests::sender;
    use crate::raft::{
        Entry, EntryPayload, Membership, RaftEntry, Timing, Vote, library_config, log_id, peer_node,
    };
    use crate::replica::creation::Creations;
    use crate::replica::machine::Machine;
    use crate::storage::log::LogStore;
    use crate::storage::snapshot::Snapshots;
    use ashlar_map::MemMap;
    use ashlar_types::{ClusterId, Command, Interval, KeyPoint, RangeOp};
    use ashlar_wal::{Wal, WalConfig};
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    fn queued(epoch: u64, bytes: usize) -> Queued {
        let command = Command { caller: None, op: RangeOp::ReportHash };
        Queued {
            epoch: Epoch(epoch),
            proposal: Proposal::Range(Box::new(command)),
            share: QueueShare::take(&Arc::default(), bytes).expect("nothing else waits"),
            submission: Submission::default(),
            done: oneshot::channel().0,
        }
    }

    /// The only voter of a bootstrapped range.
    pub(crate) async fn only_voter(
        health: GroupHealth,
        reinitialised_at: Option<u64>,
    ) -> Arc<Group> {
        voter_of_before((health, reinitialised_at), None).await
    }

    /// As `only_voter`. `heard` is the stored vote and the lease duration.
    async fn voter_of_before(
        past: (GroupHealth, Option<u64>),
        heard: Option<(Vote, Duration)>,
    ) -> Arc<Group> {
        let (node, id) = (NodeId(1), RangeId(1));
        let sender = sender(Arc::new(|_: NodeId| None::<String>));
        let (host, directory) = (sender.host.clone(), PathBuf::from("/snapshots"));
        host.disk.create_dir_all(&directory).expect("made");
        let config = WalConfig { file_bytes: 1 << 20, ..WalConfig::new("/log".into()) };
        let wal = Wal::open(&host, config).expect("an empty WAL");
        let members = BTreeMap::from([(node.0, peer_node())]);
        let members = Membership::new(vec![BTreeSet::from([node.0])], members).expect("valid");
        let first = Entry::new(log_id(0, 0), EntryPayload::Membership(members));
        let first = ashlar_wal::Entry { index: 0, term: 0, payload: payload_bytes(&first) };
        wal.submit_durable(id, Record::Append(vec![first])).await.expect("founded");
        if let Some((vote, _)) = &heard {
            wal.submit_durable(id, Record::Vote(vote_bytes(vote))).await.expect("kept");
        }

        let interval = Interval { start: KeyPoint::least(), end: None };
        let range = RangeDescriptor { id, epoch: Epoch(1), interval, voters: vec![node] };
        let snapshots = Snapshots::new(host.disk.clone(), directory, id.0);
        let (map, versions) = (Arc::new(MemMap::default()), Versions::default());
        let state = State::open(&host, map, range, snapshots, wal.clone(), versions);
        let state = Arc::new(state.expect("no snapshot yet"));
        let creations = Creations { cluster: ClusterId(7), node, creation_queue: Arc::default() };
        let machine = Machine::new(state.clone(), creations, None).expect("begun");
        let log = LogStore::new(wal, id, None, host.clock.clone());
        let library = library_config(id.to_string(), Timing::default()).expect("valid");
        let peers = Peers::new(sender, id);
        let raft = Raft::build(node.0, library, peers, log, machine).await.expect("built");
        let group = Group::start(&host, raft, state, past, heard.map(|(_, lease)| lease));
        group.raft.run();
        group
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r1_who_may_have_forgotten_a_vote_does_not_stand_also_when_it_is_asked_to() {
        let group = only_voter(GroupHealth::TornTail, None).await;
        let clock = group.host.clock.clone();
        assert!(group.stand(false).await, "it runs");
        clock.sleep(Duration::from_millis(200)).await;
        let term = group.raft.metrics().borrow_watched().current_term;
        assert_eq!((term, group.leader()), (0, None));

        group.allow_votes();
        assert!(group.stand(false).await);
        let leads = async {
            while group.leader() != Some(NodeId(1)) {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        clock.timeout(Duration::from_secs(10), leads).await.expect("it leads");
        assert!(group.raft.shutdown().await.is_ok());
        assert_eq!(group.leader(), None, "a group that has stopped names nobody (L1)");
        assert!(!group.stand(false).await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r1_who_may_have_forgotten_a_vote_does_not_stand_either_when_a_leader_lets_it_lead() {
        let leader = Vote::new_committed(1, 2);
        let past = (GroupHealth::TornTail, None);
        let group = voter_of_before(past, Some((leader, Duration::ZERO))).await;
        assert!(group.handle_transfer(TransferLeaderRequest::new(leader, 1, None)).await.is_err());
        // As the only voter, it would win any election at once.
        group.host.clock.sleep(Duration::from_millis(200)).await;
        assert_eq!(group.raft.metrics().borrow_watched().current_term, 1);
        assert!(group.raft.shutdown().await.is_ok());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r1_who_begins_anew_has_no_vote_before_it_has_what_was_committed_without_it() {
        let behind = only_voter(GroupHealth::Sound, Some(1)).await;
        behind.allow_votes();
        assert!(!behind.may_vote(), "it lacks an entry");
        assert!(behind.stand(false).await, "it runs");
        // As the only voter, it would win any election at once.
        behind.host.clock.sleep(Duration::from_millis(200)).await;
        let term = behind.raft.metrics().borrow_watched().current_term;
        assert_eq!((term, behind.leader()), (0, None));
        assert!(behind.raft.shutdown().await.is_ok());

        let caught_up = only_voter(GroupHealth::Sound, Some(0)).await;
        assert!(caught_up.may_vote());
        assert!(caught_up.raft.shutdown().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn r1_a_replica_that_may_not_vote_does_not_campaign_while_its_timer_runs() {
        let lease = (Vote::new_committed(1, 2), Duration::from_secs(3600));
        for (past, heard, expected_term) in [
            ((GroupHealth::TornTail, None), None, 0),
            ((GroupHealth::Sound, Some(1)), None, 0),
            ((GroupHealth::Sound, None), Some(lease), 1),
            ((GroupHealth::Sound, None), None, 1),
        ] {
            let group = voter_of_before(past, heard).await;
            group.host.clock.sleep(10 * Timing::default().election_max).await;
            let term = group.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
            assert_eq!(term.unwrap(), expected_term, "{past:?} {heard:?}");
            assert!(group.raft.shutdown().await.is_ok());
        }
    }

    /// A killed node can restart before the lease expires.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r11_who_begins_again_elects_nobody_while_a_leader_may_count_on_having_been_heard() {
        let (long, short) = (Duration::from_secs(3600), Duration::from_millis(20));
        let sound = (GroupHealth::Sound, None);
        let other = Vote::new_committed(1, 2);
        let promised = voter_of_before(sound, Some((other, long))).await;
        promised.allow_votes();
        assert!(!promised.may_vote());
        assert!(promised.raft.shutdown().await.is_ok());

        let free = voter_of_before(sound, Some((other, short))).await;
        free.host.clock.sleep(short).await;
        free.allow_votes();
        assert!(free.may_vote(), "the lease is over");
        assert!(free.raft.shutdown().await.is_ok());

        let led = voter_of_before(sound, Some((Vote::new_committed(1, 1), long))).await;
        assert!(led.may_vote(), "it was its own");
        assert!(led.raft.shutdown().await.is_ok());
    }

    #[tokio::test]
    async fn a_batch_has_the_commands_of_one_epoch_in_order_and_up_to_its_limits() {
        let (commands, queue) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let mut waiting = Waiting { queue, next: None };
        for (epoch, bytes) in [(1, 10), (1, 10), (2, 10), (1, 10), (1, BATCH_BYTES_MAX)] {
            commands.try_send(queued(epoch, bytes)).expect("there is room");
        }
        let raise = Command { caller: None, op: RangeOp::RaiseApplyVersion { version: 3 } };
        let raise = Queued { proposal: Proposal::Range(Box::new(raise)), ..queued(1, 10) };
        commands.try_send(raise).expect("there is room");
        commands.try_send(queued(1, 10)).expect("there is room");
        let withdrawn = queued(1, 10);
        assert!(withdrawn.submission.withdraw());
        commands.try_send(withdrawn).expect("there is room");
        drop(commands);
        let mut batches = Vec::new();
        while let Some((epoch, batch)) = waiting.collect().await {
            assert!(batch.iter().all(|queued| queued.epoch == epoch));
            batches.push((epoch.0, batch.len()));
        }
        // A version raise gets its own entry, which an older release may be unable to decode.
        assert_eq!(batches, [(1, 2), (2, 1), (1, 1), (1, 1), (1, 1), (1, 1)]);
    }

    #[tokio::test]
    async fn l1_waiting_commands_have_a_bound_in_bytes_and_one_beyond_it_passes_alone() {
        let waiting_bytes: Arc<AtomicUsize> = Arc::default();
        let arrives = |bytes| {
            let share = QueueShare::take(&waiting_bytes, bytes)?;
            Some(Queued { share, ..queued(1, 0) })
        };
        let (commands, queue) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let mut waiting = Waiting { queue, next: None };
        let huge = arrives(2 * QUEUE_BYTES_MAX).expect("it is alone");
        assert!(arrives(1).is_none(), "a bound in commands alone takes gigabytes");
        commands.try_send(huge).expect("there is room");
        let (_, batch) = waiting.collect().await.expect("the group lasts");
        assert_eq!(batch.len(), 1);
        drop(batch);
        // Withdrawn commands and a dropped queue release their bytes.
        let withdrawn = arrives(QUEUE_BYTES_MAX).expect("the batch has left");
        assert!(withdrawn.submission.withdraw());
        commands.try_send(withdrawn).expect("there is room");
        commands.try_send(queued(2, 1)).expect("there is room");
        let (_, batch) = waiting.collect().await.expect("the group lasts");
        assert!(batch.is_empty());
        let last = arrives(QUEUE_BYTES_MAX).expect("what was withdrawn has left");
        commands.try_send(last).expect("there is room");
        drop(waiting);
        assert!(arrives(1).is_some());
    }

    #[tokio::test]
    async fn r11_a_read_that_arrives_during_a_confirmation_waits_for_the_next() {
        let (reads, queue) = mpsc::channel(2);
        let ((early, early_result), (late, late_result)) = (oneshot::channel(), oneshot::channel());
        reads.try_send(early).expect("queued");
        let mut arrival = Some((reads, late));
        // Leadership is lost right after the first confirmation.
        let confirm = move || {
            let Some((reads, late)) = arrival.take() else {
                return std::future::ready(Err(no_quorum()));
            };
            reads.try_send(late).expect("queued");
            std::future::ready(Ok(7))
        };
        confirm_reads(queue, confirm).await;
        assert_eq!(early_result.await, Ok(Ok(7)));
        assert_eq!(late_result.await, Ok(Err(no_quorum())));
    }
}

//! One group on this node: what proposes to its log, what confirms reads, and who may vote.
//!
//! The proposal batcher collects while the proposal before is in flight; no timer. Confirmations of reads are batched
//! the same way: a round that begins after a read arrived serves it. A proposal ends in one of four ways, and they are
//! never folded into each other (C7): done, surely not made (busy, leader, epoch, no room), unknown.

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
use crate::replica::birth::NEVER_HERE;
use crate::replica::ledger::{CommandResult, Proposal, batch_bytes, split};
use crate::replica::machine::{Raft, State};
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

/// The most commands of one entry.
const BATCH_COMMANDS_MAX: usize = 256;
/// A batch takes no more commands once it has so many bytes.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// Commands that may wait for the batcher: sixteen batches, some tens of milliseconds of work.
const QUEUE_COMMANDS_MAX: usize = 4096;
/// Once so many bytes of commands wait, no other may: as many as if each of those brought an object of 4 KiB. What completes
/// an upload of 10,000 parts has about a megabyte, so that the bound of commands alone would allow gigabytes.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Reads that may wait for a confirmation.
const QUEUE_READS_MAX: usize = 8192;
/// How long a command may take before its end is called unknown: longer than an election.
const COMMAND_PATIENCE: Duration = Duration::from_secs(10);
/// How long a read may wait: nothing is lost when it is asked again.
const READ_PATIENCE: Duration = Duration::from_secs(5);
/// A fresh leader is not sure of itself for some milliseconds.
const RETRY_SOON_MS: u32 = 5;
const RETRY_LATER_MS: u32 = 50;
/// Replicas are compared every few seconds.
const RETRY_DISPUTED_MS: u32 = 1000;
/// How long a part of a snapshot is kept whose sender was cut off: he may never come back.
const ARRIVING_KEPT: Duration = Duration::from_secs(600);

/// Why there is no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotDone {
    /// Surely not done: ask the leader.
    #[error("not applied: the range's leader is {}", .0.map_or_else(|| "unknown".to_owned(), |node| node.to_string()))]
    Leader(Option<NodeId>),
    /// Surely not done: the range is at this epoch (`None`: it is not here).
    #[error("not applied: the range is {} on this node", .0.map_or_else(|| "not".to_owned(), |epoch| format!("at {epoch}")))]
    Epoch(Option<Epoch>),
    /// Surely not done: try again after so many milliseconds.
    #[error("not applied: {reason}; try again in {retry_after_ms} ms")]
    Busy {
        /// When.
        retry_after_ms: u32,
        /// Why.
        reason: String,
    },
    /// Surely not done: it would add rows, and no majority of the range's voters has room for them on its disks. Deletes are taken.
    #[error(
        "not applied: the metadata disks of most voters are full; add space, or delete objects in buckets without a history"
    )]
    NoRoom,
    /// Proposed, and its end is not known. Never to be taken for success or failure.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

fn busy(retry_after_ms: u32, reason: impl Into<String>) -> NotDone {
    NotDone::Busy { retry_after_ms, reason: reason.into() }
}

/// What a read is told by a leader that too few have answered.
pub(crate) fn no_quorum() -> NotDone {
    busy(RETRY_LATER_MS, "cannot reach a quorum of the range's voters")
}

struct Queued {
    /// The epoch of the range that its caller knows.
    epoch: Epoch,
    proposal: Proposal,
    room: Room,
    submission: Submission,
    done: oneshot::Sender<Result<Done, NotDone>>,
}

/// A command's part of the bytes that wait for the batcher. It is given back when the command is dropped or proposed, so on
/// every way out of the queue.
struct Room {
    bytes: usize,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Room {
    /// `None`: enough waits. What is there counts, and not what comes: so the largest command has the same chance as a small
    /// one, and passes when nothing else waits, however large it is.
    fn take(waiting_bytes: &Arc<AtomicUsize>, bytes: usize) -> Option<Self> {
        let add = |waiting: usize| (waiting < QUEUE_BYTES_MAX).then_some(waiting + bytes);
        waiting_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self { bytes, waiting_bytes: waiting_bytes.clone() })
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The index at which a command was applied, and its own result.
pub(crate) type Done = (u64, CommandResult);

/// The index that a read has to see.
type ReadDone = oneshot::Sender<Result<u64, NotDone>>;

/// A group.
pub(crate) struct Group {
    pub(crate) range: RangeId,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<State>,
    pub(crate) health: GroupHealth,
    /// It has begun at nothing, where the range had begun before: the others had committed up to here without it. What it had
    /// voted and acknowledged until then it does not know.
    anew_at: Option<u64>,
    /// False after a tail was cut, until a leader has caught this node up: the tail may have held a vote. And while a replica
    /// that has begun anew lacks what was committed without it, or a leader may count on having been heard.
    may_vote: AtomicBool,
    /// Until then a leader may answer reads without asking, because a former life of this replica had heard it.
    lease_end: Monotonic,
    /// When a leader's append last arrived; before the first one, when the group was opened.
    heard: Mutex<Monotonic>,
    /// When one was last taken: whoever sent that one leads, as far as this node knows.
    followed: Mutex<Option<Monotonic>>,
    sleep: Mutex<SleepState>,
    has_lease_reads: bool,
    /// The entry at which all replicas last had the same state hash.
    pub(crate) agreed: Mutex<Option<u64>>,
    /// In which term others were told to lead, and how often each.
    told_to_lead: Mutex<(u64, BTreeMap<u64, u32>)>,
    /// Why no write is taken: replicas differ, and it is not known which are right (R4).
    disputed: Mutex<Option<String>>,
    /// How many looks in a row have found that most voters have no room for more rows.
    full_looks: AtomicU8,
    commands: mpsc::Sender<Queued>,
    /// Of the commands that wait for the batcher.
    waiting_bytes: Arc<AtomicUsize>,
    reads: mpsc::Sender<ReadDone>,
    host: Host,
    /// It was ended: no stream holds it any longer.
    pub(crate) closed: Shutdown,
    /// One snapshot is received at a time. While none is, this is what has come of one that was cut off.
    pub(crate) receiving: tokio::sync::Mutex<Option<Arriving>>,
    /// The members are changed one change at a time.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// Every answer goes through it: a cut over all ranges holds them back for a moment.
    pub(crate) gate: Gate,
    /// What it is busy with while it is led here.
    pub(crate) load: Arc<Load>,
    /// What its rows took when they were visited last.
    pub(crate) weighed: Weighed,
}

impl Group {
    /// A group, with the tasks that batch its proposals and its reads. `lease`: for how long leaders answer reads once a quorum
    /// has heard them; `None`: they ask each time.
    pub(crate) fn start(
        host: &Host,
        raft: Raft,
        state: Arc<State>,
        (health, anew_at): (GroupHealth, Option<u64>),
        lease: Option<Duration>,
    ) -> Arc<Self> {
        let (commands, queued) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let (reads, waiting) = mpsc::channel(QUEUE_READS_MAX);
        let is_torn = health == GroupHealth::TornTail && !bug!("torn-replica-votes");
        let may_have_voted = is_torn || has_forgotten(&state, anew_at);
        let now = host.clock.now();
        let granted = lease.filter(|_| has_followed(&state, *raft.node_id()));
        let lease_end = now + granted.unwrap_or_default();
        let may_vote = !may_have_voted && granted.is_none();
        let group = Arc::new(Self {
            range: state.range,
            raft: raft.clone(),
            state,
            health,
            anew_at,
            may_vote: AtomicBool::new(may_vote),
            lease_end,
            heard: Mutex::new(now),
            followed: Mutex::default(),
            sleep: Mutex::default(),
            has_lease_reads: lease.is_some(),
            agreed: Mutex::default(),
            told_to_lead: Mutex::default(),
            disputed: Mutex::default(),
            full_looks: AtomicU8::new(0),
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
        // both end when the group is dropped, which closes their queues
        let _batcher = host.tasks.spawn(TaskKind::Background("propose"), Box::pin(batcher));
        let _confirmer = host.tasks.spawn(
            TaskKind::Background("confirm reads"),
            Box::pin(confirm_reads(waiting, move || confirm(raft.clone(), policy.clone()))),
        );
        group
    }

    /// The range as far as it is applied here: its epoch and its interval are the ledger's.
    pub(crate) fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.state.descriptor()
    }

    /// Proposes a command that is meant for `epoch` of the range, and waits for its result.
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
        let room = Room::take(&self.waiting_bytes, bytes).ok_or_else(|| {
            busy(RETRY_LATER_MS, "the range's write queue has reached its size limit")
        })?;
        self.wake_with_lease().await;
        let (done, end) = oneshot::channel();
        let queued = Queued { epoch, proposal, room, submission: submission.clone(), done };
        self.commands
            .try_send(queued)
            .map_err(|_| busy(RETRY_LATER_MS, "the range's write queue is full"))?;
        // callers are sent elsewhere within a second: a wrong answer that comes later misleads nobody
        let is_hasty = bug!("late-is-not-proposed") || bug!("acknowledged-before-commit");
        let patience = if is_hasty { Duration::from_millis(500) } else { COMMAND_PATIENCE };
        match self.host.clock.timeout(patience, end).await {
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

    /// Waits until everything that was acknowledged before the call is applied here (R11): up to the index it gives
    /// back, which the reader's view has to hold.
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
        match self.host.clock.timeout(READ_PATIENCE, confirmed).await {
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

    /// Stands for election, if this node may vote. The library asks for that only where it stands by itself: so a node whose
    /// torn tail held a vote for another one would give a second one in the same term (R1). `false`: the group has stopped.
    pub(crate) async fn stand(&self, asks_first: bool) -> bool {
        if self.may_vote() {
            self.wake();
            return self.raft.trigger().elect(asks_first).await.is_ok();
        }
        self.stopped().is_none()
    }

    /// Takes the order of a leader that lets another node lead; an error says why not. The one that is to lead stands at once,
    /// and the library does not ask whether it may: if it had forgotten a vote, it would give a second one in the same term (R1).
    pub(crate) async fn take_order(
        &self,
        order: TransferLeaderRequest<Types>,
    ) -> Result<(), String> {
        let is_heir = order.to_node_id() == self.raft.node_id();
        let is_torn = self.health == GroupHealth::TornTail;
        if is_heir && !self.may_vote() && (is_torn || has_forgotten(&self.state, self.anew_at)) {
            return Err("the replica cannot become leader until it has caught up".to_owned());
        }
        self.wake_for_transfer();
        let taken = self.raft.handle_transfer_leader(order).await;
        taken.map_err(|fatal| fatal.to_string())?.map_err(|refused| refused.to_string())
    }

    /// Tells another voter to lead. From now on the range takes no commands until somebody is elected.
    pub(crate) async fn tell_to_lead(&self, heir: u64) -> Result<(), String> {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.note_told(term, heir);
        self.wake_for_transfer();
        let told = self.raft.trigger().transfer_leader(heir).await;
        told.map_err(|error| error.to_string())
    }

    fn note_told(&self, term: u64, heir: u64) {
        let mut told = self.told_to_lead.lock();
        if told.0 != term {
            *told = (term, BTreeMap::new());
        }
        *told.1.entry(heir).or_default() += 1;
    }

    /// Whether any voter was told to lead in the current term.
    pub(crate) fn has_ordered_transfer(&self) -> bool {
        let term = self.raft.metrics().borrow_watched().current_term;
        let told = self.told_to_lead.lock();
        told.0 == term && !told.1.is_empty()
    }

    /// How often a voter was told to lead in a term.
    pub(crate) fn times_told(&self, term: u64, heir: u64) -> u32 {
        let told = self.told_to_lead.lock();
        let times = told.1.get(&heir).filter(|_| told.0 == term);
        times.copied().unwrap_or_default()
    }

    /// A leader's entries were taken up to what it had committed, or nobody leads for so long that all tails must have
    /// been torn together: then nobody has a tail that was synced, and waiting would wait for ever. One that has begun anew
    /// waits all the same: nobody needs its vote before it has what was committed without it (`members`).
    pub(crate) fn allow_votes(&self) {
        let is_torn = self.health == GroupHealth::TornTail;
        let is_lame = || is_torn && bug!("torn-and-never-votes-again");
        let is_promised = || self.host.clock.now() < self.lease_end;
        let has_forgotten = || has_forgotten(&self.state, self.anew_at);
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

    /// The WAL shall not tell of the torn tail again.
    fn note_mended(&self) {
        if let Err(error) = self.state.wal.submit(self.range, Record::CaughtUp, Box::new(drop)) {
            tracing::debug!(%error, "cannot record that the log has caught up");
        }
    }

    /// Whether this replica has nothing yet, and may not begin with the first entries of the log: what the range was before
    /// them, its epoch and its interval, is not what this node was told of it, and what they write may be a child's here.
    pub(crate) fn begins_with_snapshot(&self) -> bool {
        let has_nothing =
            || self.state.newest().is_none() && matches!(self.state.applied(), Ok(None) | Err(_));
        self.anew_at.is_some() && has_nothing() && !bug!("anew-from-the-first-entry")
    }

    /// Whether an entry that a leader counts on may have been acknowledged by a former life of this replica. Leaders forget how far
    /// that had come with the entry that takes it out, so that they name none of behind that.
    pub(crate) fn is_of_former_life(&self, index: u64) -> bool {
        self.anew_at.is_some_and(|anew_at| index <= anew_at)
    }

    /// Why this replica, while it leads, takes no writes.
    pub(crate) fn disputed(&self) -> Option<String> {
        self.disputed.lock().clone()
    }

    /// Whether it is disputed which replicas are right.
    pub(crate) fn note_disputed(&self, why: Option<String>) {
        *self.disputed.lock() = why;
    }

    /// Whether this node, which leads, takes nothing that adds rows. One look does not tell: a new leader has heard nobody yet.
    pub(crate) fn is_full(&self) -> bool {
        let is_full = self.full_looks.load(Ordering::Relaxed) > 1;
        is_full && self.leader() == Some(NodeId(*self.raft.node_id()))
    }

    /// What a look has found: whether most voters have no room for more rows.
    pub(crate) fn note_full(&self, is_full: bool) {
        let looks = self.full_looks.load(Ordering::Relaxed);
        let looks = if is_full { looks.saturating_add(1) } else { 0 };
        self.full_looks.store(looks, Ordering::Relaxed);
    }

    /// A leader's append has arrived.
    pub(crate) fn note_append(&self) {
        *self.heard.lock() = self.host.clock.now();
    }

    /// An append was taken. One that was refused says nothing: who has been deposed, and cannot hear it, goes on to send.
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

    /// Gives back the room of a snapshot that was cut off long ago.
    pub(crate) fn forget_arriving(&self) {
        let now = self.host.clock.now();
        if let Ok(mut receiving) = self.receiving.try_lock() {
            drop(receiving.take_if(|begun| now - begun.heard > ARRIVING_KEPT));
        }
    }

    /// For how long no leader has been heard in this boot.
    pub(crate) fn silence(&self) -> Duration {
        let silence = self.host.clock.now() - *self.heard.lock();
        silence.min(self.contact_age(Role::Follower).unwrap_or(Duration::MAX))
    }

    /// Who leads, as far as this node knows: a hint. It names whoever led when this node stopped, too, until there is
    /// another vote: it says nothing about anybody being there. Nobody, where the group itself has stopped: its last word
    /// may be that this node leads.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.stopped().is_some() {
            return None;
        }
        self.raft.server_metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// Why the group does nothing any more; `None`: it runs. The library stops it for good where an entry cannot be applied,
    /// or a snapshot cannot be installed.
    pub(crate) fn stopped(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.running_state.as_ref().err().map(ToString::to_string)
    }
}

/// Whether a replica that has begun anew lacks what the others had committed until then, among it that it is no member. With
/// less in its log it would vote for anybody; also for a node that was away while members came and went, and that takes the two
/// of them for a majority still: they would commit over what was acknowledged (R1, R5).
fn has_forgotten(state: &State, anew_at: Option<u64>) -> bool {
    let Some(anew_at) = anew_at.filter(|&anew_at| anew_at != NEVER_HERE) else { return false };
    let stored = state.wal.state(state.range);
    let purged = stored.purged.map(|(upto, _)| upto);
    stored.last.map(|(last, _)| last).max(purged) < Some(anew_at)
}

/// Whether the replica has followed another node's lead, as far as its log says.
fn has_followed(state: &State, own: u64) -> bool {
    let vote = state.wal.state(state.range).vote.and_then(|bytes| read_vote(bytes).ok());
    vote.is_some_and(|vote| vote.committed && vote.leader_id.voted_for != own)
}

/// The library would refuse a command too, but if it stops first, its error does not say whether the command reached the log.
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

    /// A merge commits only after a majority has removed the merged range, which can take seconds. Commands that waited behind it
    /// would time out at their callers, who could not tell that they were never proposed.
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
        // a receiver that is gone has given up, and called the outcome unknown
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
    /// Taken from the queue, and not for the batch before: that would be too large, or is of another epoch.
    next: Option<Queued>,
}

impl Waiting {
    /// Answers every command with "busy", until dropped or until the group ends.
    async fn refuse_all(&mut self, reason: &str) {
        while let Some((_, batch)) = self.collect().await {
            refuse(batch, &busy(RETRY_LATER_MS, reason));
        }
    }

    /// Everything that waits for one epoch, up to the limits; `None`: the group has ended.
    ///
    /// The epoch is the callers', not the one that the range has reached meanwhile: apply refuses a batch of an older
    /// one, so that nobody takes what was done in a part of the interval for done in all of it.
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
            let is_full = bytes > 0 && bytes + queued.room.bytes > BATCH_BYTES_MAX;
            let is_apart = queued.proposal.is_alone() && !batch.is_empty();
            if queued.epoch != epoch || is_full || is_apart {
                self.next = Some(queued);
                break;
            }
            let is_alone = queued.proposal.is_alone();
            bytes += queued.room.bytes;
            if queued.submission.claim() {
                batch.push(queued);
            }
            let is_over = is_alone || batch.len() >= BATCH_COMMANDS_MAX;
            candidate = if is_over { None } else { self.queue.try_recv().ok() };
        }
        Some((epoch, batch))
    }
}

/// The library refused before it did anything.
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
            // a reader that is gone wants no answer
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
        // a read does nothing: its end is never unknown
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
    use crate::replica::birth::Births;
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
            room: Room::take(&Arc::default(), bytes).expect("nothing else waits"),
            submission: Submission::default(),
            done: oneshot::channel().0,
        }
    }

    /// The only voter of a range, which has been founded, and has its first entry.
    pub(crate) async fn only_voter(health: GroupHealth, anew_at: Option<u64>) -> Arc<Group> {
        voter_of_before((health, anew_at), None).await
    }

    /// As `only_voter`. `heard`: which leader its log names, and for how long such a one answers reads.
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
        let births = Births { cluster: ClusterId(7), node, nursery: Arc::default() };
        let machine = Machine::new(state.clone(), births, None).expect("begun");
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
        assert!(group.take_order(TransferLeaderRequest::new(leader, 1, None)).await.is_err());
        // alone, it would lead at once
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
        // alone, it would lead at once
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

    /// A node that was killed may be there again before the lease is over.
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
        // a raise is alone: whoever does not know it may read nothing else of its entry
        assert_eq!(batches, [(1, 2), (2, 1), (1, 1), (1, 1), (1, 1), (1, 1)]);
    }

    #[tokio::test]
    async fn l1_waiting_commands_have_a_bound_in_bytes_and_one_beyond_it_passes_alone() {
        let waiting_bytes: Arc<AtomicUsize> = Arc::default();
        let arrives = |bytes| {
            let room = Room::take(&waiting_bytes, bytes)?;
            Some(Queued { room, ..queued(1, 0) })
        };
        let (commands, queue) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let mut waiting = Waiting { queue, next: None };
        let huge = arrives(2 * QUEUE_BYTES_MAX).expect("it is alone");
        assert!(arrives(1).is_none(), "a bound in commands alone takes gigabytes");
        commands.try_send(huge).expect("there is room");
        let (_, batch) = waiting.collect().await.expect("the group lasts");
        assert_eq!(batch.len(), 1);
        drop(batch);
        // who gives up leaves no bytes behind, nor does a group that ends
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

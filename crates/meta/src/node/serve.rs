//! Serves commands and reads: finds the replica, checks epoch and version, then proposes or reads.

use super::agreement;
use super::free_space::{added_bucket, added_setting, adds_rows, may_add_rows, needs_space};
use super::inner::Inner;
use crate::group::submission::Submission;
use crate::group::{Group, NotDone, no_quorum};
use crate::raft::WatchReceiver;
use crate::replica::machine::State;
use crate::replica::range_state::{CommandResult, Proposal, Reader, Unanswered};
use crate::replica::resync::Reason;
use ashlar_catalog::{CatalogError, RangeReader};
use ashlar_types::journal::JournalQuery;
use ashlar_types::{
    Applied, BucketId, BucketName, BucketShare, Command, CommandReply, Epoch, Outcome, RangeAnswer,
    RangeId, RangeOp, RangeQuery, ReplicaReport, RootAnswer, RootCommand, RootOp, RootOutcome,
    RootQuery, bug,
};
use std::sync::Arc;

impl Inner {
    pub(crate) async fn execute(
        &self,
        range: RangeId,
        epoch: Epoch,
        command: Command,
        bytes: usize,
        submission: &Submission,
    ) -> Result<CommandReply, NotDone> {
        let group = self.group_at(range, epoch)?;
        check_version(&command.op, group.state.apply_version(), self.known().ranges)?;
        let op = &command.op;
        if (adds_rows(op) || may_add_rows(op))
            && (group.is_full() || (group.leader() == Some(self.node) && !self.room.admit(bytes)))
            && (adds_rows(op)
                || read_at(&group.state, group.confirm_read().await?, epoch, |range| {
                    range.removal_adds_rows(op)
                })?)
        {
            if group.is_full() {
                return self.recall(&group, epoch, &command).await;
            }
            let reason = "the metadata disk is nearly full".to_owned();
            return Err(NotDone::Busy { retry_after_ms: 100, reason });
        }
        if matches!(
            command.op.unattributed(),
            RangeOp::CompleteUpload(_) | RangeOp::CompleteUploadWith(..)
        ) && !group.state.time.is_known()
        {
            // The result expires some days from now (C10), and a new range does not know the time
            // yet.
            return Err(NotDone::Busy {
                retry_after_ms: 100,
                reason: "the cluster clock is not initialised yet".to_owned(),
            });
        }
        let joined = match &command.op {
            RangeOp::Join(join) => Some(&join.estate.range),
            RangeOp::JoinWithRows(_, transfer) => Some(&transfer.estate.range),
            _ => None,
        };
        if let Some(ended) = joined
            && !bug!("joined-without-room")
        {
            let made = self.release_keys(range, ended).await;
            made.map_err(|reason| NotDone::Busy { retry_after_ms: 50, reason })?;
        }
        let is_delete = matches!(command.op, RangeOp::Delete(_));
        let done =
            group.propose(epoch, Proposal::Range(Box::new(command)), bytes, submission).await;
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
                Err(NotDone::Unknown("a data range returned a root result".to_owned()))
            }
        }
    }

    pub(crate) async fn root_execute(
        &self,
        command: RootCommand,
        bytes: usize,
        submission: &Submission,
    ) -> Result<RootOutcome, NotDone> {
        if let RootOp::RaiseApplyVersions { to, .. } = &command.op
            && !self.known().include(to)
        {
            return Err(unknown_here(self.known().root));
        }
        let group = self.group_at(RangeId::ROOT, Epoch(0))?;
        check_known(command.op.apply_version(), group.state.apply_version(), "the root range")?;
        let op = command.op.unfenced().unattributed();
        if let Some((name, bucket)) = added_bucket(op)
            && group.is_full()
            && let Some(done) = self.recall_bucket(name, bucket).await?
        {
            return Ok(done);
        }
        if group.is_full()
            && let Some((query, stored)) = added_setting(op)
            && needs_space(&self.root_query(query).await?, &stored)
        {
            return Err(NotDone::NoRoom);
        }
        if group.is_full() && self.adds_identity(op).await? {
            return Err(NotDone::NoRoom);
        }
        let done =
            group.propose(Epoch(0), Proposal::Root(Box::new(command)), bytes, submission).await?;
        group.gate.pass(&*self.host.clock).await;
        match done {
            (_, CommandResult::Root(outcome)) => Ok(*outcome),
            (_, CommandResult::Range(_)) => {
                Err(NotDone::Unknown("the root range returned a data range result".to_owned()))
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
        // The splitter's own query must not cause its next visit.
        if !matches!(query, RangeQuery::Middle) && group.load.mark_read() {
            self.read_ranges.lock().insert(range);
        }
        let blocks = is_long(&query);
        let unasked = bug!("read-unconfirmed") || (blocks && bug!("list-unconfirmed"));
        let confirmed = if unasked { 0 } else { group.confirm_read().await? };
        let state = group.state.clone();
        let read = move || read_at(&state, confirmed, epoch, |range| range.query(&query));
        let answer = if blocks {
            self.host.tasks.run_blocking(read).await
        } else {
            self.point_reads.run(&self.host, read).await
        };
        group.gate.pass(&*self.host.clock).await;
        if let (Some(start), Ok(answer)) = (page, &answer) {
            group.load.note_page(epoch, &start, answer);
        }
        answer
    }

    pub(crate) async fn root_query(&self, query: RootQuery) -> Result<RootAnswer, NotDone> {
        match query {
            RootQuery::Journal(JournalQuery::Poll(poll)) => {
                Box::pin(self.poll_journal(poll)).await.map(RootAnswer::Journal)
            }
            RootQuery::Journal(JournalQuery::Acknowledged(revision)) => {
                Box::pin(self.acknowledge(revision)).await.map(RootAnswer::Journal)
            }
            query => self.confirmed_root_read(query).await,
        }
    }

    pub(super) async fn confirmed_root_read(
        &self,
        query: RootQuery,
    ) -> Result<RootAnswer, NotDone> {
        let group = self.group_at(RangeId::ROOT, Epoch(0))?;
        match group.confirm_read().await {
            Err(why) if why == no_quorum() && bug!("root-answers-without-quorum") => {}
            Err(why) => return Err(why),
            Ok(_) => {}
        }
        self.read_root(&group, &query).await
    }

    pub(super) async fn peek(
        &self,
        range: RangeId,
        query: RangeQuery,
    ) -> Result<RangeAnswer, NotDone> {
        let group = self.group(range).ok_or_else(|| self.not_here(range))?;
        let (state, epoch) = (group.state.clone(), group.descriptor().epoch);
        let read = move || read_at(&state, 0, epoch, |range| range.query(&query));
        self.host.tasks.run_blocking(read).await
    }

    pub(super) async fn peek_usage(
        &self,
        range: RangeId,
    ) -> Result<(Epoch, Vec<(BucketId, BucketShare)>), NotDone> {
        let group = self.group(range).ok_or_else(|| self.not_here(range))?;
        if !has_applied_current_term(&group) {
            return Err(opening());
        }
        let (state, epoch) = (group.state.clone(), group.descriptor().epoch);
        let read = move || read_at(&state, 0, epoch, |range| Ok((epoch, range.bucket_shares()?)));
        self.host.tasks.run_blocking(read).await
    }

    /// Reads the local replica, which may be stale.
    pub(super) async fn read_root(
        &self,
        group: &Group,
        query: &RootQuery,
    ) -> Result<RootAnswer, NotDone> {
        let answer = reader_of(&group.state)?.root(query).map_err(|error| view_failed(&error));
        group.gate.pass(&*self.host.clock).await;
        answer
    }

    pub(crate) async fn verify(self: &Arc<Self>, range: RangeId) -> Result<ReplicaReport, NotDone> {
        let group = self.group(range).ok_or_else(|| self.not_here(range))?;
        agreement::verify(self, &group).await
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
        // This replica is behind the caller, so reporting its own epoch would mislead the caller.
        Err(match group.leader() {
            Some(leader) if leader == self.node => opening(),
            leader => NotDone::Leader(leader),
        })
    }

    /// The refusal for a range that is not running here: a redirect, or an unknown range.
    fn not_here(&self, range: RangeId) -> NotDone {
        let is_waiting = self.replicas.is_waiting(range);
        let is_here = self.replicas.is_out(range, |replica| replica.reason != Reason::Leaves);
        if is_waiting || is_here || self.is_unfit() {
            NotDone::Leader(None)
        } else {
            NotDone::Epoch(None)
        }
    }

    /// Answers a write for which there is no space. The retry of an applied write gets its original
    /// result (C7). That is read from the state, so retries use no space.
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

    /// The same for creating a bucket. Returns `None` if another bucket has the name: the command
    /// then adds none, and must be proposed. Only the log can tell whether it created a bucket that
    /// was since deleted. The logged refusal also stops a delayed earlier attempt from succeeding
    /// (C7).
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
}

/// Whether a read visits many rows and so needs a blocking thread. A point read costs less than the
/// thread switch.
fn is_long(query: &RangeQuery) -> bool {
    match query {
        RangeQuery::Object { .. }
        | RangeQuery::ObjectSpan { .. }
        | RangeQuery::Version { .. }
        | RangeQuery::Usage { .. }
        | RangeQuery::SavedBytes(_)
        | RangeQuery::Share { .. } => false,
        RangeQuery::List(_)
        | RangeQuery::ListWith(_)
        | RangeQuery::ListUploads { .. }
        | RangeQuery::Upload { .. }
        | RangeQuery::Collectable { .. }
        | RangeQuery::AreCollectable { .. }
        | RangeQuery::Missing { .. }
        | RangeQuery::SplitState
        | RangeQuery::Middle
        | RangeQuery::Transfer
        | RangeQuery::StorageClasses(_)
        | RangeQuery::Summary(_)
        | RangeQuery::ListVersions(_)
        | RangeQuery::Cursor(_)
        | RangeQuery::Migration(_)
        | RangeQuery::Feed(_)
        | RangeQuery::Replication(_)
        | RangeQuery::History(_)
        | RangeQuery::Search(_)
        | RangeQuery::Pieces { .. }
        | RangeQuery::VersionPieces { .. }
        | RangeQuery::MergeState
        | RangeQuery::Inventory { .. } => true,
    }
}

/// Keeps an operation out of the log if it needs a higher apply version than the range's, since
/// older replicas could not decode it (R4). Also rejects one that this binary cannot apply.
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
        "{what} is at apply version {applies_by}, but this operation needs {needed}: upgrade all nodes, and the version is raised automatically"
    )))
}

fn unknown_here(known: u32) -> NotDone {
    too_early(format!("this release supports apply versions up to {known}: upgrade this node"))
}

fn too_early(reason: String) -> NotDone {
    NotDone::Busy { retry_after_ms: 1000, reason }
}

/// Reads a range from a view that includes index `confirmed`.
fn read_at<T>(
    state: &State,
    confirmed: u64,
    epoch: Epoch,
    read: impl FnOnce(&RangeReader<'_>) -> Result<T, CatalogError>,
) -> Result<T, NotDone> {
    let reader = reader_of(state)?;
    // A snapshot may have begun to replace the rows since the confirmation.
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

/// Until then, a new leader may lack writes that its predecessor acknowledged.
fn has_applied_current_term(group: &Group) -> bool {
    let metrics = group.raft.metrics();
    let now = metrics.borrow_watched();
    now.last_applied.is_some_and(|id| id.leader_id.term == now.current_term)
}

fn reader_of(state: &State) -> Result<Reader, NotDone> {
    state.reader().ok_or_else(opening)
}

fn opening() -> NotDone {
    NotDone::Busy { retry_after_ms: 50, reason: "the range is catching up with its log".to_owned() }
}

pub(super) fn view_failed(error: &dyn std::error::Error) -> NotDone {
    NotDone::Busy { retry_after_ms: 1000, reason: error.to_string() }
}

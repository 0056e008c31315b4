//! Sends commands to ranges so that each is applied at most once.
//!
//! Every send of a command carries the same session and sequence number (seq). A [`Ticket`] permits
//! the one command that may reference a writer's extents. If the client gives up on that command,
//! it abandons the extents under the same seq. The range applies whichever of the two its log
//! orders first, so an acknowledged object never loses its extents, and those of a failed write are
//! not leaked.

use super::freeze::hold::Hold;
use crate::cluster::call::{Answered, Attempt, Target, Unanswered, Verb};
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use crate::state::session::OpenSeq;
use crate::{Client, Failure};
use ashlar_host::TaskKind;
use ashlar_types::feed::Requester;
use ashlar_types::{
    Abandon, Applied, ApplyVersions, BucketId, Caller, Command, CommandReply, Content, Generation,
    KeyPoint, Outcome, RangeDescriptor, RangeId, RangeOp, Refusal, RefusalClass, bug, decode,
    encode,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The most times that one command is retried after a bucket epoch mismatch. More would indicate a
/// conflict, not an ordinary change.
const BUCKET_RETRIES_MAX: u32 = 4;

/// Permits the one command that may reference the extents of an [`crate::ObjectWriter`], and holds
/// its session and seq. Dropping an unused ticket abandons the extents.
#[must_use = "written data is discarded unless a command is executed with its ticket"]
pub struct Ticket(Option<Claim>);

/// A reserved seq, and the extents that this client must either commit or abandon under it.
struct Claim {
    inner: Arc<Inner>,
    seq: OpenSeq,
    at: KeyPoint,
    content: Content,
    /// `None` until the command is first sent.
    base: Option<Base>,
}

/// A range's log index as known before the first send of a command. Resends and `Abandon` carry the
/// same index. With a newer one, a range that has forgotten the result would treat them as new
/// commands (D2).
#[derive(Debug, Clone, Copy)]
struct Base {
    range: RangeId,
    index: u64,
}

impl Base {
    /// The base index for a send to `range`. If an earlier send may have reached a different range,
    /// the stored index belongs to another log. The result is then 0, so that a forgotten result is
    /// never mistaken for a command that was not applied (C7).
    fn index_for(self, range: RangeId, maybe_received: bool, known: u64) -> u64 {
        match self.range == range {
            true => self.index,
            false if maybe_received => 0,
            false => known,
        }
    }
}

impl Ticket {
    pub(crate) fn new(inner: Arc<Inner>, seq: OpenSeq, bucket: BucketId, content: Content) -> Self {
        // An unused ticket cannot race with a command, so any range of the bucket may collect its
        // extents.
        let at = KeyPoint::new(bucket, []);
        Self(Some(Claim { inner, seq, at, content, base: None }))
    }
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seq = self.0.as_ref().map(|claim| (claim.seq.session.id, claim.seq.seq));
        f.debug_tuple("Ticket").field(&seq).finish()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(claim) = self.0.take() {
            claim.abandon();
        }
    }
}

impl Claim {
    /// Sends [`RangeOp::Abandon`] in the background, under the seq that the command had or would have had.
    fn abandon(mut self) {
        if self.content.extents.is_empty() || self.seq.session.is_fenced() {
            return;
        }
        if bug!("given-up-and-forgotten") {
            return;
        }
        if bug!("given-up-under-another-number") {
            self.seq = self.seq.session.open_seq();
        }
        if self.base.is_some() && bug!("abandoned-at-the-first-range") {
            self.at = KeyPoint::new(self.at.bucket, []);
        }
        let tasks = self.inner.host.tasks.clone();
        let abandoning = async move {
            metrics::counter!("ashlar_client_abandoned_total").increment(1);
            let (session, seq) = (self.seq.session.id, self.seq.seq);
            let extents = self.content.extents.len();
            if let Err(failure) = self.send_abandon().await {
                tracing::warn!(%session, seq, extents, %failure, "cannot discard unused extents; the audit will remove them");
            }
        };
        let _abandoning = tasks.spawn(TaskKind::Background("abandon"), Box::pin(abandoning));
    }

    /// Asks the range to refuse every send of the command that it has not applied yet. The next send gets the final result:
    /// [`Refusal::Abandoned`], or that of an earlier send.
    async fn cancel(&mut self, attempt: &mut Attempt) -> Result<(), Failure> {
        let content = Content { extents: self.content.extents.clone(), tail: Bytes::new() };
        let op = RangeOp::Abandon(Abandon { at: self.at.clone(), seq: self.seq.seq, content });
        self.inner.send_command(&self.seq, &self.at, op, &mut self.base, attempt).await.map(drop)
    }

    /// Resends the `Abandon` until a range applies it or returns the original command's result. If
    /// the range can no longer tell, the extents may be referenced, so they are left to the audit
    /// (D3).
    async fn send_abandon(mut self) -> Result<(), Failure> {
        let (inner, seq) = (&self.inner, &self.seq);
        let content =
            Content { extents: std::mem::take(&mut self.content.extents), tail: Bytes::new() };
        let mut op = RangeOp::Abandon(Abandon { at: self.at.clone(), seq: seq.seq, content });
        let was_sent = self.base.is_some();
        let mut attempt = Attempt::new(inner);
        // An earlier send under this seq may have arrived.
        attempt.maybe_received = was_sent;
        loop {
            let sent = inner.host.clock.now();
            let (reply, base, sent_op) =
                inner.send_command(seq, &self.at, op, &mut self.base, &mut attempt).await?;
            op = sent_op;
            let refusal = match reply.outcome {
                Outcome::Applied(_) => return Ok(()),
                Outcome::Refused(refusal) => refusal,
            };
            match refusal {
                Refusal::OutsideRange => inner.follow_range(sent, &mut attempt).await?,
                // No command was sent under this seq, so the range may safely treat the `Abandon`
                // as new.
                Refusal::Forgotten if !was_sent && base.index != reply.index => {
                    self.base = Some(Base { index: reply.index, ..base });
                }
                Refusal::SessionFenced => {
                    seq.session.fence();
                    return Err(Failure::Refused(refusal));
                }
                _ => {
                    return match refusal.class() {
                        // The result of the command itself, which has dealt with its extents.
                        RefusalClass::Final | RefusalClass::Abandoned => Ok(()),
                        RefusalClass::Retryable
                        | RefusalClass::Indeterminate
                        | RefusalClass::Foreign => Err(Failure::Refused(refusal)),
                    };
                }
            }
        }
    }
}

impl Inner {
    /// Sends a command under `seq` until it is answered, following its key to another range if
    /// necessary. Returns the reply, the base that was sent, and `op` for reuse.
    async fn send_command(
        &self,
        seq: &OpenSeq,
        at: &KeyPoint,
        op: RangeOp,
        base: &mut Option<Base>,
        attempt: &mut Attempt,
    ) -> Result<(CommandReply, Base, RangeOp), Failure> {
        let mut command = Command { caller: None, op };
        loop {
            let range = self.range_at(at, attempt.deadline).await;
            let range = range.map_err(|reason| attempt.give_up(reason))?.id;
            let known = self.directory.index(range);
            let first = base.get_or_insert(Base { range, index: known });
            if !attempt.maybe_received {
                *first = Base { range, index: first.index_for(range, false, known) };
            }
            let index = first.index_for(range, attempt.maybe_received, known);
            command.caller = Some(Caller {
                session: seq.session.id,
                seq: seq.seq,
                answered_below: seq.session.answered_below(),
                base_index: index,
            });
            let body = Bytes::from(encode(&command));
            let sent = self.call(Target::In(at, range), Verb::Execute, body, attempt).await;
            match sent {
                Ok(answered) => {
                    let (mut reply, _) = self.read_reply(&answered)?;
                    if attempt.maybe_received
                        && matches!(reply.outcome, Outcome::Refused(Refusal::ConditionFailed))
                        && let RangeOp::Put(put) = &command.op
                        && bug!("refused-resend-has-won")
                    {
                        reply.outcome = Outcome::Applied(Applied::Written {
                            generation: Generation(0),
                            etag: put.etag,
                            modified_ms: put.modified_ms,
                            checksums: put.checksums.clone(),
                        });
                    }
                    return Ok((reply, Base { range, index }, command.op));
                }
                Err(Unanswered::Moved) => {}
                Err(Unanswered::GivenUp(reason)) => return Err(attempt.give_up(reason)),
            }
        }
    }

    fn read_reply(
        &self,
        answered: &Answered,
    ) -> Result<(CommandReply, Arc<RangeDescriptor>), Failure> {
        // The command was proposed, so an unreadable reply leaves its outcome unknown.
        let reply: CommandReply =
            decode(&answered.body).map_err(|error| Failure::unknown(error.to_string()))?;
        let Some(range) = &answered.range else {
            return Err(Failure::other_answer("a command to a range"));
        };
        self.directory.saw_index(range.id, reply.index);
        Ok((reply, range.clone()))
    }

    /// Executes an idempotent command, which needs no session. Also returns the descriptor of the
    /// range that applied it.
    pub(crate) fn execute_idempotent<'a>(
        &'a self,
        at: &'a KeyPoint,
        op: RangeOp,
    ) -> BoxFuture<'a, Result<(Applied, Arc<RangeDescriptor>), Failure>> {
        Box::pin(async move {
            let body = Bytes::from(encode(&Command { caller: None, op }));
            let mut attempt = Attempt::new(self);
            loop {
                let sent = self.host.clock.now();
                let call = self.call(Target::At(at), Verb::Execute, body.clone(), &mut attempt);
                let answered = match call.await {
                    Ok(answered) => answered,
                    Err(unanswered) => return Err(attempt.give_up(unanswered.to_string())),
                };
                let (reply, range) = self.read_reply(&answered)?;
                match reply.outcome {
                    Outcome::Applied(applied) => {
                        note_progress();
                        self.note_leader(&range, &attempt);
                        return Ok((applied, range));
                    }
                    Outcome::Refused(Refusal::OutsideRange) => {
                        self.follow_range(sent, &mut attempt).await?;
                    }
                    Outcome::Refused(refusal) => return Err(Failure::Refused(refusal)),
                }
            }
        })
    }

    /// Reloads the directory and backs off, after a range has reported that a key is outside its
    /// interval.
    pub(crate) fn follow_range<'a>(
        &'a self,
        seen: ashlar_host::Monotonic,
        attempt: &'a mut Attempt,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let refreshed = self.refresh_directory(seen, attempt.deadline).await;
            refreshed.map_err(|reason| attempt.give_up(reason))?;
            if attempt.pause(self, Duration::ZERO).await {
                return Ok(());
            }
            Err(attempt.give_up("no metadata range accepts the key".to_owned()))
        })
    }
}

impl Client {
    /// Executes a command at most once. Only [`Failure::Unknown`] leaves the outcome in doubt.
    /// `ticket` is the one for the content that `op` references; a command without content needs
    /// none.
    ///
    /// The requester of [`RangeOp::Attributed`] is sent only to buckets that have a change feed or
    /// a history.
    pub async fn execute(
        &self,
        ticket: Option<Ticket>,
        at: &KeyPoint,
        mut op: RangeOp,
    ) -> Result<Applied, Failure> {
        if let RangeOp::Attributed(requester, _) = &mut op {
            requester.time_ms = self.limit_time_ms(requester.time_ms);
        }
        let (op, requester) = match op {
            RangeOp::Attributed(requester, op)
                if !self.0.feeds.attributed.contains(at.bucket, self.0.host.clock.now()) =>
            {
                (*op, Some(requester))
            }
            other => (other, None),
        };
        let needed = ApplyVersions { ranges: op.apply_version(), ..ApplyVersions::FIRST };
        if !ApplyVersions::METADATA_ONLY.include(&needed) {
            Box::pin(self.0.await_versions(needed)).await?;
        }
        let mut claim = match ticket.and_then(|mut ticket| ticket.0.take()) {
            Some(claim) => claim,
            None => Claim {
                inner: self.0.clone(),
                seq: self.0.session().await?.open_seq(),
                at: at.clone(),
                content: Content::default(),
                base: None,
            },
        };
        claim.at.clone_from(at);
        // If this future is dropped, the guard abandons the extents, whether or not the command was
        // proposed.
        let mut guard = Ticket(Some(claim));
        let reply = self.execute_claimed(&mut guard, at, op, requester).await?;
        note_progress();
        // The state machine has processed the command and taken over its extents. Index 0 means
        // that an identical earlier request was applied instead, so these extents must still be
        // abandoned.
        if reply.index > 0 {
            guard.0 = None;
        }
        match reply.outcome {
            Outcome::Applied(applied) => Ok(applied),
            Outcome::Refused(refusal) => Err(Failure::Refused(refusal)),
        }
    }

    /// The requester for a command that no client request caused.
    fn own_requester(&self) -> Box<Requester> {
        let mut requester = Box::<Requester>::default();
        requester.time_ms = self.write_time_ms();
        requester
    }

    /// Sends the command and resolves retryable rejections. Returns the final reply. An error means
    /// that the command was not applied or that its outcome is unknown.
    fn execute_claimed<'a>(
        &'a self,
        guard: &'a mut Ticket,
        at: &'a KeyPoint,
        mut op: RangeOp,
        mut requester: Option<Box<Requester>>,
    ) -> BoxFuture<'a, Result<CommandReply, Failure>> {
        Box::pin(async move {
            let inner = &*self.0;
            let mut attempt = Attempt::new(inner);
            let (mut bucket_retries, mut was_over_quota) = (0, false);
            let (mut cancelled_for, mut frozen_since) = (None, None);
            loop {
                let claim = guard
                    .0
                    .as_mut()
                    .expect("the guard keeps its claim until the command has ended");
                let sent = inner.host.clock.now();
                let Claim { seq, base, .. } = claim;
                let (reply, base, sent_op) =
                    inner.send_command(seq, at, op, base, &mut attempt).await?;
                op = sent_op;
                let is_delete_in_doubt = attempt.maybe_received && matches!(op, RangeOp::Delete(_));
                let refusal = match reply.outcome {
                    Outcome::Applied(_)
                        if is_delete_in_doubt && bug!("deleted-again-to-be-sure") =>
                    {
                        (claim.seq, attempt.maybe_received) = (claim.seq.session.open_seq(), false);
                        continue;
                    }
                    // This reply is not in the log, so an earlier send may still be applied and
                    // recreate an object that has since been deleted (C6).
                    Outcome::Applied(_) if reply.index == 0 && attempt.maybe_received => {
                        let why = "an identical request was applied earlier, and this one may also be applied";
                        return Err(attempt.give_up(why.to_owned()));
                    }
                    Outcome::Applied(_) => return Ok(reply),
                    Outcome::Refused(refusal) => refusal,
                };
                match refusal {
                    Refusal::SessionFenced => {
                        claim.seq.session.fence();
                        let ended = "the gateway session has ended".to_owned();
                        if attempt.maybe_received || !claim.content.extents.is_empty() {
                            return Err(attempt.give_up(ended));
                        }
                        claim.seq = inner.session().await?.open_seq();
                        claim.base = None;
                        if !attempt.pause(inner, Duration::ZERO).await {
                            return Err(attempt.give_up(ended));
                        }
                    }
                    Refusal::Forgotten => {
                        // For a first send, this only means that the base index was too old. Retry
                        // with the range's current index.
                        if attempt.maybe_received || base.index == reply.index {
                            return Err(attempt.give_up(Refusal::Forgotten.to_string()));
                        }
                        claim.base = Some(Base { index: reply.index, ..base });
                    }
                    // The range does not record this rejection, so an earlier send may still arrive
                    // and be applied (C7).
                    Refusal::BucketEpoch { .. } if bucket_retries == BUCKET_RETRIES_MAX => {
                        return Err(attempt.give_up(
                            "the bucket changed repeatedly during the request".to_owned(),
                        ));
                    }
                    Refusal::BucketEpoch { known } => {
                        bucket_retries += 1;
                        let agreed = inner.reconcile_bucket(at, known).await;
                        match agreed.map_err(|failure| attempt.give_up(failure.to_string()))? {
                            Some(epoch) => op.set_bucket_epoch(epoch),
                            None if attempt.maybe_received => {
                                return Err(attempt.give_up(Refusal::BucketFenced.to_string()));
                            }
                            // The root reported this, not the range, so the extents must still be
                            // abandoned.
                            None => return Err(Failure::Refused(Refusal::BucketFenced)),
                        }
                    }
                    // This rejection is not recorded either, so the retry can reference the same
                    // extents.
                    Refusal::NoRoom { growth, lacking } => {
                        let needed = (growth, lacking);
                        let found = inner.acquire_quota(at, needed, sent, !was_over_quota).await;
                        was_over_quota = true;
                        let found =
                            found.map_err(|failure| attempt.give_up(failure.to_string()))?;
                        if !found && !attempt.maybe_received {
                            return Err(Failure::Refused(refusal));
                        }
                        if !found {
                            Box::pin(claim.cancel(&mut attempt)).await?;
                            cancelled_for = Some(refusal.clone());
                        }
                        if !attempt.pause(inner, Duration::ZERO).await {
                            return Err(attempt.give_up(refusal.to_string()));
                        }
                    }
                    Refusal::RequesterRequired if !matches!(op, RangeOp::Attributed(..)) => {
                        inner.feeds.attributed.insert(at.bucket, inner.host.clock.now());
                        let requester = requester.take().unwrap_or_else(|| self.own_requester());
                        op = RangeOp::Attributed(requester, Box::new(op));
                    }
                    Refusal::Frozen(number) => {
                        let since = *frozen_since.get_or_insert(sent);
                        let hold = Hold { since, deadline: attempt.deadline };
                        if hold.has_expired(inner, at.bucket, sent).await {
                            let interrupted = Box::pin(self.interrupt_snapshot(at, number)).await;
                            interrupted.map_err(|failure| attempt.give_up(failure.to_string()))?;
                        } else if !attempt.pause(inner, Duration::ZERO).await {
                            return Err(attempt.give_up(refusal.to_string()));
                        }
                    }
                    Refusal::Abandoned => {
                        let outcome = Outcome::Refused(cancelled_for.unwrap_or(refusal));
                        return Ok(CommandReply { index: reply.index, outcome });
                    }
                    Refusal::OutsideRange => inner.follow_range(sent, &mut attempt).await?,
                    _ => {
                        return match refusal.class() {
                            RefusalClass::Final
                            | RefusalClass::Abandoned
                            | RefusalClass::Foreign => {
                                let outcome = Outcome::Refused(refusal);
                                Ok(CommandReply { index: reply.index, outcome })
                            }
                            RefusalClass::Retryable | RefusalClass::Indeterminate => {
                                Err(attempt.give_up(refusal.to_string()))
                            }
                        };
                    }
                }
            }
        })
    }
}

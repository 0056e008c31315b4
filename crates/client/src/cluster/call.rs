//! The retry loop of one metadata call. It chooses a node for each try, interprets the reply, and
//! tracks whether a command may have been received.
//!
//! | Result of a try | Next step |
//! |---|---|
//! | response body | Done. |
//! | body relayed by a follower, because the leader is unreachable | Done; probe the voters to detect recovery, and ask this follower first until it fails. |
//! | redirect | Try the leader. |
//! | stale epoch | Reload the range directory. |
//! | the node has no root replica | Try the next node at once, and skip this one for a while. |
//! | busy, or no connection | Not proposed. Back off; change nodes if no leader is known or it stays busy. |
//! | busy, because the disks are full | Not proposed. Fail, since waiting does not help. |
//! | unknown outcome, broken connection, timeout | Possibly proposed. Resend the same bytes; session and seq deduplicate them. |
//! | the node is silent (see `state::silence`) | Resend to another node, if there is one. |
//! | most voters are unreachable | Use the fallback relay, if there is one. |
//! | slow seed, before the map is known | Send a read to another seed, since this one may be starting too. |
//! | no known voter responds | Reload the directory with a short timeout, since the replicas may have moved. |
//!
//! Reads follow the same steps, but have no effect that could be in doubt.

use super::deadline::Wait;
use super::inner::Inner;
use super::probes::ANSWER_WITHIN;
use crate::Failure;
use ashlar_host::{Backoff, Monotonic};
use ashlar_types::{
    Epoch, KNOWN_VERSIONS, KeyPoint, NodeId, RangeDescriptor, RangeId, RootAnswer, RootQuery, bug,
    decode, encode,
};
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::metadata_reply::Result as Reply;
use ashlar_wire::proto::{MetadataReply, MetadataRequest};
use ashlar_wire::relay::{self, never_connected};
use ashlar_wire::{Class, METADATA_REPLY_BYTES_MAX};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;

/// A try that takes longer is repeated elsewhere, even if its node answers other calls.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a read until the cluster map is known. A seed that is starting opens its port
/// long before it can answer. The timeout doubles after each expiry, because all seeds may be slow.
const SEED_TIMEOUT: Duration = Duration::from_millis(100);
/// No try starts with less time left than this.
const TRY_MIN: Duration = Duration::from_millis(100);
/// A timer that fires this late means that this process was paused. The silence during that pause
/// says nothing about other nodes.
const OVERSLEPT: Duration = Duration::from_millis(250);
/// The first wait after a failed try; it doubles up to [`WAIT_MAX`].
const WAIT_MIN: Duration = Duration::from_millis(4);
const WAIT_MAX: Duration = Duration::from_millis(200);
/// For this long, a call that finds no leader expects an election to end soon, and waits at most [`ELECTION_POLL`] between tries.
const ELECTION_TIME: Duration = Duration::from_secs(2);
const ELECTION_POLL: Duration = Duration::from_millis(64);
/// A try that takes this long probes the voters, so that the next try can avoid unreachable ones. Longer than a held journal poll.
const PROBE_AFTER: Duration = Duration::from_millis(600);
/// This many consecutive redirects are followed without a pause. Two nodes may each report the
/// other as leader.
const REDIRECTS_AT_ONCE: u32 = 3;
/// After this many busy replies from the presumed leader (up to a third of a second), other nodes
/// are asked for the leader. A deposed leader that was removed from the range never learns of that,
/// and stays busy for ever (L1).
const BUSY_TRIES_MAX: u32 = 6;
/// The timeout for reloading the directory when no voter of a range responds. It is short because
/// the voters may be about to recover.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// The range that a call is addressed to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target<'a> {
    Root,
    /// The range that holds this point.
    At(&'a KeyPoint),
    /// The range that holds this point, provided that it still has this id.
    In(&'a KeyPoint, RangeId),
}

/// Why a call ended without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    /// The point now belongs to another range, which has received no try of this call.
    #[error("the key has moved to another metadata range")]
    Moved,
    /// The call timed out.
    #[error("{0}")]
    GivenUp(String),
}

impl From<String> for Unanswered {
    fn from(reason: String) -> Self {
        Self::GivenUp(reason)
    }
}

/// The RPC to use: a command or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Execute,
    Query,
}

/// The retry state of one request, kept across its tries.
#[derive(Debug)]
pub(crate) struct Attempt {
    /// When the request times out.
    pub(crate) deadline: Monotonic,
    /// Whether a node may have received and proposed the command.
    pub(crate) maybe_received: bool,
    /// Why the first try with an unknown outcome failed.
    first_doubt: Option<String>,
    _charged: Wait,
    /// The command was refused because the metadata disks are full.
    is_out_of_space: bool,
    began: Monotonic,
    /// Addresses to which this call could not connect.
    refused: BTreeSet<String>,
    /// The last try went through the fallback relay and got no reply, so the next one is direct.
    has_relay_failed: bool,
    /// The target of each try through the fallback relay.
    relayed_to: Vec<String>,
    backoff: Backoff,
    redirects: u32,
    /// Busy replies since the leader hint was last discarded.
    busy: u32,
    /// Selects the next candidate when no leader is known.
    turn: usize,
    /// Failed tries since the directory was last reloaded.
    failed_tries: usize,
    /// The number of tries that timed out.
    late: u32,
    /// For reads of the replica directory: the encoded state of the cached copy.
    pub(crate) known_replicas: Option<Bytes>,
    /// The address of the leader that has answered, unless the call was relayed.
    pub(crate) answered_by: Option<String>,
}

/// Where one try is sent.
struct Route {
    address: String,
    /// The node should relay the call if the leader is one of these.
    unreachable: Vec<String>,
    /// The node that carries the connection, unless it is direct.
    through: Option<String>,
}

/// The response to a call.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) body: Bytes,
    /// The range that answered; `None` for the root.
    pub(crate) range: Option<Arc<RangeDescriptor>>,
}

impl Attempt {
    pub(crate) fn new(inner: &Inner) -> Self {
        let (began, charged) = (inner.host.clock.now(), inner.wait());
        Self {
            began,
            refused: BTreeSet::new(),
            has_relay_failed: false,
            relayed_to: Vec::new(),
            deadline: began + charged.limit,
            _charged: charged,
            first_doubt: None,
            maybe_received: false,
            is_out_of_space: false,
            backoff: Backoff::new(WAIT_MIN, WAIT_MAX),
            redirects: 0,
            busy: 0,
            turn: usize::try_from(inner.host.random.next_u64() % 1024).unwrap_or(0),
            failed_tries: 0,
            late: 0,
            known_replicas: None,
            answered_by: None,
        }
    }

    /// The error for a command that is no longer retried.
    pub(crate) fn give_up(&self, reason: String) -> Failure {
        match (self.maybe_received, self.is_out_of_space) {
            (true, _) => Failure::unknown(match &self.first_doubt {
                Some(first) if *first != reason => format!("{reason} (resent after: {first})"),
                _ => reason,
            }),
            (false, true) => Failure::NoSpace,
            (false, false) => Failure::unavailable(reason),
        }
    }

    /// Sleeps with exponential backoff and jitter. Returns `false` if that would pass the deadline.
    pub(crate) async fn pause(&mut self, inner: &Inner, at_least: Duration) -> bool {
        let jitter = 50 + u32::try_from(inner.host.random.next_u64() % 101).unwrap_or(50);
        let wait = (self.backoff.fail() * jitter / 100).max(at_least);
        if inner.host.clock.now() + wait >= self.deadline {
            return false;
        }
        inner.host.clock.sleep(wait).await;
        true
    }
}

impl Inner {
    /// The range that holds a point.
    pub(crate) async fn range_at(
        &self,
        point: &KeyPoint,
        deadline: Monotonic,
    ) -> Result<Arc<RangeDescriptor>, String> {
        if let Some(range) = self.directory.find(point)
            && !self.host.random.rarely("directory-read-again")
        {
            return Ok(range);
        }
        Box::pin(self.refresh_directory(self.host.clock.now(), deadline)).await?;
        let known = self.directory.find(point);
        known.ok_or_else(|| "the range directory does not cover the key".to_owned())
    }

    /// Sends `body` to the target range, retrying until it is answered or the deadline passes.
    pub(crate) fn call<'a>(
        &'a self,
        target: Target<'a>,
        verb: Verb,
        body: Bytes,
        attempt: &'a mut Attempt,
    ) -> BoxFuture<'a, Result<Answered, Unanswered>> {
        Box::pin(async move {
            let mut reason = String::from("timed out waiting for the cluster");
            loop {
                let range = match target {
                    Target::Root => None,
                    Target::At(point) | Target::In(point, _) => {
                        Some(self.range_at(point, attempt.deadline).await?)
                    }
                };
                if let (Target::In(_, meant), Some(range)) = (target, &range)
                    && range.id != meant
                {
                    return Err(Unanswered::Moved);
                }
                // A try without time for an answer would only make the outcome unknown.
                if attempt.deadline - self.host.clock.now() < TRY_MIN.min(self.config.patience / 10)
                {
                    return Err(reason.into());
                }
                let slot = match verb {
                    Verb::Query => Some(self.query_slot(range.as_deref(), attempt.deadline).await?),
                    Verb::Execute => None,
                };
                let next = self.try_once(range.as_deref(), verb, body.clone(), attempt).await;
                drop(slot);
                let pause = match next {
                    Next::Done(body) => return Ok(Answered { body, range }),
                    Next::Again => Duration::ZERO,
                    Next::Full(why) => {
                        attempt.is_out_of_space = true;
                        return Err(why.into());
                    }
                    Next::Wait(pause, why) => {
                        if verb == Verb::Execute
                            && attempt.maybe_received
                            && attempt.first_doubt.is_none()
                        {
                            tracing::debug!(why, "resending a command whose outcome is unknown");
                            attempt.first_doubt = Some(why.clone());
                        }
                        let (node, waited) =
                            (self.config.node, self.host.clock.now() - attempt.began);
                        let id = range.as_ref().map_or(RangeId::ROOT, |range| range.id);
                        tracing::trace!(%node, range = %id, ?verb, ?waited, why, "retrying a call");
                        reason = why;
                        if range
                            .as_deref()
                            .is_some_and(|range| attempt.failed_tries > range.voters.len())
                        {
                            attempt.failed_tries = 0;
                            self.reload_voters(attempt.deadline).await;
                        }
                        if !attempt.pause(self, pause).await {
                            return Err(reason.into());
                        }
                        Duration::ZERO
                    }
                    Next::Refresh(seen) => {
                        Box::pin(self.refresh_directory(seen, attempt.deadline)).await?;
                        "the metadata range has changed".clone_into(&mut reason);
                        WAIT_MIN
                    }
                };
                if !pause.is_zero() && !attempt.pause(self, pause).await {
                    return Err(reason.into());
                }
            }
        })
    }

    /// Waits for a turn to read, leaving time for one full try before `deadline`.
    async fn query_slot(
        &self,
        range: Option<&RangeDescriptor>,
        deadline: Monotonic,
    ) -> Result<OwnedSemaphorePermit, String> {
        let (id, clock) = (range.map_or(RangeId::ROOT, |range| range.id), &self.host.clock);
        let left = deadline - clock.now();
        let slot = self.queries.enter(id, clock, left - TRY_TIMEOUT.min(left / 2)).await;
        slot.ok_or_else(|| format!("too many reads are waiting for {id}; retry later"))
    }

    async fn try_once(
        &self,
        range: Option<&RangeDescriptor>,
        verb: Verb,
        body: Bytes,
        attempt: &mut Attempt,
    ) -> Next {
        if range.is_some_and(|range| range.voters.is_empty()) {
            // The range has been merged away, and its neighbour is about to take over its keys.
            return Next::Refresh(self.host.clock.now());
        }
        let id = range.map_or(RangeId::ROOT, |range| range.id);
        let Some(route) = self.choose_route(range, attempt) else {
            self.want_map();
            return Next::wait("no metadata node address is known".to_owned());
        };
        let request = MetadataRequest {
            range: id.0,
            epoch: range.map_or(0, |range| range.epoch.0),
            body,
            known_replicas: attempt.known_replicas.clone(),
        };
        let sent = self.host.clock.now();
        let answer = self.await_answer(range, &route, verb, request, attempt).await;
        let answer = answer.filter(|_| !self.host.random.rarely("answer-lost"));
        attempt.has_relay_failed = route.through.is_some() && !matches!(answer, Some(Ok(_)));
        if route.through.is_some() {
            attempt.relayed_to.push(route.address.clone());
        } else if !route.unreachable.is_empty() {
            let has_relayed = matches!(&answer, Some(Ok(reply))
                if matches!(reply.result, Some(Reply::Body(_))) && !reply.leader_address.is_empty());
            self.directory.note_relay(id, &route.address, has_relayed);
        }
        if let Some(Ok(reply)) = &answer {
            self.note_reply(range, reply, sent, attempt);
        }
        let address = route.address;
        let failed = |attempt: &mut Attempt, why: String| {
            self.directory.set_leader(id, None);
            attempt.turn += 1;
            attempt.failed_tries += 1;
            Next::wait(format!("{address}: {why}"))
        };
        let no_root = |attempt: &mut Attempt| {
            let is_news = self.directory.note_no_root(&address, self.host.clock.now());
            let next = failed(attempt, "the node has no replica of the root range".to_owned());
            if is_news { Next::Again } else { next }
        };
        match answer {
            None => {
                attempt.maybe_received = true;
                attempt.late = attempt.late.saturating_add(1);
                failed(attempt, "the request timed out".to_owned())
            }
            // The node has no metadata service. Seeds can have any role.
            Some(Err(status)) if range.is_none() && status.code() == Code::Unimplemented => {
                no_root(attempt)
            }
            Some(Err(status)) => {
                if never_connected(&status) {
                    attempt.refused.insert(address.clone());
                } else {
                    attempt.maybe_received = true;
                }
                failed(attempt, status.message().to_owned())
            }
            Some(Ok(reply)) => match reply.result {
                Some(Reply::Body(body)) => {
                    let is_direct = route.through.is_none() && reply.leader_address.is_empty();
                    attempt.answered_by = is_direct.then_some(address);
                    Next::Done(body)
                }
                Some(Reply::Leader(0)) => failed(
                    attempt,
                    format!(
                        "{id} has no leader; check that a majority of its metadata nodes is running"
                    ),
                ),
                Some(Reply::Leader(node)) if self.is_silent(NodeId(node)) => {
                    failed(attempt, format!("the leader of {id}, node {node}, is not responding"))
                }
                Some(Reply::Leader(node)) => {
                    self.directory.set_leader(id, Some(NodeId(node)));
                    if !reply.leader_address.is_empty() {
                        self.directory.set_address(NodeId(node), reply.leader_address);
                    }
                    attempt.redirects += 1;
                    if attempt.redirects <= REDIRECTS_AT_ONCE {
                        return Next::Again;
                    }
                    attempt.redirects = 0;
                    failed(attempt, format!("too many leader redirects for {id}"))
                }
                Some(Reply::Epoch(_)) if range.is_none() => no_root(attempt),
                Some(Reply::Epoch(0)) => {
                    self.directory.set_leader(id, None);
                    attempt.turn += 1;
                    Next::Refresh(sent)
                }
                Some(Reply::Epoch(_)) => Next::Refresh(sent),
                Some(Reply::Busy(busy)) if busy.no_room => Next::Full(busy.reason),
                Some(Reply::Busy(busy)) => {
                    self.note_busy(id, attempt);
                    let pause = Duration::from_millis(u64::from(busy.retry_after_ms));
                    Next::Wait(pause, format!("{address}: busy: {}", busy.reason))
                }
                Some(Reply::Unknown(why)) => {
                    attempt.maybe_received = true;
                    failed(attempt, why)
                }
                None => {
                    // An unknown reply type: the command may have been proposed (C7).
                    attempt.maybe_received = true;
                    failed(attempt, "unknown response type".to_owned())
                }
            },
        }
    }

    /// Remembers a leader that was found without a redirect.
    pub(crate) fn note_leader(&self, range: &RangeDescriptor, attempt: &Attempt) {
        if attempt.answered_by.is_some() && self.directory.leader(range.id).is_none() {
            let has_answered = |node: &NodeId| self.node_address(*node) == attempt.answered_by;
            self.directory.set_leader(range.id, range.voters.iter().copied().find(has_answered));
        }
    }

    /// Adapts later tries to an election or a relay.
    fn note_reply(
        &self,
        range: Option<&RangeDescriptor>,
        reply: &MetadataReply,
        sent: Monotonic,
        attempt: &mut Attempt,
    ) {
        if let Some(Reply::Leader(_)) = reply.result {
            if sent - attempt.began < ELECTION_TIME {
                // A replica has answered, so there is no reason yet to wait for the root's directory.
                attempt.failed_tries = 0;
                attempt.backoff.set_delay(attempt.backoff.delay().min(ELECTION_POLL));
            }
        } else if !reply.leader_address.is_empty() {
            self.probe(self.candidates(range));
        }
    }

    /// Moves on to another node if the leader stays busy, or at once if no leader is known. The
    /// busy node may have been removed from the range, and would then never learn of a leader.
    fn note_busy(&self, range: RangeId, attempt: &mut Attempt) {
        if self.directory.leader(range).is_some() {
            attempt.busy += 1;
            if attempt.busy < BUSY_TRIES_MAX {
                return;
            }
            self.directory.set_leader(range, None);
        }
        attempt.busy = 0;
        attempt.turn += 1;
        attempt.failed_tries += 1;
    }

    fn try_timeout(&self, verb: Verb, attempt: &Attempt) -> Duration {
        match verb {
            Verb::Query if self.map.load().epoch == Epoch(0) => {
                SEED_TIMEOUT.saturating_mul(2_u32.saturating_pow(attempt.late)).min(TRY_TIMEOUT)
            }
            Verb::Query | Verb::Execute => TRY_TIMEOUT,
        }
    }

    /// Waits for the reply to one try. Returns `None` on timeout, or early if the node turns out to
    /// be silent or unreachable.
    async fn await_answer(
        &self,
        range: Option<&RangeDescriptor>,
        route: &Route,
        verb: Verb,
        request: MetadataRequest,
        attempt: &Attempt,
    ) -> Option<Result<MetadataReply, tonic::Status>> {
        let (clock, silence, address) = (&self.host.clock, &self.silence, &route.address);
        let sent = clock.now();
        let patience = self.try_timeout(verb, attempt).min(attempt.deadline - sent);
        // Boxed, because nearly every future of the client contains this one.
        let mut sending = Box::pin(self.send(route, verb, request));
        if route.through.is_some() {
            // The probes show when the direct paths work again.
            self.probe(self.candidates(range));
            return clock.timeout(patience, sending).await.ok();
        }
        // The node is already known to be silent, so it was chosen for lack of an alternative.
        if silence.is_silent(address, sent) {
            return clock.timeout(patience, sending).await.ok();
        }
        let was_reachable = !self.probes.is_unreachable(address, sent);
        let (mut listening, mut probe_at) = (sent, Some(sent + PROBE_AFTER));
        let (mut probe_due, mut quiet_from) = (None, sent + ANSWER_WITHIN);
        // The try that timed out may have probed the voters of an outdated directory, or none.
        if attempt.late > 0 && range.is_some() && !self.probes.is_recent(address, sent) {
            self.probe(self.candidates(range));
            (probe_due, quiet_from) = (Some(clock.now() + ANSWER_WITHIN), sent);
        }
        loop {
            let look_at = silence.silent_from(address, listening).min(sent + patience);
            let look_at = probe_due.or(probe_at).map_or(look_at, |at| at.min(look_at));
            tokio::select! {
                biased;
                answer = &mut sending => return Some(answer),
                () = silence.noticed(address, sent) => return None,
                () = clock.sleep(look_at - clock.now()) => {}
            }
            let now = clock.now();
            if now - look_at > OVERSLEPT {
                listening = now;
            }
            // By now the voters may have replaced an unreachable leader.
            if probe_due.take_if(|at| now >= *at).is_some()
                && was_reachable
                && listening == sent
                && !silence.has_answered_since(address, quiet_from)
                && self.probes.is_unreachable(address, now)
                && self.has_other_route(range, now)
            {
                return None;
            }
            if probe_at.take_if(|at| now >= *at).is_some() {
                // The request's shards may be behind the same partition.
                self.dialer.check_route(address);
                self.probe(self.candidates(range));
                probe_due = Some(clock.now() + ANSWER_WITHIN);
                // A probe from before this try is unanswered too, so there is no need to wait for the new one.
                if was_reachable && self.probes.was_pending(address, sent) && listening == sent {
                    return None;
                }
            }
            if silence.detect(address, listening, now) || now - sent >= patience {
                return None;
            }
        }
    }

    fn has_other_route(&self, range: Option<&RangeDescriptor>, now: Monotonic) -> bool {
        self.candidates(range).iter().any(|other| self.is_reachable(other, now))
            || (range.is_some() && self.reachable_relay().is_some())
    }

    async fn send(
        &self,
        Route { address, unreachable, through }: &Route,
        verb: Verb,
        request: MetadataRequest,
    ) -> Result<MetadataReply, tonic::Status> {
        let (sent, is_root) = (self.host.clock.now(), RangeId(request.range) == RangeId::ROOT);
        // A node that receives nothing still ends held polls of the root, and refuses the calls that it had accepted. Such
        // answers show only that it was reachable when they were requested.
        let note_heard = |reply: &MetadataReply| {
            let is_progress =
                (!is_root || verb == Verb::Execute) && matches!(reply.result, Some(Reply::Body(_)));
            let is_current = is_progress || bug!("late-answer-hides-partition");
            self.silence.heard(address, if is_current { self.host.clock.now() } else { sent });
        };
        let node = self.dialer.local(address);
        let local = node.as_ref().and_then(|node| node.metadata_for(&request));
        if local.is_none()
            && unreachable.is_empty()
            && let Some(reply) = self.send_streamed(address, verb, &request).await
        {
            return reply.inspect(note_heard);
        }
        let remote = || {
            let channel = match through {
                Some(relay) => self.dialer.channel_through(relay, address),
                None => self.dialer.channel(address, Class::Metadata),
            };
            MetadataClient::new(channel).max_decoding_message_size(METADATA_REPLY_BYTES_MAX)
        };
        let mut request = tonic::Request::new(request);
        relay::request(request.metadata_mut(), unreachable);
        if verb == Verb::Query {
            let version = KNOWN_VERSIONS.ranges.into();
            request.metadata_mut().insert(ashlar_wire::APPLY_VERSION_HEADER, version);
        }
        let reply = match (verb, local) {
            (Verb::Execute, Some(local)) => local.execute(request).await,
            (Verb::Query, Some(local)) => local.query(request).await,
            (Verb::Execute, None) => remote().execute(request).await,
            (Verb::Query, None) => remote().query(request).await,
        };
        if let (Ok(reply), None) = (&reply, through) {
            note_heard(reply.get_ref());
        }
        reply.map(tonic::Response::into_inner)
    }

    fn is_silent(&self, node: NodeId) -> bool {
        let (map, now) = (self.map.load(), self.host.clock.now());
        map.nodes.get(&node).is_some_and(|node| !self.is_reachable(&node.address, now))
    }

    pub(super) fn is_reachable(&self, address: &str, now: Monotonic) -> bool {
        !self.silence.is_silent(address, now) && !self.probes.is_unreachable(address, now)
    }

    /// The leader if it is known and reachable, else each candidate in turn. Silent or unreachable ones only if all are.
    fn choose_route(&self, range: Option<&RangeDescriptor>, attempt: &Attempt) -> Option<Route> {
        let now = self.host.clock.now();
        let is_heard = |address: &String| !self.silence.is_silent(address, now);
        let is_reachable = |address: &String| self.is_reachable(address, now);
        let id = range.map_or(RangeId::ROOT, |range| range.id);
        if let Some(address) = self.directory.leader(id).and_then(|node| self.node_address(node))
            && is_reachable(&address)
        {
            return Some(Route { address, unreachable: Vec::new(), through: None });
        }
        if let Some(route) = range.and_then(|range| self.fallback_route(range, attempt)) {
            return Some(route);
        }
        let (mut asked, mut unreachable): (Vec<_>, Vec<_>) =
            self.candidates(range).into_iter().partition(is_reachable);
        if asked.is_empty() {
            asked.extend(unreachable.iter().filter(|address| is_heard(address)).cloned());
        }
        if asked.is_empty() {
            asked = std::mem::take(&mut unreachable);
        }
        unreachable.extend(attempt.refused.iter().cloned());
        // Other followers may be cut off from the leader too, and each would take a while to say so.
        let relay = self
            .directory
            .relay(id)
            .filter(|relay| !unreachable.is_empty() && asked.contains(relay));
        let address =
            relay.or_else(|| Some(asked.swap_remove(attempt.turn.checked_rem(asked.len())?)))?;
        Some(Route { address, unreachable, through: None })
    }

    /// A route through the fallback relay to each unreachable voter in turn, which passes the call on to its leader.
    fn fallback_route(&self, range: &RangeDescriptor, attempt: &Attempt) -> Option<Route> {
        if attempt.has_relay_failed {
            return None;
        }
        let (mut unreachable, now) =
            (Vec::from_iter(self.candidates(Some(range))), self.host.clock.now());
        unreachable
            .retain(|voter| !self.is_reachable(voter, now) || attempt.refused.contains(voter));
        let is_late = now - attempt.began >= ELECTION_TIME;
        let relay = self.fallback(unreachable.len(), range.voters.len(), is_late)?;
        let tries = |voter: &str| attempt.relayed_to.iter().filter(|tried| *tried == voter).count();
        let address = unreachable
            .iter()
            .min_by_key(|voter| (tries(voter), self.host.random.next_u64()))?
            .clone();
        Some(Route { address, unreachable, through: Some(relay) })
    }

    /// The voters of a range. For the root, all metadata nodes and seeds that may hold it.
    fn candidates(&self, range: Option<&RangeDescriptor>) -> BTreeSet<String> {
        if let Some(range) = range {
            return range.voters.iter().filter_map(|node| self.node_address(*node)).collect();
        }
        let map = self.map.load();
        let metas =
            map.nodes.values().filter(|node| node.roles.contains(&ashlar_types::Role::Meta));
        let seeds = self.config.seeds.iter().cloned();
        let known = metas.map(|node| node.address.clone()).chain(seeds).collect();
        self.directory.root_candidates(known, self.host.clock.now())
    }

    pub(crate) fn node_address(&self, node: NodeId) -> Option<String> {
        let known = self.map.load().nodes.get(&node).map(|node| node.address.clone());
        known.or_else(|| self.directory.address(node))
    }

    /// Reloads the directory after every known voter has failed or redirected the call, because the
    /// voters may have been replaced.
    async fn reload_voters(&self, deadline: Monotonic) {
        let now = self.host.clock.now();
        let soon = deadline.min(now + RELOAD_TIMEOUT);
        if let Err(why) = Box::pin(self.refresh_directory(now, soon)).await {
            tracing::debug!(why, "cannot refresh the range directory");
        }
    }

    /// Reloads the range directory from the root, unless another call has done so since `seen`.
    pub(crate) async fn refresh_directory(
        &self,
        seen: Monotonic,
        deadline: Monotonic,
    ) -> Result<(), String> {
        // The call that holds the lock may have a later deadline than this one.
        let left = deadline - self.host.clock.now();
        let waited = self.host.clock.timeout(left, self.directory_refreshed.lock()).await;
        let mut refreshed =
            waited.map_err(|_| "timed out reading the range directory".to_owned())?;
        if refreshed.is_some_and(|when| when > seen) {
            return Ok(());
        }
        if let Some(topology) = self.read_topology(deadline).await? {
            self.directory.install(crate::cluster::topology::data_ranges(&topology.directory));
            *refreshed = Some(self.host.clock.now());
            return Ok(());
        }
        let mut attempt = Attempt { deadline, ..Attempt::new(self) };
        let body = Bytes::from(encode(&RootQuery::Ranges));
        let answered = self.call(Target::Root, Verb::Query, body, &mut attempt).await;
        let answered = answered.map_err(|unanswered| unanswered.to_string())?;
        match decode::<RootAnswer>(&answered.body) {
            Ok(RootAnswer::Ranges(ranges)) => {
                self.directory.install(ranges);
                *refreshed = Some(self.host.clock.now());
                Ok(())
            }
            Ok(RootAnswer::NotBootstrapped) => {
                Err("the cluster is not bootstrapped yet".to_owned())
            }
            Ok(_) => Err("unexpected response type for the range directory".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The action after a try.
enum Next {
    Done(Bytes),
    /// Retry at once, at another node.
    Again,
    /// Fail: the metadata disks are full, and waiting does not help.
    Full(String),
    Wait(Duration, String),
    /// Reload the directory, unless it was loaded after this time.
    Refresh(Monotonic),
}

impl Next {
    fn wait(why: String) -> Self {
        Self::Wait(Duration::ZERO, why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientConfig;
    use ashlar_host::Host;
    use ashlar_wire::{Dialer, Security};

    /// The root does not respond, and another call has just started to wait for it.
    #[tokio::test(start_paused = true)]
    async fn l1_who_waits_for_the_directory_behind_another_one_waits_no_longer_than_he_has_time() {
        let host = Host::real();
        let (clock, dialer) = (host.clock.clone(), Dialer::new(host.clone(), &Security::Plain));
        let inner = Inner::new(host, dialer, ClientConfig::new(vec![], NodeId(1), 1));
        let _reads_it = inner.directory_refreshed.lock().await;
        let (began, patience) = (clock.now(), Duration::from_millis(500));
        let refreshed = Box::pin(inner.refresh_directory(began, began + patience));
        let refreshed = clock.timeout(patience * 2, refreshed).await;
        assert!(refreshed.expect("it ends").is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_has_relayed_is_asked_first_until_it_fails() {
        let host = Host::real();
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let seeds = ["a", "b", "c", "leader"].map(String::from).to_vec();
        let inner = Inner::new(host, dialer, ClientConfig::new(seeds, NodeId(1), 1));
        let first_choices = || {
            let attempts = (0..12).map(|turn| Attempt { turn, ..Attempt::new(&inner) });
            let routes = attempts.filter_map(|attempt| inner.choose_route(None, &attempt));
            Vec::from_iter(routes.map(|route| route.address).collect::<BTreeSet<_>>())
        };
        inner.directory.note_relay(RangeId::ROOT, "b", true);
        assert_eq!(first_choices(), ["a", "b", "c", "leader"], "no relay is needed");
        inner.probes.begin("leader", inner.host.clock.now());
        inner.host.clock.sleep(ANSWER_WITHIN).await;
        inner.directory.note_relay(RangeId::ROOT, "c", false);
        assert_eq!(first_choices(), ["b"]);
        inner.directory.note_relay(RangeId::ROOT, "b", false);
        assert_eq!(first_choices(), ["a", "b", "c"]);
        inner.directory.note_relay(RangeId::ROOT, "leader", true);
        assert_eq!(first_choices(), ["a", "b", "c"], "the last relay is unreachable");
    }
}

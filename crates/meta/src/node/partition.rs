//! Keeps callers from waiting on the wrong side of a network partition.
//!
//! A leader that has lost its quorum sends callers away. A follower relays the calls of those that cannot reach its leader.

use super::inner::Inner;
use super::resync;
use crate::group::NotDone;
use crate::group::submission::Submission;
use ashlar_types::RangeId;
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::metadata_reply::Result as Reply;
use ashlar_wire::proto::{MetadataReply, MetadataRequest, VersionsRequest};
use ashlar_wire::{APPLY_VERSION_HEADER, Class, METADATA_REPLY_BYTES_MAX, relay};
use std::time::Duration;
use tonic::{Request, Response};

/// How often a waiting call checks whether it can still succeed.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// How long the leader may take to answer the ping that precedes a relay.
const PING_TIMEOUT: Duration = Duration::from_millis(100);

/// The two calls of the metadata service that go to a range's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    Execute,
    Query,
}

impl Inner {
    /// Runs `work`, but gives up if this node leads `range` without a quorum. Such a leader may never learn of its successor.
    /// `command` is `None` for a read.
    pub(super) async fn unless_cut_off<T>(
        &self,
        range: RangeId,
        command: Option<&Submission>,
        work: impl Future<Output = Result<T, NotDone>> + Unpin,
    ) -> Result<T, NotDone> {
        let leads = || self.group(range).is_some_and(|group| group.leader() == Some(self.node));
        let is_cut_off = || (self.is_isolated(range) || self.has_resigned(range)) && leads();
        if command.is_some() && is_cut_off() {
            return Err(NotDone::Leader(None));
        }
        // A proposed command waits a little longer at a deposed leader. That has received no append while it led, so it looks
        // isolated even during an orderly transfer, whose new leader is about to commit the command.
        let mut overdue_at = self.host.clock.now() + 2 * self.sender.append_timeout;
        let mut is_overdue = || {
            let now = self.host.clock.now();
            overdue_at = overdue_at.min(now + self.sender.append_timeout);
            now >= overdue_at
        };
        let gives_up = || {
            self.has_resigned(range)
                || (self.is_isolated(range)
                    && (command.is_none_or(Submission::withdraw) || leads() || is_overdue()))
        };
        match self.run_until(work, CHECK_EVERY, gives_up).await {
            Some(Err(NotDone::Busy { .. })) if is_cut_off() => Err(NotDone::Leader(None)),
            Some(result) => result,
            None if command.is_none_or(Submission::withdraw) => Err(NotDone::Leader(None)),
            None => Err(NotDone::Unknown(
                "the range's leader has lost its quorum or stalled".to_owned(),
            )),
        }
    }

    /// As [`Self::unless_cut_off`] for a journal poll. One is always being held, so it is checked only with each heartbeat.
    pub(super) async fn poll_unless_cut_off<T>(
        &self,
        work: impl Future<Output = Result<T, NotDone>> + Unpin,
    ) -> Result<T, NotDone> {
        let gives_up = || self.has_resigned(RangeId::ROOT) || self.is_isolated(RangeId::ROOT);
        let every = self.opening.config.timing.heartbeat;
        self.run_until(work, every, gives_up).await.unwrap_or(Err(NotDone::Leader(None)))
    }

    /// Twice the append timeout is longer than the lease, and shorter than the election timeout.
    fn is_isolated(&self, range: RangeId) -> bool {
        self.group(range)
            .is_some_and(|group| resync::silence(self, &group) > 2 * self.sender.append_timeout)
    }

    /// Replaces a redirect with the leader's own reply, if the caller cannot reach the leader.
    pub(super) async fn relay_if_requested(
        &self,
        call: Call,
        request: Request<MetadataRequest>,
        local: MetadataReply,
    ) -> Response<MetadataReply> {
        let leader = &local.leader_address;
        if leader.is_empty() || !relay::is_requested(request.metadata(), leader) {
            return Response::new(local);
        }
        let relayed = Box::pin(self.relay(call, request, leader)).await;
        Response::new(relayed.unwrap_or(local))
    }

    /// `None` only if the call has certainly had no effect (C7).
    async fn relay(
        &self,
        call: Call,
        request: Request<MetadataRequest>,
        address: &str,
    ) -> Option<MetadataReply> {
        let (headers, _, message) = request.into_parts();
        let range = RangeId(message.range);
        let followed = || {
            let group =
                self.group(range).filter(|group| group.follows(self.sender.append_timeout))?;
            (self.sender.addresses)(group.leader()?)
        };
        let is_lost = || self.closed.is_requested() || followed().as_deref() != Some(address);
        if is_lost() {
            return None;
        }
        // The relay header is not passed on, so a call is relayed at most once.
        let mut request = Request::new(message);
        if let Some(version) = headers.get(APPLY_VERSION_HEADER) {
            request.metadata_mut().insert(APPLY_VERSION_HEADER, version.clone());
        }
        let mut leader = MetadataClient::new(self.sender.dialer.channel(address, Class::Metadata))
            .max_decoding_message_size(METADATA_REPLY_BYTES_MAX);
        // Heartbeats also arrive over a one-way link, on which the call would hang.
        let ping = leader.versions(VersionsRequest {});
        self.host.clock.timeout(PING_TIMEOUT, ping).await.ok()?.ok()?;
        let sending = Box::pin(async {
            match call {
                Call::Execute => leader.execute(request).await,
                Call::Query => leader.query(request).await,
            }
        });
        let mut reply = match self.run_until(sending, CHECK_EVERY, is_lost).await {
            Some(Ok(reply)) => reply.into_inner(),
            Some(Err(status)) if relay::never_connected(&status) => return None,
            _ if call == Call::Query => return None,
            _ => {
                let why = format!("the leader at {address} did not confirm the relayed command");
                MetadataReply { result: Some(Reply::Unknown(why)), ..MetadataReply::default() }
            }
        };
        if !matches!(reply.result, Some(Reply::Leader(_))) {
            address.clone_into(&mut reply.leader_address);
        }
        Some(reply)
    }

    /// The result of `work`, or `None` if `gives_up` becomes true first.
    async fn run_until<T>(
        &self,
        mut work: impl Future<Output = T> + Unpin,
        every: Duration,
        mut gives_up: impl FnMut() -> bool,
    ) -> Option<T> {
        let mut pause = self.host.clock.sleep(every);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Some(result),
                () = pause => {}
            }
            if gives_up() {
                return None;
            }
            pause = self.host.clock.tick(every);
        }
    }
}

//! Receives node heartbeats, and wakes the followers of a node that has stopped sending them. The leader's side is `sleep`.

use super::inner::Inner;
use super::service::RaftService;
use crate::codec::read_message;
use crate::group::session::Session;
use crate::group::sleep::Role;
use crate::raft::log_id;
use ashlar_types::{NodeId, RangeId};
use ashlar_wire::proto::node_heartbeat_server::NodeHeartbeat;
use ashlar_wire::proto::{NodeBeat, NodeBeatReply};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl NodeHeartbeat for RaftService {
    async fn beat(&self, request: Request<NodeBeat>) -> Result<Response<NodeBeatReply>, Status> {
        let beat = request.into_inner();
        let (envelope, _) = read_message(beat.envelope.clone())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.check(&envelope).await?;
        let awake = self.0.follow_node(NodeId(envelope.from), &beat);
        let awake = awake.ok_or_else(|| Status::aborted("the heartbeat session has ended"))?;
        Ok(Response::new(NodeBeatReply { awake, low_on_space: self.0.room.is_short() }))
    }
}

impl Inner {
    /// Returns the ranges that have woken here or cannot sleep, or `None` if the session has ended.
    fn follow_node(&self, leader: NodeId, beat: &NodeBeat) -> Option<Vec<u64>> {
        if self.closed.is_requested() {
            return None;
        }
        let mut sessions = self.leader_sessions.lock();
        if beat.first
            && let Some(previous) = sessions.insert(leader, Arc::new(Session::new(beat.session)))
        {
            self.wake(previous.close());
        }
        let session = sessions.get(&leader).filter(|session| session.id == beat.session)?;
        // Before the confirmation, because this heartbeat does not cover them: their leader may have stopped.
        self.wake(beat.awake.iter().copied().map(RangeId).filter(|&range| session.covers(range)));
        session.confirm(self.host.clock.now());
        let timing = self.opening.config.timing;
        for asleep in &beat.asleep {
            let (range, last) = (RangeId(asleep.range), log_id(asleep.term, asleep.index));
            if let Some(group) = self.group(range)
                && group.settled_at() == Some(last)
                && group.leader() == Some(leader)
                && self.may_sleep(&group)
            {
                let roster = self.roster.clone();
                group.fall_asleep((Role::Follower, last), vec![session.clone()], roster, timing);
            } else {
                // It may still sleep at an earlier entry.
                self.wake([range]);
                session.remove(range);
            }
        }
        let awake = session.take_changes().into_iter().filter(|(_, last)| last.is_none());
        Some(awake.map(|(range, _)| range.0).collect())
    }

    /// The leaders of sleeping replicas that have been silent for longer than `span`.
    pub(super) fn silent_leaders(&self, span: Duration) -> Vec<NodeId> {
        let sessions = self.leader_sessions.lock();
        let silent = sessions
            .iter()
            .filter(|(_, session)| !session.is_empty() && self.is_silent(session, span));
        silent.map(|(&leader, _)| leader).collect()
    }

    /// Wakes the followers of nodes that have been silent for a lease. Their election timeouts count from the last heartbeat.
    pub(super) fn expire_sessions(&self) {
        self.leader_sessions.lock().retain(|_, session| {
            let has_expired = self.is_silent(session, self.opening.config.timing.election_max);
            if has_expired {
                self.wake(session.close());
            }
            !has_expired
        });
    }

    fn is_silent(&self, session: &Session, span: Duration) -> bool {
        session.confirmed().is_none_or(|when| self.host.clock.now() - when > span)
    }
}

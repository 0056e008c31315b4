//! Sends the heartbeat that covers all sleeping ranges which this node leads and one peer follows.

use super::Sender;
use super::heartbeats::{CALL_TIMEOUT_FACTOR, sent_counter};
use crate::codec::{Message, message_bytes};
use crate::group::session::Session;
use ashlar_types::NodeId;
use ashlar_wire::Class;
use ashlar_wire::proto::node_heartbeat_client::NodeHeartbeatClient;
use ashlar_wire::proto::{NodeBeat, SleepingRange};
use std::pin::pin;
use tonic::Status;

impl Sender {
    /// Returns the ranges that are awake on the peer.
    pub(crate) async fn node_heartbeat(
        &self,
        peer: u64,
        session: &Session,
    ) -> Result<Vec<u64>, Status> {
        if let Some(why) = self.boots.outdated() {
            return Err(Status::unavailable(why));
        }
        let address = (self.addresses)(NodeId(peer));
        let address =
            address.ok_or_else(|| Status::unavailable("the peer has no known address"))?;
        let mut beat = NodeBeat {
            envelope: message_bytes(&self.envelope(peer), &Message::Heartbeats(Vec::new())),
            session: session.id,
            first: session.confirmed().is_none(),
            ..NodeBeat::default()
        };
        for (range, change) in session.take_changes() {
            match change {
                Some(last) => {
                    let (term, index) = (last.leader_id.term, last.index);
                    beat.asleep.push(SleepingRange { range: range.0, term, index });
                }
                None => beat.awake.push(range.0),
            }
        }
        sent_counter(peer).increment(1);
        let mut client = NodeHeartbeatClient::new(self.dialer.channel(&address, Class::Heartbeats));
        let (clock, limit) = (&self.host.clock, self.append_timeout / 2);
        let mut call = pin!(client.beat(beat));
        let response = match clock.timeout(limit, &mut call).await {
            Ok(response) => response,
            Err(_) => {
                // A leader that cannot receive must fall silent, also in ranges that wake meanwhile.
                let _overdue = self.heartbeats.overdue(peer).subscribe();
                let late =
                    clock.timeout(CALL_TIMEOUT_FACTOR * self.append_timeout - limit, call).await;
                late.map_err(|_| {
                    self.dialer.heartbeat_timed_out(&address);
                    Status::deadline_exceeded("the node heartbeat timed out")
                })?
            }
        };
        let reply = response?.into_inner();
        self.heartbeats.set_low_on_space(peer, reply.low_on_space);
        Ok(reply.awake)
    }
}

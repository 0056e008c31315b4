//! Checks that the voters of a range have the metadata space to move inline content out.

use super::inner::Inner;
use crate::membership::members::members;
use ashlar_types::{NodeId, RangeId};
use ashlar_wire::Class;
use ashlar_wire::proto::LeadersRequest;
use ashlar_wire::proto::metadata_client::MetadataClient;
use futures::future::join_all;
use std::time::Duration;

/// A response header of `Leaders`: less than three quarters of the node's reserve are free.
pub(super) const NO_SPACE_FOR_MOVES: &str = "ashlar-no-space-for-moves";
const TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    /// Asks only the voters whose heartbeat replies report that they are below their reserve.
    pub(super) async fn has_space_for_moves(&self, range: RangeId) -> bool {
        let Some(group) = self.group(range).filter(|_| self.room.allows_moves()) else {
            return false;
        };
        let (members, mut low) = (members(&group.raft), self.sender.heartbeats.short_of_room());
        low.retain(|peer| members.membership().voter_ids().any(|voter| voter == *peer));
        let refusals = join_all(low.into_iter().map(|voter| self.refuses_moves(voter))).await;
        !refusals.contains(&true)
    }

    /// A voter that is down must not block moves. One that is only slow counts as refusing.
    async fn refuses_moves(&self, voter: u64) -> bool {
        let Some(address) = (self.sender.addresses)(NodeId(voter)) else { return false };
        let mut peer = MetadataClient::new(self.sender.dialer.channel(&address, Class::Metadata));
        match self.host.clock.timeout(TIMEOUT, peer.leaders(LeadersRequest {})).await {
            Ok(reply) => reply.is_ok_and(|reply| reply.metadata().contains_key(NO_SPACE_FOR_MOVES)),
            Err(_) => true,
        }
    }
}

//! Reads the replica directory from the root and the leadership reports from the nodes. Also starts
//! replica moves and leadership transfers.

use crate::cluster::call::Attempt;
use crate::cluster::topology::SHARED_FOR;
use crate::{Client, Failure};
use ashlar_placement::{LeaderNode, LeaderStep};
use ashlar_types::{
    Node, NodeId, RangeDescriptor, RangeId, ReplicaDirectory, ReplicaMove, Role, RootAnswer,
    RootOp, RootQuery, SCALE_VERSIONS,
};
use ashlar_wire::proto::{HandOverRequest, LeadersReply, LeadersRequest};
use ashlar_wire::settled;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// The timeout for a node's leadership report.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The ranges of a slower node do not count as settled.
const SETTLED_TIMEOUT: Duration = Duration::from_millis(250);
/// Longer than a leader waits for its successor.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to leave the ranges that are no longer assigned to it.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that has not responded at all for this long may be removed as dead.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
const LEAVE_POLL: Duration = Duration::from_millis(200);

impl Client {
    /// Whether the default number of voters follows the profile. It does not in clusters from earlier releases.
    pub async fn voters_follow_profile(&self) -> Result<bool, Failure> {
        if self.apply_versions().await?.root < SCALE_VERSIONS.root {
            return Ok(false);
        }
        match self.root_query(RootQuery::VotersFollowProfile).await? {
            RootAnswer::VotersFollowProfile(follows) => Ok(follows),
            _ => Err(Failure::other_answer("the voter policy")),
        }
    }

    /// Reads from the root where the replicas of all ranges are, and which are moving.
    pub async fn replicas_now(&self) -> Result<ReplicaDirectory, Failure> {
        self.confirmed_replicas().await.map(Arc::unwrap_or_clone)
    }

    /// Like [`Self::replicas_now`], but does not copy an unchanged directory. For periodic tasks.
    pub async fn confirmed_replicas(&self) -> Result<Arc<ReplicaDirectory>, Failure> {
        match self.0.topology().await? {
            Some(topology) => Ok(topology.directory),
            None => self.whole_directory().await.map(Arc::new),
        }
    }

    /// Like [`Self::confirmed_replicas`], but may reuse another poller's answer from the last 600 ms.
    pub async fn recent_replicas(&self) -> Result<Arc<ReplicaDirectory>, Failure> {
        match self.0.poll_topology(SHARED_FOR).await? {
            Some(topology) => Ok(topology.directory),
            None => self.whole_directory().await.map(Arc::new),
        }
    }

    /// Routes requests by `directory` from now on, so that an idle client needs no root after a split. Returns its data ranges.
    pub fn update_routes(&self, directory: &ReplicaDirectory) -> Vec<RangeDescriptor> {
        let ranges = crate::cluster::topology::data_ranges(directory);
        self.0.directory.install(ranges.clone());
        ranges
    }

    /// The root range's leader, as far as this client knows. Sends no request.
    pub fn root_leader(&self) -> Option<NodeId> {
        self.0.directory.leader(RangeId::ROOT).or_else(|| {
            // A sole voter has no follower that could name it.
            let directory = self.0.recent_topology(Duration::MAX)?.directory;
            let root = directory.ranges.iter().find(|held| held.range.id == RangeId::ROOT)?;
            root.range.voters.first().copied().filter(|_| root.range.voters.len() == 1)
        })
    }

    /// Asks a root of an earlier release.
    async fn whole_directory(&self) -> Result<ReplicaDirectory, Failure> {
        let inner = &self.0;
        // Keep this copy until the response arrives, because a concurrent call may replace the
        // cached one.
        let known = inner.replicas.load_full();
        let state = known.as_ref().map(|known| known.0.to_be_bytes().to_vec());
        let mut attempt = Attempt::new(inner);
        attempt.known_replicas = Some(state.unwrap_or_default().into());
        let directory = match inner.ask_root(&RootQuery::Replicas, &mut attempt).await? {
            // This release does not report the directory's state.
            RootAnswer::Replicas(directory) => Some(directory),
            RootAnswer::ReplicasUnless { state, directory: Some(directory) } => {
                inner.replicas.store(Some(Arc::new((state, directory.clone()))));
                Some(directory)
            }
            RootAnswer::ReplicasUnless { state, directory: None } => {
                known.filter(|known| known.0 == state).map(|known| known.1.clone())
            }
            _ => None,
        };
        directory.ok_or_else(|| Failure::other_answer("the replica directory"))
    }

    /// Starts a replica move that was planned for `voters`. The range's leader carries it out.
    pub async fn begin_replica_move(
        &self,
        voters: Vec<NodeId>,
        step: ReplicaMove,
    ) -> Result<(), Failure> {
        self.root(RootOp::BeginReplicaMove { voters, step }).await.map(|_| ())
    }

    /// Waits until `node` votes in no range that the directory assigns to others. A range can
    /// complete a move just as the root cancels it, and then needs the target until it has moved back.
    ///
    /// The node may not know yet that it votes, or be about to be promoted, so this first waits for it to drop such replicas.
    pub async fn await_no_unlisted_voter(&self, node: NodeId) -> Result<(), Failure> {
        let map = self.map_now().await?;
        let Some(member) = map.nodes.get(&node) else { return Ok(()) };
        let (clock, began) = (&self.0.host.clock, self.0.host.clock.now());
        let mut last_status = None;
        loop {
            let ranges = self.replicas_now().await?.ranges;
            last_status = self.leaders_at(member).await.or(last_status);
            let Some(status) = &last_status else {
                if clock.now() - began > SILENCE_TIMEOUT {
                    return Ok(());
                }
                clock.sleep(LEAVE_POLL).await;
                continue;
            };
            let unlisted = ranges.iter().filter(|one| !one.has_ended() && !one.names(node));
            let is_late = clock.now() - began > LEAVE_TIMEOUT;
            // A node with a failing disk may never drop them.
            let is_needed = |id: &RangeId| {
                status.may_lead.contains(id) || (!is_late && status.holds.contains(id))
            };
            let Some(range) = unlisted.map(|one| one.range.id).find(is_needed) else {
                return Ok(());
            };
            if is_late {
                let reason =
                    format!("{node} is still a voter of {range}: keep it running and try again");
                return Err(Failure::Unavailable { reason });
            }
            clock.sleep(LEAVE_POLL).await;
        }
    }

    /// The ranges that a node leads and may lead. `None` if it does not respond.
    pub async fn leaders_at(&self, node: &Node) -> Option<LeaderNode> {
        let mut member = self.metadata_at(&node.address);
        let (clock, began) = (&self.0.host.clock, self.0.host.clock.now());
        let answer = clock.timeout(ANSWER_TIMEOUT, member.leaders(LeadersRequest {})).await.ok()?;
        let took = clock.now() - began;
        match answer {
            Ok(reply) => {
                let LeadersReply {
                    node: told,
                    leads,
                    may_lead,
                    holds,
                    short_of_room,
                    paces,
                    writes,
                } = reply.into_inner();
                let ids = |ids: Vec<u64>| ids.into_iter().map(RangeId).collect();
                let of_each =
                    |said: Vec<u32>| leads.iter().copied().map(RangeId).zip(said).collect();
                let (paces, writes) = (of_each(paces), of_each(writes));
                // Another node may now have this address.
                (told == node.id.0).then(|| LeaderNode {
                    leads: ids(leads),
                    paces,
                    writes,
                    may_lead: ids(may_lead),
                    holds: ids(holds),
                    took,
                    is_slow: false,
                    is_short_of_room: short_of_room,
                })
            }
            // An older release without this call. The node counts as responsive, but may lead
            // nothing.
            Err(status) if status.code() == Code::Unimplemented => {
                Some(LeaderNode { took, ..LeaderNode::default() })
            }
            Err(_) => None,
        }
    }

    /// The leadership reports of all metadata nodes that respond.
    pub async fn leaders_now(&self) -> BTreeMap<NodeId, LeaderNode> {
        let map = self.map();
        let holders = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
        let asked = holders.map(|node| async { Some((node.id, self.leaders_at(node).await?)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The ranges whose leader reports contact with a quorum and no extent to repair. This takes one call per node and wakes no
    /// range. It is not linearizable, and says nothing about the other ranges.
    pub async fn settled_ranges(&self) -> BTreeSet<RangeId> {
        let map = self.map();
        let holders = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
        let calls: Vec<_> = holders.map(|node| self.unsettled_at(node)).collect();
        let (mut all, mut doubtful) = (BTreeSet::<u64>::new(), BTreeSet::<u64>::new());
        for (led, unsettled) in join_all(calls).await.into_iter().flatten() {
            all.extend(led);
            doubtful.extend(unsettled);
        }
        all.difference(&doubtful).copied().map(RangeId).collect()
    }

    /// The ranges that a node leads, and those of them that are not settled.
    async fn unsettled_at(&self, node: &Node) -> Option<(Vec<u64>, BTreeSet<u64>)> {
        let mut member = self.metadata_at(&node.address);
        let mut request = tonic::Request::new(LeadersRequest {});
        settled::request(request.metadata_mut());
        let reply =
            self.0.host.clock.timeout(SETTLED_TIMEOUT, member.leaders(request)).await.ok()?.ok()?;
        let unsettled = settled::read_unsettled(reply.metadata());
        let led = reply.into_inner().leads;
        let unsettled = unsettled.unwrap_or_else(|| led.iter().copied().collect());
        Some((led, unsettled))
    }

    /// Asks a range's leader to transfer leadership to another voter.
    pub async fn hand_over(&self, step: LeaderStep) -> Result<(), String> {
        let address = self.map().nodes.get(&step.from).map(|node| node.address.clone());
        let address = address.ok_or("the leader's address is unknown")?;
        let mut member = self.metadata_at(&address);
        let asked = member.hand_over(HandOverRequest { range: step.range.0, to: step.to.0 });
        match self.0.host.clock.timeout(HAND_OVER_TIMEOUT, asked).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("the node is not responding".to_owned()),
        }
    }

    /// Reads the current range directory from the root. Only changes are transferred.
    pub async fn ranges_now(&self) -> Result<Vec<RangeDescriptor>, Failure> {
        Ok(crate::cluster::topology::data_ranges(&*self.confirmed_replicas().await?))
    }
}

//! Elects the first leader of each new range, and proposes the first entry of a new cluster.

use super::inner::Inner;
use crate::codec::Origin;
use crate::config::Formation;
use crate::group::Group;
use crate::group::submission::Submission;
use crate::membership::members;
use crate::raft::peer_node;
use crate::replica::creation::first_ranges;
use ashlar_host::{Backoff, TaskKind};
use ashlar_types::{
    NodeId, RangeId, RootAnswer, RootCommand, RootOp, RootOutcome, RootQuery, RootRefusal,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often an initial member campaigns until its group has a first leader.
const FOUNDING_PERIOD: Duration = Duration::from_millis(50);
const FOUNDING_PERIOD_MAX: Duration = Duration::from_secs(1);
/// The initial retry interval after a split. The other replicas open a few milliseconds later, and
/// requests are waiting.
const SPLIT_PERIOD: Duration = Duration::from_millis(5);

impl Inner {
    /// Has one designated voter of each range campaign until there is a first leader. The voter
    /// differs between ranges, to spread the leaders.
    pub(super) fn elect_first_leaders(self: &Arc<Self>) {
        self.groups().into_iter().for_each(|group| self.elect_first_leader_of(group));
    }

    fn elect_first_leader_of(self: &Arc<Self>, group: Arc<Group>) {
        let descriptor = group.descriptor();
        let voters = &descriptor.voters;
        let turn = usize::try_from(group.range.0).unwrap_or(0) % voters.len().max(1);
        let task = Box::pin(elect_first_leader(self.clone(), group, voters.get(turn).copied()));
        let _electing = self.host.tasks.spawn(TaskKind::Background("first election"), task);
    }

    /// The parent's leader campaigns for the child, because it applies the split first.
    pub(super) fn elect_after_split(self: &Arc<Self>, group: Arc<Group>, origin: Option<&Origin>) {
        let parent = origin.and_then(|origin| self.group(origin.parent));
        if parent.is_some_and(|parent| parent.leader() == Some(self.node)) {
            let pre_vote = !members::is_alone(&group, self.node);
            let task = elect_until_led(self.clone(), group, pre_vote, SPLIT_PERIOD);
            let task = Box::pin(task);
            let _electing = self.host.tasks.spawn(TaskKind::Background("first election"), task);
        } else {
            self.elect_first_leader_of(group);
        }
    }

    /// Proposes the root's first command, once, on the initial member that leads it.
    pub(super) async fn bootstrap(self: Arc<Self>, formation: Formation) {
        let ranges = first_ranges(&formation);
        let command = RootCommand {
            nonce: self.host.random.next_u128(),
            op: RootOp::Bootstrap {
                cluster: formation.cluster,
                nodes: formation.nodes,
                ranges,
                region: formation.region,
            },
        };
        while !self.is_stopping() && !self.host.shutdown.is_requested() {
            if self.is_bootstrapped(&command).await {
                return;
            }
            self.host.clock.sleep(FOUNDING_PERIOD).await;
        }
    }

    /// Whether the cluster is bootstrapped. On the root's leader, attempts the bootstrap.
    async fn is_bootstrapped(&self, command: &RootCommand) -> bool {
        let Some(root) = self.group(RangeId::ROOT) else { return true };
        if root.leader() != Some(self.node) {
            // Only the leader proposes. Other nodes wait until its entry has been applied.
            let known =
                root.state.reader().map(|reader| reader.root(&RootQuery::Map { newer_than: None }));
            return matches!(known, Some(Ok(answer)) if answer != RootAnswer::NotBootstrapped);
        }
        match self.root_query(RootQuery::Map { newer_than: None }).await {
            Ok(RootAnswer::NotBootstrapped) => {}
            Ok(_) => return true,
            Err(_) => return false,
        }
        match self.root_execute(command.clone(), 0, &Submission::default()).await {
            Ok(RootOutcome::Refused(RootRefusal::Bootstrapped)) => true,
            Ok(RootOutcome::Refused(why)) => {
                tracing::error!(%why, "cannot bootstrap the cluster");
                true
            }
            Ok(_) => {
                tracing::info!("cluster bootstrapped");
                true
            }
            Err(_) => false,
        }
    }
}

async fn elect_first_leader(node: Arc<Inner>, group: Arc<Group>, founder: Option<NodeId>) {
    let raft = &group.raft;
    // Initialising a range votes for this node, and a torn tail may have held a vote for another.
    while !group.may_vote() {
        if node.has_ended() || group.stopped().is_some() {
            return;
        }
        node.host.clock.sleep(FOUNDING_PERIOD).await;
    }
    // A reinitialised replica has a stored vote, and must not bootstrap the range.
    let fresh = !matches!(raft.is_initialized().await, Ok(true))
        && group.state.wal.state(group.range).vote.is_none();
    let founds = fresh && founder == Some(node.node);
    if founds {
        let members: BTreeMap<u64, _> =
            group.descriptor().voters.iter().map(|id| (id.0, peer_node())).collect();
        if let Err(error) = raft.initialize(members).await {
            tracing::warn!(range = %group.range, %error, "cannot bootstrap the range on this node");
        }
    }
    // A single voter elects itself immediately, at every start.
    let alone = match raft.is_initialized().await {
        Ok(true) => members::is_alone(&group, node.node),
        _ => group.descriptor().voters.len() == 1,
    };
    if alone || founds {
        // The other voters may still be starting.
        elect_until_led(node, group, !alone, FOUNDING_PERIOD).await;
    }
}

/// Campaigns with backoff until there is a leader. `pre_vote` runs a pre-vote before raising the
/// term.
async fn elect_until_led(node: Arc<Inner>, group: Arc<Group>, pre_vote: bool, pause: Duration) {
    let mut backoff = Backoff::new(pause, FOUNDING_PERIOD_MAX);
    let vote = || node.wal.state(group.range).vote;
    let first = vote();
    while group.leader().is_none() && !node.is_stopping() && !node.host.shutdown.is_requested() {
        if !group.stand(pre_vote).await {
            return;
        }
        let pause = backoff.fail();
        node.host.clock.sleep(pause).await;
        // An election is running. On a slow disk it outlasts a short pause, and a retry would
        // restart it.
        if pause < FOUNDING_PERIOD && vote() != first {
            backoff.set_delay(FOUNDING_PERIOD);
            node.host.clock.sleep(backoff.fail()).await;
        }
    }
}

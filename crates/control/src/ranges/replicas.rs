//! Places the replicas and leaders of ranges automatically (`docs/adr/0021`).
//!
//! Replicas move off lost or drained nodes, are added where a range has too few, and are balanced
//! across zones and nodes. When no move is needed, leaders are spread. After that, replicas are
//! exchanged to even out the write load.
//!
//! Every metadata node follows the root's directory and reports the completed moves of the ranges
//! it leads. The root leader plans new moves from the nodes' replies, and persists nothing itself.
//! Two nodes that both act as leader are harmless, because the root validates each step against the
//! voters that it was planned from.

use crate::ranges::past_writes::PastWrites;
use crate::ranges::staged_moves::StagedMoves;
use crate::worker::leading::Leading;
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_host::Monotonic;
use ashlar_placement::{
    LeaderNode, ReplicaNode, ReplicaNodeState, ReplicaStep, VOTERS_DEFAULT, VoterCounts,
    plan_exchange, plan_fewer_voters, plan_leader_batch, plan_replicas,
};
use ashlar_types::{
    ClusterMap, Node, NodeId, RangeId, RangeReplicas, ReplicaDirectory, ReplicaMove, Role, RootOp,
    bug,
};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const FOLLOW_EVERY: Duration = Duration::from_millis(500);
const PLAN_EVERY: Duration = Duration::from_secs(1);
/// A move that takes longer is cancelled, and its target is avoided for the same time. A range has
/// at most a few hundred MiB, which take about a minute on a slow link.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// Leaders are spread only after they have been stable for this long, so that a series of elections
/// or node starts can finish first.
const LEADERS_CALM: Duration = Duration::from_secs(5);
/// A reply is late if it takes this multiple of the median, plus [`LATE_BY`]. A smaller delay does
/// not justify a change of leader.
const LATE_TIMES: u32 = 3;
const LATE_BY: Duration = Duration::from_millis(50);
/// After this many consecutive late replies, a node counts as slow for [`SLOW_FOR`].
const LATE_LOOKS: u32 = 3;
const SLOW_FOR: Duration = Duration::from_secs(30);

/// Passes the replica directory to the local metadata node.
pub(crate) struct DirectoryFollower(pub(crate) Leading);

impl Worker for DirectoryFollower {
    /// The directory that was passed last.
    type State = Arc<ReplicaDirectory>;
    const NAME: &'static str = "follow replica directory";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(FOLLOW_EVERY)
    }

    async fn step(&mut self, last: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        let Leading { client, meta, .. } = &self.0;
        let read = if last.ranges.iter().any(|held| held.moving.is_some()) {
            client.confirmed_replicas().await
        } else {
            client.recent_replicas().await
        };
        let directory = match read {
            Err(_) if bug!("directory-followed-no-more") => return Ok(Next::Stop),
            directory => directory?,
        };
        if Arc::ptr_eq(last, &directory) {
            meta.confirm_directory(&directory.ranges);
            return Ok(Next::Regular);
        }
        // This node needs the address of every future peer, also after a cluster-wide power loss.
        let map = client.map();
        let mut wanted = directory.ranges.iter().flat_map(RangeReplicas::wanted);
        if wanted.any(|node| !map.nodes.contains_key(&node)) {
            client.want_map();
        }
        meta.note_directory(&directory.ranges);
        *last = directory;
        Ok(Next::Regular)
    }
}

/// Reports completed replica moves to the root. A worker of its own, because a range without a quorum is slow to answer.
pub(crate) struct MoveFinisher(pub(crate) Leading);

impl Worker for MoveFinisher {
    type State = ();
    const NAME: &'static str = "finish replica moves";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(FOLLOW_EVERY)
    }

    async fn step(&mut self, (): &mut Self::State, _: Step) -> anyhow::Result<Next> {
        let directory = self.0.client.recent_replicas().await?;
        if directory.ranges.iter().all(|held| held.moving.is_none()) {
            return Ok(Next::Regular);
        }
        for step in self.0.meta.settled_moves().await {
            match self.0.client.root(RootOp::EndReplicaMove(step.clone())).await {
                Ok(_) => {
                    metrics::counter!("ashlar_replica_moves_total").increment(1);
                    tracing::info!(%step, "replica move completed");
                }
                Err(failure) => tracing::debug!(%step, %failure, "cannot finish replica move"),
            }
        }
        Ok(Next::Regular)
    }
}

/// Plans replica moves and leadership transfers.
pub(crate) struct Replicator {
    pub(crate) client: Client,
    pub(crate) leading: Leading,
    /// How many voters a range is to have; zero selects the default of the cluster.
    pub(crate) count: usize,
    /// A node that is unreachable for this long counts as lost.
    pub(crate) lost_after: Duration,
    /// A node that has more writes than others for this long gives up busy replicas. Zero disables
    /// this.
    pub(crate) busy_after: Duration,
}

impl Worker for Replicator {
    type State = Seen;
    const NAME: &'static str = "move replicas";
    const SCOPE: Scope = Scope::RootMonitor;

    fn schedule(&self) -> Schedule {
        Schedule::every(PLAN_EVERY)
    }

    async fn step(&mut self, seen: &mut Self::State, step: Step) -> anyhow::Result<Next> {
        self.plan_once(seen, step.since, step.now).await?;
        Ok(Next::Regular)
    }
}

impl Replicator {
    async fn plan_once(
        &self,
        seen: &mut Seen,
        since: Monotonic,
        now: Monotonic,
    ) -> Result<(), Failure> {
        let directory = self.client.confirmed_replicas().await?;
        let map = self.client.map();
        let counts = VoterCounts::of(&map, &directory.drained);
        let follows_profile = self.count == 0
            && (counts.wanted > VOTERS_DEFAULT || !directory.drained.is_empty())
            && self.client.voters_follow_profile().await?;
        let count = match self.count {
            0 if follows_profile => counts.wanted,
            0 => VOTERS_DEFAULT,
            configured => configured,
        };
        let mut leaders = self.client.leaders_now().await;
        for node in leaders.keys() {
            seen.answered.insert(*node, now);
        }
        seen.mark_slow(&mut leaders, self.leading.node, now);
        for step in seen.timed_out_moves(&directory, now) {
            tracing::warn!(%step, "replica move timed out and is cancelled; check the target node's health and free space");
            self.take(ReplicaStep::Cancel(step)).await;
        }
        let drained = directory.drained.iter().copied().collect();
        let silence = |node| now - seen.answered.get(&node).map_or(since, |&seen| seen.max(since));
        let mut nodes = standing(&map, &drained, &silence, self.lost_after, &leaders);
        seen.avoid_failed_targets(&mut nodes, now);
        let moving = directory.ranges.iter().filter(|one| one.moving.is_some()).count();
        metrics::gauge!("ashlar_replica_moves_running")
            .set(f64::from(u32::try_from(moving).unwrap_or(u32::MAX)));
        seen.writes.look(&directory.ranges, &leaders, self.busy_after, now);
        seen.balanced.take_if(|last| now - last.at >= Balanced::VALID_FOR);
        if seen.balanced.as_ref().is_some_and(|last| last.is_same(&directory, &nodes, &leaders)) {
            return Ok(());
        }
        seen.balanced = None;
        let (planned, mut steps) = seen.staged.resume(&directory.ranges, &nodes);
        steps.extend(plan_replicas(&nodes, &planned, count, seen.writes.now()));
        drop(planned);
        if steps.is_empty() && follows_profile {
            steps =
                plan_fewer_voters(&nodes, &directory.ranges, counts.possible, &directory.drained);
        }
        if steps.is_empty() {
            let is_calm = seen.are_leaders_calm(&leaders, now);
            let is_any_slow = leaders.values().any(|node| node.is_slow);
            let are_spread =
                self.spread_leaders(leaders.clone(), &nodes, &directory.ranges, is_calm).await;
            // Exchanges come last, because moving a replica copies its range while moving a leader
            // is free. They wait while a node is slow, so that it gets no busy replica.
            if are_spread && is_calm && !is_any_slow {
                steps = plan_exchange(&nodes, &directory.ranges, &seen.writes.lasting());
                if steps.is_empty() {
                    seen.balanced = Some(Balanced { at: now, directory, nodes, leaders });
                    return Ok(());
                }
            }
        }
        steps.retain(|step| self.count == 1 || !balances_sole_replica(step, &nodes));
        for step in &mut steps {
            seen.staged.stage(step, &nodes);
        }
        join_all(steps.into_iter().map(|step| self.take(step))).await;
        Ok(())
    }

    /// Transfers a batch of leaderships from nodes that lead clearly more than their share, and
    /// returns whether none was needed. Nodes that should lead nothing are relieved even if not
    /// `is_calm`.
    async fn spread_leaders(
        &self,
        mut leaders: BTreeMap<NodeId, LeaderNode>,
        nodes: &BTreeMap<NodeId, ReplicaNode>,
        ranges: &[RangeReplicas],
        is_calm: bool,
    ) -> bool {
        let is_well = |id| nodes.get(id).is_some_and(|node| node.state == ReplicaNodeState::Well);
        leaders
            .iter_mut()
            .filter(|(id, _)| !is_well(id))
            .for_each(|(_, node)| node.may_lead.clear());
        let mut steps = plan_leader_batch(&leaders, ranges);
        if steps.is_empty() {
            return true;
        }
        steps.retain(|step| is_calm || leaders.get(&step.from).is_some_and(LeaderNode::is_to_rest));
        let transfer = |step| async move {
            match self.client.hand_over(step).await {
                Ok(()) => metrics::counter!("ashlar_leaders_spread_total").increment(1),
                Err(why) => tracing::debug!(?step, why, "cannot transfer leadership"),
            }
        };
        join_all(steps.into_iter().map(transfer)).await;
        false
    }

    async fn take(&self, step: ReplicaStep) {
        let (taken, what) = match step {
            ReplicaStep::Begin(voters, step) => {
                (self.client.begin_replica_move(voters, step.clone()).await, step)
            }
            ReplicaStep::Cancel(step) => {
                let taken = self.client.root(RootOp::CancelReplicaMove(step.clone())).await;
                (taken.map(|_| ()), step)
            }
        };
        match taken {
            Ok(()) => tracing::info!(step = %what, "updated replica placement"),
            Err(failure) => {
                tracing::debug!(step = %what, %failure, "cannot update replica placement");
            }
        }
    }
}

/// The root leader's observations during its leadership.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// The time of each node's last reply.
    answered: BTreeMap<NodeId, Monotonic>,
    /// Each running move, and when it was first seen.
    moving: BTreeMap<RangeId, (ReplicaMove, Monotonic)>,
    /// The targets of moves that timed out, and when.
    failed: BTreeMap<NodeId, Monotonic>,
    /// The ranges that each node leads, and since when they are unchanged.
    leaders: Option<(BTreeMap<NodeId, BTreeSet<RangeId>>, Monotonic)>,
    /// Each node's number of consecutive late replies, and until when it counts as slow.
    late: BTreeMap<NodeId, (u32, Monotonic)>,
    /// The write rates of the ranges.
    writes: PastWrites,
    balanced: Option<Balanced>,
    staged: StagedMoves,
}

/// The inputs of the last plan, if it had no step.
#[derive(Debug)]
struct Balanced {
    at: Monotonic,
    directory: Arc<ReplicaDirectory>,
    nodes: BTreeMap<NodeId, ReplicaNode>,
    leaders: BTreeMap<NodeId, LeaderNode>,
}

impl Balanced {
    /// A plan also depends on the wanted number of voters and on past load, which are not compared.
    const VALID_FOR: Duration = Duration::from_secs(10);

    /// Whether nothing has changed and all data ranges are idle, so that planning can be skipped.
    fn is_same(
        &self,
        directory: &Arc<ReplicaDirectory>,
        nodes: &BTreeMap<NodeId, ReplicaNode>,
        leaders: &BTreeMap<NodeId, LeaderNode>,
    ) -> bool {
        let is_idle = |node: &LeaderNode| {
            let mut loads = node.paces.iter().chain(&node.writes);
            loads.all(|(range, load)| *load == 0 || *range == RangeId::ROOT)
        };
        let is_same = |(old, new): (&LeaderNode, &LeaderNode)| {
            old.leads == new.leads
                && old.may_lead == new.may_lead
                && old.is_to_rest() == new.is_to_rest()
                && is_idle(old)
                && is_idle(new)
        };
        Arc::ptr_eq(&self.directory, directory)
            && self.nodes == *nodes
            && self.leaders.keys().eq(leaders.keys())
            && self.leaders.values().zip(leaders.values()).all(is_same)
    }
}

impl Seen {
    /// Returns the moves that have timed out, and records their targets. Even a responsive target
    /// can be unable to take a replica, for example because its disk is full.
    fn timed_out_moves(
        &mut self,
        directory: &ReplicaDirectory,
        now: Monotonic,
    ) -> Vec<ReplicaMove> {
        let moving = directory.ranges.iter().filter_map(|one| one.moving.clone());
        let before = std::mem::take(&mut self.moving);
        for step in moving {
            let known = before.get(&step.range).filter(|(known, _)| *known == step);
            let since = known.map_or(now, |(_, since)| *since);
            self.moving.insert(step.range, (step, since));
        }
        let is_late = |(step, since): &(ReplicaMove, Monotonic)| {
            (now - *since >= MOVE_TIMEOUT).then(|| step.clone())
        };
        let late: Vec<ReplicaMove> = self.moving.values().filter_map(is_late).collect();
        self.failed.extend(late.iter().flat_map(|step| &step.to).map(|&node| (node, now)));
        late
    }

    /// Marks the nodes that repeatedly reply much later than the lower median. The local node,
    /// `own`, is excluded: if it is the slow one, all others appear equally late.
    fn mark_slow(
        &mut self,
        leaders: &mut BTreeMap<NodeId, LeaderNode>,
        own: NodeId,
        now: Monotonic,
    ) {
        let mut others: Vec<_> = leaders.iter_mut().filter(|(id, _)| **id != own).collect();
        others.sort_by_key(|(_, node)| node.took);
        let Some((_, usual)) = others.get(others.len().saturating_sub(1) / 2) else { return };
        let late = usual.took * LATE_TIMES + LATE_BY;
        for (id, node) in others {
            let (looks, slow_until) = self.late.entry(*id).or_default();
            *looks = if node.took > late { *looks + 1 } else { 0 };
            if *looks >= LATE_LOOKS {
                *slow_until = now + SLOW_FOR;
            }
            node.is_slow = now < *slow_until;
        }
    }

    /// Whether the leaders and the responding nodes have been unchanged for [`LEADERS_CALM`].
    fn are_leaders_calm(&mut self, leaders: &BTreeMap<NodeId, LeaderNode>, now: Monotonic) -> bool {
        let led: BTreeMap<_, _> =
            leaders.iter().map(|(&id, node)| (id, node.leads.clone())).collect();
        let unchanged =
            self.leaders.take().filter(|(known, _)| is_same_but_for_splits(known, &led));
        let since = unchanged.map_or(now, |(_, since)| since);
        self.leaders = Some((led, since));
        now - since >= LEADERS_CALM
    }

    /// Marks the targets of recently failed moves as silent, so that they receive no replicas.
    fn avoid_failed_targets(&self, nodes: &mut BTreeMap<NodeId, ReplicaNode>, now: Monotonic) {
        for (node, when) in &self.failed {
            if let Some(node) = nodes.get_mut(node)
                && node.state == ReplicaNodeState::Well
                && now - *when < MOVE_TIMEOUT
            {
                node.state = ReplicaNodeState::Silent;
            }
        }
    }
}

/// Ignores ranges newer than all in `before`. In a large cluster that is growing, some range is always splitting.
fn is_same_but_for_splits(
    before: &BTreeMap<NodeId, BTreeSet<RangeId>>,
    after: &BTreeMap<NodeId, BTreeSet<RangeId>>,
) -> bool {
    let newest = before.values().filter_map(BTreeSet::last).max();
    let Some(newest) = newest else { return before == after };
    before.keys().eq(after.keys())
        && before.values().zip(after.values()).all(|(old, new)| new.range(..=newest).eq(old))
}

/// Two nodes cannot replicate a range. Balancing between them would make the metadata depend on the disks of both.
fn balances_sole_replica(step: &ReplicaStep, nodes: &BTreeMap<NodeId, ReplicaNode>) -> bool {
    let ReplicaStep::Begin(voters, change) = step else { return false };
    let is_well = |id| nodes.get(id).is_some_and(|node| node.state == ReplicaNodeState::Well);
    voters.len() == 1 && change.from.iter().any(is_well)
}

fn holds_metadata(node: &Node) -> bool {
    node.roles.contains(&Role::Meta)
}

/// Classifies the metadata nodes for the planner. `leaders` has the replies of this round. `silence` gives the time
/// since a node's last reply, or since this node became the root's leader.
fn standing(
    map: &ClusterMap,
    drained: &BTreeSet<NodeId>,
    silence: &dyn Fn(NodeId) -> Duration,
    lost_after: Duration,
    leaders: &BTreeMap<NodeId, LeaderNode>,
) -> BTreeMap<NodeId, ReplicaNode> {
    let is_short = |node| leaders.get(&node).is_some_and(|node| node.is_short_of_room);
    let state = |node: &Node| match silence(node.id) {
        silent if silent >= lost_after => ReplicaNodeState::Lost,
        _ if drained.contains(&node.id) => ReplicaNodeState::Drained,
        _ if !leaders.contains_key(&node.id) => ReplicaNodeState::Silent,
        _ if is_short(node.id) => ReplicaNodeState::ShortOfRoom,
        _ => ReplicaNodeState::Well,
    };
    let nodes = map.nodes.values().filter(|node| holds_metadata(node));
    nodes
        .map(|node| (node.id, ReplicaNode { zone: node.zone.clone(), state: state(node) }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::RangeDescriptor;

    #[test]
    fn a_move_that_takes_too_long_is_given_up_and_its_target_left_alone_for_a_while() {
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let (one, two) = (NodeId(1), NodeId(2));
        let step = |to| ReplicaMove { range: RangeId::ROOT, from: vec![one], to: vec![to] };
        let directory = |step| ReplicaDirectory {
            ranges: vec![RangeReplicas { range: RangeDescriptor::root(vec![one]), moving: step }],
            drained: Vec::new(),
        };
        let mut seen = Seen::default();
        assert_eq!(seen.timed_out_moves(&directory(Some(step(two))), at(0)), []);
        assert_eq!(
            seen.timed_out_moves(&directory(Some(step(NodeId(3)))), at(599)),
            [],
            "another one"
        );
        assert_eq!(seen.timed_out_moves(&directory(Some(step(two))), at(600)), []);
        assert_eq!(seen.timed_out_moves(&directory(Some(step(two))), at(1_200)), [step(two)]);
        assert_eq!(seen.timed_out_moves(&directory(None), at(1_201)), []);
        let well =
            |zone: &str| ReplicaNode { zone: zone.to_owned(), state: ReplicaNodeState::Well };
        let mut nodes = BTreeMap::from([(one, well("a")), (two, well("b"))]);
        seen.avoid_failed_targets(&mut nodes, at(1_800));
        assert!(nodes.values().all(|node| node.state == ReplicaNodeState::Well));
        seen.avoid_failed_targets(&mut nodes, at(1_799));
        assert_eq!(nodes[&two].state, ReplicaNodeState::Silent);
        assert_eq!(nodes[&one].state, ReplicaNodeState::Well);
    }

    #[test]
    fn who_answers_late_for_a_while_is_slow_and_for_some_time_after_that() {
        let mut seen = Seen::default();
        // The first node is the local one.
        let mut is_slow = |ms: [u64; 3], seconds| {
            let answers = ms
                .map(|ms| LeaderNode { took: Duration::from_millis(ms), ..LeaderNode::default() });
            let mut leaders: BTreeMap<_, _> = (1..).map(NodeId).zip(answers).collect();
            let now = Monotonic(Duration::from_secs(seconds));
            seen.mark_slow(&mut leaders, NodeId(1), now);
            [1, 2, 3].map(|id| leaders[&NodeId(id)].is_slow)
        };
        let (none, third) = ([false; 3], [false, false, true]);
        for seconds in 0..10 {
            assert_eq!(is_slow([0, 100, 100], seconds), none, "they are not: who asks is");
        }
        assert_eq!(is_slow([0, 1, 100], 10), none);
        assert_eq!(is_slow([0, 1, 100], 11), none);
        assert_eq!(is_slow([0, 1, 100], 12), third);
        assert_eq!(is_slow([0, 1, 1], 41), third);
        assert_eq!(is_slow([0, 1, 1], 42), none);
    }

    #[test]
    fn leaders_are_calm_when_none_has_changed_for_a_while() {
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let leads = |ranges: &[u64]| {
            let leads = ranges.iter().copied().map(RangeId).collect();
            BTreeMap::from([(NodeId(1), LeaderNode { leads, ..LeaderNode::default() })])
        };
        let mut seen = Seen::default();
        let mut is_calm = |ranges, seconds| seen.are_leaders_calm(&leads(ranges), at(seconds));
        assert!(!is_calm(&[1, 2], 0) && !is_calm(&[1, 2], 4) && is_calm(&[1, 2], 5));
        assert!(!is_calm(&[1], 6) && !is_calm(&[1], 10) && is_calm(&[1], 11));
        assert!(is_calm(&[1, 3], 12) && is_calm(&[1, 3, 4], 13), "splits do not count");
        assert!(!is_calm(&[1, 2, 3, 4], 14), "an older range has elected a leader");
    }

    #[test]
    fn a_node_is_lost_after_a_while_and_before_that_it_only_gets_nothing() {
        let mut map = ClusterMap::default();
        for id in (1..=7).map(NodeId) {
            let role = if id == NodeId(5) { Role::Data } else { Role::Meta };
            let (name, zone, address) = (String::new(), format!("zone-{id}"), String::new());
            let node = Node { id, name, zone, address, roles: vec![role], incarnation: 1 };
            map.nodes.insert(id, node);
        }
        let silence = |node: NodeId| match node.0 {
            // Node 7 has not replied to a leader that is in its first round.
            1 | 6 | 7 => Duration::ZERO,
            2 => Duration::from_secs(9),
            _ => Duration::from_secs(10),
        };
        let drained = BTreeSet::from([NodeId(1), NodeId(3)]);
        let short = LeaderNode { is_short_of_room: true, ..LeaderNode::default() };
        let leaders = BTreeMap::from([(NodeId(1), short.clone()), (NodeId(6), short)]);
        let nodes = standing(&map, &drained, &silence, Duration::from_secs(10), &leaders);
        use ReplicaNodeState::{Drained, Lost, ShortOfRoom, Silent};
        let states: Vec<_> = nodes.values().map(|node| node.state).collect();
        assert_eq!(
            states,
            [Drained, Silent, Lost, Lost, ShortOfRoom, Silent],
            "what is lost is missing, drained or not"
        );
    }
}

//! Applies a change of disks, and reports each disk as applied, not applied or unknown (C7).
//!
//! State changes are sent one disk at a time, and stop at the first that is not confirmed. After an
//! unknown outcome nothing is rolled back, because the command could still be applied after its
//! rollback. The operator repeats the request instead, which is idempotent.

use super::{ChangeDisks, DiskStep, DisksChange, GONE_AFTER, Observed, shared_device, validate};
use crate::data::audit::{AuditReport, Auditor};
use ashlar_client::{Client, Failure};
use ashlar_placement::{Devices, SlotSizes};
use ashlar_types::{ClusterMap, DiskId, DiskState, Role, RootOp, RootRefusal};
use ashlar_wire::proto::PingReply;
use std::collections::BTreeMap;

/// While slots move, the map can change before a command based on it arrives. Moves start in bursts
/// (`moves`), so a retry can succeed.
const LOSE_TRIES_MAX: usize = 32;

/// The cluster operations that a change needs. Tests supply their own.
pub trait Cluster: Sync {
    /// The root's current map.
    fn map_now(&self) -> impl Future<Output = Result<ClusterMap, Failure>> + Send;
    /// The replies of the map's data nodes.
    fn ping_nodes(&self, map: &ClusterMap) -> impl Future<Output = Vec<PingReply>> + Send;
    /// The newest audit report.
    fn last_audit(&self) -> impl Future<Output = Option<AuditReport>> + Send;
    /// Whether the disk was reported as responsive within [`GONE_AFTER`].
    fn has_seen_lately(&self, disk: DiskId) -> bool;
    /// The disks that share a device.
    fn devices(&self) -> Devices {
        Devices::default()
    }
    /// The sizes of the slots, as the disks report them now.
    fn slot_sizes(&self, _map: &ClusterMap) -> impl Future<Output = SlotSizes> + Send {
        std::future::ready(SlotSizes::default())
    }
    /// A command to the root.
    fn root(&self, op: RootOp) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The real cluster, as reached from this node.
pub struct OfNode<'a> {
    /// The cluster client.
    pub client: &'a Client,
    /// The source of audit reports.
    pub auditor: &'a Auditor,
}

impl Cluster for OfNode<'_> {
    async fn map_now(&self) -> Result<ClusterMap, Failure> {
        self.client.map_now().await
    }

    async fn ping_nodes(&self, map: &ClusterMap) -> Vec<PingReply> {
        self.client.ping_nodes(map).await
    }

    async fn last_audit(&self) -> Option<AuditReport> {
        self.auditor.youngest().await
    }

    fn has_seen_lately(&self, disk: DiskId) -> bool {
        self.client.has_seen_within(disk, GONE_AFTER)
    }

    fn devices(&self) -> Devices {
        self.client.devices()
    }

    async fn slot_sizes(&self, map: &ClusterMap) -> SlotSizes {
        let reports = self.client.slot_reports(map).await;
        SlotSizes::default().updated(map, &reports)
    }

    async fn root(&self, op: RootOp) -> Result<(), Failure> {
        self.client.root(op).await.map(drop)
    }
}

/// Validates and applies a change. An error means that it was not applied.
pub async fn change_disks(
    cluster: &impl Cluster,
    change: &ChangeDisks,
) -> Result<DisksChange, Failure> {
    let map = cluster.map_now().await?;
    let said = ask(cluster, &map, change.step).await;
    let mut verdict = validate(&map, &said, change);
    if matches!(change.step, DiskStep::Drain | DiskStep::Remove) {
        verdict.remarks.extend(shared_device(&map, &cluster.devices(), &change.disks));
    }
    if change.dry_run || !verdict.refusals.is_empty() {
        return Ok(verdict);
    }
    Ok(match change.step {
        DiskStep::Drain => drain(cluster, &map, change, verdict).await,
        DiskStep::Undrain => {
            set_all(cluster, &change.disks, DiskState::Healthy).await.into_change(verdict)
        }
        DiskStep::Remove => {
            set_all(cluster, &change.disks, DiskState::Removed).await.into_change(verdict)
        }
        DiskStep::Lose | DiskStep::LoseAnyway => lose(cluster, &said, change).await?,
    })
}

/// Declares disks dead. The root rejects a command based on a stale map, and pinging the nodes
/// takes up to two seconds. Each attempt therefore validates the same replies against the newest map.
async fn lose(
    cluster: &impl Cluster,
    said: &Observed,
    change: &ChangeDisks,
) -> Result<DisksChange, Failure> {
    let mut refused = DisksChange::default();
    for _ in 0..LOSE_TRIES_MAX {
        let map = cluster.map_now().await?;
        let verdict = validate(&map, said, change);
        if !verdict.refusals.is_empty() {
            return Ok(verdict);
        }
        let (base, disks) = (map.epoch, change.disks.clone());
        let answer = cluster.root(RootOp::LoseDisks { base, disks }).await;
        if !matches!(answer, Err(Failure::Root(RootRefusal::StaleMap { .. }))) {
            let mut sent = Sent::default();
            sent.note(&change.disks, answer);
            return Ok(sent.into_change(verdict));
        }
        refused = verdict;
    }
    refused.refusals.push(format!(
        "the cluster map changed during each of {LOSE_TRIES_MAX} attempts: retry when fewer slots are moving"
    ));
    Ok(refused)
}

/// Starts a drain, validates it again, and cancels it if that fails. Earlier drains are unaffected.
async fn drain(
    cluster: &impl Cluster,
    before: &ClusterMap,
    change: &ChangeDisks,
    verdict: DisksChange,
) -> DisksChange {
    let state = |disk: &DiskId| before.disks.get(disk).map(|disk| disk.state);
    let drains = |disk: &&DiskId| state(disk) == Some(DiskState::Draining);
    let begin: Vec<DiskId> = change.disks.iter().filter(|disk| !drains(disk)).copied().collect();
    let sent = set_all(cluster, &begin, DiskState::Draining).await;
    if !sent.unknown.is_empty() {
        return sent.into_change(verdict);
    }
    let again = match &sent.failure {
        None => match cluster.map_now().await {
            Ok(map) => validate_now(cluster, &map, change).await,
            Err(failure) => return unvalidated(verdict, &change.disks, &failure),
        },
        Some(failure) => DisksChange {
            refusals: vec![format!("cannot start draining all of the disks: {failure}")],
            ..verdict.clone()
        },
    };
    if again.refusals.is_empty() {
        return DisksChange { done: true, ..verdict };
    }
    let begun = sent.done.iter().filter_map(|disk| Some((*disk, state(disk)?)));
    take_back(cluster, begun, again).await
}

/// The result for disks that are draining although the second validation could not run.
fn unvalidated(mut verdict: DisksChange, disks: &[DiskId], failure: &Failure) -> DisksChange {
    verdict.remarks.push(format!(
        "the disks are draining, but the final safety check could not run: repeat the command ({failure})"
    ));
    DisksChange { changed: named(disks), ..verdict }
}

/// Restores the previous states. A disk for which that fails may continue to drain.
async fn take_back(
    cluster: &impl Cluster,
    begun: impl Iterator<Item = (DiskId, DiskState)>,
    mut refused: DisksChange,
) -> DisksChange {
    for (disk, state) in begun {
        let Err(failure) = cluster.root(RootOp::SetDiskState { disk, state }).await else {
            continue;
        };
        let left = match failure.is_unknown() {
            true => &mut refused.unknown,
            false => &mut refused.changed,
        };
        left.push(disk.to_string());
        refused.remarks.push(format!(
            "cannot cancel the drain of disk {disk} (run `ashlar disk undrain`): {failure}"
        ));
    }
    refused
}

async fn validate_now(
    cluster: &impl Cluster,
    map: &ClusterMap,
    change: &ChangeDisks,
) -> DisksChange {
    validate(map, &ask(cluster, map, change.step).await, change)
}

async fn ask(cluster: &impl Cluster, map: &ClusterMap, step: DiskStep) -> Observed {
    let report = match step {
        DiskStep::Lose | DiskStep::LoseAnyway => cluster.last_audit().await,
        DiskStep::Drain | DiskStep::Undrain | DiskStep::Remove => None,
    };
    // Include disks whose nodes do not respond now: a node may only be slow.
    let is_lately = |disk: &DiskId| step == DiskStep::LoseAnyway && cluster.has_seen_lately(*disk);
    let lately = map.disks.keys().copied().filter(is_lately).collect();
    let sizes =
        if step == DiskStep::Drain { cluster.slot_sizes(map).await } else { SlotSizes::default() };
    let answers = match step {
        DiskStep::Drain | DiskStep::Lose | DiskStep::LoseAnyway => replies(cluster, map).await,
        DiskStep::Undrain | DiskStep::Remove => cluster.ping_nodes(map).await,
    };
    Observed { answers, report, lately, sizes, devices: cluster.devices() }
}

/// The replies of the data nodes. As in the client's health tracking, a node counts as unreachable
/// only after two lost pings: a stall of this process loses the pings to all nodes at once.
async fn replies(cluster: &impl Cluster, map: &ClusterMap) -> Vec<PingReply> {
    let by_node = |reply: PingReply| (reply.node, reply);
    let mut replies: BTreeMap<_, _> =
        cluster.ping_nodes(map).await.into_iter().map(by_node).collect();
    let mut data_nodes = map.nodes.values().filter(|node| node.roles.contains(&Role::Data));
    if data_nodes.any(|node| !replies.contains_key(&node.id.0)) {
        replies.extend(cluster.ping_nodes(map).await.into_iter().map(by_node));
    }
    replies.into_values().collect()
}

async fn set_all(cluster: &impl Cluster, disks: &[DiskId], state: DiskState) -> Sent {
    let mut sent = Sent::default();
    for &disk in disks {
        sent.note(&[disk], cluster.root(RootOp::SetDiskState { disk, state }).await);
        if sent.failure.is_some() {
            break;
        }
    }
    sent
}

/// The outcomes of the commands sent so far.
#[derive(Debug, Default)]
struct Sent {
    done: Vec<DiskId>,
    unknown: Vec<DiskId>,
    /// The failure of the last command, if it was not confirmed.
    failure: Option<Failure>,
}

impl Sent {
    fn note(&mut self, disks: &[DiskId], answer: Result<(), Failure>) {
        match answer {
            Ok(()) => self.done.extend(disks),
            Err(failure) => {
                if failure.is_unknown() {
                    self.unknown.extend(disks);
                }
                self.failure = Some(failure);
            }
        }
    }

    fn into_change(self, mut verdict: DisksChange) -> DisksChange {
        let Some(failure) = self.failure else { return DisksChange { done: true, ..verdict } };
        match self.unknown.is_empty() {
            true => verdict.refusals.push(failure.to_string()),
            false => verdict.remarks.push(failure.to_string()),
        }
        DisksChange { changed: named(&self.done), unknown: named(&self.unknown), ..verdict }
    }
}

fn named(disks: &[DiskId]) -> Vec<String> {
    disks.iter().map(DiskId::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use crate::ops::disk_change::tests::{answers, cluster};
    use ashlar_types::{NodeId, RootRefusal};
    use parking_lot::Mutex;
    use std::collections::VecDeque;

    /// The scripted outcome of a command.
    #[derive(Debug, Clone, Copy)]
    enum Fate {
        Applied,
        AppliedAndNotAnswered,
        LostUnderWay,
        Refused,
        Unavailable,
        /// A slot starts moving first.
        BehindAMove,
        /// Two whole nodes are lost first.
        BehindALoss,
    }
    use Fate::{
        Applied, AppliedAndNotAnswered, BehindALoss, BehindAMove, LostUnderWay, Refused,
        Unavailable,
    };

    /// A root that gives its commands these outcomes in order, and applies all later ones.
    /// The second field lists the nodes that miss each of the next rounds of pings.
    struct Scripted(Mutex<(ClusterMap, VecDeque<Fate>)>, Mutex<VecDeque<Vec<u64>>>);

    impl Scripted {
        fn new(map: ClusterMap, fates: &[Fate]) -> Self {
            Self(Mutex::new((map, fates.iter().copied().collect())), Mutex::default())
        }

        fn with_lost_pings(rounds: &[&[u64]]) -> Self {
            let cluster = Self::new(six(), &[]);
            cluster.1.lock().extend(rounds.iter().map(|nodes| nodes.to_vec()));
            cluster
        }

        fn with<T>(&self, look: impl FnOnce(&mut ClusterMap, &mut VecDeque<Fate>) -> T) -> T {
            let mut all = self.0.lock();
            let (map, fates) = &mut *all;
            look(map, fates)
        }

        fn not_healthy(&self) -> BTreeMap<u128, DiskState> {
            self.with(|map, _| {
                let states = map.disks.values().map(|disk| (disk.id.0, disk.state));
                states.filter(|(_, state)| *state != DiskState::Healthy).collect()
            })
        }
    }

    fn apply(map: &mut ClusterMap, op: RootOp) -> Result<(), Failure> {
        let known = map.epoch;
        let (disks, state) = match op {
            RootOp::SetDiskState { disk, state } => (vec![disk], state),
            RootOp::LoseDisks { base, .. } if base != known => {
                return Err(Failure::Root(RootRefusal::StaleMap { known }));
            }
            RootOp::LoseDisks { disks, .. } => (disks, DiskState::Dead),
            other => panic!("no change of disks: {other:?}"),
        };
        set(map, disks, state);
        Ok(())
    }

    fn set(map: &mut ClusterMap, disks: impl IntoIterator<Item = DiskId>, state: DiskState) {
        for disk in disks {
            fixture::set(map, disk.0, state);
        }
        map.epoch = map.epoch.next();
    }

    impl Cluster for Scripted {
        async fn map_now(&self) -> Result<ClusterMap, Failure> {
            Ok(self.with(|map, _| map.clone()))
        }

        /// Meanwhile a slot begins to move. The disks 10 and 30 are away.
        async fn ping_nodes(&self, map: &ClusterMap) -> Vec<PingReply> {
            self.with(|map, _| map.epoch = map.epoch.next());
            let lost = self.1.lock().pop_front().unwrap_or_default();
            let reply = |node: &NodeId| {
                let mut seen = map.clone();
                seen.disks.retain(|id, disk| disk.node == *node && ![10, 30].contains(&id.0));
                PingReply { node: node.0, ..answers(&seen, 0, 1 << 40).remove(0) }
            };
            map.nodes.keys().filter(|node| !lost.contains(&node.0)).map(reply).collect()
        }

        async fn last_audit(&self) -> Option<AuditReport> {
            None
        }

        fn has_seen_lately(&self, _: DiskId) -> bool {
            false
        }

        async fn root(&self, op: RootOp) -> Result<(), Failure> {
            let reason = "no answer came in time".to_owned();
            self.with(|map, fates| match fates.pop_front().unwrap_or(Applied) {
                Applied => apply(map, op),
                AppliedAndNotAnswered => {
                    apply(map, op)?;
                    Err(Failure::Unknown { reason })
                }
                BehindAMove => {
                    map.epoch = map.epoch.next();
                    apply(map, op)
                }
                BehindALoss => {
                    set(map, [20, 21, 50, 51].map(DiskId), DiskState::Dead);
                    apply(map, op)
                }
                LostUnderWay => Err(Failure::Unknown { reason }),
                Refused => Err(Failure::Root(RootRefusal::NotBootstrapped)),
                Unavailable => Err(Failure::Unavailable { reason }),
            })
        }
    }

    async fn asked(cluster: &Scripted, disks: &[u128], step: DiskStep) -> DisksChange {
        let disks = disks.iter().map(|&id| DiskId(id)).collect();
        let change = ChangeDisks { disks, step, dry_run: false };
        change_disks(cluster, &change).await.expect("the map can be read")
    }

    fn six() -> ClusterMap {
        cluster(&["a", "a", "b", "b", "c", "c"])
    }

    fn ids(disks: &[u128]) -> Vec<String> {
        named(&disks.iter().map(|&id| DiskId(id)).collect::<Vec<_>>())
    }

    #[tokio::test]
    async fn c7_a_drain_of_which_nobody_knows_is_no_refusal_and_may_be_asked_again() {
        for fate in [AppliedAndNotAnswered, LostUnderWay] {
            let cluster = Scripted::new(six(), &[Applied, fate]);
            let told = asked(&cluster, &[10, 11], DiskStep::Drain).await;
            assert_eq!(told.refusals, Vec::<String>::new(), "{fate:?}");
            assert_eq!((told.done, told.changed, told.unknown), (false, ids(&[10]), ids(&[11])));
            assert!(cluster.not_healthy().contains_key(&10), "nothing is taken back");
            let told = asked(&cluster, &[10, 11], DiskStep::Drain).await;
            assert!(told.done && told.unknown.is_empty(), "{told:?}");
            let drain = [10, 11].map(|disk| (disk, DiskState::Draining));
            assert_eq!(cluster.not_healthy(), drain.into());
        }
    }

    #[tokio::test]
    async fn c7_the_three_outcomes_of_other_steps_are_told_apart() {
        let mut emptied = six();
        emptied.groups.clear();
        emptied.disks.values_mut().for_each(|disk| disk.state = DiskState::Draining);
        for step in [DiskStep::Undrain, DiskStep::Remove] {
            let of = async |fate| {
                asked(&Scripted::new(emptied.clone(), &[Applied, fate]), &[10, 11], step).await
            };
            assert!(of(Applied).await.done, "{step:?}");
            for fate in [Refused, Unavailable] {
                let told = of(fate).await;
                assert_eq!((told.done, told.changed), (false, ids(&[10])), "{step:?}");
                assert!(told.refusals.len() == 1 && told.unknown.is_empty(), "{step:?}");
            }
            let told = of(LostUnderWay).await;
            assert_eq!((told.done, told.unknown), (false, ids(&[11])), "{step:?}");
            assert_eq!((told.changed, told.refusals), (ids(&[10]), vec![]), "{step:?}");
        }
    }

    #[tokio::test]
    async fn a_suspect_disk_is_removed_once_it_has_no_slots() {
        let mut map = six();
        fixture::set(&mut map, 10, DiskState::Suspect);
        let cluster = Scripted::new(map, &[]);
        let told = asked(&cluster, &[10], DiskStep::Remove).await;
        assert!(!told.done && told.refusals[0].contains("still has"), "{told:?}");
        cluster.with(|map, _| map.groups.retain(|_, group| !group.names(DiskId(10))));
        let told = asked(&cluster, &[10], DiskStep::Remove).await;
        assert!(told.done && told.refusals.is_empty(), "{told:?}");
        assert_eq!(cluster.not_healthy(), [(10, DiskState::Removed)].into());
    }

    #[tokio::test]
    async fn what_surely_could_not_begin_to_drain_takes_the_others_back() {
        let cluster = Scripted::new(six(), &[Applied, Refused]);
        let told = asked(&cluster, &[10, 11], DiskStep::Drain).await;
        assert!(!told.done && told.refusals[0].contains("cannot start draining"), "{told:?}");
        assert_eq!((told.changed, told.unknown), (vec![], vec![]));
        assert_eq!(cluster.not_healthy(), BTreeMap::new());
    }

    #[tokio::test]
    async fn c7_what_could_not_be_taken_back_is_said() {
        let fates = [Applied, Applied, Refused, Unavailable, LostUnderWay];
        let told = asked(&Scripted::new(six(), &fates), &[10, 30, 50], DiskStep::Drain).await;
        assert_eq!((told.changed, told.unknown), (ids(&[10]), ids(&[30])));
        assert!(!told.refusals.is_empty() && !told.done);
    }

    const ALL_NODES: &[u64] = &[1, 2, 3, 4, 5, 6];

    #[tokio::test]
    async fn one_lost_ping_per_node_does_not_refuse_or_cancel_a_drain() {
        let rounds: [&[&[u64]]; 3] = [&[ALL_NODES], &[&[], ALL_NODES], &[&[1, 2, 3], &[4, 5, 6]]];
        for rounds in rounds {
            let cluster = Scripted::with_lost_pings(rounds);
            let result = asked(&cluster, &[10, 11], DiskStep::Drain).await;
            assert!(result.done, "{rounds:?}: {result:?}");
        }
    }

    #[tokio::test]
    async fn a_drain_that_is_refused_while_nodes_are_unreachable_says_so() {
        let cluster = Scripted::with_lost_pings(&[ALL_NODES, ALL_NODES]);
        let result = asked(&cluster, &[10, 11], DiskStep::Drain).await;
        assert!(!result.done && result.refusals[0].contains("10 unavailable disks"), "{result:?}");
    }

    #[tokio::test]
    async fn a_disk_is_not_declared_dead_after_one_lost_ping() {
        for step in [DiskStep::Lose, DiskStep::LoseAnyway] {
            let result = asked(&Scripted::with_lost_pings(&[&[2]]), &[20], step).await;
            assert!(!result.done && result.refusals[0].contains("still online"), "{result:?}");
            assert!(asked(&Scripted::with_lost_pings(&[&[2], &[2]]), &[20], step).await.done);
        }
    }

    #[tokio::test]
    async fn disks_are_lost_while_slots_move() {
        let away = [10, 30].map(|disk| (disk, DiskState::Dead)).into();
        for moves in [0, 1, LOSE_TRIES_MAX - 1] {
            let cluster = Scripted::new(six(), &vec![BehindAMove; moves]);
            let told = asked(&cluster, &[10, 30], DiskStep::Lose).await;
            assert!(told.done, "{moves} moves: {told:?}");
            assert_eq!(cluster.not_healthy(), away);
        }
        let cluster = Scripted::new(six(), &[BehindAMove; LOSE_TRIES_MAX]);
        let told = asked(&cluster, &[10, 30], DiskStep::Lose).await;
        assert!(!told.done && told.refusals[0].contains("retry"), "{told:?}");
        assert_eq!(cluster.not_healthy(), BTreeMap::new());
    }

    #[tokio::test]
    async fn d2_what_has_changed_meanwhile_is_judged_again_before_disks_are_lost() {
        let cluster = Scripted::new(six(), &[BehindALoss]);
        let told = asked(&cluster, &[10, 30], DiskStep::Lose).await;
        assert!(!told.done && told.refusals[0].contains("bring one of them back"), "{told:?}");
        assert!(!cluster.not_healthy().contains_key(&10));
    }

    #[tokio::test]
    async fn l1_disks_are_given_up_only_where_an_operator_accepts_what_is_lost() {
        let mut map = six();
        for disk in [20, 21, 50, 51] {
            fixture::set(&mut map, disk, DiskState::Dead);
        }
        let cluster = Scripted::new(map, &[BehindAMove]);
        let told = asked(&cluster, &[10, 30], DiskStep::Lose).await;
        assert!(!told.done && told.refusals[0].contains("--accept"), "{told:?}");
        let told = asked(&cluster, &[10, 30], DiskStep::LoseAnyway).await;
        assert!(told.done && told.remarks[0].contains("is lost permanently"), "{told:?}");
        assert_eq!(cluster.not_healthy().len(), 6);
    }

    #[tokio::test]
    async fn c7_whether_disks_are_lost_may_be_unknown() {
        let cluster = Scripted::new(six(), &[BehindAMove, LostUnderWay]);
        let told = asked(&cluster, &[10, 30], DiskStep::Lose).await;
        assert_eq!((told.done, told.unknown), (false, ids(&[10, 30])));
        assert_eq!((told.changed, told.refusals), (vec![], vec![]));
    }
}

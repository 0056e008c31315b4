//! Whether a node can be stopped: what would be unreadable or unwritable meanwhile, and which margins would fall.
//!
//! An audit supplies the counts. The present state of disks and voters decides whether they can be trusted.

use super::disk_states::DiskStates;
use super::durability::{Count, Histogram};
use super::report::AuditReport;
use crate::overview::Overview;
use ashlar_types::{ClusterMap, DiskId, NodeId, Role};
use serde::Serialize;
use std::collections::BTreeSet;

const NO_WRITES: &str = "no placement group would take writes";

/// Whether a node can be stopped safely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CanStop {
    /// The node.
    pub node: NodeId,
    /// The reasons not to stop it. Empty if it can be stopped.
    pub refusals: Vec<String>,
    /// Further information for the operator.
    pub remarks: Vec<String>,
}

impl CanStop {
    /// Evaluates `node` from an audit report and the set of nodes that respond now.
    pub fn judge(
        report: &AuditReport,
        map: &ClusterMap,
        answering: &BTreeSet<NodeId>,
        node: NodeId,
    ) -> Self {
        let left: BTreeSet<NodeId> = answering.iter().copied().filter(|&id| id != node).collect();
        let mut refusals = Vec::new();
        let unreadable = report.durability.unreadable_without(node);
        if unreadable.objects > 0 {
            refusals.push(format!(
                "{} objects ({} bytes) would be unreadable while the node is down",
                unreadable.objects, unreadable.bytes
            ));
        }
        if report.without_majority.contains(&node) {
            refusals.push(
                "a metadata range would have no majority, so requests would fail; start or add metadata nodes first (see `ashlar range ls`)".to_owned(),
            );
        }
        if !is_writable(report, map, &left) && is_writable(report, map, answering) {
            refusals.push(NO_WRITES.to_owned());
        }
        let has = |nodes: &BTreeSet<NodeId>, role| {
            let with_role = |id| map.nodes.get(id).is_some_and(|node| node.roles.contains(&role));
            nodes.iter().any(with_role)
        };
        if has(answering, Role::Gateway) && !has(&left, Role::Gateway) {
            refusals.push("no gateway would be left".to_owned());
        }
        // A node with a failed disk may need a restart to get it back.
        let is_harmless = answering.contains(&node) && report.durability.unreachable().objects == 0;
        if report.shards.unknown > 0 && !is_harmless && refusals.is_empty() {
            refusals.extend(unknown(report, map, node));
        }
        Self { node, refusals, remarks: remarks(report, node) }
    }

    /// Adds the refusals that follow from the present state of the disks, whatever an audit has counted.
    pub fn check_disks(&mut self, map: &ClusterMap, disks: &DiskStates) {
        if disks.covers_for_others(map, self.node) {
            self.refusals.push("disks of other nodes are offline or have failed, so data would be unreachable without this node; bring them back or replace them first (see `ashlar disk ls`)".to_owned());
        }
        if self.can()
            && disks.writable_classes(map, None) != disks.writable_classes(map, Some(self.node))
        {
            self.refusals.push(NO_WRITES.to_owned());
        }
    }

    /// Whether there are no refusals.
    pub fn can(&self) -> bool {
        self.refusals.is_empty()
    }

    /// Whether some group needs `node` because disks of other nodes are offline. An old report may
    /// count those disks as working, so only a new audit shows which objects would be unreadable.
    pub fn needs_new_count(overview: &Overview, node: NodeId) -> bool {
        let map = &overview.map;
        let answers = overview.nodes.iter().flat_map(|answer| &answer.disks);
        let served = answers.filter(|status| !status.out && !status.silent);
        let id = |disk: &[u8]| Some(DiskId(u128::from_be_bytes(disk.try_into().ok()?)));
        let served: BTreeSet<DiskId> = served.filter_map(|status| id(&status.disk)).collect();
        let is_of_others = |disk: &&DiskId| map.disks.get(*disk).is_some_and(|at| at.node != node);
        let is_there = |disk: &&DiskId| map.is_read(**disk) && served.contains(*disk);
        map.groups.values().any(|group| {
            let needed = usize::from(group.profile.data);
            let others = || group.homes.iter().filter(is_of_others);
            others().count() >= needed && others().filter(is_there).count() < needed
        })
    }
}

/// Unknown shards already count as absent, so they cause a refusal only if they may be on `node`.
fn unknown(report: &AuditReport, map: &ClusterMap, node: NodeId) -> Option<String> {
    let silent = report.silent.iter().any(|silent| silent.node == node);
    let known = map.nodes.contains_key(&node) && !silent;
    (!known)
        .then(|| "some of its disks did not respond to the audit (see `ashlar disk ls`)".to_owned())
}

fn remarks(report: &AuditReport, node: NodeId) -> Vec<String> {
    let none = Histogram::new();
    let with = report.durability.with_stopped.get(&node).unwrap_or(&none);
    let before = report.durability.before_stop.get(&node).unwrap_or(&none);
    let at = |margins: &Histogram, margin: i16| margins.get(&margin).copied().unwrap_or_default();
    let (risky, risky_before): (Count, Count) = (at(with, 0), at(before, 0));
    let touched: u64 = with.values().map(|count| count.objects).sum();
    let mut remarks = vec![format!(
        "{touched} of {} objects have data or metadata on this node",
        report.durability.all.objects
    )];
    if risky.objects > 0 {
        remarks.push(format!(
            "{} of them would not survive the failure of one more node while the node is down (currently {})",
            risky.objects, risky_before.objects
        ));
    }
    remarks
}

/// Whether any group has enough disks on `nodes` to acknowledge a write.
fn is_writable(report: &AuditReport, map: &ClusterMap, nodes: &BTreeSet<NodeId>) -> bool {
    let offline: BTreeSet<DiskId> =
        report.silent.iter().filter_map(|silent| silent.disk.parse().ok()).collect();
    let online =
        map.disks.values().filter(|disk| nodes.contains(&disk.node) && !offline.contains(&disk.id));
    DiskStates::assuming(map, online.map(|disk| disk.id)).takes_writes(map, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::audit::SilentDisk;
    use crate::fixture::{put_group, set, two_disk_nodes};
    use ashlar_types::{Disk, DiskState, Epoch, Node, PgId, PlacementGroup, Profile, Slot};
    use ashlar_wire::proto::{DiskStatus, PingReply};

    fn cluster(nodes: u64, width: usize, profile: Profile) -> ClusterMap {
        let mut map = ClusterMap::default();
        for id in 1..=nodes {
            let roles = if id == 1 { vec![Role::Gateway] } else { vec![] };
            let node = Node {
                id: NodeId(id),
                name: id.to_string(),
                zone: "z".to_owned(),
                address: String::new(),
                roles,
                incarnation: 1,
            };
            map.nodes.insert(node.id, node);
            let disk = Disk {
                id: DiskId(u128::from(id)),
                node: NodeId(id),
                capacity_bytes: 1,
                incarnation: 1,
                state: DiskState::Healthy,
            };
            map.disks.insert(disk.id, disk);
        }
        let group = PlacementGroup {
            id: PgId(1),
            profile,
            epoch: Epoch(1),
            homes: map.disks.keys().copied().take(width).collect(),
            moving: None,
            open: true,
        };
        map.groups.insert(group.id, group);
        map
    }

    fn report() -> AuditReport {
        AuditReport::default()
    }

    #[test]
    fn nothing_speaks_against_a_node_without_which_all_goes_on() {
        let map = cluster(4, 3, Profile::RS_1_2);
        let all: BTreeSet<NodeId> = (1..=4).map(NodeId).collect();
        let verdict = CanStop::judge(&report(), &map, &all, NodeId(2));
        assert!(verdict.can(), "{verdict:?}");
        let gateway = CanStop::judge(&report(), &map, &all, NodeId(1));
        assert_eq!(gateway.refusals, ["no gateway would be left"]);
    }

    /// Writers also use a draining disk, and the destination of a slot whose disk is lost.
    #[test]
    fn a_node_can_be_stopped_beside_disks_that_still_take_writes() {
        let mut map = cluster(4, 3, Profile::RS_1_2);
        let all: BTreeSet<NodeId> = (1..=4).map(NodeId).collect();
        let refusals = |map: &ClusterMap| CanStop::judge(&report(), map, &all, NodeId(2)).refusals;
        set(&mut map, 3, DiskState::Draining);
        assert_eq!(refusals(&map), Vec::<String>::new());
        set(&mut map, 3, DiskState::Dead);
        assert_eq!(refusals(&map), ["no placement group would take writes"]);
        map.groups.get_mut(&PgId(1)).unwrap().moving = Some((Slot(2), DiskId(4)));
        assert_eq!(refusals(&map), Vec::<String>::new());
    }

    #[test]
    fn a_node_can_be_stopped_although_its_own_disk_has_failed() {
        let (map, mut report) = (cluster(3, 3, Profile::RS_1_2), report());
        let (disk, reason) = (DiskId(3).to_string(), String::new());
        report.silent.push(SilentDisk { disk, node: NodeId(3), reason });
        report.shards.unknown = 1;
        assert!(CanStop::judge(&report, &map, &(1..=3).map(NodeId).collect(), NodeId(3)).can());
    }

    #[test]
    fn an_offline_disk_of_a_running_node_takes_no_writes() {
        let (map, mut report) = (cluster(3, 3, Profile::RS_1_2), report());
        let (disk, reason) = (DiskId(3).to_string(), String::new());
        report.silent.push(SilentDisk { disk, node: NodeId(3), reason });
        let verdict = CanStop::judge(&report, &map, &(1..=3).map(NodeId).collect(), NodeId(2));
        assert_eq!(verdict.refusals, ["no placement group would take writes"]);
    }

    /// L1: a day-old report may be reused if audits take hours, but a disk may have been lost
    /// since.
    #[test]
    fn l1_a_count_of_before_a_disk_was_lost_says_of_no_node_that_it_can_be_stopped() {
        let mut map = two_disk_nodes(&["a", "b", "c", "d"]);
        put_group(&mut map, Profile::RS_2_1, &[10, 20, 30]);
        let status = |disk: &DiskId| {
            let disk = disk.0.to_be_bytes().to_vec().into();
            DiskStatus { disk, ..DiskStatus::default() }
        };
        let disks = map.disks.keys().map(status).collect();
        let mut overview =
            Overview { map, nodes: vec![PingReply { disks, ..PingReply::default() }] };
        let is_needed = |overview: &Overview| {
            [1, 4].map(|node| CanStop::needs_new_count(overview, NodeId(node)))
        };
        assert_eq!(is_needed(&overview), [false, false]);
        overview.nodes[0].disks[2].silent = true;
        assert_eq!(is_needed(&overview), [true, false], "disk 20 does not answer");
        overview.nodes[0].disks[2].silent = false;
        set(&mut overview.map, 20, DiskState::Dead);
        assert_eq!(is_needed(&overview), [true, false], "it is not rebuilt yet");
    }

    #[test]
    fn what_would_be_unreadable_or_unwritable_is_said() {
        let map = cluster(3, 3, Profile::RS_1_2);
        let two: BTreeSet<NodeId> = [1, 2].map(NodeId).into();
        let mut report = report();
        report.without_majority.push(NodeId(2));
        let node = NodeId(2);
        let count = Count { objects: 3, bytes: 9 };
        report.durability.with_stopped.entry(node).or_default().insert(-1, count);
        let verdict = CanStop::judge(&report, &map, &two, node);
        assert_eq!(verdict.refusals.len(), 3, "{verdict:?}");
        assert!(verdict.refusals[0].starts_with("3 objects (9 bytes)"));
    }
}

//! Runs the placement planners on the map of a simulated cluster, for their results or their CPU time.

use anyhow::{Context, Result, bail, ensure};
use ashlar_placement::{
    MoveLimits, Reach, ReplicaNode, ReplicaNodeState, ReplicaStep, Settings, extend, plan_replicas,
    schedule,
};
use ashlar_types::{ClusterMap, Disk, DiskId, Node, NodeId, RangeReplicas, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ranges, in the same order, once the replica planner has nothing left to move.
pub(super) fn balanced(
    map: &ClusterMap,
    mut ranges: Vec<RangeReplicas>,
    count: usize,
) -> Result<Vec<RangeReplicas>> {
    let mut nodes = BTreeMap::new();
    for node in map.nodes.values().filter(|node| node.roles.contains(&Role::Meta)) {
        nodes.insert(
            node.id,
            ReplicaNode { zone: node.zone.clone(), state: ReplicaNodeState::Well },
        );
    }
    for held in &mut ranges {
        held.range.voters = held.wanted();
        held.moving = None;
    }
    for _ in 0..10 * count * ranges.len() {
        let steps = plan_replicas(&nodes, &ranges, count, &BTreeMap::new());
        if steps.is_empty() {
            return Ok(ranges);
        }
        for step in steps {
            let ReplicaStep::Begin(voters, step) = step else { bail!("a move was cancelled") };
            let held = ranges.iter_mut().find(|held| held.range.id == step.range);
            held.context("an unknown range was moved")?.range.voters = step.done_to(&voters);
        }
    }
    bail!("the replica planner does not converge")
}

/// Milliseconds to compute all placement groups.
pub(super) fn first(map: &ClusterMap) -> Result<f64> {
    let empty = ClusterMap { groups: BTreeMap::new(), wide: None, ..map.clone() };
    let began = cpu_ms();
    ensure!(extend(&empty, &Settings::default()).is_some(), "no placement was planned");
    Ok(cpu_ms() - began)
}

/// Milliseconds for one round of the mover after a tenth more nodes have joined. It plans all moves.
pub(super) fn expansion(map: &ClusterMap) -> Result<f64> {
    let mut grown = map.clone();
    for model in map.nodes.values().take(map.nodes.len().div_ceil(10)) {
        let node = NodeId(!model.id.0);
        grown.nodes.insert(node, Node { id: node, ..model.clone() });
        for disk in map.disks.values().filter(|disk| disk.node == model.id) {
            let id = DiskId(!disk.id.0);
            grown.disks.insert(id, Disk { id, node, ..disk.clone() });
        }
    }
    let began = cpu_ms();
    ensure!(!schedule(&grown, MoveLimits::default(), &AllOnline).is_empty(), "no move was planned");
    Ok(cpu_ms() - began)
}

struct AllOnline;

impl Reach for AllOnline {
    fn is_there(&self, _: DiskId) -> bool {
        true
    }

    fn takes(&self, _: DiskId) -> bool {
        true
    }
}

/// This thread's CPU time, or NaN if the system does not report it. The usual clocks are frozen in this process.
fn cpu_ms() -> f64 {
    // The kernel updates the figure at a context switch.
    std::thread::sleep(Duration::from_millis(1));
    let line = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = line.split(' ').next().and_then(|field| field.parse().ok());
    nanoseconds.unwrap_or(f64::NAN) / 1e6
}

//! R4 (`docs/internals/invariants.md`): replicas with the same applied index have the same state
//! hash. After the last write, all replicas must also reach the same index.
//!
//! Nodes compare their hashes themselves and resync a diverged replica. That could hide a
//! violation, so any divergence that a node detects during the run is a finding too.

use super::{Standing, standings};
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_types::RangeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long followers may lag, and replica moves may take, after the last write.
const LAG_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A node number, with its replica's applied index and state hash.
type ReplicaHash = (usize, Option<(u64, u128)>);

/// Records a finding for each node that has detected a diverged replica.
pub(crate) fn look_for_diverged(world: &World, recorder: &Recorder) {
    for index in 0..world.count() {
        let distrusted = |node: &RunningNode| node.meta().map(|meta| meta.distrusted());
        let found = world.look(index, |machine| machine.node().and_then(distrusted)).flatten();
        if found.is_some_and(|found| found > 0) {
            let what =
                format!("node-{} found that its state was not that of the others", index + 1);
            recorder.find("R4", what);
        }
    }
}

/// Waits until all replicas of each range are at one index, comparing hashes whenever indexes
/// match.
pub(crate) async fn check(world: &World, recorder: &Recorder, options: &Options) {
    let mut lag = String::new();
    for _ in 0..LAG_MAX.as_millis() / LOOK_EVERY.as_millis() {
        look_for_diverged(world, recorder);
        let ranges = said(world);
        for (range, replicas) in &ranges {
            compare(recorder, *range, replicas);
        }
        let all = standings(world);
        match behind(&ranges, |range| expected_replicas(options, &all, range)) {
            None => return recorder.note(&format!("replicas agree: {ranges:?}")),
            Some(who) => lag = who,
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    recorder.find("R4", format!("not at one index {LAG_MAX:?} after the last write: {lag}"));
}

/// The initial number of voters, or five for a range that has grown to match the profile.
pub(super) fn expected_replicas(options: &Options, all: &[Standing], range: RangeId) -> usize {
    let has_five = all.iter().any(|(_, group)| group.range == range && group.voters.len() == 5);
    if has_five && options.voters_follow_profile() { 5 } else { options.voters.into() }
}

fn said(world: &World) -> BTreeMap<RangeId, Vec<ReplicaHash>> {
    let mut ranges: BTreeMap<RangeId, Vec<ReplicaHash>> = BTreeMap::new();
    for (node, group) in standings(world) {
        ranges.entry(group.range).or_default().push((node, group.state_hash));
    }
    ranges
}

fn compare(recorder: &Recorder, range: RangeId, replicas: &[ReplicaHash]) {
    let mut hashes: BTreeMap<u64, (usize, u128)> = BTreeMap::new();
    for (node, said) in replicas {
        let Some((applied, hash)) = said else { continue };
        let (first, other) = *hashes.entry(*applied).or_insert((*node, *hash));
        if other != *hash {
            let what = format!("{range} at {applied}: node-{first} and node-{node} differ");
            recorder.find("R4", what);
        }
    }
}

/// Describes a range whose replicas are at different indexes, or are too few or too many.
fn behind(
    ranges: &BTreeMap<RangeId, Vec<ReplicaHash>>,
    voters: impl Fn(RangeId) -> usize,
) -> Option<String> {
    let differ = |range: RangeId, replicas: &[ReplicaHash]| {
        if replicas.len() != voters(range) {
            return true;
        }
        let mut applied = replicas.iter().map(|(_, said)| said.map(|(applied, _)| applied));
        let first = applied.next().flatten();
        first.is_none() || applied.any(|other| other != first)
    };
    let (range, replicas) = ranges.iter().find(|(range, replicas)| differ(**range, replicas))?;
    Some(format!("{range}: {replicas:?}"))
}

//! The `availability` schedule: one fault at a time, and how long each interrupts reads and writes.
//!
//! Each gateway has its own probes, because a working gateway would hide a stalled one. The cluster has one data range, so a fault
//! can be aimed at the leader that serves the probes. Every fault leaves both gateways a path to a majority of the voters.

use crate::cluster::Cluster;
use crate::desk::Desk;
use crate::fault::{Atlas, Kind};
use crate::report::Table;
use crate::schedule;
use anyhow::{Context, Result, ensure};
use ashlar_check::{Action, Operation};
use ashlar_load::Outcome;
use ashlar_record::Recorder;
use ashlar_types::Role;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const NODE_FAULTS: [Kind; 7] = [
    Kind::Kill,
    Kind::Pause,
    Kind::PowerCut,
    Kind::Isolate,
    Kind::OneWay,
    Kind::Freeze,
    Kind::Throttle,
];
/// The pause between two requests of a probe, and so the smallest gap.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// The node that a fault strikes.
#[derive(Clone, Copy)]
enum Target {
    Leader,
    Follower,
    RootLeader,
    DataNode,
}

impl Target {
    fn name(self) -> &'static str {
        match self {
            Self::Leader => "range leader",
            Self::Follower => "range follower",
            Self::RootLeader => "root leader",
            Self::DataNode => "data node",
        }
    }

    async fn find(self, cluster: &Cluster) -> Result<usize> {
        let leader = Desk::at(&cluster.nodes[0]).leader(matches!(self, Self::RootLeader)).await?;
        let found = cluster.nodes.iter().position(|node| match self {
            Self::Leader | Self::RootLeader => node.name() == leader,
            Self::Follower => node.config.has(Role::Meta) && node.name() != leader,
            Self::DataNode => node.config.roles == [Role::Data],
        });
        found.with_context(|| format!("the cluster has no {}", self.name()))
    }
}

/// A client that repeats one request through one gateway.
#[derive(Clone, Copy)]
enum Probe {
    Read,
    InlineWrite,
    ShardedWrite,
}

impl Probe {
    const ALL: [Self; 3] = [Self::Read, Self::InlineWrite, Self::ShardedWrite];

    fn key(self) -> &'static str {
        match self {
            Self::Read => "gap-read",
            Self::InlineWrite => "gap-inline",
            Self::ShardedWrite => "gap-sharded",
        }
    }

    /// The results go into the history.
    async fn run(self, client: Recorder, is_over: Arc<AtomicBool>) {
        while !is_over.load(Ordering::Relaxed) {
            match self {
                Self::Read => drop(client.get(self.key()).await),
                Self::InlineWrite => drop(client.put_small(self.key()).await),
                Self::ShardedWrite => drop(client.put_large(self.key()).await),
            }
            tokio::time::sleep(PROBE_PAUSE).await;
        }
    }

    /// The longest time between two successes at one gateway that overlaps `from..to`. `None` if a gateway never succeeds again.
    fn gap(self, operations: &[Operation], from: u64, to: u64) -> Option<Duration> {
        let mut successes: BTreeMap<Option<u64>, Vec<u64>> = BTreeMap::new();
        for request in operations.iter().filter(|one| one.action.key() == Some(self.key())) {
            let at = request.told_us.filter(|_| request.end == ashlar_check::Kind::Ok);
            successes.entry(request.gateway).or_default().extend(at);
        }
        let gaps = successes.values().map(|times| longest_gap(times, from, to));
        gaps.collect::<Option<Vec<_>>>()?.into_iter().max().map(Duration::from_micros)
    }
}

/// Injects those of its faults that are in `kinds`, for at most `length`. Returns their number.
pub(crate) async fn play(
    kinds: &[Kind],
    cluster: &mut Cluster,
    recorder: &Recorder,
    seed: u64,
    length: Duration,
) -> Result<usize> {
    let stored = recorder.put_large(Probe::Read.key()).await;
    ensure!(stored == Outcome::Applied, "cannot write to the healthy cluster");
    // Tasks of their own, because injecting a fault can block this one.
    let (is_over, mut probes) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for probe in Probe::ALL {
        for client in recorder.one_at_each_gateway() {
            probes.spawn(probe.run(client, is_over.clone()));
        }
    }
    let (began, atlas, mut count) = (Instant::now(), Atlas::new(seed), 0);
    tokio::time::sleep(schedule::CALM).await;
    for (kind, target) in cases().filter(|(kind, _)| kinds.contains(kind)) {
        if began.elapsed() >= length {
            break;
        }
        let node = target.find(cluster).await?;
        let name = format!("{} ({})", cluster.nodes[node].name(), target.name());
        let struck = schedule::one(kind, &[node], &name, &atlas, cluster, recorder).await;
        struck.with_context(|| format!("{} of {name}", kind.name()))?;
        tokio::time::sleep(schedule::CALM).await;
        count += 1;
    }
    is_over.store(true, Ordering::Relaxed);
    probes.join_all().await;
    Ok(count)
}

/// The gaps of each fault in the history.
pub(crate) fn table(operations: &[Operation]) -> Table {
    let rows = operations.iter().filter_map(|strike| {
        let Action::Fault(fault) = &strike.action else { return None };
        let (from, to) = (strike.invoked_us, strike.told_us?);
        let gaps = Probe::ALL.map(|probe| match probe.gap(operations, from, to) {
            Some(gap) => format!("{:.2} s", gap.as_secs_f64()),
            None => "no recovery".to_owned(),
        });
        Some([fault.fault.clone(), fault.target.clone()].into_iter().chain(gaps).collect())
    });
    Table {
        title: "Longest gap at any gateway".to_owned(),
        heads: ["fault", "target", "GET 2.5 MB", "PUT 100 B", "PUT 2.5 MB"]
            .map(str::to_owned)
            .into(),
        rows: rows.collect(),
    }
}

/// There is no ring, because it separates all three voters of this cluster.
fn cases() -> impl Iterator<Item = (Kind, Target)> {
    let bridges = [Target::Leader, Target::Follower].map(|target| (Kind::Bridge, target));
    let targets = [Target::Leader, Target::RootLeader, Target::DataNode];
    let failures =
        NODE_FAULTS.into_iter().flat_map(move |kind| targets.map(|target| (kind, target)));
    bridges.into_iter().chain(failures)
}

/// The longest interval between consecutive `times` that overlaps `from..to`. `None` if the last one has no end.
fn longest_gap(times: &[u64], from: u64, to: u64) -> Option<u64> {
    let (before, rest) = times.split_at(times.partition_point(|&at| at <= from));
    let (mut previous, mut longest) = (before.last().copied().unwrap_or(from), 0);
    for &at in rest {
        (previous, longest) = (at, longest.max(at - previous));
        if at >= to {
            return Some(longest);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_counts_in_full_if_it_overlaps_the_fault() {
        let times = [0, 100, 110, 150, 160, 300];
        assert_eq!(longest_gap(&times, 105, 155), Some(40));
        assert_eq!(longest_gap(&times, 120, 130), Some(40));
        assert_eq!(longest_gap(&times, 105, 170), Some(140));
        assert_eq!(longest_gap(&times, 105, 310), None);
    }
}

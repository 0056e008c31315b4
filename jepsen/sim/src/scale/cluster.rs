//! Builds a large, balanced cluster in little simulated time.
//!
//! Three initial members hold the metadata, and the other nodes join with all roles. A fourth initial member starts last. The
//! first placement waits for it, so it covers every disk and no slot has to move.

use super::planning;
use crate::machines::{Machine, Machines};
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use anyhow::{Context, Result, ensure};
use ashlar_client::Client;
use ashlar_host::{Traffic, Weather};
use ashlar_types::{Epoch, RangeId, ReplicaMove, RootOp, RootOutcome};
use futures::future::{join_all, try_join_all};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const SEED: u64 = 1;
const VOTERS: u8 = 3;
const NODE_LOST_AFTER_SECONDS: u64 = 20;
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(250);
/// For old replicas to close, and for the last changes to reach every node.
const SETTLE: Duration = Duration::from_secs(3);

pub(super) struct Cluster {
    pub(super) world: World,
    /// The first node's client.
    pub(super) client: Client,
}

impl Cluster {
    /// `added` more machines are kept for [`Self::lose_one_and_expand`].
    pub(super) async fn start(nodes: u8, added: u8, disks: usize, ranges: u64) -> Result<Self> {
        let options = Options {
            nodes: VOTERS + 1,
            gateways: VOTERS + 1,
            voters: VOTERS,
            spares: nodes + added - VOTERS - 1,
            disks,
            ranges,
            work: Vec::new(),
            faults: Vec::new(),
            node_lost_after_seconds: NODE_LOST_AFTER_SECONDS,
            snapshot_log_bytes: 64 << 20,
            small_segment_bytes: 256 << 10,
            scrub_cycle_seconds: 86_400,
            weather: Weather::default(),
            ..Options::of(SEED)
        };
        let mut machines = Machines::lay_out(&options)?;
        machines.give_spares_all_roles();
        machines.reserve = added.into();
        let world = World::new(machines, &Recorder::begin());
        world.start_first(VOTERS.into()).await;
        let client = world.client(0).context("the first node did not start")?;
        let cluster = Self { world, client };
        cluster.grow(disks).await?;
        until(async || cluster.world.all_ready().await).await?;
        cluster.spread_replicas().await?;
        until(async || cluster.check_nothing_moves().await).await?;
        Ok(cluster)
    }

    async fn grow(&self, disks: usize) -> Result<()> {
        let (world, last) = (&self.world, usize::from(VOTERS));
        until(async || {
            ensure!(self.client.cluster_time().await? > 0, "there is no cluster time");
            Ok(())
        })
        .await?;
        try_join_all((last + 1..world.count()).map(|index| world.join(index, 0))).await?;
        until(async || {
            let found = self.client.map().disks.len();
            ensure!(found == (world.count() - 1) * disks, "only {found} disks have registered");
            Ok(())
        })
        .await?;
        world.start(last).await;
        Ok(())
    }

    /// Moves all replicas at once to where the balancer would put them in many rounds.
    async fn spread_replicas(&self) -> Result<()> {
        let ranges = self.client.replicas_now().await?.ranges;
        let balanced = planning::balanced(&self.client.map(), ranges.clone(), VOTERS.into())?;
        let moves = ranges.into_iter().zip(balanced).map(|(held, balanced)| {
            let (voters, wanted) = (held.range.voters, balanced.range.voters);
            let from = voters.iter().copied().filter(|node| !wanted.contains(node)).collect();
            let to = wanted.into_iter().filter(|node| !voters.contains(node)).collect();
            self.client.begin_replica_move(voters, ReplicaMove { range: held.range.id, from, to })
        });
        // The root refuses those that are in place, or that the balancer is already moving.
        join_all(moves).await;
        Ok(())
    }

    /// The balancer pauses between its rounds, so one moment without moves does not show that it has finished.
    async fn check_nothing_moves(&self) -> Result<()> {
        let ranges = self.client.replicas_now().await?.ranges;
        let moving = ranges.iter().filter(|held| held.moving.is_some()).count();
        ensure!(moving == 0, "{moving} ranges are moving");
        let map = self.client.map();
        ensure!(map.groups.values().all(|group| group.moving.is_none()), "slots are moving");
        tokio::time::sleep(SETTLE).await;
        ensure!(self.client.replicas_now().await?.ranges == ranges, "replicas have moved");
        Ok(())
    }

    /// Kills the last node that does not lead the root, adds the reserved machines, and waits until all data has moved.
    pub(super) async fn lose_one_and_expand(&self) -> Result<()> {
        let (world, root) = (&self.world, self.root_leader()?);
        let index = (1..world.count()).rfind(|&it| it != root).context("too few nodes")?;
        let lost = world.node_id(index).context("the node has no id")?;
        ensure!(world.kill(index).await, "the node was not running");
        let map = self.client.map();
        let disks: Vec<_> =
            map.disks.values().filter(|disk| disk.node == lost).map(|disk| disk.id).collect();
        self.client.root(RootOp::LoseDisks { base: map.epoch, disks: disks.clone() }).await?;
        try_join_all(std::iter::from_fn(|| world.grow()).map(|new| world.join(new, 0))).await?;
        until(async || {
            let map = self.client.map();
            let homes: BTreeSet<_> = map.groups.values().flat_map(|group| &group.homes).collect();
            ensure!(disks.iter().all(|disk| !homes.contains(disk)), "a lost disk has slots");
            ensure!(homes.len() == (world.count() - 1) * disks.len(), "a disk has no slots");
            let ranges = self.client.ranges_now().await?;
            let voters: BTreeSet<_> = ranges.iter().flat_map(|range| &range.voters).collect();
            ensure!(!voters.contains(&lost), "the lost node has replicas");
            // One initial member holds no metadata.
            ensure!(voters.len() == world.count() - 2, "a node has no replicas");
            self.check_nothing_moves().await
        })
        .await
    }

    /// Changes both the map and the replica directory without causing work: adds a node without roles, and drains it.
    pub(super) async fn change_topology(&self) -> Result<()> {
        let token = [1; 32];
        self.client.root(RootOp::IssueToken { hash: token, expires_ms: u64::MAX }).await?;
        let [name, zone, address] = ["new", "zone-1", "127.0.0.250:7400"].map(str::to_owned);
        let join = RootOp::Join { token, now_ms: 0, name, zone, address, roles: Vec::new() };
        let RootOutcome::Joined(node) = self.client.root(join).await? else {
            anyhow::bail!("the node did not join");
        };
        self.client.root(RootOp::DrainReplicas { node, drain: true }).await?;
        Ok(())
    }

    pub(super) fn check_maps_are_newer(&self, than: Epoch) -> Result<()> {
        for index in 0..self.world.count() {
            let epoch = self.world.client(index).map(|client| client.map().epoch);
            ensure!(epoch > Some(than), "node-{} did not receive the new map", index + 1);
        }
        Ok(())
    }

    /// The number of pairs of nodes that share a data range, and therefore exchange heartbeats.
    pub(super) async fn node_pairs(&self) -> Result<usize> {
        let mut pairs = BTreeSet::new();
        let ranges = self.client.ranges_now().await?;
        for range in ranges.iter().filter(|range| range.id != RangeId::ROOT) {
            for &node in &range.voters {
                let later = range.voters.iter().filter(|&&other| other > node);
                pairs.extend(later.map(|&other| (node, other)));
            }
        }
        Ok(pairs.len())
    }

    /// Each machine's traffic since the last call.
    pub(super) fn take_traffic(&self) -> Vec<Traffic> {
        let mut traffic = self.world.fabric().take_traffic();
        let addresses = self.world.addresses().iter();
        addresses.map(|address| traffic.remove(address).unwrap_or_default()).collect()
    }

    pub(super) fn root_leader(&self) -> Result<usize> {
        let leads = |machine: &Machine| Some(machine.node()?.meta()?.leads(RangeId::ROOT));
        (0..self.world.count())
            .find(|&index| self.world.look(index, leads).flatten() == Some(true))
            .context("the root has no leader")
    }

    pub(super) async fn kill(self) {
        join_all((0..self.world.count()).map(|index| self.world.kill(index))).await;
    }
}

async fn until(check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        match check().await {
            Err(_) if began.elapsed() < STEP_TIMEOUT => tokio::time::sleep(POLL).await,
            result => return result,
        }
    }
}

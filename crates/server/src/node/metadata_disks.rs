//! Runs the metadata copies of a node: tells them which disks exist and how many copies the cluster needs, and reports their state.

use crate::config::{NodeConfig, layout};
use crate::copies::{self, Copies, DataDisk, Demand, Files, Located};
use crate::member::kept_map;
use crate::operator::Member;
use crate::periodic::next_round;
use anyhow::{Context, Result};
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_control::worker::runner::Runner;
use ashlar_host::Host;
use ashlar_meta::MetaNode;
use ashlar_node::{DataNode, DiskCondition, DiskReport};
use ashlar_types::{ClusterMap, DiskState, Role};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const COPIES_MAX: usize = 5;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Every so many checks, the log position is recorded, and the copies are balanced even if nothing has changed.
const SLOW_CHECKS: usize = 5;
const SCRUB_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const PEER_TIMEOUT: Duration = Duration::from_secs(15);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Finds the node's metadata. A cluster node that has lost its log starts without one, but only once the cluster is known to work:
/// if the disks of several nodes are merely unmounted, their logs are still needed.
pub(super) async fn locate(host: &mut Host, config: &mut NodeConfig) -> Result<Arc<Copies>> {
    let mut logged = None;
    loop {
        let files = match Copies::locate(host, config).await? {
            Located::Ready(copies) => return Ok(copies),
            Located::LogLost(files) => files,
        };
        if !config.has(Role::Meta) || has_quorum(host, config, &files).await? {
            let dir = copies::reset(host, config).await?;
            tracing::warn!(dir = %dir.display(), "this node has lost its metadata; rebuilding it from the other nodes");
            continue;
        }
        if logged.is_none_or(|at| host.clock.now() - at >= LOG_INTERVAL) {
            logged = Some(host.clock.now());
            tracing::warn!(
                "this node has lost its metadata and waits for a quorum of the other nodes. If a disk is not mounted, mount it. If most metadata nodes have lost theirs, stop all nodes and run `ashlar recover`"
            );
        }
        host.clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Whether every range in which this node votes has a leader without it.
async fn has_quorum(host: &Host, config: &NodeConfig, files: &Files) -> Result<bool> {
    let file = |name: &str| {
        files.get(name).cloned().with_context(|| format!("the node record lacks {name}"))
    };
    let security = copies::security(config, &config.meta.master_key.keys.open_all(files)?)?;
    let members: BTreeMap<u64, String> =
        serde_json::from_str(&file("members.json").unwrap_or_default()).unwrap_or_default();
    let mut addresses: BTreeSet<String> =
        serde_json::from_str(&file("seeds.json").unwrap_or_default()).unwrap_or_default();
    addresses.extend(members.into_values());
    addresses.extend(
        config.founding.iter().flat_map(|list| &list.nodes).map(|node| node.address.clone()),
    );
    addresses.extend(
        crate::peers::protocol::Peers::of(host, config)?
            .into_iter()
            .flat_map(|peers| peers.addresses),
    );
    let node = serde_json::from_str::<crate::identity::Identity>(&file("identity.json")?)?.node();
    let ask = |address: &String| {
        let member = Member::at(host, address, &security);
        async move {
            let Ok((directory, leaders)) = member.replicas_and_leaders().await else {
                return false;
            };
            let mut own = directory.ranges.iter().filter(|one| one.range.voters.contains(&node));
            own.all(|one| leaders.get(&one.range.id).is_some_and(|leader| *leader != node))
        }
    };
    let answers =
        addresses.iter().map(ask).collect::<FuturesUnordered<_>>().any(std::future::ready);
    Ok(host.clock.timeout(PEER_TIMEOUT, answers).await.unwrap_or(false))
}

/// Creates the copies that the node needs before it accepts a write.
pub(super) async fn attach(
    host: &Host,
    config: &NodeConfig,
    enrolled: &super::enrolment::Enrolled,
    data: &DataNode,
    copies: Arc<Copies>,
) -> Result<()> {
    let (disk, cluster) = (host.disk.clone(), enrolled.identity.cluster);
    let dirs: Vec<_> = data.stores().values().map(|store| store.dir().to_owned()).collect();
    let map = host
        .tasks
        .run_blocking(move || kept_map::newest_in(&*disk, &dirs, cluster))
        .await
        .unwrap_or_default();
    let founders = enrolled
        .founding
        .as_ref()
        .map(|list| list.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).count());
    let has_enough_nodes = if map.nodes.is_empty() {
        founders.is_none_or(|count| count >= 3)
    } else {
        has_enough_nodes(&map)
    };
    let is_replicated =
        copies.is_replicated().unwrap_or_else(|| has_enough_nodes || !config.has(Role::Meta));
    let mut demand = demand(config, &map, data, has_enough_nodes && is_replicated);
    // The stored map may predate a drain that the node record knows of.
    demand
        .disks
        .iter_mut()
        .for_each(|disk| disk.is_leaving = disk.is_leaving.filter(|is_leaving| *is_leaving));
    host.tasks
        .run_blocking(move || copies.attach(&demand, is_replicated))
        .await
        .context("cannot write the node record")
}

fn has_enough_nodes(map: &ClusterMap) -> bool {
    map.nodes.values().filter(|node| node.roles.contains(&Role::Meta)).count() >= 3
}

fn demand(config: &NodeConfig, map: &ClusterMap, data: &DataNode, is_redundant: bool) -> Demand {
    let describe = |report: DiskReport| {
        let state = report.disk.and_then(|id| map.disks.get(&id)).map(|disk| disk.state);
        DataDisk {
            dir: layout::absolute(&report.dir),
            id: report.disk,
            is_open: matches!(report.condition, DiskCondition::Serving | DiskCondition::Suspect(_)),
            is_leaving: state.map(|state| {
                matches!(state, DiskState::Draining | DiskState::Dead | DiskState::Removed)
            }),
        }
    };
    let disks: Vec<DataDisk> = data.disk_reports().into_iter().map(describe).collect();
    let configured = config.profile().ok().flatten();
    let parity = map
        .wide
        .iter()
        .chain(map.profiles.values())
        .chain(
            map.groups
                .values()
                .filter(|it| it.open && it.id.device().is_some())
                .map(|it| &it.profile),
        )
        .chain(&configured)
        .map(|profile| usize::from(profile.parity))
        .max();
    // Before the first placement, assume the default profile for this many disks.
    let parity = parity.unwrap_or(if disks.len() < 4 { 1 } else { 2 });
    let is_copied = config.meta.mirror && config.has(Role::Meta) && !is_redundant;
    Demand {
        disks,
        copies: if is_copied { (parity + 1).clamp(2, COPIES_MAX) } else { 1 },
        is_ready: false,
    }
}

pub(super) struct MetadataDisks {
    pub(super) host: Host,
    pub(super) config: NodeConfig,
    pub(super) copies: Arc<Copies>,
    pub(super) client: Client,
    pub(super) data: Arc<DataNode>,
    pub(super) meta: Option<Arc<MetaNode>>,
    pub(super) readiness: Readiness,
}

impl MetadataDisks {
    pub(super) fn start(self, runner: &mut Runner) {
        let data = self.data.clone();
        runner.spawn("probe the disks", async move { data.probe_disks().await });
        if let Some(meta) = self.meta.clone() {
            let watch =
                super::commit_watch::run(self.host.clock.clone(), meta, self.readiness.clone());
            runner.spawn("report stalled commits", watch);
        }
        let shared = Arc::new(self);
        runner.spawn_graceful("probe the metadata copies", shared.clone().probe());
        runner.spawn_graceful("balance the metadata copies", shared.clone().balance());
        runner.spawn("scrub the metadata copies", shared.scrub());
    }

    async fn probe(self: Arc<Self>) {
        let mut lost = None;
        for check in 0_usize.. {
            let is_running = self.wait().await;
            // A lost file must be found again in every round, and none may be overlooked at a stop.
            let probe = match is_running && lost.is_none() {
                true => self.blocking(move |copies| copies.probe_some(check)).await,
                false => self.blocking(Copies::probe).await,
            };
            lost = probe.flatten();
            if let Some(is_replicated) = self.is_replicated().filter(|_| is_running)
                && self.copies.try_is_replicated() != Some(is_replicated)
            {
                self.blocking(move |copies| copies.record_replicated(is_replicated)).await;
            }
            let end = self.meta.as_ref().and_then(|meta| meta.log_end());
            if let Some(end) = end.filter(|_| !is_running || check.is_multiple_of(SLOW_CHECKS)) {
                self.blocking(move |copies| copies.record_log_end(end)).await;
            }
            if !is_running {
                return;
            }
            if self.meta.as_ref().is_some_and(|meta| !meta.damaged().is_empty()) {
                self.copies.restart_if_repaired();
            }
            let loss = lost.as_ref().map(|file| {
                format!(
                    "{} is missing from the only copy: stop the node and run `ashlar recover`",
                    file.display()
                )
            });
            let demand = self.demand().await;
            self.readiness.remark("metadata copies", loss.or_else(|| self.problem(&demand?)));
            metrics::gauge!("ashlar_metadata_copies").set(self.copies.count() as f64);
        }
    }

    fn problem(&self, demand: &Demand) -> Option<String> {
        if let Some(dir) = self
            .copies
            .leaving_copy()
            .filter(|_| self.meta.as_ref().is_some_and(|meta| !meta.holds().is_empty()))
        {
            return Some(format!(
                "the metadata is still in {}, so that disk must stay attached",
                dir.display()
            ));
        }
        let staying = demand
            .disks
            .iter()
            .filter(|disk| disk.is_leaving != Some(true) && disk.id.is_some())
            .count();
        let (count, wanted) = (self.copies.count(), demand.copies.min(staying));
        (count < wanted)
            .then(|| format!("the metadata is on {count} of the {wanted} disks that it needs"))
    }

    async fn balance(self: Arc<Self>) {
        let (mut last, mut check) = (None, 0_usize);
        while self.wait().await {
            check += 1;
            let Some(demand) = self.demand().await else { continue };
            let now = Some((demand.clone(), self.copies.count()));
            if now != last || check.is_multiple_of(SLOW_CHECKS) {
                self.blocking(move |copies| copies.balance(&demand)).await;
                last = now;
            }
        }
    }

    /// Takes at most a tenth of the time.
    async fn scrub(self: Arc<Self>) {
        let clock = &self.host.clock;
        loop {
            for name in self.copies.verifiable_files() {
                let began = clock.now();
                self.blocking(move |copies| copies.verify(&name)).await;
                clock.sleep(9 * (clock.now() - began)).await;
            }
            clock.sleep(SCRUB_INTERVAL).await;
        }
    }

    /// `None` until the cluster map is known.
    async fn demand(&self) -> Option<Demand> {
        let map = Some(self.client.map()).filter(|map| !map.nodes.is_empty())?;
        let is_replicated = match self.copies.try_is_replicated() {
            Some(is_replicated) => is_replicated,
            None => self.blocking(|copies| Ok(copies.is_replicated())).await??,
        };
        let demand =
            demand(&self.config, &map, &self.data, is_replicated && has_enough_nodes(&map));
        Some(Demand { is_ready: self.is_ready(), ..demand })
    }

    fn is_ready(&self) -> bool {
        self.readiness.is_ready_except(crate::api::provision::CONDITION)
            && self.meta.as_ref().is_none_or(|meta| meta.damaged().is_empty())
    }

    /// Whether every range can do without this node; `None` if that is not known yet.
    fn is_replicated(&self) -> Option<bool> {
        let Some(meta) = &self.meta else { return Some(true) };
        let map = self.client.map();
        // A range of three has two voters while the third resyncs.
        let voters_min = if map.nodes.is_empty() || has_enough_nodes(&map) { 2 } else { 3 };
        let fewest = meta.fewest_voters();
        // A stopping node runs none of its replicas, which says nothing about who needs them.
        if fewest.is_none() && meta.status().is_empty() && !meta.holds().is_empty() {
            return None;
        }
        let is_needed = fewest.is_some_and(|voters| voters < voters_min);
        (is_needed || self.is_ready()).then_some(!is_needed)
    }

    /// Returns false when the node stops.
    async fn wait(&self) -> bool {
        next_round(&self.host, CHECK_INTERVAL).await
    }

    /// An error either halts the copies, which ends the node, or is retried by the next check.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Copies) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let copies = self.copies.clone();
        let result = self.host.tasks.run_at_disk(move || work(&copies)).await;
        result
            .inspect_err(|error| tracing::debug!(%error, "cannot update the metadata copies"))
            .ok()
    }
}

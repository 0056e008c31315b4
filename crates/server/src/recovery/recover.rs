//! `ashlar recover`: rebuilds lost metadata from the surviving disks (`docs/internals/backup.md`).
//!
//! [`plan`] only reads. [`Plan::execute`] first sets the metadata of all given nodes aside and then restores to one of them.
//! Whatever is set aside remains a source, so an interrupted run can be repeated.

mod exchange;
mod nodes;
mod redo;
pub(crate) mod source_index;

pub use ashlar_meta::salvage::{Installed, Salvage, SalvagedRange};
pub use nodes::{directories_of, group_directories};

use crate::config::NodeConfig;
use crate::copies::{self, returned};
use crate::member::kept_map;
use crate::operator::node_named;
use crate::recovery::backup::{nobody_answers, verify};
use crate::recovery::hold_copies;
use anyhow::{Context, Result, bail, ensure};
use ashlar_auth::extends_keyring;
use ashlar_gateway::GatewayConfig;
use ashlar_host::Host;
use ashlar_meta::RestoreTo;
use ashlar_meta::salvage::{Locations, Sources};
use ashlar_types::holds::HoldKind;
use ashlar_types::{ClusterMap, DiskId, DiskState, Epoch, NodeId, Role, bug};
use exchange::Exchange;
use nodes::Nodes;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The operator's input.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Request {
    /// The nodes whose disks are on this machine.
    pub nodes: Vec<NodeConfig>,
    /// Backups to consider as well.
    pub backups: Vec<PathBuf>,
    /// A directory that collects the metadata of several machines.
    pub exchange: Option<PathBuf>,
    /// The nodes, by ID or name, that take no part.
    pub without: Vec<String>,
    /// Whether to continue with empty ranges in place of those that have no source.
    pub accept_loss: bool,
    /// Redo a recovery: discard everything after this restore generation.
    pub from_generation: Option<u64>,
}

/// The change that a plan makes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// None: every range has a quorum.
    Nothing,
    /// Every range has a quorum without these nodes, whose unusable metadata is set aside so that they resync.
    Resync(BTreeSet<NodeId>),
    /// The metadata is copied to the exchange directory and set aside. The command must run next on these nodes.
    Contribute(BTreeSet<NodeId>),
    /// All metadata is set aside, and the salvaged ranges are restored to this node.
    Restore(NodeId),
    /// None, for this reason.
    Refuse(String),
}

/// What was found, and what [`Plan::execute`] would do.
pub struct Plan {
    /// The change.
    pub action: Action,
    /// The newest state of each range; `None` if the cluster is serving or the root has no source.
    pub salvage: Option<Salvage>,
    /// The metadata nodes whose disks were not examined.
    pub absent: BTreeSet<NodeId>,
    /// The files and directories that were skipped, with reasons.
    pub problems: Vec<String>,
    request: Request,
    nodes: Nodes,
    map: Option<ClusterMap>,
    exchange: Option<Exchange>,
}

/// Finds and verifies the surviving metadata. Blocks, and changes nothing.
pub async fn plan(host: &Host, request: Request) -> Result<Plan> {
    for dir in &request.backups {
        verify(host, dir).await?;
    }
    let (nodes, problems) = Nodes::survey(host, &request.nodes).await?;
    let map = kept_map::newest_in(&*host.disk, &nodes.map_directories(), nodes.cluster);
    let (action, absent) = (Action::Nothing, BTreeSet::new());
    let mut plan =
        Plan { action, salvage: None, absent, problems, request, nodes, map, exchange: None };
    plan.action = Box::pin(plan.decide(host)).await?;
    plan.problems.sort();
    plan.problems.dedup();
    Ok(plan)
}

impl Plan {
    /// The disks of the given nodes that were not found, and may hold newer metadata. Blocks.
    pub fn absent_disks(&self, host: &Host) -> Vec<(NodeId, DiskId)> {
        self.map.iter().flat_map(|map| self.nodes.absent_disks(host, map)).collect()
    }

    /// The configured node directories that are missing, empty or unreadable, and may hold newer metadata. Blocks.
    pub fn absent_directories(&self, host: &Host) -> Vec<(NodeId, PathBuf)> {
        let dirs = self.nodes.by_id.iter().map(|(&id, node)| (id, node.config.dir.clone()));
        dirs.filter(|(_, dir)| {
            host.disk.list(dir).unwrap_or_default().iter().all(|path| path.ends_with("lost+found"))
        })
        .collect()
    }

    /// Whether this plan returns to a restore generation whose data no hold is known to have kept.
    pub fn lacks_hold(&self) -> bool {
        self.request.from_generation.zip(self.salvage.as_ref()).is_some_and(|(from, salvage)| {
            from < ClusterMap::restorations_at(self.reached())
                && !salvage.holds.covers_generation(from)
        })
    }

    /// Whether a redone recovery returns to an earlier cluster map, which may not locate the data of later backups without a hold. Blocks.
    pub fn reverts_placement(&self, host: &Host) -> bool {
        matches!(self.map_to_restore(host), Ok(Some(map)) if map.epoch < self.reached())
    }

    /// The configured node directories that are not in use, each with the directory that takes its place. Blocks.
    pub fn relocated_directories(&self, host: &Host) -> Vec<(PathBuf, PathBuf)> {
        let configs = self.nodes.by_id.values().map(|node| &node.config);
        let pairs = configs.map(|one| (one.dir.clone(), copies::node_directory(host, one)));
        pairs.filter(|(configured, used)| configured != used).collect()
    }

    /// Carries out the action. Returns `None` unless that is a restore.
    pub async fn execute(&self, host: &Host) -> Result<Option<Installed>> {
        match &self.action {
            Action::Nothing => {}
            Action::Refuse(reason) => bail!("{reason}"),
            Action::Resync(nodes) => {
                for node in nodes {
                    self.nodes.by_id[node].reset(host).await?;
                }
            }
            Action::Contribute(_) => {
                self.check_stopped(host).await?;
                let exchange = self.exchange.as_ref().context("--exchange is not set")?;
                for (&id, node) in &self.nodes.by_id {
                    if node.current().is_some() || !exchange.contributors.contains(&id) {
                        exchange.copy(id, node)?;
                    }
                    self.reset(host, id).await?;
                    let identity = copies::survey(host, &node.config).await?.identity;
                    exchange
                        .mark_complete(id, identity.map_or(0, |identity| identity.incarnation))?;
                }
                self.unmark_returned(host);
            }
            Action::Restore(holder) => {
                return Box::pin(self.restore(host, *holder)).await.map(Some);
            }
        }
        Ok(None)
    }

    async fn decide(&mut self, host: &Host) -> Result<Action> {
        let running = self.nodes.running_generation(host, self.map.as_ref()).await;
        if let (Some((generation, true)), None) = (running, self.request.from_generation) {
            let sources = Sources::open(host, self.nodes.cluster, &self.nodes.current_replicas())?;
            if self.nodes.by_id.keys().all(|&id| sources.generation_of(id) <= Some(generation)) {
                return Ok(self.resync(host, &sources, generation).await);
            }
        }
        let sources = self.examine(host)?;
        if let Some((from, salvage)) = self.request.from_generation.zip(self.salvage.as_ref()) {
            let newest = salvage.generation;
            ensure!(from <= newest, "--from-generation {from}: the newest generation is {newest}");
        }
        if let Some(salvage) = self.salvage.as_ref().filter(|salvage| salvage.has_quorum())
            && running.is_none_or(|(generation, _)| generation <= salvage.generation)
        {
            return Ok(self.resync(host, &sources, salvage.generation).await);
        }
        if let Some(dir) = &self.request.exchange {
            let unknown = ClusterMap { cluster: self.nodes.cluster, ..ClusterMap::default() };
            match Exchange::open(
                host,
                dir,
                self.map.as_ref().unwrap_or(&unknown),
                &self.nodes.ids(),
            ) {
                Ok(exchange) => self.exchange = Some(exchange),
                Err(reason) => return Ok(Action::Refuse(format!("{reason:#}"))),
            }
            self.examine(host)?;
        }
        let checked = self.check_stopped(host).await.and_then(|()| self.check_disks(host));
        let action = checked.and_then(|()| self.choose(host));
        Ok(action.unwrap_or_else(|reason| Action::Refuse(format!("{reason:#}"))))
    }

    fn examine(&mut self, host: &Host) -> Result<Sources> {
        let locations = self.locations(&self.nodes)?;
        self.consider(kept_map::newest_in(&*host.disk, &locations.data, self.nodes.cluster));
        let sources = Sources::open(host, self.nodes.cluster, &locations)?;
        self.salvage = sources.plan(self.reached())?;
        if let Some(salvage) = &mut self.salvage {
            let dirs = [self.nodes.map_directories(), locations.data].concat();
            salvage.holds = hold_copies::read_all(&*host.disk, &dirs, self.nodes.cluster);
            if bug!("recovery-replaces-backup-holds") {
                salvage.holds.release(|hold| hold.kind != HoldKind::Recovery);
            }
        }
        self.consider(self.salvage.as_ref().map(|salvage| ClusterMap::clone(&salvage.map)));
        self.problems.extend(sources.problems());
        Ok(sources)
    }

    fn consider(&mut self, map: Option<ClusterMap>) {
        self.map = self.map.take().into_iter().chain(map).max_by_key(|map| map.epoch);
    }

    fn map_to_restore(&self, host: &Host) -> Result<Option<ClusterMap>> {
        let Some(generation) = self.request.from_generation else { return Ok(self.map.clone()) };
        let (dirs, name) = (self.locations(&self.nodes)?.data, format!("cluster-map-{generation}"));
        let maps = dirs.iter().filter_map(|dir| kept_map::read(&*host.disk, &dir.join(&name)).ok());
        let salvage = self.salvage.as_ref().context(NO_ROOT)?;
        let maps = maps.filter(|map| map.cluster == self.nodes.cluster);
        let old = maps.chain([ClusterMap::clone(&salvage.map)]).max_by_key(|map| map.epoch);
        Ok(old.zip(self.map.as_ref()).map(|(old, newest)| {
            let absent = self.nodes.absent_disks(host, &old);
            redo::map(old, newest, &salvage.holds, &absent)
        }))
    }

    fn reached(&self) -> Epoch {
        self.map.as_ref().map_or(Epoch(0), |map| map.epoch)
    }

    fn locations(&self, nodes: &Nodes) -> Result<Locations> {
        let mut locations = nodes.locations();
        locations.generation_max = self.request.from_generation;
        locations.backups.clone_from(&self.request.backups);
        if let Some(exchange) = &self.exchange {
            for node in exchange.contributors.difference(&nodes.ids()) {
                exchange.add_locations(*node, &mut locations)?;
            }
        }
        Ok(locations)
    }

    async fn resync(&self, host: &Host, sources: &Sources, generation: u64) -> Action {
        let mut unusable = BTreeSet::new();
        for (&id, node) in &self.nodes.by_id {
            let mut own = self.nodes.addresses(self.map.as_ref());
            own.retain(|&other, _| other == id);
            // A running node tolerates more lost disks than a start does.
            let cannot_start =
                node.survey.refusal.is_some() && nobody_answers(host, &own).await.is_ok();
            if cannot_start || sources.generation_of(id).is_some_and(|own| own < generation) {
                unusable.insert(id);
            }
        }
        if unusable.is_empty() { Action::Nothing } else { Action::Resync(unusable) }
    }

    /// Decides whether this machine is the one that restores. No two machines may both conclude that it is.
    fn choose(&mut self, host: &Host) -> Result<Action> {
        let (local, excluded) = (self.nodes.ids(), self.excluded()?);
        let eligible = &self.with_role(Role::Meta) - &excluded;
        let holder = eligible.intersection(&local).next().copied();
        self.absent = &self.with_role(Role::Meta) - &local;
        if let Some(exchange) = &self.exchange {
            let done = &exchange.contributors;
            let mut waiting = &eligible | &(&self.with_role(Role::Data) - &excluded);
            waiting.retain(|node| !local.contains(node) && !done.contains(node));
            // The last machine restores. If all have contributed, the first metadata node does.
            if waiting.is_empty() && (holder.is_none() || !done.is_disjoint(&local)) {
                waiting.extend(eligible.first().filter(|first| !local.contains(first)));
            }
            if !waiting.is_empty() {
                return Ok(Action::Contribute(waiting));
            }
            self.absent = &self.absent - done;
        } else if !bug!("recovery-by-a-minority") {
            let others = &eligible - &local;
            ensure!(
                others.is_empty() || 2 * others.len() < eligible.len(),
                minority_advice(&others)
            );
        }
        self.check_coverage()?;
        self.check_held_backups(host)?;
        holder.map(Action::Restore).context(
            "none of these nodes has the role meta: include the directories of one that has",
        )
    }

    /// Disks that have been replaced keep a valid but outdated archive.
    fn check_disks(&self, host: &Host) -> Result<()> {
        let (absent, local) = (self.absent_disks(host), self.nodes.ids());
        let own = self
            .map
            .iter()
            .flat_map(|map| map.disks.values())
            .filter(|disk| local.contains(&disk.node));
        let (retired, used): (Vec<_>, Vec<_>) =
            own.partition(|disk| !matches!(disk.state, DiskState::Healthy | DiskState::Suspect));
        let are_all_absent =
            !used.is_empty() && used.iter().all(|disk| absent.contains(&(disk.node, disk.id)));
        ensure!(
            retired.is_empty()
                || !are_all_absent
                || self.request.accept_loss
                || self.exchange.is_some(),
            "these disks have been drained or removed, so their metadata is outdated: list the disks that replaced them, or pass --accept-loss if those are lost"
        );
        Ok(())
    }

    fn check_coverage(&self) -> Result<()> {
        let missing = self.salvage.as_ref().context(NO_ROOT)?.missing();
        ensure!(
            missing.is_empty() || self.request.accept_loss,
            "found no replica, archive or backup for keys of {}: add more directories or --backup DIR, or pass --accept-loss to give up their objects",
            Vec::from_iter(missing.iter().map(ToString::to_string)).join(", ")
        );
        Ok(())
    }

    fn check_held_backups(&self, host: &Host) -> Result<()> {
        let (Some(generation), Some(salvage), Some(newest)) =
            (self.request.from_generation, &self.salvage, &self.map)
        else {
            return Ok(());
        };
        let names =
            Vec::from_iter(salvage.backups_after(generation).map(|hold| &*hold.name)).join(" ");
        ensure!(
            names.is_empty()
                || self.map_to_restore(host)?.is_some_and(|map| redo::locates_all(&map, newest)),
            "generation {generation} needs its own cluster map, which does not locate the data of these held backups: {names}.\n\
             Start the cluster; if it has no metadata, as after a run with --exchange, first recover without --from-generation. \
             Copy the objects that you need, run `ashlar backup release {names}`, and repeat this command"
        );
        Ok(())
    }

    fn excluded(&self) -> Result<BTreeSet<NodeId>> {
        let map = self.map.as_ref().context(NO_ROOT)?;
        let find = |name: &String| {
            let node = node_named(map, name)?
                .with_context(|| format!("--without: the cluster has no node '{name}'"))?
                .id;
            ensure!(
                !self.nodes.by_id.contains_key(&node),
                "--without names {node}, but its directories are given: omit one or the other"
            );
            Ok(node)
        };
        self.request.without.iter().map(find).collect()
    }

    fn with_role(&self, role: Role) -> BTreeSet<NodeId> {
        let nodes = self.map.iter().flat_map(|map| map.nodes.values());
        nodes.filter(|node| node.roles.contains(&role)).map(|node| node.id).collect()
    }

    async fn check_stopped(&self, host: &Host) -> Result<()> {
        nobody_answers(host, &self.nodes.addresses(self.map.as_ref())).await
    }

    async fn reset(&self, host: &Host, id: NodeId) -> Result<()> {
        let node = &self.nodes.by_id[&id];
        if node.survey.refusal.is_some() || self.with_role(Role::Meta).contains(&id) {
            node.reset(host).await?;
        }
        Ok(())
    }

    async fn restore(&self, host: &Host, holder: NodeId) -> Result<Installed> {
        let (salvage, cluster) = (self.salvage.as_ref().context(NO_ROOT)?, self.nodes.cluster);
        self.check_stopped(host).await?;
        if let Some(exchange) = &self.exchange {
            exchange.mark_restored(holder)?;
        }
        for id in self.nodes.ids().into_iter().filter(|&id| id != holder) {
            self.reset(host, id).await?;
        }
        let node = &self.nodes.by_id[&holder];
        node.discard_unfinished(host);
        let to = RestoreTo {
            node: holder,
            cluster,
            dir: node.reset(host).await?.join("meta"),
            wal_file_bytes: node.config.meta.wal_file_bytes.min(FIRST_LOG_FILE_BYTES),
            kept: self.map_to_restore(host)?,
            reached: self.reached(),
        };
        let (renamed, _) = Nodes::survey(host, &self.request.nodes).await?;
        let mut sources = Sources::open(host, cluster, &self.locations(&renamed)?)?;
        if self.request.from_generation.is_some() {
            let masters = renamed.master_keys(host).await;
            sources.set_keyring_check(move |old, new| extends_keyring(&masters, old, new));
        }
        let installed = sources.install(host, salvage, &to, &GatewayConfig::default().owner).await;
        let installed = installed
            .context("the recovery is unfinished; correct the cause and run the command again")?;
        if let Some(index) = salvage.root_index() {
            source_index::write(&*host.disk, &renamed.map_directories(), index);
        }
        self.unmark_returned(host);
        Ok(installed)
    }

    /// Only a redo uses the metadata of an earlier generation, so other recoveries keep its mark while it is held.
    fn unmark_returned(&self, host: &Host) {
        let Some(salvage) = &self.salvage else { return };
        let newest = ClusterMap::restorations_at(self.reached());
        for dir in self.nodes.map_directories() {
            for generation in returned::generations(&*host.disk, &dir) {
                let held = (generation..=newest).find(|&one| salvage.holds.covers_generation(one));
                if held.is_none() || held == self.request.from_generation {
                    returned::unmark(&*host.disk, &dir, generation);
                }
            }
        }
    }
}

fn minority_advice(others: &BTreeSet<NodeId>) -> String {
    let flags: Vec<_> = others.iter().map(|node| format!("--without {node}")).collect();
    format!(
        "these directories do not belong to a majority of the metadata nodes; nothing was changed.\n\
         - If the other nodes are intact or already recovered, start them. Then start this node, or repeat this command if it cannot join.\n\
         - If their disks are on this machine, list their directories too.\n\
         - If they are on other machines, run the command on each machine in turn with `--exchange DIR`.\n\
         - If their disks are lost, add `{}`. Do this on one machine only.",
        flags.join(" ")
    )
}

/// The restored log holds only a few records per range, and the node starts a new file.
const FIRST_LOG_FILE_BYTES: u64 = 4 << 20;
const NO_ROOT: &str = "found no replica or archive of the root range: add the directories of more disks, or --backup DIR";

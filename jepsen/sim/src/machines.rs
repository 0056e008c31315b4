//! The simulated machines of a run: their layout, their nodes' configuration, and the operations
//! that boot, kill and damage them.

use crate::options::{Fault, Feature, Options, Work};
use anyhow::{Context, Result};
use ashlar::config::{
    AdminConfig, AuditSection, DataSection, Founder, Founding, InternalConfig, JoinConfig,
    MetaSection, NodeConfig, S3Config,
};
use ashlar::identity::{NodeDir, RootKey};
use ashlar::membership::issue_token;
use ashlar::node::RunningNode;
use ashlar_host::{CutStyle, Disk, DiskImage, Fabric, Host, Life, SimDisk, SimHost};
use ashlar_node::DiskCondition;
use ashlar_s3::Backend;
use ashlar_types::{ClusterId, DiskId, NodeId, Role};
use ashlar_wire::Security;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Large enough for three of the largest log entries.
const WAL_FILE_BYTES: u64 = 4 << 20;
const LARGE_SEGMENT_BYTES: u64 = 8 << 20;
/// Two of the largest small segments. The metadata has the same reserve, so that a disk filled with
/// shards soon leaves it short of space too.
const RESERVE_BYTES: u64 = 2 << 20;
/// The number of zones. Machines are assigned to them round-robin.
pub(crate) const ZONES: usize = 3;
/// The last address byte of a cloned machine. There is at most one at a time.
const COPY: u8 = 200;
/// How many data nodes a run can add.
const RESERVE_MACHINES: u8 = 3;
/// Where a node that joins finds its token.
const TOKEN: &str = "/token";
/// The lifetime of a join token, which exceeds that of any run.
const TOKEN_VALID: Duration = Duration::from_secs(24 * 3600);

/// A machine, with its node while that runs.
pub(crate) struct Machine {
    pub(crate) host: SimHost,
    config: NodeConfig,
    /// Whether its node belongs to the cluster. Only members are started automatically.
    is_member: bool,
    /// The ID of its node, once that has started.
    id: Option<NodeId>,
    /// The number of directories created for new disks.
    places: usize,
    /// The process, from the beginning of its start.
    life: Option<(Host, Life)>,
    /// The node, once it has started.
    node: Option<RunningNode>,
}

/// All machines of a cluster, and their network.
pub(crate) struct Machines {
    pub(crate) fabric: Fabric,
    pub(crate) all: Vec<Machine>,
    /// How many of the last machines stay unused until the cluster expands.
    pub(crate) reserve: usize,
}

/// A client's access to a gateway: its backend, and the process in which requests run.
pub(crate) struct Door {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) life: Life,
}

/// A node's process, in which the simulator can run its own tasks.
pub(crate) struct Process {
    pub(crate) host: Host,
    pub(crate) life: Life,
    pub(crate) address: String,
}

impl Process {
    /// Requests a join token from this process's node.
    pub(crate) async fn token(&self) -> Result<String> {
        let (host, address) = (self.host.clone(), self.address.clone());
        let asking =
            async move { issue_token(&host, &address, &Security::Plain, TOKEN_VALID).await };
        self.life.spawn(asking).await?
    }
}

fn address(id: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, id).into()
}

/// The key of the root user of every cluster.
pub(crate) fn root_key() -> RootKey {
    RootKey {
        access_key: "ASHLSIMULATION".to_owned(),
        secret_key: "only in a simulation".to_owned(),
    }
}

impl Machines {
    /// Creates the machines. Their disks hold only the shared root key.
    pub(crate) fn lay_out(options: &Options) -> Result<Self> {
        Self::lay_out_on(Fabric::new(options.seed, options.weather), options)
    }

    /// The same, on a network that other machines may use.
    pub(crate) fn lay_out_on(fabric: Fabric, options: &Options) -> Result<Self> {
        let (founding, root_key) = (founding(options), root_key());
        let mut all = Vec::new();
        for founder in &founding.nodes {
            let id = u8::try_from(founder.id).context("a simulation has few nodes")?;
            let seed = options.seed.wrapping_mul(64).wrapping_add(founder.id);
            let host = SimHost::new(&fabric, address(options.address_offset + id), seed);
            let config = config(options, founder, &founding);
            let (booted, life) = host.boot();
            NodeDir::open(&booted, &config.dir)?.set_root_key(&root_key)?;
            drop((booted, life));
            all.push(Machine::new(host, config, true));
        }
        let expands =
            options.faults.iter().any(|it| matches!(it, Fault::AddNode | Fault::RemoveNode));
        let reserve = if expands { RESERVE_MACHINES } else { 0 };
        for id in options.nodes + 1..=options.nodes + options.spares + reserve {
            let seed = options.seed.wrapping_mul(64).wrapping_add(id.into());
            let host = SimHost::new(&fabric, address(options.address_offset + id), seed);
            let config = spare(options, id, &founding);
            all.push(Machine::new(host, config, false));
        }
        Ok(Self { fabric, all, reserve: reserve.into() })
    }

    /// The nodes that have yet to join get the roles and disks of the first node.
    pub(crate) fn give_spares_all_roles(&mut self) {
        let Some((first, others)) = self.all.split_first_mut() else { return };
        for spare in others.iter_mut().filter(|machine| !machine.is_member) {
            spare.config.roles.clone_from(&first.config.roles);
            spare.config.data.disks.clone_from(&first.config.data.disks);
        }
    }
}

/// The configuration of a node that joins later. A spare holds only metadata, and a reserve machine
/// has data disks.
fn spare(options: &Options, id: u8, founding: &Founding) -> NodeConfig {
    let roles = match (id > options.nodes + options.spares, id.is_multiple_of(2)) {
        (false, _) => vec![Role::Meta],
        (true, false) => vec![Role::Data],
        (true, true) => vec![Role::Data, Role::Meta],
    };
    let founder = Founder { roles, ..founder(options, id) };
    let mut config = config(options, &founder, founding);
    let seed = founding.nodes.first().map_or_else(String::new, |first| first.address.clone());
    let join = JoinConfig { seed, token_file: PathBuf::from(TOKEN) };
    if !config.roles.contains(&Role::Data) {
        config.data.disks.clear();
    }
    NodeConfig { founding: None, join: Some(join), ..config }
}

fn roles(options: &Options, id: u8) -> Vec<Role> {
    let mut roles = vec![Role::Data];
    if id <= options.voters {
        roles.push(Role::Meta);
    }
    if id <= options.gateways {
        roles.push(Role::Gateway);
    }
    roles
}

fn founder(options: &Options, id: u8) -> Founder {
    Founder {
        id: id.into(),
        name: format!("node-{id}"),
        zone: format!("zone-{}", usize::from(id) % ZONES + 1),
        address: format!("{}:7400", address(options.address_offset + id)),
        roles: roles(options, id),
    }
}

fn founding(options: &Options) -> Founding {
    Founding {
        cluster: ClusterId(u128::from(options.seed) | 1 << 64).to_string(),
        nodes: (1..=options.nodes).map(|id| founder(options, id)).collect(),
        ranges: options.ranges,
    }
}

fn config(options: &Options, founder: &Founder, founding: &Founding) -> NodeConfig {
    let address = &founder.address;
    let host = address.split(':').next().unwrap_or_default();
    NodeConfig {
        dir: PathBuf::from("/node"),
        name: Some(founder.name.clone()),
        zone: founder.zone.clone(),
        roles: founder.roles.clone(),
        internal: InternalConfig { listen: address.clone(), advertise: None, tls: false },
        s3: S3Config {
            listen: format!("{host}:9000"),
            identity_grace_seconds: if options.has_strict_revocation() { 0 } else { 300 },
            lifecycle_day_seconds: if options.work.iter().any(Work::has_lifecycle)
                || options.work.contains(&Work::History)
                || options.work.contains(&Work::Runaway)
            {
                1
            } else {
                86_400
            },
            ..S3Config::default()
        },
        admin: AdminConfig { serve: false, ..AdminConfig::default() },
        meta: MetaSection {
            engine: if options.has(Feature::KeptMaps) { "journal" } else { "memory" }.to_owned(),
            wal_file_bytes: WAL_FILE_BYTES,
            snapshot_log_bytes: options.snapshot_log_bytes,
            reserve_bytes: RESERVE_BYTES,
            feed_bytes_max: if options.trims_feeds() { 2 << 10 } else { 128 << 20 },
            replicas: if options.voters_follow_profile() { 0 } else { 3 },
            node_lost_after_seconds: options.node_lost_after_seconds,
            ..MetaSection::default()
        },
        data: DataSection {
            disks: (1..=options.disks).map(|n| PathBuf::from(format!("/disk-{n}"))).collect(),
            small_segment_bytes: options.small_segment_bytes,
            large_segment_bytes: LARGE_SEGMENT_BYTES,
            reserve_bytes: RESERVE_BYTES,
            direct_io: options.work.contains(&Work::Large),
            scrub_cycle_seconds: options.scrub_cycle_seconds,
            recode_cycle_seconds: if options.converts_content() { 10 } else { 600 },
            profile: None,
            ..DataSection::default()
        },
        // A grace period or a limit would hide a wrongly identified orphan from the checkers.
        audit: AuditSection {
            orphan_grace_seconds: 0,
            orphans_max: 1 << 32,
            ..AuditSection::default()
        },
        founding: Some(founding.clone()),
        join: None,
    }
}

impl Machine {
    fn new(host: SimHost, config: NodeConfig, is_member: bool) -> Self {
        Self { host, config, is_member, id: None, places: 0, life: None, node: None }
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn id(&self) -> Option<NodeId> {
        self.id
    }

    pub(crate) fn name(&self) -> String {
        self.config.name()
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.host.address()
    }

    /// A clone of this machine from `image`, with the same node identity and another address.
    pub(crate) fn copy(&self, fabric: &Fabric, image: &DiskImage, seed: u64) -> Self {
        let (address, mut config) = (address(COPY), self.config.clone());
        config.internal.listen = format!("{address}:7400");
        config.s3.listen = format!("{address}:9000");
        let host = SimHost::new(fabric, address, seed);
        host.disk().put_image(Path::new("/"), image);
        Self::new(host, config, true)
    }

    /// Whether a process exists, even if its node is still starting.
    pub(crate) fn is_up(&self) -> bool {
        self.life.is_some()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.is_member
    }

    pub(crate) fn has_joined(&mut self) {
        self.is_member = true;
    }

    /// Switches the machine off permanently.
    pub(crate) async fn retire(&mut self) {
        self.kill().await;
        self.is_member = false;
    }

    /// Whether it was a member once.
    pub(crate) fn is_retired(&self) -> bool {
        !self.is_member && self.id.is_some()
    }

    /// The node, once it has started.
    pub(crate) fn node(&self) -> Option<&RunningNode> {
        self.node.as_ref()
    }

    pub(crate) fn life(&self) -> Option<&Life> {
        self.life.as_ref().map(|(_, life)| life)
    }

    /// Whether the disk has lost power while the process still runs.
    pub(crate) fn is_dark(&self) -> bool {
        let usage = |host: &Host| host.disk.usage(Path::new("/"));
        self.life.as_ref().is_some_and(|(host, _)| usage(host).is_err())
    }

    /// The machine's gateway, if it is running.
    pub(crate) fn door(&self) -> Option<Door> {
        let (_, life) = self.life.as_ref()?;
        let backend = self.node.as_ref()?.backend()?;
        Some(Door { backend: Arc::clone(backend), life: life.clone() })
    }

    /// Stores a join token where this machine's node expects it.
    pub(crate) fn keep_token(&self, token: &str) -> Result<()> {
        let disk: &dyn Disk = self.host.disk();
        Ok(disk.replace(Path::new(TOKEN), token.as_bytes())?)
    }

    /// Starts the process. The caller passes the resulting node to [`Machine::started`].
    pub(crate) fn boot(&mut self) -> tokio::task::JoinHandle<Result<RunningNode>> {
        let (host, life) = self.host.boot();
        let starting = life.spawn(RunningNode::start(host.clone(), self.config.clone()));
        self.life = Some((host, life));
        starting
    }

    pub(crate) fn started(&mut self, node: RunningNode) {
        self.id = Some(node.node());
        self.node = Some(node);
    }

    /// Kills the process. Its writes are kept, even if unsynced.
    pub(crate) async fn kill(&mut self) {
        if let Some((_host, life)) = self.life.take() {
            self.host.kill(&life).await;
        }
        self.node = None;
    }

    /// Cuts the power. `style` decides which unsynced writes survive.
    pub(crate) async fn cut(&mut self, style: CutStyle) {
        if let Some((_host, life)) = self.life.take() {
            self.host.cut_power(&life, style).await;
        }
        self.node = None;
    }

    /// Stops the node gracefully.
    pub(crate) async fn stop(&mut self) {
        let (Some(node), Some((_host, life))) = (self.node.take(), self.life.take()) else {
            return;
        };
        // The join fails only if the task is dropped, which cannot happen here.
        drop(life.spawn(node.stop()).await);
        self.host.kill(&life).await;
    }

    /// The machine's process, if it has one.
    pub(crate) fn process(&self) -> Option<Process> {
        let (host, life) = self.life.as_ref()?;
        Some(Process { host: host.clone(), life: life.clone(), address: self.config.address() })
    }

    /// The disks that are in service, with their directories.
    pub(crate) fn served_disks(&self) -> Vec<(PathBuf, DiskId)> {
        let Some(data) = self.node.as_ref().and_then(RunningNode::data) else { return Vec::new() };
        let reports = data.disk_reports().into_iter();
        let served = reports.filter(|report| report.condition == DiskCondition::Serving);
        served.filter_map(|report| Some((report.dir, report.disk?))).collect()
    }

    /// Creates a fresh, empty directory for a new disk.
    pub(crate) fn make_place(&mut self) -> Result<PathBuf> {
        self.places += 1;
        let place = PathBuf::from(format!("/new-disk-{}", self.places));
        self.host.disk().create_dir_all(&place)?;
        Ok(place)
    }

    /// Adds a disk directory for the next start, unless it is already configured.
    pub(crate) fn add_to_config(&mut self, disk: &Path) {
        let disks = &mut self.config.data.disks;
        if !disks.iter().any(|known| known == disk) {
            disks.push(disk.to_owned());
        }
    }

    /// Kills the node, destroys one of its disks, and lists the others in its configuration.
    pub(crate) async fn destroy_disk(&mut self, dir: &Path) -> Result<()> {
        for (served, _) in self.served_disks() {
            self.add_to_config(&served);
        }
        self.config.data.disks.retain(|other| other != dir);
        self.kill().await;
        self.destroy(dir)
    }

    /// Deletes the metadata of a stopped node, and its copies on the data disks.
    pub(crate) fn destroy_metadata(&self) -> Result<()> {
        let disk = self.host.disk();
        for copy in disk.list(Path::new("/"))?.iter().map(|dir| dir.join("node-copy")) {
            if disk.exists(&copy) {
                self.destroy(&copy)?;
            }
        }
        self.destroy(&self.meta_dir())
    }

    fn destroy(&self, dir: &Path) -> Result<()> {
        // Unlike a removal, this is durable at once.
        self.host.disk().put_image(dir, &DiskImage::default());
        Ok(self.host.disk().remove_dir_all(dir)?)
    }

    /// Where its metadata is.
    pub(crate) fn meta_dir(&self) -> PathBuf {
        self.config.dir.join("meta")
    }

    /// The files of its log, in order.
    pub(crate) fn log_files(&self) -> Vec<PathBuf> {
        self.host.disk().list(&self.config.dir.join("meta/wal")).unwrap_or_default()
    }

    /// The files of its shards, in order.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        let disk: &SimDisk = self.host.disk();
        let list = |dir: PathBuf| disk.list(&dir).unwrap_or_default();
        self.config.data.disks.iter().flat_map(|dir| list(dir.join("seg"))).collect()
    }
}

//! `ashlar server`: runs one node.

mod banner;
mod certificate;
mod minio;
mod runtime;
mod signals;

use crate::cli::external_key::{self, ExternalKeyArgs};
use crate::cli::provision;
use crate::logging::announce;
use crate::{ownership, permissions};
use anyhow::{Result, bail};
use ashlar::config::{JoinConfig, MasterKeyConfig, NodeConfig, paths};
use ashlar::identity::{NodeDir, RootKey};
use ashlar::node::RunningNode;
use ashlar::node::bootstrap::{self, Bootstrap};
use ashlar::process;
use ashlar_host::{Host, TaskKind};
use ashlar_server::api::provision::{DEFAULT_BUCKETS, SetUp};
use ashlar_server::fence::Fence;
use ashlar_types::ClusterId;
use clap::Args;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::signal::unix::Signal;

#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Data directories, one per disk, in any order. Ranges such as `/mnt/disk{1...4}` are expanded.
    #[arg(conflicts_with = "config")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Configuration file, instead of directories.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// HOST:PORT for S3 (default 127.0.0.1:9000). :PORT means all IPv4 interfaces.
    #[arg(long, visible_alias = "address", env = "ASHLAR_LISTEN")]
    pub(crate) listen: Option<String>,
    /// HOST:PORT for traffic between nodes (default 127.0.0.1:7400; with --peers, all interfaces).
    #[arg(long, env = "ASHLAR_INTERNAL_LISTEN")]
    pub(crate) internal_listen: Option<String>,
    /// Address that other nodes connect to, if not --internal-listen.
    #[arg(long, env = "ASHLAR_ADVERTISE")]
    pub(crate) advertise: Option<String>,
    /// HOST:PORT for the console, health checks and metrics (default 127.0.0.1:7401).
    #[arg(long, visible_alias = "console-address", env = "ASHLAR_ADMIN_LISTEN")]
    pub(crate) admin_listen: Option<String>,
    /// Node name (default: the host name; on loopback without --peers, the name of the first directory).
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Failure domain of the node, such as a rack (default zone-1).
    #[arg(long, env = "ASHLAR_ZONE")]
    pub(crate) zone: Option<String>,
    /// Join the cluster of the member at this internal address on the first start.
    #[arg(long, requires = "token_file")]
    pub(crate) join: Option<String>,
    /// File with a join token from `ashlar token`.
    #[arg(long)]
    pub(crate) token_file: Option<PathBuf>,
    /// Apply this set-up file at every start, as `ashlar apply` does. Readiness waits for it.
    #[arg(long, env = "ASHLAR_PROVISION", value_name = "FILE")]
    pub(crate) provision: Option<PathBuf>,
    /// Append a JSON line for each request to this file.
    #[arg(long, env = "ASHLAR_AUDIT_LOG", value_name = "FILE")]
    pub(crate) audit_log: Option<PathBuf>,
    /// Let audits delete up to this many unreferenced extents, as `audit.orphans_max` does.
    #[arg(long, env = "ASHLAR_ORPHANS_MAX", value_name = "COUNT")]
    pub(crate) orphans_max: Option<u64>,
    /// Export traces to the gRPC port of an OpenTelemetry collector, such as `http://localhost:4317`.
    #[arg(long, env = "ASHLAR_OTLP_ENDPOINT", value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,
    /// PEM certificate chain for the S3 port. Reloaded when it changes, and on SIGHUP.
    #[arg(long, requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM private key for --tls-cert.
    #[arg(long, requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Origins whose pages may use buckets that have no CORS rules, separated by commas; `*` allows all.
    #[arg(long, env = "ASHLAR_CORS_ORIGINS", value_name = "ORIGINS", value_delimiter = ',')]
    pub(crate) cors_origins: Vec<String>,
    /// In buckets with ACLs disabled, ignore `x-amz-acl: public-read` instead of refusing it. Nothing becomes public.
    #[arg(long, env = "ASHLAR_IGNORE_PUBLIC_READ", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) ignore_public_read: bool,
    /// Treat the key `/a/b` as `a/b`, as MinIO does. Existing keys that start with a slash become unreachable.
    #[arg(long, env = "ASHLAR_STRIP_LEADING_SLASHES", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) strip_leading_slashes: bool,
    #[command(flatten)]
    pub(crate) external_key: Box<ExternalKeyArgs>,
    #[command(flatten)]
    pub(crate) bootstrap: BootstrapArgs,
}

impl ServerArgs {
    /// Must run before the process starts any thread.
    pub(crate) fn prepare_signals(&self) -> Result<()> {
        // `--init` runs no node, so a signal simply ends it.
        if self.bootstrap.init { Ok(()) } else { signals::block_stop() }
    }
}

#[derive(Debug, Default, Args)]
pub(crate) struct BootstrapArgs {
    /// Form or join a cluster of these nodes, including this one: HOST or HOST:PORT, separated by commas. Ranges such as
    /// `node{1...4}` are expanded.
    #[arg(long, env = "ASHLAR_PEERS")]
    peers: Vec<String>,
    /// File with the secret shared by all peers. Or set ASHLAR_CLUSTER_SECRET or ASHLAR_CLUSTER_SECRET_FILE.
    #[arg(long)]
    secret_file: Option<PathBuf>,
    /// Create a new cluster in empty directories, print its ID and exit. Run this once, by hand.
    #[arg(long, conflicts_with = "join")]
    init: bool,
    /// Fail if the node directory is empty, instead of creating a cluster. Use this on every node of a multi-node
    /// cluster. Does not prevent --init or joining.
    #[arg(long, env = "ASHLAR_NO_BOOTSTRAP", value_parser = clap::builder::BoolishValueParser::new())]
    no_bootstrap: bool,
    /// Start only as a member of this existing cluster. Implies --no-bootstrap.
    #[arg(long, env = "ASHLAR_CLUSTER_ID", value_name = "ID", conflicts_with = "init")]
    cluster_id: Option<ClusterId>,
    /// Count directories on one device as separate disks. This overstates the fault tolerance: use it only for tests.
    #[arg(long, env = "ASHLAR_ASSUME_SEPARATE_DEVICES", value_parser = clap::builder::BoolishValueParser::new())]
    assume_separate_devices: bool,
}

impl BootstrapArgs {
    fn policy(&self) -> Bootstrap {
        match self.cluster_id {
            Some(cluster) => Bootstrap::MemberOf(cluster),
            None if self.no_bootstrap => Bootstrap::Never,
            None => Bootstrap::IfNew,
        }
    }
}

/// How long a failed node may take to stop.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Passes the disks that were added online to the restarted process. Those on its command line may all have been replaced.
const ADDED_DISKS: &str = "ASHLAR_RESTART_DISKS";
/// How long a working node may take to stop before it restarts from another disk.
const RESTART_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long disks may take to finish their work before the node restarts without them.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The same when one disk is known to hang, and the others have just responded promptly.
const HUNG_DISK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(host: Host, args: ServerArgs) -> Result<()> {
    let hangups = signals::hangups()?;
    let (init, policy) = (args.bootstrap.init, args.bootstrap.policy());
    // Reading the configuration may block, and nothing else acts on the blocked signals yet.
    let early_stop = Box::pin(async move {
        if !init && signals::until_stop().await.is_ok() {
            std::process::exit(0);
        }
    });
    let early_stop = host.tasks.spawn(TaskKind::Background("stop before the start"), early_stop);
    // With a configuration file, standard output is usually a service log.
    let show_secret = args.config.is_none();
    minio::warn_of_ignored_variables();
    let set_ups = set_ups(&host, args.provision.as_deref())?;
    let mut config = server_config(&host, args)?;
    if init {
        return initialise(&host, &config, show_secret).await;
    }
    let configured = config.data.disks.clone();
    let inherited = std::env::var_os(ADDED_DISKS).unwrap_or_default();
    config.data.disks.extend(
        std::env::split_paths(&inherited)
            .filter(|dir| host.disk.exists(dir) && !configured.contains(dir)),
    );
    external_key::inherit(&mut config)?;
    permissions::restrict_existing(&host, &config);
    // Not in the node itself: the nodes of a demo share one process.
    config.s3.memory_bytes = config.s3.memory_bytes.or_else(process::stream_memory);
    let (fence, supervisor) = (Fence::new(host.clone()), Handle::current());
    // The start reports a damaged list.
    let added = NodeDir::beside(&host, &config.dir).added_disks().unwrap_or_default();
    let dirs = config.data.disks.iter().chain(&added).chain([&config.dir]).cloned().collect();
    let server = Server {
        host,
        fence,
        supervisor,
        config,
        configured,
        dirs,
        policy,
        set_ups,
        show_secret,
        stop: Box::pin(signals::until_stop()),
        hangups,
    };
    early_stop.abort();
    Box::pin(server.supervise()).await
}

/// The set-up file, then the buckets of `MINIO_DEFAULT_BUCKETS`.
fn set_ups(host: &Host, file: Option<&Path>) -> Result<Vec<SetUp>> {
    let read = |path| provision::read(&paths::expand_one(&*host.disk, path)?);
    let file = match file.map(read).transpose() {
        // A node that restarts itself after a disk failure must come back, whatever has become of the file.
        Err(error) if std::env::var_os(ADDED_DISKS).is_some() => {
            tracing::warn!("restarting without the set-up: {error:#}");
            return Ok(Vec::new());
        }
        file => file?.map(|(set_up, _)| set_up),
    };
    let list = std::env::var_os(DEFAULT_BUCKETS).unwrap_or_default();
    let buckets = SetUp::default_buckets(&list.to_string_lossy(), file.as_ref())?;
    Ok(file.into_iter().chain(buckets).collect())
}

/// The state that outlasts a run of the node.
struct Server {
    host: Host,
    fence: Fence,
    /// The runtime that keeps working when the node's own is stuck.
    supervisor: Handle,
    config: NodeConfig,
    /// The data directories of the command line or the configuration file.
    configured: Vec<PathBuf>,
    /// Every directory that a run has used.
    dirs: Vec<PathBuf>,
    policy: Bootstrap,
    set_ups: Vec<SetUp>,
    show_secret: bool,
    /// Must first be polled on the supervisor's runtime, to which it then belongs.
    stop: LocalBoxFuture<'static, Result<()>>,
    hangups: Signal,
}

/// How a run has ended.
enum End {
    Stopped,
    /// With the time that disks get to respond, and the node unless it has been stopped.
    Restart(Duration, Option<Box<RunningNode>>),
}

impl Server {
    /// Restarts the node by `exec`, which frees everything, or inside this process while a hung disk prevents that.
    async fn supervise(mut self) -> Result<()> {
        let hung = tokio::select! {
            biased;
            stopped = &mut self.stop => return stopped,
            hung = self.fence.block_hung(&self.dirs) => hung,
        };
        let mut has_hung_disk = !hung.is_empty();
        if has_hung_disk {
            tracing::warn!(?hung, "starting without the directories that do not respond");
        }
        loop {
            // A blocked directory looks empty.
            if has_hung_disk && self.policy == Bootstrap::IfNew {
                self.policy = Bootstrap::Never;
            }
            let is_final = |end: &Result<End>| !matches!(end, Ok(End::Restart(..)));
            let end = runtime::isolated(Box::pin(self.run(has_hung_disk)), is_final)?;
            let End::Restart(timeout, node) = end? else { return Ok(()) };
            let hung = self.fence.revoke(&self.dirs, timeout).await;
            if self.fence.is_idle() {
                return self.exec();
            }
            tracing::warn!(?hung, "restarting without the directories that do not respond");
            // Closing its files may block.
            self.host.tasks.at_disk(Box::new(move || drop(node)));
            has_hung_disk = true;
        }
    }

    async fn run(&mut self, has_hung_disk: bool) -> Result<End> {
        let host = self.fence.host();
        let certificate = certificate::Watcher::new(&host, &self.config).await;
        let started = tokio::select! {
            biased;
            stopped = &mut self.stop => return stopped.map(|()| End::Stopped),
            // The start may be waiting for the disk that has just recovered.
            () = self.fence.until_idle(), if has_hung_disk => return Ok(End::Restart(DISK_TIMEOUT, None)),
            started = start(&host, &mut self.config, self.policy, self.set_ups.clone()) => started,
        };
        let node = match started {
            Err(error) if has_hung_disk => {
                tracing::error!("cannot start while a disk hangs; retrying: {error:#}");
                return Ok(End::Restart(DISK_TIMEOUT, None));
            }
            started => started?,
        };
        let check = Box::pin(warn_of_permissions(host.clone(), self.config.clone()));
        let _check = host.tasks.spawn(TaskKind::Background("check permissions"), check);
        let unblock = Box::pin(self.fence.clone().unblock_recovered());
        let _unblock = host.tasks.spawn(TaskKind::Background("unblock directories"), unblock);
        announce_root_key(node.new_root_key(), &self.config, self.show_secret);
        // Dropping `hung` ends the watchdog.
        let (watchdog, hung) = node.until_directory_hung().remote_handle();
        let supervisor = self.supervisor.enter();
        let _watchdog =
            host.tasks.spawn(TaskKind::Background("watch the node directory"), Box::pin(watchdog));
        drop(supervisor);
        let failure = tokio::select! {
            biased;
            stopped = &mut self.stop => {
                stopped?;
                None
            }
            () = hung => node.failure(),
            why = until_failed(&node, &self.config) => Some(why),
            () = node.until_directory_lost() => node.failure().or_else(|| Some("the metadata has been moved or repaired".to_owned())),
            () = certificate.run(&node, &mut self.hangups) => None,
        };
        match failure {
            Some(why) => self.end_failed(node, &why).await,
            None => {
                tracing::info!("stopping");
                node.stop().await;
                Ok(End::Stopped)
            }
        }
    }

    async fn end_failed(&mut self, node: RunningNode, why: &str) -> Result<End> {
        let is_hung = node.is_directory_hung();
        if !is_hung && !node.is_directory_lost() {
            let _late = self.host.clock.timeout(FAILED_STOP_TIMEOUT, node.stop()).await;
            bail!("{why}");
        }
        tracing::warn!("{why}; restarting");
        let stores = node.data().map(|data| data.stores()).unwrap_or_default();
        let added = stores
            .values()
            .map(|store| store.dir().to_owned())
            .filter(|dir| !self.configured.contains(dir));
        self.config.data.disks = self.configured.iter().cloned().chain(added).collect();
        self.dirs.extend(self.config.data.disks.iter().cloned().chain([node.directory()]));
        self.dirs.sort();
        self.dirs.dedup();
        if node.failure().is_some() {
            // After a failure, nothing can be handed over or flushed that the log would have to keep.
            let timeout = if is_hung { HUNG_DISK_TIMEOUT } else { DISK_TIMEOUT };
            return Ok(End::Restart(timeout, Some(Box::new(node))));
        }
        let _late = self.host.clock.timeout(RESTART_STOP_TIMEOUT, node.stop()).await;
        Ok(End::Restart(DISK_TIMEOUT, None))
    }

    fn exec(&self) -> Result<()> {
        let added = self.config.data.disks.iter().filter(|dir| !self.configured.contains(dir));
        let added = std::env::join_paths(added).unwrap_or_default();
        let mut words = std::env::args_os();
        let mut command = std::process::Command::new(words.next().unwrap_or_default());
        external_key::hand_over(&self.config, &mut command)?;
        signals::defer_hangups()?;
        let error =
            command.args(words).env("ASHLAR_NO_BOOTSTRAP", "1").env(ADDED_DISKS, added).exec();
        bail!("cannot restart from another disk ({error}): start the node again")
    }
}

/// Files that this user cannot open look missing, so a failure is explained by their permissions first.
async fn start(
    host: &Host,
    config: &mut NodeConfig,
    policy: Bootstrap,
    set_ups: Vec<SetUp>,
) -> Result<RunningNode> {
    ashlar_server::external_key::unlock(host, config).await?;
    let started =
        RunningNode::start_provisioned(host.clone(), config.clone(), policy, set_ups).await;
    if let Err(error) = &started
        && let Err(denied) = ownership::check_access(host, config).await
    {
        // Errors from the system are accurate, and may have another cause.
        match error.root_cause().is::<std::io::Error>() {
            true => bail!("{error:#}; {denied}"),
            false => return Err(denied),
        }
    }
    started
}

/// A node can start without some of its directories, and should say why it does.
async fn warn_of_permissions(host: Host, config: NodeConfig) {
    if let Err(denied) = ownership::check_access(&host, &config).await {
        tracing::warn!("{denied}");
    }
}

async fn initialise(host: &Host, config: &NodeConfig, show_secret: bool) -> Result<()> {
    let initialising = Box::pin(bootstrap::initialise(host, config));
    let done = ownership::preserved(host, std::slice::from_ref(config), initialising).await?;
    let (dir, node, cluster) = (config.dir.display(), done.identity.node(), done.identity.cluster);
    let state = if done.is_new { "now" } else { "already" };
    announce(&format!("{dir} is {state} {node} of cluster {cluster}"));
    announce_root_key(done.new_root_key.as_ref(), config, show_secret);
    announce("To start the node, run the same command with --no-bootstrap in place of --init.");
    Ok(())
}

/// Reports a newly generated root key. A key that the operator supplied is never printed.
fn announce_root_key(new_key: Option<&RootKey>, config: &NodeConfig, show_secret: bool) {
    let (Some(key), Ok(None)) = (new_key, RootKey::from_env()) else { return };
    let file = config.dir.join("root.json");
    announce(&format!(
        "Generated the root key of the new cluster and stored it in {}",
        file.display()
    ));
    if show_secret {
        announce(&format!("export AWS_ACCESS_KEY_ID={}", key.access_key));
        announce(&format!("export AWS_SECRET_ACCESS_KEY={}", key.secret_key));
    } else if config.meta.master_key != MasterKeyConfig::default() {
        announce(
            "That file is encrypted. To get a root key, run `ashlar cluster rotate-root-key` on the running node.",
        );
    }
}

/// Announces readiness, then waits for a fatal failure and returns its cause.
async fn until_failed(node: &RunningNode, config: &NodeConfig) -> String {
    if let Err(why) = node.ready().await {
        return why.to_string();
    }
    announce(&format!("ashlar is ready: {}", node.describe()));
    if let Some(storage) = node.describe_storage().await {
        announce(&storage);
    }
    for line in banner::lines(config) {
        announce(&line);
    }
    node.until_failed().await
}

/// Completes `:PORT`.
fn with_host(address: String) -> String {
    if address.rfind(':') == Some(0) { format!("0.0.0.0{address}") } else { address }
}

pub(crate) fn server_config(host: &Host, args: ServerArgs) -> Result<NodeConfig> {
    let dirs = paths::expand_all(&*host.disk, &args.dirs)?;
    let expand =
        |path: Option<PathBuf>| path.map(|path| paths::expand_one(&*host.disk, &path)).transpose();
    let has_file = args.config.is_some();
    let mut config = match (&expand(args.config)?, dirs.first()) {
        (Some(path), _) => NodeConfig::load(&host.disk, path)?,
        (None, Some(_)) => NodeConfig::on_directories(&*host.disk, &dirs)?,
        (None, None) => bail!("specify at least one data directory, or --config FILE"),
    };
    let set = |place: &mut String, value: Option<String>| {
        if let Some(value) = value {
            *place = value;
        }
    };
    set(&mut config.s3.listen, args.listen.map(with_host));
    set(&mut config.internal.listen, args.internal_listen.map(with_host));
    set(&mut config.admin.listen, args.admin_listen.map(with_host));
    set(&mut config.zone, args.zone);
    if !args.cors_origins.is_empty() {
        let origins = args.cors_origins.iter().map(|origin| origin.trim().to_owned());
        config.s3.cors_origins = origins.filter(|origin| !origin.is_empty()).collect();
    }
    config.s3.ignore_public_read |= args.ignore_public_read;
    config.s3.strip_leading_slashes |= args.strip_leading_slashes;
    args.external_key.apply(&mut config);
    config.data.assume_separate_devices |= args.bootstrap.assume_separate_devices;
    if !args.bootstrap.peers.is_empty() {
        config.meta.peers = args.bootstrap.peers;
    }
    // Nodes on loopback share their host, so they keep the name of their directory.
    let listen = &config.internal.listen;
    let is_local = config.meta.peers.is_empty()
        && ["127.", "[::1]:", "localhost:"].iter().any(|start| listen.starts_with(start));
    config.name = args.name.or_else(|| config.name.filter(|_| has_file || is_local));
    if config.name.is_none() && config.founding.is_none() && !is_local {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        config.name = Some(bootstrap::default_name(host, &config, host_name));
    }
    config.meta.secret_file = expand(args.bootstrap.secret_file)?.or(config.meta.secret_file);
    if config.meta.secret_file.is_some() && config.meta.peers.is_empty() {
        bail!(
            "a cluster secret is set, but no peers are: pass --peers, or remove the secret to run a single node"
        );
    }
    config.internal.advertise = args.advertise.or(config.internal.advertise);
    config.admin.audit_log.file = expand(args.audit_log)?.or(config.admin.audit_log.file);
    config.audit.orphans_max = args.orphans_max.unwrap_or(config.audit.orphans_max);
    config.s3.tls_cert = expand(args.tls_cert)?.or(config.s3.tls_cert);
    config.s3.tls_key = expand(args.tls_key)?.or(config.s3.tls_key);
    if let (Some(seed), Some(token_file)) = (args.join, expand(args.token_file)?) {
        config.join = Some(JoinConfig { seed, token_file });
    }
    minio::apply_variables(&mut config)?;
    config.check()?;
    Ok(config)
}

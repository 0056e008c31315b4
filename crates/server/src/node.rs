//! Starts and stops a node. Components stop in the reverse order of their start.
//!
//! The binary, the demo and the tests all call [`RunningNode::start`], and nothing here
//! distinguishes them.

mod access;
mod admin_port;
mod background;
mod batch_service;
pub mod bootstrap;
mod commit_watch;
mod enrolment;
mod internal_port;
mod listeners;
mod metadata_disks;
mod outbound;
mod parts;
mod provision;
mod s3_port;
mod setup;
mod sign_on;
mod storage;
mod summary;
mod watchdog;

use crate::api::provision::SetUp;
use crate::audit_log::AuditWriter;
use crate::config::NodeConfig;
use crate::copies::Copies;
use crate::external_key;
use crate::identity::{Identity, NodeDir, RootKey};
use crate::usage::UsageReporter;
use anyhow::{Result, bail};
use ashlar_admin::Readiness;
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_control::archive::Archive;
use ashlar_control::data::audit::Auditor;
use ashlar_control::worker::runner::Runner;
use ashlar_flow::access_logs::AccessLogs;
use ashlar_gateway::ReloadableTls;
use ashlar_host::{Clock, Host};
use ashlar_meta::{Herald, MetaNode};
use ashlar_node::DataNode;
use ashlar_s3::Backend;
use ashlar_types::{NodeId, Role};
use bootstrap::Bootstrap;
use futures::future::BoxFuture;
use listeners::gateway_tls;
use parts::Parts;
use s3_port::S3Port;
use setup::Setup;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use storage::Storage;

/// How often an unready node logs the reasons. A node that its peers refuse exits after this long,
/// because they may accept its next boot.
const READY_PATIENCE: Duration = Duration::from_secs(120);
const READY_POLL: Duration = Duration::from_millis(10);

/// A running node.
pub struct RunningNode {
    host: Host,
    config: NodeConfig,
    identity: Identity,
    new_root_key: Option<RootKey>,
    readiness: Readiness,
    announcer: Herald,
    meta: Option<Arc<MetaNode>>,
    data: Option<Arc<DataNode>>,
    client: Client,
    auth: Auth,
    backend: Option<Arc<dyn Backend>>,
    _gateway: Arc<ashlar_gateway::Gateway>,
    s3_tls: Option<ReloadableTls>,
    s3_closer: Option<s3_port::Closer>,
    access_logs: Option<AccessLogs>,
    archive: Archive,
    auditor: Arc<Auditor>,
    runner: Runner,
    usage: UsageReporter,
    audit_writer: Option<Arc<AuditWriter>>,
    copies: Option<Arc<Copies>>,
    _dir: Arc<NodeDir>,
}

impl std::fmt::Debug for RunningNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RunningNode({})", self.identity.node())
    }
}

impl RunningNode {
    /// Starts everything that the configuration names. When it returns the ports are open; [`RunningNode::ready`]
    /// waits until a first PUT would succeed.
    ///
    /// Boxed: a whole node is compiled in this crate, and not again in each program that starts one.
    pub fn start(host: Host, config: NodeConfig) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::open(host, config, None, None, Vec::new()))
    }

    /// Starts a node as `ashlar server` does. In addition to [`RunningNode::start`], it enforces `policy`, keeps the
    /// identity and metadata on several disks, and considers disks when it chooses the default profile.
    pub fn start_server(
        host: Host,
        config: NodeConfig,
        policy: Bootstrap,
    ) -> futures::future::LocalBoxFuture<'static, Result<Self>> {
        Self::start_provisioned(host, config, policy, Vec::new())
    }

    /// Like [`RunningNode::start_server`]. The node also applies `set_ups` in order, and its readiness waits for them.
    pub fn start_provisioned(
        mut host: Host,
        mut config: NodeConfig,
        policy: Bootstrap,
        set_ups: Vec<SetUp>,
    ) -> futures::future::LocalBoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            config.check()?;
            external_key::unlock(&host, &mut config).await?;
            let copies = match config.has(Role::Data) {
                true => Some(Box::pin(metadata_disks::locate(&mut host, &mut config)).await?),
                false => None,
            };
            bootstrap::enforce(&host, &config, policy).await?;
            Box::pin(Self::open(host, config, Some(policy), copies, set_ups)).await
        })
    }

    /// `policy` is `None` outside `ashlar server`.
    async fn open(
        host: Host,
        config: NodeConfig,
        policy: Option<Bootstrap>,
        copies: Option<Arc<Copies>>,
        set_ups: Vec<SetUp>,
    ) -> Result<Self> {
        let (is_server, policy) = (policy.is_some(), policy.unwrap_or(Bootstrap::IfNew));
        let sign_on = sign_on::providers(&host, &config)?;
        let (setup, internal, conversion) =
            Box::pin(Setup::prepare(host, config, policy, copies)).await?;
        let storage = Box::pin(Storage::start(&setup)).await?;
        let parts = Parts::new(setup, storage, conversion);
        let pending = is_server.then(|| provision::prepare(&parts, set_ups));
        let mut runner = background::runner(&parts);
        background::monitor_external_key(&mut runner, &parts.services);
        internal_port::start(&mut runner, &parts, internal);
        background::start(&mut runner, &parts, is_server)?;
        let mut s3 = s3_port::start(&mut runner, &parts, sign_on.clone()).await?;
        parts.services.gateway.get_or_init(|| Arc::downgrade(&s3.gateway));
        if let Some(pending) = pending {
            pending.start(&mut runner);
        }
        admin_port::start(&mut runner, &parts, s3.local.take(), s3.tls.clone(), sign_on).await?;
        Ok(Self::new(parts, s3, runner))
    }

    fn new(parts: Parts, s3: S3Port, runner: Runner) -> Self {
        let Parts { setup, storage, services, archive, .. } = parts;
        Self {
            host: setup.host,
            config: setup.config,
            identity: setup.enrolled.identity,
            new_root_key: setup.enrolled.new_root_key.then_some(setup.enrolled.root_key),
            readiness: services.readiness.clone(),
            announcer: storage.announcer,
            meta: storage.meta,
            data: storage.data,
            client: storage.client,
            auth: services.auth.clone(),
            backend: s3.backend,
            _gateway: s3.gateway,
            s3_tls: s3.tls,
            s3_closer: s3.closer,
            access_logs: s3.access_logs,
            archive,
            auditor: services.auditor.clone(),
            runner,
            usage: services.usage.clone(),
            audit_writer: setup.audit_writer,
            copies: setup.copies,
            _dir: setup.dir,
        }
    }

    /// Waits until a first PUT would succeed, however long other nodes take to start. Fails if this
    /// node must exit.
    pub async fn ready(&self) -> Result<()> {
        let must_end = |waited: Duration| {
            let is_refused = waited > READY_PATIENCE && self.announcer.is_outdated();
            self.failure().or_else(|| is_refused.then(|| self.readiness.reasons().join("; ")))
        };
        until_ready(&*self.host.clock, &self.readiness, must_end).await
    }

    /// The known reasons why a first PUT would fail now; empty if the node is ready.
    pub fn not_ready(&self) -> Vec<String> {
        match self.readiness.is_ready() {
            true => Vec::new(),
            false => vec![self.readiness.reasons().join("; ")],
        }
    }

    /// The problems that this node reports although it serves.
    pub fn remarks(&self) -> Vec<String> {
        self.readiness.remarks()
    }

    /// Whether a load balancer should send requests here, as `/health/serves` reports it.
    pub fn serves(&self) -> bool {
        self.readiness.serves()
    }

    /// Why this node must be restarted, if it must.
    pub fn failure(&self) -> Option<String> {
        self.copies.as_deref().and_then(Copies::failure).or_else(|| self.meta.as_ref()?.failure())
    }

    /// Waits until this node must be restarted, and returns the reason: its metadata log has failed
    /// and needs recovery, its key-value store is corrupt and must be rebuilt, or its release is
    /// too old.
    pub async fn until_failed(&self) -> String {
        match &self.meta {
            Some(meta) => meta.until_failed().await,
            None => std::future::pending().await,
        }
    }

    /// Completes when the node must leave its directory, whose disk is lost, full or draining. The next start uses another disk.
    pub async fn until_directory_lost(&self) {
        match &self.copies {
            Some(copies) => copies.until_restart().await,
            None => std::future::pending().await,
        }
    }

    /// Whether that is the case now. Blocks.
    pub fn is_directory_lost(&self) -> bool {
        self.copies.as_deref().is_some_and(Copies::should_restart)
    }

    /// Probes the node directory, and keeps the node unready while it hangs. Completes when the node must restart without that
    /// disk, which needs a [`crate::fence::Fence`]. Run it on another runtime, because the node's own may be stuck.
    pub fn until_directory_hung(&self) -> BoxFuture<'static, ()> {
        let watchdog = watchdog::Watchdog {
            host: self.host.clone(),
            dir: self.config.dir.clone(),
            copies: self.copies.clone(),
            client: self.client.clone(),
            readiness: self.readiness.clone(),
        };
        Box::pin(watchdog.run())
    }

    /// Whether the node has given up its directory because the disk hangs.
    pub fn is_directory_hung(&self) -> bool {
        self.copies.as_deref().is_some_and(Copies::is_primary_abandoned)
    }

    /// The node directory in use.
    pub fn directory(&self) -> PathBuf {
        self.config.dir.clone()
    }

    /// The cluster's profile, free space and fault tolerance in one line; `None` if the cluster does not answer.
    pub async fn describe_storage(&self) -> Option<String> {
        // The replies tell which disks work, and on which devices they are.
        self.client.tell_epoch().await;
        let replicas = self.client.replicas_now().await.ok()?;
        let copies = self.copies.as_deref().map_or(1, Copies::count);
        summary::storage(&self.client, &replicas, copies).await
    }

    /// The root key, if this start created it.
    pub fn new_root_key(&self) -> Option<&RootKey> {
        self.new_root_key.as_ref()
    }

    /// Reads the certificate and key of the S3 port again; returns false if the port has none. On error the previous
    /// certificate stays in use, and the node has a remark until a reload succeeds.
    pub fn reload_certificates(&self) -> Result<bool> {
        let loaded = gateway_tls(&self.host, &self.config);
        // Remarks need no authentication, so the cause is left to the log.
        let problem = "a restart would fail: the files cannot be used";
        self.readiness.remark("S3 certificate", loaded.is_err().then(|| problem.to_owned()));
        let (Some(current), Some(new)) = (&self.s3_tls, loaded?) else {
            return Ok(false);
        };
        current.replace(&new)?;
        Ok(true)
    }

    /// A one-line description for operators.
    pub fn describe(&self) -> String {
        let mut parts = vec![format!("{} in {}", self.identity.node(), self.config.zone)];
        if self.config.has(Role::Gateway) {
            parts.push(format!("S3 on {}", self.config.s3.listen));
        }
        if self.config.admin.serve {
            parts.push(format!("admin on {}", self.config.admin.listen));
        }
        parts.join(", ")
    }

    /// Its id.
    pub fn node(&self) -> NodeId {
        self.identity.node()
    }

    /// The client that this node's background workers use.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Its local copy of the cluster's identities.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The gateway's handler of authenticated requests, if the node is a gateway.
    pub fn backend(&self) -> Option<&Arc<dyn Backend>> {
        self.backend.as_ref()
    }

    /// The incarnation announcer, which reports this node's incarnation to its peers.
    pub fn herald(&self) -> &Herald {
        &self.announcer
    }

    /// The metadata role, if the node has it.
    pub fn meta(&self) -> Option<&Arc<MetaNode>> {
        self.meta.as_ref()
    }

    /// The auditor, which checks for missing and orphaned shards.
    pub fn auditor(&self) -> &Arc<Auditor> {
        &self.auditor
    }

    /// The data role, if the node has it.
    pub fn data(&self) -> Option<&Arc<DataNode>> {
        self.data.as_ref()
    }

    /// Stops the node: finishes open S3 requests, transfers leadership while the internal port still answers, closes
    /// the other ports, and flushes.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // A node that cannot finish its requests must give up its ranges at once.
            let can_finish = self.serves() && self.failure().is_none();
            self.readiness.set("stop", false, "the node is stopping");
            if let Some(closer) = &self.s3_closer {
                closer.close(&self.host).await;
                if can_finish {
                    closer.wait_for_requests(&self.host).await;
                }
            }
            if let Some(logs) = &self.access_logs {
                logs.flush_before_stop().await;
            }
            self.usage.report_before_stop().await;
            self.auth.release().await;
            if let Some(meta) = self.meta {
                self.archive.flush_before_stop(&meta).await;
                meta.stop().await;
            }
            // The console and long requests may have added records. Only a cluster with other metadata nodes can store them.
            if let Some(logs) = &self.access_logs {
                logs.flush_before_stop().await;
            }
            self.host.shutdown.request();
            self.runner.join().await;
            self.access_logs.iter().for_each(AccessLogs::report_unwritten);
            if let Some(writer) = self.audit_writer {
                writer.close().await;
            }
            if let Some(data) = self.data {
                data.stop().await;
            }
        })
    }
}

/// Waits without a timeout: after a cluster-wide power loss, fast nodes would otherwise exit before
/// the slow ones are up. `must_end` returns a reason to exit, given the time waited so far.
async fn until_ready(
    clock: &dyn Clock,
    readiness: &Readiness,
    must_end: impl Fn(Duration) -> Option<String>,
) -> Result<()> {
    let begun = clock.now();
    let mut told = begun;
    while !readiness.is_ready() {
        let now = clock.now();
        if let Some(why) = must_end(now - begun) {
            bail!("the node cannot continue: {why}");
        }
        if now - told >= READY_PATIENCE {
            told = now;
            let why = readiness.reasons().join("; ");
            tracing::warn!(%why, "this node is still not ready");
        }
        clock.sleep(READY_POLL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::RealClock;

    /// L1: a node must keep waiting for slower nodes, and stay up even if a range is lost for good.
    #[tokio::test(start_paused = true)]
    async fn l1_a_node_is_not_ended_because_others_take_long_to_start() {
        let (clock, readiness) = (RealClock::default(), Readiness::default());
        readiness.set("metadata", false, "not every range has a leader that answers yet");
        let others = async {
            clock.sleep(10 * READY_PATIENCE).await;
            readiness.set("metadata", true, "");
        };
        let (waited, ()) = tokio::join!(until_ready(&clock, &readiness, |_| None), others);
        waited.expect("the others are there");
        readiness.set("node", false, "a copy of it was heard of first");
        let is_refused =
            |waited: Duration| (waited > READY_PATIENCE).then(|| "start it again".to_owned());
        let ended = until_ready(&clock, &readiness, is_refused).await.expect_err("it is refused");
        assert!(ended.to_string().contains("start it again"), "{ended}");
    }
}

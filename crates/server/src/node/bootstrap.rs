//! Decides whether a node with an empty directory may create a cluster.
//!
//! An unmounted disk looks like a new installation, and a second cluster at a member's address would accept writes that
//! the real one never sees. [`RunningNode::start`](super::RunningNode::start) checks the node's own directories. This
//! module adds the operator's intent and the evidence on the network.

use super::enrolment::{enroll, founder_identity};
use super::listeners::{dialled_address, gateway_tls, listen};
use crate::config::{Founding, InternalConfig, NodeConfig, is_loopback};
use crate::identity::{Identity, NodeDir, RootKey};
use crate::member::new_node::{self, refusal};
use crate::member::{membership, mounts, probe};
use crate::peers::protocol::{Creation, Peers};
use crate::peers::startup::Startup;
use anyhow::{Context, Result, ensure};
use ashlar_host::{Host, Listener};
use ashlar_types::{ClusterId, Role};
use ashlar_wire::{Dialer, Security};
use axum::http::StatusCode;
use futures::future::join_all;
use std::time::Duration;

/// How long a new node listens for members of an existing cluster: several heartbeat intervals.
const LISTEN_FOR: Duration = Duration::from_secs(1);

/// What an empty node directory means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bootstrap {
    /// Create a cluster unless there is evidence that one exists.
    IfNew,
    /// The node must be a member of a cluster, or join one.
    Never,
    /// The node must be a member of this cluster, or join it.
    MemberOf(ClusterId),
}

/// The result of [`initialise`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Initialised {
    /// The node and its cluster.
    pub identity: Identity,
    /// False if the node already had an identity.
    pub is_new: bool,
    /// The root key, if this call stored it.
    pub new_root_key: Option<RootKey>,
}

/// Enforces `policy` before a node starts. A node that is to join a specific cluster joins here.
pub async fn enforce(host: &Host, config: &NodeConfig, policy: Bootstrap) -> Result<()> {
    let mut identity = NodeDir::beside(host, &config.dir).identity()?;
    if identity.is_none() {
        let (disk, dirs) = (&*host.disk, config.data.disks.iter().chain([&config.dir]));
        if let Some(mount) = mounts::first_missing(disk, &disk.boot_mount_points(), dirs) {
            return Err(refusal(
                config,
                &format!("{} is listed in /etc/fstab and not mounted", mount.display()),
            ));
        }
    }
    // With peers, the start enforces the policy, because it needs their answers.
    if identity.is_none() && config.meta.peers.is_empty() {
        match (policy, config.join.is_some()) {
            (Bootstrap::IfNew, false) => {
                check_new(host, config).await?;
                check_address_unused(host, config).await?;
            }
            (Bootstrap::Never, false) => return Err(refusal(config, "--no-bootstrap is set")),
            (Bootstrap::MemberOf(id), false) => {
                return Err(refusal(
                    config,
                    &format!("--cluster-id names the existing cluster {id}"),
                ));
            }
            (Bootstrap::MemberOf(_), true) => {
                identity = Some(membership::enlist(host, config).await?.identity);
            }
            (Bootstrap::IfNew | Bootstrap::Never, true) => {}
        }
    }
    if let (Bootstrap::MemberOf(expected), Some(Identity { cluster, .. })) = (policy, identity) {
        ensure!(
            cluster == expected,
            "{} belongs to cluster {cluster}, but --cluster-id is {expected}: mount the right disk or correct the ID",
            config.dir.display()
        );
    }
    Ok(())
}

/// Gives a new node its identity and keys without starting it. Leaves an existing node unchanged.
pub async fn initialise(host: &Host, config: &NodeConfig) -> Result<Initialised> {
    config.check()?;
    if let Some(identity) = NodeDir::beside(host, &node_directory(host, config)).identity()? {
        return Ok(Initialised { identity, is_new: false, new_root_key: None });
    }
    let config = &mut config.clone();
    crate::external_key::unlock(host, config).await?;
    check_new(host, config).await?;
    if let Some(peers) = Peers::of(host, config)? {
        ensure!(
            config.has(Role::Meta),
            "this node lacks the role meta: run --init on a metadata node"
        );
        let new_root_key = meet_peers(host, config, &peers, None).await?;
        let identity =
            NodeDir::beside(host, &config.dir).identity()?.context("identity.json is missing")?;
        return Ok(Initialised { identity, is_new: true, new_root_key });
    }
    let internal = listen(host, "internal", &config.internal.listen).await?;
    let address = dialled_address(config, &*internal)?;
    let dir = NodeDir::open(host, &config.dir)?.with_keys_of(config);
    let enrolled = enroll(host, config, &dir, &address).await?;
    let new_root_key = enrolled.new_root_key.then_some(enrolled.root_key);
    Ok(Initialised { identity: enrolled.identity, is_new: true, new_root_key })
}

/// Completes `config` with this node's addresses, and makes a new node a member. Returns the root key of a new cluster.
/// `policy` is `None` for `--init`.
pub(super) async fn meet_peers(
    host: &Host,
    config: &mut NodeConfig,
    peers: &Peers,
    policy: Option<Bootstrap>,
) -> Result<Option<RootKey>> {
    if NodeDir::beside(host, &config.dir).identity()?.is_none() {
        RootKey::from_env()?;
        check_public_ports(host, config).await?;
    }
    if config.internal.listen == InternalConfig::default().listen
        && let Some(remote) = peers.addresses.iter().find(|peer| !is_loopback(peer))
        && let Some((name, port)) = remote.rsplit_once(':')
    {
        config.internal.listen =
            format!("{}:{port}", if name.starts_with('[') { "[::]" } else { "0.0.0.0" });
    }
    let (creation, required_cluster) = match policy {
        None => (Creation::Requested, None),
        Some(Bootstrap::IfNew) => (Creation::Allowed, None),
        Some(Bootstrap::Never) => (Creation::OnRequest, None),
        Some(Bootstrap::MemberOf(id)) => (Creation::Allowed, Some(id)),
    };
    let startup = Startup { peers, config, creation, required_cluster };
    let started = startup.run(listen(host, "internal", &config.internal.listen).await?).await?;
    config.internal.advertise = Some(started.address);
    Ok(started.new_root_key)
}

/// The directory from which a node runs, or ran last. It differs from the configured one after a change of disks. Blocks.
pub fn node_directory(host: &Host, config: &NodeConfig) -> std::path::PathBuf {
    crate::copies::node_directory(host, config)
}

/// The name of a node that was given none: `host_name` for a new node, and the recorded name for a member.
pub fn default_name(host: &Host, config: &NodeConfig, host_name: String) -> String {
    let dir = node_directory(host, config);
    let recorded = || {
        let own = NodeDir::beside(host, &dir).identity().ok()??;
        let mut map = crate::member::kept_map::newest_in(
            &*host.disk,
            std::slice::from_ref(&dir),
            own.cluster,
        )?;
        Some(map.nodes.remove(&own.node())?.name)
    };
    recorded().unwrap_or(host_name)
}

async fn check_new(host: &Host, config: &NodeConfig) -> Result<()> {
    new_node::check(host, config)?;
    if config.join.is_none() {
        RootKey::from_env()?;
    }
    match &config.founding {
        Some(founding) => ask_founders(host, config, founding).await,
        None => Ok(()),
    }
}

/// Unreachable peers prove nothing: the initial members start in any order.
async fn ask_founders(host: &Host, config: &NodeConfig, founding: &Founding) -> Result<()> {
    let own = founder_identity(founding, config)?;
    let security =
        NodeDir::beside(host, &config.dir).with_keys_of(config).security(config.internal.tls)?;
    let dialer = Dialer::new(host.clone(), &security);
    let peers = || founding.nodes.iter().filter(|peer| peer.id != own.node);
    let replies =
        join_all(peers().map(|peer| probe::look_up(host, &dialer, &peer.address, own.node())))
            .await;
    for (peer, reply) in peers().zip(replies) {
        let finding = match reply {
            Ok(reply) if reply.cluster[..] != own.cluster.0.to_be_bytes() => {
                format!("belongs to the existing cluster {}", hex::encode(reply.cluster))
            }
            Ok(reply) if reply.has_run => {
                format!("reports that {} has run in cluster {}", own.node(), own.cluster)
            }
            _ => continue,
        };
        return Err(refusal(config, &format!("the peer at {} {finding}", peer.address)));
    }
    Ok(())
}

/// A node that bootstraps alone has no peers, so any node that connects expects a former member at this address.
async fn check_address_unused(host: &Host, config: &NodeConfig) -> Result<()> {
    if config.founding.as_ref().is_some_and(|founding| founding.nodes.len() > 1) {
        return Ok(());
    }
    check_public_ports(host, config).await?;
    let address = &config.internal.listen;
    let listener = listen(host, "internal", address).await?;
    let caller = if config.internal.tls {
        let member = host.clock.timeout(LISTEN_FOR, ashlar_wire::wait_for_member(&*listener)).await;
        member.ok().flatten().map(|ip| ip.to_string())
    } else {
        receives_raft(host, listener).await.then(|| "this machine".to_owned())
    };
    let Some(caller) = caller else { return Ok(()) };
    Err(refusal(
        config,
        &format!("a member of an existing cluster is connecting to {address} from {caller}"),
    ))
}

/// A generated root key is shown only by the start that creates it, so common failures must come before that.
async fn check_public_ports(host: &Host, config: &NodeConfig) -> Result<()> {
    if config.admin.serve {
        listen(host, "admin", &config.admin.listen).await?;
    }
    if config.has(Role::Gateway) {
        listen(host, "S3", &config.s3.listen).await?;
        gateway_tls(host, config)?;
    }
    Ok(())
}

/// Without TLS the command-line tool can connect too, so only Raft messages count.
async fn receives_raft(host: &Host, listener: Box<dyn Listener>) -> bool {
    let host = host.clone().with_own_shutdown();
    let received = host.shutdown.clone();
    let handler = axum::routing::post(move || async move {
        received.request();
        StatusCode::SERVICE_UNAVAILABLE
    });
    let router = axum::Router::new().route("/ashlar.v1.Raft/{method}", handler);
    let waiting = async {
        let outcome = host.clock.timeout(LISTEN_FOR, host.shutdown.requested()).await;
        host.shutdown.request();
        outcome.is_ok()
    };
    futures::future::join(
        waiting,
        ashlar_wire::serve(host.clone(), listener, Security::Plain, router),
    )
    .await
    .0
}

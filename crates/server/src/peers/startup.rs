//! Before a node starts: finds its own address among the peers and, if it is new, makes it a member.

use super::decision::{Decision, decide};
use super::formation;
use super::protocol::{
    Admission, Answer, Creation, Enrol, HELLO_PATH, Hello, MountsOf, NewNode, Peers, State,
};
use crate::config::NodeConfig;
use crate::identity::{Identity, NodeDir, RootKey};
use crate::member::{membership, mounts, new_node};
use anyhow::{Result, bail, ensure};
use ashlar_host::{Listener, Monotonic};
use ashlar_types::ClusterId;
use ashlar_wire::{JoinToken, Port, signing_request};
use axum::{Json, Router, routing::post};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new node listens for members of an existing cluster: several heartbeat intervals.
const LISTEN_FOR: Duration = Duration::from_secs(1);
/// How long a connection from a member counts as evidence of a cluster.
const EVIDENCE_LASTS: Duration = Duration::from_secs(30);

pub(crate) struct Startup<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) config: &'a NodeConfig,
    pub(crate) creation: Creation,
    pub(crate) required_cluster: Option<ClusterId>,
}

pub(crate) struct Started {
    pub(crate) address: String,
    /// Set if this node created the cluster.
    pub(crate) new_root_key: Option<RootKey>,
}

impl Startup<'_> {
    /// Answers peers on `listener` until the node has an identity and an address, however long that takes.
    pub(crate) async fn run(&self, listener: Box<dyn Listener>) -> Result<Started> {
        let host = self.peers.host.clone().with_own_shutdown();
        let identity = NodeDir::beside(&host, &self.config.dir).identity()?;
        let serving = self.port(identity.as_ref()).serve(host.clone(), listener);
        let working = async {
            let started = self.retry(identity.is_some()).await;
            host.shutdown.request();
            started
        };
        futures::future::join(working, serving).await.0
    }

    fn port(&self, identity: Option<&Identity>) -> Port {
        let member = identity.map(|own| State::Member { cluster: own.cluster, node: own.node() });
        let new = NewNode {
            name: self.config.name(),
            zone: self.config.zone.clone(),
            roles: self.config.roles.clone(),
            peers: self.peers.addresses.clone(),
            veto: None,
            creation: self.creation,
        };
        let (process, may_create, clock) =
            (self.peers.process, self.required_cluster.is_none(), self.peers.host.clock.clone());
        let (opened, called) = (clock.now(), Arc::new(Mutex::new(None::<Monotonic>)));
        let port = Port::before_start({
            let (clock, called) = (clock.clone(), called.clone());
            move || *called.lock() = Some(clock.now())
        });
        let hello = move || async move {
            let last_call = *called.lock();
            let veto = if !may_create {
                Some("has --cluster-id: start a member of that cluster")
            } else if last_call.is_some_and(|at| clock.now() - at < EVIDENCE_LASTS) {
                Some(
                    "gets connections from an existing cluster: add one of its members to the peers, or stop them",
                )
            } else {
                (clock.now() - opened < LISTEN_FOR).then_some("has just started")
            };
            let new = State::New(NewNode { veto: veto.map(str::to_owned), ..new });
            Json(Hello { process, state: member.unwrap_or(new), knows_mounts: true })
        };
        port.with_peers(&self.peers.key, Router::new().route(HELLO_PATH, post(hello)))
    }

    async fn retry(&self, is_member: bool) -> Result<Started> {
        let host = &self.peers.host;
        let (mut reported, mut reported_at) = (String::new(), host.clock.now());
        while !host.shutdown.is_requested() {
            let step = if is_member { self.find_address().await? } else { self.enter().await? };
            let why = match step {
                Break(started) => return Ok(started),
                Continue(why) => why,
            };
            if why != reported || host.clock.now() - reported_at >= REMINDER_INTERVAL {
                tracing::info!("waiting for peers: {why}");
                (reported, reported_at) = (why, host.clock.now());
            }
            host.clock.sleep(RETRY_INTERVAL).await;
        }
        bail!("the node was stopped while it waited for its peers")
    }

    /// For a member, which needs no answer but its own.
    async fn find_address(&self) -> Result<ControlFlow<Started, String>> {
        let (mut pending, mut answers) = (self.peers.greet_all(), BTreeMap::new());
        loop {
            if let Some(address) = self.own_address(&answers) {
                return Ok(Break(Started { address, new_root_key: None }));
            }
            let Some((address, answer)) = pending.next().await else {
                return self.unlisted(&answers);
            };
            answers.insert(address, answer);
        }
    }

    fn own_address(&self, answers: &BTreeMap<String, Answer>) -> Option<String> {
        let listed = answers.iter().find(|(_, answer)| answer.is_from(self.peers.process));
        listed.map(|(address, _)| address).or(self.config.internal.advertise.as_ref()).cloned()
    }

    /// The node's own name may not resolve yet, so this fails only if all peers have answered.
    fn unlisted(&self, answers: &BTreeMap<String, Answer>) -> Result<ControlFlow<Started, String>> {
        let why = format!(
            "no peer address leads to this node, which listens on {}: add it to the peers, or pass --advertise HOST:PORT",
            self.config.internal.listen
        );
        ensure!(answers.values().any(|answer| matches!(answer, Answer::Unreachable(_))), why);
        Ok(Continue(why))
    }

    /// For a new node. Writes nothing until peers with the same secret have answered.
    async fn enter(&self) -> Result<ControlFlow<Started, String>> {
        let (host, config) = (&self.peers.host, self.config);
        let answers = self.peers.greet_all().collect().await;
        let decision = decide(&answers, self.peers.process)?;
        let Some(address) = self.own_address(&answers) else { return self.unlisted(&answers) };
        match decision {
            Decision::Wait(why) => Ok(Continue(why)),
            Decision::Create(nodes) => {
                let replicas = formation::replicas(config, &nodes)?;
                let key = formation::create(host, &self.open_new()?, &address, nodes, replicas)?;
                Ok(Break(Started { address, new_root_key: Some(key) }))
            }
            Decision::Join(cluster, members) => {
                if let Some(required) = self.required_cluster.filter(|id| *id != cluster) {
                    bail!(
                        "the peers belong to cluster {cluster}, but --cluster-id is {required}: correct the peers or the ID"
                    );
                }
                let mut failures = Vec::new();
                for member in &members {
                    match self.former_mounts(member, &answers[member], &address).await {
                        Ok(former) => self.check_mounted(&former)?,
                        Err(error) => {
                            failures.push(error.to_string());
                            continue;
                        }
                    }
                    match self.join(&self.open_new()?, member, &address).await {
                        Ok(()) => return Ok(Break(Started { address, new_root_key: None })),
                        Err(error) => failures.push(error.to_string()),
                    }
                }
                Ok(Continue(format!("cannot join cluster {cluster} yet: {}", failures.join("; "))))
            }
        }
    }

    /// The mount points of the member that this node would replace. `--init` waives them.
    async fn former_mounts(
        &self,
        member: &str,
        answer: &Answer,
        address: &str,
    ) -> Result<Vec<PathBuf>> {
        let is_supported = matches!(answer, Answer::Hello(Hello { knows_mounts: true, .. }));
        if !is_supported || self.creation == Creation::Requested {
            return Ok(Vec::new());
        }
        let request = MountsOf { name: self.config.name(), address: address.to_owned() };
        self.peers.mount_points(member, &request).await
    }

    fn check_mounted(&self, former: &[PathBuf]) -> Result<()> {
        let dirs = self.config.data.disks.iter().chain([&self.config.dir]);
        let Some(mount) = mounts::first_missing(&*self.peers.host.disk, former, dirs) else {
            return Ok(());
        };
        bail!(
            "{} is not mounted, but was a mount point when this node last ran; refusing to join as a new node.\n\
             - Mount the node's disks, or empty replacements, and start it again.\n\
             - If the disks are lost and the node is to run without these mounts, use other directories, or run this command once with --init.",
            mount.display()
        )
    }

    fn open_new(&self) -> Result<NodeDir> {
        let dir = NodeDir::open(&self.peers.host, &self.config.dir)?.with_keys_of(self.config);
        ensure!(
            dir.identity()?.is_none(),
            "{} has gained an identity while the node waited: start it again",
            self.config.dir.display()
        );
        // A disk may have been mounted since the start.
        new_node::check(&self.peers.host, self.config)?;
        formation::discard(&self.peers.host, &dir)?;
        Ok(dir)
    }

    async fn join(&self, dir: &NodeDir, member: &str, address: &str) -> Result<()> {
        let (host, (key, csr_pem)) = (&self.peers.host, signing_request()?);
        let request = Enrol {
            address: address.to_owned(),
            ticket: formation::ticket(host, dir)?,
            csr_pem,
            has_external_key: self.config.meta.master_key.is_unlocked(),
        };
        match self.peers.enrol(member, &request).await? {
            Admission::Initial(granted) => formation::accept(dir, *granted, key),
            Admission::Token(token) => {
                let token = JoinToken::parse(&token)?;
                let joined =
                    membership::join_with(host, self.config, dir, address, member, &token).await?;
                dir.set_seeds(&joined.seeds)?;
                dir.set_identity(&joined.identity)
            }
        }
    }
}

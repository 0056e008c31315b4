//! The messages between holders of the cluster secret. Later releases may add only fields that have defaults.

use crate::config::{Founding, NodeConfig};
use crate::identity::RootKey;
use crate::json_rpc;
use anyhow::Result;
use ashlar_host::Host;
use ashlar_types::{ClusterId, NodeId, Role};
use ashlar_wire::{DialError, Dialer, PeerKey};
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

pub(super) const HELLO_PATH: &str = "/peers/hello";
pub(super) const ENROL_PATH: &str = "/peers/enrol";
pub(super) const MOUNTS_PATH: &str = "/peers/mounts";

/// A node's description of itself.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Random for each process. A node finds its own entry in the list by it.
    pub(super) process: u64,
    pub(super) state: State,
    /// Whether its release has [`MOUNTS_PATH`].
    #[serde(default)]
    pub(super) knows_mounts: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum State {
    New(NewNode),
    Member { cluster: ClusterId, node: NodeId },
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct NewNode {
    pub(super) name: String,
    pub(super) zone: String,
    pub(super) roles: Vec<Role>,
    pub(super) peers: Vec<String>,
    /// Why this node must not be part of a new cluster.
    pub(super) veto: Option<String>,
    pub(super) creation: Creation,
}

/// What the operator told a node about creating a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Creation {
    /// `--init`: this node creates it.
    Requested,
    Allowed,
    /// `--no-bootstrap`: only if a peer requests it.
    OnRequest,
}

/// Asks for the mount points of the members with this name or address.
#[derive(Serialize, Deserialize)]
pub(super) struct MountsOf {
    pub(super) name: String,
    pub(super) address: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Enrol {
    pub(super) address: String,
    /// Random and stored in the node directory: a retry has the same ticket, a wiped node another.
    pub(super) ticket: String,
    pub(super) csr_pem: String,
    #[serde(default)]
    pub(super) has_external_key: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Admission {
    Initial(Box<InitialMember>),
    Token(String),
}

/// What an initial member needs for its first start.
#[derive(Serialize, Deserialize)]
pub(super) struct InitialMember {
    pub(super) node: NodeId,
    pub(super) founding: Founding,
    pub(super) voters: Vec<NodeId>,
    pub(super) root_key: RootKey,
    pub(super) certificate_pem: String,
    pub(super) authority_pem: String,
    /// For metadata nodes.
    pub(super) authority_key: Option<String>,
}

/// The result of greeting one peer.
#[derive(Clone)]
pub(super) enum Answer {
    Hello(Hello),
    OtherSecret,
    Unreachable(String),
}

/// The configured peers and the means to talk to them.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(super) host: Host,
    pub(crate) addresses: Vec<String>,
    pub(crate) key: PeerKey,
    pub(super) process: u64,
    dialer: Dialer,
}

impl Peers {
    /// `None` if no peers are configured.
    pub(crate) fn of(host: &Host, config: &NodeConfig) -> Result<Option<Self>> {
        let addresses = config.meta.peer_addresses()?;
        if addresses.is_empty() {
            return Ok(None);
        }
        let key = PeerKey::derive(&config.meta.cluster_secret(&*host.disk)?)?;
        let dialer = Dialer::for_peers(host.clone(), &key);
        Ok(Some(Self {
            host: host.clone(),
            addresses,
            key,
            process: host.random.next_u64(),
            dialer,
        }))
    }

    /// Each peer's address and answer, as they arrive.
    pub(super) fn greet_all(&self) -> FuturesUnordered<impl Future<Output = (String, Answer)>> {
        self.addresses.iter().map(|address| self.greet(address.clone())).collect()
    }

    async fn greet(&self, address: String) -> (String, Answer) {
        let answer = match json_rpc::call(&self.host, &self.dialer, &address, HELLO_PATH, &()).await
        {
            Ok(hello) => Answer::Hello(hello),
            Err(error) if error.downcast_ref().is_some_and(DialError::is_certificate_mismatch) => {
                Answer::OtherSecret
            }
            Err(error) => Answer::Unreachable(error.root_cause().to_string()),
        };
        (address, answer)
    }

    pub(super) async fn mount_points(
        &self,
        member: &str,
        request: &MountsOf,
    ) -> Result<Vec<PathBuf>> {
        json_rpc::call(&self.host, &self.dialer, member, MOUNTS_PATH, request).await
    }

    pub(super) async fn enrol(&self, member: &str, request: &Enrol) -> Result<Admission> {
        json_rpc::call(&self.host, &self.dialer, member, ENROL_PATH, request).await
    }
}

impl Answer {
    pub(super) fn is_from(&self, process: u64) -> bool {
        matches!(self, Self::Hello(hello) if hello.process == process)
    }
}

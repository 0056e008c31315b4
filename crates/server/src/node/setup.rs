//! The first step of a start: checks the configuration, locks the node directory and establishes the node's identity.

use super::bootstrap::{self, Bootstrap};
use super::enrolment::{Enrolled, enroll};
use super::listeners::{dialled_address, listen};
use crate::audit_log::AuditWriter;
use crate::config::NodeConfig;
use crate::copies::Copies;
use crate::external_key::{self, conversion};
use crate::identity::NodeDir;
use crate::member::new_node;
use crate::peers::protocol::Peers;
use anyhow::Result;
use ashlar_host::{Host, Listener};
use ashlar_s3::audit::AuditLog;
use ashlar_types::NodeId;
use std::sync::Arc;

/// A member of a cluster that runs nothing yet.
pub(super) struct Setup {
    pub(super) host: Host,
    pub(super) config: NodeConfig,
    pub(super) enrolled: Enrolled,
    /// Where other nodes reach the internal port.
    pub(super) address: String,
    pub(super) peers: Option<Peers>,
    pub(super) copies: Option<Arc<Copies>>,
    pub(super) audit_writer: Option<Arc<AuditWriter>>,
    pub(super) dir: Arc<NodeDir>,
}

impl Setup {
    /// Also returns the internal port, which is bound but not served, and the result of the key file conversion.
    pub(super) async fn prepare(
        host: Host,
        mut config: NodeConfig,
        policy: Bootstrap,
        copies: Option<Arc<Copies>>,
    ) -> Result<(Self, Box<dyn Listener>, conversion::Outcome)> {
        config.check()?;
        external_key::unlock(&host, &mut config).await?;
        if NodeDir::beside(&host, &config.dir).identity()?.is_none() {
            new_node::check(&host, &config)?;
        } else if let Err(error) = config.check_region() {
            tracing::warn!("clients may be unable to sign requests, because {error}");
        }
        let peers = Peers::of(&host, &config)?;
        let created_key = match &peers {
            Some(peers) => bootstrap::meet_peers(&host, &mut config, peers, Some(policy)).await?,
            None => None,
        };
        let dir = Arc::new(NodeDir::open(&host, &config.dir)?.with_keys_of(&config));
        if copies.is_none() {
            crate::full_disk::cleanup(&host, &config, &config.dir)();
        }
        let internal = listen(&host, "internal", &config.internal.listen).await?;
        let address = dialled_address(&config, internal.as_ref())?;
        let conversion = Box::pin(conversion::run(&host, &config, &dir, copies.as_deref())).await?;
        let mut enrolled = enroll(&host, &config, &dir, &address).await?;
        enrolled.new_root_key |= created_key.is_some();
        enrolled.seeds.extend(peers.iter().flat_map(|peers| peers.addresses.clone()));
        let audit_writer =
            AuditWriter::open(&host, &config.admin.audit_log, enrolled.identity.node())?;
        let setup = Self { host, config, enrolled, address, peers, copies, audit_writer, dir };
        Ok((setup, internal, conversion))
    }

    pub(super) fn node(&self) -> NodeId {
        self.enrolled.identity.node()
    }

    pub(super) fn audit_log(&self) -> AuditLog {
        self.audit_writer.clone().map(AuditWriter::log).unwrap_or_default()
    }
}

//! The parts of a node that handlers use.

use crate::config::NodeConfig;
use crate::copies::Copies;
use crate::operator::Member;
use crate::operator::link::error_of;
use crate::operator::service::OperatorService;
use ashlar_admin::{Readiness, Traffic};
use ashlar_api::ApiError;
use ashlar_client::{Client, Failure};
use ashlar_control::data::audit::Auditor;
use ashlar_host::Host;
use ashlar_types::NodeId;
use ashlar_types::identity::AccessKey;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};

pub(crate) type Routes = ashlar_admin::Routes<Services>;

pub(crate) struct Services {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) data: Option<Arc<ashlar_node::DataNode>>,
    pub(crate) auth: ashlar_auth::Auth,
    pub(crate) migrations: ashlar_flow::job::Migrations,
    pub(crate) targets: ashlar_flow::notify::Targets,
    pub(crate) replicator: ashlar_flow::replicate::Replicator,
    pub(crate) sites: ashlar_flow::site::Sites,
    /// `None` on a node without metadata.
    pub(crate) leading: Option<ashlar_control::worker::leading::Leading>,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) readiness: Readiness,
    /// Whether a declared set-up still keeps the node unready.
    pub(crate) is_setting_up: AtomicBool,
    /// The node's S3 service. The reference is weak because the service refers back to this.
    pub(crate) gateway: OnceLock<Weak<ashlar_gateway::Gateway>>,
    pub(crate) usage: crate::usage::UsageReporter,
    pub(crate) led_usage: tokio::sync::Mutex<super::range_usage::LedUsage>,
    pub(crate) last_count: parking_lot::Mutex<super::usage_totals::LastCount>,
    /// The seconds until each device class is full, while this node leads the root range.
    pub(crate) forecast: parking_lot::Mutex<std::collections::BTreeMap<String, u64>>,
    pub(crate) copies: Option<Arc<Copies>>,
    /// `None` without TLS on the internal port.
    pub(crate) certificates: Option<crate::member::certificates::Certificates>,
    pub(crate) conversion: crate::external_key::conversion::Outcome,
    pub(crate) hold_copies: Arc<crate::recovery::hold_copies::HoldCopies>,
    /// The rotated root key that this process last wrote to `root.json`.
    pub(crate) stored_root_key: tokio::sync::watch::Sender<Option<AccessKey>>,
    pub(crate) traffic: Traffic,
    pub(crate) recent: Arc<ashlar_gateway::RecentRequests>,
    pub(crate) incarnation: u64,
    pub(crate) config: NodeConfig,
    pub(crate) node: NodeId,
    pub(crate) operator: Arc<OperatorService>,
    /// This node as a client sees it, for the procedures that handlers share with the CLI.
    pub(crate) member: Member,
}

impl Services {
    /// The member at an address that a caller supplied. No other address is ever dialled.
    pub(crate) async fn member_at(&self, address: &str) -> Result<Member, ApiError> {
        let map = self.client.map_now().await.map_err(failed)?;
        match map.nodes.values().any(|node| node.address == address) {
            true => Ok(self.member.beside(address)),
            false => Err(ApiError::not_found(format!("no member has the address {address}"))),
        }
    }
}

/// The API error for a failed step of [`crate::operator`]. An error that no RPC has classified is a refusal.
pub(crate) fn refused(error: anyhow::Error) -> ApiError {
    let message = format!("{error:#}");
    match error.downcast() {
        Ok(error) => ApiError { message, ..error },
        Err(_) => ApiError::conflict(message),
    }
}

/// The API error for a failed call of [`OperatorService`].
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub(crate) fn rejected(status: tonic::Status) -> ApiError {
    error_of(status.code(), status.message())
}

/// The API error for a failed cluster request.
pub(crate) fn failed(failure: Failure) -> ApiError {
    match failure {
        Failure::Root(refusal) => ApiError::conflict(refusal),
        Failure::Refused(refusal) => ApiError::conflict(refusal),
        Failure::Unknown { .. } => ApiError::unknown(failure),
        _ => ApiError::unavailable(failure),
    }
}

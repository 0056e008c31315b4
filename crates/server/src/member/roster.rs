//! What a node can tell about the other members without a metadata quorum.

use crate::config::Founder;
use crate::member::health_report::LastCheck;
use crate::member::kept_map;
use crate::member::probe::look_up;
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_types::{ClusterId, ClusterMap, NodeId, Role};
use ashlar_wire::Dialer;
use ashlar_wire::proto::{LookUpReply, LookUpRequest, roster_server};
use futures::future::join_all;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Response, Status};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The members as this node last knew them.
#[derive(Clone)]
pub(crate) struct Roster {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) dialer: Dialer,
    pub(crate) cluster: ClusterId,
    pub(crate) dir: PathBuf,
    pub(crate) founders: Vec<Founder>,
    pub(crate) seeds: Vec<String>,
    pub(crate) last_check: LastCheck,
}

impl Roster {
    /// While the node is not ready, names the unreachable metadata nodes among the reasons.
    pub(crate) async fn report_unreachable(self, readiness: Readiness) {
        let mut reported = None;
        loop {
            self.host.clock.tick(PROBE_INTERVAL).await;
            let cause = if readiness.is_ready() { None } else { self.unreachable().await };
            if cause == reported {
                continue;
            }
            if let Some(cause) = &cause {
                tracing::info!("not ready: {cause}");
            }
            readiness.set_cause(cause.as_ref().map(|cause| format!("peers: {cause}")));
            reported = cause;
        }
    }

    async fn unreachable(&self) -> Option<String> {
        let probes = self.metadata_nodes().await.into_iter().map(|(label, address)| async move {
            let reply = look_up(&self.host, &self.dialer, &address, NodeId(0)).await;
            let status = reply.err().filter(|status| status.code() != Code::Unimplemented)?;
            let is_refusal = status.code() == Code::PermissionDenied;
            Some(if is_refusal { format!("{label} [{}]", status.message()) } else { label })
        });
        let labels: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
        Some(match labels.split_last()? {
            (only, []) => format!("cannot reach metadata node {only}"),
            (last, rest) => format!("cannot reach metadata nodes {} and {last}", rest.join(", ")),
        })
    }

    /// The label and address of each.
    async fn metadata_nodes(&self) -> Vec<(String, String)> {
        let entry = |id: NodeId, address: &str, roles: &[Role]| {
            roles.contains(&Role::Meta).then(|| (format!("{id} ({address})"), address.to_owned()))
        };
        if let Some(map) = self.last_map().await {
            return map
                .nodes
                .values()
                .filter_map(|node| entry(node.id, &node.address, &node.roles))
                .collect();
        }
        if self.founders.is_empty() {
            return self.seeds.iter().map(|seed| (seed.clone(), seed.clone())).collect();
        }
        self.founders
            .iter()
            .filter_map(|node| entry(node.id(), &node.address, &node.roles))
            .collect()
    }

    pub(crate) async fn last_map(&self) -> Option<Arc<ClusterMap>> {
        let map = self.client.map();
        if !map.nodes.is_empty() {
            return Some(map);
        }
        let (disk, dirs, cluster) = (self.host.disk.clone(), [self.dir.clone()], self.cluster);
        let stored = move || kept_map::newest_in(&*disk, &dirs, cluster);
        self.host.tasks.run_blocking(stored).await.map(Arc::new)
    }
}

#[tonic::async_trait]
impl roster_server::Roster for Roster {
    async fn look_up(
        &self,
        request: Request<LookUpRequest>,
    ) -> Result<Response<LookUpReply>, Status> {
        let id = NodeId(request.into_inner().node);
        let has_run = self.last_map().await.is_some_and(|map| match map.nodes.get(&id) {
            Some(node) => node.incarnation > 0,
            // An initial member that is missing from a working cluster has been removed.
            None => !map.groups.is_empty() && self.founders.iter().any(|node| node.id() == id),
        });
        let cluster = self.cluster.0.to_be_bytes().to_vec().into();
        let mut response = Response::new(LookUpReply { cluster, has_run });
        self.last_check.write_report(response.metadata_mut(), self.host.clock.now());
        Ok(response)
    }
}

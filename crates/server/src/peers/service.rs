//! A running member's part: it admits peers, and tracks their addresses without a quorum.

use super::formation;
use super::protocol::{
    Admission, Answer, ENROL_PATH, Enrol, HELLO_PATH, Hello, MOUNTS_PATH, MountsOf, Peers, State,
};
use crate::identity::NodeDir;
use crate::json_rpc::reply;
use crate::member::address_book::AddressBook;
use crate::member::membership::{MembershipService, NEEDS_EXTERNAL_KEY};
use crate::member::mounts;
use crate::member::roster::Roster;
use anyhow::{Result, anyhow, ensure};
use ashlar_admin::Readiness;
use ashlar_types::{ClusterId, NodeId};
use ashlar_wire::proto::IssueTokenRequest;
use ashlar_wire::proto::membership_server::Membership;
use axum::{Json, Router, routing::post};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const TOKEN_SECONDS: u64 = 300;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct PeerService {
    pub(crate) node: NodeId,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) roster: Roster,
    pub(crate) membership: MembershipService,
    pub(crate) claiming: Mutex<()>,
}

impl PeerService {
    pub(crate) fn router(self, peers: &Peers) -> Router {
        let state = State::Member { cluster: self.roster.cluster, node: self.node };
        let (hello, service) =
            (Hello { process: peers.process, state, knows_mounts: true }, Arc::new(self));
        let shared = service.clone();
        let mounts = post(|Json(request)| async move { reply(shared.mount_points(request).await) });
        Router::new()
            .route(MOUNTS_PATH, mounts)
            .route(HELLO_PATH, post(|| async move { Json(hello) }))
            .route(
                ENROL_PATH,
                post(|Json(request)| async move { reply(service.enrol(request).await) }),
            )
    }

    async fn mount_points(&self, request: MountsOf) -> Result<Vec<PathBuf>> {
        let (map, mut found) = (self.roster.last_map().await.unwrap_or_default(), Vec::new());
        for node in map.nodes.values() {
            // An initial member that has never run has no record, and may be needed for the first quorum.
            if node.incarnation > 0
                && (node.name == request.name || node.address == request.address)
            {
                found.extend(mounts::recorded(&self.roster.client, node.id).await?);
            }
        }
        Ok(found)
    }

    async fn enrol(self: Arc<Self>, request: Enrol) -> Result<Admission> {
        ensure!(request.has_external_key || !self.membership.has_external_key, NEEDS_EXTERNAL_KEY);
        let map = self.roster.last_map().await;
        // Groups exist only after each initial member has started or has been replaced.
        if map.as_ref().is_none_or(|map| map.groups.is_empty()) {
            let service = self.clone();
            let claim = self.roster.host.tasks.run_blocking(move || {
                let _exclusive = service.claiming.lock();
                formation::claim(&service.dir, &request)
            });
            if let Some(member) = claim.await? {
                return Ok(Admission::Initial(Box::new(member)));
            }
        }
        ensure!(map.is_some(), "the cluster has no metadata quorum yet");
        let request = tonic::Request::new(IssueTokenRequest { valid_seconds: TOKEN_SECONDS });
        let issued = self.membership.issue_token(request).await;
        Ok(Admission::Token(
            issued.map_err(|status| anyhow!("{}", status.message()))?.into_inner().token,
        ))
    }
}

/// Keeps in `found` where members answer, while the addresses in `book` may be outdated. Recording a new address in the
/// cluster map takes a quorum, which cannot form without them.
pub(crate) async fn discover(
    peers: Peers,
    own: ClusterId,
    book: AddressBook,
    found: AddressBook,
    readiness: Readiness,
) {
    loop {
        let is_recorded = found
            .load()
            .iter()
            .all(|(node, at)| book.load().get(node).is_none_or(|known| known == at));
        let mut members = BTreeMap::new();
        if !readiness.is_ready() || !is_recorded {
            for (address, answer) in peers.greet_all().collect::<BTreeMap<_, _>>().await {
                if let Answer::Hello(Hello { state: State::Member { cluster, node }, .. }) = answer
                    && cluster == own
                {
                    members.insert(node, address);
                }
            }
        }
        found.store(Arc::new(members));
        peers.host.clock.tick(DISCOVERY_INTERVAL).await;
    }
}

//! The holds that a restore has missed, and that only the copies on some nodes list (O3).
//!
//! The recovery hold keeps their data, so it cannot be released before them.

use crate::api::all_nodes::{ask, ask_all, is_unanswered};
use crate::api::services::{Routes, Services};
use ashlar_api::{ApiError, Empty, Operation, Scope, action};
use ashlar_types::holds::{Hold, Holds};
use ashlar_types::{Node, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const LIST: Operation<Empty, NodeHolds> = Operation::get(
    "/cluster/holds/missed",
    action::BACKUP,
    Scope::Cluster,
    "List the holds that a restore has missed, as the node that receives the request knows them",
);
const RELEASE: Operation<ReleaseMissed, Empty> = Operation::post(
    "/cluster/holds/missed/release",
    action::BACKUP,
    Scope::Cluster,
    "Release a missed hold on the node that receives the request",
);

/// The missed holds of one node.
#[derive(Serialize, Deserialize, JsonSchema)]
struct NodeHolds {
    /// The holds.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    holds: Vec<Hold>,
}

/// A missed hold.
#[derive(Serialize, Deserialize, JsonSchema)]
struct ReleaseMissed {
    /// Its ID.
    id: u64,
}

pub(super) fn add(routes: &mut Routes) {
    routes.add(&LIST, |services, _, _| async move {
        Ok(NodeHolds { holds: services.hold_copies.missed().await.map_err(ApiError::unavailable)? })
    });
    routes.add(&RELEASE, |services, _, request| async move {
        let released = services.hold_copies.release_missed(&[request.id]).await;
        released.map(|()| Empty {}).map_err(ApiError::unavailable)
    });
}

#[derive(Default)]
pub(super) struct MissedHolds {
    /// By ID, with the nodes that know each.
    found: BTreeMap<u64, (Hold, Vec<Node>)>,
    /// A node that has disks in use and did not respond.
    silent: Option<NodeId>,
}

impl MissedHolds {
    pub(super) async fn gather(services: &Services, current: &Holds) -> Self {
        let (map, mut missed) = (services.client.map(), Self::default());
        if current.recovery().is_none() {
            return missed;
        }
        for (node, reply) in map.nodes.values().zip(ask_all(services, &map, &LIST).await) {
            if is_unanswered(&reply)
                && map.disks.values().any(|disk| disk.node == node.id && disk.state.is_read())
            {
                missed.silent = Some(node.id);
            }
            for mut hold in reply.into_iter().flat_map(|reply| reply.holds) {
                // The cluster may have reused the name. No other name has a colon.
                hold.name.insert_str(0, "missed:");
                missed
                    .found
                    .entry(hold.id)
                    .or_insert_with(|| (hold, Vec::new()))
                    .1
                    .push(node.clone());
            }
        }
        missed
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Hold> {
        self.found.values().map(|(hold, _)| hold)
    }

    /// Fails unless the newest recovery hold can be released together with the selected holds.
    pub(super) fn check_release(
        &self,
        is_selected: impl Fn(&Hold) -> bool,
    ) -> Result<(), ApiError> {
        if let Some((hold, nodes)) = self.found.values().find(|(hold, _)| !is_selected(hold)) {
            let (name, node) = (&hold.name, nodes[0].id);
            return Err(ApiError::conflict(format!(
                "the recovery's hold also keeps the backup of the hold {name}: repeat the restore on {node}, or give up that backup with `ashlar backup release {name}`"
            )));
        }
        self.silent.map_or(Ok(()), |node| {
            Err(ApiError::conflict(format!(
                "{node} does not respond, and may know of a backup that needs the recovery's hold: start the node, or run `ashlar disk lose` for its disks if it is permanently lost"
            )))
        })
    }

    pub(super) async fn release(
        &self,
        services: &Services,
        names: &[String],
    ) -> Result<(), ApiError> {
        for (&id, (hold, nodes)) in &self.found {
            if names.contains(&hold.name) {
                for node in nodes {
                    ask(services, node, &RELEASE, &ReleaseMissed { id }).await?;
                }
            }
        }
        Ok(())
    }
}

//! Sends one admin request to every node.

use crate::api::services::Services;
use ashlar_api::{ApiError, Empty, Method, Operation};
use ashlar_types::{ClusterMap, Node, Role};
use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Calls every node, in the order of their IDs.
pub(super) async fn ask_all<R: DeserializeOwned>(
    services: &Services,
    map: &ClusterMap,
    operation: &Operation<Empty, R>,
) -> Vec<Result<R, ApiError>> {
    join_all(map.nodes.values().map(|node| ask(services, node, operation, &Empty {}))).await
}

/// The replies of those metadata nodes that respond.
pub(super) async fn ask_metadata_nodes<Q: Serialize + Sync, R: DeserializeOwned>(
    services: &Services,
    map: &ClusterMap,
    operation: &Operation<Q, R>,
    request: &Q,
) -> Vec<R> {
    let nodes = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
    join_all(nodes.map(|node| ask(services, node, operation, request)))
        .await
        .into_iter()
        .flatten()
        .collect()
}

pub(super) async fn ask<Q: Serialize + Sync, R: DeserializeOwned>(
    services: &Services,
    node: &Node,
    operation: &Operation<Q, R>,
    request: &Q,
) -> Result<R, ApiError> {
    let is_step = operation.spec.method == Method::Get;
    let api = services.member.beside(&node.address).client(is_step);
    let reply = services.host.clock.timeout(NODE_TIMEOUT, api.call(operation, request)).await;
    reply.map_err(ApiError::unavailable)?
}

/// Whether a node did not answer, as opposed to running a release without the operation.
pub(super) fn is_unanswered<R>(reply: &Result<R, ApiError>) -> bool {
    reply.as_ref().is_err_and(|error| !error.is_unsupported() && error.code != "NoSuchOperation")
}

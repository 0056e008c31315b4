//! Collects the recent requests of the gateways.
//!
//! A cursor is a comma-separated list of `NODE.INCARNATION.COUNT`, so it depends on no clock and survives restarts.

use crate::api::all_nodes::ask;
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::requests::{self as api, LIMIT_MAX, RequestFilter, Requests, TracedRequest};
use ashlar_gateway::RecentRequest;
use ashlar_types::{Node, NodeId, Role};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::sync::Arc;

const LIMIT_DEFAULT: usize = 100;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_REQUESTS, of_cluster);
    routes.add(&api::LIST_NODE_REQUESTS, of_node);
}

async fn of_cluster(
    services: Arc<Services>,
    _: Call,
    filter: RequestFilter,
) -> Result<Requests, ApiError> {
    let (map, limit) = (services.client.map(), limit(&filter)?);
    let mut replies = FuturesUnordered::new();
    for (id, node) in &map.nodes {
        if node.roles.contains(&Role::Gateway) {
            let mut own = filter.clone();
            own.after = position(&filter, *id)?.map(cursor);
            replies.push(of_gateway(&services, node, own));
        }
    }
    let (mut merged, mut cursors) = (Requests::default(), Vec::new());
    while let Some(reply) = replies.next().await {
        cursors.extend(Some(reply.cursor).filter(|cursor| !cursor.is_empty()));
        merged.missed += reply.missed;
        merged.unavailable.extend(reply.unavailable);
        merged.requests.extend(reply.requests);
        merged.requests.sort_by_key(|request| request.at_ms);
        merged.missed += keep_last(&mut merged.requests, limit);
    }
    cursors.sort();
    merged.unavailable.sort();
    merged.cursor = cursors.join(",");
    Ok(merged)
}

/// A gateway that does not answer keeps its position.
async fn of_gateway(services: &Services, node: &Node, filter: RequestFilter) -> Requests {
    let reply = ask(services, node, &api::LIST_NODE_REQUESTS, &filter).await;
    reply.unwrap_or_else(|_| {
        let mut reply = Requests::default();
        reply.unavailable.push(node.name.clone());
        reply.cursor = filter.after.unwrap_or_default();
        reply
    })
}

async fn of_node(
    services: Arc<Services>,
    _: Call,
    filter: RequestFilter,
) -> Result<Requests, ApiError> {
    let seen = match position(&filter, services.node)? {
        Some([_, incarnation, count]) if incarnation == services.incarnation => count,
        _ => 0,
    };
    let (mut entries, total) = services.recent.since(filter.errors, seen);
    let discarded = total.saturating_sub(seen) - entries.len() as u64;
    if let Some(wanted) = &filter.bucket {
        entries.retain(|entry| entry.bucket.as_ref().is_some_and(|name| name.as_str() == wanted));
    }
    let (mut reply, node) = (Requests::default(), services.config.name());
    reply.missed = discarded + keep_last(&mut entries, limit(&filter)?);
    reply.requests = entries.iter().map(|entry| view(entry, &node)).collect();
    reply.cursor = cursor([services.node.0, services.incarnation, total]);
    Ok(reply)
}

fn limit(filter: &RequestFilter) -> Result<usize, ApiError> {
    match filter.limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ 0..=LIMIT_MAX => Ok(limit),
        _ => Err(ApiError::invalid(format!("the limit must be at most {LIMIT_MAX}"))),
    }
}

fn cursor([node, incarnation, count]: [u64; 3]) -> String {
    format!("{node}.{incarnation}.{count}")
}

fn position(filter: &RequestFilter, node: NodeId) -> Result<Option<[u64; 3]>, ApiError> {
    for part in filter.after.as_deref().unwrap_or_default().split_terminator(',') {
        let numbers: Option<Vec<u64>> = part.split('.').map(|text| text.parse().ok()).collect();
        let position: [u64; 3] =
            numbers.and_then(|numbers| numbers.try_into().ok()).ok_or_else(|| {
                ApiError::invalid("`after` must be the cursor of an earlier response")
            })?;
        if position[0] == node.0 {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

/// Returns the number of items removed.
fn keep_last<T>(items: &mut Vec<T>, limit: usize) -> u64 {
    items.drain(..items.len().saturating_sub(limit)).count() as u64
}

fn view(entry: &RecentRequest, node: &str) -> TracedRequest {
    let mut view = TracedRequest::default();
    view.at_ms = entry.at_ms;
    view.duration_micros = entry.duration.as_micros().try_into().unwrap_or(u64::MAX);
    view.node = node.to_owned();
    view.request_id = entry.summary.request_id.clone();
    view.operation = entry.summary.operation.to_owned();
    view.status = entry.status;
    view.error = entry.summary.code.map(str::to_owned);
    view.bucket = entry.bucket.as_ref().map(|bucket| bucket.as_str().to_owned());
    view.key = entry.key.as_ref().map(|key| key.as_str().to_owned());
    view.principal = entry.principal.clone();
    view.access_key = entry.access_key.clone();
    view.source = entry.source.map(|source| source.to_string());
    view
}

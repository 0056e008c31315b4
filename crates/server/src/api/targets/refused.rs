//! Lists, retries and drops refused notifications on all metadata nodes.

use crate::api::all_nodes::ask_metadata_nodes;
use crate::api::iam::actor::Reply;
use crate::api::services::{Routes, Services, failed};
use crate::api::targets::{authorized, cover_ranges};
use ashlar_admin::Call;
use ashlar_api::refused::{self as api, RefusedEvents, Selection};
use ashlar_api::{ApiError, Operation};
use ashlar_flow::notify::{RefusedAction, keep_first};
use ashlar_types::notification::Target;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(in crate::api) fn add(routes: &mut Routes) {
    for action in [RefusedAction::List, RefusedAction::Retry, RefusedAction::Drop] {
        let [of_cluster, of_node] = operations(action);
        routes.add(&of_cluster, move |services, call, selection| {
            in_cluster(services, call, selection, action)
        });
        routes.add(&of_node, move |services, _, selection| on_node(services, selection, action));
    }
}

fn operations(action: RefusedAction) -> [Operation<Selection, RefusedEvents>; 2] {
    match action {
        RefusedAction::Retry => [api::RETRY_REFUSED, api::NODE_RETRY_REFUSED],
        RefusedAction::Drop => [api::DROP_REFUSED, api::NODE_DROP_REFUSED],
        _ => [api::LIST_REFUSED, api::NODE_LIST_REFUSED],
    }
}

async fn in_cluster(
    services: Arc<Services>,
    call: Call,
    mut selection: Selection,
    action: RefusedAction,
) -> Reply<RefusedEvents> {
    let [of_cluster, of_node] = operations(action);
    let (account, permission) = (selection.account.as_deref(), of_cluster.spec.action);
    let name = authorized(&services, &call, account, &selection.name, permission).await?;
    let directory = services.auth.directory().await.map_err(failed)?;
    let exists = directory.get::<Target>(&name.to_string()).is_some();
    selection.account = Some(name.account);
    let all = Box::pin(gather(&services, &of_node, &selection)).await?;
    if !exists && all.count == 0 {
        return Err(ApiError::not_found(format!(
            "the target {:?} does not exist; see `ashlar target ls`",
            name.name
        )));
    }
    if action != RefusedAction::List && !all.is_complete {
        return Err(ApiError::unknown(
            "a metadata node did not finish in time; see `ashlar target refused`, and repeat the command",
        ));
    }
    Ok(all)
}

async fn gather(
    services: &Services,
    operation: &Operation<Selection, RefusedEvents>,
    selection: &Selection,
) -> Reply<RefusedEvents> {
    let map = services.client.map_now().await.map_err(failed)?;
    let (mut all, mut ranges, mut is_finished) = (RefusedEvents::default(), BTreeSet::new(), true);
    for reply in ask_metadata_nodes(services, &map, operation, selection).await {
        all.count += reply.count;
        all.events.extend(reply.events);
        ranges.extend(reply.ranges);
        is_finished &= reply.is_complete;
    }
    keep_first(&mut all.events);
    all.is_complete = is_finished && cover_ranges(services, &ranges, None).await;
    Ok(all)
}

async fn on_node(
    services: Arc<Services>,
    selection: Selection,
    action: RefusedAction,
) -> Reply<RefusedEvents> {
    let leading = services.leading.clone();
    let leading = leading.ok_or_else(|| ApiError::conflict("this is not a metadata node"))?;
    Box::pin(services.targets.refused(leading, &selection, action)).await.map_err(ApiError::unknown)
}

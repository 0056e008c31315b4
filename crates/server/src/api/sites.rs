//! Pairs, promotes and reports on sites.

pub(crate) mod port;
pub(super) mod problems;

use crate::api::iam::actor::Reply;
use crate::api::services::{Routes, Services};
use crate::api::targets;
use ashlar_admin::Call;
use ashlar_api::sites::{self as api, Force, MergeBucket, Pair, SiteStatus, Unpairing};
use ashlar_api::{ApiError, Empty};
use ashlar_flow::job::api_error;
use ashlar_flow::site::Outgoing;
use ashlar_types::BucketName;
use ashlar_types::site::PEER;
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::STATUS, |services, _, _| async move { status(&services).await });
    routes.add(&api::PAIR, pair);
    routes.add(&api::PROMOTE, |services, _, request| async move {
        Box::pin(services.sites.promote(request.force)).await.map_err(api_error)
    });
    routes.add(&api::UNPAIR, unpair);
    routes.add(&api::MERGE, merge);
    routes.add(&api::COMPARE, |services, _, request| async move {
        Box::pin(services.sites.compare(request.cursor.as_deref())).await.map_err(api_error)
    });
}

pub(super) async fn outgoing(services: &Services) -> Outgoing {
    let (map, directory) = (services.client.map(), services.auth.last_known());
    let all = Box::pin(targets::gather(services, &map, &directory, None)).await;
    let mut outgoing = Outgoing::default();
    let site = all.targets.into_iter().find(|target| target.name == PEER);
    (outgoing.backlog, outgoing.is_complete) = (site.unwrap_or_default().backlog, all.is_complete);
    outgoing
}

async fn status(services: &Services) -> Reply<SiteStatus> {
    Box::pin(services.sites.status(outgoing(services))).await.map_err(api_error)
}

async fn pair(services: Arc<Services>, call: Call, request: Pair) -> Reply<SiteStatus> {
    if !call.caller.is_root_key() {
        return Err(ApiError::denied(
            "the other site receives all data and secrets, so only the root can pair: sign with the root key, or use --member",
        ));
    }
    Box::pin(services.sites.pair(&request)).await.map_err(api_error)?;
    status(&services).await.map_err(|error| {
        ApiError::unknown(format!("the sites are paired, but their state is unknown: {error}"))
    })
}

async fn unpair(services: Arc<Services>, _: Call, request: Force) -> Reply<Unpairing> {
    if !request.force && services.sites.summary().is_some() && !status(&services).await?.is_in_sync
    {
        return Err(ApiError::conflict(
            "the sites are not in sync; see `ashlar site status`, and wait, or pass --force to discard what has not been sent",
        ));
    }
    let mut unpairing = Unpairing::default();
    unpairing.is_peer_unpaired = Box::pin(services.sites.unpair()).await.map_err(api_error)?;
    Ok(unpairing)
}

async fn merge(services: Arc<Services>, call: Call, request: MergeBucket) -> Reply<Empty> {
    let name = BucketName::parse(&request.bucket).map_err(ApiError::invalid)?;
    call.set_resource(&name);
    Box::pin(services.sites.merge(&name)).await.map(|()| Empty {}).map_err(api_error)
}

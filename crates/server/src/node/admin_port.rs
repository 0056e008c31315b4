//! Serves the admin port: health, metrics, the API and the console.

use super::listeners::listen;
use super::parts::Parts;
use crate::api::gauges::ClusterGauges;
use crate::api::services::Services;
use crate::config::NodeConfig;
use crate::identity::Identity;
use crate::member::outage::report_outages;
use anyhow::Result;
use ashlar_admin::{AdminState, Api, Console, CurrentTls, LocalGateway};
use ashlar_control::worker::runner::Runner;
use ashlar_gateway::ReloadableTls;
use ashlar_iam::sign_on::SignOn;
use ashlar_types::ClusterId;
use axum::Router;
use std::sync::Arc;

pub(super) async fn start(
    runner: &mut Runner,
    parts: &Parts,
    gateway: Option<LocalGateway>,
    tls: Option<ReloadableTls>,
    sign_on: Arc<SignOn>,
) -> Result<()> {
    let Services { host, config, readiness, traffic, .. } = &*parts.services;
    if !config.admin.serve {
        return Ok(());
    }
    let listener = listen(host, "admin", &config.admin.listen).await?;
    let (identity, history) = (&parts.setup.enrolled.identity, config.dir.join("history"));
    let state = AdminState::new(host, &history, readiness.clone(), facts(config, identity))?;
    let routes = routes(parts.api.clone(), &parts.services, identity.cluster, gateway, sign_on);
    let tls = tls.map(|tls| Arc::new(move || tls.acceptor()) as CurrentTls);
    let serving = ashlar_admin::serve_with(host.clone(), listener, state, routes, tls);
    runner.spawn_graceful("admin port", serving);
    runner.start(ClusterGauges(parts.services.clone()));
    runner.spawn("sample traffic", traffic.clone().record(host.clone()));
    let outages = report_outages(host.clone(), parts.services.client.clone(), readiness.clone());
    runner.spawn("report data outages", outages);
    let roster = parts.roster.clone();
    runner.spawn("report unreachable nodes", roster.report_unreachable(readiness.clone()));
    Ok(())
}

fn routes(
    api: Api,
    services: &Services,
    cluster: ClusterId,
    gateway: Option<LocalGateway>,
    sign_on: Arc<SignOn>,
) -> Router {
    let api = api
        .with_access_rules(services.config.s3.access_rules())
        .with_region(&services.config.s3.region);
    api.signed_router().merge(
        Console::new(api, cluster, services.auth.clone(), gateway)
            .with_sign_on(sign_on)
            .into_router(),
    )
}

fn facts(config: &NodeConfig, identity: &Identity) -> ashlar_admin::NodeFacts {
    ashlar_admin::NodeFacts {
        cluster: identity.cluster,
        node: identity.node(),
        name: config.name(),
        zone: config.zone.clone(),
        roles: config.roles.clone(),
        incarnation: identity.incarnation,
    }
}

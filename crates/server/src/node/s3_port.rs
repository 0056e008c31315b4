//! Builds the gateway and serves the S3 port.

mod closer;

pub(super) use closer::Closer;

use super::listeners::{gateway_tls, listen};
use super::outbound;
use super::parts::Parts;
use crate::api::replication::share_bandwidth;
use crate::api::services::Services;
use crate::api::sites::port::SitePort;
use crate::config::NodeConfig;
use crate::identity::RootKey;
use anyhow::Result;
use ashlar_admin::LocalGateway;
use ashlar_control::worker::runner::Runner;
use ashlar_flow::access_logs::AccessLogs;
use ashlar_flow::engine::Engine;
use ashlar_flow::history::HistoryWorker;
use ashlar_flow::inventory::{InventoryWorker, Reporter};
use ashlar_flow::job::MigrationWorker;
use ashlar_flow::replicate::Sender;
use ashlar_flow::transforms::Transforms;
use ashlar_gateway::{Gateway, ReloadableTls};
use ashlar_host::{Host, Listener, Shutdown};
use ashlar_iam::QueryService;
use ashlar_iam::sign_on::SignOn;
use ashlar_s3::Backend;
use ashlar_types::Role;
use axum::body::Body;
use std::sync::Arc;
use std::time::Duration;

/// The longest interval between writes of access logs.
const LOG_SECONDS_MAX: u64 = 86_400;

pub(super) struct S3Port {
    /// Every node has one, for its own requests. The other fields are empty on a node that is not a gateway.
    pub(super) gateway: Arc<Gateway>,
    pub(super) backend: Option<Arc<dyn Backend>>,
    pub(super) tls: Option<ReloadableTls>,
    pub(super) closer: Option<Closer>,
    pub(super) local: Option<LocalGateway>,
    pub(super) access_logs: Option<AccessLogs>,
}

pub(super) async fn start(
    runner: &mut Runner,
    parts: &Parts,
    sign_on: Arc<SignOn>,
) -> Result<S3Port> {
    let Services { host, config, auth, usage, .. } = &*parts.services;
    if !config.has(Role::Gateway) {
        let gateway = Arc::new(gateway(host, parts, sign_on)?);
        if config.has(Role::Meta) {
            start_transfers(runner, parts, &gateway);
        }
        return Ok(S3Port {
            gateway,
            backend: None,
            tls: None,
            closer: None,
            local: None,
            access_logs: None,
        });
    }
    let tls = gateway_tls(host, config)?.as_ref().map(ReloadableTls::new).transpose()?;
    let listener = listen(host, "S3", &config.s3.listen).await?;
    let port_host = Host { shutdown: host.shutdown.child(), ..host.clone() };
    let gateway = gateway(&port_host, parts, sign_on)?;
    let engine = start_transfers(runner, parts, &gateway);
    let logs = AccessLogs::new(host, gateway.deliverer(), &config.s3.region);
    let interval = Duration::from_secs(config.s3.access_log_interval_seconds.min(LOG_SECONDS_MAX));
    runner.spawn("write access logs", logs.clone().run(interval));
    let mut gateway = gateway
        .with_settler(Arc::new(engine))
        .with_access_log(Arc::new(logs.clone()))
        .with_transformer(Arc::new(Transforms::new(parts.services.targets.clone())));
    if config.s3.minio_api {
        gateway = gateway.with_path_api(Arc::new(crate::api::minio::service(&parts.services)));
    }
    let local = Some(local_gateway(&parts.services, gateway.clone(), &*listener));
    usage.start(runner);
    runner.spawn("preload buckets", auth.clone().preload());
    let backend = Some(Arc::clone(gateway.backend()));
    let (closing, closed) = (port_host.shutdown.clone(), Shutdown::default());
    let closer = Closer { keep_alive: gateway.keep_alive(), closing, closed: closed.clone() };
    let serving =
        ashlar_gateway::serve_reloadable(port_host, listener, tls.clone(), gateway.clone());
    runner.spawn_graceful("S3 port", async move {
        serving.await;
        closed.request();
    });
    Ok(S3Port {
        gateway: Arc::new(gateway),
        backend,
        tls,
        closer: Some(closer),
        local,
        access_logs: Some(logs),
    })
}

fn gateway(host: &Host, parts: &Parts, sign_on: Arc<SignOn>) -> Result<Gateway> {
    let Parts { setup, services, .. } = parts;
    let Services { config, client, auth, usage, .. } = &**services;
    let queries = QueryService::new(auth.clone(), outbound::client(host, config)?);
    let settings = gateway_config(config, &setup.enrolled.root_key);
    Ok(Gateway::with_spool(host, client.clone(), settings, &config.dir)
        .with_metering(usage.meters.clone(), setup.audit_log())
        .with_recent_requests(services.recent.clone())
        .with_lifecycle_day(config.s3.lifecycle_day_seconds.saturating_mul(1000))
        .with_fairness_delay(Duration::from_micros(config.s3.fairness_delay_micros))
        .with_access_rules(config.s3.access_rules())
        .with_auth(auth.clone())
        .with_linker(Arc::new(services.replicator.clone()))
        .with_query_api(Arc::new(SitePort {
            services: Arc::clone(services),
            queries: queries.with_sign_on(sign_on),
        }))
        .with_website_domains(config.s3.website_domains.clone())
        .with_signature_rules(config.s3.signature_rules()))
}

/// Migration, replication, restores and inventories use a gateway, even on a metadata node that does not serve S3.
fn start_transfers(runner: &mut Runner, parts: &Parts, gateway: &Gateway) -> Engine {
    let Services { host, config, client, migrations, replicator, .. } = &*parts.services;
    let engine = Engine::new(host, client.clone(), gateway.importer(), migrations.sources());
    if let Some(leading) = parts.leading() {
        let sender = Sender::new(replicator.clone(), gateway.importer(), leading.clone());
        runner.spawn("send replicas", sender.run());
        runner.spawn("share bandwidth limits", share_bandwidth(Arc::clone(&parts.services)));
        let work = parts.work.clone();
        let history = HistoryWorker::new(host, client.clone(), gateway.importer(), work.clone());
        history.serve_batches(&parts.batches);
        runner.start(history);
        let (service, settler) = (gateway.deliverer(), Arc::new(engine.clone()));
        let reporter = Reporter::new(host, client.clone(), service, settler, work.clone());
        let day_ms = config.s3.lifecycle_day_seconds.saturating_mul(1000);
        reporter.serve_batches(&parts.batches);
        runner.start(InventoryWorker::new(reporter, day_ms));
        let migration = MigrationWorker::new(migrations.clone(), engine.clone(), leading, work);
        migration.serve_batches(&parts.batches);
        runner.start(migration);
    }
    engine
}

fn gateway_config(config: &NodeConfig, root_key: &RootKey) -> ashlar_gateway::GatewayConfig {
    let default = ashlar_gateway::GatewayConfig::default();
    ashlar_gateway::GatewayConfig {
        region: config.s3.region.clone(),
        domains: config.s3.domains.clone(),
        access_key: root_key.access_key.clone(),
        secret_key: ashlar_s3::SecretKey::new(root_key.secret_key.clone()),
        memory_bytes: config.s3.memory_bytes.unwrap_or(default.memory_bytes),
        ..default
    }
}

/// The console's access to the gateway that serves `listener`.
fn local_gateway(services: &Services, gateway: Gateway, listener: &dyn Listener) -> LocalGateway {
    let clock = services.host.clock.clone();
    LocalGateway {
        call: Box::new(move |request| {
            let (gateway, clock) = (gateway.clone(), clock.clone());
            Box::pin(async move { gateway.call(clock, request).await.map(Body::new) })
        }),
        region: services.config.s3.region.clone(),
        port: listener.local_addr().map_or(0, |address| address.port()),
        is_tls: services.config.s3.tls_cert.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;
    use crate::node::enrolment::Enrolled;
    use crate::node::storage::client_config;
    use ashlar_types::{ClusterId, NodeId};
    use ashlar_wire::Security;
    use std::path::Path;

    #[tokio::test]
    async fn l1_streams_find_in_the_client_the_memory_that_the_s3_port_gives_them() {
        let enrolled = Enrolled {
            root_key_rotated_ms: 0,
            identity: Identity::new(ClusterId(7), NodeId(1)),
            founding: None,
            seeds: Vec::new(),
            security: Security::Plain,
            certificate: None,
            root_key: RootKey::generate(&Host::real()),
            new_root_key: false,
            authority: None,
        };
        let mut config = NodeConfig::on_disks(Path::new("/disk"), &[]);
        for (said, at_the_port) in [(None, 128 << 20), (Some(1 << 30), 1 << 30)] {
            config.s3.memory_bytes = said;
            assert_eq!(gateway_config(&config, &enrolled.root_key).memory_bytes, at_the_port);
            assert_eq!(client_config(&enrolled, &config).memory_bytes, 2 * at_the_port);
        }
    }
}

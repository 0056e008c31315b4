//! The gateway: S3 over `ashlar-client`. It keeps nothing that a restart may lose.
//!
//! ```text
//! S3 port ─ server ─ S3Service (crate s3) ─ Store: Storage ─┬─ admission   memory for bodies, else 503
//!                                                           ├─ md5 lanes   beside the writer
//!                                                           └─ Cluster     the client's verbs
//! ```
//! What it leaves out: the protocol (crate `s3`), retries and routing (crate `client`), conditions (apply).

mod admission;
mod cluster;
mod compat;
mod deadline_body;
mod download;
mod failure;
mod fairness;
mod header_case;
mod keep_alive;
mod lingering;
mod md5_lanes;
mod metering;
pub mod migration;
mod observer;
mod paced_body;
mod recent;
pub mod replication;
mod server;
mod small_buffers;
mod spool;
mod storage_quota;
mod store;
#[cfg(test)]
mod tests;
pub mod transform;
mod upload;

pub use keep_alive::KeepAlive;
pub use md5_lanes::{BodyMd5, Md5Lanes};
pub use metering::Meters;
pub use recent::{RecentRequest, RecentRequests};
pub use server::{ReloadableTls, TlsConfig, TlsError, serve, serve_reloadable};

use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::{Host, PaceLimits};
use ashlar_s3::storage::Storage;
use ashlar_s3::{
    AccessRules, Backend, Credentials, S3Config, S3Service, SecretKey, SignatureRules,
};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The settings of a gateway.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The region of all buckets. See also [`SignatureRules::strict_region`].
    pub region: String,
    /// Domains under which `bucket.domain` names a bucket; without port.
    pub domains: Vec<String>,
    /// Who owns all buckets.
    pub owner: String,
    /// The root key's public half.
    pub access_key: String,
    /// The root key's secret half. There is no default that works: an empty access key is given to nobody.
    pub secret_key: SecretKey,
    /// What the bodies of all requests may hold in memory together.
    pub memory_bytes: u64,
    /// How slow a client may be.
    pub slow: SlowClients,
}

/// How slow a client may be before it is cut off: what it has asked for holds memory that others need (S5).
#[derive(Debug, Clone, Copy)]
pub struct SlowClients {
    /// How long a head may take, and how long a connection may be idle between requests.
    pub head: Duration,
    /// How a body must come, and how an answer must be taken.
    pub pace: PaceLimits,
}

impl Default for SlowClients {
    fn default() -> Self {
        Self { head: Duration::from_secs(60), pace: PaceLimits::default() }
    }
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            region: ashlar_s3::DEFAULT_REGION.to_owned(),
            domains: Vec::new(),
            owner: "ashlar".to_owned(),
            access_key: String::new(),
            secret_key: SecretKey::new(""),
            // 24 streams at full speed, or thousands of small requests; a server says more, by its machine
            memory_bytes: 128 * 1024 * 1024,
            slow: SlowClients::default(),
        }
    }
}

/// A gateway. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    service: S3Service,
    storage: Arc<dyn Storage>,
    /// An adapter of `storage`, which [`Gateway::backend`] returns by reference.
    backend: Arc<dyn Backend>,
    auth: Arc<OnceLock<Auth>>,
    settler: Arc<OnceLock<Arc<dyn migration::Settler>>>,
    linker: Arc<OnceLock<Arc<dyn replication::Linker>>>,
    transformer: Arc<OnceLock<Arc<dyn transform::Transformer>>>,
    importer: migration::Importer,
    slow: SlowClients,
    admission: Arc<admission::Admission>,
    fairness: Arc<fairness::Fairness>,
    connections_max: u32,
    keep_alive: KeepAlive,
    observer: Option<Arc<observer::Observer>>,
    recent: Option<Arc<RecentRequests>>,
}

impl Gateway {
    /// A gateway over a client. Slow uploads hold as much memory as fast ones; see [`Gateway::with_spool`].
    pub fn new(host: &Host, client: Client, config: GatewayConfig) -> Self {
        Self::over(host, client, config)
    }

    /// A gateway that buffers slow uploads in a temporary file in the existing directory `dir`.
    pub fn with_spool(host: &Host, client: Client, config: GatewayConfig, dir: &Path) -> Self {
        Self::build(host, client, config, Some(dir))
    }

    fn over<C: cluster::Cluster>(host: &Host, cluster: C, config: GatewayConfig) -> Self {
        Self::build(host, cluster, config, None)
    }

    fn build<C: cluster::Cluster>(
        host: &Host,
        cluster: C,
        config: GatewayConfig,
        spool_dir: Option<&Path>,
    ) -> Self {
        let random = Arc::clone(&host.random);
        let slow = config.slow;
        let credentials = if config.access_key.is_empty() {
            Credentials::default()
        } else {
            Credentials::single(config.access_key, config.secret_key)
        };
        let s3 = S3Config {
            region: config.region,
            domains: config.domains,
            owner: config.owner,
            credentials: Arc::new(credentials),
            random: Arc::new(move || random.next_u128()),
        };
        let admission = Arc::new(admission::Admission::new(host, config.memory_bytes));
        let connections_max = server::connections_max(config.memory_bytes);
        let auth = Arc::default();
        let fairness = Arc::new(fairness::Fairness::new(
            host,
            Arc::clone(&auth),
            connections_max,
            admission.shares(),
        ));
        let store = store::Store {
            auth: Arc::clone(&auth),
            host: host.clone(),
            cluster: Arc::new(cluster),
            grant: None,
            requester: None,
            past: None,
            settler: Arc::default(),
            linker: Arc::default(),
            transformer: Arc::default(),
            quotas: Arc::default(),
            md5: Md5Lanes::new(host),
            admission: Arc::clone(&admission),
            spool: spool_dir.map(|dir| spool::Spool::new(host.clone(), dir.to_owned())),
        };
        let (settler, linker) = (Arc::clone(&store.settler), Arc::clone(&store.linker));
        let transformer = Arc::clone(&store.transformer);
        let importer = migration::Importer(Arc::new(store::Store {
            settler: Arc::default(),
            ..store.clone()
        }));
        let storage: Arc<dyn Storage> = Arc::new(store);
        let backend = ashlar_s3::compat::to_backend(Arc::clone(&storage));
        let clock = Arc::clone(&host.clock);
        let wall_clock = Arc::clone(&host.clock);
        let service = S3Service::new(Arc::clone(&storage), s3)
            .with_clock(Arc::new(move || wall_clock.wall_ms()))
            .with_keep_alive(Arc::new(move |span| clock.sleep(span)));
        Self {
            service,
            storage,
            backend,
            auth,
            settler,
            linker,
            transformer,
            importer,
            slow,
            admission,
            fairness,
            connections_max,
            keep_alive: KeepAlive::default(),
            observer: None,
            recent: None,
        }
    }

    /// Uses the cluster's identities instead of the configured key, and caches bucket settings. Only the
    /// first call has an effect.
    #[must_use]
    pub fn with_auth(self, auth: Auth) -> Self {
        let auth = self.auth.get_or_init(|| auth).clone();
        Self { service: self.service.with_identities(Arc::new(auth)), ..self }
    }

    /// Slows down the busiest accounts while others are active and tasks wait longer than `delay` for a processor. With zero,
    /// the default, it never does.
    #[must_use]
    pub fn with_fairness_delay(self, delay: Duration) -> Self {
        self.fairness.set_target(delay);
        self
    }

    /// See [`S3Service::with_website_domains`].
    #[must_use]
    pub fn with_website_domains(self, domains: Vec<String>) -> Self {
        Self { service: self.service.with_website_domains(domains), ..self }
    }

    /// Counts and limits the traffic of accounts, and records requests in `log`.
    #[must_use]
    pub fn with_metering(self, meters: Arc<Meters>, log: ashlar_s3::audit::AuditLog) -> Self {
        let observer = Arc::new(observer::Observer { meters, log });
        Self {
            service: self.service.with_throttle(observer.clone()),
            observer: Some(observer),
            ..self
        }
    }

    /// Records requests in `recent`.
    #[must_use]
    pub fn with_recent_requests(self, recent: Arc<RecentRequests>) -> Self {
        Self { recent: Some(recent), ..self }
    }

    /// See [`S3Service::with_lifecycle_day`].
    #[must_use]
    pub fn with_lifecycle_day(self, day_ms: u64) -> Self {
        Self { service: self.service.with_lifecycle_day(day_ms), ..self }
    }

    /// Replaces the default rules for signatures.
    #[must_use]
    pub fn with_signature_rules(self, rules: SignatureRules) -> Self {
        Self { service: self.service.with_signature_rules(rules), ..self }
    }

    /// Serves another API under its own paths.
    #[must_use]
    pub fn with_path_api(self, api: Arc<dyn ashlar_s3::access::PathApi>) -> Self {
        Self { service: self.service.with_path_api(api), ..self }
    }

    /// Serves the IAM and STS APIs too.
    #[must_use]
    pub fn with_query_api(self, api: Arc<dyn ashlar_s3::access::QueryApi>) -> Self {
        Self { service: self.service.with_query_api(api), ..self }
    }

    /// Replaces the default settings of access control.
    #[must_use]
    pub fn with_access_rules(self, rules: AccessRules) -> Self {
        Self { service: self.service.with_access_rules(rules), ..self }
    }

    /// Serves buckets that are being migrated. Only the first call has an effect.
    #[must_use]
    pub fn with_settler(self, settler: Arc<dyn migration::Settler>) -> Self {
        self.settler.get_or_init(|| settler);
        self
    }

    /// Serves the replication setting. Only the first call has an effect.
    #[must_use]
    pub fn with_linker(self, linker: Arc<dyn replication::Linker>) -> Self {
        self.linker.get_or_init(|| linker);
        self
    }

    /// Serves transforms. Only the first call has an effect.
    #[must_use]
    pub fn with_transformer(self, transformer: Arc<dyn transform::Transformer>) -> Self {
        self.transformer.get_or_init(|| transformer);
        self
    }

    /// See [`S3Service::with_access_log`].
    #[must_use]
    pub fn with_access_log(self, log: Arc<dyn ashlar_s3::access_log::AccessLog>) -> Self {
        Self { service: self.service.with_access_log(log), ..self }
    }

    /// The service, for [`S3Service::deliver`].
    pub fn deliverer(&self) -> S3Service {
        self.service.clone()
    }

    /// The write path for a migration.
    pub fn importer(&self) -> migration::Importer {
        self.importer.clone()
    }

    /// The storage behind the S3 service. Calls to it are not authenticated or authorised.
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.storage
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("slow", &self.slow).finish_non_exhaustive()
    }
}

//! Connects MinIO's health and admin APIs to this node.

use crate::api::services::Services;
use crate::api::status;
use crate::config::S3Config;
use ashlar_api::migration::Finding;
use ashlar_api::status::Status;
use ashlar_auth::Freshness;
use ashlar_client::Failure;
use ashlar_control::ops::bucket_usage::SetQuota;
use ashlar_host::{Monotonic, TaskKind};
use ashlar_minio::admin::{AdminService, Cluster, Probe};
use ashlar_types::BucketName;
use async_trait::async_trait;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};

/// The minimum time between two assessments of fault tolerance, each of which contacts every node.
const ASSESSMENT_INTERVAL: Duration = Duration::from_secs(2);
const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) fn service(services: &Arc<Services>) -> AdminService {
    let cluster = LocalNode { services: Arc::clone(services), assessed: Mutex::default() };
    AdminService::new(services.auth.clone(), Arc::new(cluster), &services.config.s3.region)
}

/// The behaviours of MinIO that need a setting which this node lacks.
pub(super) fn differences(config: &S3Config) -> Vec<Finding> {
    let allows = |origin: &str| config.cors_origins.iter().any(|allowed| allowed == origin);
    [
        (
            config.strip_leading_slashes,
            "leading slashes",
            "MinIO stores the key /a/b as a/b",
            "s3.strip_leading_slashes = true",
        ),
        (
            allows("*") || allows("https://*"),
            "CORS",
            "MinIO allows all origins by default",
            r#"s3.cors_origins = ["*"]"#,
        ),
        (
            config.ignore_public_read,
            "public-read",
            "MinIO accepts and ignores this ACL",
            "s3.ignore_public_read = true",
        ),
    ]
    .into_iter()
    .filter(|(is_set, ..)| !is_set)
    .map(|(_, subject, behaviour, setting)| {
        let reason =
            format!("{behaviour}; if applications rely on that, set {setting} on every node");
        Finding::new(None, subject, reason)
    })
    .collect()
}

struct LocalNode {
    services: Arc<Services>,
    /// The last result of [`Self::tolerates_node_loss`], and when it expires.
    assessed: Mutex<(bool, Monotonic)>,
}

impl LocalNode {
    async fn tolerates_node_loss(&self) -> bool {
        let Services { host, client, auditor, config, .. } = &*self.services;
        let mut assessed = self.assessed.lock().await;
        if host.clock.now() >= assessed.1 {
            // A client that disconnects must not be able to start the next assessment early.
            *assessed = (false, host.clock.now() + ASSESSMENT_INTERVAL);
            let map = client.map();
            let assessing = Box::pin(auditor.assess(&map, config.meta.replicas));
            let found = host.clock.timeout(ASSESSMENT_TIMEOUT, assessing).await;
            let tolerates = matches!(found, Ok(Ok(found)) if found.tolerance.node > 0);
            *assessed = (tolerates, host.clock.now() + ASSESSMENT_INTERVAL);
        }
        assessed.0
    }
}

#[async_trait]
impl Cluster for LocalNode {
    async fn passes(&self, probe: Probe) -> bool {
        let Services { readiness, auth, is_setting_up, .. } = &*self.services;
        match probe {
            // Compose files use this check to start applications, which expect their buckets.
            Probe::Live => !is_setting_up.load(Ordering::Acquire),
            Probe::Quorum => {
                readiness.serves()
                    && readiness.outage().is_none()
                    && auth.freshness() == Freshness::Leased
            }
            Probe::Maintenance => readiness.is_ready() && self.tolerates_node_loss().await,
            _ => readiness.serves(),
        }
    }

    async fn status(&self) -> Status {
        Box::pin(status::gather(&self.services)).await.status
    }

    fn metrics(&self) -> String {
        ashlar_admin::render_metrics()
    }

    fn has_public_metrics(&self) -> bool {
        self.services.config.s3.public_metrics
    }

    /// Runs in its own task, so that a client that disconnects does not interrupt the change.
    async fn set_quota(&self, bucket: BucketName, limit: Option<u64>) -> Result<(), Failure> {
        let (operator, (sender, receiver)) =
            (Arc::clone(&self.services.operator), oneshot::channel());
        let task = async move {
            drop(sender.send(operator.set_quota(SetQuota { bucket, limit }).await.map(drop)));
        };
        drop(self.services.host.tasks.spawn(TaskKind::Request("set quota"), Box::pin(task)));
        let stopping = |_| Failure::Unknown { reason: "the node is stopping".to_owned() };
        receiver.await.map_err(stopping)?
    }
}

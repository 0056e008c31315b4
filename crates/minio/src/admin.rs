//! MinIO's health, metrics and admin APIs, served on the S3 port.

mod call;
mod cluster;
mod documents;
mod error;
mod groups;
mod info;
mod metrics;
mod names;
mod policies;
mod routes;
mod service_accounts;
mod users;

pub use cluster::{Cluster, Probe};

use ashlar_auth::Auth;
use ashlar_s3::access::{Origin, PathApi, QueryApi, RequestRecord};
use ashlar_types::{BucketName, SettingKind};
use async_trait::async_trait;
use bytes::Bytes;
use call::{Call, Shared};
use error::{Error, Result};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const BUCKET: &str = "minio";
const HEALTH: &str = "/minio/health/";
const ADMIN: &str = "/minio/admin/v3/";
/// Clients that try this version fall back to version 3 after the status 426.
const NEWER_ADMIN: &str = "/minio/admin/v4/";
/// A liveness probe must be answered within a second, also without a metadata quorum.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves `/minio/health`, `/minio/admin` and the Prometheus paths.
pub struct AdminService {
    shared: Shared,
    /// The last result of [`Self::bucket_has_precedence`].
    is_shadowed: AtomicBool,
}

impl AdminService {
    /// `region` is the region of the S3 endpoint.
    pub fn new(auth: Auth, cluster: Arc<dyn Cluster>, region: &str) -> Self {
        Self { shared: Shared::new(auth, cluster, region), is_shadowed: false.into() }
    }

    /// `None` if the metadata is unavailable.
    async fn bucket_has_precedence(&self) -> Option<bool> {
        let (auth, name) = (&self.shared.auth, BucketName::parse(BUCKET).ok()?);
        let Some(bucket) = auth.client().bucket(&name).await.ok()? else { return Some(false) };
        let settings = auth.bucket_settings(&bucket).await.ok()?;
        Some(settings.get(SettingKind::MinioPathsReserved).is_none())
    }

    async fn answer(
        &self,
        parts: &Parts,
        body: Bytes,
        origin: Origin,
        record: &mut RequestRecord,
    ) -> Result<Response<Bytes>> {
        if let Some(probe) = probe_of(parts) {
            record.operation = "GetHealth";
            return Ok(call::empty(match (self.shared.cluster.passes(probe).await, probe) {
                (true, _) => StatusCode::OK,
                (false, Probe::Maintenance) => StatusCode::PRECONDITION_FAILED,
                (false, _) => StatusCode::SERVICE_UNAVAILABLE,
            }));
        }
        if metrics::is_addressed(parts) {
            return metrics::scrape(&self.shared, parts, &origin, record).await;
        }
        let Some(path) = parts.uri.path().strip_prefix(ADMIN) else {
            let message = "ashlar supports only version 3 of MinIO's admin API";
            return Err(Error::new(
                StatusCode::UPGRADE_REQUIRED,
                "XMinioAdminVersionMismatch",
                message,
            ));
        };
        let route = routes::find(parts.method.as_str(), path);
        record.operation = route.as_ref().map_or("-", |(operation, _)| operation);
        let mut call = Call::authenticate(&self.shared, parts, body, origin, record).await?;
        let (_, handler) = route?;
        handler(&mut call).await
    }
}

#[async_trait]
impl PathApi for AdminService {
    fn matches(&self, parts: &Parts) -> bool {
        let path = parts.uri.path();
        path.starts_with(ADMIN)
            || path.starts_with(NEWER_ADMIN)
            || probe_of(parts).is_some()
            || metrics::is_addressed(parts)
    }

    async fn is_shadowed(&self) -> bool {
        let (clock, lookup) = (&self.shared.auth.host().clock, self.bucket_has_precedence());
        if let Ok(Some(found)) = clock.timeout(LOOKUP_TIMEOUT, Box::pin(lookup)).await {
            self.is_shadowed.store(found, Ordering::Relaxed);
            return found;
        }
        self.is_shadowed.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl QueryApi for AdminService {
    async fn call(
        &self,
        parts: Parts,
        body: Bytes,
        origin: Origin,
        request_id: &str,
        record: &mut RequestRecord,
    ) -> Response<Bytes> {
        record.api = "minio";
        let result = self.answer(&parts, body, origin, record).await;
        let mut response = result.unwrap_or_else(|Error { status, code, message }| {
            record.error = Some(code);
            let body = json!({"Code": code, "Message": message, "RequestId": request_id});
            call::empty(status).map(|_| body.to_string().into())
        });
        let headers = response.headers_mut();
        headers.entry(CONTENT_TYPE).or_insert_with(|| HeaderValue::from_static("application/json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

fn probe_of(parts: &Parts) -> Option<Probe> {
    let name = parts.uri.path().strip_prefix(HEALTH).filter(|_| parts.method.is_safe())?;
    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
    let is_maintenance = pairs.any(|pair| pair == "maintenance=true");
    Some(match name {
        "live" => Probe::Live,
        "cluster" | "cluster/read" if is_maintenance => Probe::Maintenance,
        "ready" | "cluster/read" => Probe::Ready,
        "cluster" => Probe::Quorum,
        _ => return None,
    })
}

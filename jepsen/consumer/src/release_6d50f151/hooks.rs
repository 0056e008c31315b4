//! Implements the traits for scheduling, access logs, ports and MinIO's admin API.

use ashlar_api::status::Status;
use ashlar_api::{Port, SendError};
use ashlar_client::Failure;
use ashlar_minio::admin::{Cluster, Probe};
use ashlar_s3::access::{PathApi, Scheduler};
use ashlar_s3::access_log::AccessLog;
use ashlar_s3::{S3Result, S3Service};
use ashlar_types::access_log::Logging;
use ashlar_types::{Bucket, BucketName};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use std::sync::Arc;

#[derive(Debug)]
struct Proxy<T>(T);

fn extend(service: S3Service, log: Arc<dyn AccessLog>, api: Arc<dyn PathApi>) -> S3Service {
    service.with_access_log(log).with_path_api(api)
}

async fn handles(api: &dyn PathApi, parts: &Parts) -> bool {
    api.matches(parts) && !api.is_shadowed().await
}

#[async_trait]
impl<T: Scheduler> Scheduler for Proxy<T> {
    async fn enter(&self, account: &str, is_anonymous: bool) -> S3Result<()> {
        self.0.enter(account, is_anonymous).await
    }
}

impl<T: AccessLog> AccessLog for Proxy<T> {
    fn append(&self, bucket: &Bucket, logging: &Logging, time_ms: u64, line: &str) {
        self.0.append(bucket, logging, time_ms, line);
    }
}

impl<T: Port> Port for Proxy<T> {
    fn attempt(
        &self,
        request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Bytes>, SendError>> {
        self.0.attempt(request)
    }

    fn is_running(&self) -> BoxFuture<'_, bool> {
        self.0.is_running()
    }
}

#[async_trait]
impl<T: Cluster> Cluster for Proxy<T> {
    async fn passes(&self, probe: Probe) -> bool {
        self.0.passes(probe).await
    }

    async fn status(&self) -> Status {
        self.0.status().await
    }

    async fn set_quota(&self, bucket: BucketName, bytes: Option<u64>) -> Result<(), Failure> {
        self.0.set_quota(bucket, bytes).await
    }
}

//! Streams objects through webhooks, within limits on time and concurrency.

use crate::notify::{Targets, Webhook};
use anyhow::Context as _;
use ashlar_api::ApiError;
use ashlar_gateway::transform::Transformer;
use ashlar_host::{Clock, KeyedSemaphore, Monotonic};
use ashlar_outbound::{Body, Options, ResponseBody};
use ashlar_s3::storage::TransformRequest;
use ashlar_s3::{Code, Content, Failure, S3Error};
use ashlar_types::notification::TargetName;
use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const RUNNING_MAX: usize = 128;
const RUNNING_PER_ACCOUNT_MAX: usize = 32;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// For a whole transform. The client also ends one that makes no progress for 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(600);
const RESULT_BYTES_MAX: u64 = 5 << 30;
const CACHED_WEBHOOKS_MAX: usize = 128;

/// The transforms of one gateway.
pub struct Transforms {
    targets: Targets,
    running: Arc<Semaphore>,
    running_per_account: KeyedSemaphore,
    webhooks: Mutex<BTreeMap<TargetName, CachedWebhook>>,
}

/// A webhook, which keeps its connections, and the sealed secrets that it was made from.
type CachedWebhook = (Vec<u8>, Arc<Webhook>);

type Permits = [OwnedSemaphorePermit; 2];

#[async_trait]
impl Transformer for Transforms {
    async fn transform(&self, request: TransformRequest<'_>) -> Result<Response<Content>, Failure> {
        let (clock, bucket, name) = (&self.targets.host().clock, request.bucket, request.name);
        let permits = clock.timeout(QUEUE_TIMEOUT, self.enter(request.account)).await;
        let permits = permits.ok().flatten().ok_or(Failure::Overloaded)?;
        let deadline = clock.now() + TIMEOUT;
        let sent = clock.timeout(TIMEOUT, Box::pin(self.send(request))).await;
        let response = sent.context("it took too long").flatten().map_err(|error| {
            // The cause may name addresses, which are not for the bucket's readers.
            tracing::info!(%bucket, transform = name, error = format!("{error:#}"), "a transform failed");
            match error.downcast_ref::<ApiError>() {
                Some(_) => failed("the transform's target was removed"),
                None => failed("the transform's webhook cannot be reached, closed the connection, or did not answer in time"),
            }
        })?;
        if response.status() != StatusCode::OK {
            tracing::info!(%bucket, transform = name, status = %response.status(), "a transform failed");
            return Err(failed(&format!("the transform's webhook answered {}", response.status())));
        }
        Ok(response.map(|body| relay(body, Arc::clone(clock), deadline, permits)))
    }
}

impl Transforms {
    /// Transforms use the webhooks among `targets`.
    pub fn new(targets: Targets) -> Self {
        Self {
            targets,
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            running_per_account: KeyedSemaphore::new(RUNNING_PER_ACCOUNT_MAX),
            webhooks: Mutex::default(),
        }
    }

    async fn enter(&self, account: &str) -> Option<Permits> {
        let own = self.running_per_account.of(account).acquire_owned().await.ok()?;
        Some([own, Arc::clone(&self.running).acquire_owned().await.ok()?])
    }

    async fn send(&self, request: TransformRequest<'_>) -> anyhow::Result<Response<ResponseBody>> {
        let webhook = self.webhook(TargetName::new(request.account, request.target)).await?;
        let path = ashlar_sign::path(request.bucket.as_str(), request.key.as_str());
        let id = format!("transform-{:032x}", self.targets.host().random.next_u128());
        // The signature must precede the body, which is not read yet.
        let head = webhook.signed_post(&id, format!("{}.{path}", request.name).as_bytes());
        let content_type = HeaderValue::from_bytes(request.content_type.as_bytes())
            .unwrap_or(HeaderValue::from_static("application/octet-stream"));
        let head = head
            .header(CONTENT_TYPE, content_type)
            .header("x-ashlar-transform", request.name)
            .header("x-ashlar-object", path);
        let head = request
            .content_encoding
            .iter()
            .fold(head, |head, it| head.header(CONTENT_ENCODING, it.as_bytes()));
        let body = Body::stream(request.length, request.content.map_err(std::io::Error::other));
        Ok(webhook.outbound().send(head.body(body)?, Options::new(RESULT_BYTES_MAX)).await?)
    }

    async fn webhook(&self, name: TargetName) -> anyhow::Result<Arc<Webhook>> {
        let target = self.targets.current(&name).await?;
        let cached = self.webhooks.lock().get(&name).cloned();
        if let Some((_, webhook)) = cached.filter(|(sealed, _)| *sealed == target.sealed_secrets) {
            return Ok(webhook);
        }
        let webhook = Arc::new(self.targets.open_webhook(&target).await?);
        let mut webhooks = self.webhooks.lock();
        if webhooks.len() >= CACHED_WEBHOOKS_MAX {
            webhooks.clear();
        }
        webhooks.insert(name, (target.sealed_secrets, Arc::clone(&webhook)));
        Ok(webhook)
    }
}

fn relay(
    body: ResponseBody,
    clock: Arc<dyn Clock>,
    deadline: Monotonic,
    permits: Permits,
) -> Content {
    let chunks = body.into_stream().map(move |chunk| {
        let _until_the_end = &permits;
        match chunk {
            Ok(_) if clock.now() > deadline => Err(failed("the transform took too long")),
            Ok(bytes) => Ok(bytes),
            Err(_) => {
                Err(failed("the response of the transform's webhook is incomplete or too large"))
            }
        }
    });
    chunks.boxed()
}

fn failed(message: &str) -> Failure {
    metrics::counter!("ashlar_transform_failures_total").increment(1);
    S3Error::new(Code::TransformFailed, message).into()
}

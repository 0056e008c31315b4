//! Sends the workload's requests through random gateways, repeats them during faults, and tracks unknown outcomes.

use super::request::{BUCKET, Reply, Request};
use crate::aimed::is_calm;
use crate::operations::admin::{Admin, Gateway};
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::s3_port::root_credentials;
use anyhow::{Context as _, Result, anyhow, ensure};
use ashlar_sign::Credentials;
use ashlar_types::{Bucket, BucketName};
use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long anything may fail without faults.
const RECOVERY_MAX: Duration = Duration::from_secs(150);
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// Longer than the 10 s for which a gateway resends a command.
const LATE_COMMANDS: Duration = Duration::from_secs(15);
/// No state of the bucket explains these codes. Ignoring them would silently weaken the workload.
const INVALID: [&str; 4] =
    ["MalformedXML", "MalformedPolicy", "InvalidArgument", "SignatureDoesNotMatch"];

pub(super) struct Session {
    admin: Admin,
    recorder: Recorder,
    options: Options,
    key: Credentials,
    has_faults: AtomicBool,
    has_unknown: AtomicBool,
    counts: Mutex<BTreeMap<String, usize>>,
}

/// Marks the error of a valid request that got a 4xx status.
#[derive(Debug)]
pub(super) struct Refused;

impl Session {
    pub(super) fn new(
        admin: Admin,
        recorder: &Recorder,
        options: &Options,
        key: Credentials,
    ) -> Self {
        Self {
            admin,
            recorder: recorder.clone(),
            options: options.clone(),
            key,
            has_faults: AtomicBool::new(false),
            has_unknown: AtomicBool::new(false),
            counts: Mutex::default(),
        }
    }

    pub(super) fn begin_faults(&self) {
        self.has_faults.store(true, Ordering::Relaxed);
    }

    pub(super) fn end_faults(&self) {
        self.has_faults.store(false, Ordering::Relaxed);
    }

    /// Whether a fault can explain a failed command. The last power cut follows even a run without other faults.
    pub(super) fn can_fail(&self) -> bool {
        !is_calm(&self.options)
            || self.options.faults.contains(&Fault::SlowDisk)
            || (self.options.last_cut && self.admin.world.is_safety_over())
    }

    pub(super) fn note_unknown(&self, what: &str) {
        self.recorder.note(&format!("runaway: unknown outcome of {what}"));
        self.has_unknown.store(true, Ordering::Relaxed);
    }

    /// Waits until no request of unknown outcome can arrive any more. A fault can hold one back for as long as it lasts.
    pub(super) async fn settle(&self) {
        if self.has_unknown.swap(false, Ordering::Relaxed) {
            while self.has_faults.load(Ordering::Relaxed) {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            tokio::time::sleep(LATE_COMMANDS).await;
        }
    }

    /// Runs `task` in a gateway's process until it succeeds.
    pub(super) async fn ask<T, F>(
        &self,
        task: impl FnOnce(Gateway, Bucket) -> F + Clone + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.retry(|| self.ask_once(task.clone())).await
    }

    pub(super) fn ask_once<T, F>(
        &self,
        task: impl FnOnce(Gateway, Bucket) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.admin.ask(|it| async move {
            let name = BucketName::parse(BUCKET)?;
            let bucket = it.client.bucket_now(&name).await?.context("the bucket is gone")?;
            task(it, bucket).await
        })
    }

    /// Repeats a request until it succeeds or is [`Refused`].
    pub(super) async fn send(&self, request: Request) -> Result<Reply> {
        let reply = self.retry(|| self.send_once(&request)).await?;
        self.recorder.note(&format!("runaway: {request}: {}", reply.status));
        if reply.status.is_success() {
            return Ok(reply);
        }
        let (error, code) = (anyhow!("{request}: {reply}"), reply.field("Code")?);
        Err(if INVALID.contains(&code.as_str()) { error } else { error.context(Refused) })
    }

    /// Reads a listed version. A gateway with outdated settings may refuse that for a while, but never with 404.
    pub(super) async fn download(&self, request: Request) -> Result<Bytes> {
        let reply = self.retry(|| self.download_once(&request)).await?;
        ensure!(reply.status == StatusCode::OK, "{request}: {reply}");
        Ok(reply.body)
    }

    pub(super) fn count(&self, step: &str, count: usize) {
        *self.counts.lock().entry(step.to_owned()).or_default() += count;
    }

    pub(super) fn counted(&self, step: &str) -> usize {
        self.counts.lock().get(step).copied().unwrap_or(0)
    }

    pub(super) fn counts(&self) -> BTreeMap<String, usize> {
        self.counts.lock().iter().map(|(step, count)| (format!("runaway {step}"), *count)).collect()
    }

    async fn send_once(&self, request: &Request) -> Result<Reply> {
        let reply = self.exchange(request.clone()).await;
        if reply.as_ref().map_or(true, Reply::is_unknown) {
            self.note_unknown(&request.to_string());
        }
        let reply = reply?;
        ensure!(!reply.status.is_server_error(), "{request}: {reply}");
        Ok(reply)
    }

    async fn download_once(&self, request: &Request) -> Result<Reply> {
        let reply = self.exchange(request.clone()).await?;
        ensure!(
            [StatusCode::OK, StatusCode::NOT_FOUND].contains(&reply.status),
            "{request}: {reply}"
        );
        Ok(reply)
    }

    fn exchange(&self, request: Request) -> BoxFuture<'static, Result<Reply>> {
        let key = if request.is_by_root { root_credentials() } else { self.key.clone() };
        self.admin.ask(|it| request.send(it.host, self.admin.world.addresses()[it.index], key))
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let mut since = Instant::now();
        loop {
            match attempt().await {
                Err(_) if self.has_faults.load(Ordering::Relaxed) => since = Instant::now(),
                Err(_) if since.elapsed() < RECOVERY_MAX => {}
                result => return result,
            }
            tokio::time::sleep(RETRY_AFTER + since.elapsed() / 10).await;
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request was refused")
    }
}

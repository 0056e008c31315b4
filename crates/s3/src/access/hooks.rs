//! The points at which other crates take part in a request.

use super::caller::Caller;
use super::origin::Origin;
use crate::protocol::error::S3Result;
use ashlar_types::{BucketName, ObjectKey};
use async_trait::async_trait;
use bytes::Bytes;
use http::request::Parts;
use http::{Extensions, Response};
use std::net::IpAddr;
use std::sync::Arc;

/// Who asked for what, as far as it became known. Every response has one in its extensions.
#[derive(Debug, Clone, Default)]
pub struct RequestRecord {
    /// `s3`, `iam` or `sts`.
    pub api: &'static str,
    /// The operation; `-` if the request was rejected before it was known.
    pub operation: &'static str,
    /// The error code of a failed request.
    pub error: Option<&'static str>,
    /// The key that the request claims to be signed with.
    pub access_key: Option<String>,
    /// `None` if authentication failed.
    pub caller: Option<Arc<Caller>>,
    /// The id of the account that owns the bucket.
    pub bucket_account: Option<String>,
    /// The bucket.
    pub bucket: Option<BucketName>,
    /// The object's key.
    pub key: Option<ObjectKey>,
    /// The version id in the response or, failing that, in the request.
    pub version: Option<String>,
    /// The target of an IAM or STS request.
    pub resource: Option<String>,
    /// The client's address.
    pub source: Option<IpAddr>,
    /// The key, version id and error code of each entry of DeleteObjects.
    pub deleted: Vec<(String, Option<String>, Option<&'static str>)>,
}

/// Limits the rate of requests.
pub trait Throttle: Send + Sync {
    /// Called after authentication and authorisation. An error becomes the response.
    fn admit(&self, record: &RequestRecord, extensions: &Extensions) -> S3Result<()>;

    /// Takes the place of `admit` for an authenticated call of an API other than S3, such as IAM.
    fn admit_call(&self, _account: &str) -> S3Result<()> {
        Ok(())
    }

    /// Called when an IAM or STS request ends, also if its client has disconnected, and for an S3
    /// request whose call of `admit` is postponed.
    fn note(&self, _record: &RequestRecord, _extensions: &Extensions) {}

    /// Counts a request as `count` further ones, because it was that expensive.
    fn charge_requests(&self, _count: u64, _extensions: &Extensions) {}
}

/// Counts a call of a [`QueryApi`] against the request rate of the caller's account.
pub fn limit_rate(parts: &Parts, caller: &Caller) -> S3Result<()> {
    match parts.extensions.get::<Arc<dyn Throttle>>() {
        Some(throttle) if !caller.is_anonymous() => throttle.admit_call(&caller.account.id),
        _ => Ok(()),
    }
}

/// Shares a server between accounts. A request takes part if it has the extension `Arc<dyn Scheduler>`.
#[async_trait]
pub trait Scheduler: Send + Sync {
    /// Waits until the request may run. Called after authentication or, with the bucket's account,
    /// after an anonymous request has been authorised. An error becomes the response.
    async fn enter(&self, account: &str, is_anonymous: bool) -> S3Result<()>;
}

pub(crate) async fn schedule(
    extensions: &Extensions,
    account: &str,
    is_anonymous: bool,
) -> S3Result<()> {
    match extensions.get::<Arc<dyn Scheduler>>() {
        Some(scheduler) => scheduler.enter(account, is_anonymous).await,
        None => Ok(()),
    }
}

/// The IAM and STS APIs, which share the S3 endpoint.
#[async_trait]
pub trait QueryApi: Send + Sync {
    /// Answers `POST /` or `GET /?Action=`, and fills in `record`. The request is not authenticated.
    async fn call(
        &self,
        parts: Parts,
        body: Bytes,
        origin: Origin,
        request_id: &str,
        record: &mut RequestRecord,
    ) -> Response<Bytes>;
}

/// An API whose paths would otherwise be read as a bucket and a key. [`QueryApi::call`] answers its requests.
#[async_trait]
pub trait PathApi: QueryApi {
    /// Whether the request has one of the API's paths.
    fn matches(&self, parts: &Parts) -> bool;

    /// Whether a bucket takes precedence over the API.
    async fn is_shadowed(&self) -> bool;
}

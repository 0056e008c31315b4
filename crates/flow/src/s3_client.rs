//! The client for other S3 stores. It builds, signs and sends requests in path style, and [`documents`] handles their XML.
//!
//! Callers decide what a response means. Migration must tell an absent key from a failure, and replication a failed
//! object from a failed destination.

pub(crate) mod documents;
pub(crate) mod listing;
#[cfg(test)]
mod tests;

use ashlar_outbound::{Body, Options, Outbound, OutboundError, ResponseBody, Signing};
use ashlar_sign::Credentials;
use http::request::Builder;
use http::{Method, Response, Uri};
use std::sync::Arc;
use std::time::Duration;

/// An S3 endpoint and the credentials for it. Clones share their connections.
#[derive(Clone)]
pub(crate) struct S3Client {
    pub(crate) outbound: Arc<Outbound>,
    /// Has the form `http[s]://HOST[:PORT]`.
    pub(crate) endpoint: String,
    pub(crate) access_key: String,
    signing: Signing,
}

/// The bounds on one request.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) response_bytes_max: u64,
    pub(crate) stall_timeout: Duration,
}

/// Why a request has no response.
#[derive(Debug)]
pub(crate) enum SendError {
    /// The URI or a header is invalid. Nothing was sent.
    Malformed(http::Error),
    Outbound(OutboundError),
}

impl S3Client {
    /// `None` unless `url` has the form `http[s]://HOST[:PORT]`. It sends no request.
    pub(crate) fn new(
        outbound: Arc<Outbound>,
        url: &str,
        credentials: Credentials,
    ) -> Option<Self> {
        let (endpoint, access_key) = (origin(url)?, credentials.access_key.clone());
        Some(Self { outbound, endpoint, access_key, signing: Signing::new(credentials, None) })
    }

    /// An empty `key` addresses the bucket, and an empty `bucket` the store. `bucket` is not encoded.
    pub(crate) fn request(
        &self,
        method: Method,
        bucket: &str,
        key: &str,
        query: &[(&str, &str)],
    ) -> Builder {
        let request = self.get(&ashlar_sign::path(bucket, key), query).method(method);
        if key.starts_with('/') {
            request.header(ashlar_s3::foreign::EXACT_KEYS, "true")
        } else {
            request
        }
    }

    /// A GET request for a path that is already encoded.
    pub(crate) fn get(&self, path: &str, query: &[(&str, &str)]) -> Builder {
        let separator = if query.is_empty() { "" } else { "?" };
        Builder::new().uri([&self.endpoint, path, separator, &ashlar_sign::query(query)].concat())
    }

    /// Returns the response whatever its status.
    pub(crate) async fn send(
        &self,
        request: Builder,
        body: Body,
        limits: Limits,
    ) -> Result<Response<ResponseBody>, SendError> {
        let request = request.body(body).map_err(SendError::Malformed)?;
        let options = Options::new(limits.response_bytes_max)
            .stall_timeout(Some(limits.stall_timeout))
            .signed(&self.signing);
        // A repeated write could be overtaken by its first attempt without the sender knowing.
        let options = if request.method().is_safe() { options.repeatable() } else { options };
        Box::pin(self.outbound.send(request, options)).await.map_err(SendError::Outbound)
    }
}

fn origin(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
    (uri.path() == "/" && uri.query().is_none()).then(|| format!("{scheme}://{authority}"))
}

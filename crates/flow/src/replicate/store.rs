//! The connection to a target that is an S3 store, and the limits that all its links share.

use crate::limiter::Limiter;
use crate::notify::Secrets;
use crate::s3_client::{Limits, S3Client, SendError, documents};
use anyhow::{Context as _, Result, ensure};
use ashlar_host::Host;
use ashlar_outbound::{Body, Outbound, OutboundError};
use ashlar_sign::Credentials;
use ashlar_types::notification::Target;
use bytes::Bytes;
use http::request::Builder;
use http::{HeaderMap, Method, StatusCode};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// A transfer must stay above the speed at which a gateway closes a connection, even when many nodes share the limit.
const BANDWIDTH_MIN: u64 = 64 << 10;
/// The timeout is longer than a cluster waits for itself, so that its own error arrives.
const LIMITS: Limits =
    Limits { response_bytes_max: 4 << 20, stall_timeout: Duration::from_secs(45) };
/// The pages of all queues that are in memory for one target.
const PAGES_MAX: usize = 8;
const DEFAULT_REGION: &str = "us-east-1";

pub(crate) struct Store {
    /// The settings that it was built from.
    pub(crate) target: Target,
    /// In bytes per second, for the whole cluster.
    pub(super) bandwidth: Option<u64>,
    pub(super) limiter: Limiter,
    pub(super) pages: Arc<Semaphore>,
    pub(crate) client: S3Client,
}

/// Why a request has no successful response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error("cannot reach the target: {0}")]
    Unreachable(OutboundError),
    /// The store may have acted on the request.
    #[error("the request to the target failed: {0}")]
    Interrupted(String),
    #[error("the target answered {} {code}: {message}", status.as_u16())]
    Answered { status: StatusCode, code: String, message: String },
}

impl StoreError {
    pub(crate) fn has_code(&self, wanted: &str) -> bool {
        matches!(self, Self::Answered { code, .. } if code == wanted)
    }
}

impl From<SendError> for StoreError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Malformed(error) => Self::Answered {
                status: StatusCode::BAD_REQUEST,
                code: "InvalidRequest".to_owned(),
                message: format!("the request cannot be sent: {error}"),
            },
            SendError::Outbound(OutboundError::Io(error)) => Self::Interrupted(error.to_string()),
            SendError::Outbound(error) => Self::Unreachable(error),
        }
    }
}

impl Store {
    /// Validates the settings without contacting the store, and sets the kind and endpoint in [`Store::target`].
    pub(crate) fn new(
        host: &Host,
        mut target: Target,
        secrets: &Secrets,
        mut outbound: Outbound,
    ) -> Result<Self> {
        ensure!(
            target.topic.is_none() && secrets.signing_secret.is_none(),
            "an S3 store has neither a topic nor a signing secret"
        );
        ensure!(
            secrets.bandwidth.is_none_or(|limit| limit >= BANDWIDTH_MIN),
            "the bandwidth limit must be at least {} KiB per second",
            BANDWIDTH_MIN >> 10
        );
        let credentials = Credentials {
            access_key: secrets.access_key.clone().unwrap_or_default(),
            secret_key: secrets
                .password
                .clone()
                .context("an S3 store needs the secret key as its password")?,
            region: secrets.region.as_deref().unwrap_or(DEFAULT_REGION).to_owned(),
        };
        let is_word =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && !b"/,".contains(&byte));
        ensure!(
            is_word(&credentials.access_key) && is_word(&credentials.region),
            "an access key and a region cannot contain spaces, slashes or commas"
        );
        if let Some(pem) = &target.ca_pem {
            outbound = outbound.trusting(pem.as_bytes()).context("cannot use the CA file")?;
        }
        let client = S3Client::new(Arc::new(outbound), &secrets.url, credentials)
            .context("the URL of an S3 store must have the form http[s]://HOST[:PORT]")?;
        (target.kind, target.endpoint) = (Target::STORE.to_owned(), client.endpoint.clone());
        Ok(Self {
            target,
            bandwidth: secrets.bandwidth,
            limiter: Limiter::new(host, secrets.bandwidth, None),
            pages: Arc::new(Semaphore::new(PAGES_MAX)),
            client,
        })
    }

    /// Fails if the address guard would refuse the store now.
    pub(crate) async fn check_address(&self) -> Result<()> {
        Ok(self.client.outbound.check(&self.target.endpoint.parse()?).await?)
    }

    /// Checks that the store knows the key. The key need not be allowed to list buckets.
    pub(crate) async fn test(&self) -> Result<(), StoreError> {
        match self.send(self.client.request(Method::GET, "", "", &[]), Body::default()).await {
            Err(error) if !error.has_code("AccessDenied") => Err(error),
            _ => Ok(()),
        }
    }

    /// The headers and the body of a successful response.
    pub(crate) async fn send(
        &self,
        request: Builder,
        body: Body,
    ) -> Result<(HeaderMap, Bytes), StoreError> {
        let (head, body) = self.client.send(request, body, LIMITS).await?.into_parts();
        let body =
            body.bytes().await.map_err(|error| StoreError::Interrupted(error.to_string()))?;
        let is_xml = body.trim_ascii_start().starts_with(b"<");
        // CompleteMultipartUpload can report an error with the status 200.
        let error = is_xml.then(|| documents::error(&body)).flatten();
        if head.status.is_success() && error.is_none() {
            return Ok((head.headers, body));
        }
        let field = |name| {
            error.as_ref().and_then(|root| root.raw_text(name)).unwrap_or_default().to_owned()
        };
        let status =
            if head.status.is_success() { StatusCode::INTERNAL_SERVER_ERROR } else { head.status };
        // A tenant must not read the responses of a server of its choice. A cluster explains with this code why it refuses a link.
        let code = field("Code");
        let is_shown = self.target.is_operator_target || code == "InvalidBucketState";
        let message = match error {
            None => "the response has no S3 error document".to_owned(),
            Some(_) if is_shown => field("Message"),
            Some(_) => "see the target's log".to_owned(),
        };
        Err(StoreError::Answered { status, code, message })
    }
}

/// Whether requests use TLS or stay on this machine.
pub(crate) fn is_confidential(endpoint: &str) -> bool {
    let uri = endpoint.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    uri.scheme_str() == Some("https")
        || host == "localhost"
        || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

#[cfg(test)]
mod tests {
    #[test]
    fn plaintext_leaves_the_machine_only_through_tls() {
        let allowed = [
            "https://s3.example.com",
            "http://localhost:9000",
            "http://127.0.0.2",
            "http://[::1]:9000",
        ];
        assert!(allowed.into_iter().all(super::is_confidential));
        let refused =
            ["http://s3.example.com", "http://10.0.0.1:9000", "http://localhost.example.com", ""];
        assert!(!refused.into_iter().any(super::is_confidential));
    }
}

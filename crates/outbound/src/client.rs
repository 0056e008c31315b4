//! Sends requests.

use crate::certificate::ClientCertificate;
use crate::connector::{Connector, Origin};
use crate::error::OutboundError;
use crate::guard::AddressGuard;
use crate::pool::{Link, Pool};
use crate::request::{Body, Options};
use crate::response::ResponseBody;
use ashlar_host::{Connection, Host};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_LENGTH, HOST, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, request};
use hyper::body::Incoming;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::Semaphore;
use url::Url;

/// The limit for fetching a document, including the wait for a slot.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY_MAX: usize = 128;

/// The client.
pub struct Outbound {
    host: Host,
    connector: Connector,
    pool: Option<Pool>,
    slots: Arc<Semaphore>,
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound").finish_non_exhaustive()
    }
}

impl Outbound {
    /// A client that trusts the system's certificate authorities.
    pub fn new(host: Host, guard: AddressGuard) -> Self {
        Self::build(host, Some(guard), Some(Pool::default()))
    }

    /// A client for a command whose user supplies the URL. It allows every address, so a server must not use it. Each request
    /// has its own connection, so that a stopped server is reported as [`OutboundError::Connect`].
    pub fn for_command_line(host: Host) -> Self {
        Self::build(host, None, None)
    }

    fn build(host: Host, guard: Option<AddressGuard>, pool: Option<Pool>) -> Self {
        let slots = Arc::new(Semaphore::new(CONCURRENCY_MAX));
        Self { connector: Connector::new(host.clone(), guard), host, pool, slots }
    }

    /// Also trusts the authorities in a PEM file.
    pub fn trusting(mut self, pem: &[u8]) -> io::Result<Self> {
        for certificate in CertificateDer::pem_slice_iter(pem) {
            let certificate = certificate.map_err(io::Error::other)?;
            self.connector.roots.add(certificate).map_err(io::Error::other)?;
        }
        self.require_roots()
    }

    /// Trusts the authorities in a PEM file instead of the system's. Unusable entries are skipped.
    pub fn trusting_only(mut self, pem: &[u8]) -> io::Result<Self> {
        self.connector.trusts_system = false;
        self.connector
            .roots
            .add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
        self.require_roots()
    }

    /// Presents a certificate to servers that ask for one.
    #[must_use]
    pub fn with_client_certificate(mut self, certificate: ClientCertificate) -> Self {
        self.connector.certificate = Some(certificate);
        self
    }

    fn require_roots(self) -> io::Result<Self> {
        if self.connector.roots.is_empty() {
            return Err(io::Error::other("the file contains no PEM certificate"));
        }
        Ok(self)
    }

    /// Opens an unencrypted connection for a protocol other than HTTP. The caller limits their number.
    pub async fn connect(
        &self,
        name: &str,
        port: u16,
    ) -> Result<Box<dyn Connection>, OutboundError> {
        self.connector.connect(&Origin::plain(name, port)).await
    }

    /// Starts TLS on such a connection, and verifies that the server is `name`. The caller limits the time.
    pub async fn encrypt(
        &self,
        name: &str,
        stream: Box<dyn Connection>,
    ) -> io::Result<Box<dyn Connection>> {
        self.connector.encrypt(name, stream).await
    }

    /// Fails if a request to `uri` would be refused now. It connects to nothing, and accepts a name that does not resolve.
    pub async fn check(&self, uri: &http::Uri) -> Result<(), OutboundError> {
        self.connector.check(&Origin::of(uri).ok_or(OutboundError::Url)?).await
    }

    /// Fetches a document of at most `bytes_max` bytes.
    pub async fn get(&self, url: &str, bytes_max: usize) -> Result<Bytes, OutboundError> {
        self.fetch(url, Request::builder(), Bytes::new(), bytes_max).await
    }

    /// Posts `body`, and returns a response of at most `bytes_max` bytes. The request must be safe to repeat.
    pub async fn post(
        &self,
        url: &str,
        headers: &HeaderMap,
        body: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, OutboundError> {
        let head = Request::builder().method(Method::POST);
        let head = headers.iter().fold(head, |head, (name, value)| head.header(name, value));
        self.fetch(url, head, body, bytes_max).await
    }

    async fn fetch(
        &self,
        url: &str,
        head: request::Builder,
        body: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, OutboundError> {
        let url = Url::parse(url).map_err(|_| OutboundError::Url)?;
        let request = head.uri(url.as_str()).body(body.into()).map_err(|_| OutboundError::Url)?;
        let document = Box::pin(async {
            match self.send(request, Options::new(bytes_max as u64).repeatable()).await {
                Ok(response) if response.status() == StatusCode::OK => {
                    Ok(response.into_body().bytes().await?)
                }
                Ok(response) => Err(OutboundError::Status(response.status())),
                Err(OutboundError::Connect(error)) => Err(OutboundError::Io(error)),
                Err(error) => Err(error),
            }
        });
        self.host.clock.timeout(FETCH_TIMEOUT, document).await.map_err(io::Error::other)?
    }

    /// Sends a request with an absolute URI, and returns the response whatever its status. The path is sent unchanged.
    /// After [`OutboundError::Io`], the server may have acted on the request.
    pub async fn send(
        &self,
        request: Request<Body>,
        options: Options<'_>,
    ) -> Result<Response<ResponseBody>, OutboundError> {
        let (mut head, body) = request.into_parts();
        let origin = Origin::of(&head.uri).ok_or(OutboundError::Url)?;
        let slot = options.stall.limit(&self.host, Arc::clone(&self.slots).acquire_owned()).await;
        let slot = slot.map_err(OutboundError::Connect)?.expect("the semaphore is never closed");
        self.complete_head(&mut head, &body, options)?;
        let (link, response) = Box::pin(self.exchange(origin, head, body, options)).await?;
        Ok(response.map(|incoming| ResponseBody {
            host: self.host.clone(),
            incoming,
            bytes_allowed: options.response_bytes_max,
            stall: options.stall,
            link,
            pool: self.pool.clone(),
            _slot: slot,
        }))
    }

    fn complete_head(
        &self,
        head: &mut Parts,
        body: &Body,
        options: Options<'_>,
    ) -> Result<(), OutboundError> {
        let authority = head.uri.authority().and_then(|authority| authority.as_str().parse().ok());
        head.headers.insert(HOST, authority.ok_or(OutboundError::Url)?);
        let target = head.uri.path_and_query().and_then(|target| target.to_string().parse().ok());
        head.uri = target.ok_or(OutboundError::Url)?;
        if let Some(signing) = options.signing {
            signing.sign(head, body.bytes.as_deref(), self.host.clock.wall_ms())?;
        }
        // Proxies may change these headers, so they are not signed.
        if body.length > 0 || matches!(head.method, Method::PUT | Method::POST) {
            head.headers.insert(CONTENT_LENGTH, body.length.into());
        }
        for (name, value) in [(ACCEPT, "*/*"), (USER_AGENT, "ashlar")] {
            head.headers.entry(name).or_insert_with(|| HeaderValue::from_static(value));
        }
        Ok(())
    }

    async fn exchange(
        &self,
        origin: Origin,
        head: Parts,
        body: Body,
        options: Options<'_>,
    ) -> Result<(Link, Response<Incoming>), OutboundError> {
        let (host, Body { frames, bytes, progress, .. }) = (&self.host, body);
        let mut request = Request::from_parts(head.clone(), frames);
        if let Some(mut link) =
            self.pool.as_ref().and_then(|pool| pool.take(&origin, host.clock.now()))
        {
            let sent = link.sender.try_send_request(request);
            let mut error = match options.stall.watch(host, &progress, sent).await? {
                Ok(response) => return Ok((link, response)),
                Err(error) => error,
            };
            request = match (error.take_message(), bytes) {
                (Some(unsent), _) => unsent,
                (None, Some(bytes)) if options.is_repeatable => {
                    Request::from_parts(head, Body::from(bytes).frames)
                }
                (None, _) => return Err(io::Error::other(error.into_error()).into()),
            };
        }
        let stream = self.connector.connect(&origin).await?;
        let mut link = Link::new(host, origin, stream).await.map_err(OutboundError::Connect)?;
        let response =
            options.stall.watch(host, &progress, link.sender.send_request(request)).await?;
        Ok((link, response.map_err(io::Error::other)?))
    }
}

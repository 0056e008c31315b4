//! A signed S3 request to the workload's bucket, on the simulated network.

use anyhow::{Context as _, Result};
use ashlar_host::Host;
use ashlar_outbound::{Body, Options, Outbound, Signing};
use ashlar_s3::xml;
use ashlar_sign::Credentials;
use ashlar_types::VersionName;
use bytes::Bytes;
use hyper::{HeaderMap, StatusCode};
use std::fmt;
use std::net::IpAddr;

pub(super) const BUCKET: &str = "damaged";

#[derive(Clone, Default)]
pub(super) struct Request {
    method: &'static str,
    key: String,
    query: Vec<(&'static str, String)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    /// Otherwise the runaway key signs it.
    pub(super) is_by_root: bool,
}

pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Request {
    /// An empty key addresses the bucket.
    pub(super) fn new(method: &'static str, key: &str) -> Self {
        Self { method, key: key.to_owned(), ..Self::default() }
    }

    pub(super) fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.push((name, value.to_owned()));
        self
    }

    pub(super) fn version(mut self, version: Option<VersionName>) -> Self {
        self.query.extend(version.map(|version| ("versionId", version.to_string())));
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub(super) fn by_root(self) -> Self {
        Self { is_by_root: true, ..self }
    }

    /// `host` is the gateway's own, so that a wrong clock does not invalidate the signature.
    pub(super) async fn send(self, host: Host, address: IpAddr, key: Credentials) -> Result<Reply> {
        let (request, signing) = (self.build(address)?, Signing::new(key, None));
        let options = Options::new(u64::MAX).stall_timeout(None).signed(&signing);
        let response = Outbound::for_command_line(host).send(request, options).await?;
        let (head, body) = response.into_parts();
        Ok(Reply { status: head.status, headers: head.headers, body: body.bytes().await? })
    }

    fn build(self, address: IpAddr) -> Result<hyper::Request<Body>> {
        let uri = format!("http://{address}:9000{}", self.target());
        let mut request = hyper::Request::builder().method(self.method).uri(uri);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        Ok(request.body(Body::from(self.body))?)
    }

    fn target(&self) -> String {
        let query = Vec::from_iter(self.query.iter().map(|(name, value)| (*name, value.as_str())));
        let path = ashlar_sign::path(BUCKET, &self.key);
        if query.is_empty() { path } else { format!("{path}?{}", ashlar_sign::query(&query)) }
    }
}

impl Reply {
    /// The text of a child of the document's root.
    pub(super) fn field(&self, name: &str) -> Result<String> {
        let text = xml::parse(&self.body)?.raw_text(name).map(str::to_owned);
        text.with_context(|| format!("no {name} in {self}"))
    }

    /// Whether a write may still take effect (C7). A batch or a slow request reports errors after the status 200.
    pub(super) fn is_unknown(&self) -> bool {
        match self.status.as_u16() {
            200 => String::from_utf8_lossy(&self.body).contains("<Error>"),
            501 | 503 | 507 => false,
            _ => self.status.is_server_error(),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:?}", self.method, self.target(), self.headers)
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.status, self.body)
    }
}

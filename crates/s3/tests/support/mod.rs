//! A client for the tests: it signs as SigV4 says, in every form, and can be told to lie.

#![allow(dead_code, reason = "each test uses a part of it")]
#![allow(
    clippy::unwrap_used,
    unreachable_pub,
    reason = "a test says by failing what was not there"
)]

pub mod memory;

use ashlar_s3::{BodyError, Credentials, S3Config, S3Service, SecretKey};
use ashlar_sign::{Head, Signer, sha256};
use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use memory::Memory;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const ACCESS: &str = "AKIATEST";
pub const SECRET: &str = "secret/with+signs=";
pub const REGION: &str = "eu-test-1";
pub const OWNER: &str = "owner-of-all";

/// How a request is signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// By header, with the payload's hash.
    Hashed,
    /// By header, payload unsigned.
    Unsigned,
    /// By query, valid for so many seconds.
    Presigned(u32),
    /// Signed chunks.
    Chunks,
    /// Signed chunks and a signed trailer.
    ChunksTrailer,
    /// Unsigned chunks and a trailer.
    UnsignedTrailer,
    /// Not at all.
    Anonymous,
}

pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// The texts of all elements of that name.
    pub fn all(&self, name: &str) -> Vec<&str> {
        let (open, close) = (format!("<{name}>"), format!("</{name}>"));
        let pieces = self.text().split(open.as_str()).skip(1);
        pieces.filter_map(|piece| piece.split_once(close.as_str()).map(|pair| pair.0)).collect()
    }

    pub fn one(&self, name: &str) -> &str {
        let all = self.all(name);
        assert_eq!(all.len(), 1, "{name} in {}", self.text());
        all[0]
    }

    #[track_caller]
    pub fn is(&self, status: u16) -> &Self {
        assert_eq!(self.status.as_u16(), status, "{}", String::from_utf8_lossy(&self.body));
        self
    }

    #[track_caller]
    pub fn is_error(&self, status: u16, code: &str) -> &Self {
        self.is(status);
        assert_eq!(self.one("Code"), code, "{}", self.text());
        assert_eq!(self.one("RequestId"), self.header("x-amz-request-id").unwrap());
        self
    }
}

pub struct Client {
    pub service: S3Service,
    pub backend: Arc<Memory>,
}

/// One request to be made.
#[derive(Clone)]
pub struct Call {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub form: Form,
    pub access: String,
    pub secret: String,
    pub region: String,
    pub now: jiff::Timestamp,
    /// Seconds that the client's clock is ahead.
    pub skew: i64,
    pub host: String,
    pub trailer: Option<(String, String)>,
    /// What happens to the body after it was signed.
    pub tamper: fn(Vec<u8>) -> Vec<u8>,
    /// Headers that are added after the signature.
    pub unsigned: Vec<(String, String)>,
}

pub fn call(method: &str, target: &str) -> Call {
    Call {
        method: method.into(),
        target: target.into(),
        headers: Vec::new(),
        body: Vec::new(),
        form: Form::Hashed,
        access: ACCESS.into(),
        secret: SECRET.into(),
        region: REGION.into(),
        now: jiff::Timestamp::now(),
        skew: 0,
        host: "localhost:9000".into(),
        trailer: None,
        tamper: |body| body,
        unsigned: Vec::new(),
    }
}

impl Call {
    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn form(mut self, form: Form) -> Self {
        self.form = form;
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }
}

pub fn new_client() -> Client {
    client_in(REGION)
}

pub fn client_in(region: &str) -> Client {
    let backend = Arc::new(Memory::default());
    Client { service: S3Service::new(backend.clone(), config(region)), backend }
}

pub fn config(region: &str) -> S3Config {
    let ids = AtomicU64::new(1);
    S3Config {
        region: region.into(),
        domains: vec!["s3.test".into()],
        owner: OWNER.into(),
        credentials: Arc::new(Credentials::single(ACCESS, SecretKey::new(SECRET))),
        random: Arc::new(move || u128::from(ids.fetch_add(1, Ordering::Relaxed)) << 64),
    }
}

/// An empty storage that accepts bucket settings.
pub fn memory_with_settings() -> Arc<Memory> {
    let mut memory = Memory::default();
    memory.stores_settings = true;
    Arc::new(memory)
}

/// A client of another service.
pub fn client_of(service: S3Service) -> Client {
    Client { service, backend: Arc::default() }
}

/// A client and a bucket.
pub async fn with_bucket() -> Client {
    let client = new_client();
    client.send(call("PUT", "/bkt")).await.is(200);
    client
}

impl Client {
    pub async fn send(&self, call: Call) -> Answer {
        self.send_request(sign(&call)).await
    }

    pub async fn send_request<B>(&self, request: http::Request<B>) -> Answer
    where
        B: http_body::Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static,
    {
        let is_head = request.method() == "HEAD";
        let response = Box::pin(self.service.call(request)).await;
        assert!(response.headers().contains_key("x-amz-request-id"), "every answer has its id");
        assert!(response.headers().contains_key("x-amz-id-2"), "every answer has its id");
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        if is_head || parts.status == StatusCode::NOT_MODIFIED {
            assert!(body.is_empty(), "HEAD and 304 have no body");
        }
        Answer { status: parts.status, headers: parts.headers, body }
    }

    pub async fn put(&self, key: &str, body: &str) -> Answer {
        self.send(call("PUT", &format!("/bkt/{key}")).body(body)).await
    }

    pub async fn get(&self, target: &str) -> Answer {
        self.send(call("GET", target)).await
    }
}

pub fn encode(text: &str) -> String {
    ashlar_sign::encode(text)
}

pub fn borrowed(pairs: &[(String, String)]) -> Vec<(&str, &str)> {
    pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8().unwrap().into_owned()
}

/// The request, signed.
pub fn sign(
    call: &Call,
) -> http::Request<impl http_body::Body<Data = Bytes, Error = BodyError> + Send + 'static + use<>> {
    let time = call.now + jiff::SignedDuration::from_secs(call.skew);
    let date = time.strftime("%Y%m%dT%H%M%SZ").to_string();
    let credentials = ashlar_sign::Credentials {
        access_key: call.access.clone(),
        secret_key: call.secret.clone(),
        region: call.region.clone(),
    };
    let mut signer = Signer::new(&credentials, &date);
    let payload = match call.form {
        Form::Hashed => sha256(&call.body),
        Form::Unsigned | Form::Presigned(_) | Form::Anonymous => "UNSIGNED-PAYLOAD".into(),
        Form::Chunks => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD".into(),
        Form::ChunksTrailer => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER".into(),
        Form::UnsignedTrailer => "STREAMING-UNSIGNED-PAYLOAD-TRAILER".to_owned(),
    };
    let chunked = matches!(call.form, Form::Chunks | Form::ChunksTrailer | Form::UnsignedTrailer);
    let mut headers = call.headers.clone();
    headers.push(("host".into(), call.host.clone()));
    if !matches!(call.form, Form::Presigned(_) | Form::Anonymous) {
        headers.push(("x-amz-date".into(), date.clone()));
        headers.push(("x-amz-content-sha256".into(), payload.clone()));
    }
    if chunked {
        headers.push(("content-encoding".into(), "aws-chunked".into()));
        headers.push(("x-amz-decoded-content-length".into(), call.body.len().to_string()));
    }
    if let Some((name, _)) = &call.trailer {
        headers.push(("x-amz-trailer".into(), name.clone()));
    }
    headers.sort();
    let (path, query) = call.target.split_once('?').unwrap_or((&call.target, ""));
    let query: Vec<(String, String)> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (decode(name), decode(value)))
        .collect();
    let head = Head { method: &call.method, path, headers: &borrowed(&headers), payload: &payload };
    let query = match call.form {
        Form::Presigned(seconds) => signer.presign(&head, &borrowed(&query), seconds),
        _ => ashlar_sign::query(&borrowed(&query)),
    };
    let target = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
    let mut builder = http::Request::builder().method(call.method.as_str()).uri(target);
    for (name, value) in headers.iter().chain(&call.unsigned) {
        builder = builder.header(name, value.as_bytes());
    }
    if !matches!(call.form, Form::Presigned(_) | Form::Anonymous) {
        builder = builder.header("authorization", signer.authorization(&head, &query));
    }
    let framed = if chunked { frame(call, signer) } else { call.body.clone() };
    // a client that breaks off has declared what it meant to send
    let declared = framed.len();
    let framed = (call.tamper)(framed);
    if !call.headers.iter().any(|(name, _)| name == "content-length" || name == "transfer-encoding")
        && (declared > 0 || call.method == "PUT")
    {
        builder = builder.header("content-length", declared);
    }
    let pieces: Vec<Result<Frame<Bytes>, BodyError>> =
        framed.chunks(7000).map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece)))).collect();
    builder.body(StreamBody::new(futures::stream::iter(pieces).boxed())).unwrap()
}

/// The body in chunks of 5,000 bytes.
fn frame(call: &Call, mut signer: Signer<'_>) -> Vec<u8> {
    let signs = call.form != Form::UnsignedTrailer;
    let mut framed = Vec::new();
    for chunk in call.body.chunks(5000).chain([&[][..]]) {
        let mut head = format!("{:x}", chunk.len());
        if signs {
            head = format!("{head};chunk-signature={}", signer.chunk(chunk));
        }
        framed.extend_from_slice(format!("{head}\r\n").as_bytes());
        if !chunk.is_empty() {
            framed.extend_from_slice(chunk);
            framed.extend_from_slice(b"\r\n");
        }
    }
    if let Some((name, value)) = &call.trailer {
        framed.extend_from_slice(format!("{name}:{value}\r\n").as_bytes());
        if signs {
            let signature = signer.trailer(name, value);
            framed.extend_from_slice(format!("x-amz-trailer-signature:{signature}\r\n").as_bytes());
        }
    }
    framed.extend_from_slice(b"\r\n");
    framed
}

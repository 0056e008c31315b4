//! Formats the records of S3's server access logs.
//!
//! A record is begun when the request's bucket is known, and written when its response has ended or its client has gone.

use crate::access::{Authorizer, BucketState, RequestRecord, TlsVersion};
use crate::config::WallClock;
use crate::protocol::request::Request;
use crate::protocol::response::Answer;
use crate::protocol::subresource::Subresource;
use crate::protocol::url::{self, encode_path};
use crate::routing::Operation;
use crate::time_text::timestamp;
use ashlar_types::access_log::Logging;
use ashlar_types::{Bucket, BucketSetting, SettingKind};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use std::sync::Arc;

/// The client has disconnected before the response. The request may have taken effect.
const CLIENT_CLOSED: u16 = 499;
/// For a field that the client chooses, before it is escaped. Keys have their own limit.
const FIELD_BYTES_MAX: usize = 1024;
const URI_BYTES_MAX: usize = 4096;
const IN_QUOTES: &AsciiSet = &CONTROLS.add(b'"').add(b'\\');
const IN_WORD: &AsciiSet = &IN_QUOTES.add(b' ');
const SECRET_PARAMETERS: [&str; 4] = [
    "signature",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-signature",
];

/// Receives the records of buckets that have access logging.
pub trait AccessLog: Send + Sync {
    /// Takes one line with its line break, for a request that arrived at `time_ms`. It must not block.
    fn append(&self, bucket: &Bucket, logging: &Logging, time_ms: u64, line: &str);
}

/// A request extension that collects its records.
#[derive(Clone)]
pub(crate) struct Recorder(Arc<Mutex<Records>>);

/// Writes the records when it is dropped.
struct Records {
    log: Arc<dyn AccessLog>,
    clock: WallClock,
    request_id: u128,
    begun: Option<Box<Begun>>,
}

/// The known fields, escaped.
struct Begun {
    /// The buckets with logging, each with its operation and key.
    buckets: Vec<(BucketState, String, String)>,
    owners: Vec<String>,
    arrived_ms: u64,
    source: String,
    requester: String,
    uri: String,
    referer_and_agent: String,
    connection: String,
    status: u16,
    error: Option<&'static str>,
    version: Option<String>,
    object_size: Option<String>,
    answered_ms: Option<u64>,
    sent_bytes: u64,
    deleted: Vec<(String, Option<String>, Option<&'static str>)>,
}

impl Recorder {
    pub(crate) fn new(log: &Arc<dyn AccessLog>, clock: &WallClock, request_id: u128) -> Self {
        let (log, clock) = (Arc::clone(log), Arc::clone(clock));
        Self(Arc::new(Mutex::new(Records { log, clock, request_id, begun: None })))
    }

    /// Begins the records if a bucket of the request has logging. A website's further reads add none.
    pub(crate) fn begin(authorizer: &Authorizer) {
        let (request, grant) = (&*authorizer.request, &authorizer.grant);
        // Two sites would log each other's replicas of log objects without end.
        if matches!(authorizer.operation, Operation::PutReplicas | Operation::ListReplicas)
            || !grant.target.iter().chain(&grant.source).any(|state| logging_of(state).is_some())
        {
            return;
        }
        if let Some(Self(records)) = request.extensions.get() {
            records.lock().begun.get_or_insert_with(|| Box::new(Begun::new(authorizer)));
        }
    }

    /// Notes the head of the response. Returns `self` if the size of the body is needed too.
    pub(crate) fn answered(self, answer: &Answer) -> Option<Self> {
        let mut records = self.0.lock();
        let Records { clock, begun, .. } = &mut *records;
        let begun = begun.as_mut()?;
        (begun.status, begun.answered_ms) = (answer.status().as_u16(), Some(clock()));
        if let Some(record) = answer.extensions().get::<RequestRecord>() {
            (begun.error, begun.version) = (record.error, record.version.clone());
            begun.deleted.clone_from(&record.deleted);
        }
        let header = |name| answer.headers().get(name)?.to_str().ok();
        let of_range = header("content-range").and_then(|range| range.rsplit('/').next());
        let size =
            header("accept-ranges").and_then(|_| of_range.or_else(|| header("content-length")));
        begun.object_size = size.map(str::to_owned).or_else(|| begun.object_size.take());
        drop(records);
        Some(self)
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.0.lock().begun.iter_mut().for_each(|begun| begun.sent_bytes += bytes as u64);
    }
}

impl Begun {
    fn new(authorizer: &Authorizer) -> Self {
        let Authorizer { request, operation, signer, origin, grant, identities, .. } = authorizer;
        let header = |name| request.headers.get(name).map(http::HeaderValue::as_bytes);
        let key = |key: Option<&ashlar_types::ObjectKey>| {
            key.map_or_else(|| "-".to_owned(), |key| key_field(key.as_str()))
        };
        let name = operation_name(request, *operation);
        let target =
            grant.target.clone().map(|state| (state, name.clone(), key(request.key.as_ref())));
        let source = grant.source.clone();
        let source =
            source.map(|state| (state, format!("{name}_GET"), key(authorizer.on_read().key)));
        let buckets: Vec<_> = target.into_iter().chain(source).collect();
        let owner = |(state, ..): &(BucketState, _, _)| {
            let account = identities.account(crate::access::AccountRef::Id(state.account()));
            word(account.as_ref().map(|account| account.canonical_id.as_bytes()))
        };
        let is_upload = matches!(operation, Operation::PutObject | Operation::UploadPart);
        let length = header("x-amz-decoded-content-length").or_else(|| header("content-length"));
        let caller = Some(&signer.caller).filter(|caller| !caller.is_anonymous());
        Self {
            owners: buckets.iter().map(owner).collect(),
            buckets,
            arrived_ms: origin.now_ms,
            source: origin.source.map_or_else(|| "-".to_owned(), |address| address.to_string()),
            requester: word(caller.map(|caller| caller.arn()).as_deref().map(str::as_bytes)),
            uri: request_line(request),
            referer_and_agent: [
                quoted(header("referer").map(without_signature)),
                quoted(header("user-agent")),
            ]
            .join(" "),
            connection: connection_fields(authorizer),
            status: CLIENT_CLOSED,
            error: None,
            version: None,
            object_size: (is_upload && !request.is_form).then(|| word(length)),
            answered_ms: None,
            sent_bytes: 0,
            deleted: Vec::new(),
        }
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        let Some(begun) = self.begun.take() else { return };
        let Begun { arrived_ms, source, requester, uri, referer_and_agent, connection, .. } =
            &*begun;
        let time = timestamp(*arrived_ms).strftime("%d/%b/%Y:%H:%M:%S +0000").to_string();
        let (request_id, host_id) = crate::protocol::response::ids(self.request_id);
        let since_arrival = |time_ms: u64| time_ms.saturating_sub(*arrived_ms).to_string();
        let sizes_and_times = [
            (begun.sent_bytes > 0).then(|| begun.sent_bytes.to_string()),
            begun.object_size.clone(),
            Some(since_arrival((self.clock)())),
            begun.answered_ms.map(since_arrival),
        ];
        let measured = sizes_and_times.map(|it| it.unwrap_or_else(|| "-".to_owned())).join(" ");
        for ((state, operation, key), owner) in begun.buckets.iter().zip(&begun.owners) {
            let Some(logging) = logging_of(state) else { continue };
            let append = |operation: &str, key: &str, result: String, version: Option<&str>| {
                let (bucket, version) = (&state.bucket.name, word(version.map(str::as_bytes)));
                let line = format!(
                    "{owner} {bucket} [{time}] {source} {requester} {request_id} {operation} {key} {result} \
                     {version} {host_id} {connection} - -\n"
                );
                self.log.append(&state.bucket, logging, *arrived_ms, &line);
            };
            let outcome = format!("{} {}", begun.status, begun.error.unwrap_or("-"));
            if operation.ends_with("_GET") {
                // The source's owner must not learn where another account has put the copy.
                append(
                    operation,
                    key,
                    format!(r#""-" {outcome} - - - - {referer_and_agent}"#),
                    None,
                );
                continue;
            }
            let result = format!("{uri} {outcome} {measured} {referer_and_agent}");
            append(operation, key, result, begun.version.as_deref());
            for (key, version, error) in &begun.deleted {
                let code = error.and_then(crate::protocol::error::Code::from_name);
                let status = code.map_or(204, |code| code.status().as_u16());
                let result = format!(r#""-" {status} {} - - - - "-" "-""#, error.unwrap_or("-"));
                append("BATCH.DELETE.OBJECT", &key_field(key), result, version.as_deref());
            }
        }
    }
}

fn logging_of(state: &BucketState) -> Option<&Logging> {
    match state.settings.get(SettingKind::Logging)? {
        BucketSetting::Logging(logging) => Some(logging),
        _ => None,
    }
}

/// Such as `REST.GET.OBJECT`.
fn operation_name(request: &Request, operation: Operation) -> String {
    let parameter = Subresource::of(request).ok().flatten().map(Subresource::parameter);
    let (method, resource) = match (operation, parameter, request.key.is_some()) {
        (Operation::CopyObject, ..) => (Some("COPY"), "OBJECT"),
        (Operation::UploadPartCopy, ..) => (Some("COPY"), "PART"),
        (Operation::UploadPart, ..) => (None, "PART"),
        (Operation::DeleteObjects, ..) => (None, "MULTI_OBJECT_DELETE"),
        (Operation::ListObjectVersions, ..) => (None, "BUCKETVERSIONS"),
        (_, Some("uploadId"), _) => (None, "UPLOAD"),
        (_, Some("policy"), _) => (None, "BUCKETPOLICY"),
        (_, Some("logging"), _) => (None, "LOGGING_STATUS"),
        (_, Some("tagging"), true) => (None, "OBJECT_TAGGING"),
        (_, Some(parameter), _) => (None, parameter),
        (_, None, true) => (None, "OBJECT"),
        (_, None, false) => (None, "BUCKET"),
    };
    let resource = resource.to_ascii_uppercase().replace('-', "_");
    format!("REST.{}.{resource}", method.unwrap_or_else(|| method_of(request)))
}

fn method_of(request: &Request) -> &str {
    if request.is_form { "POST" } else { request.method.as_str() }
}

/// A presigned URL is logged without the parts that would let a reader use it.
fn request_line(request: &Request) -> String {
    let is_secret = |name: &str| SECRET_PARAMETERS.iter().any(|it| name.eq_ignore_ascii_case(it));
    let pairs = request.query.0.iter().filter(|(name, _)| !is_secret(name));
    let query = url::query(pairs.map(|(name, value)| (name, value)));
    let target =
        [request.resource.as_str(), if query.is_empty() { "" } else { "?" }, &query].concat();
    let target = percent_encode(&target.as_bytes()[..target.len().min(URI_BYTES_MAX)], IN_WORD);
    format!(r#""{} {target} HTTP/1.1""#, method_of(request))
}

/// A page that was opened with a presigned URL is the referer of its images.
fn without_signature(url: &[u8]) -> &[u8] {
    let has =
        |name: &&str| url.windows(name.len()).any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let before_query = url.split(|&byte| byte == b'?').next().unwrap_or(url);
    if SECRET_PARAMETERS.iter().any(has) { before_query } else { url }
}

/// The signature version, cipher suite, authentication type, host and TLS version.
fn connection_fields(Authorizer { request, signer, .. }: &Authorizer) -> String {
    let version =
        signer.signing.map_or("-", |it| if it.version == "AWS" { "SigV2" } else { "SigV4" });
    let auth_type = match signer.signing.map(|signing| signing.auth_type) {
        Some("REST-HEADER") => "AuthHeader",
        Some("REST-QUERY-STRING") => "QueryString",
        _ => "-",
    };
    let tls = match request.extensions.get::<TlsVersion>() {
        Some(TlsVersion::V1_2) => "TLSv1.2",
        Some(TlsVersion::V1_3) => "TLSv1.3",
        None => "-",
    };
    format!("{version} - {auth_type} {} {tls}", word(Some(request.host.as_bytes())))
}

/// A key that is a single hyphen must not read as an absent one.
fn key_field(key: &str) -> String {
    match &key[..key.floor_char_boundary(FIELD_BYTES_MAX)] {
        "" => "-".to_owned(),
        "-" => "%2D".to_owned(),
        key => encode_path(key).to_string(),
    }
}

fn word(value: Option<&[u8]>) -> String {
    escaped(value, IN_WORD)
}

fn quoted(value: Option<&[u8]>) -> String {
    format!("\"{}\"", escaped(value, IN_QUOTES))
}

fn escaped(value: Option<&[u8]>, set: &'static AsciiSet) -> String {
    let value = value.filter(|value| !value.is_empty()).unwrap_or(b"-");
    percent_encode(&value[..value.len().min(FIELD_BYTES_MAX)], set).to_string()
}

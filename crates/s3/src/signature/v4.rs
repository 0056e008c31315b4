//! AWS Signature Version 4: the `Authorization` header, presigned URLs, and the signatures of chunks and trailers.

use super::payload::{self, Framing};
use super::{
    Authenticated, SigningTime, Validity, is_same, parse_seconds, proxied, query_headers, redact,
};
use crate::config::SecretKey;
use crate::config::derived_key::DerivedKey;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request, add_host};
use crate::protocol::sha256::{Sha256, to_hex};
use crate::protocol::url::{ESCAPED, ESCAPED_IN_PATH};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use percent_encoding::{percent_decode_str, percent_encode};
use std::borrow::Cow;
use std::sync::Arc;

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The longest lifetime of a presigned URL: 7 days.
const PRESIGN_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// An error shows at most this much of the canonical request.
const SHOWN_CHARS_MAX: usize = 8 * 1024;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const HEADER_FIELDS: [&str; 3] = ["Credential", "SignedHeaders", "Signature"];
const QUERY_FIELDS: [&str; 6] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
];

/// An unverified Version 4 signature.
pub(crate) struct Signature {
    pub(crate) access_key: String,
    scope: Scope,
    pub(super) time: SigningTime,
    pub(super) validity: Validity,
    /// Sorted, distinct, and separated by semicolons.
    signed_headers: String,
    value: String,
}

impl Signature {
    pub(super) fn from_header(text: &str, headers: &HeaderMap) -> S3Result<Self> {
        let Some((ALGORITHM, list)) = text.split_once(' ') else {
            return Err(malformed(false, "it must start with 'AWS4-HMAC-SHA256' and a space"));
        };
        let fields = header_fields(list).ok_or_else(|| {
            malformed(false, "expected Credential, SignedHeaders and Signature, once each")
        })?;
        let time = SigningTime::from_headers(headers)?;
        Self::new(fields, Validity::Header { signed_ms: time.ms }, time)
    }

    pub(super) fn from_query(query: &Query) -> S3Result<Self> {
        let bad = |cause: &str| malformed(true, cause);
        let [algorithm, credential, date, expires, signed_headers, value] = QUERY_FIELDS
            .map(|name| query.get(name).ok_or_else(|| bad(&format!("{name} is missing"))));
        if algorithm? != ALGORITHM {
            return Err(bad("X-Amz-Algorithm must be AWS4-HMAC-SHA256"));
        }
        let time = SigningTime::parse(date?)
            .ok_or_else(|| bad("X-Amz-Date must have the form YYYYMMDDTHHMMSSZ"))?;
        let expires = expires?;
        // A lifetime that was computed from a past deadline.
        if expires.parse().is_ok_and(|seconds: i64| seconds <= 0) {
            return Err(S3Error::new(Code::AccessDenied, "Request has expired"));
        }
        let seconds = parse_seconds(expires)
            .filter(|seconds| (1..=PRESIGN_SECONDS_MAX).contains(seconds))
            .ok_or_else(|| bad(&format!("X-Amz-Expires must be 1 to {PRESIGN_SECONDS_MAX}")))?;
        let validity =
            Validity::Presigned { signed_ms: time.ms, expires_ms: time.ms + seconds * 1000 };
        Self::new([credential?, signed_headers?, value?], validity, time)
    }

    pub(super) fn from_form(
        algorithm: &str,
        credential: &str,
        date: &str,
        value: &str,
    ) -> S3Result<Self> {
        let bad = |message| S3Error::new(Code::InvalidArgument, message);
        if algorithm != ALGORITHM {
            return Err(bad("x-amz-algorithm must be AWS4-HMAC-SHA256"));
        }
        let time = SigningTime::parse(date)
            .ok_or_else(|| bad("x-amz-date must have the form YYYYMMDDTHHMMSSZ"))?;
        // The policy states the expiry.
        let validity = Validity::Presigned { signed_ms: time.ms, expires_ms: u64::MAX };
        Self::new([credential, "", value], validity, time).map_err(|_| {
            bad("x-amz-credential must be KEY/DAY/REGION/s3/aws4_request, with the day of x-amz-date")
        })
    }

    pub(super) fn verify_form(
        self,
        policy: &str,
        secret: &SecretKey,
        now_ms: u64,
    ) -> S3Result<Scope> {
        self.validity.check(now_ms)?;
        let SigningKey { key, .. } = SigningKey::new(secret, &self.scope, &self.time);
        if is_same(&key.sign(policy), &self.value) {
            return Ok(self.scope);
        }
        Err(Code::SignatureDoesNotMatch.into())
    }

    fn new(fields: [&str; 3], validity: Validity, time: SigningTime) -> S3Result<Self> {
        let [credential, signed_headers, value] = fields;
        let presigned = validity.is_presigned();
        let bad = |cause| Err(malformed(presigned, cause));
        // Only the access key may contain slashes.
        let mut parts = credential.rsplitn(5, '/');
        let [Some("aws4_request"), Some(service), Some(region), Some(date), Some(access_key)] =
            std::array::from_fn(|_| parts.next())
        else {
            return bad("Credential must have the form KEY/YYYYMMDD/REGION/SERVICE/aws4_request");
        };
        if time.text.get(..8) != Some(date) {
            let message = "the date in Credential differs from the date of the request";
            return Err(S3Error::new(Code::SignatureDoesNotMatch, message));
        }
        let mut names: Vec<_> = signed_headers.split(';').collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return bad("SignedHeaders lists a header more than once");
        }
        let scope =
            Scope { date: date.into(), region: region.into(), service: service.into(), presigned };
        Ok(Self {
            access_key: access_key.into(),
            scope,
            time,
            validity,
            signed_headers: names.join(";"),
            value: value.into(),
        })
    }

    pub(super) fn verify(
        self,
        mut request: Request,
        secret: &SecretKey,
        now_ms: u64,
    ) -> S3Result<Authenticated> {
        self.validity.check(now_ms)?;
        self.check_coverage(&request.headers)?;
        let (query, as_sent) = (canonical_query(&request.query), listener_query(&request.query));
        let (headers, missing) = self.canonical_headers(&request.headers);
        if let Some(name) = missing {
            return Err(self.explain_request(missing_header(name), &request, &query, &headers));
        }
        if self.validity.is_presigned() {
            request.query.0.retain(|(name, _)| !QUERY_FIELDS.contains(&name.as_str()));
            query_headers::remove_placeholder_checksums(&mut request.query);
        }
        let payload_is_signed = !self.validity.is_presigned()
            || self.covers(payload::HEADER)
            || !request.headers.contains_key(payload::HEADER);
        query_headers::move_to_headers(&mut request)?;

        let key = SigningKey::new(secret, &self.scope, &self.time);
        let is_signed = |query: &str| self.compare(&key, &request, query, &headers);
        if !(as_sent.as_deref().map_or(Ok(false), is_signed)? || is_signed(&query)?) {
            let error = Code::SignatureDoesNotMatch.into();
            return Err(self.explain_request(error, &request, &query, &headers));
        }
        let framing = payload::framing(&request, Some(ChunkSigner { key, previous: self.value }))?;
        // An unsigned hash can only make an upload fail. Unsigned framing would change the stored bytes.
        if matches!(framing, Framing::Chunked { .. }) && !payload_is_signed {
            return Err(not_signed(payload::HEADER));
        }
        Ok(Authenticated { request, scope: Some(self.scope), framing })
    }

    /// Verifies a request whose whole body is known, with or without `x-amz-content-sha256`.
    pub(crate) fn verify_buffered(
        &self,
        parts: &Parts,
        query: &Query,
        body: &[u8],
        secret: &SecretKey,
        now_ms: u64,
    ) -> S3Result<&Scope> {
        self.validity.check(now_ms)?;
        let mut headers = parts.headers.clone();
        add_host(&mut headers, &parts.uri);
        self.check_coverage(&headers)?;
        let (path, query) = (canonical_path(parts.uri.path()), canonical_query(query));
        let (headers, missing) = self.canonical_headers(&headers);
        let (method, payload) = (parts.method.as_str(), &hex::encode(Sha256::digest(body)));
        let canonical =
            CanonicalRequest { method, path: &path, query: &query, headers: &headers, payload };
        let key = SigningKey::new(secret, &self.scope, &self.time);
        match missing {
            None if self.signs(&key, canonical) => Ok(&self.scope),
            None => Err(self.explain(Code::SignatureDoesNotMatch.into(), canonical)),
            Some(name) => Err(self.explain(missing_header(name), canonical)),
        }
    }

    fn covers(&self, name: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed == name)
    }

    /// Requires `Host` and all `x-amz-*` headers to be signed. The payload hash has its own line in the signed text.
    fn check_coverage(&self, headers: &HeaderMap) -> S3Result<()> {
        let signed: Vec<&str> = self.signed_headers.split(';').collect();
        let names = headers.keys().map(HeaderName::as_str);
        let required = names.filter(|name| name.starts_with("x-amz-") && *name != payload::HEADER);
        if let Some(name) =
            required.chain(["host"]).find(|name| signed.binary_search(name).is_err())
        {
            return Err(not_signed(name));
        }
        // Any run of white space is signed as one space, but here it would name a different object.
        let source = headers.get("x-amz-copy-source").map(|value| value.as_bytes().trim_ascii());
        if source.is_some_and(|source| source != append_collapsed(Vec::new(), source)) {
            let message = "x-amz-copy-source contains a tab or consecutive spaces; URL-encode it";
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        Ok(())
    }

    /// The signed headers with their values, an empty line, and the list of their names.
    /// Also returns a signed header that is missing, for which the request must be refused.
    fn canonical_headers(&self, headers: &HeaderMap) -> (Vec<u8>, Option<&str>) {
        let (mut text, mut missing) = (Vec::with_capacity(512), None);
        for name in self.signed_headers.split(';') {
            text.extend_from_slice(name.as_bytes());
            text.push(b':');
            let mut values = headers.get_all(name).iter();
            match (values.next(), proxied::removed_value(name)) {
                (Some(first), _) => text = append_collapsed(text, first.as_bytes()),
                (None, Some(removed)) => text.extend_from_slice(removed.as_bytes()),
                (None, None) => missing = Some(name),
            }
            for value in values {
                text.push(b',');
                text = append_collapsed(text, value.as_bytes());
            }
            text.push(b'\n');
        }
        text.push(b'\n');
        text.extend_from_slice(self.signed_headers.as_bytes());
        (text, missing)
    }

    fn compare(
        &self,
        key: &SigningKey,
        request: &Request,
        query: &str,
        headers: &[u8],
    ) -> S3Result<bool> {
        // A presigned URL normally leaves the payload unsigned, even if the request declares a hash.
        let unsigned = self.validity.is_presigned().then_some(payload::UNSIGNED);
        let payloads = [unsigned, request.header(payload::HEADER)?];
        if payloads == [None, None] {
            let message = "the required header x-amz-content-sha256 is missing";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        let method = request.method.as_str();
        // Some clients sign the path as they send it. Both spellings decode to the same bucket and key.
        for path in [&*canonical_path(&request.resource), &request.resource] {
            for payload in payloads.into_iter().flatten() {
                if self.signs(key, CanonicalRequest { method, path, query, headers, payload }) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn signs(&self, key: &SigningKey, canonical: CanonicalRequest<'_>) -> bool {
        proxied::candidates(canonical.headers).any(|headers| {
            let text = CanonicalRequest { headers: &headers, ..canonical }.to_bytes();
            is_same(&key.sign(ALGORITHM, &to_hex(&Sha256::digest(text))), &self.value)
        })
    }

    /// Like [`Self::explain`], for the first of the forms that [`Self::compare`] tries.
    fn explain_request(
        &self,
        error: S3Error,
        request: &Request,
        query: &str,
        headers: &[u8],
    ) -> S3Error {
        let payload = match self.validity.is_presigned() {
            true => payload::UNSIGNED,
            false => request.header(payload::HEADER).ok().flatten().unwrap_or_default(),
        };
        let (method, path) = (request.method.as_str(), &canonical_path(&request.resource));
        self.explain(error, CanonicalRequest { method, path, query, headers, payload })
    }

    /// Adds the text that the server expected to be signed. It is not part of the message, which is logged.
    fn explain(&self, error: S3Error, canonical: CanonicalRequest<'_>) -> S3Error {
        let (query, headers) = (redact::query(canonical.query), redact::headers(canonical.headers));
        let shown =
            CanonicalRequest { query: &query, headers: headers.as_bytes(), ..canonical }.to_bytes();
        // With the hash, a redacted value could be guessed offline.
        let hash = match shown == canonical.to_bytes() {
            true => hex::encode(Sha256::digest(&shown)),
            false => redact::REDACTED.to_owned(),
        };
        let shown: String = String::from_utf8_lossy(&shown).chars().take(SHOWN_CHARS_MAX).collect();
        let time_and_scope = self.scope.with_time(&self.time);
        error
            .fact("AWSAccessKeyId", &self.access_key)
            .fact("StringToSign", format!("{ALGORITHM}\n{time_and_scope}\n{hash}"))
            .fact("CanonicalRequest", shown)
    }
}

/// The parts of a request that a signature covers.
#[derive(Clone, Copy)]
struct CanonicalRequest<'a> {
    method: &'a str,
    path: &'a str,
    query: &'a str,
    headers: &'a [u8],
    payload: &'a str,
}

impl CanonicalRequest<'_> {
    fn to_bytes(self) -> Vec<u8> {
        let Self { method, path, query, headers, payload } = self;
        [method.as_bytes(), path.as_bytes(), query.as_bytes(), headers, payload.as_bytes()]
            .join(&b'\n')
    }
}

/// The day, region and service that a request was signed for.
pub(crate) struct Scope {
    date: String,
    region: String,
    service: String,
    presigned: bool,
}

impl Scope {
    pub(crate) fn require_service(&self, service: &str) -> S3Result<()> {
        self.one_of(&[service]).map(drop)
    }

    /// The service, which must be one of `services`.
    pub(crate) fn one_of(&self, services: &[&str]) -> S3Result<&str> {
        if services.contains(&self.service.as_str()) {
            return Ok(&self.service);
        }
        let expected = services.join("' or '");
        let cause = format!("the service '{}' is wrong; expecting '{expected}'", self.service);
        Err(malformed(self.presigned, &cause))
    }

    pub(crate) fn require_region(&self, region: &str) -> S3Result<()> {
        if self.region == region {
            return Ok(());
        }
        let cause = format!("the region '{}' is wrong; expecting '{region}'", self.region);
        // SDKs retry with the region from the body or, after HEAD, from the header.
        let error = malformed(self.presigned, &cause).fact("Region", region);
        Err(error.header("x-amz-bucket-region", region))
    }

    /// The second and third line of a string to sign.
    fn with_time(&self, time: &SigningTime) -> String {
        let Self { date, region, service, .. } = self;
        [&time.text, "\n", date, "/", region, "/", service, "/aws4_request"].concat()
    }
}

/// Verifies the signatures in a streaming upload. Each covers the previous one, starting with the request's.
pub(crate) struct ChunkSigner {
    key: SigningKey,
    previous: String,
}

impl ChunkSigner {
    /// Whether `signature` is valid for the next chunk, which has this SHA-256.
    pub(crate) fn chunk(&mut self, sha256: &[u8], signature: &str) -> bool {
        let hashes = format!("{EMPTY_SHA256}\n{}", hex::encode(sha256));
        self.advance("AWS4-HMAC-SHA256-PAYLOAD", &hashes, signature)
    }

    /// Whether `signature` is valid for these trailing headers in canonical form.
    pub(crate) fn trailer(&mut self, canonical: &str, signature: &str) -> bool {
        self.advance("AWS4-HMAC-SHA256-TRAILER", &hex::encode(Sha256::digest(canonical)), signature)
    }

    fn advance(&mut self, algorithm: &str, hashes: &str, signature: &str) -> bool {
        self.previous = self.key.sign(algorithm, &format!("{}\n{hashes}", self.previous));
        is_same(&self.previous, signature)
    }
}

/// The key derived for one request.
struct SigningKey {
    key: Arc<DerivedKey>,
    time_and_scope: String,
}

impl SigningKey {
    fn new(secret: &SecretKey, scope: &Scope, time: &SigningTime) -> Self {
        let Scope { date, region, service, .. } = scope;
        let key = secret.derive([date, region, service]);
        Self { key, time_and_scope: scope.with_time(time) }
    }

    fn sign(&self, algorithm: &str, text: &str) -> String {
        self.key.sign(&[algorithm, &self.time_and_scope, text].join("\n"))
    }
}

/// The values of [`HEADER_FIELDS`]; `None` if a field is missing, repeated or unknown.
fn header_fields(list: &str) -> Option<[&str; 3]> {
    let mut values = [None; 3];
    for field in list.split(',') {
        let (name, value) = field.trim_ascii().split_once('=')?;
        let index = HEADER_FIELDS.iter().position(|known| *known == name)?;
        if values[index].replace(value).is_some() {
            return None;
        }
    }
    Some([values[0]?, values[1]?, values[2]?])
}

fn canonical_path(path: &str) -> Cow<'_, str> {
    match percent_decode_str(path).into() {
        Cow::Borrowed(bytes) => percent_encode(bytes, ESCAPED_IN_PATH).into(),
        Cow::Owned(bytes) => percent_encode(&bytes, ESCAPED_IN_PATH).to_string().into(),
    }
}

fn canonical_query(query: &Query) -> String {
    sorted_query(query, Ord::cmp)
}

/// The canonical query of minio-go for a listener with several events, whose values it does not sort.
fn listener_query(query: &Query) -> Option<String> {
    let has_several = query.0.iter().filter(|(name, _)| name == "events").nth(1).is_some();
    has_several.then(|| sorted_query(query, |left, right| left[0].cmp(&right[0])))
}

fn sorted_query(
    query: &Query,
    order: fn(&[String; 2], &[String; 2]) -> std::cmp::Ordering,
) -> String {
    let encode = |text: &str| percent_encode(text.as_bytes(), ESCAPED).to_string();
    let signed = query.0.iter().filter(|(name, _)| name != "X-Amz-Signature");
    let mut pairs: Vec<_> = signed.map(|(name, value)| [encode(name), encode(value)]).collect();
    pairs.sort_by(order);
    pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
}

/// Appends the words of `value`, separated by single spaces.
fn append_collapsed(mut text: Vec<u8>, value: &[u8]) -> Vec<u8> {
    let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    for (index, word) in words.enumerate() {
        if index > 0 {
            text.push(b' ');
        }
        text.extend_from_slice(word);
    }
    text
}

fn malformed(presigned: bool, cause: &str) -> S3Error {
    let (code, subject) = match presigned {
        true => (Code::AuthorizationQueryParametersError, "presigned URL"),
        false => (Code::AuthorizationHeaderMalformed, "Authorization header"),
    };
    S3Error::new(code, format!("the {subject} is malformed: {cause}"))
}

fn missing_header(name: &str) -> S3Error {
    let message = format!(
        "the signed header {name:?} is missing; check that the client sends it and no proxy removes it"
    );
    S3Error::new(Code::SignatureDoesNotMatch, message)
}

fn not_signed(name: &str) -> S3Error {
    let message = format!("the {name} header is not signed; include it in the signature");
    S3Error::new(Code::AccessDenied, message).fact("HeadersNotSigned", name)
}

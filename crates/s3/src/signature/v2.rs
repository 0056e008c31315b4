//! AWS Signature Version 2, by header and by query. boto3 and s3cmd presign URLs with it by default.
//!
//! It covers the method, bucket, key, time, `Content-MD5`, `Content-Type`, `x-amz-*` headers and a fixed set of query
//! parameters. Clients disagree about that set. Here it includes every parameter that selects an operation, so adding
//! one to a signed URL invalidates the signature. List options, other headers and the body are not covered.
//!
//! No client signs the options of our extensions, so a presigned URL cannot use them: see [`check_extensions`].

use super::{
    Authenticated, SigningTime, Validity, is_same, parse_seconds, payload, query_headers, redact,
    single,
};
use crate::config::SecretKey;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request};
use crate::protocol::subresource;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, HeaderName};
use sha1::Sha1;

const QUERY_FIELDS: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];
const CONTENT_HEADERS: [&str; 2] = ["content-md5", "content-type"];
/// Signed parameters other than those that select an operation.
const SIGNED_OPTIONS: [&str; 9] = [
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "select-type",
    "versionId",
];
/// Extension operations on a bucket whose other parameters decide what they return or do.
const EXTENSIONS_WITH_OPTIONS: [&str; 4] = ["changes", "events", "replica", "search"];

/// An unverified Version 2 signature.
pub(crate) struct Signature {
    pub(super) access_key: String,
    /// The `Date` or `Expires` line of the signed text.
    time: String,
    pub(super) validity: Validity,
    value: String,
}

impl Signature {
    /// `fields` is the text after `AWS ` in the `Authorization` header.
    pub(super) fn from_header(fields: &str, headers: &HeaderMap) -> S3Result<Self> {
        let (access_key, value) = fields.rsplit_once(':').ok_or_else(|| {
            let message = "the Authorization header must have the form 'AWS KEY:SIGNATURE'";
            S3Error::new(Code::InvalidArgument, message)
        })?;
        let validity = Validity::Header { signed_ms: SigningTime::from_headers(headers)?.ms };
        let time = match headers.contains_key("x-amz-date") {
            true => "",
            false => single(headers, "date", Code::AccessDenied)?.unwrap_or_default(),
        };
        Ok(Self { access_key: access_key.into(), time: time.into(), validity, value: value.into() })
    }

    pub(super) fn from_query(query: &Query) -> S3Result<Self> {
        let [Some(access_key), Some(time), Some(value)] = QUERY_FIELDS.map(|name| query.get(name))
        else {
            let message = "the presigned URL requires AWSAccessKeyId, Expires and Signature";
            return Err(S3Error::new(Code::AccessDenied, message));
        };
        let seconds = parse_seconds(time).ok_or_else(|| {
            S3Error::new(Code::AccessDenied, "Expires must be a number of seconds since 1970")
        })?;
        // The URL does not state when it was signed.
        let validity =
            Validity::Presigned { signed_ms: 0, expires_ms: seconds.saturating_mul(1000) };
        // Base64 has no spaces: they are plus signs that the client did not escape.
        let value = value.replace(' ', "+");
        Ok(Self { access_key: access_key.into(), time: time.into(), validity, value })
    }

    pub(super) fn verify(
        self,
        mut request: Request,
        secret: &SecretKey,
        now_ms: u64,
    ) -> S3Result<Authenticated> {
        self.validity.check(now_ms)?;
        if self.validity.is_presigned() {
            request.query.0.retain(|(name, _)| !QUERY_FIELDS.contains(&name.as_str()));
            for name in CONTENT_HEADERS {
                query_headers::default_from_query(&mut request, name)?;
            }
        }
        // The query is not signed as a whole, so these must become headers before the signature is computed.
        // Placeholder checksums are not removed: anyone could move a real checksum from a header to the query.
        query_headers::move_to_headers(&mut request)?;
        self.compare(&request, secret)?;
        if self.validity.is_presigned() && request.key.is_none() {
            check_extensions(&request.query)?;
        }
        let framing = payload::framing(&request, None)?;
        Ok(Authenticated { request, scope: None, framing })
    }

    fn compare(&self, request: &Request, secret: &SecretKey) -> S3Result<()> {
        let mut mac = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes())
            .expect("HMAC takes keys of any length");
        let [md5, kind] = CONTENT_HEADERS.map(|name| {
            single(&request.headers, name, Code::InvalidArgument).map(Option::unwrap_or_default)
        });
        let start = format!("{}\n{}\n{}\n{}\n", request.method, md5?, kind?, self.time);
        let headers = canonical_headers(&request.headers);
        mac.update(start.as_bytes());
        mac.update(&headers);
        let (paths, query) = (canonical_paths(request), canonical_query(&request.query)?);
        for path in &paths {
            let computed = mac.clone().chain_update(path).chain_update(&query).finalize();
            if is_same(&STANDARD.encode(computed.into_bytes()), &self.value) {
                return Ok(());
            }
        }
        let message = "the Version 2 signature does not match the request; check the secret key \
                       and Content-Type, or use Signature Version 4";
        let shown = format!("{start}{}{}{query}", redact::headers(&headers), paths[0]);
        Err(S3Error::new(Code::SignatureDoesNotMatch, message)
            .fact("AWSAccessKeyId", &self.access_key)
            .fact("StringToSign", shown))
    }
}

/// Refuses extensions with which the holder of a URL could get more than was signed.
///
/// Requests that are signed by header are exempt: they are not given to others, and MinIO's clients send
/// `metadata=true` unsigned.
fn check_extensions(query: &Query) -> S3Result<()> {
    let details = (query.get("metadata") == Some("true")).then_some("metadata=true");
    let found = EXTENSIONS_WITH_OPTIONS.into_iter().find(|name| query.has(name)).or(details);
    found.map_or(Ok(()), |name| {
        let message = format!("a presigned URL with ?{name} requires Signature Version 4");
        Err(S3Error::new(Code::AccessDenied, message))
    })
}

fn canonical_headers(headers: &HeaderMap) -> Vec<u8> {
    let names = headers.keys().map(HeaderName::as_str);
    let mut names: Vec<_> = names.filter(|name| name.starts_with("x-amz-")).collect();
    names.sort_unstable();
    let line = |name: &str| {
        let values = headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii());
        [name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat()
    };
    names.into_iter().flat_map(line).collect()
}

/// The spellings of the target that a client may have signed.
fn canonical_paths(request: &Request) -> Vec<String> {
    match (&request.bucket, &request.key) {
        // botocore signs a trailing slash that it does not send.
        (Some(bucket), None) => vec![format!("/{bucket}/"), format!("/{bucket}")],
        (Some(bucket), Some(_)) if request.virtual_hosted => {
            vec![format!("/{bucket}{}", request.resource)]
        }
        _ => vec![request.resource.clone()],
    }
}

fn canonical_query(query: &Query) -> S3Result<String> {
    let mut pairs: Vec<_> = query.0.iter().filter(|(name, _)| is_signed(name)).collect();
    pairs.sort_unstable();
    let mut text = String::new();
    for (name, value) in pairs {
        // Values are signed unescaped, so `a=1&versionId=2` and `a=1%26versionId%3D2` have the same signature.
        if value.split('&').skip(1).filter_map(|rest| rest.split('=').next()).any(is_signed) {
            let message =
                format!("the value of {name} is ambiguous in Signature Version 2; use Version 4");
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        let separator = if text.is_empty() { "?" } else { "&" };
        text.extend([separator, name, if value.is_empty() { "" } else { "=" }, value]);
    }
    Ok(text)
}

fn is_signed(parameter: &str) -> bool {
    SIGNED_OPTIONS.contains(&parameter) || subresource::exists(parameter)
}

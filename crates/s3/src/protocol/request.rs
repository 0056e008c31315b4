//! A request after its parsing: target, query, headers. Everything a handler reads, it reads from here.

use super::error::{Code, S3Error, S3Result};
use super::{control, subresource};
use ashlar_types::{BadKey, BucketName, ObjectKey};
use bytes::Bytes;
use http::request::Parts;
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use percent_encoding::percent_decode_str;
use std::collections::BTreeSet;

/// An error of a body, of whatever type.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// A request's body.
pub type RequestBody = UnsyncBoxBody<Bytes, BodyError>;

/// The head of a request may have so many bytes: target, names and values.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// More than the metadata in a pre-signed URL comes to.
const PARAMETERS_MAX: usize = 1024;
/// Parameters that we read, besides subresources, `response-*` and `x-amz-*`.
const PARAMETERS: &[&str] = &[
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
    "partNumber",
    "prefix",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
    "versionId",
];

/// A decoded query: in the order in which it came.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(pub(crate) Vec<(String, String)>);

impl Query {
    /// Decodes a query; `+` is a space.
    pub(crate) fn parse(query: &str) -> S3Result<Self> {
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((decode(&name.replace('+', " "))?, decode(&value.replace('+', " "))?))
        });
        pairs.collect::<S3Result<Vec<_>>>().map(Self)
    }

    /// The value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|pair| pair.0 == name).map(|pair| pair.1.as_str())
    }

    /// Whether it is there, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// A meaningful parameter that appears twice. Signatures do not cover the order of the values.
    fn repeated(&self) -> Option<&str> {
        let mut seen = BTreeSet::new();
        self.0.iter().map(|pair| pair.0.as_str()).find(|name| !seen.insert(*name) && is_known(name))
    }
}

fn is_known(parameter: &str) -> bool {
    PARAMETERS.contains(&parameter)
        // A listener names a set of events, in any order.
        || (subresource::exists(parameter) && parameter != "events")
        || parameter.starts_with("response-")
        || parameter.to_ascii_lowercase().starts_with("x-amz-")
}

pub(crate) fn decode(text: &str) -> S3Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(std::borrow::Cow::into_owned).map_err(|_| Code::InvalidURI.into())
}

/// A request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// As the client named it, for error documents.
    pub(crate) resource: String,
    pub(crate) host: String,
    /// Whether the bucket is named by the host and not by the path.
    pub(crate) virtual_hosted: bool,
    /// Whether the request is for the S3 Control API.
    pub(crate) is_control: bool,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) bucket: Option<BucketName>,
    pub(crate) key: Option<ObjectKey>,
    /// Whether the client uses TLS, to us or to a proxy. Only for building URLs.
    pub(crate) is_https: bool,
    /// Whether a browser form has been turned into this PUT.
    pub(crate) is_form: bool,
    /// The request id, as a number.
    pub(crate) id: u64,
    pub(crate) extensions: http::Extensions,
}

/// The extension that [`Request::strip_leading_slashes`] sets.
#[derive(Clone, Copy)]
struct StripsLeadingSlashes;

/// Refuses a head that is too large.
pub(crate) fn check_head(parts: &Parts) -> S3Result<()> {
    let headers: usize =
        parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum();
    let target = parts.uri.path_and_query().map_or(0, |target| target.as_str().len());
    if headers + target > HEAD_BYTES_MAX {
        return Err(Code::RequestHeaderSectionTooLarge.into());
    }
    Ok(())
}

/// The query of a target.
pub(crate) fn query_of(uri: &Uri) -> S3Result<Query> {
    let query = Query::parse(uri.query().unwrap_or_default())?;
    if query.0.len() > PARAMETERS_MAX {
        let message = format!("the query has more than {PARAMETERS_MAX} parameters");
        return Err(S3Error::new(Code::InvalidArgument, message));
    }
    match query.repeated() {
        None => Ok(query),
        Some(name) => {
            Err(S3Error::new(Code::InvalidArgument, format!("the parameter '{name}' is repeated")))
        }
    }
}

impl Request {
    /// Parses the target. The request is not yet authenticated.
    pub(crate) fn parse(parts: Parts, query: Query, domains: &[String]) -> S3Result<Self> {
        let (host, is_https) = (host_of(&parts), is_https(&parts));
        let mut headers = parts.headers;
        add_host(&mut headers, &parts.uri);
        let path = decode(parts.uri.path())?;
        let path = path.strip_prefix('/').ok_or(Code::InvalidURI)?;
        let is_control = control::is_addressed(parts.uri.path(), &headers);
        let host_bucket = bucket_in_host(&host, domains);
        let virtual_hosted = host_bucket.is_some();
        let (bucket, key) = match host_bucket {
            _ if is_control => (control::bucket_in_path(path).unwrap_or_default(), ""),
            Some(bucket) => (bucket, path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        if bucket.is_empty() && !key.is_empty() {
            return Err(Code::InvalidBucketName.into());
        }
        let bucket = (!bucket.is_empty()).then(|| parse_bucket(bucket)).transpose()?;
        let key = (!key.is_empty()).then(|| parse_key(key)).transpose()?;
        let resource = parts.uri.path().to_owned();
        Ok(Self {
            method: parts.method,
            resource,
            host,
            virtual_hosted,
            is_control,
            query,
            headers,
            bucket,
            key,
            is_https,
            is_form: false,
            id: 0,
            extensions: parts.extensions,
        })
    }

    /// Removes leading slashes from the key in the URL, and makes [`Self::stored_key`] do so for other keys.
    pub(crate) fn strip_leading_slashes(&mut self) -> S3Result<()> {
        self.extensions.insert(StripsLeadingSlashes);
        if let Some(key) = self.key.take() {
            self.key = Some(parse_key(self.stored_key(key.as_str()))?);
        }
        Ok(())
    }

    /// The key to authorise and store for one that the request names. A key of only slashes is kept, because an empty
    /// one would address the bucket.
    pub(crate) fn stored_key<'a>(&self, named: &'a str) -> &'a str {
        let rest = named.trim_start_matches('/');
        let strips = self.extensions.get::<StripsLeadingSlashes>().is_some();
        if strips && !rest.is_empty() { rest } else { named }
    }

    /// A header's text. Names that stand twice are refused: which one would act?
    pub(crate) fn header(&self, name: &str) -> S3Result<Option<&str>> {
        let mut values = self.headers.get_all(name).iter();
        let Some(value) = values.next() else { return Ok(None) };
        let bad =
            |what: &str| S3Error::new(Code::InvalidArgument, format!("the {name} header {what}"));
        if values.next().is_some() {
            return Err(bad("must not be repeated"));
        }
        let text = std::str::from_utf8(value.as_bytes()).map_err(|_| bad("is not UTF-8"))?;
        Ok(Some(text.trim()))
    }

    /// All lines of a list-valued header, joined by commas (RFC 9110, 5.3).
    pub(crate) fn list(&self, name: &str) -> S3Result<String> {
        let bad =
            |_| S3Error::new(Code::InvalidArgument, format!("the {name} header is not UTF-8"));
        let lines = self
            .headers
            .get_all(name)
            .iter()
            .map(|line| std::str::from_utf8(line.as_bytes().trim_ascii()).map_err(bad));
        Ok(lines.collect::<S3Result<Vec<_>>>()?.join(","))
    }

    /// A number in the query.
    pub(crate) fn number(&self, name: &str) -> S3Result<Option<u64>> {
        let parse = |text: &str| {
            let bad = || format!("'{name}' must be a non-negative integer");
            text.parse().map_err(|_| S3Error::new(Code::InvalidArgument, bad()))
        };
        self.query.get(name).filter(|text| !text.is_empty()).map(parse).transpose()
    }
}

/// An empty `x-amz-*` option counts as absent. Metadata may be empty, and an empty copy source must
/// not turn a copy into a PUT of zero bytes.
pub(crate) fn remove_empty_options(headers: &mut HeaderMap) {
    let is_option = |name: &str| {
        name.starts_with("x-amz-")
            && !name.starts_with("x-amz-meta-")
            && !matches!(name, "x-amz-copy-source" | "x-amz-content-sha256")
    };
    let is_empty = |name: &HeaderName| headers.get_all(name).iter().all(HeaderValue::is_empty);
    let empty: Vec<_> =
        headers.keys().filter(|name| is_option(name.as_str()) && is_empty(name)).cloned().collect();
    for name in empty {
        headers.remove(name);
    }
}

/// Parses a bucket's name.
pub(crate) fn parse_bucket(text: &str) -> S3Result<BucketName> {
    BucketName::parse(text).map_err(|error| {
        S3Error::new(Code::InvalidBucketName, error.to_string()).fact("BucketName", text)
    })
}

/// Parses a key.
pub(crate) fn parse_key(text: &str) -> S3Result<ObjectKey> {
    ObjectKey::parse(text).map_err(|error| match error {
        BadKey::TooLong { .. } => S3Error::new(Code::KeyTooLongError, error.to_string()),
        BadKey::Empty => S3Error::new(Code::InvalidRequest, error.to_string()),
    })
}

/// HTTP/2 carries the host in the target.
pub(crate) fn add_host(headers: &mut HeaderMap, uri: &Uri) {
    if let Some(host) = uri.authority().and_then(|host| host.as_str().parse().ok()) {
        headers.entry(http::header::HOST).or_insert(host);
    }
}

/// The host and port of a request, in lower case.
pub(crate) fn host_of(parts: &Parts) -> String {
    let host = match parts.headers.get(http::header::HOST) {
        Some(header) => header.to_str().ok(),
        None => parts.uri.authority().map(http::uri::Authority::as_str),
    };
    host.unwrap_or_default().to_ascii_lowercase()
}

/// See [`Request::is_https`].
pub(crate) fn is_https(parts: &Parts) -> bool {
    parts.extensions.get() == Some(&Scheme::HTTPS)
        || parts.headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https")
}

/// The bucket that stands before one of the domains.
pub(crate) fn bucket_in_host<'a>(host: &'a str, domains: &[String]) -> Option<&'a str> {
    crate::protocol::domain::prefix(host, domains)?.strip_suffix('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(uri: &str, host: &str) -> S3Result<Request> {
        let request =
            http::Request::builder().uri(uri).header("host", host).body(()).expect("valid");
        let query = query_of(request.uri())?;
        Request::parse(request.into_parts().0, query, &["s3.example".to_owned()])
    }

    #[test]
    fn buckets_are_found_in_path_and_host() {
        for (uri, host, bucket, key) in [
            ("/", "s3.example", None, None),
            ("/abc", "s3.example:9000", Some("abc"), None),
            ("/abc/", "127.0.0.1:9000", Some("abc"), None),
            ("/abc//x%2Fy+z%20", "other", Some("abc"), Some("/x/y+z ")),
            ("/", "abc.s3.example", Some("abc"), None),
            ("/k/l", "a.bc.s3.example:80", Some("a.bc"), Some("k/l")),
        ] {
            let request = parse(uri, host).expect("valid");
            assert_eq!(request.bucket.as_ref().map(BucketName::as_str), bucket, "{uri} {host}");
            assert_eq!(request.key.as_ref().map(ObjectKey::as_str), key, "{uri} {host}");
        }
    }

    #[test]
    fn bad_targets_are_refused() {
        let code = |uri: &str| parse(uri, "h").err().map(|error| error.code);
        assert_eq!(code("/AB/k"), Some(Code::InvalidBucketName));
        assert_eq!(code("//k"), Some(Code::InvalidBucketName));
        assert_eq!(code("/abc/%ff"), Some(Code::InvalidURI));
        assert_eq!(code(&format!("/abc/{}", "k".repeat(1025))), Some(Code::KeyTooLongError));
        assert_eq!(code("/abc?prefix=a&prefix=b"), Some(Code::InvalidArgument));
    }

    #[test]
    fn s5_a_query_has_a_bounded_number_of_parameters() {
        let with = |count: usize| {
            let names: Vec<String> = (0..count).map(|at| at.to_string()).collect();
            parse(&format!("/abc?{}", names.join("&")), "h").err().map(|error| error.code)
        };
        assert_eq!(with(PARAMETERS_MAX), None);
        assert_eq!(with(PARAMETERS_MAX + 1), Some(Code::InvalidArgument));
    }
}

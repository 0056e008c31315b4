//! Request authentication.
//!
//! [`Signature::parse`] reads the credentials once and rejects anything ambiguous. [`Signature::verify`] checks them
//! against the same [`Request`] that handlers read, so the signed request and the executed request cannot differ.
//!
//! The caller looks up the secret between the two steps and decides which [`Scope`] it serves. This module therefore
//! does not depend on where keys are stored or on which API is called.

pub(crate) mod chunked;
pub(crate) mod form;
pub(crate) mod payload;
mod proxied;
mod query_headers;
mod redact;
mod v2;
mod v4;

pub(crate) use v4::{ChunkSigner, Scope};

use crate::config::SecretKey;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request};
use crate::protocol::time::iso;
use http::HeaderMap;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::tz::Offset;
use jiff::{Timestamp, civil};
use payload::Framing;
use subtle::ConstantTimeEq as _;

/// How a request was signed, in the terms of S3's condition keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Signing {
    /// `REST-HEADER`, `REST-QUERY-STRING` or `POST`.
    pub(crate) auth_type: &'static str,
    /// `AWS` or `AWS4-HMAC-SHA256`.
    pub(crate) version: &'static str,
    /// Zero if the signature does not say, which makes it older than any limit.
    pub(crate) signed_ms: u64,
}

/// The largest accepted difference between the clocks of client and server.
const SKEW_MS_MAX: u64 = 15 * 60 * 1000;
/// ISO 8601 basic format: `20130524T000000Z`.
const AMZ_DATE: &str = "%Y%m%dT%H%M%SZ";

/// The unverified signature of a request.
pub(crate) enum Signature {
    V2(v2::Signature),
    V4(v4::Signature),
}

/// A request whose signature has been verified.
pub(crate) struct Authenticated {
    pub(crate) request: Request,
    /// Signature Version 2 has no scope.
    pub(crate) scope: Option<Scope>,
    /// How the body must be verified as it is read.
    pub(crate) framing: Framing,
}

impl Authenticated {
    /// A request without a signature.
    pub(crate) fn anonymous(request: Request) -> S3Result<Self> {
        if session_token(&request.headers, &request.query)?.is_some() {
            let message = "the request has a session token but no signature";
            return Err(S3Error::new(Code::AccessDenied, message));
        }
        Ok(Self { framing: payload::framing(&request, None)?, request, scope: None })
    }
}

impl Signature {
    /// Returns `None` for an anonymous request.
    pub(crate) fn parse(headers: &HeaderMap, query: &Query) -> S3Result<Option<Self>> {
        let header = single(headers, "authorization", Code::AuthorizationHeaderMalformed)?;
        let v4_query = ["X-Amz-Signature", "X-Amz-Algorithm"].iter().any(|name| query.has(name))
            || (header.is_none() && query.has("X-Amz-Credential"));
        let v2_query = query.has("AWSAccessKeyId")
            || (header.is_none() && !v4_query && query.has("Signature") && query.has("Expires"));
        Ok(Some(match (header.filter(|text| !text.is_empty()), v4_query, v2_query) {
            (None, false, false) => return Ok(None),
            (None, true, false) => Self::V4(v4::Signature::from_query(query)?),
            (None, false, true) => Self::V2(v2::Signature::from_query(query)?),
            (Some(text), false, false) => match text.strip_prefix("AWS ") {
                Some(fields) => Self::V2(v2::Signature::from_header(fields, headers)?),
                None => Self::V4(v4::Signature::from_header(text, headers)?),
            },
            _ => {
                let message = "the request has more than one signature; use only one of the \
                               Authorization header, X-Amz-Algorithm and AWSAccessKeyId";
                return Err(S3Error::new(Code::InvalidArgument, message));
            }
        }))
    }

    /// The key that the request claims to be signed with.
    pub(crate) fn access_key(&self) -> &str {
        match self {
            Self::V2(signature) => &signature.access_key,
            Self::V4(signature) => &signature.access_key,
        }
    }

    pub(crate) fn signing(&self) -> Signing {
        let (version, validity) = match self {
            Self::V2(signature) => ("AWS", signature.validity),
            Self::V4(signature) => ("AWS4-HMAC-SHA256", signature.validity),
        };
        let (auth_type, signed_ms) = match validity {
            Validity::Header { signed_ms } => ("REST-HEADER", signed_ms),
            Validity::Presigned { signed_ms, .. } => ("REST-QUERY-STRING", signed_ms),
        };
        Signing { auth_type, version, signed_ms }
    }

    /// Verifies the signature and its period of validity.
    pub(crate) fn verify(
        self,
        request: Request,
        secret: &SecretKey,
        now_ms: u64,
    ) -> S3Result<Authenticated> {
        // Host may name the bucket, so it must have exactly one reading.
        if single(&request.headers, "host", Code::InvalidRequest)?
            .is_some_and(|host| !host.is_ascii())
        {
            return Err(S3Error::new(Code::InvalidRequest, "the Host header must be ASCII"));
        }
        match self {
            Self::V2(signature) => signature.verify(request, secret, now_ms),
            Self::V4(signature) => signature.verify(request, secret, now_ms),
        }
    }
}

/// The session token of temporary credentials, from a header or the query.
pub(crate) fn session_token<'a>(
    headers: &'a HeaderMap,
    query: &'a Query,
) -> S3Result<Option<&'a str>> {
    const NAME: &str = "x-amz-security-token";
    let in_query = query.0.iter().find(|(name, _)| name.eq_ignore_ascii_case(NAME));
    let token = single(headers, NAME, Code::InvalidToken)?.or_else(|| Some(&in_query?.1));
    Ok(token.filter(|token| !token.is_empty()))
}

/// When a signature is accepted.
#[derive(Clone, Copy)]
enum Validity {
    /// Near the time of signing.
    Header { signed_ms: u64 },
    /// From the time of signing until it expires.
    Presigned { signed_ms: u64, expires_ms: u64 },
}

impl Validity {
    fn is_presigned(self) -> bool {
        matches!(self, Self::Presigned { .. })
    }

    fn check(self, now_ms: u64) -> S3Result<()> {
        let (signed_ms, skew_ms) = match self {
            Self::Header { signed_ms } => (signed_ms, signed_ms.abs_diff(now_ms)),
            Self::Presigned { expires_ms, .. } if now_ms > expires_ms => {
                // Clients match on this text, which is S3's.
                return Err(S3Error::new(Code::AccessDenied, "Request has expired")
                    .fact("Expires", iso(expires_ms))
                    .fact("ServerTime", iso(now_ms)));
            }
            Self::Presigned { signed_ms, .. } => (signed_ms, signed_ms.saturating_sub(now_ms)),
        };
        if skew_ms > SKEW_MS_MAX {
            let message = "the request time differs from the server time by more than 15 minutes; \
                           check both clocks";
            return Err(S3Error::new(Code::RequestTimeTooSkewed, message)
                .fact("RequestTime", iso(signed_ms))
                .fact("ServerTime", iso(now_ms))
                .fact("MaxAllowedSkewMilliseconds", SKEW_MS_MAX.to_string()));
        }
        Ok(())
    }
}

/// The time of signing.
struct SigningTime {
    ms: u64,
    /// In the [`AMZ_DATE`] format.
    text: String,
}

impl SigningTime {
    /// Reads `x-amz-date`, or `Date` in its absence.
    fn from_headers(headers: &HeaderMap) -> S3Result<Self> {
        let name = if headers.contains_key("x-amz-date") { "x-amz-date" } else { "date" };
        let text = single(headers, name, Code::AccessDenied)?.unwrap_or_default();
        let rfc2822 = || DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok();
        Self::parse(text).or_else(|| Self::at(rfc2822()?)).ok_or_else(|| {
            let message = "a signed request requires a valid x-amz-date or Date header";
            S3Error::new(Code::AccessDenied, message)
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
        let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if (date.len(), time.len()) != (8, 6) || !is_digits(date) || !is_digits(time) {
            return None;
        }
        let pair = |text: &str, at: usize| text[at..at + 2].parse().ok();
        let date =
            civil::Date::new(date[..4].parse().ok()?, pair(date, 4)?, pair(date, 6)?).ok()?;
        let time = civil::Time::new(pair(time, 0)?, pair(time, 2)?, pair(time, 4)?, 0).ok()?;
        let ms = Offset::UTC.to_timestamp(date.to_datetime(time)).ok()?.as_millisecond();
        Some(Self { ms: ms.try_into().ok()?, text: text.to_owned() })
    }

    fn at(time: Timestamp) -> Option<Self> {
        let ms = time.as_millisecond().try_into().ok()?;
        Some(Self { ms, text: time.strftime(AMZ_DATE).to_string() })
    }
}

/// The text of a header that may appear at most once.
fn single<'a>(headers: &'a HeaderMap, name: &str, code: Code) -> S3Result<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (std::str::from_utf8(value.as_bytes()), values.next()) {
        (Ok(text), None) => Ok(Some(text.trim_ascii())),
        _ => Err(S3Error::new(code, format!("the {name} header must appear once and be UTF-8"))),
    }
}

/// Parses decimal digits, without the sign that `str::parse` allows.
fn parse_seconds(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// Compares signatures in constant time.
fn is_same(computed: &str, given: &str) -> bool {
    computed.as_bytes().ct_eq(given.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signing_time_has_exactly_one_spelling() {
        let parse = |text| SigningTime::parse(text).map(|time| time.ms);
        assert_eq!(parse("20261123T124126Z"), Some(1_795_437_686_000));
        assert_eq!(parse("19700101T000000Z"), Some(0));
        for bad in [
            "",
            "20261123T124126",
            "20261123t124126Z",
            "2026112T3124126Z",
            "+0261123T124126Z",
            "202611+3T124126Z",
            "20261123T1241\u{e9}Z",
            "20260229T124126Z",
            "20261123T240000Z",
            "20261123T235960Z",
            "19691231T235959Z",
            "99991231T235959Z",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}

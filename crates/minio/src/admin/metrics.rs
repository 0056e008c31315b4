//! MinIO's Prometheus paths, and the bearer tokens of `mc admin prometheus generate`.
//!
//! A token is a JWT that names an access key and is signed with its secret. The library checks only the signature,
//! because its validation of claims would read the system clock.

use super::call::{Reply, Shared};
use super::error::{Error, Result};
use ashlar_api::action::VIEW_CLUSTER;
use ashlar_s3::access::{Identities, Origin, RequestRecord};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Response};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

const ACTION: &str = "admin:Prometheus";
const PATHS: [&str; 6] = [
    "/minio/metrics/v3",
    "/minio/prometheus/metrics",
    "/minio/v2/metrics/bucket",
    "/minio/v2/metrics/cluster",
    "/minio/v2/metrics/node",
    "/minio/v2/metrics/resource",
];

pub(super) fn is_addressed(parts: &Parts) -> bool {
    let path = parts.uri.path().trim_end_matches('/');
    parts.method.is_safe() && (PATHS.contains(&path) || path.starts_with("/minio/metrics/v3/"))
}

pub(super) async fn scrape(
    shared: &Shared,
    parts: &Parts,
    origin: &Origin,
    record: &mut RequestRecord,
) -> Reply {
    record.operation = "GetMetrics";
    if !shared.cluster.has_public_metrics() {
        authorize(shared, parts, origin, record).await?;
    }
    let mut response = Response::new(shared.cluster.metrics().into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    Ok(response)
}

async fn authorize(
    shared: &Shared,
    parts: &Parts,
    origin: &Origin,
    record: &mut RequestRecord,
) -> Result<()> {
    let invalid = || {
        Error::denied(
            "metrics need a valid bearer token from `mc admin prometheus generate`, or the setting s3.public_metrics",
        )
    };
    let token = Token::of(parts).ok_or_else(invalid)?;
    record.access_key = Some(format!("{:.256}", token.claims.sub));
    let (secret, caller) = Identities::resolve(&shared.auth, &token.claims.sub, None).await?;
    if !token.is_valid(secret.expose(), origin.now_ms) {
        return Err(invalid());
    }
    Identities::used(&shared.auth, &token.claims.sub, "s3");
    record.caller = Some(Arc::clone(&caller));
    let caller = caller.for_request(&parts.headers, &shared.region);
    let is_denied = caller.decide(&caller.question(ACTION, "*", origin)).is_explicit_deny();
    let is_allowed = [ACTION, VIEW_CLUSTER].iter().any(|action| caller.allows(action, "*", origin));
    if caller.is_first_account() && is_allowed && !is_denied {
        return Ok(());
    }
    Err(Error::denied(format!("this needs a key of the first account that is allowed {ACTION}")))
}

struct Token<'a> {
    header: Header,
    claims: Claims,
    message: &'a str,
    signature: &'a str,
}

#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    exp: Option<f64>,
    nbf: Option<f64>,
}

impl<'a> Token<'a> {
    fn of(parts: &'a Parts) -> Option<Self> {
        let value = parts.headers.get(AUTHORIZATION)?.to_str().ok()?;
        let (_, text) =
            value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))?;
        let (message, signature) = text.trim().rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        Some(Self { header: decode(header)?, claims: decode(claims)?, message, signature })
    }

    fn is_valid(&self, secret: &str, now_ms: u64) -> bool {
        let Self { header, claims, message, signature } = self;
        let now = now_ms as f64 / 1000.0;
        claims.iss == "prometheus"
            && claims.exp.is_none_or(|end| now < end)
            && claims.nbf.is_none_or(|start| start <= now)
            && header.alg.family() == AlgorithmFamily::Hmac
            && DecodingKey::from_secret(secret.as_bytes())
                .and_then(|key| {
                    jsonwebtoken::crypto::verify(signature, message.as_bytes(), &key, header.alg)
                })
                .unwrap_or(false)
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

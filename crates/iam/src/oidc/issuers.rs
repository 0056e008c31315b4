//! Discovers and caches the signing keys of issuers.

use super::token::{Token, WebIdentity};
use crate::error::{Code, Error, Result, ensure};
use ashlar_host::{Clock, Monotonic};
use ashlar_outbound::Outbound;
use jsonwebtoken::jwk::Jwk;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long keys are used without asking the issuer again.
const FRESH: Duration = Duration::from_secs(300);
/// How long they are used while the issuer cannot be reached.
const STALE: Duration = Duration::from_secs(3600);
/// The pause between fetches. Anyone can cause one, by sending a token with an unknown key.
const PAUSE: Duration = Duration::from_secs(5);
const ISSUERS_MAX: usize = 256;
const KEYS_MAX: usize = 100;
pub(crate) const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
pub(crate) const DOCUMENT_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Issuers {
    clock: Arc<dyn Clock>,
    pub(crate) outbound: Outbound,
    cache: Mutex<BTreeMap<String, Arc<Issuer>>>,
}

#[derive(Default)]
struct Issuer {
    keys: Mutex<Option<(Monotonic, Arc<[Jwk]>)>>,
    /// Held during a fetch, which therefore does not delay tokens with fresh keys.
    last_fetch: tokio::sync::Mutex<Option<(Monotonic, Result<()>)>>,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

impl Issuers {
    pub(crate) fn new(clock: Arc<dyn Clock>, outbound: Outbound) -> Self {
        Self { clock, outbound, cache: Mutex::default() }
    }

    /// The token's issuer must be a registered provider, because it may be contacted.
    pub(crate) async fn verify(&self, token: &Token<'_>) -> Result<WebIdentity> {
        let issuer = self.entry(token.issuer());
        let verify = |age_max| {
            let keys =
                issuer.keys.lock().clone().filter(|(at, _)| self.clock.now() - *at < age_max);
            keys.map_or(Ok(None), |(_, keys)| token.verify(&keys, self.clock.wall_ms()))
        };
        if let Some(identity) = verify(FRESH)? {
            return Ok(identity);
        }
        let refreshed = self.refresh(&issuer, token.issuer()).await;
        if let Some(identity) = verify(STALE)? {
            return Ok(identity);
        }
        refreshed?;
        Err(Code::InvalidIdentityToken
            .because("the token's signature matches none of its issuer's keys"))
    }

    fn entry(&self, url: &str) -> Arc<Issuer> {
        let mut cache = self.cache.lock();
        if cache.len() >= ISSUERS_MAX && !cache.contains_key(url) {
            let oldest = cache
                .iter()
                .min_by_key(|(_, issuer)| issuer.keys.lock().as_ref().map(|(at, _)| *at));
            if let Some(url) = oldest.map(|(url, _)| url.clone()) {
                cache.remove(&url);
            }
        }
        Arc::clone(cache.entry(url.to_owned()).or_default())
    }

    async fn refresh(&self, issuer: &Issuer, url: &str) -> Result<()> {
        let mut last_fetch = issuer.last_fetch.lock().await;
        if let Some((at, outcome)) = &*last_fetch
            && self.clock.now() - *at < PAUSE
        {
            return outcome.clone();
        }
        let outcome =
            self.fetch(url).await.map(|keys| *issuer.keys.lock() = Some((self.clock.now(), keys)));
        *last_fetch = Some((self.clock.now(), outcome.clone()));
        outcome
    }

    async fn fetch(&self, issuer: &str) -> Result<Arc<[Jwk]>> {
        let url = format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/'));
        let discovery: Discovery = self.get(issuer, "discovery document", &url).await?;
        ensure!(
            discovery.issuer == issuer,
            InvalidIdentityToken,
            "the discovery document of {issuer:?} names another issuer"
        );
        ensure!(
            discovery.jwks_uri.starts_with("https://") || issuer.starts_with("http://"),
            InvalidIdentityToken,
            "the jwks_uri of {issuer:?} must use HTTPS"
        );
        let set: KeySet = self.get(issuer, "key set", &discovery.jwks_uri).await?;
        // A key of an unknown type must not disable the others.
        Ok(set
            .keys
            .into_iter()
            .filter_map(|key| serde_json::from_value(key).ok())
            .take(KEYS_MAX)
            .collect())
    }

    async fn get<T: DeserializeOwned>(&self, issuer: &str, what: &str, url: &str) -> Result<T> {
        let body = self.outbound.get(url, DOCUMENT_BYTES_MAX).await;
        let body = body.map_err(|error| unreadable(issuer, what, &error.to_string()))?;
        serde_json::from_slice(&body)
            .map_err(|_| unreadable(issuer, what, "it is not the expected JSON"))
    }
}

/// Only the log has the cause, which would tell an anonymous caller about the operator's network.
fn unreadable(issuer: &str, document: &str, cause: &str) -> Error {
    tracing::warn!(issuer, document, cause, "cannot read from an OpenID Connect issuer");
    Code::IDPCommunicationError.because(format_args!(
        "cannot read the {document} of {issuer:?}; the gateway's log has the cause, and a private address must be in s3.outbound_allow"
    ))
}

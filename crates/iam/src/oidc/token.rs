//! A JSON Web Token, before and after verification.
//!
//! The library checks only the signature. Its own validation of claims would read the system clock.

use crate::error::{Code, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

const TOKEN_BYTES_MAX: usize = 20_000;
/// The tolerated difference between the issuer's clock and ours.
const SKEW_SECONDS: f64 = 60.0;

/// A well-formed token whose signature has not been checked.
pub struct Token<'a> {
    header: Header,
    claims: Claims,
    message: &'a str,
    signature: &'a str,
}

#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    crit: Option<Value>,
}

#[derive(Debug, Clone, Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: Value,
    exp: f64,
    nbf: Option<f64>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// The claims of an unexpired token that its issuer has signed.
#[derive(Debug)]
pub(crate) struct WebIdentity(Claims);

impl<'a> Token<'a> {
    /// Parses the compact form. Surrounding white space, which token files often have, is ignored.
    pub fn parse(text: &'a str) -> Result<Self> {
        ensure!(
            text.len() <= TOKEN_BYTES_MAX,
            InvalidIdentityToken,
            "the token is longer than {TOKEN_BYTES_MAX} bytes"
        );
        let token = Self::split(text.trim()).ok_or_else(|| {
            Code::InvalidIdentityToken
                .because("the token is not a signed JWT with the claims iss, sub, aud and exp")
        })?;
        let Self { header, claims, .. } = &token;
        ensure!(
            header.alg.family() != AlgorithmFamily::Hmac,
            InvalidIdentityToken,
            "the token must be signed with RSA, ECDSA or EdDSA"
        );
        ensure!(
            header.crit.is_none(),
            InvalidIdentityToken,
            "the token requires an unsupported extension"
        );
        ensure!(
            (1..=255).contains(&claims.sub.len()),
            InvalidIdentityToken,
            "the token's subject must have 1 to 255 bytes"
        );
        Ok(token)
    }

    /// The issuer that the token claims.
    pub fn issuer(&self) -> &str {
        &self.claims.iss
    }

    /// Returns `None` if none of the keys made the signature.
    pub(super) fn verify(&self, keys: &[Jwk], now_ms: u64) -> Result<Option<WebIdentity>> {
        if !keys.iter().any(|key| self.is_signed_by(key)) {
            return Ok(None);
        }
        let (Claims { exp, nbf, .. }, now) = (&self.claims, now_ms as f64 / 1000.0);
        ensure!(
            now < exp + SKEW_SECONDS,
            ExpiredTokenException,
            "the token has expired; get a new one from its issuer"
        );
        ensure!(
            nbf.is_none_or(|start| start <= now + SKEW_SECONDS),
            InvalidIdentityToken,
            "the token is not valid yet; check the clocks"
        );
        let issued = self.claims.others.get("iat").map(strings).unwrap_or_default();
        ensure!(
            issued
                .iter()
                .all(|time| time.parse::<f64>().is_ok_and(|time| time <= now + SKEW_SECONDS)),
            InvalidIdentityToken,
            "the token's iat claim is not a time in the past; check the clocks"
        );
        Ok(Some(WebIdentity(self.claims.clone())))
    }

    fn split(text: &'a str) -> Option<Self> {
        let (message, signature) = text.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        Some(Self { header: decode(header)?, claims: decode(claims)?, message, signature })
    }

    fn is_signed_by(&self, jwk: &Jwk) -> bool {
        let (Header { alg, kid, .. }, common) = (&self.header, &jwk.common);
        let applies = (kid.is_none() || *kid == common.key_id)
            && matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
            && common
                .key_algorithm
                .as_ref()
                .is_none_or(|named| named.to_string().parse().ok() == Some(*alg));
        applies
            && DecodingKey::from_jwk(jwk).is_ok_and(|key| {
                key.family() == alg.family()
                    && jsonwebtoken::crypto::verify(
                        self.signature,
                        self.message.as_bytes(),
                        &key,
                        *alg,
                    )
                    .unwrap_or(false)
            })
    }
}

impl WebIdentity {
    pub(crate) fn issuer(&self) -> &str {
        &self.0.iss
    }

    pub(crate) fn subject(&self) -> &str {
        &self.0.sub
    }

    /// The `aud` claim.
    pub(crate) fn audiences(&self) -> Vec<String> {
        strings(&self.0.aud)
    }

    /// The client among `client_ids` that the token was issued to: its `azp` claim if it has one, or else an audience.
    pub(crate) fn audience<'a>(&self, client_ids: &'a [String]) -> Result<&'a str> {
        let (claim, audiences) = match self.claim("azp").filter(|party| !party.is_null()) {
            Some(party) => ("authorised party (azp)", strings(party)),
            None => ("audience", self.audiences()),
        };
        let found =
            audiences.iter().find_map(|audience| client_ids.iter().find(|id| *id == audience));
        found.map(String::as_str).ok_or_else(|| {
            Code::InvalidIdentityToken.because(format_args!(
                "the token's {claim} {audiences:?} is not among the provider's client IDs"
            ))
        })
    }

    /// An optional claim. If none has the whole name, dots select members of objects.
    pub(crate) fn claim(&self, name: &str) -> Option<&Value> {
        self.0.others.get(name).or_else(|| {
            let mut path = name.split('.');
            let top = self.0.others.get(path.next()?)?;
            path.try_fold(top, |value, member| value.get(member))
        })
    }

    /// A claim that is a string. An email address that is marked as unverified counts as absent.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        match name {
            "iss" => Some(self.issuer()),
            "sub" => Some(self.subject()),
            "email" if self.claim("email_verified").is_some_and(|it| strings(it) != ["true"]) => {
                None
            }
            _ => self.claim(name)?.as_str(),
        }
    }

    /// The optional claims, as condition keys.
    pub(crate) fn claims(&self, prefix: &str) -> BTreeMap<String, Vec<String>> {
        let key = |name: &str| format!("{prefix}:{}", name.to_ascii_lowercase());
        self.0.others.iter().map(|(name, value)| (key(name), strings(value))).collect()
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

pub(crate) fn strings(claim: &Value) -> Vec<String> {
    match claim {
        Value::String(text) => vec![text.clone()],
        Value::Bool(_) | Value::Number(_) => vec![claim.to_string()],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Null | Value::Object(_) => Vec::new(),
    }
}

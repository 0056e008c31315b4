//! The console's cookies. Each holds a value, such as the user's key, and an expiry time. It is encrypted so that any
//! node can open it.
//!
//! During an upgrade or an outage the cluster's key may be unavailable. The cookie is then encrypted with a key that
//! only this process has, so that the operator can still sign in.

use ashlar_api::{ApiError, SigningKey};
use ashlar_auth::Auth;
use ashlar_types::ClusterId;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use http::HeaderMap;
use http::header::{COOKIE, ORIGIN};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;
use std::time::Duration;

pub(super) const SESSION_SECONDS: u32 = 12 * 3600;
const SEAL_TIMEOUT: Duration = Duration::from_secs(3);
const ATTRIBUTES: &str = "Path=/console/; HttpOnly; SameSite=Strict";
/// Browsers drop larger cookies.
const COOKIE_BYTES_MAX: usize = 4096;

#[derive(Serialize, Deserialize)]
struct Content<T> {
    #[serde(rename = "key")]
    value: T,
    expires_ms: u64,
}

pub(super) struct SealedCookie<T> {
    /// Contains the cluster ID, because all ports of a host share their cookies.
    cookie_name: String,
    binding: &'static str,
    lifetime_ms: u64,
    auth: Auth,
    local_key: LessSafeKey,
    value: PhantomData<T>,
}

impl SealedCookie<SigningKey> {
    /// The session cookie. Whether its key is still valid is checked when it is used.
    pub(super) fn for_sessions(cluster: ClusterId, auth: Auth) -> Self {
        Self::new(format!("ashlar-{cluster}"), "console session", SESSION_SECONDS, auth)
    }
}

impl<T: Serialize + DeserializeOwned> SealedCookie<T> {
    pub(super) fn new(
        cookie_name: String,
        binding: &'static str,
        seconds: u32,
        auth: Auth,
    ) -> Self {
        let bytes = [(); 2].map(|()| auth.host().random.next_u128().to_le_bytes());
        let key =
            UnboundKey::new(&AES_256_GCM, bytes.as_flattened()).expect("the key has 32 bytes");
        let (lifetime_ms, local_key) = (u64::from(seconds) * 1000, LessSafeKey::new(key));
        Self { cookie_name, binding, lifetime_ms, auth, local_key, value: PhantomData }
    }

    /// The `Set-Cookie` header that stores `value`, in answer to a request with `headers`.
    pub(super) async fn start(
        &self,
        value: T,
        now_ms: u64,
        headers: &HeaderMap,
    ) -> Result<String, ApiError> {
        let plain = serde_json::to_vec(&Content { value, expires_ms: now_ms + self.lifetime_ms })
            .map_err(ApiError::invalid)?;
        let (kind, sealed) = match self
            .auth
            .host()
            .clock
            .timeout(SEAL_TIMEOUT, self.auth.seal(self.binding, &plain))
            .await
        {
            Ok(Ok(sealed)) => ("cluster", sealed),
            _ => ("node", self.seal_locally(&plain)),
        };
        // The browser's own view, which is also right behind a proxy that terminates TLS.
        let is_https =
            headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let secure = if is_https { "; Secure" } else { "" };
        let cookie =
            format!("{}={kind}.{}; {ATTRIBUTES}{secure}", self.cookie_name, BASE64.encode(sealed));
        if cookie.len() > COOKIE_BYTES_MAX {
            return Err(ApiError::invalid(
                "The session token is too large for a cookie. Use a shorter session policy, or fewer claims or groups.",
            ));
        }
        Ok(cookie)
    }

    /// The `Set-Cookie` value that deletes the cookie.
    pub(super) fn cleared(&self) -> String {
        format!("{}=; {ATTRIBUTES}; Max-Age=0", self.cookie_name)
    }

    /// The value in the request's cookie, unless it is absent, forged or expired.
    pub(super) async fn open(
        &self,
        headers: &HeaderMap,
        now_ms: u64,
    ) -> Result<Option<T>, ApiError> {
        // A page on another port or subdomain can add a cookie with its own session.
        if self.cookies(headers).count() > 1 {
            let message = "The browser sent several session cookies. Delete this site's cookies and sign in again.";
            return Err(ApiError::new(401, "NotSignedIn", message));
        }
        let plain = match self.cookie(headers) {
            Some(("cluster", sealed)) => {
                self.auth.open(self.binding, &sealed).await.map_err(ApiError::unavailable)?
            }
            Some(("node", sealed)) => self.open_locally(sealed),
            _ => None,
        };
        let content = plain.and_then(|plain| serde_json::from_slice::<Content<T>>(&plain).ok());
        Ok(content.filter(|content| now_ms < content.expires_ms).map(|content| content.value))
    }

    fn cookie<'a>(&self, headers: &'a HeaderMap) -> Option<(&'a str, Vec<u8>)> {
        let (kind, sealed) = self.cookies(headers).next()?.split_once('.')?;
        Some((kind, BASE64.decode(sealed).ok()?))
    }

    fn cookies<'a>(&self, headers: &'a HeaderMap) -> impl Iterator<Item = &'a str> {
        headers
            .get_all(COOKIE)
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
            .filter_map(|(name, value)| (name == self.cookie_name).then_some(value))
    }

    fn seal_locally(&self, plain: &[u8]) -> Vec<u8> {
        let [_, _, _, _, nonce @ ..] = self.auth.host().random.next_u128().to_le_bytes();
        let mut sealed = plain.to_vec();
        self.local_key
            .seal_in_place_append_tag(Nonce::from(&nonce), Aad::empty(), &mut sealed)
            .expect("the input is short");
        [&nonce[..], &sealed].concat()
    }

    fn open_locally(&self, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        Some(self.local_key.open_in_place(Nonce::from(&*nonce), Aad::empty(), rest).ok()?.to_vec())
    }
}

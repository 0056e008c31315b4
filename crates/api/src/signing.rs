//! Signs HTTP requests with an access key.

use crate::ApiError;
use ashlar_sign::{Credentials, Head, Signer};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;
use serde::{Deserialize, Serialize};

/// An access key and its secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct SigningKey {
    /// The access key ID.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The token that belongs to temporary credentials.
    pub session_token: Option<String>,
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SigningKey({})", self.access_key)
    }
}

impl SigningKey {
    /// Signs all headers of `head`, which must include `Host`. Without `body` the payload is unsigned.
    pub fn sign(
        &self,
        head: &mut Parts,
        body: Option<&[u8]>,
        region: &str,
        now_ms: u64,
    ) -> Result<(), ApiError> {
        let value = |text: &str| {
            HeaderValue::from_str(text).map_err(|_| {
                ApiError::invalid("the access key or session token contains a control character")
            })
        };
        let date = amz_date(now_ms);
        let payload = &body.map_or_else(|| UNSIGNED.to_owned(), ashlar_sign::sha256);
        head.headers.insert("x-amz-date", value(&date)?);
        head.headers.insert("x-amz-content-sha256", value(payload)?);
        if let Some(token) = &self.session_token {
            head.headers.insert("x-amz-security-token", value(token)?);
        }
        let pairs: Vec<(String, String)> =
            serde_urlencoded::from_str(head.uri.query().unwrap_or_default())
                .map_err(ApiError::invalid)?;
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| (&**name, &**value)).collect();
        let headers = head
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let headers = &headers.collect::<Vec<_>>();
        let signed = Head { method: head.method.as_str(), path: head.uri.path(), headers, payload };
        let authorization = Signer::new(&self.credentials(region), &date)
            .authorization(&signed, &ashlar_sign::query(&pairs));
        head.headers.insert(AUTHORIZATION, value(&authorization)?);
        Ok(())
    }

    /// The query string that permits a GET of `path` on `host` for `seconds`.
    pub fn presign(
        &self,
        host: &str,
        path: &str,
        parameters: &[(&str, &str)],
        region: &str,
        now_ms: u64,
        seconds: u32,
    ) -> String {
        let mut parameters = parameters.to_vec();
        parameters
            .extend(self.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
        let head = Head { method: "GET", path, headers: &[("host", host)], payload: UNSIGNED };
        Signer::new(&self.credentials(region), &amz_date(now_ms)).presign(
            &head,
            &parameters,
            seconds,
        )
    }

    fn credentials(&self, region: &str) -> Credentials {
        let Self { access_key, secret_key, .. } = self.clone();
        Credentials { access_key, secret_key, region: region.to_owned() }
    }
}

const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

fn amz_date(now_ms: u64) -> String {
    let now = jiff::Timestamp::from_millisecond(now_ms.cast_signed()).unwrap_or_default();
    now.strftime("%Y%m%dT%H%M%SZ").to_string()
}

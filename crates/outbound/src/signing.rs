//! Signs requests with Signature Version 4.

use crate::error::OutboundError;
use ashlar_sign::{Credentials, Head, Signer};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;

/// The credentials for an S3 or admin endpoint.
#[derive(Clone)]
pub struct Signing {
    credentials: Credentials,
    session_token: Option<String>,
}

impl Signing {
    /// Temporary credentials have a `session_token`.
    pub fn new(credentials: Credentials, session_token: Option<String>) -> Self {
        Self { credentials, session_token }
    }

    /// Signs all headers of `head`, which must include `Host`. Without `body` the payload is unsigned.
    pub fn sign(
        &self,
        head: &mut Parts,
        body: Option<&[u8]>,
        now_ms: u64,
    ) -> Result<(), OutboundError> {
        let value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes()).map_err(|_| OutboundError::Credentials)
        };
        let date = amz_date(now_ms);
        let payload = &body.map_or_else(|| "UNSIGNED-PAYLOAD".to_owned(), ashlar_sign::sha256);
        head.headers.insert("x-amz-date", value(&date)?);
        head.headers.insert("x-amz-content-sha256", value(payload)?);
        if let Some(token) = &self.session_token {
            head.headers.insert("x-amz-security-token", value(token)?);
        }
        let query = head.uri.query().unwrap_or_default();
        let pairs: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| (&**name, &**value)).collect();
        let headers = head
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let headers = &headers.collect::<Vec<_>>();
        let signed = Head { method: head.method.as_str(), path: head.uri.path(), headers, payload };
        let authorization = Signer::new(&self.credentials, &date)
            .authorization(&signed, &ashlar_sign::query(&pairs));
        head.headers.insert(AUTHORIZATION, value(&authorization)?);
        Ok(())
    }
}

/// A time in the format of `x-amz-date`.
pub fn amz_date(now_ms: u64) -> String {
    let now = jiff::Timestamp::from_millisecond(now_ms.cast_signed()).unwrap_or_default();
    now.strftime("%Y%m%dT%H%M%SZ").to_string()
}

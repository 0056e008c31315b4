//! Posts messages to a URL, signed as the Standard Webhooks specification defines.

use super::sink::{Secrets, Sent};
use anyhow::{Context, Result, anyhow, ensure};
use ashlar_brokers::{Message, Outcome};
use ashlar_host::{Host, Monotonic};
use ashlar_outbound::{Options, Outbound};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hmac::{Hmac, KeyInit as _, Mac};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, Uri};
use sha2::Sha256;
use std::time::Duration;
use url::Url;

const SECRET_PREFIX: &str = "whsec_";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REQUESTS_AT_ONCE: usize = 16;
/// The statuses that concern one message. Others, such as 401 or 404, usually concern the whole target.
const REFUSALS: [u16; 5] = [400, 409, 413, 415, 422];
/// A batch ends after so many failures.
const FAILURES_MAX: usize = 4;
/// The body of a response is read only to keep the connection, and only within these limits.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) struct Webhook {
    host: Host,
    outbound: Outbound,
    url: Url,
    uri: Uri,
    signer: Hmac<Sha256>,
    authorization: Option<HeaderValue>,
}

impl Webhook {
    pub(super) fn new(host: &Host, outbound: Outbound, secrets: &Secrets) -> Result<Self> {
        let url = Url::parse(&secrets.url).context("the URL is not valid")?;
        ensure!(
            url.username().is_empty() && url.password().is_none(),
            "a webhook's URL cannot contain credentials; give `Basic BASE64` or a bearer token as its password"
        );
        let uri = url.as_str().parse().context("the URL is not valid")?;
        let signer = signer(secrets.signing_secret.as_deref().unwrap_or_default())?;
        let authorization = secrets.password.as_deref().map(authorization).transpose()?;
        Ok(Self { host: host.clone(), outbound, url, uri, signer, authorization })
    }

    /// The path and query may be secret.
    pub(super) fn endpoint(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    pub(super) async fn check_address(&self) -> Result<()> {
        Ok(self.outbound.check(&self.uri).await?)
    }

    pub(super) async fn send(&self, messages: &[Message], deadline: Monotonic) -> Sent {
        let (mut waiting, mut running) = (messages.iter().enumerate(), FuturesUnordered::new());
        let (mut sent, mut may_start) = (Sent::default(), true);
        loop {
            while may_start
                && running.len() < REQUESTS_AT_ONCE
                && let Some((index, message)) = waiting.next()
            {
                running.push(async move { (index, self.post(message).await) });
            }
            match running.next().await {
                Some((index, Ok(outcome))) => sent.add(index, outcome),
                Some((index, Err(error))) => sent.add(index, Outcome::Failed(format!("{error:#}"))),
                None => return sent,
            }
            may_start = sent.failed.len() < FAILURES_MAX && self.host.clock.now() < deadline;
        }
    }

    pub(crate) fn outbound(&self) -> &Outbound {
        &self.outbound
    }

    /// The head of a request whose signature covers `payload`.
    pub(crate) fn signed_post(&self, id: &str, payload: &[u8]) -> http::request::Builder {
        let seconds = self.host.clock.wall_ms() / 1000;
        let head = Request::post(self.uri.clone())
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", signature(self.signer.clone(), id, seconds, payload));
        self.authorization.iter().fold(head, |head, value| head.header(AUTHORIZATION, value))
    }

    async fn post(&self, message: &Message) -> Result<Outcome> {
        let request = self
            .signed_post(&message.id, &message.body)
            .header(CONTENT_TYPE, "application/json")
            .body(message.body.clone().into())?;
        let (clock, options) = (&self.host.clock, Options::new(RESPONSE_BYTES_MAX).repeatable());
        let response =
            clock.timeout(REQUEST_TIMEOUT, Box::pin(self.outbound.send(request, options))).await;
        let response = response.map_err(|_| {
            anyhow!("the webhook did not answer within {} s", REQUEST_TIMEOUT.as_secs())
        })??;
        let status = response.status();
        drop(clock.timeout(BODY_TIMEOUT, response.into_body().bytes()).await);
        if status.is_success() {
            return Ok(Outcome::Accepted);
        }
        let error = format!("the webhook answered {status}");
        let is_refusal = REFUSALS.contains(&status.as_u16());
        Ok(if is_refusal { Outcome::Refused(error) } else { Outcome::Failed(error) })
    }
}

pub(super) fn new_signing_secret(host: &Host) -> String {
    let mut key = [0; 32];
    host.random.fill(&mut key);
    format!("{SECRET_PREFIX}{}", STANDARD.encode(key))
}

fn signer(secret: &str) -> Result<Hmac<Sha256>> {
    let key = secret.strip_prefix(SECRET_PREFIX).and_then(|text| STANDARD.decode(text).ok());
    let key = key.filter(|key| (24..=64).contains(&key.len()));
    let key = key.context("a signing secret is whsec_ followed by 24 to 64 bytes in Base64")?;
    Ok(Hmac::new_from_slice(&key).expect("HMAC takes a key of any length"))
}

fn signature(mut signer: Hmac<Sha256>, id: &str, seconds: u64, body: &[u8]) -> String {
    signer.update(format!("{id}.{seconds}.").as_bytes());
    signer.update(body);
    format!("v1,{}", STANDARD.encode(signer.finalize().into_bytes()))
}

/// As in MinIO, a token of two words already names its scheme.
fn authorization(token: &str) -> Result<HeaderValue> {
    let text = if token.contains(' ') { token.to_owned() } else { format!("Bearer {token}") };
    let mut value = HeaderValue::from_bytes(text.as_bytes())
        .context("the token contains a control character")?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signing_secret_needs_its_prefix_and_enough_bytes() {
        let secret = |bytes: usize| format!("whsec_{}", STANDARD.encode(vec![7; bytes]));
        assert!(signer(&secret(24)).is_ok() && signer(&new_signing_secret(&Host::real())).is_ok());
        for bad in [secret(23), secret(65), secret(24).replace("whsec_", ""), "whsec_!".to_owned()]
        {
            assert!(signer(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_token_cannot_add_a_header() {
        assert_eq!(authorization("abc").unwrap(), "Bearer abc");
        assert_eq!(authorization("Basic abc").unwrap(), "Basic abc");
        assert_eq!(authorization("é").unwrap().as_bytes(), "Bearer é".as_bytes());
        assert!(authorization("abc\r\nx-other: 1").is_err());
    }
}

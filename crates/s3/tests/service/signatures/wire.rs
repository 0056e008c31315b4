//! Signed requests as editable text, and a service with a fixed clock.

use crate::support::{Answer, Call, Client, borrowed, call, new_client, sign};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use jiff::Timestamp;
use proptest::test_runner::{Config, RngSeed};
use std::sync::Arc;

pub(super) const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

#[derive(Debug, Clone)]
pub(super) struct Wire {
    pub(super) method: String,
    pub(super) target: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: String,
}

impl Wire {
    /// Signs `call` at [`NOW`].
    pub(super) fn of(call: Call) -> Self {
        let (parts, body) = sign(&Call { now: NOW, ..call }).into_parts();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = parts.headers.iter();
        Self {
            method: parts.method.to_string(),
            target: parts.uri.to_string(),
            headers: headers
                .map(|(name, value)| (name.to_string(), text(value.as_bytes())))
                .collect(),
            body: text(&ready(body.collect()).unwrap().to_bytes()),
        }
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|pair| pair.0 == name).map_or("", |pair| &pair.1)
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.headers.retain(|pair| pair.0 != name);
        self.headers.push((name.into(), value.into()));
    }

    pub(super) fn append_query(&mut self, query: &str) {
        self.target.extend([if self.target.contains('?') { "&" } else { "?" }, query]);
    }

    /// Returns `None` if the request is not valid HTTP.
    pub(super) fn try_send(&self, client: &Client) -> Option<Answer> {
        let mut request = http::Request::builder().method(self.method.as_str()).uri(&self.target);
        for (name, value) in borrowed(&self.headers) {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(Bytes::from(self.body.clone()))).ok()?;
        Some(ready(client.send_request(request)))
    }

    pub(super) fn send(&self, client: &Client) -> Answer {
        self.try_send(client).unwrap()
    }
}

/// A service at [`NOW`] with the objects `bkt/k` and `other/src`.
pub(super) fn populated() -> Client {
    let mut client = new_client();
    client.service = client.service.with_clock(Arc::new(|| NOW.as_millisecond().unsigned_abs()));
    for (target, body) in
        [("/bkt", ""), ("/other", ""), ("/bkt/k", "old"), ("/other/src", "private")]
    {
        Wire::of(call("PUT", target).body(body)).send(&client).is(200);
    }
    client
}

pub(super) fn seeded(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    futures::FutureExt::now_or_never(future).expect("the memory backend never waits")
}

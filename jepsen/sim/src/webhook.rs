//! A webhook on the simulated network that refuses, delays and drops some requests.

use crate::options::Dice;
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_host::{Connection, Fabric, Life, SimHost};
use ashlar_types::Generation;
use ashlar_types::feed::{Current, Event, EventKind, EventVersion, Source};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The last part of the first webhook's address.
const FIRST_ADDRESS: u8 = 240;

pub(crate) struct Webhook {
    address: SocketAddr,
    state: Arc<State>,
    _life: Life,
}

struct State {
    dice: Dice,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    is_open: bool,
    is_refusing: bool,
    /// The id and body of the first message that was answered with 400.
    first_refused: Option<(Vec<u8>, Value)>,
    /// The body of each `webhook-id`.
    bodies: BTreeMap<Vec<u8>, Value>,
    /// By bucket, without repetitions.
    events: BTreeMap<String, Vec<Event>>,
}

impl Webhook {
    /// It answers 503 until [`Webhook::open`].
    pub(crate) async fn start(fabric: &Fabric, number: u8, seed: u64) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::new(127, 0, 0, FIRST_ADDRESS + number), 80));
        let (host, life) = SimHost::new(fabric, address.ip(), seed).boot();
        let listener = host.network.listen(&address.to_string()).await?;
        let dice = Dice::new(seed ^ 0x400c ^ u64::from(number));
        let state = Arc::new(State { dice, received: Mutex::default() });
        let shared = Arc::clone(&state);
        drop(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(tokio::spawn(serve(stream, Arc::clone(&shared))));
            }
        }));
        Ok(Self { address, state, _life: life })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/events", self.address)
    }

    pub(crate) fn open(&self) {
        self.state.received.lock().is_open = true;
    }

    /// While set, it answers 400 to every attempt of some events of half of the keys.
    pub(crate) fn set_refusing(&self, is_refusing: bool) {
        self.state.received.lock().is_refusing = is_refusing;
    }

    /// Counts one refused event as received, so that it may be dropped. Returns its bucket and key.
    pub(crate) fn waive_refused(&self) -> Option<(String, String)> {
        let (id, body) = self.state.received.lock().first_refused.clone()?;
        let bucket = body["Records"][0]["s3"]["bucket"]["name"].as_str()?.to_owned();
        let key = String::from_utf8(event_of(&body)?.key).ok()?;
        self.state.store(id, body).expect("the message is valid");
        Some((bucket, key))
    }

    /// The events of a bucket, in the order of their first arrival. Messages do not name the key's current object, so this
    /// derives it from the earlier events.
    pub(crate) fn events(&self, bucket: &str) -> Vec<Event> {
        let mut events = self.state.received.lock().events.get(bucket).cloned().unwrap_or_default();
        let mut keys = BTreeMap::<Vec<u8>, Vec<EventVersion>>::new();
        for event in &mut events {
            let versions = keys.entry(event.key.clone()).or_default();
            versions.retain(|version| version.name != event.version.name);
            if event.kind != EventKind::Removed {
                versions.push(event.version.clone());
            }
            let current = versions.last().filter(|version| version.content.is_some());
            event.current = current.cloned().map_or(Current::Absent, Current::Other);
        }
        events
    }
}

async fn serve(stream: Box<dyn Connection>, state: Arc<State>) {
    let service = service_fn(|request| state.answer(request));
    drop(
        http1::Builder::new()
            .auto_date_header(false)
            .serve_connection(TokioIo::new(stream), service)
            .await,
    );
}

impl State {
    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Empty<bytes::Bytes>>> {
        let id = request.headers().get("webhook-id").context("no id")?.as_bytes().to_vec();
        let body: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
        tokio::time::sleep(self.dice.millis(0, 30)).await;
        if self.refuses(&id, &body) {
            return Ok(Response::builder().status(400).body(Empty::new())?);
        }
        let fate = self.dice.index(200);
        let is_stored = fate >= 10 && self.received.lock().is_open;
        if is_stored {
            self.store(id, body).expect("the message is valid");
        }
        match fate {
            10 => tokio::time::sleep(Duration::from_secs(11)).await,
            11..20 => bail!("the connection closes before the response"),
            _ => {}
        }
        Ok(Response::builder().status(if is_stored { 204 } else { 503 }).body(Empty::new())?)
    }

    fn refuses(&self, id: &[u8], body: &Value) -> bool {
        let mut received = self.received.lock();
        let last_byte = event_of(body).and_then(|event| event.key.last().copied());
        let refuses = received.is_refusing
            && id.starts_with(b"0")
            && last_byte.is_some_and(|byte| byte.is_multiple_of(2));
        if refuses {
            received.first_refused.get_or_insert_with(|| (id.to_vec(), body.clone()));
        }
        refuses
    }

    fn store(&self, id: Vec<u8>, body: Value) -> Result<()> {
        let (event, mut received) =
            (event_of(&body).context("not an event")?, self.received.lock());
        match received.bodies.get(&id) {
            Some(earlier) => ensure!(*earlier == body, "two events have one id"),
            None => {
                let bucket =
                    body["Records"][0]["s3"]["bucket"]["name"].as_str().context("no bucket")?;
                received.events.entry(bucket.to_owned()).or_default().push(event);
                received.bodies.insert(id, body);
            }
        }
        Ok(())
    }
}

/// The fields that the checker compares.
fn event_of(message: &Value) -> Option<Event> {
    let record = &message["Records"][0];
    let object = &record["s3"]["object"];
    let (kind, content) = match record["eventName"].as_str()?.split_once(':')? {
        ("ObjectCreated", _) => (
            EventKind::Written,
            Some((object["size"].as_u64()?, object["eTag"].as_str()?.parse().ok()?)),
        ),
        (_, "DeleteMarkerCreated") => (EventKind::Marked, None),
        _ => (EventKind::Removed, None),
    };
    let name = Some(object["versionId"].as_str().unwrap_or("null").parse().ok()?);
    Some(Event {
        sequencer: Generation(
            u64::from_str_radix(object["sequencer"].as_str()?.get(12..)?, 16).ok()?,
        ),
        key: percent_decode_str(&object["key"].as_str()?.replace('+', " ")).collect(),
        kind,
        source: Source::Import(0),
        version: EventVersion { name, foreign_id: None, content },
        current: Current::Absent,
        mirror_time: None,
    })
}

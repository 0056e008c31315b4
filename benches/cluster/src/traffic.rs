//! Clients that go on through a whole run, whatever happens to the cluster.
//!
//! Each has one request at a time and pauses after it, so that the machine has room for what else goes on: it is how long
//! requests take that is asked here, not how many there can be. A request counts for the time at which it was sent. Objects
//! are so large that they are erasure-coded, and so small that their shards lie in small segments.

use anyhow::{Context, Result};
use ashlar_load::latency::Latencies;
use ashlar_load::{Call, Client, Content, Payload, Trouble, Verifier};
use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

const BUCKET: &str = "clients";
const OBJECT_BYTES: u64 = 128 << 10;
/// Objects that are read.
const READ_OBJECTS: u64 = 400;
const READERS: usize = 8;
const READER_PAUSE: Duration = Duration::from_millis(25);
const WRITERS: usize = 4;
const WRITER_PAUSE: Duration = Duration::from_millis(75);

/// When a request was sent.
#[derive(Clone, Copy)]
pub(crate) enum Time {
    /// All is well.
    Usual,
    /// Something is being prepared: nothing is promised of it.
    Between,
    /// What is to be measured goes on.
    Troubled,
    /// Data leaves a node.
    Leaving,
    /// It comes back.
    Returning,
    /// Shards rot.
    Rotting,
}

const TIMES: usize = Time::Rotting as usize + 1;

/// What the clients of one time have seen.
#[derive(Clone, Default)]
struct Seen {
    gets: Latencies,
    puts: Latencies,
    failed: u64,
    first_failure: Option<String>,
}

struct Shared {
    client: Client,
    time: AtomicUsize,
    is_over: AtomicBool,
    next: AtomicU64,
    seen: Mutex<[Seen; TIMES]>,
}

/// Clients at work.
pub(crate) struct Traffic {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

/// What all of them have seen.
pub(crate) struct Figures([Seen; TIMES]);

impl Traffic {
    /// Writes what is to be read, and begins. It is [`Time::Usual`].
    pub(crate) async fn start(client: Client) -> Result<Self> {
        client.create_bucket(BUCKET).await?;
        for number in 0..READ_OBJECTS {
            put(&client, &read_key(number)).await.context("writing what clients are to read")?;
        }
        let shared = Arc::new(Shared {
            client,
            time: AtomicUsize::new(Time::Usual as usize),
            is_over: AtomicBool::new(false),
            next: AtomicU64::new(0),
            seen: Mutex::default(),
        });
        let readers = (0..READERS).map(|_| tokio::spawn(shared.clone().read()));
        let writers = (0..WRITERS).map(|_| tokio::spawn(shared.clone().write()));
        let workers = readers.chain(writers).collect();
        Ok(Self { shared, workers })
    }

    /// Another time has begun.
    pub(crate) fn turn(&self, time: Time) {
        self.shared.time.store(time as usize, Ordering::Relaxed);
    }

    /// Ends it, when the last request has been answered.
    pub(crate) async fn end(self) -> Result<Figures> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.await.context("a client panicked")?;
        }
        Ok(Figures(std::mem::take(&mut *self.shared.seen())))
    }
}

impl Shared {
    fn seen(&self) -> parking_lot::MutexGuard<'_, [Seen; TIMES]> {
        self.seen.lock()
    }

    async fn read(self: Arc<Self>) {
        while !self.is_over.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            // a prime stride visits all of them
            let key = read_key(number.wrapping_mul(7_368_787) % READ_OBJECTS);
            self.note(|seen| &mut seen.gets, get(&self.client, &key)).await;
            tokio::time::sleep(READER_PAUSE).await;
        }
    }

    async fn write(self: Arc<Self>) {
        while !self.is_over.load(Ordering::Relaxed) {
            let key = format!("new/{:08}", self.next.fetch_add(1, Ordering::Relaxed));
            self.note(|seen| &mut seen.puts, put(&self.client, &key)).await;
            tokio::time::sleep(WRITER_PAUSE).await;
        }
    }

    async fn note(
        &self,
        kind: fn(&mut Seen) -> &mut Latencies,
        request: impl Future<Output = Result<(), Trouble>>,
    ) {
        let (time, sent) = (self.time.load(Ordering::Relaxed), Instant::now());
        let (answer, took) = (request.await, sent.elapsed());
        let seen = &mut self.seen()[time];
        match answer {
            Ok(()) => kind(seen).record(took),
            Err(trouble) => {
                seen.failed += 1;
                seen.first_failure.get_or_insert_with(|| trouble.to_string());
            }
        }
    }
}

impl Figures {
    /// The latencies of a time in which something was wrong, and how much longer requests took then than usual.
    pub(crate) fn report(&self, time: Time) -> Value {
        let [mut usual, mut troubled] =
            [Time::Usual, time].map(|time| self.0[time as usize].clone());
        let between = &self.0[Time::Between as usize];
        json!({
            "usual": usual.report(),
            "between": { "failed": between.failed, "first_failure": between.first_failure },
            "troubled": troubled.report(),
            "get_p99_times": times(&mut usual.gets, &mut troubled.gets),
            "put_p99_times": times(&mut usual.puts, &mut troubled.puts),
            "failed": usual.failed + between.failed + troubled.failed,
        })
    }
}

impl Seen {
    fn report(&mut self) -> Value {
        let line = |latencies: &mut Latencies| {
            let [p50, p99, max] = latencies.percentiles_ms([50.0, 99.0, 100.0]);
            json!({ "requests": latencies.count(), "p50_ms": p50, "p99_ms": p99, "max_ms": max })
        };
        json!({
            "get": line(&mut self.gets),
            "put": line(&mut self.puts),
            "failed": self.failed,
            "first_failure": self.first_failure,
        })
    }
}

/// Nothing where there is nothing to compare.
fn times(usual: &mut Latencies, troubled: &mut Latencies) -> Option<f64> {
    let [usual_p99] = usual.percentiles_ms([99.0]);
    let [troubled_p99] = troubled.percentiles_ms([99.0]);
    (usual.count() > 0 && troubled.count() > 0).then(|| troubled_p99 / usual_p99)
}

fn read_key(number: u64) -> String {
    format!("read/{number:08}")
}

fn content(key: &str) -> Content {
    Content::of_key(key, 0, OBJECT_BYTES)
}

async fn put(client: &Client, key: &str) -> Result<(), Trouble> {
    let call = Call::new(Method::PUT, BUCKET, key).payload(Payload::Content(content(key)));
    client.expect(call).await.map(drop)
}

/// Every byte is compared.
async fn get(client: &Client, key: &str) -> Result<(), Trouble> {
    let call = Call::new(Method::GET, BUCKET, key);
    client.verify(call, Verifier::whole(content(key))).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_took_longer_is_said_in_times_the_usual() {
        let of = |millis: u64| {
            let mut seen = Seen::default();
            (0..100).for_each(|_| seen.gets.record(Duration::from_millis(millis)));
            seen
        };
        let between = Seen { failed: 2, ..of(900) };
        let figures = Figures([of(4), between, of(6), of(8), Seen::default(), Seen::default()]);
        let report = figures.report(Time::Troubled);
        assert_eq!(report["get_p99_times"], 1.5);
        assert_eq!(report["put_p99_times"], Value::Null);
        assert_eq!((&report["failed"], &report["troubled"]["failed"]), (&json!(2), &json!(0)));
        assert_eq!(figures.report(Time::Leaving)["get_p99_times"], 2.0);
    }
}

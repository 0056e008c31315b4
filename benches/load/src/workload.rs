//! The load generator's workloads: put, get, stat, list, delete and mixed, at a size and a concurrency.
//!
//! Each worker is one client in a closed loop: it sends the next request when the last one is answered. A run has
//! two parts: what it needs is prepared untimed, then the timed part begins with all workers at once. Servers' CPU is
//! read around the timed part only.

use crate::client::{Call, Client, Payload, Trouble};
use crate::content::{Content, Verifier};
use crate::counters::Counters;
use crate::latency::Latencies;
use crate::multipart::Multipart;
use crate::process;
use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use http::Method;
use serde::Serialize;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PAGE_KEYS: u32 = 1000;

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Write new objects.
    Put,
    /// Read prepared objects whole.
    Get,
    /// HEAD prepared objects.
    Stat,
    /// List pages of up to 1,000 prepared keys.
    List,
    /// Delete prepared objects, each once.
    Delete,
    /// Of ten operations: six gets, two puts, one stat, one list.
    Mixed,
}

/// A run's settings.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// What is done.
    pub mode: Mode,
    /// Bytes of each object.
    pub size: u64,
    /// Workers.
    pub concurrency: u64,
    /// The timed part ends after this many seconds …
    pub seconds: Option<f64>,
    /// … or after this many operations, whichever comes first.
    pub count: Option<u64>,
    /// Objects that are prepared for the modes that need some.
    pub objects: u64,
    /// Compare every byte read; without it bytes are counted.
    pub verify: bool,
    /// The bucket, created when missing.
    pub bucket: String,
    /// What the keys and the content are derived from.
    pub seed: u64,
    /// Server processes whose CPU time is measured.
    pub pids: Vec<u32>,
    /// Admin ports, one a process, where it is counted what puts write and sync.
    pub admin: Vec<String>,
}

/// Optional variations of a plan.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// GET reads ranges of this many bytes.
    pub range: Option<u64>,
    /// PUT is a multipart upload with signed parts of this many bytes.
    pub part_size: Option<u64>,
    /// The prefix of all keys. By default each run has its own.
    pub prefix: Option<String>,
    /// An earlier run with the same prefix, size and seed has prepared the objects.
    pub prepared: bool,
}

/// What was measured.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The settings.
    pub plan: Plan,
    /// Seconds of the timed part.
    pub seconds: f64,
    /// Operations that succeeded.
    pub operations: u64,
    /// Operations that did not.
    pub errors: u64,
    /// The first error's words.
    pub first_error: Option<String>,
    /// Object bytes that went over the wire.
    pub bytes: u64,
    /// Whether every byte read was compared.
    pub verified: bool,
    /// Operations a second.
    pub operations_per_second: f64,
    /// Object bytes a second, in GiB.
    pub gib_per_second: f64,
    /// Latency, 50 of 100.
    pub p50_ms: f64,
    /// Latency, 90 of 100.
    pub p90_ms: f64,
    /// Latency, 99 of 100.
    pub p99_ms: f64,
    /// The slowest operation.
    pub max_ms: f64,
    /// CPU seconds of the server processes; none where no process was named.
    pub server_cpu_seconds: Option<f64>,
    /// The same an operation, in microseconds.
    pub server_cpu_us_per_operation: Option<f64>,
    /// The same a GiB of object bytes.
    pub server_cpu_seconds_per_gib: Option<f64>,
    /// Syncs of all logs and disks for one put; none where no admin port was named.
    pub syncs_per_put: Option<f64>,
    /// Bytes that all logs and disks have written for one byte of an object.
    pub written_per_byte: Option<f64>,
}

/// What all workers share.
struct Run {
    client: Client,
    plan: Plan,
    started: Instant,
    /// Operations begun: its value names the operation.
    begun: AtomicU64,
    prefix: String,
    range: Option<u64>,
    multipart: Option<Multipart>,
    has_random_keys: bool,
}

/// One worker's result.
#[derive(Default)]
struct Tally {
    latencies: Latencies,
    errors: u64,
    first_error: Option<String>,
    bytes: u64,
}

/// Prepares and runs a plan.
pub async fn run(client: Client, plan: Plan) -> Result<Report> {
    run_with(client, plan, Options::default()).await
}

/// Like [`run`], with options.
pub async fn run_with(client: Client, plan: Plan, options: Options) -> Result<Report> {
    let prepared = options.prepared;
    measure(Run::new(client, plan, options)?, prepared).await
}

/// Like [`run_with`], with keys in random order. PUT adds to the prepared objects, so that a later run can read all of them.
pub async fn run_with_random_keys(client: Client, plan: Plan, options: Options) -> Result<Report> {
    let minimum = u64::from(4 * PAGE_KEYS);
    if matches!(plan.mode, Mode::List | Mode::Mixed) && plan.objects < minimum {
        bail!("listing random keys needs at least {minimum} objects");
    }
    let prepared = options.prepared;
    measure(Run { has_random_keys: true, ..Run::new(client, plan, options)? }, prepared).await
}

async fn measure(mut run: Run, prepared: bool) -> Result<Report> {
    if run.plan.seconds.is_none() && run.plan.count.is_none() {
        bail!("a run needs an end: give --seconds or --count");
    }
    if !prepared {
        run.client
            .create_bucket(&run.plan.bucket)
            .await
            .context("creating the bucket of the run")?;
        prepare(&run).await.context("preparing the objects that the run reads")?;
    }
    let counted = Counters::read(&run.plan.admin).await.context("reading the counters")?;
    run.started = Instant::now();
    let cpu_before = process::cpu_seconds(&run.plan.pids);
    let run = Arc::new(run);
    let tally = all_workers(&run).await?;
    let seconds = run.started.elapsed().as_secs_f64();
    let cpu = process::cpu_seconds(&run.plan.pids) - cpu_before;
    let counters = Counters::read(&run.plan.admin).await.context("reading the counters again")?;
    if run.plan.mode == Mode::Put && run.plan.verify && tally.errors == 0 && tally.bytes > 0 {
        run.get(&run.new_key(0), 0).await.context("reading back the first object")?;
    }
    Ok(report(&run.plan, tally, seconds, (cpu, counters.since(counted))))
}

async fn all_workers(run: &Arc<Run>) -> Result<Tally> {
    let workers: Vec<_> =
        (0..run.plan.concurrency).map(|_| tokio::spawn(worker(run.clone()))).collect();
    let mut total = Tally::default();
    for worker in workers {
        let tally = worker.await.context("a worker panicked")?;
        total.latencies.absorb(tally.latencies);
        total.errors += tally.errors;
        total.first_error = total.first_error.or(tally.first_error);
        total.bytes += tally.bytes;
    }
    Ok(total)
}

async fn worker(run: Arc<Run>) -> Tally {
    let mut tally = Tally::default();
    while let Some(number) = run.next() {
        let began = Instant::now();
        match run.operate(number).await {
            Ok(bytes) => {
                tally.latencies.record(began.elapsed());
                tally.bytes += bytes;
            }
            Err(trouble) => {
                tally.errors += 1;
                tally.first_error.get_or_insert_with(|| trouble.to_string());
                // A refusing server is not hammered: that would measure the refusal.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    tally
}

/// Writes the prepared objects at the run's concurrency, but at least 16 at a time to keep group commit busy.
async fn prepare(run: &Run) -> Result<()> {
    if run.plan.mode == Mode::Put {
        return Ok(());
    }
    let next = AtomicU64::new(0);
    let writer = async || -> Result<(), Trouble> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= run.plan.objects {
                return Ok(());
            }
            run.put(&run.prepared_key(number)).await?;
        }
    };
    try_join_all((0..run.plan.concurrency.max(16)).map(|_| writer())).await?;
    Ok(())
}

impl Run {
    fn new(client: Client, plan: Plan, options: Options) -> Result<Self> {
        let Options { range, part_size, prefix, .. } = options;
        if range.is_some_and(|range| range == 0 || range > plan.size) {
            bail!("--range must be between 1 and --size");
        }
        let multipart = match part_size {
            Some(bytes) => {
                let bytes =
                    NonZeroUsize::new(bytes.try_into()?).context("--part-size must not be 0")?;
                Some(Multipart::new(Content::new(plan.seed, plan.size).pooled(), bytes))
            }
            None => None,
        };
        let prefix = prefix.unwrap_or_else(|| {
            format!("run-{}-{}", jiff::Timestamp::now().as_millisecond(), plan.seed)
        });
        Ok(Self {
            client,
            plan,
            started: Instant::now(),
            begun: AtomicU64::new(0),
            prefix,
            range,
            multipart,
            has_random_keys: false,
        })
    }

    /// The number of the next operation, or none when the run is over.
    fn next(&self) -> Option<u64> {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let in_time =
            self.plan.seconds.is_none_or(|seconds| self.started.elapsed().as_secs_f64() < seconds);
        let in_count = self.plan.count.is_none_or(|count| number < count);
        let has_object = self.plan.mode != Mode::Delete || number < self.plan.objects;
        (in_time && in_count && has_object).then_some(number)
    }

    async fn operate(&self, number: u64) -> Result<u64, Trouble> {
        // A stride that is prime to any count of objects visits all of them, in an order that no cache foresees.
        let object = number.wrapping_mul(7_368_787) % self.plan.objects.max(1);
        match self.plan.mode {
            Mode::Put => self.put(&self.new_key(number)).await,
            Mode::Get => self.get(&self.prepared_key(object), number).await,
            Mode::Stat => self.stat(&self.prepared_key(object)).await,
            Mode::List => self.list(object).await,
            Mode::Delete => self.delete(&self.prepared_key(number)).await,
            Mode::Mixed => match number % 10 {
                0 | 1 => self.put(&self.new_key(number)).await,
                2 => self.stat(&self.prepared_key(object)).await,
                3 => self.list(object).await,
                _ => self.get(&self.prepared_key(object), number).await,
            },
        }
    }

    fn prepared_key(&self, number: u64) -> String {
        if self.has_random_keys {
            return self.random_key(scatter(number));
        }
        format!("{}/old/{number:010}", self.prefix)
    }

    fn new_key(&self, number: u64) -> String {
        if self.has_random_keys {
            return self.prepared_key(self.plan.objects + number);
        }
        format!("{}/new/{number:010}", self.prefix)
    }

    fn random_key(&self, position: u64) -> String {
        format!("{}/random/{position:016x}", self.prefix)
    }

    fn content(&self, key: &str) -> Content {
        match &self.multipart {
            Some(multipart) => multipart.content,
            None => Content::of_key(key, self.plan.seed, self.plan.size).pooled(),
        }
    }

    async fn put(&self, key: &str) -> Result<u64, Trouble> {
        if let Some(multipart) = &self.multipart {
            Box::pin(multipart.upload(&self.client, &self.plan.bucket, key)).await?;
        } else {
            // hyper would omit the length of an empty body.
            let call = Call::new(Method::PUT, &self.plan.bucket, key)
                .header("content-length", self.plan.size.to_string());
            self.client.expect(call.payload(Payload::Content(self.content(key)))).await?;
        }
        Ok(self.plan.size)
    }

    /// Reads the object, or a range whose unaligned offset depends on the operation's `number`.
    async fn get(&self, key: &str, number: u64) -> Result<u64, Trouble> {
        let mut call = Call::new(Method::GET, &self.plan.bucket, key);
        let length = self.range.unwrap_or(self.plan.size);
        let from = scatter(number) % (self.plan.size - length + 1);
        if self.range.is_some() {
            call = call.header("range", format!("bytes={from}-{}", from + length - 1));
        }
        if self.plan.verify {
            self.client
                .verify(call, Verifier::range(self.content(key), from, from + length))
                .await?;
            return Ok(length);
        }
        let bytes = self.client.drain(call).await?;
        if bytes == length {
            return Ok(bytes);
        }
        Err(Trouble::WrongBytes(format!("{bytes} bytes instead of {length}")))
    }

    async fn stat(&self, key: &str) -> Result<u64, Trouble> {
        self.client.expect(Call::new(Method::HEAD, &self.plan.bucket, key)).await?;
        Ok(0)
    }

    /// Lists a page, which is full if there are enough objects, and checks its length and both ends.
    async fn list(&self, object: u64) -> Result<u64, Trouble> {
        if self.has_random_keys {
            return self.list_random_keys(object).await;
        }
        let length = self.plan.objects.min(PAGE_KEYS.into());
        let first = object % (self.plan.objects - length + 1);
        let after =
            first.checked_sub(1).map(|number| self.prepared_key(number)).unwrap_or_default();
        let prefix = format!("{}/old/", self.prefix);
        let page = self.client.list_page(&self.plan.bucket, &prefix, &after, PAGE_KEYS).await?;
        let ends = page.first().cloned().zip(page.last().cloned());
        let expected =
            (length > 0).then(|| (self.prepared_key(first), self.prepared_key(first + length - 1)));
        if page.len() as u64 == length && ends == expected {
            return Ok(0);
        }
        Err(Trouble::WrongBytes(format!(
            "the page after {after:?} has {} keys: {ends:?}",
            page.len()
        )))
    }

    /// Starts in the lower half of the keys, so that the page is full.
    async fn list_random_keys(&self, object: u64) -> Result<u64, Trouble> {
        let after = self.random_key(scatter(object) / 2);
        let prefix = format!("{}/random/", self.prefix);
        let page = self.client.list_page(&self.plan.bucket, &prefix, &after, PAGE_KEYS).await?;
        if page.len() == PAGE_KEYS as usize && page[0] > after && page.is_sorted() {
            return Ok(0);
        }
        Err(Trouble::WrongBytes(format!("the page after {after:?} is short or out of order")))
    }

    async fn delete(&self, key: &str) -> Result<u64, Trouble> {
        self.client.expect(Call::new(Method::DELETE, &self.plan.bucket, key)).await?;
        Ok(0)
    }
}

/// A permutation that spreads consecutive numbers evenly.
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn report(plan: &Plan, mut tally: Tally, seconds: f64, (cpu, counters): (f64, Counters)) -> Report {
    let [p50_ms, p90_ms, p99_ms, max_ms] =
        tally.latencies.percentiles_ms([50.0, 90.0, 99.0, 100.0]);
    let operations = tally.latencies.count() as u64;
    let gib = tally.bytes as f64 / f64::from(1 << 30);
    let measured = !plan.pids.is_empty() && operations > 0;
    let counted = !plan.admin.is_empty() && plan.mode == Mode::Put && operations > 0;
    Report {
        plan: plan.clone(),
        seconds,
        operations,
        errors: tally.errors,
        first_error: tally.first_error,
        bytes: tally.bytes,
        verified: plan.verify && matches!(plan.mode, Mode::Get | Mode::Mixed),
        operations_per_second: operations as f64 / seconds,
        gib_per_second: gib / seconds,
        p50_ms,
        p90_ms,
        p99_ms,
        max_ms,
        server_cpu_seconds: measured.then_some(cpu),
        server_cpu_us_per_operation: measured.then(|| cpu * 1e6 / operations as f64),
        server_cpu_seconds_per_gib: (measured && gib > 0.0).then(|| cpu / gib),
        syncs_per_put: counted.then(|| counters.syncs / operations as f64),
        written_per_byte: (counted && tally.bytes > 0)
            .then(|| counters.written_bytes / tally.bytes as f64),
    }
}

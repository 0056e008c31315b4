//! Clients that record: each call becomes an invocation and an end in a history.
//!
//! A value is a seed; the object that holds it is the content of that seed, whose first word is the seed: so a read
//! names the write that it saw, and every other byte is compared (C5). Bytes that are not those of one value enter the
//! history as they came, piece by piece, for the checker to judge.

use crate::pieces::{self, SIZES, content_of, size_of};
use anyhow::{Context, Result, bail};
use ashlar_check::{Action, Event, Fault, History, Kind, Piece, Report, Verdict, Why, judge};
use ashlar_load::{Answer, Call, Client, Outcome, Payload, Trouble};
use bytes::Bytes;
use http::{Method, StatusCode};
use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

mod versions;

/// The bucket of all recorded clients, but of those that keep versions.
pub const BUCKET: &str = "jepsen";
/// Beyond every gap that the contract allows under these faults.
const DEADLINE: Duration = Duration::from_secs(20);
/// Keys of a first page: few, so that most lists need several. Each further one has twice as many.
const PAGE_KEYS: u32 = 16;
const PAGE_KEYS_MAX: u32 = 1_000;
/// Says which version a write became, where versions are kept.
const VERSION_ID: &str = "x-amz-version-id";
/// The length that a read of everything asks for: longer than any value.
const WHOLE: u64 = 1 << 50;
/// What an ETag names that is not that of the bytes, and of no other value either.
const NO_VALUE: u64 = 0;
/// The smallest part that may be followed by another one.
const PART_BYTES: u64 = 5 << 20;

/// A client and the history of what it did. Clones are one client; `another` is a new one of the same history.
#[derive(Clone)]
pub struct Recorder {
    client: Client,
    bucket: &'static str,
    number: u64,
    turn: Arc<AtomicUsize>,
    /// The one gateway that it asks; none: all by turns.
    home: Option<usize>,
    shared: Arc<Shared>,
}

struct Shared {
    began: Instant,
    clients: AtomicU64,
    operations: AtomicU64,
    values: AtomicU64,
    /// The gateway that nobody asks; [`NONE_OUT`]: all are asked.
    out: Arc<AtomicUsize>,
    told: Mutex<Told>,
}

const NONE_OUT: usize = usize::MAX;

/// What has been recorded, and what is known besides.
#[derive(Default)]
struct Told {
    events: Vec<Event>,
    /// The values that may be in each object.
    written: HashMap<String, Vec<u64>>,
    /// The ETag of each value, as far as an answer told it.
    etags: HashMap<u64, String>,
}

/// The bytes that a read asked for.
#[derive(Clone, Copy)]
struct Asked {
    from: u64,
    length: u64,
}

/// A fault that has struck and not healed yet.
pub struct Strike {
    recorder: Recorder,
    operation: u64,
    fault: Fault,
}

/// The end of an operation.
#[derive(Clone, Copy)]
struct End {
    kind: Kind,
    why: Option<Why>,
}

impl Recorder {
    /// Begins a history and creates its bucket.
    pub async fn begin(client: Client) -> Result<Self> {
        client.create_bucket(BUCKET).await.context("creating the bucket")?;
        let out = Arc::new(AtomicUsize::new(NONE_OUT));
        Ok(Self::of(client, BUCKET, Instant::now(), out))
    }

    fn of(client: Client, bucket: &'static str, began: Instant, out: Arc<AtomicUsize>) -> Self {
        let shared = Shared {
            began,
            clients: AtomicU64::new(1),
            operations: AtomicU64::new(0),
            values: AtomicU64::new(1),
            out,
            told: Mutex::default(),
        };
        Self {
            client,
            bucket,
            number: 0,
            turn: Arc::default(),
            home: None,
            shared: Arc::new(shared),
        }
    }

    /// Another client that records into the same history.
    pub fn another(&self) -> Self {
        let number = self.shared.clients.fetch_add(1, Ordering::Relaxed);
        let turn = usize::try_from(number).unwrap_or_default();
        Self { number, turn: Arc::new(AtomicUsize::new(turn)), ..self.clone() }
    }

    /// Another client for each gateway, which asks no other one unless its own is taken out. Who asks them by turns soon waits for
    /// one that is cut off, and leaves the others without work.
    pub fn one_at_each_gateway(&self) -> impl Iterator<Item = Self> {
        (0..self.client.gateways()).map(|gateway| Self { home: Some(gateway), ..self.another() })
    }

    /// Nobody asks this gateway from now on, as when an operator takes it out of the balancer; `None`: all are asked.
    pub fn take_out(&self, gateway: Option<usize>) {
        self.shared.out.store(gateway.unwrap_or(NONE_OUT), Ordering::Relaxed);
    }

    /// Says what the history is to show; without it, it only shows what happens to be in it.
    pub fn plan(&self, faults: &[&str], operations: u64) {
        let faults = faults.iter().map(|&fault| fault.to_owned()).collect();
        let action = Action::Plan { faults, operations };
        let operation = self.invoke(action.clone(), None);
        self.end(operation, None, action, End::ok());
    }

    /// Whether as many operations have succeeded as the plan requires.
    pub fn has_planned_operations(&self) -> bool {
        self.told(|told| {
            let mut ended = told.events.iter().filter(|event| event.kind == Kind::Ok);
            let succeeded =
                ended.clone().filter(|event| event.action.is_of_client()).count() as u64;
            ended.all(|event| match event.action {
                Action::Plan { operations, .. } => succeeded >= operations,
                _ => true,
            })
        })
    }

    /// A fault is about to strike.
    pub fn strike(&self, fault: &str, target: &str, under_load: bool) -> Strike {
        let fault =
            Fault { fault: fault.into(), target: target.into(), under_load, ..Fault::default() };
        let operation = self.invoke(Action::Fault(fault.clone()), None);
        Strike { recorder: self.clone(), operation, fault }
    }

    /// Writes the next value; says how it ended. Sizes come by turns.
    pub async fn put(&self, key: &str) -> Outcome {
        let turn = self.shared.operations.load(Ordering::Relaxed) % SIZES.len() as u64;
        self.put_of_size(key, turn).await
    }

    /// Writes the next value in the smallest size.
    pub async fn put_small(&self, key: &str) -> Outcome {
        self.put_of_size(key, 0).await
    }

    /// Writes the next value in the largest size of a single put, which is kept at full width.
    pub async fn put_large(&self, key: &str) -> Outcome {
        self.put_of_size(key, SIZES.len() as u64 - 1).await
    }

    async fn put_of_size(&self, key: &str, turn: u64) -> Outcome {
        let value = self.next_value(key, turn);
        let bytes = Some(size_of(value));
        let call = Call::new(Method::PUT, self.bucket, key)
            .payload(Payload::Content(content_of(value)))
            .within(DEADLINE);
        self.write(Action::Put { key: key.into(), value, bytes, version: None }, call, None).await
    }

    /// Writes the next value if there is no object, through one gateway.
    pub async fn create(&self, key: &str, gateway: Option<usize>) -> Outcome {
        let value = self.next_value(key, 0);
        let bytes = Some(size_of(value));
        let call = Call::new(Method::PUT, self.bucket, key)
            .header("if-none-match", "*")
            .payload(Payload::Content(content_of(value)))
            .within(DEADLINE);
        self.write(Action::Create { key: key.into(), value, bytes }, call, gateway).await
    }

    /// Reads an object and replaces it if it is still the same; not applied where there is nothing to replace.
    pub async fn swap(&self, key: &str) -> Outcome {
        let Ok(Some(expect)) = self.get(key).await else { return Outcome::NotApplied };
        let Some(etag) = self.told(|told| told.etags.get(&expect).cloned()) else {
            return Outcome::NotApplied;
        };
        let value = self.next_value(key, 1);
        let bytes = Some(size_of(value));
        let call = Call::new(Method::PUT, self.bucket, key)
            .header("if-match", etag)
            .payload(Payload::Content(content_of(value)))
            .within(DEADLINE);
        let action = Action::Swap { key: key.into(), expect, value, bytes };
        self.write(action, call, None).await
    }

    /// Removes an object.
    pub async fn delete(&self, key: &str) -> Outcome {
        let call = Call::new(Method::DELETE, self.bucket, key).within(DEADLINE);
        self.write(Action::Delete { key: key.into(), version: None }, call, None).await
    }

    /// Reads an object whole: its value, or that there is none; an error where there was no usable answer.
    pub async fn get(&self, key: &str) -> Result<Option<u64>, Trouble> {
        let gateway = self.next_gateway();
        let asked = || Action::Get { key: key.into(), value: None };
        let operation = self.invoke(asked(), Some(gateway));
        let call = Call::new(Method::GET, self.bucket, key).through(gateway).within(DEADLINE);
        let answer = match usable(self.client.send(call).await) {
            Ok(answer) => answer,
            Err(trouble) => {
                self.end(operation, Some(gateway), asked(), End::unknown());
                return Err(trouble);
            }
        };
        let Some(answer) = answer else {
            self.end(operation, Some(gateway), asked(), End::ok());
            return Ok(None);
        };
        let known = pieces::whole(&answer.body).filter(|value| self.learn(*value, &answer));
        if let Some(value) = known {
            let action = Action::Get { key: key.into(), value: Some(value) };
            self.end(operation, Some(gateway), action, End::ok());
            return Ok(Some(value));
        }
        self.end(operation, Some(gateway), asked(), End::unknown());
        let torn = self.slice_of(key, 0, WHOLE, &answer);
        let operation = self.invoke(torn.clone(), Some(gateway));
        self.end(operation, Some(gateway), torn, End::ok());
        let why = "its bytes and its ETag are not those of one write";
        Err(Trouble::WrongBytes(format!("{key}: {why}")))
    }

    /// Asks for the head of an object, whose ETag names the value: a read like any other. An ETag that no answer has told
    /// before says nothing.
    pub async fn head(&self, key: &str) -> Result<(), Trouble> {
        let gateway = self.next_gateway();
        let action = |value| Action::Get { key: key.into(), value };
        let operation = self.invoke(action(None), Some(gateway));
        let call = Call::new(Method::HEAD, self.bucket, key).through(gateway).within(DEADLINE);
        let (value, end, done) = match usable(self.client.send(call).await) {
            Ok(None) => (None, End::ok(), Ok(())),
            Ok(Some(answer)) => {
                let etag = answer.header("etag").unwrap_or_default();
                let value = self.told(|told| told.named(key, etag));
                let end = value.map_or_else(|| End::refused(Why::Refused), |_| End::ok());
                (value, end, Ok(()))
            }
            Err(trouble) => (None, End::unknown(), Err(trouble)),
        };
        self.end(operation, Some(gateway), action(value), end);
        done
    }

    /// Reads a range of an object. One that begins behind the object's end says nothing.
    pub async fn get_range(&self, key: &str, from: u64, length: u64) -> Result<(), Trouble> {
        let gateway = self.next_gateway();
        let tag = None;
        let asked = || Action::Slice { key: key.into(), from, length, tag, pieces: Vec::new() };
        let operation = self.invoke(asked(), Some(gateway));
        let call = Call::new(Method::GET, self.bucket, key)
            .header("range", format!("bytes={from}-{}", from + length - 1))
            .through(gateway)
            .within(DEADLINE);
        let (action, end, done) = match usable(self.client.send(call).await) {
            Ok(None) => (asked(), End::ok(), Ok(())),
            Ok(Some(answer)) if answer.status == StatusCode::RANGE_NOT_SATISFIABLE => {
                (asked(), End::refused(Why::Refused), Ok(()))
            }
            Ok(Some(answer)) => (self.slice_of(key, from, length, &answer), End::ok(), Ok(())),
            Err(trouble) => (asked(), End::unknown(), Err(trouble)),
        };
        self.end(operation, Some(gateway), action, end);
        done
    }

    /// Lists all keys below a prefix, page by page; each page is an operation of its own.
    pub async fn list(&self, prefix: &str) -> Result<(), Trouble> {
        let (mut after, mut keys) = (String::new(), PAGE_KEYS);
        while let Some(last) = self.list_page(prefix, &after, keys).await? {
            (after, keys) = (last, (2 * keys).min(PAGE_KEYS_MAX));
        }
        Ok(())
    }

    /// One page of so many keys; its last one, if there is more behind it.
    async fn list_page(
        &self,
        prefix: &str,
        after: &str,
        keys_max: u32,
    ) -> Result<Option<String>, Trouble> {
        let gateway = self.next_gateway();
        let action =
            |keys, more| Action::List { prefix: prefix.into(), after: after.into(), keys, more };
        let operation = self.invoke(action(Vec::new(), false), Some(gateway));
        let max = keys_max.to_string();
        let mut call = Call::new(Method::GET, self.bucket, "")
            .query("list-type", "2")
            .query("prefix", prefix)
            .query("max-keys", &max)
            .through(gateway)
            .within(DEADLINE);
        if !after.is_empty() {
            call = call.query("start-after", after);
        }
        match self.client.expect(call).await {
            Ok(answer) => {
                let xml = String::from_utf8_lossy(&answer.body);
                let keys: Vec<String> = elements(&xml, "Key").map(str::to_owned).collect();
                let more = elements(&xml, "IsTruncated").next() == Some("true");
                let last = keys.last().filter(|_| more).cloned();
                self.end(operation, Some(gateway), action(keys, more), End::ok());
                Ok(last)
            }
            Err(trouble) => {
                self.end(operation, Some(gateway), action(Vec::new(), false), End::unknown());
                Err(trouble)
            }
        }
    }

    /// Writes the next value in two parts, and says twice that it is complete: the second answer must be the first.
    pub async fn put_in_parts(&self, key: &str) -> Outcome {
        let value = self.next_value(key, SIZES.len() as u64);
        let begin = || Action::Begin { key: key.into(), upload: value };
        let call = Call::new(Method::POST, self.bucket, key).query("uploads", "").within(DEADLINE);
        let Some(answer) = self.answer_of(begin(), call).await else {
            return Outcome::NotApplied;
        };
        let body = String::from_utf8_lossy(&answer.body).into_owned();
        let Some(id) = elements(&body, "UploadId").next() else { return Outcome::NotApplied };
        let mut named = String::new();
        for number in [1, 2] {
            let Some(etag) = self.put_part(key, value, number, id).await else {
                self.abort(key, value, id).await;
                return Outcome::NotApplied;
            };
            named += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let first = self.complete(key, value, id, &named).await;
        let second = self.complete(key, value, id, &named).await;
        if first == Outcome::Unknown { second } else { first }
    }

    async fn put_part(&self, key: &str, value: u64, number: u32, id: &str) -> Option<String> {
        let content = content_of(value);
        let from = u64::from(number - 1) * PART_BYTES;
        let bytes = content.slice(from, usize::try_from(PART_BYTES).ok()?);
        let number_text = number.to_string();
        let call = Call::new(Method::PUT, self.bucket, key)
            .query("partNumber", &number_text)
            .query("uploadId", id)
            .payload(Payload::Bytes(bytes))
            .within(DEADLINE);
        let action = Action::Part { key: key.into(), upload: value, number };
        self.answer_of(action, call).await?.header("etag").map(str::to_owned)
    }

    async fn abort(&self, key: &str, value: u64, id: &str) {
        let call =
            Call::new(Method::DELETE, self.bucket, key).query("uploadId", id).within(DEADLINE);
        self.write(Action::Abort { key: key.into(), upload: value }, call, None).await;
    }

    async fn complete(&self, key: &str, value: u64, id: &str, named: &str) -> Outcome {
        let body = format!("<CompleteMultipartUpload>{named}</CompleteMultipartUpload>");
        let call = Call::new(Method::POST, self.bucket, key)
            .query("uploadId", id)
            .payload(Payload::Bytes(Bytes::from(body)))
            .within(DEADLINE);
        let action = |answer| Action::Complete {
            key: key.into(),
            upload: value,
            parts: vec![1, 2],
            value,
            bytes: Some(size_of(value)),
            answer,
        };
        let (operation, gateway, answer) = self.send(action(None), call, None).await;
        let (outcome, end) = end_of_write(&answer);
        let etag = answer.ok().and_then(|answer| {
            let body = String::from_utf8_lossy(&answer.body).into_owned();
            elements(&body, "ETag").next().map(|etag| etag.replace("&quot;", "\""))
        });
        // S3 may say 200 and fail in the body: only an ETag is a success.
        if outcome == Outcome::Applied && etag.is_none() {
            self.end(operation, Some(gateway), action(None), End::unknown());
            return Outcome::Unknown;
        }
        let answer = etag.filter(|_| outcome == Outcome::Applied);
        self.end(operation, Some(gateway), action(answer), end);
        outcome
    }

    /// How many operations a gateway has acknowledged so far.
    pub fn acknowledged(&self, gateway: usize) -> usize {
        let by = u64::try_from(gateway).ok();
        let is_one = |event: &&Event| event.kind == Kind::Ok && event.gateway == by;
        self.told(|told| told.events.iter().filter(is_one).count())
    }

    /// Judges everything recorded so far; the history and the report are kept beside the logs. Inconclusive fails.
    pub fn judge(&self, dir: &Path) -> Result<u64> {
        let (_, report) = self.report(dir)?;
        if report.verdict != Verdict::Pass {
            bail!("{report}");
        }
        Ok(report.operations)
    }

    /// As `judge`, whatever the verdict: the history and what it comes to.
    pub fn report(&self, dir: &Path) -> Result<(History, Report)> {
        let history = self.history();
        std::fs::write(dir.join("history.jsonl"), history.to_lines())?;
        let report = judge(&history);
        std::fs::write(dir.join("verdict.json"), report.to_json())?;
        Ok((history, report))
    }

    /// Everything recorded so far.
    pub fn history(&self) -> History {
        self.told(|told| History { events: told.events.clone() })
    }

    /// Sends a call that must be acknowledged to be of use.
    async fn answer_of(&self, action: Action, call: Call<'_>) -> Option<Answer> {
        let (operation, gateway, answer) = self.send(action.clone(), call, None).await;
        let (outcome, end) = end_of_write(&answer);
        self.end(operation, Some(gateway), action, end);
        answer.ok().filter(|_| outcome == Outcome::Applied)
    }

    async fn write(&self, mut action: Action, call: Call<'_>, gateway: Option<usize>) -> Outcome {
        let (operation, gateway, answer) = self.send(action.clone(), call, gateway).await;
        let (outcome, end) = end_of_write(&answer);
        if let (Outcome::Applied, Ok(answer)) = (outcome, &answer) {
            if let Some(value) = action.written() {
                let _first = self.learn(value, answer);
            }
            if let Action::Put { version, .. } | Action::Delete { version, .. } = &mut action {
                *version = answer.header(VERSION_ID).map(str::to_owned);
            }
        }
        self.end(operation, Some(gateway), action, end);
        outcome
    }

    async fn send(
        &self,
        action: Action,
        call: Call<'_>,
        gateway: Option<usize>,
    ) -> (u64, usize, Result<Answer, Trouble>) {
        let gateway = gateway.unwrap_or_else(|| self.next_gateway());
        let operation = self.invoke(action, Some(gateway));
        (operation, gateway, self.client.send(call.through(gateway)).await)
    }

    /// What a range showed.
    fn slice_of(&self, key: &str, from: u64, length: u64, answer: &Answer) -> Action {
        let etag = answer.header("etag").unwrap_or_default();
        self.told(|told| told.slice(key, Asked { from, length }, etag, &answer.body))
    }

    /// Keeps the ETag under which a value was written or read; false where it was another one before.
    fn learn(&self, value: u64, answer: &Answer) -> bool {
        let Some(etag) = answer.header("etag") else { return false };
        self.told(|told| told.etags.entry(value).or_insert_with(|| etag.to_owned()) == etag)
    }

    /// A value that was never used, of the size of this turn.
    fn next_value(&self, key: &str, turn: u64) -> u64 {
        let value = pieces::value(self.shared.values.fetch_add(1, Ordering::Relaxed), turn);
        self.told(|told| told.written.entry(key.to_owned()).or_default().push(value));
        value
    }

    fn next_gateway(&self) -> usize {
        let out = self.shared.out.load(Ordering::Relaxed);
        let next = || self.turn.fetch_add(1, Ordering::Relaxed) % self.client.gateways();
        match self.home.filter(|home| *home != out).unwrap_or_else(next) {
            gateway if gateway == out => next(),
            gateway => gateway,
        }
    }

    fn invoke(&self, action: Action, gateway: Option<usize>) -> u64 {
        let operation = self.shared.operations.fetch_add(1, Ordering::Relaxed);
        self.end(operation, gateway, action, End { kind: Kind::Invoke, why: None });
        operation
    }

    fn end(&self, operation: u64, gateway: Option<usize>, action: Action, end: End) {
        let (at_us, client) = (self.now_us(), self.number);
        let gateway = gateway.and_then(|gateway| u64::try_from(gateway).ok());
        let End { kind, why } = end;
        let event = Event { at_us, operation, kind, client, gateway, why, action };
        self.told(|told| told.events.push(event));
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.shared.began.elapsed().as_micros())
            .expect("a run is shorter than an age")
    }

    fn told<T>(&self, look: impl FnOnce(&mut Told) -> T) -> T {
        look(&mut self.shared.told.lock().expect("no holder panics"))
    }
}

impl Told {
    /// The value of an object that has this ETag, as far as an answer told it.
    fn named(&self, key: &str, etag: &str) -> Option<u64> {
        let is_named = |value: &&u64| self.etags.get(*value).is_some_and(|known| known == etag);
        self.written.get(key)?.iter().find(is_named).copied()
    }

    /// A slice as the checker takes it: whose bytes came, and which value the ETag names.
    fn slice(&self, key: &str, asked: Asked, etag: &str, body: &[u8]) -> Action {
        let mut candidates = self.written.get(key).cloned().unwrap_or_default();
        let named = self.named(key, etag);
        // The newest is the likeliest, the one that the ETag names the most.
        candidates.extend(named);
        candidates.reverse();
        let Asked { from, length } = asked;
        let pieces: Vec<Piece> = pieces::of(body, from, &candidates);
        let owner = pieces.first().and_then(|piece| piece.value);
        let is_known = owner.is_some_and(|owner| self.etags.contains_key(&owner));
        let tag = named.or_else(|| is_known.then_some(NO_VALUE));
        Action::Slice { key: key.into(), from, length, tag, pieces }
    }
}

impl Strike {
    /// No key may be without an acknowledged write for longer while it lasts.
    #[must_use]
    pub fn with_gap_max(mut self, longest: Duration) -> Self {
        self.fault.gap_us_max = u64::try_from(longest.as_micros()).ok();
        self
    }

    /// It bites now; what shows it is seen later.
    pub fn bites(&mut self) {
        self.fault.bit_at_us = Some(self.recorder.now_us());
    }

    /// It has been seen to bite: now, if it was not said before when.
    pub fn bit(&mut self, evidence: impl Into<String>) {
        self.fault.bit_at_us.get_or_insert_with(|| self.recorder.now_us());
        self.fault.evidence = evidence.into();
    }

    /// It is over.
    pub fn healed(self) {
        self.recorder.end(self.operation, None, Action::Fault(self.fault), End::ok());
    }
}

impl End {
    fn ok() -> Self {
        Self { kind: Kind::Ok, why: None }
    }

    fn unknown() -> Self {
        Self { kind: Kind::Info, why: None }
    }

    fn refused(why: Why) -> Self {
        Self { kind: Kind::Fail, why: Some(why) }
    }
}

/// How a write ended (C7), and why where it was refused.
fn end_of_write(answer: &Result<Answer, Trouble>) -> (Outcome, End) {
    let (outcome, why) = match answer {
        Ok(answer) => (answer.outcome(), why_refused(answer)),
        Err(trouble) => (trouble.outcome(), Why::Unavailable),
    };
    let end = match outcome {
        Outcome::Applied => End::ok(),
        Outcome::NotApplied => End::refused(why),
        Outcome::Unknown => End::unknown(),
    };
    (outcome, end)
}

fn why_refused(answer: &Answer) -> Why {
    let is_skewed = || String::from_utf8_lossy(&answer.body).contains("RequestTimeTooSkewed");
    match answer.status {
        // A gateway whose clock is wrong says nothing about the object.
        StatusCode::FORBIDDEN if is_skewed() => Why::Unavailable,
        StatusCode::PRECONDITION_FAILED => Why::Condition,
        StatusCode::NOT_FOUND => Why::Missing,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE => Why::Unavailable,
        _ => Why::Refused,
    }
}

/// An answer to a read that says something about the object: none where there is none.
fn usable(answer: Result<Answer, Trouble>) -> Result<Option<Answer>, Trouble> {
    let answer = answer?;
    match answer.status {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE => {
            Ok(Some(answer))
        }
        StatusCode::NOT_FOUND => Ok(None),
        status => Err(Trouble::Status(status, String::from_utf8_lossy(&answer.body).into_owned())),
    }
}

/// The texts of all elements of a name. Nothing that is asked for here contains an entity but ETags.
fn elements<'a>(xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let starts = xml.match_indices(&open).map(|(at, open)| at + open.len()).collect::<Vec<_>>();
    starts.into_iter().filter_map(move |at| xml[at..].split_once(&close).map(|(text, _)| text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_load::Credentials;

    #[test]
    fn elements_come_in_the_order_of_the_answer() {
        let xml = "<A><Key>b</Key></A><Key>a/1</Key><IsTruncated>true</IsTruncated>";
        assert_eq!(elements(xml, "Key").collect::<Vec<_>>(), ["b", "a/1"]);
        assert_eq!(elements(xml, "IsTruncated").next(), Some("true"));
        assert_eq!(elements(xml, "ETag").next(), None);
    }

    #[test]
    fn a_client_at_a_gateway_asks_no_other_one_until_its_own_is_taken_out() {
        let nobody =
            Credentials { access_key: "a".into(), secret_key: "s".into(), region: "r".into() };
        let gateways = ["http://127.0.0.1:1", "http://127.0.0.1:2"].map(str::to_owned);
        let out = Arc::new(AtomicUsize::new(NONE_OUT));
        let recorder = Recorder::of(Client::new(&gateways, nobody), BUCKET, Instant::now(), out);
        let residents: Vec<Recorder> = recorder.one_at_each_gateway().collect();
        let asked = |client: &Recorder| [(); 3].map(|()| client.next_gateway());
        assert_eq!(asked(&recorder), [0, 1, 0]);
        assert_eq!(residents.iter().map(asked).collect::<Vec<_>>(), [[0; 3], [1; 3]]);
        recorder.take_out(Some(0));
        assert_eq!(residents.iter().map(asked).collect::<Vec<_>>(), [[1; 3], [1; 3]]);
    }

    /// A read as the checker judges it, of an object that was written twice.
    fn verdict_on(asked: Asked, etag: &str, body: &[u8]) -> Verdict {
        let values = [pieces::value(1, 1), pieces::value(2, 1)];
        let mut told = Told::default();
        told.written.insert("k".into(), values.to_vec());
        told.etags = HashMap::from([(values[0], "one".into()), (values[1], "two".into())]);
        let put = |value| Action::Put {
            key: "k".into(),
            value,
            bytes: Some(size_of(value)),
            version: None,
        };
        let actions = [put(values[0]), put(values[1]), told.slice("k", asked, etag, body)];
        let event = |at_us, operation, kind, action| {
            let (client, gateway, why) = (0, None, None);
            Event { at_us, operation, kind, client, gateway, why, action }
        };
        let events = (1..).zip(actions).flat_map(|(number, action)| {
            [
                event(10 * number, number, Kind::Invoke, action.clone()),
                event(10 * number + 5, number, Kind::Ok, action),
            ]
        });
        judge(&History { events: events.collect() }).verdict
    }

    #[test]
    fn c5_a_mixed_a_cut_and_a_wrongly_named_body_fail() {
        let old = content_of(pieces::value(1, 1)).bytes();
        let new = content_of(pieces::value(2, 1)).bytes();
        let whole = Asked { from: 0, length: WHOLE };
        assert_eq!(verdict_on(whole, "two", &new), Verdict::Pass);
        assert_eq!(verdict_on(whole, "one", &old), Verdict::Fail, "stale");
        assert_eq!(verdict_on(whole, "one", &new), Verdict::Fail, "under another's ETag");
        assert_eq!(verdict_on(whole, "three", &new), Verdict::Fail, "under nobody's ETag");
        assert_eq!(verdict_on(whole, "two", &new[..4_000]), Verdict::Fail, "cut");
        let mixed = [&old[..2_000], &new[2_000..]].concat();
        assert_eq!(verdict_on(whole, "two", &mixed), Verdict::Fail, "mixed");
        let range = Asked { from: 64, length: 1_000 };
        assert_eq!(verdict_on(range, "two", &new[64..1_064]), Verdict::Pass);
        assert_eq!(verdict_on(range, "two", &new[64..1_000]), Verdict::Fail, "cut");
        assert_eq!(verdict_on(range, "two", &new[72..1_072]), Verdict::Fail, "moved");
    }

    #[test]
    fn c2_the_head_of_an_object_names_its_value_by_an_etag_that_was_told() {
        let mut told = Told::default();
        told.written.insert("k".into(), vec![7, 8]);
        told.etags = HashMap::from([(7, "seven".into()), (9, "another's".into())]);
        let named = ["seven", "eight", "another's"].map(|etag| told.named("k", etag));
        assert_eq!(named, [Some(7), None, None]);
    }

    #[test]
    fn c7_ends_are_what_the_client_knows() {
        let ended = |status: u16| {
            let status = StatusCode::from_u16(status).unwrap();
            let (headers, body) = (http::HeaderMap::new(), Bytes::new());
            let (_, end) = end_of_write(&Ok(Answer { status, headers, body }));
            (end.kind, end.why)
        };
        assert_eq!(ended(200), (Kind::Ok, None));
        assert_eq!(ended(412), (Kind::Fail, Some(Why::Condition)));
        assert_eq!(ended(404), (Kind::Fail, Some(Why::Missing)));
        assert_eq!(ended(503), (Kind::Fail, Some(Why::Unavailable)));
        assert_eq!(ended(400), (Kind::Fail, Some(Why::Refused)));
        assert_eq!(ended(403), (Kind::Fail, Some(Why::Refused)));
        assert_eq!(ended(500), (Kind::Info, None));
        let body = Bytes::from_static(b"<Error><Code>RequestTimeTooSkewed</Code></Error>");
        let skewed =
            Answer { status: StatusCode::FORBIDDEN, headers: http::HeaderMap::new(), body };
        assert_eq!(why_refused(&skewed), Why::Unavailable);
        let (_, cut) = end_of_write(&Err(Trouble::Cut("reset".into())));
        assert_eq!(cut.kind, Kind::Info);
        let (_, refused) = end_of_write(&Err(Trouble::Refused("no listener".into())));
        assert_eq!((refused.kind, refused.why), (Kind::Fail, Some(Why::Unavailable)));
    }
}

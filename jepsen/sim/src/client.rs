//! A simulated client. It sends one operation at a time to a gateway's S3 backend, and records each
//! request and outcome in the history.
//!
//! A request runs as a task in the gateway's process. If that dies, the client sees a broken
//! connection, which for a write is an unknown outcome (C7).

mod buckets;
mod halves;
mod large;
pub(crate) mod lifecycle;
mod uploads;
mod versions;

pub(crate) use halves::Halt;
pub(crate) use uploads::completed;

use crate::content::{LENGTH_MIN, claimed, content_of};
use crate::machines::Door;
use crate::options::{Dice, Fault, Feature, Options, Part, Work};
use crate::record::{End, Recorder};
use crate::world::World;
use ashlar_check::{Action, Kind, Piece, Why};
use ashlar_s3::{Backend, Failure, Found, List, Place, PutObject, Upload, Written};
use ashlar_types::{
    BucketName, Description, Etag, ListEntry, ObjectKey, Page, Span, WriteCondition,
};
use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const BUCKET: &str = "simulated";
/// The request timeout. It is longer than any stall that the guarantees allow.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
const PAGE_KEYS: u32 = 5;
/// A shorter slice of an object does not identify its value.
const NAMING_BYTES: usize = 8;

/// The ETag of each value, as learned from replies.
#[derive(Clone, Default)]
pub(crate) struct Etags(Arc<Mutex<BTreeMap<u64, Etag>>>);

impl Etags {
    fn learn(&self, value: u64, etag: Etag) {
        self.0.lock().insert(value, etag);
    }

    fn of(&self, value: u64) -> Option<Etag> {
        self.0.lock().get(&value).copied()
    }

    fn value_of(&self, etag: &Etag) -> Option<u64> {
        let known = self.0.lock();
        known.iter().find(|(_, known)| *known == etag).map(|(value, _)| *value)
    }
}

/// One sequential client.
pub(crate) struct Client {
    number: u64,
    world: World,
    recorder: Recorder,
    etags: Etags,
    dice: Dice,
    /// The last value that it saw under a key.
    seen: BTreeMap<String, u64>,
    /// Whether it disconnects in the middle of some requests.
    hangs_up: bool,
    /// The workload for which its successful requests count.
    workload: Option<Work>,
}

/// The outcome of a request, as the client sees it.
enum Reply<T> {
    Answer(Result<T, Failure>),
    /// The connection broke or the request timed out.
    Nothing,
    /// The gateway was down, so nothing was sent.
    NoGateway,
}

impl Client {
    pub(crate) fn new(
        number: u64,
        world: &World,
        recorder: &Recorder,
        etags: &Etags,
        seed: u64,
    ) -> Self {
        let dice = Dice::new(seed ^ (number + 1) << 40);
        let (world, recorder, etags) = (world.clone(), recorder.clone(), etags.clone());
        let (seen, hangs_up) = (BTreeMap::new(), false);
        Self { number, world, recorder, etags, dice, seen, hangs_up, workload: None }
    }

    /// Runs random operations until the safety phase ends.
    pub(crate) async fn work(mut self, options: Options) {
        self.hangs_up = options.faults.contains(&Fault::HangUp);
        while !self.world.is_safety_over() {
            let key = format!("key-{:02}", self.dice.below(options.keys));
            let gateway = self.dice.index(options.gateways.into());
            match self.dice.below(100) {
                0..35 => drop(self.put(gateway, &key).await),
                35..65 => drop(self.get(gateway, &key).await),
                65..72 => self.create(gateway, &key).await,
                72..80 => self.swap(gateway, &key).await,
                80..88 => drop(self.delete(gateway, &key).await),
                88..94 => self.slice(gateway, &key).await,
                _ => drop(self.list(gateway).await),
            }
            let pause = self.dice.millis(0, options.think_ms_max);
            tokio::time::sleep(pause).await;
            crate::sleep::pause(&self.recorder, &options).await;
        }
    }

    /// Runs an additional workload until the safety phase ends.
    pub(crate) async fn do_beside(mut self, work: Work, options: Options) {
        self.workload = Some(work);
        match work {
            Work::Uploads => self.upload_in_parts(options).await,
            Work::Versions => self.keep_versions(options).await,
            Work::Buckets => self.race_for_buckets(options).await,
            Work::Expiry | Work::Locks => self.race_lifecycle(work, options).await,
            Work::Large => self.stream_large_objects(options).await,
            Work::Feed
            | Work::Notify
            | Work::Replicate
            | Work::Failover
            | Work::History
            | Work::Migrate
            | Work::Recovery
            | Work::Advice
            | Work::Runaway => {
                unreachable!("this work has no clients in the history")
            }
        }
    }

    /// Reads the final state of a workload. Returns whether every request was answered.
    pub(crate) async fn audit_beside(&self, work: Work, gateway: usize) -> bool {
        match work {
            // The main audit covers multipart objects.
            Work::Uploads
            | Work::Large
            | Work::Feed
            | Work::Notify
            | Work::Replicate
            | Work::Failover
            | Work::History
            | Work::Migrate
            | Work::Recovery
            | Work::Advice
            | Work::Runaway => true,
            Work::Versions => self.audit_versions(gateway).await,
            Work::Buckets => self.audit_buckets(gateway).await,
            Work::Expiry | Work::Locks => self.audit_lifecycle(gateway).await,
        }
    }

    /// Runs a request in a gateway's process, with a timeout.
    async fn ask<T, F, W>(&self, gateway: usize, work: W) -> Reply<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
        W: FnOnce(Arc<dyn Backend>) -> F,
    {
        let Some(Door { backend, life }) = self.world.door(gateway) else {
            return Reply::NoGateway;
        };
        let deadline = ashlar_client::Deadline::new(Arc::new(ashlar_host::RealClock::default()));
        let task = life.spawn(deadline.scope(work(backend)));
        let abort = task.abort_handle();
        match tokio::time::timeout(self.timeout(), task).await {
            Ok(Ok(answer)) => {
                if let Some(work) = self.workload {
                    self.recorder.took_effect(Part::Work(work), answer.is_ok().into());
                }
                Reply::Answer(answer)
            }
            Ok(Err(_dropped)) => Reply::Nothing,
            Err(_late) => {
                abort.abort();
                if self.hangs_up {
                    self.recorder.took_effect(Part::Fault(Fault::HangUp), 1);
                }
                Reply::Nothing
            }
        }
    }

    /// The timeout of the next request. A client that hangs up cancels the request at an arbitrary
    /// point.
    fn timeout(&self) -> Duration {
        let leaves = self.hangs_up && self.dice.percent(25);
        if leaves { self.dice.millis(1, 60) } else { REQUEST_TIMEOUT }
    }

    fn length(&self) -> usize {
        let length = match self.dice.below(100) {
            0..60 => self.dice.between(8, 2_000),
            60..75 => self.dice.between(2_000, 8_300),
            75..92 => self.dice.between(8_300, 66_000),
            _ => self.dice.between(66_000, 400_000),
        };
        usize::try_from(length).unwrap_or(LENGTH_MIN)
    }

    fn gateway_number(gateway: usize) -> Option<u64> {
        Some(gateway as u64 + 1)
    }

    /// Writes the next value. `true`: acknowledged.
    pub(crate) async fn put(&mut self, gateway: usize, key: &str) -> bool {
        let length = self.length();
        self.put_of(gateway, key, length).await
    }

    /// Like [`Self::put`], with a given length.
    pub(crate) async fn put_of(&mut self, gateway: usize, key: &str, length: usize) -> bool {
        let value = self.recorder.new_value(length);
        let bytes = Some(length as u64);
        let action = Action::Put { key: key.to_owned(), value, bytes, version: None };
        self.write(gateway, key, value, WriteCondition::Always, action).await
    }

    /// Writes the next value if the key has no object.
    pub(crate) async fn create(&mut self, gateway: usize, key: &str) {
        let length = self.length();
        let value = self.recorder.new_value(length);
        let action = Action::Create { key: key.to_owned(), value, bytes: Some(length as u64) };
        self.write(gateway, key, value, WriteCondition::Absent, action).await;
    }

    async fn swap(&mut self, gateway: usize, key: &str) {
        let seen = self.seen.get(key).copied();
        let Some((expect, etag)) = seen.and_then(|value| Some((value, self.etags.of(value)?)))
        else {
            self.get(gateway, key).await;
            return;
        };
        let length = self.length();
        let value = self.recorder.new_value(length);
        let bytes = Some(length as u64);
        let action = Action::Swap { key: key.to_owned(), expect, value, bytes };
        self.write(gateway, key, value, WriteCondition::Matches(vec![etag]), action).await;
    }

    async fn write(
        &mut self,
        gateway: usize,
        key: &str,
        value: u64,
        condition: WriteCondition,
        action: Action,
    ) -> bool {
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let reply = self.send(gateway, key, value, condition).await;
        if let Reply::Answer(Ok(Written { etag, version, .. })) = &reply {
            if version.is_some() {
                self.recorder.took_effect(Part::Feature(Feature::Versioning), 1);
            }
            self.etags.learn(value, *etag);
            self.seen.insert(key.to_owned(), value);
        }
        let end = self.end_of_write(&reply);
        let is_done = matches!(&reply, Reply::Answer(Ok(_)));
        self.recorder.end(operation, self.number, number, action, end);
        is_done
    }

    /// Sends the bytes of a value.
    async fn send(
        &self,
        gateway: usize,
        key: &str,
        value: u64,
        condition: WriteCondition,
    ) -> Reply<Written> {
        let length = self.recorder.length(value).unwrap_or(LENGTH_MIN);
        let place = place(key);
        let put = PutObject { place, condition, description: Description::default(), token: None };
        self.ask(gateway, move |backend| async move {
            backend.put(put, body(&content_of(value, length))).await
        })
        .await
    }

    /// Deletes an object. `true`: acknowledged.
    pub(crate) async fn delete(&mut self, gateway: usize, key: &str) -> bool {
        let action = Action::Delete { key: key.to_owned(), version: None };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let place = place(key);
        let reply = self.ask(gateway, move |backend| async move {
            backend.delete(&place, WriteCondition::Always, None).await
        });
        let reply = reply.await;
        let end = self.end_of_write(&reply);
        self.recorder.end(operation, self.number, number, action, end);
        end.kind == Kind::Ok
    }

    fn end_of_write<T>(&self, reply: &Reply<T>) -> End {
        match reply {
            Reply::Answer(Ok(_)) => End::OK,
            Reply::Answer(Err(failure)) => self.end_of(failure),
            Reply::Nothing => End::UNKNOWN,
            Reply::NoGateway => End::failed(Why::Unavailable),
        }
    }

    fn end_of(&self, failure: &Failure) -> End {
        match failure {
            Failure::ConditionFailed => End::failed(Why::Condition),
            Failure::NoSuchKey => End::failed(Why::Missing),
            Failure::Overloaded | Failure::Unavailable(_) | Failure::NoSpace => {
                End::failed(Why::Unavailable)
            }
            Failure::QuotaExceeded if self.world.had_quota() => End::failed(Why::Unavailable),
            Failure::Unknown(_) => End::UNKNOWN,
            // No request of these clients may get these errors.
            Failure::NoSuchBucket
            | Failure::NoSuchVersion
            | Failure::DeleteMarker { .. }
            | Failure::NoSuchUpload
            | Failure::BucketExists
            | Failure::BucketNotEmpty
            | Failure::BucketBusy
            | Failure::Changed
            | Failure::SpanOutside { .. }
            | Failure::NoSuchPart
            | Failure::QuotaExceeded
            | Failure::Body(_)
            | Failure::Internal(_) => {
                self.recorder.find("C7", format!("client {} was told: {failure}", self.number));
                End::failed(Why::Refused)
            }
        }
    }

    /// Reads a whole object. Returns whether the read succeeded, which includes finding no object.
    pub(crate) async fn get(&mut self, gateway: usize, key: &str) -> bool {
        let action = Action::Get { key: key.to_owned(), value: None };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let (action, end) = match self.read(gateway, key, Span::All).await {
            Reply::Answer(Ok((etag, bytes))) => self.check_body(key, &etag, &bytes),
            Reply::Answer(Err(Failure::NoSuchKey)) => {
                self.seen.remove(key);
                (action, End::OK)
            }
            Reply::Answer(Err(failure)) => (action, self.end_of_read(&failure)),
            Reply::Nothing => (action, End::UNKNOWN),
            Reply::NoGateway => (action, End::failed(Why::Unavailable)),
        };
        self.recorder.end(operation, self.number, number, action, end);
        end.kind == Kind::Ok
    }

    /// A read has no effect, so an unknown outcome counts as a failure.
    fn end_of_read(&self, failure: &Failure) -> End {
        match failure {
            Failure::Internal(_) | Failure::Unknown(_) => End::failed(Why::Unavailable),
            other => self.end_of(other),
        }
    }

    async fn read(&self, gateway: usize, key: &str, span: Span) -> Reply<(Etag, Bytes)> {
        let place = place(key);
        self.ask(gateway, move |backend| async move {
            // In a versioned bucket, a delete marker means that the key has no object.
            let found = backend.get(&place, None, span).await.map_err(|failure| match failure {
                Failure::DeleteMarker { .. } => Failure::NoSuchKey,
                other => other,
            });
            let Found { record, mut content, .. } = found?;
            let mut bytes = Vec::new();
            while let Some(piece) = content.next().await {
                bytes.extend_from_slice(&piece?);
            }
            Ok((record.etag, Bytes::from(bytes)))
        })
        .await
    }

    /// Checks the content and ETag of a whole object, and returns the result for the history.
    fn check_body(&mut self, key: &str, etag: &Etag, bytes: &Bytes) -> (Action, End) {
        let Some(value) = self.value_of(bytes) else {
            let all = bytes.len();
            let what = format!("{key}: {all} bytes came that are those of no write");
            self.recorder.find("C5", what);
            return (Action::Get { key: key.to_owned(), value: None }, End::failed(Why::Refused));
        };
        if let Some(known) = self.etags.of(value).filter(|known| known != etag) {
            let what = format!("{key}: value {value} came with {etag:?}, it was {known:?}");
            self.recorder.find("C1", what);
        }
        self.etags.learn(value, *etag);
        self.seen.insert(key.to_owned(), value);
        (Action::Get { key: key.to_owned(), value: Some(value) }, End::OK)
    }

    /// The value whose complete content is `bytes`.
    fn value_of(&self, bytes: &Bytes) -> Option<u64> {
        let value = claimed(bytes)?;
        let length = self.recorder.length(value)?;
        (content_of(value, length) == *bytes).then_some(value)
    }

    /// Reads a byte range, chosen from the length of the last value seen under the key.
    async fn slice(&mut self, gateway: usize, key: &str) {
        let length = self.seen.get(key).and_then(|&value| self.recorder.length(value));
        let Some(length) = length else {
            self.get(gateway, key).await;
            return;
        };
        let from = self.dice.below(length as u64);
        let wanted = self.dice.between(1, length as u64 - from);
        let asked =
            |tag, pieces| Action::Slice { key: key.to_owned(), from, length: wanted, tag, pieces };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &asked(None, Vec::new()));
        let span = Span::Between { first: from, last: from + wanted - 1 };
        let (action, end) = match self.read(gateway, key, span).await {
            Reply::Answer(Ok((etag, bytes))) => match self.etags.value_of(&etag) {
                // Several values may share so few bytes, so the read cannot be attributed.
                None if bytes.len() < NAMING_BYTES => {
                    (asked(None, Vec::new()), End::failed(Why::Refused))
                }
                tag => (asked(tag, self.pieces(tag, from, &bytes)), End::OK),
            },
            Reply::Answer(Err(Failure::NoSuchKey)) => (asked(None, Vec::new()), End::OK),
            // A shorter object has replaced it.
            Reply::Answer(Err(Failure::SpanOutside { .. })) => {
                (asked(None, Vec::new()), End::failed(Why::Refused))
            }
            Reply::Answer(Err(failure)) => (asked(None, Vec::new()), self.end_of_read(&failure)),
            Reply::Nothing => (asked(None, Vec::new()), End::UNKNOWN),
            Reply::NoGateway => (asked(None, Vec::new()), End::failed(Why::Unavailable)),
        };
        self.recorder.end(operation, self.number, number, action, end);
    }

    /// Attributes a byte range to the value of its ETag if that matches, or else to the newest that
    /// does.
    fn pieces(&self, tag: Option<u64>, from: u64, bytes: &Bytes) -> Vec<Piece> {
        let at = usize::try_from(from).unwrap_or(usize::MAX);
        let has = |value: u64| {
            let length = self.recorder.length(value).unwrap_or(0);
            let content = content_of(value, length);
            content.get(at..at.saturating_add(bytes.len())) == Some(&bytes[..])
        };
        let newest = self.recorder.values();
        let value = tag.into_iter().chain((1..=newest).rev()).find(|&value| has(value));
        vec![Piece { at: from, length: bytes.len() as u64, value }]
    }

    /// Lists the whole bucket. Returns the keys if every page succeeded.
    pub(crate) async fn list(&self, gateway: usize) -> Option<Vec<String>> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let page = self.page(gateway, &after).await?;
            let (keys, more) = page;
            all.extend(keys);
            if !more {
                return Some(all);
            }
            after.clone_from(all.last()?);
        }
    }

    async fn page(&self, gateway: usize, after: &str) -> Option<(Vec<String>, bool)> {
        let asked = |keys, more| Action::List {
            prefix: String::new(),
            after: after.to_owned(),
            keys,
            more,
        };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &asked(Vec::new(), false));
        let list = List {
            bucket: bucket(),
            prefix: String::new(),
            delimiter: None,
            after: after.as_bytes().to_vec(),
            limit: PAGE_KEYS,
        };
        let reply = self.ask(gateway, move |backend| async move { backend.list(list).await }).await;
        let (page, action, end) = match reply {
            Reply::Answer(Ok(Page { entries, more })) => {
                let keys: Vec<String> = entries.iter().map(name_of).collect();
                (Some((keys.clone(), more)), asked(keys, more), End::OK)
            }
            Reply::Answer(Err(failure)) => {
                (None, asked(Vec::new(), false), self.end_of_read(&failure))
            }
            Reply::Nothing => (None, asked(Vec::new(), false), End::UNKNOWN),
            Reply::NoGateway => (None, asked(Vec::new(), false), End::failed(Why::Unavailable)),
        };
        self.recorder.end(operation, self.number, number, action, end);
        page
    }
}

fn name_of(entry: &ListEntry) -> String {
    match entry {
        ListEntry::Key { key, .. } | ListEntry::CommonPrefix(key) => {
            String::from_utf8_lossy(key).into_owned()
        }
    }
}

/// A request body that delivers `content` in 32 KiB pieces.
pub(crate) fn body(content: &Bytes) -> Upload {
    let pieces: Vec<Result<Bytes, Failure>> =
        content.chunks(32 << 10).map(|piece| Ok(content.slice_ref(piece))).collect();
    Upload::copied(futures::stream::iter(pieces).boxed(), content.len() as u64)
}

pub(crate) fn bucket() -> BucketName {
    BucketName::parse(BUCKET).expect("a constant that is a name")
}

pub(crate) fn place(key: &str) -> Place {
    Place { bucket: bucket(), key: ObjectKey::parse(key).expect("a short key") }
}

//! A writer of a few keys, and the values that each key may have had during any interval.

use super::admin::{Admin, retry};
use crate::client::body;
use crate::content::{claimed, content_of};
use crate::invariants::c15::state::Side;
use anyhow::{Context as _, Result, ensure};
use ashlar_s3::{Failure, PutObject};
use ashlar_types::{Description, Span, WriteCondition};
use bytes::Bytes;
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const KEYS: usize = 12;
/// The first keys always have inline objects.
const INLINE_KEYS: usize = 3;
/// Inline, replicated and erasure-coded objects.
const LENGTHS: [usize; 4] = [64, 9_000, 12_000, 70_000];

/// The number of a write, or `None` for an absent key.
type Value = Option<u64>;

/// The possible values of each key.
#[derive(Clone)]
pub(super) struct Possible(Vec<BTreeSet<Value>>);

/// A clone shares the log.
#[derive(Clone)]
pub(super) struct Writes {
    side: Side,
    admin: Arc<Admin>,
    /// The writes of each key, oldest first.
    log: Arc<Mutex<Vec<Vec<Write>>>>,
}

#[derive(Clone, Copy)]
struct Write {
    value: Value,
    /// `None` if the outcome is unknown. Such a write may take effect at any later time.
    acknowledged: Option<Instant>,
}

pub(super) struct Writer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Writes {
    pub(super) fn new(side: Side, seed: u64) -> Self {
        let admin = Arc::new(Admin::new(&side.world, seed));
        Self { side, admin, log: Arc::new(Mutex::new(vec![known(None); KEYS])) }
    }

    /// Continues the log in another bucket, which must have the same contents.
    pub(super) fn moved_to(&self, side: Side) -> Self {
        let admin = Arc::new(Admin::new(&side.world, self.admin.dice.u64()));
        Self { side, admin, log: self.log.clone() }
    }

    pub(super) async fn fill(&self) {
        for key in 0..KEYS {
            // A failed write stays in the log with an unknown outcome.
            drop(self.write(key, Some(self.new_value(key))).await);
        }
    }

    pub(super) fn start(&self) -> Writer {
        self.start_on(KEYS)
    }

    /// This writer leaves no garbage, whose collection would flush the archive.
    pub(super) fn start_inline(&self) -> Writer {
        self.start_on(INLINE_KEYS)
    }

    fn start_on(&self, keys: usize) -> Writer {
        let (writes, (stop, mut stopped)) = (self.clone(), oneshot::channel());
        let task = tokio::spawn(async move {
            let dice = &writes.admin.dice;
            while tokio::time::timeout(dice.millis(50, 600), &mut stopped).await.is_err() {
                let key = dice.index(keys);
                drop(writes.write(key, dice.percent(80).then(|| writes.new_value(key))).await);
            }
        });
        Writer { stop, task }
    }

    /// Writes an object of each size.
    pub(super) async fn check_writable(&self) -> Result<()> {
        for (key, size) in (INLINE_KEYS..).zip(0..LENGTHS.len()) {
            let value = self.value_with_length(size);
            retry(|| self.write(key, Some(value))).await.context("no write succeeds")?;
        }
        Ok(())
    }

    /// The values that the keys may have had at any time from `since` until now.
    pub(super) fn possible(&self, since: Instant) -> Possible {
        Possible(self.log.lock().iter().map(|writes| possible(writes, since)).collect())
    }

    /// Reads every key, and compares it with the log.
    pub(super) async fn check(&self) -> Result<()> {
        for key in 0..KEYS {
            let began = Instant::now();
            self.compare_since(key, self.read(key).await?, began)?;
        }
        Ok(())
    }

    /// Reads a random key once. Only a wrong answer is an error.
    pub(super) async fn probe(&self) -> Result<()> {
        let (key, began) = (self.admin.dice.index(KEYS), Instant::now());
        let Ok(bytes) = self.get(key).await else { return Ok(()) };
        self.compare_since(key, value_of(bytes)?, began)
    }

    /// Checks the keys after a rollback, and restarts the log from their values.
    pub(super) async fn roll_back(&self, to: &Possible) -> Result<()> {
        for key in 0..KEYS {
            let value = self.read(key).await?;
            self.compare(key, value, to)?;
            self.log.lock()[key] = known(value);
        }
        Ok(())
    }

    fn new_value(&self, key: usize) -> u64 {
        self.value_with_length(if key < INLINE_KEYS {
            0
        } else {
            self.admin.dice.index(LENGTHS.len())
        })
    }

    /// The last byte of a value selects one of [`LENGTHS`].
    fn value_with_length(&self, index: usize) -> u64 {
        (self.admin.dice.u64() << 8) | index as u64
    }

    fn compare_since(&self, key: usize, value: Value, since: Instant) -> Result<()> {
        self.compare(key, value, &self.possible(since))
    }

    fn compare(&self, key: usize, value: Value, Possible(all): &Possible) -> Result<()> {
        let (bucket, expected) = (&self.side.bucket, &all[key]);
        ensure!(expected.contains(&value), "{bucket}/{key} is {value:?}, not one of {expected:?}");
        Ok(())
    }

    async fn write(&self, key: usize, value: Value) -> Result<()> {
        self.log.lock()[key].push(Write { value, acknowledged: None });
        let (place, condition) = (self.side.place(&key.to_string()), WriteCondition::Always);
        let request = self.admin.ask(move |it| async move {
            let Some(value) = value else {
                return Ok(it.backend.delete(&place, condition, None).await.map(drop)?);
            };
            let put =
                PutObject { place, condition, description: Description::default(), token: None };
            Ok(it.backend.put(put, body(&content(value))).await.map(drop)?)
        });
        request.await?;
        let mut log = self.log.lock();
        log[key].last_mut().expect("added above").acknowledged = Some(Instant::now());
        Ok(())
    }

    async fn read(&self, key: usize) -> Result<Value> {
        let value = retry(|| self.get(key)).await.and_then(value_of);
        value.with_context(|| format!("cannot read {}/{key}", self.side.bucket))
    }

    async fn get(&self, key: usize) -> Result<Option<Vec<u8>>> {
        let place = self.side.place(&key.to_string());
        let request = self.admin.ask(|it| async move {
            let content = match it.backend.get(&place, None, Span::All).await {
                Err(Failure::NoSuchKey | Failure::DeleteMarker { .. }) => return Ok(None),
                found => found?.content,
            };
            Ok(Some(content.try_collect::<Vec<_>>().await?.concat()))
        });
        request.await
    }
}

impl Writer {
    /// Waits for the request in progress.
    pub(super) async fn stop(self) {
        drop(self.stop);
        self.task.await.expect("a panic ends the process");
    }
}

fn known(value: Value) -> Vec<Write> {
    vec![Write { value, acknowledged: Some(Instant::now()) }]
}

fn possible(writes: &[Write], since: Instant) -> BTreeSet<Value> {
    let last = writes.iter().rposition(|it| it.acknowledged.is_some_and(|at| at <= since));
    let (earlier, later) = writes.split_at(last.unwrap_or(0));
    earlier.iter().filter(|it| it.acknowledged.is_none()).chain(later).map(|it| it.value).collect()
}

pub(super) fn content(value: u64) -> Bytes {
    content_of(value, LENGTHS[usize::from(value.to_le_bytes()[0]) % LENGTHS.len()])
}

fn value_of(bytes: Option<Vec<u8>>) -> Result<Value> {
    let Some(bytes) = bytes else { return Ok(None) };
    let value = claimed(&bytes).filter(|&value| content(value) == bytes);
    value.context("an object has the bytes of no write").map(Some)
}

//! Writes causal chains: a data key at the start of the key space and, after its acknowledgement, a manifest at the end.

use super::model::{MARKER, version_name};
use super::{DICE, EXPIRING_PREFIX, Shared, split};
use crate::client::{body, completed};
use crate::content::{claimed, content_of};
use crate::options::{Dice, Fault};
use ashlar_s3::{Backend, Failure, Place, PutObject};
use ashlar_types::{Description, Generation, UploadRecord, VersionName, WriteCondition};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const SLOTS: u64 = 4;
const NONCURRENT_KEPT: usize = 3;
/// The low bits of a value are its length.
const LENGTH_BITS: u32 = 20;
/// Some of the resulting ranges are empty, so that the merge fault tries to end them.
const SPLIT_KEYS: [&str; 6] = ["a1", "a2-2", "c", "e", "n", "z1-2"];

pub(super) struct Writer {
    shared: Arc<Shared>,
    number: u64,
    dice: Dice,
    /// The last acknowledged version of each key.
    latest: BTreeMap<String, VersionName>,
    noncurrent: VecDeque<(String, VersionName)>,
}

/// The value of which these are all the bytes.
pub(super) fn value_of(bytes: &[u8]) -> Option<u64> {
    claimed(bytes).filter(|&value| content(value) == bytes)
}

pub(super) fn content(value: u64) -> Bytes {
    content_of(value, usize::try_from(value % (1 << LENGTH_BITS)).expect("a short length"))
}

impl Writer {
    pub(super) fn new(shared: &Arc<Shared>, number: u64) -> Self {
        let dice = Dice::new(shared.options.seed ^ DICE ^ (number + 1) << 32);
        let (latest, noncurrent) = (BTreeMap::new(), VecDeque::new());
        Self { shared: Arc::clone(shared), number, dice, latest, noncurrent }
    }

    pub(super) async fn fill(&mut self) {
        self.shared.model.lock().begin(&self.expiring_key(), None);
        for slot in 0..SLOTS {
            self.write_chain(slot).await;
        }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over.load(Ordering::Relaxed) {
            let slot = self.dice.below(SLOTS);
            match self.dice.below(100) {
                0..70 => self.write_chain(slot).await,
                70..82 => self.delete_chain(slot).await,
                82..92 => drop(self.write(&self.expiring_key(), Some(self.value(20_000))).await),
                92..97 => self.write_and_remove_version().await,
                _ if self.shared.options.faults.contains(&Fault::Split) => {
                    split(&self.shared.side, self.dice.pick(&SPLIT_KEYS)).await;
                }
                _ => {}
            }
            while self.noncurrent.len() > NONCURRENT_KEPT
                && let Some((key, version)) = self.noncurrent.pop_front()
            {
                self.delete_version(&key, version).await;
            }
            let is_restoring = self.shared.is_restoring.load(Ordering::Relaxed);
            let pause_ms =
                if is_restoring { 1_500 } else { 150 + self.shared.options.extra_pause_ms() };
            tokio::time::sleep(self.dice.millis(1, pause_ms)).await;
        }
    }

    fn expiring_key(&self) -> String {
        format!("{EXPIRING_PREFIX}{}", self.number)
    }

    fn chain(&self, slot: u64) -> [String; 2] {
        ["a", "z"].map(|prefix| format!("{prefix}{}-{slot}", self.number))
    }

    fn value(&self, length: u64) -> u64 {
        self.shared.model.lock().tick() << LENGTH_BITS | length
    }

    async fn write_chain(&mut self, slot: u64) {
        let [data, manifest] = self.chain(slot);
        let value = self.value(self.dice.pick(&[8, 100, 100, 3_000, 20_000, 70_000]));
        if self.replace(&data, Some(value)).await.is_some() {
            self.replace(&manifest, Some(self.value(64))).await;
        }
    }

    async fn delete_chain(&mut self, slot: u64) {
        let [data, manifest] = self.chain(slot);
        if self.replace(&manifest, None).await.is_some() {
            self.replace(&data, None).await;
        }
    }

    /// Removes the current version of a new key.
    async fn write_and_remove_version(&self) {
        let value = self.value(20_000);
        let key = format!("p{}", value >> LENGTH_BITS);
        let written = self.write(&key, Some(value)).await;
        tokio::time::sleep(self.dice.millis(0, 300)).await;
        match written.flatten() {
            Some((version, begin)) => {
                self.add_version(&key, version, value, begin);
                // A restore may have put another version on top, so the key need not become absent.
                self.shared.model.lock().begin(&key, None);
                self.delete_version(&key, version).await;
            }
            None => drop(self.write(&key, None).await),
        }
    }

    /// Writes or deletes a key, and queues its previous version for removal.
    async fn replace(&mut self, key: &str, value: Option<u64>) -> Option<()> {
        if let Some((version, begin)) = self.write(key, value).await? {
            self.add_version(key, version, value.unwrap_or(MARKER), begin);
            let previous = self.latest.insert(key.to_owned(), version);
            self.noncurrent.extend(previous.map(|version| (key.to_owned(), version)));
        }
        Some(())
    }

    fn add_version(&self, key: &str, version: VersionName, value: u64, begin: u64) {
        let (name, mut model) = (version_name(key, &version.to_string()), self.shared.model.lock());
        model.allow(&name, Some(value), begin..begin);
        model.acknowledge(&name, begin);
    }

    /// `None` unless it is acknowledged. Returns the new version, if it is known, and when the request began.
    async fn write(&self, key: &str, value: Option<u64>) -> Option<Option<(VersionName, u64)>> {
        let (place, is_multipart) = (self.shared.side.place(key), self.dice.percent(25));
        let request = move |backend: Arc<dyn Backend>| async move {
            let condition = WriteCondition::Always;
            match value.map(content) {
                None => Ok(backend.delete(&place, condition, None).await?.version),
                Some(content) if is_multipart && content.len() > 1_000 => {
                    upload(backend, &place, &content).await.map(|()| None)
                }
                Some(content) => {
                    let description = Description::default();
                    let put = PutObject { place, condition, description, token: None };
                    Ok(backend.put(put, body(&content)).await?.version)
                }
            }
        };
        let (version, begin) = self.send(key, value, request).await?;
        Some(version.filter(|it| *it != VersionName::Null).map(|version| (version, begin)))
    }

    async fn delete_version(&self, key: &str, version: VersionName) {
        let (place, name) = (self.shared.side.place(key), version_name(key, &version.to_string()));
        self.send(&name, None, |it| async move { it.delete_version(&place, version).await }).await;
    }

    /// Sends a request that gives the register `name` a value, through any gateway, and records its outcome.
    async fn send<T, F>(
        &self,
        name: &str,
        value: Option<u64>,
        request: impl FnOnce(Arc<dyn Backend>) -> F,
    ) -> Option<(T, u64)>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let Shared { side, options, model, .. } = &*self.shared;
        let gateway = self.dice.index(options.gateways.into());
        side.world.door(gateway)?;
        let begin = model.lock().begin(name, value);
        let reply = side.ask(gateway, |backend| {
            let sending = request(backend);
            async move { Ok(sending.await) }
        });
        match reply.await? {
            Ok(answer) => {
                model.lock().acknowledge(name, begin);
                return Some((answer, begin));
            }
            Err(Failure::Unavailable(_) | Failure::Overloaded | Failure::NoSpace) => {
                model.lock().refuse(name, begin);
            }
            Err(Failure::Unknown(_) | Failure::Changed) => {}
            Err(failure) => {
                self.shared.recorder.find("C7", format!("a write of {name} was told: {failure}"));
            }
        }
        None
    }
}

async fn upload(backend: Arc<dyn Backend>, place: &Place, content: &Bytes) -> Result<(), Failure> {
    let description = Description::default();
    let record =
        UploadRecord { generation: Generation(0), created_ms: 0, description, checksum: None };
    let id = backend.create_upload(place, record).await?;
    let middle = content.len() / 2;
    backend.put_part(place, id, 1, body(&content.slice(..middle))).await?;
    backend.put_part(place, id, 2, body(&content.slice(middle..))).await?;
    completed(backend, place, id, 2).await.map(drop)
}

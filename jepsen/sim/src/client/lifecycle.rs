//! Races writes and locks against lifecycle scans, and tries to remove locked versions (C12).
//!
//! Each round uses a new key. The rules are due at once, so that no expectation depends on a clock.

use super::{Client, Reply, body};
use crate::content::content_of;
use crate::options::{Options, Work};
use ashlar_s3::{Backend, Failure, Place, PutObject};
use ashlar_types::lifecycle::{Due, Filter, Lifecycle, Noncurrent, Rule};
use ashlar_types::lock::{LockMode, Retention};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, BucketName, BucketSetting, Description,
    ObjectKey, Span, Tags, VersionName, WriteCondition,
};
use bytes::Bytes;
use futures::TryStreamExt as _;

pub(crate) const EXPIRING: &str = "expiring";
pub(crate) const LOCKED: &str = "locked";
/// An hour after the simulated clocks start: later than any run, but within reach of a wrong clock.
const RETENTION: Retention = Retention { mode: LockMode::Compliance, until_ms: 1_767_229_200_000 };

/// An acknowledged write.
#[derive(Clone)]
struct Stored {
    place: Place,
    version: Option<VersionName>,
    content: Bytes,
}

/// The state that the final audit must find.
pub(crate) struct Expectation {
    stored: Stored,
    survives: bool,
}

impl Expectation {
    /// The key and the version id, if the object is in `bucket`.
    pub(crate) fn version_in(&self, bucket: &BucketName) -> Option<(String, String)> {
        let Stored { place, version, .. } = &self.stored;
        let id = version.unwrap_or(VersionName::Null).to_string();
        (place.bucket == *bucket).then(|| (place.key.as_str().to_owned(), id))
    }
}

/// Creates the bucket of a workload, with its rule.
pub(crate) async fn create_bucket(backend: &dyn Backend, work: Work) -> Result<(), Failure> {
    let rule = Rule {
        enabled: true,
        filter: Filter { tags: expiring(), ..Filter::default() },
        expiration: Some(Due::Date(0)),
        noncurrent_expiration: Some(Noncurrent { days: None, keep: None }),
        ..Rule::default()
    };
    let rules = Lifecycle { day_ms: 1000, minimum_size: None, rules: vec![rule] };
    let mut settings = vec![BucketSetting::Lifecycle(rules)];
    settings.extend((work == Work::Locks).then_some(BucketSetting::ObjectLock(None)));
    backend.create_bucket_with(&bucket(work), "ashlar", settings).await
}

impl Client {
    pub(super) async fn race_lifecycle(self, work: Work, options: Options) {
        let (mut round, mut survivors) = (0, Vec::new());
        while !self.world.is_safety_over() {
            round += 1;
            let key = ObjectKey::parse(&format!("{}-{round}", self.number)).expect("a short key");
            let gateway = self.dice.index(options.gateways.into());
            let place = Place { bucket: bucket(work), key };
            let expected = match options.work.contains(&Work::Failover) {
                true => self.race_other_site(gateway, work, place).await,
                false => self.race(gateway, work, place).await,
            };
            if let Some(expected) = expected {
                survivors.extend(expected.survives.then(|| expected.stored.clone()));
                self.world.expectations().push(expected);
            }
            if work == Work::Locks && !survivors.is_empty() {
                self.try_removal(gateway, survivors[self.dice.index(survivors.len())].clone())
                    .await;
            }
            tokio::time::sleep(self.dice.millis(1, 40 + 2 * options.extra_pause_ms())).await;
        }
        self.recorder
            .note(&format!("{work:?}: {} of {round} objects must survive", survivors.len()));
    }

    /// Writes an object that is due, and usually protects it. `None` if a step was not acknowledged.
    async fn race(&self, gateway: usize, work: Work, place: Place) -> Option<Expectation> {
        let due = self.store(gateway, &place, Some(Attribute::Tags(expiring()))).await?;
        if self.dice.percent(25) {
            return Some(Expectation { stored: due, survives: false });
        }
        if work == Work::Locks {
            // Only noncurrent versions are removed.
            self.store(gateway, &place, None).await?;
        }
        tokio::time::sleep(self.dice.millis(0, 200)).await;
        let change = match (work, self.dice.percent(70)) {
            (Work::Locks, true) => AttributeChange::Put(Attribute::Retention(RETENTION)),
            (Work::Locks, false) => AttributeChange::Put(Attribute::LegalHold(true)),
            (_, false) => AttributeChange::Delete(AttributeKind::Tags),
            (_, true) => {
                let stored = self.store(gateway, &place, None).await?;
                return Some(Expectation { stored, survives: true });
            }
        };
        let version = due.version;
        let reply = self.ask(gateway, move |backend| async move {
            backend.change_attribute(&place, version, change).await
        });
        matches!(reply.await, Reply::Answer(Ok(_)))
            .then_some(Expectation { stored: due, survives: true })
    }

    /// A paired site can expire a version before a later lock or tag change reaches it. So this locks in the write itself, or
    /// overwrites the object.
    async fn race_other_site(
        &self,
        gateway: usize,
        work: Work,
        place: Place,
    ) -> Option<Expectation> {
        let survives = self.dice.percent(75);
        let is_locked = survives && work == Work::Locks;
        let lock = if self.dice.percent(70) {
            Attribute::Retention(RETENTION)
        } else {
            Attribute::LegalHold(true)
        };
        let attributes = is_locked.then_some(lock).into_iter().chain([Attribute::Tags(expiring())]);
        let mut stored = self.store(gateway, &place, attributes).await?;
        tokio::time::sleep(self.dice.millis(0, 200)).await;
        if survives && !is_locked {
            stored = self.store(gateway, &place, None).await?;
        }
        Some(Expectation { stored, survives })
    }

    async fn store(
        &self,
        gateway: usize,
        place: &Place,
        attributes: impl IntoIterator<Item = Attribute>,
    ) -> Option<Stored> {
        let content = content_of(self.dice.u64(), if self.dice.percent(5) { 30_000 } else { 64 });
        let put = PutObject {
            place: place.clone(),
            condition: WriteCondition::Always,
            description: Description::default(),
            token: None,
        };
        let (sent, attributes) = (content.clone(), Attributes::from_iter(attributes));
        let reply = self.ask(gateway, move |backend| async move {
            backend.put_with(put, attributes, body(&sent)).await
        });
        let Reply::Answer(Ok(written)) = reply.await else { return None };
        Some(Stored { place: place.clone(), version: written.version, content })
    }

    async fn try_removal(&self, gateway: usize, Stored { place, version, .. }: Stored) {
        let (name, method) = (version.expect("the bucket keeps versions"), self.dice.below(3));
        let reply = self.ask(gateway, move |backend| async move {
            match method {
                0 => return backend.delete_lockable_version(&place, name, true).await,
                1 => {
                    let change = AttributeChange::Delete(AttributeKind::Retention);
                    backend.change_retention(&place, version, change, None, true).await?;
                }
                _ => {}
            }
            backend.delete_version(&place, name).await
        });
        if let Reply::Answer(Ok(_)) = reply.await {
            self.recorder.find("C12", format!("node-{} deleted a locked version", gateway + 1));
        }
    }

    /// Checks each expectation once. `false` if a read failed, or an object has yet to expire.
    pub(super) async fn audit_lifecycle(&self, gateway: usize) -> bool {
        loop {
            let Some(expected) = self.world.expectations().pop() else { return true };
            let Stored { place, version, content } = expected.stored.clone();
            let name = format!("{}/{}", place.bucket, place.key.as_str());
            let reply = self.ask(gateway, move |backend| async move {
                let found = backend.get(&place, version, Span::All).await?;
                Ok(found.content.try_collect::<Vec<_>>().await?.concat())
            });
            match reply.await {
                Reply::Answer(Ok(bytes)) if expected.survives => {
                    if bytes != content {
                        self.recorder.find("C5", format!("{name} has the wrong content"));
                    }
                }
                Reply::Answer(Err(Failure::NoSuchKey | Failure::NoSuchVersion)) => {
                    if expected.survives {
                        self.recorder.find("C12", format!("{name} was protected, and is gone"));
                    }
                }
                _ => {
                    self.world.expectations().push(expected);
                    return false;
                }
            }
        }
    }
}

fn bucket(work: Work) -> BucketName {
    BucketName::parse(if work == Work::Locks { LOCKED } else { EXPIRING }).expect("a valid name")
}

fn expiring() -> Tags {
    Tags::from([("expire".to_owned(), String::new())])
}

//! C17: a snapshot is the state of its bucket at one instant of its creation, and never changes. A restore brings that state
//! back, except for keys that clients have written since it started.
//!
//! Writers change a bucket of several ranges while one operator takes, reads, restores and removes snapshots, and purges a key.

mod model;
mod operator;
mod others;
mod reader;
mod writer;

use super::c13::ask;
use super::c14::eventually;
use super::c15::setup;
use super::c15::state::Side;
use crate::models::other_buckets;
use crate::options::{Feature, Options, Part, Work};
use crate::record::Recorder;
use crate::run::once_supported;
use crate::world::World;
use anyhow::{Context as _, Result};
use ashlar_types::lifecycle::{Due, Filter, Lifecycle, Noncurrent, Rule};
use ashlar_types::{BucketSetting, KeyPoint, SettingChange};
use model::Model;
use operator::Operator;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinHandle;
use writer::Writer;

const ID: &str = "C17";
pub(crate) const BUCKET: &str = "recorded";
const WRITERS: u64 = 3;
/// A lifecycle rule expires these keys at once.
const EXPIRING_PREFIX: &str = "m";
/// The operator purges this key, which the model ignores. The keys of the first writer start with it.
const PURGED_KEY: &str = "a0";
/// Separates the generators of this workload from all others.
const DICE: u64 = 0x0c17 << 48;

/// The state that the writers and the operator share.
struct Shared {
    side: Side,
    options: Options,
    recorder: Recorder,
    model: Mutex<Model>,
    /// Writers slow down, so that a restore finds both changed and unchanged keys.
    is_restoring: AtomicBool,
    is_over: AtomicBool,
}

/// The history workload of a run.
pub(crate) struct Snapshots {
    shared: Arc<Shared>,
    operator: JoinHandle<Operator>,
    writers: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<Result<others::Taken, String>>>,
}

impl Snapshots {
    /// Fills the bucket, takes a snapshot that is kept through all faults, and starts the clients.
    pub(crate) async fn start(
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            side: Side::new(world, BUCKET),
            options: options.clone(),
            recorder: recorder.clone(),
            model: Mutex::default(),
            is_restoring: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        });
        for key in ["k", "y"] {
            eventually(|| split(&shared.side, key)).await.context("cannot split the bucket")?;
        }
        let mut writers: Vec<_> = (0..WRITERS).map(|number| Writer::new(&shared, number)).collect();
        futures::future::join_all(writers.iter_mut().map(Writer::fill)).await;
        let mut operator = Operator::new(&shared);
        operator.begin().await.context("cannot start the bucket's history")?;
        let writers = writers.into_iter().map(|writer| tokio::spawn(writer.run())).collect();
        let main = (options.work.len() > 1).then_some(crate::client::BUCKET);
        let buckets = other_buckets(options).filter(|bucket| *bucket != BUCKET).chain(main);
        let others = buckets
            .map(|bucket| tokio::spawn(others::take(world.clone(), bucket, options.clone())))
            .collect();
        Ok(Self { others, shared, operator: tokio::spawn(operator.run()), writers })
    }

    /// Reads the remaining snapshots after the faults, and removes the history. Returns how much was verified.
    pub(crate) async fn check(self) -> Result<BTreeMap<String, usize>> {
        let operator = self.operator.await?;
        self.shared.is_over.store(true, Ordering::Relaxed);
        futures::future::try_join_all(self.writers).await?;
        let counts = operator.finish().await;
        let Shared { side, recorder, .. } = &*self.shared;
        recorder.took_effect(
            Part::Work(Work::History),
            counts.get(operator::RESTORES).copied().unwrap_or(0),
        );
        for taking in self.others {
            match taking.await? {
                Ok(taken) => taken.check(&side.world, recorder).await,
                Err(problem) => recorder.find(ID, problem),
            }
        }
        Ok(counts)
    }
}

pub(crate) async fn create_bucket(world: &World, options: &Options) -> Result<()> {
    let is_versioned = options.has(Feature::Versioning) || options.seed.is_multiple_of(3);
    let side = setup::create(world, BUCKET, is_versioned).await?;
    add_lifecycle_rule(&side).await.context("cannot add a lifecycle rule")
}

async fn add_lifecycle_rule(side: &Side) -> Option<()> {
    let rule = Rule {
        enabled: true,
        filter: Filter { prefix: Some(EXPIRING_PREFIX.to_owned()), ..Filter::default() },
        expiration: Some(Due::Date(0)),
        noncurrent_expiration: Some(Noncurrent { days: None, keep: None }),
        ..Rule::default()
    };
    let rules = Lifecycle { day_ms: 1000, minimum_size: None, rules: vec![rule] };
    let (name, change) = (side.bucket.clone(), SettingChange::Put(BucketSetting::Lifecycle(rules)));
    side.ask(0, |backend| async move {
        once_supported(|| backend.change_bucket_setting(&name, change.clone())).await
    })
    .await
}

/// Starts a split at `key`.
async fn split(side: &Side, key: &str) -> Option<()> {
    let at = KeyPoint::new(side.find().await?.row.bucket, key);
    ask(&side.world, 0, |client| async move { client.begin_split(&at).await }).await?.ok().map(drop)
}

//! Starts and checks the workloads that have a model of their own, in addition to the clients' history.
//!
//! Feeds, notifications, replication and snapshots cover the main bucket and the [buckets of the other workloads](other_buckets).

use crate::client::{BUCKET, lifecycle};
use crate::invariants::{c13, c14, c15, c16, c17, l1, o4};
use crate::operations::migrate::Migration;
use crate::operations::runaway::{Prepared, Runaway};
use crate::operations::storage_policy::Changes;
use crate::options::{Feature, Options, Work};
use crate::record::Recorder;
use crate::world::World;
use anyhow::Result;
use std::collections::BTreeMap;
use tokio::task::JoinHandle;

#[derive(Default)]
pub(crate) struct Models {
    readers: Vec<c13::Readers>,
    targets: Option<c14::Targets>,
    links: Option<c15::Links>,
    failovers: Option<c16::Failovers>,
    snapshots: Option<c17::Snapshots>,
    migration: Option<Migration>,
    runaway: Option<Runaway>,
    rotations: Option<JoinHandle<o4::Rotations>>,
    policy_changes: Option<JoinHandle<()>>,
}

impl Models {
    /// Runs before the first fault.
    pub(crate) async fn start(
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<Self> {
        let (mut models, has) = (Self::default(), |work| options.work.contains(&work));
        if options.has(Feature::Encryption) {
            o4::save_master_key(world).await?;
            o4::create_named_key(world).await?;
        }
        // This takes a while, so it precedes the workloads that start clients.
        let runaway = match has(Work::Runaway) {
            true => Some(Box::pin(Prepared::new(world, recorder, options)).await?),
            false => None,
        };
        if has(Work::History) {
            c17::create_bucket(world, options).await?;
        }
        if has(Work::Feed) {
            for bucket in other_buckets(options).chain([BUCKET]) {
                models.readers.push(c13::Readers::start(world, bucket, options).await?);
            }
        }
        if has(Work::Notify) {
            models.targets = Some(c14::Targets::start(world, options).await?);
        }
        if has(Work::Replicate) {
            models.links = Some(c15::Links::start(world, options).await?);
        }
        if has(Work::Migrate) {
            models.migration = Some(Migration::start(world, recorder, options).await?);
        }
        if has(Work::Failover) {
            models.failovers = Some(c16::Failovers::start(world, recorder, options).await?);
        }
        if has(Work::History) {
            models.snapshots = Some(c17::Snapshots::start(world, recorder, options).await?);
        }
        if options.has(Feature::Encryption) {
            models.rotations = Some(tokio::spawn(o4::rotate(world.clone(), options.clone())));
        }
        if options.has(Feature::Compression) || options.has(Feature::Devices) {
            models.policy_changes = Some(Changes::start(world, recorder, options).await?);
        }
        models.runaway = runaway.map(Prepared::start);
        Ok(models)
    }

    /// Runs after the last fault. Repairs the other clusters where the checks of the first depend on them.
    pub(crate) async fn recover(
        &mut self,
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<()> {
        if let Some(runaway) = &self.runaway {
            runaway.end_faults();
        }
        if let Some(changes) = self.policy_changes.take() {
            changes.await?;
        }
        if self.failovers.is_some() || self.links.is_some() {
            l1::check_ready(world, recorder, options.nodes.into()).await;
        }
        if let Some(failovers) = &mut self.failovers
            && (options.work.len() > 1 || world.had_quota())
        {
            failovers.fail_back(recorder).await?;
        }
        if let Some(links) = &mut self.links
            && options.work.iter().any(Work::has_lifecycle)
        {
            links.await_expiring(recorder, options).await?;
        }
        Ok(())
    }

    /// Runs once the cluster serves again. Returns counts of what was verified.
    pub(crate) async fn check(
        self,
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<BTreeMap<String, usize>> {
        let mut counts = BTreeMap::new();
        // This comes first, because it stops the last writers.
        if let Some(snapshots) = self.snapshots {
            counts.extend(snapshots.check().await?);
        }
        if let Some(runaway) = self.runaway {
            counts.extend(runaway.check(recorder).await?);
        }
        if let Some(rotations) = self.rotations {
            counts
                .insert("key rotations".to_owned(), rotations.await?.check(world, recorder).await);
        }
        if let Some(migration) = self.migration {
            migration.check(recorder).await;
        }
        for readers in self.readers {
            readers.check(recorder, options).await?;
        }
        if let Some(targets) = self.targets {
            targets.check(recorder, options).await;
        }
        if let Some(links) = self.links {
            links.check(recorder).await?;
        }
        if let Some(failovers) = self.failovers {
            failovers.check(recorder).await?;
        }
        Ok(counts)
    }
}

/// The buckets with lifecycle rules, locks or restores.
pub(crate) fn other_buckets(options: &Options) -> impl Iterator<Item = &'static str> {
    let all = [
        (Work::Expiry, lifecycle::EXPIRING),
        (Work::Locks, lifecycle::LOCKED),
        (Work::History, c17::BUCKET),
    ];
    all.into_iter().filter(|(work, _)| options.work.contains(work)).map(|(_, bucket)| bucket)
}

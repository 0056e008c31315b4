//! Starts and checks the workloads that have a model of their own, in addition to the clients' history.

use crate::invariants::{c13, c14, c15, c16, c17};
use crate::operations::migrate::Migration;
use crate::options::{Options, Work};
use crate::record::Recorder;
use crate::world::World;
use anyhow::Result;
use std::collections::BTreeMap;

pub(crate) struct Models {
    readers: Option<c13::Readers>,
    targets: Option<c14::Targets>,
    links: Option<c15::Links>,
    failovers: Option<c16::Failovers>,
    snapshots: Option<c17::Snapshots>,
    migration: Option<Migration>,
}

impl Models {
    /// Runs before the first fault.
    pub(crate) async fn start(
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<Self> {
        let readers = match options.work.contains(&Work::Feed) {
            true => Some(c13::Readers::start(world, options).await?),
            false => None,
        };
        let targets = match options.work.contains(&Work::Notify) {
            true => Some(c14::Targets::start(world, options).await?),
            false => None,
        };
        let links = match options.work.contains(&Work::Replicate) {
            true => Some(c15::Links::start(world, options).await?),
            false => None,
        };
        let failovers = match options.work.contains(&Work::Failover) {
            true => Some(c16::Failovers::start(world, recorder, options).await?),
            false => None,
        };
        let snapshots = match options.work.contains(&Work::History) {
            true => Some(c17::Snapshots::start(world, recorder, options).await?),
            false => None,
        };
        let migration = match options.work.contains(&Work::Migrate) {
            true => Some(Migration::start(world, recorder, options).await?),
            false => None,
        };
        Ok(Self { readers, targets, links, failovers, snapshots, migration })
    }

    /// Runs once the cluster serves again. Returns counts of what was verified.
    pub(crate) async fn check(
        self,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<BTreeMap<String, usize>> {
        let Self { readers, targets, links, failovers, snapshots, migration } = self;
        let mut deeds = BTreeMap::new();
        if let Some(readers) = readers {
            readers.check(recorder, options).await?;
        }
        if let Some(targets) = targets {
            targets.check(recorder, options).await;
        }
        if let Some(links) = links {
            links.check(recorder).await?;
        }
        if let Some(failovers) = failovers {
            failovers.check(recorder).await?;
        }
        if let Some(snapshots) = snapshots {
            deeds.extend(snapshots.check().await?);
        }
        if let Some(migration) = migration {
            migration.check(recorder).await;
        }
        Ok(deeds)
    }
}

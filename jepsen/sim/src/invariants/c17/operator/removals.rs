//! Purges a key and runs a snapshot schedule. Both delete data, so the operator's other checks show that they delete no more.

use super::super::writer::content;
use super::{BUCKET, Operator, PURGED_KEY};
use crate::client::body;
use crate::invariants::c14::eventually;
use anyhow::{Context as _, Result};
use ashlar_api::history::{PURGE, Purge, SET_SCHEDULE, ScheduleInfo, SetSchedule};
use ashlar_s3::PutObject;
use ashlar_types::{Description, VersionName, WriteCondition};
use std::sync::Arc;

/// Long enough to be stored in extents.
const PURGED_VALUE: u64 = 70_000;
/// The shortest that is allowed.
const SCHEDULE_SECONDS: u64 = 60;

impl Operator {
    pub(super) async fn write_purged_key(&self) -> Result<VersionName> {
        let (side, condition) = (&self.shared.side, WriteCondition::Always);
        let (place, description) = (side.place(PURGED_KEY), Description::default());
        let put = PutObject { place, condition, description, token: None };
        let bytes = body(&content(PURGED_VALUE));
        let written = side.ask(0, |backend| async move { backend.put(put, bytes).await }).await;
        Ok(written.context("cannot write the key to purge")?.version.unwrap_or(VersionName::Null))
    }

    /// Afterwards only the history has that version.
    pub(super) async fn delete_purged_key(&self, version: VersionName) -> Result<()> {
        let (side, place) = (&self.shared.side, self.shared.side.place(PURGED_KEY));
        let deleted = side.ask(0, |it| async move { it.delete_version(&place, version).await });
        deleted.await.map(drop).context("cannot delete the key to purge")
    }

    pub(super) async fn purge(&self) -> Result<(), String> {
        let mut request = Purge::default();
        (request.bucket, request.key) = (BUCKET.to_owned(), PURGED_KEY.to_owned());
        self.call(|api| async move { api.call(&PURGE, &request).await }).await.map(drop)
    }

    /// The first snapshot must have lost the purged key, and nothing else.
    pub(super) async fn verify_purge(&mut self) {
        let first = Arc::clone(&self.kept[0]);
        let Some(contents) = self.read(&first.name).await else { return };
        match contents.difference(&first.contents) {
            Some(difference) => self.find(format!("a purge has changed another key: {difference}")),
            None if contents.has_purged_key => self.find("a snapshot has a purged key".to_owned()),
            None => self.count("purges verified", 1),
        }
    }

    /// Starts a schedule that keeps one snapshot, and returns the name of its first.
    pub(super) async fn start_schedule(&self) -> Result<String> {
        let mut schedule = ScheduleInfo::default();
        (schedule.every_seconds, schedule.keep) = (SCHEDULE_SECONDS, 1);
        self.set_schedule(Some(schedule)).await.map_err(anyhow::Error::msg)?;
        let first = eventually(|| async { self.scheduled_snapshots().await.ok()?.pop() });
        first.await.context("the schedule takes no snapshot")
    }

    /// Waits until the schedule has replaced its first snapshot.
    pub(super) async fn verify_schedule(&mut self) {
        let Some(first) = &self.scheduled else { return };
        let replaced = || async {
            match &self.scheduled_snapshots().await?[..] {
                [only] if only != first => Ok(()),
                others => Err(format!("it has {others:?}")),
            }
        };
        if self.retry("the schedule does not replace its snapshot", replaced).await.is_some() {
            self.count("schedules verified", 1);
        }
    }

    pub(super) async fn set_schedule(&self, schedule: Option<ScheduleInfo>) -> Result<(), String> {
        let mut request = SetSchedule::default();
        (request.bucket, request.schedule, request.accept) = (BUCKET.to_owned(), schedule, true);
        self.call(|api| async move { api.call(&SET_SCHEDULE, &request).await }).await.map(drop)
    }

    async fn scheduled_snapshots(&self) -> Result<Vec<String>, String> {
        let snapshots = self.history().await?.snapshots.into_iter();
        Ok(snapshots.filter(|it| it.origin == "schedule").map(|it| it.name).collect())
    }
}

//! Carries out an operator's requests on this node, for the handlers of the admin API.

mod compat;

use crate::member::disk_intake::DiskIntake;
use crate::operator::client::Member;
use crate::operator::map_json::HexId;
use crate::operator::operations::{AttachedDisk, Replicas};
use ashlar_client::{Client, Failure};
use ashlar_control::archive::Archive;
use ashlar_control::data::audit::Auditor;
use ashlar_control::ops::bucket_profile::{self, AskProfile, ProfileReport};
use ashlar_control::ops::bucket_usage::SetQuota;
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, DisksChange, OfNode, change_disks};
use ashlar_control::ops::jobs::{self, ChangePause};
use ashlar_control::ops::meta_check::{self, RangeReport};
use ashlar_control::ops::replica_change::{ChangeReplicas, change_replicas};
use ashlar_control::ops::retention;
use ashlar_control::ops::split_range::SplitRange;
use ashlar_control::ops::status::not_answered;
use ashlar_control::overview::Overview;
use ashlar_control::worker::work::Work;
use ashlar_host::DiskUsage;
use ashlar_types::{
    Disk, DiskId, KeptFrom, KeyPoint, ObjectKey, RangeId, Refusal, RootAnswer, RootQuery,
    RootRefusal, SPLIT_APPLY_VERSION, SplitState,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tonic::Status;

/// Answers operators. Runs on every node.
pub(crate) struct OperatorService {
    pub(crate) archive: Archive,
    pub(crate) client: Client,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) intake: DiskIntake,
    /// The admin API of this node.
    pub(crate) member: Member,
    pub(crate) work: Work,
}

impl OperatorService {
    pub(crate) async fn overview(&self) -> Result<Overview, Failure> {
        let map = self.client.map_now().await?;
        let nodes = self.client.ping_nodes(&map).await;
        Ok(Overview { map, nodes })
    }

    pub(crate) async fn replicas(&self, with_leaders: bool) -> Result<Replicas, Failure> {
        let directory = self.client.replicas_now().await?;
        let mut leaders = BTreeMap::new();
        if with_leaders {
            for (node, known) in self.client.leaders_now().await {
                leaders.extend(known.leads.into_iter().map(|range| (range, node)));
            }
        }
        Ok(Replicas { directory, leaders })
    }

    pub(crate) async fn change_replicas(&self, asked: &ChangeReplicas) -> Result<(), Status> {
        let changed = change_replicas(&self.client, asked).await;
        changed.map_err(|failure| not_answered(&failure))?;
        tracing::info!(?asked, "operator changed replica placement");
        Ok(())
    }

    pub(crate) async fn verify_range(&self, range: RangeId) -> Result<RangeReport, Status> {
        let report = meta_check::verify_range(&self.client, range).await;
        let report = report.map_err(|failure| not_answered(&failure))?;
        let unknown = || Status::not_found(format!("there is no {range}: see `ashlar range ls`"));
        report.ok_or_else(unknown)
    }

    pub(crate) async fn keep_garbage(
        &self,
        since: Option<Vec<KeptFrom>>,
    ) -> Result<Vec<KeptFrom>, Status> {
        let kept = match since {
            Some(kept) => self.client.keep_garbage(kept.clone()).await.map(|()| kept),
            None => retention::keep_from_now(&self.client).await,
        };
        kept.map_err(|failure| not_answered(&failure))
    }

    pub(crate) async fn end_sparing(&self) -> Result<(), Status> {
        self.client.end_sparing().await.map_err(|failure| not_answered(&failure))?;
        tracing::info!("operator released the data retained for backups");
        Ok(())
    }

    pub(crate) async fn split_range(&self, asked: SplitRange) -> Result<RangeId, Status> {
        let at = self.split_point(asked).await?;
        // Checked before a range id is reserved.
        let state = self.client.split_state(&at).await.map_err(|failure| not_answered(&failure))?;
        can_split(&state)?;
        let child = match self.client.begin_split(&at).await {
            Ok(child) => child,
            Err(Failure::Refused(refusal)) => {
                return Err(Status::failed_precondition(refusal.to_string()));
            }
            Err(failure) => return Err(not_answered(&failure)),
        };
        tracing::info!(%child, bucket = %at.bucket, "operator started a range split");
        Ok(child)
    }

    pub(crate) async fn change_pause(&self, asked: ChangePause) -> Result<(), Status> {
        jobs::change_pause(&self.client, asked).await?;
        tracing::info!(?asked, "operator paused or resumed a job");
        Ok(())
    }

    pub(crate) async fn set_quota(
        &self,
        SetQuota { bucket, limit }: SetQuota,
    ) -> Result<(), Failure> {
        self.client.set_quota(&bucket, limit).await?;
        tracing::info!(%bucket, ?limit, "operator set a bucket quota");
        Ok(())
    }

    pub(crate) async fn bucket_profile(
        &self,
        asked: &AskProfile,
    ) -> Result<ProfileReport, Failure> {
        let report = bucket_profile::ask(&self.client, asked).await?;
        if report.done {
            let profile = report.then.map(|then| then.profile.to_string());
            tracing::info!(bucket = %asked.bucket, profile, "operator set a bucket profile");
        }
        Ok(report)
    }

    pub(crate) async fn merge_range(&self, range: RangeId) -> Result<(), Status> {
        let started = self.client.begin_merge_with_rows(range).await;
        started.map_err(|failure| merge_error(range, &failure))?;
        tracing::info!(%range, "operator started a range merge");
        Ok(())
    }

    pub(crate) async fn change_disks(&self, asked: &ChangeDisks) -> Result<DisksChange, Status> {
        if asked.step == DiskStep::Remove
            && let Err(why) = self.archive.allow_removal(&asked.disks).await
        {
            let refusals =
                vec![format!("the metadata archive has not moved yet ({why}): retry in a moment")];
            return Ok(DisksChange { refusals, ..DisksChange::default() });
        }
        let held = if asked.step == DiskStep::Lose {
            Box::pin(crate::operator::last_shards::refusal(&self.client, &asked.disks)).await
        } else {
            retention::removal_refusal(&self.client, asked).await
        };
        if let Some(refusal) =
            held.map_err(|failure| Status::failed_precondition(failure.to_string()))?
        {
            return Ok(DisksChange { refusals: vec![refusal], ..DisksChange::default() });
        }
        let cluster = OfNode { client: &self.client, auditor: &self.auditor };
        let change = match crate::operator::detach::refusals(&self.client, &self.auditor, asked)
            .await
        {
            Ok(refusals) if refusals.is_empty() => change_disks(&cluster, asked).await,
            refused => refused.map(|refusals| DisksChange { refusals, ..DisksChange::default() }),
        };
        // Not `unavailable`: a broken connection has that code, and means that the outcome is
        // unknown.
        let change = change.map_err(|failure| Status::failed_precondition(failure.to_string()))?;
        if change.done || !change.changed.is_empty() || !change.unknown.is_empty() {
            let DisksChange { done, changed, unknown, .. } = &change;
            tracing::info!(step = ?asked.step, disks = ?asked.disks, done, ?changed, ?unknown, "operator changed disk states");
        }
        Ok(change)
    }

    pub(crate) async fn attach_disk(
        &self,
        directory: &str,
        replaces: Option<DiskId>,
        dry_run: bool,
    ) -> Result<AttachedDisk, Status> {
        let directory = Path::new(directory);
        if dry_run {
            let DiskUsage { total_bytes, free_bytes } = self.intake.offered(directory).await?;
            return Ok(AttachedDisk { disk: None, capacity_bytes: total_bytes, free_bytes });
        }
        let Disk { id, capacity_bytes, .. } = self.intake.take_in(directory, replaces).await?;
        Ok(AttachedDisk { disk: Some(HexId(id)), capacity_bytes, free_bytes: 0 })
    }

    async fn split_point(&self, asked: SplitRange) -> Result<KeyPoint, Status> {
        let unavailable = |failure: Failure| not_answered(&failure);
        match asked {
            SplitRange::Middle(id) => {
                let ranges = self.client.ranges_now().await.map_err(unavailable)?;
                let range = ranges.into_iter().find(|range| range.id == id);
                let range = range.ok_or_else(|| {
                    Status::not_found(format!("there is no {id}: see `ashlar range ls`"))
                })?;
                let middle = self.client.middle_of_range(&range.interval.start).await;
                let few = || {
                    Status::failed_precondition(format!(
                        "cannot split {id}: it has fewer than two objects"
                    ))
                };
                middle.map_err(unavailable)?.ok_or_else(few)
            }
            SplitRange::Before { bucket, key } => {
                let key = ObjectKey::parse(&key)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                let query = RootQuery::Bucket(bucket.clone());
                match self.client.root_query(query).await.map_err(unavailable)? {
                    RootAnswer::Bucket(Some(found)) => {
                        Ok(KeyPoint::new(found.row.bucket, key.as_str()))
                    }
                    _ => Err(Status::not_found(format!(
                        "there is no bucket {bucket}: see `ashlar bucket ls`"
                    ))),
                }
            }
        }
    }
}

/// A range whose apply version predates splits would refuse without giving a reason.
fn can_split(state: &SplitState) -> Result<(), Status> {
    if state.is_supported() {
        return Ok(());
    }
    let found = state.apply_version;
    Err(Status::failed_precondition(format!(
        "the range uses apply version {found}, splits need {SPLIT_APPLY_VERSION}: upgrade all nodes first"
    )))
}

fn merge_error(range: RangeId, failure: &Failure) -> Status {
    Status::failed_precondition(match failure {
        Failure::Root(RootRefusal::NoSuchRange) if range == RangeId::ROOT => {
            "the root range cannot be merged: choose another from `ashlar range ls`".to_owned()
        }
        Failure::Root(RootRefusal::NoSuchRange) => {
            format!("{range} does not exist or has already been merged: see `ashlar range ls`")
        }
        Failure::Refused(Refusal::NotNeighbours) => format!(
            "{range} has no preceding range to merge into: if it is the first range, merge the next one instead; otherwise retry when the current split or merge has finished"
        ),
        Failure::Refused(refusal @ Refusal::HasEvents) => format!(
            "{refusal}: retry once it has had no writes for the feed's retention period, which `ashlar bucket feed BUCKET --keep DURATION` sets"
        ),
        Failure::Refused(refusal) => refusal.to_string(),
        _ => return not_answered(failure),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_that_applies_by_a_version_without_splits_is_not_split() {
        let state = |apply_version| SplitState { apply_version, ..SplitState::default() };
        assert!(can_split(&state(SPLIT_APPLY_VERSION)).is_ok());
        let status = can_split(&state(1)).expect_err("an old range");
        assert_eq!(status.code(), tonic::Code::FailedPrecondition);
        assert_eq!(
            status.message(),
            "the range uses apply version 1, splits need 2: upgrade all nodes first"
        );
    }
}

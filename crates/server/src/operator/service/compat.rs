//! The released gRPC calls, as adapters over [`OperatorService`]. Add none: declare an admin operation instead.
//!
//! Current nodes still use `Audit` and `Jobs` to collect each other's reports.

use crate::member::disk_intake::DiskIntake;
use crate::operator::map_json::HexId;
use crate::operator::operations::AttachedDisk;
use crate::operator::service::OperatorService;
use ashlar_api::Empty;
use ashlar_api::metadata::RELEASE_SNAPSHOT;
use ashlar_client::Client;
use ashlar_control::ops::status::not_answered;
use ashlar_control::ops::{bucket_usage, jobs, meta_check};
use ashlar_control::overview::Overview;
use ashlar_types::{RangeId, RootAnswer, Versioned, decode, encode};
use ashlar_wire::proto::operator_server::Operator;
use ashlar_wire::proto::replacements_server::Replacements;
use ashlar_wire::proto::{
    AddDiskReply, AddDiskRequest, AddReplacementRequest, ApplyVersionsReply, ApplyVersionsRequest,
    AuditReply, AuditRequest, BucketProfileReply, BucketProfileRequest, BucketsReply,
    BucketsRequest, ChangeDisksReply, ChangeDisksRequest, ChangePauseReply, ChangePauseRequest,
    ChangeReplicasReply, ChangeReplicasRequest, EndSparingReply, EndSparingRequest, JobsReply,
    JobsRequest, KeepGarbageReply, KeepGarbageRequest, MergeRangeReply, MergeRangeRequest,
    OverviewReply, OverviewRequest, RangeLeader, ReplicasReply, ReplicasRequest, SetQuotaReply,
    SetQuotaRequest, SplitRangeReply, SplitRangeRequest, VerifyRangeReply, VerifyRangeRequest,
};
use std::time::Duration;
use tonic::{Request, Response, Status};

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn overview(&self, _: Request<OverviewRequest>) -> Reply<OverviewReply> {
        let Overview { map, nodes } =
            self.overview().await.map_err(|failure| not_answered(&failure))?;
        Ok(Response::new(OverviewReply { map: encode(&map).into(), nodes }))
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Reply<AuditReply> {
        let AuditRequest { age_ms_max, own } = request.into_inner();
        let (report, fingerprint) = if own {
            self.auditor.report_and_fingerprint().unzip()
        } else {
            let recent = self.auditor.recent(Duration::from_millis(age_ms_max)).await;
            (Some(recent.map_err(|error| Status::unavailable(format!("{error:#}")))?), None)
        };
        let report = report.map(|report| encode(&report).into()).unwrap_or_default();
        let mut response = Response::new(AuditReply { report });
        if let Some(fingerprint) = fingerprint {
            response.metadata_mut().insert(Client::AUDIT_FINGERPRINT_HEADER, fingerprint.into());
        }
        Ok(response)
    }

    async fn replicas(&self, request: Request<ReplicasRequest>) -> Reply<ReplicasReply> {
        let replicas = self.replicas(request.into_inner().leaders).await;
        let replicas = replicas.map_err(|failure| not_answered(&failure))?;
        let leaders = replicas
            .leaders
            .iter()
            .map(|(range, node)| RangeLeader { range: range.0, node: node.0 })
            .collect();
        let answer = encode(&RootAnswer::Replicas(replicas.directory)).into();
        Ok(Response::new(ReplicasReply { answer, leaders }))
    }

    async fn change_replicas(
        &self,
        request: Request<ChangeReplicasRequest>,
    ) -> Reply<ChangeReplicasReply> {
        self.change_replicas(&decoded(&request.into_inner().body)?).await?;
        Ok(Response::new(ChangeReplicasReply {}))
    }

    async fn verify_range(&self, request: Request<VerifyRangeRequest>) -> Reply<VerifyRangeReply> {
        let report = self.verify_range(RangeId(request.into_inner().range)).await?;
        Ok(Response::new(VerifyRangeReply { body: encode(&report).into() }))
    }

    async fn apply_versions(&self, _: Request<ApplyVersionsRequest>) -> Reply<ApplyVersionsReply> {
        let report = meta_check::versions(&self.client).await;
        let report = report.map_err(|failure| not_answered(&failure))?;
        Ok(Response::new(ApplyVersionsReply { body: encode(&report).into() }))
    }

    async fn keep_garbage(&self, request: Request<KeepGarbageRequest>) -> Reply<KeepGarbageReply> {
        let body = request.into_inner().body;
        let since = if body.is_empty() {
            None
        } else {
            let Ok(RootAnswer::KeptGarbage(kept)) = decode(&body) else {
                return Err(Status::invalid_argument(
                    "cannot decode the garbage retention request",
                ));
            };
            Some(kept)
        };
        let kept = self.keep_garbage(since).await?;
        let body = encode(&RootAnswer::KeptGarbage(kept)).into();
        Ok(Response::new(KeepGarbageReply { body }))
    }

    async fn end_sparing(&self, _: Request<EndSparingRequest>) -> Reply<EndSparingReply> {
        // The admin operation also checks and updates the nodes' copies of the holds.
        match self.member.api().call(&RELEASE_SNAPSHOT, &Empty {}).await {
            Ok(Empty {}) => Ok(Response::new(EndSparingReply {})),
            Err(error) if error.status == 409 => Err(Status::failed_precondition(error.message)),
            Err(error) => Err(Status::unavailable(error.message)),
        }
    }

    async fn split_range(&self, request: Request<SplitRangeRequest>) -> Reply<SplitRangeReply> {
        let child = self.split_range(decoded(&request.into_inner().body)?).await?;
        Ok(Response::new(SplitRangeReply { child: child.0 }))
    }

    async fn jobs(&self, request: Request<JobsRequest>) -> Reply<JobsReply> {
        let DiskIntake { node, data, .. } = &self.intake;
        let body = match request.into_inner().own {
            true => jobs::own(*node, &self.work, data.as_deref(), &self.auditor),
            false => {
                let report = jobs::gather(&self.client).await;
                encode(&report.map_err(|failure| not_answered(&failure))?)
            }
        };
        Ok(Response::new(JobsReply { body: body.into() }))
    }

    async fn change_pause(&self, request: Request<ChangePauseRequest>) -> Reply<ChangePauseReply> {
        self.change_pause(decoded(&request.into_inner().body)?).await?;
        Ok(Response::new(ChangePauseReply {}))
    }

    async fn buckets(&self, _: Request<BucketsRequest>) -> Reply<BucketsReply> {
        let report = bucket_usage::buckets(&self.client).await;
        let report = report.map_err(|failure| not_answered(&failure))?;
        Ok(Response::new(BucketsReply { body: encode(&report).into() }))
    }

    async fn set_quota(&self, request: Request<SetQuotaRequest>) -> Reply<SetQuotaReply> {
        let set = self.set_quota(decoded(&request.into_inner().body)?).await;
        set.map_err(|failure| not_answered(&failure))?;
        Ok(Response::new(SetQuotaReply {}))
    }

    async fn bucket_profile(
        &self,
        request: Request<BucketProfileRequest>,
    ) -> Reply<BucketProfileReply> {
        let report = self.bucket_profile(&decoded(&request.into_inner().body)?).await;
        let report = report.map_err(|failure| not_answered(&failure))?;
        Ok(Response::new(BucketProfileReply { body: encode(&report).into() }))
    }

    async fn merge_range(&self, request: Request<MergeRangeRequest>) -> Reply<MergeRangeReply> {
        self.merge_range(RangeId(request.into_inner().range)).await?;
        Ok(Response::new(MergeRangeReply {}))
    }

    async fn change_disks(&self, request: Request<ChangeDisksRequest>) -> Reply<ChangeDisksReply> {
        let report = self.change_disks(&decoded(&request.into_inner().body)?).await?;
        Ok(Response::new(ChangeDisksReply { body: encode(&report).into() }))
    }

    async fn add_disk(&self, request: Request<AddDiskRequest>) -> Reply<AddDiskReply> {
        let AddDiskRequest { directory, dry_run } = request.into_inner();
        Ok(added(&self.attach_disk(&directory, None, dry_run).await?))
    }
}

#[tonic::async_trait]
impl Replacements for OperatorService {
    async fn add_replacement(
        &self,
        request: Request<AddReplacementRequest>,
    ) -> Reply<AddDiskReply> {
        let AddReplacementRequest { directory, old_disk } = request.into_inner();
        let old = HexId::from_bytes(&old_disk)
            .ok_or_else(|| Status::invalid_argument("a disk ID has 16 bytes"))?;
        Ok(added(&self.attach_disk(&directory, Some(old.0), false).await?))
    }
}

fn decoded<T: Versioned>(body: &[u8]) -> Result<T, Status> {
    decode(body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn added(
    &AttachedDisk { disk, capacity_bytes, free_bytes }: &AttachedDisk,
) -> Response<AddDiskReply> {
    let disk = disk.map(HexId::to_bytes).unwrap_or_default();
    Response::new(AddDiskReply { disk, capacity_bytes, free_bytes })
}

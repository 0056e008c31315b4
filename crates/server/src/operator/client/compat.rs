//! The gRPC calls of version 0.1.0. They reach a node that lacks the JSON operation during a rolling upgrade, and serve
//! the released methods that return binary reports.

use crate::operator::client::{CHANGE, Kind, Member, READ, SCAN, SLOW_CHANGE, SLOW_READ};
use crate::operator::link::{Link, error_of};
use crate::operator::map_json::HexId;
use crate::operator::operations::{AttachDisk, AttachedDisk, Replicas};
use anyhow::{Context, Result, bail};
use ashlar_api::ApiError;
use ashlar_control::data::audit::AuditReport;
use ashlar_control::ops::bucket_profile::{AskProfile, ProfileReport};
use ashlar_control::ops::bucket_usage::{BucketsReport, SetQuota};
use ashlar_control::ops::disk_change::{ChangeDisks, DisksChange};
use ashlar_control::ops::jobs::{ChangePause, JobsReport};
use ashlar_control::ops::meta_check::{RangeReport, VersionsReport};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_control::ops::split_range::SplitRange;
use ashlar_control::overview::Overview;
use ashlar_types::{KeptFrom, NodeId, RangeId, RootAnswer, Versioned, decode, encode};
use ashlar_wire::proto::membership_client::MembershipClient;
use ashlar_wire::proto::operator_client::OperatorClient;
use ashlar_wire::proto::replacements_client::ReplacementsClient;
use ashlar_wire::proto::{
    AddDiskReply, AddDiskRequest, AddReplacementRequest, ApplyVersionsRequest, AuditRequest,
    BucketProfileRequest, BucketsRequest, ChangeDisksRequest, ChangePauseRequest,
    ChangeReplicasRequest, EndSparingRequest, IssueTokenRequest, JobsRequest, KeepGarbageRequest,
    MergeRangeRequest, OverviewRequest, ReplicasRequest, SetQuotaRequest, SplitRangeRequest,
    VerifyRangeRequest,
};
use tonic::{Code, Response, Status};

/// A map with very many groups exceeds the default message size.
const ANSWER_BYTES_MAX: usize = 256 << 20;

const UNDECODABLE: &str = "cannot decode the node's response: use a CLI of the same release";

impl Member {
    /// The report behind [`Self::verify_replicas`].
    pub async fn verify_range(&self, range: RangeId) -> Result<RangeReport> {
        let mut client = self.operator();
        let call = client.verify_range(VerifyRangeRequest { range: range.0 });
        decoded(&self.rpc(SCAN, call).await?.body)
    }

    /// The report behind [`Self::versions`].
    pub async fn apply_versions(&self) -> Result<VersionsReport> {
        let mut client = self.operator();
        let call = client.apply_versions(ApplyVersionsRequest {});
        decoded(&self.rpc(SLOW_READ, call).await?.body)
    }

    /// The report behind [`Self::list_buckets`].
    pub async fn buckets(&self) -> Result<BucketsReport> {
        let mut client = self.operator();
        let call = client.buckets(BucketsRequest {});
        decoded(&self.rpc(SLOW_READ, call).await?.body)
    }

    /// The report behind [`Self::list_jobs`].
    pub async fn jobs(&self) -> Result<JobsReport> {
        let mut client = self.operator();
        let call = client.jobs(JobsRequest { own: false });
        decoded(&self.rpc(READ, call).await?.body)
    }

    pub(super) async fn rpc_keep_garbage(
        &self,
        instead: Option<Vec<KeptFrom>>,
    ) -> Result<Vec<KeptFrom>> {
        let body = instead.map(|kept| encode(&RootAnswer::KeptGarbage(kept)).into());
        let mut member = self.operator();
        let call = member.keep_garbage(KeepGarbageRequest { body: body.unwrap_or_default() });
        match decode(&self.rpc(SLOW_READ, call).await?.body) {
            Ok(RootAnswer::KeptGarbage(kept)) => Ok(kept),
            _ => bail!(UNDECODABLE),
        }
    }

    /// Issues a join token. Works only on the internal port.
    pub(crate) async fn issue_token(&self, valid_seconds: u64) -> Result<String> {
        let mut member = MembershipClient::new(self.link());
        Ok(self.rpc(READ, member.issue_token(IssueTokenRequest { valid_seconds })).await?.token)
    }

    pub(super) async fn rpc_overview(&self) -> Result<Overview> {
        let mut client = self.operator();
        let call = client.overview(OverviewRequest {});
        let reply = self.rpc(READ, call).await?;
        Ok(Overview { map: decoded(&reply.map)?, nodes: reply.nodes })
    }

    pub(super) async fn rpc_audit(&self, age_ms_max: u64) -> Result<AuditReport> {
        let mut client = self.operator();
        let call = client.audit(AuditRequest { age_ms_max, own: false });
        decoded(&self.rpc(SCAN, call).await?.report)
    }

    pub(super) async fn rpc_replicas(&self, leaders: bool) -> Result<Replicas> {
        let mut client = self.operator();
        let call = client.replicas(ReplicasRequest { leaders });
        let reply = self.rpc(READ, call).await?;
        let RootAnswer::Replicas(directory) = decoded(&reply.answer)? else { bail!(UNDECODABLE) };
        let led = reply.leaders.iter().map(|led| (RangeId(led.range), NodeId(led.node)));
        Ok(Replicas { directory, leaders: led.collect() }.without_merged())
    }

    pub(super) async fn rpc_change_replicas(&self, change: &ChangeReplicas) -> Result<()> {
        let mut client = self.operator();
        let call = client.change_replicas(ChangeReplicasRequest { body: encode(change).into() });
        self.rpc(CHANGE, call).await.map(drop)
    }

    pub(super) async fn rpc_end_sparing(&self) -> Result<()> {
        let mut client = self.operator();
        let call = client.end_sparing(EndSparingRequest {});
        self.rpc(CHANGE, call).await.map(drop)
    }

    pub(super) async fn rpc_split_range(&self, split: &SplitRange) -> Result<RangeId> {
        let mut client = self.operator();
        let call = client.split_range(SplitRangeRequest { body: encode(split).into() });
        Ok(RangeId(self.rpc(READ, call).await?.child))
    }

    pub(super) async fn rpc_merge_range(&self, range: RangeId) -> Result<()> {
        let mut client = self.operator();
        let call = client.merge_range(MergeRangeRequest { range: range.0 });
        self.rpc(CHANGE, call).await.map(drop)
    }

    pub(super) async fn rpc_change_pause(&self, change: &ChangePause) -> Result<()> {
        let mut client = self.operator();
        let call = client.change_pause(ChangePauseRequest { body: encode(change).into() });
        self.rpc(CHANGE, call).await.map(drop)
    }

    pub(super) async fn rpc_set_quota(&self, quota: &SetQuota) -> Result<()> {
        let mut client = self.operator();
        let call = client.set_quota(SetQuotaRequest { body: encode(quota).into() });
        self.rpc(SLOW_CHANGE, call).await.map(drop)
    }

    pub(super) async fn rpc_bucket_profile(
        &self,
        kind: Kind,
        asked: &AskProfile,
    ) -> Result<ProfileReport> {
        let mut client = self.operator();
        let call = client.bucket_profile(BucketProfileRequest { body: encode(asked).into() });
        decoded(&self.rpc(kind, call).await?.body)
            .map_err(|error| self.explain(kind, ApiError::unknown(error)))
    }

    pub(super) async fn rpc_change_disks(
        &self,
        kind: Kind,
        change: &ChangeDisks,
    ) -> Result<DisksChange> {
        let mut client = self.operator();
        let call = client.change_disks(ChangeDisksRequest { body: encode(change).into() });
        decoded(&self.rpc(kind, call).await?.body)
            .map_err(|error| self.explain(kind, ApiError::unknown(error)))
    }

    pub(super) async fn rpc_attach_disk(
        &self,
        kind: Kind,
        request: AttachDisk,
    ) -> Result<AttachedDisk> {
        let AttachDisk { directory, replaces, dry_run, .. } = request;
        let attached = |AddDiskReply { disk, capacity_bytes, free_bytes }| AttachedDisk {
            disk: HexId::from_bytes(&disk),
            capacity_bytes,
            free_bytes,
        };
        if let Some(old) = replaces.filter(|_| !dry_run) {
            let request =
                AddReplacementRequest { directory: directory.clone(), old_disk: old.to_bytes() };
            let mut client = ReplacementsClient::new(self.link());
            match self.rpc(kind, client.add_replacement(request)).await {
                Err(error) if error.downcast_ref().is_some_and(ApiError::is_unsupported) => {}
                reply => return reply.map(attached),
            }
        }
        let mut client = self.operator();
        self.rpc(kind, client.add_disk(AddDiskRequest { directory, dry_run })).await.map(attached)
    }

    fn operator(&self) -> OperatorClient<Link> {
        OperatorClient::new(self.link()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    async fn rpc<T>(
        &self,
        kind: Kind,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T> {
        let reply = self.within(kind, Box::pin(call)).await?;
        reply
            .map(Response::into_inner)
            .map_err(|status| self.explain(kind, error_of(status.code(), said(&status))))
    }
}

fn decoded<T: Versioned>(body: &[u8]) -> Result<T> {
    decode(body).context(UNDECODABLE)
}

/// The member's error message. A member that lacks the RPC sends none.
fn said(status: &Status) -> &str {
    match status.code() {
        Code::Unimplemented => "the node's release does not support this request: upgrade it first",
        _ => status.message(),
    }
}

//! The calls of the audit, which compares the extents that ranges reference with the shards that
//! disks hold.
//!
//! They list open sessions, fence ended ones, read the inventories of ranges and disks, and report
//! lost shards and orphans. Nothing is decided here: each range validates the reports that it
//! receives.

use crate::metadata::fan_out::WINDOW_RANGES;
use crate::{Client, Failure};
use ashlar_types::{
    ClusterMap, DiskAnswer, DiskQuery, Interval, InventoryEntry, InventoryPosition, KeptFrom,
    KeyPoint, LivingSession, MarkLost, NodeId, Orphan, RESTORE_APPLY_VERSION, RangeAnswer,
    RangeDescriptor, RangeOp, RangeQuery, Refusal, RootAnswer, RootOp, RootQuery, SessionId,
    decode, encode,
};
use ashlar_wire::Class;
use ashlar_wire::proto::audit_work_client::AuditWorkClient;
use ashlar_wire::proto::data_client::DataClient;
use ashlar_wire::proto::gateway_client::GatewayClient;
use ashlar_wire::proto::operator_client::OperatorClient;
use ashlar_wire::proto::{AuditMessage, AuditRequest, InventoryRequest, SessionsRequest};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a gateway's list of sessions, and for a stored audit report.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a data node to scan the index of a disk.
const DISK_QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The digests of a large disk exceed tonic's default limit of 4 MiB.
const DISK_ANSWER_BYTES_MAX: usize = 256 << 20;

/// A batch may have to wait for disks that time out.
const SCAN_TIMEOUT: Duration = Duration::from_secs(180);

/// A method of the `AuditWork` service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditCall {
    /// Checks one batch of references.
    Scan,
    /// Lists, marks or sweeps the shards of one disk.
    Census,
    /// Stores the progress of an audit.
    Checkpoint,
}

/// The sessions that the root has recorded as open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivingSessions {
    /// Every session opened before this read has a lower id.
    pub floor: SessionId,
    /// The open sessions, sorted by id.
    pub sessions: Vec<LivingSession>,
}

/// A gateway's report of the sessions that it uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionsInUse {
    /// The incarnation of the node.
    pub incarnation: u64,
    /// The sessions that may still send commands.
    pub sessions: Vec<SessionId>,
    /// Whether a session is being opened. If so, any unlisted session may also be in use.
    pub opening: bool,
}

/// A range's response to a report of lost shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossAnswer {
    /// The shards are now recorded as missing, and await repair.
    Missing,
    /// The extent is unchanged, but too few shards remain to rebuild it.
    TooFewLeft,
    /// The extent has been freed or changed since it was listed, so the shards may have been
    /// deleted legitimately.
    Changed,
}

/// A page of the extents that a range references.
#[derive(Debug, Clone)]
pub struct InventoryPage {
    /// The range, as it was when the page was read.
    pub range: Arc<RangeDescriptor>,
    /// The entries of this page.
    pub entries: Vec<InventoryEntry>,
    /// The start of the next page; `None` at the end of the range.
    pub next: Option<InventoryPosition>,
}

impl Client {
    /// The response header for [`Self::last_audit_of`]. It is outside the report so that older releases can still decode that.
    pub const AUDIT_FINGERPRINT_HEADER: &str = "ashlar-audit-fingerprint";

    /// The limit on messages of the `AuditWork` service.
    pub const AUDIT_MESSAGE_BYTES_MAX: usize = DISK_ANSWER_BYTES_MAX;

    /// Calls the `AuditWork` service of a node. `None`: its release has no such service.
    pub async fn audit_call(
        &self,
        address: &str,
        call: AuditCall,
        body: Vec<u8>,
    ) -> Result<Option<Bytes>, String> {
        let mut node = AuditWorkClient::new(self.0.dialer.channel(address, Class::Bulk))
            .max_decoding_message_size(Self::AUDIT_MESSAGE_BYTES_MAX);
        let (clock, request) = (&self.0.host.clock, AuditMessage { body: body.into() });
        let response = match call {
            AuditCall::Scan => clock.timeout(SCAN_TIMEOUT, node.scan(request)).await,
            AuditCall::Census => clock.timeout(DISK_QUERY_TIMEOUT, node.census(request)).await,
            AuditCall::Checkpoint => {
                clock.timeout(DISK_QUERY_TIMEOUT, node.checkpoint(request)).await
            }
        };
        match response.map_err(|late| late.to_string())? {
            Ok(reply) => Ok(Some(reply.into_inner().body)),
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status.message().to_owned()),
        }
    }

    /// The sessions that are open.
    pub async fn living_sessions(&self) -> Result<LivingSessions, Failure> {
        match self.root_query(RootQuery::LivingSessions).await? {
            RootAnswer::LivingSessions { floor, sessions } => {
                Ok(LivingSessions { floor, sessions })
            }
            _ => Err(Failure::other_answer("the open sessions")),
        }
    }

    /// Extents of sessions below the returned id must not be collected. The cluster was restored
    /// from a backup, which may lack the metadata that referenced them.
    pub async fn spared(&self) -> Result<SessionId, Failure> {
        // An older root cannot store this, and its leader may not support the query.
        if self.apply_versions().await?.root < RESTORE_APPLY_VERSION {
            return Ok(SessionId(0));
        }
        match self.root_query(RootQuery::Spared).await? {
            RootAnswer::Spared(below) => Ok(below),
            _ => Err(Failure::other_answer("the audit exemptions")),
        }
    }

    /// The garbage that must stay on the disks for a backup. Call this after reading the garbage
    /// queues: the entries read were then freed before any backup that the result does not cover.
    pub async fn kept_garbage(&self) -> Result<Vec<KeptFrom>, Failure> {
        if self.apply_versions().await?.root < RESTORE_APPLY_VERSION {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::KeptGarbage).await? {
            RootAnswer::KeptGarbage(kept) => Ok(kept),
            _ => Err(Failure::other_answer("the garbage retention state")),
        }
    }

    /// The current generation of each range. Garbage up to these generations was freed before any
    /// backup that starts after this call.
    pub async fn freed_so_far(&self) -> Result<Vec<KeptFrom>, Failure> {
        let reads = self.ranges_now().await?.into_iter().map(|range| async move {
            let at = range.interval.start;
            let generation = self.garbage(&at, None, 1).await?.generation;
            Ok(KeptFrom { at, generation })
        });
        futures::stream::iter(reads).buffered(WINDOW_RANGES).try_collect().await
    }

    /// Replaces the positions from which garbage is retained for a backup.
    pub async fn keep_garbage(&self, kept: Vec<KeptFrom>) -> Result<(), Failure> {
        self.root(RootOp::KeepGarbage(kept)).await.map(drop)
    }

    /// Ends the protection after a restore: audits may collect the spared extents, and ranges may
    /// delete their garbage.
    pub async fn end_sparing(&self) -> Result<(), Failure> {
        self.root(RootOp::EndSparing).await.map(drop)
    }

    /// Ends a session. Idempotent.
    pub async fn end_session(&self, session: SessionId) -> Result<(), Failure> {
        self.root(RootOp::EndSession { session }).await.map(drop)
    }

    /// The sessions that this client uses, and whether it is opening one. Otherwise, a session of
    /// this client that was open before the call and is not listed will never be used again.
    pub fn sessions_in_use(&self) -> (Vec<SessionId>, bool) {
        self.0.sessions_in_use()
    }

    /// Requests a gateway's sessions.
    pub async fn sessions_of(&self, address: &str) -> Result<SessionsInUse, String> {
        let mut gateway = GatewayClient::new(self.0.dialer.channel(address, Class::Metadata));
        let asked = gateway.sessions(SessionsRequest {});
        let answer = self.0.host.clock.timeout(SESSIONS_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        let reply = reply.into_inner();
        Ok(SessionsInUse {
            incarnation: reply.incarnation,
            sessions: reply.sessions.into_iter().map(SessionId).collect(),
            opening: reply.opening,
        })
    }

    /// Makes every range reject the sessions below the floor that are not open, with one log entry
    /// per range. After an error, some ranges may not have applied it.
    pub async fn fence_sessions(&self, living: &LivingSessions) -> Result<(), Failure> {
        let listed: Vec<SessionId> = living.sessions.iter().map(|session| session.id).collect();
        let op = RangeOp::RaiseSessionFloor { floor: living.floor, living: listed };
        let all = Interval { start: KeyPoint::least(), end: None };
        self.0.execute_everywhere(&all, |_| op.clone()).await
    }

    /// A page of the extents referenced by the range that holds `at`.
    pub async fn inventory(
        &self,
        at: &KeyPoint,
        after: Option<InventoryPosition>,
        limit: u32,
    ) -> Result<InventoryPage, Failure> {
        match self.0.query(at, RangeQuery::Inventory { after, limit }).await? {
            (RangeAnswer::Inventory { entries, next }, range) => {
                Ok(InventoryPage { range, entries, next })
            }
            _ => Err(Failure::other_answer("a page of referenced extents")),
        }
    }

    /// Queries a data node about the shards on one of its disks.
    pub async fn ask_disk(
        &self,
        map: &ClusterMap,
        node: NodeId,
        query: &DiskQuery,
    ) -> Result<DiskAnswer, String> {
        let address = map.nodes.get(&node).map(|node| node.address.as_str());
        let address = address.ok_or_else(|| format!("{node} is not in the cluster map"))?;
        let mut data = DataClient::new(self.0.dialer.channel(address, Class::Bulk))
            .max_decoding_message_size(DISK_ANSWER_BYTES_MAX)
            .max_encoding_message_size(DISK_ANSWER_BYTES_MAX);
        let asked = data.inventory(InventoryRequest { body: encode(query).into() });
        let answer = self.0.host.clock.timeout(DISK_QUERY_TIMEOUT, asked).await;
        let reply = answer
            .map_err(|late| late.to_string())?
            .map_err(|status| status.message().to_owned())?;
        decode(&reply.into_inner().body).map_err(|error| error.to_string())
    }

    /// Reports lost shards of an extent to the range that references it.
    pub async fn mark_lost(&self, lost: MarkLost) -> Result<LossAnswer, Failure> {
        let at = lost.owner.at().clone();
        match self.0.execute_idempotent(&at, RangeOp::MarkLost(Box::new(lost))).await {
            Ok(_) => Ok(LossAnswer::Missing),
            Err(Failure::Refused(Refusal::TooFewLeft)) => Ok(LossAnswer::TooFewLeft),
            Err(Failure::Refused(Refusal::ExtentChanged)) => Ok(LossAnswer::Changed),
            Err(failure) => Err(failure),
        }
    }

    /// Adds unreferenced extents to the garbage queue of the range that holds `at`.
    pub async fn queue_orphans(&self, at: &KeyPoint, orphans: Vec<Orphan>) -> Result<(), Failure> {
        self.0.execute_idempotent(at, RangeOp::QueueOrphans { orphans }).await.map(drop)
    }

    /// The encoded report of another node's last audit; `None` if it has run none.
    pub async fn audit_report_of(&self, address: &str) -> Result<Option<Bytes>, String> {
        Ok(self.last_audit_of(address).await?.map(|(report, _)| report))
    }

    /// As [`Self::audit_report_of`], with the fingerprint of the cluster state that the report describes. Older releases send none.
    pub async fn last_audit_of(
        &self,
        address: &str,
    ) -> Result<Option<(Bytes, Option<u64>)>, String> {
        let mut other = OperatorClient::new(self.0.dialer.channel(address, Class::Metadata))
            .max_decoding_message_size(DISK_ANSWER_BYTES_MAX);
        let asked = other.audit(AuditRequest { age_ms_max: 0, own: true });
        let answer = self.0.host.clock.timeout(SESSIONS_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        let header = reply.metadata().get(Self::AUDIT_FINGERPRINT_HEADER);
        let fingerprint = header.and_then(|value| value.to_str().ok()?.parse().ok());
        let report = reply.into_inner().report;
        Ok((!report.is_empty()).then_some((report, fingerprint)))
    }
}

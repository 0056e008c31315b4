//! Calls a member's admin operations with the cluster's own types.

mod compat;

use crate::config::NodeConfig;
use crate::identity::NodeDir;
use crate::operator::link::Link;
use crate::operator::map_json::HexId;
use crate::operator::operations::{
    ATTACH_DISK, AUDIT_REPORT, AttachDisk, AttachedDisk, AuditAge, CHANGE_DISKS, CHANGE_REPLICAS,
    CLUSTER_MAP, DisksStep, GET_PROFILE_REPORT, LIST_REPLICAS, Leaders, ListReplicas,
    RETAIN_DELETED, ReplicaStep, Replicas, Report, RetainDeleted, SET_PROFILE_REPORT,
    parse_retention_token, retention_token,
};
use crate::operator::operations::{CheckStop, STOP_REPORT, StopReport};
use crate::operator::transport::{LocalPort, PeerTransport};
use crate::operator::views;
use crate::sealed::is_sealed;
use anyhow::{Context, Result, bail};
use ashlar_api::buckets::{
    BucketDetails, BucketInfo, LIST_BUCKET_DETAILS, SET_QUOTA, SelectBucket, SetBucketProfile,
    SetBucketQuota,
};
use ashlar_api::jobs::{Jobs, LIST_JOBS, PAUSE_JOBS, PauseJobs, RESUME_JOBS, ResumeJobs};
use ashlar_api::metadata::{
    MERGE_RANGE, RELEASE_SNAPSHOT, ReplicaInfo, SPLIT_RANGE, SelectRange, SplitAt, VERIFY_RANGE,
    VERSIONS, Versions,
};
use ashlar_api::topology::{ISSUE_JOIN_TOKEN, IssueJoinToken};
use ashlar_api::{ApiClient, ApiError, Empty, Operation, WAIT_MAX, Waiting};
use ashlar_control::data::audit::AuditReport;
use ashlar_control::ops::bucket_profile::{AskProfile, ProfileReport, ProfileWish};
use ashlar_control::ops::bucket_usage::SetQuota;
use ashlar_control::ops::disk_change::{ChangeDisks, DisksChange};
use ashlar_control::ops::jobs::ChangePause;
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_control::ops::split_range::SplitRange;
use ashlar_control::overview::Overview;
use ashlar_host::{DiskUsage, Host};
use ashlar_types::{ClusterMap, DiskId, KeptFrom, Node, RangeId, ReplicaDirectory};
use ashlar_wire::{Dialer, Security};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// How long a call may take, and how its failure is reported.
#[derive(Clone, Copy)]
struct Kind {
    timeout: Duration,
    is_change: bool,
}

const READ: Kind = Kind { timeout: Duration::from_secs(15), is_change: false };
const CHANGE: Kind = Kind { is_change: true, ..READ };
/// For calls that involve every node or range.
const SLOW_READ: Kind = Kind { timeout: Duration::from_secs(60), ..READ };
const SLOW_CHANGE: Kind = Kind { is_change: true, ..SLOW_READ };
/// A scan of all objects can take hours.
const SCAN: Kind = Kind { timeout: Duration::from_secs(7 * 24 * 3600), ..READ };

/// Finds a node by its id, number or name; `None` if there is none. Nodes that were started on the
/// same directory path share a name, and an ambiguous name is an error.
pub fn node_named<'a>(map: &'a ClusterMap, name: &str) -> Result<Option<&'a Node>> {
    let is_meant = |node: &&Node| {
        node.name == name || node.id.to_string() == name || node.id.0.to_string() == name
    };
    let meant: Vec<&Node> = map.nodes.values().filter(is_meant).collect();
    if meant.len() > 1 {
        let all: Vec<String> =
            meant.iter().map(|node| format!("{} ({})", node.id, node.name)).collect();
        bail!("'{name}' is ambiguous, it matches {}: use the node's number", all.join(", "));
    }
    Ok(meant.first().copied())
}

/// A client for one member.
#[derive(Debug, Clone)]
pub struct Member {
    host: Host,
    address: String,
    link: Link,
    route: Route,
}

/// How JSON operations reach the member.
#[derive(Debug, Clone)]
enum Route {
    /// Over its internal port.
    Direct,
    /// The same, as a step of a node's own work.
    FromNode,
    /// Through the node that a command selected, which forwards what only `target` can do.
    Through { api: ApiClient, target: Option<String> },
}

/// The address and TLS settings of the member whose configuration file or first directory is
/// `place`.
pub fn door(host: &Host, place: &Path) -> Result<(String, Security)> {
    address_and_security(host, current_config(host, place)?)
}

fn current_config(host: &Host, place: &Path) -> Result<NodeConfig> {
    let mut config = NodeConfig::at(host, place)?;
    config.dir = crate::copies::node_directory(host, &config);
    Ok(config)
}

fn address_and_security(host: &Host, mut config: NodeConfig) -> Result<(String, Security)> {
    let security = match NodeDir::security_of(host, &config.dir, config.internal.tls) {
        Ok(security) => security,
        Err(error) => {
            let mut files = crate::copies::recorded_files(host, &config);
            if files.values().any(|text| is_sealed(text.as_bytes())) {
                config.meta.master_key.read_environment();
                files = crate::external_key::open_files_blocking(
                    host,
                    config.meta.master_key.clone(),
                    files,
                )
                .context("--member needs the node's external key, unlike --endpoint")?;
            }
            return files
                .get("address")
                .cloned()
                .zip(crate::copies::security(&config, &files).ok())
                .ok_or(error);
        }
    };
    let address = NodeDir::address_of(host, &config.dir)?.unwrap_or_else(|| config.address());
    Ok((address, security))
}

impl Member {
    /// The member whose configuration file, or first directory, this is.
    pub fn of(host: &Host, place: &Path) -> Result<Self> {
        let (address, security) = door(host, place)?;
        Ok(Self::at(host, &address, &security))
    }

    /// The member at an address.
    pub fn at(host: &Host, address: &str, security: &Security) -> Self {
        Self::internal(host, address, Dialer::new(host.clone(), security), Route::Direct)
    }

    /// Like [`Self::of`], for a command: calls wait while the node is busy, starting or restarting.
    pub fn local(host: &Host, place: &Path) -> Result<Self> {
        let config = current_config(host, place)?;
        let lock = config.dir.join("lock");
        let (address, security) = address_and_security(host, config)?;
        let dialer = Dialer::new(host.clone(), &security);
        let port = LocalPort {
            host: host.clone(),
            dialer: dialer.clone(),
            address: address.clone(),
            lock,
        };
        let api = ApiClient::new(Waiting::new(host, port));
        Ok(Self::internal(host, &address, dialer, Route::Through { api, target: None }))
    }

    /// The member behind an admin API client. `endpoint` appears in error messages.
    pub fn through(host: &Host, endpoint: &str, api: ApiClient) -> Self {
        let link = Link::Admin { api: api.clone(), address: None };
        let route = Route::Through { api, target: None };
        Self { host: host.clone(), address: endpoint.to_owned(), link, route }
    }

    /// The member at an address, as a node calls it.
    pub(crate) fn dialled(host: &Host, address: &str, dialer: Dialer) -> Self {
        Self::internal(host, address, dialer, Route::FromNode)
    }

    fn internal(host: &Host, address: &str, dialer: Dialer, route: Route) -> Self {
        let link = Link::Internal { dialer, address: address.to_owned() };
        Self { host: host.clone(), address: address.to_owned(), link, route }
    }

    /// A client for another member, for operations that only that member can perform.
    #[must_use]
    pub fn beside(&self, address: &str) -> Self {
        let mut route = self.route.clone();
        if let Route::Through { target, .. } = &mut route {
            *target = Some(address.to_owned());
        }
        Self {
            host: self.host.clone(),
            address: address.to_owned(),
            link: self.link.to(address),
            route,
        }
    }

    /// The member's admin API. On the internal port the caller is the root user of the first account.
    pub fn api(&self) -> ApiClient {
        self.client(false)
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn link(&self) -> Link {
        self.link.clone()
    }

    /// Issues a one-time join token.
    pub async fn join_token(&self, minutes: u32) -> Result<String> {
        match self.call(READ, &ISSUE_JOIN_TOKEN, &IssueJoinToken { minutes }).await? {
            Some(issued) => Ok(issued.token),
            None => self.issue_token(u64::from(minutes) * 60).await,
        }
    }

    /// The cluster map and the data nodes' reports.
    pub async fn overview(&self) -> Result<Overview> {
        match self.call(READ, &CLUSTER_MAP, &Empty {}).await? {
            Some(map) => Ok(map.into()),
            None => self.rpc_overview().await,
        }
    }

    /// The report of an audit that ended within `age_max`, or else of a new one.
    pub async fn audit(&self, age_max: Duration) -> Result<AuditReport> {
        let age_ms = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
        match self.call(SCAN, &AUDIT_REPORT, &AuditAge { age_ms }).await? {
            Some(Report { report }) => Ok(report),
            None => self.rpc_audit(age_ms).await,
        }
    }

    /// `None` if the member's release lacks the operation.
    pub(super) async fn stop_report(&self, request: &CheckStop) -> Result<Option<StopReport>> {
        self.call(SCAN, &STOP_REPORT, request).await
    }

    /// Which nodes hold which range: the root, then the others in the order of keys.
    pub async fn replicas(&self) -> Result<ReplicaDirectory> {
        Ok(self.list_replicas(false).await?.directory)
    }

    /// The replica directory, and the range leaders that the nodes report.
    pub async fn replicas_and_leaders(&self) -> Result<(ReplicaDirectory, Leaders)> {
        self.list_replicas(true).await.map(|all| (all.directory, all.leaders))
    }

    async fn list_replicas(&self, leaders: bool) -> Result<Replicas> {
        match self.call(READ, &LIST_REPLICAS, &ListReplicas { leaders }).await? {
            Some(replicas) => Ok(replicas),
            None => self.rpc_replicas(leaders).await,
        }
    }

    /// Moves replicas, or removes a node. An error states whether the change may have been made
    /// (C7).
    pub async fn change_replicas(&self, change: &ChangeReplicas) -> Result<()> {
        match self.call(CHANGE, &CHANGE_REPLICAS, &ReplicaStep { change: change.clone() }).await? {
            Some(Empty {}) => Ok(()),
            None => self.rpc_change_replicas(change).await,
        }
    }

    /// Checks and compares the replicas of a range.
    pub async fn verify_replicas(&self, range: RangeId) -> Result<Vec<ReplicaInfo>> {
        match self.call(SCAN, &VERIFY_RANGE, &SelectRange { range: range.to_string() }).await? {
            Some(replicas) => Ok(replicas),
            None => Ok(views::replicas(&self.verify_range(range).await?)),
        }
    }

    /// The active and supported metadata versions.
    pub async fn versions(&self) -> Result<Versions> {
        match self.call(SLOW_READ, &VERSIONS, &Empty {}).await? {
            Some(versions) => Ok(versions),
            None => Ok(views::versions(&self.apply_versions().await?)),
        }
    }

    /// Retains the data that is deleted from now on, or only that deleted after `since`. Returns the starting point.
    pub(crate) async fn keep_garbage(&self, since: Option<Vec<KeptFrom>>) -> Result<Vec<KeptFrom>> {
        let request = RetainDeleted { since: since.clone().map(retention_token) };
        match self.call(SLOW_READ, &RETAIN_DELETED, &request).await? {
            Some(retained) => Ok(parse_retention_token(&retained.since)?),
            None => self.rpc_keep_garbage(since).await,
        }
    }

    /// Releases the data that is retained only for backups. An error states whether the change may
    /// have been made (C7).
    pub async fn end_sparing(&self) -> Result<()> {
        match self.call(CHANGE, &RELEASE_SNAPSHOT, &Empty {}).await? {
            Some(Empty {}) => Ok(()),
            None => self.rpc_end_sparing().await,
        }
    }

    /// Starts to split a range, and returns the id of the right side.
    pub async fn split_range(&self, split: &SplitRange) -> Result<RangeId> {
        let (range, bucket, key) = match split {
            SplitRange::Middle(range) => (Some(range.to_string()), None, None),
            SplitRange::Before { bucket, key } => {
                (None, Some(bucket.to_string()), Some(key.clone()))
            }
        };
        // A split is not idempotent, so its errors must not advise repeating it.
        match self.call(READ, &SPLIT_RANGE, &SplitAt { range, bucket, key }).await? {
            Some(child) => Ok(RangeId(child.range.trim_start_matches("range-").parse()?)),
            None => self.rpc_split_range(split).await,
        }
    }

    /// The buckets of all accounts, with their usage.
    pub async fn list_buckets(&self) -> Result<Vec<BucketInfo>> {
        Ok(self.list_bucket_details().await?.into_iter().map(|bucket| bucket.info).collect())
    }

    /// Like [`Member::list_buckets`], with the size of each history. Earlier releases report it as zero.
    pub async fn list_bucket_details(&self) -> Result<Vec<BucketDetails>> {
        match self.call(SLOW_READ, &LIST_BUCKET_DETAILS, &Empty {}).await? {
            Some(buckets) => Ok(buckets),
            None => {
                Ok(views::buckets(&self.buckets().await?).into_iter().map(Into::into).collect())
            }
        }
    }

    /// The background jobs of the cluster.
    pub async fn list_jobs(&self) -> Result<Jobs> {
        match self.call(READ, &LIST_JOBS, &Empty {}).await? {
            Some(jobs) => Ok(jobs),
            None => Ok(views::jobs(&self.jobs().await?)),
        }
    }

    /// Pauses or resumes a kind of background work. An error states whether the change may have
    /// been made (C7).
    pub async fn change_pause(&self, change: &ChangePause) -> Result<()> {
        let response = match *change {
            ChangePause::Pause { kind, for_seconds, all } => {
                let for_seconds = for_seconds.and_then(|seconds| NonZeroU64::new(seconds.max(1)));
                let request = PauseJobs { kind: kind.word().to_owned(), for_seconds, accept: all };
                self.call(CHANGE, &PAUSE_JOBS, &request).await?
            }
            ChangePause::Resume(kind) => {
                self.call(CHANGE, &RESUME_JOBS, &ResumeJobs { kind: kind.word().to_owned() })
                    .await?
            }
        };
        match response {
            Some(Empty {}) => Ok(()),
            None => self.rpc_change_pause(change).await,
        }
    }

    /// Limits how many bytes a bucket may hold. An error says whether it may have been done (C7).
    pub async fn set_quota(&self, quota: &SetQuota) -> Result<()> {
        let request = SetBucketQuota { bucket: quota.bucket.to_string(), quota_bytes: quota.limit };
        match self.call(SLOW_CHANGE, &SET_QUOTA, &request).await? {
            Some(Empty {}) => Ok(()),
            None => self.rpc_set_quota(quota).await,
        }
    }

    /// Shows or changes a bucket's profile. An error states whether the change may have been made
    /// (C7).
    pub async fn bucket_profile(&self, asked: &AskProfile) -> Result<ProfileReport> {
        let kind = if asked.wish.is_some_and(|wish| !wish.dry_run) { SLOW_CHANGE } else { SCAN };
        let bucket = asked.bucket.to_string();
        let response = match asked.wish {
            Some(ProfileWish { profile, dry_run, accept }) => {
                let profile = profile.map(|profile| profile.to_string());
                let request = SetBucketProfile { bucket, profile, accept, dry_run };
                self.call(kind, &SET_PROFILE_REPORT, &request).await?
            }
            None => self.call(kind, &GET_PROFILE_REPORT, &SelectBucket { bucket }).await?,
        };
        match response {
            Some(Report { report }) => Ok(report),
            None => self.rpc_bucket_profile(kind, asked).await,
        }
    }

    /// Merges a small range into its left neighbour. An error states whether the change may have
    /// been made (C7).
    pub async fn merge_range(&self, range: RangeId) -> Result<()> {
        match self.call(CHANGE, &MERGE_RANGE, &SelectRange { range: range.to_string() }).await? {
            Some(Empty {}) => Ok(()),
            None => self.rpc_merge_range(range).await,
        }
    }

    /// Changes the state of disks, or previews the change. An error states whether it may have been
    /// made (C7).
    pub async fn change_disks(&self, change: &ChangeDisks) -> Result<DisksChange> {
        let kind = if change.dry_run { SLOW_READ } else { SLOW_CHANGE };
        let disks = change.disks.iter().copied().map(HexId).collect();
        let request = DisksStep { disks, step: change.step, dry_run: change.dry_run };
        match self.call(kind, &CHANGE_DISKS, &request).await? {
            Some(Report { report }) => Ok(report),
            None => self.rpc_change_disks(kind, change).await,
        }
    }

    /// How large a disk would be in a directory of this member; an error says why it cannot be one.
    pub async fn offered_disk(&self, directory: &str) -> Result<DiskUsage> {
        let disk = self.attach_disk(directory, None, true).await?;
        Ok(DiskUsage { total_bytes: disk.capacity_bytes, free_bytes: disk.free_bytes })
    }

    /// Makes a directory of this member a disk. An error says whether it may have been done (C7).
    pub async fn add_disk(&self, directory: &str) -> Result<DiskId> {
        self.added(&self.attach_disk(directory, None, false).await?)
    }

    /// Like [`Self::add_disk`]. If the node's release supports it, `old` starts to drain before the new disk joins.
    pub(crate) async fn add_replacement(&self, directory: &str, old: DiskId) -> Result<DiskId> {
        self.added(&self.attach_disk(directory, Some(old), false).await?)
    }

    pub(crate) async fn attach_disk(
        &self,
        directory: &str,
        replaces: Option<DiskId>,
        dry_run: bool,
    ) -> Result<AttachedDisk> {
        let kind = if dry_run { READ } else { SLOW_CHANGE };
        let address = match &self.route {
            Route::Through { target, .. } => target.clone(),
            Route::Direct | Route::FromNode => None,
        };
        let (directory, replaces) = (directory.to_owned(), replaces.map(HexId));
        let request = AttachDisk { address, directory, replaces, dry_run };
        match self.call(kind, &ATTACH_DISK, &request).await? {
            Some(disk) => Ok(disk),
            None => self.rpc_attach_disk(kind, request).await,
        }
    }

    fn added(&self, attached: &AttachedDisk) -> Result<DiskId> {
        let missing =
            || self.explain(CHANGE, ApiError::unknown("the response contains no disk id"));
        Ok(attached.disk.ok_or_else(missing)?.0)
    }

    /// With `is_step`, the member leaves the calls out of its audit log.
    pub(crate) fn client(&self, is_step: bool) -> ApiClient {
        match (&self.route, &self.link) {
            (Route::Through { api, .. }, _) | (_, Link::Admin { api, .. }) => api.clone(),
            (_, Link::Internal { dialer, address }) => ApiClient::new(PeerTransport {
                dialer: dialer.clone(),
                address: address.clone(),
                is_step,
            }),
        }
    }

    /// Returns `None` if the node's release lacks the operation, so that nothing was changed.
    async fn call<Q: Serialize, R: DeserializeOwned>(
        &self,
        kind: Kind,
        operation: &Operation<Q, R>,
        request: &Q,
    ) -> Result<Option<R>> {
        let api = self.client(matches!(self.route, Route::FromNode));
        match self.within(kind, Box::pin(api.call(operation, request))).await? {
            Ok(response) => Ok(Some(response)),
            Err(error) if error.is_unsupported() || error.code == "NoSuchOperation" => Ok(None),
            Err(error) => Err(self.explain(kind, error)),
        }
    }

    async fn within<T>(&self, kind: Kind, call: impl Future<Output = T>) -> Result<T> {
        let limit = match self.route {
            Route::Through { .. } => kind.timeout + WAIT_MAX,
            Route::Direct | Route::FromNode => kind.timeout,
        };
        self.host.clock.timeout(limit, call).await.map_err(|_| {
            self.explain(kind, ApiError::unknown(format!("timed out after {} s", limit.as_secs())))
        })
    }

    /// Names the node, and says whether a change may have been made (C7).
    fn explain(&self, kind: Kind, error: ApiError) -> anyhow::Error {
        let address = &self.address;
        // A node that forwarded the call has explained the error already, possibly under its internal address.
        let starts = |prefix: &str| error.message.starts_with(prefix);
        if error.message.contains(&format!("node at {address}"))
            || starts("the outcome is unknown: repeat")
            || ((!kind.is_change || error.status < 500)
                && (starts("request to the node at ") || starts("the node at ")))
        {
            return error.into();
        }
        let cause = error.message.trim_start_matches("the outcome is unknown: ");
        let message = if !kind.is_change {
            format!("request to the node at {address} failed: {cause}")
        } else if error.is_not_sent() {
            format!("the request was not sent to the node at {address}: {cause}")
        } else if error.status < 500 || error.is_unsupported() {
            format!("the node at {address} refused the request, nothing was changed: {cause}")
        } else {
            let advice = "the outcome is unknown: repeat the command, which is idempotent";
            return ApiError::unknown(format!("{advice} (node at {address}: {cause})")).into();
        };
        ApiError { message, ..error }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::ops::disk_change::DiskStep;
    use ashlar_host::MemoryNetwork;
    use ashlar_types::{NodeId, Role};
    use std::sync::Arc;
    use tokio::io::AsyncReadExt as _;

    /// `ashlar server /disk1` on two machines makes two nodes that are called `disk1`.
    #[test]
    fn l1_a_name_that_two_nodes_have_means_neither_of_them() {
        let node = |(id, name): (u64, &str)| Node {
            id: NodeId(id),
            name: name.to_owned(),
            zone: String::new(),
            address: String::new(),
            roles: vec![Role::Data],
            incarnation: 1,
        };
        let nodes = [(1, "disk1"), (2, "disk1"), (3, "node-2"), (4, "node-4")].map(node);
        let nodes = nodes.into_iter().map(|node| (node.id, node)).collect();
        let map = ClusterMap { nodes, ..ClusterMap::default() };
        let meant = |name| node_named(&map, name).map(|node| node.map(|node| node.id.0));
        for (name, id) in [("node-1", 1), ("2", 2), ("node-3", 3), ("node-4", 4)] {
            assert_eq!(meant(name).expect("one has it"), Some(id), "{name}");
        }
        assert_eq!(meant("disk2").expect("nobody has it"), None);
        for (name, both) in [
            ("disk1", "node-1 (disk1), node-2 (disk1)"),
            ("node-2", "node-2 (disk1), node-3 (node-2)"),
        ] {
            let refused = meant(name).expect_err("two have it").to_string();
            assert!(refused.contains(both), "{refused}");
        }
    }

    /// Calls a member that drops the connection after receiving a request.
    async fn met_with_a_break(change: &ChangeDisks) -> String {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let listener = host.network.listen("member").await.expect("listens");
        let member = Member::at(&host, "member", &Security::Plain);
        let breaking = async {
            let (mut connection, _) = listener.accept().await.expect("a connection");
            connection.read_u8().await.expect("a byte");
        };
        let (answer, ()) = tokio::join!(member.change_disks(change), breaking);
        answer.expect_err("no answer").to_string()
    }

    #[tokio::test]
    async fn c7_a_member_that_breaks_off_may_have_changed_disks() {
        let ask = |dry_run| ChangeDisks { disks: vec![DiskId(1)], step: DiskStep::Drain, dry_run };
        let error = met_with_a_break(&ask(false)).await;
        assert!(error.contains("is unknown: repeat the command"), "{error}");
        let error = met_with_a_break(&ask(true)).await;
        assert!(!error.contains("is unknown"), "{error}");
    }
}

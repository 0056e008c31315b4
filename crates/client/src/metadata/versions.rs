//! Reads and raises the cluster's apply versions, which determine the commands that its state
//! machines accept. Also queries single nodes for their supported versions, metadata copies and
//! clocks, and for the verification of a replica.

use crate::cluster::call::Attempt;
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::{
    ApplyVersions, Epoch, Node, NodeId, NodeVersions, RangeDescriptor, RangeId, RangeOp,
    ReplicaReport, Role, RootAnswer, RootOp, RootQuery, UNDO_VERSIONS, Versioned, decode,
};
use ashlar_wire::Class;
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::metadata_copies_client::MetadataCopiesClient;
use ashlar_wire::proto::release_client::ReleaseClient;
use ashlar_wire::proto::{CopiesReply, MirrorRequest, VerifyRequest, VersionsRequest};
use futures::StreamExt;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout for a query to a single node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Verification visits every row, and takes about a second per 500,000 objects if they are cached.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of ranges raised concurrently. It is limited because a few nodes may lead all of
/// them.
const CONCURRENT_RAISES: usize = 32;
/// How often a command that needs a newer apply version checks for it.
const RAISE_POLL: Duration = Duration::from_millis(250);

impl Inner {
    /// Whether the cluster uses at least these versions. Versions never decrease, so only a negative
    /// answer needs the root.
    pub(crate) async fn uses_versions(&self, needed: ApplyVersions) -> Result<bool, Failure> {
        if self.versions_seen.lock().include(&needed) {
            return Ok(true);
        }
        let used = self.apply_versions().await?;
        *self.versions_seen.lock() = used;
        Ok(used.include(&needed))
    }

    /// Holds a command back until the cluster supports it; a new cluster needs a few seconds. A leader
    /// of an older release could not decode the command, which would make its outcome unknown.
    pub(crate) async fn await_versions(&self, needed: ApplyVersions) -> Result<(), Failure> {
        let mut attempt = Attempt::new(self);
        while !self.uses_versions(needed).await? {
            if !attempt.pause(self, RAISE_POLL).await {
                return Err(Failure::unavailable(
                    "this feature is enabled once every node is online with a release that supports \
                     it: finish the upgrade, and see `ashlar meta versions`",
                ));
            }
        }
        Ok(())
    }
}

impl Client {
    /// Whether the cluster was last seen to use at least these versions. Sends no request.
    pub fn has_seen_versions(&self, needed: ApplyVersions) -> bool {
        self.0.versions_seen.lock().include(&needed)
    }

    /// Waits briefly for the cluster to use at least these versions, and fails if it does not.
    pub async fn await_versions(&self, needed: ApplyVersions) -> Result<(), Failure> {
        self.0.await_versions(needed).await
    }

    /// Reads the cluster's current apply versions from the root.
    pub async fn apply_versions(&self) -> Result<ApplyVersions, Failure> {
        self.0.apply_versions().await
    }

    /// Raises the cluster's apply versions. `base` is the epoch of the map on which the decision
    /// was made.
    pub async fn raise_apply_versions(
        &self,
        base: Epoch,
        to: ApplyVersions,
    ) -> Result<(), Failure> {
        self.root(RootOp::RaiseApplyVersions { base, to }).await?;
        // After a failure, the next regular advance of cluster time does the same.
        if to.root >= UNDO_VERSIONS.root
            && let Err(failure) = self.advance_time(0).await
        {
            tracing::debug!(%failure, "cannot date the start of the settings history");
        }
        Ok(())
    }

    /// Raises the apply version of every range, with one log entry each. Call this only after the
    /// root has recorded the new version.
    pub async fn raise_ranges(&self, version: u32) -> Result<(), Failure> {
        let mut ranges = self.ranges_now().await?;
        // A range without voters has been merged away.
        ranges.retain(|range| !range.voters.is_empty());
        let raised = ranges.into_iter().map(|range| self.raise_range(range, version));
        let raised = futures::stream::iter(raised).buffer_unordered(CONCURRENT_RAISES);
        // Collect all results first, so that one failing range does not stop the others.
        raised.collect::<Vec<_>>().await.into_iter().collect()
    }

    async fn raise_range(&self, range: RangeDescriptor, version: u32) -> Result<(), Failure> {
        let op = RangeOp::RaiseApplyVersion { version };
        self.0.execute_idempotent(&range.interval.start, op).await.map(drop)
    }

    /// The versions that a node's binary supports.
    pub async fn versions_of(&self, node: &Node) -> Result<NodeVersions, String> {
        let is_meta = node.roles.contains(&Role::Meta);
        let channel = self.0.dialer.channel(&node.address, Class::Metadata);
        // Earlier releases answer only through the metadata service.
        let asked = async {
            if is_meta {
                MetadataClient::new(channel).versions(VersionsRequest {}).await
            } else {
                ReleaseClient::new(channel).versions(VersionsRequest {}).await
            }
        };
        let said: NodeVersions = match self.0.host.clock.timeout(ANSWER_TIMEOUT, asked).await {
            Ok(Ok(reply)) => read(&reply.into_inner().body)?,
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                if !is_meta {
                    return Err("the node runs an older release: upgrade it".to_owned());
                }
                NodeVersions::of_before(node.id)
            }
            Ok(Err(status)) => return Err(why_not(&status)),
            Err(_) => return Err("the node does not answer".to_owned()),
        };
        // Another node may now have this address.
        if said.node != node.id {
            return Err(format!("the node's address is now used by {}", said.node));
        }
        Ok(said)
    }

    /// Whether a node confirms that it mirrors its metadata to a second disk.
    pub async fn has_mirror(&self, node: &Node) -> bool {
        let mut release = ReleaseClient::new(self.0.dialer.channel(&node.address, Class::Metadata));
        let asked = self.0.host.clock.timeout(ANSWER_TIMEOUT, release.mirror(MirrorRequest {}));
        matches!(asked.await, Ok(Ok(reply)) if reply.get_ref().active)
    }

    /// Where a node keeps its metadata log; `None` if it does not respond. An older release lists no disks.
    pub async fn metadata_copies(&self, node: &Node) -> Option<CopiesReply> {
        let mut peer =
            MetadataCopiesClient::new(self.0.dialer.channel(&node.address, Class::Metadata));
        match self
            .0
            .host
            .clock
            .timeout(ANSWER_TIMEOUT, peer.describe(MirrorRequest {}))
            .await
            .ok()?
        {
            Ok(reply) => Some(reply.into_inner()),
            Err(status) if status.code() == Code::Unimplemented => {
                let spare_copies = self.has_mirror(node).await.into();
                Some(CopiesReply { spare_copies, is_old_release: true, ..CopiesReply::default() })
            }
            Err(_) => None,
        }
    }

    /// A node's clock in milliseconds since 1970. `None` if it does not report one.
    pub async fn clock_of(&self, node: &Node) -> Option<u64> {
        let mut member = self.metadata_at(&node.address);
        let asked = member.versions(VersionsRequest {});
        let said = self.0.host.clock.timeout(ANSWER_TIMEOUT, asked).await.ok()?.ok()?;
        Some(said.into_inner().clock_ms).filter(|&clock_ms| clock_ms > 0)
    }

    /// Records a time that the clocks of most metadata nodes have reached.
    pub fn note_majority_clock(&self, clock_ms: u64) {
        self.0.majority_clock_ms.store(clock_ms, Ordering::Relaxed);
    }

    /// The time last given to [`Client::note_majority_clock`], or 0.
    pub fn majority_clock_ms(&self) -> u64 {
        self.0.majority_clock_ms.load(Ordering::Relaxed)
    }

    /// Cluster time in milliseconds since 1970; 0 if it has not been set yet.
    pub async fn cluster_time(&self) -> Result<u64, Failure> {
        match self.root_query(RootQuery::Time).await? {
            RootAnswer::Time(time_ms) => Ok(time_ms),
            _ => Err(Failure::other_answer("a cluster time query")),
        }
    }

    /// Asks a node to verify every row of its replica of a range.
    pub async fn verify_replica(
        &self,
        node: NodeId,
        range: RangeId,
    ) -> Result<ReplicaReport, String> {
        let address = self.map().nodes.get(&node).map(|node| node.address.clone());
        let address = address.ok_or_else(|| format!("the address of {node} is unknown"))?;
        let mut member = self.metadata_at(&address);
        let asked = member.verify(VerifyRequest { range: range.0 });
        match self.0.host.clock.timeout(VERIFY_TIMEOUT, asked).await {
            Ok(Ok(reply)) => read(&reply.into_inner().body),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("the node's release does not support verification: upgrade it".to_owned())
            }
            Ok(Err(status)) => Err(why_not(&status)),
            Err(_) => Err("the node does not answer".to_owned()),
        }
    }

    pub(crate) fn metadata_at(&self, address: &str) -> MetadataClient<Channel> {
        MetadataClient::new(self.0.dialer.channel(address, Class::Metadata))
    }
}

fn read<T: Versioned>(body: &[u8]) -> Result<T, String> {
    decode(body).map_err(|error| error.to_string())
}

fn why_not(status: &Status) -> String {
    status.message().to_owned()
}

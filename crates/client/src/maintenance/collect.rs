//! The calls of the garbage collector: read a range's garbage queue, check the gateways' open
//! reads, have data nodes delete shards, and remove the queue entries.
//!
//! Only the range decides that a shard may be deleted (D2). Each data node confirms that with the
//! range before deleting.

use crate::state::open_reads::{OpenRead, OpenReadNumbers};
use crate::{Client, Failure};
use ashlar_types::{
    CollectOutcome, CollectShards, Extent, ExtentId, Generation, KeyPoint, NodeId, RangeAnswer,
    RangeOp, RangeQuery, SessionId, ShardName, ShardsCollected, decode, encode,
};
use ashlar_wire::Class;
use ashlar_wire::proto::data_client::DataClient;
use ashlar_wire::proto::downloads_client::DownloadsClient;
use ashlar_wire::proto::gateway_client::GatewayClient;
use ashlar_wire::proto::{CollectRequest, OpenReadsReply, OpenReadsRequest};
use std::time::Duration;

/// The timeout for a gateway's report of its open reads.
const OPEN_READS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a deletion request. The data node queries the range and then commits a batch of
/// tombstones.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A page of a range's garbage queue.
#[derive(Debug, Clone)]
pub struct GarbagePage {
    /// The extents, each with the range's generation when it was freed.
    pub extents: Vec<(Extent, Generation)>,
    /// The range's generation at the time of this read. Any readable extent that is freed later
    /// gets a greater one.
    pub generation: Generation,
    /// Whether more entries follow.
    pub more: bool,
}

/// A gateway's report of its open reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayReads {
    /// The node's incarnation. All reads of earlier incarnations have ended.
    pub incarnation: u64,
    /// Bounds on the numbers of the open reads.
    pub numbers: OpenReadNumbers,
}

impl GatewayReads {
    fn of(reply: OpenReadsReply) -> Self {
        let numbers = OpenReadNumbers { oldest: reply.oldest, next: reply.next };
        Self { incarnation: reply.incarnation, numbers }
    }
}

impl Client {
    /// Registers a read. Call this before querying the range for the object's extents.
    pub fn open_read(&self) -> OpenRead {
        self.0.reads.open(self.0.host.clock.now())
    }

    /// The reads that are open at this client.
    pub fn open_reads(&self) -> OpenReadNumbers {
        self.0.reads.which()
    }

    /// The open reads that have not pinned their extents, and the extents pinned by the others.
    pub fn pins(&self) -> (OpenReadNumbers, Vec<ExtentId>) {
        self.0.reads.pins()
    }

    /// A page of the garbage queue of the range that holds `at`.
    pub async fn garbage(
        &self,
        at: &KeyPoint,
        after: Option<ExtentId>,
        limit: u32,
    ) -> Result<GarbagePage, Failure> {
        match self.query(at, RangeQuery::Collectable { after, limit }).await? {
            RangeAnswer::Garbage { extents, generation, more } => {
                Ok(GarbagePage { extents, generation, more })
            }
            _ => Err(Failure::other_answer("a page of the garbage queue")),
        }
    }

    /// For each extent, whether it is in the garbage queue of the range that holds `at`.
    pub async fn are_collectable(
        &self,
        at: &KeyPoint,
        extents: Vec<ExtentId>,
    ) -> Result<Vec<bool>, Failure> {
        let count = extents.len();
        match self.query(at, RangeQuery::AreCollectable { extents }).await? {
            RangeAnswer::AreCollectable(answers) if answers.len() == count => Ok(answers),
            _ => Err(Failure::other_answer("the garbage queue")),
        }
    }

    /// Requests a gateway's open reads.
    pub async fn reads_of(&self, address: &str) -> Result<GatewayReads, String> {
        let mut gateway = GatewayClient::new(self.0.dialer.channel(address, Class::Metadata));
        let asked = gateway.open_reads(OpenReadsRequest {});
        let answer = self.0.host.clock.timeout(OPEN_READS_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        Ok(GatewayReads::of(reply.into_inner()))
    }

    /// [`Self::pins`] of a gateway. One of release 0.1.0 pins nothing and reports all its reads.
    pub async fn pins_of(&self, address: &str) -> Result<(GatewayReads, Vec<ExtentId>), String> {
        let mut gateway = DownloadsClient::new(self.0.dialer.channel(address, Class::Metadata));
        let asked = gateway.pins(OpenReadsRequest {});
        let answer = self.0.host.clock.timeout(OPEN_READS_TIMEOUT, asked).await;
        let reply = match answer.map_err(|late| late.to_string())? {
            Ok(reply) => reply.into_inner(),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                return Ok((self.reads_of(address).await?, Vec::new()));
            }
            Err(status) => return Err(status.to_string()),
        };
        let reads = reply.reads.ok_or("the gateway did not report its open reads")?;
        let pinned = reply.pinned.iter();
        let pinned =
            pinned.map(|id| ExtentId { session: SessionId(id.session), counter: id.counter });
        Ok((GatewayReads::of(reads), pinned.collect()))
    }

    /// Asks a data node to delete shards of extents in the garbage queue of the range that holds
    /// `at`. After an error the outcome is unknown, and the call can safely be repeated.
    pub async fn collect_shards(
        &self,
        node: NodeId,
        at: &KeyPoint,
        shards: Vec<ShardName>,
    ) -> Result<Vec<CollectOutcome>, String> {
        if self.0.host.random.rarely("collection-unanswered") {
            return Err(format!("the request to {node} was skipped by fault injection"));
        }
        let map = self.map();
        let address = map.nodes.get(&node).map(|node| node.address.clone());
        let address = address.ok_or_else(|| format!("{node} is not in the cluster map"))?;
        let count = shards.len();
        let body = encode(&CollectShards { at: at.clone(), shards }).into();
        let mut data = DataClient::new(self.0.dialer.channel(&address, Class::Bulk));
        let asked = data.collect(CollectRequest { body });
        let answer = self.0.host.clock.timeout(COLLECT_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        let collected: ShardsCollected =
            decode(&reply.into_inner().body).map_err(|error| error.to_string())?;
        if collected.outcomes.len() != count {
            return Err(format!(
                "{node} returned results for only {} of {count} shards",
                collected.outcomes.len()
            ));
        }
        Ok(collected.outcomes)
    }

    /// Removes extents whose shards have all been deleted from the garbage queue of the range that
    /// holds `at`.
    pub async fn collected(&self, at: &KeyPoint, extents: Vec<ExtentId>) -> Result<(), Failure> {
        self.0.execute_idempotent(at, RangeOp::CollectDone { extents }).await.map(drop)
    }
}

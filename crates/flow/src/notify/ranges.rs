//! Reads and changes the consumers in this node's replicas.

use anyhow::{Result, anyhow, bail};
use ashlar_control::worker::leading::Leading;
use ashlar_host::Host;
use ashlar_types::feed::{FeedAnswer, FeedOp, FeedQuery};
use ashlar_types::notification::{ConsumerOp, ConsumerStatus, Deliverable, EventId, KeptPage};
use ashlar_types::{
    BucketId, Command, Generation, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery,
};
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// The most events that one command keeps or releases.
pub(super) const COMMAND_EVENTS: u16 = 256;

/// The events of one bucket in one range.
pub(super) type Stream = (RangeId, BucketId);

/// A local replica holds only committed events, so reads need no confirmation of leadership.
#[derive(Clone)]
pub(crate) struct LocalRanges {
    pub(crate) host: Host,
    pub(crate) leading: Leading,
}

impl LocalRanges {
    pub(crate) fn led(&self) -> impl Iterator<Item = RangeId> + use<> {
        self.leading.meta.led_ranges().into_iter().filter(|range| *range != RangeId::ROOT)
    }

    pub(crate) fn leads(&self, range: RangeId) -> bool {
        self.leading.meta.leads(range)
    }

    pub(super) async fn consumers(&self, range: RangeId) -> Result<Vec<ConsumerStatus>> {
        match self.leading.meta.peek(range, RangeQuery::Feed(FeedQuery::Consumers)).await? {
            RangeAnswer::Feed(FeedAnswer::Consumers(consumers)) => Ok(consumers),
            _ => bail!("unexpected response to a list of consumers"),
        }
    }

    pub(super) async fn undelivered(
        &self,
        (range, bucket): Stream,
        target: &str,
        after: Generation,
        limit: u32,
    ) -> Result<Deliverable> {
        let query = FeedQuery::Deliverable { bucket, target: target.to_owned(), after, limit };
        match self.leading.meta.peek(range, RangeQuery::Feed(query)).await? {
            RangeAnswer::Feed(FeedAnswer::Deliverable(page)) => Ok(*page),
            _ => bail!("unexpected response to a read of undelivered events"),
        }
    }

    pub(super) async fn kept(
        &self,
        (range, bucket): Stream,
        target: &str,
        from: EventId,
        limit: u32,
    ) -> Result<KeptPage> {
        let query = FeedQuery::Kept { bucket, target: target.to_owned(), from, limit };
        match self.leading.meta.peek(range, RangeQuery::Feed(query)).await? {
            RangeAnswer::Feed(FeedAnswer::Kept(page)) => Ok(page),
            _ => bail!("unexpected response to a read of refused events"),
        }
    }

    /// The number of kept events, and their bytes.
    pub(super) async fn kept_size(
        &self,
        (range, bucket): Stream,
        target: &str,
    ) -> Result<(u64, u64)> {
        let query = FeedQuery::KeptSize { bucket, target: target.to_owned() };
        match self.leading.meta.peek(range, RangeQuery::Feed(query)).await? {
            RangeAnswer::Feed(FeedAnswer::KeptSize { events, bytes }) => Ok((events, bytes)),
            _ => bail!("unexpected response to a count of refused events"),
        }
    }

    pub(super) async fn execute(&self, (range, bucket): Stream, op: ConsumerOp) -> Result<()> {
        self.propose(range, RangeOp::Feed(FeedOp::Consumer(bucket, op))).await
    }

    /// The command goes to the range's id and not to a key, so a checkpoint never reaches the other side of a split.
    pub(crate) async fn propose(&self, range: RangeId, op: RangeOp) -> Result<()> {
        let meta = &self.leading.meta;
        let epoch = meta.descriptor(range).ok_or_else(|| anyhow!("the replica is gone"))?.epoch;
        let command = Command { caller: None, op };
        let executing = Box::pin(meta.execute(range, epoch, command));
        match self.host.clock.timeout(COMMAND_TIMEOUT, executing).await??.outcome {
            Outcome::Applied(_) => Ok(()),
            Outcome::Refused(refusal) => bail!("the range refused the command: {refusal}"),
        }
    }
}

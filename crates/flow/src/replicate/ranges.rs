//! Reads and changes the replication queues in this node's replicas.

use super::handle::StreamId;
use crate::notify::LocalRanges;
use anyhow::{Result, bail};
use ashlar_types::replication::{
    BucketLinks, Lane, QueueBacklog, QueueEntry, ReplicationAnswer, ReplicationOp, ReplicationQuery,
};
use ashlar_types::{BucketId, RangeAnswer, RangeId, RangeOp, RangeQuery};

impl LocalRanges {
    pub(super) async fn links(
        &self,
        range: RangeId,
        only: Option<BucketId>,
    ) -> Result<Vec<BucketLinks>> {
        match self.read_replication(range, ReplicationQuery::Buckets(only)).await? {
            ReplicationAnswer::Buckets(buckets) => Ok(buckets),
            _ => bail!("unexpected response to a list of replicated buckets"),
        }
    }

    pub(super) async fn queue(
        &self,
        (range, bucket, link): StreamId,
        lane: Lane,
        from: u64,
    ) -> Result<(Vec<QueueEntry>, u64)> {
        match self
            .read_replication(range, ReplicationQuery::Queue { bucket, link, lane, from })
            .await?
        {
            ReplicationAnswer::Queue(entries, next) => Ok((entries, next)),
            _ => bail!("unexpected response to a read of a replication queue"),
        }
    }

    pub(super) async fn backlog(&self, (range, bucket, link): StreamId) -> Result<QueueBacklog> {
        match self.read_replication(range, ReplicationQuery::Backlog(bucket, link)).await? {
            ReplicationAnswer::Backlog(backlog) => Ok(backlog),
            _ => bail!("unexpected response to a count of a replication queue"),
        }
    }

    pub(super) async fn change_queues(
        &self,
        range: RangeId,
        bucket: BucketId,
        op: ReplicationOp,
    ) -> Result<()> {
        self.propose(range, RangeOp::Replication(bucket, op)).await
    }

    async fn read_replication(
        &self,
        range: RangeId,
        query: ReplicationQuery,
    ) -> Result<ReplicationAnswer> {
        match self.leading.meta.peek(range, RangeQuery::Replication(query)).await? {
            RangeAnswer::Replication(answer) => Ok(answer),
            _ => bail!("unexpected response to a replication query"),
        }
    }
}

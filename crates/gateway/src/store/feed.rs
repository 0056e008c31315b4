//! Reads the change feed, and names the request behind each write for it.

use super::Store;
use crate::cluster::Cluster;
use crate::failure::{is_stale_bucket, translate};
use crate::fairness::ticket;
use ashlar_client::Deadline;
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::feed::{FeedPage, FeedRequest, Requester};
use ashlar_types::{BucketName, RangeOp, Refusal};
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;

impl<C: Cluster> Store<C> {
    /// Adds the request to a command. The client drops it again unless the bucket has a feed.
    pub(super) fn attributed(&self, op: RangeOp) -> RangeOp {
        let Some(requester) = &self.requester else { return op };
        let mut requester = Box::new(Requester::clone(requester));
        requester.time_ms = self.write_time_ms();
        RangeOp::Attributed(requester, Box::new(op))
    }

    pub(super) async fn feed_page(
        &self,
        name: &BucketName,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        if !ticket::admit_feed_reader() {
            let message = "the account has too many readers of change feeds on this gateway";
            return Err(S3Error::new(Code::SlowDown, message).into());
        }
        // Each page waits for a turn, but does not hold it, because it may wait for events.
        drop(ticket::take_turn().await);
        // One request of a listener can outlast many outages, so each page has its own deadline.
        let deadline = Deadline::new(Arc::clone(&self.host.clock));
        let reading = pin!(deadline.scope(self.read_current_feed(name, request)));
        // A reader must not keep the port open.
        match select(pin!(self.host.shutdown.requested()), reading).await {
            // Not `Unavailable`, which a listener would wait out.
            Either::Left(_) => {
                Err(S3Error::new(Code::ServiceUnavailable, "the node is stopping").into())
            }
            Either::Right((page, _)) => page,
        }
    }

    async fn read_current_feed(
        &self,
        name: &BucketName,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        let seen = self.bucket_seen(name).await?;
        let failure = match self.cluster.read_feed(&seen, request).await {
            Ok(page) => return Ok(page),
            Err(failure) => failure,
        };
        let is_gap = matches!(failure, ashlar_client::Failure::Refused(Refusal::FeedGap));
        if is_gap || is_stale_bucket(&failure) {
            let now = self.bucket_now(name).await?;
            if now.row != seen.row {
                return self.cluster.read_feed(&now, request).await.map_err(translate);
            }
        }
        Err(translate(failure))
    }
}

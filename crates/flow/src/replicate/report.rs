//! Reports the backlog, lag and errors of the links in the ranges that this node leads.

use super::handle::{Replicator, StreamId};
use crate::notify::LocalRanges;
use anyhow::Result;
use ashlar_api::targets::Backlog;
use ashlar_control::worker::leading::Leading;
use ashlar_types::BucketId;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{Lane, LinkId, LinkState};
use ashlar_types::site::Site;
use std::time::Duration;

/// After this, the remaining backlogs are estimated from their sequence numbers alone.
const COUNTING_TIME: Duration = Duration::from_millis(500);

/// One destination in one range.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LinkReport {
    /// The target.
    pub target: TargetName,
    /// The destination.
    pub link: LinkId,
    /// Its state.
    pub backlog: Backlog,
    /// There was no time to find its lag.
    pub is_partial: bool,
}

impl Replicator {
    /// The links of one account or bucket, or all. The link to the other site belongs to no account.
    pub async fn report(
        &self,
        leading: Leading,
        account: Option<&str>,
        bucket: Option<BucketId>,
    ) -> Result<Vec<LinkReport>> {
        let (ranges, clock) =
            (LocalRanges { host: self.host().clone(), leading }, &self.host().clock);
        let (deadline, mut reports) = (clock.now() + COUNTING_TIME, Vec::new());
        self.links.prune(&ranges.leading);
        for range in ranges.led() {
            let read = Box::pin(ranges.links(range, bucket));
            let buckets = match bucket {
                Some(_) => read.await?,
                None => self.links.get(&ranges.leading, range, read).await?,
            };
            for found in buckets {
                let Some((name, owner)) =
                    found.owner.filter(|it| account.is_none_or(|id| id == it.1))
                else {
                    continue;
                };
                for link in &found.links {
                    let Some(destination) = &link.destination else { continue };
                    let target = match (destination.is_site(), account) {
                        (true, Some(_)) => continue,
                        (true, None) => Site::target(),
                        (false, _) => TargetName::new(&owner, &destination.target),
                    };
                    let id = (range, found.bucket, link.id);
                    let mut backlog = self.estimate(id, link);
                    let is_partial = backlog.events > 0 && clock.now() >= deadline;
                    if backlog.events > 0 && !is_partial {
                        let counted = ranges.backlog(id).await?;
                        (backlog.events, backlog.failed) =
                            (counted.waiting + counted.failed, counted.failed);
                        backlog.lag_ms =
                            counted.oldest_ms.map_or(0, |at| clock.wall_ms().saturating_sub(at));
                    }
                    backlog.is_failing |= backlog.failed > 0;
                    if destination.is_site() && bucket.is_none() {
                        backlog.last_error =
                            backlog.last_error.map(|error| format!("bucket {name}: {error}"));
                    }
                    backlog.buckets.push(name.to_string());
                    reports.push(LinkReport { target, link: link.id, backlog, is_partial });
                }
            }
        }
        Ok(reports)
    }

    fn estimate(&self, id: StreamId, link: &LinkState) -> Backlog {
        let [waiting, failed] =
            [Lane::Waiting, Lane::Retry].map(|lane| link.lane(lane).end - link.lane(lane).start);
        let mut backlog = Backlog::default();
        (backlog.events, backlog.failed, backlog.is_scanning) =
            (waiting + failed, failed, link.is_scanning);
        if let Some((deletes, time_ms)) = link.loss {
            (backlog.lost_events, backlog.last_loss_ms) = (deletes, Some(time_ms));
        }
        if let Some(error) = self.last_error(id) {
            error.describe(&mut backlog);
        }
        backlog
    }
}

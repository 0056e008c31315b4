//! Reports the backlog, losses and errors of targets.

use super::ranges::{LocalRanges, Stream};
use super::targets::{LastError, Targets};
use anyhow::Result;
use ashlar_api::targets::{Backlog, Delivery, NodeDeliveries};
use ashlar_control::worker::leading::Leading;
use ashlar_types::notification::{ConsumerStatus, Deliverable, TargetName, Undelivered};
use ashlar_types::{Generation, RangeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A backlog is counted up to this size, and estimated beyond it.
const COUNTED_EVENTS: u32 = 200;
const BUCKETS_MAX: usize = 100;
/// Well below the time for which the caller waits for a node.
const COUNTING_TIME: Duration = Duration::from_secs(1);

impl Targets {
    /// The state of the targets of one account, or of all, in the ranges that this node leads.
    pub async fn deliveries(
        &self,
        leading: Leading,
        account: Option<&str>,
    ) -> Result<NodeDeliveries> {
        let (ranges, clock) =
            (LocalRanges { host: self.host().clone(), leading }, &self.host().clock);
        let (deadline, mut consumers) = (clock.now() + COUNTING_TIME, Vec::new());
        let mut report = NodeDeliveries::default();
        self.consumers.prune(&ranges.leading);
        for range in ranges.led() {
            report.ranges.push(range.0);
            let found = self
                .consumers
                .get(&ranges.leading, range, Box::pin(ranges.consumers(range)))
                .await?;
            consumers.extend(found.into_iter().map(|one| (range, one)));
        }
        consumers.retain(|(_, one)| account.is_none_or(|account| account == one.target.account));
        take_turns(&mut consumers);
        let mut deliveries = BTreeMap::new();
        for (range, consumer) in consumers {
            let (stream, name) = ((range, consumer.bucket), &consumer.target);
            let read = match consumer.is_behind {
                true if clock.now() >= deadline => None,
                true => Some(
                    ranges.undelivered(stream, &name.name, Generation(0), COUNTED_EVENTS).await?,
                ),
                false => Some(Deliverable::default()),
            };
            let delivery = deliveries.entry(name.clone()).or_insert_with(|| self.delivery(name));
            let page = read.as_ref().map(|read| &read.page);
            delivery.is_partial |= page.is_none();
            merge(&mut delivery.backlog, backlog_of(&consumer, page, clock.wall_ms()));
            if read.is_some_and(|read| read.has_kept) {
                merge(&mut delivery.backlog, kept_backlog(&ranges, stream, &consumer).await?);
            }
        }
        report.deliveries = deliveries.into_values().collect();
        Ok(report)
    }

    fn delivery(&self, name: &TargetName) -> Delivery {
        let mut delivery = Delivery::default();
        (delivery.account, delivery.name) = (name.account.clone(), name.name.clone());
        if let Some(error) = self.last_error(name) {
            error.describe(&mut delivery.backlog);
        }
        delivery
    }
}

/// Lets the accounts alternate, so that one with many backlogs cannot use up the time of the others.
fn take_turns(consumers: &mut [(RangeId, ConsumerStatus)]) {
    let mut counts = BTreeMap::<String, usize>::new();
    consumers.sort_by_cached_key(|(_, one)| {
        let count = counts.entry(one.target.account.clone()).or_default();
        *count += usize::from(one.is_behind);
        *count
    });
}

/// Adds the state of a target in further ranges to `total`.
pub fn merge(total: &mut Backlog, part: Backlog) {
    total.buckets.extend(part.buckets);
    total.buckets.sort();
    total.buckets.dedup();
    total.buckets.truncate(BUCKETS_MAX);
    total.events += part.events;
    total.refused_events += part.refused_events;
    total.failed += part.failed;
    total.is_scanning |= part.is_scanning;
    total.lag_ms = total.lag_ms.max(part.lag_ms);
    total.lost_events += part.lost_events;
    total.last_loss_ms = total.last_loss_ms.max(part.last_loss_ms);
    if (part.is_failing, part.last_error_ms) > (total.is_failing, total.last_error_ms) {
        (total.is_failing, total.last_error_ms) = (part.is_failing, part.last_error_ms);
        total.last_error = part.last_error;
    }
}

/// Counts the kept events, and names the oldest refused one among the first of them.
async fn kept_backlog(
    ranges: &LocalRanges,
    stream: Stream,
    consumer: &ConsumerStatus,
) -> Result<Backlog> {
    let (target, mut backlog) = (&consumer.target.name, Backlog::default());
    let (count, _) = ranges.kept_size(stream, target).await?;
    (backlog.events, backlog.refused_events) = (count, count);
    backlog.buckets.push(consumer.bucket_name.to_string());
    let page = ranges.kept(stream, target, (Vec::new(), Generation(0)), COUNTED_EVENTS).await?;
    let refused =
        page.events.iter().filter_map(|one| Some((&one.matched.event, one.error.as_ref()?)));
    if let Some((event, error)) = refused.min_by_key(|(event, _)| event.sequencer) {
        let (key, time_ms) = (String::from_utf8_lossy(&event.key), event.source.time_ms());
        let text = format!("{error}, for {}/{key}", consumer.bucket_name);
        LastError::new(&text, time_ms, true).describe(&mut backlog);
        backlog.lag_ms = ranges.host.clock.wall_ms().saturating_sub(time_ms);
    }
    Ok(backlog)
}

/// Without `page`, the events were not counted.
fn backlog_of(consumer: &ConsumerStatus, page: Option<&Undelivered>, now_ms: u64) -> Backlog {
    let mut backlog = Backlog::default();
    backlog.lost_events = consumer.lost_events;
    backlog.last_loss_ms = if consumer.has_new_loss { Some(now_ms) } else { consumer.last_loss_ms };
    if let Some(page) = page {
        let oldest_ms = page.events.first().map(|oldest| oldest.event.source.time_ms());
        backlog.lag_ms = oldest_ms.map_or(0, |at| now_ms.saturating_sub(at));
        backlog.events = page.backlog_events;
    }
    if consumer.is_active || backlog.events > 0 || page.is_none_or(|page| page.more) {
        backlog.buckets.push(consumer.bucket_name.to_string());
    }
    backlog
}

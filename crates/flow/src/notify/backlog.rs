//! Reports the backlog, losses and errors of targets.

use super::ranges::LocalRanges;
use super::targets::Targets;
use anyhow::Result;
use ashlar_api::targets::{Backlog, Delivery};
use ashlar_control::worker::leading::Leading;
use ashlar_types::notification::{ConsumerStatus, TargetName};
use ashlar_types::{Generation, RangeId};
use std::collections::BTreeMap;

/// A backlog is counted up to this size, and estimated beyond it.
const COUNTED_EVENTS: u32 = 200;
const BUCKETS_MAX: usize = 100;

impl Targets {
    /// The state of the targets of one account, or of all, in the ranges that this node leads.
    pub async fn deliveries(
        &self,
        leading: Leading,
        account: Option<&str>,
    ) -> Result<Vec<Delivery>> {
        let ranges = LocalRanges { host: self.host().clone(), leading };
        let mut backlogs = BTreeMap::<TargetName, Backlog>::new();
        for range in ranges.led() {
            for consumer in ranges.consumers(range).await? {
                if account.is_none_or(|account| account == consumer.target.account) {
                    let part = backlog_of(&ranges, range, &consumer).await?;
                    merge(backlogs.entry(consumer.target).or_default(), part);
                }
            }
        }
        Ok(backlogs.into_iter().map(|(name, backlog)| self.delivery(name, backlog)).collect())
    }

    fn delivery(&self, name: TargetName, mut backlog: Backlog) -> Delivery {
        if let Some(error) = self.last_error(&name) {
            backlog.is_failing = error.is_current && backlog.events > 0;
            (backlog.last_error, backlog.last_error_ms) = (Some(error.text), Some(error.time_ms));
        }
        let mut delivery = Delivery::default();
        (delivery.account, delivery.name, delivery.backlog) = (name.account, name.name, backlog);
        delivery
    }
}

/// Adds the state of a target in further ranges to `total`.
pub fn merge(total: &mut Backlog, part: Backlog) {
    total.buckets.extend(part.buckets);
    total.buckets.sort();
    total.buckets.dedup();
    total.buckets.truncate(BUCKETS_MAX);
    total.events += part.events;
    total.lag_ms = total.lag_ms.max(part.lag_ms);
    total.lost_events += part.lost_events;
    total.last_loss_ms = total.last_loss_ms.max(part.last_loss_ms);
    if (part.is_failing, part.last_error_ms) > (total.is_failing, total.last_error_ms) {
        (total.is_failing, total.last_error_ms) = (part.is_failing, part.last_error_ms);
        total.last_error = part.last_error;
    }
}

async fn backlog_of(
    ranges: &LocalRanges,
    range: RangeId,
    consumer: &ConsumerStatus,
) -> Result<Backlog> {
    let mut backlog = Backlog::default();
    (backlog.lost_events, backlog.last_loss_ms) = (consumer.lost_events, consumer.last_loss_ms);
    let mut may_have_events = false;
    if consumer.is_behind {
        let (stream, target) = ((range, consumer.bucket), &consumer.target.name);
        let page = ranges.undelivered(stream, target, Generation(0), COUNTED_EVENTS).await?;
        let oldest_ms = page.events.first().map(|oldest| oldest.event.source.time_ms());
        backlog.lag_ms = oldest_ms.map_or(0, |at| ranges.host.clock.wall_ms().saturating_sub(at));
        (backlog.events, may_have_events) = (page.backlog_events, page.more);
    }
    if consumer.is_active || backlog.events > 0 || may_have_events {
        backlog.buckets.push(consumer.bucket_name.to_string());
    }
    Ok(backlog)
}

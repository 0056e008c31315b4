//! Lists, retries and drops the refused events in the ranges that this node leads.

use super::ranges::{COMMAND_EVENTS, LocalRanges, Stream};
use super::targets::Targets;
use anyhow::Result;
use ashlar_api::refused::{LISTED_MAX, RefusedEvent, RefusedEvents, Selection};
use ashlar_control::worker::leading::Leading;
use ashlar_host::Monotonic;
use ashlar_types::Generation;
use ashlar_types::notification::{ConsumerOp, ConsumerStatus, KeptEvent, TargetName};
use std::time::Duration;

/// Below the time for which the caller waits for a node.
const WORKING_TIME: Duration = Duration::from_secs(2);

/// What [`Targets::refused`] does with the selected events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusedAction {
    /// Returns the first of them.
    List,
    /// Starts to send all kept events of their buckets.
    Retry,
    /// Removes them, and starts to send those that waited for them.
    Drop,
}

struct Visit<'a> {
    ranges: LocalRanges,
    selection: &'a Selection,
    action: RefusedAction,
    deadline: Monotonic,
    report: RefusedEvents,
}

impl Targets {
    /// The account of `selection` must be an id.
    pub async fn refused(
        &self,
        leading: Leading,
        selection: &Selection,
        action: RefusedAction,
    ) -> Result<RefusedEvents> {
        let name = TargetName::new(selection.account.as_deref().unwrap_or(""), &selection.name);
        let ranges = LocalRanges { host: self.host().clone(), leading };
        let (deadline, report) = (ranges.host.clock.now() + WORKING_TIME, RefusedEvents::default());
        let mut visit = Visit { ranges, selection, action, deadline, report };
        visit.report.is_complete = true;
        for range in visit.ranges.led() {
            visit.report.ranges.push(range.0);
            let mut consumers = visit.ranges.consumers(range).await?;
            let bucket = selection.bucket.as_deref();
            consumers.retain(|one| {
                one.target == name && bucket.is_none_or(|bucket| bucket == one.bucket_name.as_str())
            });
            for consumer in consumers {
                let (stream, before) = ((range, consumer.bucket), visit.report.count);
                visit.stream(stream, &consumer).await?;
                if action != RefusedAction::List && visit.report.count > before {
                    let queue = self.queues.lock().get(&name).cloned();
                    let is_started = queue.is_some_and(|queue| queue.request_sweep(stream));
                    visit.report.is_complete &= is_started || action == RefusedAction::Drop;
                }
            }
        }
        Ok(visit.report)
    }
}

impl Visit<'_> {
    async fn stream(&mut self, stream: Stream, consumer: &ConsumerStatus) -> Result<()> {
        let Selection { name, key, start_key, .. } = self.selection;
        let first = key.clone().max(start_key.clone()).unwrap_or_default();
        let mut from = (first.into_bytes(), Generation(0));
        while self.ranges.host.clock.now() < self.deadline {
            let mut events =
                self.ranges.kept(stream, name, from, COMMAND_EVENTS.into()).await?.events;
            if let Some(key) = key {
                events.retain(|one| one.matched.event.key == key.as_bytes());
            }
            let Some((last, sequencer)) = events.last().map(KeptEvent::id) else { return Ok(()) };
            from = (last, Generation(sequencer.0 + 1));
            match self.action {
                RefusedAction::List => {
                    self.report.events.extend(events.iter().map(|one| view(consumer, one)));
                    keep_first(&mut self.report.events);
                }
                RefusedAction::Retry => {}
                RefusedAction::Drop => {
                    events.retain(|one| one.error.is_some() || self.selection.with_waiting);
                    self.drop_events(stream, consumer, &events).await?;
                }
            }
            self.report.count += events.len() as u64;
        }
        self.report.is_complete = false;
        Ok(())
    }

    async fn drop_events(
        &self,
        stream: Stream,
        consumer: &ConsumerStatus,
        kept: &[KeptEvent],
    ) -> Result<()> {
        if !kept.is_empty() {
            let target = consumer.target.name.clone();
            let events = Vec::from_iter(kept.iter().map(KeptEvent::id));
            self.ranges.execute(stream, ConsumerOp::Release { target, events }).await?;
            tracing::info!(bucket = %consumer.bucket_name, target = %consumer.target, events = kept.len(), "dropped refused notifications");
        }
        Ok(())
    }
}

/// Sorts events by bucket and key, and keeps as many as a list has. The events of a key keep their order.
pub fn keep_first(events: &mut Vec<RefusedEvent>) {
    events.sort_by(|one, other| (&one.bucket, &one.key).cmp(&(&other.bucket, &other.key)));
    events.truncate(LISTED_MAX);
}

fn view(consumer: &ConsumerStatus, kept: &KeptEvent) -> RefusedEvent {
    let (event, mut view) = (&kept.matched.event, RefusedEvent::default());
    view.bucket = consumer.bucket_name.to_string();
    view.key = String::from_utf8_lossy(&event.key).into_owned();
    view.event = ashlar_s3::notification::event_name(&kept.matched).to_owned();
    (view.time_ms, view.error) = (event.source.time_ms(), kept.error.clone());
    view
}

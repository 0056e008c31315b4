//! The consumers of a feed: which events each notification target is due. See `docs/internals/notifications.md`.
//!
//! The row lies in the feed's family and extends the feed's key, so a split copies it to both sides.

use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::feed::Event;
use ashlar_types::notification::{BucketOrigin, ConsumerOp, Notifications, Rule};
use ashlar_types::{
    Applied, BucketId, DELIVERY_VERSIONS, Generation, KeyPoint, NOTIFICATION_VERSIONS, RangeId,
    Refusal, Versioned, bug,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most text in rules that only a backlog needs. Part of apply: changing it needs a new apply version.
const ENDED_RULE_BYTES_MAX: usize = if cfg!(test) { 16 } else { 64 << 10 };

/// The most consumers that remain only to report a loss. Part of apply, like the above.
const FINISHED_CONSUMERS_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// `a`, after the feed's own row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConsumersRow {
    pub(super) origin: BucketOrigin,
    /// That of the latest setting.
    revision: u64,
    pub(super) consumers: Vec<Consumer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Consumer {
    pub(super) target: String,
    /// The target has acknowledged its events up to here.
    pub(super) checkpoint: Generation,
    rules: Vec<TimedRule>,
    pub(super) loss: Option<Loss>,
}

/// A rule, and the generations of the events that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TimedRule {
    rule: Rule,
    after: Generation,
    until: Option<Generation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loss {
    /// The range that counted the events. The right side of a split must not report them again.
    range: RangeId,
    events: u64,
    /// `None` until the leader has given it the time.
    pub(super) time_ms: Option<u64>,
}

impl Versioned for ConsumersRow {
    const NAME: &'static str = "feed consumers row";
    const VERSION: u8 = 1;
}

impl ConsumersRow {
    /// Follows the setting of a recovered root. A rule that this range lacks may have missed events up to `now`.
    pub(super) fn recover(&mut self, range: RangeId, setting: &Notifications, now: Generation) {
        let has =
            |rule: &Rule| self.find(&rule.target).is_some_and(|consumer| consumer.has_active(rule));
        let missing: Vec<&Rule> = setting.rules.iter().filter(|rule| !has(rule)).collect();
        self.change_rules(setting, now);
        for rule in missing {
            self.find_or_add(&rule.target, now).add_loss(range, 0);
        }
    }

    /// Takes over the later rules, the losses and the owners of kept events from the range `gone`, which has no other backlog.
    pub(super) fn absorb(&mut self, range: RangeId, other: &Self, gone: RangeId, now: Generation) {
        if other.revision > self.revision {
            let rules = other.consumers.iter().flat_map(|consumer| &consumer.rules);
            let active =
                rules.filter(|timed| timed.until.is_none()).map(|timed| timed.rule.clone());
            self.origin.clone_from(&other.origin);
            self.change_rules(&Notifications::new(other.revision, active.collect()), now);
        }
        for theirs in &other.consumers {
            let own = self.find_or_add(&theirs.target, now);
            if let Some(loss) = theirs.loss {
                let events = own.lost_events(range).saturating_add(theirs.lost_events(gone));
                let time_ms = own.loss.and_then(|it| it.time_ms).max(loss.time_ms);
                own.loss = Some(Loss { range, events, time_ms });
            }
        }
    }

    pub(super) fn move_losses(&mut self, from: RangeId, to: RangeId) {
        let losses = self.consumers.iter_mut().filter_map(|consumer| consumer.loss.as_mut());
        for loss in losses.filter(|loss| loss.range == from) {
            loss.range = to;
        }
    }

    pub(super) fn find(&self, target: &str) -> Option<&Consumer> {
        self.consumers.iter().find(|consumer| consumer.target == target)
    }

    pub(super) fn has_minio_rule(&self) -> bool {
        let mut rules = self.consumers.iter().flat_map(|consumer| &consumer.rules);
        rules.any(|timed| timed.until.is_none() && timed.rule.is_minio())
    }

    fn change_rules(&mut self, setting: &Notifications, now: Generation) {
        self.revision = setting.revision;
        for timed in self.consumers.iter_mut().flat_map(|consumer| &mut consumer.rules) {
            if timed.until.is_none() && !setting.rules.contains(&timed.rule) {
                timed.until = Some(now);
            }
        }
        for rule in &setting.rules {
            let consumer = self.find_or_add(&rule.target, now);
            if !consumer.has_active(rule) {
                consumer.rules.push(TimedRule { rule: rule.clone(), after: now, until: None });
            }
        }
    }

    fn find_or_add(&mut self, target: &str, checkpoint: Generation) -> &mut Consumer {
        let found = self.consumers.iter().position(|consumer| consumer.target == target);
        let index = found.unwrap_or_else(|| {
            let target = target.to_owned();
            self.consumers.push(Consumer { target, checkpoint, rules: Vec::new(), loss: None });
            self.consumers.len() - 1
        });
        &mut self.consumers[index]
    }

    /// Keeps the row's size bounded while a target is down and its rules keep changing. The largest user loses its oldest rule.
    fn limit_ended_rules(&mut self, range: RangeId) {
        while self.consumers.iter().map(Consumer::ended_bytes).sum::<usize>() > ENDED_RULE_BYTES_MAX
            && let Some(largest) = self.consumers.iter_mut().max_by_key(|one| one.ended_bytes())
            && let Some(oldest) = largest.rules.iter().position(|timed| timed.until.is_some())
        {
            largest.rules.remove(oldest);
            largest.add_loss(range, 0);
        }
    }

    /// Removes the consumers that have nothing to deliver or report, and forgets the oldest losses while targets come and go.
    fn remove_finished_consumers(&mut self, with_kept_events: &BTreeSet<String>) {
        let is_finished =
            |one: &Consumer| one.rules.is_empty() && !with_kept_events.contains(&one.target);
        self.consumers.retain(|one| !is_finished(one) || one.loss.is_some());
        let mut finished = self.consumers.iter().filter(|one| is_finished(one)).count();
        self.consumers.retain(|one| {
            let is_excess = is_finished(one) && finished > FINISHED_CONSUMERS_MAX;
            finished -= usize::from(is_excess);
            !is_excess
        });
    }
}

impl Consumer {
    /// The first rule by which the target has yet to get the event.
    pub(super) fn rule_for(&self, event: &Event) -> Option<&Rule> {
        self.rule_by(event, Rule::selects)
    }

    fn rule_by(&self, event: &Event, selects: fn(&Rule, &Event) -> bool) -> Option<&Rule> {
        let applies = |timed: &&TimedRule| {
            event.sequencer > timed.after.max(self.checkpoint)
                && timed.until.is_none_or(|until| event.sequencer <= until)
                && selects(&timed.rule, event)
        };
        self.rules.iter().find(applies).map(|timed| &timed.rule)
    }

    pub(super) fn is_active(&self) -> bool {
        self.rules.iter().any(|timed| timed.until.is_none())
    }

    fn has_active(&self, rule: &Rule) -> bool {
        self.rules.iter().any(|timed| timed.until.is_none() && timed.rule == *rule)
    }

    pub(super) fn has_ended_rules(&self) -> bool {
        self.rules.iter().any(|timed| timed.until.is_some())
    }

    /// Whether it remains only for kept events. If a split has taken them away, the next checkpoint removes it.
    pub(super) fn is_spent(&self) -> bool {
        self.rules.is_empty() && self.loss.is_none()
    }

    pub(super) fn lost_events(&self, range: RangeId) -> u64 {
        self.loss.filter(|loss| loss.range == range).map_or(0, |loss| loss.events)
    }

    fn add_loss(&mut self, range: RangeId, events: u64) {
        let events = self.lost_events(range).saturating_add(events);
        self.loss = Some(Loss { range, events, time_ms: None });
    }

    fn ended_bytes(&self) -> usize {
        let ended = self.rules.iter().filter(|timed| timed.until.is_some());
        ended.map(|timed| timed.rule.text_bytes()).sum()
    }
}

impl Txn<'_> {
    pub(super) fn consumers(
        &self,
        range: RangeId,
        bucket: BucketId,
    ) -> Result<ConsumersRow, CatalogError> {
        Ok(self.get(&key::consumers(range, bucket))?.unwrap_or_default())
    }
}

impl Step<'_, '_> {
    pub(super) fn change_consumers(
        &mut self,
        bucket: BucketId,
        op: &ConsumerOp,
    ) -> Result<Applied, Stop> {
        let needed = match op {
            ConsumerOp::Keep { .. } | ConsumerOp::Release { .. } => DELIVERY_VERSIONS,
            _ => NOTIFICATION_VERSIONS,
        };
        if self.head.apply_version < needed.ranges {
            return Err(Refusal::Unsupported.into());
        }
        self.overlapping(bucket)?;
        let is_recording = self.known_bucket(bucket)?.is_some_and(|known| known.has_feed);
        let Some(feed) = self.feed_row(bucket)?.filter(|_| is_recording) else {
            return match op {
                ConsumerOp::Subscribe { setting, .. } if !setting.rules.is_empty() => {
                    Err(Refusal::FeedGap.into())
                }
                _ => Ok(Applied::Done),
            };
        };
        let (mut row, now) = (self.txn.consumers(self.range, bucket)?, self.head.generation);
        match op {
            ConsumerOp::Subscribe { origin, setting } => {
                if setting.revision > row.revision {
                    row.origin.clone_from(origin);
                    row.change_rules(setting, now);
                }
            }
            ConsumerOp::Close => row.change_rules(&Notifications::new(u64::MAX, Vec::new()), now),
            ConsumerOp::Checkpoint { target, position } => {
                for consumer in row.consumers.iter_mut().filter(|one| one.target == *target) {
                    consumer.checkpoint = consumer.checkpoint.max(now.min(*position));
                }
            }
            ConsumerOp::Discard { target } => {
                if row.find(target).is_some_and(|one| !one.is_active())
                    && self.discard_kept(bucket, target)?
                {
                    row.consumers.retain(|one| one.target != *target);
                }
            }
            ConsumerOp::Keep { target, events } => {
                if let Some(consumer) = row.find(target) {
                    self.keep_events(bucket, consumer, events)?;
                }
            }
            ConsumerOp::Release { target, events } => self.release_events(bucket, target, events),
            ConsumerOp::DateLosses(time_ms) => {
                for loss in row.consumers.iter_mut().filter_map(|one| one.loss.as_mut()) {
                    loss.time_ms.get_or_insert(*time_ms);
                }
            }
        }
        self.remove_finished(bucket, feed.removed, &mut row)?;
        row.limit_ended_rules(self.range);
        let with_kept_events = self.former_targets_with_kept_events(bucket, &row)?;
        row.remove_finished_consumers(&with_kept_events);
        self.txn.put(key::consumers(self.range, bucket), &row);
        Ok(Applied::Done)
    }

    fn former_targets_with_kept_events(
        &self,
        bucket: BucketId,
        row: &ConsumersRow,
    ) -> Result<BTreeSet<String>, CatalogError> {
        let mut targets = BTreeSet::new();
        for Consumer { target, rules, .. } in &row.consumers {
            if rules.is_empty() && self.kept_rows(bucket, target).exist(self.txn)? {
                targets.insert(target.clone());
            }
        }
        Ok(targets)
    }

    /// Removes the ended rules that have no event left.
    fn remove_finished(
        &self,
        bucket: BucketId,
        removed: Generation,
        row: &mut ConsumersRow,
    ) -> Result<(), CatalogError> {
        for consumer in &mut row.consumers {
            for timed in std::mem::take(&mut consumer.rules) {
                if let Some(until) = timed.until {
                    let after = timed.after.max(consumer.checkpoint).max(removed);
                    let next = self.txn.events(self.range, bucket, after, 1)?.pop();
                    if next.is_none_or(|next| next.event.sequencer > until)
                        || bug!("removed-rule-drops-backlog")
                    {
                        continue;
                    }
                }
                consumer.rules.push(timed);
            }
        }
        Ok(())
    }

    /// Whether a target has yet to get the event from this range.
    pub(super) fn is_undelivered(&self, bucket: BucketId, one: &Consumer, event: &Event) -> bool {
        let is_literal = self.head.apply_version < DELIVERY_VERSIONS.ranges;
        one.rule_by(event, if is_literal { Rule::matches } else { Rule::selects }).is_some()
            && self.interval.contains(&KeyPoint::new(bucket, &event.key[..]))
    }

    /// Records the loss of those `removed` events that were not delivered.
    pub(super) fn count_losses(
        &mut self,
        bucket: BucketId,
        mut row: ConsumersRow,
        removed: &[&Event],
    ) {
        let mut has_changed = false;
        for consumer in &mut row.consumers {
            let lost = removed.iter().filter(|event| self.is_undelivered(bucket, consumer, event));
            let lost = lost.count() as u64;
            if lost > 0 && !bug!("notification-lost-silently") {
                consumer.add_loss(self.range, lost);
                has_changed = true;
            }
        }
        if has_changed {
            self.txn.put(key::consumers(self.range, bucket), &row);
        }
    }
}

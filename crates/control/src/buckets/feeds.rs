//! Keeps the change feeds of the ranges that this node leads within their retention and size, and disables unused ones.

use crate::worker::cluster_time::{STEP_MAX, TimeNow};
use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use anyhow::{Result, anyhow, bail};
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::{Host, Monotonic};
use ashlar_types::feed::{
    FeedAnswer, FeedOp, FeedQuery, FeedStatus, RENEW_EVERY, TEMPORARY_RETENTION,
};
use ashlar_types::notification::{ConsumerOp, ConsumerStatus};
use ashlar_types::{
    Applied, BucketId, BucketSetting, Command, Generation, Outcome, RangeAnswer, RangeId, RangeOp,
    RangeQuery, RootAnswer, RootQuery, RootRefusal, SettingKind,
};
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// How long a bucket's setting is relied on while its feed keeps its revision.
const SETTING_VALID: Duration = Duration::from_secs(60);
/// The last renewal of a feed can precede its last read.
const UNUSED_AFTER: Duration = TEMPORARY_RETENTION.saturating_add(RENEW_EVERY);
/// How long the notifications of a deleted bucket may wait for their target.
const DELETED_BACKLOG_KEPT: Duration = Duration::from_hours(1);
/// How long a loss is reported after the last rule for its target has ended.
const LOSS_KEPT_MS: u64 = 24 * 3600 * 1000;
/// Bounds the delay that a jump of the clocks adds to a pending expiry.
const EXPIRY_WAIT_MAX: Duration = Duration::from_hours(1);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const LIST: RangeQuery = RangeQuery::Feed(FeedQuery::List);

pub(crate) struct FeedTrimmer {
    host: Host,
    client: Client,
    /// For all feeds of one range together.
    bytes_max: u64,
    auth: Auth,
    /// The last [`Auth::bucket_revision`] that caused a survey of all ranges, and when.
    bucket_revision: Option<(u64, Monotonic)>,
    /// For [`Client::unchanged_buckets`].
    cursor: u64,
    inputs_changed: bool,
    seen: BTreeMap<RangeId, RangeFeeds>,
}

#[derive(Default)]
struct RangeFeeds {
    bytes: u64,
    feeds: BTreeMap<BucketId, Seen>,
}

pub(crate) enum Task {
    Propose(FeedOp),
    RevisitAfter(Duration),
}

/// This node's record of one revision of a feed.
struct Seen {
    revision: Generation,
    /// When this node first saw the revision, or the deletion of the bucket.
    since: Monotonic,
    /// Read after the revision was seen, so that it is no older than the setting that created that revision.
    setting: Option<(Monotonic, Setting)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting {
    Retention(Duration),
    Absent,
    BucketDeleted,
}

impl RangeWorker for FeedTrimmer {
    type Backlog = Vec<FeedStatus>;
    type Task = Task;
    const NAME: &'static str = "trim change feeds";
    const QUEUE: Option<RangeQuery> = Some(LIST);
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn begin(&mut self, _: &Leading) {
        let (revision, now) = (self.auth.bucket_revision(), self.host.clock.now());
        let is_due = self
            .bucket_revision
            .is_none_or(|(known, at)| known != revision && now - at >= SETTING_VALID);
        if is_due {
            self.renew_settings(now).await;
            (self.bucket_revision, self.inputs_changed) = (Some((revision, now)), true);
        }
    }

    fn inputs_changed(&mut self) -> bool {
        std::mem::take(&mut self.inputs_changed)
    }

    fn forget(&mut self, range: RangeId) {
        self.seen.remove(&range);
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Vec<FeedStatus>> {
        match range.peek(LIST).await? {
            RangeAnswer::Feed(FeedAnswer::Feeds(feeds)) => Ok(feeds),
            _ => bail!("unexpected response to a list of change feeds"),
        }
    }

    async fn plan(&mut self, ranges: PerRange<Vec<FeedStatus>>) -> Result<PerRange<Task>> {
        let has_events = self.observe(&ranges);
        let now_ms = if has_events { TimeNow::sample(&self.client).await?.for_dates() } else { 0 };
        let mut tasks = Vec::new();
        for (range, feeds) in &ranges {
            for feed in feeds {
                let task = self.by_setting(range.id, feed, now_ms).await?;
                if let Some(Task::Propose(op)) = &task {
                    report_discard(feed, op);
                }
                tasks.extend(task.map(|task| (range.clone(), task)));
            }
            let new_losses =
                feeds.iter().filter_map(|feed| date_losses(feed, self.host.clock.wall_ms()));
            tasks.extend(new_losses.map(|op| (range.clone(), Task::Propose(op))));
            let bytes = size_limit(feeds.iter().map(|feed| feed.bytes).collect(), self.bytes_max);
            let large = feeds.iter().filter(|feed| feed.bytes > bytes);
            tasks.extend(large.map(|feed| {
                (range.clone(), Task::Propose(FeedOp::Shrink { bucket: feed.bucket, bytes }))
            }));
        }
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, task: Task) -> Result<()> {
        let op = match task {
            Task::Propose(op) => op,
            Task::RevisitAfter(delay) => {
                range.revisit_after(delay);
                return Ok(());
            }
        };
        let reason = match op {
            FeedOp::Shrink { .. } => "size",
            FeedOp::Expire { .. } => "age",
            FeedOp::Enable { .. } | FeedOp::Disable { .. } | FeedOp::Consumer(..) => "disabled",
        };
        loop {
            range.check()?;
            let command = Command { caller: None, op: RangeOp::Feed(op.clone()) };
            let executing = Box::pin(range.execute(command));
            let outcome = self.host.clock.timeout(COMMAND_TIMEOUT, executing).await;
            match outcome.map_err(|_| anyhow!("the range did not answer"))?? {
                Outcome::Applied(Applied::FeedTrimmed { events, more }) => {
                    metrics::counter!("ashlar_feed_removed_events_total", "reason" => reason)
                        .increment(events);
                    if !more {
                        return Ok(());
                    }
                }
                Outcome::Applied(Applied::Done) => return Ok(()),
                other => bail!("cannot trim a change feed: {other:?}"),
            }
        }
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl FeedTrimmer {
    pub(crate) fn new(auth: Auth, bytes_max: u64) -> Self {
        let (host, client) = (auth.host().clone(), auth.client().clone());
        let (bucket_revision, cursor, inputs_changed, seen) = Default::default();
        Self { host, client, bytes_max, auth, bucket_revision, cursor, inputs_changed, seen }
    }

    /// Keeps the settings of unchanged buckets valid, so that a change of one bucket causes no read for the others.
    async fn renew_settings(&mut self, now: Monotonic) {
        if self.seen.is_empty() {
            return;
        }
        let unchanged = self.client.unchanged_buckets(&mut self.cursor).await.unwrap_or_default();
        let previous = self.bucket_revision.map_or(now, |(_, at)| at);
        for (bucket, seen) in self.seen.values_mut().flat_map(|known| &mut known.feeds) {
            // An older read may predate a change that the previous call has reported.
            if let Some((read, _)) = &mut seen.setting
                && *read >= previous
                && unchanged.contains(bucket)
            {
                *read = now;
            }
        }
    }

    /// Notes the revision and size of each feed, and returns whether any has events or consumers.
    fn observe(&mut self, ranges: &PerRange<Vec<FeedStatus>>) -> bool {
        let (now, mut has_events) = (self.host.clock.now(), false);
        for (range, feeds) in ranges {
            let known = self.seen.entry(range.id).or_default();
            let mut earlier = std::mem::take(known).feeds;
            for feed in feeds {
                let (id, revision) = (feed.bucket, feed.revision);
                let same = earlier.remove(&id).filter(|seen| seen.revision == revision);
                known
                    .feeds
                    .insert(id, same.unwrap_or(Seen { revision, since: now, setting: None }));
                known.bytes += feed.bytes;
                has_events |= feed.oldest_ms.is_some() || !feed.consumers.is_empty();
            }
        }
        let bytes: u64 = self.seen.values().map(|known| known.bytes).sum();
        metrics::gauge!("ashlar_feed_bytes").set(bytes as f64);
        has_events
    }

    /// The task that the bucket's setting calls for, if any.
    async fn by_setting(
        &mut self,
        range: RangeId,
        feed: &FeedStatus,
        now_ms: u64,
    ) -> Result<Option<Task>> {
        let now = self.host.clock.now();
        let seen = self.seen.get_mut(&range).and_then(|known| known.feeds.get_mut(&feed.bucket));
        let Some(seen) = seen else { return Ok(None) };
        let changed = self.bucket_revision.map_or(now, |(_, at)| at);
        if seen.setting.is_none_or(|(read, _)| read < changed || now - read >= SETTING_VALID) {
            seen.take_setting(read_setting(&self.client, feed).await?, now);
        }
        let Some((_, setting)) = seen.setting else {
            return Ok(Some(Task::RevisitAfter(Duration::ZERO)));
        };
        Ok(match decide(feed, setting, now - seen.since, now_ms) {
            Some(op) => Some(Task::Propose(op)),
            None => next_check(feed, setting, now - seen.since, now_ms).map(Task::RevisitAfter),
        })
    }
}

impl Seen {
    fn take_setting(&mut self, setting: Option<Setting>, now: Monotonic) {
        let was_deleted = matches!(self.setting, Some((_, Setting::BucketDeleted)));
        if setting == Some(Setting::BucketDeleted) && !was_deleted {
            self.since = now;
        }
        self.setting = setting.map(|setting| (now, setting));
    }
}

/// `None` while the bucket is being deleted, which may still be rolled back.
async fn read_setting(client: &Client, feed: &FeedStatus) -> Result<Option<Setting>> {
    let (name, bucket, kind) = (feed.name.clone(), feed.bucket, SettingKind::ChangeFeed);
    Ok(match client.root_query(RootQuery::Setting { name, bucket, kind }).await? {
        RootAnswer::Setting(Ok(Some(BucketSetting::ChangeFeed(setting)))) => {
            Some(Setting::Retention(setting.retention()))
        }
        RootAnswer::Setting(Ok(None)) => Some(Setting::Absent),
        RootAnswer::Setting(Err(RootRefusal::NoSuchBucket)) => Some(Setting::BucketDeleted),
        _ => None,
    })
}

/// `unchanged` is the time for which no reader has renewed the feed, or since the bucket was deleted.
fn decide(feed: &FeedStatus, setting: Setting, unchanged: Duration, now_ms: u64) -> Option<FeedOp> {
    let (bucket, revision) = (feed.bucket, feed.revision);
    if let Some(op) = decide_consumers(&feed.consumers, setting, unchanged, now_ms) {
        return Some(FeedOp::Consumer(bucket, op));
    }
    let retention = match setting {
        Setting::Retention(retention) if feed.is_recording => retention,
        Setting::Absent if feed.is_recording && unchanged < UNUSED_AFTER => TEMPORARY_RETENTION,
        _ if !feed.consumers.is_empty() => TEMPORARY_RETENTION,
        _ => return Some(FeedOp::Disable { bucket, revision }),
    };
    let before_ms = now_ms.saturating_sub(retention.as_secs() * 1000);
    (feed.oldest_ms? < before_ms).then_some(FeedOp::Expire { bucket, revision, before_ms })
}

/// How long time alone cannot make [`decide`] return a command. `None` if it never can.
fn next_check(
    feed: &FeedStatus,
    setting: Setting,
    unchanged: Duration,
    now_ms: u64,
) -> Option<Duration> {
    let retention = match setting {
        Setting::Retention(retention) if feed.is_recording => retention,
        _ => TEMPORARY_RETENTION,
    };
    let lifetime = match setting {
        Setting::Absent if feed.consumers.is_empty() => Some(UNUSED_AFTER),
        Setting::BucketDeleted => Some(DELETED_BACKLOG_KEPT),
        _ => None,
    };
    let ended = feed.consumers.iter().filter(|one| !one.is_active && !one.is_behind);
    let losses = ended.filter_map(|one| one.last_loss_ms).map(|at| at.saturating_add(LOSS_KEPT_MS));
    let expiry = feed.oldest_ms.map(|at| at.saturating_add(retention.as_secs() * 1000));
    // Cluster time advances in steps, and may run at double speed.
    let until = |due_ms: u64| match now_ms {
        0 => Duration::ZERO,
        _ => Duration::from_millis(due_ms.saturating_sub(now_ms) / 2)
            .saturating_sub(STEP_MAX)
            .min(EXPIRY_WAIT_MAX),
    };
    let left = lifetime.map(|lifetime| lifetime.saturating_sub(unchanged));
    losses.chain(expiry).map(until).chain(left).min()
}

/// Ends the rules of a deleted bucket, and removes a consumer that would otherwise stay for ever.
fn decide_consumers(
    consumers: &[ConsumerStatus],
    setting: Setting,
    unchanged: Duration,
    now_ms: u64,
) -> Option<ConsumerOp> {
    let is_deleted = setting == Setting::BucketDeleted;
    if is_deleted && consumers.iter().any(|consumer| consumer.is_active) {
        return Some(ConsumerOp::Close);
    }
    let is_obsolete = |one: &&ConsumerStatus| {
        let is_reported =
            one.last_loss_ms.is_some_and(|at| now_ms.saturating_sub(at) > LOSS_KEPT_MS);
        let is_finished = !one.is_active && !one.is_behind && is_reported;
        is_finished || (is_deleted && unchanged >= DELETED_BACKLOG_KEPT)
    };
    let obsolete = consumers.iter().find(is_obsolete)?;
    Some(ConsumerOp::Discard { target: obsolete.target.name.clone() })
}

/// Logs the losses that apply has recorded since the last round.
fn date_losses(feed: &FeedStatus, wall_ms: u64) -> Option<FeedOp> {
    let mut op = None;
    for one in feed.consumers.iter().filter(|one| one.has_new_loss) {
        tracing::warn!(bucket = %feed.name, target = %one.target, counted = one.lost_events, "notifications were lost");
        op = Some(FeedOp::Consumer(feed.bucket, ConsumerOp::DateLosses(wall_ms)));
    }
    op
}

fn report_discard(feed: &FeedStatus, op: &FeedOp) {
    if let FeedOp::Consumer(_, ConsumerOp::Discard { target }) = op
        && let Some(one) =
            feed.consumers.iter().find(|one| one.target.name == *target && one.is_behind)
    {
        metrics::counter!("ashlar_notification_backlogs_discarded_total").increment(1);
        tracing::warn!(bucket = %feed.name, target = %one.target, "discarding the undelivered notifications of a deleted bucket");
    }
}

/// The largest size per feed with which all fit into `total`. Small feeds therefore lose nothing to a large one.
fn size_limit(mut sizes: Vec<u64>, mut total: u64) -> u64 {
    sizes.sort_unstable();
    for (size, count) in sizes.iter().zip((1..=sizes.len() as u64).rev()) {
        if *size > total / count {
            return total / count;
        }
        total -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::BucketName;
    use ashlar_types::notification::TargetName;

    #[test]
    fn only_the_largest_feeds_are_cut() {
        assert_eq!(size_limit(vec![], 100), u64::MAX);
        assert_eq!(size_limit(vec![90, 10], 100), u64::MAX);
        assert_eq!(size_limit(vec![500, 10], 100), 90);
        assert_eq!(size_limit(vec![500, 10, 60, 20], 100), 35);
    }

    #[test]
    fn a_feed_stops_when_neither_a_setting_nor_a_reader_needs_it() {
        let (bucket, revision, hour) = (BucketId(1), Generation(5), Duration::from_hours(1));
        let name = BucketName::parse("photos").unwrap();
        let oldest_ms = Some(1_000);
        let consumers = Vec::new();
        let feed = FeedStatus {
            bucket,
            name,
            is_recording: true,
            revision,
            bytes: 9,
            oldest_ms,
            consumers,
        };
        let expire = Some(FeedOp::Expire { bucket, revision, before_ms: 1_001 });
        let disable = Some(FeedOp::Disable { bucket, revision });

        assert_eq!(decide(&feed, Setting::Retention(hour), hour, 3_601_000), None);
        assert_eq!(decide(&feed, Setting::Retention(hour), hour, 3_601_001), expire);
        assert_eq!(decide(&feed, Setting::Retention(hour), hour, 0), None, "the time is unknown");
        assert_eq!(decide(&feed, Setting::Absent, Duration::ZERO, 301_000), None);
        assert_eq!(decide(&feed, Setting::Absent, Duration::ZERO, 301_001), expire);
        assert_eq!(decide(&feed, Setting::Absent, TEMPORARY_RETENTION, 0), None);
        assert_eq!(decide(&feed, Setting::Absent, UNUSED_AFTER, 0), disable);
        assert_eq!(decide(&feed, Setting::BucketDeleted, Duration::ZERO, 0), disable);
        let wait =
            |feed: &FeedStatus, setting, now_ms| next_check(feed, setting, Duration::ZERO, now_ms);
        assert_eq!(wait(&feed, Setting::Retention(hour), 1_000), (hour / 2).checked_sub(STEP_MAX));
        assert_eq!(wait(&feed, Setting::Retention(hour), 0), Some(Duration::ZERO));
        let empty = FeedStatus { oldest_ms: None, ..feed.clone() };
        assert_eq!(wait(&empty, Setting::Retention(hour), 0), None);
        assert_eq!(wait(&empty, Setting::Absent, 0), Some(UNUSED_AFTER));
        let stopped = FeedStatus { is_recording: false, ..feed };
        assert_eq!(decide(&stopped, Setting::Retention(hour), Duration::ZERO, 0), disable);
    }

    #[test]
    fn the_backlog_of_a_deleted_bucket_is_kept_from_the_deletion_on() {
        let hour = |hours| Monotonic(Duration::from_hours(hours));
        let mut seen = Seen { revision: Generation(1), since: hour(0), setting: None };
        for (hours, setting) in
            (1..).zip([Setting::Absent, Setting::BucketDeleted, Setting::BucketDeleted])
        {
            seen.take_setting(Some(setting), hour(hours));
        }
        assert_eq!(seen.since, hour(2));
    }

    #[test]
    fn a_consumer_keeps_the_feed_until_it_has_nothing_to_deliver_or_report() {
        let (bucket, revision, hour) = (BucketId(1), Generation(5), Duration::from_hours(1));
        let name = BucketName::parse("photos").unwrap();
        let decide = |is_active, is_behind, last_loss_ms, setting, unchanged, now_ms| {
            let (bucket_name, target) = (name.clone(), TargetName::new("1", "hook"));
            let consumers = vec![ConsumerStatus {
                bucket,
                bucket_name,
                target,
                is_active,
                is_behind,
                lost_events: 0,
                last_loss_ms,
                has_new_loss: false,
            }];
            let (name, oldest_ms) = (name.clone(), None);
            let feed = FeedStatus {
                bucket,
                name,
                is_recording: true,
                revision,
                bytes: 9,
                oldest_ms,
                consumers,
            };
            decide(&feed, setting, unchanged, now_ms)
        };
        let close = Some(FeedOp::Consumer(bucket, ConsumerOp::Close));
        let discard = Some(FeedOp::Consumer(bucket, ConsumerOp::Discard { target: "hook".into() }));
        let late_ms = LOSS_KEPT_MS + 2;

        assert_eq!(decide(true, false, Some(1), Setting::Absent, 100 * hour, late_ms), None);
        assert_eq!(decide(false, true, Some(1), Setting::Absent, 100 * hour, late_ms), None);
        assert_eq!(decide(false, false, Some(2), Setting::Absent, hour, late_ms), None);
        assert_eq!(decide(false, false, Some(1), Setting::Absent, hour, late_ms), discard);
        assert_eq!(decide(true, true, None, Setting::BucketDeleted, hour, 0), close);
        assert_eq!(decide(false, true, None, Setting::BucketDeleted, hour / 2, 0), None);
        assert_eq!(decide(false, true, None, Setting::BucketDeleted, hour, 0), discard);
    }
}

//! Frees the removed versions that no window or snapshot needs, in the ranges that this node leads.

use crate::worker::expiry::current_date_ms;
use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::work::Work;
use anyhow::{Result, bail, ensure};
use ashlar_auth::Auth;
use ashlar_host::Monotonic;
use ashlar_meta::RangeChanges;
use ashlar_types::history::{
    Erasure, HiddenId, History, HistoryAnswer, HistoryQuery, Mode, RangeHistory, Retention,
};
use ashlar_types::{
    Bucket, BucketId, BucketSetting, KeyPoint, RangeAnswer, RangeId, RangeQuery, SettingKind,
    WorkKind,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const SCANS_PER_WINDOW: u32 = 24;
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The time to the next scan if only a change can free a version.
const NEVER: Duration = Duration::from_hours(100 * 365 * 24);
/// A range rests for at least this many times the duration of its last scan.
const REST_FACTOR: u32 = 10;
/// A recovery can lose the root's last 10 s. A snapshot that it brings back must still be complete.
const REMOVAL_DELAY: Duration = Duration::from_secs(10);
/// A freeze that lasts this long is abandoned. Writes wait up to 7 s for a snapshot of many ranges.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(8);
const SURVEY: RangeQuery = RangeQuery::History(HistoryQuery::Buckets(None));

pub(crate) struct Pruner {
    auth: Auth,
    work: Work,
    buckets: BTreeMap<BucketId, Bucket>,
    seen: BTreeMap<RangeId, BTreeMap<BucketId, Seen>>,
    bucket_revision: Option<u64>,
    changes: Option<RangeChanges>,
}

/// The results of earlier rounds for one bucket in one range.
#[derive(Default)]
struct Seen {
    /// The snapshot for which the range is frozen, and when that was first seen.
    frozen: Option<(u64, Monotonic)>,
    /// [`rules`] at the last complete scan, and when the next one is due under the same.
    scan: Option<(Rules, Monotonic)>,
    /// A setting that lacks snapshots which the last scan kept, and when it was seen.
    delayed: Option<(History, Monotonic)>,
    /// The latest revision of the setting, and when it was first seen.
    revision: Option<(u64, Monotonic)>,
    /// A revision of the setting, and until when a scan under it would free nothing. A change of the range clears it.
    idle: Option<(u64, Monotonic)>,
}

/// The settings that, apart from time, can make a version unnecessary.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Rules {
    keep_ms: u64,
    removals: u64,
    is_restoring: bool,
}

fn rules(history: &History) -> Rules {
    let is_restoring = history.running_restore().is_some();
    Rules { keep_ms: history.keep_ms, removals: history.removals, is_restoring }
}

impl Seen {
    /// The snapshot that has kept the range frozen for too long.
    fn abandoned(&mut self, frozen: Option<u64>, now: Monotonic) -> Option<u64> {
        self.frozen.take_if(|(number, _)| Some(*number) != frozen);
        let (number, since) = *self.frozen.get_or_insert((frozen?, now));
        (now - since >= FREEZE_TIMEOUT).then_some(number)
    }

    /// Whether the history has been off for so long that no recovery turns it on again.
    fn has_ended(&mut self, history: &History, now: Monotonic) -> bool {
        self.revision.take_if(|(revision, _)| *revision != history.revision);
        let (_, since) = *self.revision.get_or_insert((history.revision, now));
        history.mode() == Mode::Off && now - since >= REMOVAL_DELAY
    }

    /// When to scan again, if the last scan applied the same rules.
    fn next_scan(&self, history: &History) -> Option<Monotonic> {
        let (_, due) = self.scan.filter(|(scanned, _)| *scanned == rules(history))?;
        let idle = self.idle.filter(|(revision, _)| *revision == history.revision);
        Some(idle.map_or(due, |(_, until)| due.max(until)))
    }

    /// The setting whose snapshots a scan must keep, if one is due.
    fn due(&mut self, history: &History, now: Monotonic) -> Option<History> {
        if self.next_scan(history).is_some_and(|due| now < due) {
            return None;
        }
        if history.removals == self.scan.map_or(0, |(scanned, _)| scanned.removals) {
            return Some(history.clone());
        }
        let (earlier, since) = self.delayed.get_or_insert_with(|| (history.clone(), now));
        (now - *since >= REMOVAL_DELAY).then(|| earlier.clone())
    }
}

impl RangeWorker for Pruner {
    type Backlog = Vec<RangeHistory>;
    /// There is no bucket while it is being deleted.
    type Task = (Option<Bucket>, RangeHistory);
    const NAME: &'static str = "prune history";
    const QUEUE: Option<RangeQuery> = Some(SURVEY);
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL)
    }

    async fn begin(&mut self, leading: &Leading) {
        self.changes.get_or_insert_with(|| leading.meta.changes());
    }

    fn inputs_changed(&mut self) -> bool {
        let revision = self.auth.bucket_revision();
        self.bucket_revision.replace(revision) != Some(revision)
    }

    fn forget(&mut self, range: RangeId) {
        self.seen.remove(&range);
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Self::Backlog> {
        match range.peek(SURVEY).await? {
            RangeAnswer::History(HistoryAnswer::Buckets(buckets)) => Ok(buckets),
            _ => bail!("unexpected answer to a history query"),
        }
    }

    async fn plan(&mut self, ranges: PerRange<Self::Backlog>) -> Result<PerRange<Self::Task>> {
        // Taken after the round has selected its ranges, so it includes every change that led to a survey.
        for range in self.changes.as_ref().map(RangeChanges::take).unwrap_or_default() {
            for seen in self.seen.get_mut(&range).into_iter().flat_map(BTreeMap::values_mut) {
                seen.idle = None;
            }
        }
        let mut is_known = true;
        for (range, states) in &ranges {
            let (mut earlier, mut seen) =
                (self.seen.remove(&range.id).unwrap_or_default(), BTreeMap::new());
            for state in states {
                seen.insert(state.bucket, earlier.remove(&state.bucket).unwrap_or_default());
                is_known &= self.buckets.contains_key(&state.bucket);
            }
            self.seen.insert(range.id, seen);
        }
        if !is_known {
            let mut all = self.auth.client().buckets().await?;
            let used: BTreeSet<&BucketId> = self.seen.values().flat_map(BTreeMap::keys).collect();
            all.retain(|bucket| bucket.is_open() && used.contains(&bucket.row.bucket));
            self.buckets = all.into_iter().map(|bucket| (bucket.row.bucket, bucket)).collect();
        }
        let mut tasks = Vec::new();
        for (range, states) in ranges {
            for state in states {
                tasks.push((range.clone(), (self.buckets.get(&state.bucket).cloned(), state)));
            }
        }
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, (bucket, state): Self::Task) -> Result<()> {
        if bucket.is_none() || state.frozen.is_some() {
            range.revisit_after(Duration::ZERO);
        }
        let Some(bucket) = bucket else { return Ok(()) };
        let (client, id) = (self.auth.client().clone(), (range.descriptor.id, state.bucket));
        let start = KeyPoint::new(state.bucket, []).max(range.start().clone());
        let abandoned = self.seen_mut(id).abandoned(state.frozen, client.monotonic_now());
        // A frozen range skips lifecycle actions, and only a client's write would interrupt an abandoned snapshot.
        if let Some(number) = abandoned {
            client.interrupt_snapshot(&start, number).await?;
        }
        let (settings, none) = (self.auth.bucket_settings(&bucket).await?, History::default());
        let history = match settings.get(SettingKind::History) {
            Some(BucketSetting::History(history)) => history,
            _ => &none,
        };
        // A delayed command can reach a range that has taken over keys, and so lacks the later ones.
        if state.revision < history.installed {
            client.configure_history(&bucket, history).await?;
        }
        let now = self.auth.host().clock.now();
        let seen = self.seen_mut(id);
        // No range may still serve reads of the past, because discarding leaves no mark that would refuse them.
        let has_ended = seen.has_ended(history, now) && history.installed == history.revision;
        if let Some(earlier) = seen.due(history, now)
            && state.versions > 0
            && !self.work.is_paused(WorkKind::Lifecycle, None)
        {
            let is_current = earlier == *history;
            let ended = (has_ended && is_current).then_some(history.revision);
            let (scanned, due, idle_until) =
                self.scan(range, &bucket, start.key, earlier, ended).await?;
            let seen = self.seen_mut(id);
            (seen.scan, seen.delayed) = (Some((scanned, due)), None);
            seen.idle = is_current.then_some((history.revision, idle_until));
        }
        if state.versions > 0 {
            let due = self.seen_mut(id).next_scan(history);
            range.revisit_after(due.map_or(Duration::ZERO, |due| due - client.monotonic_now()));
        }
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl Pruner {
    pub(crate) fn new(auth: Auth, work: Work) -> Self {
        Self {
            auth,
            work,
            buckets: BTreeMap::new(),
            seen: BTreeMap::new(),
            bucket_revision: None,
            changes: None,
        }
    }

    fn seen_mut(&mut self, (range, bucket): (RangeId, BucketId)) -> &mut Seen {
        self.seen.entry(range).or_default().entry(bucket).or_default()
    }

    /// Keeps the present window and the snapshots of `earlier`. Returns the rules that it has applied, when to scan again,
    /// and until when time alone frees no version.
    ///
    /// If the history has `ended` at a revision, it also frees versions that a wrong clock has dated in the future. Pruning those
    /// by a retention would make the range refuse every time before their dates, also in a later window.
    async fn scan(
        &self,
        range: LedRange<'_>,
        bucket: &Bucket,
        start: Vec<u8>,
        earlier: History,
        ended: Option<u64>,
    ) -> Result<(Rules, Monotonic, Monotonic)> {
        let (client, clock, id) = (self.auth.client(), &self.auth.host().clock, bucket.row.bucket);
        ensure!(!client.is_paused_after_restore().await?, "paused after a restore");
        let (started, mut has_expiring) = (clock.now(), false);
        let (now_ms, cluster_ms) = (current_date_ms(client).await?, client.cluster_time().await?);
        let mut history = client.history(bucket).await?;
        (history.snapshots, history.removals) = (earlier.snapshots, earlier.removals);
        history.last_number = earlier.last_number;
        let retention = history.retention(now_ms, cluster_ms);
        let is_inside =
            |from: &HiddenId| range.descriptor.interval.contains(&KeyPoint::new(id, &from.key[..]));
        let first = HiddenId::start_of(start);
        let (mut next, mut has_freed) = (Some(first.clone()), false);
        while let Some(from) = next.filter(is_inside) {
            range.check_key(&KeyPoint::new(id, &from.key[..]))?;
            ensure!(!self.work.is_paused(WorkKind::Lifecycle, None), "paused");
            // An operator who lengthens the window, or starts a restore, must not wait for the end of a scan.
            let settings = self.auth.bucket_settings(bucket).await?;
            let needed = settings.history().map(|now| now.retention(now_ms, cluster_ms).from_ms);
            ensure!(
                needed.is_none_or(|from_ms| from_ms >= retention.from_ms),
                "the window has changed"
            );
            let pruned = metrics::counter!("ashlar_history_pruned_versions_total");
            let mut page = client.prune_history(id, &retention, from.clone()).await?;
            pruned.increment(page.versions.len() as u64);
            has_expiring |= page.has_expiring;
            has_freed |= !page.versions.is_empty();
            if let Some(revision) = ended.filter(|_| page.has_expiring) {
                page = Box::pin(client.discard_history(bucket, revision, from)).await?;
                pruned.increment(page.versions.len() as u64);
            }
            next = page.next;
        }
        let interval = match has_expiring || history.keep_ms > 0 {
            true => Duration::from_millis(history.keep_ms) / SCANS_PER_WINDOW,
            false => SCAN_INTERVAL_MAX,
        };
        let idle = if has_freed {
            Duration::ZERO
        } else if has_expiring {
            let after = |ms: u64| {
                history.retention(now_ms.saturating_add(ms), cluster_ms.saturating_add(ms))
            };
            Box::pin(time_to_expiry(range, id, first, history.keep_ms, after)).await?
        } else {
            NEVER
        };
        let now = clock.now();
        Ok((
            rules(&history),
            now + interval.max((now - started) * REST_FACTOR).min(SCAN_INTERVAL_MAX),
            started + idle.min(NEVER),
        ))
    }
}

/// A lower bound on the time until a version leaves the window, from one pass over the local replica.
/// `retention_after` returns the retention that applies so many milliseconds from now.
async fn time_to_expiry(
    range: LedRange<'_>,
    bucket: BucketId,
    mut from: HiddenId,
    keep_ms: u64,
    retention_after: impl Fn(u64) -> Retention,
) -> Result<Duration> {
    let mut ahead_ms = keep_ms - keep_ms / u64::from(SCANS_PER_WINDOW);
    while ahead_ms > 0 && range.descriptor.interval.contains(&KeyPoint::new(bucket, &from.key[..]))
    {
        let retention = retention_after(ahead_ms);
        let pinned = retention.pinned.clone();
        let erasure = Box::new(Erasure::Unneeded(retention, pinned));
        let query = RangeQuery::History(HistoryQuery::Erasable(bucket, erasure, from.clone()));
        let RangeAnswer::History(HistoryAnswer::Prunable(page)) = range.peek(query).await? else {
            bail!("unexpected answer to a history query");
        };
        if !page.versions.is_empty() {
            ahead_ms /= 2;
        } else if let Some(next) = page.next {
            from = next;
        } else {
            break;
        }
    }
    Ok(Duration::from_millis(ahead_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_bucket_is_scanned_when_a_version_expires_or_the_setting_changes() {
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let mut history = History::default();
        let (scan, idle) = (Some((rules(&history), at(10))), Some((history.revision, at(100))));
        let mut seen = Seen { scan, idle, ..Seen::default() };
        assert!(seen.due(&history, at(99)).is_none());
        assert!(seen.due(&history, at(100)).is_some());
        history.revision += 1;
        assert!(seen.due(&history, at(10)).is_some());
    }
}

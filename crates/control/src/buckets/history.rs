//! Frees the removed versions that no window or snapshot needs, in the ranges that this node leads.

use crate::worker::expiry::current_date_ms;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::work::Work;
use anyhow::{Result, bail, ensure};
use ashlar_auth::Auth;
use ashlar_host::Monotonic;
use ashlar_types::history::{HiddenId, History, HistoryAnswer, HistoryQuery, RangeHistory};
use ashlar_types::{
    Bucket, BucketId, BucketSetting, KeyPoint, RangeAnswer, RangeId, RangeQuery, SettingKind,
    WorkKind,
};
use std::collections::BTreeMap;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const SCANS_PER_WINDOW: u32 = 24;
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// A range rests for at least this many times the duration of its last scan.
const REST_FACTOR: u32 = 10;
const SURVEY: RangeQuery = RangeQuery::History(HistoryQuery::Buckets(None));

pub(crate) struct Pruner {
    auth: Auth,
    work: Work,
    buckets: BTreeMap<BucketId, Bucket>,
    seen: BTreeMap<(RangeId, BucketId), Seen>,
}

/// What earlier rounds have found for a bucket in a range.
#[derive(Clone, Copy, Default)]
struct Seen {
    frozen: Option<u64>,
    /// [`rules`] at the last complete scan, and when the next one is due under the same.
    scan: Option<(Rules, Monotonic)>,
}

type Rules = (u64, u64, bool);

/// What can make a version unnecessary, apart from time.
fn rules(history: &History) -> Rules {
    (history.keep_ms, history.removals, history.running_restore().is_some())
}

impl RangeWorker for Pruner {
    type Backlog = Vec<RangeHistory>;
    type Task = (Bucket, RangeHistory);
    const NAME: &'static str = "prune history";
    const QUEUE: Option<RangeQuery> = Some(SURVEY);

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL)
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Self::Backlog> {
        match range.peek(SURVEY).await? {
            RangeAnswer::History(HistoryAnswer::Buckets(buckets)) => Ok(buckets),
            _ => bail!("unexpected answer to a history query"),
        }
    }

    async fn plan(&mut self, ranges: PerRange<Self::Backlog>) -> Result<PerRange<Self::Task>> {
        let found =
            || ranges.iter().flat_map(|(range, all)| all.iter().map(move |one| (range, *one)));
        if found().any(|(_, state)| !self.buckets.contains_key(&state.bucket)) {
            let all = self.auth.client().buckets().await?;
            self.buckets = all.into_iter().map(|bucket| (bucket.row.bucket, bucket)).collect();
        }
        let (mut tasks, mut buckets, mut seen) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for (range, state) in found() {
            let id = (range.id, state.bucket);
            seen.insert(id, self.seen.get(&id).copied().unwrap_or_default());
            if let Some(bucket) = self.buckets.get(&state.bucket).filter(|bucket| bucket.is_open())
            {
                buckets.insert(state.bucket, bucket.clone());
                tasks.push((range.clone(), (bucket.clone(), state)));
            }
        }
        (self.buckets, self.seen) = (buckets, seen);
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, (bucket, state): Self::Task) -> Result<()> {
        let (client, id) = (self.auth.client(), (range.descriptor.id, state.bucket));
        let start = KeyPoint::new(state.bucket, []).max(range.start().clone());
        let Seen { frozen, mut scan } = self.seen.get(&id).copied().unwrap_or_default();
        // A frozen range skips lifecycle actions, and only a client's write would interrupt an abandoned snapshot.
        if let Some(number) = state.frozen.filter(|_| state.frozen == frozen) {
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
        let is_due = scan.is_none_or(|(scanned, due)| scanned != rules(history) || due <= now);
        if is_due && state.versions > 0 && !self.work.is_paused(WorkKind::Lifecycle, None) {
            scan = Some(self.scan(range, &bucket, start.key).await?);
        }
        self.seen.insert(id, Seen { frozen: state.frozen, scan });
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl Pruner {
    pub(crate) fn new(auth: Auth, work: Work) -> Self {
        Self { auth, work, buckets: BTreeMap::new(), seen: BTreeMap::new() }
    }

    /// Returns the rules that it has applied, and when to scan again.
    async fn scan(
        &self,
        range: LedRange<'_>,
        bucket: &Bucket,
        start: Vec<u8>,
    ) -> Result<(Rules, Monotonic)> {
        let (client, clock, id) = (self.auth.client(), &self.auth.host().clock, bucket.row.bucket);
        ensure!(!client.is_paused_after_restore().await?, "paused after a restore");
        let (started, mut has_expiring) = (clock.now(), false);
        let (now_ms, cluster_ms) = (current_date_ms(client).await?, client.cluster_time().await?);
        let history = client.history(bucket).await?;
        let retention = history.retention(now_ms, cluster_ms);
        let is_inside =
            |from: &HiddenId| range.descriptor.interval.contains(&KeyPoint::new(id, &from.key[..]));
        let mut next = Some(HiddenId::start_of(start));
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
            let page = client.prune_history(id, &retention, from).await?;
            metrics::counter!("ashlar_history_pruned_versions_total")
                .increment(page.versions.len() as u64);
            (next, has_expiring) = (page.next, has_expiring || page.has_expiring);
        }
        let interval = match has_expiring || history.keep_ms > 0 {
            true => Duration::from_millis(history.keep_ms) / SCANS_PER_WINDOW,
            false => SCAN_INTERVAL_MAX,
        };
        let now = clock.now();
        Ok((
            rules(&history),
            now + interval.max((now - started) * REST_FACTOR).min(SCAN_INTERVAL_MAX),
        ))
    }
}

//! Samples the bytes that each account stores, for its daily usage.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic};
use ashlar_types::identity::account_of_owner;
use ashlar_types::metering::{DAY_MS, USAGE_PAGE_ROWS, UsageReport, UsageRows};
use futures::{StreamExt as _, TryStreamExt as _};
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(3600);
/// A new leader takes its first sample within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const CONCURRENT_BUCKETS: usize = 16;

/// The current size of the objects and versions of one account or of all, as rows for `day`.
pub async fn sample(client: &Client, day: u64, only: Option<&str>) -> Result<UsageRows, Failure> {
    let mut buckets = client.buckets().await?;
    buckets.retain(|one| one.is_open() && only.is_none_or(|id| id == account_of_owner(&one.owner)));
    let mut sizes = futures::stream::iter(buckets)
        .map(|bucket| async move {
            client.usage(bucket.row.bucket).await.map(|held| (bucket.owner, held.bytes))
        })
        .buffered(CONCURRENT_BUCKETS);
    let mut rows = UsageRows::new();
    while let Some((owner, bytes)) = sizes.try_next().await? {
        rows.entry((day, account_of_owner(&owner).to_owned())).or_default().stored_bytes += bytes;
    }
    Ok(rows)
}

pub(crate) struct StoredBytes {
    pub(crate) host: Host,
    pub(crate) client: Client,
}

impl Worker for StoredBytes {
    /// The time of the last sample.
    type State = Option<Monotonic>;
    const NAME: &'static str = "sample stored bytes";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL)
    }

    async fn step(&mut self, last: &mut Self::State, step: Step) -> anyhow::Result<Next> {
        if last.is_none_or(|last| step.now - last >= SAMPLE_INTERVAL) {
            let day = self.host.clock.wall_ms() / DAY_MS;
            let rows = Vec::from_iter(sample(&self.client, day, None).await?);
            for page in rows.chunks(USAGE_PAGE_ROWS) {
                let report = UsageReport { sender: None, rows: page.iter().cloned().collect() };
                self.client.record_usage(report).await?;
            }
            *last = Some(step.now);
        }
        Ok(Next::Regular)
    }
}

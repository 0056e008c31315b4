//! Records the bytes that each account stores, for its daily usage.

use super::cluster;
use crate::api::services::Services;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::Monotonic;
use ashlar_types::metering::{DAY_MS, USAGE_PAGE_ROWS, UsageReport, UsageRows};
use std::sync::Arc;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(3600);
/// A new leader takes its first sample within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct StoredBytes(pub(crate) Arc<Services>);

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
            let Services { host, client, .. } = &*self.0;
            let day = host.clock.wall_ms() / DAY_MS;
            let nodes: Vec<_> = client.map().nodes.values().cloned().collect();
            let totals = Box::pin(cluster::count(&self.0, nodes)).await?;
            let accounts = Vec::from_iter(&totals.accounts);
            for page in accounts.chunks(USAGE_PAGE_ROWS) {
                let mut rows = UsageRows::new();
                for &(account, held) in page {
                    rows.entry((day, account.clone())).or_default().stored_bytes = held.bytes;
                }
                client.record_usage(UsageReport { sender: None, rows }).await?;
            }
            *last = Some(step.now);
        }
        Ok(Next::Regular)
    }
}

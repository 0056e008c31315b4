//! Reads and narrows the summaries of a led range. See [`ashlar_types::summary`].

use crate::worker::range_scope::LedRange;
use anyhow::{Result, bail};
use ashlar_host::Host;
use ashlar_types::summary::{ScanStep, SummaryAnswer, SummaryOp, SummaryQuery};
use ashlar_types::{BucketId, Command, Outcome, RangeAnswer, RangeOp, RangeQuery, SCALE_VERSIONS};
use std::time::Duration;

const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const UNEXPECTED: &str = "unexpected answer to a summary query";

/// A scan whose start is in the log. Dropping it leaves the summary as wide as it was.
#[derive(Clone, Copy)]
pub(crate) struct StartedScan {
    bucket: BucketId,
    scan: u64,
}

impl LedRange<'_> {
    /// Reads the local replica.
    pub(crate) async fn summary(self, query: SummaryQuery) -> Result<SummaryAnswer> {
        match self.peek(RangeQuery::Summary(Box::new(query))).await? {
            RangeAnswer::Summary(answer) => Ok(answer),
            _ => bail!(UNEXPECTED),
        }
    }

    /// See [`ashlar_meta::MetaNode::has_space_for_moves`].
    pub(crate) async fn has_space_for_moves(self) -> bool {
        self.leading.meta.has_space_for_moves(self.descriptor.id).await
    }

    /// Call it before the first read. `None` if the result of the scan cannot be stored.
    pub(crate) async fn start_scan(
        self,
        host: &Host,
        bucket: BucketId,
        step: ScanStep,
    ) -> Option<StartedScan> {
        let version = self.leading.meta.apply_version(self.descriptor.id)?;
        let started = StartedScan { bucket, scan: host.random.next_u64() };
        (version >= SCALE_VERSIONS.ranges && self.save_step(host, started, step).await)
            .then_some(started)
    }

    /// Stores the result of a complete scan. A failure only causes another scan.
    pub(crate) async fn end_scan(self, host: &Host, started: Option<StartedScan>, step: ScanStep) {
        if let Some(started) = started {
            self.save_step(host, started, step).await;
        }
    }

    async fn save_step(self, host: &Host, started: StartedScan, step: ScanStep) -> bool {
        let StartedScan { bucket, scan } = started;
        let op = RangeOp::Summary(Box::new(SummaryOp { bucket, scan, step }));
        let saving = Box::pin(self.execute(Command { caller: None, op }));
        match host.clock.timeout(SAVE_TIMEOUT, saving).await {
            Ok(Ok(Outcome::Applied(_))) => true,
            result => {
                tracing::debug!(range = %self.descriptor.id, ?result, "cannot save a summary");
                false
            }
        }
    }
}

/// Counts the versions, parts or uploads that a worker has read.
pub(crate) fn count_scanned(worker: &'static str, items: u64) {
    metrics::counter!("ashlar_scanned_items_total", "worker" => worker).increment(items);
}

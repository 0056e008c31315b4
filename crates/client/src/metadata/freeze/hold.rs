//! How long a write waits for a snapshot before it interrupts it. C17 holds for any limit.

use super::Ranges;
use ashlar_host::Monotonic;
use ashlar_types::BucketId;
use std::time::Duration;

const HOLD_MIN: Duration = Duration::from_millis(600);
const HOLD_PER_RANGE: Duration = Duration::from_micros(1500);
/// The pruner must wait longer than this before it ends a freeze.
const HOLD_MAX: Duration = Duration::from_secs(7);

/// A write that a frozen range has refused.
#[derive(Clone, Copy)]
pub(crate) struct Hold {
    pub(crate) since: Monotonic,
    /// When the write times out.
    pub(crate) deadline: Monotonic,
}

impl Hold {
    /// Whether the write, last sent at `sent`, should interrupt the snapshot.
    pub(in crate::metadata) async fn has_expired(
        self,
        ranges: &impl Ranges,
        bucket: BucketId,
        sent: Monotonic,
    ) -> bool {
        let held = sent - self.since;
        if held < HOLD_MIN {
            return false;
        }
        // The interruption and the write itself need the remaining time.
        if held >= HOLD_MAX.min((self.deadline - self.since) / 10 * 7) {
            return true;
        }
        let limit = || HOLD_PER_RANGE * u32::try_from(ranges.count(bucket)).unwrap_or(u32::MAX);
        if held < limit() {
            return false;
        }
        // A gateway does not notice the splits of ranges that it does not use.
        ranges.refresh(self.since, HOLD_MIN.min((self.deadline - sent) / 4)).await;
        held >= limit()
    }
}

//! Estimates how much of the metadata this node can reach, with a bounded number of reads per round.

use ashlar_host::Monotonic;
use ashlar_types::{KeyPoint, RangeDescriptor, RangeId};
use futures::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A round reads a sample of all ranges and a sample of the unconfirmed ones, each of at most this size.
const SAMPLE_MAX: usize = 64;
/// While all is well, a range is read at most this often.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// Several elections long. A round starts within 4 s of an outage, which is reported within 11 s.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(7);
/// A starting node waits this long for all ranges, so that a rolling restart does not move on during an outage.
const STARTUP_WAIT: Duration = Duration::from_secs(120);

/// The result of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Available {
    /// The root and every data range answered their last read.
    All,
    /// At least half of the sampled data ranges answered. Another gateway is unlikely to do better.
    Most,
    TooFew,
}

pub(super) struct RangeHealth {
    /// The first key of each data range, as the root last reported it.
    ranges: BTreeMap<RangeId, KeyPoint>,
    /// Ranges that failed their last read, or have not been read since the start.
    unconfirmed: BTreeSet<RangeId>,
    /// Ranges that count as available without a read, because their leaders say so.
    pub(super) settled: BTreeSet<RangeId>,
    /// `None` once all ranges have been available.
    starting_until: Option<Monotonic>,
    round: usize,
}

impl RangeHealth {
    pub(super) fn new(now: Monotonic) -> Self {
        Self {
            ranges: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            settled: BTreeSet::new(),
            starting_until: Some(now + STARTUP_WAIT),
            round: 0,
        }
    }

    /// Runs one round. It probes the ranges known from earlier rounds, so it works without the root.
    pub(super) async fn check<F: Future<Output = bool>>(
        &mut self,
        directory: impl Future<Output = Option<Vec<RangeDescriptor>>>,
        probe: impl Fn(KeyPoint) -> F,
        now: Monotonic,
    ) -> Available {
        self.round = self.round.wrapping_add(1);
        let sampled = sample(self.ranges.keys(), self.round);
        let mut probed = &sampled - &self.settled;
        probed.extend(sample(self.unsettled().iter(), self.round));
        probed.extend(sample(self.unconfirmed.iter(), self.round));
        let probes = join_all(probed.iter().map(|id| probe(self.ranges[id].clone())));
        let (directory, answers) = join(directory, probes).await;
        for (id, answered) in probed.into_iter().zip(answers) {
            if answered {
                self.unconfirmed.remove(&id);
            } else {
                self.unconfirmed.insert(id);
            }
        }
        let failed = sampled.intersection(&self.unconfirmed).count();
        if let Some(directory) = directory {
            self.set_ranges(directory);
            if self.unconfirmed.is_empty() {
                self.starting_until = None;
                return Available::All;
            }
        }
        let is_starting = self.starting_until.is_some_and(|until| now < until);
        if is_starting || sampled.is_empty() || 2 * failed > sampled.len() {
            Available::TooFew
        } else {
            Available::Most
        }
    }

    fn unsettled(&self) -> Vec<RangeId> {
        self.ranges.keys().copied().filter(|range| !self.settled.contains(range)).collect()
    }

    /// The delay between rounds that covers all unsettled ranges in [`READ_INTERVAL`].
    pub(super) fn healthy_interval(&self) -> Duration {
        let rounds = self.unsettled().len().div_ceil(SAMPLE_MAX).max(1);
        READ_INTERVAL / u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    pub(super) fn set_ranges(&mut self, directory: Vec<RangeDescriptor>) {
        if self.ranges.is_empty() {
            self.unconfirmed = directory.iter().map(|range| range.id).collect();
        }
        self.ranges = directory.into_iter().map(|range| (range.id, range.interval.start)).collect();
        self.unconfirmed.retain(|id| self.ranges.contains_key(id));
    }
}

/// Takes every n-th range, because consecutive ranges often have the same voters.
fn sample<'a>(ids: impl ExactSizeIterator<Item = &'a RangeId>, round: usize) -> BTreeSet<RangeId> {
    let stride = ids.len().div_ceil(SAMPLE_MAX).max(1);
    ids.skip(round % stride).step_by(stride).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketId, Epoch, Interval};
    use futures::FutureExt;
    use std::cell::Cell;
    use std::future::ready;

    /// Runs a round in which the ranges in `lost` do not answer. Range 0 is the root.
    fn round(health: &mut RangeHealth, ranges: u64, lost: &[u64], seconds: u64) -> Available {
        let range = |id| {
            let interval = Interval { start: KeyPoint::new(BucketId(id), []), end: None };
            RangeDescriptor { id: RangeId(id), epoch: Epoch(1), interval, voters: Vec::new() }
        };
        let directory = (!lost.contains(&0)).then(|| (1..=ranges).map(range).collect());
        let probes = Cell::new(0);
        let probe = |at: KeyPoint| {
            probes.set(probes.get() + 1);
            ready(!lost.contains(&at.bucket.0))
        };
        let now = Monotonic(Duration::from_secs(seconds));
        let available = health.check(ready(directory), probe, now).now_or_never().unwrap();
        assert!(probes.get() <= 2 * SAMPLE_MAX, "{} probes at once", probes.get());
        available
    }

    fn started(ranges: u64) -> RangeHealth {
        let mut health = RangeHealth::new(Monotonic::default());
        assert!((0..20).any(|_| round(&mut health, ranges, &[], 0) == Available::All));
        health
    }

    #[test]
    fn l1_one_lost_range_never_takes_a_gateway_out_of_service() {
        for (ranges, lost) in [(1, 0), (2, 1), (1000, 0), (1000, 777)] {
            let mut health = started(ranges);
            let mut seen: Vec<_> =
                (0..40).map(|_| round(&mut health, ranges, &[lost], 1)).collect();
            seen.dedup();
            assert!(matches!(seen[..], [Available::Most] | [Available::All, Available::Most]));
            assert_eq!(round(&mut health, ranges, &[], 2), Available::All);
        }
    }

    #[test]
    fn only_unsettled_ranges_are_read() {
        for ranges in [100, 1000] {
            let mut health = started(ranges);
            health.settled = (1..=ranges).map(RangeId).collect();
            let failing_if_read = Vec::from_iter(1..=ranges);
            assert_eq!(round(&mut health, ranges, &failing_if_read, 1), Available::All);
            health.settled.remove(&RangeId(77));
            assert_eq!(round(&mut health, ranges, &failing_if_read, 2), Available::Most);
            assert_eq!(health.unconfirmed, BTreeSet::from([RangeId(77)]));
        }
    }

    #[test]
    fn an_isolated_gateway_leaves_and_returns_to_service_in_one_round() {
        let (mut health, all) = (started(1000), Vec::from_iter(0..=1000));
        for _ in 0..20 {
            assert_eq!(round(&mut health, 1000, &all, 1), Available::TooFew);
        }
        assert_eq!(round(&mut health, 1000, &[], 2), Available::Most);
    }

    #[test]
    fn a_starting_node_waits_a_limited_time_for_a_lost_range() {
        let mut health = RangeHealth::new(Monotonic::default());
        for seconds in 0..120 {
            assert_eq!(round(&mut health, 200, &[200], seconds), Available::TooFew);
        }
        assert_eq!(round(&mut health, 200, &[200], 120), Available::Most);
        assert_eq!(round(&mut health, 199, &[200], 121), Available::All, "it was merged");
    }
}

//! Visits every range of a key interval, many at a time. `docs/internals/ranges.md` explains why no key is missed.

use crate::Failure;
use crate::cluster::inner::Inner;
use ashlar_types::{
    Applied, BucketId, Interval, KeyPoint, RangeAnswer, RangeDescriptor, RangeId, RangeOp,
    RangeQuery,
};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most ranges that are visited at once.
pub(crate) const WINDOW_RANGES: usize = 64;

/// All keys of a bucket.
pub(crate) fn keys_of(bucket: BucketId) -> Interval {
    let end = bucket.0.checked_add(1).map(|next| KeyPoint::new(BucketId(next), []));
    Interval { start: KeyPoint::new(bucket, []), end }
}

impl Inner {
    /// Applies an idempotent command in every range that holds any of `keys`. `op` gets a key of the range.
    pub(crate) async fn execute_everywhere(
        &self,
        keys: &Interval,
        op: impl Fn(&KeyPoint) -> RangeOp + Sync,
    ) -> Result<(), Failure> {
        let execute = |at: KeyPoint| self.execute_in_range(op(&at), at);
        cover(keys, |at| self.directory.find(at), execute).await.map(drop)
    }

    /// Like [`Self::execute_everywhere`], for a command that requires an empty bucket. A range loses its effect by absorbing objects.
    pub(crate) async fn execute_in_empty_bucket(
        &self,
        bucket: BucketId,
        op: &RangeOp,
    ) -> Result<(), Failure> {
        let execute = |at: KeyPoint| self.execute_in_range(op.clone(), at);
        cover_without_splits(&keys_of(bucket), |at| self.directory.find(at), execute).await
    }

    async fn execute_in_range(
        &self,
        op: RangeOp,
        at: KeyPoint,
    ) -> Result<(RangeId, Arc<RangeDescriptor>), Failure> {
        let (applied, mut range) = loop {
            let done = self.execute_idempotent(&at, op.clone()).await?;
            if done.0 != Applied::MarksLeft {
                break done;
            }
        };
        if let Some(fenced) = applied.into_fenced() {
            Arc::make_mut(&mut range).interval = fenced;
        }
        Ok((range.id, range))
    }

    /// Queries every range of a bucket, and returns what `read` makes of the responses, in key order. An error ends it early.
    pub(crate) async fn query_bucket<T>(
        &self,
        bucket: BucketId,
        query: &RangeQuery,
        read: impl Fn(RangeAnswer, &Interval) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let read = &read;
        let visit = |at: KeyPoint| async move {
            let (answer, range) = self.query(&at, query.clone()).await?;
            // A range that has merged meanwhile also answers for keys that were counted already.
            let overlaps = !at.key.is_empty() && range.interval.start < at;
            let result = read(answer, &range.interval)?;
            Ok(((!overlaps).then_some(result), range))
        };
        loop {
            let results = cover(&keys_of(bucket), |at| self.directory.find(at), visit).await?;
            if let Some(results) = results.into_iter().collect::<Option<Vec<T>>>() {
                return Ok(results);
            }
        }
    }
}

/// Visits every range that holds any of `keys`, and returns the results in key order. `cached` may
/// be stale. `visit` returns the descriptor under which the range responded.
async fn cover<T, F>(
    keys: &Interval,
    cached: impl Fn(&KeyPoint) -> Option<Arc<RangeDescriptor>>,
    visit: impl Fn(KeyPoint) -> F,
) -> Result<Vec<T>, Failure>
where
    F: Future<Output = Result<(T, Arc<RangeDescriptor>), Failure>>,
{
    let after =
        |range: &RangeDescriptor| range.interval.end.clone().filter(|end| keys.contains(end));
    let (mut results, mut next) = (Vec::new(), Some(keys.start.clone()));
    while next.is_some() {
        let (mut expected, mut visits) = (Vec::new(), Vec::new());
        while let Some(at) = next.take_if(|_| visits.len() < WINDOW_RANGES) {
            let range = cached(&at);
            next = range.as_deref().and_then(after);
            expected.push(range);
            visits.push(visit(at));
        }
        for (response, expected) in join_all(visits).await.into_iter().zip(expected) {
            let (result, range) = response?;
            results.push(result);
            next = after(&range);
            // Before its own visit, a range that changed may have absorbed visited neighbours and dropped their state.
            if !expected.is_some_and(|expected| is_unchanged(&expected, &range)) {
                break;
            }
        }
    }
    Ok(results)
}

/// Repeats [`cover`] until every range that responds is older than the pass. Only a new range can hide that the one before it has
/// absorbed unvisited keys since its own visit (C11).
async fn cover_without_splits<F>(
    keys: &Interval,
    cached: impl Fn(&KeyPoint) -> Option<Arc<RangeDescriptor>> + Copy,
    visit: impl Fn(KeyPoint) -> F + Copy,
) -> Result<(), Failure>
where
    F: Future<Output = Result<(RangeId, Arc<RangeDescriptor>), Failure>>,
{
    let (mut older, mut next) = (BTreeSet::new(), Some(keys.start.clone()));
    while let Some(range) = next.as_ref().and_then(cached) {
        older.insert(range.id);
        next = range.interval.end.clone().filter(|end| keys.contains(end));
    }
    loop {
        let visited = cover(keys, cached, visit).await?;
        if visited.iter().all(|id| older.contains(id)) {
            return Ok(());
        }
        older.extend(visited);
    }
}

fn is_unchanged(before: &RangeDescriptor, now: &RangeDescriptor) -> bool {
    (before.id, before.epoch, &before.interval) == (now.id, now.epoch, &now.interval)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{Host, Random, SeededRandom};
    use ashlar_types::Epoch;
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::time::Duration;

    /// The epoch of each range and whether it is fenced, by its first bucket.
    #[derive(Clone)]
    struct Ranges(BTreeMap<u64, (u64, bool)>);

    impl Ranges {
        fn new(count: u64) -> Self {
            Self((0..count).map(|start| (start, (0, false))).collect())
        }

        fn find(&self, at: &KeyPoint) -> Arc<RangeDescriptor> {
            let point = |bucket| KeyPoint::new(BucketId(bucket), []);
            let (&start, &(epoch, _)) = self.0.range(..=at.bucket.0).next_back().unwrap();
            let end = self.0.range(start + 1..).next().map(|(&end, _)| point(end));
            let interval = Interval { start: point(start), end };
            Arc::new(RangeDescriptor {
                id: RangeId(start),
                epoch: Epoch(epoch),
                interval,
                voters: Vec::new(),
            })
        }

        /// Merges or splits at `at`. Either way, only the left range's state survives.
        fn toggle(&mut self, at: u64) {
            let epoch = self.0.values().map(|range| range.0).max().unwrap() + 1;
            let left = self.0.range_mut(..at).next_back().unwrap().1;
            left.0 = epoch;
            let left = *left;
            if self.0.remove(&at).is_none() {
                self.0.insert(at, left);
            }
        }

        /// Fences all ranges, and calls `change` before each visit.
        async fn fence(self, delay_ms: impl Fn() -> u64, change: impl Fn(&mut Self)) -> Duration {
            let (clock, ranges) = (Host::real().clock, RefCell::new(self));
            let began = clock.now();
            let visit = async |at: KeyPoint| {
                clock.sleep(Duration::from_millis(delay_ms())).await;
                let mut ranges = ranges.borrow_mut();
                change(&mut ranges);
                let range = ranges.find(&at);
                ranges.0.get_mut(&range.id.0).unwrap().1 = true;
                Ok(((), range))
            };
            let all = Interval { start: KeyPoint::least(), end: None };
            cover(&all, |at| Some(ranges.borrow().find(at)), visit).await.unwrap();
            assert!(ranges.borrow().0.values().all(|range| range.1), "a range is not fenced");
            clock.now() - began
        }
    }

    #[tokio::test(start_paused = true)]
    async fn c11_splits_and_merges_leave_no_key_unfenced() {
        for seed in 0..2000 {
            let random = SeededRandom::new(seed);
            let change = |ranges: &mut Ranges| {
                for _ in 0..random.next_u64() % 3 {
                    ranges.toggle(1 + random.next_u64() % 3);
                }
            };
            Ranges::new(4).fence(|| random.next_u64() % 10, change).await;
        }
    }

    #[tokio::test]
    async fn c11_a_fence_that_a_merge_drops_is_set_again() {
        // Without the split, the second visit reaches the merged range.
        for (splits_again, expected) in [(false, vec![0, 0]), (true, vec![0, 9, 0, 9])] {
            let (ranges, visited) = (RefCell::new(Ranges::new(2)), RefCell::new(Vec::new()));
            let find = |at: &KeyPoint| {
                let mut range = ranges.borrow().find(at);
                // A split never reuses an id.
                if range.id == RangeId(1) && range.epoch != Epoch(0) {
                    Arc::make_mut(&mut range).id = RangeId(9);
                }
                range
            };
            let visit = |at: KeyPoint| {
                if visited.borrow().len() == 1 {
                    let mut ranges = ranges.borrow_mut();
                    ranges.toggle(1);
                    ranges.0.get_mut(&0).unwrap().1 = false;
                    if splits_again {
                        ranges.toggle(1);
                    }
                }
                let range = find(&at);
                ranges.borrow_mut().0.get_mut(&range.interval.start.bucket.0).unwrap().1 = true;
                visited.borrow_mut().push(range.id.0);
                std::future::ready(Ok((range.id, range)))
            };
            let all = Interval { start: KeyPoint::least(), end: None };
            cover_without_splits(&all, |at| Some(find(at)), visit).await.unwrap();
            assert!(ranges.borrow().0.values().all(|range| range.1), "a range is not fenced");
            assert_eq!(visited.into_inner(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn thousands_of_ranges_take_one_round_trip_per_window() {
        let took = Ranges::new(30_000).fence(|| 2, |_| ()).await;
        assert_eq!(took.as_millis(), 2 * 30_000_usize.div_ceil(WINDOW_RANGES) as u128);
    }
}

//! Garbage that is retained because a metadata backup references it (`docs/adr/0024`).

use crate::{Generation, Interval, KeyPoint};
use serde::{Deserialize, Serialize};

/// From this key to that of the next entry, extents freed after a generation are retained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFrom {
    /// The first key.
    pub at: KeyPoint,
    /// Extents freed up to this generation were freed before the backup, and may be deleted.
    pub generation: Generation,
}

impl KeptFrom {
    /// The generation up to which an interval's garbage may be deleted. `kept` is sorted by key; if
    /// it is empty, nothing is retained. Both sides of a split continue the parent's generation, so
    /// the result also holds for ranges that have split since.
    pub fn may_go_up_to(kept: &[Self], interval: &Interval) -> Generation {
        let ends = kept.iter().skip(1).map(|next| Some(&next.at)).chain([None]);
        let begins_inside = |at: &KeyPoint| interval.end.as_ref().is_none_or(|end| at < end);
        let reaches_in = |end: Option<&KeyPoint>| end.is_none_or(|end| *end > interval.start);
        let overlapping = kept.iter().zip(ends);
        let overlapping =
            overlapping.filter(|(one, end)| begins_inside(&one.at) && reaches_in(*end));
        let first = overlapping.map(|(one, _)| one.generation).min();
        first.unwrap_or(Generation(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BucketId;

    #[test]
    fn what_may_go_is_what_every_part_of_an_interval_allows() {
        let point = |bucket| KeyPoint::new(BucketId(bucket), []);
        let kept = [(0, 7), (10, 5), (20, 9)]
            .map(|(at, generation)| KeptFrom { at: point(at), generation: Generation(generation) });
        let up_to = |start, end: Option<u64>| {
            let interval = Interval { start: point(start), end: end.map(point) };
            KeptFrom::may_go_up_to(&kept, &interval).0
        };
        assert_eq!([up_to(0, Some(10)), up_to(3, Some(8)), up_to(10, Some(20))], [7, 7, 5]);
        assert_eq!([up_to(25, None), up_to(5, Some(11)), up_to(15, None)], [9, 5, 5]);
        let all = Interval { start: point(0), end: None };
        assert_eq!(KeptFrom::may_go_up_to(&[], &all), Generation(u64::MAX));
    }
}

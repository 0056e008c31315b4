//! Reports which ranges this node leads, and so which background work it should do.
//!
//! This is only a hint. Two nodes can both believe that they lead, so workers must make their
//! changes through the log and tolerate duplicates.

use ashlar_client::{Client, Failure};
use ashlar_meta::MetaNode;
use ashlar_types::feed::FeedAnswer;
use ashlar_types::history::HistoryAnswer;
use ashlar_types::{Epoch, NodeId, RangeAnswer, RangeDescriptor, RangeId, RangeQuery, bug};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

/// A worker's view of this node's leaderships.
#[derive(Clone)]
pub struct Leading {
    /// The cluster client.
    pub client: Client,
    /// The local metadata node.
    pub meta: Arc<MetaNode>,
    /// This node.
    pub node: NodeId,
}

impl Leading {
    /// Whether this node leads the root.
    pub fn root(&self) -> bool {
        self.meta.leads(RangeId::ROOT)
    }

    /// The data ranges that this node leads, including those not yet in the root's directory.
    pub(crate) fn data_ranges(&self) -> BTreeSet<RangeId> {
        self.meta.led_ranges().into_iter().filter(|range| *range != RangeId::ROOT).collect()
    }

    /// Whether the local replica finds nothing at the head of a work queue. Sends no message.
    pub(super) async fn is_queue_empty(&self, range: RangeId, head: RangeQuery) -> bool {
        match self.meta.peek(range, head).await {
            Ok(RangeAnswer::Garbage { extents, more, .. }) => extents.is_empty() && !more,
            Ok(RangeAnswer::Missing { entries, more }) => entries.is_empty() && !more,
            Ok(RangeAnswer::Feed(FeedAnswer::Feeds(feeds))) => feeds.is_empty(),
            Ok(RangeAnswer::History(HistoryAnswer::Buckets(buckets))) => buckets.is_empty(),
            _ => false,
        }
    }

    /// The root's descriptors of those ranges in `led` that it lists.
    pub(super) async fn described(
        &self,
        led: &BTreeSet<RangeId>,
    ) -> Result<Vec<RangeDescriptor>, Failure> {
        if led.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.client.confirmed_replicas().await?;
        let listed = directory.ranges.iter().map(|held| &held.range);
        let mut ranges: Vec<RangeDescriptor> = listed
            .filter(|range| led.contains(&range.id) && !range.interval.is_empty())
            .cloned()
            .collect();
        if ranges.iter().any(|range| range.epoch != Epoch(1)) && bug!("no-duties-behind-a-split") {
            ranges.retain(|range| range.epoch == Epoch(1));
        }
        Ok(ranges)
    }
}

/// Pairs each range with its successful reply, and returns whether all succeeded. A range without a
/// quorum can keep its leader, and must not block that node's work in other ranges.
pub(super) fn answered<T, E: Display>(
    ranges: Vec<RangeDescriptor>,
    answers: Vec<Result<T, E>>,
) -> (Vec<(RangeDescriptor, T)>, bool) {
    let asked = ranges.len();
    let answer = |(range, answer): (RangeDescriptor, Result<T, E>)| match answer {
        Ok(answer) => Some((range, answer)),
        Err(why) => {
            tracing::debug!(range = %range.id, %why, "a range led by this node is unavailable");
            None
        }
    };
    let answered: Vec<(RangeDescriptor, T)> =
        ranges.into_iter().zip(answers).filter_map(answer).collect();
    let all = answered.len() == asked;
    (answered, all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Interval, KeyPoint};

    /// L1: otherwise its leader would stop repair and garbage collection in all ranges.
    #[test]
    fn l1_a_range_without_a_quorum_keeps_no_other_from_its_duties() {
        let range = |id| {
            let interval = Interval { start: KeyPoint::least(), end: None };
            RangeDescriptor { id: RangeId(id), epoch: Epoch(1), interval, voters: Vec::new() }
        };
        let ranges = || [1, 2, 3].map(range).to_vec();
        let (some, all) = answered(ranges(), vec![Ok('a'), Err("no quorum"), Ok('c')]);
        let some: Vec<(u64, char)> = some.iter().map(|(range, said)| (range.id.0, *said)).collect();
        assert_eq!((some, all), (vec![(1, 'a'), (3, 'c')], false));
        assert!(answered(ranges(), vec![Ok::<_, String>(()); 3]).1);
    }
}

//! Decides whether and where to split a range that this node leads. A range is split when it
//! exceeds a limit on objects, bytes or load (`docs/adr/0020`).

use crate::ranges::splitter::{NotNow, RangeLimits, Splitter};
use ashlar_types::{KeyPoint, RangeAnswer, RangeId, RangeQuery};

/// Splitting by load stops at this many busy ranges per node. All nodes are busy then, and more groups would only add cost.
const RANGES_PER_NODE: usize = 16;

/// Why a range is to be split, and before which key.
pub(crate) struct Outgrown {
    pub(crate) by: &'static str,
    pub(crate) at: KeyPoint,
}

impl RangeLimits {
    /// Whether a range's load (`pace`, in reads per second) is so high that merging it would soon
    /// cause another split. A split by load leaves at least a quarter of the limit on each side.
    fn would_split_again(&self, pace: u32) -> bool {
        let reads_max = self.busy.reads_max;
        reads_max > 0 && u64::from(pace) > reads_max / 8
    }

    /// `loads` has the pace and the commands per second of each range. Idle ranges do not count.
    fn may_add_by_load(&self, loads: impl Iterator<Item = (u32, u32)>, nodes: usize) -> bool {
        let commands_max = self.busy.commands_max;
        let busy = loads.filter(|&(pace, writes)| {
            self.would_split_again(pace)
                || (commands_max > 0 && u64::from(writes) > commands_max / 8)
        });
        busy.count() < nodes * RANGES_PER_NODE
    }
}

impl Splitter {
    /// The split that is due. `None` if the range is within its limits or no split point would
    /// help.
    pub(crate) async fn outgrown(
        &self,
        range: RangeId,
        objects: u64,
    ) -> Result<Option<Outgrown>, NotNow> {
        let RangeLimits { objects_max, bytes_max, busy } = &self.limits;
        let has_many = *objects_max > 0 && objects > *objects_max;
        if has_many && let Some(at) = self.middle(range).await? {
            return Ok(Some(Outgrown { by: "objects", at }));
        }
        let meta = &self.leading.meta;
        let heavy = meta.heavy_at(range, *bytes_max).await;
        if let Some(at) = heavy.map_err(|not_done| NotNow(not_done.to_string()))? {
            return Ok(Some(Outgrown { by: "bytes", at }));
        }
        match meta.busy_at(range, busy) {
            Some(at) if self.may_add_busy_range().await => Ok(Some(Outgrown { by: "load", at })),
            _ => Ok(None),
        }
    }

    /// Whether a range is too busy to merge. Even an empty range can be, through lookups of absent
    /// keys.
    pub(crate) fn is_too_busy_to_merge(&self, range: RangeId) -> bool {
        self.limits.would_split_again(self.leading.meta.pace(range))
    }

    async fn middle(&self, range: RangeId) -> Result<Option<KeyPoint>, NotNow> {
        match self.query(range, RangeQuery::Middle).await? {
            RangeAnswer::Middle(middle) => Ok(middle),
            other => Err(NotNow(format!("unexpected response: {other:?}"))),
        }
    }

    async fn may_add_busy_range(&self) -> bool {
        let nodes = self.client.leaders_now().await;
        let loads = nodes.values().flat_map(|node| {
            node.paces
                .iter()
                .map(move |(id, &pace)| (pace, node.writes.get(id).copied().unwrap_or(0)))
        });
        self.limits.may_add_by_load(loads, nodes.len().max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_meta::Busy;
    use std::time::Duration;

    #[test]
    fn a_range_that_reads_have_split_is_not_merged_while_they_go_on() {
        let limits = |reads_max| {
            let busy = Busy { commands_max: 0, reads_max, lasting: Duration::ZERO };
            RangeLimits { objects_max: 0, bytes_max: 0, busy }
        };
        assert!(limits(8_000).would_split_again(2_000), "the smaller side of a split");
        assert!(!limits(8_000).would_split_again(1_000));
        assert!(!limits(0).would_split_again(2_000), "reads split none");
    }

    #[test]
    fn only_busy_ranges_limit_splitting_by_load() {
        let busy = Busy { commands_max: 800, reads_max: 8_000, lasting: Duration::ZERO };
        let limits = RangeLimits { objects_max: 0, bytes_max: 0, busy };
        for (idle, load) in [(100, (2_000, 0)), (1_000, (840, 120))] {
            let may_add = |busy| {
                let loads =
                    std::iter::repeat_n((7, 1), idle).chain(std::iter::repeat_n(load, busy));
                limits.may_add_by_load(loads, 3)
            };
            assert!(may_add(47) && !may_add(48));
        }
    }
}

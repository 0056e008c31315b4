//! When a range that this node leads is to be split, and where: it has too many objects, too many bytes, or too much to do
//! (`docs/adr/0020`).

use crate::ranges::splitter::{NotNow, RangeLimits, Splitter};
use ashlar_types::{KeyPoint, RangeAnswer, RangeId, RangeQuery, Role};

/// Load alone splits no more ranges than so many for each node that may hold them: beyond that it is all nodes that are
/// busy, and more groups would only cost them more.
const RANGES_PER_NODE: usize = 16;

/// Why a range is to be split, and before which key.
pub(crate) struct Outgrown {
    pub(crate) by: &'static str,
    pub(crate) at: KeyPoint,
}

impl RangeLimits {
    /// Whether so much is asked of a range, in reads a second, that its neighbour would soon have to be split for it again. A split by
    /// load leaves at least a quarter of what is too much on each side.
    fn would_split_again(&self, pace: u32) -> bool {
        let reads_max = self.busy.reads_max;
        reads_max > 0 && u64::from(pace) > reads_max / 8
    }
}

impl Splitter {
    /// `None`: it may go on as it is, or no key would help.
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
            Some(at) if self.is_room_for_another().await? => Ok(Some(Outgrown { by: "load", at })),
            _ => Ok(None),
        }
    }

    /// Whether a range is to stay for what is asked of it, also where it is empty: most of that may be whether there is a key.
    pub(crate) fn is_asked_much(&self, range: RangeId) -> bool {
        self.limits.would_split_again(self.leading.meta.pace(range))
    }

    async fn middle(&self, range: RangeId) -> Result<Option<KeyPoint>, NotNow> {
        match self.query(range, RangeQuery::Middle).await? {
            RangeAnswer::Middle(middle) => Ok(middle),
            other => Err(NotNow(format!("unexpected response: {other:?}"))),
        }
    }

    async fn is_room_for_another(&self) -> Result<bool, NotNow> {
        let ranges = self.client.ranges_now().await?.len();
        let map = self.client.map();
        let nodes = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta)).count();
        Ok(may_add_by_load(ranges, nodes))
    }
}

fn may_add_by_load(ranges: usize, nodes: usize) -> bool {
    ranges < nodes * RANGES_PER_NODE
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
    fn load_does_not_cut_a_small_cluster_into_ever_more_ranges() {
        assert!(may_add_by_load(8, 1) && !may_add_by_load(16, 1));
        assert!(may_add_by_load(47, 3) && !may_add_by_load(48, 3));
    }
}

//! Sorts the shards of a move by their position on a source disk, so that the disk is read in one sweep.
//!
//! Positions are only a hint. The lists decide what is copied, and shards of unknown position follow in extent order.

use crate::copy::MoveSource;
use crate::gate::SlotPlace;
use crate::wanted::Wanted;
use ashlar_host::Clock;
use ashlar_types::{DiskAnswer, DiskQuery};
use std::time::Duration;

/// The longest wait for one page of positions.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn sort(
    shards: &mut [Wanted],
    at: SlotPlace,
    source: &dyn MoveSource,
    clock: &(dyn Clock + 'static),
) {
    let (mut positions, mut after) = (Vec::new(), None);
    loop {
        let query = DiskQuery::Positions { disk: at.disk, pg: at.group, slot: at.slot, after };
        let answer = clock.timeout(PAGE_TIMEOUT, source.query_disk(query)).await;
        let Ok(Some(DiskAnswer::Positions(page))) = answer else { break };
        let Some(&(last, ..)) = page.last() else { break };
        after = Some(last);
        positions.extend(page);
    }
    shards.sort_by_cached_key(|wanted| {
        let found = positions.binary_search_by_key(&wanted.shard.extent, |(extent, ..)| *extent);
        found.map_or((u64::MAX, 0), |index| (positions[index].1, positions[index].2))
    });
}

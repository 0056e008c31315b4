//! Accounts for rows that a merge was moving between the salvaged ranges.

use super::tiling::{Claim, Tile, tile};
use crate::backup::ranges_of;
use ashlar_catalog::{CatalogError, OrderedMap, Root, unpack_transfer};
use ashlar_map::MemMap;
use ashlar_types::{Interval, MergeDone, RangeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Adds the claims of merged ranges whose neighbour's state lacks the merge, and therefore any later write. Any other such
/// claim is outdated, and could bring back deleted objects.
pub(super) fn add_merged(
    claims: &mut BTreeMap<RangeId, Claim>,
    mut merged: Vec<(Claim, &MergeDone)>,
) {
    // The neighbour may have merged too, at a later epoch.
    merged.sort_by_key(|(_, merge)| Reverse(merge.whole.epoch));
    for (claim, MergeDone { whole, .. }) in merged {
        let is_older = |other: &Claim| {
            other.epoch < claim.epoch && other.interval.contains(&claim.interval.start)
        };
        let is_newest = match claims.get(&whole.id) {
            Some(neighbour) => neighbour.epoch < whole.epoch,
            // Otherwise an ancestor from before the split would supply the keys.
            None => claims.values().any(is_older),
        };
        if is_newest {
            claims.insert(claim.range, claim);
        }
    }
}

/// Adds the ranges whose rows are in the root. Keys whose rows were moved, but not salvaged, are missing rather than empty.
pub(super) fn tile_with_transfers(mut claims: Vec<Claim>, root: &Root) -> Vec<(Interval, Tile)> {
    let directory = ranges_of(root);
    for listed in directory.iter().filter(|it| root.pending_transfer(it.id).is_some()) {
        let (epoch, interval) = (listed.epoch.next(), listed.interval.clone());
        claims.push(Claim { range: listed.id, epoch, interval });
    }
    let mut tiles = tile(&claims, &directory);
    for (keys, contents) in tiles.iter_mut().filter(|(_, contents)| *contents == Tile::Empty) {
        let lost = root.completed_transfers().find(|merge| {
            let whole = &merge.whole;
            whole.interval.contains(&keys.start)
                && claims.iter().any(|it| it.range == whole.id && it.epoch < whole.epoch)
        });
        if let Some(merge) = lost {
            *contents = Tile::Missing(merge.gone);
        }
    }
    tiles
}

/// The state of an ended range whose rows are in the root.
pub(super) fn rows_from_root(root: &Root, range: RangeId) -> Result<MemMap, CatalogError> {
    let transfer = root.pending_transfer(range);
    let transfer = transfer.ok_or(CatalogError::Inconsistent("a range transfer is missing"))?;
    let rows = MemMap::default();
    rows.write(unpack_transfer(transfer))?;
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketId, Epoch, KeyPoint, RangeDescriptor};

    /// Range 3 has merged into range 2 at epoch 5, and range 2 into range 1 at epoch 7. Range 2 may be lost.
    fn used(first_epoch: u64, second_epoch: Option<u64>) -> Vec<u64> {
        let keys = |id| Interval { start: KeyPoint::new(BucketId(id), []), end: None };
        let claim =
            |id, epoch| Claim { range: RangeId(id), epoch: Epoch(epoch), interval: keys(id) };
        let [early, late] = [(2, 5), (1, 7)].map(|(id, epoch)| {
            let Claim { range, epoch, interval } = claim(id, epoch);
            let whole = RangeDescriptor { id: range, epoch, interval, voters: Vec::new() };
            MergeDone { base: Epoch(1), whole, gone: RangeId(id + 1) }
        });
        let mut claims = BTreeMap::from([(RangeId(1), claim(1, first_epoch))]);
        let mut merged = vec![(claim(3, 3), &early)];
        merged.extend(second_epoch.map(|epoch| (claim(2, epoch), &late)));
        add_merged(&mut claims, merged);
        claims.keys().map(|range| range.0).collect()
    }

    #[test]
    fn c6_a_merged_range_is_used_only_while_no_later_state_has_its_rows() {
        assert_eq!(used(2, Some(3)), [1, 2, 3]);
        assert_eq!(used(2, Some(5)), [1, 2]);
        assert_eq!(used(7, Some(3)), [1]);
        assert_eq!(used(8, Some(5)), [1]);
        assert_eq!(used(2, None), [1, 3]);
        assert_eq!(used(7, None), [1]);
    }
}

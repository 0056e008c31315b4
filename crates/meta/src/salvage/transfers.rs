//! Accounts for rows that a merge was moving between the salvaged ranges.

use super::tiling::{Claim, Tile, tile};
use crate::backup::ranges_of;
use ashlar_catalog::{CatalogError, OrderedMap, Root, unpack_transfer};
use ashlar_map::MemMap;
use ashlar_types::{Interval, RangeId};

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

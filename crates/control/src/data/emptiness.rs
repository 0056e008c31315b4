//! Asks the disks of a closed placement group whether it still has shards.

use ashlar_types::{ClusterMap, ListShards, PlacementGroup, ShardsListed};

/// Whether a closed group has no shards. Dead disks are skipped, and any other disk that does not
/// respond may hold shards. `left` is the number of extents that the last audit found in the group.
pub(super) async fn is_empty<F>(
    map: &ClusterMap,
    group: &PlacementGroup,
    left: Option<u64>,
    list: impl Fn(ListShards) -> F,
) -> bool
where
    F: Future<Output = Result<ShardsListed, String>>,
{
    let mut answered = 0;
    for (slot, &disk) in group.profile.slots().zip(&group.homes) {
        if !map.is_read(disk) {
            continue;
        }
        let (group, epoch, after) = (group.id, group.epoch, None);
        let ask = ListShards { disk, group, slot, epoch, after, limit: 1 };
        if !has_none(ask, &list).await {
            return false;
        }
        answered += 1;
    }
    are_enough(group, answered, left)
}

/// Whether a disk has no shard of a slot. Each page examines only part of the disk's index, so an
/// empty page need not be the last.
pub(super) async fn has_none<F>(mut ask: ListShards, list: impl Fn(ListShards) -> F) -> bool
where
    F: Future<Output = Result<ShardsListed, String>>,
{
    loop {
        match list(ask).await {
            Ok(ShardsListed::Page { shards, next }) if shards.is_empty() => match next {
                Some(next) => ask.after = Some(next),
                None => return true,
            },
            Ok(_) | Err(_) => return false,
        }
    }
}

/// Whether `answered` empty disks prove that the group is empty, if all its other disks are dead.
/// Any m + 1 disks include a shard of every readable extent. With fewer, an audit must have found
/// no references to the group.
pub(super) fn are_enough(group: &PlacementGroup, answered: usize, left: Option<u64>) -> bool {
    answered > usize::from(group.profile.parity) || left == Some(0)
}

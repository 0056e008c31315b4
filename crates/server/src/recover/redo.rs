//! Chooses the cluster map when a recovery is redone with `--from-generation`.

use ashlar_types::ClusterMap;
use ashlar_types::holds::Holds;

/// `old` is the last map of the requested generation.
///
/// Only the `newest` map locates the data of backups that were saved since. It is unusable if the first recovery started from
/// an outdated map, or if nodes or disks were given up that may now have been found.
pub(super) fn map(old: ClusterMap, newest: &ClusterMap, holds: &Holds) -> ClusterMap {
    let is_usable = holds.placement_descends_from(old.epoch)
        && old.nodes.keys().all(|node| newest.nodes.contains_key(node))
        && old.disks.keys().all(|&disk| !old.is_read(disk) || newest.is_read(disk));
    if !is_usable {
        return old;
    }
    let mut map = newest.clone();
    // The first recovery may have lacked these buckets.
    for (bucket, profile) in old.profiles {
        if map.groups.values().any(|group| group.open && group.profile == profile) {
            map.profiles.entry(bucket).or_insert(profile);
        }
    }
    map
}

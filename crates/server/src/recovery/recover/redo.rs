//! Chooses the cluster map when a recovery is redone with `--from-generation`.

use ashlar_types::holds::Holds;
use ashlar_types::{ClusterMap, DiskId, NodeId};

/// `old` is the last map of the requested generation, and `absent` lists those of its disks that are known to be missing.
///
/// Only the `newest` map locates the data of backups that were saved since. It is unusable if the first recovery started from
/// an outdated map, or if nodes or disks were given up that may now have been found.
pub(super) fn map(
    old: ClusterMap,
    newest: &ClusterMap,
    holds: &Holds,
    absent: &[(NodeId, DiskId)],
) -> ClusterMap {
    let mut given_up =
        old.disks.values().filter(|disk| old.is_read(disk.id) && !newest.is_read(disk.id));
    let is_usable = holds.placement_descends_from(old.epoch)
        && old.nodes.keys().all(|node| newest.nodes.contains_key(node))
        && given_up.all(|disk| absent.contains(&(disk.node, disk.id)));
    if !is_usable {
        return old;
    }
    let mut map = newest.clone();
    // The first recovery may have lacked these buckets.
    for (bucket, profile) in old.profiles {
        if map.groups.values().any(|group| group.open && group.table() == profile.into()) {
            map.profiles.entry(bucket).or_insert(profile);
        }
    }
    map
}

/// Whether `map` finds every shard that was written under `newest`.
pub(super) fn locates_all(map: &ClusterMap, newest: &ClusterMap) -> bool {
    newest.groups.iter().all(|(id, group)| map.groups.get(id) == Some(group))
        && newest.disks.keys().all(|&disk| map.is_read(disk) || !newest.is_read(disk))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::{set, two_disk_nodes};
    use ashlar_types::{DiskState, Epoch, LOST, SessionId};

    #[test]
    fn o3_a_replacement_is_undone_only_if_the_old_disk_may_be_present() {
        let (old, mut holds) = (two_disk_nodes(&["a"]), Holds::default());
        holds.add_recovery(SessionId(LOST), old.epoch, 0);
        let mut newest = old.clone();
        newest.epoch = Epoch(old.epoch.0 + LOST);
        set(&mut newest, 10, DiskState::Removed);
        let absent = [(old.disks[&DiskId(10)].node, DiskId(10))];
        assert_eq!(map(old.clone(), &newest, &holds, &absent).epoch, newest.epoch);
        assert_eq!(map(old.clone(), &newest, &holds, &[]).epoch, old.epoch);
    }
}

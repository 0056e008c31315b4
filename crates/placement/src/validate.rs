//! The invariants of every placement table, whichever release created it.
//!
//! The root's state machine validates commands with these rules, so they are frozen: a stricter
//! rule would make replicas of different releases diverge. Spreading groups over nodes and zones is
//! left to the planner and its tests.

use ashlar_types::{ClusterMap, DiskId, PgId, PlacementGroup, Profile};
use std::collections::BTreeSet;

/// A violated invariant. The result is the same on every replica.
///
/// The root stores and hashes these messages: rewording one needs a new apply version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPlacement {
    /// k is 0, or there are more than 32 slots.
    #[error("{0} has a profile that cannot be: at least one data slot and at most 32 in all")]
    Profile(PgId),
    /// The number of assigned disks is not k+m.
    #[error("{group} needs {expected} homes and has {found}")]
    Width {
        /// The group.
        group: PgId,
        /// k+m.
        expected: usize,
        /// The number of assigned disks.
        found: usize,
    },
    /// Two slots are assigned to one disk.
    #[error("{group} has two slots on disk {disk}")]
    SameDisk {
        /// The group.
        group: PgId,
        /// The disk.
        disk: DiskId,
    },
    /// A slot is assigned to a disk that is not in the cluster.
    #[error("{group} has a slot on disk {disk}, which is not known")]
    UnknownDisk {
        /// The group.
        group: PgId,
        /// The disk.
        disk: DiskId,
    },
    /// The moving slot does not exist in the group.
    #[error("{0} moves a slot that it has not")]
    NoSuchSlot(PgId),
    /// The wide profile has no open group for new extents.
    #[error("no group of the wide profile is open")]
    NoWideGroup,
    /// A bucket's profile has no open group for new extents.
    #[error("no group of {0} is open, and a bucket has that profile")]
    NoGroupOf(Profile),
}

/// Validates the map that would result from a change.
pub fn validate(map: &ClusterMap) -> Result<(), BadPlacement> {
    map.groups.values().try_for_each(|group| validate_group(map, group))?;
    let is_open = |profile: Profile| map.groups_of(profile).any(|group| group.open);
    if map.wide.is_some_and(|wide| !is_open(wide)) {
        return Err(BadPlacement::NoWideGroup);
    }
    // Bucket profiles exist only from apply version 5 of the root, so this rule cannot reject an
    // older map. It is frozen like the others.
    let of_buckets: BTreeSet<Profile> = map.profiles.values().copied().collect();
    match of_buckets.into_iter().find(|&profile| !is_open(profile)) {
        Some(profile) => Err(BadPlacement::NoGroupOf(profile)),
        None => Ok(()),
    }
}

/// Validates one group.
pub fn validate_group(map: &ClusterMap, group: &PlacementGroup) -> Result<(), BadPlacement> {
    let id = group.id;
    let expected = usize::from(group.profile.data) + usize::from(group.profile.parity);
    if group.profile.data == 0 || expected > 32 {
        return Err(BadPlacement::Profile(id));
    }
    if group.homes.len() != expected {
        return Err(BadPlacement::Width { group: id, expected, found: group.homes.len() });
    }
    if group.moving.is_some_and(|(slot, _)| usize::from(slot.0) >= expected) {
        return Err(BadPlacement::NoSuchSlot(id));
    }
    let mut seen = BTreeSet::new();
    for disk in group.homes.iter().copied().chain(group.moving.map(|(_, to)| to)) {
        if !map.disks.contains_key(&disk) {
            return Err(BadPlacement::UnknownDisk { group: id, disk });
        }
        if !seen.insert(disk) {
            return Err(BadPlacement::SameDisk { group: id, disk });
        }
    }
    Ok(())
}

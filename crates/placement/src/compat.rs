//! Released functions that assume a separate device for each disk, and no device classes.

use crate::domains::Domains;
use crate::{DrainForecast, Planner, Settings, Survived};
use ashlar_types::{ClusterMap, DiskId, PgId, PlacementDiff, PlacementGroup, Profile, Slot};
use std::collections::BTreeSet;

/// [`Planner::extend`] for disks on separate devices.
pub fn extend(map: &ClusterMap, settings: &Settings) -> Option<PlacementDiff> {
    Planner::separate(map).extend(settings)
}

/// [`Planner::better_profile`] for disks on separate devices.
pub fn better_profile(map: &ClusterMap) -> Option<Profile> {
    Planner::separate(map).better_profile()
}

/// [`Planner::are_moves_left`] for disks on separate devices.
pub fn are_moves_left(map: &ClusterMap) -> bool {
    Planner::separate(map).are_moves_left()
}

/// [`Planner::drain_forecast`] for disks on separate devices.
pub fn drain_forecast(
    map: &ClusterMap,
    disks: &BTreeSet<DiskId>,
    takes: &dyn Fn(DiskId) -> bool,
) -> DrainForecast {
    Planner::separate(map).drain_forecast(disks, takes)
}

/// [`Planner::survived`] for disks on separate devices.
pub fn survived(map: &ClusterMap, profile: Profile) -> Option<Survived> {
    Planner::separate(map).survived(profile)
}

/// [`Planner::groups_for`] for one profile. `None` if there are too few disks.
pub fn groups_for(
    map: &ClusterMap,
    profile: Profile,
    settings: &Settings,
) -> Option<Vec<PlacementGroup>> {
    let planner = Planner::separate(map);
    Domains::of(planner).bounds(profile).map(|_| planner.groups_for(&[profile.into()], settings))
}

/// [`Planner::elsewhere`] for disks on separate devices.
pub fn elsewhere(
    map: &ClusterMap,
    id: PgId,
    slot: Slot,
    takes: &dyn Fn(DiskId) -> bool,
) -> Option<DiskId> {
    Planner::separate(map).elsewhere(id, slot, takes)
}

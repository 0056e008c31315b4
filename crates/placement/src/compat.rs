//! Released functions that assume a separate device for each disk.

use crate::{DrainForecast, Planner, Settings, Survived};
use ashlar_types::{ClusterMap, DiskId, PlacementDiff, Profile};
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

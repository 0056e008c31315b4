//! Suggests a default profile for a set of disks, and computes the usable capacity under a profile.

use crate::devices::Planner;
use crate::domains::Domains;
use crate::plan::{Settings, profiles};
use ashlar_types::{ClusterMap, Profile};

const RS_2_2: Profile = Profile { data: 2, parity: 2 };

impl Planner<'_> {
    /// A profile that is better for these disks than the one chosen by node count: it takes no more space, and survives as
    /// many lost devices, nodes and zones. Offered only where the profile would change anyway, so it causes no extra re-encoding.
    pub fn better_profile(self) -> Option<Profile> {
        let map = self.map;
        let (domains, basic) = (Domains::of(self), *profiles(map, &Settings::default()).first()?);
        // Two nodes may use 2+2 in place of 1+1. A third node ends that too, although 2+1 is
        // narrower.
        let outgrows = |now: Profile| {
            basic.width() > now.width() || (now == RS_2_2 && basic == Profile::RS_2_1)
        };
        if !map.wide.is_none_or(outgrows) {
            return None;
        }
        let survives = |profile: Profile| {
            let (bounds, parity) = (domains.bounds(profile)?, usize::from(profile.parity));
            Some([bounds.in_device, bounds.in_node, bounds.in_zone].map(|slots| parity / slots))
        };
        let least = survives(basic)?;
        [Profile::RS_4_2, RS_2_2].into_iter().find(|&profile| {
            profile.parity * basic.data <= basic.parity * profile.data
                && survives(profile)
                    .is_some_and(|other| other.iter().zip(&least).all(|(new, old)| new >= old))
        })
    }
}

/// How many bytes of objects fit in the open groups of `profile` before the first disk is full.
pub fn usable_bytes(map: &ClusterMap, profile: Profile, reserve_bytes: u64) -> u64 {
    let groups = || map.groups_in(profile.into()).filter(|group| group.open);
    let mut slots = std::collections::BTreeMap::new();
    for home in groups().flat_map(|group| &group.homes) {
        *slots.entry(home).or_insert(0_u64) += 1;
    }
    let slot_bytes = slots.into_iter().filter_map(|(disk, slots)| {
        Some(map.disks.get(disk)?.capacity_bytes.saturating_sub(reserve_bytes) / slots)
    });
    slot_bytes.min().unwrap_or(0).saturating_mul(groups().count() as u64 * u64::from(profile.data))
}

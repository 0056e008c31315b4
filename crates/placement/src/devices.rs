//! Disks that share a physical device. Nodes report this while they run, because mounts change; the map does not store it.

use crate::sizes::{EMPTY, SlotSizes};
use ashlar_types::{ClusterMap, DiskId};
use std::collections::BTreeMap;

/// Groups disks by device. By default each disk has its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Devices(BTreeMap<DiskId, DiskId>);

impl Devices {
    /// The failure domain of a disk, represented by the lowest ID on its device.
    pub fn of(&self, disk: DiskId) -> DiskId {
        self.0.get(&disk).copied().unwrap_or(disk)
    }
}

impl FromIterator<(DiskId, u64)> for Devices {
    fn from_iter<I: IntoIterator<Item = (DiskId, u64)>>(reports: I) -> Self {
        let mut lowest = BTreeMap::new();
        let reports = BTreeMap::from_iter(reports).into_iter();
        let domains = reports.map(|(disk, device)| (disk, *lowest.entry(device).or_insert(disk)));
        Self(domains.filter(|(disk, domain)| disk != domain).collect())
    }
}

/// Plans the placement groups of a map, given which disks share a device.
#[derive(Debug, Clone, Copy)]
pub struct Planner<'a> {
    pub(crate) map: &'a ClusterMap,
    pub(crate) devices: &'a Devices,
    pub(crate) sizes: &'a SlotSizes,
}

impl<'a> Planner<'a> {
    /// A planner for these disks.
    pub fn new(map: &'a ClusterMap, devices: &'a Devices) -> Self {
        Self { map, devices, sizes: &EMPTY }
    }

    /// Weighs slots by these sizes. Otherwise they are only counted.
    #[must_use]
    pub fn with_sizes(self, sizes: &'a SlotSizes) -> Self {
        Self { sizes, ..self }
    }

    pub(crate) fn separate(map: &'a ClusterMap) -> Self {
        static SEPARATE: Devices = Devices(BTreeMap::new());
        Self::new(map, &SEPARATE)
    }
}

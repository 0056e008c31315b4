//! What the map does not store about disks: which share a physical device, and their classes. Nodes report the former while
//! they run, because mounts change.

use crate::sizes::{EMPTY, SlotSizes};
use ashlar_types::devices::DeviceClass;
use ashlar_types::{ClusterMap, DiskId};
use std::collections::BTreeMap;

/// Groups disks by device and by class. By default each disk has its own device, and no class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Devices {
    shared: BTreeMap<DiskId, DiskId>,
    classes: BTreeMap<DiskId, DeviceClass>,
}

impl Devices {
    /// The failure domain of a disk, represented by the lowest ID on its device.
    pub fn of(&self, disk: DiskId) -> DiskId {
        self.shared.get(&disk).copied().unwrap_or(disk)
    }

    /// Sets the classes of the disks.
    #[must_use]
    pub fn with_classes(self, classes: BTreeMap<DiskId, DeviceClass>) -> Self {
        Self { classes, ..self }
    }

    /// The classes as far as the groups of `map` show them, if `old` is to be replaced. A disk of its node that has no slots yet
    /// is taken for the replacement, which inherits its class.
    pub fn for_replacement(map: &ClusterMap, old: DiskId) -> Self {
        let mut classes = BTreeMap::new();
        for group in map.groups.values() {
            let disks = group.profile.slots().flat_map(|slot| group.places(slot));
            classes.extend(disks.filter_map(|disk| Some((disk, group.id.device()?))));
        }
        if let Some((&class, old)) = classes.get(&old).zip(map.disks.get(&old)) {
            let is_empty = |disk: DiskId| !map.groups.values().any(|group| group.names(disk));
            let new = map.disks.values().filter(|disk| disk.node == old.node && is_empty(disk.id));
            classes.extend(new.map(|disk| (disk.id, class)));
        }
        Self::default().with_classes(classes)
    }

    /// Whether a disk can hold slots of groups that are restricted to `class`.
    pub fn is_in(&self, disk: DiskId, class: Option<DeviceClass>) -> bool {
        class.is_none_or(|class| self.classes.get(&disk) == Some(&class))
    }
}

impl FromIterator<(DiskId, u64)> for Devices {
    fn from_iter<I: IntoIterator<Item = (DiskId, u64)>>(reports: I) -> Self {
        let mut lowest = BTreeMap::new();
        let reports = BTreeMap::from_iter(reports).into_iter();
        let domains = reports.map(|(disk, device)| (disk, *lowest.entry(device).or_insert(disk)));
        let shared = domains.filter(|(disk, domain)| disk != domain).collect();
        Self { shared, classes: BTreeMap::new() }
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
        static SEPARATE: Devices = Devices { shared: BTreeMap::new(), classes: BTreeMap::new() };
        Self::new(map, &SEPARATE)
    }
}

//! Disks that share a device, and replacements while other disks have failed.

use crate::clusters::{add_disk, apply, cluster, planned};
use ashlar_placement::{Devices, MoveLimits, Planner, Reach, Settings, outlook, schedule};
use ashlar_types::devices::{DeviceClass, Table};
use ashlar_types::{ClusterMap, DiskId, DiskState, PlacementDiff, Profile, Slot};

#[derive(Default)]
struct Observed {
    devices: Devices,
    failed: Option<DiskId>,
    replaced: Option<DiskId>,
}

impl Reach for Observed {
    fn is_there(&self, disk: DiskId) -> bool {
        !self.has_failed(disk)
    }

    fn takes(&self, disk: DiskId) -> bool {
        self.is_there(disk)
    }

    fn has_failed(&self, disk: DiskId) -> bool {
        self.failed == Some(disk)
    }

    fn is_replaced(&self, disk: DiskId) -> bool {
        self.replaced == Some(disk)
    }

    fn devices(&self) -> Devices {
        self.devices.clone()
    }
}

fn place(map: &mut ClusterMap, devices: &Devices) {
    let planner = Planner::new(map, devices);
    let settings = Settings { wide: planner.better_profile(), ..Settings::default() };
    let diff = planner.extend(&settings).expect("there are no groups");
    apply(map, &diff);
}

fn finish_moves(map: &mut ClusterMap, observed: &Observed) {
    for _ in 0..1000 {
        let steps = schedule(map, MoveLimits::default(), observed);
        if steps.is_empty() {
            return;
        }
        let moved = steps.iter().map(|step| (step.group, step.slot, step.to)).collect();
        apply(map, &PlacementDiff { base: map.epoch, moved, ..PlacementDiff::default() });
    }
    panic!("slots keep moving");
}

fn tolerated_disks(map: &ClusterMap, devices: &Devices) -> Option<usize> {
    Some(Planner::new(map, devices).survived(map.wide?)?.disks)
}

#[test]
fn d6_new_groups_spread_over_devices_where_they_can() {
    let layouts: [(&[u64], _); 5] = [
        (&[1, 1, 1, 1], 0),
        (&[1, 1, 2], 1),
        (&[1, 1, 1, 2], 1),
        (&[1, 1, 1, 2, 2, 2], 1),
        (&[1, 1, 2, 3, 4, 5, 6], 2),
    ];
    for (layout, expected) in layouts {
        let mut map = cluster(&[vec![vec![1; layout.len()]]]);
        let devices = map.disks.keys().copied().zip(layout.iter().copied()).collect();
        place(&mut map, &devices);
        assert_eq!(tolerated_disks(&map, &devices), Some(expected), "{layout:?}");
        assert!(!Planner::new(&map, &devices).are_moves_left(), "{layout:?}");
    }
}

#[test]
fn d6_existing_slots_on_one_device_are_separated() {
    let mut map = planned(cluster(&[vec![vec![1; 4]]]));
    let devices = map.disks.keys().copied().zip([1, 2, 3, 3]).collect();
    let observed = Observed { devices, ..Observed::default() };
    assert_eq!(tolerated_disks(&map, &observed.devices), Some(0));
    finish_moves(&mut map, &observed);
    assert_eq!(tolerated_disks(&map, &observed.devices), Some(1));
}

#[test]
fn l1_a_replacement_ends_although_another_disk_has_failed() {
    use DiskState::{Dead, Draining, Healthy, Suspect};
    let states =
        [(Dead, Healthy), (Dead, Suspect), (Dead, Dead), (Draining, Healthy), (Draining, Dead)];
    for nodes in [vec![vec![1; 2]; 3], vec![vec![1; 6]], vec![vec![1; 4]]] {
        for (old_state, other_state) in states {
            let mut map = cluster(std::slice::from_ref(&nodes));
            place(&mut map, &Devices::default());
            let mut disks: Vec<_> = map.disks.values_mut().collect();
            (disks[0].state, disks[3].state) = (old_state, other_state);
            let (old, node, failed) = (disks[0].id, disks[0].node, Some(disks[3].id));
            add_disk(&mut map, node, 1);
            finish_moves(
                &mut map,
                &Observed { failed, replaced: Some(old), ..Observed::default() },
            );
            let left = map.groups.values().filter(|group| group.names(old)).count();
            assert_eq!(left, 0, "{nodes:?}, {old_state:?}, {other_state:?}");
        }
    }
}

#[test]
fn a_rebuild_names_the_failed_move_target_that_blocks_it() {
    let mut map = cluster(&[vec![vec![1; 8]]]);
    place(&mut map, &Devices::default());
    let group = map.groups.values_mut().find(|group| group.homes.len() == 6).unwrap();
    let target = *map.disks.keys().find(|disk| !group.names(**disk)).unwrap();
    group.moving = Some((Slot(0), target));
    map.disks.get_mut(&group.homes[1]).unwrap().state = DiskState::Dead;
    map.groups.retain(|_, group| group.moving.is_some());
    let observed = Observed { failed: Some(target), ..Observed::default() };
    let jobs = outlook(&map, MoveLimits::default(), &observed).jobs;
    let mut reasons = jobs.iter().filter_map(|job| job.held_up.as_ref());
    assert!(reasons.any(|why| why.contains(&target.to_string())), "{jobs:?}");
}

#[test]
fn slots_stay_in_their_class_when_disks_fail_or_change_their_class() {
    let mut map = planned(cluster(&[vec![vec![1, 8]; 5]]));
    let class =
        |size| if size == crate::clusters::TB { DeviceClass::Ssd } else { DeviceClass::Hdd };
    let mut classes: std::collections::BTreeMap<_, _> =
        map.disks.values().map(|disk| (disk.id, class(disk.capacity_bytes))).collect();
    let mut observed = Observed {
        devices: Devices::default().with_classes(classes.clone()),
        ..Observed::default()
    };
    let table = Table::new(Profile::RS_2_1, Some(DeviceClass::Ssd));
    let added = Planner::new(&map, &observed.devices).groups_for(&[table], &Settings::default());
    let diff = PlacementDiff { base: map.epoch, added, ..PlacementDiff::default() };
    apply(&mut map, &diff);
    let homes = |map: &ClusterMap| {
        let homes = map.groups_in(table).flat_map(|group| group.homes.clone());
        Vec::from_iter(std::collections::BTreeSet::from_iter(homes))
    };
    let ssds =
        Vec::from_iter(map.disks.keys().copied().filter(|disk| classes[disk] == DeviceClass::Ssd));
    assert_eq!(homes(&map), ssds);

    map.disks.get_mut(&ssds[0]).unwrap().state = DiskState::Dead;
    classes.insert(ssds[1], DeviceClass::Hdd);
    observed.devices = Devices::default().with_classes(classes);
    finish_moves(&mut map, &observed);
    assert_eq!(homes(&map), ssds[2..]);

    map.disks.get_mut(&ssds[2]).unwrap().state = DiskState::Dead;
    finish_moves(&mut map, &observed);
    assert_eq!(homes(&map), ssds[2..], "a rebuild waits for a disk of its class");
}

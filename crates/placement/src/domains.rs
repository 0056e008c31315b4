//! The failure-domain tree of zones, nodes and disks: limits on the slots of a group per domain,
//! and each disk's share of all slots.
//!
//! A group has at most `in_zone` slots per zone and `in_node` slots per node. These bounds are the
//! smallest that the cluster allows, preferring bounds under which the loss of a zone costs at most
//! m slots. Within them, `in_device` is the smallest possible bound for the disks of a node that
//! share a device.
//!
//! Shares follow capacity, capped by the bounds. For example, 4+2 on three zones gives each zone a
//! third, whatever its capacity.

use crate::devices::Planner;
use ashlar_types::devices::DeviceClass;
use ashlar_types::{DiskId, DiskState, NodeId, Profile};
use std::collections::BTreeMap;

/// A healthy disk to which slots can be assigned.
#[derive(Debug, Clone)]
pub(crate) struct Home {
    pub(crate) disk: DiskId,
    /// Index of its node.
    pub(crate) node: usize,
    /// Index of its zone.
    pub(crate) zone: usize,
    /// Its device, among those of its node.
    pub(crate) device: DiskId,
    pub(crate) weight: f64,
}

/// The healthy disks, grouped by node and zone. Disks are identified by their index in `homes`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Domains {
    pub(crate) homes: Vec<Home>,
    /// The disks of each node.
    pub(crate) nodes: Vec<Vec<usize>>,
    /// The disks of each node, by device.
    devices: Vec<BTreeMap<DiskId, Vec<usize>>>,
    /// The nodes of each zone.
    pub(crate) zones: Vec<Vec<usize>>,
}

/// The maximum number of slots of one group per zone, node and device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) in_zone: usize,
    pub(crate) in_node: usize,
    pub(crate) in_device: usize,
}

impl Domains {
    /// The healthy disks of a map.
    pub(crate) fn of(planner: Planner<'_>) -> Self {
        Self::of_class(planner, None)
    }

    /// The healthy disks that groups on `class` can use.
    pub(crate) fn of_class(
        Planner { map, devices, .. }: Planner<'_>,
        class: Option<DeviceClass>,
    ) -> Self {
        let mut domains = Self::default();
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        let mut nodes: BTreeMap<NodeId, usize> = BTreeMap::new();
        let healthy = map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
        for disk in healthy.filter(|disk| devices.is_in(disk.id, class)) {
            let Some(node) = map.nodes.get(&disk.node) else { continue };
            let zone = *zones.entry(&node.zone).or_insert_with(|| {
                domains.zones.push(Vec::new());
                domains.zones.len() - 1
            });
            let at = *nodes.entry(node.id).or_insert_with(|| {
                domains.nodes.push(Vec::new());
                domains.devices.push(BTreeMap::new());
                domains.zones[zone].push(domains.nodes.len() - 1);
                domains.nodes.len() - 1
            });
            domains.nodes[at].push(domains.homes.len());
            let device = devices.of(disk.id);
            domains.devices[at].entry(device).or_default().push(domains.homes.len());
            // A capacity of 0 means unknown. Such a disk gets a tiny but nonzero weight.
            let weight = to_f64(disk.capacity_bytes.max(1));
            domains.homes.push(Home { disk: disk.id, node: at, zone, device, weight });
        }
        domains
    }

    /// How many slots of a group the nodes of a zone can hold, ignoring `in_zone`.
    fn zone_capacity(&self, zone: usize, bounds: Bounds) -> usize {
        self.zones[zone].iter().map(|&node| self.node_capacity(node, bounds)).sum()
    }

    fn node_capacity(&self, node: usize, bounds: Bounds) -> usize {
        let devices = self.devices[node].values().map(|disks| disks.len().min(bounds.in_device));
        devices.sum::<usize>().min(bounds.in_node)
    }

    fn capacity(&self, bounds: Bounds) -> usize {
        (0..self.zones.len()).map(|zone| self.zone_capacity(zone, bounds).min(bounds.in_zone)).sum()
    }

    /// The tightest bounds under which a group can be placed. `None` if there are too few disks.
    pub(crate) fn bounds(&self, profile: Profile) -> Option<Bounds> {
        let width = usize::from(profile.width());
        let even = width.div_ceil(self.zones.len().max(1));
        let tightest = |in_node: usize| {
            let fits = |&in_zone: &usize| {
                self.capacity(Bounds { in_zone, in_node, in_device: width }) >= width
            };
            (even..=width).find(fits).map(|in_zone| Bounds { in_zone, in_node, in_device: width })
        };
        let all: Vec<Bounds> = (1..=width).filter_map(tightest).collect();
        let survives = |bounds: &&Bounds| bounds.in_zone <= usize::from(profile.parity);
        // Prefer the fewest slots per node, unless more are needed to tolerate the loss of a zone.
        let best = *all.iter().find(survives).or_else(|| all.first())?;
        (1..=width)
            .map(|in_device| Bounds { in_device, ..best })
            .find(|&bounds| self.capacity(bounds) >= width)
    }

    /// The average number of slots per group on each disk. The shares sum to the profile's width.
    pub(crate) fn shares(&self, profile: Profile, bounds: Bounds) -> Vec<f64> {
        let weight_of_node =
            |&node: &usize| self.nodes[node].iter().map(|&at| self.homes[at].weight).sum::<f64>();
        let zones: Vec<(f64, f64)> = (0..self.zones.len())
            .map(|zone| {
                let capacity = self.zone_capacity(zone, bounds).min(bounds.in_zone);
                (self.zones[zone].iter().map(weight_of_node).sum(), count(capacity))
            })
            .collect();
        let mut shares = vec![0.0; self.homes.len()];
        for (zone, of_zone) in
            capped_shares(f64::from(profile.width()), &zones).into_iter().enumerate()
        {
            let nodes: Vec<(f64, f64)> = self.zones[zone]
                .iter()
                .map(|node| (weight_of_node(node), count(self.node_capacity(*node, bounds))))
                .collect();
            for (&node, of_node) in self.zones[zone].iter().zip(capped_shares(of_zone, &nodes)) {
                self.share_node(node, of_node, bounds, &mut shares);
            }
        }
        shares
    }

    /// Divides the share of a node among its devices, and that of a device equally among its disks.
    fn share_node(&self, node: usize, of_node: f64, bounds: Bounds, shares: &mut [f64]) {
        let weigh = |disks: &Vec<usize>| {
            // Directories on one file system each report all of its capacity.
            let weight = disks.iter().map(|&at| self.homes[at].weight).fold(0.0, f64::max);
            (weight, count(disks.len().min(bounds.in_device)))
        };
        let devices: Vec<(f64, f64)> = self.devices[node].values().map(weigh).collect();
        for (disks, of_device) in self.devices[node].values().zip(capped_shares(of_node, &devices))
        {
            disks.iter().for_each(|&at| shares[at] = of_device / count(disks.len()));
        }
    }
}

/// Splits `total` among `(weight, cap)` members by weight. The excess over a member's cap goes to
/// the others.
fn capped_shares(total: f64, members: &[(f64, f64)]) -> Vec<f64> {
    let mut shares = vec![None; members.len()];
    loop {
        let fixed: f64 = shares.iter().flatten().sum();
        let free = || members.iter().zip(&shares).filter(|(_, share)| share.is_none());
        let weights: f64 = free().map(|(&(weight, _), _)| weight).sum();
        let part = |weight: f64| (total - fixed) * weight / weights;
        let over: Vec<usize> = (0..members.len())
            .filter(|&at| shares[at].is_none() && part(members[at].0) >= members[at].1)
            .collect();
        if over.is_empty() {
            let rest = |(&(weight, _), share): (&(f64, f64), &Option<f64>)| {
                share.unwrap_or_else(|| part(weight))
            };
            return members.iter().zip(&shares).map(rest).collect();
        }
        over.into_iter().for_each(|at| shares[at] = Some(members[at].1));
    }
}

/// Converts a count of slots or groups. Counts are far below 2^52, so the result is exact.
pub(crate) fn count(slots: usize) -> f64 {
    to_f64(u64::try_from(slots).unwrap_or(u64::MAX))
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a weight is a ratio: its 53 leading bits are more than it is known by"
)]
pub(crate) fn to_f64(weight: u64) -> f64 {
    weight as f64
}

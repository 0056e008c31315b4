//! Classifies a set of offline disks by failure domain.

use ashlar_types::{ClusterMap, Disk, DiskId, DiskState};
use std::collections::BTreeSet;

/// Whether all failed disks are in one zone that still has a working disk. In a cluster with a
/// single zone: whether they are all on one node, and any other disk works. `away` holds the
/// offline disks.
pub fn is_one_domain(map: &ClusterMap, away: &BTreeSet<DiskId>) -> bool {
    let is_referenced = |disk: &Disk| map.groups.values().any(|group| group.names(disk.id));
    // A retired disk that no group references is treated as removed, so its failure is ignored.
    // While it is online, it still proves that its zone is reachable.
    let is_well = |disk: &Disk| disk.state.is_read() && !away.contains(&disk.id);
    let is_counted =
        |disk: &&Disk| disk.state == DiskState::Healthy || is_referenced(disk) || is_well(disk);
    let counted: Vec<&Disk> = map.disks.values().filter(is_counted).collect();
    let is_failed = |disk: &&Disk| away.contains(&disk.id) || !disk.state.is_read();
    let zone = |disk: &Disk| map.nodes.get(&disk.node).map(|node| node.zone.as_str());
    let zones: BTreeSet<_> = counted.iter().map(|disk| zone(disk)).collect();
    let domain = |disk: &&Disk| match zones.len() {
        0 | 1 => (None, Some(disk.node)),
        _ => (zone(disk), None),
    };
    let failed_domains: BTreeSet<_> =
        counted.iter().copied().filter(is_failed).map(|d| domain(&d)).collect();
    let is_elsewhere = |disk: &&Disk| !failed_domains.contains(&domain(disk));
    let is_well_in_it = |disk: &&Disk| failed_domains.contains(&domain(disk)) && !is_failed(disk);
    let is_a_node = zones.len() <= 1;
    let others = counted.iter().copied().any(|disk| is_elsewhere(&disk));
    let rest = counted.iter().copied().any(|disk| is_well_in_it(&disk));
    failed_domains.len() == 1 && (rest || (is_a_node && others))
}

/// The offline disks that look like independent failures and not like a network or power outage.
///
/// Empty if more than a quarter of the disks in use are offline or await a rebuild. Disks in a zone that is entirely offline are
/// never included.
pub fn scattered_failures(map: &ClusterMap, away: &BTreeSet<DiskId>) -> BTreeSet<DiskId> {
    let is_used = |disk: &&Disk| {
        disk.state == DiskState::Healthy || map.groups.values().any(|group| group.names(disk.id))
    };
    let is_online = |disk: &&Disk| disk.state.is_read() && !away.contains(&disk.id);
    let (online, failed): (Vec<_>, Vec<_>) =
        map.disks.values().filter(is_used).partition(is_online);
    if 4 * failed.len() > online.len() + failed.len() {
        return BTreeSet::new();
    }
    let zone = |disk: &Disk| map.nodes.get(&disk.node).map(|node| &node.zone);
    let online_zones: BTreeSet<_> = online.into_iter().map(zone).collect();
    let is_scattered = |disk: &&Disk| away.contains(&disk.id) && online_zones.contains(&zone(disk));
    failed.into_iter().filter(is_scattered).map(|disk| disk.id).collect()
}

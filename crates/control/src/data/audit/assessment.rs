//! Assesses the cluster's current fault tolerance without scanning its objects. Estimates err on
//! the low side.

use super::durability::Margins;
use super::liveness::Liveness;
use super::report::AuditReport;
use super::reuse;
use crate::data::emptiness::is_empty;
use ashlar_client::{Client, Failure};
use ashlar_host::Host;
use ashlar_types::devices::DeviceClass;
use ashlar_types::{BucketId, DiskId, NodeId, PlacementGroup, SlotSet};
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Entries that are read from each range's repair index, which lists the weakest extents first.
const REPAIR_ENTRIES: u32 = 100;
const RANGES_AT_ONCE: usize = 64;
/// A closed group counts as holding data unless its disks report it empty within this time, which
/// all groups share.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The fault tolerance, and the reasons other than offline hardware why it may be lower than configured.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Assessment {
    /// The minimum over the metadata, the stored objects and new writes.
    pub tolerance: Margins,
    /// Ranges with missing, damaged or resyncing voters.
    pub weak_ranges: usize,
    /// Whether some extent lacks shards.
    pub has_degraded_writes: bool,
    /// Whether data in an earlier profile lowers the tolerance.
    pub has_weaker_profile: bool,
    /// Disks that share both a device and an open placement group with another disk.
    pub sharing_disks: BTreeSet<DiskId>,
    /// Whether every range has a majority of working voters.
    pub has_majorities: bool,
    /// Whether any placement group can acknowledge a write.
    pub takes_writes: bool,
    /// Whether some placement group needs disks that do not work now and may return.
    pub has_unreachable_group: bool,
    /// For each device class with open groups: its part of `tolerance`, and whether any group can
    /// acknowledge a write.
    pub device_classes: BTreeMap<DeviceClass, (Margins, bool)>,
    /// The nodes without which some data may be unreadable.
    pub(super) needed_nodes: BTreeSet<NodeId>,
    fingerprints: [u64; 2],
}

impl Assessment {
    pub(super) async fn of(
        host: &Host,
        client: &Client,
        now: &Liveness<'_>,
        report: Option<&AuditReport>,
        replicas: usize,
    ) -> Result<Self, Failure> {
        let groups = now
            .map
            .groups
            .values()
            .filter(|group| report.and_then(|report| report.left_in(group)) != Some(0));
        let mut found = Self {
            tolerance: now.weakest(),
            weak_ranges: now.weak_ranges(replicas),
            has_degraded_writes: false,
            has_weaker_profile: false,
            sharing_disks: sharing_disks(now),
            has_majorities: now.has_majorities(),
            takes_writes: now.disks.takes_writes(now.map, None),
            has_unreachable_group: now.disks.has_unreachable_group(now.map),
            device_classes: device_classes(now),
            needed_nodes: groups
                .flat_map(|group| now.needed_by(group, SlotSet::EMPTY, 0))
                .collect(),
            fingerprints: [false, true].map(|placement| now.fingerprint(placement)),
        };
        if found.tolerance != Margins::UNREADABLE {
            found.count_closed_groups(host, client, now, report).await;
            found.count_degraded_writes(client, now).await?;
        } else {
            // The repair indexes may be unavailable, so any node may be needed.
            found.needed_nodes.extend(&now.nodes);
        }
        Ok(found)
    }

    /// Whether an audit that ran under `fingerprint` saw the same disks and voters.
    pub fn agrees_with(&self, report: &AuditReport, fingerprint: u64) -> bool {
        reuse::fingerprint(report, self.fingerprints) == fingerprint
    }

    fn count_extent(
        &mut self,
        now: &Liveness<'_>,
        group: &PlacementGroup,
        missing: SlotSet,
        unknown: usize,
    ) {
        self.lower(group, now.of_extent(group, missing, unknown));
        self.needed_nodes.extend(now.needed_by(group, missing, unknown));
    }

    fn lower(&mut self, group: &PlacementGroup, margins: Margins) {
        self.tolerance = self.tolerance.least(margins);
        if let Some((own, _)) = group.id.device().and_then(|it| self.device_classes.get_mut(&it)) {
            *own = own.least(margins);
        }
    }

    async fn count_closed_groups(
        &mut self,
        host: &Host,
        client: &Client,
        now: &Liveness<'_>,
        report: Option<&AuditReport>,
    ) {
        let started = host.clock.now();
        for group in now.map.groups.values() {
            if group.open || report.and_then(|report| report.left_in(group)) == Some(0) {
                continue;
            }
            let margins = now.of_extent(group, SlotSet::default(), 0);
            let of_class = group.id.device().and_then(|class| self.device_classes.get(&class));
            // The figure of a class is never below that of the cluster.
            let known = of_class.map_or(self.tolerance, |(own, _)| *own);
            if known.least(margins) == known {
                continue;
            }
            let timeout = LIST_TIMEOUT.saturating_sub(host.clock.now() - started);
            let listing = Box::pin(is_empty(now.map, group, None, |ask| client.list_shards(ask)));
            if !host.clock.timeout(timeout, listing).await.unwrap_or(false) {
                self.has_weaker_profile |= self.tolerance.least(margins) != self.tolerance;
                self.lower(group, margins);
            }
        }
    }

    async fn count_degraded_writes(
        &mut self,
        client: &Client,
        now: &Liveness<'_>,
    ) -> Result<(), Failure> {
        let mut starts = now.starts.clone();
        starts.retain(|_, range| !now.settled.contains(range));
        let (starts, mut unread_spare) = (Vec::from_iter(starts.into_keys()), usize::MAX);
        for starts in starts.chunks(RANGES_AT_ONCE) {
            let pages =
                try_join_all(starts.iter().map(|at| client.missing(at, None, REPAIR_ENTRIES)));
            for (entries, more) in pages.await? {
                for extent in entries.iter().map(|entry| &entry.extent) {
                    self.has_degraded_writes = true;
                    if let Some(group) = now.map.groups.get(&extent.pg) {
                        self.count_extent(now, group, extent.missing, 0);
                    }
                }
                if let Some(last) = entries.last().filter(|_| more).map(|entry| &entry.extent) {
                    let spare = usize::from(last.profile.parity)
                        .saturating_sub(last.missing.iter().count());
                    unread_spare = unread_spare.min(spare);
                }
            }
        }
        // Unread entries have at least `unread_spare` spare shards, but may be in any group.
        for group in now.map.groups.values() {
            let unknown = usize::from(group.profile.parity).saturating_sub(unread_spare);
            if unknown > 0 {
                self.count_extent(now, group, SlotSet::EMPTY, unknown);
            }
        }
        Ok(())
    }
}

fn device_classes(now: &Liveness<'_>) -> BTreeMap<DeviceClass, (Margins, bool)> {
    let open = || now.map.groups.values().filter(|group| group.open);
    let used: BTreeSet<DeviceClass> = open().filter_map(|group| group.id.device()).collect();
    let assess = |class| {
        let groups = open().filter(|group| group.id.device() == Some(class));
        let is_writable = now.disks.writable_classes(now.map, None).contains(&Some(class));
        (class, (now.bucket(BucketId::DEFAULT, groups), is_writable))
    };
    used.into_iter().map(assess).collect()
}

fn sharing_disks(now: &Liveness<'_>) -> BTreeSet<DiskId> {
    let shares = |group: &PlacementGroup, disk: DiskId| {
        group
            .homes
            .iter()
            .any(|&other| other != disk && now.devices.of(other) == now.devices.of(disk))
    };
    let groups = now.map.groups.values().filter(|group| group.open);
    groups
        .flat_map(|group| group.homes.iter().copied().filter(move |&disk| shares(group, disk)))
        .collect()
}

//! Decides whether a change of profile or device class is allowed, and plans its placement groups.
//!
//! It compares shard layouts alone, so that weak metadata or an outage does not hide that the new profile is weaker.

use super::{ProfileReport, ProfileWish, Redundancy};
use ashlar_client::Failure;
use ashlar_placement::{Devices, Planner, Settings, Survived};
use ashlar_types::devices::Table;
use ashlar_types::storage_policy::{DeviceRule, StoragePolicy};
use ashlar_types::{BucketId, ClusterMap, DiskState, PlacementGroup};
use std::collections::BTreeSet;

/// The most distinct profiles besides the cluster's default, on all disks and again on each device class. Each needs a full
/// table of groups, which every node keeps in memory and every move plan must consider.
const PROFILES_MAX: usize = 4;

/// A requested change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change {
    pub(super) profile: ProfileWish,
    /// It has the same profile.
    pub(super) rule: Option<DeviceRule>,
}

impl Change {
    pub(super) fn to_rule(rule: DeviceRule, dry_run: bool, accept: bool) -> Self {
        Self {
            profile: ProfileWish { profile: Some(rule.profile), dry_run, accept },
            rule: Some(rule),
        }
    }
}

/// The verdict on a change.
#[derive(Debug)]
pub(super) struct Evaluation {
    pub(super) report: ProfileReport,
    /// The table before the change, and those after it.
    pub(super) tables: (Table, Vec<Table>),
    pub(super) added: Vec<PlacementGroup>,
}

/// The state against which a change is evaluated.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) map: &'a ClusterMap,
    pub(super) policy: &'a StoragePolicy,
    pub(super) devices: &'a Devices,
}

impl Cluster<'_> {
    /// The table that `id` uses now, and its fault tolerance.
    pub(super) fn now(self, id: BucketId) -> Result<(Table, Redundancy), Failure> {
        let own = self.policy.rules.get(&id).map(|rule| rule.table());
        let own = own.or_else(|| self.map.profiles.get(&id).copied().map(Table::from));
        let table = own.or_else(|| self.inherited(id));
        let known =
            table.and_then(|table| Some((table, self.redundancy(&[table], own.is_some())?)));
        known.ok_or_else(|| Failure::Unavailable {
            reason: "the cluster has no placement groups yet; start a data node".to_owned(),
        })
    }

    /// The table that `id` uses without a setting of its own.
    fn inherited(self, id: BucketId) -> Option<Table> {
        let rule = self.policy.rules.get(&BucketId::DEFAULT).filter(|_| id != BucketId::DEFAULT);
        let table = rule.map(|rule| rule.table()).or_else(|| self.map.wide.map(Table::from))?;
        let open = self.map.groups.values().filter(|group| group.open).map(PlacementGroup::table);
        let copies =
            open.filter(|it| it.device == table.device && self.map.is_for_small(it.profile));
        Some(copies.max().filter(|_| id == BucketId::SMALL).unwrap_or(table))
    }

    /// The lowest fault tolerance among `tables`, which have one profile.
    fn redundancy(self, tables: &[Table], own: bool) -> Option<Redundancy> {
        // Disks that share a device count separately, because a profile cannot change that.
        let separate = Devices::default();
        let planner = Planner::new(self.map, &separate);
        let all: Vec<Survived> =
            tables.iter().map(|&it| planner.survived(it)).collect::<Option<_>>()?;
        let least = |of: fn(&Survived) -> usize| all.iter().map(of).min().unwrap_or(0) as u64;
        let (disks, nodes, zones) =
            (least(|it| it.disks), least(|it| it.nodes), least(|it| it.zones));
        Some(Redundancy { profile: tables.first()?.profile, own, disks, nodes, zones })
    }

    pub(super) fn evaluate(self, id: BucketId, change: Change) -> Result<Evaluation, Failure> {
        let ((before, now), wish) = (self.now(id)?, change.profile);
        let mut report =
            ProfileReport { now, then: None, refusals: Vec::new(), done: false, held: Vec::new() };
        let tables: Vec<Table> = match change.rule {
            Some(rule) => rule.tables_of(rule.profile).collect(),
            None => {
                wish.profile.map(Table::from).or_else(|| self.inherited(id)).into_iter().collect()
            }
        };
        let mut added = Vec::new();
        if wish.profile.is_some() {
            let planner = Planner::new(self.map, self.devices);
            report
                .refusals
                .extend(self.unusable_for_small(tables[0]).filter(|_| id == BucketId::SMALL));
            for &table in &tables {
                report.refusals.extend(self.too_many(id, table));
                if planner.possible_survival(table).is_none() {
                    report.refusals.push(self.too_few_disks(table));
                }
            }
            let opened = change.rule.map_or_else(|| tables.clone(), |rule| rule.tables().collect());
            added = planner.groups_for(&opened, &Settings::default());
        }
        let after = Cluster { map: &with_groups(self.map, &tables, &added), ..self };
        if report.refusals.is_empty() {
            report.then = after.redundancy(&tables, wish.profile.is_some());
            report.refusals.extend(tables.iter().filter_map(|&it| after.holds_up_rebuilds(it)));
        }
        if let Some(then) = report.then
            && (then.disks < now.disks || then.nodes < now.nodes || then.zones < now.zones)
            && !wish.accept
        {
            report.refusals.push(format!(
                "{} is weaker than the current profile {before}: its shards tolerate {}/{}/{} failed disks/nodes/zones instead of {}/{}/{}; pass --accept to use it anyway",
                tables[0], then.disks, then.nodes, then.zones, now.disks, now.nodes, now.zones
            ));
        }
        Ok(Evaluation { report, tables: (before, tables), added })
    }

    /// Refuses a table that cannot survive one disk or node failure if the cluster's default can.
    ///
    /// A disk is never declared dead while data depends on it (`moves`), so such a bucket would block
    /// the rebuild of all other buckets. `--accept` therefore does not override this (L1).
    fn holds_up_rebuilds(self, table: Table) -> Option<String> {
        let cluster = self.redundancy(&[self.map.wide?.into()], false)?;
        let then = self.redundancy(&[table], true)?;
        let domain = match (then.disks, then.nodes) {
            (0, _) if cluster.disks > 0 => "disk",
            (_, 0) if cluster.nodes > 0 => "node",
            _ => return None,
        };
        let spread = table.device.filter(|_| domain == "node");
        let spread = spread.map(|class| format!(", or add {class} disks to more nodes"));
        Some(format!(
            "{table} does not survive the loss of a {domain}, unlike the cluster default {}, so a failed {domain} would block automatic rebuilds for all buckets; choose more parity shards{}",
            cluster.profile,
            spread.unwrap_or_default()
        ))
    }

    /// The rule for small extents applies only where it does not lower their parity.
    fn unusable_for_small(self, table: Table) -> Option<String> {
        let open = self.map.groups.values().filter(|group| group.open);
        let small =
            open.map(|group| group.profile).filter(|&it| self.map.is_for_small(it)).max()?;
        (table.profile.parity < small.parity).then(|| {
            format!(
                "small objects are stored as {small}, and {table} has less parity; choose {small}"
            )
        })
    }

    fn too_few_disks(self, table: Table) -> String {
        let healthy = self.map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
        let disks = healthy.filter(|disk| self.devices.is_in(disk.id, table.device)).count();
        let (width, advice) = (table.profile.width(), "add disks or choose fewer shards");
        match table.device {
            None => format!("{table} needs {width} disks, but only {disks} are healthy; {advice}"),
            Some(class) => format!(
                "{table} needs {width} disks, but only {disks} healthy ones have the class {class}; {advice}, or set classes with `ashlar disk class`"
            ),
        }
    }

    fn too_many(self, id: BucketId, table: Table) -> Option<String> {
        let profiles = self.map.profiles.iter().filter(|(other, _)| **other != id);
        let rules = self.policy.rules.iter().filter(|(other, _)| **other != id);
        let mut used: BTreeSet<Table> = profiles.map(|(_, &profile)| profile.into()).collect();
        used.extend(rules.flat_map(|(_, rule)| rule.tables_of(rule.profile)));
        let default = self.map.wide.map(Table::from);
        used.retain(|&other| other.device == table.device && Some(other) != default);
        let is_one_more = Some(table) != default && !used.contains(&table);
        (is_one_more && used.len() >= PROFILES_MAX).then(|| {
            let used: Vec<String> = used.iter().map(ToString::to_string).collect();
            format!(
                "the limit of {} distinct bucket profiles is reached; choose one of {}",
                used.len(),
                used.join(", ")
            )
        })
    }
}

/// The map as the root would change it: adds the groups and reopens the closed ones of `tables`.
pub(super) fn with_groups(
    map: &ClusterMap,
    tables: &[Table],
    added: &[PlacementGroup],
) -> ClusterMap {
    let mut map = map.clone();
    map.groups.extend(added.iter().map(|group| (group.id, group.clone())));
    let groups = map.groups.values_mut().filter(|group| tables.contains(&group.table()));
    groups.for_each(|group| group.open = true);
    map
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::two_disk_nodes;
    use ashlar_placement::extend;
    use ashlar_types::Profile;
    use ashlar_types::devices::DeviceClass;

    const BUCKET: BucketId = BucketId(7);
    const WIDE: Profile = Profile { data: 8, parity: 3 };

    /// Nodes of two disks each, and the groups of the cluster.
    fn cluster(zones: &[&str]) -> ClusterMap {
        let mut map = two_disk_nodes(zones);
        let diff = extend(&map, &Settings::default()).expect("there are disks");
        map.wide = diff.wide;
        map.groups = diff.added.into_iter().map(|group| (group.id, group)).collect();
        map
    }

    fn asked(map: &ClusterMap, profile: Option<Profile>, accept: bool) -> Evaluation {
        let (policy, devices) = Default::default();
        let change = Change { profile: ProfileWish { profile, dry_run: true, accept }, rule: None };
        Cluster { map, policy: &policy, devices: &devices }
            .evaluate(BUCKET, change)
            .expect("there are disks")
    }

    fn survives(redundancy: Redundancy) -> [u64; 3] {
        [redundancy.disks, redundancy.nodes, redundancy.zones]
    }

    #[test]
    fn d6_what_survives_no_zone_is_said_and_has_to_be_accepted() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let Evaluation { report, added, .. } = asked(&map, Some(WIDE), false);
        assert_eq!(survives(report.now), [2, 2, 1]);
        // Eleven slots on six nodes: five nodes get two slots, and two zones get four.
        assert_eq!(survives(report.then.expect("there are twelve disks")), [3, 1, 0]);
        assert!(report.refusals[0].contains("--accept"), "{:?}", report.refusals);
        assert!(!added.is_empty());
        assert_eq!(asked(&map, Some(WIDE), true).report.refusals, Vec::<String>::new());
        let copies = asked(&map, Some(Profile { data: 1, parity: 3 }), false).report;
        assert_eq!(copies.refusals, Vec::<String>::new(), "it survives more");
    }

    #[test]
    fn a_profile_without_enough_disks_is_refused_whatever_is_accepted() {
        let map = cluster(&["a", "b", "c"]);
        let report = asked(&map, Some(WIDE), true).report;
        assert_eq!(report.then, None);
        let expected =
            "8+3 needs 11 disks, but only 6 are healthy; add disks or choose fewer shards";
        assert_eq!(report.refusals, [expected]);
    }

    #[test]
    fn l1_a_profile_that_would_keep_lost_disks_from_being_rebuilt_is_refused_whatever_is_accepted()
    {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let refusals = |data, parity| {
            asked(&map, Some(Profile { data, parity }), true).report.refusals.join("; ")
        };
        assert!(refusals(1, 0).contains("the loss of a disk"), "{}", refusals(1, 0));
        // Nine slots on six nodes, so some nodes get two.
        assert!(refusals(8, 1).contains("the loss of a node"), "{}", refusals(8, 1));
        assert_eq!((refusals(4, 1), refusals(8, 3)), (String::new(), String::new()));
        // A single-node cluster cannot survive a node failure under any profile.
        let alone = cluster(&["a"]);
        assert!(asked(&alone, Some(Profile::RS_1_0), true).report.refusals[0].contains("a disk"));
        assert_eq!(
            asked(&alone, Some(Profile::RS_1_1), true).report.refusals,
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_class_without_enough_disks_or_nodes_is_refused_with_the_reason() {
        let map = cluster(&["a"; 6]);
        let refusals = |ssds: usize, profile| {
            let classes = map.disks.keys().take(ssds).map(|&disk| (disk, DeviceClass::Ssd));
            let devices = Devices::default().with_classes(classes.collect());
            let change =
                Change::to_rule(DeviceRule::new(profile, DeviceClass::Ssd, None), true, true);
            let cluster =
                Cluster { map: &map, policy: &StoragePolicy::default(), devices: &devices };
            cluster.evaluate(BUCKET, change).unwrap().report.refusals.join("; ")
        };
        assert!(refusals(4, Profile::RS_4_2).starts_with("4+2 on ssd needs 6 disks, but only 4 "));
        assert!(
            refusals(2, Profile::RS_1_1).contains("on ssd does not survive the loss of a node")
        );
        assert_eq!(refusals(6, Profile::RS_4_2), "");
    }

    #[test]
    fn buckets_share_a_few_profiles() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        for data in 1..=4 {
            map.profiles.insert(BucketId(data.into()), Profile { data, parity: 1 });
        }
        let refusals = |data| asked(&map, Some(Profile { data, parity: 1 }), true).report.refusals;
        assert_eq!(refusals(3), Vec::<String>::new());
        assert_eq!(
            refusals(5),
            [
                "the limit of 4 distinct bucket profiles is reached; choose one of 1+1, 2+1, 3+1, 4+1"
            ]
        );
        assert_eq!(asked(&map, None, true).report.refusals, Vec::<String>::new());
    }
}

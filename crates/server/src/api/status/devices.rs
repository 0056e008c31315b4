//! Adds the state of each device class to the status.

use super::{capacity, tolerance};
use crate::api::all_nodes::ask_metadata_nodes;
use crate::api::services::Services;
use ashlar_api::devices::DeviceClassStatus;
use ashlar_api::status::{Capacity, Health, Problem, Status};
use ashlar_api::topology::DiskInfo;
use ashlar_api::{Empty, Operation, Scope, action};
use ashlar_control::data::audit::Assessment;
use ashlar_types::devices::DeviceClass;
use ashlar_types::storage_policy::{DeviceRule, StoragePolicy};
use ashlar_types::{BucketId, ClusterMap, PlacementGroup, Profile};
use std::collections::{BTreeMap, BTreeSet};

/// A class is reported as full below this fraction (1/n) of free space.
const FULL_BELOW_PART: u64 = 20;
/// Corresponds to [`ashlar_client::Client::is_nearly_full`].
const FILLING_BELOW_PART: u64 = 5;

pub(super) const FORECAST: Operation<Empty, BTreeMap<String, u64>> = Operation::get(
    "/devices/forecast",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report the seconds until each device class is full, if the node that receives the request leads the root range",
);

/// Also adds their problems to `status`, and applies a rule for `STANDARD` to its profile and usable space.
pub(super) fn classes(
    status: &mut Status,
    map: &ClusterMap,
    policy: &StoragePolicy,
    assessment: Option<&Assessment>,
) -> Vec<DeviceClassStatus> {
    let mut present: BTreeSet<DeviceClass> = policy.disks.values().copied().collect();
    if policy.rules.is_empty() && present.len() < 2 {
        return Vec::new();
    }
    present.extend(policy.rules.values().map(|rule| rule.device));
    present.extend(policy.rules.values().filter_map(|rule| rule.spill_to));
    // If some data is unreadable, it is not known in which class.
    let is_readable = status.tolerance.as_ref().is_some_and(|it| it.disks >= 0);
    let (mut all, mut states) = (Vec::new(), BTreeMap::new());
    let disks_of = |class| {
        let ids = policy.disks.iter().filter(|(_, of)| **of == class);
        let ids: BTreeSet<String> = ids.map(|(disk, _)| disk.to_string()).collect();
        Vec::from_iter(status.disks.iter().filter(|it| ids.contains(&it.disk)).cloned())
    };
    let members = BTreeMap::from_iter(present.iter().map(|&class| (class, disks_of(class))));
    let working = |class| {
        members[&class].iter().filter(|it| it.free_bytes.is_some() && it.state != "dead").count()
    };
    for class in present {
        let disks = &members[&class];
        if let Some(rule) = policy.rules.get(&BucketId::DEFAULT).filter(|it| it.device == class) {
            status.profile = Some(rule.profile.to_string());
            status.capacity.usable_free_bytes =
                class_capacity(disks, Some(rule.profile)).usable_free_bytes;
        }
        let mut rules = policy.rules.values().filter(|rule| rule.device == class);
        let profile = rules.clone().map(|rule| rule.profile).max_by_key(|it| (it.width(), it.data));
        let assessed = assessment.and_then(|it| it.device_classes.get(&class));
        let mut one = DeviceClassStatus::default();
        (one.device, one.disks) = (class.to_string(), disks.len());
        one.capacity = class_capacity(disks, profile.or(map.wide));
        one.tolerance = assessed
            .map(|(margins, _)| tolerance(*margins))
            .filter(|it| is_readable || it.disks < 0);
        let is_writable = assessed.is_none_or(|(_, is_writable)| *is_writable);
        let mut state = State::of(&one.capacity, is_writable);
        if rules.any(|rule| spills_for_lack_of_disks(rule, working)) {
            state = state.max(State::Narrow);
        }
        states.insert(class, state);
        all.push(one);
    }
    let problems = states.keys().filter_map(|&class| problem(policy, &states, class));
    for problem in problems.chain(misplaced_slots(map, policy)) {
        let at = status.problems.partition_point(|other| other.severity >= problem.severity);
        status.problems.insert(at, problem);
    }
    all
}

/// A class can have fewer working disks than the profile has shards, which does not lower the storage factor.
fn class_capacity(disks: &[DiskInfo], profile: Option<Profile>) -> Capacity {
    let mut all = capacity(disks, profile);
    if let Some(Profile { data, parity }) = profile {
        let most = all.raw_free_bytes / u64::from(data + parity) * u64::from(data);
        all.usable_free_bytes = all.usable_free_bytes.min(most);
    }
    all
}

fn spills_for_lack_of_disks(rule: &DeviceRule, working: impl Fn(DeviceClass) -> usize) -> bool {
    let is_enough = |class| working(class) >= usize::from(rule.profile.acks_min());
    !is_enough(rule.device) && rule.spill_to.is_some_and(is_enough)
}

/// How well a class takes writes, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Usable,
    /// Re-encoding uses the spill class instead.
    Filling,
    /// It has enough working disks for copies, but not for the profile of a rule that spills.
    Narrow,
    Full,
    Failed,
}

impl State {
    fn of(Capacity { raw_bytes, raw_free_bytes, .. }: &Capacity, is_writable: bool) -> Self {
        match *raw_free_bytes {
            free if free < raw_bytes / FULL_BELOW_PART => Self::Full,
            _ if !is_writable => Self::Failed,
            free if free < raw_bytes / FILLING_BELOW_PART => Self::Filling,
            _ => Self::Usable,
        }
    }
}

fn problem(
    policy: &StoragePolicy,
    states: &BTreeMap<DeviceClass, State>,
    class: DeviceClass,
) -> Option<Problem> {
    let (state, rules) = (states[&class], policy.rules.values().filter(|it| it.device == class));
    let spills = rules.map(|rule| rule.spill_to.filter(|other| states[other] < State::Full));
    let spills: BTreeSet<Option<DeviceClass>> = spills.collect();
    let spill = spills.iter().flatten().next();
    let more_space = || format!("add {class} disks, or delete objects");
    let more_disks = || "bring them back or replace them (see `ashlar disk ls`)".to_owned();
    let (condition, failure, remedy) = match state {
        State::Filling => {
            let summary = format!(
                "device class {class} has less than 20% free space, so re-encoded data spills to {}",
                spill?
            );
            return Some(Problem { severity: Health::Healthy, summary, remedy: more_space() });
        }
        State::Narrow => {
            let summary = format!(
                "device class {class} has too few working disks for its profile, so new data spills to {}",
                spill?
            );
            return Some(Problem { severity: Health::Degraded, summary, remedy: more_disks() });
        }
        State::Full if !spills.is_empty() => {
            ("is full or nearly full", "fail once it is full", more_space())
        }
        State::Failed if !spills.is_empty() => ("has too few working disks", "fail", more_disks()),
        State::Usable | State::Full | State::Failed => return None,
    };
    let mut effects = Vec::from_iter(spill.map(|other| format!("new data spills to {other}")));
    effects.extend(spills.contains(&None).then(|| format!("writes that cannot spill {failure}")));
    let summary = format!("device class {class} {condition}, so {}", effects.join(", and "));
    let is_failing = state == State::Failed && spills.contains(&None);
    Some(Problem {
        severity: if is_failing { Health::Critical } else { Health::Degraded },
        summary,
        remedy,
    })
}

fn misplaced_slots(map: &ClusterMap, policy: &StoragePolicy) -> Option<Problem> {
    let is_misplaced = |group: &&PlacementGroup| {
        let mut classes = group.homes.iter().filter_map(|disk| policy.disks.get(disk));
        group.id.device().is_some_and(|own| classes.any(|&class| class != own))
    };
    let groups = map.groups.values().filter(is_misplaced).count();
    (groups > 0).then(|| Problem {
        severity: Health::Healthy,
        summary: format!("{groups} placement groups still use a disk whose class has changed"),
        remedy: "they move by themselves if the other disks of their class have space; see `ashlar job ls`".to_owned(),
    })
}

/// Asks the root leader for the times until full.
pub(super) async fn add_forecast(services: &Services, classes: &mut [DeviceClassStatus]) {
    if classes.is_empty() {
        return;
    }
    let replies = ask_metadata_nodes(services, &services.client.map(), &FORECAST, &Empty {}).await;
    for class in classes {
        class.seconds_until_full = replies.iter().find_map(|it| it.get(&class.device).copied());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DeviceClass::{Hdd, Ssd};

    #[test]
    fn a_rule_spills_only_to_a_class_with_enough_disks() {
        let spills = [(Some(Hdd), 5, 6), (Some(Hdd), 4, 5), (Some(Hdd), 4, 4), (None, 4, 6)].map(
            |(to, ssds, hdds)| {
                let working = |class| if class == Ssd { ssds } else { hdds };
                spills_for_lack_of_disks(&DeviceRule::new(Profile::RS_4_2, Ssd, to), working)
            },
        );
        assert_eq!(spills, [false, true, false, false]);
    }

    #[test]
    fn few_disks_do_not_lower_the_storage_factor() {
        let disk = serde_json::json!({
            "disk": "d", "node": "n", "zone": "z", "state": "healthy", "capacity_bytes": 900, "free_bytes": 600,
            "slots": 0, "leaving": 0, "arriving": 0,
        });
        let disks = vec![serde_json::from_value(disk).unwrap(); 3];
        assert_eq!(class_capacity(&disks, Some(Profile::RS_4_2)).usable_free_bytes, 1200);
    }
}

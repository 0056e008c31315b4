//! Shows and changes a bucket's erasure profile (`docs/adr/0030`).
//!
//! A change is evaluated against the current disks, nodes and zones. One that lowers the fault
//! tolerance is refused unless the operator accepts it explicitly. The command that sets the
//! profile also creates its placement groups. Range leaders then re-encode the existing data
//! (`recode`).

mod held;

pub use held::HeldAs;

use crate::data::audit::{Liveness, Margins};
use crate::ranges::await_root_version;
use ashlar_client::{Client, Failure};
use ashlar_placement::{Settings, Survived, groups_for, survived};
use ashlar_types::{
    BUCKET_PROFILES_APPLY_VERSION, Bucket, BucketId, BucketName, ClusterMap, DiskState,
    PlacementGroup, Profile, RootOp, RootRefusal, SETTINGS_VERSIONS, Versioned,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The most distinct profiles besides the cluster's default. Each needs a full table of groups,
/// which every node keeps in memory and every move plan must consider.
const PROFILES_MAX: usize = 4;
/// Moving slots change the map constantly, and each change invalidates a plan.
const ATTEMPTS: u32 = 50;
/// How long this node waits for the new map before it notifies the others.
const MAP_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to show or change a bucket's profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskProfile {
    /// The bucket.
    pub bucket: BucketName,
    /// The change. `None` only counts the bucket's data by profile.
    pub wish: Option<ProfileWish>,
}

/// A requested change of profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileWish {
    /// The new profile. `None` selects the cluster's default.
    pub profile: Option<Profile>,
    /// Reports the effect without making the change.
    pub dry_run: bool,
    /// Permits a lower fault tolerance than the current one.
    pub accept: bool,
}

/// How many further failures a bucket tolerates under a profile. In a [`ProfileReport`] the figures include the metadata, and
/// count only nodes and disks that are online.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    /// The profile.
    pub profile: Profile,
    /// Whether the profile was set for this bucket, as opposed to the cluster's default.
    pub own: bool,
    /// Tolerated disk failures.
    pub disks: u64,
    /// Tolerated node failures.
    pub nodes: u64,
    /// Tolerated zone failures.
    pub zones: u64,
}

impl Redundancy {
    fn with(self, margins: Margins) -> Self {
        let [disks, nodes, zones] = [margins.disk, margins.node, margins.zone]
            .map(|count| u64::try_from(count).unwrap_or(0));
        Self { disks, nodes, zones, ..self }
    }
}

/// The reply to an [`AskProfile`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileReport {
    /// The redundancy before the request.
    pub now: Redundancy,
    /// The redundancy after the change. `None` if none was requested or the profile cannot be
    /// placed.
    pub then: Option<Redundancy>,
    /// The reasons for refusing the change. Empty if it is allowed.
    pub refusals: Vec<String>,
    /// Whether the change was made.
    pub done: bool,
    /// The bucket's data by profile. Empty if a change was requested.
    pub held: Vec<HeldAs>,
}

impl Versioned for AskProfile {
    const NAME: &'static str = "request for a profile";
    const VERSION: u8 = 1;
}

impl Versioned for ProfileReport {
    const NAME: &'static str = "report of a profile";
    const VERSION: u8 = 1;
}

/// Reports a bucket's profile, or changes it as requested.
pub async fn ask(client: &Client, asked: &AskProfile) -> Result<ProfileReport, Failure> {
    let bucket = client.bucket_now(&asked.bucket).await?;
    let bucket = bucket.ok_or(Failure::Root(RootRefusal::NoSuchBucket))?;
    match asked.wish {
        Some(wish) => set(client, Some(&bucket.name), bucket.row.bucket, wish).await,
        None => look(client, &bucket).await,
    }
}

async fn look(client: &Client, bucket: &Bucket) -> Result<ProfileReport, Failure> {
    let map = client.map_now().await?;
    let now = now(&map, bucket.row.bucket)?;
    let held = held::count(client, &map, bucket.row.bucket).await?;
    let liveness = Liveness::observe(client, &map).await?;
    // data that awaits re-encoding is only as safe as its old profile
    let profiles = held.iter().map(|held| held.profile).chain([now.profile]);
    let groups = profiles.flat_map(|profile| groups_in_use(&map, profile));
    let now = now.with(liveness.bucket(bucket.row.bucket, groups));
    Ok(ProfileReport { now, then: None, refusals: Vec::new(), done: false, held })
}

/// Sets the profile of a storage class (see [`BucketId::of_class`]), with the same checks as for a bucket.
pub async fn set_class(
    client: &Client,
    class: BucketId,
    wish: ProfileWish,
) -> Result<ProfileReport, Failure> {
    client.await_versions(SETTINGS_VERSIONS).await?;
    set(client, None, class, wish).await
}

/// `name` is `None` for a storage class.
async fn set(
    client: &Client,
    name: Option<&BucketName>,
    id: BucketId,
    wish: ProfileWish,
) -> Result<ProfileReport, Failure> {
    let used = await_root_version(client, BUCKET_PROFILES_APPLY_VERSION).await?;
    // outside the loop: probing an offline node takes seconds, in which a plan would go stale
    let probed = client.map_now().await?;
    let liveness = Liveness::observe(client, &probed).await?;
    let effective = |map: &ClusterMap, shards: Redundancy| {
        shards.with(liveness.bucket(id, groups_in_use(map, shards.profile)))
    };
    for _ in 0..ATTEMPTS {
        let map = client.map_now().await?;
        let Evaluation { mut report, added } = evaluate(&map, id, wish)?;
        report.now = effective(&map, report.now);
        report.then =
            report.then.map(|then| effective(&with_groups(&map, then.profile, &added), then));
        if used < BUCKET_PROFILES_APPLY_VERSION {
            let old = "some nodes do not support bucket profiles; upgrade them first (see `ashlar meta versions`)";
            report.refusals.push(old.to_owned());
        }
        if wish.dry_run || !report.refusals.is_empty() {
            return Ok(report);
        }
        let (profile, base) = (wish.profile, map.epoch);
        let set = match name.cloned() {
            Some(name) => RootOp::SetProfile { name, bucket: id, profile, base, added },
            None => RootOp::SetClassProfile { class: id, profile, base, added },
        };
        match client.root(set).await {
            Ok(_) => {
                // Data nodes are notified at once. The others poll the map within a second.
                client.map_after(map.epoch, MAP_TIMEOUT).await;
                client.tell_epoch().await;
                return Ok(ProfileReport { done: true, ..report });
            }
            Err(Failure::Root(RootRefusal::StaleMap { .. })) => {}
            Err(failure) => return Err(failure),
        }
    }
    let reason = "the cluster map keeps changing; retry when fewer slots are moving".to_owned();
    Err(Failure::Unavailable { reason })
}

/// The open groups of a profile, or the closed ones if the profile is no longer written.
fn groups_in_use(map: &ClusterMap, profile: Profile) -> impl Iterator<Item = &PlacementGroup> {
    let is_written = map.groups_of(profile).any(|group| group.open);
    map.groups_of(profile).filter(move |group| group.open == is_written)
}

/// The verdict on a change, and the groups that it adds. It compares shard layouts alone, so that weak metadata or an outage
/// does not hide that the new profile is weaker.
#[derive(Debug)]
struct Evaluation {
    report: ProfileReport,
    added: Vec<PlacementGroup>,
}

fn now(map: &ClusterMap, bucket: BucketId) -> Result<Redundancy, Failure> {
    let own = map.profiles.get(&bucket).copied();
    let known = own.or(map.wide).and_then(|profile| redundancy(map, profile, own.is_some()));
    known.ok_or_else(|| Failure::Unavailable {
        reason: "the cluster has no placement groups yet; start a data node".to_owned(),
    })
}

fn redundancy(map: &ClusterMap, profile: Profile, own: bool) -> Option<Redundancy> {
    let Survived { disks, nodes, zones } = survived(map, profile)?;
    let [disks, nodes, zones] = [disks, nodes, zones].map(|count| count as u64);
    Some(Redundancy { profile, own, disks, nodes, zones })
}

fn evaluate(map: &ClusterMap, bucket: BucketId, wish: ProfileWish) -> Result<Evaluation, Failure> {
    let now = now(map, bucket)?;
    let mut report =
        ProfileReport { now, then: None, refusals: Vec::new(), done: false, held: Vec::new() };
    let mut added = Vec::new();
    let Some(profile) = wish.profile.or(map.wide) else {
        return Ok(Evaluation { report, added });
    };
    if wish.profile.is_some() {
        report.refusals.extend(too_many(map, bucket, profile));
        match groups_for(map, profile, &Settings::default()) {
            Some(groups) => added = groups,
            None => report.refusals.push(too_few_disks(map, profile)),
        }
    }
    let then = redundancy(&with_groups(map, profile, &added), profile, wish.profile.is_some());
    report.then = then.filter(|_| report.refusals.is_empty());
    report.refusals.extend(report.then.and_then(|then| holds_up_rebuilds(map, &then)));
    if let Some(then) = report.then
        && survives_less(&then, &now)
        && !wish.accept
    {
        report.refusals.push(format!(
            "{profile} is weaker than the current profile {}: its shards tolerate {}/{}/{} failed disks/nodes/zones instead of {}/{}/{}; pass --accept to use it anyway",
            now.profile, then.disks, then.nodes, then.zones, now.disks, now.nodes, now.zones
        ));
    }
    Ok(Evaluation { report, added })
}

/// The map as the root would change it: adds the groups and reopens the profile's closed ones.
fn with_groups(map: &ClusterMap, profile: Profile, added: &[PlacementGroup]) -> ClusterMap {
    let mut map = map.clone();
    map.groups.extend(added.iter().map(|group| (group.id, group.clone())));
    let groups = map.groups.values_mut().filter(|group| group.profile == profile);
    groups.for_each(|group| group.open = true);
    map
}

fn survives_less(then: &Redundancy, now: &Redundancy) -> bool {
    then.disks < now.disks || then.nodes < now.nodes || then.zones < now.zones
}

/// Refuses a profile that cannot survive one disk or node failure if the cluster's default can.
///
/// A disk is never declared dead while data depends on it (`moves`), so such a bucket would block
/// the rebuild of all other buckets. `--accept` therefore does not override this (L1).
fn holds_up_rebuilds(map: &ClusterMap, then: &Redundancy) -> Option<String> {
    let cluster = map.wide.and_then(|wide| redundancy(map, wide, false))?;
    let domain = match (then.disks, then.nodes) {
        (0, _) if cluster.disks > 0 => "disk",
        (_, 0) if cluster.nodes > 0 => "node",
        _ => return None,
    };
    let Redundancy { profile, .. } = then;
    Some(format!(
        "{profile} does not survive the loss of a {domain}, unlike the cluster default {}, so a failed {domain} would block automatic rebuilds for all buckets; choose more parity shards",
        cluster.profile
    ))
}

fn too_few_disks(map: &ClusterMap, profile: Profile) -> String {
    let is_home = |state: DiskState| state == DiskState::Healthy;
    let disks = map.disks.values().filter(|disk| is_home(disk.state)).count();
    format!(
        "{profile} needs {} disks, but only {disks} are healthy; add disks or choose fewer shards",
        profile.width()
    )
}

fn too_many(map: &ClusterMap, bucket: BucketId, profile: Profile) -> Option<String> {
    let others = map.profiles.iter().filter(|(other, _)| **other != bucket);
    let used: BTreeSet<Profile> =
        others.map(|(_, profile)| *profile).filter(|used| map.wide != Some(*used)).collect();
    let is_one_more = map.wide != Some(profile) && !used.contains(&profile);
    (is_one_more && used.len() >= PROFILES_MAX).then(|| {
        let used: Vec<String> = used.iter().map(ToString::to_string).collect();
        format!(
            "the limit of {} distinct bucket profiles is reached; choose one of {}",
            used.len(),
            used.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::two_disk_nodes;
    use ashlar_placement::extend;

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
        evaluate(map, BUCKET, ProfileWish { profile, dry_run: true, accept })
            .expect("there are disks")
    }

    fn survives(redundancy: Redundancy) -> [u64; 3] {
        [redundancy.disks, redundancy.nodes, redundancy.zones]
    }

    #[test]
    fn d6_what_survives_no_zone_is_said_and_has_to_be_accepted() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let Evaluation { report, added } = asked(&map, Some(WIDE), false);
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

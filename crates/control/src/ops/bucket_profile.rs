//! Shows and changes a bucket's erasure profile and device class (`docs/adr/0030`).
//!
//! A change is evaluated against the current disks, nodes and zones. One that lowers the fault
//! tolerance is refused unless the operator accepts it explicitly. The command that sets the
//! profile also creates its placement groups. Range leaders then re-encode the existing data
//! (`recode`).

mod evaluate;
mod held;

pub use held::HeldAs;

use crate::data::audit::{Liveness, Margins};
use crate::ranges::await_root_version;
use ashlar_client::{Client, Failure};
use ashlar_types::devices::Table;
use ashlar_types::storage_policy::{DeviceRule, PolicyOp};
use ashlar_types::{
    BUCKET_PROFILES_APPLY_VERSION, Bucket, BucketId, BucketName, ClusterMap, PlacementGroup,
    Profile, RootOp, RootRefusal, SETTINGS_VERSIONS, STORAGE_POLICY_VERSIONS, Versioned,
};
use evaluate::{Change, Cluster, Evaluation, with_groups};
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
        Some(profile) => {
            set(client, Some(&bucket.name), bucket.row.bucket, Change { profile, rule: None }).await
        }
        None => look(client, &bucket).await,
    }
}

async fn look(client: &Client, bucket: &Bucket) -> Result<ProfileReport, Failure> {
    let map = client.map_now().await?;
    let (policy, devices) = (client.storage_policy(), client.devices());
    let (table, now) =
        Cluster { map: &map, policy: &policy, devices: &devices }.now(bucket.row.bucket)?;
    let (held, tables) = held::count(client, &map, bucket.row.bucket).await?;
    let liveness = Liveness::observe(client, &map).await?;
    // data that awaits re-encoding is only as safe as its old profile
    let groups = tables.into_iter().chain([table]).flat_map(|table| groups_in_use(&map, table));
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
    set(client, None, class, Change { profile: wish, rule: None }).await
}

/// Sets the device rule of a bucket or a reserved id, with the same checks as for a profile.
pub async fn set_rule(
    client: &Client,
    id: BucketId,
    rule: DeviceRule,
    dry_run: bool,
    accept: bool,
) -> Result<ProfileReport, Failure> {
    client.await_versions(STORAGE_POLICY_VERSIONS).await?;
    set(client, None, id, Change::to_rule(rule, dry_run, accept)).await
}

/// `name` is needed only for the profile of a bucket.
async fn set(
    client: &Client,
    name: Option<&BucketName>,
    id: BucketId,
    change: Change,
) -> Result<ProfileReport, Failure> {
    let wish = change.profile;
    let used = await_root_version(client, BUCKET_PROFILES_APPLY_VERSION).await?;
    // outside the loop: probing an offline node takes seconds, in which a plan would go stale
    let probed = client.map_now().await?;
    let liveness = Liveness::observe(client, &probed).await?;
    let effective = |map: &ClusterMap, tables: &[Table], shards: Redundancy| {
        shards.with(liveness.bucket(id, tables.iter().flat_map(|&it| groups_in_use(map, it))))
    };
    for _ in 0..ATTEMPTS {
        let map = client.map_now().await?;
        let policy = client.storage_policy();
        let devices = change.rule.map(|_| client.devices()).unwrap_or_default();
        let Evaluation { mut report, tables: (before, after), added } =
            Cluster { map: &map, policy: &policy, devices: &devices }.evaluate(id, change)?;
        report.now = effective(&map, &[before], report.now);
        report.then =
            report.then.map(|then| effective(&with_groups(&map, &after, &added), &after, then));
        if used < BUCKET_PROFILES_APPLY_VERSION {
            let old = "some nodes do not support bucket profiles; upgrade them first (see `ashlar meta versions`)";
            report.refusals.push(old.to_owned());
        }
        if wish.dry_run || !report.refusals.is_empty() {
            return Ok(report);
        }
        let (profile, base) = (wish.profile, map.epoch);
        let set = match (change.rule, name.cloned()) {
            (Some(rule), _) => RootOp::Policy(PolicyOp::SetRule { id, rule, base, added }),
            (None, Some(name)) => RootOp::SetProfile { name, bucket: id, profile, base, added },
            (None, None) if id != BucketId::DEFAULT && id != BucketId::SMALL => {
                RootOp::SetClassProfile { class: id, profile, base, added }
            }
            (None, None) => RootOp::Policy(PolicyOp::RemoveRule(id)),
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

/// Removes the device rule of [`BucketId::DEFAULT`] or [`BucketId::SMALL`], with the same checks as for a profile.
pub async fn remove_rule(
    client: &Client,
    id: BucketId,
    dry_run: bool,
    accept: bool,
) -> Result<ProfileReport, Failure> {
    client.await_versions(STORAGE_POLICY_VERSIONS).await?;
    let profile = ProfileWish { profile: None, dry_run, accept };
    set(client, None, id, Change { profile, rule: None }).await
}

/// The open groups of a table, or the closed ones if it is no longer written.
fn groups_in_use(map: &ClusterMap, table: Table) -> impl Iterator<Item = &PlacementGroup> {
    let is_written = map.groups_in(table).any(|group| group.open);
    map.groups_in(table).filter(move |group| group.open == is_written)
}

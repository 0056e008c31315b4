//! Decides which value a restore gives each setting, and in which order.

use ashlar_auth::Auth;
use ashlar_client::{Client, Failure};
use ashlar_types::history::Point;
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::{Target, TargetName};
use ashlar_types::replication::Replication;
use ashlar_types::setting_history::{PastSetting, SettingId, SettingValue};
use ashlar_types::site::{SiteRole, is_shared_setting};
use ashlar_types::{Bucket, BucketName, BucketSetting, SettingKind, Versioning};
use std::collections::BTreeSet;

const UNKNOWN: &str = "the history does not have its value at that point";
const SECONDARY: &str = "this is the secondary site; restore the setting at the primary";
const LOCKED_VERSIONING: &str = "versioning stays enabled because the bucket has object lock";
const SUSPENDED: &str = "versioning cannot be turned off, only suspended";
const LOCK_STAYS: &str =
    "object lock cannot be disabled; only its default retention can be removed";

/// The plan for one setting.
pub(super) struct Step {
    pub(super) found: PastSetting,
    /// The value to write. It is written even if the root has it, because an interrupted restore may not have reached
    /// all ranges and gateways.
    pub(super) wanted: Option<SettingValue>,
    pub(super) limitation: Option<String>,
}

impl Step {
    fn new(found: PastSetting, has_lock: bool, is_secondary: bool) -> Self {
        let is_local = matches!(found.setting, SettingId::Stored(kind) if !is_shared_setting(kind));
        let (wanted, limitation) = match (found.setting, &found.past) {
            (_, None) => (None, Some(UNKNOWN)),
            _ if is_secondary && !is_local => (None, Some(SECONDARY)),
            (_, past) if found.difference().is_none() => (past.clone(), None),
            (SettingId::Versioning, _) if has_lock => (None, Some(LOCKED_VERSIONING)),
            (SettingId::Versioning, Some(SettingValue::Absent)) => {
                (Some(SettingValue::Versioning(Versioning::Suspended)), Some(SUSPENDED))
            }
            (SettingId::Stored(SettingKind::ObjectLock), Some(SettingValue::Absent)) => {
                (Some(SettingValue::Stored(BucketSetting::ObjectLock(None))), Some(LOCK_STAYS))
            }
            (_, past) => (past.clone(), None),
        };
        Self { found, wanted, limitation: limitation.map(str::to_owned) }
    }

    pub(super) fn is_for(&self, kind: SettingKind) -> bool {
        self.found.setting == SettingId::Stored(kind)
    }

    pub(super) fn changes_value(&self) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| self.found.current.change_to(wanted).is_some())
    }

    /// Settings that shrink make room in the account's quota for the others. The public access block is relaxed last.
    fn position(&self) -> (bool, bool) {
        let bytes = self.wanted.as_ref().map_or(0, SettingValue::charged_bytes);
        (self.is_for(SettingKind::PublicAccessBlock), bytes > self.found.current.charged_bytes())
    }
}

/// A step for each setting that may have changed since `point`, in the order of writing.
pub(super) async fn plan_steps(
    auth: &Auth,
    bucket: &Bucket,
    point: Point,
) -> Result<Vec<Step>, Failure> {
    let client = auth.client();
    let settings = client.past_settings(bucket, point).await?;
    let has_lock = client.bucket_setting(bucket, SettingKind::ObjectLock).await?.is_some();
    let is_secondary = is_secondary_site(client).await?;
    let mut steps = Vec::new();
    for found in settings {
        let mut step = Step::new(found, has_lock, is_secondary);
        if step.changes_value() {
            omit_missing(auth, account_of_owner(&bucket.owner), &mut step).await?;
        }
        steps.push(step);
    }
    steps.sort_by_cached_key(Step::position);
    Ok(steps)
}

pub(super) async fn is_secondary_site(client: &Client) -> Result<bool, Failure> {
    Ok(client.site().await?.is_some_and(|site| site.role == SiteRole::Secondary))
}

/// Leaves out the parts of the wanted value that name a target or a bucket that the account no longer has.
async fn omit_missing(auth: &Auth, account: &str, step: &mut Step) -> Result<(), Failure> {
    let Some(SettingValue::Stored(mut setting)) = step.wanted.clone() else { return Ok(()) };
    let buckets = missing_buckets(auth.client(), account, &setting).await?;
    if let BucketSetting::Inventory(all) = &mut setting {
        all.retain(|_, inventory| !buckets.contains(inventory.destination.as_str()));
    }
    let directory = auth.directory().await?;
    let find =
        |name: &str| directory.get::<Target>(&TargetName::new(account, name).to_string()).cloned();
    let targets = omit_missing_targets(&mut setting, &step.found.current, find);
    let buckets = buckets.iter().map(|name| format!("bucket {name:?}"));
    let missing: Vec<_> =
        buckets.chain(targets.iter().map(|name| format!("target {name:?}"))).collect();
    if !missing.is_empty() {
        let list = missing.join(", ");
        step.limitation =
            Some(format!("it names destinations that were deleted or replaced: {list}"));
        step.wanted = Some(match setting {
            BucketSetting::Logging(_) => SettingValue::Absent,
            rest => SettingValue::from(rest),
        });
    }
    Ok(())
}

async fn missing_buckets(
    client: &Client,
    account: &str,
    setting: &BucketSetting,
) -> Result<BTreeSet<String>, Failure> {
    let names: Vec<&BucketName> = match setting {
        BucketSetting::Logging(logging) => vec![&logging.bucket],
        BucketSetting::Inventory(all) => all.values().map(|it| &it.destination).collect(),
        _ => Vec::new(),
    };
    let mut missing = BTreeSet::new();
    for name in names {
        if client.bucket_now(name).await?.is_none_or(|it| account_of_owner(&it.owner) != account) {
            missing.insert(name.to_string());
        }
    }
    Ok(missing)
}

/// Returns the names of the missing targets.
fn omit_missing_targets(
    setting: &mut BucketSetting,
    current: &SettingValue,
    find: impl Fn(&str) -> Option<Target>,
) -> BTreeSet<String> {
    match setting {
        BucketSetting::Notifications(setting) => {
            let is_missing = |name: &str| find(name).is_none_or(|target| target.is_store());
            setting.rules.extract_if(.., |it| is_missing(&it.target)).map(|it| it.target).collect()
        }
        BucketSetting::Transforms(all) => {
            let mut missing: BTreeSet<String> = all.values().cloned().collect();
            missing.retain(|name| find(name).is_none_or(|target| target.kind != "webhook"));
            all.retain(|_, name| !missing.contains(name.as_str()));
            missing
        }
        BucketSetting::Replication(setting) => omit_missing_stores(setting, current, find),
        _ => BTreeSet::new(),
    }
}

/// Rules were authorised for one endpoint, so they are not linked to a target that has another. An existing link stays.
fn omit_missing_stores(
    setting: &mut Replication,
    current: &SettingValue,
    find: impl Fn(&str) -> Option<Target>,
) -> BTreeSet<String> {
    let linked = match current {
        SettingValue::Stored(BucketSetting::Replication(it)) => it.destinations.as_slice(),
        _ => &[],
    };
    let mut missing = BTreeSet::new();
    setting.destinations.retain_mut(|past| {
        if find(&past.target).is_some_and(|it| it.is_store() && it.endpoint == past.endpoint) {
            return true;
        }
        missing.insert(past.target.clone());
        let link = linked.iter().find(|it| it.target == past.target && it.bucket == past.bucket);
        let Some(link) = link else { return false };
        past.endpoint.clone_from(&link.endpoint);
        past.is_by_root &= link.is_by_root;
        true
    });
    setting.rules.retain(|rule| setting.destinations.iter().any(|it| rule.names(it)));
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::lock::{DefaultRetention, LockMode};
    use ashlar_types::replication::{Destination, Rule};

    fn added(setting: SettingId, current: SettingValue) -> PastSetting {
        PastSetting::new(setting, Some(SettingValue::Absent), current, None)
    }

    #[test]
    fn versioning_is_suspended_unless_a_lock_or_the_primary_prevents_it() {
        let found = added(SettingId::Versioning, SettingValue::Versioning(Versioning::On));
        for (has_lock, is_secondary, wanted, reason) in [
            (false, false, Some(SettingValue::Versioning(Versioning::Suspended)), SUSPENDED),
            (true, false, None, LOCKED_VERSIONING),
            (false, true, None, SECONDARY),
        ] {
            let step = Step::new(found.clone(), has_lock, is_secondary);
            assert_eq!((step.wanted, step.limitation.as_deref()), (wanted, Some(reason)));
        }
    }

    #[test]
    fn a_new_object_lock_loses_its_default_retention() {
        let default = DefaultRetention { mode: LockMode::Compliance, period: 99, in_years: true };
        let lock = |default| SettingValue::Stored(BucketSetting::ObjectLock(default));
        let found = added(SettingId::Stored(SettingKind::ObjectLock), lock(Some(default)));
        assert_eq!(Step::new(found, true, false).wanted, Some(lock(None)));
    }

    #[test]
    fn replication_is_not_restored_to_another_endpoint() {
        let mut setting = Replication::default();
        for name in ["same", "moved"] {
            let (mut rule, mut to) = (Rule::default(), Destination::default());
            (rule.target, to.target, to.endpoint) = (name.into(), name.into(), name.into());
            setting.rules.push(rule);
            setting.destinations.push(to);
        }
        let mut store = Target::default();
        (store.kind, store.endpoint) = (Target::STORE.into(), "same".into());
        let missing =
            omit_missing_stores(&mut setting, &SettingValue::Absent, |_| Some(store.clone()));
        assert_eq!(Vec::from_iter(missing), ["moved"]);
        assert_eq!(Vec::from_iter(setting.rules.iter().map(|it| it.target.as_str())), ["same"]);
    }
}

//! Compares a bucket's settings with a past state, and restores them. The caller authorises the request.
//!
//! See "Settings history" in `docs/internals/history.md`.

mod plan;
mod warnings;
mod write;

pub use warnings::restore_warnings;

use crate::notify::printable;
use crate::replicate::Replicator;
use ashlar_auth::Auth;
use ashlar_client::{Client, Failure, with_principal};
use ashlar_types::Bucket;
use ashlar_types::history::Point;
use ashlar_types::setting_history::{ChangeKind, RecordedChange, SettingValue};
use plan::{Step, plan_steps};
use write::Writer;

const NOT_AUTHORIZED: &str = "it changed after the request was authorised; repeat the restore";

/// A setting that differs from a past state, or whose past value is unknown. It contains neither value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedSetting {
    /// Its stable name, such as `lifecycle`.
    pub name: &'static str,
    /// What has happened to it since then.
    pub kind: ChangeKind,
    /// When and by whom it was last changed, if that was recorded.
    pub last_change: Option<RecordedChange>,
    /// Why it cannot be fully restored.
    pub limitation: Option<String>,
    /// Whether a restore would change it.
    pub is_restorable: bool,
    /// The action that an ordinary request needs for that change.
    pub action: &'static str,
}

/// What a restore did with one setting. It has its past value if there is neither an error nor a limitation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingOutcome {
    /// The setting before the restore.
    pub setting: ChangedSetting,
    /// Why the change failed, or is not known to be in effect. The restore can be repeated.
    pub error: Option<String>,
}

/// The settings that differ between `point` and now, or whose value at `point` is unknown.
pub async fn changed_settings(
    auth: &Auth,
    bucket: &Bucket,
    point: Point,
) -> Result<Vec<ChangedSetting>, Failure> {
    let steps = Box::pin(plan_steps(auth, bucket, point)).await?;
    Ok(steps.iter().filter(|step| step.found.difference().is_some()).map(describe).collect())
}

/// Restores the [`changed_settings`] as far as possible. It can be repeated. If it returns an error, it has changed nothing.
///
/// Without a `replicator`, restoring the replication setting fails. With `authorized`, so does any change that it lacks.
pub async fn restore_settings(
    auth: &Auth,
    replicator: Option<&Replicator>,
    bucket: &Bucket,
    point: Point,
    principal: &str,
    authorized: Option<&[ChangedSetting]>,
) -> Result<Vec<SettingOutcome>, Failure> {
    let mut steps = Box::pin(plan_steps(auth, bucket, point)).await?;
    let refusals: Vec<_> =
        steps.iter_mut().map(|step| refuse_unauthorized(step, authorized?)).collect();
    let writer = Writer { auth, replicator, bucket };
    let results = with_principal(principal, writer.run(&steps)).await;
    let mut outcomes = Vec::new();
    for ((step, result), refusal) in steps.iter().zip(results).zip(refusals) {
        let error = result.err().map(|error| printable(&format!("{error:#}"))).or(refusal);
        if error.is_some() || step.found.difference().is_some() {
            outcomes.push(SettingOutcome { setting: describe(step), error });
        }
    }
    Ok(outcomes)
}

/// The changes of settings that the history keeps, oldest first. They include the latest change of each setting.
pub async fn settings_log(
    client: &Client,
    bucket: &Bucket,
) -> Result<Vec<RecordedChange>, Failure> {
    client.setting_changes(bucket).await
}

/// Cancels a change that is not among `authorized`, and returns the reason. The step stays, so that public access stays blocked.
fn refuse_unauthorized(step: &mut Step, authorized: &[ChangedSetting]) -> Option<String> {
    let ChangedSetting { name, action, is_restorable, .. } = describe(step);
    if !is_restorable
        || authorized.iter().any(|it| it.is_restorable && it.name == name && it.action == action)
    {
        return None;
    }
    step.wanted = None;
    Some(NOT_AUTHORIZED.to_owned())
}

fn describe(step: &Step) -> ChangedSetting {
    let Step { found, wanted, limitation } = step;
    ChangedSetting {
        name: found.setting.name(),
        kind: found.difference().unwrap_or(ChangeKind::Changed),
        last_change: found.last_change.clone(),
        limitation: limitation.clone(),
        is_restorable: step.changes_value(),
        action: found.setting.action(*wanted == Some(SettingValue::Absent)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Versioning;
    use ashlar_types::setting_history::{PastSetting, SettingId};

    #[test]
    fn only_an_authorised_change_is_written() {
        let [past, current] = [Versioning::On, Versioning::Suspended].map(SettingValue::Versioning);
        let found = PastSetting::new(SettingId::Versioning, Some(past.clone()), current, None);
        let mut step = Step { found, wanted: Some(past), limitation: None };
        let same = describe(&step);
        let others = [
            ChangedSetting { name: "tags", ..same.clone() },
            ChangedSetting { action: "s3:Other", ..same.clone() },
            ChangedSetting { is_restorable: false, ..same.clone() },
        ];
        assert_eq!(refuse_unauthorized(&mut step, &[same]), None);
        assert_eq!(refuse_unauthorized(&mut step, &others).as_deref(), Some(NOT_AUTHORIZED));
        assert_eq!(step.wanted, None);
    }
}

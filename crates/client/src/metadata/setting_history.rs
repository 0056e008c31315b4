//! Adds the time and the caller to changes of bucket settings, and reads their history.

use crate::{Client, Failure};
use ashlar_types::history::Point;
use ashlar_types::setting_history::{PastSetting, RecordedChange, SettingId, SettingValue};
use ashlar_types::{
    ApplyVersions, Bucket, RootAnswer, RootOp, RootOutcome, RootQuery, SettingKind, UNDO_VERSIONS,
};

const VERSIONS: ApplyVersions = ApplyVersions { root: UNDO_VERSIONS.root, ..ApplyVersions::FIRST };

tokio::task_local! {
    static PRINCIPAL: String;
}

/// Runs `work` so that histories attribute its changes of bucket settings to this ARN. Spawned tasks do not inherit it.
pub fn with_principal<F: Future>(
    principal: &str,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    PRINCIPAL.scope(principal.to_owned(), Box::pin(work))
}

impl Client {
    /// The settings that may have changed since `point`. Until the cluster is upgraded, every past value is unknown.
    pub async fn past_settings(
        &self,
        bucket: &Bucket,
        point: Point,
    ) -> Result<Vec<PastSetting>, Failure> {
        if !self.0.uses_versions(VERSIONS).await? {
            let (_, rows) = self.bucket_settings_at(bucket).await?;
            let row = |kind: SettingKind| rows.iter().find(|row| row.kind() == kind).cloned();
            let unknown = |setting: SettingId| {
                let current = SettingValue::of(setting, bucket.row.versioning, row);
                PastSetting::new(setting, None, current, None)
            };
            return Ok(SettingId::recorded().map(unknown).collect());
        }
        let query = RootQuery::PastSettings(bucket.name.clone(), bucket.row.bucket, point);
        match self.root_query(query).await? {
            RootAnswer::PastSettings(found) => found.map_err(Failure::Root),
            _ => Err(Failure::other_answer("the past settings of a bucket")),
        }
    }

    /// The changes of settings that the bucket's history keeps, oldest first.
    pub async fn setting_changes(&self, bucket: &Bucket) -> Result<Vec<RecordedChange>, Failure> {
        if !self.0.uses_versions(VERSIONS).await? {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::SettingChanges(bucket.row.bucket)).await? {
            RootAnswer::SettingChanges(changes) => Ok(changes),
            _ => Err(Failure::other_answer("the changes of a bucket's settings")),
        }
    }

    /// Advances cluster time to at least `now_ms`. It also sends the root a time by which it was recording settings.
    pub async fn advance_time(&self, now_ms: u64) -> Result<(), Failure> {
        self.root_attributed(RootOp::AdvanceTime { now_ms }).await.map(drop)
    }

    /// Sends a command with the time and the caller, once the cluster supports that.
    pub(super) async fn root_attributed(&self, mut op: RootOp) -> Result<RootOutcome, Failure> {
        if self.0.uses_versions(VERSIONS).await? {
            let principal = PRINCIPAL.try_with(String::clone).unwrap_or_default();
            op = RootOp::Attributed { time_ms: self.write_time_ms(), principal, op: Box::new(op) };
        }
        self.0.root(op).await
    }
}

//! Finds the targets that notification rules name.

use super::Store;
use crate::cluster::Cluster;
use crate::failure::translate;
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::{Notifications, Rule, Target, TargetName};
use ashlar_types::{Bucket, BucketSetting};
use std::time::Duration;

const STARTUP_WAIT: Duration = Duration::from_secs(10);
const STARTUP_PAUSE: Duration = Duration::from_millis(100);

impl<C: Cluster> Store<C> {
    /// Waits for the targets that a starting node adds. Returns whether they are stored.
    async fn await_targets(&self) -> bool {
        let Some(auth) = self.auth.get() else { return true };
        let deadline = self.host.clock.now() + STARTUP_WAIT;
        while auth.is_adding_targets() && self.host.clock.now() < deadline {
            self.host.clock.sleep(STARTUP_PAUSE).await;
        }
        !auth.is_adding_targets()
    }

    /// Clients send all rules to change one, so a rule that is already stored keeps its meaning.
    pub(super) async fn resolve_rules(
        &self,
        bucket: &Bucket,
        setting: &mut Notifications,
    ) -> Result<(), Failure> {
        let code = if self.await_targets().await {
            Code::InvalidArgument
        } else {
            Code::ServiceUnavailable
        };
        let directory = match self.auth.get() {
            Some(auth) => auth.directory().await.map_err(translate)?,
            None => std::sync::Arc::default(),
        };
        let settings = self.cluster.bucket_settings(bucket).await.map_err(translate)?;
        let stored = settings.iter().find_map(|setting| match setting {
            BucketSetting::Notifications(stored) => Some(&stored.rules[..]),
            _ => None,
        });
        let kind_of = |name: &str| {
            let id = TargetName::new(account_of_owner(&bucket.owner), name).to_string();
            let target = directory.get::<Target>(&id).filter(|target| !target.is_store());
            target.map(|target| target.kind.clone())
        };
        for rule in &mut setting.rules {
            rule.target =
                target_of(rule, kind_of).map_err(|message| S3Error::new(code, message))?;
            let is_same = |old: &&Rule| Rule::clone(old).without_literal_match() == *rule;
            if let Some(old) = stored.unwrap_or_default().iter().find(is_same) {
                rule.clone_from(old);
            }
        }
        Ok(())
    }
}

/// In MinIO, targets of different types can share a name. Here all but one of them are called `NAME-TYPE`.
fn target_of(rule: &Rule, kind_of: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let name = &rule.target;
    let Some((_, kind)) = rule.arn.rsplit_once(':').filter(|_| rule.is_minio()) else {
        return kind_of(name).map(|_| name.clone()).ok_or_else(|| format!(
            "the bucket's account has no target {name:?} for notifications; see `ashlar target ls` and `ashlar target add`"
        ));
    };
    let names = [name.clone(), format!("{name}-{kind}")];
    names.iter().find(|name| kind_of(name).as_deref() == Some(kind)).cloned().ok_or_else(|| format!(
        "the bucket's account has no target {name:?} or {:?} of the kind {kind:?}; see `ashlar target ls` and `ashlar target add`",
        names[1]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minio_arn_names_only_a_target_of_its_type() {
        let kind_of = |name: &str| match name {
            "PRIMARY" | "PRIMARY-nats" => Some("webhook".to_owned()),
            "PRIMARY-kafka" => Some("kafka".to_owned()),
            _ => None,
        };
        let targets = ["webhook", "kafka", "nats", "mqtt", ""].map(|kind| {
            let mut rule = Rule::default();
            (rule.arn, rule.target) = (format!("arn:minio:sqs::PRIMARY:{kind}"), "PRIMARY".into());
            target_of(&rule, kind_of).unwrap_or_default()
        });
        assert_eq!(targets, ["PRIMARY", "PRIMARY-kafka", "", "", ""]);
    }
}

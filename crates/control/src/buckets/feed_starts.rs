//! Brings the ranges of a bucket in line with its change feed, notification and replication settings, after an interrupted request or a recovery.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_auth::Auth;
use ashlar_client::Failure;
use ashlar_types::feed::{FeedRequest, FeedStart};
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::{Rule, Target, TargetName};
use ashlar_types::{Bucket, BucketId, BucketSetting, RootRefusal, SettingKind};
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);
/// Between checks whether this node leads the root, so that a new leader starts soon.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const KINDS: [SettingKind; 3] =
    [SettingKind::ChangeFeed, SettingKind::Notifications, SettingKind::Replication];
/// A range leader may have decided to disable a feed just before it got its setting, so one check is not enough.
const CHECKS: u8 = 2;

/// The buckets to check. A new leader starts with all that have one of [`KINDS`].
#[derive(Default)]
pub(crate) struct Checks {
    cursor: u64,
    /// Each with the number of checks left.
    due: BTreeMap<BucketId, (Bucket, u8)>,
    /// The revisions that this leader has sent to all ranges of each due bucket.
    sent: BTreeMap<BucketId, Revisions>,
}

/// The revisions of a bucket's settings; 0 for one that it lacks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revisions {
    notifications: u64,
    replication: u64,
}

pub(crate) struct FeedStarts {
    pub(crate) auth: Auth,
}

impl Worker for FeedStarts {
    type State = Checks;
    const NAME: &'static str = "start change feeds";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(IDLE_INTERVAL)
    }

    async fn step(&mut self, checks: &mut Checks, _: Step) -> anyhow::Result<Next> {
        let Checks { cursor, due, sent } = checks;
        let changed = self.auth.client().changed_buckets_with(&KINDS, cursor).await?;
        due.extend(changed.into_iter().map(|bucket| (bucket.row.bucket, (bucket, CHECKS))));
        due.retain(|_, (bucket, left)| bucket.is_open() && *left > 0);
        sent.retain(|id, _| due.contains_key(id));
        for (id, (bucket, left)) in due {
            let earlier = sent.remove(id).unwrap_or_default();
            match Box::pin(self.start(bucket, earlier)).await {
                Ok(revisions) => {
                    sent.insert(*id, revisions);
                    *left -= 1;
                }
                // If the deletion is rolled back, that is another change.
                Err(Failure::Root(RootRefusal::NoSuchBucket | RootRefusal::BucketBusy)) => {
                    *left = 0;
                }
                Err(failure) => {
                    tracing::warn!(bucket = %bucket.name, %failure, "cannot verify that all ranges record the bucket's changes; retrying in a minute");
                }
            }
        }
        Ok(Next::After(INTERVAL))
    }
}

impl FeedStarts {
    fn log_mistakes(&self, bucket: &Bucket, rules: &[Rule]) {
        let directory = self.auth.last_known();
        for rule in rules {
            let id = TargetName::new(account_of_owner(&bucket.owner), &rule.target).to_string();
            if let Some(target) = directory.get::<Target>(&id)
                && let Some(problem) = mistake(rule, &target.kind)
            {
                tracing::warn!(bucket = %bucket.name, rule = ?rule.id, problem, "a stored notification rule needs to be corrected");
            }
        }
    }

    /// Returns the revisions that every range has then.
    async fn start(&self, bucket: &Bucket, mut sent: Revisions) -> Result<Revisions, Failure> {
        let (client, settings) = (self.auth.client(), self.auth.bucket_settings(bucket).await?);
        if settings.get(SettingKind::ChangeFeed).is_some() {
            // A read without a cursor sends a command only if some range is not recording.
            client.read_feed(bucket, &FeedRequest::new(FeedStart::Latest(Vec::new()))).await?;
        }
        if let Some(BucketSetting::Notifications(setting)) =
            settings.get(SettingKind::Notifications)
            && sent.notifications != setting.revision
        {
            client.subscribe(bucket, setting).await?;
            self.log_mistakes(bucket, &setting.rules);
            sent.notifications = setting.revision;
        }
        if let Some(BucketSetting::Replication(setting)) = settings.get(SettingKind::Replication)
            && sent.replication != setting.revision
        {
            client.configure_replication(bucket, setting).await?;
            sent.replication = setting.revision;
        }
        Ok(sent)
    }
}

/// Why a stored rule, whose target has this kind, would be refused as a new one.
fn mistake(rule: &Rule, kind: &str) -> Option<&'static str> {
    if rule.is_minio() {
        (rule.arn.rsplit(':').next() != Some(kind))
            .then_some("its events go to a target of another type than its ARN names")
    } else {
        (rule.prefix.contains('*') || rule.suffix.contains('*'))
            .then_some("with an S3 ARN, the * in its filter matches only that character")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_rule_with_a_wrong_type_or_a_literal_star_is_a_mistake() {
        for (arn, suffix, expected) in [
            ("arn:minio:sqs::t:kafka", "", true),
            ("arn:minio:sqs::t:webhook", "*.jpg", false),
            ("arn:aws:sqs:::t", "*.jpg", true),
            ("arn:aws:sqs:::t", ".jpg", false),
        ] {
            let mut rule = Rule::default();
            (rule.arn, rule.suffix) = (arn.into(), suffix.into());
            assert_eq!(mistake(&rule, "webhook").is_some(), expected, "{rule:?}");
        }
    }
}

//! The rights that the author of a replication rule needs.

use super::caller::Caller;
use super::decision::{ARN_PREFIX, explain};
use super::origin::Origin;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::storage::bucket::BucketState;
use ashlar_types::Attributes;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::Rule;

/// A rule reads objects and hands them to a target, so its author needs the right to do both.
pub fn authorize_rule(
    caller: &Caller,
    bucket: &BucketState,
    rule: &Rule,
    origin: &Origin,
    region: &str,
) -> S3Result<()> {
    let denied = |lacking: String| {
        let message = format!("access denied: replicating these objects needs {lacking}");
        Err(S3Error::new(Code::AccessDenied, message))
    };
    if caller.account.id != bucket.account() {
        return denied("a key of the account that owns the bucket".to_owned());
    }
    let target = TargetName::new(bucket.account(), &rule.target).arn(region);
    if !caller.allows("sqs:SendMessage", &target, origin) {
        return denied(format!("sqs:SendMessage on {target}"));
    }
    let prefix = rule.prefix.as_deref().unwrap_or_default();
    let (keys, arn) =
        (format!("{prefix}*"), format!("{ARN_PREFIX}{}/{prefix}", bucket.bucket.name));
    for action in ["s3:GetObject", "s3:GetObjectVersion"] {
        let decision =
            explain(caller, bucket, Some(&keys), &Attributes::default(), action, origin, &());
        if !decision.is_allowed() {
            return denied(format!("{action} on {arn}*"));
        }
        let own = caller.policies.iter().chain(&caller.session_policies).map(|policy| &**policy);
        let mut policies = own.chain(bucket.settings.policy());
        if !caller.is_root() && policies.any(|policy| policy.denies_some_under(action, &arn)) {
            return denied(format!(
                "the root user, because a policy denies {action} on a part of {arn}*"
            ));
        }
    }
    Ok(())
}

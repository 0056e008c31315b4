//! Decides an action for all objects under a prefix at once, for work that is not authorised object by object.

use super::caller::Caller;
use super::decision::{ARN_PREFIX, explain};
use super::origin::Origin;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::storage::bucket::BucketState;
use ashlar_policy::{Context, Policy};
use ashlar_types::Attributes;
use ashlar_types::notification::TargetName;

/// The lengths of the suffixes of sample keys. Patterns that end with `?` instead of `*` would each have to match one.
const SAMPLE_LENGTHS: [usize; 3] = [1, 2, 97];

/// Whether `allows` holds for keys under the prefix that no policy singles out.
pub(crate) fn allows_samples(prefix: &str, allows: impl Fn(&str) -> bool) -> bool {
    SAMPLE_LENGTHS.iter().all(|&length| allows(&[prefix, &"\u{1}".repeat(length)].concat()))
}

/// Whether a policy may refuse the action for some objects under the prefix, and allow it for others.
pub(crate) fn has_exceptions(
    caller: &Caller,
    bucket: &BucketState,
    action: &str,
    prefix: &str,
) -> bool {
    let arn = format!("{ARN_PREFIX}{}/{prefix}", bucket.bucket.name);
    let own = caller.policies.iter().chain(&caller.session_policies).map(|policy| &**policy);
    let is_selective =
        |it: &Policy| it.denies_some_under(action, &arn) || it.allows_with_exceptions(action);
    own.chain(bucket.settings.policy()).any(is_selective)
}

/// Requires that the caller belongs to the bucket's account, and may perform the action on every object under the prefix.
///
/// The account's root passes in any case, because it can replace the bucket policy.
pub(crate) fn require_under(
    caller: &Caller,
    bucket: &BucketState,
    action: &str,
    prefix: &str,
    origin: &Origin,
    keys: &dyn Context,
) -> S3Result<()> {
    let (name, object) = (&bucket.bucket.name, Attributes::default());
    let allows =
        |key: &str| explain(caller, bucket, Some(key), &object, action, origin, keys).is_allowed();
    if caller.account.id != bucket.account() {
        return denied(&format!("a key of the account that owns the bucket {name}"));
    }
    let is_unrestricted_root =
        caller.is_root() && caller.policies.is_empty() && caller.session_policies.is_empty();
    if is_unrestricted_root
        || (allows_samples(prefix, allows) && !has_exceptions(caller, bucket, action, prefix))
    {
        return Ok(());
    }
    denied(&format!("{action} on all of {ARN_PREFIX}{name}/{prefix}*, without exceptions"))
}

/// A transform hands any object of the bucket to a target, so its author needs the right to read them and to use the target.
pub fn authorize_transform(
    caller: &Caller,
    bucket: &BucketState,
    target: &str,
    origin: &Origin,
    region: &str,
) -> S3Result<()> {
    for action in ["s3:GetObject", "s3:GetObjectVersion"] {
        require_under(caller, bucket, action, "", origin, &())?;
    }
    let target = TargetName::new(bucket.account(), target).arn(region);
    match caller.allows("sqs:SendMessage", &target, origin) {
        true => Ok(()),
        false => denied(&format!("sqs:SendMessage on {target}")),
    }
}

fn denied(lacking: &str) -> S3Result<()> {
    Err(S3Error::new(Code::AccessDenied, format!("access denied: this setting needs {lacking}")))
}

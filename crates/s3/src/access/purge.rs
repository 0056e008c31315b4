//! Applies the caller's Denies on objects to a purge.

use super::caller::Caller;
use super::decision::ARN_PREFIX;
use super::origin::Origin;
use super::prefixes::allows_samples;
use crate::history::MANAGE;
use crate::protocol::error::{Code, S3Error, S3Result};
use ashlar_types::BucketName;
use ashlar_types::history::Selection;

/// Fails if the caller's own policies may deny erasing one of the selected keys. No `Allow` on the objects is needed.
///
/// The bucket policy is ignored: a stolen key must not be able to prevent the removal of its data.
pub fn authorize_purge(
    caller: &Caller,
    bucket: &BucketName,
    selection: &Selection,
    origin: &Origin,
) -> S3Result<()> {
    let is_prefix = matches!(selection, Selection::Prefix(_));
    for text in selection.texts() {
        let arn = format!("{ARN_PREFIX}{bucket}/{text}");
        for action in [MANAGE, "s3:DeleteObject", "s3:DeleteObjectVersion"] {
            let passes = |arn: &str| {
                !caller.decide(&caller.question(action, arn, origin)).is_explicit_deny()
            };
            let mut own = caller.policies.iter().chain(&caller.session_policies);
            let message = if !passes(&arn) || (is_prefix && !allows_samples(&arn, passes)) {
                format!("this key is denied {action} on {arn}{}", if is_prefix { "*" } else { "" })
            } else if is_prefix && own.any(|policy| policy.denies_some_under(action, &arn)) {
                format!(
                    "this key may be denied {action} on a part of {arn}*; purge a narrower prefix or single keys"
                )
            } else {
                continue;
            };
            return Err(S3Error::new(Code::AccessDenied, message));
        }
    }
    Ok(())
}

//! Authorises the reads and writes of a restore. It runs as a job, so they are decided once, for all selected keys.

use super::caller::Caller;
use super::decision::{ARN_PREFIX, explain};
use super::origin::Origin;
use super::prefixes::{allows_samples, has_exceptions};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::storage::bucket::BucketState;
use ashlar_policy::Policy;
use ashlar_types::Attributes;
use ashlar_types::history::{Destination, Selection};

/// Requires the S3 actions that a restore performs. `object` has the past attributes of a single selected key.
///
/// The bucket policy restricts only the reads of a copy: a stolen key must not be able to prevent a restore in place.
pub fn authorize_restore(
    caller: &Caller,
    bucket: &BucketState,
    selection: &Selection,
    object: &Attributes,
    destination: Option<&Destination>,
    origin: &Origin,
) -> S3Result<()> {
    let (Selection::Prefix(start) | Selection::Key(start)) = selection else {
        let mut keys = selection.texts().iter().cloned().map(Selection::Key);
        return keys.try_for_each(|key| {
            authorize_restore(caller, bucket, &key, object, destination, origin)
        });
    };
    let source = format!("{ARN_PREFIX}{}/{start}", bucket.bucket.name);
    let require_write = |action: &str, arn: &str| {
        let own = caller.policies.iter().chain(&caller.session_policies);
        let is_selective =
            |it: &Policy| it.denies_some_under(action, arn) || it.allows_with_exceptions(action);
        let has_exceptions = own.map(|it| &**it).any(is_selective);
        let allows = |rest: &str| caller.allows(action, &[arn, rest].concat(), origin);
        require(selection, action, arn, has_exceptions, allows)
    };
    let Some(Destination { name, prefix, .. }) = destination else {
        require_write("s3:PutObject", &source)?;
        return require_write("s3:DeleteObject", &source);
    };
    for action in ["s3:GetObject", "s3:GetObjectTagging"] {
        let allows = |rest: &str| {
            let key = [start, rest].concat();
            explain(caller, bucket, Some(&key), object, action, origin, &()).is_allowed()
        };
        require(selection, action, &source, has_exceptions(caller, bucket, action, start), allows)?;
    }
    require_write("s3:PutObject", &format!("{ARN_PREFIX}{name}/{prefix}{start}"))
}

/// `allows` gets the text that follows `arn`.
fn require(
    selection: &Selection,
    action: &str,
    arn: &str,
    has_exceptions: bool,
    allows: impl Fn(&str) -> bool,
) -> S3Result<()> {
    let message = match selection {
        Selection::Key(_) | Selection::Keys(_) if allows("") => return Ok(()),
        Selection::Key(_) | Selection::Keys(_) => format!("this key lacks {action} on {arn}"),
        Selection::Prefix(_) if !allows("") || !allows_samples("", &allows) => {
            format!("this key lacks {action} on {arn}*")
        }
        Selection::Prefix(_) if !has_exceptions => return Ok(()),
        Selection::Prefix(_) => format!(
            "this key may lack {action} on a part of {arn}*; restore a narrower prefix or single keys"
        ),
    };
    Err(S3Error::new(Code::AccessDenied, message))
}

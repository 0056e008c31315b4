//! Finds and authorises the past state that a request reads.

use super::authorizer::{Authorizer, Check};
use super::caller::Caller;
use super::origin::Origin;
use crate::history::{self, AT_HEADER, PastBucket};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::routing::Operation;
use crate::storage::Failure;
use crate::storage::bucket::BucketState;
use ashlar_types::BucketName;
use ashlar_types::history::History;

/// Only a wildcard matches this.
const UNKNOWN_ACTION: &str = "history:-";

/// Whether the caller may perform [`history::READ`], [`history::MANAGE`] or [`history::RESTORE`] on a bucket.
///
/// The bucket policy has no part in it, because a key with `s3:*` can replace that.
pub fn allows_history(
    caller: &Caller,
    bucket: &BucketState,
    action: &str,
    origin: &Origin,
) -> bool {
    if caller.is_anonymous() || caller.account.id != bucket.account() {
        return false;
    }
    let arn = format!("arn:aws:s3:::{}", bucket.bucket.name);
    match action {
        history::RESTORE => allows_restore(caller, &arn, origin),
        _ => caller.allows(action, &arn, origin),
    }
}

/// [`history::MANAGE`] decides unless a policy names [`history::RESTORE`], so that older policies keep their meaning.
fn allows_restore(caller: &Caller, arn: &str, origin: &Origin) -> bool {
    let restore = caller.decide(&caller.question(history::RESTORE, arn, origin));
    let mut own = caller.policies.iter().chain(&caller.session_policies);
    if restore.is_explicit_deny() && own.any(|policy| policy.lists_denial(history::RESTORE)) {
        return false;
    }
    caller.allows(history::MANAGE, arn, origin)
        || (restore.is_allowed() && !caller.allows(UNKNOWN_ACTION, arn, origin))
}

impl Authorizer {
    /// For a name that no bucket has: the caller's bucket whose past it names.
    pub(super) async fn find_recorded_bucket(
        &self,
        name: &BucketName,
    ) -> Result<BucketState, Failure> {
        let (name, _) = history::split_name(name).ok_or(Failure::NoSuchBucket)?;
        let bucket = self.storage.find_bucket(&name, false).await?;
        let state = BucketState::load(&*self.storage, bucket).await?;
        let is_own = state.account() == self.caller().account.id;
        if is_own && state.settings.history().is_some() {
            Ok(state)
        } else {
            Err(Failure::NoSuchBucket)
        }
    }

    /// Whether the request selects a past state, even one that has since been removed.
    pub(crate) fn reads_past(&self) -> bool {
        !matches!(self.past_bucket(), Ok(None))
    }

    /// The past state of the bucket in the URL, or else of the source of a copy.
    pub(super) fn past_bucket(&self) -> S3Result<Option<PastBucket>> {
        let (request, buckets) = (&self.request, self.buckets());
        let option = request.header(AT_HEADER)?.or_else(|| request.query.get(AT_HEADER));
        let Some((name, state)) = request.bucket.as_ref().zip(buckets.target.as_ref()) else {
            return option.map_or(Ok(None), |_| Err(read_only()));
        };
        let (name, state, when) = match (named_past(name, state), option) {
            (Some(_), Some(_)) => {
                let message =
                    format!("the bucket name already selects a past state; remove {AT_HEADER}");
                return Err(S3Error::new(Code::InvalidArgument, message));
            }
            (Some(when), None) | (None, Some(when)) if self.can_read_past() => (name, state, when),
            (Some(_), None) | (None, Some(_)) => return Err(read_only()),
            (None, None) => {
                let source = self.source.as_ref().map(|source| &source.place.bucket);
                let Some((name, state)) = source.zip(buckets.source.as_ref()) else {
                    return Ok(None);
                };
                let Some(when) = named_past(name, state) else { return Ok(None) };
                (name, state, when)
            }
        };
        if !allows_history(self.caller(), state, history::READ, &self.origin) {
            let (action, bucket) = (history::READ, Some(state));
            return Err(self.denial(&Check { action, bucket, key: None, ..self.on_target() }));
        }
        let none = History::default();
        // Not 404, which clients take to mean that an object or a folder is absent.
        let past =
            history::resolve(state.settings.history().unwrap_or(&none), when, self.origin.now_ms)
                .map_err(|message| S3Error::new(Code::InvalidArgument, message))?;
        Ok(Some(PastBucket { name: name.clone(), bucket: state.bucket.name.clone(), past }))
    }

    /// Clients read some settings of any bucket that they use. Those have no history.
    fn can_read_past(&self) -> bool {
        use Operation as Op;
        let is_supported = matches!(
            self.operation,
            Op::HeadBucket
                | Op::GetBucketLocation
                | Op::GetBucketVersioning
                | Op::GetBucketAcl
                | Op::GetBucketPolicyStatus
                | Op::GetBucketSetting(_)
                | Op::StoredSetting(..)
                | Op::ListObjects
                | Op::ListObjectsV2
                | Op::ListObjectVersions
                | Op::SearchObjects
                | Op::GetTransformedObject
                | Op::GetObject
                | Op::HeadObject
                | Op::GetObjectAttributes
                | Op::GetObjectAcl
                | Op::StoredAttribute(..)
        );
        is_supported && self.request.method.is_safe()
    }
}

/// The snapshot or time in `name`, if that is not the bucket's own name.
fn named_past<'n>(name: &'n BucketName, state: &BucketState) -> Option<&'n str> {
    (*name != state.bucket.name).then(|| history::split_name(name))?.map(|(_, when)| when)
}

fn read_only() -> S3Error {
    S3Error::new(Code::MethodNotAllowed, "a past state of a bucket can only be listed and read")
}

//! The policy status, and the checks of a new setting against the bucket's other settings.

use super::Handler;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document};
use crate::storage::failure::done;
use ashlar_policy::{Policy, mc};
use ashlar_types::access::{Acl, BucketPolicy, Grantee, Ownership};
use ashlar_types::{BucketSetting, SettingChange, SettingKind};
use http::header::USER_AGENT;

impl Handler<'_> {
    /// A bucket is public if its policy or an ACL in effect makes it so.
    pub(crate) fn policy_status(&self) -> S3Result<Answer> {
        let settings = &self.state()?.settings;
        if self.setting(SettingKind::Policy).is_none() && !settings.acls_enabled() {
            return Err(Code::NoSuchBucketPolicy.into());
        }
        let by_acl = settings.acl().is_some_and(Acl::is_public)
            && !settings.public_access_block().ignore_public_acls;
        let is_public = by_acl || settings.has_public_policy();
        Ok(document("PolicyStatus", |xml| xml.value("IsPublic", is_public)))
    }

    /// Checks a change against the bucket's other settings, and completes it.
    pub(crate) fn checked_change(&self, change: SettingChange) -> S3Result<SettingChange> {
        use SettingChange::{Delete, Put};
        let is_shared = |acl: &Acl| {
            acl.grants.iter().any(|(grantee, _)| *grantee != Grantee::Account(acl.owner.clone()))
        };
        Ok(match change {
            Put(BucketSetting::Policy(policy)) => Put(self.checked_policy(&policy.text)?),
            Put(BucketSetting::Ownership(Ownership::BucketOwnerEnforced))
                if self.state()?.settings.acl().is_some_and(is_shared) =>
            {
                return Err(Code::InvalidBucketAclWithObjectOwnership.into());
            }
            Put(BucketSetting::Lifecycle(parsed)) => {
                Put(BucketSetting::Lifecycle(self.new_lifecycle(parsed)?))
            }
            Put(BucketSetting::Notifications(ref setting)) => {
                crate::resources::notification::check_accounts(setting, self.state()?.account())?;
                change
            }
            Put(BucketSetting::Replication(setting)) => Put(self.checked_replication(setting)?),
            Delete(SettingKind::Ownership) => Put(BucketSetting::Ownership(Ownership::NoControls)),
            other => other,
        })
    }

    /// Converts a migrated policy for `mc anonymous`.
    pub(crate) fn shown_to_mc(&self, mut setting: BucketSetting) -> BucketSetting {
        if let BucketSetting::Policy(policy) = &mut setting
            && self.is_from_mc()
            && let Some(text) = mc::shown(&policy.text)
        {
            policy.text = text;
        }
        setting
    }

    /// Reverses [`Self::shown_to_mc`], so that an edit opens nothing to signed requests.
    pub(crate) async fn edited_by_mc(&self, change: SettingChange) -> S3Result<SettingChange> {
        let Some(BucketSetting::Policy(new)) = change.value().filter(|_| self.is_from_mc()) else {
            return Ok(change);
        };
        let bucket = self.bucket()?;
        let stored = done(self.storage.bucket_setting(bucket, SettingKind::Policy).await)?;
        if let Some(BucketSetting::Policy(old)) = stored
            && let Some(text) = mc::edited(&old.text, &new.text)
        {
            return self.checked_policy(&text).map(SettingChange::Put);
        }
        Ok(change)
    }

    /// `mc` is installed under several names, so this looks for its library.
    fn is_from_mc(&self) -> bool {
        let agent = self.request.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        agent.is_some_and(|agent| agent.contains("minio-go/"))
    }

    fn checked_policy(&self, text: &str) -> S3Result<BucketSetting> {
        let malformed = |message: String| S3Error::new(Code::MalformedPolicy, message);
        let text = ashlar_policy::normalize(text)
            .map_err(|error| malformed(error.to_string()))?
            .into_owned();
        let policy = Policy::parse_for_bucket(&text, self.bucket()?.as_str())
            .map_err(|error| malformed(error.to_string()))?;
        if policy.is_public() && self.state()?.settings.public_access_block().block_public_policy {
            let message = "public policies are blocked by the bucket's BlockPublicPolicy setting";
            return Err(S3Error::new(Code::AccessDenied, message));
        }
        let bind = |arn: &str| match self.authorizer.identities.principal_id(arn) {
            Some(id) => Ok((arn.to_owned(), id)),
            // Terraform retries on the first words, which are S3's.
            None => Err(malformed(format!("Invalid principal in policy: {arn:?} does not exist"))),
        };
        let principals = policy
            .principal_arns()
            .chain(policy.session_arns())
            .map(bind)
            .collect::<S3Result<_>>()?;
        Ok(BucketSetting::Policy(BucketPolicy { text, principals }))
    }
}

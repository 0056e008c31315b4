//! Permission to use a KMS key. A `Deny` always applies; an `Allow` is needed only for a restricted key.

use super::Caller;
use super::authorizer::{Authorizer, Check};
use super::caller::Question;
use super::keys::{BodyKeys, RequestKeys};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::resources::encryption::headers::{self, TARGET, resolve};
use crate::storage::bucket::BucketState;
use ashlar_types::encryption::{DefaultEncryption, KeyName, Scheme};
use ashlar_types::{BucketSetting, SettingKind};

pub(crate) const GENERATE: &str = "kms:GenerateDataKey";
pub(crate) const DECRYPT: &str = "kms:Decrypt";

impl Authorizer {
    /// Requires `action` on the key of the object in the URL, or of the source of a copy.
    pub(crate) fn require_key(&self, action: &str, key: &KeyName, is_source: bool) -> S3Result<()> {
        if action == GENERATE {
            self.written_key.get_or_init(|| key.clone());
        }
        let check = if is_source { self.on_read() } else { self.on_target() };
        let (caller, arn, body) = (self.caller(), self.key_arn(key), self.kms_keys(key, &check));
        let check = Check { body: Some(&body), ..check };
        let keys = RequestKeys::new(self, &check);
        let decision =
            caller.decide(&Question { keys: &keys, ..caller.question(action, &arn, &self.origin) });
        let is_restricted =
            || self.storage.key_service().is_some_and(|keys| keys.requires_allow(key));
        if decision.is_allowed() || !(decision.is_explicit_deny() || is_restricted()) {
            return Ok(());
        }
        let message = format!("access denied: {} may not perform {action} on {arn}", caller.arn());
        Err(S3Error::new(Code::AccessDenied, message))
    }

    /// The key that a new object gets, from the request or the bucket's default.
    pub(super) fn new_key_arn(&self) -> Option<String> {
        if let Some(key) = self.written_key.get() {
            return Some(self.key_arn(key));
        }
        // The handler reports invalid headers.
        match new_scheme(&self.request, self.caller(), self.grant.target.as_ref()?).ok()?? {
            Scheme::Named(key) => Some(self.key_arn(&key)),
            Scheme::Managed | Scheme::Customer => None,
        }
    }

    /// The condition keys of a write that asks for this encryption.
    pub(crate) fn encryption_keys(&self, scheme: Option<&Scheme>) -> BodyKeys {
        let values = match scheme {
            Some(Scheme::Managed) => vec!["AES256".to_owned()],
            Some(Scheme::Named(key)) => vec!["aws:kms".to_owned(), self.key_arn(key)],
            Some(Scheme::Customer) | None => Vec::new(),
        };
        let names =
            ["server-side-encryption", super::keys::KEY_ID].map(|it| format!("s3:x-amz-{it}"));
        names.into_iter().zip(values).map(|(name, value)| (name, vec![value])).collect()
    }

    pub(super) fn key_arn(&self, key: &KeyName) -> String {
        format!("arn:aws:kms:{}:{}:key/{}", self.region, key.account, key.name)
    }

    /// The condition keys of the call that S3 would make to KMS.
    fn kms_keys(&self, key: &KeyName, check: &Check<'_>) -> BodyKeys {
        [
            ("aws:viaawsservice", "true".to_owned()),
            ("kms:calleraccount", self.caller().account.id.clone()),
            ("kms:encryptioncontext:aws:s3:arn", self.resource(check)),
            ("kms:encryptioncontextkeys", "aws:s3:arn".to_owned()),
            ("kms:requestalias", format!("alias/{}", key.name)),
            ("kms:resourcealiases", format!("alias/{}", key.name)),
            ("kms:viaservice", format!("s3.{}.amazonaws.com", self.region)),
        ]
        .map(|(key, value)| (key.to_owned(), vec![value]))
        .into()
    }
}

/// The server-side scheme of a new object. A key id in a request belongs to the caller's account, and
/// one in a bucket's default to its owner.
pub(crate) fn new_scheme(
    request: &Request,
    caller: &Caller,
    bucket: &BucketState,
) -> S3Result<Option<Scheme>> {
    use DefaultEncryption::Named;
    let default = match bucket.settings.get(SettingKind::Encryption) {
        Some(BucketSetting::Encryption(rule)) if !TARGET.is_present(request) => {
            rule.default.as_ref()
        }
        _ => None,
    };
    match (headers::server_scheme(request)?, default) {
        (None, Some(default)) | (Some(Named(None)), Some(default @ Named(_))) => {
            resolve(default, bucket.account()).map(Some)
        }
        (Some(requested), _) => resolve(&requested, &caller.account.id).map(Some),
        (None, None) => Ok(None),
    }
}

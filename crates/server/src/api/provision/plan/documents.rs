//! Plans the bucket settings that are S3 documents, and checks what they refer to.

use super::{Action, Planner, is_same_policy};
use crate::api::provision::declaration::Bucket;
use crate::api::provision::documents::Declared;
use crate::api::provision::state::StoredBucket;
use crate::api::provision::syntax::At;
use crate::api::provision::{Checked, Problem, anonymous};
use ashlar_policy::Policy;
use ashlar_types::encryption::{DefaultEncryption, KeyName};
use ashlar_types::keyring::NamedKey;
use ashlar_types::notification::{Rule, Target};
use ashlar_types::{BucketSetting, SettingKind};
use http::Method;

impl Planner<'_> {
    pub(super) fn document(&mut self, bucket: &Bucket, stored: &StoredBucket, declared: &Declared) {
        let &Declared { document, line, .. } = declared;
        let mut path = format!("/{}?{}", bucket.name, document.parameter);
        let mut key = document.key().to_owned();
        let mut current = stored.setting(document.kind).cloned();
        match (&declared.setting, &mut current) {
            (Some(BucketSetting::Inventory(one)), all) => {
                let id = one.keys().next().map_or("", String::as_str);
                (path, key) = (format!("{path}&id={id}"), format!("inventory {id}"));
                if let Some(BucketSetting::Inventory(all)) = all {
                    all.retain(|other, _| other == id);
                }
            }
            (_, Some(BucketSetting::Notifications(it))) if it.rules.is_empty() => current = None,
            _ => {}
        }
        let exported = |setting| document.export(setting, self.account_id());
        match (&declared.setting, &current) {
            (None, None) => return,
            (None, Some(BucketSetting::ObjectLock(_))) => {
                return self.refuse(line, "object lock cannot be switched off");
            }
            (Some(_), Some(_)) if declared.is_only_enabled => return,
            (Some(new), Some(old))
                if new == old || exported(new).is_some_and(|new| Some(new) == exported(old)) =>
            {
                return;
            }
            _ => {}
        }
        self.check_references(declared);
        let method = if declared.xml.is_some() { Method::PUT } else { Method::DELETE };
        let action = Action::S3 { method, path, body: declared.xml.clone().unwrap_or_default() };
        let verb = if declared.setting.is_some() { "set" } else { "remove" };
        self.push(line, format_args!("{verb} {key} of bucket {}", bucket.name), action);
        if let Some(BucketSetting::Lifecycle(lifecycle)) = &declared.setting
            && lifecycle.rules.iter().any(|rule| {
                rule.enabled && (rule.expiration.is_some() || rule.noncurrent_expiration.is_some())
            })
        {
            self.warn("these rules delete objects as they expire, including existing ones");
        }
        if let Some(BucketSetting::ObjectLock(retention)) = &declared.setting {
            self.warn("object lock cannot be switched off");
            if retention.is_some() {
                self.warn("new objects cannot be deleted until their retention ends");
            }
        }
    }

    fn check_references(&mut self, declared: &Declared) {
        let line = declared.line;
        if let Some(name) = declared.destination()
            && self.state.buckets.get(name).is_none_or(|it| it.account != self.account_id())
        {
            self.refuse(line, format_args!("the account has no bucket {name} to write to"));
        }
        if let Some(encryption) = declared.encryption() {
            self.note(self.check_encryption(line, encryption));
        }
        if let Some(BucketSetting::Notifications(setting)) = &declared.setting {
            setting.rules.iter().for_each(|rule| self.check_notification(line, rule));
        }
    }

    fn check_encryption(&self, line: usize, encryption: &DefaultEncryption) -> Checked<()> {
        let directory = &self.state.directory;
        if !directory.keyring().is_some_and(|keyring| keyring.exported) {
            let message =
                "encryption needs a saved master key; run `ashlar master-key export` first";
            return Err(Problem::new(line, message));
        }
        let DefaultEncryption::Named(Some(id)) = encryption else { return Ok(()) };
        let KeyName { account, name, .. } = ashlar_s3::documents::kms_key(id, self.account_id())
            .map_err(|error| Problem::new(line, error.message))?;
        let is_usable = directory
            .get::<NamedKey>(&NamedKey::id_of(&account, &name))
            .map_or_else(|| name == KeyName::DEFAULT, |key| !key.disabled);
        match is_usable && account == self.account_id() {
            true => Ok(()),
            false => Err(Problem::new(line, format!("the account has no enabled KMS key {name}"))),
        }
    }

    fn check_notification(&mut self, line: usize, rule: &Rule) {
        let parts = Vec::from_iter(rule.arn.split(':'));
        if let ["arn", "minio", _, _, name, wanted] = parts[..] {
            let names = [name, &format!("{name}-{wanted}")];
            return self.require_target(line, &names, "notifications", |kind| kind == wanted);
        }
        if parts.get(4).is_some_and(|id| !["", self.account_id()].contains(id)) {
            return self.refuse(line, "the target must be in the account that owns the bucket");
        }
        self.require_target(line, &[&rule.target], "notifications", |kind| kind != Target::STORE);
    }

    pub(super) fn bucket_policy(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let Some(&At { line, value: ref text }) = bucket.policy.as_ref() else { return };
        let (path, current) =
            (format!("/{}?policy", bucket.name), stored.setting(SettingKind::Policy));
        let Some(text) = text else {
            if current.is_some() {
                let action = Action::S3 { method: Method::DELETE, path, body: String::new() };
                self.push(line, format_args!("remove policy of bucket {}", bucket.name), action);
            }
            return;
        };
        let Some(body) = self.expand(line, text) else { return };
        let is_same = match current {
            Some(BucketSetting::Policy(old)) if is_same_policy(&old.text, &body) => {
                if !self.state.has_replaced_principal(&old.principals) {
                    return;
                }
                true
            }
            _ => false,
        };
        let checked = self.check_policy(bucket, stored, &body);
        let Some(policy) = self.note(checked.map_err(|error| Problem::new(line, error))) else {
            return;
        };
        let is_named =
            |name| anonymous::policy(name, bucket.name.as_str()).flatten().as_ref() == Some(&body);
        let is_writable = is_named("upload") || is_named("public");
        self.set(line, bucket, "policy", Action::S3 { method: Method::PUT, path, body });
        if is_writable {
            self.warn("anyone can write and delete objects without a key");
        } else if policy.is_public() {
            self.warn("it allows access without a key");
        }
        if is_same {
            self.warn("it will apply to a new user or role that has the name of a deleted one");
        } else if current.is_some() {
            self.warn("it replaces the current policy");
        }
    }

    fn check_policy(
        &self,
        bucket: &Bucket,
        stored: &StoredBucket,
        text: &str,
    ) -> Result<Policy, String> {
        let policy = Policy::parse_for_bucket(text, bucket.name.as_str())
            .map_err(|error| format!("invalid policy: {error}"))?;
        let is_missing = |arn: &&str| self.state.directory.principal_id(arn).is_none();
        if let Some(arn) = policy.principal_arns().chain(policy.session_arns()).find(is_missing) {
            return Err(format!("the principal {arn} does not exist"));
        }
        let kind = SettingKind::PublicAccessBlock;
        let declared = bucket.documents.iter().find(|it| it.document.kind == kind);
        match declared.map_or_else(|| stored.setting(kind), |it| it.setting.as_ref()) {
            Some(BucketSetting::PublicAccessBlock(it))
                if it.block_public_policy && policy.is_public() =>
            {
                Err("the policy is public, but the bucket has block_public_policy".to_owned())
            }
            _ => Ok(policy),
        }
    }
}

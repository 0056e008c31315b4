//! Credentials in MinIO's model: a user has a login key, whose id is its name, and service accounts.

use super::limits::{check_text, parse_policy};
use super::transaction::{Transaction, resource_tags};
use crate::error::{Result, ensure, missing};
use ashlar_policy::Kind;
use ashlar_s3::access::Question;
use ashlar_types::Tags;
use ashlar_types::identity::{AccessKey, KeyDetails, User};

impl<'a> Transaction<'a> {
    /// Creates the user named `key.id` if necessary, and adds its login key or replaces that key's secret.
    pub fn put_login(&mut self, key: &AccessKey) -> Result<()> {
        let name = key.id.as_str();
        if self.find::<User>(name).is_none_or(|user| user.name != name) {
            self.create_user(name, "/", Tags::new())?;
        }
        if self.key_user(name) != Some(name) {
            return self.add_key(Some(name), key).map(drop);
        }
        self.replace_secret(Some(name), key)
    }

    /// Gives a service account to a user, or else to the caller. The ids in `details` are ignored.
    pub fn add_service_account(
        &mut self,
        user: Option<&str>,
        key: &AccessKey,
        details: &KeyDetails,
    ) -> Result<()> {
        let owner = self.service_account_owner("CreateAccessKey", user)?;
        let key = self.save_new_key(owner.as_ref(), key)?;
        self.save_details(&key, details.clone())
    }

    /// The service accounts of a user, or else of the caller.
    pub fn service_accounts(
        &self,
        user: Option<&str>,
    ) -> Result<Vec<(&'a AccessKey, &'a KeyDetails)>> {
        self.owned_service_accounts("ListAccessKeys", user)
    }

    /// A service account on whose owner the caller may perform `action`.
    pub fn service_account(
        &self,
        action: &str,
        id: &str,
    ) -> Result<(&'a AccessKey, &'a KeyDetails)> {
        let owned = self.owned_service_accounts(action, self.key_user(id))?;
        let found = owned.into_iter().find(|(key, _)| key.id == id);
        found.ok_or_else(|| missing("service account", id))
    }

    /// Changes the secret, state, expiry or details of a service account.
    pub fn update_service_account(
        &mut self,
        id: &str,
        change: impl FnOnce(&mut AccessKey, &mut KeyDetails),
    ) -> Result<()> {
        let (old, old_details) = self.service_account("UpdateAccessKey", id)?;
        let (mut new, mut details) = (old.clone(), old_details.clone());
        change(&mut new, &mut details);
        let AccessKey { sealed_secret, active, expires_ms, .. } = new;
        // Each of these amounts to creating a key.
        if sealed_secret != old.sealed_secret
            || details.policy != old_details.policy
            || expires_ms.unwrap_or(u64::MAX) > old.expires_ms.unwrap_or(u64::MAX)
        {
            self.service_account("CreateAccessKey", id)?;
        }
        if expires_ms != old.expires_ms {
            self.check_expiry(expires_ms)?;
        }
        self.save(AccessKey { sealed_secret, active, expires_ms, ..old.clone() });
        if details == *old_details { Ok(()) } else { self.save_details(old, details) }
    }

    /// Deletes a service account.
    pub fn delete_service_account(&mut self, id: &str) -> Result<()> {
        self.service_account("DeleteAccessKey", id)?;
        self.remove_key(id);
        Ok(())
    }

    fn owned_service_accounts(
        &self,
        action: &str,
        user: Option<&str>,
    ) -> Result<Vec<(&'a AccessKey, &'a KeyDetails)>> {
        let keys = self.keys_of(self.service_account_owner(action, user)?.as_ref());
        Ok(keys.into_iter().filter_map(|key| Some((key, self.directory.get(&key.id)?))).collect())
    }

    /// As in MinIO, a user who signs with a permanent login key may create, list and delete its own
    /// service accounts unless a policy denies it.
    fn service_account_owner(&self, action: &str, user: Option<&str>) -> Result<Option<User>> {
        let Self { caller, directory, .. } = *self;
        let own = directory.get::<User>(&caller.user_id()).filter(|own| {
            caller.is_login()
                && action != "UpdateAccessKey"
                && user.is_none_or(|name| name == own.name)
                && directory.get::<AccessKey>(&own.name).is_some_and(|key| key.expires_ms.is_none())
        });
        let Some(own) = own else { return self.user_or_caller(action, user) };
        let (action, arn, keys) = (format!("iam:{action}"), own.arn(), &resource_tags(own));
        let question = Question { keys, ..caller.question(&action, &arn, &self.origin) };
        ensure!(
            !caller.decide(&question).is_explicit_deny(),
            AccessDenied,
            "{arn} is not authorized to perform {action} on this resource"
        );
        Ok(Some(own.clone()))
    }

    fn save_details(&mut self, key: &AccessKey, mut details: KeyDetails) -> Result<()> {
        check_text("the name of a service account", &details.name, 0..=128)?;
        check_text("a description", &details.description, 0..=1000)?;
        if let Some(text) = &mut details.policy {
            *text = parse_policy(text, Kind::Identity)?.1;
        }
        details.id.clone_from(&key.id);
        details.account.clone_from(&key.account);
        self.save(details);
        Ok(())
    }
}

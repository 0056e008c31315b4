//! Access keys. Where no user is named, an operation applies to the caller, so only the root of an
//! account can reach the root's keys.

use super::limits::{KEYS_PER_USER, check_count};
use super::transaction::Transaction;
use crate::error::{Code, Result, ensure, missing};
use ashlar_s3::access::CallerKind;
use ashlar_types::identity::{AccessKey, FIRST_ACCOUNT, KeyDetails, KeyUse, User};

impl<'a> Transaction<'a> {
    /// Gives a new or imported key to a user.
    pub fn add_key(
        &mut self,
        user: Option<&str>,
        key: &AccessKey,
    ) -> Result<(AccessKey, Option<User>)> {
        let user = self.user_or_caller("CreateAccessKey", user)?;
        // A second key would stay valid after the root key has been rotated.
        ensure!(
            user.is_some() || self.account() != FIRST_ACCOUNT,
            LimitExceeded,
            "the cluster has only one root key; name a user, or rotate the root key"
        );
        Ok((self.save_new_key(user.as_ref(), key)?, user))
    }

    pub(super) fn save_new_key(
        &mut self,
        user: Option<&User>,
        key: &AccessKey,
    ) -> Result<AccessKey> {
        ensure!(
            !self.directory.is_key_taken(&key.id),
            EntityAlreadyExists,
            "the access key {:?} is already in use",
            key.id
        );
        check_count("access keys per user", self.keys_of(user).len() + 1, KEYS_PER_USER)?;
        self.check_expiry(key.expires_ms)?;
        let key = AccessKey { user: user.map(|user| user.id.clone()), ..key.clone() };
        self.save(key.clone());
        Ok(key)
    }

    pub(super) fn remove_key(&mut self, id: &str) {
        self.remove::<AccessKey>(id);
        self.remove_if_present::<KeyDetails>(id);
    }

    /// The keys of a user.
    pub fn keys(&self, user: Option<&str>) -> Result<Vec<&'a AccessKey>> {
        Ok(self.keys_of(self.user_or_caller("ListAccessKeys", user)?.as_ref()))
    }

    /// Every key of the account that the caller may list. Fails if it may list nobody's keys.
    pub fn visible_keys(&self) -> Result<Vec<&'a AccessKey>> {
        let is_visible =
            |key: &&AccessKey| self.key("ListAccessKeys", self.key_user(&key.id), &key.id).is_ok();
        let keys: Vec<_> = self.all().filter(is_visible).collect();
        self.check_budget()?;
        if keys.is_empty() {
            self.require("ListAccessKeys", &self.arn_of::<User>(""))?;
        }
        Ok(keys)
    }

    /// Changes the state or the expiry of a key.
    pub fn update_key(
        &mut self,
        user: Option<&str>,
        id: &str,
        active: Option<bool>,
        expires_ms: Option<Option<u64>>,
    ) -> Result<AccessKey> {
        let mut key = self.key("UpdateAccessKey", user, id)?.clone();
        if let Some(expires_ms) = expires_ms {
            self.check_expiry(expires_ms)?;
            // Extending a key's life amounts to creating a key.
            if expires_ms.unwrap_or(u64::MAX) > key.expires_ms.unwrap_or(u64::MAX) {
                self.user_or_caller("CreateAccessKey", user)?;
            }
            key.expires_ms = expires_ms;
        }
        key.active = active.unwrap_or(key.active);
        self.save(key.clone());
        Ok(key)
    }

    /// Gives the existing key `new.id` the secret of `new`. That amounts to creating a key.
    pub fn replace_secret(&mut self, user: Option<&str>, new: &AccessKey) -> Result<()> {
        self.key("CreateAccessKey", user, &new.id)?;
        let old = self.key("UpdateAccessKey", user, &new.id)?;
        self.save(AccessKey { sealed_secret: new.sealed_secret.clone(), ..old.clone() });
        Ok(())
    }

    /// Deletes a key.
    pub fn delete_key(&mut self, user: Option<&str>, id: &str) -> Result<()> {
        self.key("DeleteAccessKey", user, id)?;
        self.remove_key(id);
        Ok(())
    }

    /// The approximate time at which a key was last used.
    pub fn last_used_ms(&self, id: &str) -> Result<Option<u64>> {
        self.key("GetAccessKeyLastUsed", self.key_user(id), id)?;
        Ok(self.directory.get::<KeyUse>(id).map(|used| used.used_ms))
    }

    /// The name of the user in this account who has the key. It checks no permission.
    pub fn key_user(&self, id: &str) -> Option<&'a str> {
        let key =
            self.directory.get::<AccessKey>(id).filter(|key| key.account == self.account())?;
        Some(&self.directory.get::<User>(key.user.as_ref()?)?.name)
    }

    /// A key of a user on whom the caller may perform `action`.
    pub fn key(&self, action: &str, user: Option<&str>, id: &str) -> Result<&'a AccessKey> {
        let keys = self.keys_of(self.user_or_caller(action, user)?.as_ref());
        keys.into_iter().find(|key| key.id == id).ok_or_else(|| missing("access key", id))
    }

    /// Opens the named user, or else the caller. `None` is the account's root.
    pub(crate) fn user_or_caller(&self, action: &str, user: Option<&str>) -> Result<Option<User>> {
        match (user, &self.caller.kind) {
            (Some(name), _) => self.open(action, name).map(Some),
            (None, CallerKind::User { id, name, .. }) => {
                let user = self.directory.get::<User>(id).ok_or_else(|| missing("user", name))?;
                self.open(action, &user.name).map(Some)
            }
            (None, CallerKind::Root) => self.require(action, &self.caller.arn()).map(|()| None),
            (None, CallerKind::Session { .. } | CallerKind::Anonymous) => {
                Err(Code::ValidationError.because("the caller is not a user; give a user name"))
            }
        }
    }

    pub(super) fn keys_of(&self, user: Option<&User>) -> Vec<&'a AccessKey> {
        self.directory.keys_of(self.account(), user.map(|user| user.id.as_str())).collect()
    }

    pub(super) fn check_expiry(&self, expires_ms: Option<u64>) -> Result<()> {
        const YEAR_9999_MS: u64 = 253_370_764_800_000;
        ensure!(
            expires_ms.is_none_or(|expiry| self.origin.now_ms < expiry && expiry < YEAR_9999_MS),
            ValidationError,
            "the expiry of a key must be in the future, and before the year 9999"
        );
        Ok(())
    }
}

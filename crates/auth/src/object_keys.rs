//! Named keys, and the wrapping of data keys for SSE-S3 and SSE-KMS.

use crate::keyring::{split_version, with_version};
use crate::{Auth, Directory, KeyError};
use ashlar_client::Failure;
use ashlar_crypto::Key;
use ashlar_s3::{Code, KeyService, ObjectKeys, S3Error, S3Result};
use ashlar_types::encryption::KeyName;
use ashlar_types::identity::EntityKind;
use ashlar_types::keyring::{KeyRestriction, NamedKey};
use async_trait::async_trait;

const DATA_KEY_BINDING: &str = "data key";
const NAME_BYTES_MAX: usize = 128;
const KEYS_PER_ACCOUNT_MAX: usize = 10_000;
const VERSIONS_MAX: usize = 5000;
const NOT_EXPORTED: &str = "server-side encryption is off until the master key has been saved, because losing that \
    key would lose every encrypted object: the administrator must run `ashlar master-key export FILE`";

/// Checks the name of a new key for SSE-KMS.
pub fn check_key_name(name: &str) -> Result<(), KeyError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(KeyError::Refused(format!(
            "a key name must have 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
        )));
    }
    Ok(())
}

impl Auth {
    /// Creates a key for SSE-KMS.
    pub async fn create_named_key(&self, account: &str, name: &str) -> Result<NamedKey, KeyError> {
        check_key_name(name)?;
        let id = NamedKey::id_of(account, name);
        let key = NamedKey {
            versions: vec![self.new_key_version(&id).await?],
            id,
            account: account.to_owned(),
            name: name.to_owned(),
            disabled: false,
            created_ms: self.0.host.clock.wall_ms(),
        };
        self.update(|directory, changes| {
            if directory.named::<NamedKey>(account, name).is_some() {
                return Err(KeyError::Refused(format!("the key {name} already exists")));
            }
            if directory.list::<NamedKey>(account).count() >= KEYS_PER_ACCOUNT_MAX {
                return Err(KeyError::Refused(format!(
                    "an account can have at most {KEYS_PER_ACCOUNT_MAX} keys"
                )));
            }
            changes.put(key.clone());
            Ok(key.clone())
        })
        .await
    }

    /// Adds a version for new objects. Existing objects keep theirs.
    pub async fn rotate_named_key(&self, account: &str, name: &str) -> Result<NamedKey, KeyError> {
        let version = self.new_key_version(&NamedKey::id_of(account, name)).await?;
        self.change_named_key(account, name, |key| key.versions.push(version.clone())).await
    }

    /// Disables or enables all versions of a key.
    pub async fn set_named_key_disabled(
        &self,
        account: &str,
        name: &str,
        disabled: bool,
    ) -> Result<NamedKey, KeyError> {
        self.change_named_key(account, name, |key| key.disabled = disabled).await
    }

    /// Sets whether using a key requires a policy that allows it.
    pub async fn set_named_key_restricted(
        &self,
        account: &str,
        name: &str,
        restricted: bool,
    ) -> Result<(), KeyError> {
        self.update(|directory, changes| {
            let key = directory.get::<NamedKey>(&NamedKey::id_of(account, name));
            let key = key.ok_or_else(|| KeyError::Refused(no_such_key(name)))?;
            if restricted {
                changes.put(KeyRestriction::new(key));
            } else {
                changes.delete(EntityKind::KeyRestriction, &key.id);
            }
            Ok(())
        })
        .await
    }

    async fn change_named_key(
        &self,
        account: &str,
        name: &str,
        change: impl Fn(&mut NamedKey),
    ) -> Result<NamedKey, KeyError> {
        self.update(|directory, changes| {
            let key = directory.get::<NamedKey>(&NamedKey::id_of(account, name));
            let mut key = key.cloned().ok_or_else(|| KeyError::Refused(no_such_key(name)))?;
            change(&mut key);
            if key.versions.len() > VERSIONS_MAX {
                return Err(KeyError::Refused(format!(
                    "the key {name} has {VERSIONS_MAX} versions: create a new key"
                )));
            }
            changes.put(key.clone());
            Ok(key)
        })
        .await
    }

    /// New key material for [`NamedKey::versions`] of the key with this id.
    pub async fn new_key_version(&self, id: &str) -> Result<Vec<u8>, Failure> {
        self.seal(&binding(id), self.new_key().expose()).await
    }

    /// Creates the key unless it exists. Concurrent requests may all try.
    async fn ensure_key(&self, KeyName { account, name, .. }: &KeyName) -> S3Result<()> {
        let exists =
            || self.last_known().get::<NamedKey>(&NamedKey::id_of(account, name)).is_some();
        if exists() {
            return Ok(());
        }
        match Box::pin(self.create_named_key(account, name)).await {
            Ok(_) => Ok(()),
            Err(_) if exists() => Ok(()),
            Err(refusal @ (KeyError::Refused(_) | KeyError::Cluster(Failure::Root(_)))) => {
                let message = format!("cannot create the KMS key {name}: {refusal}");
                Err(S3Error::new(Code::InvalidRequest, message))
            }
            Err(failure) => Err(unavailable(failure)),
        }
    }

    /// The id and the newest version of an enabled key.
    fn usable_key(&self, KeyName { account, name, .. }: &KeyName) -> S3Result<(String, usize)> {
        let (directory, id) = (self.last_known(), NamedKey::id_of(account, name));
        match directory.get::<NamedKey>(&id) {
            None => Err(S3Error::new(Code::InvalidArgument, no_such_key(name))),
            Some(key) if key.disabled => Err(S3Error::new(
                Code::AccessDenied,
                format!("the KMS key {name} is disabled: run `ashlar kms enable {name}`"),
            )),
            Some(key) => Ok((id, key.versions.len().saturating_sub(1))),
        }
    }

    async fn key_version(&self, id: &str, version: usize) -> S3Result<Key> {
        let find =
            |directory: &Directory| directory.get::<NamedKey>(id)?.versions.get(version).cloned();
        let sealed = self.find_or_catch_up(find).await.map_err(unavailable)?.ok_or_else(damaged)?;
        self.open_key(&binding(id), &sealed).await
    }

    async fn open_key(&self, binding: &str, sealed: &[u8]) -> S3Result<Key> {
        let plain = self.open(binding, sealed).await.map_err(unavailable)?;
        plain.and_then(|plain| Key::from_bytes(&plain)).ok_or_else(damaged)
    }
}

// The first version of a named key conceals digests, so a retry keeps its ETag across a rotation.
#[async_trait]
impl KeyService for Auth {
    fn requires_allow(&self, key: &KeyName) -> bool {
        self.last_known().get::<KeyRestriction>(&NamedKey::id_of(&key.account, &key.name)).is_some()
    }

    async fn generate_keys(&self, key: Option<&KeyName>) -> S3Result<(Vec<u8>, ObjectKeys)> {
        if !self
            .directory()
            .await
            .map_err(unavailable)?
            .keyring()
            .is_some_and(|keyring| keyring.exported)
        {
            return Err(S3Error::new(Code::InvalidRequest, NOT_EXPORTED));
        }
        let data = self.new_key();
        let Some(key) = key else {
            let sealed = self.seal(DATA_KEY_BINDING, data.expose()).await.map_err(unavailable)?;
            return Ok((sealed, ObjectKeys { data, digests: None }));
        };
        if key.name == KeyName::DEFAULT {
            self.ensure_key(key).await?;
        }
        let (id, version) = self.usable_key(key)?;
        let sealed = self.key_version(&id, version).await?.seal(
            self.new_salt(),
            DATA_KEY_BINDING,
            data.expose(),
        );
        let digests = Some(self.key_version(&id, 0).await?);
        Ok((with_version(version, &sealed), ObjectKeys { data, digests }))
    }

    async fn unwrap_keys(&self, key: Option<&KeyName>, sealed: &[u8]) -> S3Result<ObjectKeys> {
        let Some(key) = key else {
            return Ok(ObjectKeys {
                data: self.open_key(DATA_KEY_BINDING, sealed).await?,
                digests: None,
            });
        };
        self.ensure_fresh().await.map_err(unavailable)?;
        let (id, (version, sealed)) =
            (NamedKey::id_of(&key.account, &key.name), split_version(sealed).ok_or_else(damaged)?);
        let data = self
            .key_version(&id, version)
            .await?
            .open_key(DATA_KEY_BINDING, sealed)
            .ok_or_else(damaged)?;
        self.usable_key(key)?;
        Ok(ObjectKeys { data, digests: Some(self.key_version(&id, 0).await?) })
    }
}

fn binding(id: &str) -> String {
    format!("named key {id}")
}

fn no_such_key(name: &str) -> String {
    format!("this account has no KMS key named {name}: create it with `ashlar kms create`")
}

fn unavailable(failure: impl std::fmt::Display) -> S3Error {
    S3Error::new(Code::ServiceUnavailable, failure.to_string())
}

fn damaged() -> S3Error {
    tracing::error!("a wrapped encryption key is damaged or refers to an unknown key version");
    Code::InternalError.into()
}

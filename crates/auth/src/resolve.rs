//! Resolves an access key and optional session token to a secret and a caller.

use crate::cache::PARSED_FACTOR;
use crate::callers::public_account;
use crate::directory::Index;
use crate::follower::ROOT_WAIT;
use crate::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_s3::access::{self, AccountRef, Caller, Identities};
use ashlar_s3::{Code, S3Error, S3Result, SecretKey};
use ashlar_types::identity::{AccessKey, Account, FIRST_ACCOUNT};
use async_trait::async_trait;
use std::sync::Arc;

/// Credentials that are valid until they expire or an identity changes.
pub(crate) struct Resolved {
    pub(crate) token: Option<String>,
    pub(crate) secret: SecretKey,
    pub(crate) caller: Arc<Caller>,
    pub(crate) expires_ms: Option<u64>,
}

impl Resolved {
    /// An estimate of the memory that it does not share with the directory.
    fn bytes(&self) -> u64 {
        let Caller { keys, policies, .. } = &*self.caller;
        let texts = keys.keys().chain(keys.values().flatten());
        let key_bytes: usize = texts.map(|text| text.len() + 2 * size_of::<String>()).sum();
        let token_bytes = self.token.as_ref().map_or(0, String::len) as u64;
        (key_bytes + size_of_val(policies.as_slice())) as u64 + token_bytes * PARSED_FACTOR
    }
}

#[async_trait]
impl Identities for Auth {
    async fn resolve(
        &self,
        access_key: &str,
        token: Option<&str>,
    ) -> S3Result<(SecretKey, Arc<Caller>)> {
        self.ensure_fresh().await.map_err(|failure| unavailable(&failure))?;
        self.resolve_locally(access_key, token).await
    }

    fn used(&self, access_key: &str, _service: &str) {
        self.note_key_use(access_key);
    }

    async fn admit_anonymous(&self) -> S3Result<()> {
        self.directory().await.map_err(|failure| unavailable(&failure))?.check_not_paused()
    }

    fn account(&self, by: AccountRef<'_>) -> Option<access::Account> {
        let directory = &self.0.local.read().directory;
        let account = match by {
            AccountRef::Id(id) => directory.get(id),
            AccountRef::CanonicalId(id) => directory.find(Index::CanonicalId, "", Some(id)).next(),
            AccountRef::Email(email) => directory.find(Index::Email, "", Some(email)).next(),
        };
        account.map(public_account)
    }

    fn principal_id(&self, arn: &str) -> Option<String> {
        self.last_known().principal_id(arn).map(str::to_owned)
    }
}

/// See [`Auth::for_admin_port`].
struct AdminIdentities(Auth);

#[async_trait]
impl Identities for AdminIdentities {
    async fn resolve(
        &self,
        access_key: &str,
        token: Option<&str>,
    ) -> S3Result<(SecretKey, Arc<Caller>)> {
        let Self(auth) = self;
        if token.is_some() || access_key != auth.last_known().root_key_id() {
            return auth.resolve(access_key, token).await;
        }
        drop(auth.host().clock.timeout(2 * ROOT_WAIT, auth.ensure_fresh()).await);
        auth.resolve_locally(access_key, None).await
    }

    fn used(&self, access_key: &str, service: &str) {
        self.0.used(access_key, service);
    }

    fn account(&self, by: AccountRef<'_>) -> Option<access::Account> {
        self.0.account(by)
    }
}

impl Auth {
    /// Like `self`, but the last known root key also works without a lease, so that an operator can
    /// inspect a cluster that has no quorum.
    pub fn for_admin_port(&self) -> Arc<dyn Identities> {
        Arc::new(AdminIdentities(self.clone()))
    }

    async fn resolve_locally(
        &self,
        access_key: &str,
        token: Option<&str>,
    ) -> S3Result<(SecretKey, Arc<Caller>)> {
        let cached = self.0.local.read().credentials.get(access_key);
        let resolved = match cached.filter(|cached| cached.token.as_deref() == token) {
            Some(cached) => cached,
            None => Box::pin(self.resolve_uncached(access_key, token)).await?,
        };
        if resolved.expires_ms.is_some_and(|end| self.0.host.clock.wall_ms() >= end) {
            return Err(match token {
                Some(_) => Code::ExpiredToken.into(),
                None => S3Error::new(
                    Code::InvalidAccessKeyId,
                    "the access key has expired; create a new one",
                ),
            });
        }
        Ok((resolved.secret.clone(), Arc::clone(&resolved.caller)))
    }

    async fn resolve_uncached(
        &self,
        access_key: &str,
        token: Option<&str>,
    ) -> S3Result<Arc<Resolved>> {
        let directory = self.last_known();
        let resolved = Arc::new(match token {
            Some(token) => self.resolve_session(&directory, access_key, token).await?,
            None => self.resolve_key(&directory, access_key).await?,
        });
        let credentials = &mut self.0.local.write().credentials;
        credentials.fill(
            access_key.to_owned(),
            Arc::clone(&resolved),
            resolved.bytes(),
            directory.revision,
        );
        Ok(resolved)
    }

    async fn resolve_key(&self, directory: &Directory, id: &str) -> S3Result<Resolved> {
        let (key, caller) = directory.key_holder(id)?;
        let secret = match key {
            Some(key) => match self.open_secret(key).await {
                Ok(secret) => secret,
                // The operator needs the root key to import a missing master key.
                Err(_) if id == directory.configured_key && key.created_ms == self.0.rotated_ms => {
                    self.0.config.secret_key.clone()
                }
                Err(failure) => return Err(unavailable(&failure)),
            },
            None => self.0.config.secret_key.clone(),
        };
        let expires_ms = key.and_then(|key| key.expires_ms);
        Ok(Resolved { token: None, secret, caller: Arc::new(caller), expires_ms })
    }
}

impl Directory {
    /// The ids of the current root key, and of the previous one during its overlap.
    pub fn root_key_ids(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        let previous = self.access().and_then(|access| access.previous_root_key.as_ref());
        let previous = previous.filter(|key| key.expires_ms.is_none_or(|end| now_ms < end));
        previous.map(|key| key.id.as_str()).into_iter().chain([self.root_key_id()])
    }

    /// The id of the current root key.
    pub(crate) fn root_key_id(&self) -> &str {
        self.rotated_root_key().map_or(&self.configured_key, |key| &key.id)
    }

    /// An active key and its holder. The configured root key has no row.
    pub(crate) fn key_holder(&self, id: &str) -> S3Result<(Option<&AccessKey>, Caller)> {
        let rotated = self.root_key(id);
        if rotated.is_some() || (!id.is_empty() && id == self.root_key_id()) {
            let first = self.get(FIRST_ACCOUNT).ok_or(Code::InvalidAccessKeyId)?;
            return Ok((rotated, self.root_caller(first)));
        }
        if let Some(key) = self.site_key(id) {
            let first = public_account(self.usable_account(FIRST_ACCOUNT)?);
            return Ok((Some(key), Caller::other_site(first)));
        }
        let key =
            self.get::<AccessKey>(id).filter(|key| key.active).ok_or(Code::InvalidAccessKeyId)?;
        let account = self.usable_account(&key.account)?;
        let caller = match &key.user {
            Some(user) if self.is_disabled(user) => return Err(Code::InvalidAccessKeyId.into()),
            Some(user) => self.user_caller(self.get(user).ok_or(Code::InvalidAccessKeyId)?),
            None => self.root_caller(account),
        };
        Ok((Some(key), self.key_caller(caller, id)))
    }

    pub(crate) fn usable_account(&self, id: &str) -> S3Result<&Account> {
        self.check_not_paused()?;
        self.get::<Account>(id).filter(|account| !account.disabled).ok_or_else(|| {
            S3Error::new(
                Code::InvalidAccessKeyId,
                "the account of this access key is disabled; ask the cluster administrator",
            )
        })
    }

    fn check_not_paused(&self) -> S3Result<()> {
        const PAUSED: &str = "access is paused after a restore or recovery, until the cluster \
                              administrator runs `ashlar cluster confirm-restore`";
        if self.is_paused() { Err(S3Error::new(Code::ServiceUnavailable, PAUSED)) } else { Ok(()) }
    }
}

/// The caller is not authenticated yet, so the cause goes only to the log.
pub(crate) fn unavailable(failure: &Failure) -> S3Error {
    tracing::debug!(%failure, "cannot verify credentials");
    S3Error::new(
        Code::ServiceUnavailable,
        "credentials cannot be verified because the cluster's metadata or master key is unavailable; retry the request",
    )
}

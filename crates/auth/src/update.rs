//! Changes identities in serializable transactions, and creates ids and keys.

use crate::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_host::Monotonic;
use ashlar_s3::SecretKey;
use ashlar_s3::access::Caller;
use ashlar_types::identity::{AccessKey, Account, Entity, EntityKind, IdentityChange};
use ashlar_types::journal::{CHANGE_BYTES_MAX, CHANGES_MAX, IdentityOp};
use ashlar_types::{RootRefusal, encode};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{MutexGuard, OwnedSemaphorePermit};

/// How long a transaction may queue and retry after conflicts.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(20);
const ID_ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// Letters and digits need no quoting in URLs, shells or configuration files.
const SECRET_ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

/// The writes of a transaction.
#[derive(Debug, Default)]
pub struct Changes(Vec<IdentityChange>);

impl Changes {
    /// Creates or replaces an entity.
    pub fn put(&mut self, entity: impl Into<Entity>) {
        self.0.push(IdentityChange::Put(entity.into()));
    }

    /// Removes an entity, if it exists.
    pub fn delete(&mut self, kind: EntityKind, id: &str) {
        self.0.push(IdentityChange::Delete((kind, id.to_owned())));
    }

    fn are_too_large(&self) -> bool {
        let size = |change: &IdentityChange| match change {
            IdentityChange::Put(entity) => encode(entity).len(),
            IdentityChange::Delete((_, id)) => id.len(),
        };
        self.0.len() > CHANGES_MAX || self.0.iter().map(size).sum::<usize>() > CHANGE_BYTES_MAX
    }
}

impl IntoIterator for Changes {
    type Item = IdentityChange;
    type IntoIter = std::vec::IntoIter<IdentityChange>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The right to run a transaction on this node.
struct Turn<'a> {
    deadline: Monotonic,
    /// Released at the commit, while the account's permit is held until the changes take effect.
    node: Option<MutexGuard<'a, ()>>,
    _account: Option<OwnedSemaphorePermit>,
}

impl Auth {
    /// A handle whose updates cannot grow the caller's account beyond its quota.
    ///
    /// The operator is exempt: the cluster's root has no limit, nor has an administrator in another account.
    #[must_use]
    pub fn for_caller(&self, caller: &Caller) -> Self {
        let is_operator = caller.is_first_account() && caller.is_root();
        Self(Arc::clone(&self.0), (!is_operator).then(|| caller.account.id.as_str().into()))
    }

    /// Runs `plan` on the current identities and commits its changes atomically. If any identity
    /// changed in between, runs it again. Returns when every node has the changes or has lost its lease,
    /// and changes of access are in the metadata archive.
    pub async fn update<T, E: From<Failure>>(
        &self,
        mut plan: impl FnMut(&Directory, &mut Changes) -> Result<T, E>,
    ) -> Result<T, E> {
        // Every caller instantiates this function, so the work is in boxed, non-generic steps.
        let mut turn = self.await_turn().await?;
        loop {
            let (directory, mut changes) = (self.begin(&turn).await?, Changes::default());
            let value = plan(&directory, &mut changes)?;
            if self.finish(&mut turn, directory, changes).await? {
                return Ok(value);
            }
        }
    }

    fn await_turn(&self) -> BoxFuture<'_, Result<Turn<'_>, Failure>> {
        Box::pin(async move {
            let clock = &self.0.host.clock;
            let deadline = clock.now() + CONFLICT_TIMEOUT;
            self.0.client.await_journal().await?;
            // An account has at most one transaction in the queue below, so it cannot delay the others for long.
            let account = match self.1.as_deref().map(|id| self.0.updating_accounts.of(id)) {
                Some(queue) => clock
                    .timeout(CONFLICT_TIMEOUT, queue.acquire_owned())
                    .await
                    .map_err(|_| busy())?
                    .ok(),
                None => None,
            };
            // Local transactions take turns, so that only different nodes conflict.
            let node = clock
                .timeout(CONFLICT_TIMEOUT, self.0.updating.lock())
                .await
                .map_err(|_| busy())?;
            Ok(Turn { deadline, node: Some(node), _account: account })
        })
    }

    fn begin<'a>(&'a self, turn: &'a Turn<'_>) -> BoxFuture<'a, Result<Arc<Directory>, Failure>> {
        Box::pin(async move {
            if self.0.host.clock.now() >= turn.deadline {
                return Err(busy());
            }
            self.catch_up().await?;
            Ok(self.last_known())
        })
    }

    /// Commits the changes and waits until they take effect. Returns `false` after a conflict.
    fn finish<'a>(
        &'a self,
        turn: &'a mut Turn<'_>,
        directory: Arc<Directory>,
        changes: Changes,
    ) -> BoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async move {
            if let Some(account) = self.1.as_deref() {
                directory.check_quota(account, &changes.0).map_err(Failure::Root)?;
            }
            let base = directory.revision;
            drop(directory);
            let governs_access = changes.0.iter().any(|change| change.key().0.governs_access());
            if !self.commit(base, changes).await? {
                return Ok(false);
            }
            drop(turn.node.take());
            // Also without changes: this may be the retry of a change that is not acknowledged yet.
            self.0.client.await_change(governs_access).await?;
            Ok(true)
        })
    }

    /// Returns `false` after a conflict.
    async fn commit(&self, base: u64, changes: Changes) -> Result<bool, Failure> {
        if changes.are_too_large() {
            return Err(Failure::Root(RootRefusal::IdentityLimit));
        }
        if changes.0.is_empty() {
            return Ok(true);
        }
        match self.0.client.identity_op(IdentityOp::Change { base, changes: changes.0 }).await {
            Err(Failure::Root(RootRefusal::StaleIdentities)) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// A random id in the format that AWS uses for this kind.
    pub fn new_id(&self, kind: EntityKind) -> String {
        self.prefixed_id(match kind {
            EntityKind::Account => {
                return self.random_text(b"123456789", 1) + &self.random_text(b"0123456789", 11);
            }
            EntityKind::User => "AIDA",
            EntityKind::Group => "AGPA",
            EntityKind::Role => "AROA",
            EntityKind::ManagedPolicy => "ANPA",
            EntityKind::AccessKey => "AKIA",
            _ => "ASHL",
        })
    }

    /// An account with new ids. It is not stored yet.
    pub fn new_account(&self, name: &str) -> Account {
        let (directory, mut id) = (self.last_known(), self.new_id(EntityKind::Account));
        while directory.get::<Account>(&id).is_some() {
            id = self.new_id(EntityKind::Account);
        }
        Account {
            id,
            name: name.to_owned(),
            canonical_id: self.random_text(b"0123456789abcdef", 64),
            display_name: name.to_owned(),
            created_ms: self.0.host.clock.wall_ms(),
            ..Account::default()
        }
    }

    /// A random, active access key and its secret. It is not stored yet.
    pub async fn new_access_key(
        &self,
        account: &str,
        user_id: Option<&str>,
    ) -> Result<(AccessKey, SecretKey), Failure> {
        let (id, secret) = (self.new_id(EntityKind::AccessKey), self.new_secret());
        Ok((self.import_access_key(account, user_id, &id, &secret).await?, secret))
    }

    /// An active access key with a given id and secret. Check [`Directory::is_key_taken`] in the
    /// transaction that stores it.
    pub async fn import_access_key(
        &self,
        account: &str,
        user_id: Option<&str>,
        id: &str,
        secret: &SecretKey,
    ) -> Result<AccessKey, Failure> {
        Ok(AccessKey {
            id: id.to_owned(),
            account: account.to_owned(),
            user: user_id.map(str::to_owned),
            sealed_secret: self.seal_secret(id, secret).await?,
            active: true,
            created_ms: self.0.host.clock.wall_ms(),
            expires_ms: None,
        })
    }

    pub(crate) fn prefixed_id(&self, prefix: &str) -> String {
        prefix.to_owned() + &self.random_text(ID_ALPHABET, 16)
    }

    /// A random secret key.
    pub fn new_secret(&self) -> SecretKey {
        SecretKey::new(self.random_text(SECRET_ALPHABET, 40))
    }

    fn random_text(&self, alphabet: &[u8], length: usize) -> String {
        let mut bytes = vec![0; 2 * length];
        self.0.host.random.fill(&mut bytes);
        let numbers =
            bytes.chunks(2).map(|pair| usize::from(u16::from_le_bytes([pair[0], pair[1]])));
        numbers.map(|number| char::from(alphabet[number % alphabet.len()])).collect()
    }
}

fn busy() -> Failure {
    Failure::Unavailable {
        reason: "too many identity changes are in progress; retry later".to_owned(),
    }
}

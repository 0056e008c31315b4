//! O4: acknowledged revocations and rotations survive every recovery.

use super::BUCKET;
use super::admin::{Admin, retry, unless_status};
use crate::machines::{Machine, root_key};
use crate::options::Dice;
use anyhow::{Context as _, Result, anyhow, ensure};
use ashlar::identity::RootKey;
use ashlar_api::Empty;
use ashlar_api::access::{ROTATE_ROOT_KEY, RootCredentials, RotateRootKey};
use ashlar_api::encryption::MASTER_KEY_STATUS;
use ashlar_api::iam::{CREATE_KEY, CreateKey, DELETE_KEY, DeleteKey};
use ashlar_s3::access::Identities as _;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Marks the errors of [`Access::check`].
#[derive(Debug)]
pub(super) struct Violation;

#[derive(Clone)]
pub(super) struct Access {
    root: RootKey,
    old_roots: Vec<String>,
    /// Whether each access key is valid.
    keys: BTreeMap<String, bool>,
    /// The fingerprint of the master key, if the model knows it.
    master: Option<String>,
    /// Whether a restore has undone a rotation of the master key, so that two generations may have different keys.
    has_forked: bool,
}

impl Access {
    pub(super) async fn start(admin: &Admin) -> Result<Self> {
        let mut access = Self {
            root: root_key(),
            old_roots: Vec::new(),
            keys: BTreeMap::new(),
            master: None,
            has_forked: false,
        };
        for _ in 0..3 {
            access.create_key(admin).await?;
        }
        Ok(access)
    }

    pub(super) fn root(&self) -> &RootKey {
        &self.root
    }

    /// Rotates, revokes or creates a key.
    pub(super) async fn change(&mut self, admin: &Admin, dice: &Dice) -> Result<bool> {
        let valid = self.keys.iter().find(|(_, is_valid)| **is_valid).map(|(id, _)| id.clone());
        match (dice.below(5), valid) {
            (0, _) => self.rotate_root_key(admin).await?,
            (1, _) => self.rotate_master_key(admin).await?,
            (2 | 3, Some(id)) => self.revoke_key(admin, id).await?,
            _ => self.create_key(admin).await?,
        }
        Ok(true)
    }

    /// Applies the restore of a backup, which returns everything but the root key to its state in `saved`.
    ///
    /// The model forgets what that changes, because a redone recovery may then take either state.
    pub(super) fn restore(&mut self, saved: &Self) {
        self.keys.retain(|id, is_valid| saved.keys.get(id) == Some(&*is_valid));
        self.has_forked |= self.master != saved.master;
        self.master.take_if(|master| saved.master.as_ref() != Some(&*master));
    }

    /// Applies the conflicts that a redone recovery reports. After a fork it keeps the master key that the recovered objects
    /// need, and cannot take over the access keys that were created under the other. Revocations must still hold.
    pub(super) fn note_conflicts(&mut self, conflicts: &BTreeSet<String>) {
        if self.has_forked && conflicts.contains("the master key") {
            self.master = None;
            self.keys
                .retain(|id, is_valid| !*is_valid || !conflicts.contains(&format!("key {id:?}")));
        }
    }

    /// Tries every key on every node.
    pub(super) async fn check(&self, admin: &Admin) -> Result<()> {
        self.compare(admin).await.context(Violation)
    }

    async fn compare(&self, admin: &Admin) -> Result<()> {
        let mut keys = self.keys.clone();
        keys.extend(self.old_roots.iter().map(|id| (id.clone(), false)));
        keys.insert(self.root.access_key.clone(), true);
        for index in admin.world.members() {
            for (id, &is_valid) in &keys {
                let is_accepted = retry(|| accepts(admin, index, id.clone())).await?;
                let verb = if is_accepted { "accepts" } else { "refuses" };
                ensure!(is_accepted == is_valid, "node-{} {verb} the key {id}", index + 1);
            }
        }
        let status = retry(|| admin.call(MASTER_KEY_STATUS, Empty {})).await?;
        let is_current = self.master.is_none() || status.fingerprint == self.master;
        ensure!(is_current && status.missing.is_empty(), "{status:?}, expected {:?}", self.master);
        Ok(())
    }

    async fn create_key(&mut self, admin: &Admin) -> Result<()> {
        let user = Some(format!("user-{}", admin.dice.u64()));
        let request = CreateKey {
            user,
            buckets: vec![BUCKET.to_owned()],
            read: true,
            ..CreateKey::default()
        };
        let created = retry(|| admin.call(CREATE_KEY, request.clone())).await?;
        self.keys.insert(created.key.access_key, true);
        Ok(())
    }

    async fn revoke_key(&mut self, admin: &Admin, id: String) -> Result<()> {
        let request = DeleteKey { account: None, access_key: id.clone() };
        let revoke = || async { unless_status(404, admin.call(DELETE_KEY, request.clone()).await) };
        match retry(revoke).await? {
            Some(Empty {}) => self.keys.insert(id, false),
            // An attempt took effect without an acknowledgement.
            None => self.keys.remove(&id),
        };
        Ok(())
    }

    async fn rotate_root_key(&mut self, admin: &Admin) -> Result<()> {
        let RootCredentials { access_key, secret_key } =
            retry(|| admin.call(ROTATE_ROOT_KEY, RotateRootKey::default())).await?;
        let old = std::mem::replace(&mut self.root, RootKey { access_key, secret_key });
        self.old_roots.push(old.access_key);
        Ok(())
    }

    async fn rotate_master_key(&mut self, admin: &Admin) -> Result<()> {
        let rotation = retry(|| {
            admin.ask(|it| async move {
                let key = ashlar_crypto::Key::generate(|bytes| it.host.random.fill(bytes));
                it.auth.rotate_master_key(&key, false).await?;
                Ok(key.fingerprint())
            })
        });
        self.master = Some(rotation.await?);
        Ok(())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the keys are not the acknowledged ones")
    }
}

/// Fails if the node cannot tell.
async fn accepts(admin: &Admin, index: usize, id: String) -> Result<bool> {
    let parts = |it: &Machine| Some((it.node()?.auth().clone(), it.life()?.clone()));
    let (auth, life) = admin.world.look(index, parts).flatten().context("the node is down")?;
    match life.spawn(async move { auth.resolve(&id, None).await.map(drop) }).await? {
        Err(error) if error.code.status().is_server_error() => Err(anyhow!("{error:?}")),
        result => Ok(result.is_ok()),
    }
}

//! The master key and the versions of the cluster key that it wraps.
//!
//! The master key is created on first use. It is always durable on the nodes before its fingerprint is
//! committed, so a crash in between leaves only an unused file.

use crate::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_crypto::{Key, Salt};
use ashlar_types::keyring::{ClusterKey, Keyring};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};

/// Keeps master keys outside the metadata, so that they are in no log or backup.
#[async_trait]
pub trait MasterKeyStore: Send + Sync {
    /// The key with this fingerprint, if any reachable node has it.
    async fn load(&self, fingerprint: &str) -> Option<Key>;

    /// Makes a key durable on at least a majority of the metadata nodes.
    async fn store(&self, key: &Key) -> Result<(), Failure>;

    /// Whether the stored keys are encrypted with an external key.
    fn is_sealed(&self) -> bool {
        false
    }
}

/// Why an operation on an encryption key failed.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The request cannot succeed as it is. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The cluster did not confirm the change.
    #[error(transparent)]
    Cluster(#[from] Failure),
}

impl Directory {
    /// The keyring, once a master key exists.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.get("")
    }

    /// The fingerprints of the master keys that stored data depends on.
    pub fn master_keys(&self) -> BTreeSet<String> {
        self.cluster_keys().iter().map(|key| key.master.clone()).collect()
    }

    pub(crate) fn cluster_keys(&self) -> &[ClusterKey] {
        self.keyring().map_or(&[], |keyring| &keyring.versions)
    }
}

impl Auth {
    /// Encrypts `plain` so that any node can open it, but only with the same `binding`.
    pub async fn seal(&self, binding: &str, plain: &[u8]) -> Result<Vec<u8>, Failure> {
        let (version, wrapped) = self.current_cluster_key().await?;
        let key = self.unwrap_cluster_key(version, &wrapped).await?;
        Ok(with_version(version, &key.seal(self.new_salt(), binding, plain)))
    }

    /// `None` if `sealed` is damaged, forged or bound to something else.
    pub async fn open(&self, binding: &str, sealed: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let Some((version, sealed)) = split_version(sealed) else { return Ok(None) };
        let found =
            self.find_or_catch_up(|directory| directory.cluster_keys().get(version).cloned());
        let Some(wrapped) = found.await? else { return Ok(None) };
        Ok(self.unwrap_cluster_key(version, &wrapped).await?.open(binding, sealed))
    }

    /// A disk from before the conversion to an external key can forge tokens with the earlier cluster keys.
    pub(crate) fn is_retired_token(&self, directory: &Directory, sealed: &[u8]) -> bool {
        let newest = directory.cluster_keys().len().saturating_sub(1);
        self.0.master_keys.is_sealed()
            && split_version(sealed).is_some_and(|(version, _)| version < newest)
    }

    /// The current master key, for an export.
    pub async fn master_key(&self) -> Result<Key, Failure> {
        Box::pin(self.catch_up()).await?;
        self.load_master_key(&self.current_cluster_key().await?.1.master).await
    }

    /// Records that the operator has saved the master key, which enables SSE-S3 and SSE-KMS.
    pub async fn confirm_master_key_export(&self, fingerprint: &str) -> Result<(), KeyError> {
        self.update(|directory, changes| {
            let keyring =
                directory.keyring().filter(|keyring| keyring.master() == Some(fingerprint));
            let keyring = keyring.ok_or_else(|| {
                KeyError::Refused("this is not the current master key: export it again".to_owned())
            })?;
            changes.put(Keyring { exported: true, ..keyring.clone() });
            Ok(())
        })
        .await
    }

    /// Gives the nodes a master key that the keyring refers to.
    pub async fn import_master_key(&self, key: &Key) -> Result<(), KeyError> {
        Box::pin(self.catch_up()).await?;
        let (needed, given) = (self.last_known().master_keys(), key.fingerprint());
        if needed.contains(&given) {
            return Ok(self.0.master_keys.store(key).await?);
        }
        Err(KeyError::Refused(if needed.is_empty() {
            "this cluster has no master key yet, so nothing needs to be imported".to_owned()
        } else {
            format!(
                "this is master key {given}, but the cluster needs {}: import that export",
                Vec::from_iter(needed).join(" and ")
            )
        }))
    }

    /// Wraps the cluster keys with `new`, which the caller has saved, and adds a version for new data.
    /// With `allow_missing`, versions whose master key is lost are left as they are.
    pub async fn rotate_master_key(&self, new: &Key, allow_missing: bool) -> Result<(), KeyError> {
        Box::pin(self.0.client.await_journal()).await?;
        Box::pin(self.catch_up()).await?;
        let old = self.last_known().cluster_keys().to_vec();
        let mut versions = self.rewrap(&old, new, allow_missing).await?;
        versions.push(self.wrap_cluster_key(new, old.len(), &self.new_key()));
        self.0.master_keys.store(new).await?;
        self.update(|directory, changes| {
            if let Some(keyring) = directory.keyring()
                && keyring.master() == Some(&new.fingerprint())
            {
                // Storing it again makes a retry wait for the archive.
                changes.put(keyring.clone());
                return Ok(());
            }
            if directory.cluster_keys() != old {
                return Err(KeyError::Refused(
                    "the master key was changed by another request: try again".to_owned(),
                ));
            }
            changes.put(Keyring { id: String::new(), versions: versions.clone(), exported: true });
            Ok(())
        })
        .await
    }

    /// The fingerprints of needed master keys that no reachable node has.
    pub async fn missing_master_keys(&self) -> Result<Vec<String>, Failure> {
        Box::pin(self.catch_up()).await?;
        let (needed, mut missing) = (self.last_known().master_keys(), Vec::new());
        for fingerprint in needed {
            if self.0.master_keys.load(&fingerprint).await.is_none() {
                missing.push(fingerprint);
            }
        }
        Ok(missing)
    }

    /// Another node may use a new key version before this node's local copy has it.
    pub(crate) async fn find_or_catch_up<T>(
        &self,
        find: impl Fn(&Directory) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        if let Some(found) = find(&self.last_known()) {
            return Ok(Some(found));
        }
        Box::pin(self.catch_up()).await?;
        Ok(find(&self.last_known()))
    }

    async fn unwrap_cluster_key(
        &self,
        version: usize,
        wrapped: &ClusterKey,
    ) -> Result<Key, Failure> {
        open_cluster_key(&self.load_master_key(&wrapped.master).await?, version, wrapped)
    }

    pub(crate) fn new_key(&self) -> Key {
        Key::generate(|bytes| self.0.host.random.fill(bytes))
    }

    pub(crate) fn new_salt(&self) -> Salt {
        self.0.host.random.next_u128().to_le_bytes()
    }

    async fn current_cluster_key(&self) -> Result<(usize, ClusterKey), Failure> {
        let current = |directory: &Directory| {
            directory.cluster_keys().iter().cloned().enumerate().next_back()
        };
        loop {
            match self.find_or_catch_up(current).await? {
                Some(found) => return Ok(found),
                None => Box::pin(self.create_keyring()).await?,
            }
        }
    }

    async fn create_keyring(&self) -> Result<(), Failure> {
        self.0.client.await_journal().await?;
        let master = self.0.proposed_master_key.get_or_init(|| self.new_key());
        self.0.master_keys.store(master).await?;
        self.update(|directory, changes| {
            if directory.keyring().is_none() {
                let versions = vec![self.wrap_cluster_key(master, 0, &self.new_key())];
                changes.put(Keyring { versions, ..Keyring::default() });
            }
            Ok(())
        })
        .await
    }

    async fn rewrap(
        &self,
        old: &[ClusterKey],
        new: &Key,
        allow_missing: bool,
    ) -> Result<Vec<ClusterKey>, KeyError> {
        let (mut masters, mut versions) = (BTreeMap::new(), Vec::new());
        for (version, wrapped) in old.iter().enumerate() {
            let fingerprint = wrapped.master.as_str();
            if !masters.contains_key(fingerprint) {
                masters.insert(fingerprint, self.0.master_keys.load(fingerprint).await);
            }
            versions.push(match &masters[fingerprint] {
                Some(master) => self.wrap_cluster_key(
                    new,
                    version,
                    &open_cluster_key(master, version, wrapped)?,
                ),
                None if allow_missing => wrapped.clone(),
                None => {
                    let problem = missing_master_key(fingerprint);
                    return Err(KeyError::Refused(format!(
                        "{problem}, or rotate with --allow-missing if it is lost"
                    )));
                }
            });
        }
        Ok(versions)
    }

    async fn load_master_key(&self, fingerprint: &str) -> Result<Key, Failure> {
        let key = self.0.master_keys.load(fingerprint).await;
        key.ok_or_else(|| Failure::Unavailable { reason: missing_master_key(fingerprint) })
    }

    fn wrap_cluster_key(&self, master: &Key, version: usize, key: &Key) -> ClusterKey {
        ClusterKey {
            master: master.fingerprint(),
            sealed: master.seal(self.new_salt(), &binding(version), key.expose()),
        }
    }
}

/// Describes the effect of a missing master key, and the remedy.
pub fn missing_master_key(fingerprint: &str) -> String {
    format!(
        "no reachable node has master key {fingerprint}, so the access keys and the SSE-S3 and SSE-KMS \
         objects that it protects are unreadable: run `ashlar master-key import FILE`"
    )
}

/// Prefixes a sealed value with the version of the key that sealed it.
pub(crate) fn with_version(version: usize, sealed: &[u8]) -> Vec<u8> {
    let version = u32::try_from(version).expect("the size limit of an entity bounds its versions");
    [&version.to_le_bytes(), sealed].concat()
}

pub(crate) fn split_version(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (version, sealed) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*version) as usize, sealed))
}

/// Whether `new` has all cluster keys of `old`. False if `masters` lacks a key that is needed to tell.
pub fn extends_keyring(masters: &[Key], old: &Keyring, new: &Keyring) -> bool {
    // Versions are random and are only appended, so the last one identifies all.
    let Some(version) = old.versions.len().checked_sub(1) else { return true };
    let fingerprint = |keyring: &Keyring| {
        let wrapped = keyring.versions.get(version)?;
        let master = masters.iter().find(|key| key.fingerprint() == wrapped.master)?;
        Some(open_cluster_key(master, version, wrapped).ok()?.fingerprint())
    };
    fingerprint(old).is_some_and(|old| Some(old) == fingerprint(new))
}

fn open_cluster_key(master: &Key, version: usize, wrapped: &ClusterKey) -> Result<Key, Failure> {
    master.open_key(&binding(version), &wrapped.sealed).ok_or_else(|| Failure::Unavailable {
        reason: format!("version {version} of the cluster key is damaged"),
    })
}

fn binding(version: usize) -> String {
    format!("cluster key {version}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::generate(|bytes| bytes.fill(byte))
    }

    fn keyring(master: u8, keys: &[u8]) -> Keyring {
        let wrap = |(version, &byte)| ClusterKey {
            master: key(master).fingerprint(),
            sealed: key(master).seal(Salt::default(), &binding(version), key(byte).expose()),
        };
        Keyring { versions: keys.iter().enumerate().map(wrap).collect(), ..Keyring::default() }
    }

    #[test]
    fn o4_only_a_rotation_of_the_same_keys_extends_a_keyring() {
        let (masters, old) = ([key(1), key(2)], keyring(1, &[10, 11]));
        assert!(extends_keyring(&masters, &old, &keyring(2, &[10, 11, 12])));
        for other in [keyring(2, &[10, 13, 12]), keyring(2, &[10]), keyring(3, &[10, 11, 12])] {
            assert!(!extends_keyring(&masters, &old, &other));
        }
        assert!(!extends_keyring(&[], &old, &old));
    }
}

//! Changes that only the cluster administrator makes: rotating the root key and confirming a restore.

use crate::Auth;
use ashlar_client::Failure;
use ashlar_s3::SecretKey;
use ashlar_types::identity::{AccessKey, ClusterAccess, FIRST_ACCOUNT};

/// Why the root key was not rotated.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// Another key has the new id.
    #[error("the access key {0} is already in use: choose a different one")]
    KeyTaken(String),
    /// The cluster did not confirm the change.
    #[error(transparent)]
    Cluster(#[from] Failure),
}

impl Auth {
    /// Replaces the root key. The replaced key stays valid until `previous_until_ms`, if that is given;
    /// any earlier one ends now.
    pub async fn rotate_root_key(
        &self,
        id: &str,
        secret: &SecretKey,
        previous_until_ms: Option<u64>,
    ) -> Result<(), RotationError> {
        let config = &self.0.config;
        let new = self.import_access_key(FIRST_ACCOUNT, None, id, secret).await?;
        let configured = self
            .import_access_key(FIRST_ACCOUNT, None, &config.access_key, &config.secret_key)
            .await?;
        self.update(|directory, changes| {
            if directory.is_key_taken(id) {
                return Err(RotationError::KeyTaken(id.to_owned()));
            }
            let mut access = directory.access().cloned().unwrap_or_default();
            let stored = directory.rotated_root_key();
            // These times order the rotations, so they increase even if clocks differ.
            let after_ms = stored.map_or(self.0.rotated_ms, |old| old.created_ms);
            let created_ms = new.created_ms.max(after_ms.saturating_add(1));
            access.root_key = Some(AccessKey { created_ms, ..new.clone() });
            let old = stored.unwrap_or(&configured).clone();
            access.previous_root_key =
                previous_until_ms.map(|until| AccessKey { expires_ms: Some(until), ..old });
            changes.put(access);
            Ok(())
        })
        .await
    }

    /// Stores this node's root key for all nodes, if a recovery or restore has undone its rotation.
    pub async fn reinstate_root_key(&self) -> Result<(), Failure> {
        if !self.last_known().lacks_own_root_key() {
            return Ok(());
        }
        let (id, secret) = (&self.0.config.access_key, &self.0.config.secret_key);
        let key = self.import_access_key(FIRST_ACCOUNT, None, id, secret).await?;
        self.update(|directory, changes| {
            if let Some(access) = directory.access().filter(|_| directory.lacks_own_root_key()) {
                let root_key = Some(AccessKey { created_ms: self.0.rotated_ms, ..key.clone() });
                changes.put(ClusterAccess { root_key, previous_root_key: None, ..access.clone() });
            }
            Ok(())
        })
        .await
    }

    /// The id and secret of the root key, if it has ever been rotated.
    pub async fn rotated_root_key(&self) -> Result<Option<(String, SecretKey)>, Failure> {
        let Some(key) = self.last_known().rotated_root_key().cloned() else {
            return Ok(None);
        };
        let secret = self.open_secret(&key).await?;
        Ok(Some((key.id, secret)))
    }

    /// Resumes tenant access and lifecycle rules after a restore. Returns whether they were paused.
    pub async fn confirm_restore(&self) -> Result<bool, Failure> {
        self.update(|directory, changes| {
            let paused = directory.access().filter(|access| access.paused);
            if let Some(access) = paused {
                changes.put(ClusterAccess { paused: false, ..access.clone() });
            }
            Ok(paused.is_some())
        })
        .await
    }
}

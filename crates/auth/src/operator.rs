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
            let old = access.root_key.replace(new.clone()).unwrap_or_else(|| configured.clone());
            access.previous_root_key =
                previous_until_ms.map(|until| AccessKey { expires_ms: Some(until), ..old });
            changes.put(access);
            Ok(())
        })
        .await
    }

    /// The id and secret of the root key, if it has ever been rotated.
    pub async fn rotated_root_key(&self) -> Result<Option<(String, SecretKey)>, Failure> {
        let Some(key) = self.last_known().access().and_then(|access| access.root_key.clone())
        else {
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

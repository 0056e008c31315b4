//! Encrypts the secrets of access keys before they leave the process.

use crate::Auth;
use ashlar_client::Failure;
use ashlar_s3::SecretKey;
use ashlar_types::identity::AccessKey;

impl Auth {
    /// The value of [`AccessKey::sealed_secret`].
    pub async fn seal_secret(&self, id: &str, secret: &SecretKey) -> Result<Vec<u8>, Failure> {
        self.seal(&key_binding(id), secret.expose().as_bytes()).await
    }

    /// The secret of a key; `None` if it is damaged.
    pub async fn secret_of(&self, key: &AccessKey) -> Result<Option<SecretKey>, Failure> {
        let plain = self.open(&key_binding(&key.id), &key.sealed_secret).await?;
        Ok(plain.and_then(|bytes| String::from_utf8(bytes).ok()).map(SecretKey::new))
    }

    pub(crate) async fn open_secret(&self, key: &AccessKey) -> Result<SecretKey, Failure> {
        self.secret_of(key).await?.ok_or_else(|| Failure::Unavailable {
            reason: format!(
                "the secret of access key {} cannot be decrypted: replace the key",
                key.id
            ),
        })
    }
}

fn key_binding(id: &str) -> String {
    format!("access key {id}")
}

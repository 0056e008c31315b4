//! Reads versions for a sender.

use crate::protocol::error::{Code, S3Error};
use crate::storage::{Failure, Found, GetRequest, Storage, keys};
use ashlar_types::encryption::{Encryption, Scheme};
use ashlar_types::replication::ReplicaVersion;
use ashlar_types::{Attribute, AttributeChange};

/// Reads the objects of one bucket with the rights of a replication rule.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    /// The local storage.
    pub storage: &'a dyn Storage,
    /// The id of the account that owns the bucket. With `None`, the KMS keys of all accounts are used.
    pub account: Option<&'a str>,
    /// [`ashlar_types::replication::Destination::is_by_root`].
    pub is_by_root: bool,
}

impl Reader<'_> {
    /// Content and checksums are decrypted, except those of SSE-C objects.
    pub async fn get(&self, request: GetRequest<'_>) -> Result<Found, Failure> {
        let (found, attributes) = self.storage.get(request).await?;
        let Some(Encryption { scheme, sealed_key }) = attributes.encryption() else {
            return Ok(found);
        };
        let service = self.storage.key_service();
        let service = service.ok_or_else(|| S3Error::not_implemented("server-side encryption"))?;
        let denied = |message: String| Err(S3Error::new(Code::AccessDenied, message).into());
        let key = match scheme {
            Scheme::Customer => return Ok(found),
            Scheme::Managed => None,
            Scheme::Named(key) if self.account.is_some_and(|own| own != key.account) => {
                return denied(format!("its KMS key {} belongs to another account", key.name));
            }
            Scheme::Named(key) if !self.is_by_root && service.requires_allow(key) => {
                return denied(format!(
                    "its KMS key {} is restricted, so the account's root user must run `ashlar replication resync`",
                    key.name
                ));
            }
            Scheme::Named(key) => Some(key),
        };
        Ok(keys::decrypt(found, Some(service.unwrap_keys(key, sealed_key).await?)))
    }
}

/// Removes a data key that only this cluster can open. The destination creates its own.
pub fn without_secrets(mut version: ReplicaVersion) -> ReplicaVersion {
    if let Some(encryption) = version.attributes.encryption()
        && encryption.scheme != Scheme::Customer
    {
        let encryption = Encryption { scheme: encryption.scheme.clone(), sealed_key: Vec::new() };
        version
            .attributes
            .change(AttributeChange::Put(Attribute::Encryption(Box::new(encryption))));
    }
    version
}

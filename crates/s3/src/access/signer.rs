//! The credentials of a request, kept so that they can be checked again before an upload commits.

use super::caller::Caller;
use super::identities::Identities;
use crate::config::SecretKey;
use crate::protocol::error::{Code, S3Result};
use crate::signature::Signing;
use std::sync::Arc;
use subtle::ConstantTimeEq as _;

/// A caller and the credentials that identified it.
#[derive(Clone, Default)]
pub(crate) struct Signer {
    pub(crate) caller: Arc<Caller>,
    /// Empty for an anonymous or internal caller.
    pub(crate) access_key: String,
    pub(crate) signing: Option<Signing>,
    secret: Option<SecretKey>,
    token: Option<String>,
}

impl Signer {
    pub(crate) fn anonymous() -> Self {
        Self::default()
    }

    /// For a request that this process makes.
    pub(crate) fn internal(caller: Caller) -> Self {
        Self { caller: Arc::new(caller), ..Self::default() }
    }

    /// Looks up a key. The signer may be used only after a signature was verified with the secret.
    pub(crate) async fn resolve(
        identities: &dyn Identities,
        access_key: &str,
        token: Option<&str>,
    ) -> S3Result<(SecretKey, Self)> {
        let (secret, caller) = identities.resolve(access_key, token).await?;
        let (access_key, token) = (access_key.to_owned(), token.map(str::to_owned));
        Ok((
            secret.clone(),
            Self { caller, access_key, signing: None, secret: Some(secret), token },
        ))
    }

    /// The caller with its present policies. Fails if the credentials are no longer valid.
    pub(super) async fn resolve_again(&self, identities: &dyn Identities) -> S3Result<Arc<Caller>> {
        let Some(verified) = &self.secret else {
            return identities.admit_anonymous().await.map(|()| Arc::clone(&self.caller));
        };
        let (secret, caller) = identities.resolve(&self.access_key, self.token.as_deref()).await?;
        // The id of a deleted key can be imported again with another secret.
        let is_same = secret.expose().as_bytes().ct_eq(verified.expose().as_bytes()).into();
        if is_same { Ok(caller) } else { Err(Code::InvalidAccessKeyId.into()) }
    }
}

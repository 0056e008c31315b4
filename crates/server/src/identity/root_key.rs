//! The root key: generated or taken from the environment at bootstrap, and stored from then on.

use anyhow::{Context, Result, bail, ensure};
use ashlar_host::Host;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

const VARIABLES: [&str; 2] = ["ASHLAR_ROOT_ACCESS_KEY", "ASHLAR_ROOT_SECRET_KEY"];
/// Not `MINIO_ACCESS_KEY`, which often holds an application's key.
const MINIO_VARIABLES: [&str; 2] = ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"];

/// The credentials that may do everything. `Debug` omits the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKey {
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
}

/// The content of `root.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RotatedKey {
    #[serde(flatten)]
    pub(super) key: RootKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rotated_ms: Option<u64>,
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RootKey({}, …)", self.access_key)
    }
}

impl RootKey {
    /// A random one.
    pub fn generate(host: &Host) -> Self {
        let (mut access, mut secret) = ([0; 8], [0; 20]);
        host.random.fill(&mut access);
        host.random.fill(&mut secret);
        Self {
            access_key: format!("ASHL{}", hex::encode_upper(access)),
            secret_key: hex::encode(secret),
        }
    }

    /// The validated key from `ASHLAR_ROOT_ACCESS_KEY` and `ASHLAR_ROOT_SECRET_KEY`, or else from `MINIO_ROOT_USER` and
    /// `MINIO_ROOT_PASSWORD`; `None` if none is set.
    pub fn from_env() -> Result<Option<Self>> {
        let [access, secret] = Self::variables();
        let key = match (variable(access)?, variable(secret)?) {
            (Some(access_key), Some(secret_key)) => Self { access_key, secret_key },
            (None, None) => return Ok(None),
            _ => bail!(
                "only one of {access} and {secret} is set: set both, or neither to generate a key"
            ),
        };
        check_access_key(&key.access_key).with_context(|| format!("invalid {access}"))?;
        check_secret_key(&key.secret_key).with_context(|| format!("invalid {secret}"))?;
        Ok(Some(key))
    }

    /// The names of the variables from which [`Self::from_env`] reads the access key and the secret key.
    pub fn variables() -> [&'static str; 2] {
        let is_unset = |name| matches!(variable(name), Ok(None));
        if VARIABLES.into_iter().all(is_unset) { MINIO_VARIABLES } else { VARIABLES }
    }

    /// The validated key from the environment, or a random one if none is set.
    pub fn from_env_or_random(host: &Host) -> Result<Self> {
        Ok(Self::from_env()?.unwrap_or_else(|| Self::generate(host)))
    }

    /// Checks that the key is usable and not too short.
    pub(crate) fn check(&self) -> Result<()> {
        check_access_key(&self.access_key).and_then(|()| check_secret_key(&self.secret_key))
    }

    /// Warns if this key, stored in `file`, is invalid or differs from the environment. Clients depend on the stored
    /// key, so neither prevents a start.
    pub(crate) fn warn_of_problems(&self, file: &Path) {
        const REMEDY: &str = "to change the key, run `ashlar cluster rotate-root-key`";
        let file = file.display();
        if let Err(error) = self.check() {
            tracing::warn!(%file, "the stored root key is unsafe or unusable: {error}; {REMEDY}");
        }
        for (name, stored) in
            Self::variables().into_iter().zip([&self.access_key, &self.secret_key])
        {
            match variable(name) {
                Ok(Some(value)) if value != *stored => {
                    tracing::warn!(%file, "{name} differs from the stored root key and is ignored; {REMEDY}");
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%file, "using the stored root key: {error:#}"),
            }
        }
    }
}

/// Like [`RootKey::from_env_or_random`], but logs an invalid key and returns a random one in its place.
pub fn root_key(host: &Host) -> RootKey {
    RootKey::from_env_or_random(host).unwrap_or_else(|error| {
        tracing::warn!("{error:#}; using a random root key");
        RootKey::generate(host)
    })
}

fn variable(name: &str) -> Result<Option<String>> {
    crate::config::secrets::from_env(&ashlar_host::RealDisk, name)
}

fn check_access_key(key: &str) -> Result<()> {
    ensure!(
        key.len() >= 3 && crate::config::fits_credential_scope(key),
        "the access key must have 3 to 128 printable ASCII characters, without spaces, '/' or ','"
    );
    Ok(())
}

fn check_secret_key(key: &str) -> Result<()> {
    ensure!(key.chars().count() >= 8, "the secret key must have at least 8 characters");
    ensure!(
        key.trim() == key && !key.contains(|c: char| c.is_control() || c == '\u{feff}'),
        "the secret key must not contain control characters, or begin or end with a space"
    );
    Ok(())
}

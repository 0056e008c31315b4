//! What the S3 service is told at its start: region, domains, owner, keys.

pub(crate) mod derived_key;

use derived_key::{DerivedKey, KeyCache};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A secret key. Nothing prints it (S3).
#[derive(Clone)]
pub struct SecretKey(Arc<Secret>);

struct Secret {
    text: String,
    derived: KeyCache,
}

impl SecretKey {
    /// Wraps a secret.
    pub fn new(secret: impl Into<String>) -> Self {
        Self(Arc::new(Secret { text: secret.into(), derived: KeyCache::default() }))
    }

    /// The secret itself: for signing only.
    pub fn expose(&self) -> &str {
        &self.0.text
    }

    /// The Signature Version 4 key for a date, region and service.
    pub(crate) fn derive(&self, scope: [&str; 3]) -> Arc<DerivedKey> {
        self.0.derived.get(self.expose(), scope)
    }
}

impl PartialEq for SecretKey {
    fn eq(&self, other: &Self) -> bool {
        self.expose() == other.expose()
    }
}

impl Eq for SecretKey {}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey")
    }
}

/// The keys that may sign.
#[derive(Debug, Clone, Default)]
pub struct Credentials(BTreeMap<String, SecretKey>);

impl Credentials {
    /// One key.
    pub fn single(access_key: impl Into<String>, secret: SecretKey) -> Self {
        Self(BTreeMap::from([(access_key.into(), secret)]))
    }

    /// The secret of an access key.
    pub fn secret(&self, access_key: &str) -> Option<&SecretKey> {
        self.0.get(access_key)
    }
}

/// The region of a service for which none was configured.
pub const DEFAULT_REGION: &str = "us-east-1";

/// Which signatures the service accepts.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct SignatureRules {
    /// Whether to accept Signature Version 2. On by default.
    pub version_2: bool,
    /// Whether signatures and location constraints must name [`S3Config::region`]. If `None`, they must unless it is
    /// [`DEFAULT_REGION`]. GetBucketLocation always accepts any region.
    pub strict_region: Option<bool>,
}

impl Default for SignatureRules {
    fn default() -> Self {
        Self { version_2: true, strict_region: None }
    }
}

/// The settings of access control.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct AccessRules {
    /// The peers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are believed.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Whether new buckets have ACLs enabled unless the request sets their object ownership.
    pub acls_in_new_buckets: bool,
    /// Whether buckets with ACLs disabled ignore `x-amz-acl: public-read` instead of refusing it.
    pub ignore_public_read: bool,
    /// Whether the keys that clients name lose their leading slashes before authorisation.
    pub strip_leading_slashes: bool,
    /// The origins that CORS allows where no bucket's rules apply, each with at most one `*`.
    pub cors_origins: Vec<String>,
}

impl AccessRules {
    /// Parses an IP address or a CIDR network.
    pub fn parse_proxy(text: &str) -> Option<ipnet::IpNet> {
        text.parse().ok().or_else(|| Some(text.parse::<std::net::IpAddr>().ok()?.into()))
    }
}

/// Returns the time in milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Gives random numbers for request ids.
pub type RandomSource = Arc<dyn Fn() -> u128 + Send + Sync>;

/// What the service is told.
#[derive(Clone)]
pub struct S3Config {
    /// The region of all buckets. See also [`SignatureRules::strict_region`].
    pub region: String,
    /// Domains under which `bucket.domain` names a bucket. See [`crate::normalize_domain`].
    pub domains: Vec<String>,
    /// The canonical id and display name of the first account.
    pub owner: String,
    /// Who may sign.
    pub credentials: Arc<Credentials>,
    /// For request ids.
    pub random: RandomSource,
}

impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Config")
            .field("region", &self.region)
            .field("domains", &self.domains)
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

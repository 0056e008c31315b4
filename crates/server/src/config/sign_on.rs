//! The identity providers of the console and STS.

use super::units;
use ashlar_iam::sign_on::{LdapSettings, OidcSettings};
use serde::{Deserialize, Serialize};

/// The identity providers of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SignOnConfig {
    /// Maximum duration of a session, from 15 minutes to 7 days. Changes at the provider affect only new sessions.
    #[serde(deserialize_with = "units::seconds")]
    pub session_seconds: u64,
    /// An OpenID Connect provider.
    pub oidc: Option<Box<OidcSettings>>,
    /// An LDAP directory.
    pub ldap: Option<Box<LdapSettings>>,
}

impl Default for SignOnConfig {
    fn default() -> Self {
        Self { session_seconds: 12 * 3600, oidc: None, ldap: None }
    }
}

impl SignOnConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

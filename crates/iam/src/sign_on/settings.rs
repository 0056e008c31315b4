//! The providers' sections of the node configuration.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// An OpenID Connect provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct OidcSettings {
    /// URL of the issuer, exactly as in the `iss` claim. Plain HTTP is limited to `s3.outbound_allow`.
    pub issuer: String,
    /// Client ID that is registered with the provider.
    pub client_id: String,
    /// File with the client secret. A public client has none.
    pub client_secret_file: Option<PathBuf>,
    /// PEM file of authorities to trust for the provider, in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// Name of the provider on the sign-in page.
    pub display_name: String,
    /// Scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    /// Claim that names the user. It must be unique, and users must not be able to change it.
    pub username_claim: String,
    /// Claim of the ID token that selects policies. Dots separate the parts of a nested claim.
    pub policy_claim: String,
    /// Name or ID of the account that users sign in to.
    pub account: String,
    /// Policy names for each value of `policy_claim`. Without this table, the values are the policy names.
    pub policies: Option<BTreeMap<String, Vec<String>>>,
}

impl Default for OidcSettings {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: None,
            ca_file: None,
            display_name: "single sign-on".to_owned(),
            scopes: vec!["profile".to_owned(), "email".to_owned()],
            username_claim: "sub".to_owned(),
            policy_claim: "policy".to_owned(),
            account: "default".to_owned(),
            policies: None,
        }
    }
}

/// An LDAP directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct LdapSettings {
    /// `ldaps://HOST[:PORT]` for TLS, or `ldap://HOST[:PORT]` for StartTLS.
    pub url: String,
    /// PEM file of authorities to trust for the directory, in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// Identity that searches for users and groups. Without it, searches are anonymous.
    pub bind_dn: Option<String>,
    /// File with the password of `bind_dn`.
    pub bind_password_file: Option<PathBuf>,
    /// Root of the subtree that contains the users.
    pub base_dn: String,
    /// Filter that finds exactly one user. `%s` is the name that the user entered.
    pub user_filter: String,
    /// Attribute that names the user. It must be unique, and users must not be able to change it.
    pub username_attribute: String,
    /// Root of the subtree that contains the groups. Defaults to `base_dn`.
    pub group_base_dn: Option<String>,
    /// Filter that finds a user's groups. `%d` is the user's DN, and `%s` is the value of `username_attribute`.
    pub group_filter: String,
    /// Name or ID of the account that users sign in to.
    pub account: String,
    /// Policy names for each DN of a user or group.
    pub policies: BTreeMap<String, Vec<String>>,
}

impl Default for LdapSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            ca_file: None,
            bind_dn: None,
            bind_password_file: None,
            base_dn: String::new(),
            user_filter: "(uid=%s)".to_owned(),
            username_attribute: "uid".to_owned(),
            group_base_dn: None,
            group_filter: "(|(member=%d)(uniqueMember=%d)(memberUid=%s))".to_owned(),
            account: "default".to_owned(),
            policies: BTreeMap::new(),
        }
    }
}

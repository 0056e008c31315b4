//! Sign-on with the identity providers in the node's configuration.
//!
//! A provider authenticates a user and names managed policies of its account. The result is a session; nothing is stored.

mod admission;
mod ldap;
mod ldap_client;
mod openid;
mod settings;

pub use ldap::Ldap;
pub use openid::{Attempt, OpenId};
pub use settings::{LdapSettings, OidcSettings};

use crate::error::{Code, Result};
use crate::rules::sessions::Terms;
use crate::rules::{Actor, FederatedUser};
use ashlar_auth::{Session, SessionCredentials};
use ashlar_s3::access::RequestRecord;
use std::sync::Arc;

/// A node's identity providers. The default has none.
#[derive(Default)]
pub struct SignOn {
    oidc: Option<OpenId>,
    ldap: Option<Ldap>,
    session_seconds_max: u32,
}

impl SignOn {
    /// Requests for sessions longer than `session_seconds_max` are shortened.
    pub fn new(oidc: Option<OpenId>, ldap: Option<Ldap>, session_seconds_max: u32) -> Self {
        Self { oidc, ldap, session_seconds_max }
    }

    /// The OpenID Connect provider. Fails if there is none.
    pub fn oidc(&self) -> Result<&OpenId> {
        self.oidc.as_ref().ok_or_else(|| {
            Code::ValidationError.because(
                "this node has no [s3.sign_on.oidc] section, so a web identity needs a RoleArn",
            )
        })
    }

    /// The LDAP directory. Fails if there is none.
    pub fn ldap(&self) -> Result<&Ldap> {
        let absent = || Code::ValidationError.because("this node has no [s3.sign_on.ldap] section");
        self.ldap.as_ref().ok_or_else(absent)
    }

    /// Issues credentials for at most `seconds`, and notes their holder in `record`.
    pub async fn credentials(
        &self,
        actor: &Actor,
        user: &FederatedUser,
        seconds: u32,
        record: &mut RequestRecord,
    ) -> Result<SessionCredentials> {
        let terms = Terms { seconds: Some(seconds), is_for_cookie: true, ..Terms::default() };
        Ok(actor.auth.issue_session(self.session(actor, user, terms, record).await?).await?)
    }

    pub(crate) async fn session(
        &self,
        actor: &Actor,
        user: &FederatedUser,
        terms: Terms<'_>,
        record: &mut RequestRecord,
    ) -> Result<Session> {
        record.resource = Some(format!("{}/{:.256}", user.provider, user.name));
        let (session, caller) =
            actor.read(|tx| tx.federated_session(user, terms, self.session_seconds_max)).await?;
        record.caller = Some(Arc::new(caller));
        Ok(session)
    }
}

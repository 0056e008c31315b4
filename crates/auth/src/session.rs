//! Temporary credentials. Nothing is stored: the session token is the encrypted session.

use crate::directory::deny_all;
use crate::resolve::{Resolved, unavailable};
use crate::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_policy::{Kind, Policy};
use ashlar_s3::access::Caller;
use ashlar_s3::{Code, S3Error, S3Result, SecretKey};
use ashlar_types::identity::{AccessKey, Role};
use ashlar_types::{Versioned, decode, encode};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The entry of a token's context with the ids of its managed policies. Older tokens lack it.
const POLICY_IDS: &str = "ashlar:policyids";

/// What temporary credentials may do, and until when.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Session {
    /// Whose permissions the session has. They are read at each use.
    pub subject: Subject,
    /// An inline session policy.
    pub policy: Option<String>,
    /// Managed session policies.
    pub policy_arns: Vec<String>,
    /// Additional condition keys, such as the claims of a web identity.
    pub context: BTreeMap<String, Vec<String>>,
    /// In milliseconds since 1970.
    pub expires_ms: u64,
}

/// The identity behind a session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Subject {
    /// An assumed role.
    Role {
        /// The role's unique id, or a [`Directory::federated_role_id`].
        id: String,
        /// The name that the caller chose.
        session_name: String,
    },
    /// The holder of a long-term key. The session ends when that key does.
    Key {
        /// The key's id.
        access_key: String,
    },
}

/// The three values that a client signs with. `Debug` shows only the key id.
#[derive(Clone)]
pub struct SessionCredentials {
    /// The temporary access key id.
    pub access_key: String,
    /// The temporary secret.
    pub secret_key: SecretKey,
    /// The session token.
    pub token: String,
}

impl std::fmt::Debug for SessionCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SessionCredentials").field(&self.access_key).finish_non_exhaustive()
    }
}

/// The plaintext of a token.
#[derive(Serialize, Deserialize)]
struct Claims {
    session: Session,
    secret: String,
    issued_ms: u64,
    /// The sealed secret of a [`Subject::Key`], which differs for a later key with the same id.
    parent: Vec<u8>,
}

impl Versioned for Claims {
    const NAME: &'static str = "session token";
    const VERSION: u8 = 1;
}

impl Auth {
    /// Issues temporary credentials. The caller has authorised the request.
    pub async fn issue_session(&self, mut session: Session) -> Result<SessionCredentials, Failure> {
        let directory = self.directory().await?;
        let (access_key, secret_key) = (self.prefixed_id("ASIA"), self.new_secret());
        let (mut issued_ms, mut parent) = (self.0.host.clock.wall_ms(), Vec::new());
        match &session.subject {
            // A slow clock must not issue sessions that are already revoked.
            Subject::Role { id, .. } => {
                issued_ms = issued_ms
                    .max(directory.get::<Role>(id).map_or(0, |role| role.revoked_before_ms));
            }
            Subject::Key { access_key } => parent = directory.sealed_secret(access_key).to_vec(),
        }
        if !session.policy_arns.is_empty() {
            session
                .context
                .insert(POLICY_IDS.to_owned(), directory.policy_ids(&session.policy_arns));
        }
        let claims = Claims { session, secret: secret_key.expose().to_owned(), issued_ms, parent };
        let sealed = self.seal(&directory.token_binding(&access_key), &encode(&claims)).await?;
        Ok(SessionCredentials { access_key, secret_key, token: URL_SAFE_NO_PAD.encode(sealed) })
    }

    pub(crate) async fn resolve_session(
        &self,
        directory: &Directory,
        access_key: &str,
        token: &str,
    ) -> S3Result<Resolved> {
        let sealed = URL_SAFE_NO_PAD.decode(token).map_err(|_| Code::InvalidToken)?;
        if self.is_retired_token(directory, &sealed) {
            return Err(Code::ExpiredToken.into());
        }
        let opened = self.open(&directory.token_binding(access_key), &sealed).await;
        let plain = opened.map_err(|failure| unavailable(&failure))?.ok_or(Code::InvalidToken)?;
        let claims: Claims = decode(&plain).map_err(|_| Code::InvalidToken)?;
        let (mut caller, expires_ms) = directory.session_holder(&claims)?;
        let Session { policy, policy_arns, mut context, .. } = claims.session;
        let inline = policy
            .map(|text| Arc::new(Policy::parse_or_deny(&text, Kind::Session).named("inline")));
        caller
            .session_policies
            .extend(policy_arns.iter().map(|arn| directory.parsed_policy(arn)).chain(inline));
        // A deleted policy denies everything, and a later one of the same name does not replace it.
        if context.remove(POLICY_IDS).is_some_and(|ids| ids != directory.policy_ids(&policy_arns)) {
            caller.session_policies.push(deny_all("a managed session policy"));
        }
        // Session tags replace the role's tags, whose names are case-insensitive.
        caller.keys.retain(|old, _| !context.keys().any(|new| new.eq_ignore_ascii_case(old)));
        caller.keys.extend(context);
        caller
            .keys
            .insert("aws:tokenissuetime".to_owned(), vec![(claims.issued_ms / 1000).to_string()]);
        caller.is_temporary = true;
        Ok(Resolved {
            token: Some(token.to_owned()),
            secret: SecretKey::new(claims.secret),
            caller: Arc::new(caller),
            expires_ms: Some(expires_ms),
        })
    }
}

impl Directory {
    /// The caller of a session that has not been revoked, and when the session ends.
    fn session_holder(&self, claims: &Claims) -> S3Result<(Caller, u64)> {
        let revoked = || {
            S3Error::new(
                Code::InvalidAccessKeyId,
                "the session has been revoked; request new credentials",
            )
        };
        let expires_ms = claims.session.expires_ms;
        match &claims.session.subject {
            Subject::Role { id, session_name } => {
                if let Some(caller) = self.federated_caller(id, session_name) {
                    self.usable_account(&caller.account.id)?;
                    return Ok((caller, expires_ms));
                }
                let role =
                    self.get::<Role>(id).filter(|role| claims.issued_ms >= role.revoked_before_ms);
                let role = role.ok_or_else(revoked)?;
                self.usable_account(&role.account)?;
                Ok((self.role_caller(role, session_name), expires_ms))
            }
            Subject::Key { access_key } if self.sealed_secret(access_key) == claims.parent => {
                let (key, caller) = self.key_holder(access_key)?;
                let key_expires_ms = key.and_then(|key| key.expires_ms).unwrap_or(u64::MAX);
                Ok((caller, expires_ms.min(key_expires_ms)))
            }
            Subject::Key { .. } => Err(revoked()),
        }
    }

    fn policy_ids(&self, arns: &[String]) -> Vec<String> {
        arns.iter().filter_map(|arn| Some(self.managed_policy(arn)?.id.clone())).collect()
    }

    fn sealed_secret(&self, id: &str) -> &[u8] {
        self.root_key(id)
            .or_else(|| self.get::<AccessKey>(id))
            .map_or(&[], |key| &key.sealed_secret)
    }

    /// A token opens only with its own access key, and not after a restore.
    fn token_binding(&self, access_key: &str) -> String {
        format!("session {} {access_key}", self.access().map_or(0, |access| access.session_epoch))
    }
}

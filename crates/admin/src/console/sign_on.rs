//! Signs users in through an identity provider.
//!
//! An OpenID Connect provider sends the browser back to the console's static page, whose script posts the code. All
//! routes therefore keep the same-origin check, and the cookies can be `SameSite=Strict`.

use super::session::{SESSION_SECONDS, SealedCookie};
use crate::api::{Api, respond};
use ashlar_api::{ApiError, SigningKey};
use ashlar_auth::Auth;
use ashlar_iam::sign_on::{Attempt, SignOn};
use ashlar_iam::{Actor, FederatedUser};
use ashlar_s3::access::RequestRecord;
use ashlar_types::ClusterId;
use axum::response::{AppendHeaders, IntoResponse, Response};
use http::header::{ORIGIN, SET_COOKIE};
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

const ATTEMPT_SECONDS: u32 = 600;
const ORIGIN_BYTES_MAX: usize = 300;

pub(super) struct SignOnRoutes {
    pub(super) providers: Arc<SignOn>,
    api: Api,
    auth: Auth,
    attempts: SealedCookie<Attempt>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Evidence {
    Ldap { username: String, password: String },
    Oidc { state: String, code: String },
}

impl SignOnRoutes {
    pub(super) fn new(api: Api, cluster: ClusterId, auth: Auth) -> Self {
        let name = format!("ashlar-sign-on-{cluster}");
        let attempts = SealedCookie::new(name, "console sign-on", ATTEMPT_SECONDS, auth.clone());
        Self { providers: Arc::default(), api, auth, attempts }
    }

    /// The methods that the sign-in page offers.
    pub(super) fn describe(&self) -> Response {
        let oidc = self.providers.oidc().ok().map(|provider| provider.display_name());
        reply(&json!({ "oidc": oidc, "ldap": self.providers.ldap().is_ok() }), [])
    }

    /// Answers with the URL of the OpenID Connect provider's own sign-in page.
    pub(super) async fn begin(&self, head: &Parts) -> Result<Response, ApiError> {
        let site = head.headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
        let site = site.filter(|site| site.len() <= ORIGIN_BYTES_MAX);
        let site =
            site.ok_or_else(|| ApiError::invalid("the request has no valid Origin header"))?;
        let (provider, origin) = (self.providers.oidc().map_err(refusal)?, self.api.origin(head));
        let begun = provider.begin(origin.source, format!("{site}/console/")).await;
        let (url, attempt) = begun.map_err(refusal)?;
        let cookie = self.attempts.start(attempt, origin.now_ms, &head.headers).await?;
        Ok(reply(&json!({ "url": url }), [cookie]))
    }

    /// Exchanges a password or a code for a session, and writes the outcome to the audit log.
    pub(super) async fn finish(
        &self,
        head: &Parts,
        body: &[u8],
        sessions: &SealedCookie<SigningKey>,
    ) -> Result<Response, ApiError> {
        let origin = self.api.origin(head);
        let actor = Actor { auth: self.auth.clone(), caller: Arc::default(), origin };
        let mut record = RequestRecord {
            operation: "/console/sign-on",
            source: origin.source,
            ..RequestRecord::default()
        };
        let start = async {
            let user = self.authenticate(head, body, &mut record).await?;
            let issued = self
                .providers
                .credentials(&actor, &user, SESSION_SECONDS, &mut record)
                .await
                .map_err(refusal)?;
            let key = SigningKey {
                access_key: issued.access_key,
                secret_key: issued.secret_key.expose().to_owned(),
                session_token: Some(issued.token),
            };
            sessions.start(key, origin.now_ms, &head.headers).await
        };
        let cookie = Box::pin(start).await;
        self.api.log(head, &record, cookie.as_ref().err());
        Ok(reply(&json!({}), [cookie?, self.attempts.cleared()]))
    }

    async fn authenticate(
        &self,
        head: &Parts,
        body: &[u8],
        record: &mut RequestRecord,
    ) -> Result<FederatedUser, ApiError> {
        // The parser's message could quote the password.
        let malformed = |_| ApiError::invalid("the request has neither a password nor a code");
        let origin = self.api.origin(head);
        match serde_json::from_slice(body).map_err(malformed)? {
            Evidence::Ldap { username, password } => {
                record.resource = Some(format!("ldap/{username:.256}"));
                let directory = self.providers.ldap().map_err(refusal)?;
                directory.authenticate(origin.source, &username, &password).await.map_err(refusal)
            }
            Evidence::Oidc { state, code } => {
                let attempt = self.attempts.open(&head.headers, origin.now_ms).await?.ok_or_else(|| {
                    ApiError::denied("The sign-in attempt has expired or began in another browser. Try again.")
                })?;
                let provider = self.providers.oidc().map_err(refusal)?;
                provider.finish(origin.source, &attempt, &state, &code).await.map_err(refusal)
            }
        }
    }
}

fn reply<const N: usize>(json: &Value, cookies: [String; N]) -> Response {
    let headers = AppendHeaders(cookies.map(|cookie| (SET_COOKIE, cookie)));
    (headers, respond(Ok(json.to_string().into()))).into_response()
}

fn refusal(error: ashlar_iam::Error) -> ApiError {
    ApiError::new(error.code.status().as_u16(), error.code.as_str(), error)
}

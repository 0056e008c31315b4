//! OpenID Connect's authorisation code flow with PKCE, and the mapping of a claim to policies.

use super::admission::Admission;
use super::settings::OidcSettings;
use crate::error::{Code, Result, ensure};
use crate::oidc::{DISCOVERY_PATH, DOCUMENT_BYTES_MAX, Issuers, Token, WebIdentity, strings};
use crate::rules::FederatedUser;
use ashlar_host::Host;
use ashlar_outbound::{Body, Options, Outbound};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use url::Url;

/// The claims that every policy sees, with the prefix `jwt:`.
const KEPT_CLAIMS: [&str; 5] = ["email", "iss", "preferred_username", "sub", "upn"];
const CODE_BYTES_MAX: usize = 8192;

/// An OpenID Connect provider.
pub struct OpenId {
    host: Host,
    settings: OidcSettings,
    client_secret: Option<String>,
    issuers: Issuers,
    admission: Admission,
}

/// A sign-in in progress. The browser that began it must keep it, in encrypted form.
#[derive(Serialize, Deserialize)]
pub struct Attempt {
    state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
}

#[derive(Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    #[serde(default, rename = "token_endpoint_auth_methods_supported")]
    auth_methods: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

impl OpenId {
    /// Checks the settings without contacting the provider.
    pub fn new(
        host: &Host,
        settings: OidcSettings,
        client_secret: Option<String>,
        outbound: Outbound,
    ) -> Result<Self> {
        let OidcSettings { issuer, client_id, username_claim, policy_claim, .. } = &settings;
        for (key, value) in [
            ("issuer", issuer),
            ("client_id", client_id),
            ("display_name", &settings.display_name),
            ("username_claim", username_claim),
            ("policy_claim", policy_claim),
        ] {
            ensure!(
                !value.is_empty() && value.trim() == value,
                ValidationError,
                "{key} must have a value, without spaces around it"
            );
        }
        ensure!(
            Url::parse(issuer).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
                && !issuer.contains(['@', '?', '#'])
                && !issuer.ends_with(DISCOVERY_PATH),
            ValidationError,
            "issuer must be a URL such as https://login.example.com, without {DISCOVERY_PATH}"
        );
        Ok(Self {
            host: host.clone(),
            settings,
            client_secret,
            issuers: Issuers::new(host.clock.clone(), outbound),
            admission: Admission::new(host.clock.clone(), "identity provider"),
        })
    }

    /// The provider's name on the sign-in page.
    pub fn display_name(&self) -> &str {
        &self.settings.display_name
    }

    /// Returns the URL to send the browser to. The provider checks that `redirect_uri` is registered.
    pub async fn begin(
        &self,
        source: Option<IpAddr>,
        redirect_uri: String,
    ) -> Result<(String, Attempt)> {
        let endpoints = self.admission.run(source, Box::pin(self.discover())).await?;
        let [state, nonce, verifier] = [[0; 32]; 3].map(|mut bytes| {
            self.host.random.fill(&mut bytes);
            BASE64_URL_SAFE_NO_PAD.encode(bytes)
        });
        let scopes = self.settings.scopes.iter().filter(|scope| *scope != "openid");
        let mut url = self.endpoint(&endpoints.authorization_endpoint)?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &redirect_uri),
            ("scope", &scopes.fold("openid".to_owned(), |all, scope| all + " " + scope)),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier))),
            ("code_challenge_method", "S256"),
        ]);
        Ok((url.into(), Attempt { state, nonce, verifier, redirect_uri }))
    }

    /// Redeems the `code` with which the provider has sent the browser back.
    pub async fn finish(
        &self,
        source: Option<IpAddr>,
        attempt: &Attempt,
        state: &str,
        code: &str,
    ) -> Result<FederatedUser> {
        const OTHER_ATTEMPT: &str =
            "the provider's answer belongs to another sign-in attempt; try again";
        ensure!(state == attempt.state, AccessDenied, "{OTHER_ATTEMPT}");
        ensure!(
            code.len() <= CODE_BYTES_MAX,
            ValidationError,
            "the code is longer than {CODE_BYTES_MAX} bytes"
        );
        let exchange = async {
            let request = self.token_request(&self.discover().await?, attempt, code)?;
            self.fetch::<Tokens>("token endpoint", Ok(request)).await
        };
        let tokens = self.admission.run(source, Box::pin(exchange)).await?;
        let identity = self.verify(&tokens.id_token).await?;
        let is_ours = identity.text("nonce") == Some(&attempt.nonce)
            && identity.audiences().contains(&self.settings.client_id);
        ensure!(is_ours, AccessDenied, "{OTHER_ATTEMPT}");
        self.user(&identity)
    }

    pub(crate) async fn verify(&self, token: &str) -> Result<WebIdentity> {
        let token = Token::parse(token)?;
        ensure!(
            token.issuer() == self.settings.issuer,
            InvalidIdentityToken,
            "the token's issuer is not the sign-on provider; other issuers need a RoleArn"
        );
        let identity = self.issuers.verify(&token).await?;
        identity.audience(std::slice::from_ref(&self.settings.client_id))?;
        Ok(identity)
    }

    pub(crate) fn user(&self, identity: &WebIdentity) -> Result<FederatedUser> {
        let OidcSettings { username_claim, policy_claim, policies, account, .. } = &self.settings;
        let absent = |claim| {
            Code::AccessDenied.because(format_args!(
                "the provider's token has no usable claim {claim:?}; ask an administrator"
            ))
        };
        let name = identity.text(username_claim).ok_or_else(|| absent(username_claim))?;
        let claim = identity.claim(policy_claim).ok_or_else(|| absent(policy_claim))?;
        let key = |name| Some((format!("jwt:{name}"), vec![identity.text(name)?.to_owned()]));
        let mut optional_keys = identity.claims("jwt");
        optional_keys.retain(|key, _| !KEPT_CLAIMS.contains(&key.trim_start_matches("jwt:")));
        optional_keys.insert("jwt:aud".to_owned(), vec![self.settings.client_id.clone()]);
        Ok(FederatedUser {
            provider: "oidc",
            account: account.clone(),
            name: name.to_owned(),
            policies: match (policies, claim) {
                (Some(table), _) => strings(claim)
                    .iter()
                    .filter_map(|value| table.get(value))
                    .flatten()
                    .cloned()
                    .collect(),
                (None, Value::String(list)) => {
                    list.split(',').map(|name| name.trim().to_owned()).collect()
                }
                (None, _) => strings(claim).into_iter().collect(),
            },
            ignores_unknown_policies: policies.is_none(),
            keys: KEPT_CLAIMS.into_iter().filter_map(key).collect(),
            optional_keys,
        })
    }

    async fn discover(&self) -> Result<Endpoints> {
        let url = format!("{}{DISCOVERY_PATH}", self.settings.issuer.trim_end_matches('/'));
        let found: Endpoints =
            self.fetch("discovery document", Request::get(url).body(Body::default())).await?;
        if found.issuer != self.settings.issuer {
            let cause =
                format!("the issuer setting differs from the provider's: {:.256}", found.issuer);
            return Err(self.admission.failure(cause));
        }
        Ok(found)
    }

    fn endpoint(&self, text: &str) -> Result<Url> {
        let allows_http = self.settings.issuer.starts_with("http:");
        let is_allowed =
            |url: &Url| url.scheme() == "https" || (allows_http && url.scheme() == "http");
        Url::parse(text).ok().filter(is_allowed).ok_or_else(|| {
            self.admission.failure(format_args!("the endpoint {text:.256} is not an HTTPS URL"))
        })
    }

    fn token_request(
        &self,
        endpoints: &Endpoints,
        attempt: &Attempt,
        code: &str,
    ) -> Result<Request<Body>> {
        let mut head = Request::post(self.endpoint(&endpoints.token_endpoint)?.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &attempt.redirect_uri),
            ("code_verifier", &attempt.verifier),
        ];
        let (id, methods) = (self.settings.client_id.as_str(), &endpoints.auth_methods);
        let needs_post =
            methods.contains("client_secret_post") && !methods.contains("client_secret_basic");
        match self.client_secret.as_deref() {
            None => fields.push(("client_id", id)),
            Some(secret) if needs_post => {
                fields.extend([("client_id", id), ("client_secret", secret)]);
            }
            Some(secret) => {
                let pair = [id, secret].map(|text| {
                    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>()
                });
                head = head.header(
                    AUTHORIZATION,
                    format!("Basic {}", BASE64_STANDARD.encode(pair.join(":"))),
                );
            }
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        head.body(Bytes::from(form).into()).map_err(|error| self.admission.failure(error))
    }

    async fn fetch<T: DeserializeOwned>(
        &self,
        what: &str,
        request: http::Result<Request<Body>>,
    ) -> Result<T> {
        let failed = |cause: &dyn Display| self.admission.failure(format_args!("{what}: {cause}"));
        let request = request.map_err(|error| failed(&error))?;
        // A provider redeems a code only once, so repeating the request cannot start a second session.
        let options = Options::new(DOCUMENT_BYTES_MAX as u64).repeatable();
        let response = self.issuers.outbound.send(request, options).await;
        let (head, body) = response.map_err(|error| failed(&error))?.into_parts();
        let body = body.bytes().await.map_err(|error| failed(&error))?;
        if !head.status.is_success() {
            let reply: Value = serde_json::from_slice(&body).unwrap_or_default();
            let error = reply["error"].as_str().unwrap_or_default();
            return Err(failed(&format_args!("{} {error:.64}", head.status)));
        }
        serde_json::from_slice(&body).map_err(|_| failed(&"the reply is not the expected JSON"))
    }
}

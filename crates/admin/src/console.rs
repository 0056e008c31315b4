//! The web console's routes. The console has no permissions of its own: it signs each request with the key in the
//! session cookie, and passes it to the admin API or the S3 service.

mod archive;
mod assets;
mod headers;
mod objects;
mod session;
mod sign_on;

pub use objects::LocalGateway;

use crate::Api;
use crate::api::{Proof, respond};
use crate::registry::malformed;
use archive::{Archive, Archives, Folder, Get};
use ashlar_api::session::{WHO_AM_I, WhoAmI};
use ashlar_api::{ApiError, PREFIX, SigningKey};
use ashlar_auth::Auth;
use ashlar_iam::sign_on::SignOn;
use ashlar_types::ClusterId;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use http::header::{HOST, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method};
use serde_json::json;
use session::SealedCookie;
use sign_on::SignOnRoutes;
use std::sync::Arc;

/// Browsers let another origin send this header only after a CORS preflight, which is never granted.
const CSRF_HEADER: &str = "x-ashlar-console";

/// The web console of a node.
pub struct Console {
    api: Api,
    sessions: SealedCookie<SigningKey>,
    sign_on: SignOnRoutes,
    gateway: Option<LocalGateway>,
    archives: Archives,
}

impl Console {
    /// Without a gateway, the pages for buckets and objects refer the user to another node.
    pub fn new(api: Api, cluster: ClusterId, auth: Auth, gateway: Option<LocalGateway>) -> Self {
        let sign_on = SignOnRoutes::new(api.clone(), cluster, auth.clone());
        let sessions = SealedCookie::for_sessions(cluster, auth);
        Self { api, sessions, sign_on, gateway, archives: Archives::default() }
    }

    /// Also offers these identity providers on the sign-in page.
    #[must_use]
    pub fn with_sign_on(mut self, providers: Arc<SignOn>) -> Self {
        self.sign_on.providers = providers;
        self
    }

    /// The routes under `/console/`, and a redirect from `/`.
    pub fn into_router(self) -> Router {
        let redirect = get(|| async { Redirect::to("/console/") });
        Router::new()
            .route("/", redirect.clone())
            .route("/console", redirect)
            .route("/console/", any(serve))
            .route("/console/{*path}", any(serve))
            .with_state(Arc::new(self))
    }

    async fn answer(self: &Arc<Self>, request: Request) -> Result<Response, ApiError> {
        let (head, body) = request.into_parts();
        let (method, uri) = (head.method.clone(), head.uri.clone());
        let path = uri.path().strip_prefix("/console").unwrap_or_default();
        if let Some(asset) = assets::find(path).filter(|_| method.is_safe()) {
            return Ok(asset);
        }
        // Links and media elements cannot send a header.
        check_origin(&head, method == Method::GET && matches!(path, "/s3" | "/archive"))?;
        let key = match (method.as_str(), path) {
            ("POST", "/session") => {
                return self.sign_in(head, &self.api.read_body(body).await?).await;
            }
            ("DELETE", "/session") => return Ok(with_cookie(self.sessions.cleared())),
            ("GET", "/sign-on") => return Ok(self.sign_on.describe()),
            ("POST", "/sign-on/oidc") => return self.sign_on.begin(&head).await,
            ("POST", "/sign-on") => {
                let body = self.api.read_body(body).await?;
                return self.sign_on.finish(&head, &body, &self.sessions).await;
            }
            _ => self.sessions.open(&head.headers, self.now_ms()).await?,
        };
        let key = key.ok_or_else(|| ApiError::new(401, "NotSignedIn", "Sign in to continue."))?;
        let json = match (method.as_str(), path) {
            (_, "/s3") => {
                let (gateway, target) = (self.gateway()?, objects::Target::parse(uri.query())?);
                let head = self.signed(head, &target.uri, &key, None)?;
                return Ok(target.contain((gateway.call)(Request::from_parts(head, body)).await));
            }
            ("GET", "/session") => {
                let s3 = self.gateway.as_ref().map(LocalGateway::describe);
                json!({ "s3": s3, "now_ms": self.now_ms() })
            }
            ("GET", "/archive") => return Ok(self.archive(head, key).await?.into_response()),
            ("GET", "/archive/check") => self.archive(head, key).await?.describe(),
            ("POST", "/share") => {
                self.gateway()?.share(&key, &self.api.read_body(body).await?, self.now_ms())?
            }
            _ => {
                let target = format!("{path}?{}", uri.query().unwrap_or_default());
                return Ok(respond(
                    self.call_api(head, &target, &key, self.api.read_body(body).await?).await,
                ));
            }
        };
        Ok(respond(Ok(json.to_string().into())))
    }

    async fn sign_in(&self, mut head: Parts, body: &[u8]) -> Result<Response, ApiError> {
        let key: SigningKey = serde_json::from_slice(body).map_err(malformed)?;
        let headers = head.headers.clone();
        head.method = Method::GET;
        match self
            .call_api(head, &format!("{PREFIX}{}", WHO_AM_I.spec.path), &key, Bytes::new())
            .await
        {
            Ok(_) => Ok(with_cookie(self.sessions.start(key, self.now_ms(), &headers).await?)),
            Err(error) if error.status < 500 => {
                Err(ApiError::denied("The key is wrong, disabled or expired."))
            }
            Err(error) => Err(error),
        }
    }

    async fn archive(
        self: &Arc<Self>,
        mut head: Parts,
        key: SigningKey,
    ) -> Result<Archive, ApiError> {
        head.headers = headers::of_client(&head.headers);
        let who_am_i = format!("{PREFIX}{}", WHO_AM_I.spec.path);
        let caller = self.call_api(head.clone(), &who_am_i, &key, Bytes::new()).await?;
        let WhoAmI { account, .. } = serde_json::from_slice(&caller).map_err(malformed)?;
        let (console, query) = (Arc::clone(self), head.uri.query().unwrap_or_default().to_owned());
        let get: Get = Box::new(move |uri| {
            let head = console.signed(head.clone(), uri, &key, None)?;
            Ok((console.gateway()?.call)(Request::from_parts(head, ().into())))
        });
        self.archives.open(&account, Folder::new(&query, get, self.api.host.clock.clone())?).await
    }

    async fn call_api(
        &self,
        head: Parts,
        uri: &str,
        key: &SigningKey,
        body: Bytes,
    ) -> Result<Vec<u8>, ApiError> {
        self.api.call(self.signed(head, uri, key, Some(&body))?, Ok(body), Proof::Signature).await
    }

    /// Turns the browser's request into a signed one. Its extensions keep the peer's address and the scheme.
    fn signed(
        &self,
        mut head: Parts,
        uri: &str,
        key: &SigningKey,
        body: Option<&[u8]>,
    ) -> Result<Parts, ApiError> {
        head.uri = uri.parse().map_err(ApiError::invalid)?;
        head.headers = headers::forwarded(&head.headers);
        head.headers.insert(ashlar_s3::foreign::EXACT_KEYS, HeaderValue::from_static("true"));
        // An IP address selects neither a bucket nor a website.
        head.headers.insert(HOST, HeaderValue::from_static("127.0.0.1"));
        let region =
            self.gateway.as_ref().map_or(ashlar_s3::DEFAULT_REGION, |gateway| &gateway.region);
        key.sign(&mut head, body, region, self.now_ms())?;
        Ok(head)
    }

    fn gateway(&self) -> Result<&LocalGateway, ApiError> {
        self.gateway.as_ref().ok_or_else(|| {
            ApiError::conflict(
                "This node does not serve S3. Open the console on a node with the gateway role.",
            )
        })
    }

    fn now_ms(&self) -> u64 {
        self.api.host.clock.wall_ms()
    }
}

async fn serve(State(console): State<Arc<Console>>, request: Request) -> Response {
    let mut response = console.answer(request).await.unwrap_or_else(|error| respond(Err(error)));
    for (name, value) in [
        ("cache-control", "no-store"),
        ("content-security-policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        response.headers_mut().entry(name).or_insert_with(|| HeaderValue::from_static(value));
    }
    response
}

/// `SameSite` is not enough: the S3 port is the same site, and it serves pages that users have uploaded.
fn check_origin(head: &Parts, is_download: bool) -> Result<(), ApiError> {
    let is_foreign = head
        .headers
        .get("sec-fetch-site")
        .is_some_and(|site| site != "same-origin" && site != "none");
    if is_foreign || !(is_download || head.headers.contains_key(CSRF_HEADER)) {
        return Err(ApiError::denied("the request does not come from the console; open /console/"));
    }
    Ok(())
}

fn with_cookie(cookie: String) -> Response {
    ([(SET_COOKIE, cookie)], respond(Ok(b"{}".into()))).into_response()
}

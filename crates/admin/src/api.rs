//! Serves the admin API: authenticates the caller, checks the policy, runs the handler and writes the audit log.

use crate::limits::Limits;
use crate::registry::Reply;
use crate::{Call, Routes};
use ashlar_api::status::{NODE_HEALTH, NODE_TRAFFIC};
use ashlar_api::{ApiError, Method, PREFIX, Scope, Spec};
use ashlar_host::{Host, TaskKind};
use ashlar_s3::AccessRules;
use ashlar_s3::access::{Caller, Identities, Origin, RequestRecord, authenticate};
use ashlar_s3::audit::{AuditLog, Event};
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use std::sync::Arc;
use std::time::Duration;

/// Marks a call that a node makes as a step of other work. On the internal port, the audit log omits such calls.
pub const STEP_HEADER: &str = "ashlar-step";

const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the handler of the operation with the given index.
type Dispatch = dyn Fn(usize, Call, &[u8]) -> Result<Reply, ApiError> + Send + Sync;

/// The admin API of a node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub(crate) host: Host,
    specs: Arc<[Spec]>,
    dispatch: Arc<Dispatch>,
    identities: Arc<dyn Identities>,
    audit: AuditLog,
    rules: Arc<AccessRules>,
    region: Arc<str>,
    limits: Arc<Limits>,
}

/// The way in which a caller proves its identity.
#[derive(Clone, Copy)]
pub(crate) enum Proof {
    Signature,
    /// The internal port has verified a node's certificate.
    Membership,
    /// The request has the [`Call`] of which it is a step as an extension.
    Delegation,
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").finish_non_exhaustive()
    }
}

impl Api {
    /// Binds the handlers to their state.
    pub fn new<S: Send + Sync + 'static>(
        host: &Host,
        routes: Routes<S>,
        state: Arc<S>,
        identities: Arc<dyn Identities>,
        audit: AuditLog,
    ) -> Self {
        let specs = routes.specs().into();
        let dispatch =
            move |index: usize, call, input: &[u8]| (routes.0[index].1)(state.clone(), call, input);
        Self {
            host: host.clone(),
            specs,
            dispatch: Arc::new(dispatch),
            identities,
            audit,
            rules: Arc::default(),
            region: ashlar_s3::DEFAULT_REGION.into(),
            limits: Arc::default(),
        }
    }

    /// Believes the forwarding headers of the proxies that `rules` trusts.
    #[must_use]
    pub fn with_access_rules(self, rules: AccessRules) -> Self {
        Self { rules: Arc::new(rules), ..self }
    }

    /// Sets the value of `aws:RequestedRegion`.
    #[must_use]
    pub fn with_region(self, region: &str) -> Self {
        Self { region: region.into(), ..self }
    }

    /// The routes for the admin port, which require a signature.
    pub fn signed_router(&self) -> Router {
        let specs = self.specs.clone();
        let document = move || async move { Json(ashlar_api::openapi(&specs)) };
        self.router(Proof::Signature).route(&format!("{PREFIX}/openapi.json"), get(document))
    }

    /// The routes for the internal port. They treat every caller as the cluster's administrator.
    pub fn member_router(&self) -> Router {
        self.router(Proof::Membership)
    }

    /// A call that the node itself makes, as the cluster's administrator.
    pub fn own_call(&self) -> Call {
        let origin = Origin { source: None, is_secure: true, now_ms: self.host.clock.wall_ms() };
        Call::new(self.clone(), Arc::new(Caller::first_root()), origin, None)
    }

    fn router(&self, proof: Proof) -> Router {
        let api = self.clone();
        let handler = move |request: Request| async move {
            let (head, body) = request.into_parts();
            let body = api.read_body(body).await;
            let mut response = respond(api.call(head, body, proof).await);
            // The node may be restarting.
            if response.status().is_server_error() && api.host.shutdown.is_requested() {
                response.headers_mut().insert(RETRY_AFTER, 1.into());
            }
            response
        };
        Router::new().route(&format!("{PREFIX}/{{*operation}}"), any(handler))
    }

    pub(crate) async fn read_body(&self, body: Body) -> Result<Bytes, ApiError> {
        match self.host.clock.timeout(BODY_TIMEOUT, self.limits.read(body)).await {
            Ok(body) => body,
            Err(_) => Err(ApiError::new(408, "RequestTimeout", "the request body took over 10 s")),
        }
    }

    /// Runs in its own task, so that a client that disconnects interrupts neither a change nor its audit record.
    pub(crate) async fn call(
        &self,
        head: Parts,
        body: Result<Bytes, ApiError>,
        proof: Proof,
    ) -> Result<Vec<u8>, ApiError> {
        let (api, (sender, receiver)) = (self.clone(), tokio::sync::oneshot::channel());
        let stopping =
            || Err(ApiError::unknown("the outcome is unknown because the node is stopping"));
        let task = async move {
            let mut record = RequestRecord { operation: "-", ..RequestRecord::default() };
            let result = tokio::select! {
                biased;
                result = api.run(&head, body, proof, &mut record) => result,
                () = api.host.shutdown.requested() => stopping(),
            };
            // Nodes call these on behalf of a request that is logged where it arrived.
            let is_fan_out = matches!(proof, Proof::Membership)
                && (head.headers.contains_key(STEP_HEADER)
                    || [NODE_HEALTH.spec.path, NODE_TRAFFIC.spec.path].contains(&record.operation));
            if !is_fan_out {
                api.log(&head, &record, result.as_ref().err());
            }
            drop(sender.send(result));
        };
        drop(self.host.tasks.spawn(TaskKind::Request("admin API"), Box::pin(task)));
        receiver.await.unwrap_or_else(|_| stopping())
    }

    async fn run(
        &self,
        head: &Parts,
        body: Result<Bytes, ApiError>,
        proof: Proof,
        record: &mut RequestRecord,
    ) -> Result<Vec<u8>, ApiError> {
        let found = self.find(head).inspect(|(_, spec)| record.operation = spec.path);
        let body = body?;
        let call = self.authenticate(head, &body, proof, record).await?;
        let (index, spec) = found?;
        match spec.scope {
            Scope::Cluster => call.authorize_cluster(spec.action)?,
            Scope::Account => call.authorize(spec.action, "*")?,
            Scope::Resource => {}
        }
        let _admitted = self.limits.admit(&call.caller, spec).await?;
        let input = match spec.method {
            Method::Get => head.uri.query().unwrap_or_default().as_bytes(),
            Method::Post if body.is_empty() => b"{}",
            Method::Post => &body,
        };
        let result = (self.dispatch)(index, call.clone(), input)?.await;
        record.resource = call.resource.lock().take();
        result
    }

    fn find(&self, head: &Parts) -> Result<(usize, &Spec), ApiError> {
        let (method, path) = (head.method.as_str(), head.uri.path());
        let matches = |spec: &Spec| {
            spec.method.as_str() == method && path.strip_prefix(PREFIX) == Some(spec.path)
        };
        self.specs.iter().enumerate().find(|(_, spec)| matches(spec)).ok_or_else(|| {
            let message =
                format!("this node has no operation {method} {path}; see {PREFIX}/openapi.json");
            ApiError::new(404, "NoSuchOperation", message)
        })
    }

    async fn authenticate(
        &self,
        head: &Parts,
        body: &[u8],
        proof: Proof,
        record: &mut RequestRecord,
    ) -> Result<Call, ApiError> {
        let origin @ Origin { now_ms, .. } = self.origin(head);
        record.source = origin.source;
        let (caller, is_secure) = match proof {
            Proof::Membership => (Arc::new(Caller::first_root()), true),
            Proof::Delegation => {
                let outer = head.extensions.get::<Call>();
                let outer = outer.ok_or_else(|| ApiError::denied("the request has no caller"))?;
                (record.source, record.caller) = (outer.source, Some(outer.caller.clone()));
                record.access_key.clone_from(&outer.access_key);
                let (caller, origin) = (outer.caller.clone(), Origin { now_ms, ..outer.origin });
                return Ok(Call::new(self.clone(), caller, origin, outer.access_key.clone()));
            }
            Proof::Signature => {
                let caller =
                    authenticate(&*self.identities, head, body, &["s3"], now_ms, record).await;
                let caller = caller.map_err(|error| {
                    ApiError::new(error.code.status().as_u16(), error.code.as_str(), error.message)
                })?;
                let unsigned = || {
                    ApiError::denied(
                        "the request is not signed; use AWS Signature Version 4 for the service s3",
                    )
                };
                (caller.ok_or_else(unsigned)?, origin.is_secure)
            }
        };
        record.caller = Some(caller.clone());
        let caller = Arc::new(caller.for_request(&head.headers, &self.region));
        Ok(Call::new(
            self.clone(),
            caller,
            Origin { is_secure, ..origin },
            record.access_key.clone(),
        ))
    }

    pub(crate) fn origin(&self, head: &Parts) -> Origin {
        Origin::of(head, &self.rules.trusted_proxies, self.host.clock.wall_ms())
    }

    pub(crate) fn log(&self, head: &Parts, record: &RequestRecord, error: Option<&ApiError>) {
        let caller = record.caller.as_deref();
        self.audit.record(&Event {
            api: "admin",
            operation: record.operation,
            status: error.map_or(200, |error| error.status),
            error: error.map(|error| &*error.code),
            method: Some(head.method.as_str()),
            access_key: record.access_key.as_deref(),
            principal: caller.map(Caller::arn).as_deref(),
            account: caller.map(|caller| &*caller.account.id),
            source: record.source,
            resource: record.resource.as_deref(),
            ..Event::default()
        });
    }
}

/// The HTTP response for a JSON body or an error.
pub(crate) fn respond(result: Result<Vec<u8>, ApiError>) -> Response {
    let headers = [
        (CONTENT_TYPE, "application/json"),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    match result {
        Ok(body) => (headers, body).into_response(),
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            (status, headers, Json(error)).into_response()
        }
    }
}

//! The request pipeline: parse, authenticate, route, authorise, handle, respond.
//!
//! Authentication comes before routing, and there is one way through it (S1). Every answer carries the request's ids,
//! whatever happened.

mod browser;
mod delegation;
mod delivery;
mod form;
mod query_api;
mod website;

pub use delegation::Delegation;
pub use delivery::Delivery;

use crate::access::{
    Authority, Authorizer, Identities, Origin, PathApi, QueryApi, Region, RequestRecord, Signer,
    StaticIdentities, Throttle, schedule,
};
use crate::access_log::{AccessLog, Recorder};
use crate::config::{AccessRules, DEFAULT_REGION, S3Config, SignatureRules, WallClock};
use crate::foreign::EXACT_KEYS;
use crate::handler::Handler;
use crate::handler::keep_alive::{self, Started, Timer};
use crate::protocol::control;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{
    BodyError, Request, RequestBody, check_head, query_of, remove_empty_options,
};
use crate::protocol::response::{self, Answer, ResponseBody, ids};
use crate::protocol::version::VERSION_ID;
use crate::routing::Operation;
use crate::signature::payload::Framing;
use crate::signature::{Authenticated, Scope, Signature, session_token};
use crate::storage::failure::done;
use crate::storage::{Storage, response_memory};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tracing::{Instrument as _, Span};

/// S3 over HTTP. Cheap to clone.
#[derive(Clone)]
pub struct S3Service(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    authority: Authority,
    config: S3Config,
    rules: SignatureRules,
    clock: WallClock,
    timer: Option<Timer>,
    access_rules: AccessRules,
    throttle: Option<Arc<dyn Throttle>>,
    access_log: Option<Arc<dyn AccessLog>>,
    query_api: Option<Arc<dyn QueryApi>>,
    path_api: Option<Arc<dyn PathApi>>,
    website_domains: Vec<String>,
    lifecycle_day_ms: u64,
}

/// A request whose sender is known.
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) framing: Framing,
    pub(crate) signer: Signer,
    /// The scope of a Version 4 signature, which is checked after routing.
    pub(crate) scope: Option<Scope>,
    pub(crate) origin: Origin,
}

impl std::fmt::Debug for S3Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("S3Service").field(&self.0.config).finish()
    }
}

/// What an answer was about; each answer carries one in its extensions.
#[derive(Debug, Clone)]
pub struct Summary {
    /// The operation, as S3 calls it; `"-"`: refused before it was known.
    pub operation: &'static str,
    /// The request's id.
    pub request_id: String,
    /// The code of a refusal.
    pub code: Option<&'static str>,
}

impl S3Service {
    /// Serves S3 from `storage`.
    pub fn new(storage: Arc<dyn Storage>, mut config: S3Config) -> Self {
        crate::protocol::domain::normalize_all(&mut config.domains);
        let clock =
            Arc::new(|| jiff::Timestamp::now().as_millisecond().try_into().unwrap_or_default());
        let identities =
            Arc::new(StaticIdentities::new(Arc::clone(&config.credentials), &config.owner));
        Self(Arc::new(Inner {
            authority: Authority { storage, identities, region: config.region.as_str().into() },
            config,
            rules: SignatureRules::default(),
            clock,
            timer: None,
            website_domains: Vec::new(),
            access_rules: AccessRules::default(),
            throttle: None,
            access_log: None,
            lifecycle_day_ms: ashlar_types::metering::DAY_MS,
            query_api: None,
            path_api: None,
        }))
    }

    /// Looks up keys and accounts here instead of in [`S3Config::credentials`].
    #[must_use]
    pub fn with_identities(mut self, identities: Arc<dyn Identities>) -> Self {
        Arc::make_mut(&mut self.0).authority.identities = identities;
        self
    }

    /// Replaces the default settings of access control.
    #[must_use]
    pub fn with_access_rules(mut self, rules: AccessRules) -> Self {
        Arc::make_mut(&mut self.0).access_rules = rules;
        self
    }

    /// Asks `throttle` before every operation.
    #[must_use]
    pub fn with_throttle(mut self, throttle: Arc<dyn Throttle>) -> Self {
        Arc::make_mut(&mut self.0).throttle = Some(throttle);
        self
    }

    /// Passes the records of buckets with access logging to `log`.
    #[must_use]
    pub fn with_access_log(mut self, log: Arc<dyn AccessLog>) -> Self {
        Arc::make_mut(&mut self.0).access_log = Some(log);
        self
    }

    /// Serves IAM and STS on the same endpoint.
    #[must_use]
    pub fn with_query_api(mut self, api: Arc<dyn QueryApi>) -> Self {
        Arc::make_mut(&mut self.0).query_api = Some(api);
        self
    }

    /// Serves another API under its own paths, in path style only.
    #[must_use]
    pub fn with_path_api(mut self, api: Arc<dyn PathApi>) -> Self {
        Arc::make_mut(&mut self.0).path_api = Some(api);
        self
    }

    /// Keeps connections alive during long copies and multipart completions, as S3 does.
    #[must_use]
    pub fn with_keep_alive(mut self, timer: Timer) -> Self {
        Arc::make_mut(&mut self.0).timer = Some(timer);
        self
    }

    /// Sets the length of a day in new lifecycle rules.
    #[must_use]
    pub fn with_lifecycle_day(mut self, day_ms: u64) -> Self {
        Arc::make_mut(&mut self.0).lifecycle_day_ms = day_ms;
        self
    }

    /// Replaces the default rules for signatures.
    #[must_use]
    pub fn with_signature_rules(mut self, rules: SignatureRules) -> Self {
        Arc::make_mut(&mut self.0).rules = rules;
        self
    }

    /// Checks the time of signatures against `clock` instead of the system clock.
    #[must_use]
    pub fn with_clock(mut self, clock: WallClock) -> Self {
        Arc::make_mut(&mut self.0).clock = clock;
        self
    }

    /// Answers a request. One that arrived over TLS should have the extension
    /// [`http::uri::Scheme::HTTPS`]. The peer's address is read from the extension
    /// [`std::net::SocketAddr`].
    pub async fn call<B>(&self, request: http::Request<B>) -> Response<ResponseBody>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let (parts, body) = request.into_parts();
        let body = body.map_err(Into::into).boxed_unsync();
        let cors = self.cors_of(&parts).await;
        let mut answer = self.respond_in_time(parts, body).await;
        if let Some((request, rules)) = cors {
            request.set_headers(&mut answer, &rules);
        } else if !self.0.access_rules.cors_origins.is_empty() {
            crate::resources::cors::set_vary(&mut answer);
        }
        answer
    }

    /// Starts the response early if the operation takes long.
    async fn respond_in_time(&self, mut parts: Parts, body: RequestBody) -> Answer {
        let random = (self.0.config.random)();
        let may_be_long = parts.method == Method::POST || parts.method == Method::PUT;
        let Some(timer) = self.0.timer.as_ref().filter(|_| may_be_long) else {
            return self.respond(parts, body, random).await;
        };
        let service = self.clone();
        let started = keep_alive::run(timer, move |keep_alive| {
            parts.extensions.insert(keep_alive);
            Box::pin(async move { service.respond(parts, body, random).await })
        });
        match started.await {
            Started::Finished(answer) => answer,
            Started::Early(record, mut answer) => {
                let (request_id, host_id) = ids(random);
                identify(&mut answer, *record, request_id, &host_id);
                answer
            }
        }
    }

    async fn respond(&self, mut parts: Parts, body: RequestBody, random: u128) -> Answer {
        let (request_id, host_id) = ids(random);
        let recorder =
            self.0.access_log.as_ref().map(|log| Recorder::new(log, &self.0.clock, random));
        if let Some(recorder) = &recorder {
            parts.extensions.insert(recorder.clone());
        }
        let span = tracing::info_span!(
            "request",
            request_id,
            method = %parts.method,
            path = parts.uri.path(),
            operation = tracing::field::Empty
        );
        let is_website = self.is_website(&parts);
        let is_control = control::is_addressed(parts.uri.path(), &parts.headers);
        let is_head = parts.method == Method::HEAD;
        let is_safe = parts.method.is_safe();
        let resource = parts.uri.path().to_owned();
        let origin = Origin::of(&parts, &self.0.access_rules.trusted_proxies, (self.0.clock)());
        let mut record = RequestRecord {
            api: "s3",
            operation: "-",
            source: origin.source,
            ..RequestRecord::default()
        };
        let answering = self.answer(parts, body, origin, &request_id, &mut record);
        let result = answering.instrument(span.clone()).await;
        let is_read =
            if record.api == "s3" { is_safe } else { query_api::is_read(record.operation) };
        let mut refuse = |error: S3Error| {
            record.error = Some(error.code.as_str());
            span.in_scope(|| tracing::debug!(%error, "request rejected"));
            let answer = response::refused(&error, &resource, &request_id, &host_id, !is_head);
            if is_website {
                website::error_page(answer, &error, &request_id)
            } else if is_control {
                control::error_document(answer, &error, &request_id)
            } else {
                answer
            }
        };
        let mut answer = result.unwrap_or_else(&mut refuse);
        // A request that may have changed something must get its own response.
        if is_read || answer.status().is_client_error() {
            answer = response_memory::charge(&*self.0.authority.storage, answer)
                .await
                .unwrap_or_else(refuse);
        }
        identify(&mut answer, record, request_id, &host_id);
        let recorder = recorder.and_then(|recorder| recorder.answered(&answer));
        answer.map(|body| Spanned { body, span, recorder }.boxed_unsync())
    }

    fn answer<'a>(
        &'a self,
        mut parts: Parts,
        body: RequestBody,
        origin: Origin,
        request_id: &'a str,
        record: &'a mut RequestRecord,
    ) -> BoxFuture<'a, S3Result<Answer>> {
        Box::pin(async move {
            check_head(&parts)?;
            if parts.method == Method::OPTIONS || self.is_website(&parts) {
                return Box::pin(self.answer_browser(&parts, origin, record)).await;
            }
            let domains = &self.0.config.domains;
            if let Some(api) = self.other_api(&parts).await {
                let (body, _share) = query_api::read(body, &*self.0.authority.storage).await?;
                parts.extensions.insert(Region { name: Arc::clone(&self.0.authority.region) });
                if let Some(throttle) = &self.0.throttle {
                    parts.extensions.insert(Arc::clone(throttle));
                }
                let noted =
                    NoteOnDrop(self.0.throttle.as_deref(), record, parts.extensions.clone());
                let answer = api.call(parts, body, origin, request_id, noted.1).await;
                return Ok(answer.map(|body| Full::new(body).map_err(Into::into).boxed_unsync()));
            }
            let delegation = parts.extensions.remove::<Delegation>();
            let query = query_of(&parts.uri)?;
            let mut request = Request::parse(parts, query, domains)?;
            let is_exact =
                || request.headers.contains_key(EXACT_KEYS) || request.query.has(EXACT_KEYS);
            if self.0.access_rules.strip_leading_slashes && !is_exact() {
                request.strip_leading_slashes()?;
            }
            request.id = u64::from_str_radix(request_id, 16).unwrap_or_default();
            (record.bucket, record.key) = (request.bucket.clone(), request.key.clone());
            record.version = request.query.get("versionId").map(str::to_owned);
            if form::is_form(&request)
                && Signature::parse(&request.headers, &request.query)?.is_none()
            {
                let result = Box::pin(self.post_object(request, body, origin, record)).await;
                record.operation = form::OPERATION;
                return result;
            }
            let call = match delegation {
                Some(delegation) => delegation.into_call(request, record),
                None => self.authenticate(request, origin, record).await?,
            };
            self.run(call, body, record).await
        })
    }

    /// The API that a request is for, unless that is S3.
    async fn other_api(&self, parts: &Parts) -> Option<&dyn QueryApi> {
        let domains = &self.0.config.domains;
        if query_api::is_addressed(parts, domains) {
            return self.0.query_api.as_deref();
        }
        let api = self.0.path_api.as_deref()?;
        let is_addressed = api.matches(parts) && query_api::is_path_style(parts, domains);
        if is_addressed && !api.is_shadowed().await { Some(api) } else { None }
    }

    /// A request with any part of a signature is never treated as anonymous.
    async fn authenticate(
        &self,
        request: Request,
        origin: Origin,
        record: &mut RequestRecord,
    ) -> S3Result<Call> {
        let call = |Authenticated { request, scope, framing }, signer| Call {
            request,
            framing,
            signer,
            scope,
            origin,
        };
        let Some(signature) = Signature::parse(&request.headers, &request.query)? else {
            if request.bucket.is_none() {
                let message = "anonymous access is not allowed: sign the request";
                return Err(S3Error::new(Code::AccessDenied, message));
            }
            return Ok(call(Authenticated::anonymous(request)?, Signer::anonymous()));
        };
        record.access_key = Some(signature.access_key().to_owned());
        if matches!(signature, Signature::V2(_)) {
            self.check_version_2()?;
        }
        let identities = &*self.0.authority.identities;
        let token = session_token(&request.headers, &request.query)?;
        let (secret, mut signer) =
            Signer::resolve(identities, signature.access_key(), token).await?;
        signer.signing = Some(signature.signing());
        Ok(call(signature.verify(request, &secret, origin.now_ms)?, signer))
    }

    fn check_version_2(&self) -> S3Result<()> {
        if !self.0.rules.version_2 {
            // Clients match on this text, which is S3's.
            let message = "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256.";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        Ok(())
    }

    /// Routes, authorises and handles a request. There is no other way to a handler.
    pub(crate) async fn run(
        &self,
        call: Call,
        body: RequestBody,
        record: &mut RequestRecord,
    ) -> S3Result<Answer> {
        let Call { mut request, framing, signer, scope, origin } = call;
        let authority = &self.0.authority;
        record.caller = Some(Arc::clone(&signer.caller));
        if signer.caller.is_anonymous() {
            authority.identities.admit_anonymous().await?;
        } else {
            authority.identities.used(&signer.access_key, "s3");
            schedule(&request.extensions, &signer.caller.account.id, false).await?;
        }
        crate::history::check_not_empty(&request.headers)?;
        remove_empty_options(&mut request.headers);
        let operation = Operation::of(&request)?;
        record.operation = operation.name();
        Span::current().record("operation", operation.name());
        // Version 2 does not sign the query, which holds the keys of UntagResource.
        if request.is_control && scope.is_none() {
            return Err(S3Error::new(
                Code::AccessDenied,
                "S3 Control requires Signature Version 4",
            ));
        }
        if let Some(scope) = scope {
            scope.require_service("s3")?;
            // Clients call GetBucketLocation to learn the region.
            if self.is_region_strict() && operation != Operation::GetBucketLocation {
                scope.require_region(&self.0.config.region)?;
            }
        }
        let mut authorizer =
            Authorizer::new(authority, Arc::new(request), operation, signer, origin)?;
        let admitted = authorizer.begin().await;
        Recorder::begin(&authorizer);
        let bucket = authorizer.grant.target.as_ref();
        record.bucket_account = bucket.map(|bucket| bucket.account().to_owned());
        admitted?;
        if let Some(account) = &record.bucket_account
            && authorizer.signer.caller.is_anonymous()
        {
            // A request that may still be denied must not use the owner's share.
            let suffix = if authorizer.is_decided() { "" } else { "/unsigned" };
            schedule(&authorizer.request.extensions, &format!("{account}{suffix}"), true).await?;
        }
        if let Some(throttle) = &self.0.throttle {
            authorizer.charge(throttle, record)?;
        }
        self.handle(Arc::new(authorizer), body, framing, record).await
    }

    async fn handle(
        &self,
        authorizer: Arc<Authorizer>,
        body: RequestBody,
        framing: Framing,
        record: &RequestRecord,
    ) -> S3Result<Answer> {
        let (storage, grant) = (&*self.0.authority.storage, &authorizer.grant);
        let restricted =
            grant.target.as_ref().map(|_| authorizer.restricted_storage()).transpose()?;
        let handler = Handler {
            storage: restricted.as_deref().unwrap_or(storage),
            config: &self.0.config,
            strict_region: self.is_region_strict(),
            lifecycle_day_ms: self.0.lifecycle_day_ms,
            clock: &self.0.clock,
            timer: self.0.timer.as_ref(),
            throttle: self.0.throttle.as_deref(),
            access_rules: &self.0.access_rules,
            request: Arc::clone(&authorizer.request),
            caller: &authorizer.signer.caller,
            origin: authorizer.origin,
            operation: authorizer.operation,
            encryption_headers: Default::default(),
            authorizer: Arc::clone(&authorizer),
            record,
        };
        let mut result = handler.handle(body, framing).await;
        handler.show_foreign_id(&mut result).await;
        if let Some(bucket) = &grant.target {
            result = crate::resources::cors::with_vary(result, &bucket.settings);
        }
        let mut answer = result?;
        handler.encryption_headers.add_to(&mut answer);
        done(authorizer.finish()).map(|()| answer)
    }

    pub(crate) fn is_region_strict(&self) -> bool {
        self.0.rules.strict_region.unwrap_or(self.0.config.region != DEFAULT_REGION)
    }
}

/// Calls [`Throttle::note`] even if the request is cancelled.
struct NoteOnDrop<'a>(Option<&'a dyn Throttle>, &'a mut RequestRecord, http::Extensions);

impl Drop for NoteOnDrop<'_> {
    fn drop(&mut self) {
        if let Self(Some(throttle), record, extensions) = self {
            throttle.note(record, extensions);
        }
    }
}

/// Adds the headers and the summary that every response carries.
fn identify(answer: &mut Answer, record: RequestRecord, request_id: String, host_id: &str) {
    // A handler may have left a more detailed record.
    let mut record = answer.extensions_mut().remove().unwrap_or(record);
    let version = answer.headers().get(VERSION_ID).and_then(|version| version.to_str().ok());
    record.version = version.map(str::to_owned).or(record.version);
    let summary = Summary { operation: record.operation, request_id, code: record.error };
    answer.extensions_mut().insert(record);
    response::set_named(
        answer,
        const { HeaderName::from_static("x-amz-request-id") },
        &summary.request_id,
    );
    response::set_named(answer, const { HeaderName::from_static("x-amz-id-2") }, host_id);
    answer.headers_mut().insert(header::SERVER, const { HeaderValue::from_static("ashlar") });
    answer.extensions_mut().insert(summary);
}

/// The bytes of an answer are sent after the handler has returned, but their log lines belong to the request too.
struct Spanned {
    body: ResponseBody,
    span: Span,
    /// Set if the request has an access log.
    recorder: Option<Recorder>,
}

impl http_body::Body for Spanned {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let _entered = this.span.enter();
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        if let (Some(recorder), Poll::Ready(Some(Ok(frame)))) = (&this.recorder, &polled) {
            recorder.sent(frame.data_ref().map_or(0, Bytes::len));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

//! AWS's query protocol: a form names the action and its parameters, and the answer is XML.

mod absent;
mod account;
pub(crate) mod actions;
mod params;
mod policies;
mod principals;
mod providers;
mod shapes;
mod sts;
mod tags;
mod xml;

use crate::error::{Code, Error, Result};
use crate::oidc::Issuers;
use crate::rules::{Actor, Transaction};
use crate::sign_on::SignOn;
use actions::Handler;
use ashlar_auth::Auth;
use ashlar_outbound::Outbound;
use ashlar_s3::S3Error;
use ashlar_s3::access::{
    Caller, Origin, QueryApi, Region, RequestRecord, authenticate, limit_rate,
};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Response};
use params::Params;
use std::sync::Arc;
use xml::Xml;

const IAM_NAMESPACE: &str = "https://iam.amazonaws.com/doc/2010-05-08/";
const STS_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
/// The parameters that the audit log records.
const TARGETS: &[&str] = &[
    "UserName",
    "GroupName",
    "RoleName",
    "RoleArn",
    "RoleSessionName",
    "PolicyName",
    "PolicyArn",
    "AccessKeyId",
    "Status",
    "OpenIDConnectProviderArn",
];

/// Serves IAM and STS on the S3 endpoint.
pub struct QueryService {
    auth: Auth,
    issuers: Issuers,
    sign_on: Arc<SignOn>,
}

impl QueryService {
    /// `outbound` fetches the keys of OpenID Connect issuers.
    pub fn new(auth: Auth, outbound: Outbound) -> Self {
        let issuers = Issuers::new(Arc::clone(&auth.host().clock), outbound);
        Self { auth, issuers, sign_on: Arc::default() }
    }

    /// Also accepts the users of these identity providers.
    #[must_use]
    pub fn with_sign_on(self, sign_on: Arc<SignOn>) -> Self {
        Self { sign_on, ..self }
    }

    async fn answer(
        &self,
        parts: &Parts,
        body: &[u8],
        origin: Origin,
        record: &mut RequestRecord,
    ) -> Result<Xml> {
        record.api = "iam";
        let params = &Params::parse(parts.uri.query().unwrap_or_default(), body)?;
        let (action, handler) = actions::find(params)?;
        if matches!(handler, Handler::Sts(_)) {
            record.api = "sts";
        }
        (record.operation, record.resource) = (action, target(params));
        let caller: Arc<Caller> = if matches!(handler, Handler::Sts(action) if action.is_unsigned())
        {
            Arc::default()
        } else {
            let signer =
                authenticate(&self.auth, parts, body, &[record.api], origin.now_ms, record).await;
            let unsigned = || {
                Code::MissingAuthenticationToken
                    .because("the request must be signed with Signature Version 4")
            };
            signer.map_err(unauthenticated)?.ok_or_else(unsigned)?
        };
        let admit = |caller: &Caller| {
            limit_rate(parts, caller).map_err(|error| Code::Throttling.because(error.message))
        };
        admit(&caller)?;
        let region =
            parts.extensions.get::<Region>().map_or(ashlar_s3::DEFAULT_REGION, |it| &it.name);
        let caller = Arc::new(caller.for_request(&parts.headers, region));
        let actor = Actor { auth: self.auth.for_caller(&caller), caller, origin };
        match handler {
            Handler::Read(read) => actor.read(|tx| read(tx, params)).await,
            Handler::Write(_) | Handler::Change(_) => {
                actor.write(|tx| execute(tx, handler, params)).await
            }
            Handler::CreateKey => principals::create_key(&actor, params).await,
            Handler::Sts(action) => {
                let xml = action.run(&actor, &self.issuers, &self.sign_on, params, record).await?;
                // The account behind a token or password is known only now. Sessions are not stored.
                if action.is_unsigned()
                    && let Some(caller) = record.caller.as_deref()
                {
                    admit(caller)?;
                }
                Ok(xml)
            }
        }
    }
}

#[async_trait]
impl QueryApi for QueryService {
    async fn call(
        &self,
        parts: Parts,
        body: Bytes,
        origin: Origin,
        request_id: &str,
        record: &mut RequestRecord,
    ) -> Response<Bytes> {
        let result = self.answer(&parts, &body, origin, record).await;
        let namespace = if record.api == "sts" { STS_NAMESPACE } else { IAM_NAMESPACE };
        let action = record.operation;
        let mut response = match result {
            Ok(result) => {
                let xml = Xml::new()
                    .element(&format!("{action}Result"), result)
                    .element("ResponseMetadata", Xml::new().field("RequestId", request_id));
                Response::new(xml.document(&format!("{action}Response"), namespace).into())
            }
            Err(error) => {
                record.error = Some(error.code.as_str());
                error_response(&error, namespace, request_id)
            }
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Ok(id) = request_id.parse() {
            headers.insert("x-amzn-requestid", id);
        }
        response
    }
}

/// Runs a form-encoded IAM action without a cluster and returns its result, for tests and fuzzing.
/// STS and `CreateAccessKey` are refused.
pub fn execute_form(tx: &mut Transaction<'_>, form: &[u8]) -> Result<String> {
    let params = Params::parse("", form)?;
    let (action, handler) = actions::find(&params)?;
    Ok(execute(tx, handler, &params)?.document(&format!("{action}Result"), IAM_NAMESPACE))
}

fn execute(tx: &mut Transaction<'_>, handler: Handler, params: &Params) -> Result<Xml> {
    match handler {
        Handler::Read(read) => read(tx, params),
        Handler::Write(write) => write(tx, params),
        Handler::Change(change) => change(tx, params).map(|()| Xml::new()),
        Handler::CreateKey | Handler::Sts(_) => {
            Err(Code::InvalidAction.because("the action needs a cluster"))
        }
    }
}

fn target(params: &Params) -> Option<String> {
    let pair = |name: &&str| Some(format!("{name}={:.256}", params.optional(name)?));
    TARGETS.iter().filter_map(pair).reduce(|all, pair| format!("{all} {pair}"))
}

fn unauthenticated(error: S3Error) -> Error {
    use ashlar_s3::Code as S3;
    let code = match error.code {
        S3::InvalidAccessKeyId | S3::InvalidToken => Code::InvalidClientTokenId,
        S3::ExpiredToken => Code::ExpiredToken,
        S3::SignatureDoesNotMatch => Code::SignatureDoesNotMatch,
        S3::RequestTimeTooSkewed => Code::RequestExpired,
        other if other.status() == http::StatusCode::FORBIDDEN => Code::AccessDenied,
        other if other.status().is_server_error() => Code::ServiceUnavailable,
        _ => Code::IncompleteSignature,
    };
    // These APIs have no element for it.
    match error.facts.into_iter().find(|fact| fact.0 == "CanonicalRequest") {
        Some((_, text)) => {
            code.because(format!("{}; the canonical request is:\n{text}", error.message))
        }
        None => code.because(error.message),
    }
}

fn error_response(error: &Error, namespace: &str, request_id: &str) -> Response<Bytes> {
    let status = error.code.status();
    let details = Xml::new()
        .field("Type", if status.is_server_error() { "Receiver" } else { "Sender" })
        .field("Code", error.code.as_str())
        .field("Message", error);
    let xml = Xml::new().element("Error", details).field("RequestId", request_id);
    let mut response = Response::new(xml.document("ErrorResponse", namespace).into());
    *response.status_mut() = status;
    if error.code == Code::ServiceFailure {
        response.headers_mut().insert("x-ashlar-outcome", HeaderValue::from_static("unknown"));
    }
    response
}

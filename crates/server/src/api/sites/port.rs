//! Authenticates the requests of the other site, which share the S3 port's root path with IAM and STS.

use crate::api::services::Services;
use crate::api::sites::outgoing;
use ashlar_flow::site::{MEDIA_TYPE, PARAMETER, Sites};
use ashlar_iam::QueryService;
use ashlar_s3::Code;
use ashlar_s3::access::{Origin, QueryApi, RequestRecord, Scheduler, authenticate};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Response};
use std::sync::Arc;

pub(crate) struct SitePort {
    pub(crate) services: Arc<Services>,
    pub(crate) queries: QueryService,
}

#[async_trait]
impl QueryApi for SitePort {
    async fn call(
        &self,
        mut parts: Parts,
        body: Bytes,
        origin: Origin,
        request_id: &str,
        record: &mut RequestRecord,
    ) -> Response<Bytes> {
        if parts.uri.query().is_none_or(|query| query.trim_end_matches('=') != PARAMETER) {
            return self.queries.call(parts, body, origin, request_id, record).await;
        }
        (record.api, record.operation) = ("site", "SiteExchange");
        // These requests mostly wait, and would hold a turn of the first account meanwhile.
        parts.extensions.remove::<Arc<dyn Scheduler>>();
        let Services { auth, sites, .. } = &*self.services;
        let code = match authenticate(auth, &parts, &body, &["s3"], origin.now_ms, record).await {
            Ok(Some(caller)) if Sites::admits(&caller) => {
                let answer = sites.answer(&caller, &body, outgoing(&self.services)).await;
                return response(MEDIA_TYPE, answer.into());
            }
            Ok(_) => Code::AccessDenied,
            Err(error) => error.code,
        };
        record.error = Some(code.as_str());
        let document = format!(
            "<Error><Code>{}</Code><Message>{}</Message></Error>",
            code.as_str(),
            advice(code)
        );
        let mut response = response("application/xml", document.into());
        *response.status_mut() = code.status();
        response
    }
}

fn response(kind: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// None of these needs escaping.
fn advice(code: Code) -> &'static str {
    match code {
        Code::InvalidAccessKeyId => {
            "that cluster does not know the key; it may have been unpaired or replaced"
        }
        Code::SignatureDoesNotMatch => "the secret key is wrong",
        Code::AccessDenied => "pairing needs the root key of that cluster",
        Code::RequestTimeTooSkewed => "the clocks of the sites differ by more than 15 minutes",
        Code::ServiceUnavailable => {
            "that cluster has no quorum, lacks its master key, or is paused after a restore"
        }
        _ => "the request cannot be authenticated",
    }
}

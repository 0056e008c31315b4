//! Answers: status, headers, and a body of nothing or XML.

use super::error::{Code, S3Error, S3Result};
use super::request::BodyError;
use super::xml::Xml;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full};

/// The body of an answer.
pub type ResponseBody = UnsyncBoxBody<Bytes, BodyError>;
pub(crate) type Answer = Response<ResponseBody>;

/// Marks an error after which the write may or may not have been applied (C7).
pub(crate) const OUTCOME: &str = "x-ashlar-outcome";

/// A status without a body.
pub(crate) fn empty(status: StatusCode) -> Answer {
    let mut answer = Response::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
    *answer.status_mut() = status;
    answer
}

/// A document.
pub(crate) fn xml(status: StatusCode, text: String) -> Answer {
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {});
    let mut answer = Response::new(body.boxed_unsync());
    *answer.status_mut() = status;
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, const { HeaderValue::from_static("application/xml") });
    answer
}

/// A JSON document of success.
pub(crate) fn json(value: &impl serde::Serialize) -> S3Result<Answer> {
    let text = serde_json::to_string(value);
    let text = text.map_err(|error| S3Error::new(Code::InternalError, error.to_string()))?;
    Ok(binary("application/json", text.into_bytes()))
}

/// A success with a body of another type.
pub(crate) fn binary(media_type: &str, body: Vec<u8>) -> Answer {
    let body = Full::new(Bytes::from(body)).map_err(|never| match never {});
    let mut answer = Response::new(body.boxed_unsync());
    set(&mut answer, "content-type", media_type);
    set(&mut answer, "cache-control", "no-store");
    answer
}

/// A document of success.
pub(crate) fn document(root: &str, fill: impl FnOnce(&mut Xml)) -> Answer {
    xml(StatusCode::OK, Xml::document(root, fill))
}

/// Sets a header. What cannot be a header's value (metadata of long ago, say) is left out.
pub(crate) fn set(answer: &mut Answer, name: &str, value: impl AsRef<[u8]>) {
    if let Ok(name) = HeaderName::try_from(name) {
        set_named(answer, name, value);
    }
}

/// Like [`set`], for a name that need not be parsed or copied.
pub(crate) fn set_named(answer: &mut Answer, name: HeaderName, value: impl AsRef<[u8]>) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_ref()) {
        answer.headers_mut().insert(name, value);
    }
}

/// The answer to a refused request.
pub(crate) fn refused(
    error: &S3Error,
    resource: &str,
    request_id: &str,
    host_id: &str,
    has_body: bool,
) -> Answer {
    let status = error.code.status();
    let mut answer = if has_body && status != StatusCode::NOT_MODIFIED {
        let text = Xml::plain("Error", |xml| {
            xml.text("Code", error.code.as_str());
            xml.text("Message", &error.message);
            error.facts.iter().for_each(|(name, value)| xml.text(name, value));
            xml.text("Resource", resource);
            xml.text("RequestId", request_id);
            xml.text("HostId", host_id);
        });
        // Literal line feeds are equivalent, and keep a canonical request readable.
        xml(status, text.replace("&#xa;", "\n"))
    } else {
        empty(status)
    };
    for (name, value) in &error.headers {
        set(&mut answer, name, value);
    }
    answer
}

/// The request id and the host id.
pub(crate) fn ids(random: u128) -> (String, String) {
    (format!("{:016X}", random >> 64), format!("{random:032x}"))
}

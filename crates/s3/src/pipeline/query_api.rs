//! Recognises IAM and STS requests on the S3 endpoint and reads their bodies.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{RequestBody, bucket_in_host};
use crate::storage::buffer::Buffer;
use crate::storage::{Share, Storage};
use bytes::Bytes;
use http::Method;
use http::request::Parts;
use http_body_util::BodyExt as _;

/// The body is read before authentication, so this bounds what a stranger can make us hold.
const BODY_BYTES_MAX: usize = 256 * 1024;
/// Fits a URL-encoded policy of 10 KiB or a web identity token, so that strangers cannot keep these out.
const FREE_BYTES: usize = 32 * 1024;

pub(crate) fn is_addressed(parts: &Parts, domains: &[String]) -> bool {
    if parts.uri.path() != "/" {
        return false;
    }
    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
    let has_action = parts.method == Method::GET && pairs.any(|pair| pair.starts_with("Action="));
    (has_action || parts.method == Method::POST) && is_path_style(parts, domains)
}

pub(crate) fn is_path_style(parts: &Parts, domains: &[String]) -> bool {
    let host = parts.headers.get(http::header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| parts.uri.host()).unwrap_or_default().to_ascii_lowercase();
    bucket_in_host(&host, domains).is_none()
}

/// Whether the action changes nothing. The HTTP method does not tell.
pub(crate) fn is_read(action: &str) -> bool {
    ["Get", "List", "Simulate"].iter().any(|verb| action.starts_with(verb))
}

pub(crate) async fn read(mut body: RequestBody, storage: &dyn Storage) -> S3Result<(Bytes, Share)> {
    let mut all = Buffer::new(storage, FREE_BYTES);
    while let Some(frame) = body.frame().await {
        let bytes = frame.map_err(|_| Code::IncompleteBody)?.into_data().unwrap_or_default();
        if all.len() + bytes.len() > BODY_BYTES_MAX {
            let message = format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes");
            return Err(S3Error::new(Code::MaxMessageLengthExceeded, message));
        }
        all.push(&bytes).await?;
    }
    all.finish().await
}

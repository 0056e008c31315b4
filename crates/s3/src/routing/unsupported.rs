//! Request headers that ask for an S3 feature that we lack.
//!
//! A header is rejected only if ignoring it would change the result. Unknown headers, empty
//! values and options that do not apply to the operation are ignored, as in S3.

use super::Operation;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::protocol::{checksum, condition};

/// Rejects the request if one of its headers can be neither honoured nor ignored.
pub(crate) fn check(operation: Operation, request: &Request) -> S3Result<()> {
    for (name, value) in &request.headers {
        let (name, bytes) = (name.as_str(), value.as_bytes());
        let value =
            std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into);
        let value = value.trim();
        if value.is_empty() {
            continue;
        }
        let feature = match name.strip_prefix("x-amz-") {
            Some(option) => missing_s3_feature(operation, option, value)?,
            None => missing_http_feature(operation, request, name)?,
        };
        if let Some(feature) = feature {
            // The value is left out because it may be an encryption key.
            let message = format!(
                "{} with {feature} is not implemented; remove the {name} header",
                operation.name()
            );
            return Err(S3Error::new(Code::NotImplemented, message).fact("Header", name));
        }
    }
    Ok(())
}

/// The missing feature that the header `x-amz-<option>` asks for.
fn missing_s3_feature(
    operation: Operation,
    option: &str,
    value: &str,
) -> S3Result<Option<&'static str>> {
    use Operation as Op;
    let creates_bucket = operation == Op::CreateBucket;
    let is = |expected: &str| value.eq_ignore_ascii_case(expected);
    let (applies, feature) = match option {
        "bucket-namespace" => (creates_bucket && !is("global"), "a regional namespace"),
        "mfa" => (operation == Op::PutBucketVersioning, "MFA delete"),
        "write-offset-bytes" => (operation == Op::PutObject, "a write offset"),
        "if-match-size" | "if-match-last-modified-time" => {
            (operation == Op::DeleteObject, "this precondition")
        }
        "if-match-initiated-time" => (operation == Op::AbortMultipartUpload, "this precondition"),
        "checksum-algorithm" | "checksum-mode" | "checksum-type" => return Ok(None),
        // Ignoring an unknown checksum would tell the client that it was verified.
        _ => {
            option.strip_prefix("checksum-").map(checksum::parse_name).transpose()?;
            return Ok(None);
        }
    };
    Ok(applies.then_some(feature))
}

/// The missing feature that a standard HTTP header asks for.
fn missing_http_feature(
    operation: Operation,
    request: &Request,
    name: &str,
) -> S3Result<Option<&'static str>> {
    use Operation as Op;
    let replaces_object = matches!(
        operation,
        Op::PutObject | Op::CopyObject | Op::CompleteMultipartUpload | Op::DeleteObject
    );
    let applies = match name {
        // RFC 9110, 14.5: a partial PUT must not be stored as the whole object.
        "content-range" if operation == Op::PutObject => {
            let message = "PutObject does not accept Content-Range; use a multipart upload";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        // A client that sets a condition here expects it to protect the existing object.
        "if-match" => operation == Op::CreateMultipartUpload,
        "if-none-match" => matches!(operation, Op::CreateMultipartUpload | Op::DeleteObject),
        "if-unmodified-since" => {
            replaces_object
                && !request.headers.contains_key("if-match")
                && condition::date(request, name).is_some()
        }
        _ => false,
    };
    Ok(applies.then_some("this precondition"))
}

//! PostObject: uploads from HTML forms.
//!
//! The fields before the file are checked against the signed policy and become the headers of a
//! PutObject request, which is authorised and handled like any other. The file is its body.

mod disposition;
mod policy;
mod reader;
mod success;

use super::{Call, S3Service};
use crate::access::{Origin, RequestRecord, Signer};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Request, RequestBody, parse_key};
use crate::protocol::response::Answer;
use crate::protocol::subresource::Subresource;
use crate::resources::tagging;
use crate::signature::Scope;
use crate::signature::form::FormSignature;
use crate::signature::payload::Framing;
use crate::storage::upload::OBJECT_BYTES_MAX;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use policy::PostPolicy;
use reader::Fields;
use std::ops::RangeInclusive;
use success::Success;

pub(crate) const OPERATION: &str = "PostObject";

/// The fields that become headers. Others, such as `x-amz-copy-source`, would change the operation.
const HEADERS: &[&str] = &[
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "x-amz-acl",
    "x-amz-expected-bucket-owner",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-website-redirect-location",
];
const HEADER_PREFIXES: &[&str] = &[
    "x-amz-checksum-",
    "x-amz-grant-",
    "x-amz-meta-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
];

/// Whether the request posts a form to a bucket.
pub(crate) fn is_form(request: &Request) -> bool {
    let is_multipart = |value: &HeaderValue| {
        value.as_bytes().to_ascii_lowercase().starts_with(b"multipart/form-data")
    };
    request.method == Method::POST
        && !request.is_control
        && request.bucket.is_some()
        && request.key.is_none()
        && request.headers.get(CONTENT_TYPE).is_some_and(is_multipart)
        && matches!(Subresource::of(request), Ok(None))
}

impl S3Service {
    pub(crate) async fn post_object(
        &self,
        mut request: Request,
        body: RequestBody,
        origin: Origin,
        record: &mut RequestRecord,
    ) -> S3Result<Answer> {
        let length = request.header("content-length")?.and_then(|text| text.parse().ok());
        let length: u64 = length.ok_or(Code::MissingContentLength)?;
        let content_type = request.header("content-type")?.unwrap_or_default();
        let (mut fields, file) = reader::read(content_type, body).await?;
        set_target(&mut request, &mut fields)?;
        record.key.clone_from(&request.key);
        let (signer, scope, sizes) = self.authenticate_form(&fields, record).await?;
        // The signed policy covers the key as it was sent, but the response names the stored one.
        fields.extend(request.key.as_ref().map(|key| ("key".to_owned(), key.as_str().to_owned())));
        let success = Success::of(&request, &fields);
        request.headers = headers_of(&fields, &request.headers)?;
        request.headers.insert(CONTENT_LENGTH, length.min(*sizes.end()).into());
        (request.method, request.is_form) = (Method::PUT, true);
        request.query.0.clear();
        let call = Call { request, framing: Framing::FormFile, signer, scope, origin };
        Ok(success.answer(self.run(call, file.into_body(sizes), record).await?))
    }

    /// Returns who signed the form, and the sizes that its file may have.
    async fn authenticate_form(
        &self,
        fields: &Fields,
        record: &mut RequestRecord,
    ) -> S3Result<(Signer, Option<Scope>, RangeInclusive<u64>)> {
        let Some(signature) = FormSignature::parse(fields)? else {
            return Ok((Signer::anonymous(), None, 0..=OBJECT_BYTES_MAX));
        };
        let (policy, token) = (
            signature.policy,
            fields.get("x-amz-security-token").filter(|token| !token.is_empty()),
        );
        let (signer, scope) =
            self.verify_form(signature, token.map(String::as_str), record).await?;
        let policy = PostPolicy::parse(policy)?;
        policy.check(fields, self.now_ms())?;
        Ok((signer, scope, policy.sizes))
    }
}

/// Takes the key from the fields, and gives them the bucket so that the policy must name it.
fn set_target(request: &mut Request, fields: &mut Fields) -> S3Result<()> {
    let key = fields.get("key").filter(|key| !key.is_empty()).ok_or_else(|| {
        S3Error::new(
            Code::InvalidArgument,
            "the form needs a non-empty field 'key' before the file",
        )
    })?;
    request.key = Some(parse_key(request.stored_key(key))?);
    let bucket = request.bucket.as_ref().ok_or(Code::InvalidBucketName)?.as_str();
    if fields.insert("bucket".into(), bucket.into()).is_some_and(|named| named != bucket) {
        let message = "the form field 'bucket' differs from the bucket in the URL";
        return Err(S3Error::new(Code::AccessDenied, message));
    }
    Ok(())
}

/// The policy does not cover the request's own headers, so they must not affect the object.
fn headers_of(fields: &Fields, original: &HeaderMap) -> S3Result<HeaderMap> {
    let kept = original.iter().filter(|(name, _)| [HOST, REFERER, USER_AGENT].contains(name));
    let mut headers: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    for (field, value) in fields {
        let (name, value) = match field.as_str() {
            "tagging" | "content-md5" if value.is_empty() => continue,
            "tagging" => ("x-amz-tagging", tagging::document_as_header(value)?),
            "acl" => ("x-amz-acl", value.clone()),
            name if is_header(name) => (name, value.clone()),
            _ => continue,
        };
        let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::try_from(value.into_bytes()))
        else {
            let message =
                format!("the form field '{field}' has characters that a header cannot hold");
            return Err(S3Error::new(Code::InvalidArgument, message));
        };
        headers.append(name, value);
    }
    Ok(headers)
}

fn is_header(field: &str) -> bool {
    HEADERS.contains(&field) || HEADER_PREFIXES.iter().any(|prefix| field.starts_with(prefix))
}

//! Headers that are sent as query parameters, as in presigned URLs.

use crate::protocol::checksum::{self, Hasher};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request};
use http::{HeaderName, HeaderValue};

/// Turns `x-amz-*` parameters into headers. A header of the same name must have the same value.
pub(super) fn move_to_headers(request: &mut Request) -> S3Result<()> {
    let is_header = |name: &str| name.to_ascii_lowercase().starts_with("x-amz-");
    for (name, value) in request.query.0.extract_if(.., |(name, _)| is_header(name)) {
        let (name, value) = parse(&name, &value)?;
        if request.headers.contains_key(&name) && request.headers.get_all(&name).iter().ne([&value])
        {
            let message =
                format!("{name} has conflicting values in the query or headers; send it once");
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        request.headers.insert(name, value);
    }
    Ok(())
}

/// Turns the parameter `name` into a header, unless the request has that header.
pub(super) fn default_from_query(request: &mut Request, name: &str) -> S3Result<()> {
    for (_, value) in request.query.0.extract_if(.., |pair| pair.0.eq_ignore_ascii_case(name)) {
        let (name, value) = parse(name, &value)?;
        request.headers.entry(name).or_insert(value);
    }
    Ok(())
}

/// Removes the checksum of an empty body, which SDKs add when they presign an upload without knowing its content.
pub(super) fn remove_placeholder_checksums(query: &mut Query) {
    let count = query.0.len();
    query.0.retain(|(name, value)| {
        checksum::of_header(&name.to_ascii_lowercase())
            .is_none_or(|algorithm| *value != checksum::encode(&Hasher::new(algorithm).finish(), 0))
    });
    // A part uses the algorithm of its upload, which may differ from that of the placeholder.
    if query.0.len() < count && query.has("uploadId") {
        query.0.retain(|(name, _)| !name.eq_ignore_ascii_case("x-amz-sdk-checksum-algorithm"));
    }
}

fn parse(name: &str, value: &str) -> S3Result<(HeaderName, HeaderValue)> {
    name.parse().ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok()).ok_or_else(|| {
        let message =
            format!("the query parameter {name:?} has characters that a header cannot have");
        S3Error::new(Code::InvalidArgument, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_may_have_any_text_except_control_characters() {
        assert_eq!(parse("x-amz-meta-a", "é").unwrap().1.as_bytes(), "é".as_bytes());
        assert_eq!(parse("x-amz-meta-a", "b\r\nc: d").unwrap_err().code, Code::InvalidArgument);
    }
}

//! What a client says of an object beside its bytes, from headers and back to headers.

use super::error::{Code, S3Error, S3Result};
use super::request::Request;
use ashlar_types::{ContentHeader, Description};

/// User metadata: names and values together.
const METADATA_BYTES_MAX: usize = 2 * 1024;

const HEADERS: [(ContentHeader, &str); 7] = [
    (ContentHeader::Type, "content-type"),
    (ContentHeader::Encoding, "content-encoding"),
    (ContentHeader::Language, "content-language"),
    (ContentHeader::Disposition, "content-disposition"),
    (ContentHeader::CacheControl, "cache-control"),
    (ContentHeader::Expires, "expires"),
    (ContentHeader::WebsiteRedirect, REDIRECT),
];
pub(crate) const REDIRECT: &str = "x-amz-website-redirect-location";
const META: &str = "x-amz-meta-";

/// Reads it.
pub(crate) fn read(request: &Request) -> S3Result<Description> {
    let mut description = Description::default();
    for (header, name) in HEADERS {
        let text = match header {
            ContentHeader::Encoding => without_framing(&request.list(name)?),
            ContentHeader::Language | ContentHeader::CacheControl => request.list(name)?,
            _ => request.header(name)?.unwrap_or_default().to_owned(),
        };
        if !text.is_empty() {
            description.headers.push((header, text));
        }
    }
    description.metadata = metadata(request)?;
    Ok(description)
}

/// Reads another store's response. Values that are not UTF-8 are taken as Latin-1.
pub(crate) fn of_response(headers: &http::HeaderMap) -> Description {
    let decode = |value: &http::HeaderValue| match std::str::from_utf8(value.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_) => value.as_bytes().iter().copied().map(char::from).collect(),
    };
    let text = |name: &str| headers.get_all(name).iter().map(decode).collect::<Vec<_>>().join(",");
    let entry = |name: &str| Some((name.strip_prefix(META)?.to_owned(), text(name)));
    let mut metadata: Vec<_> = headers.keys().filter_map(|name| entry(name.as_str())).collect();
    metadata.sort();
    let content = HEADERS.iter().map(|(header, name)| (*header, text(name)));
    Description { headers: content.filter(|(_, value)| !value.is_empty()).collect(), metadata }
}

/// The content headers, by their names.
pub(crate) fn content_headers(
    description: &Description,
) -> impl Iterator<Item = (&'static str, &str)> {
    description.headers.iter().filter_map(|(header, value)| {
        Some((HEADERS.iter().find(|(known, _)| known == header)?.1, value.as_str()))
    })
}

/// `aws-chunked` is how the body travelled, not what the object is.
fn without_framing(encoding: &str) -> String {
    let is_kept = |coding: &str| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked");
    let kept: Vec<_> = encoding.split(',').filter(|coding| is_kept(coding.trim())).collect();
    kept.join(",").trim().to_owned()
}

fn metadata(request: &Request) -> S3Result<Vec<(String, String)>> {
    let mut metadata: Vec<(String, String)> = Vec::new();
    for name in request.headers.keys() {
        let Some(short) = name.as_str().strip_prefix(META) else { continue };
        metadata.push((short.to_owned(), request.list(name.as_str())?));
    }
    metadata.sort();
    let bytes: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        let message =
            format!("the user metadata has {bytes} bytes; the limit is {METADATA_BYTES_MAX}");
        return Err(S3Error::new(Code::MetadataTooLarge, message)
            .fact("Size", bytes.to_string())
            .fact("MaxSizeAllowed", METADATA_BYTES_MAX.to_string()));
    }
    Ok(metadata)
}

/// The description of a copy that keeps its source's metadata. S3 never copies the redirect
/// location: it comes from the request.
pub(crate) fn copied(request: &Request, source: &Description) -> S3Result<Description> {
    let mut description = source.clone();
    description.headers.retain(|(header, _)| *header != ContentHeader::WebsiteRedirect);
    if let Some(location) = request.header(REDIRECT)? {
        description.headers.push((ContentHeader::WebsiteRedirect, location.to_owned()));
    }
    Ok(description)
}

/// The headers that an answer carries.
pub(crate) fn headers(description: &Description) -> Vec<(String, String)> {
    let name_of = |header| HEADERS.iter().find(|row| row.0 == header).map(|row| row.1);
    let content = description.headers.iter().filter_map(|(header, value)| {
        name_of(*header).map(|name| (name.to_owned(), value.clone()))
    });
    let metadata =
        description.metadata.iter().map(|(name, value)| (format!("{META}{name}"), value.clone()));
    let mut headers: Vec<_> = content.chain(metadata).collect();
    if !headers.iter().any(|(name, _)| name == "content-type") {
        headers.push(("content-type".to_owned(), "binary/octet-stream".to_owned()));
    }
    headers
}

//! The headers that pass between the browser and the API or the S3 service.

use http::{HeaderMap, HeaderValue};

const CLIENT: [&str; 3] = ["user-agent", "x-forwarded-for", "x-forwarded-proto"];
const FORWARDED: &[&str] = &[
    "content-length",
    "content-type",
    "if-match",
    "if-none-match",
    "range",
    "x-amz-bucket-object-lock-enabled",
    "x-amz-bypass-governance-retention",
    "x-amz-checksum-crc32",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-website-redirect-location",
];
const FORWARDED_PREFIXES: [&str; 3] =
    ["x-amz-copy-source", "x-amz-meta-", "x-amz-server-side-encryption"];
const RETURNED: [&str; 5] =
    ["accept-ranges", "content-length", "content-range", "etag", "last-modified"];
/// Browsers obey or set these properties of an object, so they travel under an alias.
const ALIASES: [(&str, &str); 6] = [
    ("cache-control", "x-ashlar-cache-control"),
    ("content-disposition", "x-ashlar-content-disposition"),
    ("content-encoding", "x-ashlar-content-encoding"),
    ("content-language", "x-ashlar-content-language"),
    ("content-type", "x-ashlar-content-type"),
    ("expires", "x-ashlar-expires"),
];

/// The request headers that describe the client.
pub(super) fn of_client(request: &HeaderMap) -> HeaderMap {
    select(request, |name| CLIENT.contains(&name))
}

/// The request headers that reach the service.
pub(super) fn forwarded(request: &HeaderMap) -> HeaderMap {
    let mut headers = select(request, |name| {
        CLIENT.contains(&name)
            || FORWARDED.contains(&name)
            || FORWARDED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    });
    for (name, alias) in ALIASES {
        set(&mut headers, name, request.get(alias));
    }
    headers
}

/// The response headers that reach the browser.
pub(super) fn returned(response: &HeaderMap) -> HeaderMap {
    let mut headers =
        select(response, |name| RETURNED.contains(&name) || name.starts_with("x-amz-"));
    for (name, alias) in ALIASES {
        set(&mut headers, alias, response.get(name));
    }
    headers
}

fn select(headers: &HeaderMap, is_kept: impl Fn(&str) -> bool) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| is_kept(name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn set(headers: &mut HeaderMap, name: &'static str, value: Option<&HeaderValue>) {
    if let Some(value) = value {
        headers.insert(name, value.clone());
    }
}

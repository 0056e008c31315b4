//! Removes secrets from the signed text that `SignatureDoesNotMatch` shows.
//!
//! The sender is not authenticated, and can list as signed a header that it cannot read, such as a cookie or a password
//! that a proxy adds. Only the values of known headers are therefore shown.

pub(super) const REDACTED: &str = "REDACTED";
const SHOWN_HEADERS: [&str; 10] = [
    "accept",
    "accept-encoding",
    "cache-control",
    "date",
    "expect",
    "expires",
    "host",
    "range",
    "transfer-encoding",
    "user-agent",
];
const SHOWN_PREFIXES: [&str; 4] = ["amz-sdk-", "content-", "if-", "x-amz-"];
/// The endings of header and parameter names whose values are secret.
const SECRET_SUFFIXES: [&str; 6] =
    ["customer-key", "identitytoken", "password", "secretkey", "security-token", "session-token"];

/// Redacts lines of the form `name:value`.
pub(super) fn headers(lines: &[u8]) -> String {
    pairs(&String::from_utf8_lossy(lines), "\n", ':', |name| {
        let is_known = SHOWN_HEADERS.contains(&name)
            || SHOWN_PREFIXES.into_iter().any(|prefix| name.starts_with(prefix));
        !is_known || is_secret(name)
    })
}

/// Redacts a canonical query.
pub(super) fn query(text: &str) -> String {
    pairs(text, "&", '=', is_secret)
}

fn pairs(text: &str, separator: &str, delimiter: char, is_hidden: fn(&str) -> bool) -> String {
    let redact = |pair: &str| match pair.split_once(delimiter) {
        Some((name, _)) if is_hidden(&name.to_ascii_lowercase()) => {
            format!("{name}{delimiter}{REDACTED}")
        }
        _ => pair.to_owned(),
    };
    text.split(separator).map(redact).collect::<Vec<_>>().join(separator)
}

fn is_secret(name: &str) -> bool {
    SECRET_SUFFIXES.into_iter().any(|suffix| name.ends_with(suffix))
}

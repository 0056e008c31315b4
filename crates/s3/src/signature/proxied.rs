//! Restores signed headers that proxies remove or change. None of them affects what a request does or returns.

use std::borrow::Cow;

const ACCEPT_ENCODING: &[u8] = b"accept-encoding:";
/// What clients sign. Responses are never compressed, so the header is not read.
const SIGNED_ENCODINGS: [&[u8]; 2] = [b"accept-encoding:identity", b"accept-encoding:gzip"];

/// The value to assume for a signed header that did not arrive.
pub(super) fn removed_value(name: &str) -> Option<&'static str> {
    match name {
        "accept-encoding" => Some("identity"),
        "expect" => Some("100-continue"),
        "transfer-encoding" => Some("chunked"),
        _ => None,
    }
}

/// The canonical headers as they arrived, and then with each other `Accept-Encoding` that may have been signed.
pub(super) fn candidates(headers: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let restored = SIGNED_ENCODINGS.into_iter().filter_map(move |signed| {
        let mut lines: Vec<&[u8]> = headers.split(|&byte| byte == b'\n').collect();
        let index =
            lines.iter().position(|&line| line.starts_with(ACCEPT_ENCODING) && line != signed)?;
        lines[index] = signed;
        Some(lines.join(&b'\n'))
    });
    std::iter::once(Cow::Borrowed(headers)).chain(restored.map(Cow::Owned))
}

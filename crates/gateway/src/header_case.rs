//! Spells the names of response headers as S3 does, because some clients compare them exactly.
//!
//! The port writes names in title case, which covers the headers and the error responses that hyper generates. hyper
//! takes exceptions such as `ETag` and `x-amz-meta-colour` from a private extension of the response. The only documented
//! source of that extension is a message that was parsed with `preserve_header_case`. This module therefore has hyper
//! parse a request with the wanted names in memory, and caches the result for each list of names.

use futures::FutureExt as _;
use http::{Extensions, HeaderName, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;

const IRREGULAR: [&str; 4] = ["ETag", "Content-MD5", "WWW-Authenticate", "x-amzn-RequestId"];
const LOWER_CASE_PREFIXES: [&str; 3] = ["x-amz-", "x-ashlar-", "x-minio-"];
/// Clients choose the names of user metadata, so the cache is bounded. An entry takes about 10 KiB.
const CACHE_ENTRIES_MAX: usize = 64;
const CACHE_KEY_BYTES_MAX: usize = 1024;

thread_local! {
    /// The results of [`parse`]. With a shared cache, all threads would update the same reference counts.
    static CACHE: RefCell<BTreeMap<String, Extensions>> = const { RefCell::new(BTreeMap::new()) };
}

/// Must be called after the last change to the headers.
pub(crate) fn apply<B>(mut response: Response<B>) -> Response<B> {
    let mut lines = String::with_capacity(256);
    // hyper needs one spelling for each value of a repeated header.
    for (name, _) in response.headers() {
        if let Some(spelling) = exception(name) {
            lines.extend([spelling, ":\r\n"]);
        }
    }
    response.extensions_mut().extend(cached(lines));
    response
}

/// The spelling of a name, unless that is title case.
fn exception(name: &HeaderName) -> Option<&str> {
    let name = name.as_str();
    if LOWER_CASE_PREFIXES.into_iter().any(|prefix| name.starts_with(prefix)) {
        return Some(name);
    }
    IRREGULAR.into_iter().find(|spelling| spelling.eq_ignore_ascii_case(name))
}

fn cached(lines: String) -> Extensions {
    if lines.len() > CACHE_KEY_BYTES_MAX {
        return parse(&lines);
    }
    CACHE.with_borrow_mut(|cache| {
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.entry(lines).or_insert_with_key(|lines| parse(lines)).clone()
    })
}

/// The extensions of a request with these header lines.
fn parse(lines: &str) -> Extensions {
    let head = format!("GET / HTTP/1.1\r\n{lines}\r\n");
    let extensions = Cell::new(Extensions::new());
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        extensions.set(request.into_parts().0.extensions);
        std::future::pending::<Result<Response<String>, Infallible>>()
    });
    // A slice is always ready, whatever tokio's task budget, so the first poll calls the service.
    let stream = TokioIo::new(tokio::io::join(head.as_bytes(), tokio::io::sink()));
    let _unanswered = http1::Builder::new()
        .preserve_header_case(true)
        .header_read_timeout(None)
        .max_headers(head.lines().count())
        .serve_connection(stream, service)
        .now_or_never();
    extensions.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_any_length_are_parsed_and_the_cache_is_bounded() {
        for count in (0..200).chain([2000]) {
            assert!(!cached("x-amz-a:\r\n".repeat(count)).is_empty(), "{count}");
            CACHE.with_borrow(|cache| {
                assert!(cache.len() <= CACHE_ENTRIES_MAX);
                assert!(cache.keys().all(|key| key.len() <= CACHE_KEY_BYTES_MAX));
            });
        }
    }
}

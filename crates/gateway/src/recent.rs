//! The most recent requests, in memory. Errors also have their own ring, so that successful requests do not displace them.
//!
//! Headers, query strings and error messages are not kept, because they can contain credentials.

use ashlar_s3::access::RequestRecord;
use ashlar_s3::{Code, Summary};
use ashlar_types::{BucketName, ObjectKey};
use http::Response;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// An entry takes about 400 bytes, or 2 KiB with the longest names.
const RING_ENTRIES: usize = 2000;

/// The last 2,000 requests and the last 2,000 errors of a gateway.
#[derive(Debug, Default)]
pub struct RecentRequests {
    all: Mutex<Ring>,
    errors: Mutex<Ring>,
}

/// A request and its result.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecentRequest {
    /// When the response began.
    pub at_ms: u64,
    /// The time until then.
    pub duration: Duration,
    /// The HTTP status.
    pub status: u16,
    /// The operation, request id and error code.
    pub summary: Summary,
    /// The bucket.
    pub bucket: Option<BucketName>,
    /// The object key.
    pub key: Option<ObjectKey>,
    /// The ARN of the authenticated caller.
    pub principal: Option<String>,
    /// The access key id, if such a key exists.
    pub access_key: Option<String>,
    /// The client's address.
    pub source: Option<IpAddr>,
}

#[derive(Debug, Default)]
struct Ring {
    entries: VecDeque<Arc<RecentRequest>>,
    total: u64,
}

impl RecentRequests {
    /// Skips the first `seen` entries ever recorded. Returns the others that are still kept, oldest first, and the total.
    pub fn since(&self, only_errors: bool, seen: u64) -> (Vec<Arc<RecentRequest>>, u64) {
        let ring = if only_errors { self.errors.lock() } else { self.all.lock() };
        let unseen = usize::try_from(ring.total.saturating_sub(seen)).unwrap_or(usize::MAX);
        let first = ring.entries.len().saturating_sub(unseen);
        (ring.entries.range(first..).cloned().collect(), ring.total)
    }

    /// Moves the details out of the response's extensions, to avoid copying them.
    pub(crate) fn record<B>(&self, response: &mut Response<B>, at_ms: u64, duration: Duration) {
        let status = response.status().as_u16();
        let Some(summary) = response.extensions_mut().remove::<Summary>() else { return };
        let RequestRecord { caller, access_key, bucket, key, source, error, .. } =
            response.extensions_mut().remove().unwrap_or_default();
        // An unknown key id may be a secret that was entered in the wrong field.
        let key_exists = caller.is_some() || error == Some(Code::SignatureDoesNotMatch.as_str());
        let entry = Arc::new(RecentRequest {
            at_ms,
            duration,
            status,
            summary,
            bucket,
            key,
            principal: caller.map(|caller| caller.arn().into_owned()),
            access_key: access_key.filter(|_| key_exists),
            source,
        });
        // The oldest entries are freed after the locks are released.
        let _oldest_error = (status >= 400).then(|| self.errors.lock().push(Arc::clone(&entry)));
        let _oldest = self.all.lock().push(entry);
    }
}

impl Ring {
    fn push(&mut self, entry: Arc<RecentRequest>) -> Option<Arc<RecentRequest>> {
        self.total += 1;
        self.entries.push_back(entry);
        if self.entries.len() > RING_ENTRIES { self.entries.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_requests_are_discarded_but_do_not_displace_errors() {
        let recent = RecentRequests::default();
        for at_ms in 0..3000 {
            let summary = Summary { operation: "GetObject", request_id: String::new(), code: None };
            let response = Response::builder().status(if at_ms == 5 { 404 } else { 200 });
            recent.record(
                &mut response.extension(summary).body(()).unwrap(),
                at_ms,
                Duration::ZERO,
            );
        }
        let since = |only_errors, seen| {
            let (entries, total) = recent.since(only_errors, seen);
            (entries.iter().map(|entry| entry.at_ms).collect::<Vec<_>>(), total)
        };
        assert_eq!(since(false, 0), ((1000..3000).collect(), 3000));
        assert_eq!(since(false, 2998), (vec![2998, 2999], 3000));
        assert_eq!(since(false, u64::MAX), (vec![], 3000));
        assert_eq!(since(true, 0), (vec![5], 1));
    }
}

//! The latest request for quota of each bucket, which concurrent writers share.

use super::bucket_cache::CACHED_MAX;
use ashlar_host::Monotonic;
use ashlar_types::BucketId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;

/// One lock per bucket, so that a single writer requests more quota on behalf of all that wait.
#[derive(Debug, Default)]
pub(crate) struct QuotaRequests(Mutex<BTreeMap<BucketId, Arc<AsyncMutex<LastRequest>>>>);

/// The results of the latest requests.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastRequest {
    /// Some range was granted more quota after this time.
    pub(crate) granted: Option<Monotonic>,
    /// After this time, the bucket had no quota left for this many bytes.
    pub(crate) full: Option<(Monotonic, u64)>,
}

impl QuotaRequests {
    pub(crate) fn of(&self, bucket: BucketId) -> Arc<AsyncMutex<LastRequest>> {
        let mut askers = self.0.lock();
        if askers.len() >= CACHED_MAX {
            askers.clear();
        }
        askers.entry(bucket).or_default().clone()
    }
}

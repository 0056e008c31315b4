//! Hints about the buckets that have a change feed. Losing one costs a round trip.

use super::bucket_cache::CACHED_MAX;
use ashlar_host::Monotonic;
use ashlar_types::BucketId;
use ashlar_types::feed::RENEW_EVERY;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long commands identify their request after a range has required that.
const ATTRIBUTED_FOR: Duration = Duration::from_secs(10 * 60);

#[derive(Debug)]
pub(crate) struct Feeds {
    pub(crate) attributed: RecentBuckets,
    pub(crate) renewed: RecentBuckets,
}

impl Default for Feeds {
    fn default() -> Self {
        let recent = |lifetime| RecentBuckets { lifetime, since: Mutex::default() };
        Self { attributed: recent(ATTRIBUTED_FOR), renewed: recent(RENEW_EVERY) }
    }
}

/// A bounded set whose entries expire.
#[derive(Debug)]
pub(crate) struct RecentBuckets {
    lifetime: Duration,
    since: Mutex<BTreeMap<BucketId, Monotonic>>,
}

impl RecentBuckets {
    pub(crate) fn contains(&self, bucket: BucketId, now: Monotonic) -> bool {
        self.since.lock().get(&bucket).is_some_and(|&since| now - since < self.lifetime)
    }

    pub(crate) fn insert(&self, bucket: BucketId, now: Monotonic) {
        let mut since = self.since.lock();
        if since.len() >= CACHED_MAX {
            since.clear();
        }
        since.insert(bucket, now);
    }
}

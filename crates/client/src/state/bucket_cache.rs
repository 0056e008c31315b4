//! The cache of buckets. `metadata::buckets` fills it and describes when its entries are used.

use ashlar_host::Monotonic;
use ashlar_types::{Bucket, BucketId, BucketName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long an entry is used without revalidation.
pub(crate) const CACHED_FOR: Duration = Duration::from_secs(1);
/// The capacity of the cache.
pub(crate) const CACHED_MAX: usize = 10_000;
/// Cache misses beyond this many wait up to `MISS_WAIT` for an earlier one to fill the cache.
const MISSES_MAX: usize = 32;

/// Recently used buckets.
#[derive(Debug)]
pub(crate) struct BucketCache {
    seen: Mutex<Seen>,
    pub(crate) misses: Semaphore,
    /// Held by the request that reads the journal for all expired entries.
    pub(crate) renewing: tokio::sync::Mutex<()>,
}

impl Default for BucketCache {
    fn default() -> Self {
        Self {
            seen: Mutex::default(),
            misses: Semaphore::new(MISSES_MAX),
            renewing: tokio::sync::Mutex::default(),
        }
    }
}

#[derive(Debug, Default)]
struct Seen {
    /// With the time of the lookup. A preloaded entry has none, and counts as expired.
    by_name: BTreeMap<BucketName, (Bucket, Option<Monotonic>)>,
    names: BTreeMap<BucketId, BucketName>,
}

impl Seen {
    /// Ids are random, so evicting the next one is random replacement.
    fn make_room_for(&mut self, id: BucketId) {
        if self.names.len() < CACHED_MAX || self.names.contains_key(&id) {
            return;
        }
        let Some((&evicted, _)) = self.names.range(id..).chain(&self.names).next() else { return };
        if let Some(name) = self.names.remove(&evicted)
            && self.by_name.get(&name).is_some_and(|(bucket, _)| bucket.row.bucket == evicted)
        {
            self.by_name.remove(&name);
        }
    }
}

impl BucketCache {
    pub(crate) fn recall(&self, name: &BucketName, now: Monotonic) -> Option<Bucket> {
        let seen = self.seen.lock();
        let (bucket, when) = seen.by_name.get(name)?;
        // A bucket that is being deleted is never served from the cache: the deletion soon
        // completes or is cancelled, and the name may then be reused.
        (bucket.is_open() && now - (*when)? < CACHED_FOR).then(|| bucket.clone())
    }

    pub(crate) fn recall_expired(&self, name: &BucketName) -> Option<Bucket> {
        self.seen.lock().by_name.get(name).map(|(bucket, _)| bucket.clone()).filter(Bucket::is_open)
    }

    pub(crate) fn remember(&self, bucket: &Bucket, asked: Monotonic) {
        let mut seen = self.seen.lock();
        seen.make_room_for(bucket.row.bucket);
        let is_newer = |(known, _): &(Bucket, _)| {
            known.row.bucket == bucket.row.bucket && known.row.epoch > bucket.row.epoch
        };
        // A newer response has already been cached.
        if seen.by_name.get(&bucket.name).is_some_and(is_newer) {
            return;
        }
        seen.names.insert(bucket.row.bucket, bucket.name.clone());
        seen.by_name.insert(bucket.name.clone(), (bucket.clone(), Some(asked)));
    }

    /// Records that the root still had `bucket` at the time `confirmed`. An entry that was replaced or forgotten stays so.
    pub(crate) fn renew(&self, bucket: &Bucket, confirmed: Monotonic) {
        if let Some((known, when)) = self.seen.lock().by_name.get_mut(&bucket.name)
            && *known == *bucket
        {
            *when = (*when).max(Some(confirmed));
        }
    }

    /// Caches a sorted page that lists all buckets after one name and up to another, as far as there is free capacity. Returns its
    /// open, cached buckets. Entries looked up around or after `asked` may be newer than the page, and stay as they are.
    pub(crate) fn preload(
        &self,
        mut page: Vec<Bucket>,
        (after, last): (Option<&str>, Option<&str>),
        asked: Monotonic,
    ) -> Vec<Bucket> {
        let Seen { by_name, names } = &mut *self.seen.lock();
        by_name.retain(|name, (known, when)| {
            let is_covered =
                Some(name.as_str()) > after && last.is_none_or(|last| name.as_str() <= last);
            if !is_covered || when.is_some_and(|when| asked - when < CACHED_FOR) {
                return true;
            }
            let listed = page.binary_search_by(|bucket| bucket.name.as_str().cmp(name.as_str()));
            let is_current = listed.is_ok_and(|at| {
                page[at].row.bucket == known.row.bucket && page[at].row.epoch <= known.row.epoch
            });
            if !is_current {
                names.remove(&known.row.bucket);
            }
            is_current
        });
        if names.len() >= CACHED_MAX && names.len() > by_name.len() {
            names.retain(|id, name| {
                by_name.get(name).is_some_and(|(known, _)| known.row.bucket == *id)
            });
        }
        page.retain(|bucket| {
            if names.len() < CACHED_MAX && !by_name.contains_key(&bucket.name) {
                names.insert(bucket.row.bucket, bucket.name.clone());
                by_name.insert(bucket.name.clone(), (bucket.clone(), None));
            }
            bucket.is_open() && names.contains_key(&bucket.row.bucket)
        });
        page
    }

    pub(crate) fn forget(&self, name: &BucketName) {
        let mut seen = self.seen.lock();
        seen.by_name.remove(name);
    }

    pub(crate) fn name_of(&self, bucket: BucketId) -> Option<BucketName> {
        let seen = self.seen.lock();
        seen.names.get(&bucket).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketRow, BucketState, Epoch, Versioning};

    fn bucket(id: u64, epoch: u64) -> Bucket {
        let row = BucketRow {
            bucket: BucketId(id),
            epoch: Epoch(epoch),
            state: BucketState::Open,
            versioning: Versioning::Off,
        };
        let name = BucketName::parse("letters").expect("it is one");
        Bucket { name, owner: "me".to_owned(), created_ms: 1, row }
    }

    #[test]
    fn an_answer_that_was_overtaken_replaces_no_newer_row_and_another_bucket_of_the_name_does() {
        let (cache, now) = (BucketCache::default(), Monotonic(Duration::from_secs(9)));
        let known = |told: &[(u64, u64)]| {
            told.iter().for_each(|&(id, epoch)| cache.remember(&bucket(id, epoch), now));
            let known = cache.recall(&bucket(1, 1).name, now).expect("it was seen just now");
            (known.row.bucket.0, known.row.epoch.0)
        };
        assert_eq!(known(&[(1, 3), (1, 2)]), (1, 3), "the older answer came last");
        assert_eq!(known(&[(1, 4)]), (1, 4));
        assert_eq!(known(&[(2, 1)]), (2, 1), "made anew under the same name");
        assert_eq!(cache.recall(&bucket(1, 1).name, now + CACHED_FOR), None);
    }

    /// A lookup after the deletion must find the current state: the same bucket, or a new one with
    /// its name.
    #[test]
    fn c2_that_a_bucket_is_being_deleted_is_not_remembered() {
        let (cache, now) = (BucketCache::default(), Monotonic(Duration::from_secs(9)));
        let (open, mut fenced) = (bucket(1, 1), bucket(1, 2));
        fenced.row.state = BucketState::Fenced;
        cache.remember(&open, now);
        cache.remember(&fenced, now);
        assert_eq!(cache.recall(&open.name, now), None);
        cache.remember(&open, now);
        assert_eq!(cache.recall(&open.name, now), None, "this answer was overtaken");
        cache.remember(&bucket(1, 3), now);
        assert_eq!(cache.recall(&open.name, now), Some(bucket(1, 3)), "it was taken back");
    }

    #[test]
    fn a_preloaded_page_replaces_only_older_entries_among_its_names() {
        let (cache, name) = (BucketCache::default(), bucket(1, 1).name);
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let cached_after = |page, names, asked| {
            cache.preload(page, names, at(asked));
            cache.recall_expired(&name)
        };
        cache.remember(&bucket(2, 1), at(5));
        assert_eq!(cached_after(vec![bucket(1, 1)], (None, None), 4), Some(bucket(2, 1)));
        assert_eq!(cached_after(vec![bucket(3, 1)], (None, None), 9), Some(bucket(3, 1)));
        assert_eq!(cache.recall(&name, at(9)), None, "it is only a fallback");
        assert_eq!(cached_after(vec![bucket(3, 2)], (None, None), 9), Some(bucket(3, 2)));
        assert!(cached_after(vec![], (Some("letters"), None), 9).is_some());
        assert!(cached_after(vec![], (None, Some("k")), 9).is_some());
        assert_eq!(cached_after(vec![], (Some("k"), Some("m")), 9), None);
    }

    #[test]
    fn a_full_cache_evicts_one_bucket_for_each_new_one() {
        let cache = BucketCache::default();
        let name = |id| BucketName::parse(&format!("bucket-{id}")).expect("a valid name");
        let ids = 0..CACHED_MAX as u64 + 10;
        for id in ids.clone().chain([500]) {
            cache.remember(&Bucket { name: name(id), ..bucket(id, 1) }, Monotonic::default());
        }
        let unused = vec![bucket(u64::MAX, 1)];
        assert_eq!(cache.preload(unused, (None, None), Monotonic::default()), []);
        assert!(cache.recall_expired(&name(ids.end - 1)).is_some());
        assert_eq!(ids.filter_map(|id| cache.recall_expired(&name(id))).count(), CACHED_MAX);
    }
}

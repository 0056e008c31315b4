//! Verified data pages of runs that lookups have read recently. Scans bypass the cache.

use crate::format::Page;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// 8 MiB. The kernel caches the files too; this cache saves the switch to a disk thread.
const PAGES_MAX: usize = 2048;

/// The numbers of a run and of a page in it.
type PageId = (u64, usize);

#[derive(Default)]
pub(crate) struct PageCache(Mutex<Pages>);

#[derive(Default)]
struct Pages {
    by_id: BTreeMap<PageId, Arc<Page>>,
    by_age: VecDeque<PageId>,
}

impl PageCache {
    pub(super) fn get(&self, id: PageId) -> Option<Arc<Page>> {
        self.0.lock().by_id.get(&id).cloned()
    }

    pub(super) fn insert(&self, id: PageId, page: Arc<Page>) {
        let mut pages = self.0.lock();
        if pages.by_id.insert(id, page).is_none() {
            pages.by_age.push_back(id);
        }
        if pages.by_age.len() > PAGES_MAX
            && let Some(oldest) = pages.by_age.pop_front()
        {
            pages.by_id.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_page_is_evicted_at_the_limit() {
        let (cache, page) = (PageCache::default(), Arc::new([0; 4096]));
        (0..=PAGES_MAX).chain([1]).for_each(|number| cache.insert((1, number), page.clone()));
        assert_eq!(Arc::strong_count(&page), 1 + PAGES_MAX);
        assert!(cache.get((1, 0)).is_none() && cache.get((1, 1)).is_some());
    }
}

//! A bounded cache of values that were derived at a journal revision.

use ashlar_types::bug;
use std::borrow::Borrow;
use std::collections::BTreeMap;

const ENTRIES_MAX: usize = 50_000;

pub(crate) struct Cache<K, V> {
    entries: BTreeMap<K, V>,
    /// The revision of the last invalidation.
    floor: u64,
}

impl<K: Ord + Clone, V: Clone> Cache<K, V> {
    /// An empty cache that accepts values from `floor` on.
    pub(crate) fn new(floor: u64) -> Self {
        Self { entries: BTreeMap::new(), floor }
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key).cloned()
    }

    /// Ignores a value that an invalidation has overtaken, since nothing would remove it later.
    pub(crate) fn fill(&mut self, key: K, value: V, revision: u64) {
        if revision < self.floor && !bug!("fill-overtaken-by-invalidation") {
            return;
        }
        if self.entries.len() >= ENTRIES_MAX {
            // Keys are random, so evicting the next one is random replacement.
            let next = self.entries.range(&key..).chain(&self.entries).next();
            if let Some(evicted) = next.map(|(key, _)| key.clone()) {
                self.entries.remove(&evicted);
            }
        }
        self.entries.insert(key, value);
    }

    pub(crate) fn invalidate(&mut self, key: &K, revision: u64) {
        self.entries.remove(key);
        self.floor = revision;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fill_older_than_an_invalidation_is_dropped() {
        let mut cache = Cache::new(0);
        cache.fill(1, "old", 4);
        cache.invalidate(&1, 5);
        cache.fill(1, "old", 4);
        assert_eq!(cache.get(&1), None);
        cache.fill(1, "new", 5);
        assert_eq!(cache.get(&1), Some("new"));
    }

    #[test]
    fn a_full_cache_evicts_one_entry() {
        let mut cache = Cache::new(0);
        (0..=ENTRIES_MAX).for_each(|key| cache.fill(key, (), 0));
        assert_eq!((cache.entries.len(), cache.get(&ENTRIES_MAX)), (ENTRIES_MAX, Some(())));
    }
}

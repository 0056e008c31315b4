//! A copy of the root's bucket directory. `metadata::bucket_directory` keeps it current.

use ashlar_host::Monotonic;
use ashlar_types::journal::{BucketChanges, BucketEntry};
use ashlar_types::{Bucket, BucketId};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

#[derive(Debug, Default)]
pub(crate) struct BucketList {
    /// The journal revision of the copy; `None` until it is loaded.
    pub(crate) revision: Option<u64>,
    /// A revision that the root's journal was found to lack.
    pub(crate) trimmed: Option<u64>,
    /// The copy has every change that was committed before this time.
    pub(crate) confirmed: Monotonic,
    /// Counts the updates that changed a bucket. It is positive once the copy is loaded.
    pub(crate) generation: u64,
    /// By name, each with the generation of its last change.
    entries: BTreeMap<String, (BucketEntry, u64)>,
    names: BTreeMap<BucketId, String>,
}

impl BucketList {
    /// The revision from which to read the journal; `None` if the copy has to be loaded.
    pub(crate) fn position(&self) -> Option<u64> {
        self.revision.filter(|_| self.revision != self.trimmed)
    }

    /// Applies the changes up to `revision`. They must start at or before the copy's revision.
    pub(crate) fn update(&mut self, changes: BucketChanges, revision: u64, asked: Monotonic) {
        self.confirmed = self.confirmed.max(asked);
        if self.revision >= Some(revision) {
            return;
        }
        self.revision = Some(revision);
        self.generation += u64::from(!changes.is_empty());
        // Removals come first, because a name may have passed to another bucket.
        for name in changes.keys().filter_map(|id| self.names.remove(id)) {
            self.entries.remove(&name);
        }
        for entry in changes.into_values().flatten() {
            let name = entry.bucket.name.as_str().to_owned();
            self.names.insert(entry.bucket.row.bucket, name.clone());
            self.entries.insert(name, (entry, self.generation));
        }
    }

    pub(crate) fn replace(&mut self, all: BucketChanges, revision: u64, asked: Monotonic) {
        *self = Self { generation: self.generation + 1, ..Self::default() };
        self.update(all, revision, asked);
    }

    pub(crate) fn contains(&self, bucket: &Bucket) -> bool {
        self.entries.get(bucket.name.as_str()).is_some_and(|(entry, _)| entry.bucket == *bucket)
    }

    /// The entries that changed after a generation, ordered by name. Generation 0 selects all.
    pub(crate) fn changed_after(&self, generation: u64) -> impl Iterator<Item = &BucketEntry> {
        let all = (generation < self.generation).then(|| self.entries.values());
        all.into_iter().flatten().filter(move |(_, at)| *at > generation).map(|(entry, _)| entry)
    }

    pub(crate) fn unchanged_after(&self, generation: u64) -> impl Iterator<Item = BucketId> {
        let unchanged = self.entries.values().filter(move |(_, at)| *at <= generation);
        unchanged.map(|(entry, _)| entry.bucket.row.bucket)
    }

    pub(crate) fn page(&self, after: Option<&str>, limit: usize) -> Vec<Bucket> {
        let rest = self.entries.range::<str, _>((after.map_or(Unbounded, Excluded), Unbounded));
        rest.take(limit).map(|(_, (entry, _))| entry.bucket.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketName, BucketRow, BucketState, Epoch, Versioning};

    fn created(id: u64, name: &str) -> (BucketId, Option<BucketEntry>) {
        let (state, versioning) = (BucketState::Open, Versioning::Off);
        let row = BucketRow { bucket: BucketId(id), epoch: Epoch(1), state, versioning };
        let name = BucketName::parse(name).unwrap();
        let bucket = Bucket { name, owner: String::new(), created_ms: 0, row };
        (BucketId(id), Some(BucketEntry::new(bucket, None, Vec::new())))
    }

    fn ids(list: &BucketList, after: u64) -> Vec<u64> {
        list.changed_after(after).map(|entry| entry.bucket.row.bucket.0).collect()
    }

    #[test]
    fn a_copy_that_fell_behind_the_journal_is_not_followed_until_it_is_reloaded() {
        let (mut list, now) = (BucketList::default(), Monotonic::default());
        list.replace(BucketChanges::new(), 5, now);
        list.trimmed = Some(5);
        assert_eq!(list.position(), None);
        list.replace(BucketChanges::new(), 9000, now);
        // A late answer about the earlier copy.
        list.trimmed = Some(5);
        assert_eq!(list.position(), Some(9000));
    }

    #[test]
    fn c11_a_name_passes_to_a_new_bucket_and_a_late_answer_does_not_undo_that() {
        let (mut list, now) = (BucketList::default(), Monotonic::default());
        list.replace([created(2, "abc"), created(3, "def")].into(), 0, now);
        let loaded = list.generation;
        list.update([created(1, "abc"), (BucketId(2), None)].into(), 9, now);
        list.update([created(2, "abc")].into(), 5, now);
        assert_eq!((ids(&list, 0), ids(&list, loaded)), (vec![1, 3], vec![1]));
        assert_eq!(Vec::from_iter(list.unchanged_after(loaded)), [BucketId(3)]);

        let updated = list.generation;
        list.update(BucketChanges::new(), 10, now);
        assert_eq!(list.generation, updated);
        list.replace([created(3, "def")].into(), 99, now);
        assert_eq!((ids(&list, 0), ids(&list, updated)), (vec![3], vec![3]));
    }
}

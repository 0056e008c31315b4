//! Finds buckets without visiting unrelated ones. The index has no rows: it is derived when the root is loaded.

use super::Root;
use super::identities::Changed;
use ashlar_types::identity::account_of_owner;
use ashlar_types::journal::{BucketChanges, BucketEntry, JournalAnswer};
use ashlar_types::{Bucket, BucketId, BucketName, PAGE_ENTRIES_MAX, SCALE_VERSIONS, SettingKind};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// The settings from which jobs become due as time passes.
const SCHEDULED: [SettingKind; 3] =
    [SettingKind::History, SettingKind::Inventory, SettingKind::InventoryRuns];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct BucketIndex {
    names: BTreeMap<BucketId, BucketName>,
    /// It has no empty sets.
    by_account: BTreeMap<String, BTreeSet<BucketName>>,
    fenced: BTreeSet<BucketName>,
    /// The buckets that have one of [`SCHEDULED`].
    scheduled: BTreeSet<BucketId>,
}

impl BucketIndex {
    pub(super) fn contains(&self, id: BucketId) -> bool {
        self.names.contains_key(&id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = BucketId> {
        self.names.keys().copied()
    }

    pub(super) fn put(&mut self, bucket: &Bucket) {
        self.names.insert(bucket.row.bucket, bucket.name.clone());
        let account = account_of_owner(&bucket.owner).to_owned();
        self.by_account.entry(account).or_default().insert(bucket.name.clone());
        if bucket.is_open() {
            self.fenced.remove(&bucket.name);
        } else {
            self.fenced.insert(bucket.name.clone());
        }
    }

    pub(super) fn remove(&mut self, bucket: &Bucket) {
        self.names.remove(&bucket.row.bucket);
        self.fenced.remove(&bucket.name);
        self.scheduled.remove(&bucket.row.bucket);
        let account = account_of_owner(&bucket.owner);
        if let Some(names) = self.by_account.get_mut(account) {
            names.remove(&bucket.name);
            if names.is_empty() {
                self.by_account.remove(account);
            }
        }
    }
}

impl Root {
    /// Must be called after a setting of the bucket has changed.
    pub(super) fn index_settings(&mut self, id: BucketId) {
        let settings = self.settings.get(&id);
        if settings.is_some_and(|all| SCHEDULED.iter().any(|kind| all.contains_key(kind))) {
            self.bucket_index.scheduled.insert(id);
        } else {
            self.bucket_index.scheduled.remove(&id);
        }
    }

    pub(super) fn bucket_by_id(&self, id: BucketId) -> Option<&Bucket> {
        self.buckets.get(self.bucket_index.names.get(&id)?.as_str())
    }

    /// The open buckets with a history or inventory setting, ordered by name.
    pub(super) fn scheduled_buckets(&self) -> impl Iterator<Item = &Bucket> {
        let found = self.bucket_index.scheduled.iter().filter_map(|id| self.bucket_by_id(*id));
        let mut open: Vec<_> = found.filter(|bucket| bucket.is_open()).collect();
        open.sort_by(|left, right| left.name.cmp(&right.name));
        open.into_iter()
    }

    pub(super) fn fenced_buckets(&self) -> Vec<Bucket> {
        self.buckets_named(self.bucket_index.fenced.iter())
    }

    pub(super) fn account_buckets(
        &self,
        account: &str,
        after: Option<&BucketName>,
    ) -> JournalAnswer {
        let bounds = (after.map_or(Unbounded, Excluded), Unbounded);
        let owned = self.bucket_index.by_account.get(account);
        let mut names = owned.into_iter().flat_map(|names| names.range::<BucketName, _>(bounds));
        let buckets = self.buckets_named(names.by_ref().take(PAGE_ENTRIES_MAX as usize));
        JournalAnswer::AccountBuckets { buckets, more: names.next().is_some() }
    }

    pub(super) fn bucket_entries(&self, after: Option<BucketId>) -> Vec<BucketEntry> {
        let rest = self.bucket_index.names.range((after.map_or(Unbounded, Excluded), Unbounded));
        rest.filter_map(|(id, _)| self.bucket_entry(*id)).take(PAGE_ENTRIES_MAX as usize).collect()
    }

    /// The length of the journal bounds the result.
    pub(super) fn bucket_changes(&self, after: u64) -> Option<BucketChanges> {
        let (journal, next) = (&self.identities.journal, after.checked_add(1)?);
        let is_covered = after == self.identities.revision() || journal.contains_key(&next);
        let changes = journal.range(next..).filter_map(|(_, changed)| match changed {
            Changed::Bucket(id) | Changed::BucketRow(id) => Some((*id, self.bucket_entry(*id))),
            Changed::Entity(_) => None,
        });
        (is_covered && self.versions.root >= SCALE_VERSIONS.root).then(|| changes.collect())
    }

    fn bucket_entry(&self, id: BucketId) -> Option<BucketEntry> {
        let limit = self.quotas.get(&id).and_then(|quota| quota.limit);
        let settings = self.settings.get(&id).into_iter().flat_map(BTreeMap::keys);
        Some(BucketEntry::new(self.bucket_by_id(id)?.clone(), limit, settings.copied().collect()))
    }

    fn buckets_named<'a>(&self, names: impl Iterator<Item = &'a BucketName>) -> Vec<Bucket> {
        names.filter_map(|name| self.buckets.get(name.as_str())).cloned().collect()
    }
}

//! Lists buckets from a local copy of the root's directory. See `docs/internals/buckets.md`.
//!
//! Every call first reads the journal, so it is linearizable. Before apply version 17 there is no local list.

use super::buckets::{MISS_WAIT, PAGE_BUCKETS};
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use crate::state::bucket_cache::CACHED_FOR;
use crate::{Client, Failure};
use ashlar_types::identity::account_of_owner;
use ashlar_types::journal::{BucketChanges, BucketEntry, JournalAnswer, JournalQuery};
use ashlar_types::{
    ApplyVersions, Bucket, BucketId, BucketName, RootAnswer, RootQuery, SCALE_VERSIONS, SettingKind,
};
use futures::future::BoxFuture;
use std::collections::BTreeSet;

pub(super) const BUCKET_LIST_VERSIONS: ApplyVersions =
    ApplyVersions { root: SCALE_VERSIONS.root, ..ApplyVersions::FIRST };

impl Client {
    /// All buckets, ordered by name. Only the changes since the last call are transferred.
    pub async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        if self.0.sync_buckets().await? {
            return Ok(self.0.bucket_list.lock().page(None, usize::MAX));
        }
        let mut all: Vec<Bucket> = Vec::new();
        loop {
            let after = all.last().map(|bucket| bucket.name.as_str().to_owned());
            let mut page = self.0.bucket_page(after).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.append(&mut page);
        }
    }

    /// The buckets of one account, ordered by name.
    pub async fn account_buckets(&self, account: &str) -> Result<Vec<Bucket>, Failure> {
        if !self.has_bucket_list().await? {
            let mut all = self.buckets().await?;
            all.retain(|bucket| account_of_owner(&bucket.owner) == account);
            return Ok(all);
        }
        let mut all: Vec<Bucket> = Vec::new();
        loop {
            let after = all.last().map(|bucket| bucket.name.clone());
            let query = JournalQuery::AccountBuckets(account.to_owned(), after);
            let JournalAnswer::AccountBuckets { buckets, more } = self.journal(query).await? else {
                return Err(Failure::other_answer("the buckets of an account"));
            };
            note_progress();
            all.extend(buckets);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Reads the bucket with this id from the root.
    pub async fn bucket_by_id(&self, id: BucketId) -> Result<Option<Bucket>, Failure> {
        self.0.fetch_bucket_by_id(id).await
    }

    /// Whether the cluster has been upgraded far enough to journal every change of a bucket.
    pub async fn has_bucket_list(&self) -> Result<bool, Failure> {
        self.0.uses_versions(BUCKET_LIST_VERSIONS).await
    }

    /// A number that changes whenever a bucket is deleted or a setting changes. With [`Self::has_bucket_list`], it also
    /// follows bucket rows and quota limits. It is meaningful only to this client.
    pub async fn bucket_revision(&self) -> Result<u64, Failure> {
        if self.0.sync_buckets().await? {
            return Ok(self.0.bucket_list.lock().generation);
        }
        // Counting down keeps these numbers apart from generations.
        match self.has_journal().await? {
            true => Ok(u64::MAX - self.journal_status().await?.revision),
            false => Ok(u64::MAX),
        }
    }

    /// All buckets with their quota limits, ordered by name. Requires [`Self::has_bucket_list`].
    pub async fn bucket_entries(&self) -> Result<Vec<BucketEntry>, Failure> {
        if !self.0.sync_buckets().await? {
            return Err(Failure::unavailable(
                "nodes keep a list of buckets once all nodes are upgraded",
            ));
        }
        Ok(self.0.bucket_list.lock().changed_after(0).cloned().collect())
    }

    /// The buckets that have a setting. Without [`Self::has_bucket_list`], all buckets.
    pub async fn buckets_with(&self, kind: SettingKind) -> Result<Vec<Bucket>, Failure> {
        self.changed_buckets_with(&[kind], &mut 0).await
    }

    /// Like [`Self::buckets_with`] for any of `kinds`, but leaves out the buckets that have not changed since the last call
    /// with this `cursor`. A cursor starts at 0.
    pub async fn changed_buckets_with(
        &self,
        kinds: &[SettingKind],
        cursor: &mut u64,
    ) -> Result<Vec<Bucket>, Failure> {
        if !self.0.sync_buckets().await? {
            return self.buckets().await;
        }
        let list = self.0.bucket_list.lock();
        let changed = list.changed_after(std::mem::replace(cursor, list.generation));
        let selected =
            changed.filter(|entry| kinds.iter().any(|kind| entry.settings.contains(kind)));
        Ok(selected.map(|entry| entry.bucket.clone()).collect())
    }

    /// The buckets whose row and settings have not changed since the last call with this `cursor`, which starts at 0.
    /// Without [`Self::has_bucket_list`], none.
    pub async fn unchanged_buckets(&self, cursor: &mut u64) -> Result<BTreeSet<BucketId>, Failure> {
        if !self.0.sync_buckets().await? {
            return Ok(BTreeSet::new());
        }
        let list = self.0.bucket_list.lock();
        Ok(list.unchanged_after(std::mem::replace(cursor, list.generation)).collect())
    }
}

impl Inner {
    /// Like [`Self::bucket_page`], but from the local list if there is one.
    pub(super) async fn local_bucket_page(
        &self,
        after: Option<String>,
    ) -> Result<Vec<Bucket>, Failure> {
        if !self.sync_buckets().await? {
            return self.bucket_page(after).await;
        }
        Ok(self.bucket_list.lock().page(after.as_deref(), PAGE_BUCKETS as usize))
    }

    /// Renews an expired cache entry if the local list shows that it is unchanged. One journal read serves all buckets for a
    /// second. It never loads the local list, because a request is waiting.
    pub(super) async fn renew_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        let (clock, is_loaded) = (&self.host.clock, self.bucket_list.lock().position().is_some());
        let Some(cached) = self.buckets.recall_expired(name).filter(|_| is_loaded) else {
            return Ok(None);
        };
        let arrived = clock.now();
        let is_stale = || self.bucket_list.lock().confirmed + CACHED_FOR <= arrived;
        if is_stale() {
            let turn = {
                let wait = self.wait();
                clock.timeout(MISS_WAIT.min(wait.limit), self.buckets.renewing.lock()).await
            };
            if turn.is_err() || (is_stale() && !self.update_buckets().await?) {
                return Ok(None);
            }
        }
        let list = self.bucket_list.lock();
        if list.contains(&cached) {
            self.buckets.renew(&cached, list.confirmed);
        }
        Ok(self.buckets.recall(name, arrived))
    }

    /// Gives the local list every change that was committed before the call. Returns `false` if there is no local list yet.
    fn sync_buckets(&self) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move {
            if !self.uses_versions(BUCKET_LIST_VERSIONS).await? {
                return Ok(false);
            }
            loop {
                let known = self.bucket_list.lock().revision;
                if self.update_buckets().await? || self.load_buckets(known).await? {
                    return Ok(true);
                }
            }
        })
    }

    /// Returns `false` if the local list has to be loaded.
    async fn update_buckets(&self) -> Result<bool, Failure> {
        let (known, asked) = (self.bucket_list.lock().position(), self.host.clock.now());
        let Some(after) = known else { return Ok(false) };
        let Some((revision, changes)) = self.bucket_changes(after).await? else {
            // Otherwise every request would repeat this read, one at a time.
            self.bucket_list.lock().trimmed = known;
            return Ok(false);
        };
        let mut list = self.bucket_list.lock();
        if list.revision < known {
            return Ok(false);
        }
        list.update(changes, revision, asked);
        Ok(true)
    }

    /// Replaces the local list if it is still at the revision `stale`, and returns whether it was. Pages are read at different
    /// revisions, so the journal is replayed from that of the first.
    async fn load_buckets(&self, stale: Option<u64>) -> Result<bool, Failure> {
        let (mut all, mut start) = (BucketChanges::new(), u64::MAX);
        loop {
            let query = JournalQuery::BucketEntries(all.keys().next_back().copied());
            let RootAnswer::Journal(JournalAnswer::BucketEntries { revision, entries }) =
                self.root_query(RootQuery::Journal(query)).await?
            else {
                return Err(Failure::other_answer("a page of buckets"));
            };
            note_progress();
            start = start.min(revision);
            if entries.is_empty() {
                break;
            }
            all.extend(entries.into_iter().map(|entry| (entry.bucket.row.bucket, Some(entry))));
        }
        let asked = self.host.clock.now();
        let Some((revision, changes)) = self.bucket_changes(start).await? else {
            return Err(Failure::unavailable("buckets changed too quickly to be loaded"));
        };
        all.extend(changes);
        let mut list = self.bucket_list.lock();
        if list.revision != stale {
            return Ok(false);
        }
        list.replace(all, revision, asked);
        Ok(true)
    }

    async fn bucket_changes(&self, after: u64) -> Result<Option<(u64, BucketChanges)>, Failure> {
        match self.root_query(RootQuery::Journal(JournalQuery::BucketChanges(after))).await? {
            RootAnswer::Journal(JournalAnswer::BucketChanges { revision, changes }) => {
                Ok(changes.map(|changes| (revision, changes)))
            }
            _ => Err(Failure::other_answer("the changes of buckets")),
        }
    }
}

//! Stores the history setting of a bucket in the root and then in its ranges, and queries the history.

use super::fan_out::keys_of;
use crate::cluster::call::Attempt;
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::history::{
    Compare, DifferencePage, Erasure, HiddenId, History, HistoryAnswer, HistoryOp, HistoryQuery,
    HistoryRefusal, HistoryWork, Log, LogPage, Mode, PrunablePage, Retention, Selection,
};
use ashlar_types::{
    Bucket, BucketId, BucketSetting, HISTORY_VERSIONS, KeyPoint, QueryRefusal, RangeAnswer,
    RangeOp, RangeQuery, Refusal, RootAnswer, RootOp, RootQuery, RootRefusal, SettingChange,
    SettingKind, UNDO_VERSIONS, bug,
};
use std::time::Duration;

/// A list of keys is compared in pages, with a query for each key.
const KEYS_PER_PAGE: usize = 1000;
const KEYS_AT_ONCE: usize = 50;

impl Client {
    /// The history setting of a bucket.
    pub async fn history(&self, bucket: &Bucket) -> Result<History, Failure> {
        if !self.0.uses_versions(HISTORY_VERSIONS).await? {
            return Ok(History::default());
        }
        self.0.history(bucket).await
    }

    /// Applies `change` to the stored setting, again if another change came first. Returns its result and the new setting.
    ///
    /// Ranges and gateways may lack the change until [`Client::publish_history`] returns.
    pub async fn change_history<T>(
        &self,
        bucket: &Bucket,
        change: impl Fn(&mut History) -> Result<T, HistoryRefusal>,
    ) -> Result<(T, History), Failure> {
        self.0.await_versions(HISTORY_VERSIONS).await?;
        let stored = |history: &History| BucketSetting::History(Box::new(history.clone()));
        let mut attempt = Attempt::new(&self.0);
        loop {
            let old = self.0.history(bucket).await?;
            let mut new = old.clone();
            let result = change(&mut new).map_err(|it| Failure::Refused(Refusal::History(it)))?;
            if new.mode() != old.mode() {
                (new.revision, new.since_ms) = (old.revision + 1, None);
            }
            if new == old {
                return Ok((result, new));
            }
            let op = RootOp::ReplaceSetting {
                name: bucket.name.clone(),
                bucket: bucket.row.bucket,
                expected: (old != History::default()).then(|| Box::new(stored(&old))),
                change: SettingChange::Put(stored(&new)),
            };
            match self.root(op).await {
                Err(Failure::Root(RootRefusal::BucketBusy))
                    if attempt.pause(&self.0, Duration::ZERO).await => {}
                done => return done.map(|_| (result, new)),
            }
        }
    }

    /// Gives every range the mode of a stored setting, and waits until all gateways have the setting.
    /// It follows a commit, so it fails with [`Failure::Unknown`], except in a bucket that is being migrated.
    pub async fn publish_history(
        &self,
        bucket: &Bucket,
        history: History,
    ) -> Result<History, Failure> {
        let history =
            self.install_history(bucket, history).await.map_err(|failure| match failure {
                Failure::Refused(Refusal::Migrating) => failure,
                _ => Failure::unknown(format!(
                    "the change is stored, and takes effect once every range has it: {failure}"
                )),
            })?;
        self.await_gateways().await.map(|()| history)
    }

    /// Sends the mode to the ranges unless all have it. The window starts only afterwards.
    pub(super) async fn install_history(
        &self,
        bucket: &Bucket,
        history: History,
    ) -> Result<History, Failure> {
        if history.installed == history.revision {
            return Ok(history);
        }
        self.configure_history(bucket, &history).await?;
        let now_ms = self.write_time_ms();
        let confirm = |stored: &mut History| {
            if stored.revision == history.revision && stored.installed != stored.revision {
                stored.installed = stored.revision;
                stored.since_ms = (stored.mode() == Mode::All).then_some(now_ms);
            }
            Ok(())
        };
        Ok(self.change_history(bucket, confirm).await?.1)
    }

    /// Sends the mode of a stored setting to every range of the bucket. It can be repeated.
    pub async fn configure_history(
        &self,
        bucket: &Bucket,
        history: &History,
    ) -> Result<(), Failure> {
        let (row, revision, mode) = (bucket.row.clone(), history.revision, history.mode());
        self.history_everywhere(row.bucket, HistoryOp::Configure { row, revision, mode }).await
    }

    pub(super) async fn history_everywhere(
        &self,
        bucket: BucketId,
        op: HistoryOp,
    ) -> Result<(), Failure> {
        self.0.execute_everywhere(&keys_of(bucket), |_| RangeOp::History(bucket, op.clone())).await
    }

    /// The buckets with a running restore, or whose setting needs maintenance.
    pub async fn history_work(&self) -> Result<Vec<HistoryWork>, Failure> {
        if !self.0.uses_versions(HISTORY_VERSIONS).await? {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::HistoryWork(self.write_time_ms())).await? {
            RootAnswer::HistoryWork(work) => Ok(work),
            _ => Err(Failure::other_answer("the work on histories")),
        }
    }

    /// The number and the size of the versions that only the bucket's history keeps.
    pub async fn history_usage(&self, bucket: BucketId) -> Result<(u64, u64), Failure> {
        if !self.0.uses_versions(HISTORY_VERSIONS).await? {
            return Ok((0, 0));
        }
        let query = RangeQuery::History(HistoryQuery::Buckets(Some(bucket)));
        let ranges = self.0.query_bucket(bucket, &query, |answer, _| match answer {
            RangeAnswer::History(HistoryAnswer::Buckets(found)) => Ok(found),
            _ => Err(Failure::other_answer("the usage of a history")),
        });
        let ranges = ranges.await?.into_iter().flatten();
        Ok(ranges.fold((0, 0), |sum, one| (sum.0 + one.versions, sum.1 + one.bytes)))
    }

    /// The next keys that differ between two states.
    pub async fn compare_history(&self, compare: Compare) -> Result<DifferencePage, Failure> {
        let Selection::Keys(keys) = &compare.selection else {
            return self.compare_in_range(compare).await;
        };
        let left = &keys[keys.partition_point(|key| key.as_bytes() < compare.from.as_slice())..];
        let (keys, later) = left.split_at(left.len().min(KEYS_PER_PAGE));
        let mut page = DifferencePage::default();
        page.next = later.first().map(|key| key.as_bytes().to_vec());
        for chunk in keys.chunks(KEYS_AT_ONCE) {
            let mut queries = Vec::new();
            for key in chunk {
                let one = Compare::new(
                    compare.bucket,
                    compare.sides,
                    Selection::Key(key.clone()),
                    Vec::new(),
                );
                queries.push(self.compare_in_range(one));
            }
            let found = futures::future::try_join_all(queries).await?;
            page.differences.extend(found.into_iter().flat_map(|it| it.differences));
        }
        Ok(page)
    }

    async fn compare_in_range(&self, mut compare: Compare) -> Result<DifferencePage, Failure> {
        compare.from = compare.selection.start().max(&compare.from).to_vec();
        let at = KeyPoint::new(compare.bucket, &compare.from[..]);
        match self.query(&at, RangeQuery::History(HistoryQuery::Compare(Box::new(compare)))).await?
        {
            RangeAnswer::History(HistoryAnswer::Differences(page)) => Ok(page),
            _ => Err(Failure::other_answer("a comparison of two states")),
        }
    }

    /// The next changes of some keys, from one range.
    pub async fn history_log(&self, log: Log) -> Result<LogPage, Failure> {
        self.0.await_versions(UNDO_VERSIONS).await?;
        let at = KeyPoint::new(log.bucket, &log.from.key[..]);
        match self.query(&at, RangeQuery::History(HistoryQuery::Log(Box::new(log)))).await? {
            RangeAnswer::History(HistoryAnswer::Log(page)) => Ok(page),
            _ => Err(Failure::other_answer("a list of changes")),
        }
    }

    /// The next removed versions of the selected keys. With `after_ms`, only those that were written after that time.
    pub async fn purgeable(
        &self,
        bucket: BucketId,
        selection: &Selection,
        after_ms: Option<u64>,
        from: Option<HiddenId>,
    ) -> Result<PrunablePage, Failure> {
        let from = from
            .filter(|it| selection.contains(&it.key))
            .unwrap_or_else(|| HiddenId::start_of(selection.start().to_vec()));
        if let (Selection::Key(_), None) = (selection, after_ms) {
            self.0.await_versions(HISTORY_VERSIONS).await?;
            return self.prunable(bucket, None, from, true).await;
        }
        self.0.await_versions(UNDO_VERSIONS).await?;
        let (at, erasure) =
            (KeyPoint::new(bucket, &from.key[..]), Erasure::Purge(selection.clone(), after_ms));
        self.removed_versions(&at, HistoryQuery::Erasable(bucket, Box::new(erasure), from)).await
    }

    /// Frees the versions of a page of [`Client::purgeable`], even from snapshots.
    pub async fn purge_versions(
        &self,
        bucket: BucketId,
        mut versions: &[HiddenId],
    ) -> Result<(), Failure> {
        while let Some(first) = versions.first() {
            let at = KeyPoint::new(bucket, &first.key[..]);
            self.0
                .execute_idempotent(
                    &at,
                    RangeOp::History(bucket, HistoryOp::Prune(None, versions.to_vec())),
                )
                .await?;
            // A range that has split since the page was read skips the keys that it no longer has.
            let (_, range) = self.0.query(&at, RangeQuery::Usage { bucket }).await?;
            let is_done =
                |it: &&HiddenId| range.interval.contains(&KeyPoint::new(bucket, &it.key[..]));
            versions = &versions[versions.iter().take_while(is_done).count()..];
        }
        Ok(())
    }

    /// Frees the next versions that `retention` does not need, and returns them.
    pub async fn prune_history(
        &self,
        bucket: BucketId,
        retention: &Retention,
        from: HiddenId,
    ) -> Result<PrunablePage, Failure> {
        self.prune_page(bucket, Some(retention), from).await
    }

    /// Frees every removed version of a key, even from snapshots. Returns their number.
    pub async fn purge_history(&self, bucket: BucketId, key: &[u8]) -> Result<u64, Failure> {
        self.0.await_versions(HISTORY_VERSIONS).await?;
        let (mut next, mut count) = (Some(HiddenId::start_of(key.to_vec())), 0);
        while let Some(from) = next {
            let page =
                self.prune_page(bucket, None, from).await.map_err(|failure| match count {
                    0 => failure,
                    _ => Failure::unknown(format!(
                        "only some versions were erased; repeat the request: {failure}"
                    )),
                })?;
            (next, count) = (page.next, count + page.versions.len() as u64);
        }
        Ok(count)
    }

    /// Frees the next removed versions whatever their dates, and returns them. It frees nothing, and returns an empty last page,
    /// unless the history is still off at `revision`.
    pub async fn discard_history(
        &self,
        bucket: &Bucket,
        revision: u64,
        from: HiddenId,
    ) -> Result<PrunablePage, Failure> {
        let page = self.prunable(bucket.row.bucket, None, from, false).await?;
        // Read after the page: a window or snapshot that starts later needs none of these versions.
        let now = self.history(bucket).await?;
        if now.revision != revision || now.mode() != Mode::Off || now.running_restore().is_some() {
            return Ok(PrunablePage::default());
        }
        self.free_page(bucket.row.bucket, None, page).await
    }

    /// Without a retention it covers only the key of `from`.
    async fn prune_page(
        &self,
        bucket: BucketId,
        retention: Option<&Retention>,
        from: HiddenId,
    ) -> Result<PrunablePage, Failure> {
        let page = self.prunable(bucket, retention, from, retention.is_none()).await?;
        self.free_page(bucket, retention, page).await
    }

    async fn prunable(
        &self,
        bucket: BucketId,
        retention: Option<&Retention>,
        from: HiddenId,
        is_one_key: bool,
    ) -> Result<PrunablePage, Failure> {
        let at = KeyPoint::new(bucket, &from.key[..]);
        let query = match retention {
            Some(it) if !it.pinned.is_empty() && !bug!("prune-ignores-pinned-time") => {
                HistoryQuery::Erasable(
                    bucket,
                    Box::new(Erasure::Unneeded(it.clone(), it.pinned.clone())),
                    from,
                )
            }
            _ => HistoryQuery::Prunable { bucket, retention: retention.cloned(), from, is_one_key },
        };
        self.removed_versions(&at, query).await
    }

    async fn removed_versions(
        &self,
        at: &KeyPoint,
        query: HistoryQuery,
    ) -> Result<PrunablePage, Failure> {
        match self.query(at, RangeQuery::History(query)).await? {
            RangeAnswer::History(HistoryAnswer::Prunable(page)) => Ok(page),
            _ => Err(Failure::other_answer("a list of removed versions")),
        }
    }

    async fn free_page(
        &self,
        bucket: BucketId,
        retention: Option<&Retention>,
        page: PrunablePage,
    ) -> Result<PrunablePage, Failure> {
        if let Some(first) = page.versions.first() {
            let op = HistoryOp::Prune(retention.cloned(), page.versions.clone());
            let at = KeyPoint::new(bucket, &first.key[..]);
            self.0.execute_idempotent(&at, RangeOp::History(bucket, op)).await?;
        }
        Ok(page)
    }
}

impl Inner {
    async fn history(&self, bucket: &Bucket) -> Result<History, Failure> {
        let (name, bucket, kind) = (bucket.name.clone(), bucket.row.bucket, SettingKind::History);
        match self.root_query(RootQuery::Setting { name, bucket, kind }).await? {
            RootAnswer::Setting(Ok(Some(BucketSetting::History(history)))) => Ok(*history),
            RootAnswer::Setting(Ok(None)) => Ok(History::default()),
            RootAnswer::Setting(Err(refusal)) => Err(Failure::Root(refusal)),
            _ => Err(Failure::other_answer("a bucket setting query")),
        }
    }

    /// Checks that the snapshots of a query still exist, after a range has pruned for some removal.
    pub(super) async fn confirm_snapshots(
        &self,
        bucket: BucketId,
        query: &mut RangeQuery,
    ) -> Result<(), Failure> {
        let gone = || Failure::Query(QueryRefusal::NoSuchPast);
        let RangeQuery::History(query) = query else { return Err(gone()) };
        let history =
            self.history(&self.fetch_bucket_by_id(bucket).await?.ok_or_else(gone)?).await?;
        for past in query.pasts_mut() {
            *past = history.past(past.point).ok_or_else(gone)?;
        }
        Ok(())
    }
}

//! Caches the lifecycle rules of buckets until they change.

use ashlar_client::{Client, Failure};
use ashlar_types::lifecycle::{Filter, Lifecycle, Rule};
use ashlar_types::summary::ScanStep;
use ashlar_types::{Bucket, BucketId, Interval, SettingKind, encode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// Apply decodes the rules of a summary for every write.
const SUMMARY_RULES_BYTES_MAX: usize = 2048;

pub(super) struct BucketRules {
    pub(super) bucket: Bucket,
    pub(super) rules: Lifecycle,
    pub(super) digest: u128,
}

impl BucketRules {
    /// Long rules lose their filters, which can only make them due earlier.
    pub(super) fn start_step(&self, keys: Interval) -> ScanStep {
        let fits = |rules: &Lifecycle| encode(rules).len() <= SUMMARY_RULES_BYTES_MAX;
        let rules =
            [true, false].into_iter().map(|keeps_filters| self.reduced(keeps_filters)).find(fits);
        ScanStep::StartLifecycle { keys, digest: self.digest, rules }
    }

    fn reduced(&self, keeps_filters: bool) -> Lifecycle {
        let mut rules = Vec::new();
        for rule in self.rules.rules.iter().filter(|rule| rule.enabled) {
            let filter = if keeps_filters { rule.filter.clone() } else { Filter::default() };
            let rule = Rule { id: String::new(), filter, ..rule.clone() };
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
        Lifecycle { day_ms: self.rules.day_ms, minimum_size: None, rules }
    }
}

#[derive(Default)]
pub(super) struct RuleCache {
    revision: Option<u64>,
    /// For [`Client::unchanged_buckets`].
    cursor: u64,
    /// The buckets that may have rules.
    buckets: BTreeMap<BucketId, Bucket>,
    /// Only for buckets in which this node has led a range.
    rules: Mutex<BTreeMap<BucketId, Option<Arc<BucketRules>>>>,
}

impl RuleCache {
    /// Returns whether any bucket may have new rules.
    pub(super) async fn refresh(&mut self, client: &Client) -> Result<bool, Failure> {
        let revision = Some(client.bucket_revision().await?);
        if revision == self.revision {
            return Ok(false);
        }
        let buckets = client.buckets_with(SettingKind::Lifecycle).await?;
        let buckets = buckets.into_iter().map(|bucket| (bucket.row.bucket, bucket)).collect();
        let unchanged = client.unchanged_buckets(&mut self.cursor).await?;
        let known = std::mem::replace(&mut self.buckets, buckets);
        // The list is older than `unchanged`, so a change can show in it one refresh later.
        let is_same =
            |id: &BucketId| unchanged.contains(id) && known.get(id) == self.buckets.get(id);
        self.rules.get_mut().retain(|id, _| is_same(id));
        self.revision = revision;
        Ok(!self.buckets.keys().all(is_same))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    pub(super) fn buckets_in(&self, keys: &Interval) -> Vec<&Bucket> {
        let following = self.buckets.range(keys.start.bucket..).map(|(_, bucket)| bucket);
        following.take_while(|bucket| keys.overlaps_bucket(bucket.row.bucket)).collect()
    }

    pub(super) async fn get(
        &self,
        client: &Client,
        bucket: &Bucket,
    ) -> Result<Option<Arc<BucketRules>>, Failure> {
        let cached = self.rules.lock().get(&bucket.row.bucket).cloned();
        if let Some(cached) = cached {
            return Ok(cached);
        }
        let found = client.lifecycle(bucket).await?.map(|rules| {
            Arc::new(BucketRules {
                bucket: bucket.clone(),
                digest: xxh3_128(&encode(&rules)),
                rules,
            })
        });
        self.rules.lock().insert(bucket.row.bucket, found.clone());
        Ok(found)
    }
}

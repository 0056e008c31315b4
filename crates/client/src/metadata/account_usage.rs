//! Measures what accounts use of their quotas.

use crate::{Client, Failure};
use ashlar_types::TENANT_VERSIONS;
use ashlar_types::account_quota::{Amounts, Resource};
use ashlar_types::journal::{JournalAnswer, JournalQuery};
use futures::{StreamExt as _, TryStreamExt as _};
use std::collections::BTreeMap;

const CONCURRENT_BUCKETS: usize = 16;

impl Client {
    /// The buckets and setting bytes of each account. Empty until every node supports account quotas.
    pub async fn account_usage(&self) -> Result<BTreeMap<String, Amounts>, Failure> {
        if !self.0.uses_versions(TENANT_VERSIONS).await? {
            return Ok(BTreeMap::new());
        }
        match self.journal(JournalQuery::AccountUsage).await? {
            JournalAnswer::AccountUsage(usage) => Ok(usage),
            _ => Err(Failure::other_answer("an account usage query")),
        }
    }

    /// The stored bytes and objects of an account. Each range is read at a different moment.
    pub async fn account_storage(&self, account: &str) -> Result<Amounts, Failure> {
        let buckets = self.account_buckets(account).await?;
        let mut shares = futures::stream::iter(buckets)
            .map(|bucket| self.usage(bucket.row.bucket))
            .buffered(CONCURRENT_BUCKETS);
        let (mut bytes, mut objects) = (0, 0);
        while let Some(share) = shares.try_next().await? {
            bytes += share.used();
            objects += share.objects;
        }
        Ok([(Resource::StoredBytes, bytes), (Resource::Objects, objects)].into())
    }
}

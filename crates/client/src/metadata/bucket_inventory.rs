//! Reads the inventory settings of buckets, and changes the state of their runs.

use crate::{Client, Failure};
use ashlar_types::bucket_inventory::{Calendar, Inventories, InventoryWork, Runs};
use ashlar_types::{Bucket, BucketSetting, RootAnswer, RootQuery, SEARCH_VERSIONS, SettingKind};

impl Client {
    /// The inventory configurations of a bucket.
    pub async fn bucket_inventories(&self, bucket: &Bucket) -> Result<Inventories, Failure> {
        Ok(match self.bucket_setting(bucket, SettingKind::Inventory).await? {
            Some(BucketSetting::Inventory(inventories)) => inventories,
            _ => Inventories::new(),
        })
    }

    /// The state of a bucket's inventory runs.
    pub async fn inventory_runs(&self, bucket: &Bucket) -> Result<Runs, Failure> {
        self.bucket_setting(bucket, SettingKind::InventoryRuns).await.map(runs_in)
    }

    /// Applies `change` to the state of the runs, again if another change came first.
    pub async fn change_inventory_runs<T>(
        &self,
        bucket: &Bucket,
        change: impl Fn(&mut Runs) -> T,
    ) -> Result<T, Failure> {
        let edit = |stored| {
            let mut runs = runs_in(stored);
            let result = change(&mut runs);
            ((!runs.is_empty()).then_some(BucketSetting::InventoryRuns(runs)), result)
        };
        self.edit_bucket_setting(bucket, SettingKind::InventoryRuns, edit).await
    }

    /// Removes the runs of deleted configurations, and returns the current configurations.
    ///
    /// Call it before adding a run, to bound their number.
    pub async fn prune_inventory_runs(&self, bucket: &Bucket) -> Result<Inventories, Failure> {
        // The runs are read first, so that one for a configuration of later date stays.
        let mut obsolete = self.inventory_runs(bucket).await?;
        let inventories = self.bucket_inventories(bucket).await?;
        obsolete.retain(|id, _| !inventories.contains_key(id));
        if !obsolete.is_empty() {
            let remove = |runs: &mut Runs| runs.retain(|id, run| obsolete.get(id) != Some(run));
            Box::pin(self.change_inventory_runs(bucket, remove)).await?;
        }
        Ok(inventories)
    }

    /// The buckets whose inventories need work. Without a calendar, schedules are ignored.
    pub async fn inventory_work(
        &self,
        calendar: Option<Calendar>,
    ) -> Result<Vec<InventoryWork>, Failure> {
        if !self.0.uses_versions(SEARCH_VERSIONS).await? {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::InventoryWork(calendar)).await? {
            RootAnswer::InventoryWork(work) => Ok(work),
            _ => Err(Failure::other_answer("the work on inventories")),
        }
    }
}

fn runs_in(setting: Option<BucketSetting>) -> Runs {
    match setting {
        Some(BucketSetting::InventoryRuns(runs)) => runs,
        _ => Runs::new(),
    }
}

//! The engine as the gateway calls it.

use super::context::{Engine, Outcome};
use super::demand::unavailable;
use super::listing::Lister;
use ashlar_gateway::migration::Settler;
use ashlar_s3::Failure;
use ashlar_s3::storage::ListRequest;
use ashlar_types::Bucket;
use ashlar_types::migration::Phase;
use async_trait::async_trait;

#[async_trait]
impl Settler for Engine {
    fn is_migrating(&self, bucket: &Bucket) -> bool {
        self.origins.is_migrating(bucket)
    }

    async fn before_read(&self, bucket: &Bucket, key: &str) -> Result<bool, Failure> {
        is_settled(self.settle(bucket, key, false).await?)
    }

    async fn before_write(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        is_settled(self.settle(bucket, key, true).await?).map(drop)
    }

    async fn before_list(
        &self,
        bucket: &Bucket,
        list: ListRequest<'_>,
        all_versions: bool,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (mode, _) = self.key_state(bucket, list.prefix).await?;
        if mode.is_none_or(|mode| mode.phase != Phase::Switched) {
            return Ok(None);
        }
        let context = self.context(bucket, &self.demand_limiter).await?;
        Ok(Lister { context, all_versions }.compare(list).await?.map(String::into_bytes))
    }
}

fn is_settled(outcome: Outcome) -> Result<bool, Failure> {
    match outcome {
        Outcome::Done => Ok(true),
        Outcome::Absent => Ok(false),
        Outcome::Unresolved => Err(unavailable(
            "the object cannot be copied from the source of the migration; see `ashlar migrate status`",
        )),
    }
}

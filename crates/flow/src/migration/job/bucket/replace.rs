//! Replaces the destination when its source was deleted and created again.
//!
//! Passes follow every such change but two: versioning and object lock cannot be turned off.

use super::BucketTask;
use crate::migration::job::findings::Findings;
use crate::migration::job::record::BucketJob;
use crate::migration::job::settings::{OBJECT_LOCK, Settings};
use crate::migration::source::{ListQuery, Source as _};
use anyhow::Result;
use ashlar_api::migration::Finding;
use ashlar_client::Failure;
use ashlar_types::migration::Phase;
use ashlar_types::{
    BucketSetting, DELIVERY_VERSIONS, Refusal, SettingChange, SettingKind, Versioning,
};

#[derive(Debug, thiserror::Error)]
#[error("the bucket was recreated at the source")]
pub(super) struct Recreated;

impl BucketTask<'_> {
    /// Considers only what came from the source, not what was enabled here.
    pub(super) fn was_recreated(&self, now: &Settings) -> bool {
        (self.state.is_source_versioned && now.versioning == Versioning::Off)
            || (self.state.settings.contains(OBJECT_LOCK) && now.lacks(OBJECT_LOCK))
    }

    /// Empties the destination. The decision to delete it is stored before its mode ends.
    pub(super) async fn discard(&mut self) -> Result<()> {
        // A proxy's empty response reads as an unset setting, but not as a listing.
        let query = ListQuery { bucket: &self.name, limit: 1, ..ListQuery::default() };
        self.run.context.sources.current().await?.list_objects(query).await?;
        if !self.was_recreated(&self.read_settings().await?) {
            return Ok(());
        }
        let client = &self.run.context.client;
        let (bucket, _) = self.destination().await?;
        if self.state.settings.contains(OBJECT_LOCK)
            && client.bucket_setting(&bucket, SettingKind::ObjectLock).await?.is_some()
        {
            // If the bucket survives, it must not lock new objects (O5).
            let no_default = SettingChange::Put(BucketSetting::ObjectLock(None));
            client.change_bucket_setting(&bucket, no_default).await?;
        }
        // An older leader would ignore `is_discarded`.
        client.await_versions(DELIVERY_VERSIONS).await?;
        self.set_mode(Phase::Copy).await?;
        let (bucket, claim) = self.destination().await?;
        if !Box::pin(self.run.engine.clear(&bucket, &self.run.batches.limiter)).await? {
            // An interrupted switch has opened the bucket. The final comparison reports its settings.
            self.state.settings.remove(OBJECT_LOCK);
            self.state.is_source_versioned = false;
            return Ok(());
        }
        let reason = "it was recreated at the source, so the first copy was discarded, with any settings made here";
        let finding = Finding::new(Some(&self.name), "bucket", reason);
        let altered = Findings::of(vec![finding], self.run.job.list_bytes_max());
        self.state =
            BucketJob { claim: Some(claim), is_discarded: true, altered, ..BucketJob::default() };
        Ok(())
    }

    /// A bucket to which a client has just written remains, and the next step skips it.
    pub(super) async fn delete_discarded(&mut self) -> Result<()> {
        if let Some(bucket) = self.claimed().await? {
            if bucket.is_open() {
                self.set_mode(Phase::Ended).await?;
            }
            let client = &self.run.context.client;
            // The deletion checks for objects, but not for uploaded parts.
            if !bucket.is_open() || client.usage(bucket.row.bucket).await?.uploading == 0 {
                match Box::pin(client.delete_found_bucket(bucket)).await {
                    Ok(()) | Err(Failure::Refused(Refusal::BucketNotEmpty)) => {}
                    Err(failure) => return Err(failure.into()),
                }
            }
        }
        (self.state.claim, self.state.is_discarded) = (None, false);
        Ok(())
    }
}

//! Removes the copies of a bucket that the source has replaced.

use super::context::{Context, Engine};
use super::error::{Result, retry};
use super::transfer::Guard;
use crate::limiter::Limiter;
use ashlar_types::migration::{ImportAction, KeyState, Mode, Phase};
use ashlar_types::{Bucket, KeyPoint};
use futures::{StreamExt as _, TryStreamExt as _, stream};

const CONCURRENT_KEYS: usize = 64;

impl Engine {
    /// Removes all versions. Returns false if a range has left the copy phase.
    ///
    /// Each removal names that phase, so it cannot affect a client's write.
    pub(crate) async fn clear(&self, bucket: &Bucket, limiter: &Limiter) -> Result<bool> {
        let context = self.context(bucket, limiter).await?;
        let mut from = context.point("");
        loop {
            let page = retry(&self.host, || self.client.migration_keys(&from, None)).await?;
            let Some(mode) = page.mode.filter(|mode| mode.phase == Phase::Copy) else {
                return Ok(false);
            };
            let work: Vec<_> = page.keys.iter().map(|key| context.clear_key(mode, key)).collect();
            stream::iter(work).buffer_unordered(CONCURRENT_KEYS).try_collect::<()>().await?;
            let Some(next) = page.next else { return Ok(true) };
            from.key = next;
        }
    }
}

impl Context {
    async fn clear_key(&self, mode: Mode, state: &KeyState) -> Result<()> {
        let at = KeyPoint::new(self.bucket.row.bucket, &state.key[..]);
        let mut guard = Guard { at, mode, revision: state.mark.revision, settle: None };
        for version in state.versions.iter().rev() {
            self.advance(&mut guard, ImportAction::Remove(version.name)).await?;
        }
        Ok(())
    }
}

//! Records when access keys were last used, coarsely enough that requests cause almost no root writes.

use crate::Auth;
use ashlar_client::Failure;
use ashlar_types::identity::{AccessKey, KeyUse};
use ashlar_types::journal::{CHANGES_MAX, IdentityOp};
use std::time::Duration;

/// A use within this time of the recorded one is ignored.
const RESOLUTION_MS: u64 = 15 * 60 * 1000;
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

impl Auth {
    /// Writes batches of key uses to the root until dropped.
    pub async fn record_key_use(self) {
        loop {
            self.0.host.clock.sleep(FLUSH_INTERVAL).await;
            if let Err(error) = Box::pin(self.flush_key_use()).await {
                tracing::debug!(%error, "cannot record the use of access keys");
            }
        }
    }

    pub(crate) fn note_key_use(&self, id: &str) {
        let now_ms = self.0.host.clock.wall_ms();
        let directory = &self.0.local.read().directory;
        let is_recent = |known: &KeyUse| now_ms < known.used_ms.saturating_add(RESOLUTION_MS);
        if !directory.get(id).is_some_and(is_recent) && directory.get::<AccessKey>(id).is_some() {
            self.0.used_keys.lock().insert(id.to_owned(), now_ms);
        }
    }

    pub(crate) async fn flush_key_use(&self) -> Result<(), Failure> {
        let entry = |(id, &used_ms): (&String, &u64)| KeyUse { id: id.clone(), used_ms };
        let uses: Vec<KeyUse> = self.0.used_keys.lock().iter().map(entry).collect();
        for batch in uses.chunks(CHANGES_MAX) {
            self.0.client.identity_op(IdentityOp::RecordUse(batch.to_vec())).await?;
            let mut pending = self.0.used_keys.lock();
            for used in batch {
                pending.remove(&used.id);
            }
        }
        Ok(())
    }
}

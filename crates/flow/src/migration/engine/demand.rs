//! Settles a key for which a client is waiting.
//!
//! The work runs in its own task, which concurrent requests share. It continues after they have timed out.

use super::context::{Engine, Outcome, Settling};
use super::error::{EngineError, Result};
use super::progress::{FindingKind, UNNAMED_KEYS};
use super::reconcile::Reconciler;
use ashlar_host::TaskKind;
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::Bucket;
use ashlar_types::migration::Phase;
use futures::FutureExt as _;
use futures::channel::oneshot;
use std::time::Duration;

/// Well below the read timeouts of S3 clients.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// For each bucket on each gateway.
const SETTLING_KEYS_MAX: usize = 512;

impl Engine {
    pub(super) async fn settle(
        &self,
        bucket: &Bucket,
        key: &str,
        is_write: bool,
    ) -> Result<Outcome, Failure> {
        loop {
            let (mode, local) = self.key_state(bucket, key).await?;
            match mode.map(|mode| mode.phase) {
                Some(Phase::Copy) if is_write => {
                    return Err(unavailable(
                        "the bucket is being migrated and is read-only until `ashlar migrate switch`",
                    ));
                }
                Some(Phase::Switched) if local.mark.settled.is_none() => {}
                _ => return Ok(Outcome::Done),
            }
            let settling = self.join(bucket, key, is_write)?;
            let Ok(Ok(result)) = self.host.clock.timeout(WAIT_MAX, settling).await else {
                return Err(unavailable(
                    "an object is still being copied from the source of the migration; retry the request",
                ));
            };
            match result {
                // The task belonged to a read, which leaves no mark.
                Ok(Outcome::Absent) if is_write => {}
                Err(EngineError::Phase) => return Ok(Outcome::Done),
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Finds or starts the task that settles the key.
    fn join(&self, bucket: &Bucket, key: &str, is_write: bool) -> Result<Settling, Failure> {
        let id = (bucket.row.bucket, key.to_owned());
        let mut running = self.settling.lock();
        if let Some(settling) = running.get(&id) {
            return Ok(settling.clone());
        }
        if running.keys().filter(|other| other.0 == id.0).count() >= SETTLING_KEYS_MAX {
            return Err(Failure::Overloaded);
        }
        let (sender, receiver) = oneshot::channel();
        let settling = receiver.shared();
        running.insert(id.clone(), settling.clone());
        drop(running);
        let (engine, bucket) = (self.clone(), bucket.clone());
        let task = async move {
            let result = tokio::select! {
                biased;
                () = engine.host.shutdown.requested() => Err(EngineError::Unavailable("the node is stopping".to_owned())),
                result = engine.reconcile(&bucket, &id.1, is_write) => result,
            };
            engine.settling.lock().remove(&id);
            sender.send(result).ok();
        };
        self.host.tasks.spawn(TaskKind::Request("settle key"), task.boxed());
        Ok(settling)
    }

    async fn reconcile(&self, bucket: &Bucket, key: &str, is_write: bool) -> Result<Outcome> {
        // The switch may have changed the versioning state of a cached bucket.
        let current = self.importer.storage().bucket(&bucket.name).await?;
        if current.row.bucket != bucket.row.bucket {
            return Err(EngineError::Phase);
        }
        let context = self.context(&current, &self.demand_limiter).await?;
        let (outcome, progress) = Reconciler::new(&context, key, is_write).run(None).await?;
        for finding in &progress.findings {
            tracing::warn!(bucket = %bucket.name, ?key, reason = ?finding.reason, "a key was not migrated exactly");
        }
        if progress.findings.iter().any(|finding| finding.kind == FindingKind::Altered) {
            let losses = [UNNAMED_KEYS.to_owned()];
            if let Err(cause) = context.engine.origins.record_losses(&context.bucket, &losses).await
            {
                tracing::warn!(bucket = %bucket.name, ?cause, "cannot update the migration report");
            }
        }
        Ok(outcome)
    }
}

/// Only the log gets the details, because they may describe the source.
impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        tracing::warn!(%error, "cannot settle a key of a migration");
        unavailable(match error {
            EngineError::Source(_) | EngineError::Origin(_) | EngineError::Damaged(_) => {
                "the bucket is being migrated, and its source cannot be read; see `ashlar migrate status`"
            }
            EngineError::Full(_) => {
                "the bucket is being migrated, and there is no space or quota for the object"
            }
            _ => "the bucket is being migrated, and the object cannot be copied now",
        })
    }
}

pub(super) fn unavailable(message: &str) -> Failure {
    S3Error::new(Code::ServiceUnavailable, message).header("retry-after", "1").into()
}

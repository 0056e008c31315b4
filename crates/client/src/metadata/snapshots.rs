//! Takes a snapshot of a bucket.
//!
//! Every range first refuses writes, and then accepts them again. If none has resumed early, there was an instant at which all
//! were frozen, and the snapshot is the state at that instant. A write that waits too long interrupts the snapshot.

use super::freeze::{broadcast, freeze_and_release};
use crate::cluster::call::Attempt;
use crate::{Client, Failure};
use ashlar_types::history::{History, HistoryOp, HistoryRefusal, Origin, Snapshot};
use ashlar_types::{Bucket, KeyPoint, RangeOp, Refusal, UNDO_VERSIONS};
use std::time::Duration;

const ATTEMPTS_MAX: u32 = 8;

impl Client {
    /// Takes a snapshot, which starts the bucket's history if necessary. Every gateway can read it when this returns.
    pub async fn create_snapshot(
        &self,
        bucket: &Bucket,
        name: &str,
        origin: Origin,
    ) -> Result<Snapshot, Failure> {
        if matches!(origin, Origin::Pinned { .. }) {
            self.0.await_versions(UNDO_VERSIONS).await?;
        }
        let (mut attempts, mut backoff) = (1, Attempt::new(&self.0));
        loop {
            let begin =
                |history: &mut History| history.begin_snapshot(name, origin, self.write_time_ms());
            let (number, history) = self.change_history(bucket, begin).await?;
            let failure =
                match Box::pin(self.complete_snapshot(bucket, history, number, origin)).await {
                    Ok(snapshot) => return self.await_gateways().await.map(|()| snapshot),
                    Err(failure) => failure,
                };
            let is_interrupted =
                matches!(failure, Failure::Refused(Refusal::History(HistoryRefusal::Interrupted)));
            // With many ranges, one attempt can outlast the timeout of a single call.
            backoff.deadline = self.0.host.clock.now() + self.0.config.patience;
            if !is_interrupted
                || attempts == ATTEMPTS_MAX
                || !backoff.pause(&self.0, Duration::ZERO).await
            {
                Box::pin(self.abandon_snapshot(bucket, number)).await;
                return Err(failure);
            }
            attempts += 1;
        }
    }

    async fn complete_snapshot(
        &self,
        bucket: &Bucket,
        history: History,
        number: u64,
        origin: Origin,
    ) -> Result<Snapshot, Failure> {
        let (id, removals) = (bucket.row.bucket, history.removals);
        let in_ranges = async {
            self.install_history(bucket, history).await?;
            freeze_and_release(&*self.0, id, number).await?;
            let Origin::Pinned { time_ms } = origin else { return Ok(()) };
            self.history_everywhere(id, HistoryOp::Pin { time_ms, removals }).await
        };
        // The snapshot does not exist before the root completes it.
        in_ranges.await.map_err(|failure| match failure {
            Failure::Unknown { reason } => Failure::Unavailable { reason },
            other => other,
        })?;
        let complete = |history: &mut History| {
            history.check_origin(origin)?;
            let found = history.snapshots.iter_mut().find(|snapshot| snapshot.number == number);
            let snapshot = found.ok_or(HistoryRefusal::Interrupted)?;
            snapshot.is_complete = true;
            Ok(snapshot.clone())
        };
        Ok(self.change_history(bucket, complete).await?.0)
    }

    /// If this fails, writers and background workers do the same later.
    async fn abandon_snapshot(&self, bucket: &Bucket, number: u64) {
        let remove = self.change_history(bucket, |history| {
            history.remove_snapshots(|snapshot| snapshot.number == number && !snapshot.is_complete);
            Ok(())
        });
        let op = HistoryOp::Interrupt(number);
        let interrupt = broadcast(&*self.0, bucket.row.bucket, &op);
        let (removed, interrupted) = futures::join!(remove, interrupt);
        if let Err(failure) = removed.map(drop).and(interrupted) {
            tracing::debug!(bucket = %bucket.name, %failure, "cannot clean up after a failed snapshot");
        }
    }

    /// Makes the range of `at` accept writes again, which fails the snapshot with this number.
    pub async fn interrupt_snapshot(&self, at: &KeyPoint, number: u64) -> Result<(), Failure> {
        let op = RangeOp::History(at.bucket, HistoryOp::Interrupt(number));
        self.0.execute_idempotent(at, op).await.map(drop)
    }
}

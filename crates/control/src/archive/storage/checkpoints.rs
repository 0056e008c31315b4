//! Syncs the logs that sealed journal files cover, removes those files, and looks for missing files of idle copies.

use super::{ArchiveDisk, SCRUB_CYCLE_MAX, Storage, StoredCopy};
use crate::archive::protocol::Fault;
use crate::archive::rotation::next_in_rotation;
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::Monotonic;
use ashlar_meta::archive::{CopyState, Stream};
use ashlar_types::DiskId;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

pub(in crate::archive) struct Checkpointer {
    storage: Arc<Storage>,
    /// A journal is not scrubbed, but emptied at this interval.
    seal_every: Duration,
    sealed: Monotonic,
    last_checked: Option<(DiskId, Stream)>,
}

impl Checkpointer {
    pub(in crate::archive) fn new(storage: Arc<Storage>, scrub_cycle: Duration) -> Self {
        let (seal_every, sealed) = (scrub_cycle.min(SCRUB_CYCLE_MAX), storage.host.clock.now());
        Self { storage, seal_every, sealed, last_checked: None }
    }
}

impl Worker for Checkpointer {
    type State = ();
    const NAME: &'static str = "checkpoint the archive";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(Duration::from_secs(5))
    }

    async fn step(&mut self, (): &mut (), step: Step) -> anyhow::Result<Next> {
        let storage = &*self.storage;
        let seals = step.now - self.sealed >= self.seal_every
            || storage.host.random.rarely("snapshot-early");
        if seals {
            self.sealed = step.now;
        }
        let copies = next_in_rotation(&storage.copies.lock(), &mut self.last_checked);
        let mut jobs = Vec::new();
        for disk in storage.disks.lock().values() {
            jobs.push(storage.maintain(disk.clone(), seals, &copies));
        }
        join_all(jobs).await;
        Ok(Next::Regular)
    }
}

impl Storage {
    async fn maintain(&self, disk: Arc<ArchiveDisk>, seals: bool, to_check: &[Arc<StoredCopy>]) {
        for copy in to_check {
            // Reading the state checks the lengths of the files.
            if copy.disk == disk.id && self.state(copy).await.is_err() {
                break;
            }
        }
        if let Err(fault) = self.checkpoint(&disk, seals).await {
            tracing::debug!(disk = %disk.id, %fault, "cannot checkpoint the archive journal");
        }
    }

    async fn checkpoint(&self, disk: &Arc<ArchiveDisk>, seals: bool) -> Result<(), Fault> {
        let shared = disk.clone();
        let list = move || {
            if seals {
                shared.journal.seal();
            }
            shared.journal.unsynced()
        };
        let unsynced = self.on_disk(disk.id, list).await?;
        for (stream, files) in unsynced {
            let copy = self.copy(disk.id, stream)?;
            self.locked(&copy, move |copy, state| {
                if copy.sync(state) {
                    copy.shared.journal.mark_synced(stream, &files);
                }
                Ok(())
            })
            .await?;
        }
        let shared = disk.clone();
        self.on_disk(disk.id, move || shared.journal.remove_unused()).await
    }
}

impl StoredCopy {
    /// Returns whether the copy no longer needs the journal. A damaged one does, until it is rewritten or pruned.
    fn sync(&self, state: &mut Option<CopyState>) -> bool {
        if self.refresh(state).is_err() {
            return false;
        }
        let Some(state) = state else { return self.dir.has_log().is_ok_and(|has_log| !has_log) };
        if !state.is_damaged
            && let Err(error) = self.dir.sync(state)
        {
            self.mark_damaged(state, &error);
        }
        !state.is_damaged
    }
}

//! Stops the metadata role: transfers leadership, then closes the groups, the store and the log.

use super::inner::Inner;
use super::open::CLEAN_MARK;
use crate::group::Group;
use crate::group::replicas::show_leader;
use crate::identity::boots::Boots;
use crate::replica::corruption::Corruption;
use ashlar_catalog::OrderedMap;
use ashlar_host::Shutdown;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long to wait for the tasks of stopped groups to release the store.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    pub(super) async fn stop(&self) {
        if self.stopping.is_requested() {
            return;
        }
        self.stopping.request();
        // The groups keep running during the transfers: successors need this node's vote, and it
        // must learn of them.
        let groups = self.groups();
        futures::future::join_all(groups.iter().map(|group| self.hand_over(group))).await;
        drop(groups);
        self.close_groups(self.take_groups()).await;
        if let Some((map, is_alone)) = self.last_map().await {
            self.close_map(map, is_alone).await;
        }
        self.wal.close().await;
    }

    pub(super) fn take_groups(&self) -> Vec<Arc<Group>> {
        // Waiting replicas hold references to the store.
        self.replicas.clear_waiting();
        self.opening.creation_queue.forget();
        self.replicas.take_groups()
    }

    pub(super) async fn close_groups(&self, groups: Vec<Arc<Group>>) {
        self.closed.request();
        // A snapshot that is arriving or awaiting installation would keep the store in use and the
        // port open.
        groups.iter().for_each(|group| group.closed.request());
        for group in groups {
            shut(&group).await;
        }
    }

    /// Syncs and closes the store. A remaining user is usually a compaction, which changes no rows
    /// and may outlast the shutdown. The sync then suffices for the next start, unless the engine
    /// requires a clean close.
    async fn close_map(&self, map: Arc<dyn OrderedMap>, is_alone: bool) {
        // As the last user, this also closes the store, which must precede the clean mark.
        match self.host.tasks.run_blocking(move || map.sync()).await {
            Ok(()) if is_alone => self.mark_clean(),
            Ok(()) => tracing::info!("the metadata store is synced but still in use at shutdown"),
            Err(error) => {
                tracing::warn!(%error, "cannot sync the metadata store; the next start checks or rebuilds it");
            }
        }
    }

    /// Takes the store, after waiting briefly for its other users, and returns whether none remain.
    /// `None` if it was already taken.
    pub(super) async fn last_map(&self) -> Option<(Arc<dyn OrderedMap>, bool)> {
        let map = self.map.lock().take()?;
        let alone = async {
            while Arc::strong_count(&map) > 1 {
                self.host.clock.sleep(Duration::from_millis(1)).await;
            }
        };
        let waited = self.host.clock.timeout(CLOSE_TIMEOUT, alone).await;
        Some((map, waited.is_ok()))
    }

    fn mark_clean(&self) {
        if let Err(error) = self.host.disk.replace(&self.dir.join(CLEAN_MARK), b"") {
            tracing::warn!(%error, "cannot mark the metadata store as clean; the next start checks or rebuilds it");
        }
    }
}

/// Closes all groups once a peer refuses this node as a stale image or clone, or its store is
/// corrupt. If the process were left running, it would keep leading ranges whose reads it cannot
/// serve (L1).
pub(super) async fn leave_when_unfit(
    node: Weak<Inner>,
    boots: Arc<Boots>,
    corruption: Arc<Corruption>,
    stopping: Shutdown,
    shutdown: Shutdown,
) {
    let hands_over = tokio::select! {
        biased;
        () = stopping.requested() => return,
        () = shutdown.requested() => return,
        _ = boots.until_outdated() => false,
        () = corruption.until_found() => true,
    };
    let Some(inner) = node.upgrade() else { return };
    if hands_over {
        let groups = inner.groups();
        futures::future::join_all(groups.iter().map(|group| inner.hand_over(group))).await;
    }
    let groups = inner.take_groups();
    for group in &groups {
        show_leader(group, false);
    }
    inner.close_groups(groups).await;
}

pub(super) async fn shut(group: &Group) {
    if let Err(error) = group.raft.shutdown().await {
        tracing::warn!(range = %group.range, %error, "the range did not shut down cleanly");
    }
}

//! Lets a node restart inside its process while some of its threads are stuck on a disk.
//!
//! The kernel cannot end such threads, so `exec` and `exit` would wait for them and keep the ports and locks. Instead, each run
//! of the node gets a [`Host`] that can be revoked. A revoked run cannot begin another change to a file. Later runs cannot access a
//! directory in which one of its changes is unfinished.

mod disk;
mod network;
mod startup;
mod state;

use crate::config::layout::absolute;
use ashlar_host::Host;
use ashlar_node::write_probe;
use futures::future::join_all;
use state::State;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Separates the runs of a node within one process.
#[derive(Clone)]
pub struct Fence {
    host: Host,
    state: Arc<State>,
}

impl Fence {
    /// A fence around this machine.
    pub fn new(host: Host) -> Self {
        Self { host, state: Arc::default() }
    }

    /// The host for the next run. It is valid until [`Self::revoke`].
    pub fn host(&self) -> Host {
        let (host, run) = (self.host.clone(), self.state.current_run());
        let disk = disk::FencedDisk { inner: host.disk.clone(), run: run.clone() };
        let network = network::FencedNetwork { inner: host.network.clone(), run };
        host.with_own_shutdown().with_disk(Arc::new(disk)).with_network(Arc::new(network))
    }

    /// Ends the current run, and frees its ports and locks. Those of `dirs` that have not responded within `timeout` are
    /// blocked. Returns all blocked directories.
    pub async fn revoke(&self, dirs: &[PathBuf], timeout: Duration) -> Vec<PathBuf> {
        let run = self.state.current_run();
        for dir in dirs.iter().map(|dir| absolute(dir)) {
            // The key-value store bypasses the host, so its stuck threads show only in a probe.
            let Ok(change) = run.begin_at(&dir) else { continue };
            let disk = self.host.disk.clone();
            self.host.tasks.at_disk(Box::new(move || {
                drop(write_probe(&*disk, &dir, false));
                drop(change);
            }));
        }
        self.state.end_run(dirs);
        let _late = self.host.clock.timeout(timeout, self.until_idle()).await;
        self.state.block_busy_directories()
    }

    /// Whether no thread of a revoked run is stuck, so that the process can `exec`.
    pub fn is_idle(&self) -> bool {
        self.state.is_idle()
    }

    /// Waits for [`Self::is_idle`].
    pub async fn until_idle(&self) {
        while !self.is_idle() {
            self.host.clock.tick(POLL_INTERVAL).await;
        }
    }

    /// Unblocks each directory once its disk responds or has been unmounted.
    pub async fn unblock_recovered(self) {
        join_all(self.state.blocked().iter().map(|dir| self.unblock(dir))).await;
    }

    async fn unblock(&self, dir: &Path) {
        let mut first = None;
        while self.state.is_busy(dir) {
            let (disk, path) = (self.host.disk.clone(), dir.to_owned());
            let now = self.host.tasks.run_at_disk(move || disk.file_system(&path)).await;
            if *first.get_or_insert(now) != now {
                break;
            }
            self.host.clock.tick(POLL_INTERVAL).await;
        }
        tracing::info!(dir = %dir.display(), "the directory responds again");
        self.state.unblock(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::OpenMode;

    #[tokio::test]
    async fn a_revoked_run_keeps_only_the_directories_with_unfinished_changes() {
        let (root, fence) = (tempfile::tempdir().unwrap(), Fence::new(Host::real()));
        let dirs = ["hung", "hung/other disk"].map(|name| root.path().join(name));
        let ([hung, good], old) = (dirs.clone().map(|dir| dir.join("file")), fence.host());
        old.disk.create_dir_all(&dirs[1]).unwrap();
        let _locks = [&hung, &good].map(|path| old.disk.lock(path).unwrap());
        let file = old.disk.open(&good, OpenMode::ReadWrite).unwrap();
        let listener = old.network.listen("127.0.0.1:0").await.unwrap();
        let stuck = fence.state.current_run().begin_at(&hung).unwrap();

        fence.state.end_run(&dirs);
        assert_eq!(fence.state.block_busy_directories(), dirs[..1]);
        assert!(file.write_at(b"late", 0).is_err() && old.disk.remove_file(&good).is_err());
        let new = fence.host();
        new.network.listen(&listener.local_addr().unwrap().to_string()).await.unwrap();
        new.disk.lock(&good).unwrap();
        assert!(new.disk.read(&hung).is_err() && !new.disk.responds(&dirs) && !fence.is_idle());

        drop(stuck);
        fence.clone().unblock_recovered().await;
        new.disk.lock(&hung).unwrap();
        assert!(fence.is_idle() && old.disk.remove_file(&hung).is_err());
    }
}

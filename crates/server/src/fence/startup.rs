//! Finds the disks that hang before a node starts, so that no step of the start waits for them.
//!
//! As for the watchdog, time counts only while another disk responds. A disk whose store is slow to open passes the probe.

use super::Fence;
use super::state::Change;
use crate::config::layout::absolute;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::path::PathBuf;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(1);
const WITNESSED_ROUNDS: u32 = 5;
/// No file has this name.
const ABSENT: &str = "ashlar.absent";

impl Fence {
    /// Blocks those of `dirs` that hang, and returns them. Waits while all of them hang. Call it before the first run.
    pub async fn block_hung(&self, dirs: &[PathBuf]) -> Vec<PathBuf> {
        let (clock, run) = (&self.host.clock, self.state.current_run());
        let first = dirs.iter().map(|dir| self.probe(absolute(dir), run.begin_at(dir).ok()));
        let mut pending: FuturesUnordered<_> = first.collect();
        let (mut idle, mut witnesses, mut rounds) = (Vec::new(), FuturesUnordered::new(), 0);
        while rounds < WITNESSED_ROUNDS {
            witnesses.extend(idle.drain(..).map(|dir| self.probe(dir, None)));
            let mut end = clock.sleep(ROUND);
            loop {
                tokio::select! {
                    biased;
                    probed = pending.next() => match probed {
                        Some(dir) => idle.extend(dir),
                        None => return Vec::new(),
                    },
                    Some(dir) = witnesses.next() => idle.extend(dir),
                    () = &mut end => break,
                }
            }
            rounds = if idle.is_empty() { 0 } else { rounds + 1 };
        }
        self.state.end_run(dirs);
        self.state.block_busy_directories()
    }

    /// Returns the directory if it works. Changes nothing, because the directory may belong to another node.
    async fn probe(&self, dir: PathBuf, change: Option<Change>) -> Option<PathBuf> {
        let disk = self.host.disk.clone();
        let probe = move || {
            let _change = change;
            // A frozen file system blocks even a removal that would fail, but not a sync.
            drop(disk.remove_file(&dir.join(ABSENT)));
            disk.sync_dir(&dir).is_ok().then_some(dir)
        };
        self.host.tasks.run_at_disk(probe).await
    }
}

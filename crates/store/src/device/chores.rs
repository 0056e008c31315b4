//! The helper thread of a disk, which does slow work for the committer.

use ashlar_host::{Disk, Host, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot};

const ZEROES_BYTES: usize = 1 << 20;

/// Work that runs on the helper thread, so that the committer does not wait for it.
pub(crate) enum Chore {
    /// Writes zeros, unless the writer has cancelled by setting `turn` first.
    Prefill {
        path: PathBuf,
        from: u64,
        to: u64,
        turn: Arc<AtomicBool>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Anything else.
    Other(Box<dyn FnOnce() + Send>),
}

/// Runs chores until all senders are dropped.
pub(crate) async fn run_chores(host: Host, mut chores: mpsc::Receiver<Chore>) {
    while let Some(chore) = chores.recv().await {
        match chore {
            Chore::Prefill { path, from, to, turn, done } => {
                let is_overtaken = turn.swap(true, Ordering::AcqRel);
                let written = if is_overtaken {
                    Ok(())
                } else {
                    prefill(host.disk.as_ref(), &path, from, to)
                };
                host.disk_time().await;
                // The writer may have stopped waiting.
                drop(done.send(written));
            }
            Chore::Other(work) => {
                work();
                host.disk_time().await;
            }
        }
    }
}

/// Uses its own file handle, so that this sync cannot consume an error that a batch's sync must
/// see.
fn prefill(disk: &dyn Disk, path: &Path, from: u64, to: u64) -> io::Result<()> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    let zeroes = vec![0; ZEROES_BYTES];
    let mut at = from;
    while at < to {
        let step = (to - at).min(ZEROES_BYTES as u64);
        file.write_at(&zeroes[..crate::format::size(step)], at)?;
        at += step;
    }
    file.sync_data()
}

//! Frees space before a node starts on a full disk.
//!
//! A compaction that runs out of space leaves its output behind. Opening the metadata store deletes those files, but the node
//! must write its identity before it gets that far.

use crate::config::NodeConfig;
use anyhow::Result;
use ashlar_host::{Disk, Host};
use ashlar_map::Engine;
use std::path::Path;

/// Enough for the files that a node writes before it opens the metadata store.
const START_BYTES: u64 = 4 << 20;

/// A blocking job for a locked node directory. It only logs errors: the start reports those that matter.
pub(crate) fn cleanup(host: &Host, config: &NodeConfig, node_dir: &Path) -> impl FnOnce() + use<> {
    let is_fjall = matches!(config.meta.engine.parse(), Ok(Engine::Fjall));
    let (disk, store) = (host.disk.clone(), node_dir.join("meta/map"));
    move || {
        if is_fjall && let Err(error) = remove_unused_files(&*disk, &store) {
            tracing::warn!(%error, "cannot delete the unused files of the metadata store");
        }
    }
}

fn remove_unused_files(disk: &(dyn Disk + 'static), store: &Path) -> Result<()> {
    if !disk.exists(store) || disk.usage(store)?.free_bytes >= START_BYTES {
        return Ok(());
    }
    if ashlar_map::is_half_discarded(disk, store) {
        // The mark stays, so the start rebuilds the store even if this is interrupted.
        disk.remove_dir_all(store)?;
    } else {
        ashlar_map::open_on(disk, Engine::Fjall, store)?;
    }
    Ok(())
}

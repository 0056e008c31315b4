//! Keeps stored data private to the user that runs ashlar.

use ashlar::config::NodeConfig;
use ashlar::identity::NodeDir;
use ashlar_host::Host;
use rustix::fs::{Mode, chmod, stat};
use std::path::Path;

/// Makes new files and directories private. The umask also covers those that the storage engines create.
pub(crate) fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Removes world access from the directories with metadata and shards, which release 0.1.0 left to the umask. Group
/// access and the configured directories themselves are the operator's choice.
pub(crate) fn restrict_existing(host: &Host, config: &NodeConfig) {
    // The start reports a damaged list.
    let added = NodeDir::beside(host, &config.dir).added_disks().unwrap_or_default();
    let disks = config.data.disks.iter().chain(&added);
    let stored =
        disks.flat_map(|disk| ["seg", "idx", "free", "archive"].map(|name| disk.join(name)));
    for dir in stored.chain([config.meta_dir(), config.dir.join("history")]) {
        // In the background, so that a hung disk does not delay the start.
        host.tasks.blocking(Box::new(move || remove_world_access(&dir)));
    }
}

fn remove_world_access(dir: &Path) {
    let Ok(mode) = stat(dir).map(|status| Mode::from_raw_mode(status.st_mode)) else { return };
    if mode.intersects(Mode::RWXO)
        && let Err(error) = chmod(dir, mode - Mode::RWXO)
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove world access; run chmod o-rwx on the directory");
    }
}

//! Local checks before a directory without an identity becomes a node, by bootstrap or by joining.

use crate::config::NodeConfig;
use anyhow::{Context, Error, Result, anyhow, ensure};
use ashlar_host::Host;
use ashlar_meta::founded_mark;
use ashlar_node::{StoreError, held_disk};
use ashlar_types::{ClusterId, NodeId};

/// Fails if the node's directories show that it has run before, or if its name, zone or region is invalid. Writes nothing.
pub(crate) fn check(host: &Host, config: &NodeConfig) -> Result<()> {
    for dir in config.data.disks.iter().filter(|dir| host.disk.exists(dir)) {
        // No node has the id 0, so any formatted disk is reported as foreign.
        let held = held_disk(&*host.disk, dir, ClusterId(0), NodeId(0));
        if let Err(StoreError::OtherCluster { found, .. }) = held {
            return Err(refusal(config, &format!("{} belongs to cluster {found}", dir.display())));
        }
        held.with_context(|| format!("cannot verify that {} is an unused disk", dir.display()))?;
    }
    // Each is written only after the identity.
    let meta = config.meta_dir();
    let traces = [meta.join("wal"), founded_mark(&meta), config.dir.join("members.json")];
    if let Some(trace) = traces.iter().find(|path| host.disk.exists(path)) {
        return Err(refusal(
            config,
            &format!("{} shows that a node has run here", trace.display()),
        ));
    }
    for (key, value) in [("name", &config.name()), ("zone", &config.zone)] {
        ensure!(
            !value.trim().is_empty(),
            "the node's {key} is empty: set a value, or omit it to use the default"
        );
    }
    config.check_region()
}

/// The error for an empty node directory, given `evidence` that a cluster exists.
pub(crate) fn refusal(config: &NodeConfig, evidence: &str) -> Error {
    anyhow!(
        "{} holds no node identity, but {evidence}; refusing to start as a new node.\n\
         - If a disk is not mounted, mount it. List all of the node's directories, and check that this user can read them.\n\
         - If all of its disks are lost, run `ashlar node join` with empty directories.\n\
         - If only the node directory is lost, run `ashlar recover` with the node's directories; it does not roll back a working \
         cluster. Disks last used by an older release need `ashlar backup adopt` instead.\n\
         - To create a separate, new cluster, run `ashlar server --init` once with empty directories.",
        config.dir.display()
    )
}

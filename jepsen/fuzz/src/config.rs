//! Configuration files, with their units and peer lists.

use ashlar::config::NodeConfig;
use ashlar_host::{Disk, SimDisk};
use std::path::Path;
use std::sync::Arc;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [
        "meta.peers = ['node{1...4}.example:7400, [::1]', '10.0.0.{08...11}']",
        "data.reserve_bytes = '1.5GiB'\naudit.cycle_seconds = '1h 30m'",
    ]
    .map(|keys| format!("dir = 'd'\nroles = ['meta']\n{keys}").into_bytes())
    .into()
}

pub(crate) fn run(bytes: &[u8]) {
    let (disk, path) = (Arc::new(SimDisk::new()) as Arc<dyn Disk>, Path::new("/etc/node.toml"));
    disk.create_dir_all(Path::new("/etc"))
        .and_then(|()| disk.replace(path, bytes))
        .expect("the disk has no faults");
    let Ok(NodeConfig { mut meta, .. }) = NodeConfig::load(&disk, path) else { return };
    meta.peers = meta.peer_addresses().expect("loading checks the peers");
    assert_eq!(meta.peer_addresses().expect("normalised peers are valid"), meta.peers);
}

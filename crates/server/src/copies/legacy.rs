//! Reads the markers of the second metadata copy (`mirror`) that earlier releases kept. They are
//! removed once the node has a record.

use crate::identity::Identity;
use ashlar_host::Disk;
use serde::Deserialize;
use std::io;
use std::path::Path;

const FILE: &str = "mirror.json";

#[derive(Clone, Deserialize)]
pub(super) struct Marker {
    /// The start of the node that wrote the marker.
    pub(super) start: Identity,
    /// Whether that start went on with a single copy.
    pub(super) is_single: bool,
    /// Whether this directory holds a copy.
    pub(super) is_copy: bool,
    /// The number of data disks that got the marker.
    pub(super) disks: usize,
}

impl Marker {
    pub(super) fn read(disk: &(dyn Disk + 'static), node_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&disk.read(&node_dir.join(FILE)).ok()?).ok()
    }

    pub(super) fn version(&self) -> (u64, bool) {
        (self.start.incarnation, self.is_single)
    }
}

pub(super) fn remove_markers(disk: &dyn Disk, node_dir: &Path) -> io::Result<()> {
    let paths = [FILE, "mirror-probe", "mirror-suspect"].map(|name| node_dir.join(name));
    paths.iter().filter(|path| disk.exists(path)).try_for_each(|path| disk.remove_file(path))
}

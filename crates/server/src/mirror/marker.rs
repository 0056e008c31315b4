//! Markers tell which copies of the node directory are current. Every disk has one, so that a copy which missed writes
//! is recognised even if the other copy is gone.

use super::tree::{IDENTITY, LOG};
use crate::identity::Identity;
use anyhow::{Result, ensure};
use ashlar_host::Disk;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

pub(super) const FILE: &str = "mirror.json";

#[derive(Clone, Serialize, Deserialize)]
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
    fn version(&self) -> (u64, bool) {
        (self.start.incarnation, self.is_single)
    }

    pub(super) fn write(
        &self,
        disk: &(dyn Disk + 'static),
        dir: &Path,
        is_copy: bool,
    ) -> io::Result<()> {
        disk.replace_private(
            &dir.join(FILE),
            &serde_json::to_vec(&Self { is_copy, ..self.clone() })?,
        )
    }
}

/// A directory that may hold a copy.
#[derive(Default)]
pub(super) struct Place {
    pub(super) dir: PathBuf,
    pub(super) marker: Option<Marker>,
    pub(super) identity: Option<Identity>,
    has_log: bool,
    is_on_data_disk: bool,
}

impl Place {
    pub(super) fn read(disk: &(dyn Disk + 'static), dir: PathBuf) -> Self {
        let read = |name| disk.read(&dir.join(name)).unwrap_or_default();
        Self {
            marker: serde_json::from_slice(&read(FILE)).ok(),
            identity: serde_json::from_slice(&read(IDENTITY)).ok(),
            has_log: disk.list(&dir.join(LOG)).is_ok_and(|files| !files.is_empty()),
            is_on_data_disk: disk.exists(&dir.with_file_name("ashlar.super")),
            dir,
        }
    }
}

/// The current copies, best first. `places` begins with the configured node directory. Empty if markers have nothing to
/// add to the usual checks of that directory.
pub(super) fn current(places: &[Place]) -> Result<Vec<&Place>> {
    let (home, owner) = (&places[0], |start: &Identity| (start.cluster, start.node));
    // A disk of another node is reported when it is opened.
    let is_ours = |marker: &&Marker| {
        home.identity.as_ref().is_none_or(|own| owner(own) == owner(&marker.start))
    };
    let markers = || places.iter().filter_map(|place| place.marker.as_ref()).filter(is_ours);
    let Some(newest) = markers().max_by_key(|marker| marker.version()) else {
        return Ok(Vec::new());
    };
    ensure!(
        markers().all(|marker| owner(&marker.start) == owner(&newest.start)),
        "the data directories belong to different nodes: list only the disks of one node"
    );
    let is_adopted = home.marker.is_none()
        && home.identity.as_ref().is_some_and(|own| own.incarnation > newest.start.incarnation);
    if is_adopted {
        return Ok(Vec::new());
    }
    let present = places.iter().filter(|place| place.is_on_data_disk).count();
    ensure!(
        2 * present >= newest.disks,
        "only {present} of this node's {} disks are present, so its metadata may be outdated: mount at least half of them",
        newest.disks
    );
    let is_current = |place: &&Place| {
        let marker = place.marker.as_ref().filter(is_ours);
        place.identity.is_some()
            && marker.is_some_and(|marker| marker.is_copy && marker.version() == newest.version())
    };
    let mut copies: Vec<&Place> = places.iter().filter(is_current).collect();
    ensure!(
        !copies.is_empty() || home.identity.is_none(),
        "the metadata in {} is outdated: mount the missing disks, or move that directory away and restore a backup",
        home.dir.display()
    );
    copies.sort_by_key(|place| !place.has_log);
    Ok(copies)
}

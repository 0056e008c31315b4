//! Sorts the files of a node directory into those in the node record, those that are copied, and the rest.

use super::record::{Files, IDENTITY};
use crate::identity::Identity;
use crate::sealed::{EXPOSED_KEYS, PENDING_TLS};
use ashlar_host::Disk;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

pub(super) const FOUNDED: &str = "meta.founded";
pub(super) const ADDED_DISKS: &str = "added-disks.json";
pub(super) const MEMBERS: &str = "members.json";
pub(super) const ROOT_KEY: &str = "root.json";
/// Cluster maps and master keys are written to every disk separately. The identity marks a directory as complete, so it is last.
const RECORDED: [&str; 17] = [
    ADDED_DISKS,
    "address",
    "disks-reached",
    "disks.json",
    EXPOSED_KEYS,
    "formation.json",
    "founding.toml",
    MEMBERS,
    FOUNDED,
    ROOT_KEY,
    "seeds.json",
    "tls/ca.key",
    "tls/ca.pem",
    "tls/node.key",
    "tls/node.pem",
    PENDING_TLS,
    IDENTITY,
];
pub(super) const SNAPSHOTS: &str = "meta/snapshots";
pub(super) const DIRECTORIES: [&str; 3] = ["meta", "meta/wal", SNAPSHOTS];

/// The key of a file in the node record. All paths here are relative to the node directory.
pub(super) fn recorded_name(path: &Path) -> Option<&'static str> {
    RECORDED.into_iter().find(|name| path == Path::new(name))
}

pub(super) fn is_copied_directory(path: &Path) -> bool {
    DIRECTORIES.map(Path::new).contains(&path)
}

/// The key-value store is not copied: it is rebuilt from the log and snapshots.
pub(super) fn is_copied(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match path.parent() {
        Some(parent) if parent == Path::new("meta") => {
            name.starts_with("distrusted-") || name.starts_with("restoring")
        }
        parent => parent.is_some_and(is_copied_directory) && name != "lock",
    }
}

pub(super) fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "snapshot")
}

pub(super) fn is_log_or_snapshot(path: &Path) -> bool {
    is_snapshot(path) || path.extension().is_some_and(|extension| extension == "log")
}

pub(super) fn list_copied(disk: &dyn Disk, node_dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for dir in DIRECTORIES.map(Path::new) {
        match disk.list(&node_dir.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            listed => {
                found.extend(listed?.iter().filter_map(|path| Some(dir.join(path.file_name()?))));
            }
        }
    }
    found.retain(|path| is_copied(path));
    Ok(found)
}

/// The recorded files that are readable in a node directory.
pub(super) fn read(disk: &(dyn Disk + 'static), node_dir: &Path) -> Files {
    let read = |name: &str| {
        Some((name.to_owned(), String::from_utf8(disk.read(&node_dir.join(name)).ok()?).ok()?))
    };
    RECORDED.into_iter().filter_map(read).collect()
}

/// Makes the recorded files of a node directory equal to `files`.
pub(super) fn write(disk: &(dyn Disk + 'static), node_dir: &Path, files: &Files) -> io::Result<()> {
    disk.create_dir_all(&node_dir.join("tls"))?;
    let present = read(disk, node_dir);
    for name in RECORDED.into_iter().filter(|name| present.get(*name) != files.get(*name)) {
        match files.get(name) {
            Some(text) => disk.replace_private(&node_dir.join(name), text.as_bytes())?,
            None => disk.remove_file(&node_dir.join(name))?,
        }
    }
    Ok(())
}

/// Takes over the changes that an operator or an older release has made in the node directory, but not damage.
pub(super) fn merge_edits(recorded: &mut Files, present: Files) {
    for (name, text) in present {
        if recorded.get(&name).is_none_or(|old| *old == text || is_edit(&name, old, &text)) {
            recorded.insert(name, text);
        } else {
            tracing::warn!(
                file = name,
                "a file in the node directory looks damaged; restoring it from the node record"
            );
        }
    }
}

fn is_edit(name: &str, old: &str, new: &str) -> bool {
    if name == IDENTITY {
        let [old, new] = [old, new].map(|text| serde_json::from_str::<Identity>(text).ok());
        return old.zip(new).is_some_and(|(old, new)| {
            (old.cluster, old.node) == (new.cluster, new.node) && new.incarnation > old.incarnation
        });
    }
    let changed =
        old.bytes().zip(new.bytes()).map(|(old, new)| old ^ new).filter(|bits| *bits != 0);
    // People do change one character of a secret.
    let changes: u32 =
        changed.map(|bits| if name == ROOT_KEY { bits.count_ones() } else { 1 }).sum();
    let is_well_formed = match name.rsplit('.').next() {
        _ if name == ROOT_KEY => serde_json::from_str::<crate::identity::RootKey>(new).is_ok(),
        Some("json") => serde_json::from_str::<serde_json::Value>(new).is_ok(),
        Some("toml") => toml::from_str::<crate::config::Founding>(new).is_ok(),
        Some("pem" | "key") => new.contains("-----END "),
        _ => true,
    };
    is_well_formed
        && !new.contains('\0')
        && !old.starts_with(new)
        && (old.len() != new.len() || changes > 1)
}

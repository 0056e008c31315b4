//! Decides which data directories a node opens when it starts.
//!
//! The configuration, the disks added online and the record of the last run may each spell a directory differently. A
//! directory is formatted only if no spelling of it holds a disk or is known to have held one, and if it does not
//! look like an unmounted disk.

use crate::config::layout::{Located, check_not_nested};
use crate::identity::NodeDir;
use crate::member::mounts::Mounts;
use anyhow::{Context, Result};
use ashlar_host::Disk;
use ashlar_types::DiskId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(crate) struct DiskList {
    pub(crate) dirs: Vec<PathBuf>,
    /// The disk that each of `dirs` held before.
    pub(crate) known: BTreeMap<PathBuf, DiskId>,
    real: BTreeSet<PathBuf>,
}

impl DiskList {
    /// Also creates the directories of new disks.
    pub(crate) fn prepare(disk: &dyn Disk, configured: &[PathBuf], dir: &NodeDir) -> Result<Self> {
        let locate = |path: &PathBuf| Located::at(disk, path);
        let known: Vec<_> =
            dir.known_disks()?.iter().map(|(path, id)| (locate(path), *id)).collect();
        let added = dir.added_disks()?;
        let listed: Vec<Located> = configured.iter().chain(&added).map(locate).collect();
        let (mut list, mut new) = (Self::default(), Vec::new());
        let (mounts, at_boot) = (Mounts::read(disk), disk.boot_mount_points());
        let formatted: Vec<&Path> =
            listed.iter().flat_map(|one| &one.formatted).map(|(_, real)| &**real).collect();
        let looks_unmounted = |dir: &Path| {
            !known.is_empty()
                && (mounts.is_outside(&formatted, dir) || mounts.missing(&at_boot, dir).is_some())
        };
        for (at, one) in listed.iter().enumerate() {
            if !list.add_existing(one, &known)
                && !listed[..at].iter().any(|other| other.is_same(one))
            {
                if looks_unmounted(&one.real) {
                    tracing::error!(
                        dir = %one.path.display(),
                        "not formatting a new directory that looks like an unmounted disk: mount it and restart the node, or run `ashlar disk add` to use it as it is"
                    );
                    continue;
                }
                list.add(&one.path, &one.real, None);
                // A directory that was added online and is missing is not mounted.
                new.extend((at < configured.len()).then_some(one));
            }
        }
        new.iter().try_for_each(|one| check_not_nested(disk, one, &listed))?;
        for Located { path, .. } in new {
            disk.create_dir_all(path).with_context(|| {
                format!(
                    "cannot create the data directory {} (it must be writable by this user)",
                    path.display()
                )
            })?;
        }
        Ok(list)
    }

    /// Adds the disks that are or were at a path, and returns whether there are any.
    fn add_existing(&mut self, one: &Located, known: &[(Located, DiskId)]) -> bool {
        for (dir, real) in &one.formatted {
            let before = known.iter().find(|(old, _)| old.real == *real);
            self.add(dir, real, before.map(|(_, id)| *id));
        }
        if !one.formatted.is_empty() {
            return true;
        }
        let lost: Vec<_> = known.iter().filter(|(old, _)| old.is_same(one)).collect();
        for (old, id) in &lost {
            self.add(
                if old.real == one.real { &one.path } else { &old.path },
                &old.real,
                Some(*id),
            );
        }
        !lost.is_empty()
    }

    fn add(&mut self, dir: &Path, real: &Path, known: Option<DiskId>) {
        if self.real.insert(real.to_owned()) {
            self.dirs.push(dir.to_owned());
            self.known.extend(known.map(|id| (dir.to_owned(), id)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;
    use ashlar_host::Host;

    /// The directories that `ashlar server ARGS` opens. Those that must not be formatted end with `!`.
    fn opened(formatted: &str, remembered: &str, args: &str) -> Result<String> {
        let (root, host) = (tempfile::tempdir()?, Host::real());
        let paths = |names: &str| {
            Vec::from_iter(names.split_whitespace().map(|name| root.path().join(name)))
        };
        host.disk.create_dir_all(&root.path().join("a"))?;
        std::os::unix::fs::symlink("a", root.path().join("link"))?;
        for dir in paths(formatted) {
            host.disk.create_dir_all(&dir)?;
            host.disk.replace(&dir.join("ashlar.super"), b"")?;
        }
        let dir = NodeDir::open(&host, &root.path().join("own"))?;
        dir.set_known_disks(&paths(remembered).into_iter().zip((1..).map(DiskId)).collect())?;
        paths(remembered).iter().try_for_each(|path| dir.set_added_disk(path, true))?;
        let config = NodeConfig::on_directories(&*host.disk, &paths(args))?;
        let list = DiskList::prepare(&*host.disk, &config.data.disks, &dir)?;
        let name = |dir: &PathBuf| {
            let mark = if list.known.contains_key(dir) { "!" } else { "" };
            format!("{}{mark}", dir.strip_prefix(&root).unwrap().display())
        };
        Ok(Vec::from_iter(list.dirs.iter().map(name)).join(" "))
    }

    #[tokio::test]
    async fn every_spelling_opens_the_same_disks() {
        for args in ["a", "a/", "a/disk", "a/./disk/", "link", "link/disk", "own/../a"] {
            for layout in ["a", "a/disk", "a a/disk"] {
                for formatted in [layout, ""] {
                    let found = opened(formatted, layout, args).unwrap();
                    let found = found.replace("link", "a").replace("own/../", "").replace("./", "");
                    let mut found = Vec::from_iter(found.split(' '));
                    found.sort_unstable();
                    assert_eq!(
                        found.join(" "),
                        layout.replace(' ', "! ") + "!",
                        "{args}, {formatted:?}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn new_disks_are_neither_nested_nor_listed_twice() {
        assert_eq!(opened("", "", "a b disk").unwrap(), "a/disk b/disk disk/disk");
        assert_eq!(opened("a a/disk", "", "a a/disk").unwrap(), "a a/disk");
        assert_eq!(opened("a a/b", "", "a a/b").unwrap(), "a a/b");
        for (formatted, args, cause) in [
            ("", "a a/disk", "the same disk"),
            ("a", "a link", "the same disk"),
            ("a", "a/b", "nested"),
            ("", "a link/disk/b", "nested"),
        ] {
            let error = opened(formatted, "", args).unwrap_err().to_string();
            assert!(error.contains(cause), "{args}: {error}");
        }
    }
}

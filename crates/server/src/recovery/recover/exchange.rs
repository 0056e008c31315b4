//! A directory that collects the surviving metadata of nodes on separate machines (`docs/formats/backup.md`).

use super::nodes::Node;
use anyhow::{Context, Result, ensure};
use ashlar_host::{Disk, Host, OpenMode};
use ashlar_meta::salvage::Locations;
use ashlar_types::{ClusterMap, NodeId};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const COMPLETE: &str = "complete";
/// Present if a source file could not be read, so that the copy proves nothing about lost writes.
const PARTIAL: &str = "partial";
const RESTORED: &str = "restored";
const CURRENT: &str = "meta-current";
const COPY_BYTES: usize = 1 << 20;

pub(super) struct Exchange {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The nodes whose metadata is here, and that have not started since it was set aside.
    pub(super) contributors: BTreeSet<NodeId>,
}

impl Exchange {
    /// Opens the part for the newest restore generation that `map` or any contributor has seen. Fails if a node other than the
    /// `local` ones has restored from it.
    pub(super) fn open(
        host: &Host,
        dir: &Path,
        map: &ClusterMap,
        local: &BTreeSet<NodeId>,
    ) -> Result<Self> {
        let mut exchange =
            Self { disk: host.disk.clone(), dir: dir.to_owned(), contributors: BTreeSet::new() };
        let (prefix, parts) = (format!("v1-{}-", map.cluster), exchange.list(dir)?);
        let seen =
            parts.iter().filter_map(|part| name(part).strip_prefix(&prefix)?.parse::<u64>().ok());
        let generation = seen.fold(ClusterMap::restorations_at(map.epoch), u64::max);
        exchange.dir.push(format!("{prefix}{generation}"));
        if let Some(holder) = exchange.read_number(&exchange.dir.join(RESTORED))?.map(NodeId) {
            ensure!(
                local.contains(&holder),
                "{holder} has already restored from {}: finish the recovery there and start the cluster, then repeat this command",
                dir.display()
            );
        }
        for part in exchange.list(&exchange.dir)? {
            let id = name(&part).strip_prefix("node-").and_then(|id| id.parse().ok());
            let Some(id) = id.map(NodeId) else { continue };
            let started = map.nodes.get(&id).map_or(0, |node| node.incarnation);
            if exchange.read_number(&part.join(COMPLETE))? >= Some(started) {
                exchange.contributors.insert(id);
            }
        }
        Ok(exchange)
    }

    pub(super) fn add_locations(&self, id: NodeId, locations: &mut Locations) -> Result<()> {
        for dir in self.list(&self.dir_of(id))? {
            if name(&dir).starts_with("meta-") {
                let is_current = name(&dir) == CURRENT && !self.disk.exists(&dir.join(PARTIAL));
                locations.replicas.insert(dir, is_current.then_some(id));
            } else if name(&dir).starts_with("disk-") {
                locations.data.push(dir);
            }
        }
        Ok(())
    }

    /// Copies the node's logs, snapshots, archives and cluster maps, in place of an earlier copy. Copies no keys.
    pub(super) fn copy(&self, id: NodeId, node: &Node) -> Result<()> {
        let to = self.dir_of(id);
        let copy = || {
            self.clear(&to)?;
            for (number, from) in node.survey.meta_dirs.iter().enumerate() {
                let to = if node.current() == Some(from) {
                    to.join(CURRENT)
                } else {
                    to.join(format!("meta-{number}"))
                };
                if !self.copy_dir(from, &to, &["wal", "snapshots", "restoring", "distrusted-"])? {
                    self.disk.replace(&to.join(PARTIAL), b"")?;
                }
            }
            for (number, from) in
                node.directories().iter().filter(|dir| self.disk.exists(dir)).enumerate()
            {
                self.copy_dir(
                    from,
                    &to.join(format!("disk-{number}")),
                    &["archive", "cluster-map-", crate::recovery::hold_copies::FILE],
                )?;
            }
            anyhow::Ok(())
        };
        copy().with_context(|| format!("cannot write {}", to.display()))
    }

    /// `incarnation` is the node's after its metadata was set aside.
    pub(super) fn mark_complete(&self, id: NodeId, incarnation: u64) -> Result<()> {
        self.write_number(&self.dir_of(id).join(COMPLETE), incarnation)
    }

    pub(super) fn mark_restored(&self, holder: NodeId) -> Result<()> {
        self.write_number(&self.dir.join(RESTORED), holder.0)
    }

    fn write_number(&self, path: &Path, number: u64) -> Result<()> {
        let written = self
            .disk
            .create_dir_all(&self.dir)
            .and_then(|()| self.disk.replace(path, number.to_string().as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))
    }

    fn read_number(&self, path: &Path) -> Result<Option<u64>> {
        let read = || anyhow::Ok(String::from_utf8(self.disk.read(path)?)?.parse::<u64>()?);
        self.disk
            .exists(path)
            .then(read)
            .transpose()
            .with_context(|| format!("cannot read {}", path.display()))
    }

    fn dir_of(&self, id: NodeId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    fn list(&self, dir: &Path) -> Result<Vec<PathBuf>> {
        match self.disk.list(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.with_context(|| format!("cannot read {}", dir.display())),
        }
    }

    fn clear(&self, dir: &Path) -> Result<()> {
        if self.disk.exists(&dir.join(COMPLETE)) {
            self.disk.remove_file(&dir.join(COMPLETE))?;
            self.disk.sync_dir(dir)?;
        }
        if self.disk.exists(dir) {
            self.disk.remove_dir_all(dir)?;
        }
        Ok(self.disk.create_dir_all(dir)?)
    }

    /// Copies the entries whose names have one of the prefixes. Returns false if a read failed; a failed write is an error.
    fn copy_dir(&self, from: &Path, to: &Path, prefixes: &[&str]) -> Result<bool> {
        self.disk.create_dir_all(to)?;
        let Some(entries) = readable(from, self.disk.list(from)) else { return Ok(false) };
        let mut is_whole = true;
        for entry in entries
            .iter()
            .filter(|entry| prefixes.iter().any(|prefix| name(entry).starts_with(prefix)))
        {
            let to = to.join(name(entry));
            is_whole &= match self.disk.list(entry) {
                Ok(_) => self.copy_dir(entry, &to, &[""])?,
                Err(_) => self.copy_file(entry, &to)?,
            };
        }
        self.disk.sync_dir(to)?;
        Ok(is_whole)
    }

    fn copy_file(&self, from: &Path, to: &Path) -> Result<bool> {
        let Some(source) = readable(from, self.disk.open(from, OpenMode::Read)) else {
            return Ok(false);
        };
        let (target, mut buffer, mut offset) =
            (self.disk.create_private(to)?, vec![0; COPY_BYTES], 0);
        loop {
            let read = readable(from, source.read_at(&mut buffer, offset));
            let Some(length @ 1..) = read else {
                target.sync_data()?;
                return Ok(read.is_some());
            };
            target.write_at(&buffer[..length], offset)?;
            offset += length as u64;
        }
    }
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn readable<T>(path: &Path, result: std::io::Result<T>) -> Option<T> {
    result
        .inspect_err(
            |error| tracing::warn!(path = %path.display(), %error, "skipping an unreadable file"),
        )
        .ok()
}

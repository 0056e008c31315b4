//! Keeps a second copy of the node directory on a data disk, where Raft has too few nodes to replicate the metadata.
//! See `docs/internals/deployment.md`.

mod disk;
mod marker;
mod settled;
#[cfg(test)]
mod tests;
mod tree;
mod verify;

use crate::config::NodeConfig;
use crate::identity::Identity;
use anyhow::{Context, Result, bail};
use ashlar_admin::Readiness;
use ashlar_host::{Disk, Host, Shutdown};
use disk::{Link, MirroredDisk};
use futures::future::{join, join_all};
use marker::{Marker, Place};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The directory for the marker and the copy on a data disk.
const COPY: &str = "node-copy";
/// With two disks, no third can tell which copy is newer.
const DISKS_MIN: usize = 3;
/// A disk that takes longer to return its marker counts as missing.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Mirror {
    disk: Arc<MirroredDisk>,
    /// The configured node directory.
    home: PathBuf,
    /// The copy that the node runs from.
    source: PathBuf,
    /// The copies that were current at the start.
    previous: Vec<PathBuf>,
    has_markers: bool,
    /// Requested when the source has failed.
    pub(crate) lost_copy: Shutdown,
}

impl Mirror {
    /// Points `config.dir` at a current copy of the node directory, and prepares `host` for [`Mirror::attach`].
    pub(crate) async fn locate(host: &mut Host, config: &mut NodeConfig) -> Result<Self> {
        let places = join_all(places(config).into_iter().map(|dir| {
            let (host, disk) = (&*host, host.disk.clone());
            async move {
                let reading = host.tasks.run_blocking(move || Place::read(&*disk, dir));
                host.clock.timeout(READ_TIMEOUT, reading).await.unwrap_or_default()
            }
        }))
        .await;
        let previous: Vec<PathBuf> =
            marker::current(&places)?.iter().map(|place| place.dir.clone()).collect();
        let (disk, copies) = (host.disk.clone(), previous.clone());
        let source = host.tasks.run_blocking(move || first_healthy(&*disk, &copies)).await?;
        let home = config.dir.clone();
        if let Some(source) = source.filter(|source| *source != home) {
            tracing::warn!(dir = %home.display(), copy = %source.display(), "the node directory is missing, failing or outdated; running from its copy");
            config.name = Some(config.name());
            config.dir = source;
        }
        let disk = Arc::new(MirroredDisk { inner: host.disk.clone(), link: OnceLock::new() });
        host.disk = disk.clone();
        let has_markers = places.iter().any(|place| place.marker.is_some());
        Ok(Self {
            disk,
            home,
            source: config.dir.clone(),
            previous,
            has_markers,
            lost_copy: Shutdown::default(),
        })
    }

    /// Starts mirroring to one of the healthy `disks` if `is_wanted`, and marks all other copies as outdated. Nothing may
    /// write to the node directory meanwhile. Blocks.
    pub(crate) fn attach(&self, start: Identity, disks: &[PathBuf], is_wanted: bool) -> Result<()> {
        if !self.has_markers && (!is_wanted || disks.len() < DISKS_MIN) {
            return Ok(());
        }
        let disk = &*self.disk.inner;
        let mut others = self.candidates(disks);
        let mut marker = Marker {
            start,
            is_single: false,
            is_copy: true,
            disks: if is_wanted { disks.len() } else { 0 },
        };
        let succeeds = |dir: &Path, result: io::Result<()>| {
            result.inspect_err(|error| tracing::warn!(dir = %dir.display(), %error, "cannot mirror the metadata here")).is_ok()
        };
        let mut skipped = BTreeSet::new();
        let mut copy_to = |dir: &PathBuf| {
            skipped = tree::synchronise(disk, &self.source, dir, self.previous.contains(dir))?;
            marker.write(disk, dir, true)
        };
        let target = others.iter().position(|dir| is_wanted && succeeds(dir, copy_to(dir)));
        let target = target.map(|at| others.remove(at));
        marker.is_single = target.is_none();
        if is_wanted && marker.is_single {
            tracing::warn!(
                "no disk can hold the metadata mirror: restart the node when a second disk is healthy"
            );
        }
        marker
            .write(disk, &self.source, true)
            .with_context(|| format!("cannot write to {}", self.source.display()))?;
        others.retain(|dir| succeeds(dir, self.make_witness(dir, &marker)));
        if let Some(target) = target {
            self.disk.link.get_or_init(|| {
                Arc::new(Link {
                    disk: self.disk.inner.clone(),
                    source: self.source.clone(),
                    target,
                    witnesses: others,
                    marker,
                    skipped,
                    failure: OnceLock::new(),
                    is_failure_recorded: false.into(),
                })
            });
        }
        Ok(())
    }

    /// The places other than the source, best mirror first.
    fn candidates(&self, disks: &[PathBuf]) -> Vec<PathBuf> {
        let disk = &*self.disk.inner;
        let mut places: Vec<PathBuf> = disks.iter().map(|dir| dir.join(COPY)).collect();
        // A missing node directory may be on an unmounted disk.
        let is_beside_home = |dir: &Path| dir.parent() == self.home.parent();
        if disk.exists(&self.home.join(marker::FILE)) || disks.iter().any(|dir| is_beside_home(dir))
        {
            places.push(self.home.clone());
        }
        places.retain(|dir| *dir != self.source);
        let device = |dir: &Path| dir.ancestors().find_map(|dir| disk.file_system(dir));
        let is_at_home = |dir: &Path| dir == self.home || dir.parent().is_some_and(is_beside_home);
        places.sort_by_cached_key(|dir| {
            let shares_disk =
                (device(dir) == device(&self.source), is_at_home(dir) && is_at_home(&self.source));
            (shares_disk, *dir != self.home, !self.previous.contains(dir))
        });
        places
    }

    fn make_witness(&self, dir: &Path, marker: &Marker) -> io::Result<()> {
        let disk = &*self.disk.inner;
        disk.create_dir_all(dir)?;
        marker.write(disk, dir, false)?;
        tree::invalidate(disk, dir)?;
        let meta = dir.join("meta");
        if dir != self.home && disk.exists(&meta) { disk.remove_dir_all(&meta) } else { Ok(()) }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.disk.link.get().is_some_and(|link| link.failure.get().is_none())
    }

    /// Whether the node directory has failed and the mirror can take over. Blocks.
    pub(crate) fn can_take_over(&self) -> bool {
        let disk = &*self.disk.inner;
        (self.is_active() && settled::is_suspect(disk, &self.source))
            || (self.disk.link.get().is_some() && probe(disk, &self.source).is_err())
    }

    /// Compares the files that the start skipped, and probes both copies until the source is lost.
    pub(crate) async fn watch(self, host: Host, readiness: Readiness) {
        let Some(link) = self.disk.link.get() else { return };
        join(verify::compare_skipped(&host, link), self.probe_copies(&host, link, &readiness))
            .await;
    }

    /// Notices the loss of either copy. Writes to open files would not: they succeed even if the files are deleted.
    async fn probe_copies(&self, host: &Host, link: &Arc<Link>, readiness: &Readiness) {
        loop {
            host.clock.sleep(PROBE_INTERVAL).await;
            let (mirror, probed) = (self.clone(), link.clone());
            let is_lost = host.tasks.run_blocking(move || {
                // A failure that cannot be recorded now fails the next write.
                drop(probed.repeat(|| probe(&*probed.disk, &probed.target)));
                mirror.can_take_over()
            });
            if is_lost.await {
                return self.lost_copy.request();
            }
            readiness.remark("metadata mirror", link.failure.get().map(|why| format!(
                "{} failed ({why}), so the metadata has one copy: restart the node to mirror it to another disk",
                link.target.display()
            )));
        }
    }
}

/// The copy in which commands find the node's credentials, if the node directory has lost them.
pub(crate) fn substitute(host: &Host, config: &NodeConfig) -> Option<PathBuf> {
    if host.disk.exists(&config.dir.join(tree::IDENTITY)) {
        return None;
    }
    let places = places(config).into_iter().map(|dir| Place::read(&*host.disk, dir));
    // Any disk's copy will do: the command only reads it.
    places
        .filter_map(|place| Some((place.identity?.incarnation, place.dir)))
        .max()
        .map(|(_, dir)| dir)
}

fn places(config: &NodeConfig) -> Vec<PathBuf> {
    std::iter::once(config.dir.clone())
        .chain(config.data.disks.iter().map(|disk| disk.join(COPY)))
        .collect()
}

/// The last copy is not checked: there is no alternative to it.
fn first_healthy(disk: &(dyn Disk + 'static), copies: &[PathBuf]) -> Result<Option<PathBuf>> {
    let Some((last, preferred)) = copies.split_last() else { return Ok(None) };
    // The other copy of a running node must not start as a second one.
    for dir in copies {
        if disk
            .lock(&dir.join("lock"))
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        {
            bail!("{} is in use by another process: stop that one first", dir.display());
        }
    }
    let healthy = preferred
        .iter()
        .find(|dir| probe(disk, dir).and_then(|()| tree::check_readable(disk, dir, last)).is_ok());
    Ok(Some(healthy.unwrap_or(last).clone()))
}

/// Whether a copy is present and writable. A full disk is not a lost one.
fn probe(disk: &(dyn Disk + 'static), dir: &Path) -> io::Result<()> {
    disk.read(&dir.join(tree::IDENTITY))?;
    match disk.replace(&dir.join("mirror-probe"), b"") {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ) =>
        {
            Ok(())
        }
        written => written,
    }
}

//! Copies of the list of holds, in each node directory and on each data disk (`docs/formats/backup.md`).
//!
//! A backup or an archive lacks the holds that were added after it. Restores and recoveries take them from these copies.
//!
//! A restore reads the copies of one machine, so it can miss a hold. The restore's own hold covers that data, and while it exists
//! the other nodes keep the missed hold in their copies.

use crate::identity::NodeDir;
use crate::periodic::next_round;
use anyhow::{Context, Result, bail, ensure};
use ashlar_client::Client;
use ashlar_host::{Disk, Host};
use ashlar_node::DataNode;
use ashlar_types::holds::{Hold, HoldKind, Holds};
use ashlar_types::{ClusterId, Epoch, decode, encode};
use futures::future::join_all;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(crate) const FILE: &str = "ashlar.holds.list";
const FIRST_CHECK_EVERY: Duration = Duration::from_millis(250);
const CHECK_EVERY: Duration = Duration::from_secs(5);
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the copies of one node.
pub(crate) struct HoldCopies {
    host: Host,
    client: Client,
    /// Weak, so that a stopped node does not keep its directory locked.
    dir: Weak<NodeDir>,
    data: Option<Arc<DataNode>>,
    /// Keeps an older list from overwriting a newer one.
    turn: tokio::sync::Mutex<()>,
}

impl HoldCopies {
    pub(crate) fn new(
        host: &Host,
        client: &Client,
        dir: &Arc<NodeDir>,
        data: Option<Arc<DataNode>>,
    ) -> Arc<Self> {
        let (host, client, dir) = (host.clone(), client.clone(), Arc::downgrade(dir));
        Arc::new(Self { host, client, dir, data, turn: tokio::sync::Mutex::default() })
    }

    /// Updates the copies whenever the cluster map changes, as it does for each start and each new disk.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut copied, mut period) = (Epoch(0), FIRST_CHECK_EVERY);
        while next_round(&self.host, period).await {
            let epoch = self.client.map().epoch;
            if epoch > copied {
                period = CHECK_EVERY;
                match Box::pin(self.update()).await {
                    Ok(()) => copied = epoch,
                    Err(error) => tracing::debug!(%error, "cannot copy the list of holds"),
                }
            }
        }
    }

    /// Writes the current holds to every disk that accepts writes.
    pub(crate) async fn update(&self) -> Result<()> {
        self.release_missed(&[]).await
    }

    /// As [`Self::update`], and drops the missed holds with these IDs.
    pub(crate) async fn release_missed(&self, ids: &[u64]) -> Result<()> {
        let _turn = self.turn.lock().await;
        let (mut holds, current) = self.merged().await?;
        holds.release(|hold| ids.contains(&hold.id) && !current.all().contains(hold));
        let writes = self.dirs().into_iter().map(|dir| self.write(dir.join(FILE), &holds));
        join_all(writes)
            .await
            .into_iter()
            .reduce(Result::or)
            .context("the node has no writable disk")?
    }

    /// The holds of backups that this node knows and a restore has missed.
    pub(crate) async fn missed(&self) -> Result<Vec<Hold>> {
        let _turn = self.turn.lock().await;
        let (mut holds, current) = self.merged().await?;
        holds.release(|hold| current.all().contains(hold));
        Ok(holds.all().to_vec())
    }

    /// The cluster's list with and without the missed holds.
    async fn merged(&self) -> Result<(Holds, Holds)> {
        let current = tokio::select! {
            biased;
            () = self.host.shutdown.requested() => bail!("the node is stopping"),
            holds = self.client.holds() => holds?,
        };
        if current.recovery().is_none() {
            return Ok((current.clone(), current));
        }
        let (host, cluster) = (&self.host, self.client.map().cluster);
        ensure!(self.client.map().epoch > Epoch(0), "the node has no cluster map yet");
        let reads = self.dirs().into_iter().map(|dir| {
            let disk = host.disk.clone();
            let reading = host.tasks.run_blocking(move || read_all(&*disk, [&dir], cluster));
            host.clock.timeout(IO_TIMEOUT, reading)
        });
        // In an untracked list, a released hold would look like a missed one.
        let copies = join_all(reads).await.into_iter().flatten().filter(Holds::is_tracked);
        let mut all = copies.fold(current.clone(), |all, copy| copy.merge(&all));
        all.release(|hold| hold.kind == HoldKind::Recovery && !current.all().contains(hold));
        Ok((all, current))
    }

    fn dirs(&self) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(self.dir.upgrade().map(|dir| dir.path("")));
        if let Some(data) = &self.data {
            let stores = data.stores();
            let disks = stores.values().filter(|disk| disk.usage().writable && !disk.is_silent());
            paths.extend(disks.map(|disk| disk.dir().to_owned()));
        }
        paths
    }

    async fn write(&self, path: PathBuf, holds: &Holds) -> Result<()> {
        let (disk, is_unused) = (self.host.disk.clone(), *holds == Holds::default());
        let bytes = bytes_of(self.client.map().cluster, holds);
        let writing = self.host.tasks.run_blocking(move || {
            let is_current = match disk.exists(&path) {
                true => disk.read(&path).is_ok_and(|old| old == bytes),
                false => is_unused,
            };
            if is_current { Ok(()) } else { disk.replace_private(&path, &bytes) }
        });
        Ok(self.host.clock.timeout(IO_TIMEOUT, writing).await??)
    }
}

/// Merges the copies in these directories. Blocks.
pub(crate) fn read_all<'a>(
    disk: &(dyn Disk + 'static),
    dirs: impl IntoIterator<Item = &'a PathBuf>,
    cluster: ClusterId,
) -> Holds {
    let mut all = Holds::default();
    for path in dirs.into_iter().map(|dir| dir.join(FILE)).filter(|path| disk.exists(path)) {
        match read(disk, &path, cluster) {
            Ok(holds) => all = all.merge(&holds),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "ignoring a copy of the list of holds");
            }
        }
    }
    all
}

fn bytes_of(cluster: ClusterId, holds: &Holds) -> Vec<u8> {
    let body = [&cluster.0.to_be_bytes()[..], &encode(holds)].concat();
    [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat()
}

fn read(disk: &(dyn Disk + 'static), path: &Path, cluster: ClusterId) -> Result<Holds> {
    let bytes = disk.read(path)?;
    let (sum, body) = bytes.split_first_chunk().context("the file is truncated")?;
    ensure!(u32::from_le_bytes(*sum) == crc32c::crc32c(body), "the checksum is wrong");
    let list = body.strip_prefix(&cluster.0.to_be_bytes());
    Ok(decode(list.context("the file belongs to another cluster")?)?)
}

//! Metadata backups: saves one from a running cluster, verifies it offline, and restores it to a
//! node.
//!
//! The saving process calls the leaders of all ranges itself. Each leader holds its responses back
//! until all have captured a view, which makes the views consistent (crate `meta`, `capture`). A
//! leader change, split or timeout invalidates the attempt, which is then repeated. The manifest is
//! written last, and a directory without it is not a backup.

pub mod adoption;
mod capture;
pub mod download;
pub mod stream;

use crate::config::NodeConfig;
use crate::identity::NodeDir;
use crate::member::kept_map;
use crate::operator::{Leaders, Member, Overview};
use crate::recovery::hold_copies;
use anyhow::{Context, Result, anyhow, bail, ensure};
use ashlar_host::{Disk, Host};
use ashlar_meta::{RestoreTo, Saved, read_backup, saved_name};
use ashlar_types::{ClusterMap, Epoch, NodeId, RangeId, RangeReplicas, Role};
use ashlar_wire::proto::cut_part::Part;
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::{CutPart, CutStep};
use capture::Capture;
use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Streaming;

/// The version of the manifest that this binary writes.
const FORMAT: u32 = 1;
pub(crate) const MANIFEST: &str = "manifest.json";
/// The most retries. A leader change, a split or a busy disk can invalidate an attempt.
const TRIES_MAX: u32 = 20;
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// How long an attempt waits for a merge to complete.
const MERGE_PATIENCE: Duration = Duration::from_secs(10);
/// The timeout of a step, somewhat longer than the leader's own.
const STEP_PATIENCE: Duration = Duration::from_secs(6);
/// A running node accepts a connection within this time.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
/// The most files that are written concurrently.
const FILES_AT_ONCE: usize = 4;

/// The description of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// The release that saved it.
    pub release: String,
    /// The cluster's id.
    pub cluster: String,
    /// When it was saved, in milliseconds since 1970, by the clock of the saving process.
    pub saved_ms: u64,
    /// The epoch of the cluster map.
    pub map_epoch: u64,
    /// The root, then the others in the order of keys.
    pub ranges: Vec<SavedFile>,
}

/// The file of a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFile {
    /// The range's number; 0: the root.
    pub range: u64,
    /// Its epoch.
    pub epoch: u64,
    /// The last entry that it holds.
    pub applied: u64,
    /// How many rows.
    pub rows: u64,
    /// Its length.
    pub bytes: u64,
    /// The sum over its rows, in hexadecimal digits.
    pub hash: String,
}

/// The stored form of the manifest, with its checksum.
#[derive(Serialize, Deserialize)]
struct Sealed {
    /// CRC32C of the manifest as compact JSON.
    crc32c: u32,
    manifest: Manifest,
}

impl Manifest {
    fn of(saved: &Saved, saved_ms: u64) -> Self {
        let file = |one: &ashlar_meta::SavedRange| SavedFile {
            range: one.range.id.0,
            epoch: one.range.epoch.0,
            applied: one.applied,
            rows: one.rows,
            bytes: one.bytes,
            hash: format!("{:032x}", one.hash),
        };
        Self {
            format: FORMAT,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: saved.cluster.to_string(),
            saved_ms,
            map_epoch: saved.map_epoch.0,
            ranges: saved.ranges.iter().map(file).collect(),
        }
    }

    fn sum(&self) -> Result<u32> {
        Ok(crc32c::crc32c(&serde_json::to_vec(self)?))
    }

    fn write(&self, disk: &(dyn Disk + 'static), dir: &Path) -> Result<()> {
        let sealed = Sealed { crc32c: self.sum()?, manifest: self.clone() };
        disk.replace_private(&dir.join(MANIFEST), &serde_json::to_vec_pretty(&sealed)?)?;
        Ok(())
    }

    pub(crate) fn read(disk: &(dyn Disk + 'static), dir: &Path) -> Result<Self> {
        let path = dir.join(MANIFEST);
        ensure!(
            disk.exists(&path),
            "{} has no {MANIFEST}: it is not a backup, or the backup was not finished",
            dir.display()
        );
        let bytes = disk.read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let damaged = || format!("{} is damaged", path.display());
        let json: serde_json::Value = serde_json::from_slice(&bytes).with_context(damaged)?;
        let format = json.pointer("/manifest/format").and_then(serde_json::Value::as_u64);
        if let Some(newer) = format.filter(|&format| format > u64::from(FORMAT)) {
            bail!(
                "{} has format {newer}, but this binary supports up to {FORMAT}: upgrade it",
                path.display()
            );
        }
        let Sealed { crc32c, manifest } = serde_json::from_value(json).with_context(damaged)?;
        ensure!(manifest.sum()? == crc32c, damaged());
        Ok(manifest)
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|file| file.bytes).sum()
    }
}

/// Runs `saving`, and retains all data that is deleted from its start on, so that the whole backup
/// stays restorable. On success, releases the data retained for the previous backup.
pub async fn keep_deleted<T>(
    member: &Member,
    saving: impl Future<Output = Result<T>>,
) -> Result<T> {
    let since =
        member.keep_garbage(None).await.context("cannot enable retention of deleted data")?;
    let saved = saving.await.context(
        "the backup failed; deleted data is retained until the next backup with --keep-deleted, or until you release its hold by name",
    )?;
    member.keep_garbage(Some(since)).await.context(
        "the backup is complete, but the data retained for the previous one was not released: save again",
    )?;
    Ok(saved)
}

/// Saves a consistent backup of the metadata of a member's cluster in a new directory.
pub async fn save(host: &Host, member: &Member, dir: &Path) -> Result<Manifest> {
    let disk = &*host.disk;
    let at = || format!("cannot write the directory {}", dir.display());
    create_empty(disk, dir)?;
    let mut tries = 0;
    loop {
        let saved_ms = host.clock.wall_ms();
        match save_once(host, member, dir).await {
            Ok(saved) => {
                let manifest = Manifest::of(&saved, saved_ms);
                manifest.write(disk, dir).with_context(at)?;
                return Ok(manifest);
            }
            Err(why) if tries < TRIES_MAX => {
                tracing::info!(why = format!("{why:#}"), "backup attempt failed; retrying");
                tries += 1;
                host.clock.sleep(TRY_AGAIN_AFTER).await;
            }
            Err(why) => {
                return Err(why.context("cannot save all metadata ranges at one consistent point"));
            }
        }
    }
}

fn create_empty(disk: &(dyn Disk + 'static), dir: &Path) -> Result<()> {
    let at = || format!("cannot write the directory {}", dir.display());
    let is_empty = !disk.exists(dir) || disk.list(dir).with_context(at)?.is_empty();
    ensure!(is_empty, "{} is not empty: specify a new directory", dir.display());
    disk.create_dir_all(dir).with_context(at)
}

async fn save_once(host: &Host, member: &Member, dir: &Path) -> Result<Saved> {
    let overview = member.overview().await?;
    let (ranges, leaders) = settled_ranges(host, member).await?;
    // A failed attempt may have left the file of a range that has since been merged.
    host.disk.list(dir)?.iter().try_for_each(|left| host.disk.remove_file(left))?;
    let mut leading: BTreeSet<NodeId> = leaders.values().copied().collect();
    // The member may not have heard from a leader that is reachable from here.
    for one in &ranges {
        if !leaders.contains_key(&one.range.id) {
            leading.extend(whom_to_ask(one, None));
        }
    }
    let leading = leading.iter().filter_map(|node| overview.map.nodes.get(node)).collect();
    match Capture::open(host, member, leading).await? {
        Some(capture) => Box::pin(capture.save(host, member, dir)).await?,
        None => save_by_range(host, member, &overview, &ranges, &leaders, dir).await?,
    }
    host.disk.sync_dir(dir)?;
    check_files(host, dir).await
}

/// The protocol of older releases. Every range must confirm its leader within one hold.
async fn save_by_range(
    host: &Host,
    member: &Member,
    overview: &Overview,
    ranges: &[RangeReplicas],
    leaders: &Leaders,
    dir: &Path,
) -> Result<()> {
    let taken = ranges.iter().map(|range| {
        let asked = whom_to_ask(range, leaders.get(&range.range.id).copied());
        Saver::hold(host, member, overview, range, asked)
    });
    // If one leader fails, dropping the others releases their responses.
    let mut savers = try_join_all(taken).await?;
    let kept = join_all(savers.iter_mut().map(|saver| saver.confirm(host))).await;
    kept.into_iter().collect::<Result<()>>()?;
    let files = savers.into_iter().map(|saver| saver.write(host, dir));
    let mut files = futures::stream::iter(files).buffer_unordered(FILES_AT_ONCE);
    while let Some(written) = files.next().await {
        written?;
    }
    Ok(())
}

/// The ranges and their leaders, once every key has a range. During a merge, some keys briefly have
/// none.
async fn settled_ranges(host: &Host, member: &Member) -> Result<(Vec<RangeReplicas>, Leaders)> {
    let began = host.clock.now();
    loop {
        let (directory, leaders) = member.replicas_and_leaders().await?;
        let ended = directory.ranges.iter().find(|range| range.has_ended());
        let Some(ended) = ended.map(|ended| ended.range.id) else {
            return Ok((directory.ranges, leaders));
        };
        let is_late = host.clock.now() - began > MERGE_PATIENCE;
        ensure!(!is_late, "{ended} is still being merged");
        host.clock.sleep(TRY_AGAIN_AFTER).await;
    }
}

/// The nodes to try, leader first: all other ranges hold their responses until this one's leader is
/// found, and an offline node costs a timeout.
fn whom_to_ask(range: &RangeReplicas, leader: Option<NodeId>) -> VecDeque<NodeId> {
    leader.into_iter().chain(range.wanted()).chain(range.range.voters.iter().copied()).collect()
}

async fn check_files(host: &Host, dir: &Path) -> Result<Saved> {
    let (disk, dir) = (host.disk.clone(), dir.to_owned());
    Ok(host.tasks.run_blocking(move || read_backup(&*disk, &dir)).await?)
}

/// A range leader that takes part in an attempt.
struct Saver {
    range: RangeId,
    steps: mpsc::Sender<CutStep>,
    parts: Streaming<CutPart>,
}

impl Saver {
    /// Finds the leader of a range, and makes it hold its responses back.
    async fn hold(
        host: &Host,
        member: &Member,
        overview: &Overview,
        range: &RangeReplicas,
        mut next: VecDeque<NodeId>,
    ) -> Result<Self> {
        let (id, epoch) = (range.range.id, range.range.epoch);
        let (mut asked, mut why) = (Vec::new(), anyhow!("no replica has a known address"));
        while let Some(node) = next.pop_front() {
            if asked.contains(&node) {
                continue;
            }
            asked.push(node);
            let Some(known) = overview.map.nodes.get(&node) else { continue };
            let opened = Self::open(member, &known.address, id);
            match host.clock.timeout(STEP_PATIENCE, opened).await {
                Ok(Ok((saver, Part::Held(found)))) if found == epoch.0 => return Ok(saver),
                Ok(Ok((_, Part::Held(_)))) => bail!("{id} has just split"),
                Ok(Ok((_, Part::Leader(leader)))) => next.push_front(NodeId(leader)),
                Ok(Ok(_)) => why = anyhow!("unexpected response from {node}"),
                Ok(Err(error)) => why = error.context(node),
                Err(_) => why = anyhow!("{node} did not respond"),
            }
        }
        Err(why.context(format!("{id} has no reachable leader")))
    }

    async fn open(member: &Member, address: &str, range: RangeId) -> Result<(Self, Part)> {
        let (steps, told) = mpsc::channel(2);
        let step = |mut told: mpsc::Receiver<CutStep>| async move {
            told.recv().await.map(|step| (step, told))
        };
        steps.send(CutStep { range: range.0, file_waits: false }).await?;
        let mut leader = MetadataClient::new(member.link().to(address));
        let parts = leader.cut(futures::stream::unfold(told, step)).await;
        let parts = parts.map_err(|status| anyhow!("{}", status.message()))?.into_inner();
        let mut saver = Self { range, steps, parts };
        let part = saver.next().await?.context("the node closed the stream without a response")?;
        Ok((saver, part))
    }

    async fn next(&mut self) -> Result<Option<Part>> {
        let part = self.parts.message().await.map_err(|status| anyhow!("{}", status.message()))?;
        Ok(part.and_then(|part| part.part))
    }

    /// Once all ranges have captured a view, checks that this one's is still valid.
    async fn confirm(&mut self, host: &Host) -> Result<()> {
        let range = self.range;
        let step = CutStep { range: range.0, file_waits: true };
        self.steps.send(step).await.context("lost the connection to the leader")?;
        match host.clock.timeout(STEP_PATIENCE, self.next()).await {
            Ok(Ok(Some(Part::Kept(true)))) => Ok(()),
            Ok(Ok(_)) => bail!("{range} changed before all ranges were captured"),
            Ok(Err(error)) => Err(error.context(range)),
            Err(_) => bail!("the leader of {range} did not respond"),
        }
    }

    /// Receives the range's file.
    async fn write(mut self, host: &Host, dir: &Path) -> Result<()> {
        // The file contains the bodies of small objects, and the operator may put it anywhere.
        let file = host.disk.create_private(&dir.join(saved_name(self.range)))?;
        let step = CutStep { range: self.range.0, file_waits: false };
        // A leader of an earlier release has already sent the file, and may have closed the stream.
        let _sent = self.steps.send(step).await;
        let mut at = 0;
        while let Some(part) = self.next().await? {
            let Part::File(bytes) = part else { bail!("unexpected response for {}", self.range) };
            file.write_at(&bytes, at)?;
            at += bytes.len() as u64;
        }
        Ok(file.sync_data()?)
    }
}

/// Reads and verifies a whole backup, and returns its manifest. Needs no cluster.
pub async fn verify(host: &Host, dir: &Path) -> Result<Manifest> {
    let manifest = Manifest::read(&*host.disk, dir)?;
    let found = Manifest::of(&check_files(host, dir).await?, manifest.saved_ms);
    let differs = manifest.ranges.iter().zip(&found.ranges).find(|(said, found)| said != found);
    if let Some((said, _)) = differs {
        bail!(
            "{} is not the file that the manifest lists: use another copy of the backup",
            saved_name(RangeId(said.range))
        );
    }
    let is_same = (&manifest.cluster, manifest.map_epoch, manifest.ranges.len())
        == (&found.cluster, found.map_epoch, found.ranges.len());
    ensure!(is_same, "{} is not the manifest of these files", dir.join(MANIFEST).display());
    Ok(manifest)
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The node.
    pub node: NodeId,
    /// The backup.
    pub saved: Manifest,
    /// The epoch of the cluster map that was used in place of the backup's older one, if there was
    /// such a map.
    pub newer: Option<Epoch>,
}

/// Restores a backup to a stopped node that has no metadata. `place` is the node's configuration
/// file or first directory. `map` is a copy of the cluster map to use instead of the node's newest
/// one.
pub async fn restore(
    host: &Host,
    dir: &Path,
    place: &Path,
    map: Option<&Path>,
) -> Result<Restored> {
    restore_to(host, dir, &NodeConfig::at(host, place)?, map).await
}

/// The same for a node whose configuration is known.
pub async fn restore_to(
    host: &Host,
    dir: &Path,
    config: &NodeConfig,
    map: Option<&Path>,
) -> Result<Restored> {
    ensure!(config.has(Role::Meta), "this node lacks the role meta: restore on a metadata node");
    let manifest = verify(host, dir).await?;
    let recreated = Box::pin(recreate_node_directory(host, config)).await?;
    let home = recreated.as_ref().unwrap_or(&config.dir);
    // The lock refuses a running node.
    let node = NodeDir::open(host, home)?;
    nobody_answers(host, &node.members()?).await?;
    let identity = node.identity()?.with_context(|| {
        format!("{} has no identity.json: run `ashlar backup adopt` first", config.dir.display())
    })?;
    let newest = kept_map::newest(host, config, identity.cluster).await;
    let reached = newest.as_ref().map_or(Epoch(0), |newest| newest.epoch);
    let kept = match map {
        Some(copy) => Some(kept_map::read(&*host.disk, copy)?),
        None => newest,
    };
    let is_good = |kept: &ClusterMap| {
        kept.cluster == identity.cluster && (map.is_none() || kept.epoch.0 >= manifest.map_epoch)
    };
    ensure!(
        kept.as_ref().is_none_or(is_good),
        "the cluster map belongs to another cluster or is older than the backup: omit --map"
    );
    let newer = kept.as_ref().map(|kept| kept.epoch);
    let newer = newer.filter(|epoch| epoch.0 > manifest.map_epoch);
    let to = RestoreTo {
        node: identity.node(),
        cluster: identity.cluster,
        dir: home.join("meta"),
        wal_file_bytes: config.meta.wal_file_bytes,
        kept,
        reached,
    };
    let dirs = config.data.disks.iter().chain([&config.dir]);
    let holds = hold_copies::read_all(&*host.disk, dirs, identity.cluster);
    ashlar_meta::restore_with_holds(host, dir, &to, holds).await?;
    if recreated.is_none() {
        crate::copies::declare_current(host, config).await?;
    }
    Ok(Restored { node: identity.node(), saved: manifest, newer })
}

/// Recreates the node directory from the disks' records if the configured one is gone, as it is once its disk is replaced.
async fn recreate_node_directory(host: &Host, config: &NodeConfig) -> Result<Option<PathBuf>> {
    ensure!(
        !config.dir.ends_with("node-copy"),
        "{} is a metadata copy: use the configuration or the directories that the node starts with",
        config.dir.display()
    );
    if host.disk.exists(&config.dir.join("identity.json")) {
        return Ok(None);
    }
    let survey = crate::copies::survey(host, config).await?;
    let Some(identity) = survey.identity else { return Ok(None) };
    if let Some(map) = kept_map::newest(host, config, identity.cluster).await {
        nobody_answers(host, &crate::member::address_book::addresses_of(&map)).await?;
    }
    let is_in_use = |dir: &Path| dir.ends_with("meta") && host.disk.exists(dir);
    if let Some(dir) = survey.meta_dirs.iter().find(|dir| is_in_use(dir)) {
        bail!("{} still holds metadata: move it away first", dir.display());
    }
    crate::copies::reset(host, config).await.map(Some)
}

/// Fails if any member accepts a connection. Neither a restore nor an adoption may run beside the
/// nodes that it replaces.
pub(crate) async fn nobody_answers(host: &Host, members: &BTreeMap<NodeId, String>) -> Result<()> {
    let asked = members.iter().map(|(id, address)| async move {
        let connected = host.clock.timeout(CONNECT_PATIENCE, host.network.connect(address)).await;
        matches!(connected, Ok(Ok(_))).then_some((id, address))
    });
    if let Some((id, address)) = join_all(asked).await.into_iter().flatten().next() {
        bail!("{id} is still running at {address}: stop all nodes first");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::SimDisk;
    use std::sync::Arc;

    /// As `docs/formats/backup.md` says.
    const FORMAT_1: &str = r#"{
  "crc32c": 3957576376,
  "manifest": {
    "format": 1,
    "release": "0.1.0",
    "cluster": "0000000000000000000000000000004d",
    "saved_ms": 5,
    "map_epoch": 6,
    "ranges": [
      {
        "range": 0,
        "epoch": 0,
        "applied": 7,
        "rows": 8,
        "bytes": 9,
        "hash": "0000000000000000000000000000000a"
      }
    ]
  }
}"#;

    fn manifest() -> Manifest {
        let hash = format!("{:032x}", 10);
        let root = SavedFile { range: 0, epoch: 0, applied: 7, rows: 8, bytes: 9, hash };
        Manifest {
            format: FORMAT,
            release: "0.1.0".to_owned(),
            cluster: format!("{:032x}", 0x4d),
            saved_ms: 5,
            map_epoch: 6,
            ranges: vec![root],
        }
    }

    #[test]
    fn l1_who_leads_is_asked_before_who_may_be_away() {
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let range = ashlar_types::RangeDescriptor::root(voters);
        let range = RangeReplicas { range, moving: None };
        assert_eq!(whom_to_ask(&range, Some(NodeId(3))).front(), Some(&NodeId(3)));
        assert_eq!(whom_to_ask(&range, None).front(), Some(&NodeId(1)));
    }

    #[test]
    fn format_1_is_these_bytes_and_a_changed_or_later_one_is_refused() {
        let (disk, dir) = (Arc::new(SimDisk::new()) as Arc<dyn Disk>, Path::new("/backup"));
        disk.create_dir_all(dir).expect("made");
        let unfinished = Manifest::read(&*disk, dir).expect_err("there is none yet").to_string();
        assert!(unfinished.contains("was not finished"), "{unfinished}");
        manifest().write(&*disk, dir).expect("written");
        let path = dir.join(MANIFEST);
        assert_eq!(disk.read(&path).expect("there"), FORMAT_1.as_bytes());
        assert_eq!(Manifest::read(&*disk, dir).expect("whole"), manifest());
        let told = |from: &str, to: &str| {
            disk.replace(&path, FORMAT_1.replace(from, to).as_bytes()).expect("written");
            Manifest::read(&*disk, dir).expect_err("not what was written").to_string()
        };
        assert!(told("\"rows\": 8", "\"rows\": 9").contains("is damaged"));
        assert!(told("\"format\": 1", "\"format\": 2").contains("upgrade it"));
    }
}

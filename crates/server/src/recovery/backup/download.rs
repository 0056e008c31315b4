//! Downloads a backup through the admin API, whose responses are JSON of bounded size. The node
//! saves the backup in its own directory, serves the files in chunks, and then removes them.

use crate::operator::Member;
use crate::recovery::backup::{MANIFEST, Manifest, create_empty, save, verify};
use anyhow::{Context, Result, bail, ensure};
use ashlar_api::ApiClient;
use ashlar_api::metadata::{
    END_DOWNLOAD, EndDownload, READ_DOWNLOAD, ReadDownload, START_DOWNLOAD, SnapshotChunk,
    SnapshotDownload, StartDownload,
};
use ashlar_host::{Host, OpenMode};
use ashlar_meta::saved_name;
use ashlar_types::{RangeId, RootAnswer, decode, encode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::path::{Path, PathBuf};

const CHUNK_BYTES: u64 = 4 << 20;
/// The file that records from which point deleted data is retained for the backup.
const RETAINED: &str = "retained";

/// Saves the cluster's metadata in a new local directory, and verifies it.
pub async fn fetch(
    host: &Host,
    api: &ApiClient,
    dir: &Path,
    keep_deleted: bool,
) -> Result<Manifest> {
    create_empty(&*host.disk, dir)?;
    let download = api.call(&START_DOWNLOAD, &StartDownload { keep_deleted }).await?;
    let fetched = fetch_files(host, api, dir, &download).await;
    let end = EndDownload { id: download.id, is_stored: fetched.is_ok() };
    let ended = api.call(&END_DOWNLOAD, &end).await;
    let manifest = fetched?;
    ended.context("the backup is complete, but the node did not clean up after it: save again")?;
    Ok(manifest)
}

async fn fetch_files(
    host: &Host,
    api: &ApiClient,
    dir: &Path,
    download: &SnapshotDownload,
) -> Result<Manifest> {
    for name in &download.files {
        let path = file_in(dir, name)?;
        let cannot_write = || format!("cannot write {}", path.display());
        let file = host.disk.create_private(&path).with_context(cannot_write)?;
        let mut request = ReadDownload { id: download.id.clone(), file: name.clone(), offset: 0 };
        loop {
            let bytes = STANDARD.decode(api.call(&READ_DOWNLOAD, &request).await?.data)?;
            if bytes.is_empty() {
                break;
            }
            file.write_at(&bytes, request.offset).with_context(cannot_write)?;
            request.offset += bytes.len() as u64;
        }
        file.sync_data().with_context(cannot_write)?;
    }
    host.disk.sync_dir(dir)?;
    verify(host, dir).await
}

/// The name comes from the other side, and must not lead out of the directory.
fn file_in(dir: &Path, name: &str) -> Result<PathBuf> {
    let range = name.strip_prefix("range-").and_then(|rest| rest.strip_suffix(".snapshot"));
    let is_known = name == MANIFEST || range.is_some_and(|id| id.parse::<u64>().is_ok());
    ensure!(is_known, "'{name}' is not a file of a backup");
    Ok(dir.join(name))
}

/// The node's side of a download. It holds one backup at a time.
pub(crate) struct Staging {
    host: Host,
    dir: PathBuf,
}

impl Staging {
    pub(crate) fn new(host: &Host, node_dir: &Path) -> Self {
        Self { host: host.clone(), dir: node_dir.join("download") }
    }

    /// Replaces any earlier download, which may have been abandoned.
    pub(crate) async fn start(
        &self,
        member: &Member,
        keep_deleted: bool,
    ) -> Result<SnapshotDownload> {
        let _lock = self.lock()?;
        self.clear().await?;
        let id = format!("{:032x}", self.host.random.next_u128());
        let saved = self.save(member, &self.dir.join(&id), keep_deleted).await;
        if saved.is_err() {
            self.clear().await?;
        }
        let ranges = saved?.ranges.into_iter().map(|file| saved_name(RangeId(file.range)));
        Ok(SnapshotDownload { id, files: ranges.chain([MANIFEST.to_owned()]).collect() })
    }

    async fn save(&self, member: &Member, dir: &Path, keep_deleted: bool) -> Result<Manifest> {
        let since = if keep_deleted { Some(member.keep_garbage(None).await?) } else { None };
        let manifest = Box::pin(save(&self.host, member, dir)).await?;
        if let Some(since) = since {
            let retained = encode(&RootAnswer::KeptGarbage(since));
            self.host.disk.replace_private(&dir.join(RETAINED), &retained)?;
        }
        Ok(manifest)
    }

    pub(crate) async fn read(&self, request: ReadDownload) -> Result<SnapshotChunk> {
        let path = file_in(&self.find(&request.id)?, &request.file)?;
        let disk = self.host.disk.clone();
        let read = move || {
            let file = disk.open(&path, OpenMode::Read).context("cannot open the backup file")?;
            let length = file.len()?.saturating_sub(request.offset).min(CHUNK_BYTES);
            let mut bytes = vec![0; usize::try_from(length)?];
            let count = if length == 0 { 0 } else { file.read_at(&mut bytes, request.offset)? };
            Ok(SnapshotChunk { data: STANDARD.encode(&bytes[..count]) })
        };
        self.host.tasks.run_blocking(read).await
    }

    /// Data retained for the previous backup is released only once the client has stored this one.
    pub(crate) async fn end(&self, member: &Member, request: EndDownload) -> Result<()> {
        let _lock = self.lock()?;
        let retained = self.find(&request.id)?.join(RETAINED);
        if request.is_stored && self.host.disk.exists(&retained) {
            let RootAnswer::KeptGarbage(since) = decode(&self.host.disk.read(&retained)?)? else {
                bail!("{} is damaged", retained.display());
            };
            member.keep_garbage(Some(since)).await?;
        }
        self.clear().await
    }

    fn find(&self, id: &str) -> Result<PathBuf> {
        let dir = u128::from_str_radix(id, 16).ok().map(|id| self.dir.join(format!("{id:032x}")));
        dir.filter(|dir| self.host.disk.exists(dir)).context(
            "this node has no such download; use one node throughout, and one download at a time",
        )
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>> {
        let lock = self.host.disk.lock(&self.dir.with_extension("lock"));
        lock.context("cannot lock the download directory (another backup may be in progress)")
    }

    async fn clear(&self) -> Result<()> {
        let (disk, dir) = (self.host.disk.clone(), self.dir.clone());
        let clear = move || if disk.exists(&dir) { disk.remove_dir_all(&dir) } else { Ok(()) };
        let cleared = self.host.tasks.run_blocking(clear).await;
        cleared.with_context(|| format!("cannot remove {}", self.dir.display()))
    }
}

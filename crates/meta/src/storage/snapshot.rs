//! Snapshot files: the state of one range at one log id (`docs/formats/snapshot.md`).
//!
//! The key-value store may be lost, so the log is purged only up to a snapshot that has been read
//! back and verified (R8). A file is written under a temporary name, synced, verified and renamed,
//! and then the directory is synced. A crash leaves the old file or the new one. `replica::machine`
//! supplies and installs the rows.

use crate::codec::{BadBytes, read_stored_membership, stored_membership_bytes};
use crate::identity::boots::Boot;
use crate::raft::{LogId, Snapshot, SnapshotMeta, StoredMembership, log_id};
use ashlar_catalog::RowSum;
use ashlar_host::{Disk, File, Monotonic, OpenMode};
use ashlar_types::{RangeDescriptor, RangeId, bug};
use bytes::Bytes;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use xxhash_rust::xxh3::Xxh3;

const MAGIC: [u8; 8] = *b"ashlsnap";
const FORMAT: u16 = 1;
/// The fixed part of the header, before the membership.
const HEADER_BYTES: usize = 41;
const TRAILER_BYTES: usize = 32;
const CHUNK_HEAD_BYTES: usize = 8;
/// A chunk is closed at this size: large enough to amortise its framing, and small enough to
/// buffer.
const CHUNK_BYTES: usize = 256 * 1024;
/// Far above any row's size, so a greater length is corrupt.
const CHUNK_BYTES_MAX: u32 = 16 << 20;
/// The limit on concurrent builds per node. A thousand equally busy ranges can become due together,
/// which would double the disk usage and occupy every blocking thread.
pub(crate) const WRITTEN_AT_ONCE: usize = 2;
/// The limit on concurrent installations. A node that was offline may receive a snapshot for every
/// range.
pub(crate) const INSTALLED_AT_ONCE: usize = 4;
/// A snapshot must leave free space equal to its own size, up to this limit, the size of a WAL
/// file. The node fails if the log or the store runs out of space, and would fail again on the same
/// snapshot after a restart.
const LEFT_BYTES_MAX: u64 = 128 << 20;
/// Smaller files skip the free-space check.
const CHECKED_FROM_BYTES: u64 = 1 << 20;
/// Files up to this size are verified during startup, which costs little more than opening them.
const VERIFIED_AT_START_BYTES_MAX: u64 = 1 << 20;

/// Why a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot {0} is damaged ({1})")]
    Damaged(PathBuf, String),
    #[error(
        "the snapshot {0} has format {1}, but this release supports {FORMAT}: upgrade this binary"
    )]
    Newer(PathBuf, u16),
    #[error("the snapshot {0} belongs to range {1}")]
    Foreign(PathBuf, u64),
    #[error("the snapshot {0} could not be read or written: {1}")]
    Disk(PathBuf, io::Error),
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        Self::other(error)
    }
}

/// The header fields of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) range: u64,
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

/// The row count, and an order-independent sum of the row hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sums {
    pub(crate) rows: u64,
    pub(crate) hash: u128,
}

impl Sums {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = Xxh3::new();
        hasher.update(&(key.len() as u64).to_le_bytes());
        hasher.update(key);
        hasher.update(value);
        self.rows += 1;
        self.hash = self.hash.wrapping_add(hasher.digest128());
    }
}

/// openraft's snapshot data: the file, or `None` if only its log id is needed.
pub(crate) type Carried = Option<Arc<SnapshotFile>>;

/// An open file with a valid header.
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
    pub(crate) length: u64,
    pub(crate) contents: Contents,
    /// Whether this process has read all of it. If not, `sums`, `descriptor`, `has_joined` and `is_right` are placeholders.
    pub(crate) is_verified: bool,
    /// Set when the verification of an unverified file fails.
    pub(crate) has_failed: AtomicBool,
    pub(crate) sums: Sums,
    /// The range's descriptor in the snapshot. `None` for the root.
    pub(crate) descriptor: Option<RangeDescriptor>,
    /// Whether the range has absorbed another, and so may exceed a replica's initial interval.
    pub(crate) has_joined: bool,
    /// Whether the rows match the state hash stored among them.
    pub(crate) is_right: bool,
    /// Where the first chunk begins.
    body: u64,
    /// Set while the file still has its temporary name from the transfer.
    received: Option<ReceivedName>,
}

/// The temporary name of a received file. Names are unique, so an installation that outlives its
/// sender can publish only its own file. An unpublished file is deleted on drop.
struct ReceivedName {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for ReceivedName {
    fn drop(&mut self) {
        if self.disk.exists(&self.path) {
            remove_useless(&*self.disk, &self.path);
        }
    }
}

/// A file being received from a leader.
pub(crate) struct Incoming {
    pub(crate) file: Arc<dyn File>,
    name: ReceivedName,
}

/// Identifies a snapshot transfer. A boot has only one file per log id, so a matching transfer can
/// be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) from: u64,
    pub(crate) boot: Boot,
    pub(crate) last: Option<LogId>,
    pub(crate) length: u64,
}

/// A partly received snapshot, kept for a while so that its sender can resume.
pub(crate) struct Arriving {
    pub(crate) sent: Sent,
    pub(crate) incoming: Incoming,
    /// The number of bytes written.
    pub(crate) at: u64,
    /// When data last arrived, or the sender last reconnected.
    pub(crate) heard: Monotonic,
}

impl std::fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SnapshotFile({}, {} bytes)", self.path.display(), self.length)
    }
}

impl SnapshotFile {
    /// Converts the file to openraft's snapshot type.
    pub(crate) fn to_library(self: &Arc<Self>) -> Snapshot<Carried> {
        let Contents { last, membership, .. } = self.contents.clone();
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
        Snapshot { meta, snapshot: Some(self.clone()) }
    }

    /// Opens a file and verifies all of it.
    pub(crate) fn open(disk: &dyn Disk, path: &Path, range: u64) -> Result<Self, SnapshotError> {
        Self::open_header(disk, path, range)?.verify()
    }

    pub(crate) fn open_header(
        disk: &dyn Disk,
        path: &Path,
        range: u64,
    ) -> Result<Self, SnapshotError> {
        let at = |error| SnapshotError::Disk(path.to_owned(), error);
        let file = disk.open(path, OpenMode::Read).map_err(at)?;
        let length = file.len().map_err(at)?;
        let (contents, body) = read_header(&*file, path)?;
        if contents.range != range {
            return Err(SnapshotError::Foreign(path.to_owned(), contents.range));
        }
        Ok(Self {
            path: path.to_owned(),
            file,
            length,
            contents,
            is_verified: false,
            has_failed: AtomicBool::new(false),
            sums: Sums::default(),
            descriptor: None,
            has_joined: false,
            is_right: false,
            body,
            received: None,
        })
    }

    fn verify(mut self) -> Result<Self, SnapshotError> {
        let range = self.contents.range;
        let (mut sums, mut described, mut joined) = (Sums::default(), None, None);
        let mut rows = RowSum::of(RangeId(range));
        let mut unread = None;
        self.chunks(&mut |chunk| {
            rows_of(&chunk, &mut |key, value| {
                sums.add(&key, &value);
                unread = unread.take().or_else(|| rows.take(&key, &value).err());
                let says = ashlar_catalog::descriptor_row(RangeId(range), &key, &value);
                described = says.or_else(|| described.take());
                let says = ashlar_catalog::joined_row(RangeId(range), &key, &value);
                joined = says.or_else(|| joined.take());
            })
        })?;
        self.check_trailer(sums)?;
        self.sums = sums;
        let described = described.transpose().map_err(|error| self.damaged(error.to_string()))?;
        self.descriptor = described;
        let joined = joined.transpose().map_err(|error| self.damaged(error.to_string()))?;
        self.has_joined = joined.unwrap_or(false);
        self.is_right = unread.is_none() && rows.is_right();
        self.is_verified = true;
        Ok(self)
    }

    /// Whether the file came from another replica.
    pub(crate) fn is_received(&self) -> bool {
        self.received.is_some()
    }

    /// The rows, chunk by chunk.
    pub(crate) fn rows(
        &self,
        take: &mut dyn FnMut(Vec<(Bytes, Bytes)>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut failed = Ok(());
        self.chunks(&mut |chunk| {
            let mut rows = Vec::new();
            rows_of(&chunk, &mut |key, value| rows.push((key, value)))?;
            if bug!("snapshot-loses-a-row") {
                rows.pop();
            }
            failed = take(rows);
            if failed.is_err() { Err("cannot process the rows".to_owned()) } else { Ok(()) }
        })
        .or_else(|error| failed.and_then(|()| Err(error.into())))
    }

    fn damaged(&self, detail: impl Into<String>) -> SnapshotError {
        SnapshotError::Damaged(self.path.clone(), detail.into())
    }

    /// Visits the bodies of the chunks, and returns at the trailer.
    fn chunks(
        &self,
        visit: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        let trailer_at = self.trailer_at()?;
        let (mut at, mut number) = (self.body, 0_u32);
        while at < trailer_at {
            let chunk = self.chunk(at, number)?;
            at += (CHUNK_HEAD_BYTES + chunk.len() + 4) as u64;
            number += 1;
            visit(chunk).map_err(|detail| self.damaged(detail))?;
        }
        if at == trailer_at { Ok(()) } else { Err(self.damaged("a chunk overlaps the trailer")) }
    }

    fn chunk(&self, at: u64, number: u32) -> Result<Bytes, SnapshotError> {
        let cut = || format!("chunk {number} is truncated");
        let read = |buffer: &mut [u8], at| {
            let read = self.file.read_exact_at(buffer, at);
            read.map_err(|error| unread(&self.path, error, cut))
        };
        let mut head = [0; CHUNK_HEAD_BYTES];
        read(&mut head, at)?;
        let length = u32_at(&head, 0);
        if length == 0 || length > CHUNK_BYTES_MAX || u32_at(&head, 4) != number {
            return Err(self.damaged(format!("invalid header in chunk {number}")));
        }
        let mut body = vec![0; length as usize + 4];
        read(&mut body, at + CHUNK_HEAD_BYTES as u64)?;
        let sum = u32_at(&body, length as usize);
        body.truncate(length as usize);
        if crc32c::crc32c_append(crc32c::crc32c(&head), &body) != sum {
            return Err(self.damaged(format!("checksum mismatch in chunk {number}")));
        }
        Ok(Bytes::from(body))
    }

    fn trailer_at(&self) -> Result<u64, SnapshotError> {
        let at = self.length.checked_sub(TRAILER_BYTES as u64).filter(|&at| at >= self.body);
        at.ok_or_else(|| self.damaged("missing trailer"))
    }

    fn check_trailer(&self, sums: Sums) -> Result<(), SnapshotError> {
        let mut found = [0; TRAILER_BYTES];
        let read = self.file.read_exact_at(&mut found, self.trailer_at()?);
        read.map_err(|error| unread(&self.path, error, || "truncated trailer".to_owned()))?;
        if found == trailer_bytes(sums) { Ok(()) } else { Err(self.damaged("invalid trailer")) }
    }
}

/// Classifies a read error. An early end of file is corruption, described by `cut`. After any other
/// error, the file may be intact.
fn unread(path: &Path, error: io::Error, cut: impl FnOnce() -> String) -> SnapshotError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => SnapshotError::Damaged(path.to_owned(), cut()),
        _ => SnapshotError::Disk(path.to_owned(), error),
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn rows_of(chunk: &Bytes, take: &mut dyn FnMut(Bytes, Bytes)) -> Result<(), String> {
    let mut at = 0;
    while at < chunk.len() {
        if chunk.len() - at < 8 {
            return Err("truncated row header".to_owned());
        }
        let (key, value) = (u32_at(chunk, at) as usize, u32_at(chunk, at + 4) as usize);
        at += 8;
        if chunk.len() - at < key + value {
            return Err("truncated row".to_owned());
        }
        take(chunk.slice(at..at + key), chunk.slice(at + key..at + key + value));
        at += key + value;
    }
    Ok(())
}

fn header_bytes(contents: &Contents) -> Vec<u8> {
    let membership = stored_membership_bytes(&contents.membership);
    let (term, index) = contents.last.map_or((0, 0), |id| (id.leader_id.term, id.index));
    let mut to = Vec::with_capacity(HEADER_BYTES + membership.len() + 4);
    to.extend(MAGIC);
    to.extend(FORMAT.to_le_bytes());
    to.extend([0; 2]);
    to.extend(contents.range.to_le_bytes());
    to.push(u8::from(contents.last.is_some()));
    to.extend(term.to_le_bytes());
    to.extend(index.to_le_bytes());
    to.extend(length_of(&membership).to_le_bytes());
    to.extend(&membership);
    to.extend(crc32c::crc32c(&to).to_le_bytes());
    to
}

fn length_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("keys, values and memberships are far below 4 GiB")
}

fn read_header(file: &dyn File, path: &Path) -> Result<(Contents, u64), SnapshotError> {
    let damaged = |detail: String| SnapshotError::Damaged(path.to_owned(), detail);
    let mut fixed = [0; HEADER_BYTES];
    let read = file.read_exact_at(&mut fixed, 0);
    read.map_err(|error| unread(path, error, header_is_cut))?;
    if fixed[..8] != MAGIC {
        return Err(damaged("not a snapshot file".to_owned()));
    }
    let format = u16::from_le_bytes([fixed[8], fixed[9]]);
    if format != FORMAT {
        // If the checksum matches with our format number, the number is corrupt, and an upgrade
        // would not help.
        fixed[8..10].copy_from_slice(&FORMAT.to_le_bytes());
        return Err(match read_membership(file, path, &fixed) {
            Ok(_) => damaged("invalid format number".to_owned()),
            Err(SnapshotError::Damaged(..)) => SnapshotError::Newer(path.to_owned(), format),
            Err(error) => error,
        });
    }
    let membership = read_membership(file, path, &fixed)?;
    let body = (HEADER_BYTES + 4 + membership.len()) as u64;
    let membership = read_stored_membership(membership);
    let membership = membership.map_err(|error: BadBytes| damaged(error.to_string()))?;
    let last = (fixed[20] != 0).then(|| log_id(u64_at(&fixed, 21), u64_at(&fixed, 29)));
    Ok((Contents { range: u64_at(&fixed, 12), last, membership }, body))
}

fn header_is_cut() -> String {
    "truncated header".to_owned()
}

/// Reads the encoded membership after the fixed header, and verifies the checksum over both.
fn read_membership(
    file: &dyn File,
    path: &Path,
    fixed: &[u8; HEADER_BYTES],
) -> Result<Bytes, SnapshotError> {
    let damaged = |detail: &str| SnapshotError::Damaged(path.to_owned(), detail.to_owned());
    let length = u32_at(fixed, 37);
    if length > CHUNK_BYTES_MAX {
        return Err(damaged("invalid membership length"));
    }
    let mut rest = vec![0; length as usize + 4];
    let read = file.read_exact_at(&mut rest, HEADER_BYTES as u64);
    read.map_err(|error| unread(path, error, header_is_cut))?;
    let sum = u32_at(&rest, length as usize);
    rest.truncate(length as usize);
    match crc32c::crc32c_append(crc32c::crc32c(fixed), &rest) == sum {
        true => Ok(Bytes::from(rest)),
        false => Err(damaged("header checksum mismatch")),
    }
}

fn trailer_bytes(sums: Sums) -> [u8; TRAILER_BYTES] {
    let mut to = [0; TRAILER_BYTES];
    to[4..12].copy_from_slice(&sums.rows.to_le_bytes());
    to[12..28].copy_from_slice(&sums.hash.to_le_bytes());
    let sum = crc32c::crc32c(&to[..28]);
    to[28..].copy_from_slice(&sum.to_le_bytes());
    to
}

/// Encodes a snapshot row by row. The caller periodically drains [`Self::ready`].
pub(crate) struct SnapshotBytes {
    ready: Vec<u8>,
    chunk: Vec<u8>,
    number: u32,
    sums: Sums,
}

impl SnapshotBytes {
    /// Begins with the header.
    pub(crate) fn new(contents: &Contents) -> Self {
        let ready = header_bytes(contents);
        Self { ready, chunk: Vec::new(), number: 0, sums: Sums::default() }
    }

    /// The encoded bytes that have not been drained.
    pub(crate) fn ready(&mut self) -> &mut Vec<u8> {
        &mut self.ready
    }

    /// Adds a row.
    pub(crate) fn row(&mut self, key: &[u8], value: &[u8]) {
        if self.chunk.is_empty() {
            // Reserve the chunk header, which is filled in when the chunk closes.
            self.chunk.resize(CHUNK_HEAD_BYTES, 0);
        }
        self.chunk.extend(length_of(key).to_le_bytes());
        self.chunk.extend(length_of(value).to_le_bytes());
        self.chunk.extend(key);
        self.chunk.extend(value);
        self.sums.add(key, value);
        if self.chunk.len() >= CHUNK_BYTES {
            self.close_chunk();
        }
    }

    fn close_chunk(&mut self) {
        if self.chunk.is_empty() {
            return;
        }
        let length = length_of(&self.chunk[CHUNK_HEAD_BYTES..]);
        self.chunk[..4].copy_from_slice(&length.to_le_bytes());
        self.chunk[4..8].copy_from_slice(&self.number.to_le_bytes());
        let sum = crc32c::crc32c(&self.chunk);
        self.number += 1;
        self.ready.append(&mut self.chunk);
        self.ready.extend(sum.to_le_bytes());
    }

    /// Closes the last chunk and appends the trailer.
    pub(crate) fn end(&mut self) {
        self.close_chunk();
        self.ready.extend(trailer_bytes(self.sums));
    }
}

/// A file with valid checksums around one arbitrary chunk, for testing the row decoder.
#[doc(hidden)]
pub fn sealed_file(range: RangeId, chunk: &[u8]) -> Vec<u8> {
    let (last, membership) = (Some(log_id(1, 7)), StoredMembership::default());
    let mut bytes = SnapshotBytes::new(&Contents { range: range.0, last, membership });
    bytes.chunk = [&[0; CHUNK_HEAD_BYTES][..], chunk].concat();
    let sums = &mut bytes.sums;
    // A truncated row is left out of the sums.
    drop(rows_of(&Bytes::copy_from_slice(chunk), &mut |key, value| sums.add(&key, &value)));
    bytes.end();
    bytes.ready
}

/// A node's permits for building and for installing snapshots.
#[derive(Clone)]
pub(crate) struct Turns {
    write: Arc<Semaphore>,
    install: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Self {
        let turns = |count| Arc::new(Semaphore::new(count));
        Self { write: turns(WRITTEN_AT_ONCE), install: turns(INSTALLED_AT_ONCE) }
    }
}

/// Fails if a snapshot of `taken_bytes` so far leaves too little free space.
fn check_free_space(disk: &dyn Disk, path: &Path, taken_bytes: u64) -> io::Result<()> {
    if taken_bytes < CHECKED_FROM_BYTES {
        return Ok(());
    }
    // If free space cannot be measured, assume that there is enough.
    let usage = disk.usage(path);
    if usage.is_ok_and(|usage| usage.free_bytes < taken_bytes.min(LEFT_BYTES_MAX)) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

/// Writes a snapshot row by row.
pub(crate) struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    file: Box<dyn File>,
    path: PathBuf,
    at: u64,
    bytes: SnapshotBytes,
}

impl SnapshotWriter {
    /// Begins a file; one that an earlier crash left under this name is replaced.
    fn create(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        contents: &Contents,
    ) -> Result<Self, SnapshotError> {
        let file =
            create(&*disk, &path).map_err(|error| SnapshotError::Disk(path.clone(), error))?;
        let bytes = SnapshotBytes::new(contents);
        let mut writer = Self { disk, file, path, at: 0, bytes };
        writer.put_ready()?;
        Ok(writer)
    }

    fn put_ready(&mut self) -> Result<(), SnapshotError> {
        let ready = self.bytes.ready();
        if ready.is_empty() {
            return Ok(());
        }
        let has_space = check_free_space(&*self.disk, &self.path, self.at);
        let written = has_space.and_then(|()| self.file.write_at(ready, self.at));
        written.map_err(|error| SnapshotError::Disk(self.path.clone(), error))?;
        self.at += ready.len() as u64;
        ready.clear();
        Ok(())
    }

    /// Adds a row.
    pub(crate) fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotError> {
        self.bytes.row(key, value);
        self.put_ready()
    }

    /// Ends the file and waits until it is on stable storage.
    pub(crate) fn finish(mut self) -> Result<(), SnapshotError> {
        self.bytes.end();
        self.put_ready()?;
        if bug!("snapshot-without-sync") {
            return Ok(());
        }
        self.file.sync_data().map_err(|error| SnapshotError::Disk(self.path.clone(), error))
    }
}

fn create(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn File>> {
    if disk.exists(path) {
        disk.remove_file(path)?;
    }
    disk.open(path, OpenMode::CreateNew)
}

/// Removes an unused file. A failure only wastes space until the next start.
fn remove_useless(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove_file(path) {
        tracing::debug!(path = %path.display(), %error, "cannot remove an unused snapshot file; the next start removes it");
    }
}

/// Removes the partly received and partly built files whose names start with `prefix`.
pub(crate) fn remove_unfinished(
    disk: &dyn Disk,
    directory: &Path,
    prefix: &str,
) -> Result<(), SnapshotError> {
    let is_unfinished = |name: &str| {
        name.starts_with(prefix) && (name.contains(".incoming") || name.contains(".building"))
    };
    let at = |error| SnapshotError::Disk(directory.to_owned(), error);
    for path in disk.list(directory).map_err(at)? {
        if path.file_name().and_then(|name| name.to_str()).is_some_and(is_unfinished) {
            remove_useless(disk, &path);
        }
    }
    Ok(())
}

/// The snapshots of one range in one directory.
pub(crate) struct Snapshots {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    range: u64,
    /// The number of files received, used to name them.
    received: AtomicU64,
    turns: Turns,
}

impl Snapshots {
    /// Creates a handle with its own permits.
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf, range: u64) -> Self {
        let (received, turns) = (AtomicU64::new(0), Turns::default());
        Self { disk, directory, range, received, turns }
    }

    /// Shares the node's permits instead.
    pub(crate) fn among(self, turns: &Turns) -> Self {
        Self { turns: turns.clone(), ..self }
    }

    /// A handle for another range, with the same directory and permits.
    pub(crate) fn of(&self, range: u64) -> Self {
        Self::new(self.disk.clone(), self.directory.clone(), range).among(&self.turns)
    }

    /// A permit to build a snapshot, or `None` if all are in use.
    pub(crate) fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.turns.write.clone().try_acquire_owned().ok()
    }

    /// Waits for a permit to install a received snapshot.
    pub(crate) async fn turn_to_install(&self) -> OwnedSemaphorePermit {
        let turn = self.turns.install.clone().acquire_owned().await;
        turn.expect("nobody closes it")
    }

    /// Fails if a partly received snapshot leaves too little free space.
    pub(crate) fn check_free_space(&self, taken_bytes: u64) -> io::Result<()> {
        check_free_space(&*self.disk, &self.directory, taken_bytes)
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("range-{}.{kind}", self.range))
    }

    /// The newest snapshot, verified, or `None` if there is none.
    pub(crate) fn newest(&self) -> Result<Option<SnapshotFile>, SnapshotError> {
        let path = self.path("snapshot");
        if self.disk.exists(&path) {
            SnapshotFile::open(&*self.disk, &path, self.range).map(Some)
        } else {
            Ok(None)
        }
    }

    /// As `newest`, but a large file stays unverified if `applied` shows that it need not be installed.
    pub(crate) fn newest_at_start(
        &self,
        applied: Option<LogId>,
    ) -> Result<Option<SnapshotFile>, SnapshotError> {
        let path = self.path("snapshot");
        if !self.disk.exists(&path) {
            return Ok(None);
        }
        let file = SnapshotFile::open_header(&*self.disk, &path, self.range)?;
        let can_wait = file.length > VERIFIED_AT_START_BYTES_MAX && applied >= file.contents.last;
        if can_wait { Ok(Some(file)) } else { file.verify().map(Some) }
    }

    /// Removes this range's partly received and partly built files.
    pub(crate) fn remove_leftovers(&self) -> Result<(), SnapshotError> {
        remove_unfinished(&*self.disk, &self.directory, &format!("range-{}.", self.range))
    }

    /// Removes all files of the range.
    pub(crate) fn remove_all(&self) -> Result<(), SnapshotError> {
        self.remove_leftovers()?;
        for path in [self.path("snapshot"), self.path("copied")] {
            if self.disk.exists(&path) {
                let removed = self.disk.remove_file(&path);
                removed.map_err(|error| SnapshotError::Disk(path, error))?;
            }
        }
        let synced = self.disk.sync_dir(&self.directory);
        synced.map_err(|error| SnapshotError::Disk(self.directory.clone(), error))
    }

    /// Whether the state was copied from another replica and has not been confirmed by all voters.
    pub(crate) fn is_copy(&self) -> bool {
        self.disk.exists(&self.path("copied"))
    }

    /// Durably marks the state as copied. Call before installing a received snapshot.
    pub(crate) fn mark_copy(&self) -> Result<(), SnapshotError> {
        let path = self.path("copied");
        if self.disk.exists(&path) {
            return Ok(());
        }
        self.disk.replace(&path, b"").map_err(|error| SnapshotError::Disk(path, error))
    }

    /// Clears the mark once all voters have agreed.
    pub(crate) fn end_copy(&self) -> Result<(), SnapshotError> {
        let path = self.path("copied");
        if !self.disk.exists(&path) {
            return Ok(());
        }
        self.disk.remove_file(&path).map_err(|error| SnapshotError::Disk(path, error))
    }

    /// Starts a snapshot of the local state.
    pub(crate) fn begin(&self, contents: &Contents) -> Result<SnapshotWriter, SnapshotError> {
        SnapshotWriter::create(self.disk.clone(), self.path("building"), contents)
    }

    /// Removes a failed build, so that a full disk has space for the log and the store again.
    pub(crate) fn give_up(&self) {
        remove_useless(&*self.disk, &self.path("building"));
    }

    /// Opens and verifies the finished build.
    pub(crate) fn built(&self) -> Result<SnapshotFile, SnapshotError> {
        SnapshotFile::open(&*self.disk, &self.path("building"), self.range)
    }

    /// Removes a file that is not published.
    pub(crate) fn discard(&self, file: &SnapshotFile) -> Result<(), SnapshotError> {
        let removed = self.disk.remove_file(&file.path);
        removed.map_err(|error| SnapshotError::Disk(file.path.clone(), error))
    }

    /// Makes a verified file the newest snapshot.
    pub(crate) fn publish(&self, verified: &SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
        let path = self.path("snapshot");
        let at = |error| SnapshotError::Disk(path.clone(), error);
        if verified.path != path {
            self.disk.rename(&verified.path, &path).map_err(at)?;
            let is_hasty = verified.is_received() && bug!("received-name-without-sync");
            if !is_hasty && !bug!("snapshot-name-without-sync") {
                self.disk.sync_dir(&self.directory).map_err(at)?;
            }
        }
        let file = self.disk.open(&path, OpenMode::Read).map_err(at)?;
        let SnapshotFile { length, sums, has_joined, is_right, body, .. } = *verified;
        let (contents, descriptor) = (verified.contents.clone(), verified.descriptor.clone());
        let received = None;
        Ok(SnapshotFile {
            path,
            file,
            length,
            contents,
            is_verified: verified.is_verified,
            has_failed: AtomicBool::new(false),
            sums,
            descriptor,
            has_joined,
            is_right,
            body,
            received,
        })
    }

    /// Creates an empty, uniquely named file for a transfer.
    pub(crate) fn incoming(&self) -> Result<Incoming, SnapshotError> {
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        let path = self.path(&format!("incoming-{number}"));
        let file =
            create(&*self.disk, &path).map_err(|error| SnapshotError::Disk(path.clone(), error))?;
        let name = ReceivedName { disk: self.disk.clone(), path };
        Ok(Incoming { file: Arc::from(file), name })
    }

    /// Syncs and verifies a completely received file.
    pub(crate) fn received(&self, incoming: Incoming) -> Result<SnapshotFile, SnapshotError> {
        let Incoming { file, name } = incoming;
        if !bug!("received-snapshot-without-sync") {
            file.sync_data().map_err(|error| SnapshotError::Disk(name.path.clone(), error))?;
        }
        let mut verified = SnapshotFile::open(&*self.disk, &name.path, self.range)?;
        verified.received = Some(name);
        Ok(verified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{Fault, FaultyDisk, Operation, RealDisk, Trouble};

    fn contents() -> Contents {
        Contents { range: 3, last: Some(log_id(2, 9)), membership: StoredMembership::default() }
    }

    fn store(directory: &Path) -> Snapshots {
        Snapshots::new(Arc::new(RealDisk), directory.to_owned(), 3)
    }

    fn written(directory: &Path, rows: &[(&[u8], &[u8])]) -> SnapshotFile {
        let snapshots = store(directory);
        let mut writer = snapshots.begin(&contents()).expect("begun");
        for (key, value) in rows {
            writer.row(key, value).expect("written");
        }
        writer.finish().expect("finished");
        snapshots.publish(&snapshots.built().expect("verified")).expect("published")
    }

    #[test]
    fn format_1_is_these_bytes() {
        let directory = tempfile::tempdir().expect("a directory");
        let snapshot = written(directory.path(), &[(b"k", b"vv")]);
        let found = RealDisk.open(&snapshot.path, OpenMode::Read).expect("there");
        let mut bytes = vec![0; usize::try_from(snapshot.length).expect("small")];
        found.read_exact_at(&mut bytes, 0).expect("read");
        let mut expected = Vec::new();
        expected.extend(b"ashlsnap\x01\x00\x00\x00\x03\0\0\0\0\0\0\0");
        expected.extend(b"\x01\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
        // the membership: version 1, no log id, no configuration, no node
        expected.extend(b"\x0a\0\0\0\x01\0\0\0\0\0\0\0\0\0");
        expected.extend(HEADER_SUM);
        expected.extend(b"\x0b\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0kvv");
        expected.extend(CHUNK_SUM);
        expected.extend(b"\0\0\0\0\x01\0\0\0\0\0\0\0");
        expected.extend(ROW_HASH);
        expected.extend(TRAILER_SUM);
        assert_eq!(bytes, expected);
    }

    const HEADER_SUM: [u8; 4] = [60, 77, 44, 189];
    const CHUNK_SUM: [u8; 4] = [242, 27, 51, 146];
    const ROW_HASH: [u8; 16] =
        [37, 44, 78, 241, 29, 69, 57, 26, 229, 186, 78, 91, 226, 77, 115, 242];
    const TRAILER_SUM: [u8; 4] = [216, 197, 81, 159];

    #[test]
    fn rows_of_many_chunks_come_back_in_order() {
        let directory = tempfile::tempdir().expect("a directory");
        let value = vec![7; 100_000];
        let keys: Vec<[u8; 1]> = (0..9).map(|key| [key]).collect();
        let rows: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &value[..])).collect();
        written(directory.path(), &rows);
        let snapshot = store(directory.path()).newest().expect("whole").expect("there");
        assert_eq!((snapshot.sums.rows, &snapshot.contents), (9, &contents()));
        let mut found = Vec::new();
        let mut chunks = 0;
        snapshot
            .rows(&mut |rows| {
                chunks += 1;
                found.extend(rows.into_iter().map(|(key, _)| key[0]));
                Ok(())
            })
            .expect("read");
        assert_eq!(found, (0..9).collect::<Vec<u8>>());
        assert!(chunks > 1);
        let refused = snapshot.rows(&mut |_| Err(io::Error::other("full")));
        assert_eq!(refused.expect_err("cannot process the rows").to_string(), "full");
    }

    #[test]
    fn a_received_file_is_only_ever_published_as_itself() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = written(directory.path(), &[(b"key", b"value")]).path;
        let bytes = <dyn Disk>::read(&RealDisk, &path).expect("read");
        for left in ["range-3.incoming-9", "range-3.building"] {
            let left = directory.path().join(left);
            RealDisk.open(&left, OpenMode::CreateNew).expect("created");
        }
        let snapshots = store(directory.path());
        snapshots.remove_leftovers().expect("removed");
        let names = || RealDisk.list(directory.path()).expect("listed");
        assert_eq!(names(), std::slice::from_ref(&path));

        let first = snapshots.incoming().expect("created");
        first.file.write_at(&bytes, 0).expect("written");
        let first = snapshots.received(first).expect("whole");
        let second = snapshots.incoming().expect("created");
        second.file.write_at(b"half", 0).expect("written");
        let published = snapshots.publish(&first).expect("published");
        assert_eq!(<dyn Disk>::read(&RealDisk, &published.path).expect("read"), bytes);
        drop(first);
        assert!(snapshots.received(second).is_err());
        assert_eq!(names(), [path]);
    }

    #[test]
    fn l1_what_a_crash_has_left_and_cannot_be_removed_keeps_no_range_closed() {
        let directory = tempfile::tempdir().expect("a directory");
        let left = directory.path().join("range-3.building");
        RealDisk.create_dir_all(&left).expect("made");
        let snapshots = store(directory.path());
        snapshots.remove_leftovers().expect("it is in nobody's way");
        assert!(snapshots.newest().expect("readable").is_none());
    }

    /// Only a file known to be damaged causes a resync. Otherwise the replica would stay offline
    /// forever.
    #[test]
    fn every_flipped_byte_and_every_cut_is_noticed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = written(directory.path(), &[(b"key", b"value"), (b"kez", b"")]).path;
        let file = RealDisk.open(&path, OpenMode::ReadWrite).expect("there");
        let length = file.len().expect("known");
        let is_damaged = || {
            let found = SnapshotFile::open(&RealDisk, &path, 3);
            matches!(found, Err(SnapshotError::Damaged(..)))
        };
        for at in 0..length {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).expect("read");
            file.write_at(&[byte[0] ^ 1], at).expect("written");
            assert!(is_damaged(), "byte {at}");
            file.write_at(&byte, at).expect("written");
        }
        assert!(SnapshotFile::open(&RealDisk, &path, 4).is_err());
        for cut in (0..length).rev() {
            file.set_len(cut).expect("cut");
            assert!(is_damaged(), "cut at {cut}");
        }
    }

    /// A replica whose file may be intact is not resynced, because others may need it for their own
    /// resync (`docs/adr/0009`).
    #[test]
    fn r5_a_file_that_cannot_be_read_is_not_called_damaged_wherever_that_fails() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = written(directory.path(), &[(b"key", b"value")]).path;
        let open_but_for = |nth| {
            let disk = FaultyDisk::new(Arc::new(RealDisk));
            let trouble = Trouble::Error(io::ErrorKind::Other);
            disk.add(Fault::once(Operation::Read, trouble, nth));
            SnapshotFile::open(&disk, &path, 3)
        };
        // header, membership, head and body of the chunk, trailer
        for nth in 0..5 {
            let found = open_but_for(nth);
            assert!(matches!(found, Err(SnapshotError::Disk(..))), "read {nth}: {found:?}");
        }
        assert!(open_but_for(5).is_ok());
    }
}

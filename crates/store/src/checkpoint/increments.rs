//! Incremental checkpoints: small files that list the records committed since a checkpoint.
//!
//! A full checkpoint flushes the index and lists all dead records. An increment holds only the
//! records since the previous increment, and recovery scans the segments from the end of the last
//! one. Increments are only an optimisation: the segments hold the same information, no space is
//! freed because of them, and a release that ignores them scans from the checkpoint.
//!
//! An increment also repeats the segment headers, so that startup need not read those of thousands
//! of full segments. Each checkpoint is therefore followed at once by an increment without records.
//!
//! The committer collects rows and numbers the increments, and the helper thread writes them in
//! order. A failed write ends the chain until the next checkpoint.

use crate::StoreError;
use crate::checkpoint::{Covered, covered, decode_row, encode_row};
use crate::engine::Core;
use crate::engine::progress::Chain;
use crate::format::{
    CHECKPOINT_DIR, Class, ENTRY_BYTES, FORMAT, Kind, Superblock, get, get_u32, get_u64, put,
};
use crate::index::Frozen;
use crate::index::manifest::Manifest;
use crate::segment::dead_records::DeadRecords;
use crate::segment::entry::Row;
use ashlar_host::Disk;
use ashlar_types::DiskId;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: &[u8; 8] = b"ASHADDEN";
const HEAD_BYTES: usize = 80;
const SEGMENT_BYTES: usize = 48;
/// The offset of the record kind in a row. A full checkpoint has 0 there.
const KIND_AT: usize = 19;
/// An increment is due after this many records, which take a few megabytes.
const RECORDS_MAX: usize = 32 * 1024;
/// An increment is also due when recovery would scan this much: seconds on a slow disk.
const SCAN_BYTES_MAX: u64 = 1 << 30;
/// A scan seeks to the header and the trailer of a large shard. That costs about as much as a
/// sequential read of this size.
const SEEK_BYTES: u64 = 1 << 20;
/// If the chain has ended, a checkpoint is due when recovery would scan this much.
const CHECKPOINT_SCAN_BYTES: u64 = 2 << 30;

/// The description of a segment in an increment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) covered: Covered,
    pub(crate) class: Class,
    /// The maximum size.
    pub(crate) bytes: u64,
    /// The length of the file.
    pub(crate) length: u64,
}

impl Known {
    /// Whether the segment takes no more records, so that this description is still current.
    pub(crate) fn is_full(&self) -> bool {
        self.covered.scan_from >= self.bytes
    }
}

/// A decoded incremental checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Increment {
    /// The checkpoint and the increments up to this one cover all records up to this sequence.
    pub(crate) sequence: u64,
    /// All segments by generation, with their scan positions.
    pub(crate) segments: BTreeMap<u64, Known>,
    pub(crate) rows: Vec<(Kind, Row)>,
}

/// The records committed since the last checkpoint or increment. Owned by the committer.
#[derive(Debug)]
pub(crate) struct Changes {
    capture: u64,
    number: u64,
    /// Encoded rows.
    rows: Vec<u8>,
    scan_bytes: u64,
    /// Totals since the last full checkpoint.
    all_records: usize,
    all_scan_bytes: u64,
}

/// An increment that has yet to be written.
#[derive(Debug)]
pub(crate) struct Unsaved {
    capture: u64,
    number: u64,
    sequence: u64,
    segments: BTreeMap<u64, Known>,
    rows: Vec<u8>,
}

/// A checkpoint that has yet to be written, with its first increment.
pub(crate) struct Capture {
    pub(crate) sequence: u64,
    pub(crate) segments: BTreeMap<u64, Covered>,
    pub(crate) dead_records: DeadRecords,
    pub(crate) index: Frozen,
    pub(crate) totals: Manifest,
    pub(crate) first: Unsaved,
}

impl Changes {
    /// Continues the chain that recovery found.
    pub(crate) fn new(core: &Core) -> Self {
        let chain = *core.chain.lock();
        Self::behind(0, chain.map_or(1, |chain| chain.next))
    }

    fn behind(capture: u64, number: u64) -> Self {
        let rows = Vec::new();
        Self { capture, number, rows, scan_bytes: 0, all_records: 0, all_scan_bytes: 0 }
    }

    /// Adds a durable record.
    pub(crate) fn note(&mut self, kind: Kind, row: &Row, span: u64) {
        let at = self.rows.len();
        self.rows.resize(at + ENTRY_BYTES, 0);
        encode_row(&mut self.rows[at..], row);
        self.rows[at + KIND_AT] = kind.code();
        self.scan_bytes += span.min(SEEK_BYTES);
        self.all_records += 1;
        self.all_scan_bytes += span.min(SEEK_BYTES);
    }

    /// Whether a checkpoint is worth its cost now. Each one rewrites all dead records, so many of them make it less frequent.
    pub(crate) fn need_checkpoint(&self, core: &Core, dead_records: &DeadRecords) -> bool {
        let is_followed = core.chain.lock().is_some();
        self.all_records >= core.buffer_records().max(dead_records.records_max() / 8)
            || core.wants_checkpoint.load(Ordering::Relaxed)
            || (!is_followed && self.all_scan_bytes >= CHECKPOINT_SCAN_BYTES)
    }

    /// Whether an increment is due.
    pub(crate) fn need_increment(&self, core: &Core) -> bool {
        self.rows.len() >= RECORDS_MAX * ENTRY_BYTES
            || self.scan_bytes >= core.scan_bytes_max.load(Ordering::Relaxed)
    }

    /// Captures a checkpoint of the current state and starts a new chain.
    pub(crate) fn capture(
        &mut self,
        core: &Core,
        dead_records: &DeadRecords,
        index: Frozen,
    ) -> Capture {
        let (sequence, segments, dead_records) =
            (core.acked(), covered(core), dead_records.snapshot());
        *self = Self::behind(self.capture + 1, 1);
        Capture {
            sequence,
            segments,
            dead_records,
            index,
            totals: Manifest::totals(&core.sums, &core.segments),
            first: self.take(core),
        }
    }

    /// Takes the next increment. Only the committer may call this, between two batches.
    pub(crate) fn take(&mut self, core: &Core) -> Unsaved {
        let (capture, number) = (self.capture, self.number);
        self.number += 1;
        self.scan_bytes = 0;
        let (sequence, segments) = (core.acked(), known(core));
        Unsaved { capture, number, sequence, segments, rows: std::mem::take(&mut self.rows) }
    }
}

/// Describes all current segments.
fn known(core: &Core) -> BTreeMap<u64, Known> {
    let covered = covered(core);
    let segments = core.segments.lock();
    let known = covered.into_iter().filter_map(|(generation, covered)| {
        let segment = segments.get(&generation)?;
        let length = segment.file.len().unwrap_or_default();
        let (class, bytes) = (segment.header.class, segment.header.bytes);
        Some((generation, Known { covered, class, bytes, length }))
    });
    known.collect()
}

/// The initial value of `Core::scan_bytes_max`.
pub(crate) fn scan_bytes_max() -> AtomicU64 {
    AtomicU64::new(SCAN_BYTES_MAX)
}

impl Unsaved {
    /// The checkpoint that this increment follows, counted since the disk was opened.
    pub(crate) fn capture(&self) -> u64 {
        self.capture
    }

    fn encode(&self, disk: DiskId, chain: &Chain) -> Vec<u8> {
        let length = HEAD_BYTES + SEGMENT_BYTES * self.segments.len() + self.rows.len() + 4;
        let mut bytes = vec![0; length];
        put(&mut bytes, 0, *MAGIC);
        put(&mut bytes, 8, FORMAT.to_le_bytes());
        put(&mut bytes, 16, disk.0.to_le_bytes());
        put(&mut bytes, 32, self.sequence.to_le_bytes());
        put(&mut bytes, 40, (self.segments.len() as u64).to_le_bytes());
        put(&mut bytes, 48, ((self.rows.len() / ENTRY_BYTES) as u64).to_le_bytes());
        put(&mut bytes, 56, chain.checkpoint.to_le_bytes());
        put(&mut bytes, 64, chain.sequence.to_le_bytes());
        put(&mut bytes, 72, chain.next.to_le_bytes());
        let mut at = HEAD_BYTES;
        for (generation, known) in &self.segments {
            let Known { covered: Covered { scan_from, end }, class, bytes: most, length } = known;
            for (place, number) in [generation, scan_from, end, most, length].iter().enumerate() {
                put(&mut bytes, at + 8 * place, number.to_le_bytes());
            }
            put(&mut bytes, at + 40, [class.code()]);
            at += SEGMENT_BYTES;
        }
        let end = at + self.rows.len();
        bytes[at..end].copy_from_slice(&self.rows);
        let crc = crc32c::crc32c(&bytes[..end]);
        put(&mut bytes, end, crc.to_le_bytes());
        bytes
    }
}

/// Returns `None` if the increment is damaged or is not the next one in `chain`.
fn decode(bytes: &[u8], disk: DiskId, chain: &Chain) -> Option<Increment> {
    let body = bytes.len().checked_sub(4).filter(|&body| body >= HEAD_BYTES)?;
    let comes_next = bytes[..8] == *MAGIC
        && get_u32(bytes, 8) == FORMAT
        && u128::from_le_bytes(get(bytes, 16)) == disk.0
        && [get_u64(bytes, 56), get_u64(bytes, 64), get_u64(bytes, 72)]
            == [chain.checkpoint, chain.sequence, chain.next];
    let length = |at, each| usize::try_from(get_u64(bytes, at)).ok()?.checked_mul(each);
    let segments = length(40, SEGMENT_BYTES)?;
    let all = segments.checked_add(length(48, ENTRY_BYTES)?)?.checked_add(HEAD_BYTES)?;
    if !comes_next || all != body || get_u32(bytes, body) != crc32c::crc32c(&bytes[..body]) {
        return None;
    }
    let (segments, rows) = bytes[HEAD_BYTES..body].split_at(segments);
    let segment = |bytes: &[u8; SEGMENT_BYTES]| {
        let covered = Covered { scan_from: get_u64(bytes, 8), end: get_u64(bytes, 16) };
        let (class, most, length) =
            (Class::from_code(bytes[40])?, get_u64(bytes, 24), get_u64(bytes, 32));
        Some((get_u64(bytes, 0), Known { covered, class, bytes: most, length }))
    };
    let row =
        |bytes: &[u8; ENTRY_BYTES]| Some((Kind::from_code(bytes[KIND_AT])?, decode_row(bytes)));
    Some(Increment {
        sequence: get_u64(bytes, 32),
        segments: segments.as_chunks().0.iter().map(segment).collect::<Option<_>>()?,
        rows: rows.as_chunks().0.iter().map(row).collect::<Option<_>>()?,
    })
}

fn path(dir: &Path, checkpoint: u64, number: u64) -> PathBuf {
    dir.join(CHECKPOINT_DIR).join(format!("{}{number:08x}", first_of_name(checkpoint)))
}

fn first_of_name(checkpoint: u64) -> String {
    format!("add-{checkpoint:016x}-")
}

/// Whether a file is an increment of `checkpoint`. Temporary files do not count.
pub(crate) fn is_of(path: &Path, checkpoint: u64) -> bool {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    name.starts_with(&first_of_name(checkpoint)) && path.extension().is_none()
}

/// Writes an increment durably if it is the next in the chain, and otherwise ends the chain. Runs
/// on the helper thread. Blocks.
pub(crate) fn store(core: &Core, unsaved: &Unsaved) -> Result<(), StoreError> {
    let chain = *core.chain.lock();
    let follows = |chain: &Chain| (chain.capture, chain.next) == (unsaved.capture, unsaved.number);
    let stored = chain.filter(follows).map(|chain| store_next(core, unsaved, chain)).transpose();
    let next = stored.as_ref().ok().copied().flatten();
    *core.chain.lock() = next;
    stored.map(drop)
}

fn store_next(core: &Core, unsaved: &Unsaved, chain: Chain) -> Result<Chain, StoreError> {
    let path = path(&core.config.dir, chain.checkpoint, chain.next);
    let bytes = unsaved.encode(core.disk, &chain);
    // An increment stays until the next checkpoint is durable, so it must leave space for that.
    let checkpoint = core.checkpoint_bytes.load(Ordering::Relaxed);
    core.leave_reserve(checkpoint.saturating_add(bytes.len() as u64))?;
    let written = core.host.disk.replace(&path, &bytes);
    written.map_err(|e| core.write_failed("write", &path, &e))?;
    Ok(Chain { next: chain.next + 1, ..chain })
}

/// Reads the increments of a checkpoint, up to the first that is missing or damaged. Recovery scans
/// the segments from there.
pub(crate) fn load(
    disk: &(dyn Disk + 'static),
    dir: &Path,
    superblock: &Superblock,
    sequence: u64,
) -> Vec<Increment> {
    let checkpoint = superblock.checkpoint;
    let mut chain = Chain { capture: 0, checkpoint, sequence, next: 1 };
    let mut increments = Vec::new();
    loop {
        let bytes = disk.read(&path(dir, checkpoint, chain.next)).unwrap_or_default();
        let Some(increment) = decode(&bytes, superblock.disk, &chain) else { return increments };
        increments.push(increment);
        chain.next += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardKey, ShardMeta};
    use ashlar_types::{BucketId, Epoch, ExtentId, PgId, Profile, SessionId, Slot};

    fn row() -> Row {
        let extent = ExtentId { session: SessionId(0x0102), counter: 0x0304 };
        let meta = ShardMeta {
            key: ShardKey { extent, slot: Slot(5) },
            profile: Profile::RS_4_2,
            pg: PgId(0x0607),
            pg_epoch: Epoch(0x0809),
            bucket: BucketId(0x0a0b),
            length: 0x0c0d,
            created_ms: 0x0e0f,
        };
        let (generation, offset, reserved, sequence) = (0x11, 0x1000, 0x0c0d, 0x12);
        Row { meta, generation, offset, reserved, sequence, crc: 0xdead_beef }
    }

    #[test]
    fn an_addendum_has_what_came_and_only_the_one_that_comes_next_counts() {
        let mut changes = Changes::behind(0, 1);
        changes.note(Kind::Shard, &row(), 4096);
        changes.note(Kind::Tombstone, &row(), 4096);
        let covered = Covered { scan_from: 0x4000, end: 0x2000 };
        let known = Known { covered, class: Class::Large, bytes: 0x4000, length: 0x3000 };
        let segments = BTreeMap::from([(0x11, known)]);
        let unsaved =
            Unsaved { capture: 0, number: 2, sequence: 0x13, segments, rows: changes.rows };
        let chain = Chain { capture: 0, checkpoint: 7, sequence: 8, next: 2 };
        let bytes = unsaved.encode(DiskId(3), &chain);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = concat!(
            "415348414444454e0100000000000000",
            "03000000000000000000000000000000",
            "13000000000000000100000000000000",
            "02000000000000000700000000000000",
            "08000000000000000200000000000000",
            "110000000000000000400000000000000020000000000000",
            "004000000000000000300000000000000200000000000000",
            "0000000000000102000000000000030405040201070600000908000000000000",
            "0b0a0000000000000d0c0000000000000f0e0000000000001100000000000000",
            "00100000000000000d0c0000000000001200000000000000efbeadde00000000",
            "00000000000000000000000000000000",
        );
        assert_eq!(hex[..expected.len()], *expected);
        let rows = vec![(Kind::Shard, row()), (Kind::Tombstone, row())];
        let whole = Increment { sequence: 0x13, segments: unsaved.segments, rows };
        assert_eq!(decode(&bytes, DiskId(3), &chain), Some(whole));
        assert_eq!(decode(&bytes, DiskId(4), &chain), None, "of another disk");
        for other in [
            Chain { checkpoint: 8, ..chain },
            Chain { sequence: 9, ..chain },
            Chain { next: 1, ..chain },
        ] {
            assert_eq!(decode(&bytes, DiskId(3), &other), None, "{other:?}");
        }
        for at in [0, 60, 100, 150, bytes.len() - 1] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged, DiskId(3), &chain), None, "damaged at {at}");
        }
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length], DiskId(3), &chain), None, "cut at {length}");
        }
    }
}

//! A checkpoint records the index, the dead records and the end of every segment at one moment, so
//! that recovery scans only later writes. The superblock references the current checkpoint.

pub(crate) mod increments;
pub(crate) mod recovery;

use crate::engine::Core;
use crate::engine::indexing::flush::Flushed;
use crate::engine::progress::Chain;
use crate::format::{CHECKPOINT_DIR, Class, ENTRY_BYTES, get, get_u32, get_u64, put};
use crate::index::manifest::Manifest;
use crate::segment::dead_records::{DeadCopy, DeadRecords, Tombstone};
use crate::segment::entry::Row;
use crate::{ShardKey, ShardMeta, StoreError};
use ashlar_host::Disk;
use ashlar_types::{BucketId, DiskId, Epoch, ExtentId, PgId, Profile, Slot};
use increments::Capture;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

const MAGIC: &[u8; 8] = b"ASHCKPT2";
/// Marks a checkpoint that has a manifest instead of rows. A release that does not know this magic
/// rebuilds the index from the segments.
const MANIFEST_MAGIC: &[u8; 8] = b"ASHCKPT3";
const HEAD_BYTES: usize = 64;
const SEGMENT_BYTES: usize = 24;
const DEAD_BYTES: usize = 48;
const DEAD_COPY: u8 = 1;
const DEAD_TOMBSTONE: u8 = 2;

/// The part of a segment that a checkpoint covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Covered {
    /// The offset at which recovery starts to scan. For a segment that takes no more records it is
    /// the maximum size, so that the unused tail is not read.
    pub(crate) scan_from: u64,
    /// The offset of the next record at the time of the checkpoint.
    pub(crate) end: u64,
}

/// A decoded checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Checkpoint {
    /// Records up to this sequence are reflected in it.
    pub(crate) sequence: u64,
    pub(crate) segments: BTreeMap<u64, Covered>,
    pub(crate) rows: Vec<Row>,
    /// Present if the rows are in runs.
    pub(crate) manifest: Option<Manifest>,
    /// Obsolete records that are still on the disk.
    pub(crate) copies: Vec<DeadCopy>,
    /// The tombstones that hide those records.
    pub(crate) tombstones: Vec<(ShardKey, Tombstone)>,
}

impl Checkpoint {
    /// Everything except the index.
    pub(crate) fn outline(
        sequence: u64,
        segments: BTreeMap<u64, Covered>,
        dead_records: &DeadRecords,
    ) -> Self {
        let copies = dead_records.copies().copied().collect();
        Self {
            sequence,
            segments,
            rows: Vec::new(),
            manifest: None,
            copies,
            tombstones: dead_records.tombstones().collect(),
        }
    }
}

/// The current scan position of each segment. Only the newest large segment takes new reservations,
/// even after a restart; an older one receives only the trailers of its open reservations. Small
/// segments have a flag that marks them as active.
pub(crate) fn covered(core: &Core) -> BTreeMap<u64, Covered> {
    let segments = core.segments.lock();
    let newest = segments.values().rev().find(|segment| segment.header.class == Class::Large);
    let newest = newest.map(|segment| segment.header.generation);
    let covered = segments.iter().map(|(&generation, segment)| {
        let taken = segment.taken();
        let is_filled = taken.is_filled || newest == Some(generation);
        let rest = if is_filled { taken.end } else { taken.end.max(segment.header.bytes) };
        let scan_from = taken.open.first().copied().unwrap_or(rest);
        (generation, Covered { scan_from, end: taken.end })
    });
    covered.collect()
}

fn encode(disk: DiskId, outline: Checkpoint, rows: &[Row]) -> Vec<u8> {
    let Checkpoint { sequence, segments, copies, tombstones, manifest, .. } = outline;
    let magic = if manifest.is_some() { MANIFEST_MAGIC } else { MAGIC };
    let (count, manifest) = (rows.len(), manifest.as_ref().map_or_else(Vec::new, Manifest::encode));
    let dead = copies.len() + tombstones.len();
    let mut bytes = vec![0; image_bytes(segments.len(), count, dead) + manifest.len()];
    put(&mut bytes, 0, *magic);
    put(&mut bytes, 8, crate::format::FORMAT.to_le_bytes());
    put(&mut bytes, 16, disk.0.to_le_bytes());
    put(&mut bytes, 32, sequence.to_le_bytes());
    put(&mut bytes, 40, (segments.len() as u64).to_le_bytes());
    put(&mut bytes, 48, (count as u64).to_le_bytes());
    put(&mut bytes, 56, (dead as u64).to_le_bytes());
    let mut at = HEAD_BYTES;
    for (generation, covered) in segments {
        put(&mut bytes, at, generation.to_le_bytes());
        put(&mut bytes, at + 8, covered.scan_from.to_le_bytes());
        put(&mut bytes, at + 16, covered.end.to_le_bytes());
        at += SEGMENT_BYTES;
    }
    for row in rows {
        encode_row(&mut bytes[at..at + ENTRY_BYTES], row);
        at += ENTRY_BYTES;
    }
    let copies = copies.iter().map(|c| (c.key, DEAD_COPY, c.generation, c.offset, c.span));
    let tombstones =
        tombstones.into_iter().map(|(key, t)| (key, DEAD_TOMBSTONE, t.generation, t.sequence, 0));
    for (key, kind, generation, place, span) in copies.chain(tombstones) {
        put(&mut bytes, at, key.extent.to_bytes());
        put(&mut bytes, at + 16, [key.slot.0, kind]);
        put(&mut bytes, at + 24, generation.to_le_bytes());
        put(&mut bytes, at + 32, place.to_le_bytes());
        put(&mut bytes, at + 40, span.to_le_bytes());
        at += DEAD_BYTES;
    }
    bytes[at..at + manifest.len()].copy_from_slice(&manifest);
    at += manifest.len();
    let crc = crc32c::crc32c(&bytes[..at]);
    put(&mut bytes, at, crc.to_le_bytes());
    bytes
}

fn image_bytes(segments: usize, rows: usize, dead: usize) -> usize {
    HEAD_BYTES + SEGMENT_BYTES * segments + ENTRY_BYTES * rows + DEAD_BYTES * dead + 4
}

pub(crate) fn encode_row(bytes: &mut [u8], row: &Row) {
    let ShardMeta { key, profile, pg, pg_epoch, bucket, length, created_ms } = row.meta;
    put(bytes, 0, key.extent.to_bytes());
    put(bytes, 16, [key.slot.0, profile.data, profile.parity, 0]);
    put(bytes, 20, pg.0.to_le_bytes());
    put(bytes, 24, pg_epoch.0.to_le_bytes());
    put(bytes, 32, bucket.0.to_le_bytes());
    put(bytes, 40, length.to_le_bytes());
    put(bytes, 48, created_ms.to_le_bytes());
    put(bytes, 56, row.generation.to_le_bytes());
    put(bytes, 64, row.offset.to_le_bytes());
    put(bytes, 72, row.reserved.to_le_bytes());
    put(bytes, 80, row.sequence.to_le_bytes());
    put(bytes, 88, row.crc.to_le_bytes());
}

pub(crate) fn decode_row(bytes: &[u8]) -> Row {
    let [slot, data, parity, _] = get(bytes, 16);
    Row {
        meta: ShardMeta {
            key: ShardKey { extent: ExtentId::from_bytes(get(bytes, 0)), slot: Slot(slot) },
            profile: Profile { data, parity },
            pg: PgId(get_u32(bytes, 20)),
            pg_epoch: Epoch(get_u64(bytes, 24)),
            bucket: BucketId(get_u64(bytes, 32)),
            length: get_u64(bytes, 40),
            created_ms: get_u64(bytes, 48),
        },
        generation: get_u64(bytes, 56),
        offset: get_u64(bytes, 64),
        reserved: get_u64(bytes, 72),
        sequence: get_u64(bytes, 80),
        crc: get_u32(bytes, 88),
    }
}

/// Returns `None` if the checkpoint is damaged, belongs to another disk or has another format.
pub(crate) fn decode(bytes: &[u8], disk: DiskId) -> Option<Checkpoint> {
    let body = bytes.len().checked_sub(4).filter(|&body| body >= HEAD_BYTES)?;
    let is_whole = get_u32(bytes, body) == crc32c::crc32c(&bytes[..body]);
    let has_manifest = bytes[..8] == *MANIFEST_MAGIC;
    let is_ours = (has_manifest || bytes[..8] == *MAGIC)
        && get_u32(bytes, 8) == crate::format::FORMAT
        && u128::from_le_bytes(get(bytes, 16)) == disk.0;
    let length = |at, each| usize::try_from(get_u64(bytes, at)).ok()?.checked_mul(each);
    let segments = length(40, SEGMENT_BYTES)?;
    let rows = length(48, ENTRY_BYTES)?;
    let dead = length(56, DEAD_BYTES)?;
    let all = segments.checked_add(rows)?.checked_add(dead)?.checked_add(HEAD_BYTES)?;
    if !is_whole || !is_ours || (!has_manifest && all != body) {
        return None;
    }
    let manifest = if has_manifest { Some(Manifest::decode(bytes.get(all..body)?)?) } else { None };
    let (segments, rest) = bytes[HEAD_BYTES..all].split_at(segments);
    let (rows, dead) = rest.split_at(rows);
    let covered = segments.as_chunks::<SEGMENT_BYTES>().0.iter().map(|bytes| {
        (get_u64(bytes, 0), Covered { scan_from: get_u64(bytes, 8), end: get_u64(bytes, 16) })
    });
    let mut checkpoint = Checkpoint {
        sequence: get_u64(bytes, 32),
        segments: covered.collect(),
        rows: rows.as_chunks::<ENTRY_BYTES>().0.iter().map(|row| decode_row(row)).collect(),
        manifest,
        ..Checkpoint::default()
    };
    for bytes in dead.as_chunks::<DEAD_BYTES>().0 {
        let key = ShardKey { extent: ExtentId::from_bytes(get(bytes, 0)), slot: Slot(bytes[16]) };
        let (generation, place, span) =
            (get_u64(bytes, 24), get_u64(bytes, 32), get_u64(bytes, 40));
        match bytes[17] {
            DEAD_COPY => checkpoint.copies.push(DeadCopy { generation, key, offset: place, span }),
            DEAD_TOMBSTONE => {
                checkpoint.tombstones.push((key, Tombstone { sequence: place, generation }));
            }
            _ => return None,
        }
    }
    Some(checkpoint)
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(CHECKPOINT_DIR).join(format!("ckpt-{number:016x}"))
}

/// Writes a checkpoint durably, points the superblock at it, then removes the previous one. Blocks.
pub(crate) fn store(core: &Core, capture: Capture, clean: bool) -> Result<(), StoreError> {
    let Capture { sequence, segments, dead_records, index, totals, first } = capture;
    let outline = Checkpoint::outline(sequence, segments, &dead_records);
    drop(dead_records);
    let image = core.flush_index(&index, totals).map(|flushed| match flushed {
        Flushed::Table(table) => encode(core.disk, outline, table.rows()),
        Flushed::Runs(manifest) => {
            encode(core.disk, Checkpoint { manifest: Some(manifest), ..outline }, &[])
        }
    });
    drop(index);
    let stored = image.and_then(|image| store_image(core, image, clean));
    let chain = stored.as_ref().ok().map(|&checkpoint| {
        let capture = first.capture();
        Chain { capture, checkpoint, sequence, next: 1 }
    });
    *core.chain.lock() = chain;
    stored?;
    if let Err(error) = increments::store(core, &first) {
        // The checkpoint is durable and sufficient for recovery.
        tracing::warn!(%error, "cannot write an incremental checkpoint: recovery will take longer");
    }
    Ok(())
}

/// Calls never overlap: they run on the helper thread, or while that thread has no work.
fn store_image(core: &Core, image: Vec<u8>, clean: bool) -> Result<u64, StoreError> {
    // The lock is not held while the image is written. That takes a second per million shards, and
    // a request that waited so long would report the disk as hung.
    let superblock = || core.superblock.lock();
    let number = superblock().now().checkpoint + 1;
    let next = path(&core.config.dir, number);
    let disk = core.host.disk.as_ref();
    core.leave_reserve(image.len() as u64)?;
    let sequence = get_u64(&image, 32);
    disk.replace(&next, &image).map_err(|e| core.write_failed("write", &next, &e))?;
    drop(image);
    let updated = superblock().update(|now| {
        now.checkpoint = number;
        now.clean = clean;
    });
    updated
        .inspect_err(|error| core.poison("change the superblock of", &core.config.dir, error))?;
    core.checkpointed.fetch_max(sequence, Ordering::Release);
    let runs = core.run_paths();
    // A failed removal only leaves garbage.
    for old in disk.list(&core.config.dir.join(CHECKPOINT_DIR)).unwrap_or_default() {
        if old != next && !runs.contains(&old) {
            drop(disk.remove_file(&old));
        }
    }
    Ok(number)
}

/// After a crash, removes the files that the current checkpoint does not need, such as an
/// unfinished checkpoint. On a full disk they would leave no space for the next checkpoint.
pub(crate) fn remove_others(core: &Core) {
    let runs = core.run_paths();
    let superblock = core.superblock.lock();
    let dir = &core.config.dir;
    let (own, increments) = (path(dir, superblock.now().checkpoint), superblock.now().checkpoint);
    for found in core.host.disk.list(&dir.join(CHECKPOINT_DIR)).unwrap_or_default() {
        if found != own && !runs.contains(&found) && !increments::is_of(&found, increments) {
            drop(core.host.disk.remove_file(&found));
        }
    }
}

impl Core {
    /// Updates the estimated size of the next checkpoint.
    pub(crate) fn measure_checkpoint(&self, dead_records: &DeadRecords) {
        let (index_bytes, merge_bytes) = self.index_space();
        self.merge_bytes.store(merge_bytes, Ordering::Relaxed);
        let segments = self.segments.lock().len();
        // A manifest lists the segments again.
        let segments = if merge_bytes > 0 { 2 * segments } else { segments };
        let bytes = image_bytes(segments, 0, dead_records.records_max()) as u64 + index_bytes;
        self.checkpoint_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Reads checkpoint `number`. Returns `None` if it is missing or damaged.
pub(crate) fn load(
    disk: &(dyn Disk + 'static),
    dir: &Path,
    number: u64,
    owner: DiskId,
) -> Option<Checkpoint> {
    let found = disk.read(&path(dir, number)).ok().and_then(|bytes| decode(&bytes, owner));
    if found.is_none() {
        tracing::warn!(dir = %dir.display(), number, "the checkpoint is damaged; rebuilding the index from all segments");
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::SessionId;

    fn key(counter: u64) -> ShardKey {
        ShardKey { extent: ExtentId { session: SessionId(1), counter }, slot: Slot(2) }
    }

    #[test]
    fn a_checkpoint_has_what_lives_and_what_lies_dead_and_a_damaged_one_is_none() {
        let row = Row {
            meta: ShardMeta { length: 5, created_ms: 6, ..ShardMeta::unknown(key(1)) },
            generation: 7,
            offset: 4096,
            reserved: 8,
            sequence: 9,
            crc: 10,
        };
        let copy = DeadCopy { generation: 7, key: key(2), offset: 8192, span: 128 };
        let tombstone = Tombstone { sequence: 11, generation: 12 };
        let mut dead_records = DeadRecords::default();
        dead_records.add(copy);
        dead_records.add_uncheckpointed(11, key(2));
        dead_records.mark(key(2), tombstone);
        let covered = BTreeMap::from([(7, Covered { scan_from: 4096, end: 16_384 })]);
        let outline = Checkpoint::outline(13, covered.clone(), &dead_records);
        let bytes = encode(DiskId(3), outline, &[row]);
        let expected = Checkpoint {
            sequence: 13,
            segments: covered,
            rows: vec![row],
            manifest: None,
            copies: vec![copy],
            tombstones: vec![(key(2), tombstone)],
        };
        assert_eq!(decode(&bytes, DiskId(3)), Some(expected));
        // Format 1. Keep these bytes as a test if the format changes.
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let first = concat!(
            "415348434b505432010000000000000003000000000000000000000000000000",
            "0d00000000000000010000000000000001000000000000000200000000000000",
            "0700000000000000001000000000000000400000000000000000000000000001",
            "0000000000000001020000000000000000000000000000000000000000000000",
            "0500000000000000060000000000000007000000000000000010000000000000",
            "080000000000000009000000000000000a000000000000000000000000000000",
            "0000000000000000000000000000000100000000000000020201000000000000",
            "0700000000000000002000000000000080000000000000000000000000000001",
            "000000000000000202020000000000000c000000000000000b00000000000000",
            "0000000000000000cda393af",
        );
        assert_eq!(hex, first);
        assert_eq!(decode(&bytes, DiskId(4)), None, "of another disk");
        for at in [0, 60, 100, bytes.len() - 1] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged, DiskId(3)), None, "damaged at {at}");
        }
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length], DiskId(3)), None, "cut at {length}");
        }
    }
}

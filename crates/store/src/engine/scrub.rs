//! The scrub reads every block of every shard and verifies its CRC, at the caller's pace. It also
//! verifies headers and trailers, which an index rebuild needs. A pass that starts with the index
//! on disk goes in disk order, and ends by verifying the index. Other passes go in key order.
//!
//! Findings and the position are saved in a small file after each finding, periodically and on
//! close, so a crash repeats at most [`SAVE_BYTES`]. A damaged shard stays listed until it is
//! replaced or deleted, and an unreadable one until it can be read.
//!
//! Each pass drops a segment from the page cache before it reads the first shard there. Any page
//! cached after that was read from the device or written during the pass.
//!
//! `pass_times.rs` records when passes started.

use super::pass_times::{self, PassTimes};
use super::readers::Reading;
use crate::device::buffer::{FRAME_BYTES, FramePool};
use crate::device::visits::ANSWER_MAX;
use crate::engine::Core;
use crate::format::{
    Class, FORMAT, HEADER_BYTES, Kind, RecordHeader, Trailer, blocks, get, get_u32, get_u64, put,
    size, trailer_bytes, trailer_offset,
};
use crate::index::item::{Order, SortKey};
use crate::segment::entry::Entry;
use crate::{ShardKey, StoreError};
use ashlar_host::Disk;
use ashlar_types::{BLOCK_BYTES, DiskId, ExtentId, Slot};
use parking_lot::MutexGuard;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FILE_NAME: &str = "ashlar.scrub";
const MAGIC: &[u8; 8] = b"ASHSCRUB";
const HEAD_BYTES: usize = 80;
const DAMAGED_BYTES: usize = 32;
/// Shards that are taken from the index at once.
const BATCH_SHARDS: usize = 256;
/// The most bytes that are verified again after a crash.
const SAVE_BYTES: u64 = 256 << 20;
/// The time limit of one disk operation of the scrub. Reading hundreds of small shards from a busy
/// disk could otherwise take long enough to make the disk look hung.
const VISIT_MAX: Duration = Duration::from_secs(1);
const _: () = assert!(VISIT_MAX.as_secs() < ANSWER_MAX.as_secs());

/// The damaged part of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// The content. Reads fail with [`StoreError::Corrupt`].
    Content,
    /// Only the header. The shard is readable, but an index rebuild would lose it.
    Header,
    /// Only the trailer, with the same effect as for the header.
    Trailer,
    /// The device returns a read error.
    Unreadable,
}

/// The result of one scrub step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubStep {
    /// Damage that was not already listed.
    pub found: Vec<(ShardKey, Damage)>,
    /// Bytes that were read and compared.
    pub verified_bytes: u64,
    /// Shards that were verified to their end.
    pub verified_shards: u64,
    /// The pass is complete, and the next step starts a new one.
    pub is_pass_end: bool,
}

/// The progress of a disk's scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubProgress {
    /// Passes over all shards that were finished, ever.
    pub passes: u64,
    /// The shard that this pass looked at last; `None`: it is at its beginning, or has yet to resume after a restart.
    pub position: Option<ShardKey>,
    /// Bytes that this pass has verified.
    pub pass_bytes: u64,
    /// Shards that are listed as damaged.
    pub damaged: u64,
    /// The time since the last finished pass started, if known. All data present then has been
    /// verified since.
    pub verified_age_ms: Option<u64>,
}

/// A shard, identified in the order of the current pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Key(ShardKey),
    /// Generation and offset.
    Place(u64, u64),
}

/// The position at which the next step continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    at: Position,
    /// The next block of this shard, or `None` if the shard is finished.
    block: Option<u64>,
}

/// A record that is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Damaged {
    sequence: u64,
    damage: Damage,
}

/// The scrub state of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Scrub {
    passes: u64,
    pass_bytes: u64,
    cursor: Option<Cursor>,
    /// The shard that was verified last, since the disk was opened.
    latest: Option<ShardKey>,
    damaged: BTreeMap<ShardKey, Damaged>,
    unsaved_bytes: u64,
    /// In a file of its own.
    times: PassTimes,
    /// The generations of the segments that this pass has dropped from the page cache. Not
    /// persisted.
    met: BTreeSet<u64>,
}

impl Damage {
    fn code(self) -> u8 {
        match self {
            Self::Content => 1,
            Self::Header => 2,
            Self::Trailer => 3,
            Self::Unreadable => 4,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Content),
            2 => Some(Self::Header),
            3 => Some(Self::Trailer),
            4 => Some(Self::Unreadable),
            _ => None,
        }
    }
}

impl ScrubStep {
    /// Adds the result of the following step.
    pub(crate) fn add(&mut self, next: Self) {
        self.found.extend(next.found);
        self.verified_bytes += next.verified_bytes;
        self.verified_shards += next.verified_shards;
        self.is_pass_end = next.is_pass_end;
    }
}

impl From<StoreError> for Damage {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Corrupt => Self::Content,
            _ => Self::Unreadable,
        }
    }
}

impl Scrub {
    /// Loads the saved state. A damaged file is ignored.
    pub(crate) fn load(disk: &(dyn Disk + 'static), dir: &Path, owner: DiskId) -> Self {
        let bytes = disk.read(&dir.join(FILE_NAME)).unwrap_or_default();
        let scrub = Self::decode(&bytes, owner).unwrap_or_default();
        Self { times: PassTimes::load(disk, dir, owner, scrub.passes), ..scrub }
    }

    fn encode(&self, disk: DiskId) -> Vec<u8> {
        let mut bytes = vec![0; HEAD_BYTES + DAMAGED_BYTES * self.damaged.len() + 4];
        put(&mut bytes, 0, *MAGIC);
        put(&mut bytes, 8, FORMAT.to_le_bytes());
        put(&mut bytes, 16, disk.0.to_le_bytes());
        put(&mut bytes, 32, self.passes.to_le_bytes());
        put(&mut bytes, 40, self.pass_bytes.to_le_bytes());
        if let Some(Cursor { at, block }) = self.cursor {
            match at {
                Position::Key(key) => {
                    put(&mut bytes, 12, [1, key.slot.0]);
                    put(&mut bytes, 48, key.extent.to_bytes());
                }
                Position::Place(generation, offset) => {
                    put(&mut bytes, 12, [2]);
                    put(&mut bytes, 48, generation.to_le_bytes());
                    put(&mut bytes, 56, offset.to_le_bytes());
                }
            }
            put(&mut bytes, 14, [u8::from(block.is_some())]);
            put(&mut bytes, 64, block.unwrap_or_default().to_le_bytes());
        }
        put(&mut bytes, 72, (self.damaged.len() as u64).to_le_bytes());
        let mut at = HEAD_BYTES;
        for (key, Damaged { sequence, damage }) in &self.damaged {
            put(&mut bytes, at, key.extent.to_bytes());
            put(&mut bytes, at + 16, [key.slot.0, damage.code()]);
            put(&mut bytes, at + 24, sequence.to_le_bytes());
            at += DAMAGED_BYTES;
        }
        let crc = crc32c::crc32c(&bytes[..at]);
        put(&mut bytes, at, crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8], disk: DiskId) -> Option<Self> {
        let body = bytes.len().checked_sub(4).filter(|&body| body >= HEAD_BYTES)?;
        let is_ours = get_u32(bytes, body) == crc32c::crc32c(&bytes[..body])
            && bytes[..8] == *MAGIC
            && get_u32(bytes, 8) == FORMAT
            && u128::from_le_bytes(get(bytes, 16)) == disk.0;
        let count = usize::try_from(get_u64(bytes, 72)).ok()?.checked_mul(DAMAGED_BYTES)?;
        if !is_ours || count.checked_add(HEAD_BYTES)? != body {
            return None;
        }
        let key = |at, slot| ShardKey {
            extent: ExtentId::from_bytes(get(bytes, at)),
            slot: Slot(bytes[slot]),
        };
        let block = (bytes[14] == 1).then(|| get_u64(bytes, 64));
        let at = match bytes[12] {
            1 => Some(Position::Key(key(48, 13))),
            2 => Some(Position::Place(get_u64(bytes, 48), get_u64(bytes, 56))),
            _ => None,
        };
        let cursor = at.map(|at| Cursor { at, block });
        let mut damaged = BTreeMap::new();
        for at in (HEAD_BYTES..body).step_by(DAMAGED_BYTES) {
            let damage = Damage::from_code(bytes[at + 17])?;
            let sequence = get_u64(bytes, at + 24);
            damaged.insert(key(at, at + 16), Damaged { sequence, damage });
        }
        let (passes, pass_bytes) = (get_u64(bytes, 32), get_u64(bytes, 40));
        Some(Self { passes, pass_bytes, cursor, damaged, ..Self::default() })
    }

    /// Returns the number and position of the current pass, and records the start of a new one.
    fn go_on(&mut self, now_ms: u64) -> (u64, Option<Cursor>) {
        if self.cursor.is_none() {
            self.times.begin(now_ms);
        }
        (self.passes, self.cursor)
    }

    /// Moves the cursor. A late step of a pass that has already ended is ignored, or the next pass
    /// would skip all shards before its position.
    fn advance(&mut self, pass: u64, cursor: Cursor, verified_bytes: u64) {
        if self.passes == pass {
            self.cursor = Some(cursor);
            self.pass_bytes += verified_bytes;
            self.unsaved_bytes += verified_bytes;
        }
    }

    /// Ends the pass, unless a concurrent step already has.
    fn end(&mut self, pass: u64, now_ms: u64) {
        if self.passes == pass {
            self.times.end(now_ms);
            self.passes += 1;
            self.pass_bytes = 0;
            self.cursor = None;
            self.met.clear();
        }
    }
}

impl Core {
    fn scrub(&self) -> MutexGuard<'_, Scrub> {
        self.scrub.lock()
    }

    /// Verifies about `budget_bytes` and at least one piece, but stops after [`VISIT_MAX`].
    /// Concurrent steps only duplicate work. Blocks.
    pub(crate) fn scrub_visit(
        self: &Arc<Self>,
        budget_bytes: u64,
    ) -> Result<ScrubStep, StoreError> {
        let clock = &self.host.clock;
        let (mut step, began) = (ScrubStep::default(), clock.now());
        let (reading, mut batch) = (Reading::enter(self), VecDeque::new());
        let (pass, mut cursor) = self.scrub().go_on(clock.wall_ms());
        let begins = cursor.is_none();
        while step.verified_bytes < budget_bytes.max(1) && clock.now() - began < VISIT_MAX {
            if batch.is_empty() {
                batch = self.next_batch(cursor)?;
            }
            let Some((at, entry)) = batch.pop_front() else {
                self.scrub().end(pass, clock.wall_ms());
                step.is_pass_end = true;
                break;
            };
            // The shard at the cursor may have been deleted or replaced.
            let block = cursor.filter(|cursor| cursor.at == at).and_then(|cursor| cursor.block);
            let block = block.filter(|block| *block < blocks(entry.meta.length)).unwrap_or(0);
            self.drop_cached_segment(&entry);
            let before = step.verified_bytes;
            let verdict = verify_piece(&entry, &self.pool, block, &mut step.verified_bytes);
            let next = match verdict {
                Ok(next) => {
                    step.verified_shards += u64::from(next.is_none());
                    if next.is_none() {
                        self.note_readable(&entry);
                    }
                    next
                }
                Err(damage) => {
                    step.found.extend(self.note_damage(&entry, damage));
                    None
                }
            };
            let reached = *cursor.insert(Cursor { at, block: next });
            let mut scrub = self.scrub();
            scrub.advance(pass, reached, step.verified_bytes - before);
            scrub.latest = Some(entry.meta.key);
            if next.is_some() {
                batch.push_front((at, entry));
            }
        }
        drop((batch, reading));
        if step.is_pass_end {
            self.verify_index();
        }
        let disk = self.disk.to_string();
        metrics::counter!("ashlar_store_scrubbed_bytes_total", "disk" => disk.clone())
            .increment(step.verified_bytes);
        metrics::counter!("ashlar_store_damage_found_total", "disk" => disk)
            .increment(step.found.len() as u64);
        if step.is_pass_end || !step.found.is_empty() || self.scrub().unsaved_bytes >= SAVE_BYTES {
            self.save_scrub();
        }
        // A pass that fits into one step is soon repeated, so its time is not worth a write.
        if begins && !step.is_pass_end {
            self.save_pass_times();
        }
        Ok(step)
    }

    /// Drops a segment from the page cache once per pass, so that the scrub reads the device.
    fn drop_cached_segment(&self, entry: &Entry) {
        let is_new = self.scrub().met.insert(entry.segment.header.generation);
        if is_new {
            // If the file cannot be opened, the read reports that.
            drop(entry.segment.file.forget_cached());
        }
    }

    /// Whether the current pass, or the next one, goes in disk order.
    pub(crate) fn scrubs_in_disk_order(&self) -> bool {
        let at = self.scrub().cursor.map(|cursor| cursor.at);
        matches!(at, Some(Position::Place(..))) || self.index.read().is_on_disk()
    }

    /// The shards with which a pass continues. Blocks.
    fn next_batch(
        &self,
        cursor: Option<Cursor>,
    ) -> Result<VecDeque<(Position, Entry)>, StoreError> {
        let (order, at) = match cursor.map(|cursor| cursor.at) {
            Some(Position::Key(key)) => (Order::Key, SortKey::shard(key)),
            Some(Position::Place(generation, offset)) => {
                (Order::Place, SortKey::place(generation, offset))
            }
            None if self.scrubs_in_disk_order() => (Order::Place, Order::Place.range().start),
            None => (Order::Key, Order::Key.range().start),
        };
        let is_finished = cursor.is_some_and(|cursor| cursor.block.is_none());
        let start = if is_finished { at.successor() } else { at };
        let mut batch = VecDeque::new();
        for row in self.scan(start..order.range().end, BATCH_SHARDS)? {
            let at = if order == Order::Key {
                Position::Key(row.meta.key)
            } else {
                Position::Place(row.generation, row.offset)
            };
            batch.push_back((at, self.resolve(&row)?));
        }
        Ok(batch)
    }

    /// Lists a record as damaged if it is still in the index. Returns the finding if it is new.
    pub(crate) fn note_damage(&self, entry: &Entry, damage: Damage) -> Option<(ShardKey, Damage)> {
        let (key, sequence) = (entry.meta.key, entry.sequence);
        let damaged = Damaged { sequence, damage };
        // Under the index lock, so that a commit that removes the shard also removes this finding.
        let listed = self.with_row(key, |row| {
            row.filter(|row| row.sequence == sequence)?;
            Some(self.scrub().damaged.insert(key, damaged))
        });
        let before = listed.ok()??;
        (before != Some(damaged)).then(|| {
            let (extent, slot) = (key.extent, key.slot);
            tracing::warn!(%extent, %slot, ?damage, segment = ?entry.segment, "a shard is damaged");
            (key, damage)
        })
    }

    /// The shard was deleted or replaced.
    pub(crate) fn forget_damage(&self, key: ShardKey) {
        self.scrub().damaged.remove(&key);
    }

    /// Removes findings for records that are no longer in the index. Called before the committer starts. Blocks.
    pub(crate) fn prune_damage(&self) {
        let mut damaged = std::mem::take(&mut self.scrub().damaged);
        damaged.retain(|&key, listed| {
            !self.row(key).is_ok_and(|row| row.is_none_or(|row| row.sequence != listed.sequence))
        });
        self.scrub().damaged = damaged;
    }

    /// Clears an `Unreadable` finding after the whole shard was read.
    fn note_readable(&self, entry: &Entry) {
        let mut scrub = self.scrub();
        let listed = scrub.damaged.get(&entry.meta.key);
        if listed.is_some_and(|listed| listed.damage == Damage::Unreadable) {
            scrub.damaged.remove(&entry.meta.key);
        }
    }

    /// Whether a record is listed as damaged.
    pub(crate) fn is_listed(&self, entry: &Entry) -> bool {
        let scrub = self.scrub();
        let listed = scrub.damaged.get(&entry.meta.key);
        listed.is_some_and(|listed| listed.sequence == entry.sequence)
    }

    /// The shards that are listed as damaged.
    pub(crate) fn damaged(&self) -> Vec<(ShardKey, Damage)> {
        self.scrub().damaged.iter().map(|(&key, damaged)| (key, damaged.damage)).collect()
    }

    /// Does not visit the findings: this runs for every ping, and a dead disk lists all its shards.
    pub(crate) fn scrub_progress(&self) -> ScrubProgress {
        let now_ms = self.host.clock.wall_ms();
        let scrub = self.scrub();
        ScrubProgress {
            passes: scrub.passes,
            position: scrub.cursor.and_then(|cursor| match cursor.at {
                Position::Key(key) => Some(key),
                Position::Place(..) => scrub.latest,
            }),
            pass_bytes: scrub.pass_bytes,
            damaged: scrub.damaged.len() as u64,
            verified_age_ms: scrub.times.verified_age_ms(now_ms),
        }
    }

    /// Saves the position and findings. After a failure, a restart only repeats work.
    pub(crate) fn save_scrub(&self) {
        self.save(FILE_NAME, |scrub| {
            scrub.unsaved_bytes = 0;
            scrub.encode(self.disk)
        });
    }

    /// Saves the pass times. After a failure they may be unknown at the next start.
    pub(crate) fn save_pass_times(&self) {
        self.save(pass_times::FILE_NAME, |scrub| scrub.times.encode(self.disk, scrub.passes));
    }

    fn save(&self, name: &str, encode: impl FnOnce(&mut Scrub) -> Vec<u8>) {
        if !self.is_writable() {
            return;
        }
        let file = self.scrub_file.lock();
        let bytes = encode(&mut self.scrub());
        let path = self.config.dir.join(name);
        let saved = self.host.disk.replace(&path, &bytes);
        drop(file);
        if let Err(error) = saved.map_err(|error| self.write_failed("write", &path, &error)) {
            tracing::warn!(%error, "cannot save scrub progress");
        }
    }
}

/// Verifies a small shard, or some blocks of a large one. Returns the next block, if any.
fn verify_piece(
    entry: &Entry,
    pool: &Arc<FramePool>,
    block: u64,
    bytes: &mut u64,
) -> Result<Option<u64>, Damage> {
    let count = blocks(entry.meta.length);
    let step = FRAME_BYTES as u64 / u64::from(BLOCK_BYTES);
    let end = (block + step).min(count);
    *bytes +=
        (end * u64::from(BLOCK_BYTES)).min(entry.meta.length) - block * u64::from(BLOCK_BYTES);
    if entry.segment.header.class == Class::Small {
        entry.verify(pool)?;
    } else if block < end {
        entry.verify_blocks(pool, block, end)?;
    }
    if end < count {
        return Ok(Some(end));
    }
    // Checked last, so that damage to the content takes precedence.
    *bytes += HEADER_BYTES as u64;
    verify_record(entry)?;
    Ok(None)
}

/// Verifies the header and trailer, which an index rebuild needs.
fn verify_record(entry: &Entry) -> Result<(), Damage> {
    let (seed, file) = (entry.segment.seed, &entry.segment.file);
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(&mut bytes, entry.offset).map_err(|_| Damage::Unreadable)?;
    let header = RecordHeader::decode(&bytes, seed, entry.offset).ok_or(Damage::Header)?;
    let is_shard = matches!(header.kind, Kind::Shard | Kind::Move);
    if header.meta.key != entry.meta.key || !is_shard {
        return Err(Damage::Header);
    }
    if entry.segment.header.class == Class::Small {
        let is_its_own = header.sequence == entry.sequence && header.crc == entry.crc;
        return if is_its_own { Ok(()) } else { Err(Damage::Header) };
    }
    let mut bytes = vec![0; size(trailer_bytes(entry.reserved))];
    let at = trailer_offset(entry.offset, entry.reserved);
    file.read_exact_at(&mut bytes, at).map_err(|_| Damage::Unreadable)?;
    let trailer = Trailer::decode(&bytes, seed, &header).ok_or(Damage::Trailer)?;
    let is_its_own = trailer.sequence == entry.sequence && trailer.length == entry.meta.length;
    if is_its_own { Ok(()) } else { Err(Damage::Trailer) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::SessionId;

    #[test]
    fn format_1_is_these_bytes() {
        let key = |counter| ShardKey {
            extent: ExtentId { session: SessionId(1), counter },
            slot: Slot(2),
        };
        let damaged = Damaged { sequence: 9, damage: Damage::Header };
        let scrub = Scrub {
            passes: 3,
            pass_bytes: 4,
            cursor: Some(Cursor { at: Position::Key(key(5)), block: Some(77) }),
            damaged: BTreeMap::from([(key(6), damaged)]),
            ..Scrub::default()
        };
        let bytes = scrub.encode(DiskId(1));
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let first = concat!(
            "4153485343525542010000000102010001000000000000000000000000000000",
            "0300000000000000040000000000000000000000000000010000000000000005",
            "4d00000000000000010000000000000000000000000000010000000000000006",
            "02020000000000000900000000000000c4712435",
        );
        assert_eq!(hex, first);
        assert_eq!(Scrub::decode(&bytes, DiskId(1)), Some(scrub));
    }

    #[test]
    fn the_file_keeps_all_and_a_damaged_one_says_nothing() {
        let key = |counter| ShardKey {
            extent: ExtentId { session: SessionId(1), counter },
            slot: Slot(2),
        };
        let damaged = Damaged { sequence: 9, damage: Damage::Header };
        for cursor in [
            None,
            Some(Cursor { at: Position::Place(8, 4096), block: Some(3) }),
            Some(Cursor { at: Position::Key(key(5)), block: None }),
            Some(Cursor { at: Position::Key(key(5)), block: Some(0) }),
            Some(Cursor { at: Position::Key(key(5)), block: Some(77) }),
        ] {
            let scrub = Scrub {
                passes: 3,
                pass_bytes: 4,
                cursor,
                damaged: BTreeMap::from([(key(6), damaged)]),
                ..Scrub::default()
            };
            let bytes = scrub.encode(DiskId(1));
            assert_eq!(Scrub::decode(&bytes, DiskId(1)), Some(scrub));
            assert_eq!(Scrub::decode(&bytes, DiskId(2)), None);
            for at in [0, 40, bytes.len() - 1] {
                let mut rotten = bytes.clone();
                rotten[at] ^= 1;
                assert_eq!(Scrub::decode(&rotten, DiskId(1)), None, "{at}");
            }
            for length in 0..bytes.len() {
                assert_eq!(Scrub::decode(&bytes[..length], DiskId(1)), None, "cut at {length}");
            }
        }
    }

    #[test]
    fn a_step_that_is_late_has_the_next_pass_leave_out_nothing() {
        let extent = ExtentId { session: SessionId(1), counter: 9 };
        let last = Cursor { at: Position::Key(ShardKey { extent, slot: Slot(2) }), block: None };
        let mut scrub = Scrub::default();
        let (pass, _) = scrub.go_on(10);
        scrub.advance(pass, last, 5);
        scrub.end(pass, 20);
        assert_eq!(scrub.go_on(30), (1, None));
        let next = scrub.clone();
        scrub.advance(pass, last, 5);
        scrub.end(pass, 40);
        assert_eq!(scrub, next);
    }
}

//! Rebuilds the index from the checkpoint, its increments and a scan of all later records (D9).
//!
//! A record with a valid header and invalid content is one of two things:
//!
//! - If it is newer than the last sequence known to be acknowledged, it is a torn write. A
//!   tombstone is written over it, so that a later scan does not mistake it for damage.
//! - Otherwise it is damaged. It stays in the index, so that readers get `Corrupt` instead of
//!   `NotFound` and repair finds it.
//!
//! The scan continues past an invalid header, which must not hide the records after it.
//!
//! Each segment is dropped from the page cache before its scan, because after a failed sync the
//! cache holds data that never reached the disk. It is synced after the scan, so that a retried
//! write is never acknowledged on the strength of a record that a power loss could still remove.

use super::increments::{self, Increment, Known};
use crate::checkpoint::{self, Checkpoint, Covered};
use crate::config::StoreConfig;
use crate::device::buffer::FramePool;
use crate::device::files::Files;
use crate::engine::progress::{Chain, Recovered};
use crate::format::{
    Class, HEADER_BYTES, Kind, PAGE, RECORD_ALIGN, RecordHeader, SegmentHeader, Superblock,
    Trailer, large_span, round_up, size, trailer_bytes, trailer_offset,
};
use crate::index::run::RunError;
use crate::index::sums::Sums;
use crate::index::{Index, Layers};
use crate::segment::dead_records::{DeadRecords, Tombstone};
use crate::segment::entry::{Condemned, Entry, Row};
use crate::segment::{self, SEGMENT_DIR, Segment};
use crate::{ShardKey, StoreError};
use ashlar_host::Disk;
use ashlar_types::DiskId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Large segments are searched for lost headers in pieces of this size.
const SEARCH_BYTES: u64 = 1 << 20;
/// The most unreadable pages that recovery skips. More indicate a failed device rather than bad
/// sectors, and the open fails instead of reporting their shards as absent.
pub(crate) const BAD_PAGES_MAX: u64 = 16;

/// The state of a disk after recovery.
pub(crate) struct State {
    pub(crate) index: Index,
    pub(crate) sums: Sums,
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    pub(crate) dead_records: DeadRecords,
    /// Ranges that still have to be punched.
    pub(crate) condemned: Vec<Condemned>,
    /// The keys of incomplete records that were never acknowledged.
    pub(crate) torn: Vec<ShardKey>,
    /// Everything up to this sequence is known to have been durable.
    pub(crate) acked: u64,
    /// The highest sequence or generation on the disk.
    pub(crate) highest: u64,
    /// Acknowledged shards whose content is invalid.
    pub(crate) damaged: BTreeSet<ShardKey>,
    pub(crate) found: Recovered,
    /// The chain that new increments extend. `None` unless the checkpoint covers every record.
    pub(crate) chain: Option<Chain>,
}

/// A record found by the scan.
struct Found {
    kind: Kind,
    entry: Entry,
    is_whole: bool,
}

struct Scan<'a> {
    pool: &'a Arc<FramePool>,
    records: Vec<Found>,
    acked: u64,
    /// The highest sequence or generation seen.
    highest: u64,
    /// Reservations that never became shards.
    abandoned: Vec<(ShardKey, Condemned)>,
    /// Zeros between and after records: holes, unused space, or reservations to which nothing was written.
    blank: Vec<Condemned>,
    scanned_bytes: u64,
    /// The number of unreadable pages that may still be skipped.
    bad_pages_left: u64,
}

/// Why an attempt at recovery failed.
enum Failure {
    Segment(StoreError),
    Run(RunError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Segment(error)
    }
}

/// Recovers a disk, skipping up to `bad_pages_max` unreadable pages. If an index run cannot be
/// read, falls back to a scan of all segments.
pub(crate) fn recover(
    disk: &(dyn Disk + 'static),
    files: &Arc<Files>,
    config: &StoreConfig,
    superblock: &Superblock,
    pool: &Arc<FramePool>,
    bad_pages_max: u64,
) -> Result<State, StoreError> {
    match attempt(disk, files, config, superblock, pool, bad_pages_max) {
        Ok(state) => Ok(state),
        Err(Failure::Segment(error)) => Err(error),
        Err(Failure::Run(RunError { path, cause, is_permanent, .. })) => {
            if !is_permanent && bad_pages_max == 0 {
                return Err(StoreError::unreadable(&path, &cause));
            }
            tracing::warn!(path = %path.display(), %cause, "cannot read an index file; rebuilding the index from all segments");
            let without_index = Superblock { checkpoint: 0, ..*superblock };
            recover(disk, files, config, &without_index, pool, bad_pages_max)
        }
    }
}

fn attempt(
    disk: &(dyn Disk + 'static),
    files: &Arc<Files>,
    config: &StoreConfig,
    superblock: &Superblock,
    pool: &Arc<FramePool>,
    mut bad_pages_left: u64,
) -> Result<State, Failure> {
    let checkpoint = (superblock.checkpoint > 0)
        .then(|| checkpoint::load(disk, &config.dir, superblock.checkpoint, superblock.disk))
        .flatten();
    let increments = checkpoint.as_ref().map_or_else(Vec::new, |checkpoint| {
        increments::load(disk, &config.dir, superblock, checkpoint.sequence)
    });
    let has_rows = increments.iter().any(|increment| !increment.rows.is_empty());
    let says_clean = superblock.clean && checkpoint.is_some();
    let chain = checkpoint.as_ref().map(|checkpoint| Chain {
        capture: 0,
        checkpoint: superblock.checkpoint,
        sequence: checkpoint.sequence,
        next: 1 + increments.len() as u64,
    });
    let mut checkpoint = checkpoint.unwrap_or_default();
    let mut acked = checkpoint.sequence;
    let mut known = BTreeMap::new();
    if let Some(last) = increments.last() {
        acked = last.sequence;
        known.clone_from(&last.segments);
        checkpoint.segments =
            known.iter().map(|(&generation, known)| (generation, known.covered)).collect();
    }
    let dir = config.dir.join(SEGMENT_DIR);
    let (owner, covered) = (superblock.disk, &checkpoint.segments);
    let segments = open_segments(disk, files, &dir, owner, covered, &known, &mut bad_pages_left)?;
    // If the last write of the superblock was lost, its clean flag may be stale.
    let is_used = |segment: &Arc<Segment>| goes_on(segment, &checkpoint.segments);
    let is_clean = says_clean && !has_rows && !segments.values().any(is_used);
    let (records, abandoned, blank) = (Vec::new(), Vec::new(), Vec::new());
    let highest = segments.keys().next_back().copied().unwrap_or_default().max(acked);
    let scanned_bytes = 0;
    let mut scan =
        Scan { pool, records, acked, highest, abandoned, blank, scanned_bytes, bad_pages_left };
    for increment in increments {
        scan.add_increment(&segments, increment);
    }
    for segment in segments.values() {
        match checkpoint.segments.get(&segment.header.generation) {
            Some(_) if is_clean => {}
            Some(covered) => scan.segment(segment, covered.scan_from)?,
            None => scan.segment(segment, PAGE)?,
        }
    }
    end_older(&segments);
    let mut layers = Layers::default();
    if let Some(manifest) = &checkpoint.manifest {
        layers = manifest.open(disk, &config.dir, owner).map_err(Failure::Run)?;
        checkpoint.rows =
            manifest.affected_rows(&layers, scan.keys(), &segments).map_err(Failure::Run)?;
        scan.highest = scan.highest.max(manifest.highest_number());
    }
    let state = build(checkpoint, layers, segments, scan, is_clean);
    // Records found here must enter a new checkpoint before any increment follows.
    let chain = chain.filter(|_| state.found.records == 0);
    Ok(State { chain, ..state })
}

/// Opens all segments. The headers of full segments come from `known` instead of the disk.
fn open_segments(
    disk: &(dyn Disk + 'static),
    files: &Arc<Files>,
    dir: &Path,
    owner: DiskId,
    covered: &BTreeMap<u64, Covered>,
    known: &BTreeMap<u64, Known>,
    bad_pages_left: &mut u64,
) -> Result<BTreeMap<u64, Arc<Segment>>, StoreError> {
    let full = known.iter().filter(|(_, known)| known.is_full()).map(|(&generation, known)| {
        let Known { class, bytes, length, .. } = *known;
        let header = SegmentHeader { class, disk: owner, generation, bytes };
        (dir.join(segment::name(class, generation)), (header, length))
    });
    let full: BTreeMap<PathBuf, (SegmentHeader, u64)> = full.collect();
    let mut segments = BTreeMap::new();
    for path in disk.list(dir).map_err(|e| StoreError::unreadable(dir, &e))? {
        let read = match full.get(&path) {
            Some(&known) => Ok(Some(known)),
            None => Segment::read_header(disk, &path, owner),
        };
        let may_pass = *bad_pages_left > 0;
        let unreadable = read.as_ref().err().filter(|_| may_pass).cloned();
        let found = match &unreadable {
            None => read?,
            Some(error) => {
                tracing::warn!(%error, "segment header is unreadable; identifying the segment by its file name");
                *bad_pages_left -= 1;
                Segment::header_by_name(disk, &path, owner)?
            }
        };
        let Some((header, length)) = found else {
            tracing::warn!(path = %path.display(), "skipping a file that is not a segment of this disk");
            continue;
        };
        // A segment recorded as full stays full, because a later recovery would not scan its tail.
        let end = covered
            .get(&header.generation)
            .map_or(PAGE, |covered| covered.end.max(covered.scan_from));
        // Never append to a segment whose header may be permanently unreadable.
        let end = if unreadable.is_some() { end.max(header.bytes) } else { end };
        let segment = Segment::new(files.file(&path, length), path, header, end);
        segments.insert(header.generation, Arc::new(segment));
    }
    Ok(segments)
}

/// Whether a segment was created or appended to after the checkpoint. Also `true` after a read
/// error, so that a scan decides.
fn goes_on(segment: &Segment, covered: &BTreeMap<u64, Covered>) -> bool {
    let Some(Covered { scan_from, end }) = covered.get(&segment.header.generation).copied() else {
        return true;
    };
    if scan_from >= segment.header.bytes {
        return false;
    }
    let mut bytes = [0; HEADER_BYTES];
    match segment.file.read_exact_at(&mut bytes, end) {
        Ok(()) => RecordHeader::decode(&bytes, segment.seed, end).is_some(),
        Err(error) => error.kind() != io::ErrorKind::UnexpectedEof,
    }
}

/// Marks all large segments except the newest as full. The last shards of an older one may have
/// been punched with their headers. The scan then ends early, and the segment would appear shorter
/// and denser than it is.
fn end_older(segments: &BTreeMap<u64, Arc<Segment>>) {
    let large = segments.values().rev().filter(|segment| segment.header.class == Class::Large);
    for segment in large.skip(1) {
        let mut taken = segment.taken();
        taken.end = taken.end.max(segment.header.bytes);
    }
}

/// Replays records in sequence order on top of a checkpoint.
struct Builder<'a> {
    segments: &'a BTreeMap<u64, Arc<Segment>>,
    /// For an index on disk, only the shards that recovery may change.
    index: BTreeMap<ShardKey, Entry>,
    dead_records: DeadRecords,
    condemned: Vec<Condemned>,
    /// The sequences of checkpoint entries whose segment is missing. A later record must move or
    /// delete each of them, or the shard is lost.
    lost: BTreeMap<ShardKey, u64>,
    /// Entries whose content is invalid.
    damaged: BTreeSet<ShardKey>,
}

impl<'a> Builder<'a> {
    fn new(segments: &'a BTreeMap<u64, Arc<Segment>>, checkpoint: &Checkpoint) -> Self {
        let is_here = |row: &&Row| segments.contains_key(&row.generation);
        let entry = |row: &Row| Some((row.meta.key, row.entry(segments.get(&row.generation)?)));
        let lost = checkpoint.rows.iter().filter(|row| !is_here(row));
        let mut builder = Self {
            segments,
            // Built in bulk: inserting in key order would leave the tree's nodes half empty.
            index: checkpoint.rows.iter().filter_map(entry).collect(),
            dead_records: DeadRecords::default(),
            condemned: Vec::new(),
            lost: lost.map(|row| (row.meta.key, row.sequence)).collect(),
            damaged: BTreeSet::new(),
        };
        let here = checkpoint.copies.iter().filter(|copy| segments.contains_key(&copy.generation));
        here.for_each(|copy| builder.dead_records.add(*copy));
        for &(key, tombstone) in &checkpoint.tombstones {
            builder.dead_records.mark(key, tombstone);
        }
        builder
    }

    /// Applies a record that the checkpoint does not reflect.
    fn take(&mut self, Found { kind, entry, is_whole }: Found) {
        let (key, sequence) = (entry.meta.key, entry.sequence);
        let known = self.index.get(&key).map(|known| known.sequence);
        let newest = known.max(self.lost.get(&key).copied());
        let deleted = self.dead_records.tombstone(key).map(|tombstone| tombstone.sequence);
        if kind == Kind::Tombstone {
            if newest < Some(sequence) {
                self.lost.remove(&key);
                self.damaged.remove(&key);
                let before = self.index.remove(&key);
                before.into_iter().for_each(|before| self.dead_records.add(before.dead_copy()));
            }
            let generation = entry.segment.header.generation;
            // Keeps the tombstone until the next checkpoint is durable. On a full disk the shard
            // may be punched before that.
            self.dead_records.add_uncheckpointed(sequence, key);
            self.dead_records.mark(key, Tombstone { sequence, generation });
        } else if kind == Kind::Move && newest == Some(sequence) && deleted < newest {
            self.relocate(entry, is_whole);
        } else if newest.max(deleted) < Some(sequence) {
            self.show(entry, is_whole);
        } else {
            self.dead_records.add(entry.dead_copy());
        }
    }

    /// Applies a record with a sequence that the checkpoint covers. Compaction may have moved it
    /// since.
    fn take_again(&mut self, found: Found) {
        let (key, sequence) = (found.entry.meta.key, found.entry.sequence);
        match found.kind {
            Kind::Move => self.take(found),
            Kind::Tombstone => {
                let known = self.dead_records.tombstone(key);
                if known.is_some_and(|known| known.sequence == sequence) {
                    let generation = found.entry.segment.header.generation;
                    self.dead_records.mark(key, Tombstone { sequence, generation });
                }
            }
            Kind::Shard | Kind::Pad => {}
        }
    }

    /// Applies a move. A torn copy is discarded if the original is intact.
    fn relocate(&mut self, entry: Entry, is_whole: bool) {
        let key = entry.meta.key;
        let shown = self.index.get(&key).map(Entry::place);
        if shown == Some(entry.place()) {
            // Already indexed here. A scan that starts at an open reservation sees later records
            // again.
            return;
        }
        let is_known = shown.is_some() && !self.damaged.contains(&key);
        if is_whole || !is_known {
            self.show(entry, is_whole);
        } else {
            self.dead_records.add(entry.dead_copy());
        }
    }

    fn show(&mut self, entry: Entry, is_whole: bool) {
        let key = entry.meta.key;
        self.lost.remove(&key);
        if is_whole {
            self.damaged.remove(&key);
        } else {
            self.damaged.insert(key);
        }
        self.condemned.extend(entry.unfilled(0));
        let before = self.index.insert(key, entry);
        before.into_iter().for_each(|before| self.dead_records.add(before.dead_copy()));
    }

    /// Queues dead large records for punching, and counts the live shards of each segment.
    fn finish(&mut self) {
        for copy in self.dead_records.copies() {
            let segment = self.segments.get(&copy.generation).expect("a copy lies in a segment");
            if segment.header.class == Class::Large {
                let (from, to, segment) = (copy.offset, copy.offset + copy.span, segment.clone());
                let copy = Some(*copy);
                self.condemned.push(Condemned { segment, from, to, copy, era: 0 });
            }
        }
        for entry in self.index.values() {
            entry.segment.gain(entry.span());
        }
        for key in self.lost.keys() {
            tracing::error!(extent = %key.extent, "a shard's segment file is missing");
        }
    }
}

/// Builds the index: the newest record of each key that is not deleted.
fn build(
    checkpoint: Checkpoint,
    layers: Layers,
    segments: BTreeMap<u64, Arc<Segment>>,
    mut scan: Scan<'_>,
    is_clean: bool,
) -> State {
    let scanned_bytes = scan.scanned_bytes;
    let mut found = Recovered { clean: is_clean, scanned_bytes, ..Recovered::default() };
    let mut builder = Builder::new(&segments, &checkpoint);
    // A shard sorts before its moves, even if they are in an older segment.
    let order = |record: &Found| (record.entry.sequence, record.kind == Kind::Move, record.place());
    scan.records.sort_by_key(order);
    // Records after an open reservation are found twice: in an increment and by the scan.
    scan.records.dedup_by_key(|record| (record.entry.sequence, record.place()));
    let (mut torn, acked, highest) = (Vec::new(), scan.acked, scan.highest);
    for record in scan.records {
        found.records += 1;
        if record.entry.sequence <= checkpoint.sequence {
            builder.take_again(record);
            continue;
        }
        if !record.is_whole && record.entry.sequence > acked {
            found.torn += 1;
            torn.push(record.entry.meta.key);
            // Never acknowledged. Track it as dead, so that its tombstone is kept.
            builder.dead_records.add(record.entry.dead_copy());
            continue;
        }
        builder.take(record);
    }
    let abandoned = scan.abandoned.len();
    for (key, condemned) in scan.abandoned {
        // An indexed shard that has lost its trailer is damaged, not abandoned. Do not punch it.
        let shown = builder.index.get(&key).map(Entry::place);
        if shown != Some((condemned.segment.header.generation, condemned.from)) {
            builder.condemned.push(condemned);
        }
    }
    builder.condemned.extend(scan.blank.into_iter().filter_map(|gap| {
        // New records may be written after the end before the gap is punched.
        let to = gap.to.min(gap.segment.taken().end);
        (gap.from < to).then_some(Condemned { to, ..gap })
    }));
    builder.finish();
    let Builder { index, dead_records, condemned, lost, damaged, .. } = builder;
    found.damaged = (damaged.len() + lost.len()) as u64;
    if found.damaged > 0 || found.torn > 0 || abandoned > 0 {
        let Recovered { damaged, torn, .. } = found;
        tracing::warn!(
            damaged,
            torn,
            abandoned,
            "disk recovery found damaged or incomplete records"
        );
    }
    let (index, sums) = match checkpoint.manifest {
        Some(manifest) => manifest.restore(layers, &checkpoint.rows, &index, &segments),
        None => {
            drop(checkpoint.rows);
            let sums = Sums::of(&index);
            (Index::in_memory(index, &segments), sums)
        }
    };
    let chain = None;
    State {
        index,
        sums,
        segments,
        dead_records,
        condemned,
        torn,
        acked,
        highest,
        damaged,
        found,
        chain,
    }
}

impl Found {
    fn place(&self) -> (u64, u64) {
        self.entry.place()
    }
}

impl Scan<'_> {
    /// The keys of all records and abandoned reservations that were found.
    fn keys(&self) -> BTreeSet<ShardKey> {
        let records = self.records.iter().map(|record| record.entry.meta.key);
        records.chain(self.abandoned.iter().map(|(key, _)| *key)).collect()
    }

    /// Adds the records of an increment without verifying them: they were durable when it was
    /// written. Records in removed segments are skipped.
    fn add_increment(&mut self, segments: &BTreeMap<u64, Arc<Segment>>, increment: Increment) {
        for (kind, row) in increment.rows {
            if let Some(segment) = segments.get(&row.generation) {
                self.records.push(Found { kind, entry: row.entry(segment), is_whole: true });
            }
        }
    }

    fn segment(&mut self, segment: &Arc<Segment>, from: u64) -> Result<(), StoreError> {
        if from >= segment.header.bytes {
            return Ok(());
        }
        let scanned = segment.file.forget_cached().and_then(|()| match segment.header.class {
            Class::Small => self.small(segment, from),
            Class::Large => self.large(segment, from),
        });
        scanned
            .and_then(|end| {
                let mut taken = segment.taken();
                taken.end = taken.end.max(end);
                drop(taken);
                segment.file.sync_data()
            })
            .map_err(|e| StoreError::unreadable(&segment.path, &e))
    }

    /// Scans a small segment. Returns the end of the last record or, if a page was unreadable and
    /// may hold records, the end of the file.
    fn small(&mut self, segment: &Arc<Segment>, from: u64) -> io::Result<u64> {
        let length = segment.file.len()?.max(from);
        let (mut bytes, bad_pages_left) = (vec![0; size(length - from)], self.bad_pages_left);
        self.read(segment, &mut bytes, from)?;
        self.scanned_bytes += length - from;
        let (mut at, mut end) = (0, from);
        while at + HEADER_BYTES <= bytes.len() {
            let offset = from + at as u64;
            let header = RecordHeader::decode(&bytes[at..], segment.seed, offset);
            let Some(header) = header.filter(|header| header.span >= HEADER_BYTES as u64) else {
                at += size(RECORD_ALIGN);
                continue;
            };
            let content = at + HEADER_BYTES..at + HEADER_BYTES + size(header.meta.length);
            let is_whole = bytes.get(content).is_some_and(|b| crc32c::crc32c(b) == header.crc);
            self.acked = self.acked.max(header.acked);
            self.highest = self.highest.max(header.sequence);
            let entry = entry(segment, &header, header.meta.length, header.sequence, header.crc);
            self.records.push(Found { kind: header.kind, entry, is_whole });
            // After invalid content the next header may be at any aligned offset.
            at += if is_whole { size(header.span) } else { size(RECORD_ALIGN) };
            // Include damaged content, because part of it may be intact.
            end = end.max(from + at as u64).max((offset + header.span).min(length));
        }
        let is_read = self.bad_pages_left == bad_pages_left;
        Ok(round_up(if is_read { end } else { length }, PAGE))
    }

    /// Scans a large segment. Returns the end of the last reservation or, if a later page was
    /// unreadable and may hold a shard, the end of the segment.
    fn large(&mut self, segment: &Arc<Segment>, from: u64) -> io::Result<u64> {
        let length = segment.file.len()?;
        let (mut at, mut end, mut bad_pages_left) = (from, from, self.bad_pages_left);
        while at + PAGE <= length {
            let mut bytes = [0; HEADER_BYTES];
            self.read(segment, &mut bytes, at)?;
            match RecordHeader::decode(&bytes, segment.seed, at) {
                Some(header) if header.span == large_span(header.meta.length) => {
                    self.reservation(segment, &header)?;
                    at += header.span;
                    self.scanned_bytes += header.span;
                    (end, bad_pages_left) = (at, self.bad_pages_left);
                }
                Some(_) | None => at = self.skip_gap(segment, at, length)?,
            }
        }
        let is_read = self.bad_pages_left == bad_pages_left;
        Ok(if is_read { end } else { end.max(segment.header.bytes) })
    }

    fn reservation(&mut self, segment: &Arc<Segment>, header: &RecordHeader) -> io::Result<()> {
        self.acked = self.acked.max(header.acked);
        self.highest = self.highest.max(header.sequence);
        let (from, to) = (header.offset, header.offset + header.span);
        let abandoned = Condemned { segment: segment.clone(), from, to, copy: None, era: 0 };
        let abandoned = (header.meta.key, abandoned);
        if header.kind == Kind::Pad {
            self.abandoned.push(abandoned);
            return Ok(());
        }
        let (reserved, bad_pages_left) = (header.meta.length, self.bad_pages_left);
        let mut bytes = vec![0; size(trailer_bytes(reserved))];
        match self.read(segment, &mut bytes, trailer_offset(header.offset, reserved)) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => {}
        }
        let Some(trailer) = Trailer::decode(&bytes, segment.seed, header) else {
            // An unreadable trailer may be valid, so the space is freed only with the whole
            // segment.
            if self.bad_pages_left == bad_pages_left {
                self.abandoned.push(abandoned);
            }
            return Ok(());
        };
        self.acked = self.acked.max(trailer.acked);
        self.highest = self.highest.max(trailer.sequence);
        let entry = entry(segment, header, trailer.length, trailer.sequence, trailer.crc);
        // Acknowledged shards were synced and are left to the scrub. Only later ones can be torn.
        let is_whole = trailer.sequence <= self.acked || self.is_whole(&entry)?;
        self.records.push(Found { kind: header.kind, entry, is_whole });
        Ok(())
    }

    fn is_whole(&mut self, entry: &Entry) -> io::Result<bool> {
        let verified = entry.verify(self.pool);
        if let Err(StoreError::Io(why)) = &verified {
            self.pass_over(&entry.segment, entry.offset, io::Error::other(why.clone()))?;
        }
        Ok(verified.is_ok())
    }

    /// Returns the offset of the first header after `from`, or `length`. The gap is freed only if it was read without errors and
    /// has only zeros after its first page, so that it cannot contain a trailer (D4).
    fn skip_gap(&mut self, segment: &Arc<Segment>, from: u64, length: u64) -> io::Result<u64> {
        let (mut to, mut is_blank, bad_pages_left) = (length, true, self.bad_pages_left);
        let mut bytes = vec![0; size(SEARCH_BYTES)];
        'search: for at in (from + PAGE..length).step_by(size(SEARCH_BYTES)) {
            let step = (length - at).min(SEARCH_BYTES);
            self.read(segment, &mut bytes[..size(step)], at)?;
            let pages = bytes[..size(step)].chunks_exact(size(PAGE));
            for (offset, page) in (at..).step_by(size(PAGE)).zip(pages) {
                if RecordHeader::decode(page, segment.seed, offset).is_some() {
                    to = offset;
                    break 'search;
                }
                is_blank = is_blank && page == [0; 4096];
            }
        }
        if is_blank && self.bad_pages_left == bad_pages_left {
            self.blank.push(Condemned { segment: segment.clone(), from, to, copy: None, era: 0 });
        }
        Ok(to)
    }

    /// Reads a range, with zeros in place of unreadable pages. A bad sector then costs only the
    /// records in it, not the whole disk.
    fn read(&mut self, segment: &Segment, bytes: &mut [u8], at: u64) -> io::Result<()> {
        match segment.file.read_exact_at(bytes, at) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {}
            read => return read,
        }
        for (page, at) in bytes.chunks_mut(size(PAGE)).zip((at..).step_by(size(PAGE))) {
            let Err(error) = segment.file.read_exact_at(page, at) else { continue };
            self.pass_over(segment, at, error)?;
            page.fill(0);
        }
        Ok(())
    }

    fn pass_over(&mut self, segment: &Segment, at: u64, error: io::Error) -> io::Result<()> {
        if self.bad_pages_left == 0 {
            return Err(error);
        }
        self.bad_pages_left -= 1;
        tracing::warn!(?segment, at, %error, "cannot read a page; its shards are lost on this disk");
        Ok(())
    }
}

fn entry(
    segment: &Arc<Segment>,
    header: &RecordHeader,
    length: u64,
    sequence: u64,
    crc: u32,
) -> Entry {
    let mut meta = header.meta;
    meta.length = length;
    let (segment, offset, reserved) = (segment.clone(), header.offset, header.meta.length);
    Entry { meta, segment, offset, reserved, sequence, crc }
}

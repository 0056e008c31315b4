//! Rebuilds the table from the log files, and distinguishes a torn tail from corruption.
//!
//! The newest file has the highest generation with a valid batch. Its last valid batch names the
//! live generations, and each file's first batch records where the previous file ended. The files
//! thus form a chain in which only the newest has an unknown end. Damage before a known end or a
//! valid batch affects synced data, and is corruption. Damage after the newest file's last valid
//! batch is a torn tail. So is a damaged first header outside the chain, since that file may have
//! held the newest batch.
//!
//! Corruption *severs* every group, because the lost record may have been any group's vote or
//! truncation. A severed group keeps its earlier entries and ignores later ones until a later file
//! restates its state; only entries consistent with that state are then kept. A group that ends
//! severed, or with a gap, is corrupt. Old damage in a pinned file therefore does not affect groups
//! that were resynced or created since.
//!
//! A sealed file with a matching index is replayed from that, and its entries are verified later
//! (`sealed`).
//!
//! Recovery writes no log file, so a power loss during it changes nothing. The writer starts a new
//! file, whose first batch makes the outcome durable.

use crate::WalError;
use crate::files::{self, WalFile};
use crate::format::{
    ALIGNMENT, BATCH_HEADER_BYTES, BatchHeader, BodyRecord, FORMAT, Kind, NoHeader, Position,
    StateBody, batch_bytes, decode_body, resembles_batch,
};
use crate::index::{self, Index, Outline};
use crate::record::{GroupHealth, Note, WalConfig};
use crate::sealed::{Job, Sealed};
use crate::table::{Place, Stored, Table};
use crate::writer::End;
use ashlar_host::{File, Host, OpenMode};
use ashlar_types::{RangeId, bug};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// Read at once when looking for a batch.
const SCAN_BYTES: u64 = 1 << 20;

/// What recovery found.
pub(crate) struct Recovered {
    pub(crate) table: Table,
    pub(crate) files: BTreeMap<u64, WalFile>,
    pub(crate) sealed: BTreeMap<u64, Sealed>,
    pub(crate) spares: Vec<WalFile>,
    /// Removed once the writer's first batch is on stable storage.
    pub(crate) surplus: Vec<WalFile>,
    pub(crate) next_file: u64,
    pub(crate) end: End,
    pub(crate) last_batch_lsn: Option<u64>,
}

/// A file and its first header.
struct Begun {
    file: WalFile,
    length: u64,
    /// `None` if the file was never used, or the header is corrupt.
    first: Option<BatchHeader>,
    /// The first sector has data, but no valid header.
    is_rotten: bool,
}

/// A file that was used, and what its first batch says.
struct Seen {
    file: WalFile,
    length: u64,
    generation: u64,
    log_id: u64,
    /// `None`: the first header is damaged, or was never written.
    first: Option<BatchHeader>,
    /// It is damaged.
    is_rotten: bool,
}

/// A file that is not known to be part of the log.
struct Unused {
    file: WalFile,
    /// The first header is damaged. The file may have held the log's newest batch, followed only by
    /// data of an earlier use.
    is_rotten: bool,
}

/// A group while the log is read.
#[derive(Default)]
struct Replayed {
    state: StateBody,
    entries: BTreeMap<u64, Stored>,
    /// First and last index that the log says are there.
    claimed: Option<(u64, u64)>,
    /// Damage precedes the replay position.
    severed: bool,
}

/// The reading of the log.
#[derive(Default)]
struct Replay {
    log_id: u64,
    groups: BTreeMap<RangeId, Replayed>,
    /// The last readable note of each key. Damage may have destroyed a later one.
    notes: BTreeMap<u64, Note>,
    next_lsn: u64,
    last_batch_lsn: Option<u64>,
    corrupt: bool,
    /// There was damage after the last batch that restated all groups.
    severed: bool,
    torn: bool,
}

/// What was read of one file.
#[derive(Default)]
struct Read {
    end: u64,
    last: Option<BatchHeader>,
    /// The records, unless they were applied.
    records: Vec<Outline>,
}

/// The result of reading the live files.
#[derive(Default)]
struct Chain {
    replay: Replay,
    files: BTreeMap<u64, WalFile>,
    sealed: BTreeMap<u64, Sealed>,
    /// Files that are not part of the log.
    dead: Vec<Seen>,
    synced: Position,
}

/// What the search for the newest file found in it.
struct Newest {
    oldest_live: u64,
    /// Saves a second read. `None`: the file is damaged.
    index: Option<Index>,
}

/// Recovers the log, and removes the indexes that it has not used.
pub(crate) fn recover(host: &Host, config: &WalConfig) -> Result<Recovered, WalError> {
    let at = |error| failed(&config.dir, &error);
    let paths = host.disk.list(&config.dir).map_err(at)?;
    let mut indexed: BTreeSet<u64> =
        paths.iter().filter_map(|path| index::generation(path)).collect();
    loop {
        let recovered = read_log(host, config, &indexed)?;
        let is_used = |generation: &u64| {
            recovered.sealed.get(generation).is_some_and(|file| file.due == Some(Job::Verify))
        };
        let (used, unused): (BTreeSet<u64>, _) = indexed.into_iter().partition(is_used);
        if unused.is_empty() {
            return Ok(recovered);
        }
        for generation in unused {
            index::remove(&*host.disk, &config.dir, generation);
        }
        // Their files were not searched for a later use, so the log is read again.
        indexed = used;
    }
}

/// Reads a sealed file. `None`: it is damaged, or `is_cancelled` returned true.
pub(crate) fn index_of(
    file: &WalFile,
    generation: u64,
    end: u64,
    is_cancelled: impl Fn() -> bool,
) -> Result<Option<Index>, WalError> {
    let Some(first) = first_header(file, &read(file, 0, ALIGNMENT)?)? else { return Ok(None) };
    let mut replay = Replay { log_id: first.log_id, ..Replay::default() };
    let (mut at, mut records) = (0, Vec::new());
    while at < end && !is_cancelled() {
        let Some((header, batch)) = replay.batch(file, at, end, generation)? else { break };
        records.extend(batch.iter().map(|record| Outline::of(record, at)));
        replay.next_lsn = header.lsn + u64::from(header.records);
        at = header.end(at);
    }
    Ok((at == end).then_some(Index { first, end, next_lsn: replay.next_lsn, records }))
}

/// The offset of the first invalid batch in a file.
pub(crate) fn valid_prefix(file: &WalFile) -> Result<u64, WalError> {
    let Some(first) = first_header(file, &read(file, 0, ALIGNMENT)?)? else { return Ok(0) };
    let (replay, mut at) = (Replay { log_id: first.log_id, ..Replay::default() }, 0);
    while let Some((header, _)) = replay.batch(file, at, file.limit, first.generation)? {
        at = header.end(at);
    }
    Ok(at)
}

/// `indexed`: the generations that have an index.
fn read_log(
    host: &Host,
    config: &WalConfig,
    indexed: &BTreeSet<u64>,
) -> Result<Recovered, WalError> {
    let mut found = Vec::new();
    let mut next_file = 1;
    for path in host.disk.list(&config.dir).map_err(|error| failed(&config.dir, &error))? {
        if files::is_unfinished(&path) {
            host.disk.remove_file(&path).map_err(|error| failed(&path, &error))?;
        }
        let Some(number) = files::number(&path) else { continue };
        next_file = next_file.max(number + 1);
        found.push(open(host, config, &path)?);
    }
    // A killed process may have left a spare whose name is not durable, and the writer relies on
    // it.
    host.disk.sync_dir(&config.dir).map_err(|error| failed(&config.dir, &error))?;
    let (mut seen, mut unused) = inspect(found, indexed)?;
    seen.sort_by_key(|seen| seen.generation);
    let next_generation = seen.last().map_or(1, |newest| newest.generation + 1);
    let load = |generation| Index::load(&*host.disk, &config.dir, *indexed.get(&generation)?);
    let Chain { mut replay, files, sealed, dead, synced } = read_chain(host, seen, load)?;
    unused.extend(dead.into_iter().map(|Seen { file, is_rotten, .. }| Unused { file, is_rotten }));
    replay.torn |= unused.iter().any(|unused| unused.is_rotten);
    let (spares, surplus) = part(config, unused);
    if replay.corrupt || replay.torn {
        tracing::warn!(corrupt = replay.corrupt, torn = replay.torn, dir = %config.dir.display(),
            "recovery found an incomplete or damaged write-ahead log");
    }
    let end =
        End { log_id: replay.log_id, next_generation, next_lsn: replay.next_lsn.max(1), synced };
    let (table, last_batch_lsn) = (replay.table(), replay.last_batch_lsn);
    Ok(Recovered { table, files, sealed, spares, surplus, next_file, end, last_batch_lsn })
}

fn failed(path: &Path, error: &std::io::Error) -> WalError {
    WalError::Open { path: path.to_owned(), reason: error.to_string() }
}

fn open(host: &Host, config: &WalConfig, path: &Path) -> Result<(WalFile, u64), WalError> {
    let file: Arc<dyn File> =
        host.disk.open(path, OpenMode::ReadWrite).map_err(|error| failed(path, &error))?.into();
    let length = file.len().map_err(|error| failed(path, &error))?;
    let prepared = length >= config.file_bytes;
    let wal_file = WalFile { path: path.to_owned(), file, limit: config.file_bytes, prepared };
    Ok((wal_file, length))
}

/// Separates used files from those with no sign of use.
fn inspect(
    found: Vec<(WalFile, u64)>,
    indexed: &BTreeSet<u64>,
) -> Result<(Vec<Seen>, Vec<Unused>), WalError> {
    let mut begun = Vec::new();
    for (file, length) in found {
        let sector = read(&file, 0, if length < ALIGNMENT { 0 } else { ALIGNMENT })?;
        let first = first_header(&file, &sector)?;
        let is_rotten = first.is_none() && sector.iter().any(|byte| *byte != 0);
        begun.push(Begun { file, length, first, is_rotten });
    }
    let firsts = begun.iter().filter_map(|begun| begun.first);
    let log_id = match firsts.max_by_key(|first| first.generation) {
        Some(newest) => Some(newest.log_id),
        None => id_of_most(&begun)?,
    };
    let (mut seen, mut unused) = (Vec::new(), Vec::new());
    for begun in begun {
        // A file is not reused while it is live, and `recover` checks that each indexed one is.
        let is_indexed = begun.first.is_some_and(|first| indexed.contains(&first.generation));
        let later = match log_id.filter(|_| !is_indexed) {
            Some(log_id) => later_use(&begun, log_id)?,
            None => None,
        };
        let Begun { file, length, first, is_rotten } = begun;
        if let Some(BatchHeader { generation, log_id, .. }) = later.or(first) {
            let first = first.filter(|_| later.is_none());
            seen.push(Seen { file, length, generation, log_id, first, is_rotten });
        } else {
            unused.push(Unused { file, is_rotten });
        }
    }
    Ok((seen, unused))
}

/// The log id when no file has a valid first header: the most common id among headers that record
/// their own position. Client data can imitate a header, but a client cannot know its position.
///
/// If there is no such header, a newer release may have written the log, in a format whose
/// positions cannot be checked. The most common id of those headers is used, so that recovery finds
/// them and refuses without changing anything.
fn id_of_most(begun: &[Begun]) -> Result<Option<u64>, WalError> {
    let (mut ids, mut newer) = <(BTreeMap<u64, u64>, BTreeMap<u64, u64>)>::default();
    for one in begun {
        scan(&one.file, ALIGNMENT, one.searched(), |sector, at| {
            match BatchHeader::decode(sector) {
                Ok(header) if is_here(&header, at) => *ids.entry(header.log_id).or_default() += 1,
                Err(NoHeader::Newer { log_id, .. }) => *newer.entry(log_id).or_default() += 1,
                Ok(_) | Err(NoHeader::Invalid) => {}
            }
            Ok(None::<()>)
        })?;
    }
    let ids = if ids.is_empty() { newer } else { ids };
    Ok(ids.into_iter().max_by_key(|(_, count)| *count).map(|(id, _)| id))
}

impl Begun {
    /// How far to search for batches that are newer than the first header.
    fn searched(&self) -> u64 {
        if self.is_rotten { self.length } else { self.length.min(SCAN_BYTES) }
    }
}

/// Whether a header's synced position is its own position.
fn is_here(header: &BatchHeader, at: u64) -> bool {
    header.synced == Position { generation: header.generation, offset: at }
}

/// Finds a batch of a later generation than the file's first header. Such a batch proves that the
/// bytes before it were synced, so the first write of that generation was lost or corrupted. A
/// power loss cannot cause this: each reuse starts with a higher generation, and that write is
/// synced before the next.
fn later_use(begun: &Begun, log_id: u64) -> Result<Option<BatchHeader>, WalError> {
    let generation = begun.first.map(|first| first.generation);
    scan(&begun.file, ALIGNMENT, begun.searched(), |sector, at| {
        let found = header(&begun.file, sector, log_id)?;
        // A copy of a log that is stored as a payload in this one records other positions.
        Ok(found.filter(|found| Some(found.generation) > generation && is_here(found, at)))
    })
}

/// Finds the newest file, and from it back all that are live; reads them from the oldest on.
fn read_chain(
    host: &Host,
    mut seen: Vec<Seen>,
    load_index: impl Fn(u64) -> Option<Index>,
) -> Result<Chain, WalError> {
    let log_id = seen.last().map_or_else(|| host.random.next_u64(), |newest| newest.log_id);
    let mut replay = Replay { log_id, ..Replay::default() };
    let mut dead = Vec::new();
    let Some(mut newest) = newest_live(&mut seen, &mut dead, &mut replay)? else {
        return Ok(Chain { replay, dead, ..Chain::default() });
    };
    let mut synced = Position::default();
    let (mut files, mut sealed) = (BTreeMap::new(), BTreeMap::new());
    for Link { seen, end, broken } in link(seen, newest.oldest_live, &mut dead) {
        if broken {
            replay.sever();
        }
        let index = match end {
            Some(end) => load_index(seen.generation).filter(|index| index.end == end),
            None => newest.index.take(),
        };
        let (offset, job) = match index.filter(|index| replay.accepts(index, &seen)) {
            Some(index) => (replay.apply_index(index), Job::Verify),
            None => (replay.file(&seen, end, true)?.end, Job::Index),
        };
        synced = Position { generation: seen.generation, offset };
        if let Some(end) = end {
            sealed.insert(seen.generation, Sealed { end, due: Some(job) });
        } else {
            // After a kill, the tail may be only in the page cache. It must be durable before
            // anything depends on it.
            seen.file.file.sync_data().map_err(|error| failed(&seen.file.path, &error))?;
        }
        files.insert(seen.generation, seen.file);
    }
    Ok(Chain { replay, files, sealed, dead, synced })
}

/// Drops files above the newest one that holds a sound batch.
fn newest_live(
    seen: &mut Vec<Seen>,
    unused: &mut Vec<Seen>,
    replay: &mut Replay,
) -> Result<Option<Newest>, WalError> {
    while let Some(newest) = seen.last() {
        // After a failed sync the kernel treats unwritten pages as clean, and the sync below would
        // succeed without writing them.
        let forgotten = newest.file.file.forget_cached();
        forgotten.map_err(|error| failed(&newest.file.path, &error))?;
        let mut probe = Replay { groups: BTreeMap::new(), notes: BTreeMap::new(), ..*replay };
        if let Read { end, last: Some(last), records } = probe.file(newest, None, false)? {
            replay.last_batch_lsn = Some(last.lsn);
            let first = newest.first.filter(|_| !probe.corrupt && !probe.torn);
            let index = first.map(|first| Index { first, end, next_lsn: probe.next_lsn, records });
            return Ok(Some(Newest { oldest_live: last.oldest, index }));
        }
        replay.torn = true;
        unused.extend(seen.pop());
    }
    Ok(None)
}

/// A file of the chain.
struct Link {
    seen: Seen,
    /// The end recorded by the next file; `None` for the newest.
    end: Option<u64>,
    /// The preceding file is missing.
    broken: bool,
}

/// The live files from the oldest on.
fn link(mut seen: Vec<Seen>, oldest: u64, unused: &mut Vec<Seen>) -> Vec<Link> {
    let mut chain: Vec<Link> = Vec::new();
    let mut before: Option<Position> = None;
    while let Some(next) = seen.pop() {
        // Either dead, or started by a process that ended before syncing it, and so never part of
        // the log.
        let stray = before.is_some_and(|before| next.generation > before.generation);
        if next.generation < oldest || stray {
            unused.push(next);
            continue;
        }
        let reaches = before.is_some_and(|before| before.generation == next.generation);
        if let Some(newer) = chain.last_mut() {
            newer.broken = !reaches;
        }
        let end = before.map(|before| if reaches { before.offset } else { next.length });
        // with a damaged first header the link is unknown: take the next older file, all of it
        let lower = Position { generation: next.generation - 1, offset: u64::MAX };
        before = Some(next.first.map_or(lower, |first| first.synced));
        chain.push(Link { seen: next, end, broken: false });
    }
    if let (Some(first), Some(before)) = (chain.last_mut(), before) {
        first.broken = before.generation >= oldest;
    }
    chain.reverse();
    chain
}

/// Divides unused files into spares and surplus. Neither is modified here: an unused file may be
/// the only evidence of a torn tail until the writer's first batch makes the outcome durable.
fn part(config: &WalConfig, unused: Vec<Unused>) -> (Vec<WalFile>, Vec<WalFile>) {
    let (mut spares, mut surplus) = (Vec::new(), Vec::new());
    for Unused { file, is_rotten } in unused {
        // The remains of a corrupt batch may have exactly the generation and lsns that come next.
        let is_spare = file.prepared && !is_rotten && spares.len() < config.spare_files;
        if is_spare { spares.push(file) } else { surplus.push(file) }
    }
    (spares, surplus)
}

impl Replay {
    /// Whether `index` describes this file, and continues the log.
    fn accepts(&self, index: &Index, seen: &Seen) -> bool {
        seen.first == Some(index.first)
            && index.end <= seen.length
            && index.first.log_id == self.log_id
            && index.first.lsn >= self.next_lsn
    }

    /// Returns the end of the file.
    fn apply_index(&mut self, index: Index) -> u64 {
        self.apply(index.first.generation, 0, index.records.into_iter());
        self.next_lsn = index.next_lsn;
        index.end
    }

    /// Reads a file up to `end`, or with `None` up to the first invalid batch. With `apply`,
    /// replays its records.
    fn file(&mut self, seen: &Seen, end: Option<u64>, apply: bool) -> Result<Read, WalError> {
        let stop = end.unwrap_or(seen.length).min(seen.length);
        let mut read = Read::default();
        let mut at = 0;
        while at < stop {
            if let Some((header, records)) = self.batch(&seen.file, at, stop, seen.generation)? {
                let records = records.iter().map(|record| Outline::of(record, at));
                if apply {
                    self.apply(header.generation, at, records);
                } else {
                    read.records.extend(records);
                }
                self.next_lsn = header.lsn + u64::from(header.records);
                at = header.end(at);
                (read.end, read.last) = (at, Some(header));
                continue;
            }
            let next = self.sound_batch_after(&seen.file, at, stop, seen.generation)?;
            if let Some(next) = next {
                self.sever();
                at = next;
                continue;
            }
            if end.is_none() {
                let sector = self::read(&seen.file, at, ALIGNMENT.min(seen.length - at))?;
                let begun = header(&seen.file, &sector, self.log_id)?;
                let stale = begun.is_some_and(|begun| begun.generation < seen.generation);
                let here = Position { generation: seen.generation, offset: at };
                self.torn |= !stale && resembles_batch(&sector, self.log_id, self.next_lsn, here);
            }
            break;
        }
        if end.is_some_and(|end| read.end < end) {
            self.sever();
            read.end = end.unwrap_or(read.end);
        }
        Ok(read)
    }

    /// The whole batch at `at`, if it is sound and of this file's use.
    fn batch(
        &self,
        file: &WalFile,
        at: u64,
        stop: u64,
        generation: u64,
    ) -> Result<Option<(BatchHeader, Vec<BodyRecord>)>, WalError> {
        if stop - at < ALIGNMENT {
            return Ok(None);
        }
        let sector = read(file, at, ALIGNMENT)?;
        let Some(header) = header(file, &sector, self.log_id)? else { return Ok(None) };
        self.body(file, &header, at, stop, generation)
    }

    fn body(
        &self,
        file: &WalFile,
        header: &BatchHeader,
        at: u64,
        stop: u64,
        generation: u64,
    ) -> Result<Option<(BatchHeader, Vec<BodyRecord>)>, WalError> {
        let bytes = batch_bytes(u64::from(header.body_bytes));
        if header.generation != generation || header.lsn < self.next_lsn || at + bytes > stop {
            return Ok(None);
        }
        let body = read(file, at + BATCH_HEADER_BYTES as u64, u64::from(header.body_bytes))?;
        let records = decode_body(header, &Bytes::from(body), &file.path)?;
        Ok(records.map(|records| (*header, records)))
    }

    /// Severs all groups, because synced data is damaged or missing.
    fn sever(&mut self) {
        (self.corrupt, self.severed) = (true, true);
        for group in self.groups.values_mut() {
            group.severed = true;
        }
    }

    fn sound_batch_after(
        &self,
        file: &WalFile,
        at: u64,
        stop: u64,
        generation: u64,
    ) -> Result<Option<u64>, WalError> {
        scan(file, at + ALIGNMENT, stop, |sector, at| {
            let Some(header) = header(file, sector, self.log_id)? else { return Ok(None) };
            Ok(self.body(file, &header, at, stop, generation)?.map(|_| at))
        })
    }

    fn apply(&mut self, generation: u64, at: u64, records: impl Iterator<Item = Outline>) {
        // A file's first batch lists all groups, so a group that is unknown after it was created
        // later.
        self.severed &= at > 0;
        for record in records {
            if record.kind == Kind::Note {
                self.note(record.index, &record.payload);
                continue;
            }
            let place = Place { generation, offset: record.offset };
            let severed = self.severed;
            let unknown = || Replayed { severed, ..Replayed::default() };
            let group = self.groups.entry(record.group).or_insert_with(unknown);
            group.apply(&record, place);
        }
    }

    fn note(&mut self, key: u64, payload: &[u8]) {
        match Note::try_from(payload) {
            Ok(note) => drop(self.notes.insert(key, note)),
            Err(_) => self.sever(),
        }
    }

    /// The table, with the health of each group.
    fn table(&mut self) -> Table {
        let mut table = Table::default();
        for (key, note) in std::mem::take(&mut self.notes) {
            table.note(key, note);
        }
        for (id, mut group) in std::mem::take(&mut self.groups) {
            let complete = group.cut_at_hole();
            if !bug!("damage-is-a-torn-tail") && (group.severed || !complete) {
                group.state.health = GroupHealth::Corrupt;
            } else if self.torn && group.state.health == GroupHealth::Sound {
                group.state.health = GroupHealth::TornTail;
            }
            table.restore(id, group.state, group.entries);
        }
        table
    }
}

impl Replayed {
    fn apply(&mut self, record: &Outline, place: Place) {
        let own = || record.payload.clone();
        match record.kind {
            Kind::Entry => self.append(record, place),
            Kind::Moved => self.take_moved(record, place),
            Kind::Vote => self.state.vote = Some(own()),
            Kind::TruncateAfter if bug!("recovery-forgets-truncation") => {}
            Kind::TruncateAfter => self.truncate(record.index + 1),
            Kind::TruncateAll => self.truncate(0),
            Kind::Purge => self.purge(record.index, own()),
            Kind::Committed => self.state.committed = Some(own()),
            Kind::Created => {
                self.state.dropped = false;
                self.state.created = Some(own());
            }
            Kind::Dropped => {
                *self = Self::default();
                self.state.dropped = true;
            }
            Kind::Installing => self.state.installing = Some(own()),
            Kind::Installed => self.state.installing = None,
            Kind::CaughtUp => self.state.health = GroupHealth::Sound,
            // kept by the reading itself
            Kind::Note => {}
            Kind::State => match StateBody::decode(own()) {
                Some(state) => self.restate(state, record.term),
                None => self.severed = true,
            },
        }
    }

    fn append(&mut self, record: &Outline, place: Place) {
        // after damage the log may have begun before this entry
        let after_purge = self.state.purged.as_ref().map_or(0, |(upto, _)| upto + 1);
        let begin = if self.severed { after_purge.min(record.index) } else { record.index };
        let first = self.claimed.map_or(begin, |(first, _)| first);
        self.claimed = Some((first, record.index));
        if !self.severed {
            self.insert(record, place);
        }
    }

    fn take_moved(&mut self, record: &Outline, place: Place) {
        let known = self.entries.get(&record.index).is_some_and(|slot| slot.term == record.term);
        let wanted = self.claimed.is_none_or(|(_, last)| record.index <= last);
        if known || (wanted && !self.severed) {
            self.insert(record, place);
        }
    }

    fn insert(&mut self, record: &Outline, place: Place) {
        let stored = Stored { term: record.term, bytes: record.payload_bytes, place };
        self.entries.insert(record.index, stored);
    }

    fn truncate(&mut self, keep_below: u64) {
        drop(self.entries.split_off(&keep_below));
        self.claimed = self
            .claimed
            .filter(|(first, _)| *first < keep_below)
            .map(|(first, last)| (first, last.min(keep_below - 1)));
    }

    fn purge(&mut self, upto: u64, id: Bytes) {
        if self.state.purged.as_ref().is_some_and(|(before, _)| *before >= upto) {
            return;
        }
        self.state.purged = Some((upto, id));
        self.entries = self.entries.split_off(&(upto + 1));
        self.claimed = self
            .claimed
            .filter(|(_, last)| *last > upto)
            .map(|(first, last)| (first.max(upto + 1), last));
    }

    /// Applies the group's state from a file's first batch. Entries may be absent without damage,
    /// if they were purged later and their file was reused.
    fn restate(&mut self, state: StateBody, last_term: u64) {
        self.claimed = state.entries;
        self.state = StateBody { entries: None, ..state };
        let severed = std::mem::take(&mut self.severed);
        let Some((first, last)) = self.claimed else {
            return self.entries.clear();
        };
        // This runs for every file, so it must not visit the entries that stay.
        self.entries.extract_if(..first, |_, _| true).for_each(drop);
        self.entries.extract_if(last.., |index, _| *index > last).for_each(drop);
        // If the last entry's index and term match, so do all earlier entries (R2).
        let same = self.entries.get(&last).is_some_and(|slot| slot.term == last_term);
        if severed && !same {
            self.entries.clear();
        }
    }

    /// Drops the entries after the first gap. Returns whether there was no gap.
    fn cut_at_hole(&mut self) -> bool {
        let Some((first, last)) = self.claimed else {
            let none = self.entries.is_empty();
            self.entries.clear();
            return none;
        };
        let present = self.entries.range(first..).zip(first..=last);
        let present = present.take_while(|((index, _), expected)| *index == expected);
        let expected = first + present.count() as u64;
        self.entries.retain(|index, _| (first..expected).contains(index));
        expected > last
    }
}

fn read(file: &WalFile, at: u64, length: u64) -> Result<Vec<u8>, WalError> {
    let length = usize::try_from(length)
        .map_err(|error| failed(&file.path, &std::io::Error::other(error)))?;
    let mut bytes = vec![0; length];
    file.file.read_exact_at(&mut bytes, at).map_err(|error| failed(&file.path, &error))?;
    Ok(bytes)
}

/// The batch header at the start of a file, of any log. Client data is never at this offset.
fn first_header(file: &WalFile, bytes: &[u8]) -> Result<Option<BatchHeader>, WalError> {
    match BatchHeader::decode(bytes) {
        Ok(header) => Ok(Some(header)),
        Err(NoHeader::Newer { format, .. }) => Err(newer(file, format)),
        Err(NoHeader::Invalid) => Ok(None),
    }
}

/// A batch header of this log. Client data later in a file can imitate a header of any format, but
/// no client knows the log id.
fn header(file: &WalFile, bytes: &[u8], log_id: u64) -> Result<Option<BatchHeader>, WalError> {
    match BatchHeader::decode(bytes) {
        Ok(header) => Ok((header.log_id == log_id).then_some(header)),
        Err(NoHeader::Newer { format, log_id: found }) if found == log_id => {
            Err(newer(file, format))
        }
        Err(NoHeader::Invalid | NoHeader::Newer { .. }) => Ok(None),
    }
}

fn newer(file: &WalFile, found: u16) -> WalError {
    WalError::Newer { path: file.path.clone(), found, known: FORMAT }
}

/// The first result of `judge` for the sectors from `at` on.
fn scan<T>(
    file: &WalFile,
    mut at: u64,
    stop: u64,
    mut judge: impl FnMut(&[u8], u64) -> Result<Option<T>, WalError>,
) -> Result<Option<T>, WalError> {
    while at + ALIGNMENT <= stop {
        let length = (stop - at).min(SCAN_BYTES) / ALIGNMENT * ALIGNMENT;
        let bytes = read(file, at, length)?;
        for sector in bytes.as_chunks::<512>().0 {
            if let Some(found) = judge(sector, at)? {
                return Ok(Some(found));
            }
            at += ALIGNMENT;
        }
    }
    Ok(None)
}

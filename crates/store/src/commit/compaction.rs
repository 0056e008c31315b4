//! Compaction of small segments: copies the live records out of segments that are mostly garbage,
//! so that those segments can be recycled.
//!
//! **Threshold.** Compacting a segment with live fraction u writes u to free 1 - u. A threshold of
//! 77% garbage therefore keeps compaction below 30% of client writes. When less than 1/32 of the
//! file system is spare, the threshold falls in proportion. It is 10% when less than two segments
//! are spare or a writer waits for space; a disk without such a segment is full.
//!
//! **Choice.** Segments are ranked by garbage times age, divided by the bytes to read and write.
//! Old segments have stopped changing, while young ones may still gain garbage. A lowered threshold
//! applies only to the best-ranked segments, and worse ones are not compacted in their place.
//!
//! **Destination.** Moved records are long-lived. Among new writes they would soon be surrounded by
//! garbage and moved again, so they get a segment of their own, from the reserve if necessary. They
//! share the clients' segment only when space is very short; see [`FreeSpace::has_another`].
//!
//! **Rounds.** A round chooses a few victim segments, lists their live records in steps, and moves
//! them in batches. The committer validates each move, and skips a shard that was deleted or
//! replaced after the listing. A moved record keeps its sequence. A tombstone is moved only if it
//! hides a record outside its own segment ([`crate::segment::dead_records`]).
//!
//! **Space.** Compaction may use the reserve, except for a quarter that is left to deletions. A
//! victim frees nothing until all of it is moved, so a round starts only if its whole cost fits.
//! Other users of the reserve leave compaction half of it, which must hold a segment.
//!
//! **Nearly full disks.** A single deletion takes a page for a tombstone of 128 bytes, so many of
//! them fill the reserve with garbage. When less than two segments are left beyond that quarter,
//! compaction ignores age, takes the segments with the best yield, and may use all but a few pages.
//! While it can still free space, deletions wait rather than use [`compaction_floor_bytes`] or the space of the
//! running round. The wait always ends: their earlier tombstones are in nearly empty segments, and
//! that space is enough to compact one whole such segment or many short ones. This also holds after
//! a crash, because recovery frees the unused tails of the segments that it closes.
//!
//! **Pace.** Under load, compaction writes at most twice as much as clients, or four times when
//! space is short, and always a minimum. A client waits for at most one batch of moves, a few
//! milliseconds. The helper thread reads victims ahead sequentially, so that a batch does not seek
//! for each shard.

use super::committer::Act;
use crate::config::StoreConfig;
use crate::device::buffer::FRAME_BYTES;
use crate::device::chores::Chore;
use crate::engine::Core;
use crate::engine::progress::Resident;
use crate::format::{Class, PAGE, SMALL_SHARD_BYTES_END, crc, round_up, size, small_span};
use crate::index::item::SortKey;
use crate::segment::Segment;
use crate::segment::dead_records::DeadRecords;
use crate::{Damage, ShardKey, StoreError};
use ashlar_types::bug;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The garbage percentage at which a segment is compacted when space is plentiful.
const GARBAGE_PERCENT: u64 = 77;
/// Every written byte eventually becomes garbage, so this bounds moves to 30% of client writes.
const _: () = assert!((100 - GARBAGE_PERCENT) * 10 <= 3 * GARBAGE_PERCENT);
/// The threshold when no space is spare. Compaction then frees a ninth of the bytes that it writes.
const GARBAGE_PERCENT_MIN: u64 = 10;
/// The segments in a round. They share one pass over the tombstones.
pub(crate) const VICTIMS_MAX: usize = 8;
/// The segments in a round on a nearly full disk, where most are short.
const SHORT_VICTIMS_MAX: usize = 64;
/// The size limit of a batch of moves: about a millisecond of I/O.
const MOVE_BYTES_MAX: u64 = 256 * 1024;
/// The same limit when space is short.
const MOVE_BYTES_SHORT_MAX: u64 = 1024 * 1024;
/// For pacing, a client batch counts as at least this many bytes.
const PUT_BYTES_MIN: u64 = 32 * 1024;
/// Space is short when the spare space is below the capacity divided by this.
const SPARE_PART: u64 = 32;
/// This many spare segments count as none, because clients and compaction each start one.
const SPARE_SEGMENTS: u64 = 2;
/// The pages that [`compaction_floor_bytes`] adds for batch padding and headers.
const LAST_PAGES: u64 = 8;
/// A file shorter than the segment size divided by this counts its missing length as garbage, so
/// that short files do not accumulate.
const SHORT_PART: u64 = 4;
/// The entries that one step of a survey visits: about a millisecond of work.
const SURVEY_ENTRIES: usize = 16 * 1024;

/// The size of one read-ahead. It takes a few milliseconds, so it does not hold up a prefill.
const AHEAD_BYTES: u64 = 8 << 20;

#[derive(Debug)]
enum Stage {
    /// Listing the shards, from this generation and offset.
    Shards((u64, u64)),
    /// Listing the tombstones, after this key.
    Tombstones(Option<ShardKey>),
    /// Moving the listed records.
    Moving,
}

#[derive(Debug)]
struct Round {
    aim: Aim,
    /// An upper bound on the bytes that the round has yet to write.
    costs: u64,
    victims: BTreeSet<u64>,
    stage: Stage,
    residents: Vec<Resident>,
    queue: VecDeque<Resident>,
}

/// The compaction of a disk. Owned by the committer.
#[derive(Debug)]
pub(crate) struct Compactor {
    round: Option<Round>,
    /// Bytes written or made obsolete since victims were last chosen.
    changed_bytes: u64,
    /// Bytes that clients have written since the last batch of moves.
    put_bytes: u64,
    ahead: Ahead,
    /// Segments that could not be read.
    unreadable: BTreeSet<u64>,
    /// Waiting for free space or for read-ahead. A write or a wake-up resumes compaction.
    is_paused: bool,
    /// The disk was nearly full when victims were last chosen.
    is_nearly_out: bool,
}

/// The progress of read-ahead into the page cache for the current victim.
#[derive(Debug, Default)]
struct Ahead {
    generation: u64,
    /// The end of the range requested from the helper.
    asked: u64,
    /// The end of the range that the helper has read.
    read: Arc<AtomicU64>,
}

/// The space available to compaction, in bytes.
pub(crate) struct FreeSpace {
    /// Free on the disk, including the reserve.
    pub(crate) free: u64,
    /// Free beyond the reserve and the needs of waiting writers.
    pub(crate) spare: u64,
    /// Left in the compaction segment.
    pub(crate) own: u64,
    /// Left in the clients' segment.
    pub(crate) shared: u64,
    /// Allocated but unwritten, in the compaction segment and in the clients' segment.
    pub(crate) allocated: [u64; 2],
    /// An emptied segment is about to be freed.
    pub(crate) awaits_segment: bool,
}

impl FreeSpace {
    /// Whether compaction may start a segment of its own.
    ///
    /// This ignores `spare`, which clients exhaust whenever compaction lags. A crash closes both
    /// active segments, which may be new and fully allocated. The remaining space must then suffice
    /// to compact a third, or no space could be freed again.
    pub(crate) fn has_another(&self, config: &StoreConfig) -> bool {
        self.free >= config.reserve_bytes / 4 + 3 * config.small_segment_bytes
    }

    /// The byte limit of a batch whose first record takes `first`. A batch that overran its segment
    /// would waste the rest of it.
    fn end_of_batch(&self, first: u64, config: &StoreConfig) -> u64 {
        let is_shared = first > self.own && !self.has_another(config);
        let left = if is_shared { self.shared } else { self.own };
        if first <= left { left } else { u64::MAX }
    }

    /// All space that can still be written.
    fn all(&self) -> u64 {
        self.free + self.allocated.iter().sum::<u64>()
    }

    /// The aim and the cost limit of the next round.
    fn budget(&self, config: &StoreConfig) -> Budget {
        let segment_bytes = config.small_segment_bytes;
        let is_enough = self.left_to(Aim::Value, config) >= SPARE_SEGMENTS * segment_bytes;
        let aim = if is_enough { Aim::Value } else { Aim::Yield };
        Budget { aim, most: self.left_to(aim, config), segment_bytes }
    }

    /// The space that a round with this aim may use.
    fn left_to(&self, aim: Aim, config: &StoreConfig) -> u64 {
        let others = match aim {
            Aim::Value => (config.reserve_bytes / 4).max(compaction_floor_bytes(config)),
            Aim::Yield => LAST_PAGES / 2 * PAGE,
        };
        self.all().saturating_sub(others)
    }
}

/// The goal by which a round chooses its victims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aim {
    /// Minimise writes in the long run, by cost, benefit and age.
    Value,
    /// Free space at once on a nearly full disk, by the best ratio of freed to written bytes.
    Yield,
}

/// The bytes that a round may write before it frees any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Budget {
    aim: Aim,
    most: u64,
    segment_bytes: u64,
}

impl Budget {
    /// An upper bound on the writes that move `lives` bytes, with the padding of batches and
    /// segments.
    fn costs(&self, lives: u64) -> u64 {
        let batch = (self.segment_bytes / 8).min(MOVE_BYTES_MAX);
        lives + (lives / batch + 3) * PAGE
    }

    fn allows(&self, lives: u64) -> bool {
        self.costs(lives) <= self.most
    }
}

/// The space that deletions leave to compaction. It suffices to compact a segment with one
/// tombstone in each page, which is how single deletions fill the reserve.
pub(crate) fn compaction_floor_bytes(config: &StoreConfig) -> u64 {
    config.small_segment_bytes / 8 + LAST_PAGES * PAGE
}

impl Ahead {
    /// Whether `next` has been read ahead. Requests more when half of the window is used. The
    /// helper wakes the committer after each read.
    fn reaches(&mut self, core: &Arc<Core>, next: Resident) -> bool {
        let Some(offset) = next.offset else { return true };
        if self.generation != next.generation {
            let read = Arc::new(AtomicU64::new(offset));
            *self = Self { generation: next.generation, asked: offset, read };
        }
        let is_sent = self.asked >= offset + AHEAD_BYTES / 2 || self.read_on(core, offset);
        // Do not wait for a helper whose queue is full.
        !is_sent || self.read.load(Ordering::Acquire) > offset
    }

    /// Requests the next window. Returns `false` if it cannot be queued, and `true` at the end of
    /// the segment.
    fn read_on(&mut self, core: &Arc<Core>, offset: u64) -> bool {
        let segments = core.segments.lock();
        let Some(segment) = segments.get(&self.generation).cloned() else { return false };
        drop(segments);
        let from = self.asked.max(offset);
        let to = (from + AHEAD_BYTES).min(segment.taken().end);
        if from >= to {
            return true;
        }
        let (helper, read) = (core.clone(), self.read.clone());
        let chore = Chore::Other(Box::new(move || {
            let mut frame = helper.pool.take();
            let mut at = from;
            while at < to {
                let length = size((to - at).min(FRAME_BYTES as u64));
                // The move reads the shard again and reports any error.
                drop(segment.file.read_exact_at(&mut frame[..length], at));
                at += length as u64;
            }
            read.store(to, Ordering::Release);
            helper.wake();
        }));
        let is_sent = core.chores.try_send(chore).is_ok();
        if is_sent {
            self.asked = to;
        }
        is_sent
    }
}

/// A segment that may be chosen.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    generation: u64,
    /// The length of the file.
    length: u64,
    /// The bytes that count as its capacity for records.
    room: u64,
    lives: u64,
    /// It has live shards, and not only tombstones.
    has_shards: bool,
    /// It has dead records.
    has_dead: bool,
}

impl Candidate {
    fn garbage(&self) -> u64 {
        self.room.saturating_sub(self.lives)
    }

    fn has_garbage(&self, percent: u64) -> bool {
        let is_worth_it = self.has_dead || self.garbage() > unused_max(self.room);
        is_worth_it && self.garbage() * 100 >= percent * self.room
    }

    /// Whether a tenth of its file is garbage.
    fn gives_a_tenth(&self) -> bool {
        self.length.saturating_sub(self.lives) * 10 >= self.length
    }

    /// Benefit divided by cost, times age. Generations come from the disk's sequence counter, so
    /// their difference measures age.
    fn score(&self, now: u64) -> u128 {
        let age = u128::from(now.saturating_sub(self.generation)) + 1;
        u128::from(self.garbage()) * 1_024 * age / u128::from(self.room + self.lives)
    }
}

impl Compactor {
    pub(crate) fn new() -> Self {
        // Evaluate the existing segments right after the open.
        let changed_bytes = u64::MAX / 2;
        let (ahead, unreadable) = (Ahead::default(), BTreeSet::new());
        let (is_paused, is_nearly_out) = (false, false);
        let (round, put_bytes) = (None, 0);
        Self { round, changed_bytes, put_bytes, ahead, unreadable, is_paused, is_nearly_out }
    }

    /// A compactor in a round that waits for read-ahead.
    #[cfg(test)]
    pub(crate) fn awaiting_helper() -> Self {
        let (victims, residents, queue) = (BTreeSet::new(), Vec::new(), VecDeque::new());
        let (aim, costs, stage) = (Aim::Yield, 0, Stage::Moving);
        let round = Some(Round { aim, costs, victims, stage, residents, queue });
        Self { round, is_paused: true, ..Self::new() }
    }

    /// Credits a client batch to the pace of compaction.
    pub(crate) fn give_way(&mut self, bytes: u64) {
        self.put_bytes = self.put_bytes.saturating_add(bytes.max(PUT_BYTES_MIN));
    }

    /// Records bytes that were written or became garbage.
    pub(crate) fn note(&mut self, bytes: u64) {
        self.changed_bytes = self.changed_bytes.saturating_add(bytes);
        self.is_paused = false;
    }

    /// Ends a pause, because space may have been freed or read-ahead may have finished.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Abandons the round and pauses. A later survey finds its records again.
    pub(crate) fn give_up(&mut self) {
        self.round = None;
        self.is_paused = true;
    }

    /// Whether clients have written enough since the last moves to allow `bytes` more.
    fn has_turn(&self, is_short: bool, bytes: u64) -> bool {
        let (times, _) = pace(is_short);
        self.put_bytes.saturating_mul(times) >= bytes
    }

    /// Makes the next step choose victims, for example because a writer waits for space.
    pub(crate) fn hurry(&mut self, core: &Core) {
        self.note(core.config.small_segment_bytes / 4);
    }

    /// The bytes that must change before victims are chosen again.
    fn look_after(&self, core: &Core) -> u64 {
        // Check more often on a nearly full disk, because deletions use up space between checks.
        core.config.small_segment_bytes / if self.is_nearly_out { 32 } else { 4 }
    }

    /// The space that deletions must leave while compaction can still free some.
    pub(crate) fn claims(&self, core: &Core) -> u64 {
        let round = self.round.as_ref().filter(|round| round.aim == Aim::Yield);
        compaction_floor_bytes(&core.config) + round.map_or(0, |round| round.costs)
    }

    /// Whether compaction may still free space: a round is running, or victims are due to be
    /// chosen.
    pub(crate) fn may_free_space(&self, core: &Core) -> bool {
        self.round.is_some() || (self.changed_bytes >= self.look_after(core) && !self.is_paused)
    }

    /// Whether [`Compactor::step`] has something to do.
    pub(crate) fn has_work(&self, core: &Core) -> bool {
        let is_due = self.round.is_some() || self.changed_bytes >= self.look_after(core);
        is_due && !self.is_paused && core.is_writable()
    }

    /// Advances the round, and returns the next batch of moves, if any. With `is_idle`, no client
    /// is waiting and the pace does not apply.
    pub(crate) fn step(
        &mut self,
        core: &Arc<Core>,
        dead_records: &DeadRecords,
        room: &FreeSpace,
        is_idle: bool,
    ) -> Vec<Act> {
        let segment_bytes = core.config.small_segment_bytes;
        let percent = garbage_wanted(room.spare, core.capacity(), segment_bytes);
        let is_short = percent < GARBAGE_PERCENT;
        let (_, most) = pace(is_short);
        let bytes_max = most.min(segment_bytes / 8);
        // Deletions have taken the space that this round needs. Another round may need less.
        self.round.take_if(|round| round.costs > room.left_to(round.aim, &core.config));
        if self.round.is_none() {
            let budget = room.budget(&core.config);
            self.changed_bytes = 0;
            self.is_nearly_out = budget.aim == Aim::Yield;
            // On a nearly full disk, wait until the emptied segment is freed. More moves would take
            // the last space.
            if !self.is_nearly_out || !room.awaits_segment {
                self.round = choose(core, dead_records, &self.unreadable, percent, budget);
            }
            if self.round.is_none() && self.is_nearly_out {
                // Try again when space has been freed.
                self.hurry(core);
                self.give_up();
            }
        }
        let Some(mut round) = self.round.take() else { return Vec::new() };
        if !round.survey(core, dead_records, &mut self.unreadable) {
            self.round = Some(round);
            return Vec::new();
        }
        if !is_idle && !self.has_turn(is_short, bytes_max) {
            self.round = Some(round);
            return Vec::new();
        }
        let is_read = round.queue.front().is_none_or(|&next| self.ahead.reaches(core, next));
        if !is_read {
            self.is_paused = true;
            self.round = Some(round);
            return Vec::new();
        }
        self.put_bytes = 0;
        let acts = self.moves(&mut round, core, dead_records, bytes_max, room);
        if round.queue.is_empty() {
            // There may be more victims than fit into one round.
            self.hurry(core);
        } else {
            self.round = Some(round);
        }
        acts
    }

    fn moves(
        &mut self,
        round: &mut Round,
        core: &Core,
        dead_records: &DeadRecords,
        bytes_max: u64,
        room: &FreeSpace,
    ) -> Vec<Act> {
        let (mut acts, mut bytes, mut end) = (Vec::new(), 0, u64::MAX);
        let mut keys = BTreeSet::new();
        while let Some(&resident) = round.queue.front() {
            let key = resident.key;
            // A key appears only once in a batch, so a repeated one waits for the next.
            if bytes >= bytes_max || !keys.insert(key) {
                break;
            }
            round.queue.pop_front();
            if self.unreadable.contains(&resident.generation) {
                continue;
            }
            match plan_move(core, dead_records, resident) {
                Ok(Some(act)) => {
                    let with_it = bytes + act.small_bytes();
                    if acts.is_empty() {
                        end = room.end_of_batch(with_it, &core.config);
                    }
                    if with_it > end {
                        // The segment is full. This record starts the next one.
                        round.queue.push_front(resident);
                        break;
                    }
                    bytes = with_it;
                    acts.push(act);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(extent = %key.extent, %error, "compaction cannot move a shard; keeping its segment");
                    self.unreadable.insert(resident.generation);
                }
            }
        }
        round.costs = round.costs.saturating_sub(round_up(bytes, PAGE));
        acts
    }
}

impl Round {
    /// Lists more records of the victims. Returns `true` if the list was already complete.
    fn survey(
        &mut self,
        core: &Core,
        dead_records: &DeadRecords,
        unreadable: &mut BTreeSet<u64>,
    ) -> bool {
        match self.stage {
            Stage::Shards(from) => {
                let next = self.survey_shards(core, from, unreadable);
                self.stage = next.map_or(Stage::Tombstones(None), Stage::Shards);
                false
            }
            Stage::Tombstones(after) => {
                let next = self.survey_tombstones(dead_records, after);
                self.stage = match next {
                    Some(last) => Stage::Tombstones(Some(last)),
                    None => {
                        self.residents.sort_unstable();
                        self.queue = std::mem::take(&mut self.residents).into();
                        Stage::Moving
                    }
                };
                false
            }
            Stage::Moving => true,
        }
    }

    /// Returns the position at which to continue, if there may be more shards.
    fn survey_shards(
        &mut self,
        core: &Core,
        from: (u64, u64),
        unreadable: &mut BTreeSet<u64>,
    ) -> Option<(u64, u64)> {
        let mut left = SURVEY_ENTRIES;
        for &generation in self.victims.range(from.0..) {
            let offset = if generation == from.0 { from.1 } else { 0 };
            let Some(found) = residents(core, generation, offset, left) else {
                unreadable.insert(generation);
                continue;
            };
            left -= found.len();
            self.residents.extend(found);
            if left == 0 {
                return Some((generation, self.residents.last()?.offset? + 1));
            }
        }
        None
    }

    fn survey_tombstones(
        &mut self,
        dead_records: &DeadRecords,
        after: Option<ShardKey>,
    ) -> Option<ShardKey> {
        let mut last = None;
        let tombstones = dead_records.tombstones_after(after).take(SURVEY_ENTRIES).enumerate();
        for (count, (key, tombstone)) in tombstones {
            last = (count + 1 == SURVEY_ENTRIES).then_some(key);
            let generation = tombstone.generation;
            if self.victims.contains(&generation) {
                self.residents.push(Resident { generation, offset: None, key });
            }
        }
        last
    }
}

/// Up to `limit` shards of a segment, from an offset on. `None` if the index cannot be read. Blocks.
pub(crate) fn residents(
    core: &Core,
    generation: u64,
    offset: u64,
    limit: usize,
) -> Option<Vec<Resident>> {
    let rows = core.scan(SortKey::segment_range(generation, offset), limit).inspect_err(|error| {
        tracing::warn!(%error, "compaction cannot list a segment; keeping it");
    });
    let rows = rows.ok()?.into_iter();
    Some(
        rows.map(|row| Resident { generation, offset: Some(row.offset), key: row.meta.key })
            .collect(),
    )
}

/// Whether a segment is worth compacting when space is plentiful.
pub(crate) fn is_mostly_garbage(room: u64, lives: u64) -> bool {
    room.saturating_sub(lives) * 100 >= GARBAGE_PERCENT * room
}

/// The most that compaction itself leaves unused in a segment of capacity `room`. A segment with no
/// more waste and no dead records would look the same after a move, and would be compacted forever.
fn unused_max(room: u64) -> u64 {
    // At the tail: the batch that did not fit has up to an eighth of a segment plus one shard.
    let behind = room / 8 + SMALL_SHARD_BYTES_END + 2 * PAGE;
    // In each batch of at least eight pages: part of the last page.
    behind + room.saturating_sub(behind) / 8
}

/// The garbage percentage at which a segment is compacted, given the spare space.
fn garbage_wanted(spare: u64, capacity: u64, segment_bytes: u64) -> u64 {
    if spare < SPARE_SEGMENTS * segment_bytes {
        return GARBAGE_PERCENT_MIN;
    }
    let enough = (capacity / SPARE_PART).max(1);
    (GARBAGE_PERCENT * spare.min(enough) / enough).max(GARBAGE_PERCENT_MIN)
}

/// The ratio of moved bytes to client bytes, and the size limit of a batch.
fn pace(is_short: bool) -> (u64, u64) {
    if is_short { (4, MOVE_BYTES_SHORT_MAX) } else { (2, MOVE_BYTES_MAX) }
}

/// Chooses the victims of the next round, if there are any.
fn choose(
    core: &Core,
    dead_records: &DeadRecords,
    unreadable: &BTreeSet<u64>,
    percent: u64,
    budget: Budget,
) -> Option<Round> {
    let segments = core.segments.lock();
    let now = segments.keys().next_back().copied().unwrap_or_default();
    let candidates: Vec<Candidate> = segments
        .values()
        .filter(|segment| segment.header.class == Class::Small)
        .filter(|segment| !segment.is_in_use())
        .filter(|segment| !unreadable.contains(&segment.header.generation))
        .map(|segment| candidate(segment, dead_records))
        // The reclaimer frees segments without live records.
        .filter(|candidate| candidate.lives > 0)
        .collect();
    drop(segments);
    let chosen = match budget.aim {
        Aim::Value => best(candidates, now, percent, budget),
        Aim::Yield => cheapest(candidates, budget),
    };
    let has_shards = chosen.iter().any(|candidate| candidate.has_shards);
    let stage = if has_shards { Stage::Shards((0, 0)) } else { Stage::Tombstones(None) };
    let costs = budget.costs(chosen.iter().map(|candidate| candidate.lives).sum());
    let victims: BTreeSet<u64> = chosen.into_iter().map(|candidate| candidate.generation).collect();
    if victims.is_empty() {
        return None;
    }
    assert!(costs <= budget.most, "no round begins for which the room does not do");
    let (residents, queue) = (Vec::new(), VecDeque::new());
    Some(Round { aim: budget.aim, costs, victims, stage, residents, queue })
}

/// Chooses by score. Only the best-ranked candidates qualify at `percent`; the others need the
/// normal threshold.
fn best(mut candidates: Vec<Candidate>, now: u64, percent: u64, budget: Budget) -> Vec<Candidate> {
    candidates.retain(|candidate| candidate.has_garbage(GARBAGE_PERCENT_MIN));
    candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.score(now)));
    let wanted = |place| if place < VICTIMS_MAX { percent } else { GARBAGE_PERCENT };
    let (mut chosen, mut lives) = (Vec::new(), 0);
    for (place, candidate) in candidates.into_iter().enumerate() {
        let is_wanted = chosen.len() < VICTIMS_MAX && candidate.has_garbage(wanted(place));
        if is_wanted && budget.allows(lives + candidate.lives) {
            lives += candidate.lives;
            chosen.push(candidate);
        }
    }
    chosen
}

/// Chooses by yield: one segment of tombstones, or many short ones. Chooses none unless the round
/// frees more than it writes, so compaction terminates.
fn cheapest(mut candidates: Vec<Candidate>, budget: Budget) -> Vec<Candidate> {
    candidates.retain(Candidate::gives_a_tenth);
    candidates.sort_by_key(|candidate| candidate.lives * 1_024 / candidate.length);
    let enough = budget.segment_bytes / 8;
    let (mut chosen, mut lives, mut gives) = (Vec::new(), 0, 0);
    for candidate in candidates {
        if chosen.len() == SHORT_VICTIMS_MAX || gives >= budget.costs(lives) + enough {
            break;
        }
        if budget.allows(lives + candidate.lives) {
            lives += candidate.lives;
            gives += candidate.length;
            chosen.push(candidate);
        }
    }
    if gives > budget.costs(lives) { chosen } else { Vec::new() }
}

fn candidate(segment: &Arc<Segment>, dead_records: &DeadRecords) -> Candidate {
    let generation = segment.header.generation;
    let length = segment.file.len().unwrap_or_default().max(PAGE);
    let whole = segment.header.bytes;
    let room = if length < whole / SHORT_PART { whole } else { length };
    let room = room.saturating_sub(PAGE).max(1);
    let lives = segment.live_bytes() + dead_records.needed_in(generation) * small_span(0);
    let has_dead = dead_records.of_segment(generation).next().is_some();
    let has_shards = segment.live_records() > 0;
    Candidate { generation, length, room, lives, has_dead, has_shards }
}

/// The record that moves a resident, or `None` if it is no longer live at that position.
pub(crate) fn plan_move(
    core: &Core,
    dead_records: &DeadRecords,
    resident: Resident,
) -> Result<Option<Act>, StoreError> {
    let Resident { generation, offset, key } = resident;
    let Some(offset) = offset else {
        let kept =
            dead_records.needed_tombstone(key).filter(|found| found.generation == generation);
        return Ok(kept.map(|tombstone| Act::Keep { key, sequence: tombstone.sequence }));
    };
    let entry = core.find(key)?;
    let place = entry.as_ref().map(|entry| (entry.segment.header.generation, entry.offset));
    match entry.filter(|_| place == Some((generation, offset))) {
        Some(entry) => match entry.read_unverified() {
            Err(StoreError::Io(_)) if bug!("compacted-without-the-unread") => {
                Ok(Some(Act::Tombstone(entry.meta)))
            }
            bytes => {
                let bytes = bytes?;
                // The shard may move to a position that the scrub has already passed.
                if core.scrubs_in_disk_order() && crc::checksum(&bytes) != entry.crc {
                    core.note_damage(&entry, Damage::Content);
                }
                Ok(Some(Act::Move { entry, bytes }))
            }
        },
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: Candidate = Candidate {
        generation: 1,
        length: 1 << 20,
        room: 1 << 20,
        lives: 1 << 19,
        has_dead: true,
        has_shards: true,
    };

    #[test]
    fn moves_wait_until_clients_have_put_their_share_however_little_at_a_time() {
        let mut compactor = Compactor::new();
        let mut turns = |batches| {
            (0..batches).for_each(|_| compactor.give_way(10));
            [false, true].map(|is_short| compactor.has_turn(is_short, pace(is_short).1))
        };
        assert_eq!([turns(3), turns(1)], [[false, false], [true, false]]);
        assert_eq!(
            [turns(3), turns(1)],
            [[true, false], [true, true]],
            "short of room: four times"
        );
    }

    #[test]
    fn the_less_room_is_left_the_less_garbage_is_enough() {
        let (capacity, segment) = (3_200, 10);
        let wanted =
            [1 << 40, 100, 50, 20, 19, 0].map(|spare| garbage_wanted(spare, capacity, segment));
        assert_eq!(wanted, [77, 77, 38, 15, 10, 10]);
        assert_eq!(garbage_wanted(0, 0, segment), 10, "a disk that does not say how large it is");
    }

    #[test]
    fn no_worse_segment_is_moved_while_the_best_ones_wait_for_more_garbage() {
        let candidate = |generation, lives| Candidate { generation, room: 100, lives, ..HALF };
        let chosen = |percent| {
            let old = (1..=8).map(|generation| candidate(generation, 70));
            let young = [candidate(990, 30), candidate(991, 20)];
            let budget = Budget { aim: Aim::Value, most: u64::MAX, segment_bytes: 1 << 20 };
            let best = best(old.chain(young).collect(), 1_000, percent, budget);
            best.into_iter().map(|candidate| candidate.generation).collect::<BTreeSet<_>>()
        };
        assert_eq!(chosen(40), BTreeSet::from([991]), "it pays on any disk");
        assert_eq!(chosen(30), BTreeSet::from_iter(1..=8));
    }

    #[test]
    fn cost_and_benefit_choose_garbage_and_age() {
        let candidate = |generation, lives| Candidate { generation, room: 1_000, lives, ..HALF };
        assert!(candidate(5, 100).score(10) > candidate(5, 200).score(10), "more garbage");
        assert!(candidate(1, 200).score(10) > candidate(9, 100).score(10), "older");
        assert!(candidate(1, 230).has_garbage(77) && !candidate(1, 231).has_garbage(77));
        assert_eq!((candidate(1, 2_000).garbage(), candidate(1, 0).garbage()), (0, 1_000));
    }

    #[test]
    fn l1_a_cut_that_ends_two_new_segments_leaves_room_to_move_a_whole_one() {
        let small_segment_bytes = 64;
        for reserve_bytes in [128, 256, 512, 1_024] {
            let config =
                StoreConfig { small_segment_bytes, reserve_bytes, ..StoreConfig::new("/disk") };
            let room = |free| FreeSpace {
                free,
                spare: 0,
                own: 0,
                shared: 0,
                allocated: [0; 2],
                awaits_segment: false,
            };
            let least = (0..).find(|&free| room(free).has_another(&config)).unwrap();
            let wanted = reserve_bytes / 4 + small_segment_bytes;
            assert!(least >= wanted + 2 * small_segment_bytes, "{reserve_bytes}: {least}");
        }
    }

    #[test]
    fn l1_what_deletions_leave_is_enough_to_win_back_what_they_have_taken() {
        for small_segment_bytes in [256 << 10, 4 << 20, 64 << 20] {
            let config = StoreConfig { small_segment_bytes, ..StoreConfig::new("/disk") };
            let left = compaction_floor_bytes(&config);
            let room = FreeSpace {
                free: left,
                spare: 0,
                own: 0,
                shared: 0,
                allocated: [0; 2],
                awaits_segment: false,
            };
            let budget = room.budget(&config);
            assert_eq!(budget.aim, Aim::Yield);
            // One tombstone per page, and many segments of one or two pages that crashes have
            // closed.
            let pages = small_segment_bytes / PAGE - 1;
            let (length, lives) = (small_segment_bytes, pages * small_span(0));
            let whole = Candidate { length, lives, ..HALF };
            let short = |length| Candidate { length, lives: length / PAGE * small_span(0), ..HALF };
            let full = Candidate { lives: length / 10 * 7, length, ..HALF };
            assert_eq!(cheapest(vec![full, whole], budget).len(), 1);
            assert!(
                !cheapest(vec![short(2 * PAGE), short(3 * PAGE), short(2 * PAGE)], budget)
                    .is_empty()
            );
            assert!(cheapest(vec![full], budget).is_empty(), "it would not get to its end");
            assert!(
                cheapest(vec![short(2 * PAGE)], budget).is_empty(),
                "it would give nothing back"
            );
        }
    }

    #[test]
    fn l1_a_segment_that_moves_have_filled_is_not_moved_for_what_they_have_left_unused() {
        let (generation, has_dead) = (1, false);
        // The shortest segment that holds two of these batches but not a third.
        let (room, batch) = ((256 << 10) - PAGE, small_span(32_500) + small_span(53_400));
        let filled = Candidate { generation, room, lives: 2 * batch, has_dead, ..HALF };
        assert!(10 * filled.garbage() > 3 * room && !filled.has_garbage(10));
        assert!(Candidate { has_dead: true, ..filled }.has_garbage(10), "something has died there");
        assert!(Candidate { lives: room / 3, ..filled }.has_garbage(10), "of batches of one shard");
        let long = |percent: u64| Candidate { room: 6_400_000, lives: 64_000 * percent, ..filled };
        assert!(!long(80).has_garbage(10));
        assert!(long(70).has_garbage(10) && !long(70).has_garbage(77));
    }
}

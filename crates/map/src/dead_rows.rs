//! When a map is worth compacting whole.
//!
//! An LSM tree keeps a mark of every row that was removed until compaction has carried it below the last copy of that row.
//! Scans step over the marks one by one: a page of a bucket from which most keys were deleted costs what was deleted, and
//! not what it shows (C4). fjall compacts by size alone, and marks are small: where little is written, they stay.
//!
//! So somebody looks at the map every [`TIDY_PERIOD`]. All of it is compacted when the dead rows of all looks since the last
//! time, added up, are more than half of what would be written anew: many go within a minute, a few within hours. First what
//! lies in memory is flushed, because no compaction reaches it there. The figures are in `docs/adr/0034`.
//!
//! A row that was replaced is in the way only until it is flushed. That comes with further writes, so it is done too where none
//! come and much lies in memory.
//!
//! While all is compacted, fjall's one worker may have to wait, and then writes must flush for it. So it should be over before the
//! memory for new rows is full: not of a map above [`BYTES_MAX`], and not while too much is written. Such a map is left to
//! fjall's own compactions, which follow the writes.

use crate::on_fjall::MEMTABLE_BYTES;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often a map is to be tidied ([`ashlar_catalog::OrderedMap::tidy`]).
pub const TIDY_PERIOD: Duration = Duration::from_secs(5);
/// So many cost a page nothing that anybody would see.
const DEAD_MIN: u64 = 1000;
/// The largest map that is compacted whole: some seconds, also where the cores have much else to do.
pub(crate) const BYTES_MAX: u64 = 512 << 20;
/// What is surely compacted in a second.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// A write has to flush once three memtables are full.
const ROOM_BYTES: u64 = 3 * MEMTABLE_BYTES;
/// A map rests when no more than this is written between two looks: nodes always have something to say.
const REST_BYTES: u64 = 64 << 10;
/// It is flushed when it has rested for so many looks.
const REST_LOOKS: u32 = 6;
/// Less than that is left in memory: so there are never more than twice as many flushes as without it.
const REST_FLUSH_BYTES: u64 = MEMTABLE_BYTES / 2;

/// The dead rows of a map.
#[derive(Debug, Default)]
pub(crate) struct DeadRows {
    /// Removed since all was compacted last.
    count: AtomicU64,
    /// Written since the last look.
    written_bytes: AtomicU64,
    looks: Mutex<Looks>,
}

#[derive(Debug, Default)]
struct Looks {
    /// The dead rows of each look since all was compacted last, added up.
    borne: u64,
    /// How many there were when what lies in memory was flushed to be compacted; `None`: it was not.
    flushed: Option<u64>,
    /// How many looks in a row have found that nearly nothing was written.
    rested: u32,
}

/// A map as a look finds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    /// Rows of all kinds, dead ones too: what a compaction reads.
    pub(crate) rows: u64,
    /// Of all tables.
    pub(crate) bytes: u64,
    /// What lies in memory and is not being flushed.
    pub(crate) unflushed_bytes: u64,
}

/// What a look at a map comes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Nothing, or not now.
    Nothing,
    /// What lies in memory is to be flushed.
    Flush,
    /// All is to be compacted.
    Compaction,
}

impl DeadRows {
    /// Of a map in which so many lie already.
    pub(crate) fn new(count: u64) -> Self {
        Self { count: AtomicU64::new(count), ..Self::default() }
    }

    /// So many rows were removed, and so much was written.
    pub(crate) fn note(&self, removed: u64, bytes: u64) {
        self.count.fetch_add(removed, Ordering::Relaxed);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// One more look at the map.
    pub(crate) fn look(&self, size: Size) -> Due {
        let written_bytes = self.written_bytes.swap(0, Ordering::Relaxed);
        let count = self.count.load(Ordering::Relaxed);
        let mut looks = self.looks.lock();
        looks.borne = looks.borne.saturating_add(count);
        looks.rested = if written_bytes <= REST_BYTES { looks.rested.saturating_add(1) } else { 0 };
        let is_worth = count >= DEAD_MIN && looks.borne > size.rows / 2;
        if !is_worth || !is_over_in_time(written_bytes, size.bytes) {
            looks.flushed = None;
            let rests = looks.rested >= REST_LOOKS && size.unflushed_bytes >= REST_FLUSH_BYTES;
            return if rests { Due::Flush } else { Due::Nothing };
        }
        if looks.flushed.is_some() {
            return Due::Compaction;
        }
        looks.flushed = Some(count);
        Due::Flush
    }

    /// All was compacted, but for so many dead rows: a view that was held may have kept them.
    pub(crate) fn compacted(&self, left: u64) {
        let gone = self.begin_anew().unwrap_or(0).saturating_sub(left);
        self.count.fetch_sub(gone, Ordering::Relaxed);
    }

    /// It could not be compacted: it is tried again when it has become worth it once more.
    pub(crate) fn put_off(&self) {
        self.begin_anew();
    }

    fn begin_anew(&self) -> Option<u64> {
        let mut looks = self.looks.lock();
        std::mem::take(&mut *looks).flushed
    }
}

/// Whether all is compacted before the memory for new rows is full, if as much is written as since the last look.
fn is_over_in_time(written_bytes: u64, bytes: u64) -> bool {
    let seconds = 1 + bytes / BYTES_PER_SECOND;
    let expected = written_bytes.saturating_mul(seconds) / TIDY_PERIOD.as_secs();
    bytes <= BYTES_MAX && expected <= ROOM_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: u64 = 1_000_000;
    const SIZE: Size = Size { rows: ROWS, bytes: 200 << 20, unflushed_bytes: 0 };

    /// Looks until something is due: how often.
    fn looks_until_due(dead: &DeadRows) -> u64 {
        let looks = (1..100_000).find(|_| dead.look(SIZE) != Due::Nothing);
        looks.expect("it becomes worth it")
    }

    fn two_looks(dead: &DeadRows) -> [Due; 2] {
        [dead.look(SIZE), dead.look(SIZE)]
    }

    #[test]
    fn many_dead_rows_go_within_a_minute_and_few_when_they_have_lain_for_long() {
        let minute = 60 / TIDY_PERIOD.as_secs();
        assert!(looks_until_due(&DeadRows::new(200_000)) < minute);
        let few = looks_until_due(&DeadRows::new(2_000));
        assert!((10 * minute..60 * minute).contains(&few), "{few}");
        let dead = DeadRows::new(DEAD_MIN - 1);
        assert!((0..10_000).all(|_| dead.look(SIZE) == Due::Nothing));
    }

    #[test]
    fn what_lies_in_memory_is_flushed_first_and_what_died_since_counts_on() {
        let dead = DeadRows::new(ROWS);
        assert_eq!(two_looks(&dead), [Due::Flush, Due::Compaction]);
        dead.note(300_000, 0);
        dead.compacted(0);
        assert_eq!(dead.count.load(Ordering::Relaxed), 300_000);
        assert_eq!(two_looks(&dead), [Due::Nothing, Due::Flush]);
        dead.put_off();
        assert_eq!(two_looks(&dead), [Due::Nothing, Due::Flush]);
    }

    #[test]
    fn nothing_is_compacted_whole_while_writes_would_have_to_wait_for_it() {
        let dead = DeadRows::new(ROWS);
        dead.note(0, 1 << 30);
        assert_eq!(dead.look(SIZE), Due::Nothing);
        assert_eq!(dead.look(Size { bytes: BYTES_MAX + 1, ..SIZE }), Due::Nothing);
        assert_eq!(dead.look(SIZE), Due::Flush);
    }

    #[test]
    fn replaced_rows_are_flushed_when_no_write_comes_that_would_do_it() {
        let dead = DeadRows::default();
        let full = Size { unflushed_bytes: REST_FLUSH_BYTES, ..SIZE };
        dead.note(0, REST_FLUSH_BYTES);
        let looks_in_vain = (0..100).take_while(|_| dead.look(full) == Due::Nothing).count();
        assert_eq!(looks_in_vain, REST_LOOKS as usize);
        assert_eq!(dead.look(SIZE), Due::Nothing, "little lies there");
        dead.note(0, REST_BYTES + 1);
        assert_eq!(dead.look(full), Due::Nothing, "it is used");
    }
}

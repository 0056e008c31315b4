//! Decides when to run a full compaction.
//!
//! An LSM tree keeps a tombstone for each removed row until compaction carries it below the row's
//! last copy. Scans step over tombstones one by one, so listing a mostly deleted bucket costs time
//! in proportion to the deleted keys (C4). fjall compacts by size alone, and tombstones are small,
//! so they persist under a light write load.
//!
//! The map is therefore checked every [`TIDY_PERIOD`]. A full compaction is due when the dead rows,
//! summed over all checks since the last one, exceed half of all rows: that takes a minute if
//! many are dead, and hours if few are. The memtable is flushed first, because compaction does not
//! reach it. The figures are in `docs/adr/0034`.
//!
//! A replaced row slows scans only until it is flushed. Further writes normally cause that, so a
//! large memtable is also flushed when the map is idle.
//!
//! A full compaction is cancelled if too many writes queue up behind it, so it starts only when the
//! recent write rate would let it finish. Large maps also pause between full compactions to limit
//! disk wear, except after a mass deletion.

use crate::on_fjall::seal_bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often a map is to be tidied ([`ashlar_catalog::OrderedMap::tidy`]).
pub const TIDY_PERIOD: Duration = Duration::from_secs(5);
/// Fewer dead rows do not noticeably slow a listing.
const DEAD_MIN: u64 = 1000;
/// A map up to this size needs no pause between full compactions.
const SMALL_BYTES: u64 = 512 << 20;
/// The pause of a larger map limits full compactions to about this average rate: 180 GB a day.
const WEAR_BYTES_PER_SECOND: u64 = 2 << 20;
/// There is no pause if one row in this many is dead. The cost is then proportional to the deletions.
const MASS_DELETION_RATIO: u64 = 10;
/// A conservative compaction rate.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// The most memtables that are expected to fill during a full compaction. It is cancelled at eight.
const BACKLOG_MEMTABLES: u64 = 6;
/// A map is idle if at most this much is written between two checks. Nodes always write a little.
const REST_BYTES: u64 = 64 << 10;
/// An idle map is flushed after this many checks.
const REST_LOOKS: u32 = 6;
/// Less than this is left in memory, where it costs a scan little.
const REST_FLUSH_BYTES: u64 = 4 << 20;

/// The dead rows of a map.
#[derive(Debug, Default)]
pub(crate) struct DeadRows {
    /// Removed since all was compacted last.
    count: AtomicU64,
    /// `count` at the last attempt to compact without space for a full copy.
    attempted: AtomicU64,
    /// Written since the last look.
    written_bytes: AtomicU64,
    memtable_bytes: u64,
    looks: Mutex<Looks>,
}

#[derive(Debug, Default)]
struct Looks {
    /// The dead rows, summed over all checks since the last full compaction.
    borne: u64,
    /// The dead rows at the flush that precedes a compaction; `None` before that flush.
    flushed: Option<u64>,
    /// Consecutive checks that found the map idle.
    rested: u32,
    /// Time since the last full compaction, attempt or start.
    paused_seconds: u64,
    /// Bytes written, decaying over the duration of a full compaction.
    recent_bytes: u64,
}

impl Looks {
    /// Records one period's writes, and estimates the writes during a full compaction of `map_bytes`.
    fn forecast(&mut self, written_bytes: u64, map_bytes: u64) -> u64 {
        let periods = 1 + map_bytes / (BYTES_PER_SECOND * TIDY_PERIOD.as_secs());
        self.recent_bytes = self.recent_bytes - self.recent_bytes / periods + written_bytes;
        self.recent_bytes.max(written_bytes.saturating_mul(periods))
    }
}

/// The size of a map at a check.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    /// Rows of all kinds, dead ones too: what a compaction reads.
    pub(crate) rows: u64,
    /// The size of all tables.
    pub(crate) bytes: u64,
    /// What lies in memory and is not being flushed.
    pub(crate) unflushed_bytes: u64,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Nothing, or not now.
    Nothing,
    /// Flush the memtable.
    Flush,
    /// Run a full compaction.
    Compaction,
}

impl DeadRows {
    /// Starts with `count` dead rows.
    pub(crate) fn new(count: u64, memtable_bytes: u64) -> Self {
        Self { count: AtomicU64::new(count), memtable_bytes, ..Self::default() }
    }

    /// Records removed rows and written bytes.
    pub(crate) fn note(&self, removed: u64, bytes: u64) {
        self.count.fetch_add(removed, Ordering::Relaxed);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Performs one periodic check.
    pub(crate) fn look(&self, size: Size) -> Due {
        let written_bytes = self.written_bytes.swap(0, Ordering::Relaxed);
        let count = self.count.load(Ordering::Relaxed);
        let mut looks = self.looks.lock();
        looks.borne = looks.borne.saturating_add(count);
        looks.rested = if written_bytes <= REST_BYTES { looks.rested.saturating_add(1) } else { 0 };
        let is_worth = count >= DEAD_MIN && looks.borne > size.rows / 2;
        looks.paused_seconds += TIDY_PERIOD.as_secs();
        let pause_seconds = size.bytes.saturating_sub(SMALL_BYTES) / WEAR_BYTES_PER_SECOND;
        let may_start =
            looks.paused_seconds >= pause_seconds || count >= size.rows / MASS_DELETION_RATIO;
        let can_finish = looks.forecast(written_bytes, size.bytes)
            <= BACKLOG_MEMTABLES * seal_bytes(self.memtable_bytes, size.bytes);
        if !(is_worth && may_start && can_finish) {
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

    /// Records a full compaction. `left` dead rows remain, for example because an open view needs
    /// them.
    pub(crate) fn compacted(&self, left: u64) {
        let gone = self.begin_anew().unwrap_or(0).saturating_sub(left);
        self.count.fetch_sub(gone, Ordering::Relaxed);
        self.attempted.store(0, Ordering::Relaxed);
    }

    /// Whether to start a compaction that may run out of space: only if an eighth more rows are dead than at the last attempt.
    pub(crate) fn claim_attempt(&self) -> bool {
        let count = self.count.load(Ordering::Relaxed);
        let claim = |last: u64| (count > last + last / 8).then_some(count);
        self.attempted.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok()
    }

    /// Postpones a failed compaction until it is due again.
    pub(crate) fn put_off(&self) {
        self.begin_anew();
    }

    fn begin_anew(&self) -> Option<u64> {
        let mut looks = self.looks.lock();
        std::mem::take(&mut *looks).flushed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: u64 = 1_000_000;
    const SIZE: Size = Size { rows: ROWS, bytes: 200 << 20, unflushed_bytes: 0 };

    const LARGE: Size = Size { rows: 1000 * ROWS, bytes: 300 << 30, unflushed_bytes: 0 };

    /// Seconds until a large map is due, at a steady write rate. `None`: not within a week.
    fn seconds_until_due(dead: &DeadRows, bytes_per_second: u64) -> Option<u64> {
        let period = TIDY_PERIOD.as_secs();
        (1..7 * 86_400 / period).map(|look| look * period).find(|_| {
            dead.note(0, bytes_per_second * period);
            dead.look(LARGE) != Due::Nothing
        })
    }

    #[test]
    fn c4_a_large_map_is_compacted_soon_after_a_mass_deletion_and_otherwise_rarely() {
        let due = |count| seconds_until_due(&DeadRows::new(count, 64 << 20), 50_000).unwrap();
        assert!(due(LARGE.rows / 10) <= 30);
        assert!((86_400..2 * 86_400).contains(&due(ROWS)));
    }

    #[test]
    fn a_large_map_waits_for_a_lasting_drop_in_writes() {
        let dead = DeadRows::new(LARGE.rows, 64 << 20);
        assert_eq!(seconds_until_due(&dead, 200_000), None);
        assert!((3600..7200).contains(&seconds_until_due(&dead, 0).unwrap()));
    }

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
        assert!(looks_until_due(&DeadRows::new(200_000, 8 << 20)) < minute);
        let few = looks_until_due(&DeadRows::new(2_000, 8 << 20));
        assert!((10 * minute..60 * minute).contains(&few), "{few}");
        let dead = DeadRows::new(DEAD_MIN - 1, 8 << 20);
        assert!((0..10_000).all(|_| dead.look(SIZE) == Due::Nothing));
    }

    #[test]
    fn what_lies_in_memory_is_flushed_first_and_what_died_since_counts_on() {
        let dead = DeadRows::new(ROWS, 8 << 20);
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
        let dead = DeadRows::new(ROWS, 8 << 20);
        dead.note(0, 1 << 30);
        assert_eq!(dead.look(SIZE), Due::Nothing);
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

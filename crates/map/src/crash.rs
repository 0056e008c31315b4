//! The crash-consistency suite for all engines and all kinds of crash.
//!
//! A process run (a *life*) writes batches derived from a seed, with occasional syncs. After a
//! crash, the map must hold a prefix of the batches that includes all synced ones. The test records
//! each run's seed and two counts, and [`judge`] checks the map. An engine may refuse to open,
//! because the map can be rebuilt; opening with any other state is a bug.

use ashlar_catalog::{OrderedMap, Writes};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Few, so that most batches replace and remove rows of others.
const KEYS: u64 = 600;
const ROWS_A_BATCH_MAX: u64 = 24;
/// Many journal pages a batch: one that is torn in the middle is likely.
const VALUE_BYTES_MAX: u64 = 3_000;
/// The row in which every batch records its run and its number.
const MARK: &[u8] = b"mark";

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The record of one process run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Life {
    /// All its batches follow from this. No two lives of a map share it.
    pub seed: u64,
    /// The batches written before the last completed sync began.
    pub synced: u64,
    /// The batches whose write began. Once the run has been checked, the number that survived.
    pub written: u64,
}

/// The batches of a life, one after another.
#[derive(Debug)]
pub struct Author {
    seed: u64,
    random: u64,
    count: u64,
}

impl Author {
    /// At the beginning of a life.
    pub fn new(seed: u64) -> Self {
        // never the zero in which xorshift stays
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        Self { seed, random, count: 0 }
    }

    /// How many batches it has given.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The next batch.
    pub fn batch(&mut self) -> Writes {
        self.count += 1;
        let mut writes = Writes::default();
        for _ in 0..self.roll(ROWS_A_BATCH_MAX) {
            let number = self.roll(KEYS);
            // Half of the rows are inline content, which goes to the value log.
            let family = if number.is_multiple_of(2) { b"c" } else { b"d" };
            let key = [&family[..], &number.to_be_bytes()].concat();
            if self.roll(4) == 0 {
                writes.remove(key);
            } else {
                writes.put(key, self.value());
            }
        }
        writes.put(MARK.to_vec(), [self.seed.to_le_bytes(), self.count.to_le_bytes()].concat());
        writes
    }

    /// Unique, incompressible bytes.
    fn value(&mut self) -> Vec<u8> {
        let words = self.roll(VALUE_BYTES_MAX) / 8;
        (0..words).flat_map(|_| self.next().to_le_bytes()).collect()
    }

    fn next(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    fn roll(&mut self, sides: u64) -> u64 {
        (self.next() >> 11) % sides
    }
}

/// Checks the map against all runs, and returns how many batches of the last one survived.
///
/// # Errors
/// Describes the mismatch if the map has none of the allowed states.
pub fn judge(map: &dyn OrderedMap, lives: &[Life]) -> Result<u64, String> {
    let found = rows(map)?;
    let Some((last, before)) = lives.split_last() else {
        let is_empty = found.is_empty();
        return if is_empty { Ok(0) } else { Err(format!("a new map has {} rows", found.len())) };
    };
    let mut owed = Rows::new();
    for life in before {
        let mut author = Author::new(life.seed);
        while author.count < life.written {
            apply(&mut owed, author.batch());
        }
    }
    let mut author = Author::new(last.seed);
    while owed.get(MARK) != found.get(MARK) {
        if author.count == last.written {
            let mark = found.get(MARK);
            return Err(format!("what it has ends with no batch that was written: {mark:?}"));
        }
        apply(&mut owed, author.batch());
    }
    let (count, synced) = (author.count, last.synced);
    if count < synced {
        return Err(format!("it has {count} batches, and {synced} were synced"));
    }
    match differing(&owed, &found) {
        0 => Ok(count),
        wrong => Err(format!("{wrong} rows are not those of the first {count} batches")),
    }
}

fn rows(map: &dyn OrderedMap) -> Result<Rows, String> {
    let mut rows = Rows::new();
    let scanned = map.view().scan(b"", None, &mut |key, value| {
        rows.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    });
    scanned.map_err(|error| format!("it opens and cannot be read: {error}"))?;
    Ok(rows)
}

fn apply(rows: &mut Rows, writes: Writes) {
    for (key, value) in writes.0 {
        match value {
            Some(value) => drop(rows.insert(key, value)),
            None => drop(rows.remove(&key)),
        }
    }
}

fn differing(owed: &Rows, found: &Rows) -> usize {
    let lacking = owed.iter().filter(|(key, value)| found.get(*key) != Some(*value)).count();
    lacking + found.keys().filter(|key| !owed.contains_key(*key)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine, MemMap, open, open_on};
    use ashlar_host::{CutStyle, Disk as _, SimDisk};
    use std::path::Path;

    const ROUNDS: u64 = 20;

    /// A life of so many batches, synced behind some of them.
    fn live(map: &dyn OrderedMap, seed: u64, batches: u64) -> Life {
        let (mut author, mut synced) = (Author::new(seed), 0);
        while author.count() < batches {
            map.write(author.batch()).expect("takes the batch");
            if author.count().is_multiple_of(7) {
                map.sync().expect("syncs");
                synced = author.count();
            }
        }
        Life { seed, synced, written: batches }
    }

    #[test]
    fn memory_keeps_what_was_synced_over_20_power_cuts() {
        let (map, mut lives) = (MemMap::default(), Vec::new());
        for round in 0..ROUNDS {
            lives.push(live(&map, round, 3 + round * 5 % 17));
            map.cut();
            let last = lives.last_mut().expect("just lived");
            last.written = last.synced;
            assert_eq!(judge(&map, &lives), Ok(lives[lives.len() - 1].synced), "round {round}");
        }
    }

    #[test]
    fn r8_the_twin_with_a_journal_has_whole_batches_after_any_cut() {
        let (disk, dir) = (SimDisk::new(), Path::new("/map"));
        disk.create_dir_all(dir).expect("makes it");
        let (mut lives, mut lost) = (Vec::<Life>::new(), 0);
        for round in 0..ROUNDS {
            let map = open_on(&disk.boot(), Engine::Journal, dir).expect("opens");
            let kept = judge(&*map, &lives).unwrap_or_else(|why| panic!("round {round}: {why}"));
            if let Some(last) = lives.last_mut() {
                lost += last.written - kept;
                last.written = kept;
            }
            lives.push(live(&*map, round, 3 + round * 5 % 17));
            disk.cut(match round % 3 {
                0 => CutStyle::DropAll,
                1 => CutStyle::KeepAll,
                _ => CutStyle::Torn { seed: round },
            });
        }
        assert!(lost > 0, "some cuts take what was not synced");
    }

    #[test]
    fn every_engine_has_all_after_a_clean_stop() {
        for engine in [Engine::Fjall, Engine::Sled, Engine::Journal] {
            let dir = tempfile::tempdir().expect("makes a directory");
            let mut lives = Vec::new();
            let opened = || {
                crate::on_sled::until_closed(dir.path());
                open(engine, dir.path()).expect("opens")
            };
            for round in 0..3 {
                let map = opened();
                lives.push(live(&*map, round, 30));
                map.sync().expect("syncs");
                drop(map);
                let map = opened();
                assert_eq!(judge(&*map, &lives), Ok(30), "{engine:?} in round {round}");
            }
        }
    }

    #[test]
    fn what_is_lost_mixed_or_foreign_is_seen() {
        let life = |synced, written| [Life { seed: 5, synced, written }];
        let map = MemMap::default();
        assert_eq!(judge(&map, &[]), Ok(0));
        assert_eq!(judge(&map, &life(0, 9)), Ok(0));
        assert!(judge(&map, &life(1, 9)).expect_err("it lost one").contains("were synced"));

        live(&map, 5, 9);
        assert_eq!(judge(&map, &life(7, 12)), Ok(9));
        assert!(judge(&map, &[]).is_err());
        assert!(judge(&map, &life(0, 8)).expect_err("one too many").contains("no batch"));

        let mut author = Author::new(5);
        let batches: Vec<Writes> = (0..9).map(|_| author.batch()).collect();
        let without_one = MemMap::default();
        for (number, batch) in batches.into_iter().enumerate() {
            if number != 4 {
                without_one.write(batch).expect("takes the batch");
            }
        }
        let wrong = judge(&without_one, &life(0, 9)).expect_err("the fifth is missing");
        assert!(wrong.contains("rows are not those"), "{wrong}");
    }
}

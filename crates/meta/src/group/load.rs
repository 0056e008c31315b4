//! Measures a range's load on its leader, and finds a split key that divides the load.
//!
//! Keys are sampled in consecutive time windows. A range that is busy in all windows is split at a
//! key that divides the sample of *each* one. A single hot key, ascending keys such as timestamps,
//! and a moving hot spot therefore cause no split: one side would get none of the future load.
//!
//! Commands and reads are evaluated separately, because they differ in cost and may have different
//! distributions.

use super::pace::Pace;
use super::recent_keys::RecentKeys;
use ashlar_host::Monotonic;
use ashlar_types::{Epoch, KeyPoint, ListObjects, ListVersions, RangeAnswer, RangeQuery};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// The number of windows into which [`Busy::lasting`] is divided.
const WINDOWS: u32 = 6;
/// The sample size per window. With an even split, one side gets less than a quarter of the sample
/// about once in 10,000.
const KEYS_MAX: usize = 64;
/// This many listed rows cost as much as one object read: a page of 1,000 takes 0.7 to 1.4 ms, a
/// read 0.03 ms.
const ROWS_A_READ: usize = 32;
/// A command costs about as much as this many reads (`benches/README.md`).
const READS_A_COMMAND: u64 = 7;

/// The thresholds above which a range is split for load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy {
    /// Commands per second. 0 disables this threshold.
    pub commands_max: u64,
    /// Reads per second. 0 disables this threshold.
    pub reads_max: u64,
    /// How long a threshold must be exceeded without interruption.
    pub lasting: Duration,
}

/// The load of a group, as its leader sees it.
#[derive(Default)]
pub(crate) struct Load {
    commands: Requests,
    reads: Requests,
    pace: Pace,
    /// The rate of commands alone, which burden all replicas. Reads burden only the leader.
    writes: Pace,
    pub(crate) recent_keys: RecentKeys,
    was_read: AtomicBool,
}

impl Load {
    /// Returns whether this is the first read since [`Self::clear_read`].
    pub(crate) fn mark_read(&self) -> bool {
        !self.was_read.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn clear_read(&self) {
        self.was_read.store(false, Ordering::Relaxed);
    }

    /// Records commands for these keys.
    pub(crate) fn note_commands<'k>(&self, epoch: Epoch, keys: impl Iterator<Item = &'k KeyPoint>) {
        for at in keys {
            self.commands.note(epoch, at);
            self.recent_keys.record(at);
        }
    }

    /// Records a point read. For a listing, whose cost is not yet known, returns the start key to
    /// pass to [`Self::note_page`].
    pub(crate) fn note_read(&self, epoch: Epoch, query: &RangeQuery) -> Option<KeyPoint> {
        let (bucket, prefix, after) = match query {
            RangeQuery::Object { at, .. }
            | RangeQuery::ObjectSpan { at, .. }
            | RangeQuery::Pieces { at, .. }
            | RangeQuery::Version { at, .. }
            | RangeQuery::VersionPieces { at, .. }
            | RangeQuery::Upload { at, .. } => {
                self.reads.note(epoch, at);
                return None;
            }
            RangeQuery::List(ListObjects { bucket, prefix, after, .. })
            | RangeQuery::ListVersions(ListVersions { bucket, prefix, after, .. })
            | RangeQuery::ListUploads { bucket, prefix, after_key: after, .. } => {
                (*bucket, prefix, after)
            }
            RangeQuery::ListWith(list) => (list.keys.bucket, &list.keys.prefix, &list.keys.after),
            RangeQuery::Search(search) => (search.bucket, &search.prefix, &search.from),
            // Internal queries address the whole range, not a key.
            RangeQuery::Collectable { .. }
            | RangeQuery::AreCollectable { .. }
            | RangeQuery::Missing { .. }
            | RangeQuery::Usage { .. }
            | RangeQuery::SavedBytes(_)
            | RangeQuery::Share { .. }
            | RangeQuery::Inventory { .. }
            | RangeQuery::SplitState
            | RangeQuery::Middle
            | RangeQuery::Transfer
            | RangeQuery::StorageClasses(_)
            | RangeQuery::Summary(_)
            | RangeQuery::Cursor(_)
            | RangeQuery::Migration(_)
            | RangeQuery::Feed(_)
            | RangeQuery::Replication(_)
            | RangeQuery::History(_)
            | RangeQuery::MergeState => return None,
        };
        Some(KeyPoint::new(bucket, prefix.max(after).clone()))
    }

    /// Records a listing page that starts at `start`.
    pub(crate) fn note_page(&self, epoch: Epoch, start: &KeyPoint, page: &RangeAnswer) {
        let rows = match page {
            RangeAnswer::Page(page) => page.entries.len(),
            RangeAnswer::Versions(page) => page.entries.len(),
            RangeAnswer::Listed(page) => page.entry_count(),
            RangeAnswer::Search(page) => page.examined as usize,
            RangeAnswer::Uploads(page) => page.entries.len(),
            _ => 0,
        };
        for _ in 0..=rows / ROWS_A_READ {
            self.reads.note(epoch, start);
        }
    }

    /// The split key, if the range has been busy for long enough. Returning one restarts the
    /// measurement.
    pub(crate) fn load_split_key(
        &self,
        epoch: Epoch,
        now: Monotonic,
        busy: &Busy,
    ) -> Option<KeyPoint> {
        let Busy { commands_max, reads_max, lasting } = *busy;
        // Evaluate both, so that both advance their windows.
        let of_commands = self.commands.load_split_key(epoch, now, commands_max, lasting);
        let of_reads = self.reads.load_split_key(epoch, now, reads_max, lasting);
        of_commands.or(of_reads)
    }

    /// Updates the average rates. Called several times a second.
    pub(crate) fn look(&self, now: Monotonic, leads: bool) {
        let all = |requests: &Requests| requests.count.load(Ordering::Relaxed);
        let (commands, reads) = (all(&self.commands), all(&self.reads));
        self.pace.look(now, leads.then_some(commands * READS_A_COMMAND + reads));
        self.writes.look(now, leads.then_some(commands));
    }

    /// The total load, in object reads per second or their equivalent.
    pub(crate) fn pace(&self) -> u32 {
        self.pace.a_second()
    }

    /// The commands per second.
    pub(crate) fn writes(&self) -> u32 {
        self.writes.a_second()
    }
}

/// The count and key sample for one kind of request.
#[derive(Default)]
struct Requests {
    /// The total since the group opened.
    count: AtomicU64,
    /// The total at the start of the current window.
    before: AtomicU64,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// Sampling restarts when the epoch changes.
    epoch: Epoch,
    /// The start of the current window. `None` before the first evaluation.
    since: Option<Monotonic>,
    /// A uniform sample of the current window's keys.
    keys: Vec<KeyPoint>,
    /// The samples of the preceding consecutive busy windows.
    busy: VecDeque<Vec<KeyPoint>>,
}

impl Requests {
    /// Counts a request. Only the few sampled ones take the lock and copy their key.
    fn note(&self, epoch: Epoch, at: &KeyPoint) {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        // A request that races with the start of a window may belong to neither.
        let number = count.saturating_sub(self.before.load(Ordering::Relaxed)).max(1);
        let place = match usize::try_from(number) {
            Ok(number) if number <= KEYS_MAX => number - 1,
            // Reservoir sampling, so that every key is equally likely to be kept.
            _ => usize::try_from(xxh3_64(&number.to_le_bytes()) % number).unwrap_or(KEYS_MAX),
        };
        if place < KEYS_MAX {
            self.recent().keep(epoch, place, at);
        }
    }

    fn load_split_key(
        &self,
        epoch: Epoch,
        now: Monotonic,
        rate_max: u64,
        lasting: Duration,
    ) -> Option<KeyPoint> {
        let mut recent = self.recent();
        if !recent.goes_on_at(epoch) {
            return None;
        }
        let Some(since) = recent.since else {
            *recent = Recent { epoch, since: Some(now), ..Recent::default() };
            self.begin_window();
            return None;
        };
        let lasted = now - since;
        if lasted < lasting / WINDOWS {
            return None;
        }
        recent.since = Some(now);
        let keys = std::mem::take(&mut recent.keys);
        if !is_busy(self.begin_window(), lasted, rate_max) {
            recent.busy.clear();
            return None;
        }
        recent.busy.push_back(keys);
        if recent.busy.len() < WINDOWS as usize {
            return None;
        }
        let at = balanced_split_key(&recent.busy);
        match at {
            Some(_) => recent.busy.clear(),
            None => drop(recent.busy.pop_front()),
        }
        at
    }

    /// Starts a window, and returns the request count of the previous one.
    fn begin_window(&self) -> u64 {
        let count = self.count.load(Ordering::Relaxed);
        count - self.before.swap(count, Ordering::Relaxed)
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }
}

impl Recent {
    /// Whether `epoch` is current. A newer epoch resets the samples.
    fn goes_on_at(&mut self, epoch: Epoch) -> bool {
        if epoch > self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        epoch == self.epoch
    }

    fn keep(&mut self, epoch: Epoch, place: usize, at: &KeyPoint) {
        // Requests for an older epoch are refused, so they are not sampled.
        if !self.goes_on_at(epoch) {
            return;
        }
        match self.keys.get_mut(place) {
            Some(kept) => kept.clone_from(at),
            None => self.keys.push(at.clone()),
        }
    }
}

fn is_busy(count: u64, lasted: Duration, rate_max: u64) -> bool {
    rate_max > 0 && u128::from(count) * 1000 > u128::from(rate_max) * lasted.as_millis()
}

/// A key that divides the sample of every window, if there is one.
fn balanced_split_key(windows: &VecDeque<Vec<KeyPoint>>) -> Option<KeyPoint> {
    let mut keys: Vec<&KeyPoint> = windows.iter().flatten().collect();
    keys.sort();
    let at = even_part(&keys)?;
    let is_parted = |window: &Vec<KeyPoint>| {
        let left = window.iter().filter(|key| *key < at).count();
        are_sides(left, window.len())
    };
    windows.iter().all(is_parted).then(|| at.clone())
}

/// The key that best halves the sorted `keys`. `None` if one side would get less than a quarter, as
/// when most keys are equal.
pub(crate) fn even_part<'k>(keys: &[&'k KeyPoint]) -> Option<&'k KeyPoint> {
    let half = keys.len() / 2;
    let middle = *keys.get(half)?;
    let before = keys.partition_point(|key| *key < middle);
    let behind = keys.partition_point(|key| *key <= middle);
    let left = if half - before <= behind - half { before } else { behind };
    keys.get(left).copied().filter(|_| are_sides(left, keys.len()))
}

/// Whether each side has at least a quarter.
fn are_sides(left: usize, all: usize) -> bool {
    left * 4 >= all && (all - left) * 4 >= all
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketId, ListEntry, Page, Span};

    const BUSY: Busy =
        Busy { commands_max: 100, reads_max: 1000, lasting: Duration::from_secs(60) };
    const EPOCH: Epoch = Epoch(3);

    fn key(number: u64) -> KeyPoint {
        KeyPoint::new(BucketId(1), format!("{number:06}"))
    }

    /// Calls `note` for each of 90 seconds. Returns the time and key of the split.
    fn split_of(load: &Load, from: u64, note: impl Fn(u64)) -> Option<(u64, KeyPoint)> {
        (0..90).find_map(|second| {
            note(second);
            let now = Monotonic(Duration::from_secs(from + second + 1));
            load.load_split_key(EPOCH, now, &BUSY).map(|at| (second + 1, at))
        })
    }

    /// As `split_of`, with `rate` commands per second. `of` gives the key of the n-th command.
    fn runs(load: &Load, from: u64, rate: u64, of: impl Fn(u64) -> u64) -> Option<(u64, KeyPoint)> {
        split_of(load, from, |second| {
            let keys: Vec<_> = (0..rate).map(|n| key(of(second * rate + n))).collect();
            load.note_commands(EPOCH, keys.iter());
        })
    }

    /// Records an object read for each key.
    fn read(load: &Load, keys: impl Iterator<Item = u64>) {
        for at in keys.map(key) {
            let query = RangeQuery::Object { at, bucket_epoch: EPOCH, span: Span::All };
            assert_eq!(load.note_read(EPOCH, &query), None, "it is no page");
        }
    }

    /// Scatters consecutive numbers over `0..1000`.
    fn scattered(number: u64) -> u64 {
        number * 7919 % 1000
    }

    #[test]
    fn a_range_that_is_busy_for_long_is_split_in_the_middle_of_its_load() {
        let (after, at) = runs(&Load::default(), 0, 200, scattered).expect("it is busy");
        assert!((60..=61).contains(&after), "after {after} s");
        assert!((key(400)..key(600)).contains(&at), "{at:?}");
        // The split halves the load, not the keys: 90% of requests go to the last 10% of keys.
        let skewed = |n| if n % 10 == 0 { scattered(n) } else { 900 + scattered(n) / 10 };
        let (_, at) = runs(&Load::default(), 0, 200, skewed).expect("it is busy");
        assert!((key(900)..key(960)).contains(&at), "{at:?}");
    }

    #[test]
    fn a_range_is_split_by_load_only_when_it_lasts_and_not_again_at_once() {
        assert_eq!(runs(&Load::default(), 0, 100, scattered), None, "as much as it may");
        let load = Load::default();
        let pause = |load: &Load, second| {
            load.load_split_key(EPOCH, Monotonic(Duration::from_secs(second)), &BUSY)
        };
        for begun in [0, 70, 140] {
            let busy = (begun..begun + 50).find_map(|second| {
                let keys: Vec<_> = (0..200).map(|n| key(scattered(second * 200 + n))).collect();
                load.note_commands(EPOCH, keys.iter());
                pause(&load, second + 1)
            });
            assert_eq!(busy, None, "50 s are not a minute");
            assert_eq!(pause(&load, begun + 70), None);
        }
        let (first, _) = runs(&load, 210, 200, scattered).expect("it lasts");
        let (again, _) = runs(&load, 210 + first, 200, scattered).expect("it goes on");
        assert!(again >= 60, "after {again} s");
    }

    #[test]
    fn one_hot_key_is_no_reason_to_split() {
        assert_eq!(runs(&Load::default(), 0, 1000, |_| 7), None);
        let nearly = |n| if n % 10 == 0 { scattered(n) } else { 7 };
        assert_eq!(runs(&Load::default(), 0, 1000, nearly), None);
        // Two hot keys can be separated.
        let (_, at) = runs(&Load::default(), 0, 1000, |n| n % 2 * 5).expect("both are hot");
        assert_eq!(at, key(5));
    }

    #[test]
    fn keys_that_only_grow_and_load_that_moves_on_are_no_reason_either() {
        assert_eq!(runs(&Load::default(), 0, 1000, |n| n), None);
        let moves_on = |n| n / 30_000 * 1000 + scattered(n);
        assert_eq!(runs(&Load::default(), 0, 1000, moves_on), None);
    }

    #[test]
    fn reads_split_a_range_in_their_middle_and_beyond_a_limit_of_their_own() {
        let load = Load::default();
        let few = split_of(&load, 0, |_| read(&load, (0..1000).map(scattered)));
        assert_eq!(few, None, "so many commands would be far too many");
        let hot = split_of(&load, 100, |_| read(&load, (0..1500).map(|_| 7)));
        assert_eq!(hot, None, "one key cannot be split");
        let load = Load::default();
        let many = split_of(&load, 0, |second| {
            read(&load, (0..1500).map(|n| scattered(second * 1500 + n)));
        });
        let (after, at) = many.expect("it is busy");
        assert!((60..=61).contains(&after), "after {after} s");
        assert!((key(400)..key(600)).contains(&at), "{at:?}");
    }

    #[test]
    fn commands_are_counted_with_the_reads_and_apart() {
        let load = Load::default();
        for second in 0..=10 {
            load.look(Monotonic(Duration::from_secs(second)), true);
            load.note_commands(EPOCH, (0..100).map(key).collect::<Vec<_>>().iter());
            read(&load, 0..70);
        }
        assert_eq!((load.pace(), load.writes()), (770, 100));
        load.look(Monotonic(Duration::from_secs(11)), false);
        assert_eq!((load.pace(), load.writes()), (0, 0), "another node leads it");
    }

    #[test]
    fn a_page_counts_by_its_rows_for_the_key_at_which_it_begins() {
        let load = Load::default();
        let list = |after: u64| {
            let (prefix, after) = (b"000".to_vec(), key(after).key);
            let (bucket, bucket_epoch, delimiter) = (BucketId(1), EPOCH, None);
            let limit = 1000;
            let list = ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit };
            load.note_read(EPOCH, &RangeQuery::List(list)).expect("it is a page")
        };
        let page = |rows| {
            let entries = vec![ListEntry::CommonPrefix(Vec::new()); rows];
            RangeAnswer::Page(Page { entries, more: false })
        };
        assert_eq!(list(5), key(5));
        // 1,280 reads in each second
        let split = split_of(&load, 0, |second| {
            for number in 0..40 {
                load.note_page(EPOCH, &list(scattered(second * 40 + number)), &page(1000));
            }
        });
        let (_, at) = split.expect("it is busy");
        assert!((key(250)..key(750)).contains(&at), "{at:?}");
        let load = Load::default();
        let split = split_of(&load, 0, |_| {
            (0..1000).for_each(|number| load.note_page(EPOCH, &key(number), &page(31)));
        });
        assert_eq!(split, None, "short ones cost a read each");
    }

    #[test]
    fn behind_a_split_all_is_counted_anew() {
        let load = Load::default();
        for second in 0..110 {
            let epoch = if second < 55 { EPOCH } else { EPOCH.next() };
            let keys: Vec<_> = (0..200).map(|n| key(scattered(second * 200 + n))).collect();
            load.note_commands(epoch, keys.iter());
            let now = Monotonic(Duration::from_secs(second + 1));
            assert_eq!(load.load_split_key(epoch, now, &BUSY), None, "after {second} s");
            // Commands from a caller that has not learned of the split are refused.
            load.note_commands(EPOCH, keys.iter());
            assert_eq!(load.load_split_key(EPOCH, now, &BUSY), None);
        }
    }

    #[test]
    fn what_is_kept_of_a_window_is_bounded_and_of_all_of_it() {
        let requests = Requests::default();
        (0..100_000).for_each(|number| requests.note(EPOCH, &key(number)));
        let keys = requests.recent().keys.clone();
        assert_eq!((requests.begin_window(), keys.len()), (100_000, KEYS_MAX));
        let late = keys.iter().filter(|at| **at >= key(50_000)).count();
        assert!((16..=48).contains(&late), "{late} of the second half");
    }
}

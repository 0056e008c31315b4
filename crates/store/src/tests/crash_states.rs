//! Enumerates the crash states of short scripts.
//!
//! At each moment of a script, unsynced sectors, holes, lengths and names are kept or dropped in
//! every combination, or in a sample if there are many. Each distinct image is opened once and
//! compared with the client's knowledge at that moment: acknowledged shards exist, deleted and
//! unwritten ones do not, no byte is wrong, and the disk stays usable (C1, C6, D5, D9).
//!
//! Each test asserts a minimum of distinct images, so that a shrinking script is noticed. Together
//! they exceed 100,000 (`docs/guarantees.md`).

use super::sim::{DIR, new_disk, runs, until};
use super::{content, futures_join, key, meta};
use crate::{Owner, ShardKey, Space, Store, StoreConfig, StoreError};
use ashlar_host::{Host, LocalTasks, Moment, SeededRandom, SimDisk, sets_of_pieces};
use ashlar_types::{ClusterId, NodeId};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The size of the smallest large shard.
const LARGE: usize = 64 * 1024;
/// Too small for prefilling, so an image is no larger than its records.
const CAPACITY: u64 = 3 << 20;
/// One in this many images gets a second power loss and is opened again.
const REOPENED: usize = 16;
/// A shard that is written to every image, to show that it is usable.
const PROBE: u64 = 999_999;

/// The states in which a power loss may leave a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct May {
    be_absent: bool,
    be_damaged: bool,
    be_whole: Option<usize>,
}

const GONE: May = May { be_absent: true, be_damaged: false, be_whole: None };

fn there(length: usize) -> May {
    May { be_absent: false, be_damaged: false, be_whole: Some(length) }
}

impl May {
    /// Being written or deleted.
    fn or_absent(self) -> Self {
        Self { be_absent: true, ..self }
    }

    /// A byte of it was corrupted.
    fn or_damaged(self) -> Self {
        Self { be_damaged: true, ..self }
    }
}

/// The state of a shard in an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    Whole(usize),
    Damaged,
}

/// The state of all shards in an image.
type Shown = BTreeMap<u64, Seen>;

type Knowledge = BTreeMap<u64, May>;

/// A running script: its disk, and the history of the client's knowledge.
struct Script {
    disk: SimDisk,
    large_segment_bytes: u64,
    store: Store,
    now: Knowledge,
    since: Vec<(usize, Knowledge)>,
}

/// Sizes of large segments that hold two and five of the smallest large shards.
const LARGE_SEGMENT_BYTES: u64 = 160 * 1024;
const LARGER_SEGMENT_BYTES: u64 = 370 * 1024;

/// Opens an image with its workers on this thread, because starting threads would dominate the
/// time.
async fn open(disk: &SimDisk) -> Result<Store, StoreError> {
    let host = Host { tasks: Arc::new(LocalTasks), ..Host::real() };
    open_on(host, disk, LARGE_SEGMENT_BYTES).await
}

async fn open_with(disk: &SimDisk, large_segment_bytes: u64) -> Result<Store, StoreError> {
    open_on(Host::real(), disk, large_segment_bytes).await
}

async fn open_on(
    host: Host,
    disk: &SimDisk,
    large_segment_bytes: u64,
) -> Result<Store, StoreError> {
    let random = Arc::new(SeededRandom::new(7));
    let host = Host { random, ..host }.with_disk(Arc::new(disk.boot()));
    let config = StoreConfig {
        dir: DIR.into(),
        small_segment_bytes: 256 * 1024,
        large_segment_bytes,
        reserve_bytes: 0,
        expects: None,
        direct_io: false,
    };
    let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
    Store::open(&host, config, owner).inspect(Store::coalesce_writes)
}

impl Script {
    /// Begins with a disk that is being opened for the first time.
    async fn on_a_new_disk() -> Self {
        Self::with_large_segments(LARGE_SEGMENT_BYTES).await
    }

    async fn with_large_segments(large_segment_bytes: u64) -> Self {
        let disk = new_disk();
        disk.set_capacity(Some(CAPACITY));
        disk.keep_moments();
        let store = open_with(&disk, large_segment_bytes).await.expect("the disk opens");
        let (since, now) = (vec![(0, Knowledge::new())], Knowledge::new());
        Self { disk, large_segment_bytes, store, now, since }
    }

    /// From now on each batch is followed by an incremental checkpoint.
    fn save_always(&self) {
        self.store.core.scan_bytes_max.store(1, Ordering::Relaxed);
    }

    fn note(&mut self, known: impl IntoIterator<Item = (u64, May)>) {
        self.now.extend(known);
        self.since.push((self.disk.steps(), self.now.clone()));
    }

    /// Puts shards at the same time.
    async fn put(&mut self, shards: &[(u64, usize)]) {
        let known = |&(counter, length): &(u64, usize)| {
            let before = self.now.get(&counter).copied();
            let being_put = there(length).or_absent();
            (counter, before.filter(|before| before.be_whole.is_some()).unwrap_or(being_put))
        };
        let being_put: Vec<_> = shards.iter().map(known).collect();
        self.note(being_put);
        let puts =
            shards.iter().map(|&(counter, length)| put_in_steps(&self.store, counter, length));
        for result in futures_join(puts).await {
            result.expect("it is put");
        }
        self.note(shards.iter().map(|&(counter, length)| (counter, there(length))));
    }

    async fn refuse(&mut self, counter: u64, length: usize) {
        assert_eq!(super::put(&self.store, counter, length).await, Err(StoreError::Full));
        self.note([(counter, GONE)]);
    }

    async fn delete(&mut self, counters: &[u64]) {
        let dying: Vec<_> =
            counters.iter().map(|counter| (*counter, self.now[counter].or_absent())).collect();
        self.note(dying);
        let keys: Vec<ShardKey> = counters.iter().copied().map(key).collect();
        assert_eq!(self.store.delete_many(&keys).await, vec![Ok(true); keys.len()]);
        self.note(counters.iter().map(|&counter| (counter, GONE)));
    }

    /// Corrupts a byte of a shard's content.
    fn damage(&mut self, counter: u64) {
        let entry = self.store.core.entry(key(counter)).expect("it is there");
        let header = if entry.meta.length < LARGE as u64 { 128 } else { 4096 };
        let damaged = self.now[&counter].or_damaged();
        self.note([(counter, damaged)]);
        self.disk.flip(&entry.segment.path, entry.offset + header + 5).expect("it lies there");
    }

    async fn until(&self, what: &str, wanted: impl Fn(&Space) -> bool) {
        until(&self.store, what, wanted).await;
    }

    async fn reopen(&mut self) {
        let opened = open_with(&self.disk, self.large_segment_bytes).await;
        self.store = opened.expect("the disk opens again");
    }

    /// Ends the script, and checks about `images_a_moment` images of every moment.
    async fn judge(self, name: &str, images_a_moment: usize) -> Tally {
        let Self { disk, store, since, .. } = self;
        let moments = disk.take_moments();
        drop(store);
        let mut tally = Tally::new(name);
        let dice = SeededRandom::new(7);
        for (number, moment) in moments.iter().enumerate() {
            let known = known_at(&since, number);
            for set in sets_of_pieces(moment.pieces(), images_a_moment, &dice) {
                tally.judge(&moment.cut(|piece| set[piece]), known, number).await;
            }
        }
        tally
    }
}

/// Writes a large shard like the first of a segment, which has the most crash states: header, content and trailer separately.
async fn put_in_steps(store: &Store, counter: u64, length: usize) -> Result<(), StoreError> {
    store.core.allocator.lock().writing = None;
    super::put(store, counter, length).await
}

/// The client's latest knowledge before a moment. It is empty until the disk is formatted.
fn known_at(since: &[(usize, Knowledge)], moment: usize) -> &Knowledge {
    let later = since.partition_point(|(begun, _)| *begun <= moment);
    &since[later - 1].1
}

/// The images that were looked at.
struct Tally {
    name: String,
    tried: usize,
    seen: HashMap<u64, Shown>,
    contents: Contents,
}

/// Caches shard contents by number and length. Generating them for each image takes a sixth of the
/// time.
#[derive(Default)]
struct Contents(HashMap<(u64, usize), Bytes>);

impl Contents {
    fn of(&mut self, counter: u64, length: usize) -> &Bytes {
        self.0.entry((counter, length)).or_insert_with(|| content(counter, length))
    }
}

impl Tally {
    fn new(name: &str) -> Self {
        let (seen, contents) = (HashMap::new(), Contents::default());
        Self { name: name.to_owned(), tried: 0, seen, contents }
    }

    /// Opens an image, if it is new, and compares what it shows with what was known.
    async fn judge(&mut self, image: &SimDisk, known: &Knowledge, moment: usize) {
        self.tried += 1;
        let fingerprint = image.fingerprint();
        if !self.seen.contains_key(&fingerprint) {
            let is_opened_again = self.seen.len().is_multiple_of(REOPENED);
            let shown = look_at(image, &mut self.contents, is_opened_again).await;
            self.seen.insert(fingerprint, shown);
        }
        let when = format!("{} at moment {moment}, image {fingerprint:016x}", self.name);
        compare(&self.seen[&fingerprint], known, &when);
    }

    fn is_at_least(&self, floor: usize) {
        let Self { name, tried, seen, .. } = self;
        println!("{name}: {} distinct images of {tried}", seen.len());
        assert!(seen.len() >= floor, "{name}: {} distinct images", seen.len());
    }
}

fn compare(shown: &Shown, known: &Knowledge, when: &str) {
    for (&counter, may) in known {
        let is_allowed = match shown.get(&counter) {
            None => may.be_absent,
            Some(Seen::Damaged) => may.be_damaged,
            Some(&Seen::Whole(length)) => may.be_whole == Some(length),
        };
        assert!(is_allowed, "{when}: {counter} may {may:?} and is {:?}", shown.get(&counter));
    }
    for counter in shown.keys() {
        assert!(known.contains_key(counter), "{when}: {counter} was never written");
    }
}

/// Opens an image, reads all shards, and writes to it.
async fn look_at(image: &SimDisk, contents: &mut Contents, is_opened_again: bool) -> Shown {
    let store = open(image).await.expect("the disk opens after a cut");
    let shown = read_all(&store, contents);
    let damaged = shown.values().filter(|seen| **seen == Seen::Damaged).count() as u64;
    assert!(store.recovered().damaged <= damaged, "{:?} of {damaged}", store.recovered());
    // a full disk has free space again, but none to prefill
    image.set_capacity(Some(CAPACITY));
    super::put(&store, PROBE, 40).await.expect("the disk takes more");
    if !is_opened_again {
        return shown;
    }
    for counter in shown.keys() {
        assert_eq!(store.delete(key(*counter)).await, Ok(true));
    }
    image.cut(ashlar_host::CutStyle::DropAll);
    let store = open(image).await.expect("the disk opens after a second cut");
    assert_eq!(read_all(&store, contents), BTreeMap::from([(PROBE, Seen::Whole(40))]));
    store.close().await;
    shown
}

/// Reads every indexed shard. Each read must return the right bytes or an error.
fn read_all(store: &Store, contents: &mut Contents) -> Shown {
    let read = |crate::ShardMeta { key, .. }| {
        let entry = store.core.entry(key).expect("it is listed");
        let counter = key.extent.counter;
        let length = usize::try_from(entry.meta.length).expect("shards fit into memory");
        let expected = crate::ShardMeta { length: entry.meta.length, ..meta(counter, 0) };
        assert_eq!(entry.meta, expected, "what is said of {counter}");
        let seen = match entry.read(&store.core.pool, 0, entry.meta.length) {
            Ok(bytes) => {
                assert_eq!(bytes, contents.of(counter, length), "a wrong byte in {counter}");
                Seen::Whole(length)
            }
            Err(error) => {
                assert_eq!(error, StoreError::Corrupt, "{counter}");
                Seen::Damaged
            }
        };
        (counter, seen)
    };
    store.try_list(None, usize::MAX).unwrap().into_iter().map(read).collect()
}

#[tokio::test]
async fn a_cut_while_small_shards_are_put() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 300)]).await;
    script.put(&[(2, 0), (3, 1), (4, 700), (5, 3_000), (6, 60_000)]).await;
    script.put(&[(7, 5_000), (8, 400)]).await;
    script.put(&[(9, 65_535)]).await;
    script.judge("small puts", 4_096).await.is_at_least(9_500);
}

#[tokio::test]
async fn a_cut_while_large_shards_are_put() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, LARGE)]).await;
    // one that is never ended, one that ends early, and two at once after them
    let given_up = script.store.begin(meta(2, LARGE)).await.expect("begins");
    script.note([(3, there(10).or_absent())]);
    let mut short = script.store.begin(meta(3, LARGE)).await.expect("begins");
    short.write(content(3, 10)).await.expect("writes");
    short.commit().await.expect("commits");
    script.note([(3, there(10))]);
    drop(given_up);
    script.put(&[(4, LARGE), (5, LARGE + 700)]).await;
    script.judge("large puts", 2_048).await.is_at_least(11_000);
}

#[tokio::test]
async fn a_cut_while_whole_shards_are_put() {
    let mut script = Script::with_large_segments(LARGER_SEGMENT_BYTES).await;
    for batch in [&[(1, LARGE)][..], &[(2, LARGE + 700), (3, LARGE)], &[(4, LARGE)]] {
        script.note(batch.iter().map(|&(counter, length)| (counter, there(length).or_absent())));
        let put = |&(counter, length)| super::put_whole(&script.store, counter, length);
        assert!(futures_join(batch.iter().map(put)).await.iter().all(Result::is_ok));
        script.note(batch.iter().map(|&(counter, length)| (counter, there(length))));
        // Later records must be found after a reservation whose header was never written.
        std::mem::forget(script.store.core.try_reserve(meta(9, 10)).expect("there is space"));
    }
    script.judge("whole shards", 1_024).await.is_at_least(2_000);
}

#[tokio::test]
async fn a_cut_while_streams_of_several_frames_are_put() {
    let mut script = Script::with_large_segments(1 << 20).await;
    script.put(&[(1, LARGE)]).await;
    // The committer writes shard 3 while shard 2 has no header. Shard 2 ends early, so it is streamed.
    let length = 4 * LARGE + 700;
    let mut earlier = script.store.begin(meta(2, 5 * LARGE)).await.expect("begins");
    script.note([(3, there(length).or_absent())]);
    super::put(&script.store, 3, length).await.expect("it is put");
    script.note([(3, there(length)), (2, there(length).or_absent())]);
    earlier.write(content(2, length)).await.expect("writes");
    earlier.commit().await.expect("commits");
    script.note([(2, there(length))]);
    script.judge("streams", 256).await.is_at_least(500);
}

#[tokio::test]
async fn a_cut_while_shards_are_deleted() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 300), (2, 600), (3, 0), (4, 5_000)]).await;
    script.put(&[(5, LARGE), (6, LARGE)]).await;
    script.delete(&[1]).await;
    script.delete(&[2, 5]).await;
    script.put(&[(1, 400), (2, 600)]).await;
    script.delete(&[1, 2, 3, 4]).await;
    script.put(&[(5, 200)]).await;
    script.delete(&[6, 5]).await;
    script.until("all holes are punched", |space| space.waiting_bytes == 0).await;
    script.put(&[(7, 10)]).await;
    script.judge("deletions", 2_048).await.is_at_least(9_000);
}

#[tokio::test]
async fn a_cut_while_damaged_shards_are_replaced() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 300), (2, LARGE), (3, 700)]).await;
    // This record proves the earlier ones durable. Otherwise damage in the last batch counts as a
    // torn write.
    script.put(&[(4, 100)]).await;
    script.damage(1);
    script.damage(2);
    script.put(&[(1, 300)]).await;
    script.put(&[(2, LARGE)]).await;
    script.damage(3);
    script.delete(&[3]).await;
    script.put(&[(3, 900)]).await;
    script.judge("replacements", 2_048).await.is_at_least(7_500);
}

#[tokio::test]
async fn a_cut_while_checkpoints_are_written() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 300), (2, 600), (3, LARGE)]).await;
    script.delete(&[2]).await;
    script.store.close().await;
    script.reopen().await;
    script.put(&[(4, 1_000), (5, LARGE)]).await;
    script.delete(&[1, 3]).await;
    // recovery writes one too
    script.disk.cut(ashlar_host::CutStyle::KeepAll);
    script.reopen().await;
    script.put(&[(6, 200), (1, 100)]).await;
    script.delete(&[4]).await;
    script.store.close().await;
    script.reopen().await;
    script.put(&[(7, 100)]).await;
    script.judge("checkpoints", 2_048).await.is_at_least(6_500);
}

#[tokio::test(start_paused = true)]
async fn a_cut_while_the_index_moves_to_disk_and_its_runs_are_merged() {
    let disk = new_disk();
    disk.set_capacity(Some(CAPACITY));
    disk.keep_moments();
    let store = open(&disk).await.expect("the disk opens");
    let (since, now) = (vec![(0, Knowledge::new())], Knowledge::new());
    let mut script = Script { disk, large_segment_bytes: LARGE_SEGMENT_BYTES, store, now, since };
    script.put(&[(1, 300), (2, 600), (3, LARGE)]).await;
    script.store.close().await;
    script.store = open(&script.disk).await.expect("the disk opens again");
    script.store.core.set_buffer_records(2);
    script.put(&[(4, 100), (5, 60_000)]).await;
    script.until("the index is on disk", |_| !runs(&script.disk).is_empty()).await;
    let first = runs(&script.disk).remove(0);
    for from in [10, 20, 30] {
        script.put(&Vec::from_iter((from..from + 5).map(|counter| (counter, 10)))).await;
    }
    script.until("the first run is merged", |_| !runs(&script.disk).contains(&first)).await;
    script.delete(&[1, 3]).await;
    script.put(&[(1, 400), (6, 60_000), (7, 60_000)]).await;
    script.put(&[(8, 60_000), (9, 60_000)]).await;
    script.delete(&[5, 6, 7, 8]).await;
    script.until("a segment is compacted", |space| space.recycled_bytes > 0).await;
    script.delete(&[2]).await;
    script.disk.cut(ashlar_host::CutStyle::KeepAll);
    script.store = open(&script.disk).await.expect("the disk opens after a cut");
    script.store.close().await;
    script.judge("runs", 96).await.is_at_least(1_000);
}

#[tokio::test]
async fn a_cut_while_addenda_are_written() {
    let mut script = Script::with_large_segments(LARGER_SEGMENT_BYTES).await;
    script.put(&[(1, 300), (2, LARGE), (3, 600)]).await;
    script.store.close().await;
    script.reopen().await;
    script.save_always();
    // The scan starts at this open reservation, and sees the records of the increments again.
    let open = script.store.begin(meta(20, LARGE)).await.expect("begins");
    script.put(&[(4, 1_000), (5, LARGE)]).await;
    script.delete(&[1, 2]).await;
    script.put(&[(1, 400)]).await;
    script.delete(&[5, 3]).await;
    script.put(&[(6, LARGE), (5, 200)]).await;
    drop(open);
    script.until("all holes are punched", |space| space.waiting_bytes == 0).await;
    script.delete(&[4]).await;
    // recovery begins another chain
    script.disk.cut(ashlar_host::CutStyle::KeepAll);
    script.reopen().await;
    script.save_always();
    script.put(&[(7, 50), (4, 70)]).await;
    script.delete(&[6, 7]).await;
    script.judge("addenda", 2_048).await.is_at_least(7_000);
}

#[tokio::test]
async fn a_cut_while_what_lives_between_holes_is_moved() {
    let mut script = Script::with_large_segments(LARGER_SEGMENT_BYTES).await;
    for counter in 1..=6 {
        script.put(&[(counter, LARGE)]).await;
    }
    script.delete(&[1, 2, 3, 4]).await;
    script.until("they are punched", |space| space.waiting_bytes == 0).await;
    assert!(script.store.compact_step(1).await > LARGE as u64, "5 is moved");
    script.until("its segment is removed", |space| space.large_segments == 1).await;
    script.put(&[(7, 100)]).await;
    script.delete(&[5]).await;
    script.until("it is punched again", |space| space.waiting_bytes == 0).await;
    script.put(&[(5, 300)]).await;
    script.judge("moves of large shards", 1_500).await.is_at_least(15_000);
}

#[tokio::test]
async fn a_cut_while_a_segment_is_compacted_and_used_again() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 100), (2, 900), (3, 60_000)]).await;
    script.put(&[(4, 60_000), (5, 60_000)]).await;
    script.delete(&[1]).await;
    script.put(&[(6, 60_000)]).await;
    // the first segment is full: 2 is moved out of it, with the tombstone over 1 or without
    script.put(&[(7, 60_000)]).await;
    script.delete(&[3, 4, 5, 6]).await;
    script.until("it may be used again", |space| space.recycled_bytes > 0).await;
    script.put(&[(8, 60_000), (9, 60_000)]).await;
    script.put(&[(10, 60_000), (11, 60_000)]).await;
    script.delete(&[2, 7]).await;
    script.judge("compaction", 2_048).await.is_at_least(11_000);
}

/// Which segment a shard lies in: newer ones have higher numbers.
fn home(script: &Script, counter: u64) -> u64 {
    script.store.core.entry(key(counter)).expect("it is there").segment.header.generation
}

/// Moves 1, and later 100: into the same segment, which is older than the one that 100 lies in.
async fn move_into_an_older_segment(script: &mut Script) {
    const LONG: usize = 60_000;
    script.put(&[(1, 900), (2, LONG)]).await;
    script.put(&[(3, LONG), (4, LONG)]).await;
    script.put(&[(5, LONG), (6, LONG)]).await;
    let first = home(script, 1);
    script.delete(&[2, 3, 4, 5]).await;
    script.until("1 is moved", |_| home(script, 1) > first).await;
    // the segment that is begun next keeps nothing but 100
    let (older, mut last) = (home(script, 1), 6);
    while home(script, last) <= older {
        last += 1;
        script.put(&[(last, LONG)]).await;
    }
    script.put(&[(100, 700)]).await;
    let newer = home(script, 100);
    while home(script, last) <= newer {
        last += 1;
        script.put(&[(last, LONG)]).await;
    }
    assert!(newer > older && home(script, 1) == older);
    script.delete(&(6..last).collect::<Vec<_>>()).await;
    script.until("100 is moved", |_| home(script, 100) == older).await;
}

#[tokio::test]
async fn a_cut_while_shards_are_moved_into_a_segment_that_is_older_than_theirs() {
    let mut script = Script::on_a_new_disk().await;
    move_into_an_older_segment(&mut script).await;
    // the checkpoint has two segments that were being filled: the newer one goes on
    script.store.close().await;
    script.reopen().await;
    script.put(&[(101, 300)]).await;
    script.delete(&[1, 100]).await;
    script.judge("moves into an older segment", 600).await.is_at_least(4_000);
}

#[tokio::test]
async fn a_cut_while_addenda_tell_of_moves_into_an_older_segment() {
    let mut script = Script::on_a_new_disk().await;
    script.store.close().await;
    script.reopen().await;
    script.save_always();
    move_into_an_older_segment(&mut script).await;
    script.judge("addenda of moves", 300).await.is_at_least(2_000);
}

#[tokio::test]
async fn a_cut_while_holes_are_punched_and_a_segment_goes() {
    let mut script = Script::on_a_new_disk().await;
    for counter in 1..=5 {
        script.put(&[(counter, LARGE + 100)]).await;
    }
    script.delete(&[1, 3]).await;
    script.until("two are punched", |space| space.waiting_bytes == 0).await;
    script.delete(&[2]).await;
    script.until("a segment is removed", |space| space.large_segments <= 2).await;
    script.put(&[(6, 100)]).await;
    script.delete(&[5, 4]).await;
    script.until("the last ones are punched", |space| space.waiting_bytes == 0).await;
    script.judge("holes", 1_200).await.is_at_least(8_000);
}

#[tokio::test]
async fn a_cut_while_a_disk_is_full() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 3_000), (2, 30_000)]).await;
    let used = super::sim::used(&script.disk);
    // enough for the record, and not for its page: the batch is taken back
    script.disk.set_capacity(Some(used + 3_900));
    script.note([(3, there(3_000).or_absent())]);
    script.refuse(3, 3_000).await;
    script.disk.set_capacity(Some(used + 4_200));
    script.refuse(4, 60_000).await;
    script.refuse(5, LARGE).await;
    script.delete(&[1]).await;
    script.disk.set_capacity(Some(CAPACITY));
    script.put(&[(3, 3_000), (4, 60_000)]).await;
    script.put(&[(5, LARGE)]).await;
    script.judge("full disk", 2_500).await.is_at_least(7_500);
}

#[tokio::test]
async fn a_cut_while_segments_are_prefilled() {
    let mut script = Script::on_a_new_disk().await;
    script.disk.set_capacity(None);
    script.put(&[(1, 300)]).await;
    script.until("it is prefilled", |space| space.small_bytes == 256 * 1024).await;
    script.put(&[(2, 900), (3, 30_000)]).await;
    script.delete(&[1]).await;
    script.put(&[(4, 60_000), (5, 60_000)]).await;
    script.store.close().await;
    script.reopen().await;
    // goes on in the same segment, and then in the next one
    script.put(&[(6, 60_000)]).await;
    script.put(&[(7, 60_000), (8, 30_000)]).await;
    script.judge("prefilled segments", 1_600).await.is_at_least(4_000);
}

#[tokio::test]
async fn a_cut_while_a_cut_is_recovered() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 300), (2, LARGE)]).await;
    script.delete(&[1]).await;
    script.put(&[(3, 2_000), (4, 700), (5, LARGE)]).await;
    script.delete(&[3]).await;
    let Script { disk, store, since, .. } = script;
    let moments = disk.take_moments();
    drop(store);
    let mut tally = Tally::new("recovery");
    let dice = SeededRandom::new(3);
    for (number, moment) in moments.iter().enumerate() {
        for set in sets_of_pieces(moment.pieces(), 24, &dice) {
            let image = moment.cut(|piece| set[piece]);
            recover_and_cut(&mut tally, &image, known_at(&since, number), &dice, number).await;
        }
    }
    tally.is_at_least(1_500);
}

/// Cuts the power at every moment of an image's recovery. A state once seen must persist.
async fn recover_and_cut(
    tally: &mut Tally,
    image: &SimDisk,
    known: &Knowledge,
    dice: &SeededRandom,
    number: usize,
) {
    image.keep_moments();
    let store = open(image).await.expect("the disk opens after a cut");
    let settled: Knowledge =
        known.iter().map(|(&counter, may)| (counter, settle(*may, &store, counter))).collect();
    let recovered = image.take_moments();
    drop(store);
    let last = recovered.len() - 1;
    for (at, moment) in recovered.iter().enumerate() {
        let known = if at == last { &settled } else { known };
        for set in sets_of_pieces(moment.pieces(), 40, dice) {
            tally.judge(&moment.cut(|piece| set[piece]), known, number).await;
        }
    }
}

/// The states allowed for a shard once the store has shown its current one.
fn settle(may: May, store: &Store, counter: u64) -> May {
    match store.core.entry(key(counter)) {
        Some(_) => May { be_absent: false, ..may },
        None => GONE,
    }
}

/// Tears every write after each of its bytes, in a script with all structures: superblock, segment
/// header, record, tombstone, move, reservation, trailer, checkpoint and both scrub files.
#[tokio::test]
async fn a_cut_behind_every_byte_of_every_structure() {
    let mut script = Script::on_a_new_disk().await;
    script.put(&[(1, 40), (2, 500)]).await;
    script.put(&[(3, LARGE)]).await;
    script.delete(&[1]).await;
    script.put(&[(4, 65_000), (5, 65_000), (6, 65_000)]).await;
    // begins the next segment, whether or not it shares a batch with 8: the first one keeps too little to stay
    script.put(&[(7, 65_000), (8, 20_000)]).await;
    script.delete(&[4, 5, 6]).await;
    script.delete(&[8]).await;
    script.until("2 is moved", |space| space.recycled_bytes > 0).await;
    script.store.scrub_step(1).await;
    script.store.close().await;
    script.reopen().await;
    script.put(&[(9, 30)]).await;
    let Script { disk, store, since, .. } = script;
    let moments = disk.take_moments();
    drop(store);
    let mut tally = Tally::new("every byte");
    for (number, moment) in moments.iter().enumerate() {
        for count in counts_of(moment) {
            let image = moment.cut_in_last_write(count);
            tally.judge(&image, known_at(&since, number), number).await;
        }
    }
    tally.is_at_least(4_000);
}

/// The lengths at which to tear the last write. Zeros make no difference, and long contents are
/// torn only near their ends.
fn counts_of(moment: &Moment) -> Vec<usize> {
    let Some(bytes) = moment.last_write() else { return Vec::new() };
    let ends = |at: usize| at < 1_200 || at + 300 > bytes.len();
    (0..=bytes.len()).filter(|&at| ends(at) && (at == 0 || bytes[at - 1] != 0)).collect()
}

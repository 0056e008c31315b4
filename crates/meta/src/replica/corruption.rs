//! Handles corruption of the key-value store found while the node runs.
//!
//! All ranges share one store, and compaction rereads every block, so a corrupt block affects them
//! all. The first reader to find one durably marks ("condemns") the store before reporting the
//! error. The node transfers leadership, closes its groups and must be restarted. The next start
//! rebuilds the store from snapshots and logs.
//!
//! Rows can also be wrong without an engine error. A replicated range is then resynced. For a range
//! with a single replica the store is condemned, but not again for that range until a later
//! snapshot has proved correct: the wrong rows may come from the snapshot and log themselves. This
//! rule uses no clock, because continuing with wrong rows discards the correct ones.
//!
//! Repeated corruption, including wrong rows after a correct snapshot, suggests a faulty disk. The
//! node then refuses to start for some minutes instead of rebuilding in a loop. The refusal is
//! temporary because the engine does not report the cause, and a passing shortage of memory or file
//! descriptors could affect every node.

use super::machine::State;
use crate::error::MetaError;
use ashlar_catalog::OrderedMap;
use ashlar_host::{Host, Shutdown};
use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

/// The number of consecutive failures at which the rebuild is delayed.
const TIMES_MAX: u32 = 3;
/// Failures at most a day apart count as consecutive. Compaction finds most corruption sooner.
const CONSECUTIVE_WITHIN_MS: u64 = 24 * 60 * 60 * 1000;
/// How long the rebuild is delayed after too many failures.
const REBUILD_DELAY_MS: u64 = 10 * 60 * 1000;
/// With less free space, a failure may be due to a full disk and is not counted. Flushes and
/// compactions need several hundred MiB at once.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The progress of a local replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    /// The last index in its newest snapshot.
    held: Option<u64>,
    /// Whether that snapshot's rows match its state hash.
    is_right: bool,
    /// The last applied index.
    applied: Option<u64>,
}

impl Progress {
    pub(crate) fn of(state: &State) -> Self {
        let newest = state.newest();
        let held = newest.as_ref().and_then(|file| file.contents.last).map(|last| last.index);
        let is_right = newest.is_none_or(|file| file.is_right);
        Self { held, is_right, applied: state.hash().map(|mark| mark.0) }
    }
}

/// For each range that caused a rebuild, the index it had reached.
type Rebuilt = BTreeMap<RangeId, u64>;

/// Tracks whether this node's key-value store is corrupt.
pub(crate) struct Corruption {
    host: Host,
    /// The store's directory.
    map: PathBuf,
    /// The ranges whose wrong rows caused a rebuild without an engine error.
    rebuilt: Mutex<Rebuilt>,
    why: OnceLock<String>,
    found: Shutdown,
}

impl Corruption {
    pub(crate) fn new(host: &Host, map: PathBuf) -> Self {
        let noted = host.disk.read(&map.with_file_name(REBUILT)).ok();
        let rebuilt = noted.and_then(|bytes| read_rebuilt(&bytes)).unwrap_or_default();
        Self {
            host: host.clone(),
            map,
            rebuilt: Mutex::new(rebuilt),
            why: OnceLock::new(),
            found: Shutdown::default(),
        }
    }

    /// Wraps the store so that any access that finds corruption condemns it.
    pub(crate) fn watch(self: &Arc<Self>, map: Arc<dyn OrderedMap>) -> Arc<dyn OrderedMap> {
        let corruption = self.clone();
        ashlar_map::watched(map, move |why| corruption.note(why))
    }

    /// Why the node must be restarted, or `None` if no corruption was found.
    pub(crate) fn why(&self) -> Option<&str> {
        self.why.get().map(String::as_str)
    }

    /// Waits until corruption is found.
    pub(crate) async fn until_found(&self) {
        self.found.requested().await;
    }

    /// Condemns the store because a range with a single replica has wrong rows. Returns `false` if
    /// it was already rebuilt for this range and no later snapshot was correct: another rebuild
    /// would give the same rows and interrupt the other ranges.
    pub(crate) fn doubt(&self, range: RangeId, now: Progress, why: &str) -> bool {
        let mut rebuilt = self.rebuilt.lock();
        let before = rebuilt.get(&range);
        let is_in_vain = before.is_some_and(|&upto| !now.is_right || now.held <= Some(upto));
        if is_in_vain && self.why().is_none() {
            return false;
        }
        // The rows were correct after the last rebuild, so this is new corruption.
        let is_again = before.is_some();
        let _first = self.why.get_or_init(|| self.condemn(why, || is_again));
        // Record this only once the store is condemned, or the next start would mistake the old
        // store for a rebuilt one.
        if !is_in_vain && ashlar_map::is_half_discarded(&*self.host.disk, &self.map) {
            rebuilt.insert(range, now.applied.max(now.held).unwrap_or_default());
            self.keep_rebuilt(&rebuilt);
        }
        self.found.request();
        true
    }

    /// Whether the range needs a new snapshot to prove that the rebuild gave it correct rows.
    pub(crate) fn wants_proof(&self, range: RangeId, now: Progress) -> bool {
        let rebuilt = self.rebuilt.lock();
        let is_due = |&upto: &u64| now.held <= Some(upto) && now.applied > Some(upto);
        rebuilt.get(&range).is_some_and(is_due) && self.why().is_none()
    }

    /// Refuses to rebuild a store that has failed repeatedly and recently.
    pub(crate) fn check_disk(&self) -> Result<(), MetaError> {
        let (times, since_ms) = self.times_in_a_row();
        if times < TIMES_MAX || since_ms >= REBUILD_DELAY_MS {
            return Ok(());
        }
        Err(MetaError::Map(format!(
            "it has failed {times} times in a row, so its disk is probably faulty. Move the metadata directory to another disk, remove the file {} from it, and restart the node. To retry this disk, restart {} minutes after the last failure",
            self.record().display(),
            REBUILD_DELAY_MS / 60_000
        )))
    }

    /// Records the corruption durably before returning, because the process may end right
    /// afterwards.
    fn note(&self, why: &str) {
        let _first = self.why.get_or_init(|| self.condemn(why, || !self.is_full()));
        self.found.request();
    }

    /// Marks the store for a rebuild and returns the operator's message. `counts` is whether the
    /// disk may be at fault.
    fn condemn(&self, why: &str, counts: impl FnOnce() -> bool) -> String {
        let noted = ashlar_map::condemn(&*self.host.disk, &self.map, why);
        let follows = match noted.and_then(|()| if counts() { self.count() } else { Ok(()) }) {
            Ok(()) if self.check_disk().is_err() => {
                "It failed again after a rebuild, so its disk is probably faulty: move the metadata directory to another disk"
                    .to_owned()
            }
            Ok(()) => "Restart the node: the store is then rebuilt from snapshots and logs".to_owned(),
            Err(error) => format!(
                "The failure could not be recorded ({error}): remove the directory {} and restart the node; the store is then rebuilt from snapshots and logs",
                self.map.display()
            ),
        };
        let told = format!("the metadata store is unusable ({why}). {follows}");
        tracing::error!(why = told, "the node must be restarted");
        metrics::counter!("ashlar_raft_broken_maps_total").increment(1);
        told
    }

    fn is_full(&self) -> bool {
        let room = self.host.disk.usage(&self.map);
        room.is_ok_and(|room| room.free_bytes < FREE_BYTES_MIN)
    }

    /// Increments the durable failure count.
    fn count(&self) -> io::Result<()> {
        let times = self.times_in_a_row().0.saturating_add(1);
        let now_ms = self.host.clock.wall_ms();
        let record = [&times.to_le_bytes()[..], &now_ms.to_le_bytes()].concat();
        self.host.disk.replace(&self.record(), &record)
    }

    /// The number of consecutive failures, and the milliseconds since the last.
    fn times_in_a_row(&self) -> (u32, u64) {
        let read = self.host.disk.read(&self.record()).ok();
        let noted = read.and_then(|bytes| read_record(&bytes));
        let (times, last_ms) = noted.unwrap_or_default();
        // The timestamp is in the future if a fast clock has since been corrected.
        let since_ms = self.host.clock.wall_ms().abs_diff(last_ms);
        if since_ms <= CONSECUTIVE_WITHIN_MS { (times, since_ms) } else { (0, since_ms) }
    }

    /// The file with the failure count and time. It lies outside the store's directory to survive a
    /// rebuild.
    fn record(&self) -> PathBuf {
        self.map.with_file_name("broken-maps")
    }

    fn keep_rebuilt(&self, rebuilt: &Rebuilt) {
        let path = self.map.with_file_name(REBUILT);
        if let Err(error) = self.host.disk.replace(&path, &rebuilt_bytes(rebuilt)) {
            tracing::warn!(%error, "cannot record which range caused the rebuild; the metadata store may be rebuilt twice");
        }
    }
}

/// A file next to the store: a version byte, then a range id and an index for each range.
const REBUILT: &str = "rebuilt-ranges";
const REBUILT_VERSION: u8 = 1;

fn rebuilt_bytes(rebuilt: &Rebuilt) -> Vec<u8> {
    let numbers = rebuilt.iter().flat_map(|(range, upto)| [range.0, *upto]);
    [REBUILT_VERSION].into_iter().chain(numbers.flat_map(u64::to_le_bytes)).collect()
}

/// Returns `None` for a newer version or a truncated file.
fn read_rebuilt(bytes: &[u8]) -> Option<Rebuilt> {
    let (&REBUILT_VERSION, mut rest) = bytes.split_first()? else { return None };
    let mut rebuilt = Rebuilt::new();
    while !rest.is_empty() {
        let (range, behind) = rest.split_first_chunk()?;
        let (upto, behind) = behind.split_first_chunk()?;
        rebuilt.insert(RangeId(u64::from_le_bytes(*range)), u64::from_le_bytes(*upto));
        rest = behind;
    }
    Some(rebuilt)
}

fn read_record(bytes: &[u8]) -> Option<(u32, u64)> {
    let (times, last_ms) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*times), u64::from_le_bytes(last_ms.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_catalog::{MapError, Writes};
    use ashlar_host::{CutStyle, SimDisk};
    use ashlar_map::MemMap;
    use std::path::Path;

    /// Starts a node and reads an unreadable row.
    fn start_and_meet(host: &Host, error: MapError) -> Result<Arc<Corruption>, MetaError> {
        let corruption = Arc::new(Corruption::new(host, PathBuf::from("/meta/map")));
        corruption.check_disk()?;
        let memory = Arc::new(MemMap::default());
        let map = corruption.watch(memory.clone());
        let mut writes = Writes::default();
        writes.put(b"row".to_vec(), Vec::new());
        map.write(writes).expect("written");
        memory.fail_at(b"row", error.clone());
        assert_eq!(map.view().get(b"row"), Err(error));
        Ok(corruption)
    }

    fn on(disk: &SimDisk) -> Host {
        Host::real().with_disk(Arc::new(disk.clone()))
    }

    #[tokio::test]
    async fn l1_a_map_that_always_breaks_is_rebuilt_twice_and_then_its_disk_is_faulty() {
        let (disk, map) = (SimDisk::new(), Path::new("/meta/map"));
        let host = on(&disk);
        host.disk.create_dir_all(map).expect("made");
        let broken = MapError::Broken("a checksum".to_owned());
        for times in 1..=TIMES_MAX {
            let corruption = start_and_meet(&host, broken.clone()).expect("rebuilt");
            corruption.until_found().await;
            let why = corruption.why().expect("found");
            assert_eq!(why.contains("faulty"), times == TIMES_MAX, "{why}");
            disk.cut(CutStyle::DropAll);
            assert_eq!(ashlar_map::condemned(&disk, map).as_deref(), Some("a checksum"));
        }
        let refused = start_and_meet(&host, broken.clone()).map(drop).expect_err("in vain");
        assert!(refused.to_string().contains("/meta/broken-maps"), "{refused}");
        host.disk.remove_file(Path::new("/meta/broken-maps")).expect("there");
        start_and_meet(&host, broken).map(drop).expect("another disk");
    }

    #[tokio::test]
    async fn l1_a_map_that_has_broken_too_often_is_rebuilt_once_more_after_some_minutes() {
        let host = on(&SimDisk::new());
        host.disk.create_dir_all(Path::new("/meta/map")).expect("made");
        let corruption = Corruption::new(&host, PathBuf::from("/meta/map"));
        let is_rebuilt = |last_ms: u64| {
            let record = [&TIMES_MAX.to_le_bytes()[..], &last_ms.to_le_bytes()].concat();
            host.disk.replace(&corruption.record(), &record).expect("noted");
            corruption.check_disk().is_ok()
        };
        let now_ms = host.clock.wall_ms();
        assert!(!is_rebuilt(now_ms), "at once");
        assert!(is_rebuilt(now_ms - REBUILD_DELAY_MS));
        assert!(is_rebuilt(now_ms + 2 * CONSECUTIVE_WITHIN_MS), "the clock was wrong by days");
    }

    const ONE: RangeId = RangeId(1);
    const OTHER: RangeId = RangeId(2);

    fn so_far(held: Option<u64>, applied: u64) -> Progress {
        Progress { held, is_right: true, applied: Some(applied) }
    }

    /// Restarts a node with a condemned store after a power loss, which rebuilds the store.
    fn rebuild(disk: &SimDisk) -> Corruption {
        let map = Path::new("/meta/map");
        disk.cut(CutStyle::DropAll);
        assert!(ashlar_map::is_half_discarded(disk, map));
        ashlar_map::discard(disk, map).expect("thrown away");
        Corruption::new(&on(disk), map.to_owned())
    }

    /// The rows then come from the log itself, and the other ranges must stay available.
    #[tokio::test]
    async fn l1_rows_that_are_wrong_behind_a_rebuilt_map_as_well_do_not_end_the_node_again() {
        let (disk, map) = (SimDisk::new(), Path::new("/meta/map"));
        on(&disk).disk.create_dir_all(map).expect("made");
        let first = Corruption::new(&on(&disk), map.to_owned());
        assert!(first.doubt(ONE, so_far(None, 9), "a row"));
        assert!(first.doubt(ONE, so_far(None, 12), "it was found again before the node has ended"));
        assert!(first.doubt(OTHER, so_far(Some(3), 5), "another one"));
        assert_eq!(ashlar_map::condemned(&disk, map).as_deref(), Some("a row"));
        let next = rebuild(&disk);
        assert!(!next.doubt(ONE, so_far(None, 12), "a row"));
        assert!(!next.doubt(ONE, so_far(Some(9), 12), "the snapshot is of before"));
        assert!(!next.doubt(OTHER, so_far(Some(3), 8), "another one") && next.why().is_none());
    }

    /// The next snapshot would replace the last one with correct rows.
    #[tokio::test]
    async fn c1_wrong_rows_are_rebuilt_also_when_the_map_has_just_been_rebuilt_for_others() {
        let disk = SimDisk::new();
        on(&disk).disk.create_dir_all(Path::new("/meta/map")).expect("made");
        let first = Corruption::new(&on(&disk), PathBuf::from("/meta/map"));
        assert!(!first.wants_proof(ONE, so_far(None, 9)), "nothing was rebuilt");
        assert!(first.doubt(ONE, so_far(None, 9), "a row"));
        let second = rebuild(&disk);
        assert!(second.doubt(OTHER, so_far(Some(3), 5), "a row of another range"));
        let third = rebuild(&disk);
        assert!(!third.wants_proof(ONE, so_far(None, 9)), "the rebuilt one is not as far yet");
        assert!(third.wants_proof(ONE, so_far(None, 10)));
        assert!(!third.wants_proof(ONE, so_far(Some(10), 10)), "it was right");
        assert!(third.doubt(ONE, so_far(Some(10), 11), "what has gone wrong since"));
        assert!(rebuild(&disk).check_disk().is_ok(), "once is no row");
    }

    /// Otherwise the node, with all its ranges, would restart endlessly.
    #[tokio::test]
    async fn l1_a_disk_on_which_right_rows_rot_again_and_again_is_faulty() {
        let disk = SimDisk::new();
        on(&disk).disk.create_dir_all(Path::new("/meta/map")).expect("made");
        disk.set_capacity(Some(FREE_BYTES_MIN / 2));
        let mut node = Corruption::new(&on(&disk), PathBuf::from("/meta/map"));
        for times in 0..=TIMES_MAX {
            assert!(node.check_disk().is_ok(), "{times}");
            let applied = 10 * u64::from(times);
            // Each failure follows a correct snapshot.
            assert!(node.doubt(ONE, so_far(applied.checked_sub(1), applied), "a row"));
            node = rebuild(&disk);
        }
        assert!(node.check_disk().is_err());
    }

    /// A range that continues with wrong rows also has them in its snapshots.
    #[tokio::test]
    async fn l1_a_snapshot_that_is_wrong_is_no_reason_to_make_the_map_anew_from_it() {
        let disk = SimDisk::new();
        on(&disk).disk.create_dir_all(Path::new("/meta/map")).expect("made");
        let first = Corruption::new(&on(&disk), PathBuf::from("/meta/map"));
        assert!(first.doubt(ONE, so_far(None, 9), "a row"));
        let next = rebuild(&disk);
        let wrong = Progress { is_right: false, ..so_far(Some(10), 11) };
        assert!(!next.doubt(ONE, wrong, "a row") && next.why().is_none());
        assert!(!next.wants_proof(ONE, wrong), "the next one would be as wrong");
    }

    #[tokio::test]
    async fn what_may_pass_condemns_no_map_and_a_full_disk_is_not_faulty() {
        let (disk, map) = (SimDisk::new(), Path::new("/meta/map"));
        let host = on(&disk);
        host.disk.create_dir_all(map).expect("made");
        let passing = MapError::Failed("too many open files".to_owned());
        let corruption = start_and_meet(&host, passing).expect("starts");
        assert!(corruption.why().is_none() && !ashlar_map::is_half_discarded(&disk, map));

        disk.set_capacity(Some(FREE_BYTES_MIN / 2));
        for _ in 0..=TIMES_MAX {
            let broken = MapError::Broken("no more rows".to_owned());
            let corruption = start_and_meet(&host, broken).expect("rebuilt each time");
            assert!(corruption.why().is_some() && ashlar_map::is_half_discarded(&disk, map));
        }
    }
}

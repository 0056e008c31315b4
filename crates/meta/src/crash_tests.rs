//! Checks that a replica recovers from its log and snapshot after a power loss at any point (R4,
//! R5, R8).
//!
//! Short scripts append entries, take snapshots, purge and restart. At each point, the disk images
//! that a power loss could leave are opened through openraft's normal startup. The rows must equal
//! those after the last acknowledged entry or the entry in flight, and the replica must accept
//! another write. One test loses the whole key-value store; the other keeps any part of it.
//!
//! The `wal` crate's `crash_states` tests the log alone.

use crate::codec::batch_operation;
use crate::config::Versions;
use crate::raft::{
    Entry, EntryPayload, IOFlushed, Operation, RaftEntry, RaftLogStorage, RaftSnapshotBuilder,
    RaftStateMachine, Types, log_id,
};
use crate::replica::creation::Creations;
use crate::replica::machine::{Machine, State};
use crate::replica::range_state::{Proposal, batch_bytes};
use crate::storage::log::LogStore;
use crate::storage::snapshot::Snapshots;
use ashlar_host::{CutStyle, Host, LocalTasks, SeededRandom, SimDisk, sets_of_pieces};
use ashlar_map::{Engine, open_on};
use ashlar_types::{
    BucketId, BucketRow, BucketState, ClusterId, Command, Epoch, Interval, KeyPoint, NodeId,
    RangeDescriptor, RangeId, RangeOp, SessionId, Versioning,
};
use ashlar_wal::{Wal, WalConfig};
use openraft::StorageHelper;
use openraft::type_config::TypeConfigExt;
use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIR: &str = "/meta";
const RANGE: RangeId = RangeId(3);
/// Two or three entries fill a file of the log.
const LOG_FILE_BYTES: u64 = 6 << 10;
/// One in this many recovered images also takes a snapshot.
const SNAPSHOTS: usize = 8;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// An entry is appended, and applied once it is durable.
    Write,
    Snapshot,
    /// The log is purged up to the snapshot.
    Purge,
    /// The power is cut, and the rows are rebuilt.
    Restart,
}

const STEPS: [Step; 4] = [Step::Write, Step::Snapshot, Step::Purge, Step::Restart];

/// A replica during one process run.
struct Replica {
    /// The engine of its key-value store.
    engine: Engine,
    log: LogStore,
    machine: Machine,
    state: Arc<State>,
}

fn descriptor() -> RangeDescriptor {
    let interval = Interval { start: KeyPoint::least(), end: Some(KeyPoint::new(BucketId(9), [])) };
    RangeDescriptor { id: RANGE, epoch: Epoch(1), interval, voters: Vec::new() }
}

/// A batch that changes two rows, and is some sectors long.
fn operation(index: u64) -> Operation {
    let (bucket, epoch) = (BucketId(index % 2), Epoch(index + 1));
    let (state, versioning) = (BucketState::Open, Versioning::Off);
    let row = RangeOp::SetBucket(BucketRow { bucket, epoch, state, versioning });
    let floor = u64::MAX / 2 + 200 * index;
    let living = (floor - 160..floor).map(SessionId).collect();
    let raise = RangeOp::RaiseSessionFloor { floor: SessionId(floor), living };
    let command = |op| Proposal::Range(Box::new(Command { caller: None, op }));
    batch_operation(&batch_bytes(Epoch(1), 0, [row, raise].map(command).into()))
}

impl Replica {
    /// Opens the replica as a node does. As the only voter, it commits its whole log.
    async fn open(disk: &SimDisk, engine: Engine) -> Self {
        let (random, tasks) = (Arc::new(SeededRandom::new(7)), Arc::new(LocalTasks));
        let host = Host { random, tasks, ..Host::real() }.with_disk(Arc::new(disk.boot()));
        let config = WalConfig {
            file_bytes: LOG_FILE_BYTES,
            spare_files: 1,
            ..WalConfig::new(Path::new(DIR).join("wal"))
        };
        let wal = Wal::open(&host, config).expect("the log opens after a cut");
        let snapshots = Snapshots::new(host.disk.clone(), PathBuf::from(DIR), RANGE.0);
        let dir = Path::new(DIR).join("map");
        host.disk.create_dir_all(&dir).expect("made");
        let map = open_on(&*host.disk, engine, &dir).expect("what a cut has left opens");
        let versions = Versions::default();
        let state = State::open(&host, map, descriptor(), snapshots, wal.clone(), versions);
        let state = Arc::new(state.expect("a snapshot that has its name is whole"));
        let creations =
            Creations { cluster: ClusterId(1), node: NodeId(1), creation_queue: Arc::default() };
        let mut machine =
            Machine::new(state.clone(), creations, None).expect("the map can be read");
        let mut log = LogStore::new(wal, RANGE, None, host.clock.clone());
        let last = log.get_log_state().await.expect("readable").last_log_id;
        log.save_committed(last).await.expect("kept");
        let mut storage = StorageHelper::<Types, _, _>::new(&mut log, &mut machine).with_id(1);
        storage.get_initial_state().await.expect("snapshot and log are enough");
        Self { engine, log, machine, state }
    }

    /// All rows in the store.
    fn rows(&self) -> Rows {
        let mut rows = Rows::new();
        let scanned = self.state.map.view().scan(b"", None, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        });
        scanned.expect("memory can be read");
        rows
    }

    async fn go(mut self, step: Step, disk: &SimDisk) -> Self {
        match step {
            Step::Write => self.write().await,
            Step::Snapshot => self.take_snapshot().await,
            Step::Purge => self.purge().await,
            Step::Restart => {
                disk.cut(CutStyle::DropAll);
                return Self::open(disk, self.engine).await;
            }
        }
        self
    }

    async fn write(&mut self) {
        let last = self.log.get_log_state().await.expect("readable").last_log_id;
        let index = last.map_or(0, |last| last.index + 1);
        let entry = Entry::new(log_id(1, index), EntryPayload::Normal(operation(index)));
        let (sender, flushed) = Types::oneshot();
        self.log.append([entry.clone()], IOFlushed::signal(sender)).await.expect("taken");
        flushed.await.expect("answered").expect("synced");
        self.log.save_committed(Some(entry.log_id)).await.expect("kept");
        let entries = futures::stream::iter([Ok((entry, None))]);
        self.machine.apply(entries).await.expect("applied");
    }

    async fn take_snapshot(&mut self) {
        if self.state.applied().expect("readable").is_some() {
            let mut builder = self.machine.get_snapshot_builder().await;
            builder.build_snapshot().await.expect("written");
        }
    }

    async fn purge(&mut self) {
        if let Some(last) = self.state.newest().and_then(|file| file.contents.last) {
            self.log.purge(last).await.expect("purged");
            self.state.wal.submit_all_durable(RANGE, Vec::new()).await.expect("synced");
        }
    }
}

/// The disk images checked so far, with the rows recovered from each.
struct Tally {
    engine: Engine,
    /// A crash point with more possible images than this is sampled.
    images_a_moment: usize,
    seen: HashMap<u64, Arc<Rows>>,
}

impl Tally {
    /// Crashes at every point of the script's last step. Shorter scripts cover the earlier steps.
    async fn cut(&mut self, script: &[Step]) {
        let (last, before) = script.split_last().expect("a script has a step");
        let disk = SimDisk::new();
        let mut replica = Replica::open(&disk, self.engine).await;
        for step in before {
            replica = replica.go(*step, &disk).await;
        }
        let known = Arc::new(replica.rows());
        disk.keep_moments();
        replica = replica.go(*last, &disk).await;
        let (moments, now) = (disk.take_moments(), Arc::new(replica.rows()));
        assert!(matches!(last, Step::Write) || now == known, "{script:?}: {now:?}, not {known:?}");
        let dice = SeededRandom::new(5);
        for (number, moment) in moments.iter().enumerate() {
            // At the last point, the step is complete and its entry acknowledged.
            let is_over = number + 1 == moments.len();
            for set in sets_of_pieces(moment.pieces(), self.images_a_moment, &dice) {
                let rows = self.rows_of(&moment.cut(|piece| set[piece])).await;
                let is_allowed = rows == now || (!is_over && rows == known);
                assert!(is_allowed, "{script:?}, moment {number}: {rows:?}, and not {now:?}");
            }
        }
    }

    /// Recovers the rows from an image, and checks that the replica accepts a write.
    async fn rows_of(&mut self, image: &SimDisk) -> Arc<Rows> {
        let fingerprint = image.fingerprint();
        if let Some(rows) = self.seen.get(&fingerprint) {
            return rows.clone();
        }
        let mut replica = Replica::open(image, self.engine).await;
        let rows = Arc::new(replica.rows());
        replica.write().await;
        if self.seen.len().is_multiple_of(SNAPSHOTS) {
            replica.take_snapshot().await;
        }
        self.seen.insert(fingerprint, rows.clone());
        rows
    }
}

/// Every script of 1 to `length_max` steps.
fn scripts(length_max: usize) -> Vec<Vec<Step>> {
    let mut scripts: Vec<Vec<Step>> = Vec::new();
    let mut longest = vec![Vec::new()];
    for _ in 0..length_max {
        let longer = |script: &Vec<Step>| STEPS.map(|next| [&script[..], &[next]].concat());
        longest = longest.iter().flat_map(longer).collect();
        scripts.extend(longest.iter().cloned());
    }
    scripts
}

/// Checks every script of up to `length_max` steps, and returns the number of distinct images.
async fn cut_all(engine: Engine, length_max: usize, images_a_moment: usize) -> usize {
    let mut tally = Tally { engine, images_a_moment, seen: HashMap::new() };
    for script in scripts(length_max) {
        tally.cut(&script).await;
    }
    let count = tally.seen.len();
    println!("snapshot, log and map ({engine:?}): {count} distinct images");
    count
}

#[tokio::test]
async fn r8_a_cut_in_every_script_of_up_to_five_steps_leaves_what_the_rows_are_rebuilt_from() {
    let count = cut_all(Engine::Memory, 5, 128).await;
    assert!(count >= 1_600, "{count} distinct images");
}

/// The store is not synced, so a power loss keeps any part of it. Surviving batches must not be
/// applied again, and an interrupted installation must be repeated.
#[tokio::test]
async fn r8_the_rows_are_right_again_however_much_a_cut_has_left_of_the_map() {
    let count = cut_all(Engine::Journal, 3, 16).await;
    assert!(count >= 400, "{count} distinct images");
}

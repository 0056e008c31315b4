//! A node whose metadata disk fails or corrupts data reports that, and recovers all acknowledged
//! writes at its next start. A node with a slow store keeps leading.

use super::split::CHILD;
use super::*;
use ashlar_host::{
    Clock, CutStyle, Disk, Fault, FaultyDisk, Operation, RealClock, RealTasks, SimDisk, Tasks,
    Trouble,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use std::sync::atomic::{AtomicU64, Ordering};

const ONLY: NodeId = NodeId(1);

/// One node on a simulated disk. Its store is in memory, so only the log and snapshots persist.
async fn on(disk: &SimDisk) -> Cluster {
    let cluster = start(Host::real().with_disk(Arc::new(disk.clone())), 1).await;
    cluster.open_bucket().await;
    cluster
}

async fn start(host: Host, count: u64) -> Cluster {
    Cluster { engine: Engine::Memory, ..Cluster::on(host, count) }.booted().await
}

/// A put with the maximum inline content.
pub(super) fn put_much(key: &str, number: u64) -> RangeOp {
    let RangeOp::Put(op) = put(key, number) else { panic!("it is a put") };
    let content = Content { extents: Vec::new(), tail: Bytes::from(vec![7; INLINE_BYTES_MAX]) };
    RangeOp::Put(Box::new(Put { content, ..*op }))
}

/// Puts objects until one fails, checks the node's reason, and returns the number acknowledged.
async fn put_until_it_fails(cluster: &Cluster, why: &str) -> u64 {
    let meta = cluster.nodes[&ONLY].meta.clone();
    for number in 0..10_000 {
        let op = put_much(&format!("k-{number}"), number);
        if meta.execute(RANGE, EPOCH, Command { caller: None, op }).await.is_err() {
            let told = meta.until_failed().await;
            assert!(told.contains(why), "{told}");
            return number;
        }
    }
    panic!("the disk fails long before");
}

async fn has_all(cluster: &Cluster, acknowledged: u64) {
    for number in 0..acknowledged {
        assert_eq!(cluster.get(&format!("k-{number}")).await, Some(number));
    }
    cluster.put("last", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_full_disk_ends_a_node_which_has_everything_when_there_is_room_again() {
    let disk = SimDisk::new();
    let mut cluster = on(&disk).await;
    let usage = disk.usage(Path::new("/")).expect("known");
    disk.set_capacity(Some(usage.total_bytes - usage.free_bytes));
    let acknowledged = put_until_it_fails(&cluster, "no storage space").await;
    cluster.kill(ONLY).await;
    disk.set_capacity(None);
    cluster.boot(ONLY).await;
    has_all(&cluster, acknowledged).await;
    cluster.stop_all().await;
}

/// Three voters on one disk, each with a reserve of 256 MiB.
async fn with_a_reserve(disk: &SimDisk) -> Cluster {
    let host = Host::real().with_disk(Arc::new(disk.clone()));
    let mut cluster = start(host, 3).await;
    cluster.stop_all().await;
    (cluster.reserve_bytes, cluster.snapshot_log_bytes) = (256 << 20, 1 << 20);
    for node in cluster.voters.clone() {
        cluster.boot(node).await;
    }
    cluster.open_bucket().await;
    cluster
}

/// Leaves half of the reserve free. Nodes measure free space four times a second.
fn fill(disk: &SimDisk) {
    let usage = disk.usage(Path::new("/")).expect("known");
    disk.set_capacity(Some(usage.total_bytes - usage.free_bytes + (128 << 20)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_voters_short_of_room_take_deletes_which_give_it_back_and_no_writes_before() {
    let disk = SimDisk::new();
    let mut cluster = with_a_reserve(&disk).await;
    let key = |number: u64| format!("{number:0200}");
    for number in 0..300 {
        cluster.execute(put_much(&key(number), number)).await.expect("there is room");
    }
    fill(&disk);
    cluster.execute_until(&put("a", 1), |end| *end == Err(NotDone::NoRoom)).await;

    for number in 0..300 {
        let reply = cluster.execute(delete(&key(number))).await.expect("it is taken");
        assert_eq!(reply.outcome, Outcome::Applied(Applied::Deleted { existed: true }));
    }
    let has_shrunk = |cluster: &Cluster| {
        let of = |node: &NodeId| cluster.dir(*node).join("snapshots").join("range-1.snapshot");
        let read = |node: &NodeId| cluster.host.disk.read(&of(node)).ok();
        cluster.voters.iter().all(|node| read(node).is_some_and(|bytes| bytes.len() < 512 << 10))
    };
    cluster.wait("snapshots have nothing of what was deleted", has_shrunk).await;
    disk.set_capacity(None);
    cluster.execute_until(&put("a", 1), Result::is_ok).await;
    cluster.stop_all().await;
}

/// A gateway's retryable command to create an object, with sequence number `seq`.
fn create(seq: u64, key: &str) -> Command {
    let RangeOp::Put(op) = put(key, 1) else { panic!("it is a put") };
    let (condition, token) = (WriteCondition::Absent, Some(RequestToken([7; 16])));
    let caller = Caller { session: SessionId(9), seq, answered_below: 0, base_index: 0 };
    let op = RangeOp::Put(Box::new(Put { condition, token, ..*op }));
    Command { caller: Some(caller), op }
}

/// A caller that lost the reply retries, and takes the second reply as the outcome.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c7_a_create_whose_answer_was_lost_has_succeeded_also_where_there_is_no_room_by_now() {
    let disk = SimDisk::new();
    let mut cluster = with_a_reserve(&disk).await;
    let lost = cluster.send(create(1, "a")).await.expect("there is room");
    fill(&disk);
    cluster.execute_until(&put("b", 2), |end| *end == Err(NotDone::NoRoom)).await;

    assert_eq!(cluster.send(create(1, "a")).await, Ok(lost.clone()), "the gateway asks again");
    let retried = CommandReply { index: 0, ..lost };
    assert_eq!(cluster.send(create(2, "a")).await, Ok(retried), "the client asks again");
    assert_eq!(cluster.send(create(3, "c")).await, Err(NotDone::NoRoom));
    cluster.stop_all().await;
}

fn bucket_name(number: u64) -> BucketName {
    BucketName::parse(&format!("bucket-{number}")).expect("it is one")
}

/// Sends the command that creates a bucket with this id. Repeated calls are retries.
async fn make(cluster: &Cluster, name: u64, id: u64) -> Result<RootOutcome, NotDone> {
    let (name, bucket, owner) = (bucket_name(name), BucketId(id), "me".to_owned());
    let op = RootOp::CreateBucket { name, bucket, owner, created_ms: 1 };
    send_to_root(cluster, u128::from(id), op).await
}

async fn send_to_root(cluster: &Cluster, nonce: u128, op: RootOp) -> Result<RootOutcome, NotDone> {
    let command = RootCommand { nonce, op };
    let done = cluster.until(|meta| {
        let command = command.clone();
        async move { meta.root_execute(command).await }
    });
    done.await
}

/// Creates buckets until the root runs out of space.
async fn make_until_full(cluster: &Cluster) {
    let making = async {
        let mut other = 100;
        while make(cluster, other, other).await != Err(NotDone::NoRoom) {
            other += 1;
            cluster.host.clock.sleep(Duration::from_millis(10)).await;
        }
    };
    cluster.host.clock.timeout(PATIENCE, making).await.expect("there is no room");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_root_refuses_new_settings_and_accepts_retries_and_deletions() {
    let disk = SimDisk::new();
    let mut cluster = with_a_reserve(&disk).await;
    cluster.until_founded().await;
    let map = cluster
        .until(|meta| async move { meta.root_query(RootQuery::Map { newer_than: None }).await });
    let Ok(RootAnswer::Map(Some(map))) = map.await else { panic!("no map") };
    let done = Ok(RootOutcome::Applied(Applied::Done));
    let raise = RootOp::RaiseApplyVersions { base: map.epoch, to: SETTINGS_VERSIONS };
    assert_eq!(send_to_root(&cluster, 50, raise).await, done);
    make(&cluster, 51, 51).await.expect("there is space");
    let op = |change| RootOp::ChangeSetting { name: bucket_name(51), bucket: BucketId(51), change };
    let tag =
        |key: &str| op(SettingChange::Put(BucketSetting::Tags([(key.into(), "v".into())].into())));
    assert_eq!(send_to_root(&cluster, 52, tag("a")).await, done);
    fill(&disk);
    make_until_full(&cluster).await;

    assert_eq!(send_to_root(&cluster, 53, tag("b")).await, Err(NotDone::NoRoom));
    assert_eq!(send_to_root(&cluster, 54, tag("a")).await, done);
    assert_eq!(
        send_to_root(&cluster, 55, op(SettingChange::Delete(SettingKind::Tags))).await,
        done
    );
    cluster.stop_all().await;
}

fn says_that_it_exists(answer: &Result<RootOutcome, NotDone>) -> bool {
    matches!(answer, Ok(RootOutcome::Refused(RootRefusal::BucketExists(_))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c7_a_bucket_whose_answer_was_lost_is_there_also_where_there_is_no_room_by_now() {
    let disk = SimDisk::new();
    let mut cluster = with_a_reserve(&disk).await;
    cluster.until_founded().await;
    let lost = make(&cluster, 1, 1).await;
    assert!(matches!(lost, Ok(RootOutcome::Bucket(_))), "{lost:?}");
    fill(&disk);
    make_until_full(&cluster).await;

    assert_eq!(make(&cluster, 1, 1).await, lost);
    let retried = make(&cluster, 1, 2).await;
    assert!(says_that_it_exists(&retried), "{retried:?}");
    cluster.stop_all().await;
}

/// The state shows only which bucket has the name now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c7_who_makes_a_bucket_is_told_what_the_log_knows_also_where_there_is_no_room() {
    let disk = SimDisk::new();
    let mut cluster = with_a_reserve(&disk).await;
    cluster.until_founded().await;
    let delete = async |id: u64| {
        let (name, bucket) = (bucket_name(1), BucketId(id));
        let begin = RootOp::DeleteBucketBegin { name: name.clone(), bucket };
        let RootOutcome::Bucket(begun) = cluster.root(begin).await else { panic!("it is there") };
        let epoch = begun.row.epoch;
        cluster.root(RootOp::DeleteBucketDone { name, bucket, epoch }).await;
    };
    let lost = make(&cluster, 1, 1).await;
    delete(1).await;
    make(&cluster, 1, 2).await.expect("the name is free");
    fill(&disk);
    make_until_full(&cluster).await;

    assert_eq!(make(&cluster, 1, 1).await, lost, "it had been made");
    let refused = make(&cluster, 1, 3).await;
    assert!(says_that_it_exists(&refused), "{refused:?}");
    delete(2).await;
    disk.set_capacity(None);
    let has_room = async {
        while make(&cluster, 2, 4).await.is_err() {
            cluster.host.clock.sleep(Duration::from_millis(10)).await;
        }
    };
    cluster.host.clock.timeout(PATIENCE, has_room).await.expect("there is room again");
    assert_eq!(make(&cluster, 1, 3).await, refused, "an earlier send of it comes late");
    cluster.stop_all().await;
}

/// Everything except disk I/O runs on one thread here.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn l1_a_disk_that_does_not_say_how_much_room_it_has_holds_up_nothing() {
    let disk = FaultyDisk::new(Arc::new(SimDisk::new()));
    let mut cluster = start(Host::real().with_disk(Arc::new(disk.clone())), 1).await;
    cluster.open_bucket().await;
    // Keeps the test from hanging along with the disk.
    let (ends, ended) = std::sync::mpsc::sync_channel::<()>(0);
    let hanging = disk.clone();
    cluster.host.tasks.blocking(Box::new(move || {
        let _ended = ended.recv_timeout(PATIENCE);
        hanging.heal();
    }));
    disk.add(Fault::always(Operation::Name, Trouble::Hang));
    cluster.wait("a look at the disk hangs", |_| disk.hanging() > 0).await;
    cluster.put("a", 1).await;
    assert!(disk.hanging() > 0, "it did when this was written");
    drop(ends);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_a_sync_that_fails_is_never_a_success_and_loses_nothing_of_before() {
    let disk = SimDisk::new();
    let mut cluster = on(&disk).await;
    disk.fail_sync_after(20);
    let acknowledged = put_until_it_fails(&cluster, "sync").await;
    cluster.kill(ONLY).await;
    disk.cut(CutStyle::DropAll);
    cluster.boot(ONLY).await;
    has_all(&cluster, acknowledged).await;
    cluster.stop_all().await;
}

/// The disk acknowledges a write that it drops. The loss shows when the log is read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_a_replica_whose_disk_has_lost_a_write_of_its_log_is_refilled() {
    let disk = FaultyDisk::new(Arc::new(SimDisk::new()));
    let host = Host::real().with_disk(Arc::new(disk.clone()));
    let mut cluster = start(host, 3).await;
    cluster.open_bucket().await;
    cluster.wait("all members are known", Cluster::is_whole).await;
    let log = cluster.dir(NodeId(3)).join("wal/wal-0000000001.log");
    disk.add(Fault::once(Operation::Write, Trouble::Lost, 0).on(&log.to_string_lossy()));
    for number in 0..40 {
        cluster.put(&format!("key-{number}"), number).await;
    }
    cluster.converge().await;
    assert_eq!(disk.struck(), 1);
    cluster.kill(NodeId(3)).await;
    cluster.boot(NodeId(3)).await;
    cluster.wait("it has everything again", Cluster::is_level).await;
    let begun_with = cluster.status(NodeId(3), RANGE).snapshot;
    assert!(begun_with.is_some(), "it did not go on with what its log had left");
    is_refilled(cluster).await;
}

/// The replica is not known to be damaged, so it is not resynced. Without retries, it and its
/// children would stay offline until a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_range_whose_snapshot_cannot_be_read_at_a_start_serves_by_itself_once_it_can_be() {
    let disk = FaultyDisk::new(Arc::new(SimDisk::new()));
    let mut cluster = start(Host::real().with_disk(Arc::new(disk.clone())), 1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.put("z", 2).await;
    cluster.split("m").await;
    assert_eq!(cluster.get_of(CHILD, "z").await, Some(2));
    cluster.stop_all().await;
    cluster.snapshot_log_bytes = 1;
    cluster.boot(ONLY).await;
    let snapshot = cluster.dir(ONLY).join("snapshots").join("range-1.snapshot");
    cluster.wait("it has a snapshot", |cluster| cluster.host.disk.exists(&snapshot)).await;
    cluster.stop_all().await;

    let trouble = Trouble::Error(std::io::ErrorKind::Other);
    disk.add(Fault::always(Operation::Read, trouble).on(&snapshot.to_string_lossy()));
    cluster.boot(ONLY).await;
    let unread = cluster.damaged(ONLY);
    let is_it = |one: &DamagedRange| one.range == RANGE && one.why.contains("could not be read");
    assert!(unread.len() == 1 && unread.iter().all(is_it), "{unread:?}");
    disk.heal();
    assert_eq!(cluster.get_of(RANGE, "a").await, Some(1));
    assert_eq!(cluster.get_of(CHILD, "z").await, Some(2));
    assert!(cluster.damaged(ONLY).is_empty());
    cluster.stop_all().await;
}

/// On a single node, no other replica can serve a new child range.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_snapshot_that_takes_long_to_be_read_again_holds_up_no_split() {
    let disk = FaultyDisk::new(Arc::new(SimDisk::new()));
    let mut cluster = start(Host::real().with_disk(Arc::new(disk.clone())), 1).await;
    cluster.open_bucket().await;
    cluster.put("z", 1).await;
    cluster.stop_all().await;
    cluster.snapshot_log_bytes = 1;
    cluster.boot(ONLY).await;
    let snapshot = cluster.dir(ONLY).join("snapshots").join("range-2.snapshot");
    cluster.wait("another range has one", |cluster| cluster.host.disk.exists(&snapshot)).await;
    cluster.stop_all().await;

    let strike = |fault: Fault| disk.add(fault.on(&snapshot.to_string_lossy()));
    strike(Fault::once(Operation::Read, Trouble::Error(std::io::ErrorKind::Other), 0));
    strike(Fault::always(Operation::Read, Trouble::Hang));
    cluster.snapshot_log_bytes = 64 << 20;
    cluster.boot(ONLY).await;
    cluster.wait("it is read again", |_| disk.hanging() > 0).await;
    let parting = async {
        cluster.split("m").await;
        while cluster.nodes[&ONLY].meta.descriptor(CHILD).is_none() {
            cluster.host.clock.sleep(Duration::from_millis(10)).await;
        }
    };
    let parted = cluster.host.clock.timeout(PATIENCE, parting).await;
    // Keeps the test from hanging along with the disk.
    disk.heal();
    parted.expect("it does not wait for the disk");
    assert_eq!(cluster.get_of(CHILD, "z").await, Some(1));
    cluster.stop_all().await;
}

/// Marks the row of each object.
const MARK: &[u8; 8] = b"a record";

/// Flips a byte at each mark in the store's tables, which change while the node runs.
fn flip_marks(disk: &(dyn Disk + 'static), map: &Path) {
    let mut dirs = vec![map.to_owned()];
    while let Some(dir) = dirs.pop() {
        for path in disk.list(&dir).unwrap_or_default() {
            if path.is_dir() {
                dirs.push(path);
            } else if dir.ends_with("tables")
                && let Ok(table) = disk.read(&path)
                && let Ok(file) = disk.open(&path, OpenMode::ReadWrite)
            {
                let windows = table.windows(MARK.len()).enumerate();
                for (at, _) in windows.filter(|(_, window)| **window == MARK[..]) {
                    file.write_at(&[!table[at]], at as u64).expect("written");
                }
            }
        }
    }
}

/// Reads objects while corrupting the store, until the node fails. Returns its reason.
async fn read_until_it_fails(cluster: &Cluster, objects: u64) -> String {
    let (meta, map) = (&cluster.nodes[&ONLY].meta, cluster.dir(ONLY).join("map"));
    for number in (0..objects).cycle() {
        if meta.failure().is_some() {
            break;
        }
        flip_marks(&*cluster.host.disk, &map);
        let at = at(&format!("k-{number}"));
        let query = RangeQuery::Object { at, bucket_epoch: Epoch(1), span: Span::Nothing };
        // The read succeeds while the engine has the row in memory.
        let _answer = meta.query(RANGE, EPOCH, query).await;
    }
    meta.until_failed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_map_that_breaks_ends_the_node_and_is_rebuilt_by_the_next_start() {
    // Inline content does not fill a memtable, so a snapshot must cause the flush.
    let mut cluster = Cluster::start_with(1, 8 << 20).await;
    cluster.open_bucket().await;
    let objects = 1200;
    let content = Content { extents: Vec::new(), tail: Bytes::from(vec![7; INLINE_BYTES_MAX]) };
    let meta = cluster.nodes[&ONLY].meta.clone();
    let write = |number: u64| {
        let RangeOp::Put(op) = put(&format!("k-{number}"), number) else { panic!("it is a put") };
        let mut etag = op.etag;
        etag.md5[8..].copy_from_slice(MARK);
        let op = RangeOp::Put(Box::new(Put { content: content.clone(), etag, ..*op }));
        meta.execute(RANGE, EPOCH, Command { caller: None, op })
    };
    for first in (0..objects).step_by(200) {
        let replies = futures::future::join_all((first..first + 200).map(write)).await;
        assert!(replies.iter().all(Result::is_ok));
    }
    drop(meta);

    let met = read_until_it_fails(&cluster, objects);
    let why = cluster.host.clock.timeout(PATIENCE, met).await.expect("a read meets it");
    assert!(why.contains("the store is then rebuilt"), "{why}");
    let leads_nothing = |cluster: &Cluster| cluster.nodes[&ONLY].meta.status().is_empty();
    cluster.wait("it refuses no reads as a leader", leads_nothing).await;
    cluster.kill(ONLY).await;
    cluster.boot(ONLY).await;
    assert!(cluster.nodes[&ONLY].meta.failure().is_none());
    has_all(&cluster, objects).await;
    cluster.stop_all().await;
}

/// On a full disk the store fails long before the log, which has preallocated its next file. The
/// engine needs a real disk, so this test removes its directory instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_map_that_takes_nothing_more_ends_a_node_which_has_everything_when_it_starts_again() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.host.disk.remove_dir_all(&cluster.dir(ONLY).join("map")).expect("removed");
    let acknowledged = put_until_it_fails(&cluster, "the store is then rebuilt").await;
    cluster.kill(ONLY).await;
    cluster.boot(ONLY).await;
    has_all(&cluster, acknowledged).await;
    cluster.stop_all().await;
}

/// A row placed only in a stopped node's store, which shows whether the store was kept or rebuilt.
struct Stray(PathBuf);

const STRAY: &[u8] = b"of nobody";

impl Stray {
    fn open(&self) -> Arc<dyn ashlar_catalog::OrderedMap> {
        ashlar_map::open(Engine::Fjall, &self.0).expect("a map")
    }

    fn put(&self) {
        let mut rows = ashlar_catalog::Writes::default();
        rows.put(STRAY.to_vec(), Vec::new());
        let map = self.open();
        map.write(rows).expect("written");
        map.sync().expect("synced");
    }

    fn is_there(&self) -> bool {
        self.open().view().get(STRAY).expect("read").is_some()
    }
}

/// The engine panics on a damaged file while opening, which would stop the node at every start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_map_that_two_starts_have_not_survived_is_rebuilt_by_the_next_one() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.stop_all().await;
    let stray = Stray(cluster.dir(ONLY).join("map"));
    stray.put();
    for (starts, is_kept) in [(1, true), (2, false)] {
        for _ in 0..starts {
            ashlar_map::note_opening(&*cluster.host.disk, &stray.0).expect("noted");
        }
        cluster.boot(ONLY).await;
        assert_eq!(cluster.get("a").await, Some(1));
        cluster.stop_all().await;
        assert_eq!(stray.is_there(), is_kept, "{starts}");
    }
}

/// Otherwise the next kill would count as the second in a row, and discard a sound store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_start_that_survives_its_map_ends_the_row_also_where_it_could_not_be_noted() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.stop_all().await;
    let (disk, map) = (cluster.host.disk.clone(), cluster.dir(ONLY).join("map"));
    ashlar_map::note_opening(&*disk, &map).expect("noted");
    // A directory at the file's path simulates a disk that rejects writes.
    let in_the_way = map.with_extension("new");
    disk.create_dir_all(&in_the_way).expect("made");
    assert!(ashlar_map::note_opening(&*disk, &map).is_err());
    cluster.boot(ONLY).await;
    assert_eq!(cluster.get("a").await, Some(1));
    assert_eq!(ashlar_map::unended_openings(&*disk, &map), 0);
    disk.remove_dir_all(&in_the_way).expect("removed");
    cluster.stop_all().await;
}

/// Records the counter with one name.
struct Counted(&'static str, Arc<AtomicU64>);

impl Recorder for Counted {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() == self.0 { Counter::from_arc(self.1.clone()) } else { Counter::noop() }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn l1_a_map_that_is_gone_is_rebuilt_by_the_next_start_which_says_so() {
    let rebuilt = Arc::<AtomicU64>::default();
    let times = || rebuilt.load(Ordering::Relaxed);
    let story = async {
        let mut cluster = Cluster::start(1).await;
        cluster.open_bucket().await;
        cluster.put("a", 1).await;
        cluster.stop_all().await;
        cluster.boot(ONLY).await;
        cluster.stop_all().await;
        assert_eq!(times(), 0, "it has always had its map");
        cluster.host.disk.remove_dir_all(&cluster.dir(ONLY).join("map")).expect("removed");
        cluster.boot(ONLY).await;
        assert_eq!((times(), cluster.get("a").await), (1, Some(1)));
        cluster.stop_all().await;
    };
    // The recorder is thread-local.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let recorder = Counted("ashlar_raft_rebuilt_maps_total", rebuilt.clone());
    metrics::with_local_recorder(&recorder, || runtime.expect("a runtime").block_on(story));
}

/// Waits for the only node to fail, and restarts it, which rebuilds its store from the snapshot and
/// log.
async fn begins_again_with_another_map(cluster: &mut Cluster) {
    let failed = cluster.nodes[&ONLY].meta.until_failed();
    let why = cluster.host.clock.timeout(PATIENCE, failed).await.expect("it says why");
    assert!(why.contains("the store is then rebuilt"), "{why}");
    cluster.kill(ONLY).await;
    cluster.boot(ONLY).await;
    assert!(cluster.nodes[&ONLY].meta.failure().is_none());
}

/// The next snapshot would lack the row too, and replace every copy of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c1_an_object_whose_row_the_only_node_has_lost_is_there_again_behind_its_next_start() {
    let mut cluster = Cluster::start_with(1, 32 << 10).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    let row = [&b"c"[..], &BUCKET.0.to_be_bytes(), b"a\0\0"].concat();
    let meta = cluster.nodes[&ONLY].meta.clone();
    meta.spoil(row).expect("lost");
    let mut number = 0;
    while meta.failure().is_none() {
        let command = Command { caller: None, op: put(&format!("b-{}", number % 20), number) };
        // The last write may arrive after the node has closed its groups.
        let _written = meta.execute(RANGE, EPOCH, command).await;
        number += 1;
        assert!(number < 10_000, "a snapshot shows it");
    }
    drop(meta);
    begins_again_with_another_map(&mut cluster).await;
    assert_eq!(cluster.get("a").await, Some(1));
    cluster.stop_all().await;
}

/// An idle range would otherwise take no snapshot to prove that the rebuilt store was correct.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c1_an_object_whose_row_rots_once_more_on_the_only_node_is_there_again() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    let row = [&b"c"[..], &BUCKET.0.to_be_bytes(), b"a\0\0"].concat();
    for _ in 0..2 {
        let upto = cluster.status(ONLY, RANGE).applied;
        let meta = cluster.nodes[&ONLY].meta.clone();
        meta.rot(row.clone()).expect("it has rotted");
        let query = RangeQuery::Object { at: at("a"), bucket_epoch: Epoch(1), span: Span::Nothing };
        let read = meta.query(RANGE, EPOCH, query).await;
        assert!(matches!(read, Err(NotDone::Busy { .. })), "{read:?}");
        drop(meta);
        begins_again_with_another_map(&mut cluster).await;
        assert_eq!(cluster.get("a").await, Some(1));
        let is_proven = |cluster: &Cluster| cluster.status(ONLY, RANGE).snapshot > upto;
        cluster.wait("a snapshot shows that it is right", is_proven).await;
    }
    cluster.stop_all().await;
}

/// Otherwise the range would stop repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_rows_of_the_only_node_that_contradict_each_other_are_rebuilt() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.put("a", 1).await;
    cluster.put("b", 2).await;
    let usage = [&b"n"[..], &RANGE.0.to_be_bytes(), &BUCKET.0.to_be_bytes()].concat();
    cluster.nodes[&ONLY].meta.spoil(usage).expect("lost");
    // This subtracts an object that was never counted.
    let command = Command { caller: None, op: put("a", 3) };
    let _written = cluster.nodes[&ONLY].meta.execute(RANGE, EPOCH, command).await;
    begins_again_with_another_map(&mut cluster).await;
    assert_eq!((cluster.get("a").await, cluster.get("b").await), (Some(3), Some(2)));
    cluster.stop_all().await;
}

/// Delays writes to the store by this many milliseconds. The log has its own worker and is
/// unaffected.
#[derive(Clone, Default)]
struct SlowMap(Arc<AtomicU64>);

impl Tasks for SlowMap {
    fn spawn(&self, kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle {
        RealTasks.spawn(kind, task)
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        RealTasks.worker(name, work);
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let stall =
            RealClock::default().sleep(Duration::from_millis(self.0.load(Ordering::Relaxed)));
        let late = async move {
            stall.await;
            RealTasks.blocking(work);
        };
        drop(RealTasks.spawn(TaskKind::Background("slow map"), Box::pin(late)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_map_that_stalls_for_longer_than_an_election_costs_no_leader_its_office() {
    let slow = SlowMap::default();
    let mut host = Host::real();
    host.tasks = Arc::new(slow.clone());
    let mut cluster = start(host, 3).await;
    cluster.open_bucket().await;
    let ranges = || (0..).map(RangeId).take(RANGES);
    let all_led = |cluster: &Cluster| ranges().all(|range| cluster.leader(range).is_some());
    cluster.wait("every range has a leader", all_led).await;
    cluster.wait("all members are known", Cluster::is_whole).await;
    let led = |cluster: &Cluster| -> Vec<_> {
        let status = ranges().map(|range| cluster.status(NodeId(1), range));
        status.map(|status| (status.term, status.leader)).collect()
    };
    let before = led(&cluster);

    let stall = timing().election_max + Duration::from_millis(100);
    slow.0.store(u64::try_from(stall.as_millis()).expect("short"), Ordering::Relaxed);
    for number in 0..2 {
        let began = cluster.host.clock.now();
        cluster.put(&format!("key-{number}"), number).await;
        assert!(cluster.host.clock.now() - began >= stall, "it waits for the map");
    }
    slow.0.store(0, Ordering::Relaxed);
    assert_eq!(led(&cluster), before);
    assert_eq!(cluster.get("key-1").await, Some(1));
    cluster.converge().await;
    cluster.stop_all().await;
}

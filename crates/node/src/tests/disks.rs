//! A node with a failed disk serves the others, reports the failure, and treats the disk's shards
//! as unknown, never as absent (D2). Disks can be added and removed online.

use super::clock::{HandClock, until};
use super::fleet::Fleet;
use super::*;
use crate::gate::SlotPlace;
use crate::{DataNodeError, DiskCondition, DisksReached};
use ashlar_host::{Disk as _, Fault, FaultyDisk, Operation, RealDisk, SimDisk, Trouble};
use ashlar_types::{Disk, DiskState, Node};
use std::io;
use std::path::Path;

/// A node with disks of which one may go bad.
struct Several {
    root: tempfile::TempDir,
    faulty: FaultyDisk,
    host: Host,
    dirs: Vec<PathBuf>,
}

impl Drop for Several {
    /// Keeps a failed test from waiting for hung operations.
    fn drop(&mut self) {
        self.faulty.heal();
    }
}

impl Several {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let dirs: Vec<PathBuf> = ["a", "b", "c"].map(|name| root.path().join(name)).into();
        for dir in &dirs {
            RealDisk.create_dir_all(dir).unwrap();
        }
        let faulty = FaultyDisk::new(Arc::new(RealDisk));
        let host = Host::real().with_disk(Arc::new(faulty.clone()));
        Self { root, faulty, host, dirs }
    }

    async fn start(&self) -> Arc<DataNode> {
        self.start_with(config(self.dirs.clone())).await.unwrap()
    }

    async fn start_with(&self, config: DataConfig) -> Result<Arc<DataNode>, DataNodeError> {
        let node = DataNode::start(self.host.clone(), config).await?;
        node.set_map(some_map());
        Ok(node)
    }

    /// Which disk is in which directory.
    fn known(node: &DataNode) -> BTreeMap<PathBuf, DiskId> {
        let reports = node.disk_reports().into_iter();
        reports.filter_map(|report| Some((report.dir, report.disk?))).collect()
    }
}

pub(super) fn at(disk: DiskId, counter: u64) -> ShardPath {
    ShardPath { disk, extent: ExtentId { session: SessionId(5), counter }, slot: Slot(2) }
}

async fn send(node: &Arc<DataNode>, request: Request<Body>) -> Response<Body> {
    node.router().oneshot(request).await.unwrap()
}

pub(super) async fn put(node: &Arc<DataNode>, path: &ShardPath, length: usize) -> Response<Body> {
    let request = Request::put(format!("{path}?{}", facts(length)));
    send(node, request.body(Body::from(bytes(length))).unwrap()).await
}

pub(super) async fn get(node: &Arc<DataNode>, path: &ShardPath) -> Response<Body> {
    send(node, Request::get(path.to_string()).body(Body::empty()).unwrap()).await
}

fn condition(node: &DataNode, dir: &Path) -> DiskCondition {
    let reports = node.disk_reports().into_iter();
    reports.filter(|report| report.dir == dir).map(|report| report.condition).next().unwrap()
}

#[tokio::test]
async fn a_disk_that_cannot_be_opened_is_out_and_the_others_are_served() {
    let several = Several::new();
    let node = several.start().await;
    let known = Several::known(&node);
    let bad = known[&several.dirs[1]];
    let good = known[&several.dirs[0]];
    assert_eq!(put(&node, &at(bad, 1), 10).await.status(), StatusCode::OK);
    node.stop().await;
    let error = Trouble::Error(io::ErrorKind::Other);
    several.faulty.add(Fault::always(Operation::Read, error).on("/b/"));
    let config = DataConfig { known, ..config(several.dirs.clone()) };
    let node = several.start_with(config).await.unwrap();
    assert_eq!(node.stores().len(), 2);
    let DiskCondition::Out(why) = condition(&node, &several.dirs[1]) else { panic!("it is out") };
    assert!(why.contains("/b/ashlar.super"), "{why}");

    // Its shards are unknown: neither `not-found` nor `unknown-disk`.
    let read = get(&node, &at(bad, 1)).await;
    assert_eq!(refusal(&read), Some(ShardRefusal::Io));
    assert_eq!(refusal(&put(&node, &at(bad, 2), 10).await), Some(ShardRefusal::Io));
    let never = get(&node, &at(DiskId(9), 1)).await;
    assert_eq!(refusal(&never), Some(ShardRefusal::UnknownDisk));
    let extent = at(bad, 1).extent;
    let judge = Queue(Some(vec![extent]));
    let name = ShardName { disk: bad, extent, slot: Slot(2) };
    let request = CollectShards { at: KeyPoint::new(BucketId(42), []), shards: vec![name] };
    assert_eq!(node.collect(&judge, &request).await.unwrap(), [CollectOutcome::Failed]);

    // the cluster is not told that it is gone, and gateways are told to write nothing to it
    assert!(node.disks().iter().all(|disk| disk.id != bad));
    let service = crate::DataService::new(node.clone(), Arc::new(Queue(None)));
    let ping =
        service.ping(tonic::Request::new(PingRequest::default())).await.unwrap().into_inner();
    let told = ping.disks.iter().find(|disk| disk.disk == bad.0.to_be_bytes()[..]).unwrap();
    assert!(!told.writable && ping.disks.len() == 3);
    assert_eq!(put(&node, &at(good, 3), 10).await.status(), StatusCode::OK);
    assert_eq!(get(&node, &at(good, 3)).await.status(), StatusCode::OK);
    node.stop().await;
}

#[tokio::test]
async fn a_node_of_which_no_disk_can_be_served_says_why() {
    let several = Several::new();
    let missing = vec![several.root.path().join("nowhere")];
    let error = several.start_with(config(missing)).await.unwrap_err().to_string();
    assert!(error.contains("nowhere does not exist") && !error.contains("lost"), "{error}");
    // With only empty mount points, the error explains how to add a new disk.
    let dirs = several.dirs[..2].to_vec();
    let known = dirs.iter().cloned().zip([DiskId(1), DiskId(2)]).collect();
    let lost = DataConfig { known, ..config(dirs) };
    let error = several.start_with(lost).await.unwrap_err().to_string();
    for part in ["/a held disk", "/b held disk", "add a new, empty directory"] {
        assert!(error.contains(part), "{error}");
    }
    let doubled = vec![several.dirs[0].clone(), several.dirs[0].clone()];
    let error = several.start_with(config(doubled)).await.unwrap_err();
    assert_eq!(error, DataNodeError::Twice(several.dirs[0].clone()));
}

#[tokio::test]
async fn a_copied_disk_is_out_with_its_copy_and_the_others_are_served() {
    let several = Several::new();
    let node = several.start().await;
    let known = Several::known(&node);
    node.stop().await;
    let disk: &dyn ashlar_host::Disk = &several.faulty;
    let superblock = disk.read(&several.dirs[0].join("ashlar.super")).unwrap();
    disk.replace(&several.dirs[1].join("ashlar.super"), &superblock).unwrap();
    let node = several.start().await;
    let served: Vec<DiskId> = node.stores().keys().copied().collect();
    assert_eq!(served, [known[&several.dirs[2]]]);
    for dir in &several.dirs[..2] {
        let DiskCondition::Out(why) = condition(&node, dir) else { panic!("it is out") };
        assert!(why.contains("are the same disk"), "{why}");
    }
    let unknown = get(&node, &at(known[&several.dirs[0]], 1)).await;
    assert_eq!(refusal(&unknown), Some(ShardRefusal::Io));
    node.stop().await;
    let node = several.start_with(config(several.dirs[..1].to_vec())).await.unwrap();
    assert_eq!(node.disks().len(), 1, "without the copy it is a disk again");
    // a copy that is added to it later is refused, and changes nothing
    let error = node.add_disk(&several.dirs[1]).await.unwrap_err();
    assert!(error.to_string().contains("are the same disk"), "{error}");
    assert_eq!((node.disks().len(), node.disk_reports().len()), (1, 1));
    node.stop().await;
}

#[tokio::test]
async fn a_directory_whose_disk_is_not_mounted_is_not_formatted() {
    let several = Several::new();
    let node = several.start().await;
    let known = Several::known(&node);
    node.stop().await;
    // the mount point that is left when the file system of the second disk does not come up
    RealDisk.rename(&several.dirs[1], &several.root.path().join("unmounted")).unwrap();
    RealDisk.create_dir_all(&several.dirs[1]).unwrap();
    let config = DataConfig { known: known.clone(), ..config(several.dirs.clone()) };
    let node = several.start_with(config.clone()).await.unwrap();
    let DiskCondition::Out(why) = condition(&node, &several.dirs[1]) else { panic!("it is out") };
    assert!(why.contains("mount it"), "{why}");
    assert_eq!(node.why_out(known[&several.dirs[1]]), Some(why));
    assert_eq!(RealDisk.list(&several.dirs[1]).unwrap().len(), 1, "the lock alone");
    node.stop().await;
    // Swapped disks are identified by their superblocks.
    RealDisk.remove_dir_all(&several.dirs[1]).unwrap();
    RealDisk.rename(&several.dirs[0], &several.dirs[1]).unwrap();
    RealDisk.rename(&several.root.path().join("unmounted"), &several.dirs[0]).unwrap();
    let node = several.start_with(config).await.unwrap();
    assert_eq!(node.stores().len(), 3);
    assert_eq!(Several::known(&node)[&several.dirs[0]], known[&several.dirs[1]]);
    node.stop().await;
}

/// L1: the old directory is still listed, in the configuration or because the disk was added there.
#[tokio::test]
async fn l1_a_disk_that_is_mounted_elsewhere_is_not_out_because_its_old_directory_is_empty() {
    let several = Several::new();
    let [old, new] = [0, 1].map(|at| several.dirs[at].clone());
    let node = several.start_with(config(vec![old.clone()])).await.unwrap();
    let known = Several::known(&node);
    let disk = known[&old];
    node.stop().await;
    RealDisk.remove_dir_all(&new).unwrap();
    RealDisk.rename(&old, &new).unwrap();
    RealDisk.create_dir_all(&old).unwrap();
    let config = DataConfig { known, ..config(vec![old.clone(), new]) };
    let node = several.start_with(config).await.unwrap();
    assert!(matches!(condition(&node, &old), DiskCondition::Out(_)));
    assert_eq!(node.why_out(disk), None);

    let service = crate::DataService::new(node.clone(), Arc::new(Queue(None)));
    let ping =
        service.ping(tonic::Request::new(PingRequest::default())).await.unwrap().into_inner();
    let told: Vec<bool> = ping.disks.iter().map(|disk| disk.out).collect();
    assert_eq!(told, [false], "gateways would write nothing to it");
    // A refusal by the cluster applies to the directory in service.
    node.put_out(disk, "it is an old image").await;
    assert!(node.store(disk).is_none());
    node.stop().await;
}

/// Data that needs this disk must not be declared lost while it opens.
#[test]
fn d2_a_disk_that_is_being_opened_is_told_from_one_that_is_out() {
    let (disks, dir, disk) = (crate::disks::Disks::default(), Path::new("/d"), DiskId(7));
    disks.announce(dir, Some(disk)).unwrap();
    assert!(disks.is_opening(disk) && disks.why_out(disk).is_some());
    disks.settle(dir, Err(ashlar_store::StoreError::Closed));
    assert!(!disks.is_opening(disk) && disks.why_out(disk).is_some());
}

#[tokio::test]
async fn a_probe_reports_the_faults_of_an_idle_disk_for_as_long_as_they_last() {
    let several = Several::new();
    let node = several.start().await;
    let store = node.store(Several::known(&node)[&several.dirs[2]]).unwrap();
    let full = Trouble::Error(io::ErrorKind::StorageFull);
    for (fault, is_writable, is_unreadable) in [
        (Fault::always(Operation::Write, Trouble::Device), false, false),
        (Fault::always(Operation::Write, full), true, false),
        (Fault::always(Operation::Read, Trouble::Device), true, true),
        (Fault::always(Operation::Read, Trouble::Device).on("ashlar.super"), true, false),
    ] {
        several.faulty.add(fault);
        store.probe().await;
        assert_eq!((store.usage().writable, store.is_unreadable()), (is_writable, is_unreadable));
        several.faulty.heal();
        store.probe().await;
        assert_eq!(condition(&node, &several.dirs[2]), DiskCondition::Serving);
    }
    assert_eq!((store.io_health().read_errors, store.io_health().write_errors), (2, 1));
    node.stop().await;
}

#[tokio::test]
async fn a_disk_that_is_removed_while_it_runs_is_suspect_and_keeps_nobody_waiting() {
    let several = Several::new();
    let node = several.start().await;
    let known = Several::known(&node);
    let [good, bad] = [0, 2].map(|at| known[&several.dirs[at]]);
    for disk in [good, bad] {
        assert_eq!(put(&node, &at(disk, 1), 100_000).await.status(), StatusCode::OK);
    }
    let mut followed = node.follow_disks();
    for operation in [Operation::Read, Operation::Write, Operation::Sync, Operation::Name] {
        several.faulty.add(Fault::always(operation, Trouble::Error(io::ErrorKind::Other)).on("/c"));
    }
    assert_eq!(refusal(&put(&node, &at(bad, 2), 10).await), Some(ShardRefusal::Io));
    assert_eq!(refusal(&put(&node, &at(bad, 3), 10).await), Some(ShardRefusal::NotWritable));
    let read = get(&node, &at(bad, 1)).await;
    assert_eq!(refusal(&read), Some(ShardRefusal::Io), "it is there, and cannot be read");
    node.look_at_disks().await;
    followed.wait_for(|all| all.iter().any(|r| r.condition.word() == "suspect")).await.unwrap();
    assert!(matches!(condition(&node, &several.dirs[2]), DiskCondition::Suspect(_)));
    assert_eq!(put(&node, &at(good, 2), 10).await.status(), StatusCode::OK);
    assert_eq!(get(&node, &at(good, 1)).await.status(), StatusCode::OK);
    node.stop().await;
    several.faulty.heal();
    let node = several.start().await;
    assert_eq!(get(&node, &at(bad, 1)).await.status(), StatusCode::OK);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_hangs_holds_up_neither_the_others_nor_the_stop() {
    let several = Several::new();
    let node = several.start().await;
    let known = Several::known(&node);
    let [good, bad] = [0, 1].map(|at| known[&several.dirs[at]]);
    for counter in 1..4 {
        assert_eq!(put(&node, &at(bad, counter), 100_000).await.status(), StatusCode::OK);
    }
    for operation in [Operation::Read, Operation::Write, Operation::Sync] {
        several.faulty.add(Fault::always(operation, Trouble::Hang).on("/b/"));
    }
    // more reads than the disk may have at once, and a write
    let hanging: Vec<_> = (0..200_u64).map(|n| spawn_get(&node, at(bad, 1 + n % 3))).collect();
    let writing = spawn_put(&node, at(bad, 10));
    while several.faulty.hanging() < 60 {
        several.host.clock.sleep(Duration::from_millis(5)).await;
    }
    for counter in 1..20 {
        assert_eq!(put(&node, &at(good, counter), 70_000).await.status(), StatusCode::OK);
        assert_eq!(get(&node, &at(good, counter)).await.status(), StatusCode::OK);
    }
    assert_eq!(node.disks().len(), 3, "what is asked about all disks waits for none");
    // after some seconds it is known that it does not answer, and nothing is sent there any more
    while !matches!(condition(&node, &several.dirs[1]), DiskCondition::Suspect(_)) {
        several.host.clock.sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(refusal(&put(&node, &at(bad, 11), 10).await), Some(ShardRefusal::NotWritable));
    node.stop().await;
    several.faulty.heal();
    for task in hanging {
        task.await.unwrap();
    }
    writing.await.unwrap();
}

/// L1: requests to the hung disk never complete. The other disk opens after the map was processed,
/// and the map may not change again.
#[tokio::test]
async fn l1_a_disk_that_hangs_keeps_no_other_from_giving_up_what_has_moved_away() {
    let (mut several, clock) = (Several::new(), Arc::new(HandClock::default()));
    several.host.clock = clock.clone();
    let [bad_dir, good_dir] = [0, 1].map(|at| several.dirs[at].clone());
    let node = several.start_with(config(several.dirs[..2].to_vec())).await.unwrap();
    let known = Several::known(&node);
    let (bad, good, elsewhere) = (known[&bad_dir], known[&good_dir], DiskId(1));
    for disk in [bad, good] {
        assert_eq!(put(&node, &at(disk, 1), 10).await.status(), StatusCode::OK);
    }
    node.stop().await;

    let node = several.start_with(config(vec![bad_dir.clone()])).await.unwrap();
    let mut map = ClusterMap { epoch: Epoch(2), ..ClusterMap::default() };
    for id in [bad, good, elsewhere] {
        let (node, state) = (NodeId(3), DiskState::Healthy);
        let disk = Disk { id, node, capacity_bytes: 1, incarnation: 1, state };
        map.disks.insert(id, disk);
    }
    let group = PlacementGroup { homes: vec![elsewhere; 6], ..group_at(Epoch(9)) };
    map.groups.insert(group.id, group);
    node.set_map(Arc::new(map));
    let left = |disk| SlotPlace { disk, group: PgId(1), slot: Slot(2) };
    let second = Duration::from_secs(1);
    let source = Fleet::start(Profile::RS_1_0, 1).await;
    let given_up = async {
        // The node checks once a second, and deletes a departed slot ten seconds later.
        clock.advance(second);
        until(|| node.departures.of(left(bad)).is_some()).await;
        node.add_disk(&good_dir).await.unwrap();
        clock.advance(second);
        until(|| node.departures.of(left(good)).is_some()).await;
        // Not earlier, because a disk that is known to hang gets no more requests.
        for operation in [Operation::Write, Operation::Sync] {
            let path = format!("{}/", bad_dir.display());
            several.faulty.add(Fault::always(operation, Trouble::Hang).on(&path));
        }
        clock.advance(8 * second);
        clock.advance_until(|| several.faulty.hanging() > 0).await;
        clock.advance_until(|| node.store(good).unwrap().usage().shards == 0).await;
    };
    let giving_up = async {
        tokio::select! {
            biased;
            () = node.give_up_slots(&source) => unreachable!("it goes on"),
            () = given_up => {}
        }
    };
    let ended = Host::real().clock.timeout(Duration::from_secs(40), giving_up).await;
    assert!(ended.is_ok(), "what has moved away is still there");
    several.faulty.heal();
    node.stop().await;
    source.stop().await;
}

#[tokio::test]
async fn a_ping_says_that_a_disk_does_not_answer() {
    let (mut several, clock) = (Several::new(), Arc::new(HandClock::default()));
    several.host.clock = clock.clone();
    let node = several.start_with(config(several.dirs[..1].to_vec())).await.unwrap();
    let disk = Several::known(&node)[&several.dirs[0]];
    let service = crate::DataService::new(node.clone(), Arc::new(Queue(None)));
    let is_silent = async || {
        let reply = service.ping(tonic::Request::new(PingRequest::default())).await.unwrap();
        reply.into_inner().disks[0].silent
    };
    several.faulty.add(Fault::always(Operation::Write, Trouble::Hang));
    let writing = spawn_put(&node, at(disk, 1));
    until(|| several.faulty.hanging() > 0).await;
    assert!(!is_silent().await, "it may be slow");
    clock.advance_until(|| node.store(disk).unwrap().is_silent()).await;
    assert!(is_silent().await);
    several.faulty.heal();
    writing.await.unwrap();
    node.stop().await;
}

/// L1: only the node knows, because readers work around read errors.
#[tokio::test]
async fn l1_a_node_says_that_a_disk_goes_on_failing_to_read() {
    const SHARDS: u64 = 12;
    let (mut several, clock) = (Several::new(), Arc::new(HandClock::default()));
    several.host.clock = clock.clone();
    // two shards do not fit in one segment
    let disks = several.dirs[..1].to_vec();
    let config = DataConfig { large_segment_bytes: 1 << 20, ..config(disks) };
    let node = several.start_with(config).await.unwrap();
    let disk = Several::known(&node)[&several.dirs[0]];
    for counter in 0..SHARDS {
        assert_eq!(put(&node, &at(disk, counter), 600_000).await.status(), StatusCode::OK);
    }
    let service = crate::DataService::new(node.clone(), Arc::new(Queue(None)));
    let told = async || {
        let reply = service.ping(tonic::Request::new(PingRequest::default())).await.unwrap();
        reply.into_inner().disks[0].fails_reads
    };
    several.faulty.add(Fault::always(Operation::Read, Trouble::Device).on("/seg/"));
    assert!(!told().await);
    for counter in 0..SHARDS {
        clock.advance(Duration::from_secs(3600));
        let read = get(&node, &at(disk, counter)).await;
        assert_eq!(refusal(&read), Some(ShardRefusal::Io));
    }
    assert!(told().await);
    // An operation that started before the clock jump briefly looks hung.
    until(|| {
        let condition = condition(&node, &several.dirs[0]);
        matches!(condition, DiskCondition::Suspect(why) if why.starts_with("repeated read errors"))
    })
    .await;
    several.faulty.heal();
    node.stop().await;
}

#[expect(clippy::disallowed_methods, reason = "a test has many requests under way")]
fn spawn_get(node: &Arc<DataNode>, path: ShardPath) -> tokio::task::JoinHandle<StatusCode> {
    let node = node.clone();
    tokio::spawn(async move { get(&node, &path).await.status() })
}

#[expect(clippy::disallowed_methods, reason = "a test has many requests under way")]
fn spawn_put(node: &Arc<DataNode>, path: ShardPath) -> tokio::task::JoinHandle<StatusCode> {
    let node = node.clone();
    tokio::spawn(async move { put(&node, &path, 10).await.status() })
}

#[tokio::test]
async fn only_an_empty_directory_is_offered_as_a_disk_and_what_is_in_another_one_is_named() {
    let several = Several::new();
    let [used, own, foreign] = [0, 1, 2].map(|at| several.dirs[at].clone());
    let other = DataConfig { cluster: ClusterId(99), ..config(vec![foreign.clone()]) };
    several.start_with(other).await.unwrap().stop().await;
    let node = several.start_with(config(vec![used.clone(), own.clone()])).await.unwrap();
    let kept = Several::known(&node)[&own];
    node.close_disk(kept).await.unwrap();

    assert_eq!(node.offered(&used).await, Err(DataNodeError::Twice(used)));
    let holds = DataNodeError::HoldsDisk { dir: own.clone(), disk: kept };
    assert_eq!(node.offered(&own).await, Err(holds), "nobody is told to empty it");
    let refused = node.offered(&foreign).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to cluster"), "{refused}");
    let place = several.root.path().join("new");
    let missing = node.offered(&place).await.unwrap_err().to_string();
    assert!(missing.contains("new does not exist"), "{missing}");
    RealDisk.create_dir_all(&place).unwrap();
    assert!(node.offered(&place).await.unwrap().total_bytes > 0);
    RealDisk.create_dir_all(&place.join("somebody's")).unwrap();
    assert_eq!(node.offered(&place).await, Err(DataNodeError::NotEmpty(place)));
    node.stop().await;
}

#[tokio::test]
async fn disks_come_and_go_while_the_node_runs() {
    let several = Several::new();
    let node = several.start_with(config(several.dirs[..1].to_vec())).await.unwrap();
    let added = node.add_disk(&several.dirs[1]).await.unwrap();
    assert_eq!((node.disks().len(), added.node), (2, NodeId(3)));
    assert_eq!(put(&node, &at(added.id, 1), 100_000).await.status(), StatusCode::OK);
    let twice = node.add_disk(&several.dirs[1]).await.unwrap_err();
    assert_eq!(twice, DataNodeError::Twice(several.dirs[1].clone()));
    let missing = node.add_disk(&several.root.path().join("nowhere")).await.unwrap_err();
    assert!(matches!(missing, DataNodeError::NotAdded(_)), "{missing}");
    assert_eq!(node.disk_reports().len(), 2, "what could not be added leaves nothing");

    assert_eq!(node.close_disk(added.id).await.unwrap(), several.dirs[1]);
    assert_eq!(node.close_disk(added.id).await, Err(DataNodeError::NoSuchDisk(added.id)));
    let gone = get(&node, &at(added.id, 1)).await;
    assert_eq!(refusal(&gone), Some(ShardRefusal::UnknownDisk));
    let again = node.add_disk(&several.dirs[1]).await.unwrap();
    assert_eq!((again.id, again.incarnation), (added.id, added.incarnation + 1));
    assert_eq!(get(&node, &at(added.id, 1)).await.status(), StatusCode::OK);

    node.put_out(added.id, "it is an old image").await;
    assert_eq!(refusal(&get(&node, &at(added.id, 1)).await), Some(ShardRefusal::Io));
    assert_eq!(node.disks().len(), 1);
    node.stop().await;
}

/// A map with the current incarnations of a node and its disk.
fn map_of(node: &DataNode) -> Arc<ClusterMap> {
    let DataConfig { node: id, incarnation, .. } = config(Vec::new());
    let (name, zone, address, roles) = (String::new(), String::new(), String::new(), Vec::new());
    let member = Node { id, name, zone, address, roles, incarnation };
    let disks = node.disks().into_iter().map(|disk| (disk.id, disk)).collect();
    let nodes = BTreeMap::from([(id, member)]);
    Arc::new(ClusterMap { epoch: Epoch(1), nodes, disks, ..ClusterMap::default() })
}

#[tokio::test]
async fn r10_an_image_of_a_disk_that_ran_on_is_not_served_by_the_next_start() {
    let (sim, dir) = (SimDisk::new(), Path::new("/disk"));
    sim.create_dir_all(dir).unwrap();
    let host = Host::real().with_disk(Arc::new(sim.clone()));
    let mut reached = DisksReached::default();
    let start = |reached: &DisksReached| {
        let config = config(vec![dir.to_owned()]);
        DataNode::start(host.clone(), DataConfig { reached: reached.due().clone(), ..config })
    };
    let node = start(&reached).await.unwrap();
    let disk = node.disks()[0].id;
    for _ in 0..2 {
        assert!(!node.advance_disks(&mut reached).await, "the root has yet to judge it");
    }
    node.set_map(map_of(&node));
    assert_eq!(put(&node, &at(disk, 1), 10).await.status(), StatusCode::OK);
    let image = sim.image(dir);
    assert_eq!(put(&node, &at(disk, 2), 10).await.status(), StatusCode::OK);
    assert!(!node.advance_disks(&mut reached).await, "it is kept a minute later");
    assert!(node.advance_disks(&mut reached).await);
    let files: &dyn ashlar_host::Disk = &sim;
    let superblock = || files.read(&dir.join("ashlar.super")).unwrap();
    let before = superblock();
    assert!(!node.advance_disks(&mut reached).await && superblock() == before, "it is idle");
    node.stop().await;

    let own = sim.image(dir);
    sim.put_image(dir, &image);
    for _ in 0..3 {
        let refused = start(&reached).await.unwrap_err().to_string();
        assert!(refused.contains("an older image of disk"), "{refused}");
    }
    sim.put_image(dir, &own);
    let node = start(&reached).await.unwrap();
    assert_eq!(get(&node, &at(disk, 2)).await.status(), StatusCode::OK);
    node.stop().await;
}

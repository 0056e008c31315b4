//! Data moves by itself (D2, D4, L1): from a disk that is gone, to a node that is new, from one that is drained; whoever
//! is killed meanwhile, all of it is readable, and in the end every shard is where the map says, and nowhere else.

use crate::common::{BUCKET, Ledger, Load, client_of, member};
use ashlar::config::NodeConfig;
use ashlar::disk_add::{Addition, add};
use ashlar::disk_change::{ChangeDisks, DiskStep, DisksChange};
use ashlar::disk_replace::{WayOut, foresee, replace};
use ashlar::operator::detach;
use ashlar_host::{CutStyle, Disk as _, Host};
use ashlar_load::{Client as S3, Content};
use ashlar_testkit::{NewNode, TestCluster, TestNode};
use ashlar_types::{
    ADD_DISK_APPLY_VERSION, ClusterMap, DiskId, DiskState, Epoch, ExtentId, OBJECT_VERSIONS, PgId,
    PlacementGroup, Role, RootOp, Slot, SlotMove, TURNED_MOVES_APPLY_VERSION,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Some hundred slots move, one entry of the root at their beginning and one at their end; two cores for all.
const MOVED_WITHIN: Duration = Duration::from_secs(240);
/// Of objects that are written while slots move, and kept. Some hundred are seen.
const WRITTEN_MIN: usize = 30;
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(crate) fn running(cluster: &TestCluster) -> &ashlar_client::Client {
    let mut nodes = cluster.nodes().iter().filter_map(TestNode::running);
    nodes.next().unwrap().client()
}

pub(crate) async fn map_of(cluster: &TestCluster) -> ClusterMap {
    running(cluster).map_now().await.unwrap()
}

/// Waits until the map is as it should be and nothing moves any more.
pub(crate) async fn settled(
    cluster: &TestCluster,
    wanted: impl Fn(&ClusterMap) -> bool,
) -> ClusterMap {
    let settling = async {
        loop {
            let map = map_of(cluster).await;
            if wanted(&map) && !ashlar_placement::are_moves_left(&map) {
                return map;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    match tokio::time::timeout(MOVED_WITHIN, settling).await {
        Ok(map) => map,
        Err(_) => panic!("it does not come to rest: {:?}", moving(&map_of(cluster).await)),
    }
}

fn moving(map: &ClusterMap) -> Vec<(PgId, Slot, DiskId)> {
    let moving =
        |(&id, group): (&PgId, &PlacementGroup)| group.moving.map(|(slot, to)| (id, slot, to));
    map.groups.iter().filter_map(moving).collect()
}

pub(crate) fn is_empty(map: &ClusterMap, disk: DiskId) -> bool {
    !map.groups.values().any(|group| group.names(disk))
}

/// Shards by their group, extent and slot: on which disks they are.
type Found = BTreeMap<(PgId, ExtentId, Slot), BTreeSet<DiskId>>;

fn shards(cluster: &TestCluster) -> Found {
    let mut found = Found::new();
    for data in cluster.nodes().iter().filter_map(TestNode::running).filter_map(|node| node.data())
    {
        for (&disk, store) in &*data.stores() {
            for meta in store.list(None, usize::MAX) {
                let key = (meta.pg, meta.key.extent, meta.key.slot);
                found.entry(key).or_default().insert(disk);
            }
        }
    }
    found
}

/// What is not where it should be, of all extents that have as many shards as make them readable.
fn out_of_place(cluster: &TestCluster, map: &ClusterMap) -> Vec<String> {
    let found = shards(cluster);
    // a suspect disk cannot delete what has left it
    let is_there = |disk: &DiskId| map.disks[disk].state.is_written();
    // Nor can it delete an abandoned extent. That no object is lost is checked by the ledger.
    let kept = found.iter().filter(|(_, disks)| disks.iter().any(is_there));
    let extents: BTreeSet<(PgId, ExtentId)> = kept.map(|((pg, id, _), _)| (*pg, *id)).collect();
    let mut wrong = Vec::new();
    for (pg, extent) in extents {
        let group = &map.groups[&pg];
        for (slot, home) in group.profile.slots().zip(&group.homes) {
            let at = found.get(&(pg, extent, slot)).into_iter().flatten().copied();
            let at: BTreeSet<DiskId> = at.filter(is_there).collect();
            if at != BTreeSet::from([*home]) {
                wrong.push(format!("{extent} {slot} of {pg} is on {at:?}, not on {home}"));
            }
        }
    }
    wrong
}

/// Waits until every shard is where the map says and nowhere else: nothing missing, nothing left behind. The map is that of the
/// moment: one without a move need not be the last, because the next one may have been decided from the map before it.
async fn all_in_place(cluster: &TestCluster) {
    let wrong = async || out_of_place(cluster, &map_of(cluster).await);
    let placing = async {
        while !wrong().await.is_empty() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(90), placing).await.is_err() {
        panic!("{:#?}", wrong().await);
    }
}

/// The node that is neither voter nor gateway, and two others of which at most one is each.
fn roles(cluster: &TestCluster) -> (usize, [usize; 2]) {
    let nodes = cluster.nodes();
    let is = |index: usize, role| nodes[index].has(role);
    let plain = (0..nodes.len()).find(|&n| !is(n, Role::Meta) && !is(n, Role::Gateway)).unwrap();
    let pairs = (0..nodes.len()).flat_map(|a| (a + 1..nodes.len()).map(move |b| [a, b]));
    let at_most_one = |pair: &[usize; 2], role| !(is(pair[0], role) && is(pair[1], role));
    let mut others = pairs.filter(|pair| !pair.contains(&plain));
    let pair =
        others.find(|pair| at_most_one(pair, Role::Meta) && at_most_one(pair, Role::Gateway));
    (plain, pair.unwrap())
}

/// Objects of all kinds: three copies, one stripe, several.
pub(crate) async fn fill(cluster: &TestCluster) -> Ledger {
    let (client, mut ledger) = (client_of(cluster), Ledger::default());
    client.create_bucket(BUCKET).await.unwrap();
    for number in 0..60 {
        let len = [20 << 10, 60 << 10, 300 << 10, (1 << 20) + 17][number % 4];
        let key = format!("filled/{number:03}");
        ledger.put(&client, 0, &key, Content::of_key(&key, 0, len)).await;
    }
    let key = "filled/large";
    ledger.put(&client, 1, key, Content::of_key(key, 0, (5 << 20) + 3)).await;
    ledger
}

/// Writes, deletes and reads until it is told to stop. Every request must succeed.
async fn use_it(client: S3, prefix: String, stop: Arc<AtomicBool>) -> Ledger {
    let mut ledger = Ledger::default();
    for number in 0..usize::MAX {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let gateway = number % 2;
        let key = format!("{prefix}/{number:05}");
        // the disks are memory: with every third a large one, a drain fills gigabytes
        let len =
            if number % 13 == 2 { 2 << 20 } else { [30 << 10, 30 << 10, 200 << 10][number % 3] };
        ledger.put(&client, gateway, &key, Content::of_key(&key, 0, len)).await;
        if number % 5 == 4 {
            let key = format!("{prefix}/{:05}", number - 2);
            ledger.delete(&client, gateway, &key).await;
        }
        if number % 16 == 15 {
            assert_eq!(ledger.losses_of(&client, 4).await, Vec::<String>::new());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ledger
}

fn load(cluster: &TestCluster) -> Load {
    Load::start(6, |number, stop| use_it(client_of(cluster), format!("u{number}"), stop))
}

/// Ends a load that was begun just before the moves. Moves that have met next to no write show nothing.
async fn written_meanwhile(load: Load) -> Ledger {
    let written = load.end().await;
    let objects = written.acknowledged();
    assert!(objects >= WRITTEN_MIN, "only {objects} objects were written while slots moved");
    written
}

/// Where moves yield to clients, two slots begin in a second: minutes, through all of which the clients keep a processor busy.
/// One test waits for that. In the others many slots move at once while they are written.
fn without_yielding(config: &mut NodeConfig) {
    config.data.move_bytes_per_second = 0;
}

fn moved_slots(before: &ClusterMap, after: &ClusterMap) -> usize {
    let changed = before.groups.iter().map(|(id, group)| {
        let homes = group.homes.iter().zip(&after.groups[id].homes);
        homes.filter(|(old, new)| old != new).count()
    });
    changed.sum()
}

fn data_bytes(cluster: &TestCluster, disk: DiskId) -> u64 {
    let datas = cluster.nodes().iter().filter_map(TestNode::running).filter_map(|node| node.data());
    let stores = datas.filter_map(|data| data.store(disk));
    let bytes = |store: ashlar_store::Store| -> u64 {
        store.list(None, usize::MAX).iter().map(|meta| meta.length).sum()
    };
    stores.map(bytes).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_a_disk_that_is_gone_is_rebuilt_elsewhere() {
    let mut cluster =
        TestCluster::demo_with(|config| config.meta.disk_dead_after_seconds = 8).await.unwrap();
    let ledger = fill(&cluster).await;
    let (node, others) = roles(&cluster);
    let gone =
        *cluster.nodes()[node].running().unwrap().data().unwrap().stores().keys().next().unwrap();
    let dir =
        cluster.nodes()[node].running().unwrap().data().unwrap().stores()[&gone].dir().to_owned();
    let number = cluster.nodes()[node].config().data.disks.iter().position(|d| *d == dir).unwrap();
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.wipe_disk(node, number).unwrap();
    cluster.start_all().await.unwrap();

    let map = settled(&cluster, |map| is_empty(map, gone)).await;
    assert_eq!(map.disks[&gone].state, DiskState::Dead);
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    // what has all of its six shards survives two more nodes
    for other in others {
        cluster.power_off_one(other, CutStyle::DropAll).await.unwrap();
    }
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// Its disks are dead for the cluster by then. They rejoin, and drop the slots that were rebuilt elsewhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_a_node_that_comes_back_while_what_it_had_is_rebuilt_is_in_nobodys_way() {
    let mut cluster = TestCluster::demo_with(|config| {
        config.meta.disk_dead_after_seconds = 8;
        // so slowly that it is back before the end
        config.data.move_bytes_per_second = 256 << 10;
    })
    .await
    .unwrap();
    let ledger = fill(&cluster).await;
    let (node, others) = roles(&cluster);
    let lost = disks_of(&cluster, node);
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    let begun = async {
        while moving(&map_of(&cluster).await).is_empty() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(MOVED_WITHIN, begun).await.unwrap();
    cluster.start_all().await.unwrap();
    let map = map_of(&cluster).await;
    assert!(lost.iter().any(|disk| !is_empty(&map, *disk)), "it has come too late");

    settled(&cluster, |map| lost.iter().all(|disk| map.disks[disk].state == DiskState::Healthy))
        .await;
    all_in_place(&cluster).await;
    cluster.power_off_one(others[0], CutStyle::DropAll).await.unwrap();
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_moves_to_a_new_node_while_it_is_used() {
    let mut cluster = TestCluster::demo_with(without_yielding).await.unwrap();
    let mut ledger = fill(&cluster).await;
    let zone = cluster.nodes()[0].config().zone.clone();
    let before = map_of(&cluster).await;
    let load = load(&cluster);
    let wish = NewNode { name: "new".to_owned(), zone, disks: 2, roles: vec![Role::Data] };
    let new = cluster.add_node(&wish).await.unwrap();
    let disks: Vec<DiskId> =
        cluster.nodes()[new].running().unwrap().data().unwrap().stores().keys().copied().collect();
    let map = settled(&cluster, |map| disks.iter().all(|disk| !is_empty(map, *disk))).await;
    ledger.join(written_meanwhile(load).await);
    let changed = moved_slots(&before, &map);
    let taken = before
        .groups
        .keys()
        .map(|id| map.groups[id].homes.iter().filter(|home| disks.contains(home)).count());
    let taken: usize = taken.sum();
    let held: Vec<u64> = disks.iter().map(|&disk| data_bytes(&cluster, disk)).collect();
    println!(
        "slots that moved: {changed}, of which the new disks took {taken}; they hold {held:?} bytes"
    );
    assert!(taken > 60, "the new node took {taken} slots");
    assert!(changed * 100 <= taken * 105, "{changed} slots moved to give {taken}");
    assert!(held.iter().all(|bytes| *bytes > 0));
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_what_a_disk_that_takes_no_writes_has_moves_elsewhere() {
    let mut cluster = TestCluster::demo_with(|config| {
        without_yielding(config);
        config.meta.disk_suspect_after_seconds = 3;
    })
    .await
    .unwrap();
    let mut ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let bad = disks_of(&cluster, node)[0];
    let dir =
        cluster.nodes()[node].running().unwrap().data().unwrap().stores()[&bad].dir().to_owned();
    let load = load(&cluster);
    cluster.nodes()[node].disk().fail_syncs(Some(&dir));
    let map = settled(&cluster, |map| is_empty(map, bad)).await;
    assert_eq!(map.disks[&bad].state, DiskState::Suspect);
    ledger.join(written_meanwhile(load).await);
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());

    // mended, and its node started again: it is used again
    cluster.nodes()[node].disk().fail_syncs(None);
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.start_all().await.unwrap();
    let healthy = async {
        while map_of(&cluster).await.disks[&bad].state != DiskState::Healthy {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), healthy).await.unwrap();
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// How a slot that has something moves from its disk to one that has none of its group.
fn step_with_data(cluster: &TestCluster, map: &ClusterMap, from: DiskId, to: DiskId) -> SlotMove {
    let step = |&(id, _, slot): &(PgId, ExtentId, Slot)| {
        let group = &map.groups[&id];
        let may_move = group.homes[usize::from(slot.0)] == from && !group.names(to);
        may_move.then_some(SlotMove { group: id, epoch: group.epoch, slot, to })
    };
    shards(cluster).keys().find_map(step).expect("each node has a part of every large object")
}

/// Half a minute of it is the patience with a disk that may take writes again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_disk_is_emptied_also_if_one_to_which_its_slots_move_takes_no_writes_any_more() {
    let cluster =
        TestCluster::demo_with(|config| config.meta.disk_suspect_after_seconds = 3).await.unwrap();
    let ledger = fill(&cluster).await;
    until_applied_by(&cluster, TURNED_MOVES_APPLY_VERSION).await;
    let (node, _) = roles(&cluster);
    let (drained, bad) = (disks_of(&cluster, node)[0], disks_of(&cluster, node)[1]);
    let at = &cluster.nodes()[node];
    let dir = at.running().unwrap().data().unwrap().store(bad).unwrap().dir().to_owned();
    at.disk().fail_syncs(Some(&dir));
    // nobody knows that yet, and what this slot has can never arrive there
    let step = step_with_data(&cluster, &map_of(&cluster).await, drained, bad);
    let drain = RootOp::SetDiskState { disk: drained, state: DiskState::Draining };
    for op in [RootOp::BeginMove(step), drain] {
        running(&cluster).root(op).await.unwrap();
    }

    let sent_on = async {
        loop {
            let group = map_of(&cluster).await.groups.remove(&step.group).unwrap();
            if group.target(step.slot) != Some(bad) {
                return group;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let group = tokio::time::timeout(MOVED_WITHIN, sent_on).await.expect("it goes elsewhere");
    assert_ne!(group.homes[usize::from(step.slot.0)], bad, "it has arrived where it cannot");
    let map = settled(&cluster, |map| is_empty(map, drained) && is_empty(map, bad)).await;
    assert_eq!(map.disks[&bad].state, DiskState::Suspect);
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_added_to_a_node_is_a_new_disk_at_its_next_start() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let ledger = fill(&cluster).await;
    let before = map_of(&cluster).await;
    let (node, _) = roles(&cluster);
    let old = disks_of(&cluster, node);
    let id = before.disks[&old[0]].node;
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.buy_disk(node).unwrap();
    cluster.start_all().await.unwrap();

    let served: Vec<DiskId> = disks_of(&cluster, node);
    let new: Vec<DiskId> = served.iter().copied().filter(|disk| !old.contains(disk)).collect();
    assert_eq!((served.len(), new.len()), (old.len() + 1, 1), "the others are as they were");
    let map = settled(&cluster, |map| !is_empty(map, new[0])).await;
    let disk = &map.disks[&new[0]];
    assert_eq!((disk.node, disk.state, disk.incarnation), (id, DiskState::Healthy, 1));
    assert_eq!(map.disks.len(), before.disks.len() + 1);
    assert_eq!(map.nodes.len(), before.nodes.len(), "it is the same node");
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());

    // it is remembered: the next start finds the same disks
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.start_all().await.unwrap();
    assert_eq!(disks_of(&cluster, node), served);
    assert_eq!(map_of(&cluster).await.disks.len(), before.disks.len() + 1);
}

/// A member that an operator asks.
pub(crate) async fn change(cluster: &TestCluster, disks: &[DiskId], step: DiskStep) -> DisksChange {
    let change = ChangeDisks { disks: disks.to_vec(), step, dry_run: false };
    member(cluster).change_disks(&change).await.unwrap()
}

/// The metadata archive moves independently of the shards, so this first waits for it, as `disk drain --wait` does.
async fn remove_drained(cluster: &TestCluster, disks: &[DiskId]) {
    let (host, member) = (Host::real(), member(cluster));
    for &disk in disks {
        let waiting = Box::pin(detach::wait(&host, &member, disk));
        let waited = tokio::time::timeout(Duration::from_secs(60), waiting).await;
        let removal = waited.expect("the metadata leaves the disk").unwrap();
        assert_eq!(removal.refusals, Vec::<String>::new());
    }
    let removed = change(cluster, disks, DiskStep::Remove).await;
    assert!(removed.done, "{removed:?}");
}

pub(crate) fn disks_of(cluster: &TestCluster, node: usize) -> Vec<DiskId> {
    cluster.nodes()[node].running().unwrap().data().unwrap().stores().keys().copied().collect()
}

/// One disk is replaced while its node serves it, into another directory; a second one is lost, and replaced where it was.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_disks_are_replaced_while_their_node_runs_and_nothing_is_lost() {
    let mut cluster = TestCluster::demo_with(without_yielding).await.unwrap();
    let mut ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let disks = disks_of(&cluster, node);
    let dir_of = |cluster: &TestCluster, disk| {
        let running = cluster.nodes()[node].running().unwrap();
        running.data().unwrap().store(disk).unwrap().dir().to_owned()
    };
    let old_dir = dir_of(&cluster, disks[0]);
    let new_dir = old_dir.with_file_name("replacement");
    let directory = new_dir.to_str().unwrap();
    until_disks_may_come(&cluster).await;

    let missing = foresee(&member(&cluster), disks[0], directory).await.unwrap_err().to_string();
    assert!(missing.contains("does not exist: mount the disk"), "{missing}");
    cluster.nodes()[node].disk().create_dir_all(&new_dir).unwrap();
    let itself = foresee(&member(&cluster), disks[0], old_dir.to_str().unwrap()).await;
    assert!(itself.unwrap_err().to_string().contains("mount the new disk in another directory"));
    let planned = foresee(&member(&cluster), disks[0], directory).await.unwrap();
    assert!(planned.new.is_none() && planned.change.refusals.is_empty(), "{planned:?}");
    assert_eq!(disks_of(&cluster, node), disks, "nothing was changed");

    let load = load(&cluster);
    let replaced = replace(&member(&cluster), disks[0], directory).await.unwrap();
    assert!(replaced.change.done && replaced.way_out == WayOut::Emptied, "{replaced:?}");
    let new = replaced.new.unwrap();
    let again = replace(&member(&cluster), disks[0], directory).await.unwrap();
    assert_eq!((again.new, again.change.done), (Some(new), true), "said again (C7)");
    let emptied = |map: &ClusterMap| is_empty(map, disks[0]) && !is_empty(map, new);
    settled(&cluster, emptied).await;
    ledger.join(written_meanwhile(load).await);
    all_in_place(&cluster).await;
    remove_drained(&cluster, &disks[..1]).await;
    let closed = async {
        while disks_of(&cluster, node).contains(&disks[0]) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), closed).await.expect("it can be pulled out");

    // the next start knows the new disk, and finds that another one is lost
    let place = dir_of(&cluster, disks[1]);
    let dirs = &cluster.nodes()[node].config().data.disks;
    let number = dirs.iter().position(|dir| *dir == place).unwrap();
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.wipe_disk(node, number).unwrap();
    cluster.start_all().await.unwrap();
    assert!(dir_of(&cluster, new) == new_dir && !disks_of(&cluster, node).contains(&disks[1]));
    let place = place.to_str().unwrap();
    let replaced = replace(&member(&cluster), disks[1], place).await.unwrap();
    assert!(replaced.change.done && replaced.way_out == WayOut::Lost, "{replaced:?}");
    let second = replaced.new.unwrap();
    let rebuilt = |map: &ClusterMap| is_empty(map, disks[1]) && !is_empty(map, second);
    settled(&cluster, rebuilt).await;
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// Which of its node's directories a disk is in.
fn place_of(cluster: &TestCluster, node: usize, disk: DiskId) -> usize {
    let node = &cluster.nodes()[node];
    let store = node.running().unwrap().data().unwrap().store(disk).unwrap();
    node.config().data.disks.iter().position(|dir| dir == store.dir()).unwrap()
}

/// Takes disks away for good, with all that is on them.
async fn wipe(cluster: &mut TestCluster, disks: &[DiskId]) {
    let node_of = |disk: &DiskId| {
        let mut nodes = 0..cluster.nodes().len();
        nodes.find(|node| disks_of(cluster, *node).contains(disk)).unwrap()
    };
    let place = |disk: &DiskId| (node_of(disk), place_of(cluster, node_of(disk), *disk));
    let places: Vec<(usize, usize)> = disks.iter().map(place).collect();
    cluster.power_off(CutStyle::DropAll).await.unwrap();
    for (node, number) in places {
        cluster.wipe_disk(node, number).unwrap();
    }
    cluster.start_all().await.unwrap();
}

/// What can be read stays, the rest is named, and the next disk that is lost is rebuilt by itself again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_cluster_heals_itself_again_when_more_was_lost_than_it_survives() {
    let mut cluster =
        TestCluster::demo_with(|config| config.meta.disk_dead_after_seconds = 8).await.unwrap();
    let mut ledger = fill(&cluster).await;
    let map = map_of(&cluster).await;
    let found = shards(&cluster);
    let wide = found.keys().map(|(pg, ..)| &map.groups[pg]).find(|group| group.profile.data > 1);
    let lost = wide.unwrap().homes[..3].to_vec();
    wipe(&mut cluster, &lost).await;
    let refused = change(&cluster, &lost, DiskStep::Lose).await;
    assert!(!refused.done && refused.refusals[0].contains("--accept"), "{refused:?}");
    assert!(change(&cluster, &lost, DiskStep::LoseAnyway).await.done);
    let are_left = |map: &ClusterMap| lost.iter().all(|disk| is_empty(map, *disk));
    settled(&cluster, are_left).await;
    assert!(change(&cluster, &lost, DiskStep::Remove).await.done);

    // where a node has not heard yet of the last of these moves, what it has is unknown
    let counted = async {
        loop {
            let report = member(&cluster).audit(Duration::ZERO).await.unwrap();
            if report.shards.unknown == 0 {
                return report;
            }
        }
    };
    let report = tokio::time::timeout(Duration::from_secs(60), counted).await.unwrap();
    assert!(!report.lost.is_empty(), "{report:?}");
    let client = client_of(&cluster);
    for object in &report.lost {
        ledger.delete(&client, 0, &object.key).await;
    }
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new(), "each loss was named");

    let whole = (0..cluster.nodes().len()).find(|node| disks_of(&cluster, *node).len() > 1);
    let next = disks_of(&cluster, whole.unwrap())[0];
    wipe(&mut cluster, &[next]).await;
    let map = settled(&cluster, |map| is_empty(map, next)).await;
    assert_eq!(map.disks[&next].state, DiskState::Dead);
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// Until all nodes have a release of which disks can come into nodes that run, a new one comes by the configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_disk_that_came_by_the_configuration_replaces_a_lost_one_while_nodes_are_of_before() {
    let cluster =
        TestCluster::demo_with(|config| config.meta.versions.known = OBJECT_VERSIONS).await;
    let mut cluster = cluster.unwrap();
    let ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let lost = disks_of(&cluster, node)[0];
    let number = place_of(&cluster, node, lost);
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    cluster.wipe_disk(node, number).unwrap();
    cluster.buy_disk(node).unwrap();
    cluster.start_all().await.unwrap();
    let bought = cluster.nodes()[node].config().data.disks.last().unwrap().clone();
    let replaced = replace(&member(&cluster), lost, bought.to_str().unwrap()).await.unwrap();
    assert!(replaced.change.done && replaced.way_out == WayOut::Lost, "{replaced:?}");
    let map = settled(&cluster, |map| is_empty(map, lost)).await;
    assert_eq!(map.disks[&lost].state, DiskState::Dead);
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// The answer that its node waited for was lost: it serves the disk, and the cluster has not heard of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c7_a_replacement_goes_on_from_a_disk_of_which_the_cluster_has_not_heard() {
    let cluster = TestCluster::demo().await.unwrap();
    let (node, _) = roles(&cluster);
    let old = disks_of(&cluster, node)[0];
    until_disks_may_come(&cluster).await;
    let place = cluster.nodes()[node].config().data.disks[0].with_file_name("untold");
    cluster.nodes()[node].disk().create_dir_all(&place).unwrap();
    let data = cluster.nodes()[node].running().unwrap().data().unwrap();
    let untold = data.add_disk(&place).await.unwrap().id;
    let replaced = replace(&member(&cluster), old, place.to_str().unwrap()).await.unwrap();
    assert!(replaced.change.done && replaced.way_out == WayOut::Emptied, "{replaced:?}");
    assert_eq!(replaced.new, Some(untold));
}

/// It takes its share of what there is, while moves yield to clients; it is there after a power cut, and is added once however
/// often that is said.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_is_added_while_its_node_runs_and_stays_through_a_restart() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let mut ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let old = disks_of(&cluster, node);
    let id = map_of(&cluster).await.disks[&old[0]].node;
    let place = cluster.nodes()[node].config().data.disks[0].with_file_name("further");
    let directory = place.to_str().unwrap();
    until_disks_may_come(&cluster).await;

    let missing = add(&member(&cluster), id, directory, false).await.unwrap_err().to_string();
    assert!(missing.contains("does not exist: mount the disk"), "{missing}");
    cluster.nodes()[node].disk().create_dir_all(&place).unwrap();
    let possible = add(&member(&cluster), id, directory, true).await.unwrap();
    assert!(matches!(possible, Addition::Possible(_)), "{possible:?}");
    assert_eq!(disks_of(&cluster, node), old, "nothing was changed");

    let load = load(&cluster);
    let added = add(&member(&cluster), id, directory, false).await.unwrap();
    let Addition::Added(new) = added else { panic!("{added:?}") };
    let again = add(&member(&cluster), id, directory, false).await.unwrap();
    assert_eq!(again, Addition::WasThere(new), "said again (C7)");
    settled(&cluster, |map| !is_empty(map, new)).await;
    ledger.join(written_meanwhile(load).await);
    all_in_place(&cluster).await;

    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    let away = add(&member(&cluster), id, directory, false).await.unwrap_err().to_string();
    assert!(away.contains("is unreachable, nothing was changed"), "{away}");
    cluster.start_all().await.unwrap();
    let served = disks_of(&cluster, node);
    assert!(served.contains(&new) && served.len() == old.len() + 1, "{served:?}");
    let again = add(&member(&cluster), id, directory, false).await.unwrap();
    assert_eq!(again, Addition::WasThere(new), "as the same disk");
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

/// All nodes know how, and the root has heard that.
async fn until_disks_may_come(cluster: &TestCluster) {
    until_applied_by(cluster, ADD_DISK_APPLY_VERSION).await;
}

async fn until_applied_by(cluster: &TestCluster, version: u32) {
    let raised = async {
        let client = running(cluster);
        while client.apply_versions().await.unwrap().root < version {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), raised).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_would_break_a_promise_is_not_drained() {
    let cluster = TestCluster::demo().await.unwrap();
    let zone = |node: usize| cluster.nodes()[node].config().zone.clone();
    let in_zone = (0..cluster.nodes().len()).filter(|&node| zone(node) == zone(0));
    let disks: Vec<DiskId> = in_zone.flat_map(|node| disks_of(&cluster, node)).collect();
    let before = map_of(&cluster).await;
    let refused = change(&cluster, &disks, DiskStep::Drain).await;
    assert!(!refused.done && !refused.refusals.is_empty(), "a whole zone: {refused:?}");
    let one = ChangeDisks { disks: vec![disks[0]], step: DiskStep::Drain, dry_run: true };
    let planned = member(&cluster).change_disks(&one).await.unwrap();
    assert!(!planned.done && planned.refusals.is_empty() && planned.slots > 0, "{planned:?}");
    let used = change(&cluster, &disks[..1], DiskStep::Remove).await;
    assert!(!used.done && used.refusals[0].contains("drain it first"), "{used:?}");
    assert_eq!(map_of(&cluster).await.disks, before.disks, "nothing was changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_drained_to_empty_under_load() {
    let mut cluster = TestCluster::demo_with(without_yielding).await.unwrap();
    let mut ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let disks = disks_of(&cluster, node);
    let before = map_of(&cluster).await;
    let is_first = |group: &PlacementGroup| group.epoch == Epoch(1);
    assert!(before.groups.values().all(is_first), "an ordinary cluster moves nothing by itself");
    let ideal: u64 = disks.iter().map(|&disk| data_bytes(&cluster, disk)).sum();
    let load = load(&cluster);
    let drained = change(&cluster, &disks, DiskStep::Drain).await;
    assert!(drained.done, "{drained:?}");
    let map = settled(&cluster, |map| disks.iter().all(|disk| is_empty(map, *disk))).await;
    ledger.join(written_meanwhile(load).await);
    let moved = moved_slots(&before, &map);
    let copied = member(&cluster).overview().await.unwrap().copied_bytes();
    println!(
        "slots that had to move: {}, that moved: {moved}; bytes on the node in the beginning: {ideal}, copied in all: {copied}",
        drained.slots
    );
    assert!(moved as u64 * 100 <= drained.slots * 105, "{moved} slots moved");
    all_in_place(&cluster).await;
    for &disk in &disks {
        assert_eq!(data_bytes(&cluster, disk), 0, "nothing is left behind");
    }
    remove_drained(&cluster, &disks).await;
    cluster.power_off_one(node, CutStyle::DropAll).await.unwrap();
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_is_killed_meanwhile_the_slots_arrive() {
    // The drain must last for several restarts.
    let mut cluster =
        TestCluster::demo_with(|config| config.data.move_bytes_per_second = 128 << 10)
            .await
            .unwrap();
    let ledger = fill(&cluster).await;
    let (node, _) = roles(&cluster);
    let disk =
        *cluster.nodes()[node].running().unwrap().data().unwrap().stores().keys().next().unwrap();
    let op = RootOp::SetDiskState { disk, state: DiskState::Draining };
    running(&cluster).root(op).await.unwrap();
    // each voter once, so that the one that leads the root is among them, and the nodes to which slots move
    for victim in (0..cluster.nodes().len()).filter(|&victim| victim != node) {
        let under_way = async {
            while moving(&map_of(&cluster).await).is_empty() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        // all may have moved already
        drop(tokio::time::timeout(Duration::from_secs(20), under_way).await);
        cluster.power_off_one(victim, CutStyle::Torn { seed: 7 }).await.unwrap();
        cluster.start_all().await.unwrap();
    }
    settled(&cluster, |map| is_empty(map, disk)).await;
    all_in_place(&cluster).await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

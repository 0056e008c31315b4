//! A backup of the metadata is of one moment of all ranges, and whole or refused; a cluster that has lost its metadata goes
//! on from it, and deletes nothing of what was written since (D2).

use super::moves::{disks_of, fill, is_empty, map_of, running, settled};
use crate::common::{BUCKET, Ledger, client_of, machine};
use ashlar::adoption::{Adoption, adopt};
use ashlar::audit::AuditReport;
use ashlar::backup::{restore_to, save, verify};
use ashlar::backup_stream::send;
use ashlar::bucket_usage::SetQuota;
use ashlar::config::NodeConfig;
use ashlar::identity::{Identity, NodeDir};
use ashlar::kept_map::newest;
use ashlar::operator::{Member, SplitRange};
use ashlar_catalog::{OrderedMap, RangeReader};
use ashlar_client::Failure;
use ashlar_host::{CutStyle, Disk, Host};
use ashlar_load::{Call, Client, Content, Payload};
use ashlar_meta::{load_backup, read_backup};
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{
    BucketName, ClusterMap, DiskState, Epoch, KeyPoint, RangeAnswer, RangeQuery, Role, RootOp,
    RootRefusal, Span,
};
use ashlar_wire::Security;
use http::{Method, StatusCode};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// They lie in different ranges, most of them: bucket ids are random.
const BUCKETS: usize = 8;
const CHAINS: usize = 4;
const BACKUPS: usize = 12;
/// The replicas come back, and garbage goes, within a minute; two cores for all.
const DONE_WITHIN: Duration = Duration::from_secs(150);

async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(tokio::time::timeout(DONE_WITHIN, waiting).await.is_ok(), "never: {what}");
}

fn member(cluster: &TestCluster) -> Member {
    let address = cluster.nodes()[0].config().address();
    Member::at(&Host::real(), &address, &Security::Plain)
}

fn bucket(number: usize) -> String {
    format!("chain-{}", number % BUCKETS)
}

/// Writes one object after the other, each in another bucket than the one before, and after its answer.
async fn write_chain(client: Client, chain: usize, stop: Arc<AtomicBool>) -> usize {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return number;
        }
        let (bucket, key) = (bucket(number), format!("{chain}/{number}"));
        let call = Call::new(Method::PUT, &bucket, &key)
            .payload(Payload::Bytes(vec![7; 10].into()))
            .through(number);
        client.expect(call).await.unwrap();
    }
    unreachable!("numbers do not end")
}

/// How many objects of each chain a backup has. It has none whose forerunner it lacks.
fn chains_in(disk: &dyn Disk, dir: &Path, buckets: &[KeyPoint]) -> Vec<usize> {
    let (saved, rows) = (read_backup(disk, dir).unwrap(), load_backup(disk, dir).unwrap());
    let view = rows.view();
    let has = |chain: usize, number: usize| {
        let key = format!("{chain}/{number}");
        let at = KeyPoint::new(buckets[number % BUCKETS].bucket, key.into_bytes());
        let range = saved.ranges.iter().skip(1).find(|one| one.range.interval.contains(&at));
        let range = RangeReader::open(&*view, range.unwrap().range.id).unwrap().unwrap();
        let query = RangeQuery::Object { at, bucket_epoch: Epoch(1), span: Span::Nothing };
        matches!(range.query(&query).unwrap(), RangeAnswer::Object { .. })
    };
    let count = |chain: usize| {
        let count = (0..).find(|&number| !has(chain, number)).unwrap();
        let later = (count..count + 4 * BUCKETS).find(|&number| has(chain, number));
        assert_eq!(later, None, "chain {chain}: {count} is not there, and was written before");
        count
    };
    (0..CHAINS).map(count).collect()
}

/// Backups under load: each of them is of one moment.
async fn save_under_load(cluster: &TestCluster) {
    let client = client_of(cluster);
    let mut buckets = Vec::new();
    for number in 0..BUCKETS {
        client.create_bucket(&bucket(number)).await.unwrap();
        let name = BucketName::parse(&bucket(number)).unwrap();
        let known = cluster.nodes()[0].running().unwrap().client().bucket(&name).await.unwrap();
        buckets.push(KeyPoint::new(known.unwrap().row.bucket, []));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let chains =
        (0..CHAINS).map(|chain| tokio::spawn(write_chain(client_of(cluster), chain, stop.clone())));
    let chains: Vec<_> = chains.collect();
    let (host, mut before) = (machine(&cluster.nodes()[0]), vec![0; CHAINS]);
    for number in 0..BACKUPS {
        let dir = PathBuf::from(format!("/backups/{number}"));
        save(&host, &member(cluster), &dir).await.unwrap();
        let now = chains_in(&*host.disk, &dir, &buckets);
        assert!(now.iter().zip(&before).all(|(now, before)| now >= before), "{now:?} {before:?}");
        before = now;
    }
    stop.store(true, Ordering::Relaxed);
    for (chain, saved) in chains.into_iter().zip(before) {
        assert!(chain.await.unwrap() >= saved);
        assert!(saved > 0, "it was saved while it was written");
    }
}

async fn is_held_by_three(cluster: &TestCluster) -> bool {
    let ranges = member(cluster).replicas().await.map(|now| now.ranges).unwrap_or_default();
    !ranges.is_empty() && ranges.iter().all(|one| one.range.voters.len() == 3)
}

async fn audit(cluster: &TestCluster) -> AuditReport {
    cluster.nodes()[0].running().unwrap().auditor().pass().await.unwrap()
}

/// What is not whole is refused, with a sentence that says why.
async fn refuse_what_is_damaged(host: &Host, dir: &Path, node: &TestNode) {
    let told = async |dir: &Path| format!("{:#}", verify(host, dir).await.unwrap_err());
    let copy = Path::new("/damaged");
    let names = host.disk.list(dir).unwrap();
    for damaged in &names {
        host.disk.create_dir_all(copy).unwrap();
        for path in &names {
            let bytes = host.disk.read(path).unwrap();
            host.disk.replace(&copy.join(path.file_name().unwrap()), &bytes).unwrap();
        }
        let path = copy.join(damaged.file_name().unwrap());
        let middle = host.disk.read(&path).unwrap().len() / 2;
        node.disk().flip(&path, u64::try_from(middle).unwrap()).unwrap();
        let why = told(copy).await;
        assert!(why.contains("damaged") || why.contains("is not"), "{why}");
        host.disk.remove_file(&path).unwrap();
        let why = told(copy).await;
        assert!(why.contains("was not finished") || why.contains("could not be read"), "{why}");
        host.disk.remove_dir_all(copy).unwrap();
    }
}

const LIMITED: &str = "limited";
const QUOTA: usize = 1_000;

/// What a PUT of so many bytes is answered.
async fn put_limited(client: &Client, key: &str, len: usize) -> StatusCode {
    let body = Payload::Bytes(vec![7; len].into());
    client.send(Call::new(Method::PUT, LIMITED, key).payload(body)).await.unwrap().status
}

/// A bucket with a quota, of which something is used.
async fn limit_a_bucket(cluster: &TestCluster, client: &Client) {
    client.create_bucket(LIMITED).await.unwrap();
    let quota = || SetQuota {
        bucket: BucketName::parse(LIMITED).unwrap(),
        limit: Some(u64::try_from(QUOTA).unwrap()),
    };
    let set = async || member(cluster).set_quota(&quota()).await.is_ok();
    until("all nodes know quotas", set).await;
    assert_eq!(put_limited(client, "before", 300).await, StatusCode::OK);
}

/// The quota is used to its last byte, and no further (D7).
async fn is_still_limited(cluster: &TestCluster, client: &Client) {
    assert_eq!(put_limited(client, "too much", QUOTA - 299).await, StatusCode::FORBIDDEN);
    assert_eq!(put_limited(client, "all", QUOTA - 300).await, StatusCode::OK);
    assert_eq!(put_limited(client, "one", 1).await, StatusCode::FORBIDDEN);
    let all = member(cluster).buckets().await.unwrap().buckets;
    let limited = all.iter().find(|usage| usage.name.as_str() == LIMITED).unwrap();
    let bytes = usize::try_from(limited.held.bytes).unwrap();
    assert_eq!((bytes, limited.held.slice), (QUOTA, limited.limit));
}

/// While a merge is under way nobody has some keys: such a moment is void, and another one is taken.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_meets_a_merge_has_every_key_once() {
    let cluster = TestCluster::demo().await.unwrap();
    client_of(&cluster).create_bucket(BUCKET).await.unwrap();
    let bucket = BucketName::parse(BUCKET).unwrap();
    let split = SplitRange::Before { bucket, key: "m".to_owned() };
    let child = member(&cluster).split_range(&split).await.unwrap();
    let host = machine(&cluster.nodes()[0]);
    let save_to = async |dir: &str| {
        save(&host, &member(&cluster), Path::new(dir)).await.unwrap();
        let saved = read_backup(&*host.disk, Path::new(dir)).unwrap().ranges;
        let mut next = Some(KeyPoint::least());
        for one in &saved[1..] {
            assert_eq!(Some(&one.range.interval.start), next.as_ref(), "{saved:#?}");
            next.clone_from(&one.range.interval.end);
        }
        assert_eq!(next, None);
        saved.iter().any(|one| one.range.id == child)
    };
    let merge = async || member(&cluster).merge_range(child).await.is_ok();
    // the split has to be told, and all nodes to know merges, before it begins
    tokio::join!(until("the range ends", merge), save_to("/while it splits or ends"));
    assert!(!save_to("/while its keys are given away").await, "it has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d2_a_cluster_that_lost_its_metadata_goes_on_from_a_backup_of_one_moment() {
    let mut cluster = TestCluster::demo().await.unwrap();
    save_under_load(&cluster).await;

    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for (key, len) in [("inline", 100), ("small", 40 << 10), ("wide", 300 << 10)] {
        ledger.put(&client, 0, key, Content::of_key(key, 0, len)).await;
    }
    let parts = Content::of_key("parts", 0, 6 << 20);
    ledger.multipart(&client, "parts", parts, &[5 << 20]).await;
    ledger.put(&client, 0, "doomed", Content::of_key("doomed", 0, 200 << 10)).await;
    limit_a_bucket(&cluster, &client).await;
    let (host, dir) = (machine(&cluster.nodes()[0]), Path::new("/backup"));
    let saved = save(&host, &member(&cluster), dir).await.unwrap();
    assert_eq!(verify(&host, dir).await.unwrap(), saved);
    let again = save(&host, &member(&cluster), dir).await.unwrap_err().to_string();
    assert!(again.contains("is not empty"), "{again}");
    refuse_what_is_damaged(&host, dir, &cluster.nodes()[0]).await;

    // the time that the backup lacks
    let mut later = Ledger::default();
    later.put(&client, 0, "later", Content::of_key("later", 0, 300 << 10)).await;
    ledger.delete(&client, 0, "doomed").await;
    until("what was deleted is gone", async || audit(&cluster).await.garbage == 0).await;
    drop(client);
    let refused = restore_to(&host, dir, cluster.nodes()[0].config(), None).await.unwrap_err();
    assert!(format!("{refused:#}").contains("in use by another process"), "{refused:#}");
    cluster.power_off(CutStyle::DropAll).await.unwrap();

    let host = machine(&cluster.nodes()[0]);
    let refused = restore_to(&host, dir, cluster.nodes()[0].config(), None).await.unwrap_err();
    assert!(format!("{refused:#}").contains("holds metadata"), "{refused:#}");
    for node in cluster.nodes().iter().filter(|node| node.has(Role::Meta)) {
        machine(node).disk.remove_dir_all(&node.config().meta_dir()).unwrap();
    }
    let unable = NodeConfig { roles: vec![Role::Data], ..cluster.nodes()[0].config().clone() };
    let refused = restore_to(&host, dir, &unable, None).await.unwrap_err().to_string();
    assert!(refused.contains("the role meta"), "{refused}");
    restore_to(&host, dir, cluster.nodes()[0].config(), None).await.unwrap();
    cluster.start_all().await.unwrap();

    let client = client_of(&cluster);
    // it was in the backup, and its bytes were deleted since: that is said, and not more
    let lost = audit(&cluster).await;
    let lost_keys: Vec<&str> = lost.lost.iter().map(|object| object.key.as_str()).collect();
    assert_eq!(lost_keys, ["doomed"]);
    ledger.delete(&client, 0, "doomed").await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    for (key, len) in [("new", 300 << 10), ("inline", 200)] {
        ledger.put(&client, 1, key, Content::of_key(key, 1, len)).await;
    }
    client.create_bucket("created-again").await.unwrap();
    is_still_limited(&cluster, &client).await;

    // what was written since is named by nothing, and stays until an operator lets it go
    assert_eq!((lost.orphans, lost.unnamed), (0, 1), "{lost:?}");
    member(&cluster).end_sparing().await.unwrap();
    assert_eq!(audit(&cluster).await.orphans, 1);
    until("all ranges have three voters again", async || is_held_by_three(&cluster).await).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

/// Whether the first node has a copy of the map as it is now.
async fn is_map_kept(cluster: &TestCluster) -> bool {
    let (node, now) = (&cluster.nodes()[0], map_of(cluster).await);
    let kept = newest(&machine(node), node.config(), now.cluster).await;
    kept.is_some_and(|kept| kept.epoch == now.epoch)
}

/// A cluster of one loses its metadata, and goes on from a backup.
async fn begin_again(cluster: &mut TestCluster, dir: &Path) {
    until("the map is kept", async || is_map_kept(cluster).await).await;
    cluster.power_off(CutStyle::DropAll).await.unwrap();
    let (host, config) = (machine(&cluster.nodes()[0]), cluster.nodes()[0].config());
    host.disk.remove_dir_all(&config.meta_dir()).unwrap();
    let restored = restore_to(&host, dir, config, None).await.unwrap();
    assert!(restored.newer.is_some(), "{restored:?}");
    cluster.start_all().await.unwrap();
}

/// All shards have moved since the backup to disks that it does not know, and none is left where they were.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_a_cluster_that_goes_on_from_a_backup_finds_what_has_moved_since() {
    let mut cluster = TestCluster::single(3).await.unwrap();
    let mut ledger = fill(&cluster).await;
    let (host, dir) = (machine(&cluster.nodes()[0]), Path::new(BACKUP));
    save(&host, &member(&cluster), dir).await.unwrap();
    let old = disks_of(&cluster, 0);
    cluster.power_off(CutStyle::DropAll).await.unwrap();
    old.iter().for_each(|_| cluster.buy_disk(0).unwrap());
    cluster.start_all().await.unwrap();
    for &disk in &old {
        let drain = RootOp::SetDiskState { disk, state: DiskState::Draining };
        running(&cluster).root(drain).await.unwrap();
    }
    settled(&cluster, |map| old.iter().all(|disk| is_empty(map, *disk))).await;
    let have_none = async || {
        let stores = cluster.nodes()[0].running().unwrap().data().unwrap().stores();
        old.iter().all(|disk| stores[disk].usage().shards == 0)
    };
    until("the old disks have nothing any more", have_none).await;

    begin_again(&mut cluster, dir).await;
    let client = client_of(&cluster);
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    // the same backup once more: what was written in between is nobody's, and in nobody's way (D8)
    let put_ten = async |ledger: &mut Ledger, client: &Client| {
        for number in 0..10 {
            let key = format!("again/{number}");
            ledger.put(client, 0, &key, Content::of_key(&key, 1, 300 << 10)).await;
        }
    };
    put_ten(&mut Ledger::default(), &client).await;
    drop(client);
    begin_again(&mut cluster, dir).await;
    let client = client_of(&cluster);
    put_ten(&mut ledger, &client).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    assert_eq!(ClusterMap::restorations_at(map_of(&cluster).await.epoch), 2);
}

/// Whoever has the stream needs nothing of ours to have the files again; half of it is no backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_goes_as_one_stream_and_comes_back_by_tar_whole_or_not_at_all() {
    let cluster = TestCluster::single(1).await.unwrap();
    let (host, dir) = (machine(&cluster.nodes()[0]), &cluster.nodes()[0].config().dir);
    let sent = send(&host, &member(&cluster), dir, Vec::new()).await.unwrap();
    assert!(!host.disk.exists(&dir.join("streaming")), "it has made room again");
    let (real, place) = (Host::real(), tempfile::tempdir().unwrap());
    let unpacked = async |name: &str, archive: &[u8]| {
        let to = place.path().join(name);
        real.disk.create_dir_all(&to).unwrap();
        let file = place.path().join("archive.tar");
        real.disk.replace(&file, archive).unwrap();
        // what it thinks of half an archive is its own affair
        Command::new("tar").arg("-xf").arg(&file).arg("-C").arg(&to).output().unwrap();
        verify(&real, &to).await
    };
    assert!(unpacked("whole", &sent).await.unwrap().ranges.len() > 1);
    let refused = unpacked("half", &sent[..sent.len() / 2]).await.unwrap_err().to_string();
    assert!(refused.contains("was not finished"), "{refused}");
}

/// It holds small objects whole.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_may_be_read_by_nobody_but_its_owner() {
    let cluster = TestCluster::single(1).await.unwrap();
    let place = tempfile::tempdir().unwrap();
    let (real, dir) = (Host::real(), place.path().join("backup"));
    save(&real, &member(&cluster), &dir).await.unwrap();
    for path in real.disk.list(&dir).unwrap() {
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{}", path.display());
    }
}

/// L1: four files are taken at a time, and the others filled the connection on which they came. Each range has some megabytes here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_backup_ends_also_where_a_node_leads_many_large_ranges() {
    const WRITERS: usize = 8;
    const OBJECTS: usize = 6_000;
    const OBJECT_BYTES: usize = 8_000;
    let cluster = TestCluster::single_with(1, |config| config.meta.range_bytes_max = 5_000_000);
    let cluster = cluster.await.unwrap();
    client_of(&cluster).create_bucket(BUCKET).await.unwrap();
    let write = |writer: usize| {
        let client = client_of(&cluster);
        async move {
            for number in (writer..OBJECTS).step_by(WRITERS) {
                let key = format!("{number:04}");
                let payload = Payload::Bytes(vec![7; OBJECT_BYTES].into());
                client.expect(Call::new(Method::PUT, BUCKET, &key).payload(payload)).await.unwrap();
            }
        }
    };
    futures::future::join_all((0..WRITERS).map(write)).await;
    let are_many = async || {
        let now = member(&cluster).replicas().await;
        // the root, and those of the first minute
        now.is_ok_and(|now| now.ranges.len() >= 1 + 8 + 8)
    };
    until("the bucket lies in many ranges", are_many).await;

    let (host, dir) = (machine(&cluster.nodes()[0]), Path::new(BACKUP));
    let saved = tokio::time::timeout(DONE_WITHIN, save(&host, &member(&cluster), dir)).await;
    let bytes = usize::try_from(saved.expect("it ends").unwrap().bytes()).unwrap();
    assert!(bytes > OBJECTS * OBJECT_BYTES, "{bytes}");
}

const BACKUP: &str = "/backup";

fn place_of(node: &TestNode) -> Adoption {
    Adoption {
        backup: BACKUP.into(),
        node: node.config().name(),
        keys: "/keys".into(),
        new_keys: false,
        seed: None,
    }
}

/// Of the machine of a node nothing is left but its data disks, which another one has now, with copies of some files. Gives
/// who the node was.
async fn replace_machine(node: &TestNode, copies: &[(PathBuf, Vec<u8>)]) -> Identity {
    let (host, config) = (machine(node), node.config());
    let was = NodeDir::open(&host, &config.dir).unwrap().identity().unwrap().unwrap();
    host.disk.remove_dir_all(&config.dir).unwrap();
    for (path, bytes) in copies {
        host.disk.create_dir_all(path.parent().unwrap()).unwrap();
        host.disk.replace(path, bytes).unwrap();
    }
    let adopted = adopt(&host, config, &place_of(node)).await.unwrap();
    assert_eq!(adopted.identity.node(), was.node());
    assert_eq!((adopted.disks.len(), adopted.missing.len()), (config.data.disks.len(), 0));
    assert!(adopted.disks.values().all(Option::is_some), "{adopted:?}");
    // said again, when the clock has been set back by a second
    let mut ahead = adopted.identity;
    ahead.incarnation += 1 << 30;
    NodeDir::open(&host, &config.dir).unwrap().set_identity(&ahead).unwrap();
    let again = adopt(&host, config, &place_of(node)).await.unwrap();
    assert!(again.identity.incarnation >= ahead.incarnation, "{again:?}");
    was
}

/// Who those nodes were is lost with their metadata. If one of them still runs somewhere, it is an old image.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_new_machines_take_the_places_of_nodes_of_which_only_the_disks_are_left() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for (key, len) in [("inline", 100), ("wide", 300 << 10)] {
        ledger.put(&client, 0, key, Content::of_key(key, 0, len)).await;
    }
    drop(client);
    let (host, dir) = (machine(&cluster.nodes()[0]), Path::new(BACKUP));
    save(&host, &member(&cluster), dir).await.unwrap();
    let first = &cluster.nodes()[0];
    let copy = |from: &Path, to: &str| (PathBuf::from(to), host.disk.read(from).unwrap());
    let copies = [
        copy(&dir.join("manifest.json"), "/backup/manifest.json"),
        copy(&dir.join("range-0.snapshot"), "/backup/range-0.snapshot"),
        copy(&first.config().dir.join("root.json"), "/keys/root.json"),
    ];
    let elsewhere = NodeConfig { dir: "/elsewhere".into(), ..first.config().clone() };
    let refused = adopt(&host, &elsewhere, &place_of(first)).await.unwrap_err();
    assert!(format!("{refused:#}").contains("is still running at"), "{refused:#}");

    cluster.power_off(CutStyle::DropAll).await.unwrap();
    let mut lost = Vec::new();
    for node in cluster.nodes().iter().filter(|node| node.has(Role::Meta)) {
        lost.push(replace_machine(node, &copies).await);
    }
    let (host, first) = (machine(&cluster.nodes()[0]), &cluster.nodes()[0]);
    let other = Adoption { node: "node-6".to_owned(), ..place_of(first) };
    let refused = adopt(&host, &elsewhere, &other).await.unwrap_err();
    assert!(format!("{refused:#}").contains("not to node-6"), "{refused:#}");
    restore_to(&host, dir, first.config(), None).await.unwrap();
    cluster.start_all().await.unwrap();
    let client = client_of(&cluster);
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    ledger.put(&client, 1, "new", Content::of_key("new", 0, 300 << 10)).await;
    for was in lost {
        let (node, incarnation) = (was.node(), was.incarnation + 1);
        let boot = RootOp::Boot { node, incarnation, address: "old:1".into(), disks: Vec::new() };
        let refused = cluster.nodes()[0].running().unwrap().client().root(boot).await;
        let is_old = matches!(refused, Err(Failure::Root(RootRefusal::StaleIncarnation { .. })));
        assert!(is_old, "{refused:?}");
    }

    // one machine alone, while the others go on
    until("all ranges have three voters", async || is_held_by_three(&cluster).await).await;
    let third = cluster.nodes().iter().rposition(|node| node.has(Role::Meta)).unwrap();
    cluster.power_off_one(third, CutStyle::DropAll).await.unwrap();
    replace_machine(&cluster.nodes()[third], &copies).await;
    cluster.start_all().await.unwrap();
    let all = member(&cluster).replicas().await.unwrap().ranges.len();
    let holds_all = async || {
        let meta = cluster.nodes()[third].running().unwrap().meta().unwrap();
        meta.damaged().is_empty() && meta.status().len() == all
    };
    until("it holds all ranges again", holds_all).await;
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
}

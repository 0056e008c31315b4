//! The metadata archive, as the offline reader finds it on each machine.

use crate::cluster::{Cluster, GATEWAY, Machine, put, sleep_ms, until};
use crate::proxy::Proxy;
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, slots_on};
use ashlar_host::{CutStyle, Disk, Fault, Operation, Trouble};
use ashlar_meta::archive::{ArchivedRange, Found, read};
use ashlar_server::backup::{restore_to, save};
use ashlar_server::operator::Member;
use ashlar_types::*;
use ashlar_wire::Security;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use tonic::Code;

const RANGE: RangeId = RangeId(1);
const JOURNAL: &str = "/disk/disk/archive/journal";

struct Fixture {
    cluster: Cluster,
    bucket: BucketId,
}

impl Fixture {
    async fn new(proxy: Option<&Arc<Proxy>>) -> Self {
        let cluster = Cluster::start(1, proxy).await;
        let bucket = cluster.create_bucket("bucket").await;
        sleep_ms(5000).await;
        Self { cluster, bucket }
    }

    fn machines(&self) -> &[Machine] {
        &self.cluster.machines[..GATEWAY]
    }

    async fn restart(&mut self, node: usize) {
        self.cluster.machines[node].kill().await;
        self.cluster.machines[node].boot().await;
        self.cluster.machines[node].node().ready().await.unwrap();
    }

    /// Makes the replicas take snapshots and purge their logs early.
    async fn with_short_logs(mut self) -> Self {
        for node in 0..GATEWAY {
            self.cluster.machines[node].config.meta.snapshot_log_bytes = 32 << 10;
            self.restart(node).await;
        }
        self
    }

    async fn put(&self, key: &str, length: usize) -> Content {
        let client = self.cluster.client();
        let mut writer = client.writer(self.bucket, Some(length as u64)).await.unwrap();
        writer.write(vec![7; length].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        put(client, &KeyPoint::new(self.bucket, key), content.clone(), Some(ticket)).await.unwrap();
        content
    }

    /// Writes 600 kB of log that leaves little state. Each burst is shorter than the log that replicas keep, so that a new leader
    /// can continue without a base.
    async fn churn(&self) {
        for burst in 0..3 {
            let key = format!("burst-{burst}");
            for _ in 0..50 {
                self.put("churn", 4000).await;
            }
            self.put(&key, 1).await;
            within(8, "the burst is archived", || self.copies_with(&key) == 3).await;
        }
    }

    async fn range_from(&self, key: &str) -> Option<RangeId> {
        let ranges = self.cluster.client().ranges_now().await.unwrap();
        ranges
            .iter()
            .find(|range| range.interval.start == KeyPoint::new(self.bucket, key))
            .map(|range| range.id)
    }

    async fn begin_split(&self, key: &str) -> RangeId {
        let mut child = None;
        until("the split starts", async || {
            child = self.cluster.client().begin_split(&KeyPoint::new(self.bucket, key)).await.ok();
            child.is_some()
        })
        .await;
        child.unwrap()
    }

    /// Fails writes to a path on every machine.
    fn block(&self, path: &str, kind: ErrorKind) {
        let fault = Fault::always(Operation::Write, Trouble::Error(kind)).on(path);
        self.machines()
            .iter()
            .for_each(|machine| machine.hardware.faulty().unwrap().add(fault.clone()));
    }

    fn stall(&self, range: RangeId) {
        self.block(&format!("archive/{range}-"), ErrorKind::Other);
    }

    fn heal(&self) {
        self.machines().iter().for_each(|machine| machine.hardware.faulty().unwrap().heal());
    }

    async fn cut_power(&self) {
        for machine in self.machines() {
            machine.hardware.cut_power(machine.life(), CutStyle::DropAll).await;
        }
    }

    fn machines_with(&self, path: &str) -> usize {
        self.machines().iter().filter(|it| it.hardware.disk().exists(Path::new(path))).count()
    }

    /// The number of machines whose archive contains a name.
    fn copies_with(&self, name: &str) -> usize {
        let has = |machine: &&Machine| {
            let mut parts =
                found(machine).ranges.into_iter().flat_map(|range| contents(machine, &range));
            parts.any(|part| String::from_utf8_lossy(&part).contains(name))
        };
        self.machines().iter().filter(has).count()
    }

    fn copies_of(&self, range: RangeId) -> Vec<ArchivedRange> {
        self.machines()
            .iter()
            .flat_map(|machine| found(machine).ranges)
            .filter(|copy| copy.stream.range == range)
            .collect()
    }

    fn shards_of(&self, content: &Content) -> usize {
        let stores: Vec<_> =
            self.cluster.nodes().filter_map(|node| Some(node.data()?.stores())).collect();
        let shards = stores
            .iter()
            .flat_map(|stores| stores.values())
            .flat_map(|store| store.list(None, 1000));
        shards.filter(|shard| shard.key.extent == content.extents[0].id).count()
    }

    fn remarks(&self) -> String {
        self.cluster
            .nodes()
            .flat_map(|node| node.remarks())
            .filter(|remark| remark.starts_with("metadata archive"))
            .collect()
    }
}

fn found(machine: &Machine) -> Found {
    read(machine.hardware.disk(), &machine.config.data.disks)
}

fn contents(machine: &Machine, range: &ArchivedRange) -> Vec<Vec<u8>> {
    let disk: &(dyn Disk + 'static) = machine.hardware.disk();
    let entries = range.entries(disk).map(|entry| entry.unwrap().payload.to_vec());
    entries.chain([disk.read(&range.base).unwrap()]).collect()
}

/// Checks once a second, because reading the archives is slow.
async fn within(seconds: u32, what: &str, is_so: impl Fn() -> bool) {
    for _ in 0..seconds {
        sleep_ms(1000).await;
        if is_so() {
            return;
        }
    }
    panic!("not within {seconds} s: {what}");
}

#[tokio::test(start_paused = true)]
async fn commits_are_durable_within_five_seconds_and_new_leaders_continue_the_log() {
    let mut test = Fixture::new(None).await;
    let bases = |test: &Fixture| {
        test.copies_of(RANGE).iter().map(|copy| copy.base_index).collect::<Vec<_>>()
    };
    let first = bases(&test);
    for node in 0..GATEWAY {
        test.put(&format!("before-kill-{node}"), 1).await;
        test.restart(node).await;
        within(8, "it is archived", || test.copies_with(&format!("before-kill-{node}")) == 3).await;
    }
    test.put("before-power-loss", 1).await;
    sleep_ms(5000).await;
    assert_eq!((bases(&test), test.remarks()), (first, String::new()));
    test.cut_power().await;
    assert_eq!(test.copies_with("before-power-loss"), 3);
}

/// Returns the synced appends and root calls of 12 s with writes, and the requests to disks of 30 s without.
async fn cost_with(ranges: u64) -> [u64; 3] {
    let proxy = Arc::<Proxy>::default();
    let cluster = Cluster::start(ranges, Some(&proxy)).await;
    let mut buckets = Vec::new();
    for number in 0..60 {
        buckets.push(cluster.create_bucket(&format!("bucket-{number}")).await);
    }
    sleep_ms(25_000).await;
    let disks = || cluster.machines[..GATEWAY].iter().map(|it| it.hardware.faulty().unwrap());
    // This fault only counts the syncs. The root is range 0.
    let paths = (1..=9).map(|digit| format!("archive/range-{digit}"));
    for path in paths.chain([".journal".to_owned()]) {
        let counter = Fault::always(Operation::Sync, Trouble::Misdirected(0)).on(&path);
        disks().for_each(|disk| disk.add(counter.clone()));
    }
    let calls = |method: &str| proxy.total(method) as u64;
    let flushes_before = calls("MetadataArchive/Flush");
    for wave in 0..6 {
        let keys: Vec<_> =
            buckets.iter().map(|id| KeyPoint::new(*id, format!("wave-{wave}"))).collect();
        let puts = keys.iter().map(|key| put(cluster.client(), key, Content::default(), None));
        futures::future::try_join_all(puts).await.unwrap();
        sleep_ms(2000).await;
    }
    sleep_ms(3000).await;
    let appends: u64 = disks().map(|disk| disk.struck()).sum();
    let root_calls = calls("MetadataArchive/Flush") - flushes_before;

    let machine = &cluster.machines[0];
    let mut written = found(machine).ranges;
    written.retain(|range| {
        String::from_utf8_lossy(&contents(machine, range).concat()).contains("wave-5")
    });
    assert!(written.len() as u64 > ranges / 2, "only {} ranges were written", written.len());

    let requests = || calls("MetadataArchive/Store") + calls("MetadataArchiveBatches/StoreBatch");
    let requests_before = requests();
    sleep_ms(30_000).await;
    [appends, root_calls, requests() - requests_before]
}

#[tokio::test(start_paused = true)]
async fn g1_appends_root_calls_and_probes_do_not_grow_with_the_ranges() {
    // Each of three leaders starts a round at most every 2 s, and probes two other nodes every 10 s, as the root does.
    const ROUNDS: u64 = 8;
    const PROBES: u64 = 5;
    for ranges in [3, 30] {
        let [appends, root_calls, probes] = Box::pin(cost_with(ranges)).await;
        assert!((1..=3 * 3 * ROUNDS).contains(&appends), "{appends} appends, {ranges} ranges");
        assert!(root_calls <= 3 * ROUNDS, "{root_calls} root calls, {ranges} ranges");
        assert!((1..=4 * 2 * PROBES).contains(&probes), "{probes} probes, {ranges} ranges");
    }
}

#[tokio::test(start_paused = true)]
async fn the_journal_starts_after_an_upgrade_and_continues_the_same_copies() {
    let cluster = Cluster::start_configured(1, None, |config| {
        if config.name.as_deref() == Some("node-1") {
            config.meta.versions.known = DELIVERY_VERSIONS;
        }
    })
    .await;
    let bucket = cluster.create_bucket("bucket").await;
    let mut test = Fixture { cluster, bucket };
    let bases = |test: &Fixture| {
        test.copies_of(RANGE).iter().map(|copy| copy.base_index).collect::<Vec<_>>()
    };
    sleep_ms(15_000).await;
    test.put("before-upgrade", 1).await;
    within(5, "it is archived", || test.copies_with("before-upgrade") == 3).await;
    assert_eq!(test.machines_with(JOURNAL), 0, "the old release could not read a journal");
    let first = bases(&test);

    test.cluster.machines[0].config.meta.versions.known = KNOWN_VERSIONS;
    test.restart(0).await;
    within(30, "the journals are used", || test.machines_with(JOURNAL) == 3).await;
    test.put("after-upgrade", 1).await;
    sleep_ms(5000).await;
    test.cut_power().await;
    assert_eq!(["before-upgrade", "after-upgrade"].map(|name| test.copies_with(name)), [3, 3]);
    assert_eq!(bases(&test), first);
}

#[tokio::test(start_paused = true)]
async fn an_idle_range_neither_keeps_a_journal_file_nor_loses_entries_with_it() {
    let test = Fixture::new(None).await;
    test.begin_split("m").await;
    until("the split ends", async || test.range_from("m").await.is_some()).await;
    sleep_ms(10_000).await;
    test.put("right-object", 1).await;
    within(5, "it is archived", || test.copies_with("right-object") == 3).await;
    let first = format!("{JOURNAL}/0.journal");
    assert_eq!(test.machines_with(&first), 3);
    test.churn().await;
    within(10, "the file is removed", || test.machines_with(&first) == 0).await;
    for machine in test.machines() {
        machine.hardware.disk().sync_dir(Path::new(JOURNAL)).unwrap();
    }
    test.cut_power().await;
    assert_eq!(["right-object", "burst-2"].map(|name| test.copies_with(name)), [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_bypasses_the_journal() {
    let test = Fixture::new(None).await;
    sleep_ms(10_000).await;
    test.put("first-object", 1).await;
    within(5, "the journals are used", || test.machines_with(JOURNAL) == 3).await;
    sleep_ms(5000).await;
    let disk = test.machines()[0].hardware.faulty().unwrap();
    // This fault only counts the syncs.
    disk.add(Fault::always(Operation::Sync, Trouble::Misdirected(0)).on(".journal"));
    test.put("urgent-object", 1).await;
    let key = KeyPoint::new(test.bucket, "urgent-object");
    test.cluster.client().await_archive(Some(key)).await.unwrap();
    assert_eq!(disk.struck(), 0);
    test.cut_power().await;
    assert_eq!(test.copies_with("urgent-object"), 3);
}

#[tokio::test(start_paused = true)]
async fn a_failing_journal_does_not_stop_the_archive() {
    let test = Fixture::new(None).await;
    sleep_ms(10_000).await;
    test.put("first-object", 1).await;
    within(5, "the journals are used", || test.machines_with(JOURNAL) == 3).await;
    test.block(JOURNAL, ErrorKind::Other);
    test.put("some-object", 1).await;
    sleep_ms(5000).await;
    test.cut_power().await;
    assert_eq!(test.copies_with("some-object"), 3);
}

#[tokio::test(start_paused = true)]
async fn a_clean_stop_archives_the_last_commit() {
    let mut test = Fixture::new(None).await;
    test.put("last-object", 1).await;
    futures::future::join_all(test.cluster.machines.iter_mut().map(Machine::stop)).await;
    assert_eq!(test.copies_with("last-object"), 3);
}

#[tokio::test(start_paused = true)]
async fn shards_stay_while_the_archive_references_them() {
    let test = Fixture::new(None).await;
    let old = test.put("overwritten", 9000).await;
    within(5, "it is archived", || test.copies_with("overwritten") == 3).await;
    test.stall(RANGE);
    test.put("overwritten", 1).await;
    sleep_ms(20_000).await;
    assert_eq!(test.shards_of(&old), 3);
    assert!(test.remarks().contains("range-1 has not been archived for"), "{}", test.remarks());
    test.heal();
    within(30, "the garbage is collected", || {
        test.shards_of(&old) == 0 && test.remarks().is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_object_is_not_archived_before_its_bucket() {
    let mut test = Fixture::new(None).await;
    test.stall(RangeId::ROOT);
    test.bucket = test.cluster.create_bucket("new-bucket").await;
    test.put("new-object", 1).await;
    // One copy needs a base, and the others need entries.
    test.machines()[0].hardware.disk().remove_file(&test.copies_of(RANGE)[0].base).unwrap();
    sleep_ms(15_000).await;
    let copies = || ["new-bucket", "new-object"].map(|name| test.copies_with(name));
    assert_eq!(copies(), [0, 0]);
    test.heal();
    within(15, "both are archived", || copies() == [3, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_archive_is_reported_and_does_not_stop_garbage_collection() {
    let test = Fixture::new(None).await;
    let old = test.put("overwritten", 9000).await;
    test.block("archive/", ErrorKind::StorageFull);
    test.put("overwritten", 1).await;
    within(10, "the garbage is collected", || test.shards_of(&old) == 0).await;
    within(20, "it is reported", || test.remarks().contains("disks are full")).await;
}

#[tokio::test(start_paused = true)]
async fn old_peers_cause_no_problem_and_get_copies_after_their_upgrade() {
    let proxy = Arc::<Proxy>::default();
    proxy
        .refused
        .lock()
        .extend((0..GATEWAY).map(|node| (node, "MetadataArchive", Code::Unimplemented)));
    let test = Fixture::new(Some(&proxy)).await;
    let old = test.put("overwritten", 9000).await;
    test.put("overwritten", 1).await;
    sleep_ms(35_000).await;
    assert_eq!((test.shards_of(&old), test.remarks()), (0, String::new()));
    proxy.refused.lock().clear();
    within(10, "it is archived", || test.copies_with("overwritten") == 3).await;
}

#[tokio::test(start_paused = true)]
async fn lost_and_corrupt_copies_are_reported_and_rewritten() {
    let mut test = Fixture::new(None).await;
    test.cluster.machines[0].config.data.scrub_cycle_seconds = 5;
    test.restart(0).await;
    test.put("some-object", 1).await;
    within(8, "it is archived", || test.copies_with("some-object") == 3).await;
    for machine in &test.machines()[..2] {
        machine
            .hardware
            .faulty()
            .unwrap()
            .add(Fault::always(Operation::Write, Trouble::Device).on(".upload"));
    }
    test.machines()[0].hardware.disk().flip(&test.copies_of(RANGE)[0].base, 100).unwrap();
    test.machines()[1].hardware.disk().remove_dir_all(Path::new("/disk/disk/archive")).unwrap();
    within(70, "it is reported", || test.remarks().contains("range-1 has 1 of 2 copies")).await;
    test.heal();
    within(10, "it is repaired", || {
        test.copies_with("some-object") == 3 && test.remarks().is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn compaction_keeps_keys_that_have_split_off_until_they_are_archived() {
    let test = Fixture::new(None).await.with_short_logs().await;
    test.put("right-object", 1).await;
    within(8, "it is archived", || test.copies_with("right-object") == 3).await;
    let child = test.begin_split("m").await;
    test.stall(child);
    until("the split ends", async || test.range_from("m").await.is_some()).await;
    test.churn().await;
    sleep_ms(15_000).await;
    let bases_from_before = || {
        test.copies_of(RANGE)
            .into_iter()
            .filter(|copy| copy.descriptor.as_ref().unwrap().interval.end.is_none())
            .count()
    };
    assert_eq!(bases_from_before(), 3);
    test.heal();
    within(45, "the parent is compacted", || bases_from_before() == 0).await;
    assert_eq!((test.copies_of(child).len(), test.copies_with("right-object")), (3, 3));
    assert!(contents(&test.machines()[0], &test.copies_of(RANGE)[0]).concat().len() < 100_000);
}

#[tokio::test(start_paused = true)]
async fn a_merged_range_stays_until_its_neighbour_is_archived() {
    let test = Fixture::new(None).await;
    let child = test.begin_split("m").await;
    within(10, "the child is archived", || test.copies_of(child).len() == 3).await;
    test.stall(RANGE);
    until("the merge starts", async || test.cluster.client().begin_merge(child).await.is_ok())
        .await;
    until("the merge ends", async || test.range_from("m").await.is_none()).await;
    sleep_ms(60_000).await;
    assert_eq!(test.copies_of(child).len(), 3);
    test.heal();
    within(60, "it is removed", || test.copies_of(child).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn an_earlier_generation_stays_until_it_is_released_and_the_new_one_is_complete() {
    let mut test = Fixture::new(None).await;
    let (first, backup) = (&test.machines()[0], Path::new("/backup"));
    let address = first.config.address();
    Box::pin(save(first.host(), &Member::at(first.host(), &address, &Security::Plain), backup))
        .await
        .unwrap();
    for machine in &mut test.cluster.machines {
        machine.kill().await;
        machine.hardware.disk().remove_dir_all(&machine.config.meta_dir()).unwrap();
    }
    let first = &test.machines()[0];
    let (host, _life) = first.hardware.boot();
    Box::pin(restore_to(&host, backup, &first.config, None)).await.unwrap();
    futures::future::join_all(test.cluster.machines.iter_mut().map(Machine::boot)).await;
    let copies = || {
        [0, 1].map(|number| {
            test.copies_of(RangeId::ROOT)
                .iter()
                .filter(|copy| copy.stream.generation == number)
                .count()
        })
    };
    sleep_ms(60_000).await;
    assert_eq!(copies(), [3, 3]);
    test.stall(RANGE);
    test.cluster
        .client()
        .execute(None, &KeyPoint::new(test.bucket, ""), RangeOp::ReportHash)
        .await
        .unwrap();
    test.cluster.client().root(RootOp::EndSparing).await.unwrap();
    sleep_ms(30_000).await;
    assert_eq!(copies(), [3, 3]);
    test.heal();
    within(60, "it is removed", || copies() == [0, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_drained_disk_stays_until_its_archive_has_moved() {
    let mut test = Fixture::new(None).await;
    let old = test.machines()[0].node().data().unwrap().disks()[0].id;
    test.cluster.machines[0].config.data.disks.push("/new".into());
    test.restart(0).await;
    for (machine, path) in test.machines().iter().zip(["/new/archive", "/disk/archive"]) {
        machine
            .hardware
            .faulty()
            .unwrap()
            .add(Fault::always(Operation::Name, Trouble::Device).on(path));
    }
    let client = test.cluster.client();
    client.root(RootOp::SetDiskState { disk: old, state: DiskState::Draining }).await.unwrap();
    until("the shards have moved", async || slots_on(&client.map(), old) == 0).await;
    sleep_ms(30_000).await;
    let member =
        Member::at(&test.cluster.operator, &test.machines()[2].config.address(), &Security::Plain);
    let removal = ChangeDisks { disks: vec![old], step: DiskStep::Remove, dry_run: false };
    let refused = member.change_disks(&removal).await.unwrap();
    assert!(!refused.done && refused.refusals[0].contains("1 of 2 copies"), "{refused:?}");
    let ranges_on =
        |dir: &str| read(test.machines()[0].hardware.disk(), &[dir.into()]).ranges.len();
    assert_eq!(ranges_on("/disk/disk"), 2);
    test.heal();
    within(45, "the copies have moved", || ["/disk/disk", "/new"].map(ranges_on) == [0, 2]).await;
    assert!(member.change_disks(&removal).await.unwrap().done);
}

//! The status, the stop check and the list of losses while disks fail. Each object has a copy on all three disks.

use crate::cluster::{Cluster, GATEWAY, sleep_ms, until};
use crate::proxy::Proxy;
use ashlar_api::Empty;
use ashlar_api::losses::{ACCEPT_LOST, LIST_LOST, LostPage, SelectLost};
use ashlar_api::status::{Health, STATUS, Status};
use ashlar_control::data::audit::DiskStates;
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, slots_on};
use ashlar_control::ops::jobs::ChangePause;
use ashlar_host::{Fault, Operation, Trouble};
use ashlar_server::operator::{Member, disk_add, stop_check};
use ashlar_types::*;
use ashlar_wire::Security;
use std::sync::Arc;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

struct Fixture {
    cluster: Cluster,
    member: Member,
    bucket: BucketId,
}

impl Fixture {
    async fn new() -> Self {
        Self::behind(None).await
    }

    async fn behind(proxy: Option<&Arc<Proxy>>) -> Self {
        let cluster = Cluster::start(1, proxy).await;
        let address = cluster.machines[GATEWAY].config.address();
        let member = Member::at(&cluster.operator, &address, &Security::Plain);
        let bucket = cluster.create_bucket("bucket").await;
        cluster.client().await_versions(INCIDENT_VERSIONS).await.unwrap();
        Self { cluster, member, bucket }
    }

    async fn write(&self, length: usize) -> (Content, ashlar_client::Ticket) {
        let mut writer =
            self.cluster.client().writer(self.bucket, Some(length as u64)).await.unwrap();
        writer.write(vec![7; length].into()).await.unwrap();
        writer.finish().await.unwrap()
    }

    async fn put(&self, key: &str) {
        self.put_sized(key, 9000).await;
    }

    async fn put_sized(&self, key: &str, length: usize) {
        let (client, (content, ticket)) = (self.cluster.client(), self.write(length).await);
        crate::cluster::put(client, &KeyPoint::new(self.bucket, key), content, Some(ticket))
            .await
            .unwrap();
    }

    fn fail(&self, node: usize, operation: Operation) {
        let disk = self.cluster.machines[node].hardware.faulty().unwrap();
        disk.add(Fault::always(operation, Trouble::Device).on("/disk/seg"));
    }

    /// Only a probe notices this.
    fn fail_probes(&self, node: usize) {
        let disk = self.cluster.machines[node].hardware.faulty().unwrap();
        for path in ["/disk/ashlar.super", "/disk/ashlar.probe"] {
            disk.add(Fault::always(Operation::Read, Trouble::Device).on(path));
        }
    }

    async fn destroy_shards(&self, nodes: usize) {
        for data in self.cluster.nodes().take(nodes).filter_map(|node| node.data()) {
            for store in data.stores().values() {
                let shards = store.list(None, 2000);
                let deletions = shards.iter().map(|shard| store.delete(shard.key));
                futures::future::try_join_all(deletions).await.unwrap();
            }
        }
    }

    async fn status(&self) -> Status {
        self.member.api().call(&STATUS, &Empty {}).await.unwrap()
    }

    async fn can_stop(&self, node: &str) -> bool {
        stop_check::can_stop(&self.member, node, DAY).await.unwrap().0.can()
    }

    async fn accept(&self, request: &SelectLost) -> LostPage {
        self.member.api().call(&ACCEPT_LOST, request).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_after_the_audit_counts_in_every_answer() {
    let test = Fixture::new().await;
    test.put("before").await;
    assert!(test.can_stop("node-2").await);
    test.fail(0, Operation::Sync);
    test.put("during").await;
    assert!(!test.can_stop("node-2").await);
    assert!(test.can_stop("node-1").await, "its disk needs service");
    assert_eq!(test.status().await.tolerance.unwrap().disks, 0);
    assert_eq!(DiskStates::find_outage(test.cluster.client()).await, None);

    test.fail(1, Operation::Sync);
    let stores = test.cluster.machines[1].node().data().unwrap().stores();
    let store = stores.values().next().unwrap();
    store.delete(store.list(None, 1)[0].key).await.unwrap_err();
    assert_eq!(test.status().await.health, Health::Critical);
    until("readiness sees the outage", async || {
        DiskStates::find_outage(test.cluster.client()).await.is_some()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn read_errors_make_objects_unreachable_until_the_operator_gives_them_up() {
    let test = Fixture::new().await;
    test.put("key").await;
    test.member.audit(DAY).await.unwrap();
    (0..3).for_each(|node| test.fail(node, Operation::Read));
    for data in test.cluster.nodes().filter_map(|node| node.data()) {
        for store in data.stores().values() {
            store.read(store.list(None, 1)[0].key, 0, 9000).await.unwrap_err();
        }
    }
    let found = test.member.audit(DAY).await.unwrap().durability;
    assert_eq!((found.lost.objects, found.unreachable().objects), (0, 1));
    let page = test.accept(&SelectLost::default()).await;
    assert_eq!((page.lost.len(), page.unreachable), (0, 1));
    let status = test.status().await;
    assert_eq!(status.health, Health::Critical);
    assert_eq!(status.tolerance.unwrap().disks, -1);
    let advice = format!("{:?}", status.problems);
    for harmful in ["lost", "delete", "disk replace", "disk lose"] {
        assert!(advice.contains("unreachable") && !advice.contains(harmful), "{advice}");
    }
    assert!(!test.can_stop("node-2").await);

    let mut request = SelectLost::default();
    request.unreadable = true;
    let page = test.accept(&request).await;
    assert!(matches!(&page.lost[..], [one] if one.unreadable && one.accepted), "{page:?}");
    assert_eq!(test.status().await.health, Health::Degraded);
}

#[tokio::test(start_paused = true)]
async fn an_audit_does_not_count_disks_that_failed_their_probe() {
    let test = Fixture::new().await;
    test.put("key").await;
    (0..3).for_each(|node| test.fail_probes(node));
    for data in test.cluster.nodes().filter_map(|node| node.data()) {
        for store in data.stores().values() {
            store.probe().await;
        }
    }
    let found = test.member.audit(Duration::ZERO).await.unwrap().durability;
    assert_eq!((found.lost.objects, found.unreachable().objects), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn the_stop_check_and_the_status_probe_the_disks() {
    let test = Fixture::new().await;
    test.put("key").await;
    assert!(test.can_stop("node-2").await);
    test.fail_probes(0);
    assert!(!test.can_stop("node-2").await);
    test.fail_probes(1);
    assert_eq!(test.status().await.health, Health::Critical);
}

#[tokio::test(start_paused = true)]
async fn the_last_shards_of_a_degraded_write_are_not_given_up_silently() {
    let test = Fixture::new().await;
    test.put("before").await;
    test.fail(0, Operation::Sync);
    test.put("during").await;
    let mut disks = Vec::new();
    for machine in &test.cluster.machines[1..3] {
        let data = machine.node().data().unwrap();
        let disk = data.disks()[0].id;
        data.put_out(disk, "unplugged").await;
        disks.push(disk);
    }
    let lose = ChangeDisks { disks, step: DiskStep::Lose, dry_run: true };
    let refusals = test.member.change_disks(&lose).await.unwrap().refusals;
    assert!(refusals.iter().any(|why| why.contains("await repair")), "{refusals:?}");
}

#[tokio::test(start_paused = true)]
async fn losses_are_listed_in_pages_and_only_accepted_ones_leave_the_status() {
    let mut test = Fixture::new().await;
    // More than one page of the inventory, in two ranges.
    let keys: Vec<String> = (0..280).map(|number| format!("{number:03}")).collect();
    for keys in keys.chunks(20) {
        futures::future::join_all(keys.iter().map(|key| test.put(key))).await;
    }
    let client = test.cluster.client();
    client.begin_split(&KeyPoint::new(test.bucket, "270")).await.unwrap();
    until("the split ends", async || client.ranges_now().await.unwrap().len() == 2).await;
    test.destroy_shards(3).await;
    test.put("intact").await;

    let (mut request, mut listed) = (SelectLost::default(), Vec::new());
    request.limit = Some(130);
    for expected in [130, 130, 20] {
        let page = test.member.api().call(&LIST_LOST, &request).await.unwrap();
        assert_eq!(page.lost.len(), expected);
        listed.extend(page.lost.into_iter().map(|version| version.key));
        request.after = page.next;
    }
    assert_eq!((listed, &request.after), (keys, &None));

    (request.bucket, request.key) = (Some("bucket".to_owned()), Some("007".to_owned()));
    assert_eq!(test.accept(&request).await.lost.len(), 1);
    assert_eq!(test.status().await.problems[0].summary, "the last audit found 279 lost objects");
    test.accept(&SelectLost::default()).await;
    assert_ne!(test.status().await.health, Health::Critical);

    test.destroy_shards(3).await;
    for machine in &mut test.cluster.machines[..GATEWAY] {
        machine.stop().await;
        machine.boot().await;
        machine.node().ready().await.unwrap();
    }
    let report = test.member.audit(Duration::ZERO).await.unwrap();
    assert!(matches!(&report.lost[..], [new] if new.key == "intact"), "{:?}", report.lost);
}

#[tokio::test(start_paused = true)]
async fn o1_a_slow_audit_from_before_a_shard_was_lost_permits_no_stop() {
    let proxy = Arc::<Proxy>::default();
    let test = Fixture::behind(Some(&proxy)).await;
    test.put_sized("erasure-coded", 300_000).await;
    let gate = proxy.gate_scans(0);
    let delay = async {
        sleep_ms(12_000).await;
        gate.close();
    };
    assert!(tokio::join!(test.member.audit(DAY), delay).0.unwrap().took_ms > 10_000);
    let pause = ChangePause::Pause { kind: WorkKind::Repair, for_seconds: Some(600), all: true };
    test.member.change_pause(&pause).await.unwrap();
    sleep_ms(5000).await;
    assert!(test.can_stop("node-2").await);
    test.destroy_shards(1).await;
    // This records the missing shard without an audit.
    test.member.api().call(&LIST_LOST, &SelectLost::default()).await.unwrap();
    let refusals = stop_check::can_stop(&test.member, "node-2", DAY).await.unwrap().0.refusals;
    assert!(refusals.concat().contains("--age-seconds 0"), "{refusals:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_waits_for_a_failed_disk_only_for_referenced_extents() {
    for is_referenced in [false, true] {
        let test = Fixture::new().await;
        // Dropping the write would discard its extent, which a killed gateway does not do.
        let _interrupted = if is_referenced {
            test.put("key").await;
            None
        } else {
            Some(test.write(9000).await)
        };
        sleep_ms(100).await;
        test.destroy_shards(1).await;
        test.fail(1, Operation::Read);
        let (client, machine) = (test.cluster.client(), &test.cluster.machines[2]);
        let data = machine.node().data().unwrap();
        let disk = data.disks()[0].id;
        data.put_out(disk, "unplugged").await;
        client.root(RootOp::SetDiskState { disk, state: DiskState::Dead }).await.unwrap();
        machine.host().disk.create_dir_all("/new".as_ref()).unwrap();
        disk_add::add(&test.member, NodeId(3), "/new", false).await.unwrap();
        until("the extent blocks the rebuild", async || !data.rebuild_blockers().is_empty()).await;
        sleep_ms(30_000).await;
        assert_eq!(slots_on(&client.map(), disk), usize::from(is_referenced));
    }
}

#[tokio::test(start_paused = true)]
async fn more_losses_than_one_page_are_counted_and_accepted() {
    let test = Fixture::new().await;
    let keys: Vec<String> = (0..1010).map(|number| number.to_string()).collect();
    for keys in keys.chunks(20) {
        futures::future::join_all(keys.iter().map(|key| test.put(key))).await;
    }
    test.destroy_shards(3).await;
    assert_eq!(test.member.audit(DAY).await.unwrap().durability.lost.objects, 1010);
    let mut request = SelectLost::default();
    for expected in [1000, 10] {
        assert_eq!(test.status().await.health, Health::Critical);
        let page = test.accept(&request).await;
        assert_eq!(page.lost.len(), expected);
        request.after = page.next;
    }
    assert_ne!(test.status().await.health, Health::Critical);
}

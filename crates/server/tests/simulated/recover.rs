//! `ashlar recover` on separate machines.

use crate::cluster::{Cluster, GATEWAY, put, sleep_ms, until};
use ashlar_client::Failure;
use ashlar_host::{CutStyle, Disk, Host};
use ashlar_server::backup::save;
use ashlar_server::operator::Member;
use ashlar_server::recover::{Action, Plan, Request, plan};
use ashlar_types::history::{Origin, Point};
use ashlar_types::*;
use ashlar_wire::Security;
use std::collections::BTreeSet;
use std::path::Path;

const ARCHIVE_LAG_MS: u64 = 10_000;
const OBJECT_BYTES: u64 = 10;

/// A cluster with one bucket, and the keys that it has acknowledged.
pub(crate) struct Store {
    pub(crate) cluster: Cluster,
    pub(crate) bucket: BucketId,
    pub(crate) keys: Vec<KeyPoint>,
}

impl Store {
    pub(crate) async fn start() -> Self {
        let cluster = Cluster::start(1, None).await;
        let mut store =
            Self { bucket: cluster.create_bucket("bucket").await, cluster, keys: Vec::new() };
        store.write().await;
        store
    }

    async fn try_put(&mut self, prefix: &str) -> bool {
        let at = KeyPoint::new(self.bucket, format!("{prefix}{}", self.keys.len()));
        let content = Content { tail: (0..OBJECT_BYTES).map(|_| 7).collect(), extents: Vec::new() };
        let is_written = put(self.cluster.client(), &at, content, None).await.is_ok();
        self.keys.extend(is_written.then_some(at));
        is_written
    }

    async fn write(&mut self) {
        assert!(self.try_put("a").await && self.try_put("n").await);
    }

    pub(crate) async fn split(&self, key: &str) -> RangeId {
        let client = self.cluster.client();
        let child = client.begin_split(&KeyPoint::new(self.bucket, key)).await.unwrap();
        until("the split ends", async || {
            client.ranges_now().await.unwrap().iter().any(|range| range.id == child)
        })
        .await;
        child
    }

    pub(crate) async fn kill(&mut self, machines: &[usize]) {
        for &index in machines {
            self.cluster.machines[index].kill().await;
        }
    }

    pub(crate) fn disk(&self, machine: usize) -> &(dyn Disk + 'static) {
        self.cluster.machines[machine].hardware.disk()
    }

    pub(crate) fn remove(&self, machine: usize, dir: &Path) {
        fn files(disk: &dyn Disk, dir: &Path) {
            for path in disk.list(dir).unwrap() {
                disk.remove_file(&path).unwrap_or_else(|_| files(disk, &path));
            }
            disk.sync_dir(dir).unwrap();
        }
        files(self.disk(machine), dir);
        self.disk(machine).remove_dir_all(dir).unwrap();
    }

    /// Kills all nodes, and deletes the metadata of some.
    pub(crate) async fn lose(&mut self, machines: &[usize]) {
        self.kill(&[0, 1, 2, GATEWAY]).await;
        machines
            .iter()
            .for_each(|&index| self.remove(index, &self.cluster.machines[index].config.meta_dir()));
    }

    pub(crate) async fn plan(
        &self,
        machine: usize,
        options: impl FnOnce(&mut Request),
    ) -> (Host, Plan) {
        let machine = &self.cluster.machines[machine];
        let ((host, _), mut request) = (machine.hardware.boot(), Request::default());
        request.nodes.push(machine.config.clone());
        options(&mut request);
        let written = machine.hardware.disk().bytes_written();
        let plan = plan(&host, request).await.unwrap();
        assert_eq!(machine.hardware.disk().bytes_written(), written);
        (host, plan)
    }

    pub(crate) async fn recover(&self, machine: usize, options: impl FnOnce(&mut Request)) -> Plan {
        let (host, plan) = self.plan(machine, options).await;
        plan.execute(&host).await.unwrap();
        plan
    }

    /// Carries the exchange directory from machine to machine.
    pub(crate) async fn recover_in_turn(&self) -> Plan {
        let exchange = |request: &mut Request| request.exchange = Some("/exchange".into());
        for machine in [0, 1] {
            assert!(matches!(self.recover(machine, exchange).await.action, Action::Contribute(_)));
            copy(self.disk(machine), self.disk(machine + 1), Path::new("/exchange"));
        }
        let plan = self.recover(2, exchange).await;
        assert_eq!(plan.action, Action::Restore(NodeId(3)));
        assert_eq!(self.plan(2, exchange).await.1.action, Action::Nothing);
        copy(self.disk(2), self.disk(0), Path::new("/exchange"));
        let late = self.plan(0, exchange).await.1.action;
        assert!(matches!(late, Action::Refuse(why) if why.contains("node-3 has already restored")));
        plan
    }

    pub(crate) async fn boot(&mut self, machines: &[usize]) {
        for &index in machines {
            self.cluster.machines[index].boot().await;
        }
        until("all nodes serve", async || {
            self.cluster.nodes().all(|node| node.not_ready().is_empty())
        })
        .await;
    }

    async fn check(&mut self) {
        let client = self.cluster.client();
        client.bucket_now(&name()).await.unwrap().unwrap();
        for at in &self.keys {
            let query =
                RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::Nothing };
            let answer = client.query(at, query).await;
            assert!(matches!(answer, Ok(RangeAnswer::Object { .. })), "{at:?}: {answer:?}");
        }
        until("every range has three voters", async || {
            client
                .replicas_now()
                .await
                .unwrap()
                .ranges
                .iter()
                .all(|one| one.has_ended() || one.range.voters.len() == 3)
        })
        .await;
        self.write().await;
    }

    async fn boot_and_check(&mut self) {
        self.boot(&[0, 1, 2, GATEWAY]).await;
        self.check().await;
    }
}

pub(crate) fn name() -> BucketName {
    BucketName::parse("bucket").unwrap()
}

pub(crate) fn alone(request: &mut Request) {
    request.without = vec!["node-1".to_owned(), "node-2".to_owned()];
}

pub(crate) fn copy(from: &(dyn Disk + 'static), to: &(dyn Disk + 'static), path: &Path) {
    let Ok(entries) = from.list(path) else {
        return to.replace(path, &from.read(path).unwrap()).unwrap();
    };
    to.create_dir_all(path).unwrap();
    entries.iter().for_each(|entry| copy(from, to, entry));
}

#[tokio::test(start_paused = true)]
async fn one_surviving_replica_has_writes_that_no_archive_has() {
    let mut store = Store::start().await;
    store.split("m").await;
    store.write().await;
    sleep_ms(20).await;
    store.lose(&[0, 1]).await;
    store.remove(2, Path::new("/disk/disk/archive"));
    assert!(!store.recover(2, alone).await.salvage.unwrap().is_lossless());
    store.boot_and_check().await;
    assert!(store.cluster.client().spared().await.unwrap() > SessionId(0));
}

#[tokio::test(start_paused = true)]
async fn no_machine_restores_alone_unless_told_to() {
    let mut store = Store::start().await;
    store.kill(&[0]).await;
    sleep_ms(5000).await;
    assert_eq!(store.plan(0, |_| ()).await.1.action, Action::Nothing);
    store.kill(&[2]).await;
    sleep_ms(5000).await;
    assert!(
        matches!(store.plan(2, alone).await.1.action, Action::Refuse(why) if why.contains("still running"))
    );
    store.kill(&[1, GATEWAY]).await;
    for machine in 0..3 {
        assert!(
            matches!(store.plan(machine, |_| ()).await.1.action, Action::Refuse(why) if why.contains("--without"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_archive_restores_a_split_bucket_and_its_quota_twice() {
    let mut store = Store::start().await;
    sleep_ms(ARCHIVE_LAG_MS).await;
    store.cluster.client().set_quota(&name(), Some(12 * OBJECT_BYTES)).await.unwrap();
    for key in ["m", "b"] {
        store.split(key).await;
        store.write().await;
        sleep_ms(ARCHIVE_LAG_MS).await;
        store.lose(&[0, 1, 2]).await;
        store.recover_in_turn().await;
        store.boot_and_check().await;
    }
    store.write().await;
    assert!(!store.try_put("a").await && !store.try_put("n").await);
}

#[tokio::test(start_paused = true)]
async fn c17_a_snapshot_is_unchanged_by_a_recovery_and_by_later_writes() {
    let mut store = Store::start().await;
    store.split("m").await;
    let bucket = store.cluster.client().bucket_now(&name()).await.unwrap().unwrap();
    let snapshot = store.cluster.client().create_snapshot(&bucket, "old", Origin::Manual);
    let point = Point::Snapshot(Box::pin(snapshot).await.unwrap().number);
    let read = async |store: &Store| {
        let (client, mut objects) = (store.cluster.client(), Vec::new());
        let past = client.history(&bucket).await.unwrap().past(point).unwrap();
        for at in &store.keys {
            let query =
                RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::All };
            match client.query(at, query.at(store.bucket, Some(past))).await {
                Err(Failure::Query(QueryRefusal::NoSuchKey)) => {}
                answer => objects.push(answer.unwrap()),
            }
        }
        objects
    };
    let delete = async |store: &Store, index: usize| {
        let (at, condition) = (&store.keys[index], WriteCondition::Always);
        let delete = Delete {
            at: at.clone(),
            bucket_epoch: Epoch(1),
            condition,
            deleted_ms: 2,
            token: None,
        };
        store.cluster.client().execute(None, at, RangeOp::Delete(delete)).await.unwrap();
    };
    let before = read(&store).await;
    assert_eq!(before.len(), 2);
    delete(&store, 0).await;
    store.write().await;
    sleep_ms(ARCHIVE_LAG_MS).await;
    store.lose(&[0, 1, 2]).await;
    store.recover_in_turn().await;
    store.boot(&[0, 1, 2, GATEWAY]).await;
    assert_eq!(read(&store).await, before);
    delete(&store, 1).await;
    store.write().await;
    assert_eq!(read(&store).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_majority_of_replicas_loses_nothing_and_still_gets_a_hold() {
    let mut store = Store::start().await;
    store.lose(&[2]).await;
    assert!(store.recover_in_turn().await.salvage.unwrap().is_lossless());
    store.boot_and_check().await;
    assert!(store.cluster.client().holds().await.unwrap().covers_generation(0));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_missed_the_recovery_resyncs() {
    let mut store = Store::start().await;
    sleep_ms(20).await;
    store.lose(&[1]).await;
    store.recover(2, alone).await;
    store.boot(&[1, 2, GATEWAY]).await;
    assert_eq!(store.recover(0, |_| ()).await.action, Action::Resync([NodeId(1)].into()));
    store.boot(&[0]).await;
    store.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_range_without_a_source_needs_a_backup_or_consent() {
    let mut store = Store::start().await;
    let (host, backup) = (&store.cluster.operator, Path::new("/backup"));
    Box::pin(save(host, &Member::at(host, "127.0.0.1:7400", &Security::Plain), backup))
        .await
        .unwrap();
    copy(&*host.disk, store.disk(2), backup);
    store.split("m").await;
    assert!(store.try_put("n").await);
    sleep_ms(ARCHIVE_LAG_MS).await;
    store.lose(&[0, 1, 2]).await;
    let archives = store.disk(2).list(Path::new("/disk/disk/archive")).unwrap();
    store
        .remove(2, archives.iter().find(|dir| dir.to_string_lossy().contains("range-1-")).unwrap());

    let (_, refused) = store.plan(2, alone).await;
    assert!(matches!(refused.action, Action::Refuse(why) if why.contains("--accept-loss")));
    assert_eq!(refused.salvage.unwrap().missing(), BTreeSet::from([RangeId(1)]));
    let with_consent = |request: &mut Request| {
        alone(request);
        request.accept_loss = true;
    };
    store.recover(2, with_consent).await;
    store.boot(&[0, 1, 2, GATEWAY]).await;
    store.lose(&[0, 1]).await;
    let with_backup = |request: &mut Request| {
        request.from_generation = Some(0);
        alone(request);
        request.backups.push(backup.to_owned());
    };
    store.recover(2, with_backup).await;
    store.boot_and_check().await;
}

#[tokio::test(start_paused = true)]
async fn a_contribution_expires_when_its_node_starts() {
    let mut store = Store::start().await;
    let exchange = |request: &mut Request| request.exchange = Some("/exchange".into());
    store.lose(&[]).await;
    store.recover(0, exchange).await;
    let mark = "/exchange/v1-00000000000000000000000000000007-0/node-1/complete";
    assert!(store.disk(0).read(Path::new(mark)).unwrap().iter().all(u8::is_ascii_digit));
    copy(store.disk(0), store.disk(1), Path::new("/exchange"));
    store.boot_and_check().await;
    store.lose(&[]).await;
    assert_eq!(
        store.plan(1, exchange).await.1.action,
        Action::Contribute([NodeId(1), NodeId(3)].into())
    );
}

/// Cuts the power at every `step`th disk operation. Each attempt starts from what the previous one left.
async fn interrupt(step: usize) {
    let mut store = Store::start().await;
    store.split("m").await;
    store.write().await;
    sleep_ms(20).await;
    store.lose(&[0, 1]).await;
    let disk = store.cluster.machines[2].hardware.disk();
    for operations in (0..).step_by(step) {
        assert!(operations < 1000, "the recovery never finishes");
        let (host, plan) = store.plan(2, alone).await;
        disk.cut_after(operations, CutStyle::Torn { seed: operations });
        if plan.execute(&host).await.is_ok() {
            assert!(operations > 0);
            break;
        }
    }
    disk.cut_after(u64::MAX, CutStyle::DropAll);
    disk.cut(CutStyle::DropAll);
    store.boot_and_check().await;
}

/// Loses the metadata `delay_ms` after a split and a merge have begun.
async fn lose_during_changes(delay_ms: u64, machines: &[usize]) {
    let mut store = Store::start().await;
    let empty = store.split("x").await;
    sleep_ms(ARCHIVE_LAG_MS).await;
    store.cluster.client().begin_merge(empty).await.unwrap();
    store.cluster.client().begin_split(&KeyPoint::new(store.bucket, "m")).await.unwrap();
    sleep_ms(delay_ms).await;
    store.lose(machines).await;
    store.recover(2, alone).await;
    store.boot_and_check().await;
    assert!(store.try_put("z").await);
}

#[tokio::test(start_paused = true)]
async fn an_idle_range_with_an_object_merges_automatically() {
    let mut store = Store::start().await;
    let right = store.split("m").await;
    store.kill(&[0, 1, 2, GATEWAY]).await;
    for machine in &mut store.cluster.machines {
        machine.config.meta.merge_empty_after_seconds = 5;
    }
    store.boot(&[0, 1, 2, GATEWAY]).await;
    let client = store.cluster.client();
    until("the merge ends", async || {
        client.ranges_now().await.unwrap().iter().all(|range| range.id != right)
    })
    .await;
    store.check().await;
}

/// Loses all metadata disks `delay_ms` after a range with an object has ended.
async fn lose_during_transfer(delay_ms: u64) {
    let mut store = Store::start().await;
    let right = store.split("m").await;
    sleep_ms(ARCHIVE_LAG_MS).await;
    store.cluster.client().begin_merge_with_rows(right).await.unwrap();
    sleep_ms(delay_ms).await;
    store.lose(&[0, 1, 2]).await;
    store.recover_in_turn().await;
    store.boot_and_check().await;
}

#[tokio::test(start_paused = true)]
async fn objects_survive_a_recovery_during_their_merge() {
    for delay_ms in [0, 800, 1_600, 2_400, 3_200, 15_000] {
        Box::pin(lose_during_transfer(delay_ms)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_recovery_can_be_repeated() {
    Box::pin(interrupt(7)).await;
}

#[tokio::test(start_paused = true)]
async fn splits_and_merges_in_progress_are_resolved() {
    for delay_ms in [5, 600] {
        Box::pin(lose_during_changes(delay_ms, &[0, 1])).await;
    }
}

mod deep {
    #[tokio::test(start_paused = true)]
    async fn a_recovery_survives_a_power_cut_at_every_operation() {
        Box::pin(super::interrupt(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_archive_is_usable_throughout_a_split_and_a_merge() {
        for delay_ms in (0..6000).step_by(750) {
            Box::pin(super::lose_during_changes(delay_ms, &[0, 1, 2])).await;
        }
    }
}

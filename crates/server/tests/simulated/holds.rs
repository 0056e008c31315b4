//! O3: backups and recoveries stay restorable until their holds are released, and free their data afterwards.

use crate::cluster::{Cluster, GATEWAY, put, sleep_ms, until};
use crate::recover::{Store, copy, name};
use ashlar_api::holds::{ADD_HOLD, AddHold, HoldInfo, LIST_HOLDS, RELEASE_HOLDS, ReleaseHolds};
use ashlar_api::status::STATUS;
use ashlar_api::{ApiError, Empty};
use ashlar_client::{Client, ContentName, Failure};
use ashlar_control::ops::bucket_profile::{AskProfile, ProfileWish};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, slots_on};
use ashlar_host::{Random, SeededRandom};
use ashlar_server::backup::{keep_deleted, restore_to, save};
use ashlar_server::operator::{Member, disk_add};
use ashlar_server::recover::{Action, Request};
use ashlar_types::*;
use ashlar_wire::proto::EndSparingRequest;
use ashlar_wire::proto::operator_client::OperatorClient;
use ashlar_wire::{Class, Dialer, Security};
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const KEYS: [&str; 4] = ["a", "b", "x", "y"];
const OBJECT_BYTES: usize = 9000;
/// Long enough for the archive to catch up, and for unheld garbage and moved shards to be deleted.
const SETTLE_MS: u64 = 15_000;

/// The byte that fills each object.
type Objects = BTreeMap<&'static str, u8>;

/// An index selects among the available keys, machines, backups or generations.
#[derive(Debug, Clone, Copy)]
enum Step {
    Put(usize),
    Delete(usize),
    ChangeProfile,
    Drain(usize),
    Save,
    SaveNamed,
    Recover,
    Redo(usize),
    Restore(usize),
    ReleaseRecoveries,
    ReleaseBackup(usize),
}
use Step::{
    ChangeProfile, Delete, Drain, Put, Recover, Redo, ReleaseBackup, ReleaseRecoveries, Restore,
    Save, SaveNamed,
};

#[derive(Clone)]
struct Backup {
    hold: String,
    dir: PathBuf,
    objects: Objects,
}

/// A cluster, and the states to which it has promised to return.
struct World {
    store: Store,
    steps: u8,
    objects: Objects,
    backups: Vec<Backup>,
    /// The restore generations whose holds exist, with their final objects.
    generations: Vec<(u64, Objects)>,
}

impl World {
    async fn start() -> Self {
        let cluster = Cluster::start(1, None).await;
        let bucket = cluster.create_bucket("bucket").await;
        until("the versions are raised", async || {
            cluster.client().apply_versions().await.unwrap() == KNOWN_VERSIONS
        })
        .await;
        let store = Store { cluster, bucket, keys: Vec::new() };
        store.split("m").await;
        let (objects, backups, generations) = Default::default();
        let mut world = Self { store, steps: 0, objects, backups, generations };
        world.run(&[Put(0), Put(1), Put(2), Put(3)]).await;
        world
    }

    fn client(&self) -> &Client {
        self.store.cluster.client()
    }

    fn member(&self) -> Member {
        Member::at(&self.store.cluster.operator, "127.0.0.4:7400", &Security::Plain)
    }

    async fn holds(&self) -> Vec<HoldInfo> {
        self.member().api().call(&LIST_HOLDS, &Empty {}).await.unwrap()
    }

    async fn run(&mut self, steps: &[Step]) {
        for &step in steps {
            println!("{step:?}");
            self.steps += 1;
            Box::pin(self.step(step)).await;
            Box::pin(self.check()).await;
        }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Put(key) => self.put(KEYS[key % KEYS.len()]).await,
            Delete(key) => self.delete(KEYS[key % KEYS.len()]).await,
            ChangeProfile => Box::pin(self.change_profile()).await,
            Drain(machine) => Box::pin(self.drain(machine % 3)).await,
            Save => Box::pin(self.save(None)).await,
            SaveNamed => Box::pin(self.save(Some(format!("named-{}", self.steps)))).await,
            Recover => Box::pin(self.recover(None)).await,
            Redo(index) if !self.generations.is_empty() => {
                let (number, objects) = self.generations[index % self.generations.len()].clone();
                Box::pin(self.recover(Some(number))).await;
                self.objects = objects;
            }
            Restore(index) if !self.backups.is_empty() => {
                Box::pin(self.restore(self.backups[index % self.backups.len()].clone())).await;
            }
            ReleaseRecoveries => {
                self.release(None).await.unwrap();
                self.generations.clear();
            }
            ReleaseBackup(index) if !self.backups.is_empty() => {
                let backup = self.backups.remove(index % self.backups.len());
                self.release(Some(backup.hold)).await.unwrap();
            }
            Redo(_) | Restore(_) | ReleaseBackup(_) => {}
        }
    }

    async fn put(&mut self, key: &'static str) {
        let (client, bucket) = (self.client(), self.store.bucket);
        let mut writer = client.writer(bucket, Some(OBJECT_BYTES as u64)).await.unwrap();
        writer.write(vec![self.steps; OBJECT_BYTES].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        put(client, &KeyPoint::new(bucket, key), content, Some(ticket)).await.unwrap();
        self.objects.insert(key, self.steps);
    }

    async fn delete(&mut self, key: &str) {
        let at = KeyPoint::new(self.store.bucket, key);
        let delete = ashlar_types::Delete {
            at: at.clone(),
            bucket_epoch: Epoch(1),
            condition: WriteCondition::Always,
            deleted_ms: 2,
            token: None,
        };
        self.client().execute(None, &at, RangeOp::Delete(delete)).await.unwrap();
        self.objects.remove(key);
    }

    async fn change_profile(&self) {
        let mirrored = Profile { data: 1, parity: 1 };
        let is_mirrored = self.client().map().profiles.get(&self.store.bucket) == Some(&mirrored);
        let profile = if is_mirrored { Profile { data: 1, parity: 2 } } else { mirrored };
        let wish = Some(ProfileWish { profile: Some(profile), dry_run: false, accept: true });
        self.member().bucket_profile(&AskProfile { bucket: name(), wish }).await.unwrap();
        until("the objects are re-encoded", async || {
            sleep_ms(1000).await;
            self.extents().await.iter().all(|extent| extent.profile == profile)
        })
        .await;
    }

    /// Moves the shards of a machine to a new disk.
    async fn drain(&self, index: usize) {
        let (member, machine) = (self.member(), &self.store.cluster.machines[index]);
        let (node, dir) = (NodeId(index as u64 + 1), format!("/new-{}", self.steps));
        let map = self.client().map_now().await.unwrap();
        let is_used = |disk: &&Disk| disk.node == node && disk.state == DiskState::Healthy;
        let disk = map.disks.values().find(is_used).unwrap().id;
        machine.host().disk.create_dir_all(dir.as_ref()).unwrap();
        disk_add::add(&member, node, &dir, false).await.unwrap();
        let state = DiskState::Draining;
        self.client().root(RootOp::SetDiskState { disk, state }).await.unwrap();
        until("the disk is drained", async || slots_on(&self.client().map(), disk) == 0).await;
        let removal = ChangeDisks { disks: vec![disk], step: DiskStep::Remove, dry_run: true };
        let mut refusal = String::new();
        until("the archive has moved", async || {
            sleep_ms(1000).await;
            refusal = member.change_disks(&removal).await.unwrap().refusals.concat();
            !refusal.contains("retry in a moment")
        })
        .await;
        assert_eq!(refusal.contains("the hold"), !self.generations.is_empty(), "{refusal}");
        let problems = member.api().call(&STATUS, &Empty {}).await.unwrap().problems;
        let is_reported = problems.iter().any(|one| one.summary.contains("a hold blocks"));
        assert_eq!(is_reported, !self.generations.is_empty(), "{problems:?}");
    }

    async fn save(&mut self, name: Option<String>) {
        let (member, host) = (self.member(), &self.store.cluster.operator);
        let dir = PathBuf::from(format!("/backup-{}", self.steps));
        let saving = Box::pin(save(host, &member, &dir));
        if let Some(name) = name {
            let mut request = AddHold::default();
            request.name = name;
            member.api().call(&ADD_HOLD, &request).await.unwrap();
            saving.await.unwrap();
        } else {
            keep_deleted(&member, saving).await.unwrap();
            self.backups.retain(|backup| backup.hold.starts_with("named"));
        }
        let hold = self.holds().await.pop().unwrap().name;
        self.backups.push(Backup { hold, dir, objects: self.objects.clone() });
    }

    async fn release(&self, name: Option<String>) -> Result<Vec<String>, ApiError> {
        let mut request = ReleaseHolds::default();
        (request.recovery, request.names) = (name.is_none(), Vec::from_iter(name));
        self.member().api().call(&RELEASE_HOLDS, &request).await
    }

    async fn audit(&self) {
        let machine = &self.store.cluster.machines[GATEWAY];
        let auditor = machine.node().auditor().clone();
        machine.life().spawn(async move { auditor.pass().await }).await.unwrap().unwrap();
    }

    /// Lets the cluster free all that it will, and then destroys its metadata.
    async fn lose_metadata(&mut self) {
        self.audit().await;
        // Each pass of the collector that finds held data doubles its delay, up to a minute.
        sleep_ms(if self.generations.is_empty() { 4 * SETTLE_MS } else { SETTLE_MS }).await;
        let generation = ClusterMap::restorations_at(self.client().map().epoch);
        self.generations.push((generation, self.objects.clone()));
        self.store.lose(&[0, 1, 2]).await;
    }

    async fn recover(&mut self, from_generation: Option<u64>) {
        let options = self.contribute(from_generation).await;
        assert!(!self.store.recover(2, options).await.lacks_hold());
        self.boot().await;
    }

    /// Runs a recovery on all machines but the last, and returns its options.
    async fn contribute(&mut self, from_generation: Option<u64>) -> impl Fn(&mut Request) + use<> {
        self.lose_metadata().await;
        let exchange = PathBuf::from(format!("/exchange-{}", self.steps));
        let dir = exchange.clone();
        let options = move |request: &mut Request| {
            (request.exchange, request.from_generation) = (Some(dir.clone()), from_generation);
        };
        for machine in [0, 1] {
            self.store.recover(machine, &options).await;
            copy(self.store.disk(machine), self.store.disk(machine + 1), &exchange);
        }
        options
    }

    async fn restore(&mut self, backup: Backup) {
        self.lose_metadata().await;
        self.restore_on(usize::from(self.steps) % 3, backup).await;
    }

    /// Saves a backup while node 3 is offline, and then restores an earlier one on that node.
    async fn miss_a_hold(&mut self) {
        self.run(&[SaveNamed, Put(0)]).await;
        self.store.kill(&[2]).await;
        self.run(&[SaveNamed]).await;
        self.store.kill(&[0, 1, GATEWAY]).await;
        for index in 0..3 {
            self.store.remove(index, &self.store.cluster.machines[index].config.meta_dir());
        }
        self.generations.push((0, self.objects.clone()));
        self.restore_on(2, self.backups[0].clone()).await;
        sleep_ms(SETTLE_MS).await;
        assert_eq!(self.holds().await[0].name, "missed:named-7");
        assert!(self.release(None).await.unwrap_err().message.contains("missed:named-7"));
        assert!(self.member().end_sparing().await.is_err());
        let dialer = Dialer::new(self.store.cluster.operator.clone(), &Security::Plain);
        let mut old_client = OperatorClient::new(dialer.channel("127.0.0.4:7400", Class::Metadata));
        let refusal = old_client.end_sparing(EndSparingRequest {}).await.unwrap_err();
        assert!(refusal.message().contains("missed:named-7"), "{refusal}");
    }

    async fn restore_on(&mut self, index: usize, backup: Backup) {
        copy(&*self.store.cluster.operator.disk, self.store.disk(index), &backup.dir);
        let machine = &self.store.cluster.machines[index];
        let (host, _life) = machine.hardware.boot();
        Box::pin(restore_to(&host, &backup.dir, &machine.config, None)).await.unwrap();
        self.boot().await;
        self.objects = backup.objects;
    }

    async fn boot(&mut self) {
        self.store.boot(&[0, 1, 2, GATEWAY]).await;
        self.client().bucket_now(&name()).await.unwrap().unwrap();
    }

    async fn pieces(&self, key: &str) -> Vec<Piece> {
        let at = KeyPoint::new(self.store.bucket, key);
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::All };
        match self.client().query(&at, query).await {
            Ok(RangeAnswer::Object { pieces, .. }) => pieces,
            Err(Failure::Query(QueryRefusal::NoSuchKey)) => Vec::new(),
            other => panic!("{key}: {other:?}"),
        }
    }

    async fn extents(&self) -> Vec<Extent> {
        let mut extents = Vec::new();
        for key in KEYS {
            if let Some(Piece::Extent { extent, .. }) = self.pieces(key).await.pop() {
                extents.push(extent);
            }
        }
        extents
    }

    async fn check(&self) {
        for key in KEYS {
            let (read, pieces) = (self.client().open_read(), self.pieces(key).await);
            assert_eq!(pieces.is_empty(), !self.objects.contains_key(key), "{key}");
            let Some(&byte) = self.objects.get(key) else { continue };
            let at = KeyPoint::new(self.store.bucket, key);
            let content = ContentName { at, object: ObjectId(1), version: None };
            let parts = self.client().reader(read, content, pieces, 0, OBJECT_BYTES as u64);
            let parts: Vec<_> = parts.try_collect().await.expect(key);
            assert!(parts.concat() == [byte; OBJECT_BYTES], "{key} has other content");
        }
        let backups = self.backups.iter().map(|backup| backup.hold.clone());
        let recoveries = self.generations.iter().map(|(from, _)| format!("recovery-{}", from + 1));
        let listed: BTreeSet<_> = self.holds().await.into_iter().map(|hold| hold.name).collect();
        assert_eq!(listed, backups.chain(recoveries).collect());
    }

    async fn only_live_data_remains(&self) {
        for _ in 0..10 {
            self.audit().await;
            sleep_ms(SETTLE_MS).await;
            let mut stored = BTreeSet::new();
            for data in self.store.cluster.nodes().filter_map(|node| node.data()) {
                for store in data.stores().values() {
                    stored.extend(store.list(None, 1000).iter().map(|shard| shard.key.extent));
                }
            }
            if stored == self.extents().await.iter().map(|extent| extent.id).collect() {
                return;
            }
        }
        panic!("unreferenced extents remain on the disks");
    }
}

async fn random_steps(seed: u64, count: usize) {
    println!("seed {seed}");
    let (random, mut world) = (SeededRandom::new(seed), World::start().await);
    let draw = || usize::try_from(random.next_u64() >> 40).unwrap();
    for _ in 0..count {
        let changes = [Put(draw()), Put(draw()), Delete(draw()), ChangeProfile, Drain(draw())];
        let holds = [Save, SaveNamed, SaveNamed, ReleaseRecoveries, ReleaseBackup(draw())];
        let incidents = [Recover, Redo(draw()), Restore(draw())];
        world.run(&[holds[draw() % 5], changes[draw() % 5], incidents[draw() % 3]]).await;
    }
    while !world.backups.is_empty() {
        let index = draw();
        world.run(&[ReleaseRecoveries, Restore(index), ReleaseBackup(index)]).await;
    }
    world.run(&[ReleaseRecoveries]).await;
    world.only_live_data_remains().await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_backup_survives_a_recovery_and_the_release_of_its_hold() {
    World::start().await.run(&[Save, Delete(0), Recover, ReleaseRecoveries, Restore(0)]).await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_recovery_can_be_redone_after_overwrites_and_re_encoding() {
    World::start().await.run(&[Recover, Put(0), ChangeProfile, Redo(0)]).await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_backup_survives_the_restore_of_an_older_one() {
    let steps = [SaveNamed, Put(0), Save, Restore(0), ReleaseBackup(0), ReleaseRecoveries];
    World::start().await.run(&[&steps[..], &[Delete(1), Restore(0)]].concat()).await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_hold_that_a_restore_missed_keeps_its_backup_restorable() {
    let mut world = World::start().await;
    Box::pin(world.miss_a_hold()).await;
    world.lose_metadata().await;
    world.restore_on(0, world.backups[1].clone()).await;
    world.run(&[ReleaseRecoveries]).await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_recovery_hold_ends_only_when_no_node_may_know_a_missed_hold() {
    let mut world = World::start().await;
    Box::pin(world.miss_a_hold()).await;
    world.backups[1].hold.insert_str(0, "missed:");
    world.run(&[ReleaseBackup(1)]).await;
    world.store.cluster.machines[0].stop().await;
    assert!(world.release(None).await.unwrap_err().message.contains("node-1 does not respond"));
    world.store.boot(&[0]).await;
    world.run(&[ReleaseRecoveries]).await;
}

#[tokio::test(start_paused = true)]
async fn o3_a_recovery_is_not_redone_with_a_map_that_loses_a_held_backup() {
    let mut world = World::start().await;
    let disk = world.store.cluster.machines[0].node().data().unwrap().disks()[0].id;
    world.run(&[Recover, Drain(0), Put(0), SaveNamed]).await;
    world.client().root(RootOp::SetDiskState { disk, state: DiskState::Removed }).await.unwrap();
    let redo = world.contribute(Some(0)).await;
    let action = world.store.plan(2, &redo).await.1.action;
    assert!(
        matches!(&action, Action::Refuse(why) if why.contains("release named-8")),
        "{action:?}"
    );

    let as_advised = |request: &mut Request| {
        redo(request);
        request.from_generation = None;
    };
    world.store.recover(2, as_advised).await;
    world.boot().await;
    world.run(&[ReleaseBackup(0), Redo(0)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_daily_backup_frees_the_data_of_the_previous_one() {
    let mut world = World::start().await;
    world.run(&[Save, Put(0), Delete(3)]).await;
    sleep_ms(3000).await;
    let hold = world.holds().await.remove(0);
    assert_eq!((hold.bytes, hold.is_partial), (2 * OBJECT_BYTES as u64, false));
    assert_eq!(hold.age_seconds, Some(3));
    world.run(&[Save]).await;
    world.only_live_data_remains().await;

    let path = world.store.cluster.machines[0].config.dir.join("ashlar.holds.list");
    let file = world.store.disk(0).read(&path).unwrap();
    let body =
        [&7_u128.to_be_bytes()[..], &encode(&world.client().holds().await.unwrap())].concat();
    assert_eq!(file, [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat());
}

#[tokio::test(start_paused = true)]
async fn o3_holds_survive_random_steps() {
    random_steps(0, 3).await;
}

mod deep {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn o3_a_backup_of_moved_data_survives_a_redone_recovery() {
        let steps =
            [Recover, ChangeProfile, Drain(0), Save, Redo(0), ReleaseRecoveries, Restore(0)];
        World::start().await.run(&steps).await;
    }

    /// `ASHLAR_TEST_SEED` selects one seed.
    #[test]
    fn o3_holds_survive_many_random_steps() {
        let only = std::env::var("ASHLAR_TEST_SEED").ok().map(|seed| seed.parse().unwrap());
        for seed in only.map_or(1..=8, |seed| seed..=seed) {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().start_paused(true).build().unwrap();
            runtime.block_on(random_steps(seed, 6));
        }
    }
}

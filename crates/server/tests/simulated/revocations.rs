//! O4: acknowledged revocations and rotations survive every recovery.

use crate::cluster::{GATEWAY, sleep_ms, until};
use crate::recover::{Store, alone, copy};
use ashlar_api::Empty;
use ashlar_api::access::CONFIRM_RESTORE;
use ashlar_api::iam::{DELETE_KEY, DeleteKey};
use ashlar_auth::Auth;
use ashlar_client::Failure;
use ashlar_host::{Fault, Operation, Trouble};
use ashlar_s3::access::Identities;
use ashlar_server::backup::{restore_to, save};
use ashlar_server::identity::{NodeDir, RootKey};
use ashlar_server::operator::Member;
use ashlar_types::access::PublicAccessBlock;
use ashlar_types::identity::{EntityKind, FIRST_ACCOUNT};
use ashlar_types::{BucketName, BucketSetting, SettingChange};
use ashlar_wire::Security;
use std::path::Path;

const ALL: [usize; 4] = [0, 1, 2, GATEWAY];

/// A store, and what it has acknowledged.
struct Access {
    store: Store,
    root: String,
    valid: Vec<String>,
    revoked: Vec<String>,
    master: Option<String>,
    is_blocked: bool,
}

impl Access {
    async fn start() -> Self {
        let (store, root) = (Store::start().await, "ASHLTEST".to_owned());
        store.cluster.client().await_journal().await.unwrap();
        let (valid, revoked) = Default::default();
        Self { store, root, valid, revoked, master: None, is_blocked: false }
    }

    fn auth(&self) -> Auth {
        self.store.cluster.machines[GATEWAY].node().auth().clone()
    }

    fn member(&self) -> Member {
        Member::at(&self.store.cluster.operator, "127.0.0.4:7400", &Security::Plain)
    }

    async fn create_key(&mut self) {
        let auth = self.auth();
        let (key, _) = auth.new_access_key(FIRST_ACCOUNT, None).await.unwrap();
        let update = auth.update(|_, changes| {
            changes.put(key.clone());
            Ok::<_, Failure>(())
        });
        update.await.unwrap();
        self.valid.push(key.id);
    }

    async fn revoke_key(&mut self) {
        let (auth, id) = (self.auth(), self.valid.remove(0));
        let update = auth.update(|_, changes| {
            changes.delete(EntityKind::AccessKey, &id);
            Ok::<_, Failure>(())
        });
        update.await.unwrap();
        self.revoked.push(id);
    }

    async fn rotate_root_key(&mut self) {
        let (auth, id) = (self.auth(), format!("ROOT{}", self.revoked.len()));
        auth.rotate_root_key(&id, &auth.new_secret(), None).await.unwrap();
        self.revoked.push(std::mem::replace(&mut self.root, id));
    }

    async fn rotate_master_key(&mut self) {
        let auth = self.auth();
        let key = ashlar_crypto::Key::generate(|bytes| auth.host().random.fill(bytes));
        auth.rotate_master_key(&key, false).await.unwrap();
        self.master = Some(key.fingerprint());
    }

    async fn toggle_public_access_block(&mut self) {
        let block = BucketSetting::PublicAccessBlock(PublicAccessBlock::default());
        self.is_blocked ^= true;
        let change = match self.is_blocked {
            true => SettingChange::Put(block),
            false => SettingChange::Delete(block.kind()),
        };
        let bucket = self.bucket().await;
        self.store.cluster.client().change_bucket_setting(&bucket, change).await.unwrap();
    }

    async fn bucket(&self) -> ashlar_types::Bucket {
        let name = BucketName::parse("bucket").unwrap();
        let found = self.store.cluster.client().bucket_now(&name).await.unwrap().unwrap();
        ashlar_types::Bucket::clone(&found)
    }

    async fn check(&self) {
        self.auth().confirm_restore().await.unwrap();
        for node in self.store.cluster.nodes() {
            let (auth, node) = (node.auth(), node.node());
            for id in self.valid.iter().chain([&self.root]) {
                assert!(auth.resolve(id, None).await.is_ok(), "{node} refuses {id}");
            }
            for id in &self.revoked {
                assert!(auth.resolve(id, None).await.is_err(), "{node} accepts {id}");
            }
        }
        if let Some(master) = &self.master {
            assert_eq!(&self.auth().master_key().await.unwrap().fingerprint(), master);
        }
        let bucket = self.bucket().await;
        let (_, settings) = self.store.cluster.client().bucket_settings_at(&bucket).await.unwrap();
        assert_eq!(!settings.is_empty(), self.is_blocked);
    }

    /// Rotates the root key while node 3 is stopped. Then nodes 1 and 2 lose their metadata.
    async fn rotate_without_node_3(&mut self) {
        self.store.cluster.machines[2].stop().await;
        self.rotate_root_key().await;
        sleep_ms(1000).await;
        self.store.kill(&[0, 1, GATEWAY]).await;
        for index in [0, 1] {
            self.store.remove(index, &self.store.cluster.machines[index].config.meta_dir());
        }
    }

    /// The metadata lacks the root key, so one of the other nodes has to supply it.
    async fn check_once_node_3_has_the_root_key(&mut self) {
        self.store.boot(&ALL).await;
        let auth = self.store.cluster.machines[2].node().auth();
        until("node 3 has the root key", async || auth.resolve(&self.root, None).await.is_ok())
            .await;
        self.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn o4_a_node_that_missed_a_rotation_refuses_the_old_root_key_after_a_recovery() {
    let mut access = Access::start().await;
    access.rotate_without_node_3().await;
    access.store.recover_in_turn().await;
    access.store.cluster.machines[2].boot().await;
    let auth = access.store.cluster.machines[2].node().auth();
    until("node 3 has the identities", async || auth.last_known().restore_epoch() > 0).await;
    assert!(auth.resolve("ASHLTEST", None).await.is_err());
    access.store.boot(&[0, 1, GATEWAY]).await;
    access.check().await;
}

#[tokio::test(start_paused = true)]
async fn o4_the_newest_root_key_outlasts_a_recovery_from_an_outdated_replica() {
    let mut access = Access::start().await;
    access.rotate_root_key().await;
    access.rotate_without_node_3().await;
    access.store.recover(2, alone).await;
    access.check_once_node_3_has_the_root_key().await;
}

#[tokio::test(start_paused = true)]
async fn o1_a_node_reports_that_it_has_newer_metadata_than_the_recovery_used() {
    let mut access = Access::start().await;
    sleep_ms(10_000).await;
    let store = &mut access.store;
    store.kill(&[2, GATEWAY]).await;
    store.cluster.machines[GATEWAY].boot().await;
    sleep_ms(30_000).await;
    store.kill(&[0, 1, GATEWAY]).await;
    for index in [0, 1] {
        store.remove(index, &store.cluster.machines[index].config.meta_dir());
    }
    store.recover(2, alone).await;
    store.boot(&ALL).await;
    let reports = |index: usize| {
        store.cluster.machines[index].node().remarks().concat().contains("--from-generation 0")
    };
    until("node 1 reports its metadata", async || reports(0)).await;
    assert!(!reports(2));
}

#[tokio::test(start_paused = true)]
async fn o4_the_newest_root_key_outlasts_the_restore_of_a_backup() {
    let mut access = Access::start().await;
    access.rotate_root_key().await;
    let (host, backup) = (&access.store.cluster.operator, Path::new("/backup"));
    let member = Member::at(host, "127.0.0.1:7400", &Security::Plain);
    Box::pin(save(host, &member, backup)).await.unwrap();
    copy(&*host.disk, access.store.disk(2), backup);
    access.rotate_without_node_3().await;
    let machine = &access.store.cluster.machines[2];
    access.store.remove(2, &machine.config.meta_dir());
    Box::pin(restore_to(&machine.hardware.boot().0, backup, &machine.config, None)).await.unwrap();
    access.check_once_node_3_has_the_root_key().await;
}

#[tokio::test(start_paused = true)]
async fn o4_a_recovery_that_missed_a_revocation_cannot_be_confirmed_until_it_is_redone() {
    let mut access = Access::start().await;
    access.create_key().await;
    sleep_ms(10_000).await;
    let epoch = access.store.cluster.client().map().epoch;
    access.store.cluster.machines[2].stop().await;
    access.revoke_key().await;
    assert_eq!(access.store.cluster.client().map_now().await.unwrap().epoch, epoch);
    access.store.kill(&[0, 1, GATEWAY]).await;
    for index in [0, 1] {
        access.store.remove(index, &access.store.cluster.machines[index].config.meta_dir());
    }
    access.store.recover(2, alone).await;
    access.store.boot(&ALL).await;
    sleep_ms(10_000).await;
    let refusal = access.member().api().call(&CONFIRM_RESTORE, &Empty {}).await.unwrap_err();
    for advice in ["--from-generation 0", "`--map` and the newest file `cluster-map-0`"] {
        assert!(refusal.message.contains(advice), "{refusal}");
    }
    assert!(access.auth().resolve(&access.revoked[0], None).await.is_err());

    access.store.lose(&[1, 2]).await;
    let redo = access.store.recover(0, |request| {
        request.without = vec!["node-2".to_owned(), "node-3".to_owned()];
        request.from_generation = Some(0);
    });
    redo.await;
    access.store.boot(&ALL).await;
    sleep_ms(10_000).await;
    assert!(!access.store.cluster.machines[0].node().remarks().concat().contains("newer metadata"));
    access.check().await;
}

#[tokio::test(start_paused = true)]
async fn o4_the_root_key_of_a_backup_overrides_older_key_files() {
    let mut access = Access::start().await;
    access.rotate_root_key().await;
    let (host, backup) = (&access.store.cluster.operator, Path::new("/backup"));
    Box::pin(save(host, &access.member(), backup)).await.unwrap();
    copy(&*host.disk, access.store.disk(2), backup);
    access.store.lose(&[0, 1, 2]).await;
    let old =
        RootKey { access_key: access.revoked[0].clone(), secret_key: "revoked secret".to_owned() };
    for machine in &access.store.cluster.machines {
        NodeDir::open(&machine.hardware.boot().0, &machine.config.dir)
            .unwrap()
            .set_root_key(&old)
            .unwrap();
    }
    let machine = &access.store.cluster.machines[2];
    Box::pin(restore_to(&machine.hardware.boot().0, backup, &machine.config, None)).await.unwrap();
    access.store.boot(&ALL).await;
    access.check().await;
}

#[tokio::test(start_paused = true)]
async fn o4_a_retry_is_not_acknowledged_before_the_archive_has_the_change() {
    let mut access = Access::start().await;
    access.create_key().await;
    let disks = || access.store.cluster.machines.iter().map(|one| one.hardware.faulty().unwrap());
    let full = Trouble::Error(std::io::ErrorKind::StorageFull);
    disks().for_each(|disk| disk.add(Fault::always(Operation::Write, full).on("/archive/")));
    let (api, auth) = (access.member().api(), access.auth());
    let request = DeleteKey { account: None, access_key: access.valid[0].clone() };
    let master = ashlar_crypto::Key::generate(|bytes| auth.host().random.fill(bytes));
    for _ in 0..2 {
        let error = api.call(&DELETE_KEY, &request).await.unwrap_err();
        assert!(error.status >= 500, "{error}");
        auth.rotate_master_key(&master, false).await.unwrap_err();
    }
    disks().for_each(|disk| disk.heal());
    until("the key is reported as deleted", async || {
        api.call(&DELETE_KEY, &request).await.unwrap_err().status == 404
    })
    .await;
}

/// All metadata is lost as soon as the last change returns. Some recoveries redo an earlier one.
async fn random_recoveries(seed: u64) {
    let mut access = Access::start().await;
    let (dice, _) =
        ashlar_host::SimHost::new(&access.store.cluster.fabric, [127, 0, 0, 8].into(), seed).boot();
    let below = |bound| dice.random.next_u64() % bound;
    access.create_key().await;
    let mut source = 0;
    for generation in 0..3 {
        // The data range must be archived in this generation.
        sleep_ms(10_000).await;
        for _ in 0..4 {
            match below(5) {
                0 => access.rotate_root_key().await,
                1 => access.rotate_master_key().await,
                2 => access.toggle_public_access_block().await,
                3 if !access.valid.is_empty() => access.revoke_key().await,
                _ => access.create_key().await,
            }
        }
        access.store.lose(&[0, 1, 2]).await;
        let from = (generation > 0 && below(3) > 0).then(|| below(source + 1));
        source = from.unwrap_or(generation);
        println!("seed {seed}: recovery {generation}, from generation {from:?}");
        let recovery = access.store.recover(2, |request| {
            alone(request);
            request.from_generation = from;
        });
        recovery.await;
        access.store.boot(&ALL).await;
        access.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn o4_changes_of_access_survive_random_recoveries() {
    Box::pin(random_recoveries(1)).await;
}

mod deep {
    #[test]
    fn o4_changes_of_access_survive_many_random_recoveries() {
        for seed in 2..=20 {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().start_paused(true).build().unwrap();
            runtime.block_on(Box::pin(super::random_recoveries(seed)));
        }
    }
}

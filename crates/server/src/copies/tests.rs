pub(crate) mod machine;
mod random;

use super::*;
use ashlar_host::{CutStyle, Disk, Fault, FaultyDisk, OpenMode, Operation, Trouble};
use machine::{Machine, boot_directory, last_index, mount, open_log};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn c1_six_disks_survive_a_power_cut_that_destroys_any_two() {
    for lost in (1..=6).flat_map(|one| (1..one).map(move |other| [one, other])) {
        let mut machine = Machine::used(6, 3).await;
        lost.into_iter().for_each(|disk| machine.wipe(disk));
        assert_eq!(machine.run().await.unwrap().len(), 3, "{lost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn c1_every_disk_can_be_replaced_in_turn() {
    let mut machine = Machine::used(3, 2).await;
    for disk in [1, 2, 3, 1] {
        machine.replace(disk);
        assert_eq!(machine.run().await.unwrap().len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn c1_neither_half_of_the_disks_starts() {
    let mut machine = Machine::used(4, 3).await;
    for half in [[1, 3], [2, 4]] {
        machine.mount_only(&half);
        assert!(machine.refusal().await.contains("only 2 of this node's 4 disks"));
    }
    machine.mount_only(&[1, 2, 3, 4]);
    machine.run().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn c1_a_running_node_survives_either_of_two_disks_and_the_failed_one_never_starts() {
    for (failed, other) in [(1, 2), (2, 1)] {
        let mut machine = Machine::used(2, 2).await;
        let node = machine.start().await.unwrap();
        machine.fail(failed, Fault::always(Operation::Write, Trouble::Device));
        assert_eq!(machine.append(&node.wal, 1).await.is_err(), failed == 1);
        assert_eq!(node.copies.should_restart(), failed == 1);
        machine.cut(CutStyle::DropAll).await;
        machine.mount_only(&[other]);
        machine.run().await.unwrap();
        machine.mount_only(&[failed]);
        assert!(machine.refusal().await.contains("ashlar recover"));
    }
}

#[tokio::test(start_paused = true)]
async fn c1_a_copy_is_outdated_before_the_write_that_it_missed_returns() {
    let mut machine = Machine::used(3, 2).await;
    let node = machine.start().await.unwrap();
    machine.fail(2, Fault::always(Operation::Write, Trouble::Device));
    machine.append(&node.wal, 1).await.unwrap();
    machine.cut(CutStyle::DropAll).await;
    machine.mount_only(&[2, 3]);
    assert!(machine.refusal().await.contains("no disk with a current copy"));
}

#[tokio::test(start_paused = true)]
async fn c1_a_damaged_log_never_overwrites_an_intact_one() {
    for (kind, offset) in [(0, 0), (1, 512), (1, 1024), (2, 3), (2, 600), (2, 1100)] {
        let mut machine = Machine::used(3, 2).await;
        let copies = machine.run().await.unwrap();
        machine.damage(machine.logs(&copies[0]).last().unwrap(), kind, offset);
        assert_eq!(machine.run().await.unwrap()[0], copies[1]);
        machine.wipe(2);
        machine.run().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn c1_a_drained_disk_is_in_use_until_the_node_runs_from_another() {
    let mut machine = Machine::used(2, 1).await;
    let node = machine.start().await.unwrap();
    machine.append(&node.wal, 1).await.unwrap();
    machine.draining.extend([1, 2]);
    node.copies.balance(&machine.demand()).unwrap();
    assert!(node.copies.is_stuck() && !node.copies.should_restart());
    machine.draining.remove(&2);
    node.copies.balance(&machine.demand()).unwrap();
    assert!(node.copies.should_restart() && node.copies.disks_in_use().contains(&DiskId(1)));
    machine.append(&node.wal, 20).await.unwrap();
    machine.cut(CutStyle::DropAll).await;
    let node = machine.start().await.unwrap();
    node.copies.balance(&machine.demand()).unwrap();
    assert_eq!(node.copies.disks_in_use(), BTreeSet::from([DiskId(2)]));
    machine.cut(CutStyle::DropAll).await;
    machine.wipe(1);
    machine.run().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn d5_damage_under_a_running_node_is_found_and_repaired() {
    for kind in 0..3 {
        let mut machine = Machine::used(2, 2).await;
        let node = machine.start().await.unwrap();
        let logs: Vec<_> = node.copy_dirs().iter().map(|dir| machine.logs(dir).remove(0)).collect();
        machine.damage(&logs[1], kind, 600);
        node.copies.verifiable_files().iter().for_each(|name| node.copies.verify(name).unwrap());
        // A deleted file may still be open, so its copy is replaced.
        for count in [if kind == 0 { 1 } else { 2 }, 2] {
            node.copies.balance(&machine.demand()).unwrap();
            assert_eq!(node.copies.count(), count);
            node.host.clock.sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(
            machine.files().read(&logs[0]).unwrap(),
            machine.files().read(&logs[1]).unwrap()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn d5_copies_that_are_damaged_in_different_places_repair_each_other() {
    let mut machine = Machine::used(2, 2).await;
    let node = machine.start().await.unwrap();
    let logs: Vec<_> = node.copy_dirs().iter().map(|dir| machine.logs(dir).remove(0)).collect();
    let intact = machine.files().read(&logs[0]).unwrap();
    machine.damage(&logs[0], 2, 600);
    machine.damage(&logs[1], 2, 1100);
    node.copies.verifiable_files().iter().for_each(|name| node.copies.verify(name).unwrap());
    assert!(logs.iter().all(|log| machine.files().read(log).unwrap() == intact));
    assert_eq!(node.copies.count(), 2);
}

/// A log that has lost records may have lost a vote. Only an empty one makes the replicas rejoin as learners.
#[tokio::test(start_paused = true)]
async fn r7_a_cluster_node_never_uses_a_log_that_may_lack_a_vote() {
    let mut machine = Machine::new(2, 1, 1);
    machine.is_replicated = true;
    let node = machine.start().await.unwrap();
    machine.append(&node.wal, 3).await.unwrap();
    node.copies.record_log_end(node.wal.durable_end().unwrap()).unwrap();
    let old = node.dir.identity().unwrap().unwrap();
    machine.cut(CutStyle::DropAll).await;
    machine.damage(&machine.logs(&mount(1).join("node"))[0], 1, 1024);
    for disks in [&[1, 2][..], &[2]] {
        machine.mount_only(disks);
        assert_eq!(machine.refusal().await, "the log is lost");
    }
    reset(&machine.boot(), &machine.config()).await.unwrap();
    machine.exposed = 0;
    machine.mount_only(&[1, 2]);
    let node = machine.start().await.unwrap();
    assert_eq!(last_index(&node.wal), 0);
    assert!(node.dir.identity().unwrap().unwrap().incarnation > old.incarnation + (1 << 30));
    assert!(machine.files().exists(&node.dir.path(files::FOUNDED)));
    assert!(machine.files().exists(&mount(1).join("node/meta.replaced-1/wal")));
}

#[tokio::test(start_paused = true)]
async fn o4_a_second_recovery_keeps_the_newest_keys_of_a_node_without_data_disks() {
    let mut machine = Machine::used(1, 1).await;
    let (host, mut config) = (machine.boot(), machine.config());
    (config.dir, config.data.disks) = ("/metadata-only".into(), Vec::new());
    host.disk.create_dir_all(&config.dir).unwrap();
    let [identity_file, key_file] =
        [record::IDENTITY, files::ROOT_KEY].map(|it| config.dir.join(it));
    let mut identity =
        crate::identity::Identity::new(ashlar_types::ClusterId(1), ashlar_types::NodeId(1));
    for key in [b"first key", b"other key"] {
        identity.incarnation += 1;
        host.disk.replace(&identity_file, &serde_json::to_vec(&identity).unwrap()).unwrap();
        host.disk.replace(&key_file, key).unwrap();
        reset(&host, &config).await.unwrap();
        assert_eq!(host.disk.read(&key_file).unwrap(), key);
        identity = serde_json::from_slice(&host.disk.read(&identity_file).unwrap()).unwrap();
    }
}

/// Four disks as an earlier release leaves them, with the mirror on the second.
async fn mirrored() -> Machine {
    let mut machine = Machine::new(4, 3, 1);
    let (host, home) = (machine.boot(), mount(1).join("node"));
    let start = boot_directory(&host, &home).unwrap().identity().unwrap();
    machine.append(&open_log(&host, &home).unwrap(), 3).await.unwrap();
    machine.cut(CutStyle::DropAll).await;
    let (disk, copy) = (machine.files(), |disk| mount(disk).join("disk/node-copy"));
    disk.create_dir_all(&copy(2).join("meta/wal")).unwrap();
    for name in files::list_copied(disk, &home).unwrap().into_iter().chain(["identity.json".into()])
    {
        disk.replace(&copy(2).join(&name), &disk.read(&home.join(name)).unwrap()).unwrap();
    }
    for dir in (1..=4).map(copy).chain([home]) {
        let marker = serde_json::json!({"start": start, "is_single": false, "is_copy": disk.exists(&dir), "disks": 4});
        disk.create_dir_all(&dir).unwrap();
        disk.replace(&dir.join("mirror.json"), marker.to_string().as_bytes()).unwrap();
    }
    machine
}

#[tokio::test(start_paused = true)]
async fn c1_a_mirror_converts_although_a_power_cut_at_any_step_destroys_a_copy() {
    for lost in [1, 2] {
        for steps in 0.. {
            let mut machine = mirrored().await;
            machine.disk().cut_after(steps, CutStyle::Torn { seed: steps });
            let is_done = machine.run().await.is_ok();
            machine.wipe(lost);
            let copies =
                machine.run().await.unwrap_or_else(|error| panic!("step {steps}: {error}"));
            assert_eq!(copies.len(), 3);
            if is_done {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn c1_a_conversion_needs_a_majority_and_takes_the_longer_log() {
    let mut machine = mirrored().await;
    machine.mount_only(&[2, 4]);
    assert!(machine.refusal().await.contains("only 2 of"));
    machine.mount_only(&[1, 2, 3, 4]);
    machine.damage(&machine.logs(&mount(1).join("node"))[0], 1, 1024);
    machine.run().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_start_reads_only_the_ends_of_large_snapshots() {
    let bytes_read = async |length: usize| {
        let mut machine = Machine::used(2, 2).await;
        let node = machine.start().await.unwrap();
        node.host
            .disk
            .replace(&node.dir.path("meta/snapshots/range-1.snapshot"), &vec![1; length])
            .unwrap();
        machine.cut(CutStyle::DropAll).await;
        let before = machine.disk().bytes_read();
        machine.run().await.unwrap();
        machine.disk().bytes_read() - before
    };
    assert_eq!(bytes_read(2 << 20).await, bytes_read(6 << 20).await);
}

#[test]
fn edits_of_the_small_files_are_kept_and_damage_is_not() {
    let key = |secret: &str| format!(r#"{{"access_key":"admin","secret_key":"{secret}"}}"#);
    let files = |text: &str| Files::from([("root.json".to_owned(), text.to_owned())]);
    let old = key("secret-1");
    for (present, is_edit) in [
        (key("other"), true),
        (key("secret-2"), true),
        (key("Secret-1"), false),
        (old[..9].to_owned(), false),
    ] {
        let mut recorded = files(&old);
        files::merge_edits(&mut recorded, files(&present));
        assert_eq!(recorded, files(if is_edit { &present } else { &old }));
    }
}

/// On real threads, because the simulation never interleaves blocking work.
#[tokio::test]
async fn c1_a_copy_that_is_added_under_load_is_complete_and_a_hung_one_is_dropped() {
    let mut machine = Machine::used(3, 1).await;
    let faulty = FaultyDisk::new(Arc::new(machine.disk().boot()));
    let (mut host, mut config) =
        (Host::real().with_disk(Arc::new(faulty.clone())), machine.config());
    let Located::Ready(copies) = Copies::locate(&mut host, &mut config).await.unwrap() else {
        panic!("lost")
    };
    let wal = open_log(&host, &config.dir).unwrap();
    machine.append(&wal, 100).await.unwrap();
    let (shared, demand) = (copies.clone(), Demand { copies: 3, ..machine.demand() });
    let (added, written) = tokio::join!(
        host.tasks.run_blocking(move || shared.balance(&demand)),
        machine.append(&wal, 200)
    );
    assert!(added.is_ok() && written.is_ok() && copies.count() == 3);
    faulty.add(Fault::always(Operation::Write, Trouble::Hang).on("/mnt/3/"));
    machine.append(&wal, 1).await.unwrap();
    assert_eq!(copies.count(), 2);
    faulty.heal();
    wal.close().await;
    let copy = open_log(&host, &mount(2).join("disk/node-copy")).unwrap();
    assert_eq!(last_index(&copy), machine.exposed);
}

#[tokio::test(start_paused = true)]
async fn consecutive_partial_probes_find_any_lost_file() {
    for lost in [0, 17, 49] {
        let mut machine = Machine::used(2, 2).await;
        let node = machine.start().await.unwrap();
        let (set, name) =
            (&node.copies.set, |number| format!("meta/snapshots/{number:02}.snapshot"));
        node.host.disk.create_dir_all(&set.root.join(files::SNAPSHOTS)).unwrap();
        for number in 0..50 {
            node.host.disk.replace(&set.root.join(name(number)), b"rows").unwrap();
        }
        let count_after_probes = || {
            (0..4).for_each(|round| assert_eq!(node.copies.probe_some(round).unwrap(), None));
            node.copies.count()
        };
        assert_eq!(count_after_probes(), 2);
        let secondary = set.secondaries.lock()[0].node_dir();
        machine.files().remove_file(&secondary.join(name(lost))).unwrap();
        assert_eq!(count_after_probes(), 1, "{lost}");
    }
}

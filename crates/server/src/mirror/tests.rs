use super::*;
use crate::identity::NodeDir;
use ashlar_host::{CutStyle, Fault, FaultyDisk, OpenMode, Operation, SimDisk, Trouble};
use ashlar_types::{ClusterId, NodeId};

const MOUNTS: [&str; 4] = ["/1", "/2", "/3", "/4"];

fn machine() -> SimDisk {
    let disk = SimDisk::new();
    for dir in MOUNTS.map(|mount| Path::new(mount).join("disk")) {
        disk.create_dir_all(&dir).unwrap();
        (&disk as &dyn Disk).replace(&dir.join("ashlar.super"), b"").unwrap();
    }
    disk
}

/// Starts as a node does. Returns its view of the disks and the path of its log.
async fn start(disk: &SimDisk) -> Result<(Arc<dyn Disk>, PathBuf)> {
    let mirror = attach(Arc::new(disk.boot())).await?;
    Ok((mirror.disk, mirror.source.join(tree::LOG).join("log")))
}

async fn attach(disk: Arc<dyn Disk>) -> Result<Mirror> {
    let mut host = Host::real().with_disk(disk.clone());
    let mut config = NodeConfig::on_disks(Path::new("/1"), &MOUNTS.map(PathBuf::from));
    let mirror = Mirror::locate(&mut host, &mut config).await?;
    let dir = NodeDir::open(&host, &config.dir)?;
    let identity =
        dir.boot(dir.identity()?.unwrap_or_else(|| Identity::new(ClusterId(1), NodeId(1))))?;
    config.data.disks.retain(|dir| disk.exists(dir));
    mirror.attach(identity, &config.data.disks, true)?;
    host.disk.create_dir_all(&config.dir.join(tree::LOG))?;
    Ok(mirror)
}

async fn commit(disk: &SimDisk, value: u8) -> Result<()> {
    let (disk, log) = start(disk).await?;
    Ok(disk.replace(&log, &[value])?)
}

async fn committed(disk: &SimDisk) -> u8 {
    let (disk, log) = start(disk).await.unwrap();
    disk.read(&log).unwrap()[0]
}

#[tokio::test]
async fn a_synced_write_survives_a_power_cut_that_destroys_any_disk() {
    for lost in MOUNTS {
        let disk = machine();
        commit(&disk, 1).await.unwrap();
        let (view, log) = start(&disk).await.unwrap();
        let file = view.open(&log, OpenMode::ReadWrite).unwrap();
        file.write_at(&[2], 0).unwrap();
        file.sync_data().unwrap();
        disk.cut(CutStyle::DropAll);
        disk.remove_dir_all(Path::new(lost)).unwrap();
        assert_eq!(committed(&disk).await, 2, "{lost}");
    }
}

#[tokio::test]
async fn the_copies_agree_after_a_power_cut_at_any_step() {
    for steps in 0.. {
        let disk = machine();
        commit(&disk, 1).await.unwrap();
        disk.cut_after(steps, CutStyle::DropAll);
        let is_acknowledged = commit(&disk, 2).await.is_ok();
        disk.cut_after(u64::MAX, CutStyle::DropAll);
        disk.cut(CutStyle::DropAll);
        let recovered = committed(&disk).await;
        disk.remove_dir_all(Path::new("/1")).unwrap();
        assert_eq!(committed(&disk).await, recovered, "cut after {steps} steps");
        if is_acknowledged {
            assert_eq!(recovered, 2);
            break;
        }
    }
}

#[tokio::test]
async fn a_copy_that_missed_writes_is_never_used() {
    let disk = machine();
    let files: &dyn Disk = &disk;
    commit(&disk, 1).await.unwrap();
    let names = [tree::IDENTITY, marker::FILE, "meta/wal/log"];
    let image = names
        .map(|name| Path::new("/1/node").join(name))
        .map(|path| (files.read(&path).unwrap(), path));
    let roll_back =
        || image.iter().try_for_each(|(bytes, path)| files.replace(path, bytes)).unwrap();
    commit(&disk, 2).await.unwrap();
    roll_back();
    assert_eq!(committed(&disk).await, 2);
    roll_back();
    for (lost, refusal) in [("/2", "is outdated"), ("/3", "is outdated"), ("/4", "only 1 of")] {
        disk.remove_dir_all(Path::new(lost)).unwrap();
        let error = commit(&disk, 3).await.unwrap_err().to_string();
        assert!(error.contains(refusal), "{error}");
    }
}

#[tokio::test]
async fn a_failed_mirror_is_marked_outdated_before_the_write_returns() {
    let disk = machine();
    let (view, log) = start(&disk).await.unwrap();
    disk.fail_sync_after(1);
    view.replace(&log, &[1]).unwrap();
    disk.cut(CutStyle::DropAll);
    let config = NodeConfig::on_disks(Path::new("/1"), &MOUNTS.map(PathBuf::from));
    disk.remove_dir_all(Path::new("/1")).unwrap();
    let places: Vec<Place> =
        places(&config).into_iter().map(|dir| Place::read(&disk, dir)).collect();
    assert!(places[2].identity.is_some() && marker::current(&places).unwrap().is_empty());
}

const SNAPSHOT: &str = "/1/node/meta/snapshots/range-1.snapshot";
const SNAPSHOT_COPY: &str = "/2/disk/node-copy/meta/snapshots/range-1.snapshot";

async fn machine_with_snapshot(bytes: usize) -> SimDisk {
    let disk = machine();
    let (view, _) = start(&disk).await.unwrap();
    view.create_dir_all(Path::new(SNAPSHOT).parent().unwrap()).unwrap();
    view.replace(Path::new(SNAPSHOT), &vec![1; bytes]).unwrap();
    disk
}

fn snapshots_agree(disk: &(dyn Disk + 'static)) -> bool {
    disk.read(Path::new(SNAPSHOT)).unwrap() == disk.read(Path::new(SNAPSHOT_COPY)).unwrap()
}

async fn compare_skipped(mirror: &Mirror) {
    verify::compare_skipped(&Host::real(), mirror.disk.link.get().unwrap()).await;
}

#[tokio::test]
async fn a_start_reads_only_the_ends_of_snapshots_and_indexed_log_files() {
    // The first batch header of generation 5.
    let words = [0x1122_3344_5566_7788_u64, 5, 9, 4, 1024, 3, 0x1_0000_0033, 0xb288_f798 << 32];
    let header = [&b"ashwal\x01\0"[..], &words.map(u64::to_le_bytes).concat()].concat();
    let bytes_read = async |bytes: usize, index: &str| {
        let disk = machine_with_snapshot(bytes).await;
        let (view, log) = start(&disk).await.unwrap();
        let content = [header.clone(), vec![0; bytes]].concat();
        view.replace(&log.with_file_name("wal-0000000001.log"), &content).unwrap();
        view.replace(&log.with_file_name(index), b"").unwrap();
        disk.cut(CutStyle::DropAll);
        let before = disk.bytes_read();
        let mirror = attach(Arc::new(disk.boot())).await.unwrap();
        let read = disk.bytes_read() - before;
        compare_skipped(&mirror).await;
        assert!(mirror.is_active() && !mirror.can_take_over());
        read
    };
    let small = bytes_read(150_000, "index-0000000005").await;
    assert_eq!(bytes_read(1_500_000, "index-0000000005").await, small);
    assert!(bytes_read(150_000, "index-0000000004").await > small + 300_000);
}

#[tokio::test]
async fn the_copies_of_a_snapshot_agree_after_a_power_cut_at_any_step_of_its_replacement() {
    for steps in 0.. {
        let disk = machine_with_snapshot(4096).await;
        let (view, _) = start(&disk).await.unwrap();
        disk.cut_after(steps, CutStyle::Torn { seed: steps });
        let is_done = view.replace(Path::new(SNAPSHOT), &[2; 4096]).is_ok();
        disk.cut_after(u64::MAX, CutStyle::DropAll);
        start(&disk).await.unwrap();
        assert!(snapshots_agree(&disk), "cut after {steps} steps");
        if is_done {
            break;
        }
    }
}

#[tokio::test]
async fn a_damaged_mirror_is_found_in_the_background_and_repaired_by_the_next_start() {
    let disk = machine_with_snapshot(4096).await;
    disk.flip(Path::new(SNAPSHOT_COPY), 2000).unwrap();
    let mirror = attach(Arc::new(disk.boot())).await.unwrap();
    compare_skipped(&mirror).await;
    assert!(!mirror.is_active());
    assert!(attach(Arc::new(disk.boot())).await.unwrap().is_active());
    assert!(snapshots_agree(&disk));
}

#[tokio::test]
async fn the_mirror_takes_over_if_a_skipped_file_is_unreadable() {
    let disk = Arc::new(FaultyDisk::new(Arc::new(machine_with_snapshot(3 << 20).await)));
    let mirror = attach(disk.clone()).await.unwrap();
    // The ends take two reads.
    let fail_third_read =
        || disk.add(Fault::once(Operation::Read, Trouble::Device, 2).on(SNAPSHOT));
    fail_third_read();
    compare_skipped(&mirror).await;
    assert!(mirror.can_take_over());
    fail_third_read();
    let mirror = attach(disk.clone()).await.unwrap();
    assert!(Path::new(SNAPSHOT_COPY).starts_with(&mirror.source));
    assert!(mirror.is_active() && !settled::is_suspect(&*disk, &mirror.home));
}

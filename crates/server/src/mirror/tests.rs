use super::*;
use crate::identity::NodeDir;
use ashlar_host::{CutStyle, OpenMode, SimDisk};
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
    let mut host = Host::real().with_disk(Arc::new(disk.boot()));
    let mut config = NodeConfig::on_disks(Path::new("/1"), &MOUNTS.map(PathBuf::from));
    let mirror = Mirror::locate(&mut host, &mut config).await?;
    let dir = NodeDir::open(&host, &config.dir)?;
    let identity =
        dir.boot(dir.identity()?.unwrap_or_else(|| Identity::new(ClusterId(1), NodeId(1))))?;
    config.data.disks.retain(|dir| disk.exists(dir));
    mirror.attach(identity, &config.data.disks, true)?;
    host.disk.create_dir_all(&config.dir.join(tree::LOG))?;
    Ok((host.disk, config.dir.join(tree::LOG).join("log")))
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

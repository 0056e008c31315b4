//! What a disk does to files behind the back of those who wrote them: bits turn, sectors are lost, or lie elsewhere.

use ashlar_host::{Disk, OpenMode, SimDisk};
use std::path::{Path, PathBuf};

const SECTOR: u64 = 512;
/// Bytes of the input that make one damage.
const STEP: usize = 6;

/// Damages the files below the directories as the input says, at most 64 times.
pub(crate) fn strike(disk: &SimDisk, directories: &[&str], input: &[u8]) {
    let list = |dir: &&str| disk.list(Path::new(dir)).unwrap_or_default();
    let is_file = |path: &PathBuf| disk.list(path).is_err();
    let files: Vec<PathBuf> = directories.iter().flat_map(list).filter(is_file).collect();
    for &step in input.as_chunks().0.iter().take(64) {
        strike_once(disk, &files, step);
    }
}

fn strike_once(disk: &SimDisk, files: &[PathBuf], step: [u8; STEP]) {
    let [which, how, a, b, c, value] = step;
    let Some(path) = files.get(usize::from(which) % files.len().max(1)) else { return };
    let file = disk.open(path, OpenMode::ReadWrite).expect("the file is there");
    let length = file.len().expect("it has a length");
    if length < 2 * SECTOR {
        return;
    }
    let at = (u64::from_le_bytes([a, b, c, 0, 0, 0, 0, 0]) * length) >> 24;
    let sector = at / SECTOR * SECTOR;
    let read = |offset: u64, length: usize| {
        let mut bytes = vec![0; length];
        let found = file.read_at(&mut bytes, offset).expect("it is read");
        bytes.truncate(found);
        bytes
    };
    let (bytes, offset) = match how % 4 {
        0 => (read(at, 1).iter().map(|byte| byte ^ value.max(1)).collect(), at),
        1 => (vec![0; read(sector, 512).len()], sector),
        2 => (vec![value; read(sector, 512).len()], sector),
        // what belongs here lies there: the sector of another place
        _ => {
            let from = (sector + SECTOR * u64::from(value)) % (length / SECTOR * SECTOR);
            (read(from, read(sector, 512).len()), sector)
        }
    };
    file.write_at(&bytes, offset).expect("it is written");
    file.sync_data().expect("it is synced");
}

/// One damage of each kind.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    (0..4).map(|how| vec![1, how, 0, 0, 4, 1, 0, how, 9, 9, 2, 3]).chain([Vec::new()]).collect()
}

//! A store with a damaged file has all of its rows or refuses to open.

#![expect(clippy::disallowed_methods, reason = "fjall uses the real file system")]

use super::tests::{count, row};
use super::*;
use ashlar_host::{Disk, RealDisk};
use std::collections::BTreeMap;

const BATCHES: u32 = 4;

type Image = BTreeMap<PathBuf, Vec<u8>>;

/// All files below `dir`, by relative path.
pub(super) fn image(dir: &Path) -> Image {
    let (mut files, mut paths) = (Image::new(), vec![dir.to_owned()]);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(RealDisk.list(&path).unwrap());
        } else {
            files.insert(path.strip_prefix(dir).unwrap().to_owned(), std::fs::read(&path).unwrap());
        }
    }
    files
}

/// Adds a row, and overwrites row 0.
fn batch(number: u32) -> Writes {
    Writes([0, number].map(|key| (row(key), Some(row(number)))).into())
}

/// Whether the image opens. Panics if its rows are wrong.
fn opens(files: &Image, case: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    for (path, bytes) in files {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    let Ok(map) = FjallMap::open(dir.path()) else { return false };
    let view = map.view();
    let found = (count(&*view), view.get(&row(0)));
    assert_eq!(found, (BATCHES as usize + 1, Ok(Some(row(BATCHES)))), "{case}");
    true
}

#[test]
fn c1_no_flipped_truncated_or_deleted_file_changes_the_rows() {
    let dir = tempfile::tempdir().unwrap();
    let map = FjallMap::open(dir.path()).unwrap();
    for number in 1..=BATCHES {
        map.write(batch(number)).unwrap();
        if number % 2 == 0 {
            map.sync().unwrap();
        }
    }
    drop(map);
    let intact = image(dir.path());
    assert!(opens(&intact, "intact"));
    for (path, bytes) in &intact {
        let mut files = intact.clone();
        // Every field of eight bytes in a manifest, and a sample of a table.
        for offset in (0..bytes.len()).step_by((bytes.len() / 50).max(8)) {
            files.get_mut(path).unwrap()[offset] ^= 4;
            opens(&files, &format!("{path:?} flipped at {offset}"));
            files.get_mut(path).unwrap()[offset] ^= 4;
        }
        for length in [bytes.len() / 2, 0] {
            files.get_mut(path).unwrap().truncate(length);
            opens(&files, &format!("{path:?} truncated to {length}"));
        }
        files.remove(path);
        opens(&files, &format!("{path:?} deleted"));
    }
}

#[test]
fn c1_no_flipped_sequence_number_in_an_old_journal_changes_the_rows() {
    let dir = tempfile::tempdir().unwrap();
    FjallMap::open(dir.path()).unwrap().write(batch(1)).unwrap();
    // As an earlier release writes after a rollback.
    let db = Database::builder(dir.path()).open().unwrap();
    let rows = db.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
    for number in 2..=BATCHES {
        let mut journaled = db.batch();
        for (key, value) in batch(number).0 {
            journaled.insert(&rows, key, value.unwrap());
        }
        journaled.commit().unwrap();
    }
    drop((rows, db));
    let (intact, journal) = (image(dir.path()), Path::new("0.jnl"));
    assert!(opens(&intact, "intact"));
    let length = intact[journal].len();
    for start in (0..length).step_by(length / 3) {
        for bit in 0..64 {
            let mut files = intact.clone();
            files.get_mut(journal).unwrap()[start + 5 + bit / 8] ^= 1 << (bit % 8);
            opens(&files, &format!("bit {bit} of the batch at {start}"));
        }
    }
    drop(FjallMap::open(dir.path()).unwrap());
    let converted = image(dir.path());
    assert!(converted[journal].is_empty() && opens(&converted, "converted"));
}

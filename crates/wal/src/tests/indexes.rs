//! A start reads indexes instead of sealed files, and damage in either is still found.

use super::crash::all_seen;
use super::*;
use crate::{GroupHealth, index};
use ashlar_host::{CutStyle, Disk, OpenMode};

fn indexes(disk: &SimDisk) -> Vec<u64> {
    disk.list(Path::new(DIR)).unwrap().iter().filter_map(|path| index::generation(path)).collect()
}

/// Without spares, the choice of files does not depend on the zeroing thread.
fn open(disk: &SimDisk) -> Wal {
    Wal::open_with(&host(disk), WalConfig { spare_files: 0, ..config(8192) }, SMALL).unwrap()
}

/// A closed log with entries 1 to 10 in two indexed files, and 11 and 12 in the newest.
fn indexed() -> SimDisk {
    let disk = SimDisk::new();
    let wal = open(&disk);
    for index in 1..=12 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 1200)])).unwrap();
    }
    while wal.maintain().is_some() {}
    close(&wal);
    assert_eq!(indexes(&disk), [1, 2]);
    disk
}

/// An offset in the payload of entry 2.
const SECOND_ENTRY: u64 = 1536 + 300;

#[test]
fn a_start_reads_little_more_of_a_log_ten_times_as_large() {
    let bytes_read = |files: u64, is_crash: bool| {
        let disk = SimDisk::new();
        let config = WalConfig { spare_files: 0, ..config(1 << 20) };
        let open = || Wal::open_with(&host(&disk), config.clone(), SMALL).unwrap();
        let wal = open();
        // Fifteen batches fill a file.
        for first in (0..files * 15 * 16).step_by(16) {
            let entries = (first..first + 16).map(|index| entry(index, 1, 4096)).collect();
            put(&wal, 1, Record::Append(entries)).unwrap();
        }
        while wal.maintain().is_some() {}
        let expected = all_seen(&wal);
        if is_crash {
            disk.cut(CutStyle::DropAll);
        }
        close(&wal);
        let before = disk.bytes_read();
        let wal = open();
        let read = disk.bytes_read() - before;
        assert!(all_seen(&wal) == expected);
        read
    };
    for is_crash in [false, true] {
        let (small, large) = (bytes_read(3, is_crash), bytes_read(30, is_crash));
        println!("bytes read at start: {small} of 3 files, {large} of 30");
        assert!(large < small + small / 10 && small < 2 << 20, "{small}, {large}");
    }
}

#[test]
fn r5_a_damaged_entry_in_an_indexed_file_fails_the_log_and_is_corruption_at_the_next_start() {
    let by_verification: fn(&Wal) = |wal| while wal.maintain().is_some() {};
    let by_a_read: fn(&Wal) = |wal| assert!(wal.read(RangeId(1), 2, 3).is_err());
    let by_a_move: fn(&Wal) = |wal| {
        let vote = || put(wal, 2, Record::Vote(vec![0; 3000].into()));
        assert!((0..100).any(|_| vote().is_err()));
    };
    for find in [by_verification, by_a_read, by_a_move] {
        let disk = indexed();
        disk.flip(&files(&disk)[0], SECOND_ENTRY).unwrap();
        let wal = open(&disk);
        assert_eq!(wal.failure(), None);
        find(&wal);
        assert!(wal.failure().is_some());
        close(&wal);
        let wal = open(&disk);
        assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
        while wal.maintain().is_some() {}
        assert!(!indexes(&disk).contains(&1), "a damaged file gets no index");
        assert_eq!(wal.failure(), None);
    }
}

#[test]
fn damage_to_a_purged_entry_in_an_indexed_file_is_harmless() {
    let disk = indexed();
    disk.flip(&files(&disk)[0], SECOND_ENTRY).unwrap();
    let wal = open(&disk);
    put(&wal, 1, Record::Purge { upto: 2, id: Bytes::new() }).unwrap();
    while wal.maintain().is_some() {}
    assert_eq!((entries(&wal, 1).len(), wal.failure()), (10, None));
}

#[test]
fn a_damaged_or_misplaced_index_is_ignored_and_rebuilt() {
    let [first, second] = [1, 2].map(|generation| index::path(Path::new(DIR), generation));
    for is_misplaced in [false, true] {
        let disk = indexed();
        let read = || (&disk as &dyn Disk).read(&first).unwrap();
        let intact = read();
        if is_misplaced { disk.rename(&second, &first) } else { disk.flip(&first, 100) }.unwrap();
        let wal = open(&disk);
        assert_eq!((entries(&wal, 1).len(), state(&wal, 1).health), (12, GroupHealth::Sound));
        while wal.maintain().is_some() {}
        assert_eq!(read(), intact);
    }
}

#[test]
fn an_index_does_not_hide_a_missing_or_truncated_file() {
    for is_missing in [false, true] {
        let disk = indexed();
        let path = files(&disk).remove(0);
        disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(4096).unwrap();
        if is_missing {
            disk.remove_file(&path).unwrap();
        }
        assert_eq!(state(&open(&disk), 1).health, GroupHealth::Corrupt);
    }
}

/// A release without indexes reuses a file and leaves its index behind.
#[test]
fn r5_an_outdated_index_does_not_hide_the_reuse_of_its_file() {
    for is_first_write_lost in [false, true] {
        let sim = indexed();
        let disk: &dyn Disk = &sim;
        let (path, index) = (files(&sim).remove(0), index::path(Path::new(DIR), 1));
        let (old_file, old_index) = (disk.read(&path).unwrap(), disk.read(&index).unwrap());
        let wal = open(&sim);
        put(&wal, 1, Record::Purge { upto: 11, id: Bytes::new() }).unwrap();
        close(&wal);
        assert_eq!(indexes(&sim), [], "indexes are removed with their files");

        // The first file becomes the only spare.
        disk.replace(&path, &[&old_file[..], &[0; 512]].concat()).unwrap();
        let wal = super::open(&sim);
        for index in [13, 14] {
            put(&wal, 1, Record::Append(vec![entry(index, 1, 10)])).unwrap();
        }
        close(&wal);
        disk.replace(&index, &old_index).unwrap();
        assert!(!index::is_indexed_log_file(disk, &path).unwrap());
        let mut health = GroupHealth::Sound;
        if is_first_write_lost {
            disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(&old_file[..512], 0).unwrap();
            health = GroupHealth::Corrupt;
        }
        assert_eq!((state(&open(&sim), 1).health, indexes(&sim)), (health, vec![]));
    }
}

#[test]
fn a_failure_to_write_an_index_does_not_fail_the_log() {
    let disk = indexed();
    index::remove(&disk, Path::new(DIR), 1);
    let wal = open(&disk);
    disk.fail_sync_after(0);
    while wal.maintain().is_some() {}
    assert_eq!((indexes(&disk), wal.failure()), (vec![2], None));
}

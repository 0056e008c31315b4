//! Writes that a disk acknowledges but loses or misdirects. They are detected only by a later read
//! or open.

use super::*;
use crate::GroupHealth;
use ashlar_host::{Disk, Fault, FaultyDisk, OpenMode, Operation, Trouble};

/// A vote and as many entries, each written by itself.
const ENTRIES: u64 = 4;

/// A closed log whose disk has lost one write. Reading the affected entry returned an error, never
/// wrong bytes.
fn written_but_for(nth: u64, trouble: Trouble) -> SimDisk {
    let sim = SimDisk::new();
    let disk = FaultyDisk::new(Arc::new(sim.boot()));
    disk.add(Fault::once(Operation::Write, trouble, nth).on(".log"));
    let host = host(&sim).with_disk(Arc::new(disk.clone()));
    let wal = Wal::open_with(&host, config(8192), SMALL).unwrap();
    put(&wal, 1, Record::Vote(Bytes::from_static(b"vote"))).unwrap();
    for index in 1..=ENTRIES {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 600)])).unwrap();
    }
    assert_eq!(disk.struck(), 1);
    for index in 1..=ENTRIES {
        let read = wal.read(RangeId(1), index, index + 1);
        if index == nth {
            assert!(matches!(read, Err(WalError::Unreadable { .. })), "{read:?}");
        } else {
            assert_eq!(read.unwrap(), [entry(index, 1, 600)]);
        }
    }
    close(&wal);
    sim
}

#[test]
fn r5_what_the_disk_has_lost_or_put_elsewhere_is_never_read_and_is_corruption_for_the_next_open() {
    for trouble in [Trouble::Lost, Trouble::Misdirected(4096)] {
        for nth in 0..=ENTRIES {
            let disk = written_but_for(nth, trouble);
            let wal = open(&disk);
            // Only the leader, and nothing in this log, knows that there was another entry.
            let is_hidden = nth == ENTRIES && trouble == Trouble::Lost;
            let health = if is_hidden { GroupHealth::Sound } else { GroupHealth::Corrupt };
            assert_eq!(state(&wal, 1).health, health, "write {nth}, {trouble:?}");
            let before: Vec<Entry> = (1..nth).map(|index| entry(index, 1, 600)).collect();
            assert_eq!(entries(&wal, 1), before, "write {nth}, {trouble:?}");
        }
    }
}

/// A copy of a log that is stored in its own cluster also appears in the log.
#[test]
fn r5_a_copy_of_a_batch_in_a_first_write_that_was_torn_is_no_sign_of_a_lost_one() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(1, 1, 10)])).unwrap();
    put(&wal, 1, Record::Append(vec![entry(2, 1, 10)])).unwrap();
    close(&wal);
    let reading: &dyn Disk = &disk;
    let second = reading.read(&files(&disk)[0]).unwrap()[512..1024].to_vec();
    let torn = disk.open(&crate::files::path(Path::new(DIR), 2), OpenMode::CreateNew).unwrap();
    torn.write_at(&second, 1024).unwrap();
    let wal = open(&disk);
    let all = vec![entry(1, 1, 10), entry(2, 1, 10)];
    assert_eq!((entries(&wal, 1), state(&wal, 1).health), (all, GroupHealth::Sound));
}

/// The newest file of the log, and its first sector.
fn newest(disk: &SimDisk) -> (PathBuf, Vec<u8>) {
    let reading: &dyn Disk = disk;
    let begun = files(disk).into_iter().map(|path| {
        let first = reading.read(&path).unwrap()[..512].to_vec();
        (path, first)
    });
    let generation = |first: &[u8]| u64::from_le_bytes(first[16..24].try_into().unwrap());
    begun.max_by_key(|(_, first)| generation(first)).unwrap()
}

#[test]
fn r5_a_file_that_has_lost_its_first_write_is_not_taken_for_what_it_was_before() {
    let disk = SimDisk::new();
    let vote = |vote: &'static [u8]| Record::Vote(Bytes::from_static(vote));
    let wal = open(&disk);
    put(&wal, 1, vote(b"first")).unwrap();
    close(&wal);
    let (_, earlier) = newest(&disk);
    let wal = open(&disk);
    put(&wal, 2, vote(b"second")).unwrap();
    put(&wal, 2, Record::Append(vec![entry(1, 1, 10)])).unwrap();
    close(&wal);
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(1, 1, 10)])).unwrap();
    put(&wal, 1, Record::Append(vec![entry(2, 1, 10)])).unwrap();
    close(&wal);
    let (path, _) = newest(&disk);
    disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(&earlier, 0).unwrap();

    let wal = open(&disk);
    assert_eq!([1, 2].map(|group| state(&wal, group).health), [GroupHealth::Corrupt; 2]);
    assert_eq!(entries(&wal, 1), []);
    // the file before it is whole
    assert_eq!(state(&wal, 2).vote.as_deref(), Some(b"second".as_slice()));
    assert_eq!(entries(&wal, 2), [entry(1, 1, 10)]);
}

/// Nothing else in the file tells of it.
#[test]
fn r1_a_vote_in_the_only_batch_of_a_file_is_not_forgotten_without_a_word_when_that_has_rotted() {
    let disk = SimDisk::new();
    let vote = |vote: &'static [u8]| Record::Vote(Bytes::from_static(vote));
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(1, 1, 10)])).unwrap();
    close(&wal);
    let wal = open(&disk);
    put(&wal, 1, vote(b"lost")).unwrap();
    close(&wal);
    let (path, _) = newest(&disk);
    disk.flip(&path, 20).unwrap();

    let wal = open(&disk);
    assert_eq!((entries(&wal, 1), state(&wal, 1).vote), (vec![entry(1, 1, 10)], None));
    assert_eq!(state(&wal, 1).health, GroupHealth::TornTail);
    put(&wal, 1, vote(b"later")).unwrap();
    assert!(!files(&disk).contains(&path), "what it has left is never read as new");
}

/// The rest of the file is from an earlier use, which makes the file look free.
#[test]
fn r1_a_vote_in_the_only_batch_of_a_file_that_was_used_again_is_not_forgotten_either() {
    let disk = SimDisk::new();
    let vote = |vote: &'static [u8]| Record::Vote(Bytes::from_static(vote));
    let wal = open(&disk);
    put(&wal, 1, vote(b"first")).unwrap();
    put(&wal, 1, vote(b"second")).unwrap();
    close(&wal);
    // as long as one that is worth keeping
    let (path, _) = newest(&disk);
    disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(8192).unwrap();
    let wal = open(&disk);
    put(&wal, 1, vote(b"known")).unwrap();
    put(&wal, 1, Record::Append(vec![entry(1, 1, 10)])).unwrap();
    close(&wal);
    let wal = open(&disk);
    put(&wal, 1, vote(b"lost")).unwrap();
    close(&wal);
    assert_eq!(newest(&disk).0, path, "it is used again");
    disk.flip(&path, 20).unwrap();

    let wal = open(&disk);
    let GroupState { health, vote: known, .. } = state(&wal, 1);
    assert_eq!((health, known.as_deref()), (GroupHealth::TornTail, Some(b"known".as_slice())));
    assert_eq!(entries(&wal, 1), [entry(1, 1, 10)]);
    put(&wal, 1, vote(b"later")).unwrap();
    assert!(!files(&disk).contains(&path), "what it has left is never read as new");
}

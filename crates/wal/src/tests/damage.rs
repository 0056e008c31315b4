//! A torn tail, corruption below what was synced, and what a recycled file held before are told apart.

use super::*;
use crate::GroupHealth;
use crate::format::{
    BATCH_HEADER_BYTES, BatchHeader, Kind, Position, RECORD_HEADER_BYTES, RecordHeader,
};
use ashlar_host::{CutStyle, Disk, Fault, FaultyDisk, OpenMode, Operation, Trouble};

/// A log with ten synced entries and a vote, closed.
fn written() -> SimDisk {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Vote(Bytes::from_static(b"vote"))).unwrap();
    for index in 1..=4 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 600)])).unwrap();
    }
    close(&wal);
    disk
}

#[test]
fn damage_below_what_was_synced_is_corruption_and_stays_it_until_caught_up() {
    let disk = written();
    // the second batch: the first is a sector of vote and state
    disk.flip(&files(&disk)[0], 512 + 300).unwrap();
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
    assert_eq!(entries(&wal, 1), [], "entry 1 is damaged: nothing behind the hole is shown");
    put(&wal, 1, Record::Vote(Bytes::from_static(b"later"))).unwrap();
    close(&wal);
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt, "it was made durable");
    put(&wal, 1, Record::Append(vec![entry(1, 1, 600)])).unwrap();
    put(&wal, 1, Record::CaughtUp).unwrap();
    close(&wal);
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Sound);
    assert_eq!(entries(&wal, 1), [entry(1, 1, 600)]);
}

#[test]
fn damage_in_every_sector_but_the_last_batch_is_corruption() {
    let length = 512 + 4 * 1024;
    for sector in 0..length / 512 {
        let disk = written();
        disk.flip(&files(&disk)[0], sector * 512 + 20).unwrap();
        let wal = open(&disk);
        let expected =
            if sector * 512 < length - 1024 { GroupHealth::Corrupt } else { GroupHealth::TornTail };
        assert_eq!(state(&wal, 1).health, expected, "sector {sector}");
        close(&wal);
    }
}

/// Corruption may cover more than one header field.
#[test]
fn r1_no_sixteen_bad_bytes_in_a_row_hide_that_there_was_a_last_batch() {
    let last = 512 + 3 * 1024;
    for from in 0..=BATCH_HEADER_BYTES as u64 - 16 {
        let disk = written();
        let path = files(&disk).remove(0);
        (from..from + 16).for_each(|at| disk.flip(&path, last + at).unwrap());
        let wal = open(&disk);
        let found = (entries(&wal, 1).len(), state(&wal, 1).health);
        assert_eq!(found, (3, GroupHealth::TornTail), "from byte {from}");
        close(&wal);
    }
}

#[test]
fn a_torn_tail_is_cut_and_reported_until_caught_up() {
    let disk = written();
    disk.flip(&files(&disk)[0], 512 + 3 * 1024 + 700).unwrap();
    for _ in 0..2 {
        let wal = open(&disk);
        assert_eq!(state(&wal, 1).health, GroupHealth::TornTail);
        assert_eq!(entries(&wal, 1).len(), 3);
        assert_eq!(state(&wal, 1).vote.as_deref(), Some(b"vote".as_slice()));
        close(&wal);
    }
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(4, 2, 600)])).unwrap();
    close(&wal);
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::TornTail, "although nothing is torn any more");
    put(&wal, 1, Record::CaughtUp).unwrap();
    assert_eq!(state(&wal, 1).health, GroupHealth::Sound);
}

#[test]
fn a_missing_file_is_corruption() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    for index in 1..=40 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 1400)])).unwrap();
    }
    close(&wal);
    disk.remove_file(&files(&disk)[1]).unwrap();
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
}

#[test]
fn an_entry_damaged_on_disk_is_an_error_and_never_a_short_read() {
    let disk = written();
    let wal = open(&disk);
    disk.flip(&files(&disk)[0], 512 + 300).unwrap();
    let found = wal.read(RangeId(1), 1, 5);
    assert!(matches!(found, Err(WalError::Unreadable { index: 1, .. })), "{found:?}");
    assert!(
        matches!(wal.failure(), Some(WalError::Unreadable { .. })),
        "whoever runs it can see it"
    );
    assert_eq!(wal.read(RangeId(1), 2, 5).unwrap().len(), 3);
    assert!(matches!(wal.read(RangeId(1), 2, 6), Err(WalError::Missing { .. })));
}

#[test]
fn recycled_files_never_show_what_they_held_before() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    let mut index = 1;
    for _ in 0..30 {
        for _ in 0..6 {
            put(&wal, 1, Record::Append(vec![entry(index, 1, 1000)])).unwrap();
            index += 1;
        }
        put(&wal, 1, Record::Purge { upto: index - 3, id: Bytes::new() }).unwrap();
        assert!(files(&disk).len() <= 6, "files are used again: {:?}", files(&disk));
    }
    for style in [CutStyle::DropAll, CutStyle::KeepAll, CutStyle::Torn { seed: 3 }] {
        disk.cut(style);
        let wal = open(&disk);
        assert_eq!(entries(&wal, 1), [entry(index - 2, 1, 1000), entry(index - 1, 1, 1000)]);
        assert_eq!(state(&wal, 1).health, GroupHealth::Sound);
    }
}

#[test]
fn a_cold_group_does_not_pin_files_for_ever() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 2, Record::Append(vec![entry(1, 1, 100), entry(2, 1, 100)])).unwrap();
    for index in 1..=100 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 1000)])).unwrap();
        put(&wal, 1, Record::Purge { upto: index, id: Bytes::new() }).unwrap();
    }
    assert!(files(&disk).len() <= 6, "{:?}", files(&disk));
    disk.cut(CutStyle::DropAll);
    let wal = open(&disk);
    assert_eq!(entries(&wal, 2), [entry(1, 1, 100), entry(2, 1, 100)]);
    assert_eq!(state(&wal, 2).health, GroupHealth::Sound);
}

/// The group wrote a burst too small for a Raft snapshot, and then went idle.
#[test]
fn l1_a_cold_group_that_fills_most_of_a_file_does_not_pin_all_later_ones() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    let cold: Vec<Entry> = (1..=10).map(|index| entry(index, 1, 500)).collect();
    put(&wal, 2, Record::Append(cold.clone())).unwrap();
    for index in 1..=200 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 1000)])).unwrap();
        put(&wal, 1, Record::Purge { upto: index, id: Bytes::new() }).unwrap();
    }
    assert!(files(&disk).len() <= 10, "{:?}", files(&disk));
    disk.cut(CutStyle::DropAll);
    let wal = open(&disk);
    assert_eq!(entries(&wal, 2), cold);
    assert_eq!(state(&wal, 2).health, GroupHealth::Sound);
}

/// On a disk that is nearly full no file is made ready, and all are short.
#[test]
fn l1_what_fills_short_files_is_not_moved_from_one_to_the_next_for_ever() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(7 << 20));
    let wal = Wal::open_with(&host(&disk), config(4 << 20), SMALL).unwrap();
    for index in 1..=170 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 30_000)])).unwrap();
    }
    assert!(files(&disk).len() > 2 * SMALL.pinned_files, "{:?}", files(&disk));
    let before = disk.bytes_written();
    for _ in 0..20 {
        put(&wal, 2, Record::Vote(Bytes::from_static(b"vote"))).unwrap();
    }
    let written = disk.bytes_written() - before;
    assert!(written < 100_000, "{written} bytes for twenty votes");
}

#[test]
fn a_failed_sync_fails_every_waiting_and_later_record() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Vote(Bytes::from_static(b"a"))).unwrap();
    disk.fail_sync_after(0);
    let vote = || Record::Vote(Bytes::from_static(b"b"));
    assert!(wal.failure().is_none());
    assert!(matches!(put(&wal, 1, vote()), Err(WalError::Failed { .. })));
    assert!(matches!(put(&wal, 1, vote()), Err(WalError::Failed { .. })));
    assert!(matches!(wal.failure(), Some(WalError::Failed { .. })), "whoever runs it can see it");
}

#[test]
fn r5_what_a_failed_sync_left_in_memory_is_no_entry_when_a_process_begins_anew() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(1, 1, 600)])).unwrap();
    disk.fail_sync_after(0);
    put(&wal, 1, Record::Append(vec![entry(2, 1, 600)])).unwrap_err();
    close(&wal);
    // Restart without a power loss. The recovered state must be durable, because peers will rely on
    // it.
    disk.forget_failed_syncs();
    let wal = open(&disk);
    let shown = entries(&wal, 1);
    put(&wal, 1, Record::Vote(Bytes::from_static(b"later"))).unwrap();
    disk.cut(CutStyle::DropAll);
    let wal = open(&disk);
    assert_eq!((entries(&wal, 1), state(&wal, 1).health), (shown, GroupHealth::Sound));
}

#[test]
fn r5_a_short_write_fails_the_log_even_if_the_disk_recovers() {
    let sim = written();
    let disk = FaultyDisk::new(Arc::new(sim.boot()));
    let host = Host { disk: Arc::new(disk.clone()), ..host(&sim) };
    let wal = Wal::open_with(&host, config(8192), SMALL).unwrap();
    let vote = || put(&wal, 1, Record::Vote(Bytes::from_static(b"b")));
    vote().unwrap();
    disk.add(Fault::always(Operation::Write, Trouble::Short));
    assert!(matches!(vote(), Err(WalError::Failed { .. })));
    disk.heal();
    assert!(matches!(vote(), Err(WalError::Failed { .. })));
    assert!(wal.failure().is_some());
}

#[test]
fn r6_truncated_entries_stay_gone_after_recovery() {
    let disk = written();
    let wal = open(&disk);
    put(&wal, 1, Record::Truncate { after: Some(2) }).unwrap();
    close(&wal);
    assert_eq!(entries(&open(&disk), 1), [entry(1, 1, 600), entry(2, 1, 600)]);
}

#[test]
fn a_full_disk_fails_the_log_with_its_reason() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    disk.set_capacity(Some(4096));
    let result = put(&wal, 1, Record::Append(vec![entry(1, 1, 9000)]));
    assert!(result.unwrap_err().to_string().contains("no storage space"));
}

/// The writer continues while a spare is zeroed, and the node stops if it runs out of space.
#[test]
fn l1_a_spare_leaves_as_much_room_as_it_takes_and_takes_none_where_it_is_not_finished() {
    let sim = SimDisk::new();
    sim.create_dir_all(Path::new(DIR)).unwrap();
    let makes = |disk: &dyn Disk| {
        let made = crate::files::create_zeroed(disk, &config(8192), 1, 1, || false);
        made.is_ok_and(|made| made.is_some())
    };
    let free_bytes = || sim.usage(Path::new(DIR)).unwrap().free_bytes;
    sim.set_capacity(Some(2 * 8192 - 1));
    assert!(!makes(&sim));
    assert_eq!(sim.bytes_written(), 0, "it does not even try");

    sim.set_capacity(Some(2 * 8192));
    let disk = FaultyDisk::new(Arc::new(sim.clone()));
    disk.add(Fault::once(Operation::Sync, Trouble::Error(std::io::ErrorKind::Other), 0));
    assert!(!makes(&disk));
    assert_eq!((sim.bytes_written(), free_bytes()), (8192, 2 * 8192));
    assert!(makes(&sim));
    assert_eq!(free_bytes(), 8192);
}

/// A sector that begins with a sound header of format 2.
fn newer() -> Vec<u8> {
    let mut sector = vec![0; 512];
    sector[..6].copy_from_slice(b"ashwal");
    sector[6] = 2;
    let seed = crate::format::seed(0);
    let checksum = crc32c::crc32c_append(seed, &sector[..68]);
    sector[68..72].copy_from_slice(&checksum.to_le_bytes());
    sector
}

#[test]
fn a_newer_format_is_refused_and_left_alone() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    let file = disk.open(&crate::files::path(Path::new(DIR), 1), OpenMode::CreateNew).unwrap();
    file.write_at(&newer(), 0).unwrap();
    let error = Wal::open_with(&host(&disk), config(8192), SMALL).unwrap_err();
    assert!(matches!(error, WalError::Newer { found: 2, known: 1, .. }), "{error}");
}

/// Only its later headers say so.
#[test]
fn a_newer_format_is_refused_also_where_the_first_header_has_rotted() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    let path = crate::files::path(Path::new(DIR), 1);
    let file = disk.open(&path, OpenMode::CreateNew).unwrap();
    file.write_at(&newer().repeat(2), 0).unwrap();
    disk.flip(&path, 20).unwrap();
    let error = Wal::open_with(&host(&disk), config(8192), SMALL).unwrap_err();
    assert!(matches!(error, WalError::Newer { found: 2, .. }), "{error}");
}

/// A power cut under the newer release leaves a torn one.
#[test]
fn a_newer_kind_of_record_is_refused_in_a_whole_batch_and_cut_in_a_torn_one() {
    let disk = written();
    let (path, reading) = (files(&disk).remove(0), &disk as &dyn Disk);
    let bytes = reading.read(&path).unwrap();
    let last = BatchHeader::decode(&bytes[bytes.len() - 1024..]).unwrap();
    let (seed, lsn, offset) =
        (crate::format::seed(last.generation), last.lsn + 1, bytes.len() as u64);
    let record = RecordHeader { kind: Kind::Note, group: RangeId(0), lsn, index: 0, term: 0 };
    let mut record = [&record.encode(seed, &[7; 600])[..], &[7; 600]].concat();
    record[8] = 99;
    let checksum = crc32c::crc32c_append(seed, &record[4..]);
    record[..4].copy_from_slice(&checksum.to_le_bytes());
    let synced = Position { generation: last.generation, offset };
    let body_bytes = u32::try_from(record.len()).unwrap();
    let header = BatchHeader { lsn, synced, body_bytes, records: 1, ..last };
    let mut batch = [&header.encode()[..], &record].concat();
    batch.resize(1024, 0);
    disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(&batch, offset).unwrap();

    let refused = Wal::open_with(&host(&disk), config(8192), SMALL).unwrap_err();
    assert!(matches!(refused, WalError::Newer { found: 99, .. }), "{refused}");
    disk.flip(&path, offset + 700).unwrap();
    let wal = open(&disk);
    assert_eq!((entries(&wal, 1).len(), state(&wal, 1).health), (4, GroupHealth::TornTail));
}

/// An entry that alone in its batch has these bytes where the second sector of that begins.
fn with_sector(bytes: Vec<u8>) -> Entry {
    let before = vec![7; 512 - BATCH_HEADER_BYTES - RECORD_HEADER_BYTES];
    Entry { index: 1, term: 1, payload: [before, bytes].concat().into() }
}

#[test]
fn l1_what_a_client_has_sent_is_never_taken_for_a_newer_format() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Vote(Bytes::from_static(b"vote"))).unwrap();
    let sent = with_sector(newer());
    put(&wal, 1, Record::Append(vec![sent.clone()])).unwrap();
    close(&wal);
    let reading: &dyn Disk = &disk;
    assert_eq!(reading.read(&files(&disk)[0]).unwrap()[1024..1536], newer());
    let wal = open(&disk);
    assert_eq!((entries(&wal, 1), state(&wal, 1).health), (vec![sent], GroupHealth::Sound));
}

/// A sector that begins with a sound header of another log, which names the place where it lies.
fn of_another_log(offset: u64) -> Vec<u8> {
    let (log_id, generation, lsn, oldest, body_bytes, records) = (5, 9, 1, 9, 0, 0);
    let synced = Position { generation, offset };
    let header = BatchHeader { log_id, generation, lsn, synced, oldest, body_bytes, records };
    let mut sector = header.encode().to_vec();
    sector.resize(512, 0);
    sector
}

/// The log id must then come from later headers, which are mixed with client data.
#[test]
fn l1_what_a_client_has_sent_decides_nothing_where_no_file_has_a_sound_first_header() {
    for sent in [newer(), of_another_log(512)] {
        let disk = SimDisk::new();
        let wal = open(&disk);
        put(&wal, 1, Record::Append(vec![with_sector(sent.clone())])).unwrap();
        put(&wal, 1, Record::Vote(Bytes::from_static(b"vote"))).unwrap();
        put(&wal, 1, Record::Append(vec![entry(2, 1, 10)])).unwrap();
        close(&wal);
        let (path, reading) = (files(&disk).remove(0), &disk as &dyn Disk);
        assert_eq!(reading.read(&path).unwrap()[512..1024], sent);
        disk.flip(&path, 20).unwrap();
        let wal = open(&disk);
        let GroupState { health, vote, .. } = state(&wal, 1);
        assert_eq!((health, vote.as_deref()), (GroupHealth::Corrupt, Some(b"vote".as_slice())));
    }
}

/// A recycled file has old data after its end.
#[test]
fn l1_numbers_that_a_client_has_sent_are_not_taken_for_a_torn_batch() {
    let (generation, end) = (1_u64, 512 + 4 * 1024);
    for sent in [[generation.to_le_bytes(); 64].concat(), newer(), of_another_log(end)] {
        let disk = written();
        let file = disk.open(&files(&disk)[0], OpenMode::ReadWrite).unwrap();
        file.write_at(&sent, end).unwrap();
        let wal = open(&disk);
        assert_eq!((entries(&wal, 1).len(), state(&wal, 1).health), (4, GroupHealth::Sound));
    }
}

#[test]
fn what_was_refilled_after_damage_stays_although_the_damaged_file_is_still_pinned() {
    let disk = written();
    disk.flip(&files(&disk)[0], 512 + 2 * 1024 + 300).unwrap();
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
    assert_eq!(entries(&wal, 1), [entry(1, 1, 600), entry(2, 1, 600)], "those before the damage");
    put(&wal, 1, Record::Append(vec![entry(3, 2, 600), entry(4, 2, 600)])).unwrap();
    put(&wal, 1, Record::CaughtUp).unwrap();
    close(&wal);
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Sound);
    let refilled = [entry(1, 1, 600), entry(2, 1, 600), entry(3, 2, 600), entry(4, 2, 600)];
    assert_eq!(entries(&wal, 1), refilled);
}

#[test]
fn l1_a_group_that_began_behind_damage_is_sound_although_the_damaged_file_is_still_pinned() {
    let disk = written();
    disk.flip(&files(&disk)[0], 512 + 2 * 1024 + 300).unwrap();
    let wal = open(&disk);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
    put(&wal, 2, Record::Created { first: Bytes::from_static(b"first") }).unwrap();
    put(&wal, 2, Record::Append(vec![entry(1, 1, 600)])).unwrap();
    close(&wal);
    let wal = open(&disk);
    assert_eq!([1, 2].map(|group| entries(&wal, group).len()), [2, 1]);
    assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
    assert_eq!(state(&wal, 2).health, GroupHealth::Sound);
}

#[test]
fn a_lost_truncation_never_joins_entries_of_two_logs() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    put(&wal, 1, Record::Append(vec![entry(1, 1, 10), entry(2, 1, 10)])).unwrap();
    put(&wal, 1, Record::Truncate { after: Some(1) }).unwrap();
    put(&wal, 1, Record::Append(vec![entry(2, 2, 10)])).unwrap();
    put(&wal, 1, Record::Append(vec![entry(3, 2, 10)])).unwrap();
    close(&wal);
    for sector in [1, 2] {
        // truncation, or the entry that replaced another
        disk.flip(&files(&disk)[0], sector * 512).unwrap();
        let wal = open(&disk);
        assert_eq!(state(&wal, 1).health, GroupHealth::Corrupt);
        assert!(
            !entries(&wal, 1).contains(&entry(3, 2, 10)),
            "3 of term 2 does not follow on 2 of term 1"
        );
        close(&wal);
        disk.flip(&files(&disk)[0], sector * 512).unwrap();
    }
}

#[test]
fn notes_outlive_their_files_and_the_last_one_counts() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    let note =
        |key, byte| futures_block(async { wal.note_durable(key, [byte; 16]).await.unwrap() });
    note(7, 1);
    note(8, 2);
    note(7, 3);
    for index in 1..=60 {
        put(&wal, 1, Record::Append(vec![entry(index, 1, 1000)])).unwrap();
        put(&wal, 1, Record::Purge { upto: index, id: Bytes::new() }).unwrap();
    }
    let noted = std::collections::BTreeMap::from([(7, [3; 16]), (8, [2; 16])]);
    for style in [CutStyle::DropAll, CutStyle::Torn { seed: 3 }, CutStyle::DropAll] {
        disk.cut(style);
        let wal = open(&disk);
        assert_eq!(wal.notes(), noted);
        put(&wal, 1, Record::Vote(Bytes::from_static(b"v"))).unwrap();
    }
}

#[test]
fn a_note_that_was_not_synced_is_gone_or_whole() {
    for style in [CutStyle::DropAll, CutStyle::KeepAll, CutStyle::Torn { seed: 1 }] {
        let disk = SimDisk::new();
        let wal = open(&disk);
        futures_block(async { wal.note_durable(7, [1; 16]).await.unwrap() });
        disk.fail_sync_after(0);
        let lost = std::cell::Cell::new(false);
        futures_block(async { lost.set(wal.note_durable(7, [2; 16]).await.is_err()) });
        assert!(lost.get(), "it is not called durable");
        disk.cut(style);
        let note = open(&disk).notes()[&7];
        assert!(note == [1; 16] || note == [2; 16], "{note:?}");
    }
}

#[test]
fn entries_that_are_moved_while_they_are_read_are_found_again() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    let cold = [entry(1, 1, 700), entry(2, 1, 700)];
    put(&wal, 2, Record::Append(cold.to_vec())).unwrap();
    let mut misses = 0;
    for index in 1..=300 {
        let before = wal.locate(RangeId(2), 1, 3).unwrap();
        for step in 0..20 {
            let index = 20 * index + step;
            put(&wal, 1, Record::Append(vec![entry(index, 1, 1000)])).unwrap();
            put(&wal, 1, Record::Purge { upto: index, id: Bytes::new() }).unwrap();
        }
        // what was located then is either still readable, or known to be elsewhere
        match wal.fetch(RangeId(2), before).unwrap() {
            Some(found) => assert_eq!(found, cold),
            None => misses += 1,
        }
        assert_eq!(wal.read(RangeId(2), 1, 3).unwrap(), cold);
    }
    assert!(misses > 0, "the entries moved, and their file was used again");
    assert!(matches!(wal.read(RangeId(2), 1, 4), Err(WalError::Missing { .. })));
}

use super::format::{HEADER_BYTES, Segment};
use super::*;
use crate::raft::{StoredMembership, log_id};
use crate::replica::tail::Tail;
use crate::storage::snapshot::{Contents, SnapshotBytes};
use ashlar_host::{CutStyle, Disk, Fault, FaultyDisk, Operation, SimDisk, Trouble};
use ashlar_types::{ClusterId, Epoch, Interval, KeyPoint, RangeDescriptor, RangeId};
use ashlar_wal::Entry;
use bytes::Bytes;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const STREAM: Stream = Stream { cluster: ClusterId(7), generation: 0, life: 9, range: RangeId(3) };

fn entry(index: u64) -> Entry {
    Entry { index, term: 2, payload: index.to_string().into() }
}

fn segment(indices: RangeInclusive<u64>) -> Bytes {
    Segment::encode(STREAM, 1000, &indices.map(entry).collect::<Vec<_>>())
}

fn dir(disk: &SimDisk, data_dir: &str) -> CopyDir {
    CopyDir::new(Arc::new(disk.boot()), Path::new(data_dir), STREAM)
}

fn file(data_dir: &str, name: &str) -> PathBuf {
    format!("{data_dir}/archive/range-3-0-00000000000000000000000000000009/{name}").into()
}

fn install(dir: &CopyDir, base_index: u64, old: Option<CopyState>) -> io::Result<CopyState> {
    let (epoch, interval) = (Epoch(1), Interval { start: KeyPoint::least(), end: None });
    let range = RangeDescriptor { id: STREAM.range, epoch, interval, voters: Vec::new() };
    let contents = Contents {
        range: 3,
        last: Some(log_id(2, base_index)),
        membership: StoredMembership::default(),
    };
    let mut base = SnapshotBytes::new(&contents);
    for (key, value) in ashlar_catalog::Range::create(&range).1.0 {
        base.row(&key, &value.unwrap());
    }
    base.end();
    let header = Header {
        stream: STREAM,
        epoch,
        base_index,
        base_bytes: base.ready().len() as u64,
        time_ms: 1,
    };
    dir.write_upload(1, 0, base.ready())?;
    dir.verify_upload(1, &header)?;
    dir.install(1, header, old)
}

fn filled(dir: &CopyDir, base: u64, last: u64) -> CopyState {
    let mut state = install(dir, base, None).unwrap();
    (base + 1..=last).for_each(|index| dir.append(&mut state, segment(index..=index)).unwrap());
    state
}

/// The base and last index that the reader finds. Checks the entries between them.
fn recoverable(disk: &SimDisk) -> Option<(u64, u64)> {
    let disk = disk.boot();
    let range = read(&disk, &["/a".into(), "/b".into()]).ranges.pop()?;
    let entries: Vec<_> = range.entries(&disk).map(Result::unwrap).collect();
    assert_eq!(entries, (range.base_index + 1..=range.last_index).map(entry).collect::<Vec<_>>());
    Some((range.base_index, range.last_index))
}

#[test]
fn format_1_is_these_bytes() {
    let bytes = b"ashlarch\
        \x01\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x09\x00\x00\x00\
        \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x04\x00\
        \x00\x00\x00\x00\x00\x00\x0a\x00\x00\x00\x00\x00\x00\x00\x2c\x01\x00\x00\x00\x00\x00\x00\
        \xe7\x03\x00\x00\x00\x00\x00\x00\x22\xcf\x8d\x5a\x34\x00\x00\x00\x0b\x00\x00\x00\x00\x00\
        \x00\x00\xe8\x03\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\
        \x31\x31\x02\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x31\x32\x22\x03\x51\xc3";
    let header =
        Header { stream: STREAM, epoch: Epoch(4), base_index: 10, base_bytes: 300, time_ms: 999 };
    assert_eq!([header.encode(), segment(11..=12).to_vec()].concat(), bytes);
    let disk = SimDisk::new();
    disk.create_dir_all(&file("/a", "")).unwrap();
    disk.create_private(&file("/a", "10.log")).unwrap().write_at(bytes, 0).unwrap();
    let state = dir(&disk, "/a").load().unwrap().unwrap();
    assert_eq!((state.header, state.last_index), (header, 12));
    assert_eq!(CopyDir::streams(&disk, Path::new("/a"), STREAM.cluster).unwrap(), [STREAM]);
}

const JOURNAL_FILE: &str = "/a/archive/journal/0.journal";

fn open_journal(disk: &SimDisk) -> Journal {
    Journal::new(Arc::new(disk.boot()), Path::new("/a"))
}

fn checkpoint(journal: &Journal, dir: &CopyDir, state: &CopyState) -> io::Result<()> {
    journal.seal();
    for (stream, files) in journal.unsynced()? {
        dir.sync(state)?;
        journal.mark_synced(stream, &files);
    }
    journal.remove_unused()
}

#[test]
fn format_2_is_these_bytes_and_continues_a_copy_of_format_1() {
    let bytes = b"ashlarjn\
        \x02\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x09\x00\x00\x00\
        \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x34\x00\
        \x00\x00\x0b\x00\x00\x00\x00\x00\x00\x00\xe8\x03\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\
        \x00\x00\x00\x00\x02\x00\x00\x00\x31\x31\x02\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\
        \x31\x32\x22\x03\x51\xc3";
    let disk = SimDisk::new();
    filled(&dir(&disk, "/a"), 10, 11);
    open_journal(&disk).append(&[(STREAM, segment(11..=12))]).unwrap();
    let files: Arc<dyn Disk> = Arc::new(disk.boot());
    assert_eq!(files.read(Path::new(JOURNAL_FILE)).unwrap(), bytes);
    assert_eq!(recoverable(&disk), Some((10, 12)));
    for offset in 0..bytes.len() as u64 {
        let disk = SimDisk::new();
        filled(&dir(&disk, "/a"), 10, 11);
        open_journal(&disk).append(&[(STREAM, segment(11..=12))]).unwrap();
        disk.flip(Path::new(JOURNAL_FILE), offset).unwrap();
        assert_eq!(recoverable(&disk), Some((10, 11)));
        assert_eq!(read(&disk, &["/a".into()]).problems.len(), 1);
    }
}

#[test]
fn the_journal_never_continues_a_log_across_a_gap_or_from_another_stream() {
    let (disk, other) = (SimDisk::new(), Stream { life: 1, ..STREAM });
    filled(&dir(&disk, "/a"), 10, 10);
    let (journal, foreign) = (open_journal(&disk), Segment::encode(other, 1, &[entry(12)]));
    assert!(journal.append(&[(STREAM, foreign.clone())]).is_err());
    let segments = [(STREAM, segment(11..=11)), (other, foreign), (STREAM, segment(13..=13))];
    journal.append(&segments).unwrap();
    assert_eq!(recoverable(&disk), Some((10, 11)));
}

#[test]
fn a_journal_file_stays_until_its_segments_are_in_their_logs() {
    let disk = SimDisk::new();
    let (journal, dir) = (open_journal(&disk), dir(&disk, "/a"));
    let mut state = filled(&dir, 10, 10);
    let pin = journal.append(&[(STREAM, segment(11..=11))]).unwrap();
    checkpoint(&journal, &dir, &state).unwrap();
    assert!(disk.exists(Path::new(JOURNAL_FILE)));
    dir.append_unsynced(&mut state, segment(11..=11)).unwrap();
    drop(pin);
    checkpoint(&journal, &dir, &state).unwrap();
    assert!(!disk.exists(Path::new(JOURNAL_FILE)));
}

#[test]
fn a_read_error_does_not_remove_a_journal_file() {
    let disk = SimDisk::new();
    let dir = dir(&disk, "/a");
    let state = filled(&dir, 10, 10);
    open_journal(&disk).append(&[(STREAM, segment(11..=11))]).unwrap();
    let faulty = FaultyDisk::new(Arc::new(disk.boot()));
    faulty.add(Fault::always(Operation::Read, Trouble::Error(io::ErrorKind::Other)));
    checkpoint(&Journal::new(Arc::new(faulty), Path::new("/a")), &dir, &state).unwrap();
    assert!(disk.exists(Path::new(JOURNAL_FILE)));
    assert_eq!(recoverable(&disk), Some((10, 11)));
}

#[test]
fn a_power_loss_at_any_step_keeps_all_journaled_entries() {
    for style in
        (0..20).map(|seed| CutStyle::Torn { seed }).chain([CutStyle::DropAll, CutStyle::KeepAll])
    {
        for steps in 0.. {
            let disk = SimDisk::new();
            let (journal, before) = (open_journal(&disk), dir(&disk, "/a"));
            let mut state = filled(&before, 10, 11);
            disk.cut_after(steps, style);
            let result = (12..=15).try_for_each(|index| -> io::Result<()> {
                let pin = journal.append(&[(STREAM, segment(index..=index))])?;
                before.append_unsynced(&mut state, segment(index..=index))?;
                drop(pin);
                if index == 13 { checkpoint(&journal, &before, &state) } else { Ok(()) }
            });
            disk.cut(style);
            let (_, last) = recoverable(&disk).unwrap();
            assert!(last >= state.last_index);

            let (journal, after) = (open_journal(&disk), dir(&disk, "/a"));
            let loaded = journal.load_copy(&after).unwrap().unwrap();
            assert_eq!((loaded.last_index, loaded.is_damaged), (last, false));
            checkpoint(&journal, &after, &loaded).unwrap();
            assert_eq!(recoverable(&disk), Some((10, last)));
            if result.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn late_repeated_and_foreign_writes_never_set_a_copy_back() {
    let disk = SimDisk::new();
    let dir = dir(&disk, "/a");
    let mut state = filled(&dir, 10, 12);
    for (indices, last) in [(11..=11, 12), (14..=15, 12), (12..=15, 15)] {
        dir.append(&mut state, segment(indices)).unwrap();
        assert_eq!(recoverable(&disk), Some((10, last)));
    }
    dir.append(&mut state, Segment::encode(Stream { life: 1, ..STREAM }, 1, &[entry(16)]))
        .unwrap_err();
    install(&dir, 9, Some(state)).unwrap_err();
    install(&dir, 13, Some(state)).unwrap();
    assert_eq!(recoverable(&disk), Some((13, 15)));
    assert_eq!(disk.list(&file("/a", "")).unwrap().len(), 2);
}

#[test]
fn a_power_loss_at_any_step_keeps_all_acknowledged_entries() {
    for style in
        (0..20).map(|seed| CutStyle::Torn { seed }).chain([CutStyle::DropAll, CutStyle::KeepAll])
    {
        for steps in 0.. {
            let disk = SimDisk::new();
            let before = dir(&disk, "/a");
            let old = filled(&before, 10, 14);
            disk.cut_after(steps, style);
            let result = install(&before, 12, Some(old))
                .and_then(|mut new| before.append(&mut new, segment(15..=15)));
            disk.cut(style);
            let (_, last) = recoverable(&disk).unwrap();
            if result.is_ok() {
                assert_eq!(last, 15);
                break;
            }
            assert!(last >= 14);
            let after = dir(&disk, "/a");
            let mut state = after.load().unwrap().unwrap();
            after.append(&mut state, segment(15..=16)).unwrap();
            after.scrub(&state).unwrap();
            assert_eq!(recoverable(&disk).unwrap().1, 16);
        }
    }
}

#[test]
fn every_corrupt_byte_is_found_by_the_scrub_and_the_reader() {
    let state = filled(&dir(&SimDisk::new(), "/a"), 10, 12);
    for (name, length) in [("10.base", state.header.base_bytes), ("10.log", state.log_bytes)] {
        for offset in 0..length {
            let disk = SimDisk::new();
            filled(&dir(&disk, "/a"), 10, 12);
            disk.flip(&file("/a", name), offset).unwrap();
            dir(&disk, "/a").scrub(&state).unwrap_err();
            assert!(recoverable(&disk) < Some((10, 12)));
            assert_eq!(read(&disk, &["/a".into()]).problems.len(), 1);
        }
    }
}

#[test]
fn the_reader_combines_copies_but_never_crosses_a_gap() {
    let disk = SimDisk::new();
    filled(&dir(&disk, "/a"), 10, 14);
    filled(&dir(&disk, "/b"), 12, 20);
    disk.flip(&file("/b", "12.base"), 60).unwrap();
    assert_eq!(recoverable(&disk), Some((10, 20)));
    disk.flip(&file("/a", "10.log"), (HEADER_BYTES + segment(11..=11).len()) as u64).unwrap();
    assert_eq!(recoverable(&disk), Some((10, 11)));
}

#[test]
fn the_ranges_of_a_node_share_one_memory_limit() {
    let (node, payload) = (Arc::default(), Bytes::from(vec![0; 20 << 20]));
    let fill = || {
        let mut tail = Tail::new(Arc::clone(&node));
        (1..=2).for_each(|index| tail.push(Entry { payload: payload.clone(), ..entry(index) }));
        tail
    };
    let held = |tail: &Tail| [1, 2].map(|index| tail.get(index).map(|entry| entry.index));
    let first = fill();
    assert_eq!(held(&fill()), [None, Some(2)]);
    drop(first);
    assert_eq!(held(&fill()), [Some(1), Some(2)]);
}

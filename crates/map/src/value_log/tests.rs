//! The value log over the simulated engine, and over fjall.

use super::*;
use crate::crash::{Author, Life, judge};
use crate::on_fjall::FjallMap;
use crate::{Engine, condemn, condemned, conformance, is_half_discarded, open, open_store};
use ashlar_host::{CutStyle, Disk, OpenMode, RealDisk, SimDisk};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

const DIR: &str = "/meta/map";
const VALUE_BYTES: usize = 1007;
/// Eight of them fill a simulated file.
const RECORD_BYTES: u64 = 1024;

fn simulated(disk: &SimDisk) -> Result<Arc<dyn OrderedMap>, MapError> {
    disk.create_dir_all(Path::new(DIR)).unwrap();
    open_store(Arc::new(disk.boot()), Engine::Journal, Path::new(DIR))
}

fn file(number: u64) -> PathBuf {
    Path::new(DIR).join(format!("values/{number}"))
}

fn key(number: u32) -> Vec<u8> {
    [&b"d"[..], &number.to_be_bytes()].concat()
}

fn value(number: u32) -> Vec<u8> {
    number.to_be_bytes().repeat(256)[..VALUE_BYTES].to_vec()
}

fn put(map: &dyn OrderedMap, numbers: Range<u32>) {
    for number in numbers {
        map.write(Writes([(key(number), Some(value(number)))].into())).unwrap();
    }
}

fn remove(map: &dyn OrderedMap, numbers: impl Iterator<Item = u32>) {
    map.write(Writes(numbers.map(|number| (key(number), None)).collect())).unwrap();
}

fn assert_rows(view: &dyn View, mut numbers: impl Iterator<Item = u32>) {
    let scanned = view.scan_batched(b"", None, 7, &mut |found_key, found| {
        let number = numbers.next().expect("no further row");
        assert_eq!((found_key, found), (&key(number)[..], &value(number)[..]));
        assert_eq!(view.get(found_key), Ok(Some(value(number))));
        ControlFlow::Continue(())
    });
    assert_eq!((scanned, numbers.next()), (Ok(()), None));
}

fn bytes_in(disk: &dyn Disk, dir: &Path) -> u64 {
    let length = |path: &PathBuf| disk.open(path, OpenMode::Read).unwrap().len().unwrap();
    disk.list(dir).unwrap().iter().map(length).sum()
}

fn stored_records(disk: &SimDisk) -> u64 {
    bytes_in(disk, &Path::new(DIR).join("values")) / RECORD_BYTES
}

#[test]
fn a_store_with_a_value_log_conforms() {
    conformance(|| simulated(&SimDisk::new()).unwrap());
}

#[test]
fn an_old_store_keeps_its_rows_and_new_values_stay_out_of_its_tables() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("map");
    put(&FjallMap::open(&dir).unwrap(), 0..10);
    put(&*open(Engine::Fjall, &dir).unwrap(), 10..20);
    assert_eq!(bytes_in(&RealDisk, &dir.join("values")), 0, "an older release may still open it");
    put(&*open_store(Arc::new(RealDisk), Engine::Fjall, &dir).unwrap(), 20..1020);
    assert_eq!(bytes_in(&RealDisk, &dir.join("values")), 1000 * RECORD_BYTES);
    assert!(bytes_in(&RealDisk, &dir.join("keyspaces/1/tables")) < 150 * RECORD_BYTES);
    assert_rows(&*open(Engine::Fjall, &dir).unwrap().view(), 0..1020);
}

#[test]
fn only_an_older_release_discards_the_store() {
    let (disk, dir) = (SimDisk::new(), Path::new(DIR));
    simulated(&disk).unwrap();
    disk.cut(CutStyle::DropAll);
    assert!(disk.exists(Path::new("/meta/map.discarded")));
    assert_eq!((is_half_discarded(&disk, dir), condemned(&disk, dir)), (false, None));
    condemn(&disk, dir, "a checksum").unwrap();
    simulated(&disk).unwrap();
    assert!(is_half_discarded(&disk, dir));
}

/// fjall on the real disk, with its values on a simulated one.
fn over_fjall(disk: &SimDisk, dir: &Path) -> ValueLog<FjallMap> {
    let files = Files::new(Arc::new(disk.boot()), Path::new(DIR), 2);
    let engine = FjallMap::open(dir).unwrap().syncing_first(files.clone());
    ValueLog::open(engine, files, Limits::SIMULATED).unwrap()
}

#[test]
fn r8_fjall_flushes_no_pointer_to_an_unsynced_value() {
    let (disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
    let map = over_fjall(&disk, dir.path());
    put(&map, 0..20);
    map.engine.sync().unwrap();
    put(&map, 20..22);
    disk.fail_sync_after(0);
    assert!(matches!(map.engine.sync(), Err(MapError::Broken(_))));
    drop(map);
    disk.cut(CutStyle::DropAll);
    assert_rows(&*over_fjall(&disk, dir.path()).view(), 0..20);
}

#[test]
fn r8_a_power_cut_at_any_step_leaves_a_prefix_of_the_batches_and_leaks_no_file() {
    for steps in 0.. {
        let disk = SimDisk::new();
        let map = simulated(&disk).unwrap();
        put(&*map, 0..20);
        map.sync().unwrap();
        let styles = [CutStyle::DropAll, CutStyle::KeepAll, CutStyle::Torn { seed: steps }];
        let style = styles[usize::try_from(steps % 3).unwrap()];
        disk.cut_after(steps / 3, style);
        let removals = (0..20).step_by(2).map(|number| (key(number), None));
        let batch = Writes(removals.chain([(key(21), Some(value(21)))]).collect());
        let done = map.write(batch).and_then(|()| map.tidy()).and_then(|()| map.tidy());
        disk.cut_after(u64::MAX, style);
        disk.cut(style);
        // Recovery must survive a power cut too.
        simulated(&disk).unwrap();
        disk.cut(CutStyle::Torn { seed: steps });
        let map = simulated(&disk).unwrap();
        if map.view().get(&key(0)).unwrap().is_some() {
            assert!(done.is_err());
            assert_rows(&*map.view(), 0..20);
        } else {
            assert_rows(&*map.view(), (1..22).step_by(2));
        }
        remove(&*map, 0..22);
        map.tidy().unwrap();
        assert_eq!(stored_records(&disk), 0, "after {steps} steps");
        if done.is_ok() {
            assert!(steps > 30, "{steps}");
            break;
        }
    }
}

#[test]
fn r8_random_batches_and_collections_survive_repeated_power_cuts() {
    let (disk, mut lives) = (SimDisk::new(), Vec::<Life>::new());
    for seed in 0..12 {
        let map = simulated(&disk).unwrap();
        let kept = judge(&*map, &lives).unwrap();
        if let Some(last) = lives.last_mut() {
            last.written = kept;
        }
        let mut author = Author::new(seed);
        for batch in 1..=14 {
            map.write(author.batch()).unwrap();
            if batch % 5 == 0 {
                map.tidy().unwrap();
            }
        }
        lives.push(Life { seed, synced: 0, written: 14 });
        disk.cut(CutStyle::Torn { seed });
    }
    assert!(stored_records(&disk) > 0 && (0..5).any(|number| !disk.exists(&file(number))));
}

#[test]
fn a_view_keeps_its_files_through_several_collections() {
    let disk = SimDisk::new();
    let map = simulated(&disk).unwrap();
    put(&*map, 0..64);
    let view = map.view();
    for half in [0..32, 32..64] {
        remove(&*map, half.step_by(2));
        map.tidy().unwrap();
    }
    assert_rows(&*view, 0..64);
    let later = map.view();
    drop(view);
    map.tidy().unwrap();
    assert_eq!(stored_records(&disk), 32);
    assert_rows(&*later, (1..64).step_by(2));
}

#[test]
fn a_quarter_of_dead_values_is_collected_only_when_idle() {
    let disk = SimDisk::new();
    let map = simulated(&disk).unwrap();
    put(&*map, 0..32);
    remove(&*map, (0..32).step_by(4));
    for records in [32, 24] {
        map.tidy().unwrap();
        assert_eq!(stored_records(&disk), records);
    }
}

#[test]
fn c6_a_concurrent_collection_undoes_no_write() {
    let (disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
    let map = Arc::new(over_fjall(&disk, dir.path()));
    put(&*map, 0..800);
    remove(&*map, (0..800).step_by(2));
    let collecting = map.clone();
    #[expect(clippy::disallowed_methods, reason = "the test needs real concurrency")]
    let collector = std::thread::spawn(move || collecting.tidy());
    (1..800).step_by(4).for_each(|number| remove(&*map, number..=number));
    collector.join().unwrap().unwrap();
    assert_rows(&*map.view(), (3..800).step_by(4));
}

#[test]
fn l1_a_full_disk_accepts_writes_and_is_freed_by_deletions() {
    let (disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
    let map = over_fjall(&disk, dir.path());
    disk.set_capacity(Some(20 * RECORD_BYTES + 100));
    put(&map, 0..30);
    remove(&map, 0..14);
    disk.set_capacity(Some(29 * RECORD_BYTES));
    map.tidy().unwrap();
    assert_eq!(stored_records(&disk), 12, "there is no space to move the second file");
    put(&map, 30..35);
    drop(map);
    assert_rows(&*over_fjall(&disk, dir.path()).view(), 14..35);
}

#[test]
fn l1_a_collection_does_not_break_the_store_on_a_completely_full_disk() {
    let disk = SimDisk::new();
    let map = simulated(&disk).unwrap();
    put(&*map, 0..20);
    remove(&*map, 0..8);
    for (capacity, records) in [(Some(0), 20), (None, 12)] {
        disk.set_capacity(capacity);
        map.tidy().unwrap();
        assert_eq!(stored_records(&disk), records);
    }
}

#[test]
fn l1_collections_do_not_fill_the_disk_while_a_view_keeps_their_files() {
    let (disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
    let map = over_fjall(&disk, dir.path());
    disk.set_capacity(Some(400 * RECORD_BYTES));
    put(&map, 0..320);
    remove(&map, (0..320).step_by(2));
    let view = map.view();
    (0..5).for_each(|_| map.tidy().unwrap());
    assert_eq!(stored_records(&disk), 328);
    drop(view);
    (0..20).for_each(|_| map.tidy().unwrap());
    assert_eq!(stored_records(&disk), 160);
    assert_rows(&*map.view(), (1..320).step_by(2));
}

#[test]
fn d5_damage_is_reported_and_never_served() {
    let filled = || {
        let disk = SimDisk::new();
        put(&*simulated(&disk).unwrap(), 0..10);
        disk
    };
    let is_broken = |result: Result<(), MapError>| matches!(result, Err(MapError::Broken(_)));
    for offset in (0..18).chain([RECORD_BYTES - 1]) {
        let disk = filled();
        disk.flip(&file(0), offset).unwrap();
        let map = simulated(&disk).unwrap();
        assert!(is_broken(map.view().get(&key(0)).map(drop)));
        assert!(is_broken(map.view().scan(b"", None, &mut |_, _| ControlFlow::Continue(()))));
        for batch_rows in [4, usize::MAX] {
            assert!(is_broken(
                map.view().scan_batched(b"", None, batch_rows, &mut |_, _| panic!("served"))
            ));
        }
        remove(&*map, 1..8);
        assert!(is_broken(map.tidy()));
        disk.flip(&file(1), RECORD_BYTES + offset).unwrap();
        assert!(is_broken(simulated(&disk).map(drop)));
    }
    let disk = filled();
    disk.open(&file(0), OpenMode::ReadWrite).unwrap().set_len(RECORD_BYTES).unwrap();
    assert!(is_broken(simulated(&disk).map(drop)));
    disk.remove_file(&file(0)).unwrap();
    assert!(is_broken(simulated(&disk).map(drop)));
}

#[test]
fn a_scan_of_sizes_reads_no_value() {
    let disk = SimDisk::new();
    let timer = crate::StallTimer::new(Arc::new(ashlar_host::RealClock::default()));
    let map = crate::watched(timer.watch(simulated(&disk).unwrap()), |why| panic!("{why}"));
    put(&*map, 0..10);
    let (before, mut sizes) = (disk.bytes_read(), Vec::new());
    let scanned = map.view().scan_sizes(b"", None, &mut |_, bytes| {
        sizes.push(bytes);
        ControlFlow::Continue(())
    });
    assert_eq!((scanned, sizes, disk.bytes_read()), (Ok(()), vec![VALUE_BYTES; 10], before));
}

#[test]
fn a_batched_scan_reads_a_bounded_amount_ahead() {
    let disk = SimDisk::new();
    let map = simulated(&disk).unwrap();
    map.write(Writes((0..10_000).map(|number| (key(number), Some(value(number)))).collect()))
        .unwrap();
    let bytes_read = |batch_rows, stop_after| {
        let (before, mut visited) = (disk.bytes_read(), 0);
        let scanned = map.view().scan_batched(b"", None, batch_rows, &mut |_, _| {
            visited += 1;
            if visited < stop_after { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert_eq!((scanned, visited), (Ok(()), stop_after));
        disk.bytes_read() - before
    };
    assert_eq!(bytes_read(512, 512), 512 * RECORD_BYTES);
    assert_eq!(bytes_read(usize::MAX, 10_000), 10_000 * RECORD_BYTES);
    assert!(bytes_read(usize::MAX, 1) <= batch::BATCH_BYTES as u64);
}

//! What a page of 1,000 keys costs in a small bucket, in a large one, and in one whose keys lie far apart: with deleted
//! keys, delete markers or older versions between them (C4). Right behind the writes of each bucket, while the engine has
//! still much of them in memory; and of all buckets again when nobody has written for a minute, and the maps were tidied as a
//! node does it. The small and the large bucket lie in one map, and each of the others in one of its own, so that each gets
//! its own full compaction (`docs/adr/0034`).

use anyhow::{Result, ensure};
use ashlar_catalog_bench::{Sender, Table, Timings};
use ashlar_map::{Engine, TIDY_PERIOD, open};
use ashlar_types::{BucketId, KeyPoint, Versioning};
use serde_json::{Map, Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

const PAGE_KEYS: u64 = 1000;
const BATCH_COMMANDS: usize = 256;
const SMALL_KEYS: u64 = 10_000;
const PAGES: u64 = 200;
/// Where a page takes long, these say as much; and more are read only for so long.
const PAGES_MIN: u64 = 20;
const PAGES_PATIENCE: Duration = Duration::from_secs(3);
const REST_SECONDS: u64 = 60;

/// What lies between two keys of a bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Between {
    /// Keys that were deleted for good.
    Deleted,
    /// Keys that end with a delete marker.
    Markers,
    /// Older versions of the keys themselves.
    Versions,
}

const SMALL: BucketId = BucketId(1);
const LARGE: BucketId = BucketId(2);
const SPARSE: BucketId = BucketId(3);

struct Lists {
    table: Table,
    sender: Sender,
    commands: Vec<ashlar_types::Command>,
}

/// Measures pages over `engine`, with `keys` in the large bucket and `between` rows between the keys of the sparse ones.
pub(crate) fn measure(engine: Engine, keys: u64, between: u64, dir: &Path) -> Result<Value> {
    let mut report = Map::new();
    report.insert("keys".into(), json!(keys));
    report.insert("between".into(), json!(between));
    let mut dense = Lists::open(engine, &dir.join("dense"))?;
    report.insert("apply_put_small".into(), dense.fill(SMALL, SMALL_KEYS)?);
    report.insert("small".into(), dense.pages(SMALL, SMALL_KEYS)?);
    report.insert("apply_put".into(), dense.fill(LARGE, keys)?);
    report.insert("large".into(), dense.pages(LARGE, keys)?);
    let mut sparse = Vec::new();
    for (name, what) in [
        ("deleted", Between::Deleted),
        ("markers", Between::Markers),
        ("versions", Between::Versions),
    ] {
        let mut lists = Lists::open(engine, &dir.join(name))?;
        lists.fill_sparsely(SPARSE, between, what)?;
        report.insert(name.into(), lists.pages(SPARSE, PAGE_KEYS)?);
        sparse.push((name, lists));
    }
    let tables = sparse.iter().map(|(_, lists)| &lists.table).chain([&dense.table]);
    rest(&tables.collect::<Vec<_>>())?;
    let mut rested = Map::new();
    rested.insert("small".into(), dense.pages(SMALL, SMALL_KEYS)?);
    rested.insert("large".into(), dense.pages(LARGE, keys)?);
    for (name, lists) in &mut sparse {
        rested.insert((*name).into(), lists.pages(SPARSE, PAGE_KEYS)?);
    }
    report.insert("rested".into(), Value::Object(rested));
    drop((dense, sparse));
    std::fs::remove_dir_all(dir)?;
    Ok(Value::Object(report))
}

/// A minute in which nothing is written.
fn rest(tables: &[&Table]) -> Result<()> {
    for _ in 0..REST_SECONDS / TIDY_PERIOD.as_secs() {
        std::thread::sleep(TIDY_PERIOD);
        tables.iter().try_for_each(|table| table.tidy())?;
    }
    Ok(())
}

fn key(number: u64) -> Vec<u8> {
    format!("photographs/2026/{number:012}.jpeg").into_bytes()
}

impl Lists {
    fn open(engine: Engine, dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let table = Table::new(open(engine, dir)?)?;
        Ok(Self { table, sender: Sender::new(100), commands: Vec::new() })
    }

    fn send(&mut self, command: ashlar_types::Command) -> Result<()> {
        self.commands.push(command);
        if self.commands.len() == BATCH_COMMANDS { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.table.apply(std::mem::take(&mut self.commands))
    }

    fn put(&mut self, bucket: BucketId, number: u64) -> Result<()> {
        let command = self.sender.put(KeyPoint::new(bucket, key(number)));
        self.send(command)
    }

    fn delete(&mut self, bucket: BucketId, number: u64) -> Result<()> {
        let command = self.sender.delete(KeyPoint::new(bucket, key(number)));
        self.send(command)
    }

    /// Keys in no order, as people write them.
    fn fill(&mut self, bucket: BucketId, keys: u64) -> Result<Value> {
        self.table.open_bucket(bucket, Versioning::Off)?;
        let mut timings = Timings::default();
        for number in 0..keys {
            // prime, and so every key comes once
            timings.time(|| self.put(bucket, number.wrapping_mul(999_999_937) % keys))?;
        }
        self.flush()?;
        Ok(timings.report(1))
    }

    /// As many keys as a page has, and so many rows between them.
    fn fill_sparsely(&mut self, bucket: BucketId, between: u64, what: Between) -> Result<()> {
        let is_versioned = what != Between::Deleted;
        let versioning = if is_versioned { Versioning::On } else { Versioning::Off };
        self.table.open_bucket(bucket, versioning)?;
        let gap = between / PAGE_KEYS;
        let all = PAGE_KEYS * (gap + 1);
        for number in 0..all {
            let own =
                if what == Between::Versions { number % PAGE_KEYS * (gap + 1) } else { number };
            self.put(bucket, own)?;
        }
        for number in (0..all).filter(|number| number % (gap + 1) != 0) {
            if what != Between::Versions {
                self.delete(bucket, number)?;
            }
        }
        self.flush()
    }

    /// Pages that begin somewhere, all of them full.
    fn pages(&mut self, bucket: BucketId, keys: u64) -> Result<Value> {
        let (mut timings, began) = (Timings::default(), Instant::now());
        for number in 0..PAGES {
            if number >= PAGES_MIN && began.elapsed() > PAGES_PATIENCE {
                break;
            }
            let last_start = keys - PAGE_KEYS;
            let start = if last_start == 0 { 0 } else { number * 7919 % last_start };
            let after = if start == 0 { Vec::new() } else { key(start) };
            let (entries, _) = timings.time(|| self.table.page(bucket, &after))?;
            ensure!(entries as u64 >= PAGE_KEYS - 1, "a page of {entries} keys behind {start}");
        }
        Ok(timings.report(1))
    }
}

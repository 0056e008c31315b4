//! Finds and verifies archives without any other metadata. The base of one copy may be continued by the logs of others.

use super::copy::{DIRECTORY, has_extension, list, open_base};
use super::format::{Header, LogReader, Stream, invalid};
use super::journal;
use super::journal_file::{self, Record, Records};
use ashlar_host::Disk;
use ashlar_types::{RangeDescriptor, RangeId};
use ashlar_wal::Entry;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The archives in a set of data directories.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Found {
    /// For each stream, the archive that reaches furthest. Among equals it has the oldest base, which includes the most splits.
    pub ranges: Vec<ArchivedRange>,
    /// The archives that start at other valid bases.
    pub superseded: Vec<ArchivedRange>,
    /// The files that were ignored in whole or in part, with reasons.
    pub problems: Vec<String>,
}

/// A verified base and the committed entries that follow it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ArchivedRange {
    /// Cluster, restore generation and range.
    pub stream: Stream,
    /// A snapshot file.
    pub base: PathBuf,
    /// The last entry that the base includes.
    pub base_index: u64,
    /// The range as of the base; `None` for the root.
    pub descriptor: Option<RangeDescriptor>,
    /// The last archived entry.
    pub last_index: u64,
    /// The leader's wall clock when it archived that entry.
    pub time_ms: u64,
    logs: Vec<Log>,
}

#[derive(Debug, Clone)]
struct Log {
    path: PathBuf,
    header: Header,
    last: u64,
    time_ms: u64,
    /// The last entry in the file itself. Those up to `last` are in `journaled`.
    last_in_file: u64,
    journaled: Vec<Record>,
}

/// Reads and verifies the archives in these data directories. Blocks, and changes nothing.
pub fn read(disk: &dyn Disk, data_dirs: &[PathBuf]) -> Found {
    let mut found = Found::default();
    let mut streams: BTreeMap<Stream, Vec<Log>> = BTreeMap::new();
    for dir in data_dirs {
        let records = found.read_journal(disk, dir);
        let mut copies = found.list_all(disk, &[dir.join(DIRECTORY)]);
        copies.retain(|copy| *copy != journal::directory(dir));
        for path in found.list_all(disk, &copies) {
            if has_extension(&path, "log")
                && let Some(mut log) = found.read_log(disk, path)
            {
                log.continue_with(&records);
                streams.entry(log.header.stream).or_default().push(log);
            }
        }
    }
    streams.values().for_each(|logs| found.add_stream(disk, logs));
    found
}

/// The last index of each log of the root in a data directory, for the restore generations before `generation`. Blocks.
pub fn root_ends(disk: &dyn Disk, data_dir: &Path, generation: u64) -> Vec<u64> {
    let mut found = Found::default();
    let copies = found.list_all(disk, &[data_dir.join(DIRECTORY)]);
    let is_selected = |log: LogReader| {
        log.header.stream.range == RangeId::ROOT && log.header.stream.generation < generation
    };
    let mut paths = found.list_all(disk, &copies);
    paths.retain(|path| {
        has_extension(path, "log") && LogReader::open(disk, path).is_ok_and(is_selected)
    });
    paths.into_iter().filter_map(|path| Some(found.read_log(disk, path)?.last)).collect()
}

impl Found {
    fn list_all(&mut self, disk: &dyn Disk, dirs: &[PathBuf]) -> Vec<PathBuf> {
        dirs.iter().filter_map(|dir| self.check(dir, list(disk, dir))).flatten().collect()
    }

    fn read_journal(&mut self, disk: &dyn Disk, data_dir: &Path) -> Records {
        let (dir, mut records) = (journal::directory(data_dir), Records::new());
        for path in self.check(&dir, journal::files(disk, &dir)).unwrap_or_default().values() {
            self.check(path, journal_file::read(disk, path, &mut records));
        }
        records
    }

    fn read_log(&mut self, disk: &dyn Disk, path: PathBuf) -> Option<Log> {
        let mut log = self.check(&path, LogReader::open(disk, &path))?;
        if self.check(&path, log.read_to_end()).is_some() && log.offset < log.length {
            self.problems.push(format!(
                "{}: incomplete or corrupt after entry {}",
                path.display(),
                log.last
            ));
        }
        Some(Log {
            path,
            header: log.header,
            last: log.last,
            time_ms: log.time_ms,
            last_in_file: log.last,
            journaled: Vec::new(),
        })
    }

    fn add_stream(&mut self, disk: &dyn Disk, logs: &[Log]) {
        let mut archives: Vec<ArchivedRange> = Vec::new();
        for log in logs {
            let Header { stream, base_index, time_ms, .. } = log.header;
            if archives.iter().any(|known| known.base_index == base_index) {
                continue;
            }
            let base = log.path.with_extension("base");
            let Some(file) = self.check(&base, open_base(disk, &base, &log.header)) else {
                continue;
            };
            let logs = continuation(logs, base_index);
            let (last_index, time_ms) =
                logs.last().map_or((base_index, time_ms), |log| (log.last, log.time_ms));
            archives.push(ArchivedRange {
                stream,
                base,
                base_index,
                descriptor: file.descriptor,
                last_index,
                time_ms,
                logs,
            });
        }
        archives.sort_by_key(|archive| (archive.last_index, Reverse(archive.base_index)));
        self.ranges.extend(archives.pop());
        self.superseded.extend(archives);
    }

    fn check<T>(&mut self, path: &Path, result: io::Result<T>) -> Option<T> {
        result.map_err(|error| self.problems.push(format!("{}: {error}", path.display()))).ok()
    }
}

/// The logs that lead furthest from `index` without a gap, in order.
fn continuation(logs: &[Log], mut index: u64) -> Vec<Log> {
    let mut chosen = Vec::new();
    loop {
        let candidates =
            logs.iter().filter(|log| (log.header.base_index..log.last).contains(&index));
        let Some(log) = candidates.max_by_key(|log| log.last) else { return chosen };
        index = log.last;
        chosen.push(log.clone());
    }
}

impl ArchivedRange {
    /// The entries after the base up to `last_index`, read one segment at a time. An error ends the iteration.
    pub fn entries<'a>(
        &'a self,
        disk: &'a dyn Disk,
    ) -> impl Iterator<Item = io::Result<Entry>> + 'a {
        let (mut index, mut reader) = (self.base_index, None);
        let segments = std::iter::from_fn(move || {
            let log = self.logs.iter().find(|log| log.last > index)?;
            Some(log.read_after(disk, &mut reader, &mut index).inspect_err(|_| index = u64::MAX))
        });
        segments.flat_map(|segment| match segment {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }
}

impl Log {
    fn continue_with(&mut self, records: &Records) {
        let Some(records) = records.get(&self.header.stream) else { return };
        self.journaled = journal_file::continuation(records, self.last);
        if let Some(record) = self.journaled.last() {
            (self.last, self.time_ms) = (record.last, record.time_ms);
        }
    }

    /// Reads the next segment and advances `index` over its new entries. `reader` stays open until the log ends.
    fn read_after(
        &self,
        disk: &dyn Disk,
        reader: &mut Option<LogReader>,
        index: &mut u64,
    ) -> io::Result<Vec<Entry>> {
        if *index >= self.last_in_file {
            let next = self.journaled.partition_point(|record| record.last <= *index);
            let mut entries = self.journaled[next].segment(disk)?.entries;
            entries.retain(|entry| entry.index > *index);
            *index += entries.len() as u64;
            return Ok(entries);
        }
        let mut log = reader.take().map_or_else(|| LogReader::open(disk, &self.path), Ok)?;
        let changed = || invalid(&format!("{} changed after it was verified", self.path.display()));
        let mut entries = log.next_segment()?.ok_or_else(changed)?.entries;
        entries.retain(|entry| entry.index > *index && entry.index <= self.last);
        *index += entries.len() as u64;
        *reader = (*index < self.last_in_file).then_some(log);
        Ok(entries)
    }
}

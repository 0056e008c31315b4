//! A full compaction that can be cancelled.
//!
//! fjall runs no other compaction during a full one, so writes would eventually block, and it has no call to stop one. A compaction
//! filter that returns an error has that effect and leaves the input tables in place. fjall calls filters only for live rows, so
//! cancellation waits for the end of a run of deleted rows.

use ashlar_host::{Disk, RealDisk};
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use fjall::{AbstractTree, Keyspace, LsmError, SeqNo};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// Live rows between two checks for cancellation, each of which costs a system call.
const CHECK_ROWS: u64 = 256;
/// The size of the tables that are written, as in fjall's own full compaction.
pub(super) const TABLE_BYTES: u64 = 64_000_000;

thread_local! {
    /// Passes the request to [`Filters`], which fjall calls on the compacting thread. Other compactions find nothing here.
    static REQUEST: Cell<Option<Request>> = const { Cell::new(None) };
}

struct Request {
    rows: Keyspace,
    must_cancel: Box<dyn FnMut() -> bool + Send>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Completed,
    Cancelled,
}

/// Rewrites all tables as one run without deleted rows. The database must have been opened with [`Filters`], and no view may be
/// older than `watermark`.
pub(super) fn run(
    rows: &Keyspace,
    watermark: SeqNo,
    must_cancel: impl FnMut() -> bool + Send + 'static,
) -> fjall::Result<Outcome> {
    REQUEST.set(Some(Request { rows: rows.clone(), must_cancel: Box::new(must_cancel) }));
    let compacted = rows.tree.major_compact(TABLE_BYTES, watermark).map_err(fjall::Error::Storage);
    REQUEST.set(None);
    match compacted {
        Err(fjall::Error::Storage(LsmError::Io(error)))
            if error.kind() == io::ErrorKind::Interrupted =>
        {
            Ok(Outcome::Cancelled)
        }
        other => other.map(|()| Outcome::Completed),
    }
}

/// Creates the filter of every compaction. None of them changes a row.
pub(super) struct Filters;

impl Factory for Filters {
    fn name(&self) -> &str {
        "cancellation"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let Some(request) = REQUEST.take() else { return Box::new(KeepAll) };
        let earlier_files = table_files(&request.rows);
        Box::new(Cancellable { request, earlier_files, rows_seen: 0 })
    }
}

struct KeepAll;

impl CompactionFilter for KeepAll {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        Ok(Verdict::Keep)
    }
}

struct Cancellable {
    request: Request,
    /// The files from before this compaction, including replaced tables that only open views still read.
    earlier_files: io::Result<BTreeSet<PathBuf>>,
    rows_seen: u64,
}

impl CompactionFilter for Cancellable {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.rows_seen += 1;
        if !self.rows_seen.is_multiple_of(CHECK_ROWS) || !(self.request.must_cancel)() {
            return Ok(Verdict::Keep);
        }
        if let Err(error) = self.remove_output() {
            tracing::warn!(%error, "cannot remove the output of a cancelled compaction; the next start removes it");
        }
        Err(LsmError::Io(io::ErrorKind::Interrupted.into()))
    }
}

impl Cancellable {
    /// fjall would keep the unfinished tables until the next start. Other compactions are still locked out, so with no flush in
    /// progress, a new file is either a table of the current version or this compaction's output.
    fn remove_output(&self) -> io::Result<()> {
        let rows = &self.request.rows;
        let earlier = self.earlier_files.as_ref().map_err(io::Error::kind)?;
        let no_flush = rows.tree.get_flush_lock();
        let (files, version) = (table_files(rows)?, rows.tree.current_version());
        drop(no_flush);
        let live: BTreeSet<_> = version.iter_tables().map(|table| table.path.file_name()).collect();
        let mut output = files.difference(earlier).filter(|file| !live.contains(&file.file_name()));
        output.try_for_each(|file| RealDisk.remove_file(file))
    }
}

fn table_files(rows: &Keyspace) -> io::Result<BTreeSet<PathBuf>> {
    Ok(RealDisk.list(&rows.path().join("tables"))?.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::super::FjallMap;
    use super::super::flushing::is_backlogged;
    use super::super::tests::{count, row};
    use super::*;
    use ashlar_catalog::{OrderedMap, Writes};
    use std::sync::Arc;

    /// Writes one table without involving fjall's worker.
    fn flush(map: &FjallMap, numbers: std::ops::Range<u32>, value: Option<u8>) {
        let rows = numbers.map(|number| (row(number), value.map(|byte| vec![byte; 100])));
        map.write(Writes(rows.collect())).unwrap();
        map.rows.tree.flush_active_memtable(0).unwrap();
    }

    #[test]
    fn a_cancelled_compaction_removes_its_output_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let map = Arc::new(FjallMap::open(dir.path()).unwrap());
        flush(&map, 0..2000, Some(7));
        let old_view = map.view();
        assert_eq!(run(&map.rows, 0, || false).unwrap(), Outcome::Completed);
        flush(&map, 0..500, None);
        let before = table_files(&map.rows).unwrap();
        assert_eq!((before.len(), map.rows.table_count()), (3, 2), "the view retains a table");

        let writer = map.clone();
        let flush_and_cancel = move || {
            flush(&writer, 2000..2100, Some(8));
            assert_eq!(table_files(&writer.rows).unwrap().len(), 5);
            true
        };
        assert_eq!(run(&map.rows, 0, flush_and_cancel).unwrap(), Outcome::Cancelled);
        let after = table_files(&map.rows).unwrap();
        assert!(after.is_superset(&before) && after.len() == 4, "{after:?}");
        assert_eq!((count(&*old_view), count(&*map.view())), (2000, 1600));

        assert_eq!(run(&map.rows, 0, || false).unwrap(), Outcome::Completed);
        assert_eq!(map.rows.table_count(), 1);
        drop((old_view, map));
        let map = FjallMap::open(dir.path()).unwrap();
        assert_eq!(run(&map.rows, 0, || true).unwrap(), Outcome::Cancelled);
        assert_eq!(count(&*map.view()), 1600);
    }

    #[test]
    fn a_backlog_is_reported_before_writes_block() {
        let dir = tempfile::tempdir().unwrap();
        let db = fjall::Database::builder(dir.path()).worker_threads_unchecked(0).open().unwrap();
        let rows = db.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
        let flusher = super::super::Flusher::new(&db, &rows, 1, 0).unwrap();
        for number in 0..15 {
            assert_eq!(is_backlogged(&db), number >= 8);
            flusher.wait_for_capacity().unwrap();
            rows.insert(row(number), "").unwrap();
            flusher.seal_if_full().unwrap();
        }
    }
}

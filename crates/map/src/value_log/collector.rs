//! Frees the space of dead values: writes a file's live values again, retires the file, and deletes it.
//!
//! A file is collected when half of it is dead, so at most one byte moves for each byte freed. While nothing is being appended, as
//! on a full disk, a quarter is enough.

use super::files::Record;
use super::format::{Usage, usage_key};
use super::{FILE_BYTES_MAX, Files, ValueLog, Writer, failed, miscounted, stored_pointer};
use ashlar_catalog::{MapError, OrderedMap, Writes};
use std::collections::VecDeque;
use std::sync::Arc;

/// One run reads about this much at most, so that it delays neither a shutdown nor the deletions for long.
const READ_BYTES_MAX: u64 = 8 * FILE_BYTES_MAX;
/// Values do not fill the engine's memtable. It is flushed after this many, to limit the log that a start replays.
const UNFLUSHED_BYTES_MAX: u64 = 4 * FILE_BYTES_MAX;
/// Collecting costs a flush, so the active file must have at least this fraction of a full file to free.
const ACTIVE_GAIN_DIVISOR: u64 = 64;
/// Moved values exist twice until their old files are deleted. They may take about this fraction of the free space.
const DUPLICATE_SPACE_DIVISOR: u64 = 8;

#[derive(Default)]
pub(super) struct Collector {
    /// Oldest first.
    retired: VecDeque<Retired>,
    /// `Writer::appended_bytes` at the end of the last run.
    seen_bytes: u64,
    /// `Writer::appended_bytes` at the last flush that was requested here.
    flushed_bytes: u64,
}

/// Files without a usage row.
struct Retired {
    /// The last epoch whose views can read them.
    epoch: Arc<()>,
    numbers: Vec<u64>,
    moved_bytes: u64,
}

impl Collector {
    pub(super) fn run(&mut self, log: &ValueLog<impl OrderedMap>) -> Result<(), MapError> {
        self.delete_unread(&log.files)?;
        // A flush that runs out of space stops the node, which can otherwise still serve reads.
        if log.files.free_bytes() < log.limits.file_bytes {
            return Ok(());
        }
        let duplicate_bytes: u64 = self.retired.iter().map(|retired| retired.moved_bytes).sum();
        let chosen = self.choose(&mut log.writer.lock(), log.limits.file_bytes);
        let (mut emptied, mut read_bytes, mut moved_bytes) = (Vec::new(), 0, 0);
        for (number, usage) in chosen {
            if usage.live_bytes > 0 {
                let needed_bytes = usage.live_bytes
                    + 2 * log.limits.file_bytes
                    + (duplicate_bytes + moved_bytes) * DUPLICATE_SPACE_DIVISOR;
                if read_bytes >= READ_BYTES_MAX || log.files.free_bytes() < needed_bytes {
                    break;
                }
                relocate(log, number, usage.length)?;
                read_bytes += usage.length;
                moved_bytes += usage.live_bytes;
            }
            emptied.push(number);
        }
        self.seen_bytes = log.writer.lock().appended_bytes;
        if !emptied.is_empty() || self.seen_bytes - self.flushed_bytes >= UNFLUSHED_BYTES_MAX {
            remove_usage_rows(log, &emptied)?;
            let epoch = std::mem::take(&mut *log.epoch.write());
            let synced = log.sync();
            // The epoch is queued in any case, because its views can read files that are retired later.
            let numbers = if synced.is_ok() { emptied } else { Vec::new() };
            self.retired.push_back(Retired { epoch, numbers, moved_bytes });
            synced?;
            self.flushed_bytes = self.seen_bytes;
        }
        self.delete_unread(&log.files)
    }

    /// The files to collect, emptiest first. None of them stays active.
    fn choose(&self, writer: &mut Writer, file_bytes: u64) -> Vec<(u64, Usage)> {
        let is_idle = writer.appended_bytes == self.seen_bytes;
        let mut chosen = Vec::new();
        for (&number, &usage) in &writer.usage {
            let dead_bytes = usage.length - usage.live_bytes;
            if dead_bytes * (if is_idle { 4 } else { 2 }) < usage.length {
                continue;
            }
            if writer.is_active(number) {
                if !is_idle || dead_bytes < file_bytes / ACTIVE_GAIN_DIVISOR {
                    continue;
                }
                writer.active = None;
            }
            chosen.push((number, usage));
        }
        chosen.sort_by_key(|(_, usage)| usage.live_bytes);
        chosen
    }

    fn delete_unread(&mut self, files: &Files) -> Result<(), MapError> {
        while let Some(Retired { epoch, numbers, .. }) = self.retired.front_mut()
            && Arc::get_mut(epoch).is_some()
        {
            numbers.iter().try_for_each(|&number| files.remove(number)).map_err(failed)?;
            self.retired.pop_front();
        }
        Ok(())
    }
}

/// Moves the live values of a file to the active one. Other writers run between the steps.
fn relocate(log: &ValueLog<impl OrderedMap>, number: u64, length: u64) -> Result<(), MapError> {
    let (mut offset, mut buffer) = (0, Vec::new());
    while offset < length {
        let records = log.files.read_step(number, &mut offset, length, &mut buffer);
        // The first pass waits for the disk without the lock. Only the second is conclusive.
        let records = keep_live(&log.engine, records.map_err(failed)?)?;
        let (mut writer, mut writes) = (log.writer.lock(), Writes::default());
        for (_, key, value) in keep_live(&log.engine, records)? {
            writes.put(key.to_vec(), value.to_vec());
        }
        log.commit(&mut writer, writes)?;
        parking_lot::MutexGuard::unlock_fair(writer);
        log.sync_if_due()?;
    }
    Ok(())
}

fn keep_live<'a>(
    engine: &dyn OrderedMap,
    records: Vec<Record<'a>>,
) -> Result<Vec<Record<'a>>, MapError> {
    let (view, mut live) = (engine.view(), Vec::new());
    for (pointer, key, value) in records {
        if stored_pointer(&*view, key)? == Some(pointer) {
            live.push((pointer, key, value));
        }
    }
    Ok(live)
}

fn remove_usage_rows(log: &ValueLog<impl OrderedMap>, numbers: &[u64]) -> Result<(), MapError> {
    let (mut writer, mut writes) = (log.writer.lock(), Writes::default());
    for &number in numbers {
        if writer.usage.remove(&number).is_none_or(|usage| usage.live_bytes > 0) {
            return Err(miscounted(number));
        }
        writes.remove(usage_key(number));
    }
    log.engine.write(writes)
}

//! Background work on sealed files: writes their indexes, and verifies the entries that a start took from an index.
//!
//! An index has its own copy of votes, truncations and states, so damage in an indexed file can only cost the payload of an entry.
//! Every read checks that. Verification finds the damage early, while other replicas are likely to have the entry.

use crate::WalError;
use crate::files::WalFile;
use crate::index::{Index, Outline};
use crate::recovery;
use crate::table::Place;
use crate::wal::{Shared, read_back};
use std::io;

/// A live file that takes no more batches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sealed {
    /// The offset after its last batch.
    pub(crate) end: u64,
    pub(crate) due: Option<Job>,
}

/// Background work on one sealed file, in order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    /// Writes the file's index.
    Index,
    /// Verifies the file's live entries.
    Verify,
}

/// A job in progress. Closing the log waits for it.
struct Running<'a> {
    shared: &'a Shared,
    job: Job,
    file: WalFile,
    generation: u64,
    end: u64,
}

/// Runs and returns one job, if any is due. A job that fails is repeated after the next start.
pub(crate) fn maintain(shared: &Shared) -> Option<Job> {
    let running = Running::next(shared)?;
    match running.job {
        Job::Index => running.index(),
        Job::Verify => running.verify(),
    }
    Some(running.job)
}

impl<'a> Running<'a> {
    fn next(shared: &'a Shared) -> Option<Self> {
        let mut state = shared.lock();
        if state.closing || state.unreadable.is_some() {
            return None;
        }
        let bytes = state.sealed.values().fold(0, |sum, file| file.end.saturating_add(sum));
        let is_large = bytes > shared.limits.unindexed_bytes;
        let (job, generation, end) = (state.sealed.iter())
            .filter_map(|(generation, file)| Some((file.due?, *generation, file.end)))
            .filter(|(job, ..)| {
                *job == Job::Verify || is_large || shared.host.random.rarely("log-index-early")
            })
            .min()?;
        state.sealed.insert(generation, Sealed { end, due: None });
        let file = state.files.get(&generation)?.clone();
        shared.running.send_modify(|running| *running += 1);
        Some(Self { shared, job, file, generation, end })
    }

    /// The log is closing, or the file was freed and may be overwritten.
    fn is_cancelled(&self) -> bool {
        let state = self.shared.lock();
        state.closing || !state.sealed.contains_key(&self.generation)
    }

    fn index(&self) {
        let written = self.write_index();
        if written.is_err() || !self.shared.lock().sealed.contains_key(&self.generation) {
            self.shared.remove_index(self.generation);
        }
        if let Err(error) = written
            && !self.is_cancelled()
        {
            tracing::warn!(path = %self.file.path.display(), %error, "cannot index a log file; the next start reads all of it");
        }
    }

    fn write_index(&self) -> io::Result<()> {
        let (disk, config) = (&*self.shared.host.disk, &self.shared.config);
        // The last free space belongs to the writer.
        if disk.usage(&config.dir).is_ok_and(|usage| usage.free_bytes < config.file_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.read_file()?.store(disk, &config.dir)
    }

    fn read_file(&self) -> io::Result<Index> {
        recovery::index_of(&self.file, self.generation, self.end, || self.is_cancelled())
            .map_err(io::Error::other)?
            .ok_or_else(|| io::Error::other("it contains a damaged batch"))
    }

    fn verify(&self) {
        let Self { shared, generation, .. } = *self;
        let Some(index) = Index::load(&*shared.host.disk, &shared.config.dir, generation) else {
            shared.remove_index(generation);
            return self.index();
        };
        let entries = index.records.into_iter().filter(|record| record.kind.is_entry());
        for entry in entries.take_while(|_| !self.is_cancelled()) {
            let Outline { group, index, term, offset, payload_bytes, .. } = entry;
            let place = Place { generation, offset };
            let is_live = || shared.lock().table.is_at(group, index, place);
            if is_live()
                && let Err(reason) = read_back(&self.file, group, index, term, payload_bytes, place)
                && is_live()
            {
                shared.report_damage(generation, &WalError::Unreadable { group, index, reason });
                return;
            }
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.shared.running.send_modify(|running| *running -= 1);
    }
}

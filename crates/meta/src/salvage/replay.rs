//! Replays one range in memory: its newest valid snapshot, then archived entries, then the most up-to-date log.
//!
//! A log is applied to its end, as if its replica had won an election. The recorded commit index lags behind acknowledged writes.

use super::sources::{Base, Replica, Source, Sources};
use crate::backup::{BackupError, rows_in};
use crate::codec::{batch_of, read_entry};
use crate::config::Versions;
use crate::raft::{EntryPayload, LogId, Membership};
use crate::replica::machine::remove_spans;
use crate::replica::range_state::RangeState;
use ashlar_catalog::{CatalogError, OrderedMap, ended_intervals};
use ashlar_map::MemMap;
use ashlar_types::{RangeDescriptor, RangeId, bug};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// For each range that a split created, its parent and the parent's entry.
pub(super) type Splits = BTreeMap<RangeId, (RangeId, LogId)>;

/// The state of a range.
pub(super) struct Replayed {
    pub(super) range: RangeId,
    pub(super) rows: MemMap,
    pub(super) range_state: RangeState,
    pub(super) last: Option<LogId>,
    /// The newest entry that a snapshot or the archive proves to be committed.
    pub(super) committed: Option<LogId>,
    pub(super) membership: Membership,
    pub(super) source: Source,
    /// The splits among the replayed entries.
    pub(super) splits: Splits,
}

impl Sources {
    /// The newest state of the range before the index `end`; `None` if no source has its beginning.
    pub(super) fn replay(
        &self,
        range: RangeId,
        splits: &Splits,
        end: u64,
    ) -> Result<Option<Replayed>, BackupError> {
        let Some(mut state) = self.beginning(range, splits, end)? else { return Ok(None) };
        self.apply_archives(&mut state, end)?;
        let mut logs: Vec<_> = self.replicas.iter().collect();
        logs.sort_by_key(|log| Reverse((log.last(range), log.current_on.is_some())));
        // An older log can bridge a gap or a damaged entry in a newer one.
        'again: loop {
            for (rank, log) in logs.iter().enumerate() {
                // Its later entries may have been overwritten.
                let end = if rank == 0 { end } else { end.min(state.next() + 1) };
                if self.apply_log(&mut state, log, end)? {
                    continue 'again;
                }
            }
            return Ok(state.last.is_some().then_some(state));
        }
    }

    /// The splits that precede the newest snapshot. An older base may be the only beginning of such a child.
    pub(super) fn archived_splits(&self, range: &RangeDescriptor) -> Result<Splits, BackupError> {
        let mut splits = Splits::new();
        let is_older = |old: &RangeDescriptor| old.id == range.id && old.interval != range.interval;
        for archive in
            self.archives.iter().filter(|one| one.descriptor.as_ref().is_some_and(is_older))
        {
            let base = Base {
                index: archive.base_index,
                path: archive.base.clone(),
                source: Source::Archive,
            };
            if let Some(mut state) = self.load(range.id, &base)? {
                self.apply_archives(&mut state, u64::MAX)?;
                splits.append(&mut state.splits);
            }
        }
        Ok(splits)
    }

    fn beginning(
        &self,
        range: RangeId,
        splits: &Splits,
        end: u64,
    ) -> Result<Option<Replayed>, BackupError> {
        let mut bases: Vec<_> = self.bases.get(&range).into_iter().flatten().collect();
        bases.sort_by_key(|base| base.index);
        if bug!("recovery-prefers-an-old-base") {
            bases.reverse();
        }
        // The state of a child is only in a replay that includes the split, so the base must precede the last entry.
        for base in bases.into_iter().rev().filter(|base| base.index + 1 < end) {
            if let Some(state) = self.load(range, base)? {
                return Ok(Some(state));
            }
        }
        let Some(&(parent, split)) = splits.get(&range) else { return self.bootstrap(range) };
        let parent = self.replay(parent, splits, split.index + 1)?;
        let parent = parent.filter(|parent| parent.last == Some(split));
        let Some(Replayed { rows, last, committed, membership, source, .. }) = parent else {
            return Ok(None);
        };
        Ok(Some(Replayed {
            last,
            committed,
            membership,
            ..Replayed::new(rows, &stored(range), source)?
        }))
    }

    fn load(&self, range: RangeId, base: &Base) -> Result<Option<Replayed>, BackupError> {
        let Some(file) = self.verified(&base.path, range) else { return Ok(None) };
        let state = Replayed::new(rows_in(&file, |_| true)?, &stored(range), base.source.clone())?;
        let (last, membership) =
            (file.contents.last, file.contents.membership.membership().clone());
        Ok(Some(Replayed { last, committed: last, membership, ..state }))
    }

    /// The empty state of a range whose log still has its first entry.
    fn bootstrap(&self, range: RangeId) -> Result<Option<Replayed>, BackupError> {
        let mut whole =
            self.replicas.iter().filter(|log| log.wal.state(range).first_index == Some(0));
        let found =
            whole.find_map(|log| Some((log.created(range)?, Source::Replica(log.dir.clone()))));
        found
            .map(|(created, source)| Replayed::new(MemMap::default(), created.descriptor(), source))
            .transpose()
    }

    fn apply_archives(&self, state: &mut Replayed, end: u64) -> Result<(), BackupError> {
        let range = state.range;
        for archive in self.archives.iter().filter(|archive| archive.stream.range == range) {
            if !(archive.base_index + 1..=archive.last_index).contains(&state.next()) {
                continue;
            }
            for entry in archive.entries(&*self.host.disk) {
                let Ok(entry) = entry.inspect_err(|error| self.report(error.to_string())) else {
                    break;
                };
                if entry.index == state.next() && entry.index < end {
                    state.apply(entry)?;
                    (state.committed, state.source) = (state.last, Source::Archive);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the log continued the state.
    fn apply_log(
        &self,
        state: &mut Replayed,
        log: &Replica,
        end: u64,
    ) -> Result<bool, BackupError> {
        let (range, first) = (state.range, state.next());
        let read = |index| log.wal.read(range, index, index + 1);
        let has = |id: LogId| {
            read(id.index)
                .is_ok_and(|found| found.iter().any(|entry| entry.term == id.leader_id.term))
        };
        if log.start(range) != state.last && !state.last.is_some_and(has) {
            return Ok(false);
        }
        let tail = u64::from(!bug!("recovery-drops-the-last-entry"));
        for index in first..log.last(range).map_or(0, |last| end.min(last.index + tail)) {
            match read(index) {
                Ok(entries) => entries.into_iter().try_for_each(|entry| state.apply(entry))?,
                Err(error) => {
                    self.report(format!("{}: {error}", log.dir.display()));
                    break;
                }
            }
        }
        let has_advanced = state.next() > first;
        if has_advanced || !matches!(state.source, Source::Replica(_)) {
            state.source = Source::Replica(log.dir.clone());
        }
        Ok(has_advanced)
    }
}

impl Replayed {
    fn new(rows: MemMap, first: &RangeDescriptor, source: Source) -> Result<Self, BackupError> {
        let (range_state, writes) = RangeState::load(&*rows.view(), first, Versions::default())?;
        rows.write(writes).map_err(CatalogError::from)?;
        let (membership, splits) = (Membership::default(), Splits::new());
        Ok(Self {
            range: first.id,
            rows,
            range_state,
            last: None,
            committed: None,
            membership,
            source,
            splits,
        })
    }

    pub(super) fn next(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    fn apply(&mut self, entry: ashlar_wal::Entry) -> Result<(), BackupError> {
        let entry =
            read_entry(entry.term, entry.index, entry.payload).map_err(std::io::Error::from)?;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => self.membership = membership,
            EntryPayload::Normal(operation) => {
                self.apply_batch(entry.log_id, &batch_of(&operation))?;
            }
        }
        self.last = Some(entry.log_id);
        Ok(())
    }

    fn apply_batch(&mut self, id: LogId, batch: &[u8]) -> Result<(), BackupError> {
        let is_joint = self.membership.get_joint_config().len() > 1;
        let effect = self.range_state.apply(&*self.rows.view(), id.index, is_joint, batch)?;
        if let Some(ended) = &effect.joined {
            remove_spans(&self.rows, ended_intervals(ended))?;
        }
        self.splits.extend(effect.child.map(|child| (child.id, (self.range, id))));
        // The sync releases the previous values, which the map keeps to simulate power loss.
        Ok(self
            .rows
            .write(effect.writes)
            .and_then(|()| self.rows.sync())
            .map_err(CatalogError::from)?)
    }
}

/// Names a range whose descriptor is among its rows.
fn stored(id: RangeId) -> RangeDescriptor {
    RangeDescriptor { id, ..RangeDescriptor::root(Vec::new()) }
}

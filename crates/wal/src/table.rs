//! The log's in-memory state: each group's state and entry locations, and each file's live data.
//!
//! A record enters the table, and becomes readable, when it is submitted. An entry gets its
//! location once its batch is durable. Until then its payload stays in memory; afterwards the
//! newest payloads are cached up to a node-wide limit.

use crate::format::{RECORD_HEADER_BYTES, StateBody};
use crate::record::{Entry, GroupHealth, GroupState, Note, Record};
use crate::writer::Summary;
use crate::{WalError, limits::RECORD_BYTES_MAX};
use ashlar_types::RangeId;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// The location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) generation: u64,
    /// The offset of its header.
    pub(crate) offset: u64,
}

/// An entry. There may be millions, so the few payloads in memory are kept in the [`Cache`].
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    pub(crate) term: u64,
    /// Length of the payload.
    pub(crate) bytes: u32,
    /// Distinguishes the entry from a later one with the same index.
    pub(crate) sequence: u64,
    pub(crate) place: Option<Place>,
}

/// An entry as recovery finds it. Smaller than a [`Slot`].
pub(crate) struct Stored {
    pub(crate) term: u64,
    pub(crate) bytes: u32,
    pub(crate) place: Place,
}

/// A group.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) state: StateBody,
    first: u64,
    slots: VecDeque<Slot>,
    live_bytes: u64,
}

/// The live data in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Live {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

/// Live data by file. Every batch looks for entries to move, and there may be millions, so this
/// also tracks which groups have entries in each file.
#[derive(Debug, Default)]
struct Files {
    live: BTreeMap<u64, Live>,
    /// How many entries of a group lie in a file; never 0.
    of_groups: BTreeMap<(u64, RangeId), u64>,
}

/// All groups.
#[derive(Debug, Default)]
pub(crate) struct Table {
    groups: BTreeMap<RangeId, Group>,
    notes: BTreeMap<u64, Note>,
    files: Files,
    next_sequence: u64,
    cache: Cache,
}

/// The payloads in memory.
#[derive(Debug, Default)]
struct Cache {
    /// Group, index and payload by sequence, and therefore oldest first.
    entries: BTreeMap<u64, (RangeId, u64, Bytes)>,
    bytes: u64,
}

impl Cache {
    fn remove(&mut self, slot: &Slot) {
        if self.entries.remove(&slot.sequence).is_some() {
            self.bytes -= u64::from(slot.bytes);
        }
    }
}

/// An entry as a reader finds it.
pub(crate) enum Found {
    InMemory(Entry),
    OnDisk { index: u64, term: u64, bytes: u32, place: Place },
}

impl Slot {
    /// Bytes of its record.
    pub(crate) fn record_bytes(&self) -> u64 {
        RECORD_HEADER_BYTES as u64 + u64::from(self.bytes)
    }
}

impl Group {
    fn last(&self) -> Option<(u64, u64)> {
        let slot = self.slots.back()?;
        Some((self.first + self.slots.len() as u64 - 1, slot.term))
    }

    /// The index that must come next; `None`: any may.
    fn next_index(&self) -> Option<u64> {
        self.last()
            .map(|(last, _)| last + 1)
            .or_else(|| self.state.purged.as_ref().map(|(upto, _)| upto + 1))
    }

    pub(crate) fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        self.slots.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn body(&self) -> StateBody {
        let entries = self.last().map(|(last, _)| (self.first, last));
        StateBody { entries, ..self.state.clone() }
    }
}

impl Files {
    fn count_in(&mut self, id: RangeId, place: Place, slot: &Slot) {
        let file = self.live.entry(place.generation).or_default();
        file.entries += 1;
        file.bytes += slot.record_bytes();
        *self.of_groups.entry((place.generation, id)).or_default() += 1;
    }

    fn count_out(&mut self, id: RangeId, place: Place, slot: &Slot) {
        let generation = place.generation;
        let file = self.live.get_mut(&generation).expect("a placed entry is counted in its file");
        file.entries -= 1;
        file.bytes -= slot.record_bytes();
        if file.entries == 0 {
            self.live.remove(&generation);
        }
        let of_group = self.of_groups.get_mut(&(generation, id));
        let of_group = of_group.expect("a placed entry is counted for its group");
        *of_group -= 1;
        if *of_group == 0 {
            self.of_groups.remove(&(generation, id));
        }
    }

    /// The groups that have entries in a file, and how many.
    fn groups_in(&self, generation: u64) -> impl Iterator<Item = (RangeId, u64)> {
        let all = (generation, RangeId(0))..=(generation, RangeId(u64::MAX));
        self.of_groups.range(all).map(|((_, id), entries)| (*id, *entries))
    }
}

impl Table {
    pub(crate) fn groups(&self) -> Vec<RangeId> {
        self.groups.iter().filter(|(_, group)| !group.state.dropped).map(|(id, _)| *id).collect()
    }

    pub(crate) fn state(&self, group: RangeId) -> GroupState {
        let Some(group) = self.groups.get(&group) else {
            return GroupState::default();
        };
        let state = group.state.clone();
        GroupState {
            vote: state.vote,
            committed: state.committed,
            purged: state.purged,
            first_index: (!group.slots.is_empty()).then_some(group.first),
            last: group.last(),
            created: state.created,
            installing: state.installing,
            health: state.health,
            dropped: state.dropped,
        }
    }

    pub(crate) fn live_bytes(&self, group: RangeId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.live_bytes)
    }

    /// The states of all groups with the terms of their last entries, and the notes: for the first batch of a file.
    pub(crate) fn summary(&self) -> Summary {
        let state = |(id, group): (&RangeId, &Group)| {
            (*id, group.last().map_or(0, |(_, term)| term), group.body().encode())
        };
        Summary { groups: self.groups.iter().map(state).collect(), notes: self.notes.clone() }
    }

    pub(crate) fn notes(&self) -> &BTreeMap<u64, Note> {
        &self.notes
    }

    /// Takes a note in.
    pub(crate) fn note(&mut self, key: u64, note: Note) {
        self.notes.insert(key, note);
    }

    /// Whether the records may be submitted together. Records after the re-creation of a dropped
    /// group apply to the new group.
    pub(crate) fn check_all(&self, id: RangeId, records: &[Record]) -> Result<(), WalError> {
        let mut is_created = false;
        for record in records {
            match self.check(id, record) {
                Err(WalError::Dropped { .. }) if is_created => {}
                checked => checked?,
            }
            is_created |= matches!(record, Record::Created { .. });
        }
        Ok(())
    }

    /// Whether `record` may be submitted.
    pub(crate) fn check(&self, id: RangeId, record: &Record) -> Result<(), WalError> {
        let bytes = largest_payload(record);
        if bytes > RECORD_BYTES_MAX {
            return Err(WalError::TooLarge { group: id, bytes, max: RECORD_BYTES_MAX });
        }
        let group = self.groups.get(&id);
        let dropped = group.is_some_and(|group| group.state.dropped);
        if dropped && !matches!(record, Record::Created { .. } | Record::Dropped) {
            return Err(WalError::Dropped { group: id });
        }
        let Record::Append(entries) = record else {
            return Ok(());
        };
        let mut expected = group.and_then(Group::next_index);
        for entry in entries {
            if let Some(expected) = expected.filter(|expected| *expected != entry.index) {
                return Err(WalError::Gap { group: id, expected, found: entry.index });
            }
            expected = Some(entry.index + 1);
        }
        Ok(())
    }

    /// Applies a checked record. For an append, returns the sequence of its first entry.
    pub(crate) fn submit(&mut self, id: RangeId, record: &Record) -> u64 {
        let first_sequence = self.next_sequence;
        match record {
            Record::Append(entries) => self.append(id, entries),
            Record::Vote(vote) => self.group(id).vote = Some(vote.clone()),
            Record::Truncate { after } => {
                let keep = after.map_or(0, |after| after + 1);
                self.remove_from(id, keep);
            }
            Record::Purge { upto, id: log_id } => self.purge(id, *upto, log_id),
            Record::Committed(committed) => self.group(id).committed = Some(committed.clone()),
            Record::Created { first } => {
                let group = self.group(id);
                group.dropped = false;
                group.created = Some(first.clone());
            }
            Record::Dropped => {
                self.remove_from(id, 0);
                *self.group(id) = StateBody { dropped: true, ..StateBody::default() };
            }
            Record::Installing(snapshot) => self.group(id).installing = Some(snapshot.clone()),
            Record::Installed => self.group(id).installing = None,
            Record::CaughtUp => self.group(id).health = GroupHealth::Sound,
        }
        first_sequence
    }

    /// Puts a recovered group in. `entries` follow one another.
    pub(crate) fn restore(
        &mut self,
        id: RangeId,
        state: StateBody,
        entries: BTreeMap<u64, Stored>,
    ) {
        let first = entries.first_key_value().map_or(0, |(index, _)| *index);
        let slots = VecDeque::with_capacity(entries.len());
        let mut group = Group { state, first, slots, live_bytes: 0 };
        for Stored { term, bytes, place } in entries.into_values() {
            let sequence = self.next_sequence;
            let slot = Slot { term, bytes, sequence, place: Some(place) };
            self.next_sequence += 1;
            group.live_bytes += slot.record_bytes();
            self.files.count_in(id, place, &slot);
            group.slots.push_back(slot);
        }
        self.groups.insert(id, group);
    }

    /// Records the durable location of the entry with this sequence, if it still exists.
    pub(crate) fn place(&mut self, id: RangeId, index: u64, sequence: u64, place: Place) {
        let Some(slot) = self.groups.get_mut(&id).and_then(|group| group.slot_mut(index)) else {
            return;
        };
        if slot.sequence != sequence {
            return;
        }
        if let Some(old) = slot.place.replace(place) {
            self.files.count_out(id, old, slot);
        }
        self.files.count_in(id, place, slot);
    }

    /// The lowest generation that holds a live entry.
    pub(crate) fn oldest_live(&self) -> Option<u64> {
        self.files.live.first_key_value().map(|(generation, _)| *generation)
    }

    /// The live data in a file.
    pub(crate) fn live(&self, generation: u64) -> Live {
        self.files.live.get(&generation).copied().unwrap_or_default()
    }

    /// The live bytes in all files.
    pub(crate) fn all_live_bytes(&self) -> u64 {
        self.files.live.values().map(|live| live.bytes).sum()
    }

    /// Entries that lie in a file, up to `bytes_max` and at least one, in order.
    pub(crate) fn entries_in(&self, generation: u64, bytes_max: u64) -> Vec<(RangeId, u64, Slot)> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (id, mut left) in self.files.groups_in(generation) {
            let Some(group) = self.groups.get(&id) else { continue };
            for (index, slot) in (group.first..).zip(&group.slots) {
                if slot.place.is_none_or(|place| place.generation != generation) {
                    continue;
                }
                if bytes >= bytes_max {
                    return found;
                }
                bytes += slot.record_bytes();
                found.push((id, index, slot.clone()));
                left -= 1;
                // the oldest lie in front
                if left == 0 {
                    break;
                }
            }
        }
        found
    }

    /// The entries `from..to`. An error unless all are here.
    pub(crate) fn find(&self, id: RangeId, from: u64, to: u64) -> Result<Vec<Found>, WalError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let missing = || WalError::Missing { group: id, from, to };
        let group = self.groups.get(&id).ok_or_else(missing)?;
        if group.slot(from).is_none() || group.slot(to - 1).is_none() {
            return Err(missing());
        }
        (from..to)
            .map(|index| {
                let slot = group.slot(index).ok_or_else(missing)?;
                Ok(match (self.payload(slot), slot.place) {
                    (Some(payload), _) => {
                        Found::InMemory(Entry { index, term: slot.term, payload })
                    }
                    (None, Some(place)) => {
                        Found::OnDisk { index, term: slot.term, bytes: slot.bytes, place }
                    }
                    (None, None) => return Err(missing()),
                })
            })
            .collect()
    }

    /// The entry's payload, if it is in memory.
    pub(crate) fn payload(&self, slot: &Slot) -> Option<Bytes> {
        self.cache.entries.get(&slot.sequence).map(|(_, _, payload)| payload.clone())
    }

    /// Whether an entry is still where a reader looked for it.
    pub(crate) fn is_at(&self, id: RangeId, index: u64, place: Place) -> bool {
        let slot = self.groups.get(&id).and_then(|group| group.slot(index));
        slot.is_some_and(|slot| slot.place == Some(place))
    }

    /// Forgets the oldest payloads that are on disk until no more than `bytes_max` are in memory.
    pub(crate) fn evict(&mut self, bytes_max: u64) {
        while self.cache.bytes > bytes_max
            && let Some((id, index, _)) = self.cache.entries.values().next()
            && let Some(slot) = self.groups.get(id).and_then(|group| group.slot(*index))
            && slot.place.is_some()
        {
            self.cache.remove(slot);
        }
    }

    fn group(&mut self, id: RangeId) -> &mut StateBody {
        &mut self.groups.entry(id).or_default().state
    }

    fn append(&mut self, id: RangeId, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let group = self.groups.entry(id).or_default();
        if group.slots.is_empty() {
            group.first = first.index;
        }
        for entry in entries {
            let slot = Slot {
                term: entry.term,
                bytes: u32::try_from(entry.payload.len()).expect("records are at most 1 GiB"),
                sequence: self.next_sequence,
                place: None,
            };
            self.cache.entries.insert(slot.sequence, (id, entry.index, entry.payload.clone()));
            self.next_sequence += 1;
            self.cache.bytes += u64::from(slot.bytes);
            group.live_bytes += slot.record_bytes();
            group.slots.push_back(slot);
        }
    }

    fn purge(&mut self, id: RangeId, upto: u64, log_id: &Bytes) {
        let group = self.groups.entry(id).or_default();
        if group.state.purged.as_ref().is_some_and(|(before, _)| *before >= upto) {
            return;
        }
        group.state.purged = Some((upto, log_id.clone()));
        while group.first <= upto {
            let Some(slot) = group.slots.pop_front() else { break };
            group.first += 1;
            group.live_bytes -= slot.record_bytes();
            forget(&mut self.files, &mut self.cache, id, &slot);
        }
        if group.slots.len() < group.slots.capacity() / 4 {
            group.slots.shrink_to_fit();
        }
    }

    /// Removes the entries from `from` on.
    fn remove_from(&mut self, id: RangeId, from: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        while group.last().is_some_and(|(last, _)| last >= from) {
            let Some(slot) = group.slots.pop_back() else { break };
            group.live_bytes -= slot.record_bytes();
            forget(&mut self.files, &mut self.cache, id, &slot);
        }
    }
}

fn forget(files: &mut Files, cache: &mut Cache, id: RangeId, slot: &Slot) {
    if let Some(place) = slot.place {
        files.count_out(id, place, slot);
    }
    cache.remove(slot);
}

fn largest_payload(record: &Record) -> u64 {
    let largest = match record {
        Record::Append(entries) => {
            entries.iter().map(|entry| entry.payload.len()).max().unwrap_or(0)
        }
        Record::Vote(bytes)
        | Record::Committed(bytes)
        | Record::Installing(bytes)
        | Record::Created { first: bytes }
        | Record::Purge { id: bytes, .. } => bytes.len(),
        Record::Truncate { .. } | Record::Dropped | Record::Installed | Record::CaughtUp => 0,
    };
    largest as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_drops_the_oldest_written_payloads_and_those_of_removed_entries() {
        let (mut table, id) = (Table::default(), RangeId(1));
        let entry = |index| Entry { index, term: 1, payload: Bytes::from_static(b"entry") };
        table.submit(id, &Record::Append((0..6).map(entry).collect()));
        (0..3).for_each(|index| table.place(id, index, index, Place { generation: 1, offset: 0 }));
        table.submit(id, &Record::Purge { upto: 0, id: Bytes::new() });
        table.submit(id, &Record::Truncate { after: Some(4) });
        for (bytes_max, cached) in [(100, 1..5), (15, 2..5), (0, 3..5)] {
            table.evict(bytes_max);
            assert_eq!(table.cache.bytes, 5 * (cached.end - cached.start));
            assert!(table.cache.entries.keys().copied().eq(cached));
        }
        assert_eq!(size_of::<Slot>(), 48);
    }

    /// With hundreds of groups, a search of all took longer than the batch itself.
    #[test]
    fn l1_what_moves_is_looked_for_only_in_groups_that_have_something_in_its_file() {
        let mut table = Table::default();
        let place = |generation| Place { generation, offset: 0 };
        let mut put = |group: u64, index, generation| {
            let entry = Entry { index, term: 1, payload: Bytes::from_static(b"entry") };
            let sequence = table.submit(RangeId(group), &Record::Append(vec![entry]));
            table.place(RangeId(group), index, sequence, place(generation));
            sequence
        };
        let [first, second] = [1, 2].map(|index| put(1, index, 7));
        put(1, 3, 8);
        put(2, 1, 8);
        put(3, 1, 7);
        let groups_in = |table: &Table, generation| {
            let groups = table.files.groups_in(generation);
            groups.map(|(id, entries)| (id.0, entries)).collect::<Vec<_>>()
        };
        assert_eq!(groups_in(&table, 7), [(1, 2), (3, 1)]);
        assert_eq!(groups_in(&table, 8), [(1, 1), (2, 1)]);
        let found = table.entries_in(7, u64::MAX);
        let found: Vec<_> = found.into_iter().map(|(id, index, _)| (id.0, index)).collect();
        assert_eq!(found, [(1, 1), (1, 2), (3, 1)]);

        table.place(RangeId(1), 1, first, place(9));
        table.place(RangeId(1), 2, second, place(9));
        table.submit(RangeId(3), &Record::Dropped);
        assert_eq!(groups_in(&table, 7), []);
        assert_eq!(table.oldest_live(), Some(8));
        assert_eq!(groups_in(&table, 9), [(1, 2)]);
    }
}

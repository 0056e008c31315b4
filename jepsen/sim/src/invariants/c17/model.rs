//! Records when each key was written, and decides which states the bucket can have had.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The end of a write that may take effect at any later time.
pub(super) const NEVER: u64 = u64::MAX;
/// The value of a version that is a delete marker.
pub(super) const MARKER: u64 = 0;

/// Values by key, or by [`version_name`].
pub(super) type Values = BTreeMap<String, u64>;

/// Times are ticks of the model.
#[derive(Debug, Clone, Copy)]
struct Write {
    begin: u64,
    end: u64,
    /// `None` for a delete.
    value: Option<u64>,
    is_acknowledged: bool,
}

const INITIAL: Write = Write { begin: 0, end: 0, value: None, is_acknowledged: true };

/// A restore that has finished.
pub(super) struct Restore<'a> {
    pub(super) source: &'a Values,
    /// Its undo snapshot.
    pub(super) before: &'a Values,
    /// The request that started it.
    pub(super) start: Range<u64>,
    /// When it was seen to have finished.
    pub(super) end: u64,
}

/// Each key, and each acknowledged version, is a register.
#[derive(Default)]
pub(super) struct Model {
    ticks: u64,
    registers: BTreeMap<String, Vec<Write>>,
}

pub(super) fn version_name(key: &str, version: &str) -> String {
    format!("{key}?{version}")
}

fn is_key(name: &str) -> bool {
    !name.contains('?')
}

impl Model {
    /// A time after all earlier ones.
    pub(super) fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    /// Records a write that may take effect during `time`, or not at all.
    pub(super) fn allow(&mut self, name: &str, value: Option<u64>, time: Range<u64>) {
        let write = Write { begin: time.start, end: time.end, value, is_acknowledged: false };
        self.registers.entry(name.to_owned()).or_insert_with(|| vec![INITIAL]).push(write);
    }

    /// Records a request before it is sent. Returns the time that identifies it.
    pub(super) fn begin(&mut self, name: &str, value: Option<u64>) -> u64 {
        let begin = self.tick();
        self.allow(name, value, begin..NEVER);
        begin
    }

    pub(super) fn acknowledge(&mut self, name: &str, begin: u64) {
        let end = self.tick();
        let writes = self.registers.get_mut(name).into_iter().flatten();
        for write in writes.filter(|write| write.begin == begin) {
            (write.end, write.is_acknowledged) = (end, true);
        }
    }

    /// Forgets a request that certainly had no effect.
    pub(super) fn refuse(&mut self, name: &str, begin: u64) {
        if let Some(writes) = self.registers.get_mut(name) {
            writes.retain(|write| write.begin != begin);
        }
    }

    /// Records that a restore of `source` may write during `time`.
    pub(super) fn allow_restore(&mut self, source: &Values, time: &Range<u64>) {
        for key in self.keys(source) {
            self.allow(&key, source.get(&key).copied(), time.clone());
        }
    }

    /// The keys that were written, or that `values` has.
    fn keys(&self, values: &Values) -> BTreeSet<String> {
        self.registers.keys().chain(values.keys()).filter(|name| is_key(name)).cloned().collect()
    }

    fn writes(&self, name: &str) -> &[Write] {
        self.registers.get(name).map_or(&[INITIAL], Vec::as_slice)
    }

    /// The times at which a register can have had `value`.
    fn times_of(&self, name: &str, value: Option<u64>) -> Vec<Range<u64>> {
        let writes = self.writes(name);
        let replaced = |write: &Write| {
            let later = writes.iter().filter(|it| it.is_acknowledged && it.begin > write.end);
            later.map(|it| it.end).min().unwrap_or(NEVER)
        };
        writes.iter().filter(|it| it.value == value).map(|it| it.begin..replaced(it)).collect()
    }

    /// Checks that the bucket can have had `values` at one instant of `time`.
    ///
    /// That implies causal closure: a write that began after another was acknowledged is not included without it.
    pub(super) fn check_snapshot(&self, values: &Values, time: &Range<u64>) -> Result<(), String> {
        let mut names = self.keys(values);
        names.extend(self.registers.keys().cloned());
        let mut instants: Vec<u64> = time.clone().collect();
        for name in names {
            let value = values.get(&name).copied();
            let times = self.times_of(&name, value);
            let is_possible = |instant: &u64| times.iter().any(|it| it.contains(instant));
            if !time.clone().any(|instant| is_possible(&instant)) {
                return Err(format!("{name} is {value:?}, as only during {times:?}, not {time:?}"));
            }
            instants.retain(is_possible);
            if instants.is_empty() {
                return Err(format!(
                    "{name} is {value:?}, as only during {times:?}, when other keys had other values"
                ));
            }
        }
        Ok(())
    }

    /// Checks the state `after` a restore, which must not have been recorded yet. Returns how many keys it has changed.
    pub(super) fn check_restore(
        &self,
        restore: &Restore<'_>,
        after: &Values,
    ) -> Result<usize, String> {
        let mut changed = 0;
        for key in self.keys(after) {
            let [wanted, old, found] =
                [restore.source, restore.before, after].map(|values| values.get(&key).copied());
            let writes = self.writes(&key);
            let is_written_after =
                |time, value| writes.iter().any(|it| it.end > time && it.value == value);
            if found != wanted && !is_written_after(restore.start.start, found) {
                return Err(format!("{key} is {found:?} instead of {wanted:?}; it was {old:?}"));
            }
            // A restore cannot tell a key that was deleted again from one that has stayed absent.
            let is_overwritten = |write: &&Write| {
                write.is_acknowledged
                    && write.begin > restore.start.end
                    && write.end < restore.end
                    && !is_written_after(write.begin, found)
                    && (old.is_some() || !is_written_after(write.begin, None))
            };
            if let Some(write) = writes.iter().find(is_overwritten) {
                return Err(format!("{key} is {found:?}, which overwrites a client's {write:?}"));
            }
            changed += usize::from(found == wanted && found != old);
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(model: &mut Model, key: &str, value: u64) {
        let begin = model.begin(key, Some(value));
        model.acknowledge(key, begin);
    }

    fn values(entries: &[(&str, u64)]) -> Values {
        entries.iter().map(|&(key, value)| (key.to_owned(), value)).collect()
    }

    #[test]
    fn a_snapshot_must_be_a_prefix_of_a_chain_that_ends_during_its_creation() {
        let mut model = Model::default();
        write(&mut model, "a", 1);
        let begin = model.tick();
        write(&mut model, "a", 2);
        write(&mut model, "z", 3);
        let time = begin..model.tick();
        write(&mut model, "z", 4);
        let is_valid =
            |entries: &[(&str, u64)]| model.check_snapshot(&values(entries), &time).is_ok();
        assert!(is_valid(&[("a", 1)]) && is_valid(&[("a", 2)]) && is_valid(&[("a", 2), ("z", 3)]));
        assert!(!is_valid(&[]));
        assert!(!is_valid(&[("a", 1), ("z", 3)]));
        assert!(!is_valid(&[("a", 2), ("z", 4)]));
    }

    #[test]
    fn a_restore_must_change_exactly_the_keys_that_no_client_has_written() {
        let mut model = Model::default();
        for (key, value) in [("a", 1), ("z", 2), ("a", 3), ("z", 4)] {
            write(&mut model, key, value);
        }
        let start = model.tick()..model.tick();
        write(&mut model, "z", 5);
        let (source, before) = (&values(&[("a", 1), ("z", 2)]), &values(&[("a", 3), ("z", 4)]));
        let restore = Restore { source, before, start, end: model.tick() };
        let check = |a, z| model.check_restore(&restore, &values(&[("a", a), ("z", z)])).ok();
        assert_eq!([check(1, 5), check(3, 5), check(1, 2)], [Some(1), None, None]);
    }
}

//! Exactly-once commands: the results that a range remembers, and the sessions that it refuses.
//!
//! A result is kept until its caller acknowledges all results up to it. To bound the table, a
//! session over the limit loses its oldest result, and its floor rises to that result's log index.
//! A command that may have been sent before that index is answered `Forgotten`, which its client
//! treats as an unknown outcome. A session below the range's own floor is refused, unless it is
//! listed as living.

use crate::row::{FloorRow, ResultRow};
use crate::txn::{Rows, Txn};
use crate::{CatalogError, View, key};
use ashlar_types::{Caller, Outcome, RangeId, Refusal, SessionId, bug, decode};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The most results kept for a session: four times a gateway's limit of commands in flight.
const RESULTS_PER_SESSION_MAX: usize = 16 * 1024;
const WITHOUT_ROW: &str = "a recorded command result has no row";

/// The table's decision on a command before it is applied.
pub(crate) enum Admission {
    /// It has not been applied.
    Fresh,
    /// It was already applied, with this outcome.
    Remembered(Outcome),
    /// It is refused.
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Session {
    answered_below: u64,
    floor: u64,
    /// seq -> index.
    results: BTreeMap<u64, u64>,
}

/// The in-memory index of the remembered results. The outcomes are in rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetryTable {
    range: RangeId,
    floor: FloorRow,
    sessions: BTreeMap<SessionId, Session>,
}

impl RetryTable {
    pub(crate) fn new(range: RangeId, floor: FloorRow) -> Self {
        Self { range, floor, sessions: BTreeMap::new() }
    }

    pub(crate) fn load(
        view: &dyn View,
        range: RangeId,
        floor: FloorRow,
    ) -> Result<Self, CatalogError> {
        let mut table = Self::new(range, floor);
        let mut failed = None;
        let (from, to) = key::range_interval(key::family::RESULT, range);
        view.scan(&from, to.as_deref(), &mut |row, value| match table.load_row(row, value) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        })?;
        failed.map_or(Ok(table), Err)
    }

    fn load_row(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        let ids = (row.get(9..17).and_then(key::read_u64), row.get(17..).and_then(key::read_u64));
        let (Some(session), Some(seq)) = ids else {
            return Err(CatalogError::Inconsistent("malformed key in a result row"));
        };
        let row: ResultRow = decode(value)?;
        let session = self.sessions.entry(SessionId(session)).or_default();
        session.answered_below = session.answered_below.max(row.answered_below);
        session.floor = session.floor.max(row.floor);
        session.results.insert(seq, row.index);
        Ok(())
    }

    pub(crate) fn admit(&self, txn: &Txn<'_>, caller: &Caller) -> Result<Admission, CatalogError> {
        if self.is_fenced(caller.session) {
            return Ok(Admission::Refused(Refusal::SessionFenced));
        }
        let Some(session) = self.sessions.get(&caller.session) else {
            return Ok(Admission::Fresh);
        };
        if session.results.contains_key(&caller.seq) && !bug!("resend-is-new") {
            let row: ResultRow = txn
                .get(&key::result(self.range, caller.session, caller.seq))?
                .ok_or(CatalogError::Inconsistent(WITHOUT_ROW))?;
            return Ok(Admission::Remembered(row.outcome));
        }
        if caller.seq < session.answered_below || caller.base_index < session.floor {
            return Ok(Admission::Refused(Refusal::Forgotten));
        }
        Ok(Admission::Fresh)
    }

    /// Stores a command's outcome, and drops the results that its caller has acknowledged.
    pub(crate) fn remember(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        caller: &Caller,
        outcome: &Outcome,
    ) {
        let session = self.sessions.entry(caller.session).or_default();
        let row = |seq| key::result(self.range, caller.session, seq);
        // At most the command's own seq: the caller cannot have received this result yet.
        session.answered_below = session.answered_below.max(caller.answered_below.min(caller.seq));
        while let Some(first) = session.results.first_entry() {
            if *first.key() >= session.answered_below {
                break;
            }
            txn.remove(row(first.remove_entry().0));
        }
        if session.results.len() >= RESULTS_PER_SESSION_MAX
            && let Some((seq, dropped)) = session.results.pop_first()
        {
            session.floor = session.floor.max(dropped);
            txn.remove(row(seq));
        }
        session.results.insert(caller.seq, index);
        let value = ResultRow {
            index,
            answered_below: session.answered_below,
            floor: session.floor,
            outcome: outcome.clone(),
        };
        txn.put(row(caller.seq), &value);
    }

    /// The first result rows from `from` on. They are found through the in-memory index, because a
    /// scan would step over many tombstones: no other rows are removed as often.
    pub(crate) fn rows(
        &self,
        txn: &Txn<'_>,
        from: &[u8],
        limit: usize,
    ) -> Result<Rows, CatalogError> {
        let number = |place: usize| from.get(place..place + 8).and_then(key::read_u64).unwrap_or(0);
        let (range, first, first_seq) = (self.range, SessionId(number(9)), number(17));
        let results = self.sessions.range(first..).flat_map(|(&session, state)| {
            let least = if session == first { first_seq } else { 0 };
            state.results.range(least..).map(move |(&seq, _)| key::result(range, session, seq))
        });
        let mut rows = Rows::new();
        // `from` may be just after the row of its seq.
        for row in results.filter(|row| **row >= *from).take(limit) {
            let value = txn.get_bytes(&row)?.ok_or(CatalogError::Inconsistent(WITHOUT_ROW))?;
            rows.push((row, value));
        }
        Ok(rows)
    }

    /// Which sessions are refused.
    pub(crate) fn floor(&self) -> &FloorRow {
        &self.floor
    }

    /// Raises the floor. A refused session stays refused, even if `living` lists it.
    pub(crate) fn raise_floor(&mut self, floor: SessionId, living: &[SessionId]) -> &FloorRow {
        if floor >= self.floor.floor {
            let mut living: Vec<SessionId> = living
                .iter()
                .copied()
                .filter(|&session| session < floor && !self.is_fenced(session))
                .collect();
            living.sort_unstable();
            living.dedup();
            self.floor = FloorRow { floor, living };
        }
        &self.floor
    }

    /// Refuses every session that either of two merging ranges refuses.
    pub(crate) fn join_floor(&mut self, floor: SessionId, living: &[SessionId]) -> &FloorRow {
        let other = FloorRow { floor, living: living.to_vec() };
        let mut both: Vec<SessionId> = self.floor.living.iter().chain(living).copied().collect();
        both.retain(|&session| !refused(&self.floor, session) && !refused(&other, session));
        both.sort_unstable();
        both.dedup();
        self.floor = FloorRow { floor: self.floor.floor.max(floor), living: both };
        &self.floor
    }

    /// Forgets the results of refused sessions.
    pub(crate) fn drop_fenced(&mut self, txn: &mut Txn<'_>) {
        let floor = &self.floor;
        let range = self.range;
        self.sessions.retain(|&session, state| {
            let fenced = refused(floor, session);
            if fenced {
                state.results.keys().for_each(|&seq| txn.remove(key::result(range, session, seq)));
            }
            !fenced
        });
    }

    /// Whether the session is permanently refused.
    pub(crate) fn is_fenced(&self, session: SessionId) -> bool {
        refused(&self.floor, session)
    }
}

fn refused(floor: &FloorRow, session: SessionId) -> bool {
    session < floor.floor && floor.living.binary_search(&session).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::support::{Rows, SESSION};
    use ashlar_types::Applied;

    /// A caller that never acknowledges results loses the oldest ones.
    #[test]
    fn c7_a_resend_whose_result_was_dropped_is_refused_as_unknown_and_never_new() {
        let rows = Rows::default();
        let mut txn = Txn::new(&rows);
        let mut table = RetryTable::new(RangeId(1), FloorRow::default());
        let sent =
            |seq, base_index| Caller { session: SESSION, seq, answered_below: 0, base_index };
        let count = RESULTS_PER_SESSION_MAX as u64 + 1;
        for seq in 1..=count {
            let done = Outcome::Applied(Applied::Done);
            table.remember(&mut txn, 100 + seq, &sent(seq, 100), &done);
        }
        let says = |seq, base_index| match table
            .admit(&txn, &sent(seq, base_index))
            .expect("its rows are there")
        {
            Admission::Fresh => "new",
            Admission::Remembered(_) => "done before",
            Admission::Refused(Refusal::Forgotten) => "unknown",
            Admission::Refused(_) => "refused",
        };
        assert_eq!(
            [says(1, 100), says(2, 100), says(count, 100)],
            ["unknown", "done before", "done before"]
        );
        // A command that was first sent that long ago may have had its result dropped.
        assert_eq!([says(count + 1, 100), says(count + 1, 101)], ["unknown", "new"]);
    }
}

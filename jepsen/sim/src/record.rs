//! Records a run: client operations, faults, findings and notes.
//!
//! Operations and faults form the history that the checkers read. With the notes they form the
//! trace, which must be identical for the same seed.

use crate::options::Part;
use ashlar_check::{Action, Event, Fault, History, Kind, Why};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use tokio::time::Instant;

/// A violation of a guarantee that the clients' history does not show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The label of the guarantee, such as `D1`.
    pub(crate) invariant: &'static str,
    pub(crate) what: String,
}

/// A fault in progress, with its operation number.
pub(crate) type Strike = (u64, Fault);

/// The record of one run. Clones share their state.
#[derive(Clone)]
pub(crate) struct Recorder(Arc<Inner>);

struct Inner {
    began: Instant,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    events: Vec<Event>,
    operations: u64,
    findings: Vec<Finding>,
    /// Lengths of the values that were written.
    lengths: BTreeMap<u64, usize>,
    next_value: u64,
    /// Trace lines outside the history. They must be deterministic too.
    notes: Vec<String>,
    /// How often each part without events of its own took effect.
    effects: BTreeMap<String, usize>,
}

/// How an operation ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End {
    pub(crate) kind: Kind,
    pub(crate) why: Option<Why>,
}

impl End {
    pub(crate) const OK: Self = Self { kind: Kind::Ok, why: None };
    pub(crate) const UNKNOWN: Self = Self { kind: Kind::Info, why: None };

    pub(crate) fn failed(why: Why) -> Self {
        Self { kind: Kind::Fail, why: Some(why) }
    }
}

impl Recorder {
    pub(crate) fn begin() -> Self {
        Self(Arc::new(Inner { began: Instant::now(), records: Mutex::default() }))
    }

    /// Microseconds since the run began.
    pub(crate) fn now_us(&self) -> u64 {
        u64::try_from(self.0.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.records.lock()
    }

    /// Allocates a new value, and records its length.
    pub(crate) fn new_value(&self, length: usize) -> u64 {
        let mut records = self.records();
        records.next_value += 1;
        let value = records.next_value;
        records.lengths.insert(value, length);
        value
    }

    pub(crate) fn length(&self, value: u64) -> Option<usize> {
        self.records().lengths.get(&value).copied()
    }

    /// The newest value. Values are allocated consecutively from 1.
    pub(crate) fn values(&self) -> u64 {
        self.records().next_value
    }

    pub(crate) fn invoke(&self, client: u64, gateway: Option<u64>, action: &Action) -> u64 {
        let mut records = self.records();
        records.operations += 1;
        let operation = records.operations;
        let (kind, action) = (Kind::Invoke, action.clone());
        let at_us = self.now_us();
        records.events.push(Event { at_us, operation, kind, client, gateway, why: None, action });
        operation
    }

    pub(crate) fn end(
        &self,
        operation: u64,
        client: u64,
        gateway: Option<u64>,
        action: Action,
        end: End,
    ) {
        let End { kind, why } = end;
        let at_us = self.now_us();
        self.records().events.push(Event { at_us, operation, kind, client, gateway, why, action });
    }

    /// Records the start of a fault.
    pub(crate) fn strike(&self, fault: &str, target: String) -> Strike {
        let fault = Fault { fault: fault.to_owned(), target, under_load: true, ..Fault::default() };
        (self.invoke(0, None, &Action::Fault(fault.clone())), fault)
    }

    /// Records the end of a fault that has been in effect since `since_us`, as `evidence`
    /// describes. It counts as missed unless a client operation overlapped it.
    pub(crate) fn healed(&self, strike: Strike, since_us: u64, evidence: &str) {
        let Some(bit_at_us) = self.first_at_work(since_us) else {
            return self.missed(strike, "no client was at work");
        };
        let ((operation, fault), evidence) = (strike, evidence.to_owned());
        let fault = Fault { bit_at_us: Some(bit_at_us), evidence, ..fault };
        self.end(operation, 0, None, Action::Fault(fault), End::OK);
    }

    /// The first time at or after `since_us` at which a client operation was in flight.
    fn first_at_work(&self, since_us: u64) -> Option<u64> {
        let (records, mut in_flight) = (self.records(), 0_u64);
        for event in records.events.iter().filter(|event| event.action.is_of_client()) {
            if event.at_us >= since_us {
                return Some(event.at_us);
            }
            match event.kind {
                Kind::Invoke => in_flight += 1,
                Kind::Ok | Kind::Fail | Kind::Info => in_flight -= 1,
            }
        }
        (in_flight > 0).then_some(since_us)
    }

    /// Removes a fault that had no effect from the history, and notes why.
    pub(crate) fn missed(&self, (operation, fault): Strike, why: &str) {
        self.records().events.retain(|event| event.operation != operation);
        self.note(&format!("{} of {} did not strike: {why}", fault.fault, fault.target));
    }

    /// Records a finding, unless an identical one exists.
    pub(crate) fn find(&self, invariant: &'static str, what: String) {
        let (mut records, finding) = (self.records(), Finding { invariant, what });
        if !records.findings.contains(&finding) {
            records.findings.push(finding);
        }
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&self, what: &str) {
        let line = format!("{} {what}", self.now_us());
        self.records().notes.push(line);
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.records().findings.clone()
    }

    pub(crate) fn history(&self) -> History {
        History { events: self.records().events.clone() }
    }

    /// Counts checked results of a workload or feature. A sweep regards only counted parts as covered.
    pub(crate) fn took_effect(&self, part: Part, count: usize) {
        *self.records().effects.entry(part.name()).or_default() += count;
    }

    /// How often each fault, workload and feature took effect.
    pub(crate) fn struck(&self) -> BTreeMap<String, usize> {
        let mut struck = self.records().effects.clone();
        for event in self.records().events.iter().filter(|event| event.kind == Kind::Ok) {
            if let Action::Fault(fault) = &event.action {
                *struck.entry(fault.fault.clone()).or_default() += 1;
            }
        }
        struck
    }

    /// Every event and note, a line each.
    pub(crate) fn trace(&self) -> String {
        let records = self.records();
        let mut text = String::new();
        for event in &records.events {
            let line = serde_json::to_string(event).expect("an event is plain data");
            text.push_str(&line);
            text.push('\n');
        }
        for note in &records.notes {
            writeln!(text, "{note}").expect("a string takes all");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_check::judge;

    #[test]
    fn a_fault_under_which_no_client_was_at_work_is_none() {
        let recorder = Recorder::begin();
        let kill = || (recorder.strike("kill", "node-1".to_owned()), recorder.now_us());
        let (strike, at) = kill();
        recorder.healed(strike, at, "it is gone");
        assert_eq!(recorder.struck(), BTreeMap::new());
        let (strike, at) = kill();
        let read = Action::Get { key: "key".to_owned(), value: None };
        let operation = recorder.invoke(1, None, &read);
        recorder.healed(strike, at, "it is gone");
        recorder.end(operation, 1, None, read, End::OK);
        assert_eq!(recorder.struck(), BTreeMap::from([("kill".to_owned(), 1)]));
        let doubts = judge(&recorder.history()).doubts;
        assert!(!doubts.iter().any(|doubt| doubt.starts_with("coverage")), "{doubts:?}");
    }
}

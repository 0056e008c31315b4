//! R7 (`docs/internals/invariants.md`): what was shown is never taken back. What any replica had applied is applied in the end, and nobody leads in
//! an earlier term than somebody did before.
//!
//! One replica alone may well go back: after a power cut it begins from its snapshot, and what destroys its metadata makes it
//! begin anew. So ranges are judged, and not nodes, when all replicas stand again.

use super::Standing;
use crate::options::Options;
use crate::record::Recorder;
use ashlar_types::RangeId;
use std::collections::BTreeMap;

/// How far each range has come while faults struck.
#[derive(Default)]
pub(crate) struct Peaks(BTreeMap<RangeId, Peak>);

#[derive(Debug, Clone, Copy, Default)]
struct Peak {
    /// Applied by a replica.
    applied: u64,
    /// Of a leader who was elected: a candidate may forget a term that it has told nobody.
    term: u64,
}

impl Peak {
    fn rise_to(&mut self, applied: Option<u64>, term: Option<u64>) {
        self.applied = self.applied.max(applied.unwrap_or(0));
        self.term = self.term.max(term.unwrap_or(0));
    }
}

impl Peaks {
    /// Takes note of what nodes say now.
    pub(crate) fn look(&mut self, standings: &[Standing]) {
        for (_, group) in standings {
            let led = group.leader.map(|_| group.term);
            self.0.entry(group.range).or_default().rise_to(group.applied, led);
        }
    }

    /// Compares with what nodes say in the end. A range that has not all of its replicas has ended, or one still moves.
    pub(crate) fn check(&self, recorder: &Recorder, options: &Options, standings: &[Standing]) {
        for (range, before) in &self.0 {
            let (mut now, mut replicas) = (Peak::default(), 0);
            for (_, group) in standings.iter().filter(|(_, group)| group.range == *range) {
                now.rise_to(group.applied, Some(group.term));
                replicas += 1;
            }
            let is_back = now.applied < before.applied || now.term < before.term;
            if is_back && replicas == super::r4::expected_replicas(options, standings, *range) {
                recorder.find("R7", format!("{range} had come to {before:?}, and is at {now:?}"));
            }
        }
    }
}

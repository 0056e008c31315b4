//! R7 (`docs/internals/invariants.md`): a range never goes back. At the end of the run, its applied
//! index and term are at least the highest that any replica has shown.
//!
//! A single replica may go back: it restarts from its snapshot after a power cut, or from nothing
//! after losing its metadata. The check therefore compares whole ranges, once all replicas run
//! again.

use super::Standing;
use crate::options::Options;
use crate::record::Recorder;
use ashlar_types::RangeId;
use std::collections::BTreeMap;

/// The highest index and term that each range reached during the faults.
#[derive(Default)]
pub(crate) struct Peaks(BTreeMap<RangeId, Peak>);

#[derive(Debug, Clone, Copy, Default)]
struct Peak {
    /// The highest index that a replica applied.
    applied: u64,
    /// The highest term with an elected leader. A candidate may forget a term that it has not sent.
    term: u64,
}

impl Peak {
    fn rise_to(&mut self, applied: Option<u64>, term: Option<u64>) {
        self.applied = self.applied.max(applied.unwrap_or(0));
        self.term = self.term.max(term.unwrap_or(0));
    }
}

impl Peaks {
    /// Records a sample.
    pub(crate) fn look(&mut self, standings: &[Standing]) {
        for (_, group) in standings {
            let led = group.leader.map(|_| group.term);
            self.0.entry(group.range).or_default().rise_to(group.applied, led);
        }
    }

    /// Compares the peaks with the final state. Ranges without the expected number of replicas are
    /// skipped: they have been merged, or a replica is moving.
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

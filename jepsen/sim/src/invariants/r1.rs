//! R1 (`docs/internals/invariants.md`): a range has at most one leader per term.
//!
//! The leader that each replica reports is recorded with its term. All reports for a term must
//! agree, however late they are made.

use super::Standing;
use crate::record::Recorder;
use ashlar_types::{NodeId, RangeId};
use std::collections::BTreeMap;

/// The leader of each range and term.
#[derive(Default)]
pub(crate) struct Leaders(BTreeMap<(RangeId, u64), NodeId>);

impl Leaders {
    /// Records the current leaders, and reports any conflict.
    pub(crate) fn look(&mut self, recorder: &Recorder, standings: &[Standing]) {
        for (node, group) in standings {
            let Some(leader) = group.leader else { continue };
            let (range, term) = (group.range, group.term);
            let known = *self.0.entry((range, term)).or_insert(leader);
            if known != leader {
                let what = format!("{range} in term {term}: {known}, and on node-{node} {leader}");
                recorder.find("R1", what);
            }
        }
    }
}

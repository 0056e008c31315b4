//! R1 (`docs/internals/invariants.md`): one leader a term. Whom the nodes of a range take for its leader is written down with the term: in one term
//! it is the same for all of them, however late they hear of it.

use super::Standing;
use crate::record::Recorder;
use ashlar_types::{NodeId, RangeId};
use std::collections::BTreeMap;

/// Who has led which range in which term.
#[derive(Default)]
pub(crate) struct Leaders(BTreeMap<(RangeId, u64), NodeId>);

impl Leaders {
    /// Takes note of what nodes say now.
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

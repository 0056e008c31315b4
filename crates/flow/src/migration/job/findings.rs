//! A list of findings that fits into a record.

use ashlar_api::migration::Finding;
use serde::{Deserialize, Serialize};

/// A record holds up to four lists.
pub(super) const LIST_BYTES_MAX: usize = 100 << 10;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Findings {
    pub(super) listed: Vec<Finding>,
    pub(super) omitted: u64,
    /// Includes omitted findings.
    pub(super) blocking: u64,
    bytes: usize,
}

impl Findings {
    pub(super) fn of(all: Vec<Finding>, bytes_max: usize) -> Self {
        let mut findings = Self::default();
        all.into_iter().filter_map(|one| findings.add(one, bytes_max)).for_each(log);
        findings
    }

    /// Returns the finding if there is no room for it. It is counted in any case.
    pub(super) fn add(&mut self, finding: Finding, bytes_max: usize) -> Option<Finding> {
        if self.listed.contains(&finding) {
            return None;
        }
        self.blocking += u64::from(finding.blocking);
        let bytes = self.bytes + serde_json::to_vec(&finding).map_or(0, |json| json.len());
        if bytes > bytes_max {
            self.omitted += 1;
            return Some(finding);
        }
        self.bytes = bytes;
        self.listed.push(finding);
        None
    }
}

pub(super) fn log(Finding { bucket, subject, reason, blocking, .. }: Finding) {
    tracing::warn!(bucket, ?subject, ?reason, blocking, "migration finding");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omitted_finding_still_blocks() {
        let note = Finding::new(None, "a", "changed");
        let all = vec![note.clone(), note.clone(), Finding::new(None, "b", "missing").blocking()];
        let findings = Findings::of(all, 100);
        assert_eq!((findings.listed, findings.omitted, findings.blocking), (vec![note], 1, 1));
    }
}

//! The result of a page of a pass.

use serde::{Deserialize, Serialize};

pub(super) const ETAG_CHANGED: &str = "its ETag has an unsupported format, and was replaced";
pub(super) const NOT_LISTED: &str = "the source does not list it, so older versions may be missing";
pub(super) const LATE_DELETION: &str = "a version was deleted at the source after it was last compared, possibly after the switch; the deletion was copied";
/// Recorded among the losses when a request, not a pass, has altered a key.
pub(crate) const UNNAMED_KEYS: &str = "not migrated exactly; the log names the keys";

/// Counts and findings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// Keys in the source's listing.
    pub keys: u64,
    /// Versions and delete markers in the source's listing.
    pub versions: u64,
    /// The size of those versions.
    pub bytes: u64,
    /// Imported versions and delete markers.
    pub copied_versions: u64,
    /// The size of the imported versions.
    pub copied_bytes: u64,
    /// Local versions that were removed.
    pub removed_versions: u64,
    /// Keys that were settled.
    pub settled_keys: u64,
    /// What was not carried over.
    pub findings: Vec<Finding>,
    /// Where the next page starts; `None` at the end of the pass.
    pub next: Option<String>,
}

impl Progress {
    pub(super) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.versions += other.versions;
        self.bytes += other.bytes;
        self.copied_versions += other.copied_versions;
        self.copied_bytes += other.copied_bytes;
        self.removed_versions += other.removed_versions;
        self.settled_keys += other.settled_keys;
        self.findings.extend(other.findings);
    }

    pub(super) fn report(&mut self, key: &str, kind: FindingKind, reason: impl Into<String>) {
        let finding = Finding { key: key.to_owned(), kind, reason: reason.into() };
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }
}

/// A difference between the stores that the engine cannot remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The key.
    pub key: String,
    /// The kind of difference.
    pub kind: FindingKind,
    /// An explanation for the operator.
    pub reason: String,
}

/// See [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FindingKind {
    /// A version cannot be copied, so the key remains unsettled. Every pass reports it.
    Unresolved,
    /// The key changed at the source after the switch.
    SourceWritten,
    /// The content was copied, but a property was lost.
    Altered,
}

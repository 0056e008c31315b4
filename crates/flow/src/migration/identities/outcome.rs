//! The result of an import.

use crate::migration::source::SourceError;
use ashlar_client::Failure;
use ashlar_minio::archive::ArchiveError;

/// Counts the identities that were carried over, now or by an earlier import.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// Users.
    pub users: u64,
    /// Groups.
    pub groups: u64,
    /// Policies, without those that are built in here.
    pub policies: u64,
    /// Service accounts.
    pub keys: u64,
    /// What was omitted or disabled.
    pub findings: Vec<Finding>,
    /// The identities that changed at the source since they were last imported.
    pub(crate) changes: Vec<(String, Change)>,
}

/// What happened to an identity at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Added,
    Removed,
    Disabled,
    Enabled,
    Edited,
}

impl Change {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Disabled => "disabled",
            Self::Enabled => "enabled",
            Self::Edited => "changed",
        }
    }
}

/// An identity that needs the operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// Its kind and name.
    pub subject: String,
    /// What happened, and why.
    pub reason: String,
}

/// Why an import stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The source did not return its identities.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The source's response is invalid.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The identities could not be stored.
    #[error(transparent)]
    Cluster(#[from] Failure),
}

//! Checks a metadata directory without changing it, so that a node can choose among its copies.

use super::creation::Created;
use crate::storage::snapshot::SnapshotFile;
use ashlar_host::{Disk, Host};
use ashlar_types::RangeId;
use ashlar_wal::{GroupHealth, GroupState, LogEnd, WalError};
use std::path::Path;

/// The state of the log in a metadata directory.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct LogReport {
    /// `None` if there is no log.
    pub end: Option<LogEnd>,
    /// Whether a replica has lost records that had been synced.
    pub is_corrupt: bool,
    /// Whether an incomplete last batch was found.
    pub is_torn: bool,
    /// The replicas whose log continues from a snapshot.
    pub need_snapshots: Vec<RangeId>,
}

/// Reads as much of the log in the metadata directory `dir` as a start would. Blocks.
pub fn inspect_log(host: &Host, dir: &Path) -> Result<LogReport, WalError> {
    let log = ashlar_wal::inspect(host, &dir.join("wal"))?;
    let any = |health: GroupHealth| log.groups.values().any(|state| state.health == health);
    let continued = log.groups.iter().filter(|(_, state)| needs_snapshot(state));
    Ok(LogReport {
        end: log.end,
        is_corrupt: any(GroupHealth::Corrupt),
        is_torn: any(GroupHealth::TornTail),
        need_snapshots: continued.map(|(range, _)| *range).collect(),
    })
}

/// How many leading bytes of a log or snapshot file pass their checksums. A snapshot counts only as a whole. Blocks.
pub fn verified_bytes(disk: &dyn Disk, file: &Path) -> u64 {
    match snapshot_range(file) {
        Some(range) => SnapshotFile::open(disk, file, range).map_or(0, |file| file.length),
        None => ashlar_wal::valid_prefix(disk, file),
    }
}

fn needs_snapshot(state: &GroupState) -> bool {
    let created = state.created.clone().and_then(|bytes| Created::read(bytes).ok());
    state.purged.is_some() || created.is_some_and(|created| created.first().is_some())
}

fn snapshot_range(file: &Path) -> Option<u64> {
    file.file_name()?.to_str()?.strip_prefix("range-")?.strip_suffix(".snapshot")?.parse().ok()
}

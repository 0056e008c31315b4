//! The stored forms of a range's history state and of a hidden version. See `docs/formats/catalog.md`.

use crate::row::{ObjectRow, UsageRow, Version, VersionRow};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::history::{Action, History, Mode, Point, Retention, Stamp};
use ashlar_types::{DecodeError, Generation, KeyPoint};
use serde::{Deserialize, Serialize};

/// The part of a `b` row that concerns history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recording {
    pub(crate) revision: u64,
    pub(crate) mode: Mode,
    /// The number of the latest bucket snapshot, whether or not it succeeded.
    pub(crate) snapshot: u64,
    pub(crate) phase: Phase,
    /// The highest count of removed snapshots for which the range has pruned.
    pub(crate) removals: u64,
    /// Earlier times lack pruned versions.
    pub(crate) floor_ms: u64,
}

/// The range's part in its latest bucket snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// There is none, or it was interrupted.
    #[default]
    Open,
    Frozen,
    Released,
}

impl Recording {
    pub(crate) fn is_on(self) -> bool {
        self.mode != Mode::Off
    }

    /// The snapshot for which writes are refused.
    pub(crate) fn frozen(self) -> Option<u64> {
        (self.phase == Phase::Frozen && self.is_on()).then_some(self.snapshot)
    }

    /// Whether every version that existed at this time is still stored.
    pub(super) fn has_time(self, time_ms: u64) -> bool {
        self.mode == Mode::All && time_ms >= self.floor_ms
    }

    /// Whether a version that was committed at `since` must outlive its removal.
    pub(super) fn keeps(self, since: Stamp) -> bool {
        match self.mode {
            Mode::Off => false,
            Mode::Snapshots => since.snapshot < self.snapshot,
            Mode::All => true,
        }
    }

    /// The state of two merged ranges. The side that is behind catches up at the merge, and an interruption of either counts.
    pub(crate) fn combined(self, other: Self) -> Self {
        let Self { revision, mode, .. } = std::cmp::max_by_key(self, other, |it| it.revision);
        let progress =
            |it: &Self| (it.snapshot, it.phase == Phase::Open, it.phase == Phase::Released);
        let later = std::cmp::max_by_key(self, other, progress);
        let is_interrupted = mode == Mode::Off && later.phase == Phase::Frozen;
        Self {
            revision,
            mode,
            phase: if is_interrupted { Phase::Open } else { later.phase },
            removals: self.removals.max(other.removals),
            floor_ms: self.floor_ms.max(other.floor_ms),
            ..later
        }
    }

    /// The state after a recovery, which may have taken the root from an earlier time than the range.
    pub(crate) fn without_setting(self) -> Self {
        Self { snapshot: self.snapshot, floor_ms: self.floor_ms, ..Self::default() }
    }

    /// The same if the root has a setting. No later change may enter a snapshot that the range has missed.
    pub(crate) fn recovered(self, setting: &History) -> Self {
        let (revision, mode) = (setting.revision, setting.mode());
        Self { revision, mode, snapshot: self.snapshot.max(setting.last_number), ..self }
    }
}

/// Who gave a version its state, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Author {
    pub(crate) principal: String,
    pub(crate) action: Action,
}

/// Why a row is in `h`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    /// Format 1 does not say.
    Unrecorded,
    /// Another version, or another state of this one, has replaced it.
    Replaced,
    /// This principal has removed it.
    Deleted(String),
    /// Shared content, with the numbers of live and hidden versions that use it.
    Content { live: u64, hidden: u64 },
}

/// When and how a version was removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) until: Stamp,
    /// The range's cluster time.
    pub(crate) cluster_ms: u64,
    /// A copy onto itself has replaced only the description. The row with the same content id owns the content.
    pub(crate) is_description: bool,
}

/// `h`: a removed version or delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HiddenRow {
    pub(crate) removal: Removal,
    pub(crate) role: Role,
    pub(crate) row: VersionRow,
}

impl HiddenRow {
    /// The format byte, the removal, from format 2 the role, and then the version as `v` stores it.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let head = match &self.role {
            Role::Unrecorded => postcard::to_vec(&(1_u8, self.removal)),
            role => postcard::to_vec(&(2_u8, self.removal, role)),
        };
        [head.expect("writing to a vector cannot fail"), self.row.as_older().encode()].concat()
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, CatalogError> {
        let malformed = |detail: String| {
            let version = value.first().copied().unwrap_or_default();
            CatalogError::Row(DecodeError::Malformed {
                name: "hidden version row",
                version,
                detail,
            })
        };
        let head = match value {
            [1, body @ ..] => {
                postcard::take_from_bytes(body).map(|(it, row)| ((it, Role::Unrecorded), row))
            }
            [2, body @ ..] => postcard::take_from_bytes(body),
            _ => return Err(malformed("unsupported row format".to_owned())),
        };
        let ((removal, role), row) = head.map_err(|error| malformed(error.to_string()))?;
        Ok(Self { removal, role, row: VersionRow::read(row)? })
    }

    /// A shared content counts once, and for the history only if no live version refers to it.
    pub(crate) fn usage(&self) -> UsageRow {
        let bytes = if self.removal.is_description { 0 } else { self.row.as_older().owned_bytes() };
        let (objects, hidden_bytes) = match self.role {
            Role::Content { live: 0, .. } => (0, bytes),
            Role::Content { .. } => (0, 0),
            _ => (1, bytes),
        };
        UsageRow { objects, bytes, hidden_objects: objects, hidden_bytes, ..UsageRow::default() }
    }

    /// The object, if this row owns a content.
    pub(crate) fn into_owner(self) -> Option<ObjectRow> {
        match self.row {
            VersionRow::Object(row) if !self.removal.is_description && !row.is_shared => Some(row),
            _ => None,
        }
    }

    pub(super) fn is_in_snapshot(&self, retention: &Retention) -> bool {
        retention.is_in_snapshot(needed_since(self.row.as_older()), self.removal.until)
    }

    pub(super) fn is_needed_at(&self, point: Point) -> bool {
        needed_since(self.row.as_older()).precedes(point) && !self.removal.until.precedes(point)
    }

    pub(super) fn is_in_window(&self, retention: &Retention) -> bool {
        retention.is_in_window(self.removal.until, self.removal.cluster_ms)
    }
}

/// The earliest point that may need a version. Its earlier descriptions need its content.
pub(super) fn needed_since(version: Version<'_>) -> Stamp {
    version.object().and_then(|row| row.content_since).unwrap_or_else(|| version.since())
}

impl Txn<'_> {
    pub(crate) fn hidden(
        &self,
        at: &KeyPoint,
        generation: Generation,
        id: u128,
    ) -> Result<Option<HiddenRow>, CatalogError> {
        let value = self.get_bytes(&key::hidden(at, generation, id))?;
        value.as_deref().map(HiddenRow::read).transpose()
    }
}

/// The key and the id in the key of a row of `h`.
pub(super) fn parse_key(row: &[u8]) -> Result<(KeyPoint, u128), CatalogError> {
    let (at, rest) = key::point_of(row)?;
    let id = rest.get(8..).and_then(|id| id.try_into().ok()).map(u128::from_be_bytes);
    Ok((at, id.ok_or(CatalogError::Inconsistent("malformed key in a hidden version row"))?))
}

//! Adjusts the state in a metadata backup before a cluster resumes from it (`docs/adr/0024`).
//!
//! After the backup, the cluster went on assigning ids, epochs and generations, which disks,
//! gateways and clients may still know. The backup does not show how far they got. Every counter
//! that must never repeat therefore jumps past any value that it can have reached
//! ([`Restoration::lost`]). Sessions, join tokens and replica moves end. A newer cluster map, if
//! one survives, shows where data has moved.
//!
//! Rows are changed as by a log entry, so the state hash stays correct. All other state is kept.

use crate::key::family;
use crate::{CatalogError, Range, Root, View, Writes};
use ashlar_types::holds::Holds;
use ashlar_types::{ClusterMap, Epoch, Generation, NodeId, RangeId, SessionId};

/// The parameters of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restoration {
    /// The node that initially holds all ranges.
    pub holder: NodeId,
    /// The index after which the root's log continues, so that new ids exceed all earlier ones
    /// (R10, D8).
    pub root_index: u64,
    /// The jump of epochs and generations: [`ashlar_types::LOST`], plus the same again for each
    /// restore since this backup was taken.
    pub lost: u64,
}

impl Restoration {
    /// All earlier sessions have ids below this floor, and no later one does.
    pub(crate) fn session_floor(self) -> SessionId {
        SessionId(crate::root::first_id_at(self.root_index))
    }

    /// The epoch that follows `epoch` after the restore (R12).
    pub(crate) fn behind(self, epoch: Epoch) -> Epoch {
        Epoch(epoch.0.saturating_add(self.lost))
    }

    /// The same for a generation (C9).
    pub(crate) fn generation_behind(self, generation: Generation) -> Generation {
        Generation(generation.0.saturating_add(self.lost))
    }
}

/// The holds that were found outside the restored metadata.
#[derive(Debug, Clone, Default)]
pub struct KnownHolds {
    pub(crate) holds: Holds,
    pub(crate) now_ms: u64,
}

impl KnownHolds {
    /// `now_ms` is the time of the restore, which dates its own hold.
    pub fn new(holds: Holds, now_ms: u64) -> Self {
        Self { holds, now_ms }
    }
}

/// Whether [`restore_range`] needs this row in its view. It needs no object rows.
pub fn is_read_to_restore(row: &[u8]) -> bool {
    matches!(row.first(), Some(&(family::STATE | family::RESULT)))
}

/// The changed rows of a range, to be written over those of the backup. `None` if the view has no
/// such range.
pub fn restore_range(
    view: &dyn View,
    id: RangeId,
    restoration: Restoration,
) -> Result<Option<Writes>, CatalogError> {
    let Some(mut range) = Range::load(view, id)? else { return Ok(None) };
    range.restore(view, restoration).map(Some)
}

/// The same for the root. `newer`: a later cluster map than that of the backup.
pub fn restore_root(
    view: &dyn View,
    restoration: Restoration,
    newer: Option<&ClusterMap>,
) -> Result<Option<Writes>, CatalogError> {
    restore_root_with_holds(view, restoration, newer, &KnownHolds::default())
}

/// As [`restore_root`], and takes over the holds that the backup lacks.
pub fn restore_root_with_holds(
    view: &dyn View,
    restoration: Restoration,
    newer: Option<&ClusterMap>,
    holds: &KnownHolds,
) -> Result<Option<Writes>, CatalogError> {
    let Some(mut root) = Root::load(view)? else { return Ok(None) };
    root.restore(view, restoration, newer, holds).map(Some)
}

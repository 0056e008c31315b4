//! What becomes of the state of a backup before a cluster goes on from it (`docs/adr/0024`).
//!
//! Between the backup and its return the cluster has gone on: it has given ids, raised epochs, counted generations, and
//! nothing in the backup says how far. Disks, gateways and clients may still know some of that. So every number that must
//! never repeat goes on far behind all that it can have reached ([`Restoration::lost`]), and what was only good for one time
//! or one holder (sessions, join tokens, moves of replicas) is over. Where data has moved since, a newer cluster map may
//! say, if somebody has kept one.
//!
//! Rows are changed as by an entry, so that the state hash follows. What is not looked at here stays as it was.

use crate::key::family;
use crate::{CatalogError, Range, Root, View, Writes};
use ashlar_types::holds::Holds;
use ashlar_types::{ClusterMap, Epoch, Generation, NodeId, RangeId, SessionId};

/// How a cluster goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restoration {
    /// Who holds all ranges at first.
    pub holder: NodeId,
    /// The index behind which the root's log goes on: its ids are greater than any that was ever given (R10, D8).
    pub root_index: u64,
    /// How much further epochs and generations go on: [`ashlar_types::LOST`], and once more for each time that the cluster has
    /// gone on from a backup since this one was saved.
    pub lost: u64,
}

impl Restoration {
    /// Every session that was ever opened lies below it, every later one will not.
    pub(crate) fn session_floor(self) -> SessionId {
        SessionId(crate::root::first_id_at(self.root_index))
    }

    /// The epoch with which something goes on that was at `epoch` (R12).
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

/// Whether a row has to be in the view from which [`restore_range`] works. Those of objects need not.
pub fn is_read_to_restore(row: &[u8]) -> bool {
    matches!(row.first(), Some(&(family::STATE | family::RESULT)))
}

/// The rows of a range that change: they are to be put over those of the backup. `None`: the view has no such range.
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

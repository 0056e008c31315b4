//! Stores the holds. Before apply version 14 they are two unnamed rows, which the first later change converts.

use super::rows::{KeptGarbageRow, SparedRow, field, row_key};
use super::{Judged, Root, done};
use crate::CatalogError;
use crate::restored::KnownHolds;
use crate::txn::Txn;
use ashlar_types::holds::{HoldKind, HoldOp, Holds};
use ashlar_types::{Epoch, INCIDENT_VERSIONS, KeptFrom, SessionId, decode};

/// Either `list` or the two legacy rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HoldRows {
    list: Option<Holds>,
    spared: SessionId,
    kept: Vec<KeptFrom>,
}

impl HoldRows {
    pub(super) fn load(&mut self, field: u8, value: &[u8]) -> Result<(), CatalogError> {
        match field {
            field::SPARED => self.spared = decode::<SparedRow>(value)?.0,
            field::KEPT_GARBAGE => self.kept = decode::<KeptGarbageRow>(value)?.0,
            _ => self.list = Some(decode(value)?),
        }
        Ok(())
    }

    fn put(&mut self, txn: &mut Txn<'_>, mut holds: Holds) {
        self.put_spared(txn, SessionId(0));
        self.put_kept(txn, &[]);
        holds.track();
        txn.put(row_key(field::HOLDS, &[]), &holds);
        self.list = Some(holds);
    }

    fn put_spared(&mut self, txn: &mut Txn<'_>, spared: SessionId) {
        self.spared = spared;
        let row = row_key(field::SPARED, &[]);
        match spared {
            SessionId(0) => txn.remove(row),
            spared => txn.put(row, &SparedRow(spared)),
        }
    }

    fn put_kept(&mut self, txn: &mut Txn<'_>, kept: &[KeptFrom]) {
        self.kept = kept.to_vec();
        let row = row_key(field::KEPT_GARBAGE, &[]);
        match kept {
            [] => txn.remove(row),
            kept => txn.put(row, &KeptGarbageRow(kept.to_vec())),
        }
    }
}

impl Root {
    pub(super) fn holds(&self) -> Holds {
        let HoldRows { list, spared, kept } = &self.holds;
        list.clone().unwrap_or_else(|| Holds::from_legacy(*spared, kept))
    }

    pub(super) fn change_holds(&mut self, txn: &mut Txn<'_>, id: u64, op: &HoldOp) -> Judged {
        let mut holds = self.tracked_holds();
        holds.apply(id, op)?;
        self.holds.put(txn, holds);
        Ok(done())
    }

    pub(super) fn finish_backup(&mut self, txn: &mut Txn<'_>, id: u64, since: &[KeptFrom]) {
        if !self.has_named_holds() {
            return self.holds.put_kept(txn, since);
        }
        let mut holds = self.tracked_holds();
        holds.finish_backup(id, since, self.head.time_ms);
        self.holds.put(txn, holds);
    }

    pub(super) fn release_automatic_holds(&mut self, txn: &mut Txn<'_>) {
        let mut holds = self.tracked_holds();
        holds.release(|hold| hold.kind != HoldKind::Named);
        self.put_holds(txn, holds);
    }

    /// Takes over the holds that the restored root lacks, and adds one for the restore.
    pub(super) fn restore_holds(
        &mut self,
        txn: &mut Txn<'_>,
        known: &KnownHolds,
        placement: Epoch,
    ) {
        let mut holds = self.holds().merge(&known.holds);
        if holds.is_tracked() {
            // The cluster had reached this version after the backup, so every node supports it.
            self.versions.root = self.versions.root.max(INCIDENT_VERSIONS.root);
        }
        holds.add_recovery(self.session_floor, placement, known.now_ms);
        self.put_holds(txn, holds);
    }

    fn put_holds(&mut self, txn: &mut Txn<'_>, holds: Holds) {
        if self.has_named_holds() {
            return self.holds.put(txn, holds);
        }
        self.holds.put_spared(txn, holds.sessions_below());
        self.holds.put_kept(txn, &holds.legacy_garbage());
    }

    fn tracked_holds(&self) -> Holds {
        let mut holds = self.holds();
        holds.track();
        holds
    }

    fn has_named_holds(&self) -> bool {
        self.versions.root >= INCIDENT_VERSIONS.root
    }
}

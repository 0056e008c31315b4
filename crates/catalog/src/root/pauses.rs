//! Background work that an operator has paused (`docs/adr/0031`).

use super::Root;
use super::rows::{field, row_key};
use crate::txn::Txn;
use ashlar_types::{Pause, Pauses, WorkKind};

impl Root {
    /// The pauses in effect. A timed pause expires by cluster time, without a log entry.
    pub(super) fn pauses_now(&self) -> Pauses {
        let goes_on = |pause: &&Pause| pause.until_ms.is_none_or(|end| end > self.head.time_ms);
        Pauses(self.pauses.0.iter().filter(goes_on).copied().collect())
    }

    pub(super) fn pause_work(
        &mut self,
        txn: &mut Txn<'_>,
        kind: WorkKind,
        for_ms: Option<u64>,
        all: bool,
    ) {
        let since_ms = self.head.time_ms;
        let until_ms = for_ms.map(|span| since_ms.saturating_add(span));
        self.put_pause(txn, kind, Some(Pause { kind, since_ms, until_ms, all }));
    }

    pub(super) fn resume_work(&mut self, txn: &mut Txn<'_>, kind: WorkKind) {
        self.put_pause(txn, kind, None);
    }

    /// The row holds the pauses in effect, and is removed when there are none.
    fn put_pause(&mut self, txn: &mut Txn<'_>, kind: WorkKind, pause: Option<Pause>) {
        let Pauses(mut pauses) = self.pauses_now();
        pauses.retain(|known| known.kind != kind);
        pauses.extend(pause);
        pauses.sort_by_key(|pause| pause.kind);
        self.pauses = Pauses(pauses);
        let row = row_key(field::PAUSES, &[]);
        if self.pauses.0.is_empty() {
            txn.remove(row);
        } else {
            txn.put(row, &self.pauses);
        }
    }
}

//! Keeps the rows of an ended range until its neighbour has them.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::{MergeDone, RangeId, Transfer, Versioned};
use serde::{Deserialize, Serialize};

/// A range that has ended with rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TransferRow {
    Pending(Box<Transfer>),
    /// Tells a recovery that the keys were not empty.
    Done(Box<MergeDone>),
}

impl Versioned for TransferRow {
    const NAME: &'static str = "range transfer row";
    const VERSION: u8 = 1;
}

impl Root {
    /// The rows of an ended range, unless its neighbour is known to have them.
    pub fn pending_transfer(&self, range: RangeId) -> Option<&Transfer> {
        match self.transfers.get(&range)? {
            TransferRow::Pending(transfer) => Some(transfer.as_ref()),
            TransferRow::Done(_) => None,
        }
    }

    /// The completed merges that have moved rows.
    pub fn completed_transfers(&self) -> impl Iterator<Item = &MergeDone> {
        self.transfers.values().filter_map(|row| match row {
            TransferRow::Pending(_) => None,
            TransferRow::Done(merge) => Some(merge.as_ref()),
        })
    }

    pub(super) fn end_range_with_rows(&mut self, txn: &mut Txn<'_>, transfer: &Transfer) -> Judged {
        let id = transfer.estate.range.id;
        if !self.has_ended(id) {
            self.end_range(txn, &transfer.estate)?;
            // Nobody must be able to take the keys without the rows.
            self.put_ended(txn, id, None);
            self.put_transfer(txn, id, TransferRow::Pending(Box::new(transfer.clone())));
        }
        Ok(done())
    }

    pub(super) fn complete_transfer(&mut self, txn: &mut Txn<'_>, merge: &MergeDone) {
        if self.transfers.contains_key(&merge.gone) {
            self.put_transfer(txn, merge.gone, TransferRow::Done(Box::new(merge.clone())));
        }
    }

    /// A recovery has given every key to a range.
    pub(super) fn clear_transfers(&mut self, txn: &mut Txn<'_>) {
        for id in std::mem::take(&mut self.transfers).into_keys() {
            txn.remove(row_key(field::TRANSFER, &id.0.to_be_bytes()));
        }
    }

    fn put_transfer(&mut self, txn: &mut Txn<'_>, id: RangeId, row: TransferRow) {
        txn.put(row_key(field::TRANSFER, &id.0.to_be_bytes()), &row);
        self.transfers.insert(id, row);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, decode, encode};

    /// Written by commit 388ad1b7.
    #[test]
    fn the_format_is_stable() {
        let pending = [1, 0, 2, 3, 7, 1, b'm', 0, 1, 1, 4, 5, 6, 0, 0, 1, 8, 1, 1, b'c', 1, 9];
        let row: TransferRow = decode(&pending[..]).unwrap();
        assert_eq!(encode(&row), pending);
        let TransferRow::Pending(transfer) = row else { panic!("it is not pending") };
        assert_eq!(transfer.rows, [(vec![b'c'], vec![9])]);

        let merge = MergeDone { base: Epoch(1), whole: transfer.estate.range, gone: RangeId(5) };
        let row = TransferRow::Done(Box::new(merge));
        assert_eq!(encode(&row), [1, 1, 1, 2, 3, 7, 1, b'm', 0, 1, 1, 5]);
    }
}

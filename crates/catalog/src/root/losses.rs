//! The extents whose loss an operator has accepted, in one row per command.

use super::rows::{field, row_key};
use crate::CatalogError;
use crate::txn::Txn;
use ashlar_types::{ExtentId, Versioned, decode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this the oldest rows are removed. Their extents are reported as lost again if they still exist.
const EXTENTS_MAX: usize = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Row(Vec<ExtentId>);

impl Versioned for Row {
    const NAME: &'static str = "accepted losses row";
    const VERSION: u8 = 1;
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AcceptedLosses {
    /// Oldest first. No extent is in two rows.
    rows: BTreeMap<u64, Row>,
    extents: BTreeSet<ExtentId>,
}

impl AcceptedLosses {
    pub(super) fn among(&self, extents: &[ExtentId]) -> Vec<ExtentId> {
        extents.iter().copied().filter(|extent| self.extents.contains(extent)).collect()
    }

    pub(super) fn accept(&mut self, txn: &mut Txn<'_>, extents: &[ExtentId]) {
        let row = Row(extents.iter().copied().filter(|&id| self.extents.insert(id)).collect());
        if row.0.is_empty() {
            return;
        }
        let number = self.rows.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        txn.put(key(number), &row);
        self.rows.insert(number, row);
        while self.extents.len() > EXTENTS_MAX
            && let Some((number, Row(oldest))) = self.rows.pop_first()
        {
            txn.remove(key(number));
            for extent in &oldest {
                self.extents.remove(extent);
            }
        }
    }

    pub(super) fn load(&mut self, number: u64, value: &[u8]) -> Result<(), CatalogError> {
        let row: Row = decode(value)?;
        self.extents.extend(&row.0);
        self.rows.insert(number, row);
        Ok(())
    }
}

fn key(number: u64) -> Vec<u8> {
    row_key(field::ACCEPTED_LOSSES, &number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{SessionId, encode};

    #[test]
    fn the_row_keeps_its_bytes() {
        let row = Row(vec![ExtentId { session: SessionId(5), counter: 6 }]);
        assert_eq!(encode(&row), [1, 1, 5, 6]);
    }
}

//! How many bytes the rows of a range's objects take, and around which keys they lie: what a split by size goes by.
//!
//! Rows of one key lie in several families, so that no single walk meets the bytes in the order of keys. Instead every
//! so many bytes leave a mark at the key where they lie, whatever the family; sorted, the marks show where half of it all is.

use crate::{CatalogError, View, descriptor_in, key, object_intervals};
use ashlar_types::{KeyPoint, RangeId};
use std::ops::ControlFlow;

/// What the rows of a range's objects take. Its own rows (results, buckets) are not in it: a split makes them no fewer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Weight {
    /// Keys and values.
    pub bytes: u64,
    /// In the order of keys, one for each so many bytes.
    pub marks: Vec<KeyPoint>,
}

/// Visits every row of a range's objects in a view. `None`: the range has no rows there.
pub fn weigh(
    view: &dyn View,
    id: RangeId,
    bytes_a_mark: u64,
) -> Result<Option<Weight>, CatalogError> {
    let Some(range) = descriptor_in(view, id)? else { return Ok(None) };
    let (mut weight, bytes_a_mark) = (Weight::default(), bytes_a_mark.max(1));
    for (from, to) in object_intervals(&range.interval) {
        let mut added = Ok(());
        view.scan_sizes(&from, to.as_deref(), &mut |row, value_bytes| {
            added = weight.add(row, value_bytes, bytes_a_mark);
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        added?;
    }
    weight.marks.sort();
    Ok(Some(weight))
}

impl Weight {
    fn add(
        &mut self,
        row: &[u8],
        value_bytes: usize,
        bytes_a_mark: u64,
    ) -> Result<(), CatalogError> {
        let marks = self.bytes / bytes_a_mark;
        self.bytes += (row.len() + value_bytes) as u64;
        for _ in marks..self.bytes / bytes_a_mark {
            self.marks.push(key::point_of(row)?.0);
        }
        Ok(())
    }
}

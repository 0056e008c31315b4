//! Measures the size and key distribution of a range's object rows, for splits by size.
//!
//! The rows of a key are in several families, so no single scan sees the bytes in key order. The
//! scan instead samples a key at fixed byte intervals in every family. The median of the sorted
//! samples divides the bytes in half.

use crate::{CatalogError, View, descriptor_in, key, object_intervals};
use ashlar_types::{KeyPoint, RangeId};
use std::ops::ControlFlow;

/// The size of a range's object rows. Its own rows (results, buckets) are excluded, because a split
/// does not reduce them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Weight {
    /// The total size of keys and values.
    pub bytes: u64,
    /// Keys sampled at fixed byte intervals, sorted.
    pub marks: Vec<KeyPoint>,
}

/// Scans every object row of a range in a view; `None` if the range has no rows there.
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

//! Recomputes a range's state hash and bucket usage. Apply maintains both incrementally, so only a
//! full scan detects a row that was changed outside apply or missed an update (R4, D7).

use crate::key::{self, family};
use crate::range::HASH_FIELD;
use crate::root::root_hash_key;
use crate::row::{HashRow, UsageRow, counted};
use crate::txn::row_hash;
use crate::{CatalogError, View, descriptor_in, export, root_export};
use ashlar_types::{BucketId, RangeId, WrongUsage, decode};
use std::collections::BTreeMap;

/// The result of a full scan of a range.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recount {
    /// How many rows there are.
    pub rows: u64,
    /// The stored state hash.
    pub told: u128,
    /// The sum over the rows.
    pub counted: u128,
    /// The buckets whose stored usage differs from the sum of their objects.
    pub usage: Vec<WrongUsage>,
}

/// Objects and bytes of buckets, parts of open uploads included. The bytes saved by compression are added, so that they are
/// verified too.
type Sums = BTreeMap<BucketId, (u64, u64)>;

impl Recount {
    /// Whether all stored sums match the rows.
    pub fn is_right(&self) -> bool {
        self.told == self.counted && self.usage.is_empty()
    }
}

/// Scans every row of a range in a view; `None` if it has no rows there.
///
/// An undecodable row is hashed like any other, so local corruption shows as a hash mismatch. It is
/// an error only if the hash matches, because the row was then written that way on every replica.
pub fn recount(view: &dyn View, id: RangeId) -> Result<Option<Recount>, CatalogError> {
    let Some(descriptor) = descriptor_in(view, id)? else { return Ok(None) };
    let (told, counted) = (Sums::new(), Sums::new());
    let mut rows = Rows { id, rows: 0, sum: RowSum::of(id), told, counted };
    let mut failed = None;
    export(view, &descriptor, &mut |row, value| {
        if let Err(error) = rows.take(row, value) {
            failed.get_or_insert(error);
        }
    })?;
    // The hash row can be corrupt too.
    let (told, sum) = (rows.sum.told.unwrap_or_default(), rows.sum.counted);
    if let Some(error) = failed.filter(|_| told == sum) {
        return Err(error);
    }
    // Ignore untrimmed rows of buckets that a split gave to the other side.
    rows.told.retain(|bucket, _| descriptor.interval.overlaps_bucket(*bucket));
    let buckets = rows.told.keys().chain(rows.counted.keys()).copied();
    let differs = |bucket: BucketId| {
        let of = |sums: &Sums| sums.get(&bucket).copied().unwrap_or_default();
        let (told, counted) = (of(&rows.told), of(&rows.counted));
        (told != counted).then_some((bucket, WrongUsage { bucket, told, counted }))
    };
    let usage: BTreeMap<_, _> = buckets.filter_map(differs).collect();
    Ok(Some(Recount { rows: rows.rows, told, counted: sum, usage: usage.into_values().collect() }))
}

/// Scans every row of the root in a view; `None` if it has no rows there.
pub fn recount_root(view: &dyn View) -> Result<Option<Recount>, CatalogError> {
    let mut sum = RowSum::of(RangeId::ROOT);
    let (mut rows, mut failed) = (0, None);
    root_export(view, &mut |row, value| {
        rows += 1;
        if let Err(error) = sum.take(row, value) {
            failed.get_or_insert(error);
        }
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    let usage = Vec::new();
    Ok(sum.told.map(|told| Recount { rows, told, counted: sum.counted, usage }))
}

/// Compares the hash sum of a range's rows, added in any order, with its stored state hash.
#[derive(Debug)]
pub struct RowSum {
    /// The key of the hash row, which the sum excludes.
    own: Vec<u8>,
    told: Option<u128>,
    counted: u128,
}

impl RowSum {
    /// An empty sum.
    pub fn of(range: RangeId) -> Self {
        let own = match range {
            RangeId::ROOT => root_hash_key(),
            range => key::state(range, HASH_FIELD),
        };
        Self { own, told: None, counted: 0 }
    }

    /// Adds a row.
    pub fn take(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        if row == self.own {
            self.told = Some(decode::<HashRow>(value)?.0);
        } else {
            self.counted = self.counted.wrapping_add(row_hash(row, value));
        }
        Ok(())
    }

    /// Whether the rows match the stored hash. A range that has applied nothing has neither.
    pub fn is_right(&self) -> bool {
        self.told.unwrap_or_default() == self.counted
    }
}

/// The sums over the rows that were visited.
struct Rows {
    id: RangeId,
    rows: u64,
    sum: RowSum,
    /// From the usage rows.
    told: Sums,
    /// From the object rows.
    counted: Sums,
}

impl Rows {
    fn take(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        self.rows += 1;
        self.sum.take(row, value)?;
        let malformed = || CatalogError::Inconsistent("malformed row key");
        let number = |from: usize| row.get(from..from + 8).and_then(key::read_u64).map(BucketId);
        let found = counted(row, value)?;
        if found != UsageRow::default() {
            let bucket = number(1).ok_or_else(malformed)?;
            let (objects, bytes) = self.counted.entry(bucket).or_default();
            // A corrupt row can contain any number.
            *objects = objects.saturating_add(found.objects);
            *bytes = bytes.saturating_add(found.used()).saturating_add(found.saved);
        } else if row.starts_with(&key::of_range(family::USAGE, self.id)) {
            let usage: UsageRow = decode(value)?;
            let told = (usage.objects, usage.used().saturating_add(usage.saved));
            self.told.insert(number(9).ok_or_else(malformed)?, told);
        }
        Ok(())
    }
}

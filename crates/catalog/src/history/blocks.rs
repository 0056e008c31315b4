//! Lets a read of the past skip the versions of a key that did not exist then.
//!
//! The rows of a key in `v`, and those in `h`, are divided into blocks once there are many. A row of `e` has the earliest commit and the
//! latest removal in one block, and is keyed by the block's end. The blocks cover the rows from the newest on without a gap. Stamps need
//! not follow the order of versions, which clocks and replication would not allow.

use super::rows::{HiddenRow, needed_since};
use crate::CatalogError;
use crate::key::{self, family};
use crate::row::{VersionRow, rows};
use crate::step::Step;
use crate::txn::{Rows, Txn};
use ashlar_types::history::{Point, Stamp};
use ashlar_types::{KeyPoint, Versioned, decode};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A block is split at twice this size. Part of apply: changing it needs a new apply version.
const BLOCK_ROWS: usize = if cfg!(test) { 2 } else { 128 };
/// The most rows that one change adds to blocks. Part of apply.
const COVERED_ROWS_MAX: usize = 32 * BLOCK_ROWS;
const BLOCKS_PER_READ: usize = 256;
/// The end of a block that has all remaining rows of its key.
const OPEN_END: [u8; 25] = [0xff; 25];

/// `e`: a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Block {
    /// No row has a lesser position, which is the part of its row key that follows the object's key.
    first: Vec<u8>,
    rows: usize,
    since: Stamp,
    /// `None` in `v`.
    until: Option<Stamp>,
}

rows! { Block: "version block row" }

impl Block {
    fn of_row(row: &[u8], value: &[u8]) -> Result<Self, CatalogError> {
        let (version, until) = match row[0] {
            family::HIDDEN => HiddenRow::read(value).map(|it| (it.row, Some(it.removal.until)))?,
            _ => (VersionRow::read(value)?, None),
        };
        let (first, since) = (key::point_of(row)?.1.to_vec(), needed_since(version.as_older()));
        Ok(Self { first, rows: 1, since, until })
    }

    fn join(self, other: Self) -> Self {
        let both = |pick: fn(u64, u64) -> u64, (one, other): (Stamp, Stamp)| {
            Stamp::new(pick(one.snapshot, other.snapshot), pick(one.time_ms, other.time_ms))
        };
        Self {
            first: self.first.min(other.first),
            rows: self.rows.saturating_add(other.rows),
            since: both(u64::min, (self.since, other.since)),
            until: self.until.zip(other.until).map(|stamps| both(u64::max, stamps)),
        }
    }

    fn may_exist_at(&self, point: Point) -> bool {
        self.since.precedes(point) && !self.until.is_some_and(|until| until.precedes(point))
    }
}

/// The rows of one key in `v` or `h`.
struct Series {
    at: KeyPoint,
    family: u8,
}

impl Series {
    /// The series of a row, and the row's position.
    fn of(row: &[u8]) -> Result<(Self, &[u8]), CatalogError> {
        key::point_of(row).map(|(at, position)| (Self { at, family: row[0] }, position))
    }

    fn row(&self, position: &[u8]) -> Vec<u8> {
        key::behind_key(self.family, &self.at, &[position])
    }

    fn block(&self, end: &[u8]) -> Vec<u8> {
        key::behind_key(family::BLOCK, &self.at, &[&[self.family], end])
    }

    /// The blocks from a position on, with their ends.
    fn blocks(
        &self,
        txn: &Txn<'_>,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Block)>, CatalogError> {
        let prefix = self.block(&[]);
        let rows = txn.rows(&self.block(from), key::successor(&prefix).as_deref(), limit)?;
        rows.iter().map(|(row, value)| Ok((row[prefix.len()..].to_vec(), decode(value)?))).collect()
    }

    fn rows(&self, txn: &Txn<'_>, from: &[u8], end: &[u8]) -> Result<Rows, CatalogError> {
        let mut rows = txn.rows(&self.row(from), Some(&self.row(&after(end))), COVERED_ROWS_MAX)?;
        rows.pop_if(|(row, _)| self.family == family::VERSION && key::is_null_pointer(row));
        Ok(rows)
    }

    /// Writes blocks for the rows between two positions, or for the first of them if there are too many.
    fn cover(&self, txn: &mut Txn<'_>, from: &[u8], end: &[u8]) -> Result<(), CatalogError> {
        let rows = self.rows(txn, from, end)?;
        if rows.len() < BLOCK_ROWS {
            return Ok(());
        }
        let mut chunks = rows.chunks(BLOCK_ROWS).peekable();
        while let Some([others @ .., (row, value)]) = chunks.next() {
            let mut block = Block::of_row(row, value)?;
            let is_last = chunks.peek().is_none() && rows.len() < COVERED_ROWS_MAX;
            let key = self.block(if is_last { end } else { &block.first });
            for (row, value) in others {
                block = block.join(Block::of_row(row, value)?);
            }
            txn.put(key, &block);
        }
        Ok(())
    }
}

impl Step<'_, '_> {
    /// Call it after writing a row of `v` or `h`.
    pub(crate) fn add_to_block(
        &mut self,
        row: &[u8],
        value: &[u8],
        is_new: bool,
    ) -> Result<(), CatalogError> {
        if !self.shares_content() {
            return Ok(());
        }
        let (series, position) = Series::of(row)?;
        if let Some((end, block)) = series.blocks(self.txn, position, 1)?.pop() {
            let block = block.join(Block { rows: is_new.into(), ..Block::of_row(row, value)? });
            self.txn.put(series.block(&end), &block);
            if block.rows >= 2 * BLOCK_ROWS {
                series.cover(self.txn, &block.first, &end)?;
            }
        // Only a sample of the changes counts the rows, so that keys with few versions need no counter.
        } else if xxh3_64(value).is_multiple_of(BLOCK_ROWS as u64 / 2) {
            let last = series.blocks(self.txn, &[], usize::MAX)?.pop();
            series.cover(
                self.txn,
                &last.map(|(end, _)| after(&end)).unwrap_or_default(),
                &OPEN_END,
            )?;
        }
        Ok(())
    }

    /// Call it after removing a row of `v` or `h`.
    pub(crate) fn remove_from_block(&mut self, row: &[u8]) -> Result<(), CatalogError> {
        if !self.shares_content() {
            return Ok(());
        }
        let (series, position) = Series::of(row)?;
        match series.blocks(self.txn, position, 1)?.pop() {
            Some((end, Block { rows: 0 | 1, .. })) => self.txn.remove(series.block(&end)),
            Some((end, block)) => {
                self.txn.put(series.block(&end), &Block { rows: block.rows - 1, ..block });
            }
            None => {}
        }
        Ok(())
    }
}

impl Txn<'_> {
    /// Advances a scan that is inside a key's rows past the blocks of which nothing existed at `point`.
    pub(crate) fn skip_blocks(&self, from: &[u8], point: Point) -> Result<Vec<u8>, CatalogError> {
        let (series, position) = Series::of(from)?;
        let (mut position, mut limit) = (position.to_vec(), 1);
        loop {
            let blocks = series.blocks(self, &position, limit)?;
            let skipped = blocks.iter().take_while(|(_, block)| !block.may_exist_at(point)).count();
            if let Some((end, _)) = blocks[..skipped].last() {
                position = after(end);
            }
            if skipped < limit {
                return Ok(series.row(&position));
            }
            limit = (2 * limit).min(BLOCKS_PER_READ);
        }
    }
}

fn after(position: &[u8]) -> Vec<u8> {
    [position, &[0]].concat()
}

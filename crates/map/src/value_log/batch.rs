//! Collects the rows of a scan, so that their values can be read in file order and neighbours share a read.

use super::Files;
use super::format::Pointer;
use ashlar_catalog::Visit;
use std::io;
use std::ops::ControlFlow;

/// A batch is full when its rows take this much memory.
pub(super) const BATCH_BYTES: usize = 8 << 20;
const READ_BYTES_MAX: u64 = 1 << 20;
/// A read includes gaps up to this size. Larger ones would waste time when the file is cached.
const GAP_BYTES_MAX: u64 = 16 << 10;

type Row = (Vec<u8>, Vec<u8>);
/// A pointer and the index of its row.
type Wanted = (Pointer, usize);

#[derive(Default)]
pub(super) struct Batch {
    /// In key order, as the engine stores them.
    rows: Vec<Row>,
    wanted: Vec<Wanted>,
    bytes: usize,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    pub(super) fn push(&mut self, key: &[u8], stored: &[u8]) {
        if let Some(pointer) = Pointer::decode(key, stored) {
            self.wanted.push((pointer, self.rows.len()));
            self.bytes += size_of::<Wanted>() + pointer.value_bytes(key);
        }
        self.bytes += size_of::<Row>() + key.len() + stored.len();
        self.rows.push((key.to_vec(), stored.to_vec()));
    }

    /// Reads the values and visits the rows in key order. Always leaves the batch empty.
    pub(super) fn drain(&mut self, files: &Files, visit: Visit<'_>) -> io::Result<ControlFlow<()>> {
        let Self { mut rows, mut wanted, .. } = std::mem::take(self);
        wanted.sort_unstable_by_key(|(pointer, _)| (pointer.file, pointer.offset));
        let mut buffer = Vec::new();
        for run in wanted.chunk_by(|(left, _), (right, _)| share_read(*left, *right)) {
            let (first, last) = (run[0].0, run[run.len() - 1].0);
            files.fill(&mut buffer, first.file, first.offset, last.end() - first.offset)?;
            for &(pointer, index) in run {
                let start =
                    usize::try_from(pointer.offset - first.offset).map_err(io::Error::other)?;
                let (key, value) = &mut rows[index];
                let record = buffer.get(start..start + pointer.bytes as usize).unwrap_or_default();
                *value = files.verify(key, pointer, record)?.to_vec();
            }
        }
        Ok(rows.into_iter().try_for_each(|(key, value)| visit(&key, &value)))
    }
}

fn share_read(left: Pointer, right: Pointer) -> bool {
    left.file == right.file
        && left.offset / READ_BYTES_MAX == right.offset / READ_BYTES_MAX
        && right.offset.checked_sub(left.end()).is_some_and(|gap| gap <= GAP_BYTES_MAX)
}

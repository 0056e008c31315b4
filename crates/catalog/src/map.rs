//! The interface of the ordered key-value store under a catalog. The engines are in crate `map`.
//!
//! A batch is atomic, but a crash may lose it unless a later [`OrderedMap::sync`] has returned.
//! Lost batches are rebuilt from a Raft snapshot and the log.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// An engine failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MapError {
    /// A failure that may be transient, such as a lack of memory or file descriptors.
    #[error("the metadata key-value store failed: {0}")]
    Failed(String),
    /// The engine has lost rows or accepts no more writes. The store must be discarded and rebuilt.
    #[error("the metadata key-value store is corrupt: {0}")]
    Broken(String),
}

/// The callback of a scan, which receives each row's key and value.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The callback of [`View::scan_sizes`], which receives each row's key and value length.
pub type VisitSize<'a> = &'a mut dyn FnMut(&[u8], usize) -> ControlFlow<()>;

/// An immutable, consistent view of the store.
pub trait View: Send {
    /// The value under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError>;

    /// Visits the rows from `from` up to but excluding `to` (`None`: unbounded), in byte order,
    /// until the visitor breaks.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError>;

    /// Like [`View::scan`], but may read the separately stored values of up to `batch_rows` rows together, in bounded memory.
    /// No read is wasted if the visitor breaks after exactly that many rows.
    fn scan_batched(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        _batch_rows: usize,
        visit: Visit<'_>,
    ) -> Result<(), MapError> {
        self.scan(from, to, visit)
    }

    /// Like [`View::scan`], but does not read values that are stored separately.
    fn scan_sizes(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitSize<'_>,
    ) -> Result<(), MapError> {
        self.scan(from, to, &mut |key, value| visit(key, value.len()))
    }
}

/// Rows to write (`Some`) or remove (`None`), each key once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Writes(pub BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl Writes {
    /// Writes a row.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.0.insert(key, Some(value));
    }

    /// Removes a row.
    pub fn remove(&mut self, key: Vec<u8>) {
        self.0.insert(key, None);
    }
}

/// An ordered map: many readers, one writer at a time.
pub trait OrderedMap: Send + Sync {
    /// A view of the current state. It is cheap and does not block writers.
    fn view(&self) -> Box<dyn View>;
    /// Applies `writes` atomically. They are not durable until the next sync.
    fn write(&self, writes: Writes) -> Result<(), MapError>;
    /// Waits until all earlier writes are on stable storage.
    fn sync(&self) -> Result<(), MapError>;
    /// Compacts the tombstones that slow down scans, once that is worth the I/O. The store's owner
    /// calls this every few seconds from a thread that may block. It never changes the contents.
    fn tidy(&self) -> Result<(), MapError> {
        Ok(())
    }
}
